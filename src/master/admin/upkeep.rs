//! The administrator's calls about backups, the end of a restore, and the speed of moves.

use super::failure::Failure;
use super::{linearizable_view, unreadable, vet_rules};
use crate::jobs::balance;
use crate::leadership::{RESTORING_WATCH, upkeep};
use crate::{Shared, chunkservers};
use mooseng_core::guard;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, upkeep_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_namespace::tables::Counters;
use mooseng_tables::{Read, TableError, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// Most backups under way.
const BACKUPS_MAX: usize = 4;
/// A backup is given up if its next piece is not asked for within this time.
const PIECE_DEADLINE: Duration = Duration::from_secs(20);

/// The backups under way by their numbers, each with the time of its last piece.
#[derive(Default)]
pub(crate) struct Backups(Mutex<BTreeMap<u64, (View, Mono)>>);

/// The next piece of a backup.
pub(super) async fn backup(
    shared: &Arc<Shared>,
    request: pb::BackupRequest,
) -> Result<pb::BackupPiece, Failure> {
    let (backup, head) = match request.backup {
        0 => begin(shared).await.map(|(backup, head)| (backup, Some(head)))?,
        backup => (backup, None),
    };
    let view = shared.backups.0.lock().get_mut(&backup).map(|(view, asked)| {
        *asked = seam::now();
        view.clone()
    });
    let text = "the metadata backup was aborted because the leader changed or its disk is nearly \
                full: run it again";
    let view = view.ok_or_else(|| Failure::new(Code::Aborted, text))?;
    let bytes = mooseng_namespace::backup::PIECE_BYTES.min(shared.limits.snapshot_piece_bytes);
    let cut = seam::blocking(move || view.piece(&request.after, bytes)).await;
    let (rows, last) = cut.map_err(shared.stops())?;
    if last.is_none() {
        end(shared, backup).await;
    }
    Ok(pb::BackupPiece {
        head,
        rows,
        last_key: last.unwrap_or_default().into(),
        backup,
        ..Default::default()
    })
}

async fn begin(shared: &Arc<Shared>) -> Result<(u64, pb::BackupHead), Failure> {
    vet_rules(shared, Feature::Upkeep)?;
    linearizable_view(shared).await?;
    let (index, view) = shared.raft.view_at();
    let counters = view.get::<Counters>(&0).map_err(shared.stops())?;
    let pb::CountersRow { rules, inodes, bytes, .. } = counters.unwrap_or_default();
    let head = pb::BackupHead {
        cluster: shared.cluster.bytes(),
        time_ns: shared.raft.clock_ns(),
        index: index.get(),
        epoch: shared.raft.epoch(),
        state_hash: view.hash(),
        masters: shared.raft.members().into_iter().map(|member| member.address).collect(),
        rules,
        inodes,
        bytes,
        holds_upgrade: shared.raft.is_upgrade_held(),
    };
    let backup = seam::rng::random_u64() | 1;
    let mut all = shared.backups.0.lock();
    if all.len() >= BACKUPS_MAX {
        let text =
            format!("{BACKUPS_MAX} metadata backups are already in progress: try again later");
        return Err(Failure::new(Code::ResourceExhausted, text));
    }
    all.insert(backup, (view, seam::now()));
    seam::spawn(watch(Arc::downgrade(shared), backup));
    Ok((backup, head))
}

/// Ends a backup that is forsaken, or whose view keeps a checkpoint from finding room.
async fn watch(shared: std::sync::Weak<Shared>, backup: u64) {
    let goes_on = |(view, asked): &(View, Mono)| {
        !view.is_in_the_way() && seam::now().since(*asked) < PIECE_DEADLINE
    };
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let Some(shared) = shared.upgrade() else { return };
        if !shared.backups.0.lock().get(&backup).is_some_and(goes_on) {
            return end(&shared, backup).await;
        }
    }
}

async fn end(shared: &Shared, backup: u64) {
    // The view may be the last user of a large overlay, or of a replaced table file.
    let ended = shared.backups.0.lock().remove(&backup);
    seam::blocking(move || drop(ended)).await;
}

/// What an administrator has changed by this command, for the events.
pub(super) fn describe(command: &pb::UpkeepCmd) -> Option<String> {
    Some(match command.kind? {
        Kind::KeepMs(ms) => {
            format!("set the backup retention time to {}", super::monitor::checks::span(ms))
        }
        Kind::MoveBytesPerSecond(limit) => {
            format!("limited data moves to {limit} bytes per second")
        }
        Kind::DefaultMoveLimit(_) => "reset the rate limit for data moves to \
                                      its default"
            .to_owned(),
        Kind::RepairBytesPerSecond(0) => "removed the rate limit for repair".to_owned(),
        Kind::RepairBytesPerSecond(limit) => format!("limited repair to {limit} bytes per second"),
        Kind::DefaultKeepMs(_) | Kind::BackupNs(_) | Kind::FreedEarlyNs(_) | Kind::Restoring(_) => {
            return None;
        }
    })
}

/// Sets the delay of freeing or the speed of moves, or records a backup.
pub(super) async fn set(shared: &Shared, command: pb::UpkeepCmd) -> Result<u64, Failure> {
    let needed = match command.kind {
        Some(Kind::DefaultMoveLimit(_)) => Feature::DefaultMoveLimit,
        Some(Kind::RepairBytesPerSecond(_)) => Feature::Disks,
        _ => Feature::Upkeep,
    };
    vet_rules(shared, needed)?;
    if matches!(command.kind, None | Some(Kind::FreedEarlyNs(_) | Kind::Restoring(_))) {
        return Err(Failure::invalid("the request specifies no setting"));
    }
    shared.propose(pb::proposal::Kind::Upkeep(command)).await?;
    Ok(upkeep(shared).keep_ms())
}

