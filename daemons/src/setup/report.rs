//! Waits until the machine serves, and tells how the cluster stands and what it still lacks.

use super::plan::{DAEMONS, Plan};
use super::wanted::Wanted;
use super::{founding, own_cluster, systemd};
use mooseng_admin::identity::Invitation;
use mooseng_admin::machine::{Mounts, Sight};
use mooseng_admin::status::{Problem, Status};
use mooseng_core::pb::Credential;
use mooseng_core::seam;
use mooseng_core::trust::hex;
use mooseng_master::admin::span;
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use serde::Serialize;
use std::time::Duration;

/// So long the report waits for a leader that has not yet heard all servers.
const COUNTING: Duration = Duration::from_secs(10);

/// The fields are the keys of `--json`.
#[derive(Default, Serialize)]
pub struct Report {
    changed: bool,
    steps: Vec<String>,
    /// Absent in a dry run.
    verdict: Option<&'static str>,
    problems: Vec<Problem>,
    missing: Vec<String>,
    /// With `--new`: two for masters, one for chunkservers and one for mounts.
    invitations: Vec<Invitation>,
    /// With `--restore` or `--alone`: the key that the other machines must be told.
    survivor: Option<String>,
    /// The same: what the administrator does next.
    next: Vec<String>,
    #[serde(skip)]
    pub has_left: bool,
}

impl Report {
    pub fn add_step(&mut self, step: String) {
        self.changed = true;
        self.steps.push(step);
    }

    pub async fn gather(self, wanted: &Wanted, plan: &Plan) -> Result<Report, Fail> {
        let mut report = self;
        let sight = if DAEMONS.into_iter().any(|role| wanted.has(role)) {
            let status = await_daemons(wanted, plan).await?;
            report.missing = missing(&status);
            if wanted.args.restore.is_some() || !wanted.args.alone.is_empty() {
                report.survivor = wanted.survivor.clone();
                report.next = after_recovery(wanted, &status);
            }
            Some(Sight::Cluster(Box::new(status)))
        } else {
            await_verdict(plan).await.map(Sight::Mounts)
        };
        if let Some((verdict, problems)) = sight.map(Sight::into_verdict) {
            report.verdict = Some(verdict);
            report.problems = problems;
        }
        if wanted.args.new {
            report.invitations = founding::invitations()?;
        }
        Ok(report)
    }

    pub fn print(&self, json: bool) {
        if json {
            return out::json(self);
        }
        if !self.changed && self.has_left {
            say!("nothing to change: this machine has no such role");
        } else if !self.changed {
            say!("nothing to change: this machine is already set up");
        }
        print_invitations(&self.invitations);
        if let Some(verdict) = self.verdict {
            say!("");
            crate::cli::status::verdict(verdict, &self.problems);
        }
        self.missing.iter().for_each(|what| say!("still missing: {what}"));
        self.next.iter().for_each(|what| say!("\n{what}"));
    }
}

fn after_recovery(wanted: &Wanted, status: &Status) -> Vec<String> {
    let leader = status.masters.iter().find(|it| it.leader).map_or("ADDRESS", |it| &it.address);
    let survivor = wanted.survivor.as_ref().map(|key| format!(" --survivor {key}"));
    let follow = format!(
        "On every other machine that runs a chunkserver or a mount:\n  mooseng setup --masters \
         {leader}{}",
        survivor.unwrap_or_default()
    );
    let is_restoring = status.problems.iter().any(|it| it.check == "restoring");
    let finish = "Then check your files and run `mooseng restore finish`.".to_owned();
    [follow].into_iter().chain(is_restoring.then_some(finish)).collect()
}

fn print_invitations(all: &[Invitation]) {
    let Some(first) = all.first() else { return };
    let left_ms = first.expires.saturating_mul(1000).saturating_sub(seam::wall_ns() / 1_000_000);
    if left_ms == 0 {
        return say!(
            "\nThe initial join tokens have expired. Run `mooseng invite` to get the command for \
             a new machine."
        );
    }
    say!(
        "\nRun these commands as root within {}, substituting your own paths. Keep the tokens \
         secret.",
        span(left_ms.next_multiple_of(60_000))
    );
    let machines = [
        "the second master",
        "the third master",
        "each chunkserver",
        "each client (its root user can read and modify all files)",
    ];
    for (machine, invitation) in machines.iter().zip(all) {
        say!("On {machine}:\n  {}", invitation.command);
    }
}

