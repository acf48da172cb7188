//! What a user sees of the cluster without naming one: the whole status with a credential, and
//! otherwise what the mounts of this machine may see.

use super::status::{Problem, Status, verdict_name};
use super::target::{ask_mount, decode, read_xattr};
use super::usage::Quota;
use super::{Locator, Masters, connect};
use mooseng_core::pb::{Severity, admin_answer::Answer};
use mooseng_fuse::mountinfo;
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use rustix::io::Errno;
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The answer to `mooseng status`.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Sight {
    Cluster(Box<Status>),
    Mounts(Mounts),
}

/// What mounts may see.
#[derive(Serialize)]
pub struct Mounts {
    /// The worst of their verdicts.
    pub verdict: &'static str,
    pub problems: Vec<Problem>,
    pub mounts: Vec<Mount>,
}

/// A mount of this machine.
#[derive(Serialize)]
pub struct Mount {
    pub dir: String,
    /// Its volume; unknown while no master answers.
    pub quota: Option<Quota>,
}

impl Sight {
    /// The verdict, and the problems that lead to it.
    pub fn into_verdict(self) -> (&'static str, Vec<Problem>) {
        match self {
            Sight::Cluster(status) => (status.verdict, status.problems),
            Sight::Mounts(seen) => (seen.verdict, seen.problems),
        }
    }
}

impl Locator {
    /// Asks the masters, and if this user is unknown to them, the mounts of this machine. Without a
    /// mount the program waits for its admission.
    pub async fn look(&self, masters: &Masters) -> Result<Sight, Fail> {
        let dirs = if self.is_about_this_machine() { mount_points() } else { Vec::new() };
        if !dirs.is_empty() {
            match masters.status_if_allowed().await {
                Ok(Some(status)) => return Ok(Sight::Cluster(Box::new(status))),
                // The mount of another cluster must not hide that the user's own one is down.
                Err(fail) if self.has_credential()? => return Err(fail),
                Err(fail) => return Mounts::ask(&dirs).map(Sight::Mounts).ok_or(fail),
                Ok(None) => {}
            }
        }
        match Mounts::ask(&dirs) {
            Some(seen) => Ok(Sight::Mounts(seen)),
            None => Ok(Sight::Cluster(Box::new(masters.status().await?))),
        }
    }

    fn has_credential(&self) -> Result<bool, Fail> {
        let config = self.load()?;
        Ok(self.credential_file(&config).is_some()
            || credentials::latest_masters().is_some()
            || connect::daemon_credential(&config.node).is_some())
    }
}

/// One mount point of each mount's process.
fn mount_points() -> Vec<PathBuf> {
    let mut devices = BTreeSet::new();
    let all = mountinfo::read().unwrap_or_default().into_iter();
    all.filter(|it| it.kind == mooseng_fuse::KIND && devices.insert(it.device.clone()))
        .map(|it| it.point)
        .collect()
}

impl Mounts {
    /// `None` if each of these mounts is too old for the question, or closed to this user.
    pub fn ask(dirs: &[PathBuf]) -> Option<Mounts> {
        let mut all = Vec::from_iter(dirs.iter().filter_map(|dir| ask(dir)));
        all.sort_by_key(|(verdict, ..)| std::cmp::Reverse(*verdict));
        let verdict = verdict_name(all.first()?.0);
        let problems = all.iter_mut().filter_map(|(_, problem, _)| problem.take()).collect();
        Some(Mounts { verdict, problems, mounts: all.into_iter().map(|(.., it)| it).collect() })
    }
}

/// The problem of a mount whose process has ended.
fn crashed(point: &Path) -> Option<Problem> {
    mooseng_fuse::is_dead(point).then(|| {
        let dir = point.display();
        let text = format!("the process serving the mount at {dir} is no longer running");
        let remedy = format!(
            "run `systemctl restart {dir}`, or unmount and mount it again; `mooseng setup` \
             configures automatic restarts"
        );
        Problem::own("mount_crashed", Severity::Critical, text, &remedy)
    })
}

fn ask(point: &Path) -> Option<(Severity, Option<Problem>, Mount)> {
    let dir = point.display().to_string();
    let read = read_xattr(point, mooseng_client::VERDICT);
    if let Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::ACCESS) = read {
        return None;
    }
    if let Some(problem) = read.is_err().then(|| crashed(point)).flatten() {
        return Some((Severity::Critical, Some(problem), Mount { dir, quota: None }));
    }
    let Ok(Answer::Status(status)) = decode(point, read) else {
        let text = format!("the masters are not responding to the mount at {dir}");
        let remedy = "check that the masters are running, and see `journalctl -t mooseng-mount`";
        let problem = Problem::own("no_answer", Severity::Critical, text, remedy);
        return Some((Severity::Critical, Some(problem), Mount { dir, quota: None }));
    };
    let verdict = status.verdict();
    let text = match verdict {
        Severity::Note => None,
        Severity::Warning | Severity::Critical => {
            Some(format!("the cluster mounted at {dir} has a problem"))
        }
        _ => Some(format!("the cluster mounted at {dir} has not run its health checks yet")),
    };
    let remedy = "clients see only the overall health status: for details, run `mooseng status` \
         as root on a server";
    let problem = text.map(|text| Problem::own("not_shown", verdict, text, remedy));
    let quota = match ask_mount(point, mooseng_client::QUOTA) {
        Ok(Answer::Quota(quota)) => Some(quota.into()),
        _ => None,
    };
    Some((verdict, problem, Mount { dir, quota }))
}
