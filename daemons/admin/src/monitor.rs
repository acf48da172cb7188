//! Mounts, locks, events, samples, files at risk, and maintenance.

use super::names::{self, Role};
use super::status::{Status, severity_name};
use super::{Masters, Target};
use bytes::Bytes;
use mooseng_core::pb::{self, region_of};
use mooseng_process::fail::Fail;
use serde::{Serialize, Serializer};
use std::collections::BTreeSet;

/// The session of a mount. The optional fields are unknown for mounts of older versions.
#[derive(Clone, Serialize)]
pub struct Mount {
    pub mount: u64,
    pub host: String,
    pub export: String,
    /// The claim of Kubernetes for which the export's volume was made.
    pub claim: Option<String>,
    /// If the driver for Kubernetes has mounted it: `claim NAMESPACE/NAME`, or else `volume PATH`.
    pub staged: Option<String>,
    pub locked_files: u64,
    pub silent_seconds: u64,
    pub dir: Option<String>,
    /// It serves S3, and `dir` is its URL.
    pub gateway: bool,
    pub version: Option<String>,
    pub open_files: Option<u64>,
    pub dirty_bytes: Option<u64>,
    pub per_second: Option<Load>,
}

/// [`pb::Load`] explains the fields.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Load {
    pub operations: u64,
    pub queries: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl From<pb::Load> for Load {
    fn from(pb::Load { operations, queries, read_bytes, written_bytes }: pb::Load) -> Load {
        Load { operations, queries, read_bytes, written_bytes }
    }
}

impl Mount {
    /// A number that orders mounts by their load.
    pub(super) fn weight(&self) -> u128 {
        let Load { operations, queries, read_bytes, written_bytes } =
            self.per_second.unwrap_or_default();
        pb::Load { operations, queries, read_bytes, written_bytes }.weight()
    }
}

impl From<pb::MountStatus> for Mount {
    fn from(mount: pb::MountStatus) -> Mount {
        // A mount that works calls at least every 5 s, so the last rate of a more silent one is not
        // its present one.
        let report = mount.report.as_ref();
        let is_heard = mount.silent_ms <= 6_000;
        let is_staged = mooseng_staging::is_of_driver(&mount.export) && !mount.volume.is_empty();
        let staged = is_staged.then(|| match &mount.claim[..] {
            "" => format!("volume {}", String::from_utf8_lossy(&mount.volume)),
            claim => format!("claim {claim}"),
        });
        Mount {
            mount: mount.session,
            locked_files: mount.locked_files,
            silent_seconds: if is_heard { 0 } else { mount.silent_ms / 1000 },
            dir: report.map(|report| report.dir.clone()).filter(|dir| !dir.is_empty()),
            gateway: report.is_some_and(|report| report.is_gateway),
            version: report.map(|report| report.version.clone()),
            open_files: report.map(|report| report.open_files),
            dirty_bytes: report.map(|report| report.dirty_bytes),
            per_second: mount.rate.filter(|_| is_heard).map(Load::from),
            host: mount.host,
            export: mount.export,
            staged,
            claim: Some(mount.claim).filter(|it| !it.is_empty()),
        }
    }
}

/// The mount that a call has evicted.
#[derive(Serialize)]
pub struct Evicted {
    pub mount: u64,
}

/// A lock on a file, or a request that waits for one.
#[derive(Serialize)]
pub struct Lock {
    pub mount: u64,
    pub host: String,
    /// 0 if the mount does not know it.
    pub pid: u32,
    /// `flock`, `fcntl`, or `any` for a lock that excludes both.
    pub family: &'static str,
    pub exclusive: bool,
    pub start: u64,
    /// `None` up to the end of the file.
    pub last: Option<u64>,
    pub waits: bool,
}

/// Something that has happened, or a problem that has begun or ended.
#[derive(Serialize)]
pub struct Event {
    /// Seconds since 1970.
    pub time: u64,
    pub kind: &'static str,
    pub check: String,
    pub severity: &'static str,
    pub subject: String,
    pub text: String,
}

/// The cluster at one time. [`pb::SampleRow`] explains the fields.
#[derive(Serialize)]
pub struct Sample {
    /// Seconds since 1970.
    pub time: u64,
    pub bytes: u64,
    pub free_bytes: u64,
    #[serde(flatten)]
    pub load: Load,
}

/// The paths of the files that cannot be read, and of those that can but have no redundancy.
#[derive(Serialize)]
pub struct AtRisk {
    #[serde(serialize_with = "as_texts")]
    pub unreadable: Vec<Bytes>,
    #[serde(serialize_with = "as_texts")]
    pub no_redundancy: Vec<Bytes>,
    /// False if there may be more.
    pub complete: bool,
}

fn as_texts<S: Serializer>(paths: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(paths.iter().map(|path| String::from_utf8_lossy(path)))
}

/// The servers whose maintenance a call has begun or ended.
#[derive(Serialize)]
pub struct Maintained {
    pub servers: Vec<u64>,
    pub seconds: u64,
}

impl Status {
    /// The chunkservers that these words name: by an ID such as `s3`, a label such as `rack=r1`, a
    /// host name or an address. A word with several labels joined by `+` names the servers that have
    /// all of them.
    pub fn select(&self, words: &[String]) -> Result<Vec<u64>, Fail> {
        let nodes = self.nodes(Role::Chunkserver);
        let is_dead = |id| self.servers.iter().any(|it| it.server == id && it.state == "dead");
        let not_dead = Vec::from_iter(nodes.iter().filter(|node| !is_dead(node.id)).cloned());

        let mut all = BTreeSet::new();
        for word in words.iter().map(|word| word.trim()) {
            let mut found = self.with_labels(word)?;
            if Role::Chunkserver.parse_id(word).is_some() {
                let named = self.find(Role::Chunkserver, word)?;
                found = Vec::from_iter(nodes.contains(&named).then_some(named.id));
            } else if found.is_empty() {
                // A reinstalled host shares its name with its dead predecessor.
                found = names::all_on_host(&not_dead, Role::Chunkserver, word)?;
                if found.is_empty() {
                    found = names::all_on_host(&nodes, Role::Chunkserver, word)?;
                }
            }

            if found.is_empty() {
                return Err(Fail::new(format!(
                    "no chunkserver has the ID, host name or label `{word}`: see `mooseng chunkserver list`"
                )));
            }
            all.extend(found);
        }
        Ok(all.into_iter().collect())
    }

