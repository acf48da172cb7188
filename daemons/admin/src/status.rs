//! The state of the cluster, its masters and its chunkservers.

use super::Masters;
use super::backups::Upkeep;
use super::monitor::Mount;
use crate::upgrades::tables_name;
use mooseng_core::pb;
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::collections::BTreeMap;

/// The state of the cluster. [`pb::StatusReply`] explains the fields.
#[derive(Serialize)]
pub struct Status {
    pub cluster: String,
    pub leader: u64,
    pub term: u64,
    pub applied_index: u64,
    pub masters: Vec<Master>,
    pub servers: Vec<Server>,
    pub chunks: u64,
    pub under_replicated: u64,
    pub below_policy: u64,
    /// By name, the regions that get copies or have a limit.
    pub copies_behind: BTreeMap<String, Behind>,
    pub region_order: Vec<String>,
    pub epoch: u64,
    pub unreadable: u64,
    pub deleting: u64,
    pub inodes: u64,
    pub bytes: u64,
    pub sessions: u64,
    pub log_fsyncs: u64,
    pub log_operations: u64,
    pub warning: String,
    pub has_identity: bool,
    pub enforced: bool,
    pub in_clear: Vec<String>,
    /// `ok`, or the severity of the worst problem.
    pub verdict: &'static str,
    pub problems: Vec<Problem>,
    pub counted: bool,
    pub counted_seconds: u64,
    pub free_bytes: u64,
    /// How many chunks lack one shard, how many two, and so on.
    pub chunks_by_missing: Vec<u64>,
    pub chunks_by_redundancy: Vec<RedundancyCount>,
    /// By their kind, the working disks of the servers that answer.
    pub kinds: BTreeMap<String, Kind>,
    /// Unknown without a leader, and with older masters.
    pub upkeep: Option<Upkeep>,
    /// The same.
    pub history: Option<super::usage::History>,
    /// The same. The fullest first.
    pub quotas: Option<Vec<super::usage::Quota>>,
    /// The busiest first.
    #[serde(skip)]
    pub mounts: Vec<Mount>,
    /// Unknown without a leader, and with older masters.
    #[serde(skip)]
    pub busiest: Option<super::busiest::Busiest>,
    #[serde(skip)]
    pub default_layout: pb::Layout,
}

/// The number of chunks with one layout and one number of available replicas or shards.
#[derive(Serialize)]
pub struct RedundancyCount {
    pub data: u32,
    pub parity: u32,
    pub available: u32,
    pub readable: bool,
    pub chunks: u64,
}

impl From<&pb::RedundancyCount> for RedundancyCount {
    fn from(count: &pb::RedundancyCount) -> RedundancyCount {
        let pb::RedundancyCount { layout, available, is_readable, chunks } = *count;
        let pb::Layout { data, parity } = layout.unwrap_or_default();
        RedundancyCount { data, parity, available, readable: is_readable, chunks }
    }
}

/// The disks of one kind together.
#[derive(Default, Serialize)]
pub struct Kind {
    pub disks: u64,
    pub total_bytes: u64,
    pub free_bytes: u64,
}

fn kinds(servers: &[pb::ServerStatus]) -> BTreeMap<String, Kind> {
    let mut kinds = BTreeMap::<_, Kind>::new();
    let disks = servers.iter().filter(|server| server.alive).flat_map(|server| &server.disks);
    for disk in disks.filter(|disk| !disk.failed && !disk.kind.is_empty()) {
        let kind = kinds.entry(disk.kind.clone()).or_default();
        kind.disks += 1;
        kind.total_bytes = kind.total_bytes.saturating_add(disk.total_bytes);
        kind.free_bytes = kind.free_bytes.saturating_add(disk.free_bytes);
    }
    kinds
}

/// A finding of a check. [`pb::Problem`] explains the fields.
#[derive(Serialize)]
pub struct Problem {
    pub check: String,
    pub severity: &'static str,
    pub subject: String,
    pub text: String,
    pub remedy: String,
}

