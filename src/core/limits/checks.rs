//! Which limits work together. [`Limits::check`] judges the defaults when the program is compiled,
//! and the settings when a daemon starts.

use super::{
    BLOCK_BYTES, CELL_BYTES, CHUNK_BYTES_MAX, FRAME_PAYLOAD_BYTES_MAX, Limits,
    REQUEST_BODY_BYTES_MAX, REQUEST_PAYLOAD_BYTES_MAX, WATCH_ANSWER_TIME,
};
use std::time::Duration;

/// Most chunks that a mount's dirty bytes may fill. A chunk stays open until its bytes are
/// committed, and a session has 32 open chunks at most. The others are for idle lanes, for padding,
/// and for one write beyond the bound.
const DIRTY_CHUNKS_MAX: usize = 8;
/// A time in milliseconds that stands for "never". Its multiples do not overflow.
const YEAR: u64 = 365 * 24 * 3_600_000;
/// A size that stands for "unbounded". Its multiples do not overflow.
const HUGE: u64 = 1 << 40;

/// Makes [`Limits::check`] return this text unless the condition holds.
macro_rules! require {
    ($holds:expr, $text:expr) => {
        if !$holds {
            return Err($text);
        }
    };
    ($holds:expr) => {
        require!($holds, stringify!($holds))
    };
}

/// The range in which each setting works. For the times under `needed`, 0 is a mistake, and not a
/// wish for the least.
macro_rules! ranges {
    (
        needed { $($needed:ident: $n_least:literal..=$n_most:expr,)* }
        times { $($time:ident: $t_least:literal..=$t_most:expr,)* }
        numbers { $($number:ident: $least:literal..=$most:expr,)* }
    ) => {
        impl Limits {
            fn clamp(&mut self) {
                let ms = Duration::from_millis;
                $(if !self.$needed.is_zero() {
                    self.$needed = self.$needed.clamp(ms($n_least), ms($n_most));
                })*
                $(self.$time = self.$time.clamp(ms($t_least), ms($t_most));)*
                $(self.$number = (self.$number as u64).clamp($least, $most) as _;)*
            }

            const fn check_ranges(&self) -> Result<(), &'static str> {
                $(require!(
                    is_within(self.$needed.as_millis(), $n_least, $n_most),
                    concat!(stringify!($needed), "_ms must not be 0; the minimum is ", $n_least)
                );)*
                $(require!(is_within(self.$time.as_millis(), $t_least, $t_most));)*
                $(require!(is_within(self.$number as u128, $least, $most));)*
                Ok(())
            }
        }
    };
}

const fn is_within(value: u128, least: u64, most: u64) -> bool {
    least as u128 <= value && value <= most as u128
}

ranges! {
    needed {
        // A pre-vote must be answered within half of `election_max`, and a mount waits 30 s for a
        // leader.
        election_min: 100..=10_000,
        election_max: 200..=20_000,
        append_deadline: 250..=60_000,
        // Clients rely on a lease for 2 s.
        session_ttl: 2_000..=YEAR,
        operation_deadline: 1_000..=YEAR,
        server_heartbeat: 100..=10_000,
        // A leader takes a longer pause between two rounds for a stall of its own, and repairs
        // nothing then. A new leader makes statfs and writers wait this long for a silent server.
        server_suspect: 600..=30_000,
        server_dead: 1_000..=YEAR,
        // A sync on a busy disk takes some tenths of a second.
        chunk_write_deadline: 1_000..=600_000,
        chunk_read_deadline: 250..=600_000,
    }
    times {
        heartbeat: 20..=2_000,
        clock_off_max: 500..=YEAR,
        // Other mounts wait for a dead holder nearly twice as long.
        keepalive: 50..=30_000,
        // Removed files take their space three times as long.
        attr_ttl: 0..=3_600_000,
        // A failed write-back is repeated after this time.
        dirty_age_max: 0..=3_600_000,
        ticket_period: 0..=YEAR,
        // A writer needs time to commit its bytes before the leader seals their chunk.
        copy_seal: 1_000..=YEAR,
        trash_time: 0..=YEAR,
        snapshot_lock_max: 0..=10 * YEAR,
        probe_period: 100..=3_600_000,
        compact_after: 600..=YEAR,
        code_after: 1_000..=YEAR,
    }
    numbers {
        // A master fills each segment with zeros before it uses it.
        wal_segment_bytes: 65_536..=256 << 20,
        overlay_bytes_checkpoint: 4_096..=HUGE,
        overlay_bytes_max: 65_536..=HUGE * 2,
        redb_cache_bytes: 65_536..=HUGE,
        // A master with less than a quarter of this free counts its disk as full.
        table_slack_bytes: 262_144..=1 << 30,
        log_entries_kept: 0..=HUGE,
        // Repairs must leave claims on chunks to seals and deletions.
        repairs_at_once: 1..=64,
        readahead_bytes: 0..=256 << 20,
        data_cache_bytes: 0..=HUGE,
        inodes_cached_max: 16..=HUGE,
        inodes_held_max: 0..=HUGE,
        jobs_reported_max: 0..=64,
        share_blocks_max: 0..=HUGE,
        network_threads: 0..=256,
        connections_max: 64..=1 << 20,
    }
}

