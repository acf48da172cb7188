//! Starts masters with `--alone`. The masters of the new epoch have another history than the old ones, so they have
//! oracles of their own.

use crate::oracles::Appliers;
use crate::world::World;
use mooseng::master::{self, AloneError, MasterConfig};
use mooseng::seam::{Disk, Mutex};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The key for the setting `survivor`, or the refusal.
type Outcome = Result<Option<String>, AloneError>;
/// The regions that are named as lost, and where the outcome goes.
type Order = (Vec<String>, oneshot::Sender<Outcome>);

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Survivors {
    /// By the machine whose next start has the flag.
    orders: Arc<Mutex<BTreeMap<String, Order>>>,
    /// The machines of the new epoch.
    machines: Arc<Mutex<BTreeSet<String>>>,
    appliers: Appliers,
}

impl Survivors {
    /// Restarts a master with `--alone`. After a refusal it starts without the flag.
    pub async fn go_alone(&self, world: &World, name: &str, lost: &[&str]) -> Outcome {
        let (done, outcome) = oneshot::channel();
        let lost = lost.iter().map(|region| (*region).to_owned()).collect();
        world.kill(name);
        self.orders.lock().insert(name.to_owned(), (lost, done));
        world.restart(name).await;
        outcome.await.expect("no fault strikes the machine")
    }

    /// The master of this machine belongs to the new epoch from now on.
    pub fn add(&self, name: &str) {
        self.machines.lock().insert(name.to_owned());
    }

    /// The oracles of a master of the new epoch.
    pub(super) fn appliers(&self, name: &str) -> Option<&Appliers> {
        self.machines.lock().contains(name).then_some(&self.appliers)
    }

    /// Does what the flag does, if this start has it.
    pub(super) async fn obey(&self, name: &str, config: &MasterConfig, disk: &Arc<dyn Disk>) {
        let Some((lost, done)) = self.orders.lock().remove(name) else { return };
        let outcome = master::go_alone(config, disk, &lost).await;
        if outcome.is_ok() {
            self.add(name);
        }
        let _ = done.send(outcome);
    }
}