impl Problem {
    /// A problem that no master can report.
    pub(super) fn own(check: &str, severity: pb::Severity, text: String, remedy: &str) -> Problem {
        let check = check.to_owned();
        let remedy = remedy.to_owned();
        Problem { check, severity: severity_name(severity), subject: String::new(), text, remedy }
    }

    /// This machine's credential is of no use.
    pub fn not_asked(why: &Fail) -> Problem {
        let remedy = "fix the error on this machine; the cluster itself may be healthy";
        Problem::own("not_asked", pb::Severity::Unknown, why.to_string(), remedy)
    }

    /// The status is not to be had.
    pub fn no_answer(why: &Fail) -> Problem {
        let remedy = "check that the masters are running and reachable from this machine";
        Problem::own("no_answer", pb::Severity::Critical, why.to_string(), remedy)
    }
}

/// The word for a severity in JSON and metrics.
pub fn severity_name(severity: pb::Severity) -> &'static str {
    match severity {
        pb::Severity::Note => "note",
        pb::Severity::Unknown | pb::Severity::Unspecified => "unknown",
        pb::Severity::Warning => "warning",
        pb::Severity::Critical => "critical",
    }
}

/// The word for a verdict.
pub(super) fn verdict_name(verdict: pb::Severity) -> &'static str {
    if verdict == pb::Severity::Note { "ok" } else { severity_name(verdict) }
}

fn problems(reply: &pb::StatusReply) -> Vec<Problem> {
    if reply.verdict() == pb::Severity::Unspecified {
        let text = format!("the masters are too old to run health checks. {}", reply.warning);
        return vec![Problem::own(
            "old_masters",
            pb::Severity::Unknown,
            text.trim().to_owned(),
            "upgrade them",
        )];
    }
    let problem = |found: &pb::Problem| {
        let pb::Problem { check, subject, text, remedy, .. } = found.clone();
        Problem { check, severity: severity_name(found.severity()), subject, text, remedy }
    };
    reply.problems.iter().map(problem).collect()
}

/// A text that is empty if it is not known.
fn known(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// How far the copies in a region are behind.
#[derive(Serialize)]
pub struct Behind {
    pub bytes: u64,
    pub seconds: u64,
    /// The limit of rebuilds into the region; 0 if there is none.
    #[serde(skip)]
    pub limit_bytes_per_second: u64,
}

/// A member of the group. [`pb::MasterStatus`] explains the fields.
#[derive(Serialize)]
pub struct Master {
    pub node: u64,
    pub address: String,
    pub voter: bool,
    pub observer: bool,
    pub last_index: u64,
    pub region: String,
    pub round_trip_us: u64,
    pub leader: bool,
    /// Unknown if the master that was asked is older.
    pub alive: Option<bool>,
    pub host: Option<String>,
    pub version: Option<String>,
    /// See [`encryption`].
    pub encryption: Option<&'static str>,
    /// See [`tables_name`]. Unknown if the master is silent or older, as is `sync_us`.
    pub tables: Option<&'static str>,
    pub sync_us: Option<u64>,
}

/// `fscrypt`, `dm-crypt` or `none`, if the daemon knows what encrypts its directory.
fn encryption(encryption: pb::Encryption) -> Option<&'static str> {
    match encryption {
        pb::Encryption::Unspecified => None,
        pb::Encryption::None => Some("none"),
        pb::Encryption::Fscrypt => Some("fscrypt"),
        pb::Encryption::DmCrypt => Some("dm-crypt"),
    }
}

/// A chunkserver. [`pb::ServerStatus`] explains the fields.
#[derive(Serialize)]
pub struct Server {
    pub server: u64,
    pub address: String,
    pub state: &'static str,
    pub alive: bool,
    pub starting: bool,
    pub disks: Vec<Disk>,
    pub replicas: u64,
    pub labels: Vec<String>,
    /// Whether the leader knows that the server serves, starts or is silent.
    pub known: bool,
    pub version: Option<String>,
    pub delay_us: u64,
    pub maintenance_seconds: u64,
    pub host: Option<String>,
    /// Its drain has moved all data, and waits only for the retention time of backups.
    #[serde(skip)]
    pub awaits_retention: bool,
}