/// Tells what the end of a restore costs, and ends it if that is confirmed.
pub(super) async fn finish_restore(
    shared: &Shared,
    request: pb::FinishRestoreRequest,
) -> Result<pb::FinishRestoreReply, Failure> {
    linearizable_view(shared).await?;
    if !upkeep(shared).restoring {
        let text = "the cluster is not being restored, so there is nothing to finish";
        return Err(Failure::not_now(text));
    }
    // This waits for the reports of servers that answer.
    let files = unreadable::list(shared, &Default::default()).await?;
    give_up(shared, &request.lost).await?;
    let mut rows = chunkservers::rows(shared).map_err(shared.stops())?;
    rows.retain(|row| {
        let server = ServerId(row.id);
        let leader = shared.leader_state();
        let beat = leader.beats.get(server).filter(|_| leader.beats.alive(server, &shared.limits));
        let is_known = beat.is_some_and(|it| leader.reports.is_compared(server, it.incarnation()));
        !is_known && row.state() != pb::ServerState::Removed && !request.lost.contains(&row.id)
    });
    if guard!(RESTORE_ENDS_WITHOUT_REPORTS, !rows.is_empty()) {
        let names = Vec::from_iter(rows.iter().map(|row| ServerId(row.id).to_string())).join(",");
        let text = format!(
            "the replicas on {names} have not been reported yet: start these chunkservers with the \
             `survivor` setting and wait, or add --lost {names} if they are permanently lost"
        );
        return Err(Failure::not_now(text));
    }
    let unknown_bytes = shared.leader_state().strays.bytes();
    if request.confirmed {
        let finish = pb::UpkeepCmd { kind: Some(Kind::Restoring(false)) };
        shared.propose(pb::proposal::Kind::Upkeep(finish)).await?;
        // The leader seals and deletes replicas when their servers report them.
        shared.leader_state().reports = Default::default();
        // The administrator's next command may write through a mount.
        tokio::time::sleep(RESTORING_WATCH * 4).await;
    }
    Ok(pb::FinishRestoreReply { files: Some(files), unknown_bytes })
}

/// Declares those of these servers dead that are silent. The leader would never do that for a whole
/// region (invariant R2), and until then their machines cannot bring their disks back as new
/// servers.
async fn give_up(shared: &Shared, lost: &[u64]) -> Result<(), Failure> {
    for row in chunkservers::rows(shared).map_err(shared.stops())? {
        let server = ServerId(row.id);
        let in_use = matches!(row.state(), pb::ServerState::Active | pb::ServerState::Draining);
        let is_silent = shared.leader_state().beats.silence(server) >= shared.limits.server_suspect;
        if guard!(LOST_SERVER_KEEPS_ADDRESS, in_use && is_silent && lost.contains(&row.id)) {
            chunkservers::set_state(shared, server, pb::ServerState::Dead).await?;
        }
    }
    Ok(())
}

/// The part of the status about backups and moves, without the bytes that a count of the chunks
/// finds.
pub(super) fn status(shared: &Shared) -> Result<pb::UpkeepStatus, TableError> {
    let row = upkeep(shared);
    let wall_ns = shared.raft.clock_ns();
    let steady_ns = shared.raft.steady_ns();
    // A backup may be dated ahead, and the steady time lacks long times without a leader.
    let backup_age_ns =
        wall_ns.saturating_sub(row.backup_ns).max(steady_ns.saturating_sub(row.backup_steady_ns()));
    let is_calm = balance::is_calm(shared, &chunkservers::views(shared)?);
    let leader = shared.leader_state();
    let limit = row.move_limit(leader.beats.count(&shared.limits));
    // A rate from before a limit was lowered would promise too early an end.
    let repair_limit = Some(row.repair_bytes_per_second).filter(|it| *it > 0).unwrap_or(u64::MAX);
    let obstacle = |bytes, lacks_room| match (bytes, limit, is_calm, lacks_room) {
        (0, ..) | (_, 1.., true, false) => String::new(),
        (_, 0, ..) => "moves are paused".to_owned(),
        (_, _, false, _) => "a chunkserver is unreachable, or repair is in progress".to_owned(),
        (.., true) => "that device class has too few disks or no free space".to_owned(),
    };
    let alive =
        leader.beats.all().filter(|(server, _)| leader.beats.alive(**server, &shared.limits));
    let balancing_bytes = alive
        .fold(leader.balance.waiting_bytes(), |sum, it| sum.saturating_add(it.1.surplus_bytes));
    let (tiering_bytes, lacks_room) = leader.tiering.waiting();
    Ok(pb::UpkeepStatus {
        backup_age_ms: (row.backup_ns > 0).then_some(backup_age_ns / 1_000_000),
        keep_ms: row.keep_ms(),
        keep_age_ms: steady_ns.saturating_sub(row.keep_since_ns) / 1_000_000,
        backup_lacks_bytes: (1..row.freed_early_ns).contains(&row.backup_steady_ns()),
        restoring: row.restoring,
        move_bytes_per_second: limit,
        moved_per_second: leader.pace.meter.bytes_per_second().min(limit),
        repair_bytes_per_second: row.repair_bytes_per_second,
        repaired_per_second: leader.repair.rebuilt.bytes_per_second().min(repair_limit),
        balancing_bytes,
        balancing_obstacle: obstacle(balancing_bytes, false),
        delayed_bytes: leader.balance.delayed_bytes(),
        tiering_bytes,
        tiering_obstacle: obstacle(tiering_bytes, lacks_room),
        moving_bytes: leader.backlog.bytes,
        moving_obstacle: leader.backlog.obstacle.to_owned(),
        unknown_bytes: leader.strays.bytes(),
        ..Default::default()
    })
}
