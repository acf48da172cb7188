//! `mooseng offsite setup`.

use super::files::Files;
use super::{Job, unschedule};
use crate::cli::copies::prune::{RETENTION, Retention};
use crate::cli::copies::store::Outside;
use crate::cli::{Common, key};
use crate::setup::systemd;
use mooseng_admin::exports::RightsChange;
use mooseng_core::pb::{JobReport, StoreJob};
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::Archive;
use mooseng_process::fail::Fail;
use mooseng_process::{credentials, say, units};
use serde_json::json;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// `mooseng health` warns when so many backups in a row are overdue, but not before the second time.
const MISSED_RUNS_MAX: u64 = 3;
const ALERT_MS_MIN: u64 = 3_600_000;
/// All that a store's directory has at its top.
const FOLDERS: [&str; 7] =
    ["ballots", "copies", "mirrors", "packs", "prunes", "reserve", "suspects"];

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("jobs").required(true).multiple(true).args(RETENTION).arg("volume"))]
pub(crate) struct Args {
    /// Name of the backup job, such as home; used for its systemd units and files on this machine
    name: String,
    /// Backup repository: a directory or s3://BUCKET/PREFIX; for S3, set AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL in the environment
    #[arg(value_name = "REPOSITORY")]
    store: String,
    /// Encryption key file for the repository; it is created if it does not exist and the
    /// repository is empty
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Volume to back up, as a path on a mount or relative to the cluster's root directory; if
    /// omitted, this machine only prunes
    #[arg(long, value_name = "DIR")]
    volume: Option<PathBuf>,
    /// Interval between the end of one backup and the start of the next
    #[arg(long, value_name = "TIME", default_value = "1h")]
    every: String,
    /// When to read and verify the whole repository: a systemd calendar event, or `never`
    #[arg(long, value_name = "WHEN", default_value = "weekly")]
    verify: String,
    /// Maximum upload rate in bytes per second, such as 10M
    #[arg(long, value_name = "RATE", requires = "volume")]
    limit: Option<String>,
    /// Make `mooseng health` warn when the newest backup is older than this [default: three times
    /// --every, at least 1h]
    #[arg(long, value_name = "TIME", requires = "volume")]
    alert_after: Option<String>,
    /// Take over a repository that contains backups of a different volume, which this volume
    /// replaces
    #[arg(long, requires = "volume")]
    take_over: bool,
    #[command(flatten)]
    retention: Retention,
}

/// The export that the backup of this name reads.
pub fn export_name(name: &str) -> String {
    format!("offsite-{name}")
}

impl Args {
    fn time_ms(flag: &str, text: &str) -> Result<u64, Fail> {
        let bad = || {
            Fail::usage(format!(
                "{flag}: `{text}` is not a valid duration: use a value such as 30m, 6h or 1d"
            ))
        };
        units::time_ms(text).filter(|ms| *ms >= 1000).ok_or_else(bad)
    }

    /// The flags for `mooseng send`.
    fn send_flags(&self, every_ms: u64) -> Result<String, Fail> {
        let alert_ms = match &self.alert_after {
            Some(text) => Args::time_ms("--alert-after", text)?,
            None => every_ms.saturating_mul(MISSED_RUNS_MAX).max(ALERT_MS_MIN),
        };
        let mut flags = format!("--alert-after {alert_ms}ms");
        if let Some(text) = &self.limit {
            let bad = || {
                Fail::usage(format!(
                    "--limit: `{text}` is not a valid rate: use a value such as 10M"
                ))
            };
            flags += &format!(" --limit {}", units::bytes(text).ok_or_else(bad)?);
        }
        Ok(flags)
    }

    /// The calendar event of the verification, unless there is none.
    fn verification(&self) -> Result<Option<&str>, Fail> {
        let event = self.verify.trim();
        if event.eq_ignore_ascii_case("never") || self.volume.is_none() {
            return Ok(None);
        }

        let mut check = Command::new("systemd-analyze");
        let checked = check.args(["calendar", "--", event]).stdin(Stdio::null()).output();
        if event.contains('\n') || !checked.is_ok_and(|output| output.status.success()) {
            return Err(Fail::usage(format!(
                "--verify: `{event}` is not a valid calendar event: use a value such as daily, \
                 weekly, monthly or \"Sun 03:00\""
            )));
        }
        Ok(Some(event))
    }
}

