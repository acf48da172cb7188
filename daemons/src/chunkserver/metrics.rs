//! The metrics of a chunkserver.

use mooseng_chunkserver::{Chunkserver, Metrics};
use mooseng_core::limits::VERSION;
use mooseng_core::pb::DiskStatus;
use mooseng_process::metric_list;
use mooseng_process::metrics::{Metric, Series, Value, by, one};

/// A chunkserver at one moment.
pub(crate) struct Sample(Metrics, Vec<DiskStatus>);

impl Sample {
    pub(crate) fn of(server: &Chunkserver) -> Sample {
        Sample(server.metrics(), server.disks())
    }

    fn disks(&self, value: impl Fn(&DiskStatus) -> Option<u64>) -> Vec<Series> {
        self.1.iter().filter_map(|disk| Some(by(&disk.path, value(disk)?))).collect()
    }
}

pub(crate) const METRICS: &[Metric<Sample>] = metric_list! {
    Gauge chunkserver_info [version] "Chunkserver version, as a label. The value is always 1." |_| vec![by(VERSION, 1)];
    OldCounter chunkserver_appends [] "Appends acknowledged." |now| one(now.0.appends);
    OldCounter chunkserver_appended_bytes [] "Bytes appended." |now| one(now.0.appended_bytes);
    OldCounter chunkserver_reads [] "Reads served." |now| one(now.0.reads);
    OldCounter chunkserver_read_bytes [] "Bytes read." |now| one(now.0.read_bytes);
    OldCounter chunkserver_resident_reads [] "Reads served from memory, without waiting for a disk." |now| one(now.0.resident_reads);
    OldCounter chunkserver_rebuilds [] "Replicas rebuilt on this chunkserver." |now| one(now.0.rebuilds);
    OldCounter chunkserver_syncs [] "Number of fdatasync calls on replicas." |now| one(now.0.syncs);
    Counter chunkserver_scrubbed_bytes [] "Bytes verified by scrubs." |now| one(now.0.scrubbed_bytes);
    Gauge chunkserver_pending [] "Requests currently waiting for a disk." |now| one(now.0.pending);
    Histogram chunkserver_call_seconds [call] "Latency of append, sync and read requests." |now| {
        let calls = ["append", "sync", "read"].into_iter().zip(now.0.latencies);
        calls.map(|(call, times)| (vec![call.to_owned()], Value::Times(times))).collect()
    };
    Gauge chunkserver_disk_size_bytes [disk] "Size of the disk. The `disk` label is its data directory." |now| now.disks(|it| Some(it.total_bytes));
    Gauge chunkserver_disk_free_bytes [disk] "Free space available for replicas on the disk." |now| now.disks(|it| Some(it.free_bytes));
    Gauge chunkserver_disk_failed [disk] "1 if the disk has failed or is not responding, otherwise 0." |now| now.disks(|it| Some(it.failed.into()));
    Gauge chunkserver_disk_free_inodes [disk] "Free inodes on the disk; absent if its filesystem has no fixed inode count." |now| now.disks(|it| it.free_inodes);
    Counter chunkserver_disk_errors [disk] "Failed I/O operations and damaged replicas over the lifetime of the disk." |now| now.disks(|it| Some(it.errors));
    Gauge chunkserver_disk_replicas [disk] "Replicas on the disk." |now| now.disks(|it| Some(it.replicas));
    Gauge chunkserver_disk_scrub_age_seconds [disk] "Time since the disk's last scrub finished; absent until the first scrub finishes."
        |now| now.disks(|it| Some(it.scrub_age_ms? / 1000));
};
