//! The bounds and defaults that several modules share or that settings change. The module `checks`
//! states how they relate. A bound that only one module needs stands there.
//!
//! Daemons run with [`Limits::production`]. With [`Limits::tiny`] a short simulation reaches rare
//! states: full segments, checkpoints, sealed chunks, forgotten replies.

mod checks;

use std::time::Duration;

/// Bytes that one CRC covers. Each append to a chunk begins at a multiple of this. Part of the disk
/// format.
pub const BLOCK_BYTES: usize = 4096;
/// Bytes of one cell of a stripe in a k+m chunk. Part of the disk format.
pub const CELL_BYTES: usize = 64 << 10;
/// Most bytes in a chunk of any layout, parity not counted. Part of the disk format: the size of
/// the CRC table follows from it.
pub const CHUNK_BYTES_MAX: usize = 64 << 20;
/// Most data shards of a chunk.
pub const DATA_SHARDS_MAX: usize = 32;
/// Most shards of a chunk, data and parity; GF(2^8) allows 255.
pub const SHARDS_MAX: usize = 48;
/// Longest file name, bytes (POSIX NAME_MAX on Linux).
pub const NAME_BYTES_MAX: usize = 255;
/// Longest symlink target, bytes (PATH_MAX).
pub const TARGET_BYTES_MAX: usize = 4095;
/// Most names of one inode.
pub const LINKS_MAX: u32 = 65_000;
/// Longest xattr name, bytes (Linux XATTR_NAME_MAX).
pub const XATTR_NAME_BYTES_MAX: usize = 255;
/// Longest xattr value, bytes (Linux XATTR_SIZE_MAX).
pub const XATTR_VALUE_BYTES_MAX: usize = 64 << 10;
/// Largest file, bytes. It is so far below the ends of `off_t` and `u64` that sums of offsets
/// cannot overflow.
pub const FILE_BYTES_MAX: u64 = 1 << 60;
/// Longest body of a frame, bytes. A frame whose header claims more is refused before its body is
/// read.
pub const FRAME_BODY_BYTES_MAX: usize = 8 << 20;
/// Longest payload of a frame, bytes.
pub const FRAME_PAYLOAD_BYTES_MAX: usize = 16 << 20;
/// Most ranges in one read from a chunkserver, which reads them one after another.
pub const READ_RANGES_MAX: usize = 64;
/// Longest body of a request, bytes. It is shorter than a reply's, because a server holds the
/// requests of many peers.
pub const REQUEST_BODY_BYTES_MAX: usize = 1 << 20;
/// Longest payload of a request, bytes.
pub const REQUEST_PAYLOAD_BYTES_MAX: usize = 4 << 20;
/// Number of directories of replicas that a chunkserver examines at the same time when it opens a
/// disk.
pub const DIRS_EXAMINED_AT_ONCE: usize = 16;

/// How long a client waits for the leader's answer to a Watch beyond the time that the call may
/// wait for news. The leader ends its wait so early that half of this time is left to confirm its
/// lead and to answer.
pub const WATCH_ANSWER_TIME: Duration = Duration::from_secs(1);
/// A mount relies on its shares for this long after it has sent a Watch that the leader has
/// answered (invariant S9).
pub const SHARES_RELIED_ON: Duration = Duration::from_secs(2);
/// The leader waits this long at most for a mount to acknowledge a notice. The time beyond
/// [`SHARES_RELIED_ON`] is for that mount to empty its kernel's caches, and for clocks that differ
/// in speed.
pub const NOTICE_WAIT_MAX: Duration = Duration::from_millis(2500);
/// Most files that one mount reports by name because it could not store them.
pub const UNSAVED_REPORTED_MAX: usize = 100;

/// Number of the newest apply rules that this program knows (invariant V1).
/// docs/internals/invariants.md lists what each number changed. Version 0.1.0 of the program has no
/// such number and counts as 0.
pub const RULES: u32 = 17;
/// Most holes of a chunk. If more of its ranges are unreferenced, only the largest become holes.
pub const HOLES_MAX: usize = 1024;
/// A gateway uses the secret of a key for so long after it has asked for it (invariant W4).
pub const SECRET_RELIED_ON: Duration = Duration::from_secs(1);
/// How fast bytes move for balance, compaction and conversion for each chunkserver, unless an
/// administrator says.
pub const MOVE_BYTES_PER_SECOND: u64 = 8 << 20;
/// Most disks of a chunkserver.
pub const DISKS_MAX: usize = 256;
/// A disk with fewer free inodes gets no new replicas.
pub const INODES_FREE_MIN: u64 = 4;

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

