//! The masters cannot be reached for a moment. Meanwhile more programs wait for an answer than fit
//! into the mount's queue of queries.
//!
//! Checked (O7): each of their calls succeeds when the masters are back. Not checked: longer
//! outages, in which sessions end.

use super::{SEEN_AFTER, file};
use futures_util::future::join_all;
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::kernel::Kernel;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;

/// Programs that wait. A mount's queue takes 4,096 queries.
const WAITING: u64 = 4_300;
const OUTAGE: Duration = Duration::from_millis(300);

/// Cuts the machine off from the masters, while all programs ask for the attributes of a file.
pub async fn strike(machine: &Machine, kernel: &Arc<Kernel>) {
    // Wait until the kernel's cache and the mount's lease on the closed file have expired, so that
    // the calls need the masters.
    tokio::time::sleep(SEEN_AFTER * 3).await;
    let world = machine.world();
    let here = [machine.context.name.clone()];
    let masters = world.names(Role::Master);
    if plan::strikes(FaultClass::Partition) {
        world.cut(&here, &masters);
    }
    let calls = (0..WAITING).map(|_| async {
        let process = kernel.process();
        calm(process.stat(file::PATH).await);
    });
    let ends = async {
        tokio::time::sleep(OUTAGE).await;
        world.join(&here, &masters);
    };
    tokio::join!(join_all(calls), ends);
    stats::add("calls that waited for the masters", WAITING);
}
