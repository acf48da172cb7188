//! What a quarantined master does: it gives up the leadership, and rebuilds its tables. A marker file
//! carries the finding over a restart.
//!
//! A single voter may have no peer to rebuild from. It then ends, because a restart repairs damage in
//! memory. If the next start finds the damage again, it serves what is still readable.

use super::core::Core;
use super::integrity::{Cause, Finding, Integrity};
use super::rebuild::{self, Obstacle};
use super::types::Vote;
use super::{RaftConfig, TABLES, handover};
use mooseng_core::seam::{self, Disk, OpenMode};
use mooseng_core::{guard, mark};
use mooseng_tables::{Db, Read, TableError};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The marker file. It holds the finding as text.
const MARKER: &str = "tables.suspect";
/// Begins the text if the tables differ from the majority's, which no check of their own can tell.
const OUTVOTED: &str = "outvoted: ";
/// Longest text that is read from the marker, bytes.
const MARKER_BYTES_MAX: usize = 4096;
/// Pause between two attempts to rebuild.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest such pause while the disk has no room for a copy.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Sound masters that have neither caught up nor elected a leader for this long will not do so.
const DEADLOCK: Duration = Duration::from_secs(5);

/// What an operator can do about an entry that no master can apply.
pub const ENTRY_REMEDY: &str = "install a version that fixes this; or stop the masters, save the \
    state before that entry with `mooseng-master --data DIR --export FILE`, and restore it with \
    `mooseng restore FILE`";

/// Runs for the life of the node.
pub async fn run(core: Arc<Core>) {
    let integrity = &core.shared.integrity;
    // What a start has found is on the disk.
    let mut may_restart_help = integrity.finding().is_none();
    loop {
        integrity.quarantined.notified().await;
        tokio::select! {
            biased;
            () = stay_out_of_office(&core) => {}
            outcome = repair(&core, may_restart_help) => match outcome {
                Ok(()) => forget(&core).await,
                Err(why) => return core.fail(&why),
            },
        }
        may_restart_help = true;
    }
}

