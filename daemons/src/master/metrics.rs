//! The metrics of a master. Those of the whole cluster come from the leader's last check.

use mooseng_admin::status::{severity_name, state};
use mooseng_admin::upgrades::tables_name;
use mooseng_core::latency::Histogram;
use mooseng_core::limits::VERSION;
use mooseng_core::pb::{self, StatusReply};
use mooseng_master::Master;
use mooseng_master::admin::CHECKS;
use mooseng_process::metric_list;
use mooseng_process::metrics::{Metric, Series, Value, by, one, seconds};
use mooseng_raft::RaftCounters;
use std::sync::Arc;
use std::time::Duration;

/// A leader that no majority has answered for this time is not ready.
const UNHEARD_MAX: Duration = Duration::from_secs(5);

/// A master at one moment.
pub(crate) struct Sample {
    log: RaftCounters,
    behind: Vec<pb::RegionStatus>,
    applied_index: u64,
    leads: bool,
    report: pb::MasterReport,
    batches: Histogram,
    queries: Histogram,
    checked: Option<Arc<StatusReply>>,
}

impl Sample {
    pub(crate) fn of(master: &Master) -> Sample {
        Sample {
            log: master.raft().metrics(),
            behind: master.copies_behind(),
            applied_index: master.raft().applied().get(),
            leads: master.raft().is_leader_ready() && !master.raft().is_unheard_for(UNHEARD_MAX),
            report: master.raft().report(),
            batches: master.latencies().batches.histogram(),
            queries: master.latencies().queries.histogram(),
            checked: master.admin().checked(),
        }
    }

    fn fitness(&self) -> pb::Fitness {
        self.report.fitness.unwrap_or_default()
    }

    fn tables(&self) -> Vec<Series> {
        let own = tables_name(&self.report);
        let states = ["sound", "disputed", "damaged", "corrupt", "halted", "discarded"];
        states.map(|state| by(state, (state == own).into())).into()
    }

    fn callers(&self) -> Vec<Series> {
        let counted = self.fitness().callers.filter(|callers| callers.is_complete);
        let series =
            |it: pb::Callers| [by("chunkserver", it.servers.into()), by("mount", it.mounts.into())];
        counted.into_iter().flat_map(series).collect()
    }

    /// Series that only the leader serves.
    fn led(&self, series: impl Fn(&StatusReply) -> Vec<Series>) -> Vec<Series> {
        self.checked.as_deref().filter(|status| status.leader != 0).map(series).unwrap_or_default()
    }

    /// Series that it serves only when it knows all servers and chunks.
    fn counted(&self, series: impl Fn(&StatusReply) -> Vec<Series>) -> Vec<Series> {
        self.led(|status| if status.counted { series(status) } else { Vec::new() })
    }

    fn problems(&self) -> Vec<Series> {
        let Some(status) = &self.checked else { return Vec::new() };
        let series = CHECKS.iter().map(|check| {
            let count = status.problems.iter().filter(|found| found.check == check.name).count();
            (check, count as u64)
        });
        // A master without a leader cannot tell that anything is fine.
        let known = series.filter(|(_, count)| status.leader != 0 || *count > 0);
        let labels =
            |name: &str, severity| vec![name.to_owned(), severity_name(severity).to_owned()];
        known
            .map(|(check, count)| (labels(check.name, check.severity), Value::Number(count)))
            .collect()
    }
}

fn servers(status: &StatusReply) -> Vec<Series> {
    let state = |server: &pb::ServerStatus| match state(server) {
        "active" | "draining" if !server.alive => "absent",
        other => other,
    };
    let count = |name| status.servers.iter().filter(|server| state(server) == name).count() as u64;
    ["active", "draining", "absent", "dead"].map(|name| by(name, count(name))).into()
}

fn chunks(status: &StatusReply) -> Vec<Series> {
    let whole = status.chunks - status.under_replicated - status.unreadable;
    vec![
        by("whole", whole),
        by("under_replicated", status.under_replicated),
        by("unreadable", status.unreadable),
        by("deleting", status.deleting),
    ]
}

fn waiting(status: &StatusReply) -> Vec<Series> {
    let upkeep = status.upkeep.clone().unwrap_or_default();
    vec![
        by("freeing", upkeep.freeing_bytes),
        by("balancing", upkeep.balancing_bytes),
        by("moving", upkeep.moving_bytes),
        by("tiering", upkeep.tiering_bytes),
        by("repairing", upkeep.repairing_bytes),
    ]
}

fn copies(status: &StatusReply) -> Vec<Series> {
    let series = |copy: &pb::CopyStatus| {
        let place = copy.mark.as_ref().filter(|mark| mark.is_sent)?.place.clone();
        let labels = vec![String::from_utf8_lossy(&copy.volume).into_owned(), place];
        Some((labels, copy.age_ms / 1000))
    };
    // A store that was begun anew has the place of the old one.
    let mut youngest = std::collections::BTreeMap::new();
    for (labels, age) in status.history.iter().flat_map(|it| &it.copies).filter_map(series) {
        youngest.entry(labels).and_modify(|it| *it = age.min(*it)).or_insert(age);
    }
    youngest.into_iter().map(|(labels, age)| (labels, Value::Number(age))).collect()
}

