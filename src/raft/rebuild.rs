//! Replaces corrupt tables by a copy from a sound master (invariant C4). This needs no leader, so two
//! corrupt masters of three can recover.
//!
//! The master keeps its number, its vote and its log. It writes the copy beside the old tables,
//! verifies it against its state hash, and only then replaces them. The entries that were committed
//! after the copy come from its own log.

use super::copies::{Piece, Source};
use super::core::Core;
use super::inspect::{Answer, Tally};
use super::types::{LogId, id_to_wal};
use super::work::DiskWork;
use super::{RaftConfig, TABLES};
use mooseng_core::backoff::Backoff;
use mooseng_core::ids::NodeId;
use mooseng_core::pb::{MasterOrder, TablesState};
use mooseng_core::{fault, mark, seam};
use mooseng_tables::{Db, Install, Received, TableError};
use mooseng_wal::Wal;
use mooseng_wire::{CallError, Pool, RefusalCode};
use std::sync::Arc;
use std::time::Duration;

/// For how long a master waits until its log has the last entry of a copy.
const LOG_DEADLINE: Duration = Duration::from_secs(5);
/// For how long a master that cannot open its tables asks for a copy.
const START_PATIENCE: Duration = Duration::from_secs(20);

/// Why the tables were not rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("no master with intact metadata is reachable")]
    NoSoundMaster,
    #[error("the other masters run a version that cannot send their metadata")]
    OnlyOlderMasters,
    #[error("the healthy masters have not applied log entry {0}")]
    Behind(u64),
    #[error("its log is missing entries that the leader has not sent yet")]
    LogBehind,
    #[error("the other masters disagree about the state")]
    Disputed,
    #[error("the metadata transfer was interrupted: {0}")]
    Call(#[from] CallError),
    #[error("cannot store the received metadata: {0}")]
    Tables(#[from] TableError),
    #[error("this master is shutting down")]
    Stopping,
    /// The disk has failed in a step after which the process cannot go on.
    #[error("{0}")]
    Failed(String),
}

impl Obstacle {
    /// Whether this master's disk has no room for a copy.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Obstacle::Tables(error) if error.is_full())
    }
}

fn failed(error: impl std::error::Error) -> Obstacle {
    Obstacle::Failed(error.to_string())
}

/// Tries each sound master once, unless the tables are replaced already, and then applies the missing
/// entries.
pub async fn attempt(core: &Core) -> Result<(), Obstacle> {
    if core.shared.integrity.is_frozen() {
        replace(core).await?;
    }
    replay(core).await
}

async fn replace(core: &Core) -> Result<(), Obstacle> {
    let answers = core.inspect_all(0, MasterOrder::Report).await;
    let has_older = answers.iter().any(|(_, answer)| matches!(answer, Answer::Older));
    let has_newer = answers.iter().any(|(_, answer)| answer.reply().is_some());
    let mut obstacle =
        if has_older && !has_newer { Obstacle::OnlyOlderMasters } else { Obstacle::NoSoundMaster };

    let can_send = |state| matches!(state, TablesState::Sound | TablesState::Damaged);
    let mut sound = answers;
    sound.retain(|(_, answer)| answer.tables().is_some_and(can_send));
    // The leader has enough to do.
    let leader = core.leader().map(|(node, _)| node);
    sound.sort_by_key(|(member, _)| Some(member.node) == leader);

    for (member, _) in sound {
        let source = Source {
            pool: &core.pool,
            limits: &core.limits,
            address: &member.address,
            incarnation: core.incarnation,
            epoch: core.peers.epoch.own,
        };
        match replace_from(core, &source, member.node).await {
            Ok(()) => return Ok(()),
            Err(fatal @ Obstacle::Failed(_)) => return Err(fatal),
            Err(own) if own.is_disk_full() => return Err(own),
            Err(other) => obstacle = other,
        }
    }
    Err(obstacle)
}

async fn replace_from(core: &Core, source: &Source<'_>, node: NodeId) -> Result<(), Obstacle> {
    let shared = &core.shared;
    let first = source.first_piece().await?;
    let (last, members) = (first.last, first.members.clone());
    vet(core, &first).await?;

    // The snapshots of the leader use the same file, so none is installed from here on.
    drop(core.abandon_receiving().await);
    let begin = {
        let shared = shared.clone();
        move || shared.lock().machine.db().begin_install()
    };
    let install = shared.work.run(begin).await.ok_or(Obstacle::Stopping)??;
    if !shared.integrity.is_frozen() {
        return Ok(());
    }
    vet_position(core, &last)?;

    tracing::info!(master = %node, "copying the metadata from another master");
    let received = download(source, first, install, &shared.work).await?;
    core.log.announce_install(&last).await.map_err(failed)?;

    // A snapshot of the leader must not overtake the copy between these two steps.
    let _no_snapshot = core.receiving.lock().await;
    let installed = shared.work.run(move || received.publish()).await.ok_or(Obstacle::Stopping)?;
    let installed = installed.map_err(failed)?;
    mark!("raft: tables rebuilt from a copy");
    let garbage = shared.show(&mut shared.lock(), installed, last, members);
    let garbage = garbage.map_err(failed)?;
    shared.work.run(move || drop(garbage)).await;
    Ok(())
}

