//! The chunkservers' last heartbeats, from which the leader knows which servers are alive and how
//! much room they have.

use crate::leadership::clock;
use mooseng_core::ids::ServerId;
use mooseng_core::limits::Limits;
use mooseng_core::seam::Mono;
use mooseng_core::{guard, mark, pb};
use mooseng_placement::{Room, ServerView};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A move leaves this part of each disk to users. Below it the trash gives way.
const SPARE_PART: u64 = 20;

/// A chunkserver's last heartbeat.
#[derive(Clone, Debug, Default)]
pub(crate) struct Beat {
    at: Mono,
    /// Since when the server has been alive without a break.
    alive_since: Mono,
    incarnation: u64,
    disks: Vec<pb::DiskStatus>,
    /// Since when the server has reported only that it is starting; `None` once it serves.
    starting: Option<Mono>,
    /// Whether the server can copy bytes for the mover.
    pub copies: bool,
    /// The name of its machine.
    pub host: String,
    /// Bytes that should go to its emptier disks.
    pub surplus_bytes: u64,
    /// The space on each kind of its disks.
    kinds: Arc<[Room]>,
}

/// The space on these disks.
fn room<'a>(kind: &str, disks: impl Iterator<Item = &'a pb::DiskStatus>) -> Room {
    let mut all = Room { kind: kind.to_owned(), ..Room::default() };
    let mut movable = 0;
    for disk in disks {
        all.free_bytes = all.free_bytes.saturating_add(disk.share_of(disk.free_bytes));
        all.room_bytes = all.room_bytes.max(disk.free_bytes);
        movable = disk.free_bytes.saturating_sub(disk.total_bytes / SPARE_PART).max(movable);
    }
    Room { spare_bytes: all.room_bytes - movable, ..all }
}

impl Beat {
    /// The start of the server's process that has sent the heartbeat.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The server's disks; none while it starts.
    pub(crate) fn disks(&self) -> &[pb::DiskStatus] {
        &self.disks
    }

    /// The disks that take new replicas.
    fn takers(&self) -> impl Iterator<Item = &pb::DiskStatus> {
        self.disks.iter().filter(|disk| disk.takes_replicas())
    }

    /// Whether deleting files surely frees their space on this server. It may not while the filesystem
    /// of one of these disks refuses to punch holes.
    pub(crate) fn can_free_space(&self) -> bool {
        let is_refused = self.takers().any(|disk| disk.refuses_changes);
        !guard!(TRASH_EMPTIED_IN_VAIN, is_refused)
    }

    /// Free bytes on all these disks together.
    pub(crate) fn free_bytes(&self) -> u64 {
        room("", self.takers()).free_bytes
    }

    /// The size of these disks, bytes.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.takers().map(|disk| disk.share_of(disk.total_bytes)).sum()
    }

    /// Free bytes on the emptiest working disk. A shard lies on one disk, so it must fit there.
    pub(crate) fn room_bytes(&self) -> u64 {
        room("", self.takers()).room_bytes
    }

    /// How many chunks of `chunk_bytes` bytes fit on the working disks, each on one of them.
    pub(crate) fn chunks_that_fit(&self, chunk_bytes: u64) -> u64 {
        self.takers().map(|disk| disk.free_bytes / chunk_bytes).sum()
    }

    /// The bytes that moves may put on the disks of this kind, or with "" on all, except the disk
    /// `without`.
    pub(crate) fn movable_bytes(&self, kind: &str, without: &[u8]) -> u64 {
        let disks =
            self.takers().filter(|it| (kind.is_empty() || it.kind == kind) && it.disk != without);
        let kept = |disk: &pb::DiskStatus| {
            disk.total_bytes / SPARE_PART + mooseng_placement::RESERVE_BYTES
        };
        disks.map(|disk| disk.share_of(disk.free_bytes.saturating_sub(kept(disk)))).sum()
    }
}

/// What this leader has heard from the chunkservers.
#[derive(Default)]
pub(crate) struct Beats {
    /// When this leader began to watch servers and sessions, or began anew after a stall.
    since: Mono,
    /// The last heartbeat of each chunkserver that this leader has heard from.
    last: BTreeMap<ServerId, Beat>,
    /// The version of the roster and the newest ticket key that each chunkserver has.
    keys: BTreeMap<ServerId, (u64, u64)>,
    /// The version of each chunkserver's program, and by how many milliseconds its clock is ahead
    /// of this master's.
    about: BTreeMap<ServerId, (String, Option<i64>)>,
    /// The disks on each file system, with their sizes and when a heartbeat has last named them.
    /// Directories with quotas of their own have other sizes.
    filesystems: BTreeMap<u64, BTreeMap<bytes::Bytes, (u64, Mono)>>,
}

