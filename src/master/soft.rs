//! The leader's soft state, which is not in the log: when it last heard from each chunkserver and session, and what its
//! background work has found out. A new term begins with an empty state. All times to live then start anew, so that a
//! new leader does not expire a session that the old one has just kept alive (rule B2).

use crate::ids::{ChunkId, Generation, ReplicaKey, ServerId, SessionId, Term};
use crate::limits::Limits;
use crate::master::access::authority;
use crate::master::chunkservers::clones;
use crate::master::jobs::audit::Due;
use crate::master::jobs::garbage::Lingering;
use crate::master::jobs::transfer::Link;
use crate::master::leadership::clock;
use crate::master::mounts::recall::Cleared;
use crate::master::mounts::space::Room;
use crate::pb;
use crate::placement::ServerView;
use crate::seam::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// The leader's soft state.
#[derive(Default)]
pub(crate) struct Soft {
    /// Raft term in which this state was collected; it is discarded when the term changes.
    pub(crate) term: Term,
    /// When this leader began to watch servers and sessions, or began anew after a stall.
    pub(crate) since: Mono,
    /// The last heartbeat of each chunkserver that this leader has heard from.
    pub(crate) servers: BTreeMap<ServerId, Beat>,
    /// Which process is each chunkserver.
    pub(crate) holders: clones::Holders,
    /// Live sessions and when the leader last heard from each.
    pub(crate) sessions: BTreeMap<SessionId, Mono>,
    /// Bad replicas that are not replaced yet, by chunk. A replica is bad if it is corrupt, too short or missing.
    pub(crate) bad: BTreeMap<u64, BTreeSet<ReplicaKey>>,
    /// Chunks whose servers may not have heard that the chunk is sealed.
    pub(crate) unsent_seals: BTreeSet<u64>,
    /// Open chunks that have fewer copies than the cluster could hold, and when this leader first saw that.
    pub(crate) incomplete: BTreeMap<u64, Mono>,
    /// When each region was last silent as a whole.
    pub(crate) silent_regions: BTreeMap<String, Mono>,
    /// Chunks that may not be as their policy wants them.
    pub(crate) due: Due,
    /// The rebuilds into each region.
    links: BTreeMap<String, Link>,
    /// Full reports of chunkservers.
    pub(crate) reports: Reports,
    /// Chunks on which a task works (see `claims::Claim`).
    pub(crate) claimed: BTreeSet<u64>,
    /// Rebuilds under way.
    pub(crate) repairs: usize,
    /// When a background round last began or ended with a majority behind this leader.
    pub(crate) last_round: Mono,
    /// When this process last checked whether it had stood still.
    pub(crate) watched: Mono,
    /// Where the background scans go on.
    pub(crate) cursors: Cursors,
    /// Removed inodes that are not purged yet.
    pub(crate) lingering: Lingering,
    /// The search for held inodes, for mounts that know no leases.
    pub(crate) cleared: Cleared,
    /// Whether there is room for what clients may answer early.
    pub(crate) room: Room,
    /// Ticket keys, and processes that wait for their admission.
    pub(crate) access: authority::Soft,
}

/// Most incomplete open chunks that are remembered. Beyond that the oldest is dropped: most likely it is sealed by now.
const INCOMPLETE_MAX: usize = 16 << 10;

/// Positions of the background scans, each of which reads a bounded part of its table in a round.
#[derive(Default)]
pub(crate) struct Cursors {
    /// For each dead or draining server, the next of the chunks whose replicas must move elsewhere.
    pub(crate) leaving: BTreeMap<ServerId, u64>,
    /// The next chunk with a bad replica.
    pub(crate) bad: u64,
    /// The next degraded chunk.
    pub(crate) degraded: u64,
    /// The next chunk under deletion.
    pub(crate) deleting: u64,
    /// The next unfinished repair replica.
    pub(crate) pending: (ChunkId, Generation),
    /// The next chunk whose servers are sent its seal again.
    pub(crate) unsent_seals: u64,
    /// The next session whose pins are looked at.
    pub(crate) pinning: SessionId,
    /// The next chunk whose garbage is looked at.
    pub(crate) garbage: u64,
    /// The next chunk whose servers are to free its holes.
    pub(crate) punching: u64,
    /// The next replica that was taken out of its chunk and is to be deleted.
    pub(crate) doomed: (ServerId, ChunkId, Generation),
}