/// A disk of a chunkserver.
#[derive(Serialize)]
pub struct Disk {
    /// Its id in hexadecimal digits.
    pub disk: String,
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub failed: bool,
    pub draining: bool,
    pub replicas: u64,
    pub path: Option<String>,
    /// While a scrub runs: the replicas that it has checked.
    pub scrubbed: Option<u64>,
    /// Time since the last scrub ended.
    pub scrub_age_seconds: Option<u64>,
    pub kind: Option<String>,
    /// Why it has failed.
    pub fault: Option<String>,
    pub missing: bool,
    /// Also unknown if its file system has no fixed number.
    pub free_inodes: Option<u64>,
    /// These two are unknown unless the server probes its disks.
    pub latency_us: Option<u64>,
    pub errors: Option<u64>,
    /// Further disks on its file system. Its space is its share of that.
    pub sharers: u32,
    /// The block device below its file system, and the serial number of that.
    pub device: Option<String>,
    pub serial: Option<String>,
    /// Bytes of replicas, also for repair and scrubs. Unknown for older servers.
    pub read_per_second: Option<u64>,
    pub written_per_second: Option<u64>,
    /// See [`encryption`].
    pub encryption: Option<&'static str>,
    /// It lies on the root filesystem of its host. Older servers do not say so.
    #[serde(skip)]
    pub is_on_root: bool,
}

impl Masters {
    /// The state of the cluster, from any of its masters.
    pub async fn status(&self) -> Result<Status, Fail> {
        let request = pb::StatusRequest {};
        self.call(request, method!(status)).await.map(Status::from)
    }

    /// The same without a wait for an admission: `None` if the masters refuse this user.
    pub async fn status_if_allowed(&self) -> Result<Option<Status>, Fail> {
        Ok(self.ask(pb::StatusRequest {}, method!(status)).await?.ok().map(Status::from))
    }
}

impl From<pb::StatusReply> for Status {
    fn from(reply: pb::StatusReply) -> Status {
        let behind = |region: pb::RegionStatus| {
            let behind = Behind {
                bytes: region.behind_bytes,
                seconds: region.behind_ms.div_ceil(1000),
                limit_bytes_per_second: region.bytes_per_second,
            };
            (region.name, behind)
        };
        let verdict = reply.verdict();
        let problems = problems(&reply);
        let is_old = verdict == pb::Severity::Unspecified;
        let mut mounts: Vec<Mount> = reply.mounts.into_iter().map(Mount::from).collect();
        mounts.sort_by_key(|mount| std::cmp::Reverse(mount.weight()));
        let master = |master| {
            let found = Master::from(master);
            Master { alive: found.alive.filter(|_| !is_old), ..found }
        };
        Status {
            verdict: verdict_name(verdict),
            problems,
            counted: reply.counted || (is_old && reply.leader != 0),
            counted_seconds: reply.counted_ms / 1000,
            free_bytes: reply.free_bytes,
            chunks_by_missing: reply.chunks_by_missing,
            chunks_by_redundancy: reply.chunks_by_redundancy.iter().map(Into::into).collect(),
            kinds: kinds(&reply.servers),
            upkeep: reply.upkeep.map(Upkeep::from),
            quotas: reply
                .history
                .as_ref()
                .map(|_| reply.quotas.into_iter().map(Into::into).collect()),
            history: reply.history.map(Into::into),
            mounts,
            busiest: reply.busiest.map(Into::into),
            default_layout: reply.default_layout.unwrap_or_default(),
            cluster: reply.cluster,
            leader: reply.leader,
            term: reply.term,
            applied_index: reply.applied_index,
            masters: reply.masters.into_iter().map(master).collect(),
            servers: reply.servers.into_iter().map(Server::from).collect(),
            chunks: reply.chunks,
            under_replicated: reply.under_replicated,
            below_policy: reply.below_policy,
            copies_behind: reply.regions.into_iter().map(behind).collect(),
            region_order: reply.region_order,
            epoch: reply.epoch,
            unreadable: reply.unreadable,
            deleting: reply.deleting,
            inodes: reply.inodes,
            bytes: reply.bytes,
            sessions: reply.sessions,
            log_fsyncs: reply.log_fsyncs,
            log_operations: reply.log_operations,
            warning: reply.warning,
            has_identity: reply.has_identity,
            enforced: reply.enforced,
            in_clear: reply.in_clear,
        }
    }
}

