//! `mooseng backup` and `mooseng move`.

use super::{Common, key, traps};
use crate::cli::copies::backups::Bucket;
use clap::{Args, Subcommand};
use mooseng_admin::Masters;
use mooseng_core::pb::{self, upkeep_cmd::Kind};
use mooseng_core::seam::real::RealDisk;
use mooseng_core::seam::{Disk, OpenMode};
use mooseng_core::trust::sealing::Key;
use mooseng_master::admin::span;
use mooseng_namespace::backup::{self, Backup, BackupError};
use mooseng_process::fail::Fail;
use mooseng_process::{out, units};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Args)]
#[command(subcommand_negates_reqs = true)]
pub(super) struct BackupArgs {
    /// Output file, directory or s3://BUCKET/PREFIX; in a directory or bucket, the file is named
    /// after the cluster and the current time
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// After the backup, delete all but the newest COUNT backups of this cluster from the directory
    /// or bucket
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    last: Option<u32>,
    /// Encrypt the backup with this key file, created by `mooseng key`
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<BackupCommand>,
}

#[derive(Subcommand)]
enum BackupCommand {
    /// Set how long deleted data is retained for metadata backups
    ///
    /// The data of deleted and overwritten files stays on the chunkservers for this long, so that
    /// any metadata backup taken within that period can be restored in full.
    Keep {
        /// Retention period, such as 3h; 0 frees deleted data immediately
        time: String,
        /// Do nothing if a retention period has ever been set
        #[arg(long)]
        unless_set: bool,
    },
}

#[derive(Subcommand)]
pub(super) enum MoveCommand {
    /// Limit the rate of rebalancing, compaction and conversion
    ///
    /// The limit applies to the cluster as a whole.
    Limit {
        /// Bytes per second, such as 100M; 0 pauses data movement; `default` is 8M per chunkserver,
        /// with a minimum of 32M
        speed: String,
        /// Limit repair and drains instead; for these, `default` means unlimited, and they cannot
        /// be paused
        #[arg(long)]
        repair: bool,
    },
}

pub(super) async fn limit(
    common: &Common,
    MoveCommand::Limit { speed, repair }: MoveCommand,
) -> Result<(), Fail> {
    let bad = || {
        Fail::usage(format!(
            "`{speed}` is not a valid rate: specify bytes per second, such as 100M, or `default`"
        ))
    };
    let limit = (speed != "default").then(|| units::bytes(&speed).ok_or_else(bad)).transpose()?;
    if repair {
        return limit_repair(common, limit).await;
    }
    let kind = limit.map_or(Kind::DefaultMoveLimit(true), Kind::MoveBytesPerSecond);
    common.connect()?.set_upkeep(kind).await?;
    let text = match limit {
        None => "the data movement limit now scales with the number of chunkservers".to_owned(),
        Some(0) => "data movement is paused".to_owned(),
        Some(limit) => format!("data movement is limited to {}/s", out::size(limit)),
    };
    common.print(&json!({ "move_bytes_per_second": limit }), &text);
    Ok(())
}

async fn limit_repair(common: &Common, limit: Option<u64>) -> Result<(), Fail> {
    if limit == Some(0) {
        return Err(Fail::usage(
            "repair cannot be paused: specify a rate or `default`, or see `mooseng chunkserver \
             maintain`",
        ));
    }
    common.connect()?.set_upkeep(Kind::RepairBytesPerSecond(limit.unwrap_or(0))).await?;
    let text = limit.map_or("the repair rate is unlimited".to_owned(), |it| {
        format!("repair is limited to {}/s", out::size(it))
    });
    common.print(&json!({ "repair_bytes_per_second": limit }), &text);
    Ok(())
}

pub(super) async fn run(common: &Common, args: BackupArgs) -> Result<(), Fail> {
    match (args.command, args.file) {
        (Some(BackupCommand::Keep { time, unless_set }), None) => {
            keep(common, &time, unless_set).await
        }
        (None, Some(path)) => {
            let key = args.key.as_deref().map(key::read).transpose()?;
            back_up(common, &path, args.last, key.as_ref()).await
        }
        _ => Err(Fail::usage("`mooseng backup keep` does not take a file")),
    }
}

async fn keep(common: &Common, time: &str, unless_set: bool) -> Result<(), Fail> {
    let bad = || Fail::usage(format!("`{time}` is not a valid duration: include a unit, as in 3h"));
    let ms = units::time_ms(time).ok_or_else(bad)?;
    let kind = if unless_set { Kind::DefaultKeepMs(ms) } else { Kind::KeepMs(ms) };
    let ms = common.connect()?.set_upkeep(kind).await?;
    let text = match ms {
        0 => {
            "deleted data is freed immediately, unless it is in the trash or a snapshot".to_owned()
        }
        _ => format!("deleted data is kept for {}", span(ms)),
    };
    common.print(&json!({ "keep_seconds": ms / 1000 }), &text);
    Ok(())
}