/// Whether the leader counts on the daemon with this credential.
fn serves(own: &Credential, status: &Status) -> bool {
    let node = own.roster().masters.iter().find(|it| it.key == own.key()).map(|it| it.node);
    let votes = status.masters.iter().any(|it| Some(it.node) == node && (it.voter || it.observer));
    let mut disks = status.servers.iter().filter(|it| it.alive).flat_map(|it| &it.disks);
    let stores = disks.any(|disk| own.disks.iter().any(|id| hex(id) == disk.disk));
    status.leader != 0 && (votes || stores)
}

async fn await_daemons(wanted: &Wanted, plan: &Plan) -> Result<Status, Fail> {
    let began = seam::now();
    loop {
        let waited = seam::now().since(began);
        let answer = own_cluster().connect()?.status_if_allowed().await;
        let is_up = |role| match (&answer, plan.credential(role)) {
            (Ok(Some(status)), Some(own)) => serves(&own, status),
            _ => false,
        };
        let absent = DAEMONS.into_iter().find(|role| wanted.has(*role) && !is_up(*role));
        match (absent.map(systemd::unit_of), answer) {
            (None, Ok(Some(status))) if status.counted || waited > COUNTING => {
                note_other_layout(wanted, &status);
                return Ok(status);
            }
            (Some(unit), _) if !systemd::is_active(&unit) => {
                let stopped = Fail::new(format!("{unit} stopped: see `journalctl -u {unit}`"));
                return Err(systemd::failure_of(&unit).unwrap_or(stopped));
            }
            (Some(unit), Ok(None)) if waited > COUNTING => {
                return Err(Fail::new(format!(
                    "the masters rejected a status request with the identity key of {unit}: if \
                     that daemon was removed from the cluster, run `systemctl disable --now \
                     {unit}` and `mooseng setup --leave` first; if it was joined manually, it \
                     does not need setup"
                )));
            }
            (Some(unit), answer) if waited > systemd::PATIENCE => {
                answer?;
                return Err(Fail::new(format!(
                    "{unit} is running, but is not yet a voter or not yet in service: see \
                     `mooseng status` and `journalctl -u {unit}`, and run this command again to \
                     keep waiting"
                )));
            }
            _ => tokio::time::sleep(systemd::PAUSE * 5).await,
        }
    }
}

async fn await_verdict(plan: &Plan) -> Option<Mounts> {
    let until = seam::now() + COUNTING;
    loop {
        let seen = Mounts::ask(&plan.mounts)?;
        if seen.verdict != "unknown" || seam::now() > until {
            return Some(seen);
        }
        tokio::time::sleep(systemd::PAUSE * 5).await;
    }
}

fn note_other_layout(wanted: &Wanted, status: &Status) {
    let has = status.default_layout;
    if wanted.args.layout.is_some() && has != wanted.layout.into() {
        eprintln!(
            "warning: the cluster already exists and keeps its {}+{} layout: see `mooseng class` \
             for other layouts",
            has.data, has.parity
        );
    }
}

fn missing(status: &Status) -> Vec<String> {
    let masters = match status.masters.iter().filter(|it| it.voter).count() {
        1 => Some("two more masters, to tolerate the failure of one master"),
        2 => Some("a third master; with two, the failure of either stops the cluster"),
        _ => None,
    };
    let layout = status.default_layout;
    let active = status.servers.iter().filter(|it| it.state == "active").count();
    let servers = match ((layout.data + layout.parity) as usize).checked_sub(active) {
        Some(1) => Some("one more chunkserver before files can be written".to_owned()),
        Some(lack @ 2..) => Some(format!("{lack} more chunkservers before files can be written")),
        _ if layout.parity == 0 => {
            Some("redundancy; if a disk fails, its files are lost".to_owned())
        }
        Some(_) => Some(
            "one more chunkserver, so that replicas can be rebuilt if a chunkserver fails"
                .to_owned(),
        ),
        None => None,
    };
    masters.map(str::to_owned).into_iter().chain(servers).collect()
}
