//! Settings of `[limits]` at the ends of their ranges, and settings that differ between the
//! processes of one cluster.

use crate::common::cluster::{Cluster, Options};
use crate::common::{noise, ok, turn};
use std::io::Write;

/// The largest number of TOML.
const HUGE: u64 = i64::MAX as u64;

/// Writes and syncs a file in one piece, as copies and as 2+1, and reads both through another
/// mount.
fn stores(cluster: &Cluster, bytes: usize) {
    let writer = cluster.mount("writer");
    let reader = cluster.mount("reader");
    std::fs::create_dir(writer.path("coded")).unwrap();
    ok("mooseng", &["class", "set", &writer.path("coded").to_string_lossy(), "2+1"]);
    for name in ["copied", "coded/file"] {
        let contents = noise(name.len() as u64, bytes);
        let mut file = std::fs::File::create(writer.path(name)).unwrap();
        file.write_all(&contents).unwrap();
        file.sync_all().unwrap();
        assert!(std::fs::read(reader.path(name)).unwrap() == contents, "{name} differs");
    }
}

#[test]
fn a_file_of_more_chunks_than_may_be_open_is_written_with_the_least_sizes() {
    let _turn = turn();
    let zeros = "wal_segment_bytes overlay_bytes_checkpoint overlay_bytes_max redb_cache_bytes \
                 table_slack_bytes log_entries_kept repairs_at_once readahead_bytes \
                 data_cache_bytes inodes_cached_max connections_max attr_ttl_ms keepalive_ms";
    let options = zeros.split_whitespace().fold(Options::new(1, 3), |all, name| all.limit(name, 0));
    // Without a bound that follows the chunks, the whole file would be one flight.
    let options = options.limit("chunk_bytes", 64 << 10).limit("append_bytes_max", 64 << 10);
    let options = options.limit("flush_bytes", HUGE).limit("operation_deadline_ms", 20_000);
    stores(&Cluster::start("least", options), 3 << 20);
}

#[test]
fn a_mount_with_huge_settings_works_with_servers_that_have_small_ones() {
    let _turn = turn();
    let mut cluster = Cluster::start("unlike", Options::new(1, 3).limit("append_bytes_max", 4096));
    let huge = "dirty_bytes_max flush_bytes readahead_bytes data_cache_bytes inodes_cached_max \
                inodes_held_max connections_max session_ttl_ms keepalive_ms dirty_age_ms_max \
                chunk_write_deadline_ms chunk_read_deadline_ms ticket_period_ms";
    let options = Options::new(1, 3).limit("operation_deadline_ms", 20_000);
    cluster.options = huge.split_whitespace().fold(options, |all, name| all.limit(name, HUGE));
    stores(&cluster, 1 << 20);
}