/// Full reports, in which chunkservers list the replicas that they hold.
#[derive(Default)]
pub(crate) struct Reports {
    /// Reports that are still arriving, by server, with the replicas named so far.
    arriving: BTreeMap<ServerId, (ReportId, NamedReplicas)>,
    /// Complete reports that are being compared with the replicas that each server should hold.
    complete: BTreeMap<ServerId, CompleteReport>,
    /// The incarnation in which each server has sent its last complete report.
    reported: BTreeMap<ServerId, u64>,
    /// The server whose report was compared last.
    last_compared: ServerId,
}

/// The replicas that a report names, each by chunk, generation and shard. The chunk alone is not enough: a server may
/// hold a second replica of it that an unfinished repair left behind.
pub(crate) type NamedReplicas = BTreeSet<(u64, u64, u32)>;

/// Identifies a full report of a server: the server's incarnation, and the report's number.
pub(crate) type ReportId = (u64, u64);

/// Whether a page is the first or the last of its report; the only page of a short report is both.
#[derive(Clone, Copy)]
pub(crate) struct PagePosition {
    pub(crate) first: bool,
    pub(crate) last: bool,
}

/// The replicas that a complete report names, and how far it has been compared.
#[derive(Clone)]
pub(crate) struct CompleteReport {
    pub(crate) named: Arc<NamedReplicas>,
    /// The next chunk to compare.
    pub(crate) next: ChunkId,
    /// Whether a task is asking the server for replicas that it did not name. The comparison waits for the answer.
    pub(crate) asking: bool,
}

impl Reports {
    /// Adds one page of a report; the same page may arrive twice. Pages are ignored if the first page of their report
    /// has not arrived. With the last page the report is complete and can be compared.
    pub(crate) fn add_page(
        &mut self,
        server: ServerId,
        report: ReportId,
        position: PagePosition,
        replicas: impl Iterator<Item = (u64, u64, u32)>,
    ) {
        let is_new = self.arriving.get(&server).is_none_or(|(current, _)| *current != report);
        if position.first && is_new {
            self.arriving.insert(server, (report, NamedReplicas::new()));
        }
        let Some((_, named)) =
            self.arriving.get_mut(&server).filter(|(current, _)| *current == report)
        else {
            return;
        };
        named.extend(replicas);
        if position.last {
            self.reported.insert(server, report.0);
            let arrived = self.arriving.remove(&server);
            let named = Arc::new(arrived.map_or_else(NamedReplicas::new, |(_, named)| named));
            self.complete.insert(server, CompleteReport { named, next: ChunkId(0), asking: false });
        }
    }

    /// The next report to compare. Reports take turns, so that one whose server does not answer does not hold up the
    /// others.
    pub(crate) fn next_to_compare(&mut self) -> Option<(ServerId, CompleteReport)> {
        let is_ready = |(_, report): &(&ServerId, &CompleteReport)| !report.asking;
        let mut after =
            self.complete.range((Bound::Excluded(self.last_compared), Bound::Unbounded));
        let next = after.find(is_ready).or_else(|| self.complete.iter().find(is_ready));
        let (server, report) = next.map(|(server, report)| (*server, report.clone()))?;
        self.last_compared = server;
        Some((server, report))
    }

    /// Replaces the state of the report that names these replicas, and with `None` removes the report. Does nothing if
    /// a newer report has arrived meanwhile.
    pub(crate) fn update(
        &mut self,
        server: ServerId,
        now: Option<CompleteReport>,
        named: &Arc<NamedReplicas>,
    ) {
        let is_same = |report: &&mut CompleteReport| Arc::ptr_eq(&report.named, named);
        match (self.complete.get_mut(&server).filter(is_same), now) {
            (Some(report), Some(now)) => *report = now,
            (Some(_), None) => _ = self.complete.remove(&server),
            (None, _) => {}
        }
    }

    /// Whether the server has sent a complete report in this incarnation, and the report was compared to its end.
    pub(crate) fn is_compared(&self, server: ServerId, incarnation: u64) -> bool {
        self.has_reported(server, incarnation) && !self.complete.contains_key(&server)
    }

    /// Whether the server has sent a complete report in this incarnation.
    pub(crate) fn has_reported(&self, server: ServerId, incarnation: u64) -> bool {
        self.reported.get(&server) == Some(&incarnation)
    }
}

/// A chunkserver's last heartbeat.
#[derive(Clone, Debug)]
pub(crate) struct Beat {
    pub(crate) at: Mono,
    pub(crate) incarnation: u64,
    pub(crate) disks: Vec<pb::DiskStatus>,
    /// Since when the server has reported only that it is starting; `None` once it serves.
    pub(crate) starting: Option<Mono>,
}

impl Beat {
    /// Free bytes on each working disk.
    fn free(&self) -> impl Iterator<Item = u64> {
        self.disks.iter().filter(|d| !d.failed).map(|d| d.free_bytes)
    }

