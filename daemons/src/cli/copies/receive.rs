//! `mooseng receive`.

use super::{Copy, Place, listed};
use crate::cli::Common;
use futures_util::StreamExt;
use indicatif::ProgressBar;
use mooseng_core::seam::paths::Entered;
use mooseng_offsite::receive::target::{Counts, Target, presence};
use mooseng_offsite::receive::{Step, steps};
use mooseng_offsite::{Archive, Copies, pb, verify};
use mooseng_process::fail::Fail;
use mooseng_process::{out, say, units};
use mooseng_trees::{date, hold};
use serde_json::json;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use tokio::sync::mpsc::{Receiver, channel};

/// So many steps, of up to 1 MiB each, wait for the thread that writes.
const STEPS_QUEUED: usize = 64;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    place: Place,
    /// The directory that stands for the volume's root; it is made if it is missing
    #[arg(required_unless_present_any = ["list", "verify"])]
    target: Option<PathBuf>,
    /// Take the newest copy up to this time, such as 3d or "2027-01-31 14:00" [default: the newest]
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Take the copy with this number of --list
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    copy: Option<u64>,
    /// Restore only this file or directory, named from the volume's root
    #[arg(long, value_name = "PATH", conflicts_with_all = ["list", "verify"])]
    only: Option<PathBuf>,
    /// Replace files that the target has; files that the copy lacks stay
    #[arg(long, conflicts_with_all = ["list", "verify"])]
    overwrite: bool,
    /// Show the copies in the store
    #[arg(long, conflicts_with_all = ["target", "verify", "at", "copy"])]
    list: bool,
    /// Read and check all copies, or the chosen one, and write nothing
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
            let why = "the store has no finished copy: check its name, or run `mooseng send`";
            return Err(Fail::new(format!("{}: {why}", args.place.store)));
        };
        let chosen = choose(args, &copies)?;
        match &args.target {
            Some(target) => restore(common, args, (&archive, latest.top, chosen), target).await?,
            None if args.list => list(common, &archive, latest, &copies.finished),
            None => {
                let is_one = args.at.is_some() || args.copy.is_some();
                let some = if is_one { std::slice::from_ref(chosen) } else { &copies.finished };
                check(common, args, &archive, (latest.top, some)).await?;
            }
        }
        // A lost manifest may have stood for the wanted copy.
        if !copies.losses.is_empty() && args.copy.is_none() {
            return Err(Fail::new(
                "the store has lost the objects above, and with them perhaps copies: put them back, or run `mooseng send` and then `mooseng prune --drop-damaged`",
            ));
        }
        Ok(())
    })
}

