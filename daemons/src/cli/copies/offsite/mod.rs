//! `mooseng offsite`: runs `send`, `receive --verify` and `prune` by the package's systemd timers.

mod files;
mod setup;

use super::store::Outside;
use crate::cli::Common;
use crate::setup::systemd;
use clap::{Subcommand, ValueEnum};
use files::Files;
use mooseng_core::pb::{JobReport, StoreJob, snapshot_cmd::Kind};
use mooseng_process::fail::Fail;
use serde_json::json;
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Schedule off-site backups of a volume and run the first one
    ///
    /// Also schedules verification and, if you specify a retention flag, pruning. Running the
    /// command again replaces the settings.
    Setup(Box<setup::Args>),
    /// Remove a backup job's timers from this machine
    ///
    /// The repository and the encryption key are kept.
    Remove {
        /// Name of the backup job, as given to `offsite setup`
        name: String,
    },
    /// Report a job's result to the masters
    ///
    /// The systemd units run this command so that `mooseng health` can show failed jobs.
    Report {
        /// Credential file that the backup job uses
        #[arg(value_name = "CREDENTIAL")]
        export: PathBuf,
        /// Repository, as specified in the job
        #[arg(value_name = "REPOSITORY")]
        store: String,
        /// Job to report on
        #[arg(value_enum)]
        job: Job,
        /// Result of the job: `success`, or any other word for a failure
        result: String,
        /// Name of the systemd unit to include in the report
        #[arg(long)]
        unit: Option<String>,
    },
}

/// What a timer does with a store.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Job {
    Send,
    Verify,
    Prune,
}

impl Job {
    const ALL: [Job; 3] = [Job::Send, Job::Verify, Job::Prune];

    /// `kind` is `service` or `timer`.
    fn unit(self, name: &str, kind: &str) -> String {
        let job = match self {
            Job::Send => "send",
            Job::Verify => "verify",
            Job::Prune => "prune",
        };
        format!("mooseng-{job}@{name}.{kind}")
    }
}

impl From<Job> for StoreJob {
    fn from(job: Job) -> StoreJob {
        match job {
            Job::Send => StoreJob::Send,
            Job::Verify => StoreJob::Verify,
            Job::Prune => StoreJob::Prune,
        }
    }
}

pub(crate) fn run(common: &Common, command: Command) -> Result<(), Fail> {
    match command {
        Command::Setup(args) => super::wait(setup::run(common, &args)),
        Command::Remove { name } => super::wait(remove(common, &name)),
        Command::Report { export, store, job, result, unit } => {
            // A job that systemd has stopped, as at a shutdown, has not failed.
            let is_stopped = std::env::var("EXIT_STATUS").is_ok_and(|status| status == "TERM");
            if is_stopped && result != "timeout" {
                return Ok(());
            }

            let unit = unit.map(|unit| format!("{unit} ")).unwrap_or_default();
            let why = match result.as_str() {
                "success" => String::new(),
                _ => format!("{unit}on {}: {result}", mooseng_core::seam::host_name()),
            };
            // The job may have failed because its directory is missing.
            let place = Outside::open(&store).map_or(store, |store| store.place);
            let report = JobReport { place, job: StoreJob::from(job).into(), why };
            super::wait(send_report(common, &export, report))
        }
    }
}

async fn send_report(
    common: &Common,
    export: &std::path::Path,
    report: JobReport,
) -> Result<(), Fail> {
    let client = super::send::connect(common, export).await?;
    let reported = client.about_snapshots(Some(Kind::Report(report))).await;
    // The session has changed nothing, so its end cannot lose anything.
    let _ = client.end().await;
    reported.map(drop).map_err(Fail::new)
}

/// Stops a job and its timer, and keeps them from starting again.
async fn unschedule(job: Job, name: &str) -> Result<(), Fail> {
    systemd::control(&["disable", "--now", &job.unit(name, "timer")]).await?;
    systemd::control(&["stop", &job.unit(name, "service")]).await
}

async fn remove(common: &Common, name: &str) -> Result<(), Fail> {
    let files = Files::of(name)?;
    systemd::check_machine()?;
    if !files.settings().exists() {
        let why = "no such backup job on this machine: see `systemctl list-timers 'mooseng-*'`";
        return Err(Fail::at(&files.settings(), why));
    }

    for job in Job::ALL {
        unschedule(job, name).await?;
    }
    let was_sender = files.credential().exists();
    files.remove()?;
    systemd::control(&["daemon-reload"]).await?;

    let mut text = format!(
        "removed the timers for {name}; its encryption key remains in {}",
        files.key().display()
    );
    if was_sender {
        text += &format!(
            "\nto retire this backup permanently, also run `mooseng export remove {}` and delete \
             the volume's snapshot whose name starts with send-",
            setup::export_name(name)
        );
    }
    common.print(&json!({ "name": name, "key": files.key() }), &text);
    Ok(())
}
