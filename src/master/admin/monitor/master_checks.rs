//! The checks of masters that answer, but are not well. They read the same fitness as elections and
//! handovers do (invariant L5).

use super::checks::{Found, of_masters, span, whole};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, MasterStatus, StatusReply, TablesState};
use mooseng_raft::{ENTRY_REMEDY, has_slower_disk};

/// A disk whose syncs take this long is slow, even if the others are no faster, microseconds.
const SLOW_SYNC_US: u64 = 150_000;
/// For how long a repair is shown, ms.
const REPAIR_SHOWN_MS: u64 = 24 * 3600 * 1000;
/// Longest finding that is shown, bytes.
const FINDING_BYTES_MAX: usize = 512;

fn fitness(master: &MasterStatus) -> Option<pb::Fitness> {
    master.report.as_ref()?.fitness
}

/// What a master has found, if its tables are in this state.
fn finding(master: &MasterStatus, state: TablesState) -> Option<String> {
    let report = master
        .report
        .as_ref()
        .filter(|_| fitness(master).is_some_and(|it| it.tables() == state))?;
    Some(pb::clip(&report.finding, FINDING_BYTES_MAX))
}

pub(super) fn has_discarded_tables(master: &MasterStatus) -> bool {
    finding(master, TablesState::Discarded).is_some()
}

fn has_sound_master(status: &StatusReply) -> bool {
    status.masters.iter().any(|master| finding(master, TablesState::Sound).is_some())
}

pub(super) fn entry_failed(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let remedy = if has_sound_master(status) {
        "it will rebuild its metadata from a master that applied the entry; check its RAM"
    } else {
        ENTRY_REMEDY
    };
    of_masters(status, |master| {
        Some((format!("has stopped: {}", finding(master, TablesState::Halted)?), remedy.to_owned()))
    })
}

pub(super) fn master_corrupt(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let remedy = if has_sound_master(status) {
        "it repairs its metadata automatically if its disk has space for a second copy and a \
         healthy master is up to date: start any missing masters, and check this master's RAM \
         and disk"
    } else {
        "start a master with intact metadata; if there is none, restart the masters to clear any \
         in-memory corruption, and if that does not help, restore a metadata backup with `mooseng \
         restore`"
    };
    of_masters(status, |master| {
        let text = match finding(master, TablesState::Corrupt) {
            Some(what) => format!("has corrupt metadata and has stopped serving: {what}"),
            None => format!("has damaged metadata: {}", finding(master, TablesState::Damaged)?),
        };
        Some((text, remedy.to_owned()))
    })
}

pub(super) fn masters_disagree(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let remedy = "no metadata is replaced until a quorum agrees: start the missing masters, or add \
                  one; if they all differ, back up their data directories, then force quorum on \
                  the master that you trust with `mooseng setup --alone` or `mooseng-master \
                  --alone`";
    of_masters(status, |master| {
        let what = finding(master, TablesState::Disputed)?;
        Some((format!("has metadata that no quorum confirms: {what}"), remedy.to_owned()))
    })
}

/// Only processes that the leader hears right now are missed: each of the others may have ended.
pub(super) fn master_isolated(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let all = || status.masters.iter().filter_map(|master| fitness(master)?.callers);
    let most_servers = all().map(|callers| callers.servers).max().unwrap_or(0);
    let most_mounts = all().map(|callers| callers.lasting_mounts).max().unwrap_or(0);
    let alive = status.servers.iter().filter(|server| server.alive).count() as u32;
    let is_heard =
        |mount: &pb::MountStatus| u128::from(mount.silent_ms) < limits.server_suspect.as_millis();
    let heard = status.mounts.iter().filter(|mount| mount.report.is_some() && is_heard(mount));
    let heard = heard.count() as u32;

    // The leader may forget a server that has just died before the other masters do.
    let forgotten_by_all = limits.vouch_period + limits.keepalive + limits.server_suspect * 2;
    let has_just_died = |server: &&pb::ServerStatus| {
        !server.alive && u128::from(server.silent_ms) < forgotten_by_all.as_millis()
    };
    let just_died = status.servers.iter().filter(has_just_died).count() as u32;

    of_masters(status, |master| {
        let callers = fitness(master)?.callers.filter(|callers| callers.is_complete)?;
        let servers = if master.leader {
            most_servers.saturating_sub(just_died)
        } else {
            most_servers.min(alive)
        };
        let mounts =
            if master.leader && callers.mounts == 0 { most_mounts } else { most_mounts.min(heard) };
        let text = if callers.servers < servers {
            format!("is reachable from only {} of {servers} chunkservers", callers.servers)
        } else if most_mounts > 1 && callers.mounts * 8 < mounts * 7 {
            format!("is reachable from only {} of {mounts} clients", callers.mounts)
        } else {
            return None;
        };
        Some((text, "check the routes and firewall rules on its host".to_owned()))
    })
}

pub(super) fn master_drops_packets(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_masters(status, |master| {
        let text =
            "can exchange small packets with the other masters, but large packets are dropped";
        let remedy = "check the MTU on its host and its switch port";
        fitness(master)?.drops_large_packets.then(|| (text.to_owned(), remedy.to_owned()))
    })
}

pub(super) fn master_disk_slow(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_masters(status, |master| {
        let own = fitness(master)?;
        let mut others = status.masters.iter().filter_map(fitness);
        let is_slow =
            own.sync_us >= SLOW_SYNC_US || others.any(|other| has_slower_disk(&own, &other));
        let text = format!("takes {} ms to sync its log", own.sync_us / 1000);
        let remedy = "check its disk and any other workloads that write to it; leadership moves to \
                      a master with a much faster disk if there is one";
        is_slow.then(|| (text, remedy.to_owned()))
    })
}

pub(super) fn master_out_of_files(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_masters(status, |master| {
        let text = "has run out of file descriptors for log segments or connections";
        let remedy =
            "raise its open file limit (LimitNOFILE= in a systemd unit, ulimit -Hn in a shell)";
        fitness(master)?.lacks_descriptors.then(|| (text.to_owned(), remedy.to_owned()))
    })
}

pub(super) fn master_repaired(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_masters(status, |master| {
        let age_ms = master.report.as_ref()?.repaired_ms.filter(|ms| *ms < REPAIR_SHOWN_MS)?;
        let what = finding(master, TablesState::Sound)?;
        let text = format!("repaired its metadata {} ago; the fault was: {what}", span(age_ms));
        Some((text, "check its RAM and disk".to_owned()))
    })
}

pub(super) fn upgrade_held(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let reports = status.masters.iter().filter_map(|master| master.report.as_ref());
    let holders = Vec::from_iter(reports.filter(|report| report.holds_rules));
    let text = if holders.iter().any(|report| report.rules_known > status.rules) {
        "the upgrade is on hold: you can still roll back to the old version, and new features are \
         disabled"
    } else {
        "the next upgrade will be put on hold"
    };
    whole(
        !holders.is_empty(),
        text.to_owned(),
        "to release the hold, run `mooseng upgrade \
                                                 finalize`",
    )
}
