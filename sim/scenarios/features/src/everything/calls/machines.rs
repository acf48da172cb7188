//! Aims drawn commands at real chunkservers and disks, as far as the budget of faults allows.

use super::{Feature, Stage};
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, ServerState, admin_call::Call};
use mooseng_namespace::tables::Servers;
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::absence::Why;
use mooseng_sim_world::world::damage::DamageKind;
use mooseng_tables::Read;
use std::time::Duration;

/// The leader's rows of the chunkservers; none if no master leads.
fn servers(stage: &Stage) -> Vec<pb::ServerRow> {
    let Ok(view) = stage.cluster.leader_view(&stage.world) else { return Vec::new() };
    view.range::<Servers>(&ServerId(0), None).flatten().map(|(_, row)| row).collect()
}

fn is_live(row: &pb::ServerRow) -> bool {
    matches!(row.state(), ServerState::Active | ServerState::Draining)
}

/// Gives a command that drains, removes or stops a chunkserver a real one.
pub fn aim(stage: &Stage, call: &mut Call, rng: &mut Rng) {
    let all = servers(stage);
    let Some(row) = all.get(rng.index(all.len().max(1))) else { return };

    match call {
        Call::RemoveServer(request) => {
            let replaced = all.iter().find(|it| is_replaced(stage, it, &all));
            // Without faults a live server cannot die before the command arrives, so the masters must
            // refuse it. Otherwise the cluster would not converge.
            let live = Some(row).filter(|it| is_live(it) && stage.has_healed_servers(&all));
            request.server = replaced.or(live).map_or(request.server, |it| it.id);
        }
        // The faults of such a run drain a server already.
        Call::DrainServer(_) | Call::DrainDisk(_) if stage.features.has(Feature::Drains) => {}
        Call::DrainServer(request) if is_live(row) => {
            request.server = row.id;
            request.cancel = row.draining;
            excuse_lack_of_room(stage, row);
        }
        Call::DrainDisk(request) if is_live(row) && !row.disks.is_empty() => {
            request.server = row.id;
            request.disk = rng.pick(&row.disks).clone();
            request.cancel = row.draining_disks.contains(&request.disk);
            excuse_lack_of_room(stage, row);
        }
        Call::Maintain(request) => {
            request.servers = vec![row.id];
            request.for_ms = *rng.pick(&[0, 500, 4_000]);
        }
        _ => {}
    }
}

impl Stage {
    /// Whether the faults have ended, and each machine runs a chunkserver that the masters use.
    fn has_healed_servers(&self, all: &[pb::ServerRow]) -> bool {
        let machines = self.world.names(Role::Chunkserver);
        self.world.frames.is_quiet()
            && machines.iter().all(|name| self.world.runs(name))
            && all.iter().filter(|it| is_live(it)).count() == machines.len()
    }
}

/// Whether the server's disks are gone for good, and its machine runs as another server.
fn is_replaced(stage: &Stage, row: &pb::ServerRow, all: &[pb::ServerRow]) -> bool {
    row.state() == ServerState::Dead
        && !stage.world.options.damage.kinds.contains(&DamageKind::OldDisk)
        && all.iter().any(|other| is_live(other) && other.address == row.address)
}

/// A drained server or disk takes no new data, so one more absent server may cause ENOSPC.
fn excuse_lack_of_room(stage: &Stage, row: &pb::ServerRow) {
    if let Ok(view) = stage.cluster.leader_view(&stage.world) {
        stage.world.absences.begin(&machine(&stage.world, &view, ServerId(row.id)), Why::Drained);
    }
}

/// Cancels the drains that drawn commands have begun.
pub async fn end_drains(stage: &Stage) {
    if stage.features.has(Feature::Drains) {
        return;
    }

    // A dead server's drain cannot be cancelled, and goes on when the server returns.
    within("ms until all servers were back", CONVERGED, trace::now_ns(), || {
        let are_back = stage.has_healed_servers(&servers(stage));
        are_back.then_some(()).ok_or_else(|| "a chunkserver has not returned".to_owned())
    })
    .await;
    cancel_drains(stage).await;
}

/// Cancels the drain of each live server and of its disks.
pub async fn cancel_drains(stage: &Stage) {
    while let Some(call) = next_cancellation(stage).await {
        if stage.ask(call).await.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

async fn next_cancellation(stage: &Stage) -> Option<Call> {
    let mut rows = stage.servers().await.into_iter().map(|(_, row)| row).filter(is_live);
    rows.find_map(|row| {
        let server = row.id;
        if row.draining {
            let request = pb::DrainServerRequest { server, cancel: true, force: false };
            return Some(Call::DrainServer(request));
        }
        let disk = row.draining_disks.first()?.clone();
        Some(Call::DrainDisk(pb::DrainDiskCmd { server, disk, cancel: true, force: false }))
    })
}
