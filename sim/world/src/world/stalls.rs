//! Masters behave as processes of one thread: while a disk call of a master is slow, its whole
//! process stands still. It sends no heartbeats and answers nothing. When the call ends, the
//! process receives everything at once that has arrived meanwhile.
//!
//! A wait that is shorter than [`STALL_MIN`] delays only the task that made the call.

use super::{Power, Role, World};
use crate::trace::Kind;
use crate::{stats, trace};
use madsim::task::NodeId;
use mooseng_core::seam;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;

/// Shortest wait for a disk that stops the whole process.
const STALL_MIN: Duration = Duration::from_millis(20);

/// Stops masters during their waits for disks, as long as the world lives. Call on the simulation's
/// first task.
pub(super) fn begin(world: &Arc<World>) {
    let (sender, mut stalls) = mpsc::unbounded_channel();
    seam::on_stall(Box::new(move |node, time| {
        if time >= STALL_MIN {
            let _ = sender.send((node, time));
        }
    }));
    let world = Arc::downgrade(world);
    seam::spawn(async move {
        while let Some((node, time)) = stalls.recv().await {
            stall(&world, node, time);
        }
    });
}

/// Stops the process of a master for this time. Its machine still counts as [`Power::Up`], because
/// no fault stopped it.
fn stall(world: &Weak<World>, id: NodeId, time: Duration) {
    let Some(world) = world.upgrade() else { return };
    let found = world.nodes().values().find(|node| node.id() == id).cloned();
    let Some(node) = found.filter(|node| node.role() == Role::Master) else { return };
    if node.power() != Power::Up || node.set_stalled(true) {
        return;
    }
    let incarnation = node.incarnation();
    stats::count("fault: master stood still for its disk");
    trace::say(Kind::Disk, node.name(), &format!("stands still for its disk, {time:?}"));
    world.handle.pause(id);
    seam::spawn(async move {
        tokio::time::sleep(time).await;
        node.set_stalled(false);
        // If the injector stopped, killed or restarted the process meanwhile, that state stays.
        if node.power() == Power::Up && node.incarnation() == incarnation {
            world.handle.resume(id);
        }
    });
}