    /// The chunkservers that have all labels in the word. They must be in one region.
    fn with_labels(&self, word: &str) -> Result<Vec<u64>, Fail> {
        let has_labels =
            |labels: &[String]| word.split('+').all(|it| labels.iter().any(|own| own == it));
        let found =
            self.servers.iter().filter(|it| it.state != "removed" && has_labels(&it.labels));

        let regions = BTreeSet::from_iter(found.clone().map(|server| region_of(&server.labels)));
        if let [_, .., last] = Vec::from_iter(regions)[..] {
            return Err(Fail::new(format!(
                "label `{word}` exists in several regions: specify one, as in region={last}+{word}"
            )));
        }
        Ok(found.map(|server| server.server).collect())
    }
}

impl Masters {
    /// The status from a leader that lists the mounts.
    pub async fn status_with_mounts(&self) -> Result<Status, Fail> {
        let status = self.status().await?;
        if status.leader == 0 {
            return Err(Fail::new(
                "the cluster has no leader, and only the leader can list clients: see `mooseng \
                 health`",
            ));
        }
        if status.mounts.len() as u64 != status.sessions {
            return Err(Fail::new("the leader is too old to list clients: upgrade the masters"));
        }
        Ok(status)
    }

    /// Ends the session of a mount.
    pub async fn evict(&self, mount: u64) -> Result<Evicted, Fail> {
        let request = pb::EvictRequest { session: mount };
        self.call(request, method!(evict)).await?;
        Ok(Evicted { mount })
    }

    /// The events that the masters keep, the oldest first.
    pub async fn list_events(&self) -> Result<Vec<Event>, Fail> {
        let reply = self.call(pb::EmptyRow {}, method!(list_events));
        let event = |row: pb::EventRow| {
            let kind = match row.kind() {
                pb::EventKind::Happened => "happened",
                pb::EventKind::Began => "began",
                pb::EventKind::Ended => "ended",
            };
            let problem = row.problem.unwrap_or_default();
            let time = row.time_ns / 1_000_000_000;
            let severity = severity_name(problem.severity());
            Event {
                time,
                kind,
                severity,
                check: problem.check,
                subject: problem.subject,
                text: problem.text,
            }
        };
        Ok(reply.await?.events.into_iter().map(event).collect())
    }

    /// The samples that the masters keep of the cluster or of one chunkserver, the oldest first.
    pub async fn list_samples(&self, server: Option<u64>) -> Result<Vec<Sample>, Fail> {
        let reply = match server.map(|server| pb::ServerSamplesRequest { server }) {
            Some(request) => self.call(request, method!(list_server_samples)).await?,
            None => self.call(pb::EmptyRow {}, method!(list_samples)).await?,
        };
        let sample = |pb::SampleRow { time_ns, bytes, free_bytes, load, .. }| Sample {
            time: time_ns / 1_000_000_000,
            bytes,
            free_bytes,
            load: load.unwrap_or_default().into(),
        };
        Ok(reply.samples.into_iter().map(sample).collect())
    }

    /// The files at risk if these servers were gone too.
    pub async fn at_risk(&self, without: &[u64]) -> Result<AtRisk, Fail> {
        let list = |spare| {
            let request = pb::AtRiskRequest { without: without.to_vec(), spare };
            self.call(request, method!(list_at_risk))
        };
        let lost = list(0).await?;
        let mut bare = list(1).await?;
        let known: BTreeSet<_> = lost.unreadable.iter().collect();
        bare.unreadable.retain(|path| !known.contains(path));
        let complete = lost.complete && bare.complete;
        Ok(AtRisk { unreadable: lost.unreadable, no_redundancy: bare.unreadable, complete })
    }

    /// Keeps the leader from declaring these servers dead for so many milliseconds; 0 ends that.
    pub async fn maintain(&self, servers: Vec<u64>, for_ms: u64) -> Result<Maintained, Fail> {
        let request = pb::MaintainCmd { servers: servers.clone(), for_ms };
        self.call(request, method!(maintain)).await?;
        Ok(Maintained { servers, seconds: for_ms / 1000 })
    }
}

impl Target {
    /// The locks on the file, and then the requests that wait, in their order.
    pub async fn locks(&self) -> Result<Vec<Lock>, Fail> {
        let reply = self.masters.call(self.info_request(), method!(list_locks));
        let pb::LocksReply { mut locks, hosts } = reply.await?;
        locks.sort_by_key(|row| row.waits);
        let lock = |row: pb::LockRow| {
            let lock = row.lock.unwrap_or_default();
            Lock {
                mount: row.session,
                host: hosts.get(&row.session).cloned().unwrap_or_default(),
                pid: lock.pid,
                family: match lock.family() {
                    pb::LockFamily::Flock => "flock",
                    pb::LockFamily::Fcntl => "fcntl",
                    _ => "any",
                },
                exclusive: lock.kind() == pb::LockKind::Exclusive,
                start: lock.start,
                last: Some(lock.last).filter(|last| *last != u64::MAX),
                waits: row.waits,
            }
        };
        Ok(locks.into_iter().map(lock).collect())
    }
}