impl Beats {
    /// Starts the silence of all servers anew (invariant B2).
    pub(crate) fn restart_clocks(&mut self, now: Mono) {
        self.since = now;
        self.last.values_mut().for_each(|beat| beat.at = now);
    }

    /// When this leader began to watch servers and sessions.
    pub(super) fn since(&self) -> Mono {
        self.since
    }

    /// How long this leader has been watching servers and sessions.
    pub(crate) fn age(&self) -> std::time::Duration {
        clock().since(self.since)
    }

    /// The server's last heartbeat, if this leader has had one.
    pub(crate) fn get(&self, server: ServerId) -> Option<&Beat> {
        self.last.get(&server)
    }

    /// The last heartbeat of each server.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&ServerId, &Beat)> {
        self.last.iter()
    }

    /// Takes the heartbeat or the registration of a server that serves.
    pub(super) fn take_beat(
        &mut self,
        server: ServerId,
        incarnation: u64,
        mut disks: Vec<pb::DiskStatus>,
        limits: &Limits,
    ) -> &mut Beat {
        for disk in &mut disks {
            for (text, most) in [
                (&mut disk.path, 255),
                (&mut disk.fault, 400),
                (&mut disk.kind, 32),
                (&mut disk.device, 128),
                (&mut disk.serial, 128),
            ] {
                text.truncate(text.floor_char_boundary(most));
            }
        }
        self.count_sharers(&mut disks, limits);
        let at = clock();
        let unbroken = self.get(server).filter(|_| self.alive(server, limits));
        let alive_since = unbroken.map_or(at, |beat| beat.alive_since);
        let mut beat = Beat { at, alive_since, incarnation, disks, ..Beat::default() };
        let kinds = std::collections::BTreeSet::from_iter(beat.takers().map(|disk| &disk.kind));
        let of = |kind: &String| room(kind, beat.takers().filter(|disk| disk.kind == *kind));
        beat.kinds = kinds.into_iter().map(of).collect();
        self.last.entry(server).insert_entry(beat).into_mut()
    }

    /// Tells each disk with how many others it shares its space, so that no free byte counts twice.
    fn count_sharers(&mut self, disks: &mut [pb::DiskStatus], limits: &Limits) {
        let now = clock();
        let counts = |it: &pb::DiskStatus| it.filesystem != 0 && it.takes_replicas();
        for disk in disks.iter().filter(|disk| counts(disk)) {
            let all = self.filesystems.entry(disk.filesystem).or_default();
            all.retain(|_, (_, named)| now.since(*named) < limits.server_suspect);
            all.insert(disk.disk.to_vec().into(), (disk.total_bytes, now));
        }
        for disk in disks {
            let all = self.filesystems.get(&disk.filesystem).filter(|_| counts(disk));
            let alike =
                all.iter().flat_map(|all| all.values()).filter(|it| it.0 == disk.total_bytes);
            disk.sharers = alike.count().saturating_sub(1) as u32;
        }
    }

    /// Takes the heartbeat of a server that is still opening its disks. Such a server is not
    /// silent, so its chunks are not repaired elsewhere meanwhile. But [`Limits::server_start_max`]
    /// after its first attempt to start these heartbeats are ignored, and the server counts as
    /// silent.
    pub(super) fn take_starting_beat(
        &mut self,
        server: ServerId,
        incarnation: u64,
        limits: &Limits,
    ) {
        let at = clock();
        let before = self.last.get(&server);
        // The server has already finished this start. This heartbeat is an older one that was
        // delayed on its way.
        if before.is_some_and(|beat| beat.starting.is_none() && beat.incarnation == incarnation) {
            return;
        }
        let since = before.and_then(|beat| beat.starting).unwrap_or(at);
        if at.since(since) > limits.server_start_max() {
            mark!("chunkserver takes too long to start");
            return;
        }
        let beat = Beat { at, incarnation, starting: Some(since), ..Beat::default() };
        self.last.insert(server, beat);
    }

    /// Whether the leader heard from a server within `server_suspect` and the server is not
    /// starting. At the beginning of a term this is true of every server, until it has been silent
    /// for that long.
    pub(crate) fn alive(&self, server: ServerId, limits: &Limits) -> bool {
        self.silence(server) < limits.server_suspect && !self.starting(server)
    }

    /// Whether `server` has sent heartbeats for `server_suspect` while `silent` has sent none. Until
    /// then both may be behind one link that has just failed or come back.
    pub(crate) fn has_outlasted(
        &self,
        server: ServerId,
        silent: ServerId,
        limits: &Limits,
    ) -> bool {
        let silent_since = self.get(silent).map_or(self.since, |beat| beat.at);
        self.get(server).is_some_and(|beat| {
            beat.at.since(beat.alive_since.max(silent_since)) >= limits.server_suspect
        })
    }

    /// How many servers have sent a heartbeat within `server_suspect`.
    pub(crate) fn count(&self, limits: &Limits) -> usize {
        let now = clock();
        self.last.values().filter(|beat| now.since(beat.at) < limits.server_suspect).count()
    }

    /// Whether the server's last heartbeat said that it is still opening its disks.
    pub(crate) fn starting(&self, server: ServerId) -> bool {
        self.last.get(&server).is_some_and(|beat| beat.starting.is_some())
    }

    /// How long a server has been silent. A server that this leader has never heard from counts as
    /// silent since the leader began to watch.
    pub(crate) fn silence(&self, server: ServerId) -> std::time::Duration {
        let last = self.last.get(&server).map_or(self.since, |b| b.at);
        clock().since(last)
    }

    /// A committed server as placement and repair see it.
    pub(crate) fn view(&self, row: &pb::ServerRow, limits: &Limits) -> ServerView {
        let id = ServerId(row.id);
        let beat = self.last.get(&id);
        let all = room("", beat.iter().flat_map(|beat| beat.takers()));
        ServerView {
            state: row.state(),
            // Without a heartbeat the leader does not know the server's free space, and places no
            // replica on it.
            alive: beat.is_some() && self.alive(id, limits),
            labels: row.labels.clone(),
            free_bytes: all.free_bytes,
            room_bytes: all.room_bytes,
            spare_bytes: all.spare_bytes,
            kinds: beat.map(|beat| beat.kinds.clone()).unwrap_or_default(),
            is_ailing: all.room_bytes > 0
                && beat.is_some_and(|beat| beat.takers().all(|disk| disk.is_ailing)),
        }
    }

    /// Records the version of a server's program, and its wall clock in milliseconds; 0 if the
    /// server does not say.
    pub(super) fn note_about(&mut self, server: ServerId, version: &str, clock_ms: u64) {
        let ahead = clock_ms.wrapping_sub(mooseng_core::seam::wall_ns() / 1_000_000).cast_signed();
        self.about.insert(server, (pb::named_version(version), (clock_ms > 0).then_some(ahead)));
    }

    /// The version of a server's program, and by how many milliseconds its clock is ahead of this
    /// master's.
    pub(crate) fn about(&self, server: ServerId) -> (String, Option<i64>) {
        self.about.get(&server).cloned().unwrap_or_default()
    }

    /// Records the version of the roster and the epoch of the newest ticket key that a server has.
    pub(super) fn note_keys(&mut self, server: ServerId, roster_version: u64, epoch: u64) {
        self.keys.insert(server, (roster_version, epoch));
    }

    /// Whether a server that is alive lacks this version of the roster, or the ticket key of this
    /// epoch.
    pub(super) fn lack_keys(&self, roster_version: u64, epoch: u64, limits: &Limits) -> bool {
        let mut alive = self.last.keys().filter(|server| self.alive(**server, limits));
        alive.any(|server| {
            self.keys.get(server).is_none_or(|has| has.0 < roster_version || has.1 < epoch)
        })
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
        let mut beats = Beats::default();
        let server = ServerId(1);
        let mut limits = Limits::tiny();
        let long_ago = Beat { incarnation: 1, starting: Some(Mono(0)), ..Beat::default() };
        beats.last.insert(server, long_ago);
        limits.server_dead = Duration::MAX / 60;
        beats.take_starting_beat(server, 2, &limits);
        assert_eq!(beats.last[&server].incarnation, 2, "the heartbeat is taken");
        assert_eq!(
            beats.last[&server].starting,
            Some(Mono(0)),
            "the first attempt to start counts"
        );
        limits.server_dead = Duration::ZERO;
        beats.take_starting_beat(server, 3, &limits);
        assert_eq!(beats.last[&server].incarnation, 2, "the heartbeat is ignored");
    }

    #[test]
    fn remains_of_several_disks_do_not_add_up_to_room() {
        let disk = |free_bytes, failed| pb::DiskStatus { free_bytes, failed, ..Default::default() };
        let disks = vec![disk(70, false), disk(90, false), disk(900, true)];
        let mut beat = Beat { disks, ..Beat::default() };
        assert_eq!((beat.free_bytes(), beat.room_bytes(), beat.chunks_that_fit(100)), (160, 90, 0));
        beat.disks[2].failed = false;
        assert_eq!((beat.room_bytes(), beat.chunks_that_fit(100)), (900, 9));
    }
}