pub async fn run(common: &Common, args: &Args) -> Result<(), Fail> {
    let name = &args.name;
    let files = Files::of(name)?;
    let every_ms = Args::time_ms("--every", &args.every)?;
    let send_flags = args.send_flags(every_ms)?;
    let retention = args.retention.flags().join(" ");
    if args.volume.is_none() && retention.is_empty() {
        return Err(Fail::usage(
            "specify --volume, or a retention flag above 0, such as --daily 14",
        ));
    }
    systemd::check_machine()?;
    let verification = args.verification()?;
    if args.volume.is_none() && files.credential().exists() {
        return Err(Fail::usage(format!(
            "this machine already runs the backup job {name}: add --volume to keep it, or run \
             `mooseng offsite remove {name}` first"
        )));
    }

    let store = Outside::open(&args.store)?;
    let key = store_key(common, args, &store, &files).await?;
    files.install_key(&key)?;
    if let Some(volume) = &args.volume {
        issue_credential(common, &files, &export_name(name), volume).await?;
    }
    if let Some(directory) = &store.directory {
        hand_over(&directory.path)?;
    }
    let variables = [
        ("STORE", store.place.clone()),
        ("OPTIONS", send_flags.clone()),
        ("RETENTION", retention.clone()),
    ];
    files.write_settings(&variables, store.directory.is_none())?;

    if args.take_over {
        take_over(common, &files, &store, &send_flags)?;
    }
    let timers = [
        (
            Job::Send,
            args.volume.as_ref().map(|_| {
                format!("OnActiveSec={every_ms}ms\nOnBootSec=5min\nOnUnitInactiveSec={every_ms}ms")
            }),
        ),
        (Job::Verify, verification.map(|event| format!("OnCalendar={event}"))),
        (Job::Prune, (!retention.is_empty()).then(|| "OnCalendar=daily".to_owned())),
    ];
    let enabled = schedule(&files, name, &timers).await?;
    for (job, _) in timers.iter().filter(|(_, times)| times.is_none() && args.volume.is_some()) {
        // No later run would end the warning about a failure of this job. Older masters know none.
        let job = StoreJob::from(*job).into();
        let report = JobReport { place: store.place.clone(), job, why: String::new() };
        let _ = super::send_report(common, &files.credential(), report).await;
    }

    let first = if args.volume.is_some() { Job::Send } else { Job::Prune };
    run_now(common, &first.unit(name, "service"))?;
    let mut text = format!("set up {name}, and its first run succeeded: {}", enabled.join(", "));
    if retention.is_empty() {
        text += "\nold backups will not be pruned; add a retention flag such as --daily 14, here \
            or on another machine";
    }
    common.print(&json!({ "name": name, "store": store.place, "timers": enabled }), &text);
    Ok(())
}

/// The user's key, which opens the store, or a new one for an empty store.
async fn store_key(
    common: &Common,
    args: &Args,
    store: &Outside,
    files: &Files<'_>,
) -> Result<Key, Fail> {
    let failed = |error| Fail::new(format!("{}: {error}", args.store));
    let is_missing = !args.key.exists() && !files.key().exists() && args.volume.is_some();
    let key = if is_missing { Key::draw() } else { key::read(&args.key)? };
    let archive = Archive::open(store.objects.clone(), key.clone()).await.map_err(failed)?;
    archive.copies().await.map_err(failed)?;
    if is_missing {
        key::write(&args.key, &key)?;
        let reminder = key::reminder(&args.key);
        if common.json { eprintln!("mooseng: {reminder}") } else { say!("{reminder}") }
    }
    Ok(key)
}