/// The used bytes or inodes, or their limits, of each volume that has such a limit.
fn quotas(status: &StatusReply, amount: fn(&pb::QuotaStatus) -> Option<pb::Amount>) -> Vec<Series> {
    let series = |quota: &pb::QuotaStatus, nth: usize| {
        let labels = vec![
            String::from_utf8_lossy(&quota.volume).into_owned(),
            ["bytes", "inodes"][nth].to_owned(),
        ];
        quota.percents()[nth]
            .map(|_| (labels, Value::Number(amount(quota).unwrap_or_default().parts()[nth])))
    };
    status.quotas.iter().flat_map(|quota| [series(quota, 0), series(quota, 1)]).flatten().collect()
}

/// The same for each user and group.
fn owner_quotas(
    status: &StatusReply,
    amount: fn(&pb::OwnerQuota) -> Option<pb::Amount>,
) -> Vec<Series> {
    let mut all = Vec::new();
    for quota in status.quotas.iter().filter(|it| !it.is_counting) {
        for (one, nth) in quota.owners.iter().flat_map(|it| [(it, 0), (it, 1)]) {
            let who = mooseng_core::posix::owners::Who(one.who);
            let labels = [
                &String::from_utf8_lossy(&quota.volume),
                who.kind(),
                &who.id().to_string(),
                ["bytes", "inodes"][nth],
            ]
            .map(str::to_owned);
            let [limit, value] =
                [one.limit, amount(one)].map(|it| it.unwrap_or_default().parts()[nth]);
            all.extend((limit > 0).then(|| (labels.into(), Value::Number(value))));
        }
    }
    all
}