    /// Free bytes on all working disks together.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.free().sum()
    }

    /// Free bytes on the emptiest working disk. A shard lies on one disk, so it must fit there.
    pub(crate) fn room_bytes(&self) -> u64 {
        self.free().max().unwrap_or(0)
    }

    /// How many chunks of `chunk_bytes` bytes fit on the working disks, each on one of them.
    pub(crate) fn chunks_that_fit(&self, chunk_bytes: u64) -> u64 {
        self.free().map(|free| free / chunk_bytes).sum()
    }
}

impl Soft {
    /// At most `most` chunks with a bad replica. Each call goes on where the last one stopped, so that chunks beyond
    /// repair do not hold up the others.
    pub(crate) fn some_bad(&mut self, most: usize) -> Vec<u64> {
        let found: Vec<u64> =
            self.bad.range(self.cursors.bad..).take(most).map(|(id, _)| *id).collect();
        self.cursors.bad = found.last().filter(|_| found.len() == most).map_or(0, |id| id + 1);
        found
    }

    /// Takes out at most `most` chunks whose seal is to be sent again. Each call goes on where the last one stopped.
    pub(crate) fn take_unsent_seals(&mut self, most: usize) -> Vec<u64> {
        let found: Vec<u64> =
            self.unsent_seals.range(self.cursors.unsent_seals..).take(most).copied().collect();
        self.cursors.unsent_seals =
            found.last().filter(|_| found.len() == most).map_or(0, |id| id + 1);
        for id in &found {
            self.unsent_seals.remove(id);
        }
        found
    }

    /// The rebuilds into a region.
    pub(crate) fn link(&mut self, region: &str) -> &mut Link {
        self.links.entry(region.to_owned()).or_default()
    }

    /// For how long this leader has known that an open chunk has fewer copies than the cluster could hold. The first
    /// call for a chunk starts the clock.
    pub(crate) fn incomplete_for(&mut self, chunk: u64) -> std::time::Duration {
        let now = clock();
        let since = *self.incomplete.entry(chunk).or_insert(now);
        if self.incomplete.len() > INCOMPLETE_MAX {
            self.incomplete.pop_first();
        }
        now.since(since)
    }

    /// Replaces the state of an earlier term by that of a new one.
    pub(crate) fn begin(&mut self, term: Term) {
        let now = clock();
        // This leader may have answered calls before its first background round. Seals that those calls have left to
        // the background work must not get lost.
        let unsent_seals = std::mem::take(&mut self.unsent_seals);
        let (watched, newest_key) = (self.watched, self.access.newest_key);
        *self =
            Soft { term, since: now, last_round: now, unsent_seals, watched, ..Soft::default() };
        self.access.newest_key = newest_key;
    }

    /// Starts the times to live of all servers and sessions anew (rule B2).
    pub(crate) fn restart_clocks(&mut self) {
        let now = clock();
        self.since = now;
        self.servers.values_mut().for_each(|beat| beat.at = now);
        self.sessions.values_mut().for_each(|last| *last = now);
    }

    /// How long this leader has been watching servers and sessions.
    pub(crate) fn age(&self) -> std::time::Duration {
        clock().since(self.since)
    }

    /// Whether the leader heard from a server within `server_suspect` and the server is not starting. At the beginning
    /// of a term this is true of every server, until it has been silent for that long.
    pub(crate) fn alive(&self, server: ServerId, limits: &Limits) -> bool {
        self.silence(server) < limits.server_suspect && !self.starting(server)
    }

    /// Whether the server's last heartbeat said that it is still opening its disks.
    pub(crate) fn starting(&self, server: ServerId) -> bool {
        self.servers.get(&server).is_some_and(|beat| beat.starting.is_some())
    }

    /// Takes the heartbeat of a server that is still opening its disks. Such a server is not silent, so its chunks are
    /// not repaired elsewhere meanwhile. But [`Limits::server_start_max`] after its first attempt to start these
    /// heartbeats are ignored, and the server counts as silent.
    pub(crate) fn take_starting_beat(
        &mut self,
        server: ServerId,
        incarnation: u64,
        limits: &Limits,
    ) {
        let (at, before) = (clock(), self.servers.get(&server));
        // The server has already finished this start. This heartbeat is an older one that was delayed on its way.
        if before.is_some_and(|beat| beat.starting.is_none() && beat.incarnation == incarnation) {
            return;
        }
        let since = before.and_then(|beat| beat.starting).unwrap_or(at);
        if at.since(since) > limits.server_start_max() {
            crate::mark!("chunkserver takes too long to start");
            return;
        }
        let beat = Beat { at, incarnation, disks: Vec::new(), starting: Some(since) };
        self.servers.insert(server, beat);
    }

