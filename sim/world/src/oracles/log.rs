//! Sets up the oracles of the masters' log, O5 and O13, for all masters of a cluster. Tells them
//! when a master loses its disk, and when a machine becomes another member of the group.
//!
//! Not checked: see `raft` and `persist`.

use super::persist::{Accepted, Lost, Persist};
use super::raft::Raft;
use crate::cluster::full::Cluster;
use crate::cluster::hands::Hands;
use crate::stats;
use crate::world::World;
use crate::world::frames::Watcher;
use mooseng_core::ids::NodeId;
use mooseng_core::seam::Mutex;
use mooseng_wire::Role;
use mooseng_wire::hook::FrameInfo;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The oracles of the masters' log. Clones share their state.
#[derive(Clone)]
pub struct Log {
    raft: Raft,
    accepted: Accepted,
    lost: Lost,
}

impl Log {
    /// Watches the masters of `cluster`. Call before the cluster is added to the world.
    pub fn watch(world: &Arc<World>, cluster: &Cluster) -> Log {
        let watching = cluster.clone();
        let persist = Persist::new(world, move |leader, index| watching.majority_at(leader, index));
        let accepted = persist.accepted();
        let lost = persist.lost();
        let log = Log { raft: Raft::new(world), accepted, lost };
        // Watchers see a frame in the order in which they were added. `Renumbered` comes first,
        // because the two oracles must know of a master's new number before they check the frame.
        world.frames.watch(Renumbered {
            log: log.clone(),
            cluster: cluster.clone(),
            numbers: Mutex::default(),
        });
        world.frames.watch(persist);
        world.frames.watch(log.raft.clone());
        cluster.appliers.add(Arc::new(log.raft.clone()));
        log
    }

    /// From now on the machine is another member of the group. Its earlier promises do not bind it.
    fn forget(&self, node: &str) {
        self.raft.forget(node);
        self.accepted.forget(node);
    }

    /// The operator of the cluster. Tells these oracles which masters lose their disk or get an
    /// empty one.
    pub fn operator(&self, world: &Arc<World>, cluster: &Cluster) -> Hands {
        let lost = self.lost.clone();
        let of = world.clone();
        let log = self.clone();
        Hands {
            cluster: cluster.clone(),
            world: world.clone(),
            lost: Box::new(move |name| lost.add(name, &of.disks(name)[0])),
            replaced: Box::new(move |name| log.forget(name)),
        }
    }
}

/// Notices from a master's frames that it has entered the group anew under another number, and
/// makes the oracles forget the promises that it gave under the former one.
struct Renumbered {
    log: Log,
    cluster: Cluster,
    numbers: Mutex<BTreeMap<String, NodeId>>,
}

impl Watcher for Renumbered {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        // The running master knows its number; the identity that a connection announced may be
        // older.
        let running = self.cluster.get(node).filter(|_| frame.from.role == Role::Master);
        let Some(number) = running.map(|raft| raft.node()) else { return };
        let mut numbers = self.numbers.lock();
        let before = numbers.insert(node.to_owned(), number);
        if before.is_some_and(|before| before != number) {
            stats::count("masters under another number");
            self.log.forget(node);
        }
    }
}
