//! `[limits]`: the bounds that a configuration may change.

use crate::fail::Fail;
use crate::memory;
use mooseng_core::limits::Limits;
use serde::Deserialize;
use std::time::Duration;

/// A key of `[limits]`, for the manual.
pub struct Key {
    pub name: &'static str,
    /// The field of [`Limits`] that it sets.
    pub field: &'static str,
    pub get: fn(&Limits) -> u64,
    pub set: fn(&mut Limits, u64),
}

macro_rules! limits {
    (times { $($time:ident => $time_field:ident),* $(,)? } numbers { $($number:ident),* $(,)? }) => {
        /// Bounds that a configuration changes; those that are `None` keep their production values.
        /// Times are in milliseconds, sizes in bytes, as the names say.
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[allow(missing_docs)]
        pub struct LimitsConfig {
            $(pub $time: Option<u64>,)*
            $(pub $number: Option<u64>,)*
        }

        /// All keys of `[limits]`.
        pub const KEYS: &[Key] = &[
            $(Key {
                name: stringify!($time),
                field: stringify!($time_field),
                get: |limits| limits.$time_field.as_millis() as u64,
                set: |limits, ms| limits.$time_field = Duration::from_millis(ms),
            },)*
            $(Key {
                name: stringify!($number),
                field: stringify!($number),
                get: |limits| limits.$number as u64,
                set: |limits, value| limits.$number = value.try_into().unwrap_or(limits.$number),
            },)*
        ];

        impl LimitsConfig {
            fn copy_into(&self, limits: &mut Limits) -> Result<(), Fail> {
                $(if let Some(ms) = self.$time {
                    limits.$time_field = Duration::from_millis(ms);
                })*
                $(if let Some(value) = self.$number {
                    limits.$number = value.try_into().map_err(|_| {
                        Fail::usage(format!(concat!("[limits] ", stringify!($number), " = {} is too large"), value))
                    })?;
                })*
                Ok(())
            }

            /// The settings for which `limits` has another value: name, configured value, value in
            /// use.
            fn overruled(&self, limits: &Limits) -> Vec<(&'static str, u64, u64)> {
                let all = [
                    $((stringify!($time), self.$time, limits.$time_field.as_millis() as u64),)*
                    $((stringify!($number), self.$number, limits.$number as u64),)*
                ];
                let given = all.into_iter().filter_map(|(name, set, used)| Some((name, set?, used)));
                given.filter(|(_, set, used)| set != used).collect()
            }
        }
    };
}

limits! {
    times {
        heartbeat_ms => heartbeat,
        election_min_ms => election_min,
        election_max_ms => election_max,
        append_deadline_ms => append_deadline,
        clock_off_ms_max => clock_off_max,
        session_ttl_ms => session_ttl,
        keepalive_ms => keepalive,
        operation_deadline_ms => operation_deadline,
        server_heartbeat_ms => server_heartbeat,
        server_suspect_ms => server_suspect,
        server_dead_ms => server_dead,
        chunk_write_deadline_ms => chunk_write_deadline,
        chunk_read_deadline_ms => chunk_read_deadline,
        attr_ttl_ms => attr_ttl,
        dirty_age_ms_max => dirty_age_max,
        ticket_period_ms => ticket_period,
        copy_seal_ms => copy_seal,
        trash_time_ms => trash_time,
        snapshot_lock_ms_max => snapshot_lock_max,
        compact_after_ms => compact_after,
        code_after_ms => code_after,
        scrub_period_ms => scrub_period,
        probe_period_ms => probe_period,
        check_period_ms => check_period,
    }
    numbers {
        wal_segment_bytes,
        overlay_bytes_checkpoint,
        overlay_bytes_max,
        redb_cache_bytes,
        table_slack_bytes,
        log_entries_kept,
        chunk_bytes,
        repairs_at_once,
        scrub_bytes_per_second,
        append_bytes_max,
        dirty_bytes_max,
        flush_bytes,
        readahead_bytes,
        data_cache_bytes,
        inodes_cached_max,
        inodes_held_max,
        jobs_reported_max,
        share_blocks_max,
        network_threads,
        connections_max,
        local_sockets,
        trust_local_users,
        require_encryption,
        leader_lease,
        compression,
    }
}

impl LimitsConfig {
    /// Changes `limits` as configured, and warns of each setting that was moved to the nearest
    /// value that works. Fails if the settings contradict each other.
    pub fn apply(&self, limits: &mut Limits) -> Result<(), Fail> {
        self.copy_into(limits)?;
        limits.fit();
        limits.check().map_err(|rule| {
            Fail::usage(format!(
                "[limits] violates the constraint {rule}; change the settings to satisfy it"
            ))
        })?;
        for (name, set, used) in self.overruled(limits) {
            let line = format!("[limits] {name} = {set} is out of range: using {used} instead");
            if tracing::dispatcher::has_been_set() {
                tracing::warn!("{line}");
            } else {
                eprintln!("note: {line}");
            }
        }
        Ok(())
    }

    /// The production limits for this machine, with the configured changes.
    pub fn limits(&self) -> Result<Limits, Fail> {
        self.limits_with(|_| {})
    }

    /// The same for a mount or a gateway, whose buffers must fit into the process's memory.
    pub fn client_limits(&self) -> Result<Limits, Fail> {
        self.limits_with(memory::fit_client)
    }

    fn limits_with(&self, fit: fn(&mut Limits)) -> Result<Limits, Fail> {
        let mut limits = Limits::production();
        // The other half of the cores answers the kernel, or works on disks. Fewer network threads also
        // pass fewer requests to each other; each such request waits for a core to wake up.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        limits.network_threads = cores / 2;
        limits.redb_cache_bytes = memory::for_tables(limits.redb_cache_bytes);
        limits.inodes_cached_max = memory::for_inodes(limits.inodes_cached_max);
        fit(&mut limits);
        self.apply(&mut limits)?;
        Ok(limits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_production_and_impossible_sets_are_refused() {
        assert_eq!(
            LimitsConfig::default().limits().unwrap().server_dead,
            Limits::production().server_dead
        );
        let bad = LimitsConfig { server_dead_ms: Some(10), ..LimitsConfig::default() };
        let line = bad.limits().unwrap_err().to_string();
        assert!(line.contains("server_suspect_ms < server_dead_ms"), "{line}");
        let good = LimitsConfig { server_dead_ms: Some(5000), ..LimitsConfig::default() };
        assert_eq!(good.limits().unwrap().server_dead, Duration::from_secs(5));
    }

    #[test]
    fn settings_move_into_their_ranges_and_take_dependent_limits_along() {
        let config = LimitsConfig {
            chunk_bytes: Some(65536),
            repairs_at_once: Some(0),
            server_dead_ms: Some(u64::MAX),
            ..LimitsConfig::default()
        };
        let limits = config.limits().unwrap();
        assert_eq!((limits.append_bytes_max, limits.dirty_bytes_max), (65536, 8 * 65536));
        let year = 365 * 24 * 3_600_000;
        let moved = [("server_dead_ms", u64::MAX, year), ("repairs_at_once", 0, 1)];
        assert_eq!(config.overruled(&limits), moved);
        let zero = LimitsConfig { operation_deadline_ms: Some(0), ..LimitsConfig::default() };
        let line = zero.limits().unwrap_err().to_string();
        assert!(line.contains("operation_deadline_ms must not be 0"), "{line}");
    }
}