const _: () = assert!(CELL_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(CHUNK_BYTES_MAX.is_multiple_of(CELL_BYTES));
const _: () = assert!(REQUEST_BODY_BYTES_MAX <= FRAME_BODY_BYTES_MAX);
const _: () = assert!(REQUEST_PAYLOAD_BYTES_MAX <= FRAME_PAYLOAD_BYTES_MAX);
const _: () = assert!(DATA_SHARDS_MAX < SHARDS_MAX && SHARDS_MAX < 256);

/// Bounds that can be configured. Sizes are bytes unless the name says otherwise.
#[derive(Clone, Debug)]
pub struct Limits {
    // Raft and sessions
    /// Normally [`RULES`]. A simulated upgrade sets 0 for the masters that behave like version
    /// 0.1.0, which ignores the number of a command.
    pub rules_known: u32,
    /// Interval between the leader's heartbeats to the other masters.
    pub heartbeat: Duration,
    /// Lower bound of the election timeout.
    pub election_min: Duration,
    /// Upper bound of the election timeout.
    pub election_max: Duration,
    /// Whether the leader serves reads under its lease (invariant L1). If off, the leader confirms
    /// each read with a quorum. That is safe even if its clock stops, as a virtual machine's clock
    /// does while the host pauses it.
    pub leader_lease: bool,
    /// Timeout for one log append request between masters.
    pub append_deadline: Duration,
    /// Maximum clock skew. A master whose wall clock differs from the masters' median by more than
    /// this should not be the leader (invariant B3).
    pub clock_off_max: Duration,
    /// Interval between a master's cluster health checks. 0 disables events, samples and
    /// cluster-wide metrics.
    pub check_period: Duration,
    /// For so long after a jump of its clock the leader thins out no snapshots.
    pub clock_doubt: Duration,
    /// Most bytes of proposals packed into one log entry.
    pub entry_bytes_max: usize,
    /// Most proposals that wait to be packed into a log entry. The leader refuses more as busy, and
    /// clients retry them.
    pub proposals_waiting_max: usize,
    /// Bytes of recent log entries that a master keeps decoded in memory.
    pub log_cache_bytes: usize,
    /// Size of a write-ahead log segment.
    pub wal_segment_bytes: u64,
    /// Overlay size at which a master starts a checkpoint. The overlay holds applied metadata
    /// changes in memory until a checkpoint writes them to disk.
    pub overlay_bytes_checkpoint: usize,
    /// Maximum size of the overlay, which holds metadata changes until the next checkpoint. At this
    /// size, new changes wait for the checkpoint.
    pub overlay_bytes_max: usize,
    /// Cache size of a master's metadata database. If this is not set, `mooseng-master` uses the
    /// default or 1/16 of the machine's or container's memory, whichever is larger, up to 4 GiB.
    pub redb_cache_bytes: usize,
    /// A master rewrites its metadata database when the file exceeds four times the size of its
    /// rows by more than this.
    pub table_slack_bytes: u64,
    /// Number of log entries kept after a checkpoint, so that lagging followers can catch up.
    pub log_entries_kept: u64,
    /// Bytes of snapshot rows in one call between masters. Only the last row of a call may exceed
    /// this.
    pub snapshot_piece_bytes: usize,
    /// A session expires when its client has been unreachable for this long.
    pub session_ttl: Duration,
    /// Keepalive interval of an idle client: the longest time that its long poll (the Watch
    /// request) waits at the leader. If the master is too old to support Watch, the client sends
    /// plain keepalives at this interval.
    pub keepalive: Duration,
    /// How long a client retries an operation before the operation fails with EIO.
    pub operation_deadline: Duration,
    /// First pause between retries; it doubles up to `retry_pause_max`.
    pub retry_pause: Duration,
    /// Longest pause between retries.
    pub retry_pause_max: Duration,
    /// Operations in one client batch.
    pub batch_ops_max: usize,
    /// Replies that the masters remember for each session.
    pub replies_kept: usize,
    /// Inode ids that a session is given at a time.
    pub inode_range: u32,
    // Files
    /// Longest piece of a file that is kept in the metadata instead of a chunk.
    pub inline_bytes_max: usize,
    /// Most inline bytes of one inode.
    pub inline_total_bytes_max: usize,
    /// Most extents of one inode, beside one for each 512 of its bytes.
    pub extents_max: u64,
    /// Extents freed by one purge command.
    pub purge_extents: u32,
    // Chunks
    /// Logical size at which a client seals a chunk and opens a new one; at most CHUNK_BYTES_MAX.
    pub chunk_bytes: usize,
    /// Interval between a chunkserver's heartbeats.
    pub server_heartbeat: Duration,
    /// A chunkserver that has been unreachable for this long gets no new chunks.
    pub server_suspect: Duration,
    /// A chunkserver that has been unreachable for this long is declared dead, and the cluster
    /// starts to repair its chunks.
    pub server_dead: Duration,
    /// Timeout for one append or sync request to a chunkserver.
    pub chunk_write_deadline: Duration,
    /// Timeout for one read request to a chunkserver. After it, the client tries another replica.
    pub chunk_read_deadline: Duration,
    /// Garbage in a chunk at which the leader turns its dead ranges into holes. While a chunkserver
    /// is nearly full, one block of garbage is enough.
    pub punch_garbage_bytes: u64,
    /// Maximum number of replicas that the leader rebuilds concurrently on each chunkserver. In
    /// addition, up to twice this many remote replicas are transferred into each region
    /// concurrently.
    pub repairs_at_once: usize,
    /// If a chunk's storage class has remote replicas, the client seals the chunk after this time.
    pub copy_seal: Duration,
    /// How long deleted files stay in the trash. With 0, the trash keeps nothing, and a new cluster
    /// starts with the trash disabled.
    pub trash_time: Duration,
    /// Longest time for which an administrator can lock a snapshot.
    pub snapshot_lock_max: Duration,
    /// A chunk that wastes a tenth of its space is compacted once it has been unchanged for this
    /// long.
    pub compact_after: Duration,
    /// Age at which small files and file tails in an erasure-coded storage class are encoded.
    /// Clients initially store them as full replicas.
    pub code_after: Duration,
    /// Maximum amount of data that a client sends in one append request. Chunkservers accept
    /// appends regardless of the client's setting.
    pub append_bytes_max: usize,
    /// Requests that may wait for one disk of a chunkserver; more are refused as busy.
    pub store_queue_max: usize,
    /// Bytes of appends that may wait for one disk of a chunkserver or be under way on it; more are
    /// refused as busy.
    pub store_queue_bytes_max: usize,
    /// If a disk of a chunkserver does not answer for this long, its replicas count as lost until
    /// it answers. If that happens while the server is opening its disks, the server sends no
    /// heartbeats until the disk answers.
    pub disk_silence_max: Duration,
    /// Space that a chunkserver keeps free on each disk, so that it can still delete replicas when
    /// the disk is full. On a small disk it is a twentieth of the disk.
    pub disk_reserve_bytes: u64,
    /// Most zeros that the store writes behind a short append, so that the syncs of the next
    /// appends are quick.
    pub prewrite_bytes: u64,
    /// Replica files that a chunkserver keeps open on one disk.
    pub open_replicas_max: usize,
    /// How far the length in a replica's header may lag behind the durable length. After a restart
    /// the store checks the blocks beyond the recorded length.
    pub recorded_lag_bytes: u64,
    /// Scrub rate in bytes per second, for each disk of a chunkserver and for a master's metadata
    /// database.
    pub scrub_bytes_per_second: u64,
    /// Minimum time between the starts of two scrubs of a disk or metadata database.
    pub scrub_period: Duration,
    /// Interval between health probes of each chunkserver disk. A probe writes and syncs one block,
    /// which also records the scrub's progress. With 0, a disk fault is detected only when a client
    /// hits it, and the scrub starts over at each restart.
    pub probe_period: Duration,
    /// Replicas in one page of a chunkserver's report.
    pub report_page: usize,
    /// Bytes of each source that a rebuild processes at a time.
    pub rebuild_piece_bytes: usize,
    /// Rebuilds that one chunkserver runs at the same time.
    pub rebuilds_at_once: usize,
    // Client
    /// How long the kernel and the client may cache attributes and directory entries that no read
    /// lease covers. 0 disables this caching, and the client takes no read leases.
    pub attr_ttl: Duration,
    /// Maximum amount of dirty data in one client. Above this limit, writes block.
    pub dirty_bytes_max: usize,
    /// Amount of dirty data in one file at which write-back starts.
    pub flush_bytes: usize,
    /// Age at which dirty data is written back.
    pub dirty_age_max: Duration,
    /// Amount of readahead for each chunkserver beyond the first two.
    pub readahead_bytes: usize,
    /// Size of a client's file data cache.
    pub data_cache_bytes: usize,
    /// Number of chunks whose servers a client remembers.
    pub chunks_known_max: usize,
    /// When the results of one call reach this many bytes, the leader answers no further queries of
    /// that call.
    pub query_reply_bytes: usize,
    /// Maximum number of inodes whose attributes a client caches. If this is not set, the client
    /// uses the default or one inode per 48 KiB of the machine's or container's memory, whichever
    /// is larger, up to 4,194,304.
    pub inodes_cached_max: usize,
    /// Maximum number of inodes on which a client holds a write lease, which lets it make changes
    /// without waiting for the masters. With 0, the client takes no write leases, and every change
    /// waits for the masters.
    pub inodes_held_max: usize,
    /// Maximum number of jobs whose load a client reports to the leader for `mooseng top`. With 0,
    /// the client reports no users, jobs or volumes.
    pub jobs_reported_max: usize,
    /// Maximum number of read lease records in the leader's memory. A record covers 64 consecutive
    /// inodes for one client and takes about 100 bytes. With 0, a leader grants no read leases, and
    /// a client takes none.
    pub share_blocks_max: usize,
    // Wire
    /// Requests under way on one connection.
    pub requests_in_flight_max: usize,
    /// Number of network threads in a process. This also limits the parallel connections of one
    /// stream to one server, up to 8. If this is not set, half the number of CPU cores is used.
    /// With 0, a master uses only its main thread.
    pub network_threads: usize,
    /// Maximum number of connections that a server accepts.
    pub connections_max: usize,
    /// Most bytes of long requests that a server holds in memory. Further long requests wait in
    /// their sockets. A request counts from its first byte until its reply; an append counts only
    /// until it is in the queue of its disk. A chunkserver has room for one more of the longest
    /// requests for each of its disks.
    pub receive_bytes_max: usize,
    /// Deadline of connect and handshake.
    pub connect_deadline: Duration,
    /// A process that waits for replies on a connection pings the server after this much silence.
    /// If it waits for none, it pings after ten times as long.
    pub ping_after: Duration,
    /// A server that has been silent for this long in spite of a ping counts as gone: the calls on
    /// the connection fail.
    pub silence_max: Duration,
    /// A server closes a connection on which it has received nothing for this long.
    pub connection_idle_max: Duration,
    /// A server closes a connection whose peer takes none of the waiting bytes for this long.
    pub write_stall_max: Duration,
    /// A handler is dropped this long after its caller's deadline.
    pub handler_grace: Duration,
    /// A stopping server gives its handlers this long to finish.
    pub drain_max: Duration,
    /// Whether two processes on the same machine switch to a Unix socket after the TLS handshake.
    pub local_sockets: bool,
    /// Whether a master grants administrator access to every local connection from root or its own
    /// user, without proof that the caller can read its data directory. If this is on, a local port
    /// forwarder passes that access on to all its callers.
    pub trust_local_users: bool,
    /// Whether the leader warns about each unencrypted master data directory and chunkserver disk.
    pub require_encryption: bool,
    /// Whether the Helm chart runs the masters. Remedies then name its values, and the leader warns
    /// until there is a backup.
    pub is_in_chart: bool,
    /// Whether the log, Raft snapshots and remote replicas are compressed in transit between
    /// regions.
    pub compression: bool,

    // Identity
    /// Interval at which the leader generates a new key for signing chunkserver access tickets. A
    /// ticket is valid for at most twice this long.
    pub ticket_period: Duration,
    /// A process asks the masters for their roster at this interval.
    pub vouch_period: Duration,
}

impl Limits {
    /// How long a chunkserver may be opening its disks before it counts as silent: an hour in
    /// production.
    ///
    /// A spinning disk with several hundred thousand replicas takes most of an hour to open.
    /// Copying these replicas to other servers would take even longer, so the masters wait. If the
    /// server restarts before it has opened its disks, its time does not begin anew.
    pub fn server_start_max(&self) -> Duration {
        self.server_dead * 60
    }

    /// For how long a mount may use a name after it has asked the masters for it. A kernel counts
    /// the time to live from the moment when it gets the name, which is a little later. Other
    /// mounts may have the default, whatever this process has.
    pub fn name_use_max(&self) -> Duration {
        self.attr_ttl.max(Limits::production().attr_ttl) * 2
    }

    /// How old the state may be from which a follower answers a mount. The rest of `attr_ttl` is
    /// left for caching.
    pub fn follower_age(&self) -> Duration {
        self.attr_ttl * 3 / 4
    }

    /// A session that holds what another one wants is ended after this much silence, 10 s in
    /// production. A client's Watch may be lost once meanwhile. Clients rely on a lease for at most
    /// 2 s after their last sign of life.
    pub fn holder_silence_max(&self) -> Duration {
        let unanswered = self.keepalive + WATCH_ANSWER_TIME;
        (unanswered * 5 / 3).max(Duration::from_secs(4)).min(self.session_ttl)
    }

    /// How long the leader waits before it uses a new ticket key, so that the chunkservers have it:
    /// 10 s in production.
    pub fn ticket_delay(&self) -> Duration {
        (self.ticket_period / 60).max(self.server_heartbeat * 2)
    }

    /// For this time after a leader's call a master neither stands nor votes for another: 300 ms in
    /// production. It is also the deadline of a vote, and so the longest round trip to a majority.
    pub fn promise(&self) -> Duration {
        self.election_max / 2
    }

    /// The limits of daemons.
    #[allow(clippy::too_many_lines, reason = "one line for each bound")]
    pub const fn production() -> Limits {
        Limits {
            rules_known: RULES,
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            leader_lease: true,
            append_deadline: Duration::from_secs(2),
            clock_off_max: Duration::from_secs(5),
            check_period: Duration::from_secs(2),
            clock_doubt: Duration::from_secs(3600),
            entry_bytes_max: 1 << 20,
            proposals_waiting_max: 16 << 10,
            log_cache_bytes: 16 << 20,
            wal_segment_bytes: 32 << 20,
            overlay_bytes_checkpoint: 16 << 20,
            overlay_bytes_max: 256 << 20,
            redb_cache_bytes: 32 << 20,
            table_slack_bytes: 64 << 20,
            log_entries_kept: 1000,
            snapshot_piece_bytes: REQUEST_PAYLOAD_BYTES_MAX - REQUEST_BODY_BYTES_MAX,
            session_ttl: Duration::from_secs(60),
            keepalive: Duration::from_secs(5),
            operation_deadline: Duration::from_secs(120),
            retry_pause: Duration::from_millis(20),
            retry_pause_max: Duration::from_millis(500),
            batch_ops_max: 256,
            replies_kept: 1024,
            inode_range: 4096,
            inline_bytes_max: 4096,
            inline_total_bytes_max: 16 << 10,
            extents_max: 4 << 20,
            purge_extents: 1024,
            chunk_bytes: CHUNK_BYTES_MAX,
            server_heartbeat: Duration::from_millis(500),
            server_suspect: Duration::from_secs(3),
            server_dead: Duration::from_secs(60),
            chunk_write_deadline: Duration::from_millis(2500),
            chunk_read_deadline: Duration::from_millis(1500),
            punch_garbage_bytes: 1 << 20,
            repairs_at_once: 4,
            copy_seal: Duration::from_secs(30),
            trash_time: Duration::from_secs(24 * 3600),
            snapshot_lock_max: Duration::from_secs(90 * 24 * 3600),
            compact_after: Duration::from_secs(30),
            code_after: Duration::from_secs(86_400),
            append_bytes_max: 4 << 20,
            store_queue_max: 1024,
            store_queue_bytes_max: 64 << 20,
            disk_silence_max: Duration::from_secs(30),
            disk_reserve_bytes: 64 << 20,
            prewrite_bytes: 1 << 20,
            open_replicas_max: 512,
            recorded_lag_bytes: 4 << 20,
            scrub_bytes_per_second: 8 << 20,
            scrub_period: Duration::from_secs(6 * 3600),
            probe_period: Duration::from_secs(4),
            report_page: 4096,
            rebuild_piece_bytes: 1 << 20,
            rebuilds_at_once: 4,
            attr_ttl: Duration::from_secs(1),
            dirty_bytes_max: 64 << 20,
            flush_bytes: 1 << 20,
            dirty_age_max: Duration::from_secs(3),
            readahead_bytes: 4 << 20,
            data_cache_bytes: 128 << 20,
            chunks_known_max: 16 << 10,
            query_reply_bytes: 4 << 20,
            inodes_cached_max: 1 << 17,
            inodes_held_max: 100_000,
            jobs_reported_max: 16,
            share_blocks_max: 2 << 20,
            requests_in_flight_max: 1024,
            network_threads: 2,
            connections_max: 4096,
            receive_bytes_max: 8 << 20,
            connect_deadline: Duration::from_millis(1000),
            ping_after: Duration::from_millis(500),
            silence_max: Duration::from_secs(2),
            connection_idle_max: Duration::from_secs(30),
            write_stall_max: Duration::from_secs(10),
            handler_grace: Duration::from_secs(10),
            drain_max: Duration::from_millis(500),
            local_sockets: true,
            trust_local_users: false,
            require_encryption: false,
            is_in_chart: false,
            compression: true,
            ticket_period: Duration::from_secs(600),
            vouch_period: Duration::from_secs(5),
        }
    }

    /// Limits so small that a few seconds of simulation reach them.
    pub const fn tiny() -> Limits {
        Limits {
            entry_bytes_max: 64 << 10,
            proposals_waiting_max: 64,
            log_cache_bytes: 4 << 10,
            wal_segment_bytes: 64 << 10,
            overlay_bytes_checkpoint: 16 << 10,
            overlay_bytes_max: 256 << 10,
            redb_cache_bytes: 64 << 10,
            table_slack_bytes: 256 << 10,
            log_entries_kept: 8,
            snapshot_piece_bytes: 1 << 10,
            session_ttl: Duration::from_secs(8),
            keepalive: Duration::from_millis(800),
            operation_deadline: Duration::from_secs(120),
            batch_ops_max: 8,
            replies_kept: 32,
            inode_range: 8,
            inline_bytes_max: 512,
            inline_total_bytes_max: 2048,
            extents_max: 4096,
            purge_extents: 2,
            chunk_bytes: 256 << 10,
            server_dead: Duration::from_secs(6),
            punch_garbage_bytes: 16 << 10,
            copy_seal: Duration::from_secs(2),
            trash_time: Duration::ZERO,
            compact_after: Duration::from_secs(2),
            code_after: Duration::from_secs(5),
            append_bytes_max: 64 << 10,
            store_queue_max: 64,
            store_queue_bytes_max: 1 << 20,
            disk_silence_max: Duration::from_secs(5),
            disk_reserve_bytes: 64 << 10,
            prewrite_bytes: 32 << 10,
            open_replicas_max: 4,
            recorded_lag_bytes: 32 << 10,
            scrub_bytes_per_second: 256 << 10,
            scrub_period: Duration::from_secs(5),
            report_page: 4,
            rebuild_piece_bytes: 64 << 10,
            rebuilds_at_once: 2,
            dirty_bytes_max: 512 << 10,
            flush_bytes: 32 << 10,
            dirty_age_max: Duration::from_millis(700),
            readahead_bytes: 64 << 10,
            data_cache_bytes: 256 << 10,
            chunks_known_max: 4,
            query_reply_bytes: 2 << 10,
            inodes_cached_max: 16,
            inodes_held_max: 0,
            share_blocks_max: 32,
            requests_in_flight_max: 64,
            connections_max: 64,
            ticket_period: Duration::from_secs(8),
            vouch_period: Duration::from_secs(1),
            ..Limits::production()
        }
    }
}