fn choose<'a>(args: &Args, copies: &'a Copies) -> Result<&'a pb::Copy, Fail> {
    let moment = |text: &String| {
        let why = "is no time in the past, such as 3d or \"2027-01-31 14:00\"; a copy's number goes behind --copy";
        units::moment_ns(text).ok_or_else(|| Fail::usage(format!("--at: `{text}` {why}")))
    };
    let upto_ns = args.at.as_ref().map(moment).transpose()?.unwrap_or(u64::MAX);
    // The list shows whole seconds.
    let is_early =
        |copy: &pb::Copy| copy.time_ns.cast_unsigned() / 1_000_000_000 <= upto_ns / 1_000_000_000;
    let fits = |copy: &&pb::Copy| is_early(copy) && args.copy.is_none_or(|it| it == copy.number);
    copies.finished.iter().rfind(fits).ok_or_else(|| {
        Fail::new(format!(
            "{}: the store has no such copy: --list shows those that it has",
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
    out::table(&["COPY", "TIME", "INCOMPLETE FILES"], copies.iter().map(row));
    say!("the copies of volume {} take {}", out::plain(&volume), out::size(stored_bytes));
}

fn complain(bar: &ProgressBar, word: &str, path: &Path, why: &str) {
    let path = out::path(Path::new("/").join(path).as_os_str().as_bytes());
    bar.suspend(|| eprintln!("{word}: {path}: {}", out::plain(why)));
}

async fn check(
    common: &Common,
    args: &Args,
    archive: &Archive,
    (top, copies): (u64, &[pb::Copy]),
) -> Result<(), Fail> {
    let bar = super::bar();
    let mut count = 0_u64;
    let harmed = |copy: &pb::Copy, path: &Path, why: String| {
        count += 1;
        complain(&bar, &format!("copy {}", copy.number), path, &why);
    };
    let verified = verify::verify(archive, (top, copies), |bytes| bar.inc(bytes), harmed).await;
    verified.map_err(|error| args.place.failed(&error))?;
    bar.finish_and_clear();
    let value =
        json!({ "copies": listed(copies), "read_bytes": bar.position(), "harmed_names": count });
    let text = format!(
        "{} copies with {} were read: {count} names are harmed",
        copies.len(),
        out::size(bar.position())
    );
    common.print(&value, &text);
    if count > 0 {
        return Err(Fail::new(
            "the store is damaged: put its objects back, or run `mooseng send --full` and prune the harmed copies",
        ));
    }
    Ok(())
}

/// The plain names of `--only`.
fn names_of(only: &Path) -> Result<PathBuf, Fail> {
    if only.components().any(|part| part == Component::ParentDir) {
        return Err(Fail::usage(format!(
            "--only: name {} from the volume's root, without `..`",
            only.display()
        )));
    }
    Ok(only.components().filter(|part| matches!(part, Component::Normal(_))).collect())
}

/// Opens or makes the target. Also returns whether it is new, or empty and to get the whole volume.
fn open_target(target: &Path, is_whole: bool) -> io::Result<(Entered, bool)> {
    let is_missing = !target.try_exists()?;
    std::fs::create_dir_all(target)?;
    let is_new = is_missing || (is_whole && target.read_dir()?.next().is_none());
    Ok((hold(&target.join("."))?, is_new))
}

async fn restore(
    common: &Common,
    args: &Args,
    (archive, top, copy): (&Archive, u64, &pb::Copy),
    target: &Path,
) -> Result<(), Fail> {
    let only = names_of(args.only.as_deref().unwrap_or(Path::new("")))?;
    let failed = |error| args.place.failed(&error);
    if !mooseng_offsite::receive::may_have(archive, (top, copy), &only).await.map_err(failed)? {
        let why = "name a path from the volume's root, or another copy";
        return Err(Fail::new(format!("copy {} has no /{}: {why}", copy.number, only.display())));
    }
    let unwritable = |error: io::Error| {
        Fail::at(target, format!("{error}; mend that and repeat the command, which goes on"))
    };
    let (dir, is_new) = open_target(target, args.only.is_none()).map_err(unwritable)?;
    let mut all =
        std::pin::pin!(steps(archive, (top, copy), &only, presence(dir.clone(), args.overwrite)));
    let (queue, queued) = channel(STEPS_QUEUED);
    let overwrites = args.overwrite;
    let writer = tokio::task::spawn_blocking(move || write(dir, (is_new, overwrites), queued));
    while let Some(step) = all.next().await {
        if queue.send(step.map_err(failed)?).await.is_err() {
            break;
        }
    }
    drop(queue);
    let mut counts = writer.await.expect("the writer does not panic").map_err(unwritable)?;
    let real = target.canonicalize().unwrap_or_default();
    let above = real.ancestors().skip(1).filter(|dir| mooseng_trees::is_public_bucket(dir));
    counts.public_buckets += above.count() as u64;
    tell(common, copy, counts)
}

fn write(
    dir: Entered,
    (is_new, overwrites): (bool, bool),
    mut steps: Receiver<Step>,
) -> io::Result<Counts> {
    let bar = super::bar();
    let synced = std::fs::File::open(dir.join("."))?;
    let mut target =
        Target::new(dir, is_new, overwrites, |path, why| complain(&bar, "not restored", path, why));
    while let Some(step) = steps.blocking_recv() {
        target.apply(step)?;
        bar.set_position(target.counts.bytes);
    }
    rustix::fs::syncfs(synced)?;
    Ok(target.counts)
}

fn tell(common: &Common, copy: &pb::Copy, counts: Counts) -> Result<(), Fail> {
    let Counts {
        names,
        bytes,
        present,
        taken,
        failed,
        reduced,
        without_s3_settings,
        public_buckets,
    } = counts;
    let value = json!({
        "copy": Copy::from(copy), "names": names, "bytes": bytes, "present": present, "taken": taken,
        "failed": failed, "reduced": reduced, "without_s3_settings": without_s3_settings,
    });
    let there = if present > 0 { format!("; {present} were there already") } else { String::new() };
    let text = format!(
        "{names} names with {} are restored from copy {} of {}{there}",
        out::size(bytes),
        copy.number,
        date(copy.time_ns)
    );
    common.print(&value, &text);
    if reduced > 0 {
        eprintln!(
            "mooseng: {reduced} names lack their owner or an extended attribute; these need root, and a filesystem that has them"
        );
    }
    if without_s3_settings > 0 {
        eprintln!(
            "mooseng: {without_s3_settings} S3 buckets or objects are restored without their settings (public ACL, policy, CORS and lifecycle rules); store those again through a gateway"
        );
    }
    if public_buckets > 0 {
        eprintln!(
            "mooseng: the target is, has or lies in a public S3 bucket, so anonymous clients may read restored files"
        );
    }
    match (failed, taken) {
        (0, 0) => Ok(()),
        (0, _) => Err(Fail::new(format!(
            "the target has other files under {taken} names: replace them with --overwrite, or name an empty directory"
        ))),
        _ => Err(Fail::new(format!(
            "{failed} names are not restored whole: mend the causes above and repeat the command, or try another copy"
        ))),
    }
}