    /// How long a server has been silent. A server that this leader has never heard from counts as silent since the
    /// leader began to watch.
    pub(crate) fn silence(&self, server: ServerId) -> std::time::Duration {
        let last = self.servers.get(&server).map_or(self.since, |b| b.at);
        clock().since(last)
    }

    /// A committed server as placement and repair see it.
    pub(crate) fn view(&self, row: &pb::ServerRow, limits: &Limits) -> ServerView {
        let id = ServerId(row.id);
        let beat = self.servers.get(&id);
        ServerView {
            state: row.state(),
            // Without a heartbeat the leader does not know the server's free space, and places no replica on it.
            alive: beat.is_some() && self.alive(id, limits),
            labels: row.labels.clone(),
            free_bytes: beat.map_or(0, Beat::free_bytes),
            room_bytes: beat.map_or(0, Beat::room_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Needs the real clock: with the feature `sim` time stands still in unit tests.
    #[cfg(not(feature = "sim"))]
    #[test]
    fn a_server_that_starts_for_too_long_counts_as_silent() {
        use std::time::Duration;
        let (mut soft, server, mut limits) = (Soft::default(), ServerId(1), Limits::tiny());
        let long_ago = Beat { at: Mono(0), incarnation: 1, disks: vec![], starting: Some(Mono(0)) };
        soft.servers.insert(server, long_ago);
        limits.server_dead = Duration::MAX / 60;
        soft.take_starting_beat(server, 2, &limits);
        assert_eq!(soft.servers[&server].incarnation, 2, "the heartbeat is taken");
        assert_eq!(
            soft.servers[&server].starting,
            Some(Mono(0)),
            "the first attempt to start counts"
        );
        limits.server_dead = Duration::ZERO;
        soft.take_starting_beat(server, 3, &limits);
        assert_eq!(soft.servers[&server].incarnation, 2, "the heartbeat is ignored");
    }

    #[test]
    fn remains_of_several_disks_do_not_add_up_to_room() {
        let disk = |free_bytes, failed| pb::DiskStatus { free_bytes, failed, ..Default::default() };
        let disks = vec![disk(70, false), disk(90, false), disk(900, true)];
        let mut beat = Beat { at: Mono(0), incarnation: 1, disks, starting: None };
        assert_eq!((beat.free_bytes(), beat.room_bytes(), beat.chunks_that_fit(100)), (160, 90, 0));
        beat.disks[2].failed = false;
        assert_eq!((beat.room_bytes(), beat.chunks_that_fit(100)), (900, 9));
    }

    #[test]
    fn chunks_with_bad_replicas_take_turns() {
        let mut soft = Soft::default();
        for chunk in 1..=5 {
            soft.bad
                .entry(chunk)
                .or_default()
                .insert(ReplicaKey { generation: Generation(chunk), shard: 0 });
        }
        assert_eq!(soft.some_bad(2), [1, 2]);
        assert_eq!(soft.some_bad(2), [3, 4], "each call goes on where the last one stopped");
        assert_eq!(soft.some_bad(2), [5]);
        assert_eq!(soft.some_bad(9), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn reports_take_turns() {
        let mut reports = Reports::default();
        let only = PagePosition { first: true, last: true };
        for server in [1, 2, 3] {
            reports.add_page(ServerId(server), (1, 1), only, [(5, server, 0)].into_iter());
        }
        let order: Vec<u64> = (0..4)
            .filter_map(|_| reports.next_to_compare())
            .map(|(server, _)| server.get())
            .collect();
        assert_eq!(
            order,
            [1, 2, 3, 1],
            "none was compared to its end, so the first one follows the last"
        );
    }

    #[test]
    fn a_complete_report_has_the_replicas_of_all_its_pages() {
        let (mut reports, server) = (Reports::default(), ServerId(1));
        let page = |reports: &mut Reports, first, last, named: &[(u64, u64, u32)]| {
            reports.add_page(server, (1, 1), PagePosition { first, last }, named.iter().copied())
        };
        page(&mut reports, true, false, &[(5, 9, 0)]);
        assert!(reports.next_to_compare().is_none(), "the last page is missing");
        page(&mut reports, true, false, &[(5, 9, 0)]);
        page(&mut reports, false, true, &[(6, 7, 1)]);
        let named = reports.next_to_compare().expect("the report is complete").1.named;
        assert!(named.contains(&(6, 7, 1)) && named.contains(&(5, 9, 0)));
        assert!(!named.contains(&(5, 7, 0)), "another generation of the same chunk");
    }
}