impl Limits {
    /// Moves each setting to the nearest value that works, and makes the limits follow that depend
    /// on it. What has no such value is left to [`Limits::check`].
    pub fn fit(&mut self) {
        self.clamp();
        if self.append_bytes_max <= REQUEST_PAYLOAD_BYTES_MAX {
            self.append_bytes_max = self.append_bytes_max.min(self.chunk_bytes);
        }
        self.dirty_bytes_max =
            self.dirty_bytes_max.min(self.chunk_bytes.saturating_mul(DIRTY_CHUNKS_MAX));
        self.entry_bytes_max = self.entry_bytes_max.min(self.wal_segment_bytes as usize);
        if self.disk_silence_max <= self.chunk_write_deadline {
            self.disk_silence_max = self.chunk_write_deadline * 2;
        }
    }

    /// The error is the first condition that these limits break, in the names of the settings.
    pub const fn check(&self) -> Result<(), &'static str> {
        if let Err(broken) = self.check_ranges() {
            return Err(broken);
        }
        if let Err(broken) = self.check_times() {
            return Err(broken);
        }
        self.check_sizes()
    }

    const fn check_times(&self) -> Result<(), &'static str> {
        const fn fits(times: u128, short: Duration, long: Duration) -> bool {
            times * short.as_millis() <= long.as_millis()
        }
        const fn is_shorter(short: Duration, long: Duration) -> bool {
            short.as_millis() < long.as_millis()
        }
        let l = self;
        require!(fits(3, l.heartbeat, l.election_min), "heartbeat_ms * 3 <= election_min_ms");
        require!(is_shorter(l.election_min, l.election_max), "election_min_ms < election_max_ms");
        require!(fits(2, l.vouch_period, l.ticket_period), "ticket_period_ms >= 10000");
        require!(fits(4, l.keepalive, l.session_ttl), "keepalive_ms * 4 <= session_ttl_ms");
        require!(
            fits(3, l.server_heartbeat, l.server_suspect),
            "server_heartbeat_ms * 3 <= server_suspect_ms"
        );
        require!(is_shorter(l.server_suspect, l.server_dead), "server_suspect_ms < server_dead_ms");
        require!(is_shorter(l.chunk_write_deadline, l.disk_silence_max));
        require!(fits(2, l.ping_after, l.silence_max));
        require!(fits(20, l.ping_after, l.connection_idle_max));
        Ok(())
    }

    const fn check_sizes(&self) -> Result<(), &'static str> {
        const fn is_whole(bytes: usize, unit: usize, most: usize) -> bool {
            bytes > 0 && bytes.is_multiple_of(unit) && bytes <= most
        }
        let l = self;
        require!(
            is_whole(l.chunk_bytes, CELL_BYTES, CHUNK_BYTES_MAX),
            "chunk_bytes is a multiple of 65536, from 65536 to 67108864"
        );
        require!(
            is_whole(l.append_bytes_max, BLOCK_BYTES, REQUEST_PAYLOAD_BYTES_MAX),
            "append_bytes_max is a multiple of 4096, from 4096 to 4194304"
        );
        require!(
            l.overlay_bytes_checkpoint < l.overlay_bytes_max,
            "overlay_bytes_checkpoint < overlay_bytes_max"
        );
        require!(l.append_bytes_max <= l.chunk_bytes);
        require!(l.append_bytes_max <= l.store_queue_bytes_max);
        require!(l.dirty_bytes_max <= l.chunk_bytes * DIRTY_CHUNKS_MAX);
        require!(l.inline_bytes_max <= BLOCK_BYTES);
        require!(l.inline_bytes_max <= l.inline_total_bytes_max);
        require!(l.receive_bytes_max >= REQUEST_BODY_BYTES_MAX + REQUEST_PAYLOAD_BYTES_MAX);
        // The entries in one call to a follower may exceed their limit by the last entry, which may
        // be one proposal of the greatest length.
        require!(l.entry_bytes_max * 2 + REQUEST_BODY_BYTES_MAX <= REQUEST_PAYLOAD_BYTES_MAX);
        require!(l.entry_bytes_max as u64 <= l.wal_segment_bytes);
        require!(is_whole(l.rebuild_piece_bytes, BLOCK_BYTES, FRAME_PAYLOAD_BYTES_MAX));
        require!(l.report_page > 0 && l.open_replicas_max > 0 && l.rebuilds_at_once > 0);
        require!(l.batch_ops_max <= l.replies_kept);
        Ok(())
    }
}

const _: () = {
    let sets = [Limits::production(), Limits::tiny()];
    let mut i = 0;
    while i < sets.len() {
        let l = &sets[i];
        if let Err(broken) = l.check() {
            panic!("{}", broken);
        }
        // By default a session also outlives three Watches in a row whose answers are lost.
        let unanswered = l.keepalive.as_millis() + WATCH_ANSWER_TIME.as_millis();
        assert!(unanswered * 4 <= l.session_ttl.as_millis());
        i += 1;
    }
};
