//! The types generated from `proto/`: wire messages, log commands, table rows and disk records.

#![allow(missing_docs, clippy::all, clippy::pedantic, clippy::disallowed_types)]

include!("generated/messages.rs");

mod usage;

pub use usage::percents;

use crate::ids::{Generation, ReplicaKey};

/// The gRPC header of the reply to Health in which a master names its directory to root and its own
/// user on its machine.
pub const DIRECTORY_HEADER: &str = "mooseng-directory-bin";
/// The gRPC header of a request in which its sender names the user, for the events.
pub const USER_HEADER: &str = "mooseng-user-bin";

impl Replica {
    /// Names this replica among those of its chunk.
    pub fn key(&self) -> ReplicaKey {
        ReplicaKey { generation: Generation(self.r#gen), shard: self.shard }
    }
}

impl Chunk {
    /// Its replicas, and then its copies in other regions.
    pub fn stored(&self) -> impl Iterator<Item = &Replica> + Clone {
        self.replicas.iter().chain(&self.copies)
    }
}

impl ReadRequest {
    /// The first range, and then the further ones.
    pub fn ranges(&self) -> impl Iterator<Item = ReadRange> {
        let first = ReadRange { offset: self.offset, len: self.len };
        std::iter::once(first).chain(self.further.iter().copied())
    }

    /// The length of all ranges together.
    pub fn bytes(&self) -> u64 {
        self.ranges().fold(0, |sum, range| sum.saturating_add(range.len))
    }
}

impl Roster {
    /// The epoch of the cluster in which this roster was made (invariant R4).
    pub fn epoch(&self) -> u64 {
        self.version >> crate::ids::EPOCH_SHIFT
    }

    /// The version of the roster that follows this one in `epoch`.
    pub fn next_version(&self, epoch: u64) -> u64 {
        self.version.saturating_add(1).max(epoch << crate::ids::EPOCH_SHIFT)
    }
}

impl UpkeepRow {
    /// The steady time of the newest backup, nanoseconds; 0 if there is none.
    pub fn backup_steady_ns(&self) -> u64 {
        self.backup_ns.saturating_add_signed(self.backup_skew_ns.saturating_neg())
    }

    /// How fast bytes may move among so many chunkservers, bytes per second. While the cluster is
    /// being restored, none may.
    pub fn move_limit(&self, servers: usize) -> u64 {
        let default = crate::limits::MOVE_BYTES_PER_SECOND * servers.max(4) as u64;
        if self.restoring { 0 } else { self.move_bytes_per_second.unwrap_or(default) }
    }
}

impl ChunkIds {
    /// The ids of all chunks.
    pub const ALL: ChunkIds = ChunkIds { from: 0, end: u64::MAX };
}

impl MovedRun {
    /// The parts of ascending runs that go into this range of their donor, each with the index of
    /// its run.
    pub fn within(
        runs: &[MovedRun],
        range: std::ops::Range<u64>,
    ) -> impl Iterator<Item = (usize, MovedRun)> {
        let before = runs.partition_point(|run| run.donor_off + run.len <= range.start);
        runs.iter().enumerate().skip(before).map_while(move |(nth, run)| {
            let from = run.donor_off.max(range.start);
            let end = (run.donor_off + run.len).min(range.end);
            let off = run.off + (from - run.donor_off);
            (from < end).then(|| {
                (nth, MovedRun { chunk: run.chunk, off, len: end - from, donor_off: from })
            })
        })
    }
}

impl ReplicaId {
    /// Names this replica among those of its chunk.
    pub fn key(&self) -> ReplicaKey {
        ReplicaKey { generation: Generation(self.r#gen), shard: self.shard }
    }
}

impl From<query::Query> for Query {
    fn from(query: query::Query) -> Query {
        Query { query: Some(query), ..Default::default() }
    }
}

/// The value of the label `region=`; empty if there is none.
pub fn region_of(labels: &[String]) -> &str {
    let mut pairs = labels.iter().filter_map(|label| label.split_once('='));
    pairs.find(|(name, _)| name.trim() == "region").map_or("", |(_, region)| region.trim())
}

/// The name of a label such as `rack=r1`; empty for a single word.
pub fn label_name(label: &str) -> &str {
    label.split_once('=').map_or("", |(name, _)| name.trim())
}

impl Attr {
    /// Whether this is a file with several names.
    pub fn has_hard_links(&self) -> bool {
        self.nlink > 1 && self.kind() != FileKind::Directory
    }
}

/// The beginning of a text, at most `bytes_max` bytes long.
pub fn clip(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

/// The machine in the `HOST:PID` of a session.
pub fn machine_of(host: &str) -> &str {
    let split = host.rsplit_once(':').filter(|(_, pid)| pid.parse::<u32>().is_ok());
    split.map_or(host, |(machine, _)| machine)
}

/// The version that a daemon has named, as administrators see it. The first versions name none.
pub fn named_version(version: &str) -> String {
    if version.is_empty() { "older".to_owned() } else { clip(version, 32) }
}

impl DiskStatus {
    /// The disk's id in hexadecimal digits.
    pub fn id(&self) -> String {
        self.disk.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Whether its file system has too few inodes left for a replica and its directory.
    pub fn is_out_of_inodes(&self) -> bool {
        self.free_inodes.is_some_and(|free| free < crate::limits::INODES_FREE_MIN)
    }

    /// Whether the disk gets new replicas while it has room.
    pub fn takes_replicas(&self) -> bool {
        !self.failed && !self.draining && !self.is_out_of_inodes()
    }

    /// Its share of so many bytes of its file system.
    pub fn share_of(&self, bytes: u64) -> u64 {
        bytes / (u64::from(self.sharers) + 1)
    }

    /// About how many bytes its replicas take.
    pub fn replica_bytes(&self) -> u64 {
        let used = self.total_bytes.saturating_sub(self.free_bytes);
        if self.replicas == 0 { 0 } else { self.stored_bytes.min(used) }
    }
}

/// The kind of disk that a word names; `None` unless that is 1 to 32 letters, digits, `-` and `_`.
pub fn disk_kind(word: &str) -> Option<String> {
    let word = word.trim().to_ascii_lowercase();
    let is_fine = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    ((1..=32).contains(&word.len()) && word.bytes().all(is_fine)).then_some(word)
}

/// The fault of a disk that hangs.
pub const HANGS: &str = "it does not answer";

impl CountersRow {
    /// The time of the last command without the jumps of the clock (invariant B3), nanoseconds.
    pub fn steady_ns(&self) -> u64 {
        self.time_ns.saturating_add_signed(self.skew_ns.saturating_neg())
    }
}

impl Load {
    fn with(&self, other: &Load, both: impl Fn(u64, u64) -> u64) -> Load {
        Load {
            operations: both(self.operations, other.operations),
            queries: both(self.queries, other.queries),
            read_bytes: both(self.read_bytes, other.read_bytes),
            written_bytes: both(self.written_bytes, other.written_bytes),
        }
    }

    /// Adds another load to this one.
    pub fn add(&mut self, other: &Load) {
        *self = self.with(other, u64::saturating_add);
    }

    /// What came after an earlier count.
    pub fn since(&self, earlier: &Load) -> Load {
        self.with(earlier, u64::saturating_sub)
    }

    /// A number that orders loads. One call of a master counts as much as 64 KiB.
    pub fn weight(&self) -> u128 {
        let [calls, bytes] =
            [(self.operations, self.queries), (self.read_bytes, self.written_bytes)]
                .map(|(one, other)| u128::from(one) + u128::from(other));
        (calls << 16) + bytes
    }

    /// The rate of a load that took this time.
    pub fn per_second(&self, time: std::time::Duration) -> Load {
        self.with(self, |count, _| count.saturating_mul(1000) / (time.as_millis() as u64).max(1))
    }
}

impl JobLoad {
    /// A key that orders loads: by that of the cluster, and then by the requests of the kernel.
    pub fn weight(&self) -> (u128, u64) {
        (self.load.unwrap_or_default().weight(), self.requests)
    }

    /// Adds another load. This one keeps its names.
    pub fn add(&mut self, other: &JobLoad) {
        self.load.get_or_insert_default().add(&other.load.unwrap_or_default());
        self.requests = self.requests.saturating_add(other.requests);
        self.mounts = self.mounts.saturating_add(other.mounts);
    }

    /// Adds up the loads that have the same key. Each sum has the names of its busiest part, and the
    /// busiest sum comes first.
    pub fn sums<K: Ord>(mut parts: Vec<JobLoad>, key: impl Fn(&JobLoad) -> K) -> Vec<JobLoad> {
        parts.sort_by_key(|part| std::cmp::Reverse(part.weight()));
        let mut sums = std::collections::BTreeMap::<K, JobLoad>::new();
        for part in parts {
            sums.entry(key(&part)).and_modify(|sum| sum.add(&part)).or_insert(part);
        }
        let mut sums = Vec::from_iter(sums.into_values());
        sums.sort_by_key(|sum| std::cmp::Reverse(sum.weight()));
        sums
    }
}

impl ExportRow {
    /// Whether the export may be a copy that `mooseng admit --like` has made under rules 3. Such a
    /// row does not name its original. It is named after its key, and unlike that of a plain
    /// `mooseng admit` it has a grant.
    pub fn is_copy(&self) -> bool {
        !self.key.is_empty()
            && self.grant.is_some()
            && self.name.ends_with(&format!("-{}", crate::trust::short(&self.key)))
    }
}

impl LoanRow {
    /// Whether the volume may read these bytes of the chunk.
    pub fn has(&self, off: u64, len: u64) -> bool {
        let next = self.ranges.get(self.ranges.partition_point(|range| range.end <= off));
        next.is_some_and(|range| range.from <= off && off.saturating_add(len) <= range.end)
    }
}

impl ChunkTotalsRow {
    /// The ids in a range of this level differ in so many of their lowest bits.
    pub fn bits(&self, level: u32) -> u32 {
        self.range_bits * (crate::checksum::DIGEST_LEVELS + 1 - level) / 2
    }
}

/// The codes of gRPC that a mount tells apart in [`AdminAnswer::code`].
pub mod code {
    /// The call has succeeded.
    pub const OK: i32 = 0;
    /// The call names something that does not exist.
    pub const NOT_FOUND: i32 = 5;
    /// The cluster is not in the state that the call needs.
    pub const FAILED_PRECONDITION: i32 = 9;
}