/// Two parts of the load of each volume in this term, each with its name.
fn volume_loads(
    status: &StatusReply,
    parts: fn(pb::Load) -> [(&'static str, u64); 2],
) -> Vec<Series> {
    // A volume that was made anew has the path of the old one.
    let mut sums = std::collections::BTreeMap::<_, u64>::new();
    for total in status.busiest.iter().flat_map(|it| &it.totals) {
        let path = String::from_utf8_lossy(&total.volume);
        let volume = if path.is_empty() { "others" } else { &path };
        for (name, number) in parts(total.load.unwrap_or_default()) {
            let sum = sums.entry(vec![volume.to_owned(), name.to_owned()]).or_default();
            *sum = sum.saturating_add(number);
        }
    }
    sums.into_iter().map(|(labels, sum)| (labels, Value::Number(sum))).collect()
}

fn rates(status: &StatusReply) -> Vec<Series> {
    let mut all = Vec::new();
    for quota in &status.quotas {
        let limits = quota.rates.unwrap_or_default().parts();
        for (unit, limit) in ["calls", "read_bytes", "written_bytes"].into_iter().zip(limits) {
            let labels = vec![String::from_utf8_lossy(&quota.volume).into_owned(), unit.to_owned()];
            all.extend((limit > 0).then_some((labels, Value::Number(limit))));
        }
    }
    all
}

fn disks(status: &StatusReply) -> impl Iterator<Item = &pb::DiskStatus> {
    status.servers.iter().filter(|server| server.alive).flat_map(|server| &server.disks)
}

pub(crate) const METRICS: &[Metric<Sample>] = metric_list! {
    Gauge master_info [version] "Master version, as a label. The value is always 1." |_| vec![by(VERSION, 1)];
    Gauge master_leads [] "1 if this master is the leader and ready to serve requests, otherwise 0." |now| one(now.leads.into());
    Gauge master_applied_index [] "Index of the last log entry applied by this master." |now| one(now.applied_index);
    Gauge master_tables [state] "1 for the current state of this master's metadata database: `sound` (healthy), `disputed`, `damaged`, `corrupt`, `halted` or `discarded`." Sample::tables;
    Counter master_table_repairs [] "Number of times this master repaired its metadata database." |now| one(now.report.repairs);
    Gauge master_scrub_age_seconds [] "Time since the last scrub of the metadata database finished; absent until the first scrub finishes."
        |now| now.report.scrubbed_ms.map_or(Vec::new(), |ms| one(ms / 1000));
    Gauge master_log_sync_seconds [] "Typical latency of a log sync." |now| seconds(Duration::from_micros(now.fitness().sync_us));
    Gauge master_spare_bytes [] "Disk space left for new metadata before this master's disk is considered nearly full." |now| one(now.fitness().spare_bytes);
    Gauge master_callers [role] "Chunkservers and clients that can reach this master; absent while the number is unknown." Sample::callers;
    OldCounter master_log_fsyncs [] "Number of fdatasync calls on the log." |now| one(now.log.fsyncs);
    OldCounter master_log_entries [] "Entries appended to the log." |now| one(now.log.entries);
    OldCounter master_log_bytes [] "Bytes written to the log." |now| one(now.log.log_bytes);
    OldCounter master_operations [] "Metadata operations applied, counting each operation in a batch." |now| one(now.log.operations);
    Histogram master_call_seconds [call] "Latency of applying a batch of operations or answering queries."
        |now| vec![(vec!["batch".into()], Value::Times(now.batches)), (vec!["query".into()], Value::Times(now.queries))];
    Gauge master_copies_behind_bytes [] "Committed bytes still waiting for remote replication, summed over all regions. Reported by the leader."
        |now| one(now.behind.iter().map(|region| region.behind_bytes).sum());
    Gauge master_copies_behind_seconds [] "Replication lag of the region that is furthest behind. Reported by the leader."
        |now| one(now.behind.iter().map(|region| region.behind_ms / 1000).max().unwrap_or(0));
    Gauge cluster_problems [check, severity] "Problems found by each health check. A master that has no leader reports only the checks that found a problem."
        Sample::problems;
    Gauge cluster_masters [state] "Masters by state: `answering` or `silent` (unreachable)."
        |now| now.led(|it| [("answering", true), ("silent", false)].map(|(name, answers)| {
            by(name, it.masters.iter().filter(|master| master.answers == answers).count() as u64)
        }).into());
    Gauge cluster_servers [state] "Chunkservers by state: `active`, `draining`, `absent` or `dead`." |now| now.counted(servers);
    Gauge cluster_disks [state] "Disks of reachable chunkservers by state: `working` or `failed`."
        |now| now.counted(|it| [("working", false), ("failed", true)].map(|(name, failed)| {
            by(name, disks(it).filter(|disk| disk.failed == failed).count() as u64)
        }).into());
    Gauge cluster_chunks [state] "Chunks by state: `whole`, `under_replicated`, `unreadable` or `deleting`." |now| now.counted(chunks);
    Gauge cluster_chunks_below_policy [] "Chunks that have too many replicas in one failure domain, or are stored in the wrong region."
        |now| now.counted(|it| one(it.below_policy));
    Gauge cluster_file_bytes [] "Total size of all files, including those in the trash." |now| now.led(|it| one(it.bytes));
    Gauge cluster_free_bytes [] "Free space for new files in the default storage class." |now| now.counted(|it| one(it.free_bytes));
    Gauge cluster_inodes [] "Number of files, directories and other inodes." |now| now.led(|it| one(it.inodes));
    Gauge cluster_backup_age_seconds [] "Age of the latest metadata backup; absent if there is none."
        |now| now.led(|it| it.upkeep.as_ref().and_then(|it| it.backup_age_ms).map_or(Vec::new(), |ms| one(ms / 1000)));
    Gauge cluster_copy_age_seconds [volume, store] "Age of a volume's latest off-site backup in a repository (the `store` label); absent until `mooseng send` completes a backup."
        |now| now.led(copies);
    Gauge cluster_waiting_bytes [work] "Bytes waiting for background maintenance: `freeing`, `balancing`, `moving` (into other chunks), `tiering` (to a different device class) or `repairing`." |now| now.counted(waiting);
    Gauge cluster_history_bytes [kept_by] "Bytes retained only by the trash, and an upper bound on the bytes retained by snapshots."
        |now| now.led(|it| it.history.iter().flat_map(|it| [by("trash", it.trash_bytes), by("snapshots", it.snapshot_bytes)]).collect());
    Gauge cluster_quota_used [volume, unit] "Bytes or inodes used by a volume that has a quota." |now| now.led(|it| quotas(it, |it| it.used));
    Gauge cluster_quota_limit [volume, unit] "A volume's quota, in bytes or inodes." |now| now.led(|it| quotas(it, |it| it.limit));
    Gauge cluster_owner_quota_used [volume, kind, id, unit] "Bytes or inodes used in a volume by a user or group that has a quota." |now| now.led(|it| owner_quotas(it, |it| it.used));
    Gauge cluster_owner_quota_limit [volume, kind, id, unit] "A user's or group's quota in a volume, in bytes or inodes." |now| now.led(|it| owner_quotas(it, |it| it.limit));
    Counter cluster_volume_calls [volume, call] "Metadata operations and queries per volume since the current leader was elected. Volumes beyond the first 256 are grouped as `others`."
        |now| now.led(|it| volume_loads(it, |it| [("operation", it.operations), ("query", it.queries)]));
    Counter cluster_volume_bytes [volume, direction] "Bytes read and written by applications per volume since the current leader was elected."
        |now| now.led(|it| volume_loads(it, |it| [("read", it.read_bytes), ("written", it.written_bytes)]));
    Gauge cluster_load_limit [volume, unit] "A volume's rate limit per second, in `calls` (metadata operations), `read_bytes` or `written_bytes`." |now| now.led(rates);
    Gauge cluster_sessions [] "Client sessions." |now| now.led(|it| one(it.sessions));
    Gauge cluster_gateways [] "S3 gateway sessions. A gateway has one session for each export that it serves."
        |now| now.led(|it| one(it.mounts.iter().flat_map(|mount| &mount.report).filter(|report| report.is_gateway).count() as u64));
};
