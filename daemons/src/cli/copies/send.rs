//! `mooseng send`.

use super::{Copy, Place};
use crate::cli::Common;
use crate::nodes;
use mooseng_client::Client;
use mooseng_client::connection::connect_after_restore;
use mooseng_offsite::send::{Options, Progress, Report, send};
use mooseng_process::fail::Fail;
use mooseng_process::{out, units};
use serde_json::json;
use std::fs::{File, TryLockError};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The sender reads each byte once, so its cache need hold only what it has read ahead.
const CACHE_BYTES: usize = 64 << 20;
const BAR_PERIOD: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Credential file created by `mooseng export create --send`
    #[arg(value_name = "CREDENTIAL")]
    export: PathBuf,
    #[command(flatten)]
    place: Place,
    /// Maximum upload rate in bytes per second, such as 10M
    #[arg(long, value_name = "RATE")]
    limit: Option<String>,
    /// Make `mooseng health` warn when the newest backup is older than this
    #[arg(long, value_name = "TIME", default_value = "2d")]
    alert_after: String,
    /// Create a full backup that reuses no data already in the repository
    #[arg(long)]
    full: bool,
    /// Take over a repository that contains backups of a different volume, which this volume
    /// replaces
    #[arg(long)]
    take_over: bool,
}

pub(crate) fn run(common: &Common, args: &Args) -> Result<(), Fail> {
    let rate = |text: &String| {
        units::bytes(text).ok_or_else(|| {
            Fail::usage(format!("--limit: `{text}` is not a valid rate: use a value such as 10M"))
        })
    };
    let bytes_per_second = args.limit.as_ref().map(rate).transpose()?.filter(|rate| *rate > 0);
    let age_max_ms = units::time_ms(&args.alert_after).filter(|ms| *ms > 0).ok_or_else(|| {
        Fail::usage(format!(
            "--alert-after: `{}` is not a valid duration: use a value such as 36h or 7d",
            args.alert_after
        ))
    })?;
    if args.export.is_dir() {
        let why = "expected a credential file, not a directory: create one with `mooseng export \
            create NAME --volume DIR --send`";
        return Err(Fail::at(&args.export, why));
    }

    // A second sender would harm no copy, but each would spoil the work of the other.
    let credential = File::open(&args.export);
    if credential.as_ref().is_ok_and(|it| matches!(it.try_lock(), Err(TryLockError::WouldBlock))) {
        let why = "another `mooseng send` is using this credential: wait for it to finish, or use \
            a separate copy of the file for each repository";
        return Err(Fail::at(&args.export, why));
    }
    super::wait(async {
        let (store, archive) = args.place.open().await?;
        if store.directory.as_ref().is_some_and(|it| mooseng_trees::is_on_mount(&it.path)) {
            eprintln!(
                "mooseng: the repository is on a MooseNG mount and would be lost with that cluster"
            );
        }
        let options = Options {
            place: store.place.clone(),
            age_max_ms,
            bytes_per_second,
            is_full: args.full,
            takes_over: args.take_over,
        };
        let client = connect(common, &args.export).await?;
        let progress = Progress::default();
        let sent = tokio::select! {
            sent = send(&client, &archive, &options, &progress) => sent,
            never = show(&progress) => never,
        };
        // The session has changed nothing, so its end cannot lose anything.
        let _ = client.end().await;
        let mut report = sent.map_err(|error| args.place.failed(&error))?;
        // The last copy is that of another volume, whose snapshot no user misses.
        report.has_walked &= !args.take_over;
        tell(common, &report, &progress)
    })
}

/// Connects with a sender's credential.
pub(super) async fn connect(common: &Common, credential: &Path) -> Result<Arc<Client>, Fail> {
    let config = common.load()?;
    let mut limits = Arc::unwrap_or_clone(nodes::limits(&config)?);
    limits.data_cache_bytes = CACHE_BYTES;
    connect_after_restore(credential, limits, &config.cluster.survivor).await.map_err(Fail::new)
}

async fn show(progress: &Progress) -> ! {
    let bar = super::bar();
    loop {
        tokio::time::sleep(BAR_PERIOD).await;
        let [bytes, expected] =
            [&progress.bytes, &progress.bytes_expected].map(|it| it.load(Relaxed));
        if expected > 0 {
            bar.set_style(super::style(
                "{bar:20} {percent}%  {bytes}  {bytes_per_sec}  {msg}  {eta} left",
            ));
            bar.set_length(expected.max(bytes));
        }
        bar.set_position(bytes);
        bar.set_message(format!("{} files", progress.inodes.load(Relaxed)));
    }
}

fn tell(common: &Common, report: &Report, progress: &Progress) -> Result<(), Fail> {
    let [inodes, bytes] = [&progress.inodes, &progress.bytes].map(|it| it.load(Relaxed));
    let lacking = Vec::from_iter(report.lacking.iter().map(|path| path.to_string_lossy()));
    let volume = String::from_utf8_lossy(&report.volume);
    let value = json!({
        "volume": volume, "copy": Copy::from(&report.copy), "changed_inodes": inodes, "changed_bytes": bytes,
        "stored_bytes": report.stored_bytes, "lacking": lacking, "silent": report.silent,
        "damaged_objects": report.repaired.len(),
    });
    let text = format!(
        "saved backup {} of volume {}: {inodes} files and directories, {} changed, {} stored",
        report.copy.number,
        out::plain(&volume),
        out::size(bytes),
        out::size(report.stored_bytes),
    );
    common.print(&value, &text);
    if report.has_walked {
        eprintln!(
            "mooseng: the previous backup's snapshot or file list was missing, so all files were \
             compared"
        );
    }
    report.repaired.iter().for_each(|loss| eprintln!("lost: {}", out::plain(&loss.to_string())));
    if !report.repaired.is_empty() {
        eprintln!(
            "mooseng: the new backup does not depend on the lost objects; run `mooseng receive \
             --verify` to see what is missing from older backups"
        );
    }
    out::warn_of_silent("backup", &report.silent);
    for path in &report.lacking {
        eprintln!("unreadable: {}", out::path(path.as_os_str().as_bytes()));
    }
    match report.copy.lacking_files {
        0 if report.is_rolled_back => Err(Fail::new(
            "the new backup was saved, but the previous one is missing from the repository: check \
             the repository with `mooseng receive --verify`",
        )),
        0 => Ok(()),
        count => Err(Fail::new(format!(
            "the backup is missing data from {count} files, which the next `mooseng send` will \
             retry: see `mooseng file at-risk`"
        ))),
    }
}
