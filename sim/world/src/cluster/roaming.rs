//! Daemons that are configured as on most real machines: they listen on all addresses and find
//! their own. Their machines can move, and can be cloned.

use super::full::Cluster;
use super::{MASTER_PORT, master_addresses};
use crate::world::{NodeContext, World};
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The settings about addresses of all daemons that start from now on. Clones share their state.
#[derive(Clone, Default)]
pub struct Roaming(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_on: bool,
    masters: Option<Vec<String>>,
    advertise: BTreeMap<String, String>,
}

impl Roaming {
    /// Daemons listen on all addresses, and a chunkserver ends when the masters refuse it.
    pub fn switch_on(&self) {
        self.0.lock().is_on = true;
    }

    /// Whether [`Roaming::switch_on`] was called.
    pub fn is_on(&self) -> bool {
        self.0.lock().is_on
    }

    /// The configuration of the daemons names only this machine as a master, by its present
    /// address. Returns that.
    pub fn name_master(&self, world: &World, name: &str) -> Vec<String> {
        let named = vec![format!("{}:{MASTER_PORT}", world.address(name))];
        self.0.lock().masters.insert(named).clone()
    }

    /// Sets `--advertise` of this machine's daemon.
    pub fn set_advertise(&self, name: &str, addresses: String) {
        self.0.lock().advertise.insert(name.to_owned(), addresses);
    }

    /// `--listen` of a daemon.
    pub fn listen(&self, context: &NodeContext, port: u16) -> String {
        if self.is_on() { format!("0.0.0.0:{port}") } else { format!("{}:{port}", context.ip) }
    }

    /// `--advertise` of a daemon.
    pub fn advertise(&self, context: &NodeContext) -> Option<String> {
        self.0.lock().advertise.get(&context.name).cloned()
    }

    /// `--masters` of a daemon, in a cluster that began with `count` masters.
    pub fn masters(&self, count: u32) -> Vec<String> {
        self.0.lock().masters.clone().unwrap_or_else(|| master_addresses(count))
    }
}

impl Cluster {
    /// Adds the machine `number` with copies of the disks of the master or chunkserver `original`,
    /// and returns its name. Its process does not run yet.
    pub fn add_clone(&self, world: &Arc<World>, original: &str, number: u32) -> String {
        let name = format!("{}{number}", &original[..1]);
        if original.starts_with('m') {
            self.add_master(world, number);
        } else {
            self.add_server(world, number);
        }
        world.kill(&name);
        for (index, disk) in world.disks(original).iter().enumerate() {
            world.replace_disk(&name, index, disk.duplicate(world.rng(&name).u64()));
        }
        name
    }
}
