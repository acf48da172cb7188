//! `mooseng receive`.

use super::{Place, listed, restore};
use crate::cli::Common;
use indicatif::ProgressBar;
use mooseng_offsite::{Archive, Copies, pb, verify};
use mooseng_process::fail::Fail;
use mooseng_process::{out, say, units};
use mooseng_trees::date;
use serde_json::json;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) place: Place,
    /// Directory to restore into, which corresponds to the volume's root; it is created if it does
    /// not exist
    #[arg(required_unless_present_any = ["list", "verify"])]
    target: Option<PathBuf>,
    /// Use the latest backup at or before this time, such as 3d or "2027-01-31 14:00" [default: the
    /// newest backup]
    #[arg(long, value_name = "TIME")]
    pub(super) at: Option<String>,
    /// Use the backup with this number, as shown by --list
    #[arg(long, visible_alias = "backup", value_name = "NUMBER", conflicts_with = "at")]
    pub(super) copy: Option<u64>,
    /// Restore only this file or directory, given relative to the volume's root
    #[arg(long, visible_alias = "path", value_name = "PATH", conflicts_with_all = ["list", "verify"])]
    pub(super) only: Option<PathBuf>,
    /// Overwrite existing files in the target; files that are not in the backup are kept
    #[arg(long, conflicts_with_all = ["list", "verify"])]
    pub(super) overwrite: bool,
    /// Also restore volumes, storage classes, quotas and snapshot schedules; requires a target on a
    /// mount and an administrator credential
    #[arg(long, conflicts_with_all = ["list", "verify", "only"])]
    pub(super) volumes: bool,
    /// List the backups in the repository
    #[arg(long, conflicts_with_all = ["target", "verify", "at", "copy"])]
    list: bool,
    /// Read and verify all backups, or only the selected one, and record any damage in the
    /// repository for the next `mooseng send`
    #[arg(long, conflicts_with = "target")]
    verify: bool,
}

pub(crate) fn run(common: &Common, args: &Args) -> Result<(), Fail> {
    super::wait(async {
        let (_, archive) = args.place.open().await?;
        let copies = archive.copies().await.map_err(|error| args.place.failed(&error))?;
        copies.losses.iter().for_each(|loss| eprintln!("lost: {loss}"));
        let Some((_, latest)) = copies.latest.as_ref().filter(|_| !copies.finished.is_empty())
        else {
            let why = "the repository has no finished backups: check its location, or run `mooseng \
                send`";
            return Err(Fail::new(format!("{}: {why}", args.place.store)));
        };
        match &args.target {
            Some(target) => {
                restore::restore(common, args, &archive, &copies, latest, target).await?
            }
            None if args.list => list(common, &archive, latest, &copies.finished),
            None => {
                let chosen = choose(args, &copies)?;
                let is_one = args.at.is_some() || args.copy.is_some();
                let some = if is_one { std::slice::from_ref(chosen) } else { &copies.finished };
                check(common, args, &archive, latest.top, some).await?;
            }
        }
        // A lost manifest may have stood for the wanted copy.
        if !copies.losses.is_empty() && args.copy.is_none() {
            return Err(Fail::new(
                "the repository has lost the objects listed above, so backups may be missing: put \
                 the objects back, or run `mooseng send` and then `mooseng prune --drop-damaged`",
            ));
        }
        Ok(())
    })
}

pub(super) fn choose<'a>(args: &Args, copies: &'a Copies) -> Result<&'a pb::Copy, Fail> {
    let moment = |text: &String| {
        let why = "is not a time in the past, such as 3d or \"2027-01-31 14:00\"; to select a \
            backup by number, use --copy";
        units::moment_ns(text).ok_or_else(|| Fail::usage(format!("--at: `{text}` {why}")))
    };
    let upto_ns = args.at.as_ref().map(moment).transpose()?.unwrap_or(u64::MAX);
    // The list shows whole seconds.
    let is_early =
        |copy: &pb::Copy| copy.time_ns.cast_unsigned() / 1_000_000_000 <= upto_ns / 1_000_000_000;
    let fits = |copy: &&pb::Copy| is_early(copy) && args.copy.is_none_or(|it| it == copy.number);
    copies.finished.iter().rfind(fits).ok_or_else(|| {
        Fail::new(format!(
            "{}: no such backup in the repository: use --list to see the available backups",
            args.place.store
        ))
    })
}

