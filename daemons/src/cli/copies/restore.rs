//! The restore of `mooseng receive`.

use super::Copy;
use super::receive::{Args, choose, complain};
use super::volumes::{self, Volumes};
use crate::cli::Common;
use futures_util::StreamExt;
use mooseng_core::seam::paths::Entered;
use mooseng_core::seam::rng::random_u64;
use mooseng_offsite::receive::journal::{Attempt, Journal};
use mooseng_offsite::receive::presence::presence;
use mooseng_offsite::receive::target::{Counts, Options, Target};
use mooseng_offsite::receive::{Step, may_have, steps};
use mooseng_offsite::{Archive, Copies, pb};
use mooseng_process::fail::Fail;
use mooseng_process::out;
use mooseng_trees::{date, hold};
use serde_json::json;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use tokio::sync::mpsc::{Receiver, channel};

/// The plain names of `--only`.
fn names_of(only: &Path) -> Result<PathBuf, Fail> {
    if only.components().any(|part| part == Component::ParentDir) {
        return Err(Fail::usage(format!(
            "--only: specify {} relative to the volume's root, without `..`",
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

/// Changes with each start of the machine.
fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// The copy with which an interrupted restore goes on, unless the user now asks for another one.
fn resumed_copy<'a>(
    args: &Args,
    copies: &'a Copies,
    journal: &Journal,
    target: &Path,
) -> Result<Option<&'a pb::Copy>, Fail> {
    // A time such as `3d` means a later copy with each attempt.
    let is_same_time = args.at.as_ref().is_none_or(|at| *at == journal.state.at);
    if !journal.is_resumed || args.copy.is_some() || !is_same_time {
        return Ok(None);
    }

    let number = journal.state.copy;
    if journal.state.has_ended {
        let chosen = choose(args, copies)?.number;
        if chosen == number || args.overwrite {
            return Ok(None);
        }
        return Err(Fail::at(
            target,
            format!(
                "the directory contains an incomplete restore of backup {number}: complete it with \
                 --copy {number}, or replace its files with --copy {chosen} --overwrite"
            ),
        ));
    }

    let Some(copy) = copies.finished.iter().find(|copy| copy.number == number) else {
        return Err(Fail::at(
            target,
            format!(
                "the directory contains an interrupted restore of backup {number}, which is no \
                 longer in the repository: specify an empty directory, or use --copy to merge a \
                 different backup into this one"
            ),
        ));
    };
    eprintln!("mooseng: resuming the interrupted restore of backup {number}");
    Ok(Some(copy))
}

/// Restores a copy of the store whose newest manifest is `latest`.
pub(super) async fn restore(
    common: &Common,
    args: &Args,
    archive: &Archive,
    copies: &Copies,
    latest: &pb::Manifest,
    target: &Path,
) -> Result<(), Fail> {
    let only = names_of(args.only.as_deref().unwrap_or(Path::new("")))?;
    let failed = |error| args.place.failed(&error);
    let unwritable = |error: io::Error| {
        Fail::at(target, format!("{error}; fix the problem and run the command again to resume"))
    };

    let new = pb::Journal {
        store: latest.store.clone(),
        only: only.as_os_str().as_bytes().to_vec().into(),
        boot: boot_id(),
        ..Default::default()
    };
    let find_journal = |dir: &Entered| Journal::find(dir, new.clone(), random_u64());
    let earlier = hold(&target.join(".")).and_then(|dir| find_journal(&dir)).ok();
    let resumed = earlier.as_ref().map(|it| resumed_copy(args, copies, it, target)).transpose()?;
    let copy = resumed.flatten().map_or_else(|| choose(args, copies), Ok)?;
    if !may_have(archive, latest.top, copy, &only).await.map_err(failed)? {
        let why = "specify a path relative to the volume's root, or a different backup";
        return Err(Fail::new(format!(
            "backup {} does not contain /{}: {why}",
            copy.number,
            only.display()
        )));
    }

    let mut cluster = None;
    let mut volumes = None;
    if args.volumes {
        let settings = mooseng_offsite::settings::read(archive, latest.top, copy).await;
        let prepared =
            Volumes::prepare(common, settings.map_err(failed)?, latest.top, target).await?;
        (volumes, cluster) = (Some(prepared.0), Some(prepared.1));
    }

    let (dir, is_new) = open_target(target, args.only.is_none()).map_err(unwritable)?;
    let mut journal = earlier.map_or_else(|| find_journal(&dir), Ok).map_err(unwritable)?;
    let _lock = lock(&journal, target)?;
    if journal.is_resumed && journal.state.copy != copy.number {
        eprintln!(
            "mooseng: the directory contains an interrupted restore of backup {}; its files will \
             be mixed with the files from backup {}",
            journal.state.copy, copy.number
        );
    }

    let replacing = journal.begin(Attempt {
        copy: copy.number,
        at: args.at.as_deref().unwrap_or_default(),
        boot: &boot_id(),
        overwrites: args.overwrite,
    });
    let presence = presence(dir.clone(), replacing, journal.clone());
    let mut batches = std::pin::pin!(steps(archive, latest.top, copy, &only, presence));

    let (queue, queued) = channel(1);
    let options = Options { only: only.clone(), is_new, replacing, cluster };
    let written = tokio::task::spawn_blocking(move || write(dir, options, journal, queued));
    let mut read = Ok(());
    while let Some(batch) = batches.next().await {
        let Ok(batch) = batch.map_err(|error| read = Err(failed(error))) else { break };
        if queue.send(batch).await.is_err() {
            break;
        }
    }
    drop(queue);
    let mut counts = written.await.expect("the writer does not panic").map_err(unwritable)?;
    read?;

    let real = target.canonicalize().unwrap_or_default();
    let above = real.ancestors().skip(1).filter(|dir| mooseng_trees::is_public_bucket(dir));
    counts.public_buckets += above.count() as u64;
    let volumes = match volumes {
        Some(volumes) => Some(volumes.finish().await),
        None => None,
    };
    tell(common, copy, counts, volumes.as_ref())
}

/// Two commands with one journal would finish each other's files. `None` if the journal has no file.
fn lock(journal: &Journal, target: &Path) -> Result<Option<File>, Fail> {
    let file = File::options().write(true).open(journal.path()).ok();
    if file.as_ref().is_some_and(|it| matches!(it.try_lock(), Err(TryLockError::WouldBlock))) {
        let why =
            "another `mooseng receive` is restoring into this directory: wait for it to finish";
        return Err(Fail::at(target, why));
    }
    Ok(file)
}

/// Carries out the steps, and then syncs the filesystem.
fn write(
    dir: Entered,
    options: Options,
    journal: Journal,
    mut batches: Receiver<Vec<Step>>,
) -> io::Result<Counts> {
    let bar = super::bar();
    let top = File::open(dir.join(".")).ok();
    // syncfs(2) needs a descriptor, which a caller without read permission cannot get.
    let sync = || {
        top.as_ref().map_or_else(
            || {
                rustix::fs::sync();
                Ok(())
            },
            rustix::fs::syncfs,
        )
    };
    let tell = |path: &Path, why: &str| complain(&bar, "not restored", path, why);
    let mut target = Target::new(dir, options, journal.clone(), tell);
    // A new journal has its file only now.
    let _lock = (!journal.is_resumed).then(|| lock(&journal, &journal.path()));

    while let Some(batch) = batches.blocking_recv() {
        for step in batch {
            // The journal goes with the last step, and must outlast a power cut until all files are durable.
            if matches!(&step, Step::Leave(dir) if dir.path.parent().is_none()) {
                sync()?;
            }
            target.apply(step)?;
            bar.set_position(target.counts.bytes);
        }
    }

    let counts = target.finish()?;
    sync()?;
    Ok(counts)
}

fn tell(
    common: &Common,
    copy: &pb::Copy,
    counts: Counts,
    volumes: Option<&volumes::Report>,
) -> Result<(), Fail> {
    let Counts {
        names,
        bytes,
        present,
        taken,
        failed,
        reduced,
        without_s3_settings,
        public_buckets,
        extra,
        first_extra,
    } = counts;
    let value = json!({
        "copy": Copy::from(copy), "names": names, "bytes": bytes, "present": present, "taken": taken,
        "failed": failed, "reduced": reduced, "without_s3_settings": without_s3_settings,
        "extra": extra, "settings": volumes,
    });
    let there =
        if present > 0 { format!("; {present} were already present") } else { String::new() };
    let text = format!(
        "restored {} ({}) from backup {}, taken {}{there}",
        out::counted(names, "entry"),
        out::size(bytes),
        copy.number,
        date(copy.time_ns)
    );
    common.print(&value, &text);
    volumes.filter(|_| !common.json).inspect(|report| report.print());
    let failures = volumes.map_or(&[][..], |report| &report.failures);
    failures.iter().for_each(|why| eprintln!("not restored: {}", out::plain(why)));
    if let Some(first) = first_extra {
        eprintln!(
            "mooseng: the directory also contains {extra} entries that are not in backup {}, such \
             as {}; to get only the backup's files, restore into an empty directory",
            copy.number,
            out::path(Path::new("/").join(first).as_os_str().as_bytes())
        );
    }
    if reduced > 0 {
        eprintln!(
            "mooseng: could not restore the owner or extended attributes of {reduced} entries; \
             this requires root and a filesystem that supports them"
        );
    }
    if without_s3_settings > 0 {
        eprintln!(
            "mooseng: {without_s3_settings} S3 buckets or objects were restored without their \
             settings (public ACL, policy, CORS and lifecycle rules); set them again through an S3 \
             gateway"
        );
    }
    if public_buckets > 0 {
        eprintln!(
            "mooseng: the target overlaps a public S3 bucket, so anonymous clients may be able to \
             read the restored files"
        );
    }
    match (failed, taken) {
        (0, 0) if failures.is_empty() => Ok(()),
        (0, 0) => Err(Fail::new(
            "the files were restored, but some settings were not: fix the errors above and run the \
             command again",
        )),
        (0, _) => Err(Fail::new(format!(
            "{taken} entries already exist in the target and are different or unreadable: replace \
             them with --overwrite, or specify an empty directory"
        ))),
        _ => Err(Fail::new(format!(
            "{failed} entries were not fully restored: fix the errors above and run the command \
             again with --copy {}, or try a different backup",
            copy.number
        ))),
    }
}