async fn back_up(
    common: &Common,
    path: &Path,
    last: Option<u32>,
    key: Option<&Key>,
) -> Result<(), Fail> {
    let bucket = Bucket::is_named(path).then(|| Bucket::open(path)).transpose()?;
    let means_directory = last.is_some() || path.as_os_str().as_encoded_bytes().ends_with(b"/");
    if bucket.is_some() && key.is_none() {
        return Err(Fail::usage(
            "a metadata backup contains the cluster's private keys, so it must be encrypted to be \
             stored in a bucket: create a key with `mooseng key` and add --key",
        ));
    } else if bucket.is_none() && means_directory && !path.is_dir() {
        let remedy = if last.is_some() { "--last requires one" } else { "create it" };
        return Err(Fail::usage(format!("{} is not a directory: {remedy}", path.display())));
    }
    let masters = common.connect()?;
    let (file, head, bytes) = match &bucket {
        Some(bucket) => fetch_into(&masters, bucket, key).await?,
        None => fetch(&masters, path, key).await?,
    };
    traps::warn_of_backup_named_like_a_verb(path, &file, key.is_some());
    let keep_ms = masters.set_upkeep(Kind::BackupNs(head.time_ns)).await?;
    match (last, &bucket) {
        (None, _) => {}
        (Some(last), Some(bucket)) => {
            for name in backup::outdated(&head, bucket.names().await?, last as usize) {
                bucket.delete(&name).await?;
            }
        }
        (Some(last), None) => place(&file)
            .and_then(|(disk, _)| backup::prune(&head, &*disk, last as usize))
            .map_err(|error| Fail::at(path, error))?,
    }
    let mut text = format!("{}: {}, {}", file.display(), describe(&head), out::size(bytes));
    if bucket.is_none() && common.locator().is_inside(&file, &masters).await {
        eprintln!(
            "mooseng: warning: {} is stored in the cluster itself and would be lost with the \
             masters: copy it elsewhere",
            file.display()
        );
    }
    if keep_ms == 0 {
        text += "\nnote: this backup cannot restore data that is later overwritten or purged from \
            the trash; see `mooseng backup keep`";
    }
    let result = json!({ "file": file.to_string_lossy(), "bytes": bytes, "backup": about(&head) });
    common.print(&result, &text);
    Ok(())
}

/// Writes a backup to a file or into a directory. Returns the file, its head, and its length in
/// bytes.
pub(super) async fn fetch(
    masters: &Masters,
    path: &Path,
    key: Option<&Key>,
) -> Result<(PathBuf, pb::BackupHead, u64), Fail> {
    let (head, first) = masters.begin_backup().await?;
    let mut file = path.to_owned();
    if path.is_dir() {
        file.push(backup::file_name(&head));
    }
    let place = place(&file).map_err(|error| Fail::at(&file, error))?;
    let written = backup::write(place, key, first, |request| masters.backup_piece(request)).await?;
    let bytes = written.map_err(|error| Fail::at(&file, error))?;
    Ok((file, head, bytes))
}

/// [`fetch`] for a bucket. Returns the object's URL as the file.
async fn fetch_into(
    masters: &Masters,
    bucket: &Bucket,
    key: Option<&Key>,
) -> Result<(PathBuf, pb::BackupHead, u64), Fail> {
    let scratch = scratch()?;
    let (file, head, bytes) = fetch(masters, scratch.path(), key).await?;
    let name = backup::file_name(&head);
    bucket.upload(&file, &name).await?;
    Ok((bucket.url(&name).into(), head, bytes))
}

/// A private directory that goes with the returned value.
pub(super) fn scratch() -> Result<tempfile::TempDir, Fail> {
    let no_room =
        |error| Fail::new(format!("cannot create a temporary directory: {error}; set TMPDIR"));
    tempfile::Builder::new().prefix("mooseng-backup-").tempdir().map_err(no_room)
}

/// The local file of the backup at this path. One from a bucket is stored in `scratch`.
pub(super) async fn find(path: &Path, scratch: &Path) -> Result<PathBuf, Fail> {
    if !Bucket::is_named(path) {
        return Ok(path.to_owned());
    }

    let url = path.to_string_lossy();
    let named = url.rsplit_once('/').filter(|(_, name)| name.ends_with(".backup"));
    let (prefix, name) =
        named.ok_or_else(|| Fail::usage(format!("{url}: specify a .backup file in the bucket")))?;
    let file = scratch.join(name);
    Bucket::open(prefix.as_ref())?.download(name, &file, u64::MAX).await.map(|()| file)
}