/// Refuses a copy that this master's log cannot continue, or that other masters contradict.
async fn vet(core: &Core, copy: &Piece) -> Result<(), Obstacle> {
    vet_position(core, &copy.last)?;

    let mut backoff = Backoff::constant(core.limits.heartbeat).within(LOG_DEADLINE);
    while !core.log.holds(&copy.last) {
        if !backoff.wait().await {
            return Err(Obstacle::LogBehind);
        }
    }

    let tally = Tally::take(core, copy.last.index + 1).await;
    let is_contradicted = tally.differing_from(copy.state_hash).next().is_some();
    if is_contradicted && tally.majority(core) != Some(copy.state_hash) {
        return Err(Obstacle::Disputed);
    }
    Ok(())
}

fn vet_position(core: &Core, last: &LogId) -> Result<(), Obstacle> {
    let least = core.shared.lock().least_copy;
    if last.index < least { Err(Obstacle::Behind(least + 1)) } else { Ok(()) }
}

/// Writes all pieces beside the tables, durably, and verifies their state hash.
async fn download(
    source: &Source<'_>,
    mut piece: Piece,
    install: Install,
    work: &DiskWork,
) -> Result<Received, Obstacle> {
    let meta = super::machine::checkpoint_meta(&piece.last, &piece.members, piece.state_hash);
    let mut install = Box::new(install);
    loop {
        let rows = piece.rows.clone();
        let push = move || {
            mooseng_namespace::vet_piece(&rows)?;
            install.push_piece(&rows).map(|()| install)
        };
        install = work.run(push).await.ok_or(Obstacle::Stopping)??;

        let Some(next) = source.piece_after(&piece).await? else { break };
        piece = next;
    }
    Ok(work.run(move || install.write(meta)).await.ok_or(Obstacle::Stopping)??)
}

/// Applies the entries that were committed after the copy.
async fn replay(core: &Core) -> Result<(), Obstacle> {
    let shared = &core.shared;
    while let Some(missing) = shared.missing_entries() {
        let entries = core.log.read_some(missing).map_err(Obstacle::Failed)?;
        if entries.is_empty() {
            return Err(Obstacle::Failed("the log is missing committed entries".to_owned()));
        }
        shared.replay(&entries).map_err(failed)?;
        seam::settle().await;

        // Votes and appends share this thread.
        tokio::task::yield_now().await;
        if fault!("raft: entries replayed late") {
            tokio::time::sleep(core.limits.heartbeat).await;
        }
    }
    Ok(())
}

/// Replaces tables that cannot be opened, or that lack entries which the log no longer has. Raft does
/// not run yet, so the log is changed here to go on after the copy.
pub async fn at_start(
    config: &RaftConfig,
    pool: &Arc<Pool>,
    wal: &mut Wal,
) -> Result<(), Obstacle> {
    let mut backoff = Backoff::constant(config.limits.retry_pause_max).within(START_PATIENCE);
    loop {
        let mut obstacle = Obstacle::NoSoundMaster;
        let mut is_hopeless = config.peers.is_empty();
        for address in &config.peers {
            let source = Source {
                pool,
                limits: &config.limits,
                address,
                incarnation: config.incarnation,
                epoch: config.epoch,
            };
            let Err(met) = install_at_start(config, &source, wal).await else { return Ok(()) };
            is_hopeless |= match &met {
                Obstacle::Call(error) => error.code() == Some(RefusalCode::BadRequest),
                Obstacle::Failed(_) => return Err(met),
                other => other.is_disk_full(),
            };
            obstacle = met;
        }
        if is_hopeless || !backoff.wait().await {
            return Err(obstacle);
        }
    }
}

async fn install_at_start(
    config: &RaftConfig,
    source: &Source<'_>,
    wal: &mut Wal,
) -> Result<(), Obstacle> {
    let first = source.first_piece().await?;
    let last = id_to_wal(&first.last);
    if let Some(purged) = wal.purged().filter(|purged| purged.index > last.index) {
        return Err(Obstacle::Behind(purged.index.0));
    }

    let mut db = Db::without_rows(config.disk.clone(), TABLES, &config.limits);
    let received = download(source, first, db.begin_install()?, &DiskWork::default()).await?;

    // An entry in the place of a committed one was never committed, nor were those after it.
    if wal.id_at(last.index).is_some_and(|id| id != last) {
        wal.truncate(last.index).map_err(failed)?;
    }
    wal.announce_install(last).map_err(failed)?;
    let installed = seam::blocking(move || received.publish()).await.map_err(failed)?;
    drop(db.finish_install(installed));
    db.retire();
    mark!("raft: tables rebuilt at the start");
    Ok(())
}