/// Creates the sender's export, or checks the one that exists, and installs its credential.
async fn issue_credential(
    common: &Common,
    files: &Files<'_>,
    export: &str,
    volume: &Path,
) -> Result<(), Fail> {
    let target = common.locator().resolve_directory(volume)?;
    let exports = target.masters.list_exports().await?;
    files.prepare_credential()?;
    let place = credentials::place(&files.credential())?;
    match exports.iter().find(|it| it.name == export) {
        None => {
            let rights = RightsChange {
                send: Some(true),
                read_only: Some(true),
                root: Some(true),
                manage: None,
                all_as: None,
                from: None,
            };
            target.create_export(export, rights, Some(&place)).await?;
        }
        Some(old) if !old.send || old.volume != target.snapshots(None).await?.volume => {
            return Err(Fail::new(format!(
                "a conflicting export {export} already exists for volume {}: choose a different \
                 job name, or run `mooseng export remove {export}`",
                old.volume
            )));
        }
        // The credential of an earlier run may have been revoked, or be that of a lost cluster.
        Some(_) if works(common, &files.credential()).await => {}
        Some(_) => drop(target.masters.add_credential(export, &place).await?),
    }
    files.install_credential()
}

async fn works(common: &Common, credential: &Path) -> bool {
    let Ok(client) = crate::cli::copies::send::connect(common, credential).await else {
        return false;
    };
    let _ = client.end().await;
    true
}

/// Gives a store's directory to the units' user, if it is root's and has nothing else.
fn hand_over(dir: &Path) -> Result<(), Fail> {
    let owner = systemd::user()?;
    let give = |path: &Path| lchown(path, Some(owner.uid), Some(owner.gid));
    let work = || {
        let names: Vec<_> =
            dir.read_dir()?.map(|it| Ok(it?.file_name())).collect::<std::io::Result<_>>()?;
        let is_own = |name: &&std::ffi::OsString| FOLDERS.iter().any(|folder| *name == folder);
        let is_store = names.iter().all(|name| is_own(&name) || name == "lost+found");
        if !is_store || dir.metadata()?.uid() != 0 {
            return Ok(());
        }

        for folder in names.iter().filter(is_own).map(|name| dir.join(name)) {
            if folder.symlink_metadata()?.is_dir() {
                folder.read_dir()?.try_for_each(|object| give(&object?.path()))?;
                give(&folder)?;
            }
        }
        give(dir)
    };
    // The first run shows whether the user can write, as on a disk without owners.
    work().or_else(|error: std::io::Error| match error.kind() {
        std::io::ErrorKind::PermissionDenied => Ok(()),
        _ => Err(Fail::at(dir, error)),
    })
}

/// Runs the one backup that may change the store's volume. The units never do that.
fn take_over(common: &Common, files: &Files, store: &Outside, flags: &str) -> Result<(), Fail> {
    let program = std::env::current_exe().map_err(Fail::new)?;
    let mut send = Command::new(&program);
    send.arg("send").arg(files.credential()).arg(&store.place).arg("--key").arg(files.key());
    send.arg("--take-over").args(flags.split(' '));
    if common.json {
        send.stdout(Stdio::null());
    }

    match send.status().map_err(|error| Fail::at(&program, error))?.success() {
        true => Ok(()),
        false => {
            Err(Fail::new("the first backup failed: fix the error above and run the command again"))
        }
    }
}

/// Starts the timers that have settings, and stops the others. Returns the names of the first.
async fn schedule(
    files: &Files<'_>,
    name: &str,
    timers: &[(Job, Option<String>)],
) -> Result<Vec<String>, Fail> {
    let mut enabled = Vec::new();
    for (job, settings) in timers {
        match settings {
            Some(lines) => {
                files.write_timer(*job, lines)?;
                enabled.push(job.unit(name, "timer"));
            }
            None => unschedule(*job, name).await?,
        }
    }

    systemd::control(&["daemon-reload"]).await?;
    for timer in &enabled {
        systemd::control(&["enable", timer]).await?;
        systemd::control(&["restart", timer]).await?;
    }
    Ok(enabled)
}

/// Runs a unit to its end, which for a first backup may take days.
fn run_now(common: &Common, unit: &str) -> Result<(), Fail> {
    if !common.json {
        say!("running {unit}; it continues in the background if you press Ctrl-C");
    }
    let started = Command::new("systemctl").args(["start", unit]).stdin(Stdio::null()).output();
    if started.is_ok_and(|output| output.status.success()) {
        return Ok(());
    }

    let said = systemd::last_error(unit).unwrap_or_else(|| format!("see `journalctl -u {unit}`"));
    Err(Fail::new(format!("{unit} failed, and its timer will retry it: {said}")))
}
