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
        let states = ["sound", "disputed", "damaged", "corrupt", "halted"];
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
    Gauge master_info [version] "Always 1." |_| vec![by(VERSION, 1)];
    Gauge master_leads [] "1 if this master is the leader and ready to answer, otherwise 0." |now| one(now.leads.into());
    Gauge master_applied_index [] "Index of the last log entry that this master has applied." |now| one(now.applied_index);
    Gauge master_tables [state] "1 for the state of this master's tables: sound, disputed, damaged, corrupt or halted." Sample::tables;
    Counter master_table_repairs [] "Times that this master has repaired its tables." |now| one(now.report.repairs);
    Gauge master_scrub_age_seconds [] "Time since the last scrub of the tables has ended; absent before the first."
        |now| now.report.scrubbed_ms.map_or(Vec::new(), |ms| one(ms / 1000));
    Gauge master_log_sync_seconds [] "Usual time of a sync of the log." |now| seconds(Duration::from_micros(now.fitness().sync_us));
    Gauge master_spare_bytes [] "Disk space that new metadata can use before this master's disk counts as nearly full." |now| one(now.fitness().spare_bytes);
    Gauge master_callers [role] "Chunkservers and mounts that reach this master; absent while it cannot tell." Sample::callers;
    OldCounter master_log_fsyncs [] "Calls of fdatasync for the log." |now| one(now.log.fsyncs);
    OldCounter master_log_entries [] "Entries appended to the log." |now| one(now.log.entries);
    OldCounter master_log_bytes [] "Bytes written to the log." |now| one(now.log.log_bytes);
    OldCounter master_operations [] "Operations applied; each operation of a batch counts." |now| one(now.log.operations);
    Histogram master_call_seconds [call] "Time to apply a batch of operations, or to answer queries."
        |now| vec![(vec!["batch".into()], Value::Times(now.batches)), (vec!["query".into()], Value::Times(now.queries))];
    Gauge master_copies_behind_bytes [] "On the leader: committed bytes that still wait for their copy, summed over all regions."
        |now| one(now.behind.iter().map(|region| region.behind_bytes).sum());
    Gauge master_copies_behind_seconds [] "On the leader: seconds by which the copies are behind, in the region that lags most."
        |now| one(now.behind.iter().map(|region| region.behind_ms / 1000).max().unwrap_or(0));
    Gauge cluster_problems [check, severity] "Findings of each check. A master that knows no leader serves those that it has."
        Sample::problems;
    Gauge cluster_masters [state] "Masters that are answering or silent."
        |now| now.led(|it| [("answering", true), ("silent", false)].map(|(name, answers)| {
            by(name, it.masters.iter().filter(|master| master.answers == answers).count() as u64)
        }).into());
    Gauge cluster_servers [state] "Chunkservers that are active, draining, absent or dead." |now| now.counted(servers);
    Gauge cluster_disks [state] "Working and failed disks of the chunkservers that answer."
        |now| now.counted(|it| [("working", false), ("failed", true)].map(|(name, failed)| {
            by(name, disks(it).filter(|disk| disk.failed == failed).count() as u64)
        }).into());
    Gauge cluster_chunks [state] "Chunks that are whole, under_replicated, unreadable or deleting." |now| now.counted(chunks);
    Gauge cluster_chunks_below_policy [] "Chunks that crowd a failure domain, or lie in the wrong region."
        |now| now.counted(|it| one(it.below_policy));
    Gauge cluster_file_bytes [] "Bytes in all files, also in those of the trash." |now| now.led(|it| one(it.bytes));
    Gauge cluster_free_bytes [] "Bytes that would fit in new files of the default class." |now| now.counted(|it| one(it.free_bytes));
    Gauge cluster_inodes [] "Files, directories and other inodes." |now| now.led(|it| one(it.inodes));
    Gauge cluster_backup_age_seconds [] "Age of the newest backup; absent if there is none."
        |now| now.led(|it| it.upkeep.as_ref().and_then(|it| it.backup_age_ms).map_or(Vec::new(), |ms| one(ms / 1000)));
    Gauge cluster_copy_age_seconds [volume, store] "Age of a volume's newest copy in a store; absent until `mooseng send` has finished one."
        |now| now.led(copies);
    Gauge cluster_waiting_bytes [work] "Bytes that wait for freeing, balancing, moving into other chunks, tiering to another kind of disk, or repairing." |now| now.counted(waiting);
    Gauge cluster_history_bytes [kept_by] "Bytes that only the trash keeps, and those that snapshots keep at most."
        |now| now.led(|it| it.history.iter().flat_map(|it| [by("trash", it.trash_bytes), by("snapshots", it.snapshot_bytes)]).collect());
    Gauge cluster_quota_used [volume, unit] "Bytes or inodes that a volume with a quota uses." |now| now.led(|it| quotas(it, |it| it.used));
    Gauge cluster_quota_limit [volume, unit] "Bytes or inodes that it may use." |now| now.led(|it| quotas(it, |it| it.limit));
    Gauge cluster_owner_quota_used [volume, kind, id, unit] "Bytes or inodes that a user or group with a quota uses in a volume." |now| now.led(|it| owner_quotas(it, |it| it.used));
    Gauge cluster_owner_quota_limit [volume, kind, id, unit] "Bytes or inodes that it may use there." |now| now.led(|it| owner_quotas(it, |it| it.limit));
    Counter cluster_volume_calls [volume, call] "Operations and queries in a volume under this leader. Volumes beyond the first 256 count as `others`."
        |now| now.led(|it| volume_loads(it, |it| [("operation", it.operations), ("query", it.queries)]));
    Counter cluster_volume_bytes [volume, direction] "Bytes that programs have read and written there."
        |now| now.led(|it| volume_loads(it, |it| [("read", it.read_bytes), ("written", it.written_bytes)]));
    Gauge cluster_load_limit [volume, unit] "The calls, read_bytes or written_bytes that a volume with such a limit may use in a second." |now| now.led(rates);
    Gauge cluster_sessions [] "Sessions of mounts." |now| now.led(|it| one(it.sessions));
    Gauge cluster_gateways [] "Those of them that belong to gateways of S3, one for each export that a gateway serves."
        |now| now.led(|it| one(it.mounts.iter().flat_map(|mount| &mount.report).filter(|report| report.is_gateway).count() as u64));
};