/// The path or URL of the backup with the latest state in a directory or bucket. The names do not tell,
/// because they have the time of a clock that may have been wrong.
pub(super) async fn newest(
    path: &Path,
    key: Option<&Key>,
    scratch: &Path,
) -> Result<PathBuf, Fail> {
    let bucket = Bucket::is_named(path).then(|| Bucket::open(path)).transpose()?;
    let names = match &bucket {
        Some(bucket) => bucket.names().await?,
        None => RealDisk::open(path).and_then(|it| it.list("")).map_err(|it| Fail::at(path, it))?,
    };

    let head_of = async |name: &str| {
        let Some(bucket) = &bucket else { return Ok(open(&path.join(name), key)?.head) };
        let file = scratch.join(name);
        bucket.download(name, &file, backup::HEAD_BYTES_MAX).await?;
        let opened = open(&file, key);
        std::fs::remove_file(&file).map_err(|error| Fail::at(&file, error))?;
        Ok::<_, Fail>(opened?.head)
    };
    let mut names = backups_among(path, names)?;
    let mut newest = names.pop().expect("there is a backup");
    let mut latest = head_of(&newest).await?;
    for name in names.into_iter().rev() {
        match head_of(&name).await {
            Ok(head) if (head.epoch, head.index) > (latest.epoch, latest.index) => {
                eprintln!("mooseng: {name} is newer than {newest}, whose timestamp is wrong");
                (newest, latest) = (name, head);
            }
            Ok(_) => {}
            // It may be the newest one, since the time of the best one so far is wrong.
            Err(fail) if latest.time_ns > mooseng_core::seam::wall_ns() => return Err(fail),
            Err(fail) => eprintln!("mooseng: warning: ignoring an earlier backup: {fail}"),
        }
    }
    Ok(path.join(newest))
}

/// The names of backups, in order. Fails unless there are some, and all of one cluster.
fn backups_among(path: &Path, mut names: Vec<String>) -> Result<Vec<String>, Fail> {
    names.retain(|name| backup::cluster_in(name).is_some() && !name.contains('/'));
    names.sort();
    match (names.first(), names.last()) {
        (Some(first), Some(last)) if backup::cluster_in(first) == backup::cluster_in(last) => {
            Ok(names)
        }
        (_, Some(last)) => Err(Fail::at(
            path,
            format!("found backups of several clusters: specify one file, such as {last}"),
        )),
        (_, None) => Err(Fail::at(
            path,
            "no backups found: specify the location that you gave to `mooseng backup`",
        )),
    }
}

/// The directory of a file, and its name there.
fn place(file: &Path) -> Result<(Arc<dyn Disk>, &str), BackupError> {
    let name = file.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| std::io::Error::other("the file name must be valid UTF-8"))?;
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    Ok((RealDisk::open(dir.unwrap_or(Path::new(".")))?, name))
}

/// Opens a backup. With a key it must be encrypted, because the user then counts on its authenticity.
pub(super) fn open(file: &Path, key: Option<&Key>) -> Result<Backup, Fail> {
    if file.is_dir() {
        return Err(Fail::usage(format!(
            "{} is a directory: specify a backup file in it",
            file.display()
        )));
    }
    let opened =
        place(file).and_then(|(disk, name)| Backup::open(disk.open(name, OpenMode::Read)?, key));
    let backup = opened.map_err(|error| Fail::at(file, error))?;
    if key.is_some() && !backup.is_encrypted() {
        return Err(Fail::at(file, "the backup is not encrypted: if you trust it, omit --key"));
    }
    Ok(backup)
}

/// What a backup holds, for people.
pub(super) fn describe(head: &pb::BackupHead) -> String {
    let date = backup::time(head).date();
    let (hour, minute, second) = backup::time(head).as_hms();
    let cluster = backup::cluster_text(head);
    let inodes = head.inodes;
    format!("cluster {cluster} at {date} {hour:02}:{minute:02}:{second:02} UTC, {inodes} inodes")
}

/// The same for programs.
pub(super) fn about(head: &pb::BackupHead) -> serde_json::Value {
    let pb::BackupHead { index, epoch, inodes, bytes, time_ns, .. } = head;
    json!({
        "cluster": backup::cluster_text(head), "time": time_ns / 1_000_000_000, "index": index, "epoch": epoch,
        "inodes": inodes, "file_bytes": bytes,
    })
}