fn list(common: &Common, archive: &Archive, latest: &pb::Manifest, copies: &[pb::Copy]) {
    let volume = String::from_utf8_lossy(&latest.volume);
    let stored_bytes = archive.stored_bytes();
    if common.json {
        return out::json(
            &json!({ "volume": volume, "copies": listed(copies), "stored_bytes": stored_bytes }),
        );
    }
    let row =
        |it: &pb::Copy| vec![it.number.to_string(), date(it.time_ns), it.lacking_files.to_string()];
    out::table(&["BACKUP", "TIME", "INCOMPLETE FILES"], copies.iter().map(row));
    say!("the backups of volume {} use {}", out::plain(&volume), out::size(stored_bytes));
}

pub(super) fn complain(bar: &ProgressBar, word: &str, path: &Path, why: &str) {
    let path = out::path(Path::new("/").join(path).as_os_str().as_bytes());
    bar.suspend(|| eprintln!("{word}: {path}: {}", out::plain(why)));
}

async fn check(
    common: &Common,
    args: &Args,
    archive: &Archive,
    top: u64,
    copies: &[pb::Copy],
) -> Result<(), Fail> {
    let bar = super::bar();
    let mut count = 0_u64;
    let harmed = |copy: &pb::Copy, path: &Path, why: String| {
        count += 1;
        complain(&bar, &format!("backup {}", copy.number), path, &why);
    };
    let verified = verify::verify(archive, top, copies, |bytes| bar.inc(bytes), harmed).await;
    let report = verified.map_err(|error| args.place.failed(&error))?;
    bar.finish_and_clear();

    let mut copies = copies.to_vec();
    copies.retain(|copy| !report.pruned.contains(&copy.number));
    let value = json!({
        "copies": listed(&copies), "read_bytes": bar.position(), "harmed_names": count,
        "damaged_objects": report.losses.len(),
    });
    let text = format!(
        "verified {} ({} read): {}",
        out::counted(copies.len(), "backup"),
        out::size(bar.position()),
        out::counted(count, "damaged entry")
    );
    common.print(&value, &text);
    warn(&report, count);

    if count > 0 {
        return Err(Fail::new(match report.unreported {
            None => {
                "the repository is damaged: put the lost objects back, or run `mooseng send` to \
                 create a complete backup (--full is not needed) and then `mooseng prune \
                 --drop-incomplete`"
            }
            Some(_) => {
                "the repository is damaged: put the lost objects back, or run `mooseng send \
                 --full` and then `mooseng prune`"
            }
        }));
    }
    if copies.is_empty() {
        return Err(Fail::new(
            "`mooseng prune` deleted the backups during verification: run the command again",
        ));
    }
    Ok(())
}

fn warn(report: &verify::Report, harmed_names: u64) {
    report.losses.iter().for_each(|loss| eprintln!("lost: {}", out::plain(&loss.to_string())));
    if let Some(error) = &report.unreported {
        eprintln!("mooseng: could not record the damage for the next `mooseng send`: {error}");
    }
    if !report.pruned.is_empty() {
        eprintln!("mooseng: {} backups were pruned during verification", report.pruned.len());
    }
    if harmed_names == 0 && (report.unmirrored > 0 || !report.losses.is_empty()) {
        eprintln!(
            "mooseng: parts of the repository's file lists have no redundant copy; `mooseng send` \
             and `mooseng prune` restore the redundancy"
        );
    }
}