impl From<pb::MasterStatus> for Master {
    fn from(master: pb::MasterStatus) -> Master {
        Master {
            encryption: encryption(master.encryption()),
            tables: master.report.as_ref().map(tables_name),
            sync_us: master.report.and_then(|report| report.fitness).map(|fitness| fitness.sync_us),
            node: master.node,
            address: master.address,
            voter: master.voter,
            observer: master.observer,
            last_index: master.last_index,
            region: master.region,
            round_trip_us: master.round_trip_us,
            leader: master.leader,
            alive: Some(master.answers),
            version: known(master.version),
            host: known(master.host),
        }
    }
}

impl From<pb::ServerStatus> for Server {
    fn from(server: pb::ServerStatus) -> Server {
        let disk = |disk: &pb::DiskStatus| Disk {
            disk: disk.id(),
            total_bytes: disk.total_bytes,
            free_bytes: disk.free_bytes,
            failed: disk.failed,
            draining: disk.draining,
            replicas: disk.replicas,
            path: known(disk.path.clone()),
            scrubbed: disk.scrubbing.then_some(disk.scrubbed),
            scrub_age_seconds: disk.scrub_age_ms.map(|ms| ms / 1000),
            kind: known(disk.kind.clone()),
            fault: known(disk.fault.clone()),
            missing: disk.is_missing,
            free_inodes: disk.free_inodes,
            latency_us: disk.latency_us,
            errors: disk.latency_us.map(|_| disk.errors),
            sharers: disk.sharers,
            device: known(disk.device.clone()),
            serial: known(disk.serial.clone()),
            read_per_second: disk.per_second.map(|it| it.read_bytes),
            written_per_second: disk.per_second.map(|it| it.written_bytes),
            encryption: encryption(disk.encryption()),
            is_on_root: disk.is_on_root,
        };
        Server {
            server: server.server,
            state: state(&server),
            address: server.address,
            alive: server.alive,
            starting: server.starting,
            disks: server.disks.iter().map(disk).collect(),
            replicas: server.replicas,
            labels: server.labels,
            known: server.alive || server.starting || server.silent_ms > 0,
            version: known(server.version),
            delay_us: server.delay_us,
            host: known(server.host),
            awaits_retention: server.drain_wait == i32::from(pb::DrainWait::Delay),
            maintenance_seconds: server.maintenance_ms.div_ceil(1000),
        }
    }
}

/// The word for a server's committed state.
pub fn state(server: &pb::ServerStatus) -> &'static str {
    match server.state() {
        pb::ServerState::Active => "active",
        pb::ServerState::Draining => "draining",
        pb::ServerState::Dead => "dead",
        pb::ServerState::Removed => "removed",
        pb::ServerState::Unspecified => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_warning() {
        let as_json = |reply| serde_json::to_value(Status::from(reply)).unwrap();
        let warning = "the disk of master m1 is nearly full".to_owned();
        let status = pb::StatusReply { warning: warning.clone(), ..Default::default() };
        assert_eq!(as_json(status)["warning"], warning);
        assert_eq!(as_json(pb::StatusReply::default())["warning"], "");
    }
}
