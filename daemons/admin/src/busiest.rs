//! The users, jobs and volumes with the highest load.

use super::monitor::Load;
use mooseng_core::pb;
use mooseng_core::seam::{self, Mono, Mutex};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

/// The names of users are looked up again after this time, or when so many are known.
const NAMES_KEPT_FOR: Duration = Duration::from_secs(60);
const NAMES_MAX: usize = 4096;

/// A user of a mount.
#[derive(Serialize)]
pub struct User {
    /// Unknown for an older mount, and for a mount's own work.
    pub uid: Option<u32>,
    /// The name that this machine has for the number.
    pub user: Option<String>,
}

impl User {
    /// Looks up the name of this uid.
    pub fn new(uid: Option<u32>) -> User {
        User { uid, user: uid.and_then(name_of) }
    }
}

/// A lookup may ask a directory server, and a feed names the same few users again and again.
fn name_of(uid: u32) -> Option<String> {
    type Names = BTreeMap<u32, Option<String>>;
    static KNOWN: LazyLock<Mutex<(Mono, Names)>> = LazyLock::new(Mutex::default);
    let (since, names) = &mut *KNOWN.lock();
    if seam::now().since(*since) > NAMES_KEPT_FOR || names.len() >= NAMES_MAX {
        *since = seam::now();
        names.clear();
    }
    let look_up = || Some(nix::unistd::User::from_uid(uid.into()).ok()??.name);
    names.entry(uid).or_insert_with(look_up).clone()
}

impl std::fmt::Display for User {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (&self.user, self.uid) {
            (Some(name), _) => to.pad(name),
            (None, Some(uid)) => uid.fmt(to),
            (None, None) => to.pad("?"),
        }
    }
}

/// The load of a user, or of a user in one cgroup. [`pb::JobLoad`] explains the fields.
#[derive(Serialize)]
pub struct Job {
    #[serde(flatten)]
    pub user: User,
    /// Of a user: its busiest one.
    pub job: Option<String>,
    pub program: Option<String>,
    pub host: String,
    /// Unknown for a user.
    pub mounts: Option<u64>,
    pub requests_per_second: u64,
    pub per_second: Load,
}

/// The load on one volume.
#[derive(Serialize)]
pub struct Volume {
    /// Its path. The volumes inside it count by themselves.
    pub volume: String,
    /// The claim of Kubernetes for which it was made.
    pub claim: Option<String>,
    pub per_second: Load,
}

/// The busiest first.
#[derive(Serialize)]
pub struct Busiest {
    pub users: Vec<Job>,
    pub jobs: Vec<Job>,
    pub volumes: Vec<Volume>,
}

impl From<pb::Busiest> for Busiest {
    fn from(all: pb::Busiest) -> Busiest {
        let job = |it: pb::JobLoad| Job {
            user: User::new(it.user),
            job: Some(it.job).filter(|job| !job.is_empty()),
            program: Some(it.program).filter(|program| !program.is_empty()),
            host: it.host,
            mounts: Some(it.mounts).filter(|mounts| *mounts > 0),
            requests_per_second: it.requests,
            per_second: it.load.unwrap_or_default().into(),
        };
        let volume = |it: pb::VolumeLoad| Volume {
            volume: String::from_utf8_lossy(&it.volume).into_owned(),
            claim: Some(it.claim).filter(|claim| !claim.is_empty()),
            per_second: it.load.unwrap_or_default().into(),
        };
        Busiest {
            users: all.users.into_iter().map(job).collect(),
            jobs: all.jobs.into_iter().map(job).collect(),
            volumes: all.volumes.into_iter().map(volume).collect(),
        }
    }
}