/// Returns when the quarantine has ended. The error says why this process must end instead.
async fn repair(core: &Core, may_restart_help: bool) -> Result<(), String> {
    let integrity = &core.shared.integrity;
    let mut recorded = None;
    let mut pause = PAUSE;
    let mut behind_since = None;
    while let Some(finding) = integrity.finding() {
        if recorded.replace(finding.clone()).as_ref() != Some(&finding) {
            record(core, &finding).await;
        }

        let Finding { cause, text } = finding;
        let attempt = rebuild::attempt(core).await;
        let is_behind = matches!(attempt, Err(Obstacle::Behind(_)));
        let lacks_leader = core.peers.contact.silence() > core.limits.election_max;
        behind_since = (is_behind && lacks_leader).then(|| behind_since.unwrap_or_else(seam::now));
        let is_deadlocked = behind_since.is_some_and(|since| seam::now().since(since) >= DEADLOCK);
        match attempt {
            Ok(()) => continue,
            // The sound masters need entries that only this one has, and it cannot lead.
            Err(_) if is_deadlocked && cause == Cause::Damage && may_restart_help => {
                return Err(format!(
                    "{text}; the healthy masters are behind and have no leader; restart this \
                     master, which repairs in-memory damage"
                ));
            }
            // A learner that is down may never come back, and only a leader could remove it.
            Err(Obstacle::NoSoundMaster) if core.other_voters().is_empty() => {
                return Err(match cause {
                    Cause::Entry => format!("{text}; {ENTRY_REMEDY}"),
                    _ => format!(
                        "{text}; restart this master, which repairs in-memory damage; if the \
                         damage persists, restore a metadata backup with `mooseng restore`"
                    ),
                });
            }
            // The next start joins the group under a new number, which older masters understand.
            Err(Obstacle::OnlyOlderMasters) if cause != Cause::Entry => return Err(text),
            Err(Obstacle::Failed(why)) => return Err(format!("{text}; {why}")),
            Err(obstacle) => {
                // Such an attempt has loaded another master and filled this disk in vain.
                pause = if obstacle.is_disk_full() { PAUSE_MAX.min(pause * 2) } else { PAUSE };
                core.shared.copy_lacks_space.fetch_or(obstacle.is_disk_full(), Ordering::Relaxed);
                integrity.note_obstacle(obstacle.to_string());
            }
        }
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

/// Prepares for a restart: the marker, and the committed position, up to which an export replays.
async fn record(core: &Core, finding: &Finding) {
    core.log.forget_recent();
    // An error fences the log, and the next write reports it.
    let _ = core.log.with_wal(|wal| wal.flush());

    let text = match finding.cause {
        Cause::Damage => finding.text.clone(),
        Cause::Outvoted => format!("{OUTVOTED}{}", finding.text),
        // The tables on the disk are from before the entry, and a fixed program can apply it.
        Cause::Entry => return,
        // The tables have left a note of their own.
        Cause::Space => return,
    };
    let disk = core.disk.clone();
    let write = move || {
        let file = disk.open(MARKER, OpenMode::Create)?;
        file.set_len(0)?;
        file.write_at(0, text.as_bytes())?;
        file.sync_data()?;
        disk.sync_dir("")
    };
    if let Some(Err(error)) = core.shared.work.run(write).await {
        tracing::warn!(
            %error,
            "cannot write {MARKER}; the fault will have to be detected again after a restart"
        );
    }
}

async fn forget(core: &Core) {
    let disk = core.disk.clone();
    core.shared.work.run(move || remove_marker(&*disk)).await;
}

/// A marker that stays costs only a needless check at the next start.
pub fn remove_marker(disk: &dyn Disk) {
    if let Err(error) = disk.remove_if_present(MARKER) {
        tracing::warn!(%error, "cannot remove {MARKER}");
    }
}

/// Never returns. An election that was under way may still make this master the leader.
async fn stay_out_of_office(core: &Core) {
    loop {
        let is_unfit = guard!(CORRUPT_MASTER_KEEPS_LEADING, core.is_quarantined());
        if is_unfit && core.is_leader() && !core.other_voters().is_empty() {
            step_down(core).await;
        }
        tokio::time::sleep(core.limits.heartbeat).await;
    }
}

async fn step_down(core: &Core) {
    mark!("raft: a quarantined leader steps down");
    let fitter = Vec::from_iter(core.fitter_masters().into_iter().map(|(_, node)| node.0));
    if handover::attempt(core, &fitter).await == Some(true) {
        return;
    }

    // openraft has no call for this. A vote for no master in the next term ends the present one.
    let Some((vote, _)) = core.leadership() else { return };
    // An error means that openraft's core has ended, which `core::watch` reports.
    let _ = core.vote(Vote::new(vote.leader_id.term + 1, 0), core.last_log()).await;
}

/// What a start has found out about tables that an earlier process has marked.
pub struct Suspicion {
    /// The damage that is still there.
    damage: Option<String>,
    outvoted: Option<String>,
}

impl Suspicion {
    /// Reads all rows if there is a marker. Call this before the tables are opened: a store that has
    /// met damage fails all later reads.
    pub async fn examine(config: &RaftConfig) -> Option<Suspicion> {
        let (disk, limits) = (config.disk.clone(), config.limits.clone());
        let text = read_marker(&*disk)?;
        tracing::warn!("verifying the metadata because the previous run found a fault: {text}");

        let verify = move || -> Result<(), TableError> {
            let (mut db, _) = Db::open(disk, TABLES, &limits)?;
            let sum = db.levels().hash_of_rows();
            db.retire();
            if sum? != db.hash() {
                return Err(TableError::Mismatch("the rows do not match the state hash"));
            }
            Ok(())
        };
        let damage = seam::blocking(verify).await.err().map(|error| error.finding());
        Some(Suspicion { damage, outvoted: text.strip_prefix(OUTVOTED).map(str::to_owned) })
    }

    /// Quarantines the master again, or lets it serve. Returns whether its tables are damaged for
    /// good, so that a scrub would only end it.
    pub fn resume(self, integrity: &Integrity, disk: &dyn Disk, has_others: bool) -> bool {
        match (self.damage, self.outvoted) {
            (Some(damage), _) if !has_others => {
                integrity.note_damage(damage);
                return true;
            }
            (Some(damage), _) => integrity.quarantine(Cause::Damage, damage),
            (None, Some(text)) if has_others => integrity.quarantine(Cause::Outvoted, text),
            (None, _) => remove_marker(disk),
        }
        false
    }
}

fn read_marker(disk: &dyn Disk) -> Option<String> {
    let read = || -> io::Result<Option<String>> {
        if !disk.exists(MARKER)? {
            return Ok(None);
        }
        let mut bytes = vec![0; MARKER_BYTES_MAX];
        let len = disk.open(MARKER, OpenMode::Read)?.read_at(0, &mut bytes)?;
        Ok(Some(String::from_utf8_lossy(&bytes[..len]).into_owned()))
    };
    read().unwrap_or_else(|error| Some(format!("{MARKER} cannot be read: {error}")))
}
