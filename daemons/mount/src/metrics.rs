//! The metrics of a mount.

use mooseng_client::Stats;
use mooseng_core::latency::Histogram;
use mooseng_core::limits::VERSION;
use mooseng_process::metric_list;
use mooseng_process::metrics::{Metric, Value, by, one};

/// A mount at one moment.
pub struct Sample {
    pub client: Stats,
    pub open_files: usize,
    /// The kernel's requests by kind, with the times of those that had to wait.
    pub requests: Vec<(&'static str, u64, Histogram)>,
}

/// All metrics of a mount.
pub const METRICS: &[Metric<Sample>] = metric_list! {
    Gauge mount_info [version] "Always 1." |_| vec![by(VERSION, 1)];
    Counter mount_requests [request] "FUSE requests from the kernel." |now| now.requests.iter().map(|(kind, count, _)| by(kind, *count)).collect();
    Histogram mount_wait_seconds [request] "Latency of the FUSE requests that had to wait."
        |now| now.requests.iter().map(|(kind, _, times)| (vec![(*kind).to_owned()], Value::Times(*times))).collect();
    Counter mount_operations [] "Operations sent to the masters." |now| one(now.client.operations);
    Counter mount_queries [] "Query requests sent to the masters." |now| one(now.client.queries);
    Counter mount_retries [] "Requests to the masters that were retried." |now| one(now.client.retries);
    Counter mount_read_bytes [] "Bytes read from chunkservers." |now| one(now.client.read_bytes);
    Counter mount_cache_read_bytes [] "Bytes read from the local disk cache." |now| one(now.client.cache_read_bytes);
    Counter mount_cache_dropped_bytes [] "Bytes that the local disk cache did not store because its disk was full, slow or failing." |now| one(now.client.cache_dropped_bytes);
    Counter mount_written_bytes [] "Bytes written to chunks, not counting extra replicas or parity." |now| one(now.client.written_bytes);
    Counter mount_corrupt_reads [] "Reads that hit a damaged replica." |now| one(now.client.corrupt_reads);
    Counter mount_failed_writebacks [] "Write-backs that failed." |now| one(now.client.failed_writebacks);
    Counter mount_lost_bytes [] "Written bytes that were lost when the error could not be reported to any application." |now| one(now.client.lost_bytes);
    Counter mount_lost_sessions [] "Sessions ended by the masters." |now| one(now.client.sessions_lost);
    Gauge mount_dirty_bytes [] "Written bytes that are not committed yet." |now| one(now.client.dirty_bytes);
    Gauge mount_open_files [] "Files that applications have open." |now| one(now.open_files as u64);
};
