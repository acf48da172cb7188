//! `mooseng restore`.

use super::{Common, admin, backup};
use crate::cli::copies::backups::Bucket;
use crate::nodes;
use clap::{Args, Subcommand};
use mooseng_admin::identity::Key;
use mooseng_admin::regions::Unreadable;
use mooseng_core::limits::Limits;
use mooseng_master::{RestoreError, RestorePlan, Restored};
use mooseng_namespace::backup::Backup;
use mooseng_process::config::Config;
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use serde_json::json;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Args)]
#[command(subcommand_negates_reqs = true)]
pub(super) struct RestoreArgs {
    /// A file that `mooseng backup` has written, also as s3://BUCKET/PREFIX/NAME
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// FILE is a directory or s3://BUCKET/PREFIX: restore the newest backup there
    #[arg(long)]
    newest: bool,
    /// The new master's data directory: empty, or created if it is missing
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The epoch to begin, if the cluster was restored or went on alone since the backup [default:
    /// the next one]
    #[arg(long, value_name = "NUMBER")]
    epoch: Option<u64>,
    /// Keys that were revoked since the backup, as `mooseng ca list` shows them
    #[arg(long, value_delimiter = ',', value_name = "KEY")]
    revoke: Vec<String>,
    /// The file with the key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<RestoreCommand>,
}

#[derive(Subcommand)]
enum RestoreCommand {
    /// List the damaged files; then delete the bytes that the backup does not know, and allow
    /// writes
    Finish {
        /// Chunkservers that are gone, such as s3
        #[arg(long, value_delimiter = ',', value_name = "SERVER")]
        lost: Vec<String>,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(common: &Common, args: RestoreArgs) -> Result<(), Fail> {
    match (&args.command, &args.file) {
        (Some(RestoreCommand::Finish { lost, yes }), None) => finish(common, lost, *yes).await,
        (None, Some(file)) => restore(common, file, &args).await,
        _ => Err(Fail::usage("`mooseng restore finish` takes no file")),
    }
}

/// How a backup is chosen and restored. [`RestoreArgs`] explains the fields.
pub(crate) struct RestoreOptions {
    pub newest: bool,
    pub epoch: Option<u64>,
    pub revoke: Vec<String>,
    pub key: Option<PathBuf>,
}

/// A backup that has passed all checks for a restore.
pub(crate) struct VettedBackup {
    file: PathBuf,
    backup: Backup,
    plan: RestorePlan,
    limits: Arc<Limits>,
    /// Holds the file if it was downloaded.
    _scratch: Option<tempfile::TempDir>,
}

impl VettedBackup {
    pub async fn open(
        config: &Config,
        file: &Path,
        options: &RestoreOptions,
    ) -> Result<VettedBackup, Fail> {
        let limits = nodes::limits(config)?;
        let key = options.key.as_deref().map(super::key::read).transpose()?;
        // A local backup needs no temporary directory, and a machine in trouble may have none.
        let scratch = Bucket::is_named(file).then(backup::scratch).transpose()?;
        let scratch_dir = scratch.as_ref().map_or(file, |it| it.path());
        let chosen = match options.newest {
            true => backup::newest(file, key.as_ref(), scratch_dir).await?,
            false => file.to_owned(),
        };
        let file = backup::find(&chosen, scratch_dir).await?;
        let backup = backup::open(&file, key.as_ref())?;

        let revoke = options.revoke.iter().map(|key| key.trim().to_lowercase()).collect();
        let plan = RestorePlan { cluster: config.cluster_id()?, epoch: options.epoch, revoke };
        let vetted = VettedBackup { file, backup, plan, limits, _scratch: scratch };
        let checked =
            mooseng_master::vet_restore(&vetted.backup, &vetted.plan, &vetted.limits).await;
        checked.map_err(|error| vetted.failed(error))?;
        Ok(vetted)
    }

    fn failed(&self, error: RestoreError) -> Fail {
        match error {
            RestoreError::Backup(error) => Fail::at(&self.file, error),
            other => Fail::new(other),
        }
    }

    pub fn describe(&self) -> String {
        backup::describe(&self.backup.head)
    }

    /// Differs for each backup, and for each epoch that it is restored with.
    pub fn identity(&self) -> String {
        let head = &self.backup.head;
        format!("{:x} {} {:?}\n", head.state_hash, head.time_ns, self.plan.epoch)
    }

    /// Makes a master's directory.
    pub fn restore(&self, dir: &Path) -> Result<Restored, Fail> {
        let disk = nodes::create(dir)?;
        let done = mooseng_master::restore(&self.backup, &disk, &self.plan, &self.limits);
        let done = done.map_err(|error| self.failed(error))?;

        let head = &self.backup.head;
        if (1..mooseng_core::limits::RULES).contains(&head.rules) && !head.holds_upgrade {
            // Version 0.5.0 does not record a hold, even if one was in force.
            eprintln!(
                "mooseng: the backup is of an older version, and the master's first start makes the upgrade final; to keep a way back, first create the empty file {}",
                dir.join("hold-upgrade").display()
            );
        }
        Ok(done)
    }
}

/// What a restore means for S3.
pub(crate) const S3_WARNING: &str = "S3 keys, public access and lifecycle rules are as in the backup; before you start a gateway, check `mooseng s3 key list` and `mooseng s3 buckets`";

async fn restore(common: &Common, file: &Path, args: &RestoreArgs) -> Result<(), Fail> {
    let config = common.load()?;
    let Some(dir) = args.data.clone().or(config.node.data_dir.clone()) else {
        return Err(Fail::usage("no data directory: use --data DIR, or set data_dir in [node]"));
    };
    let options = RestoreOptions {
        newest: args.newest,
        epoch: args.epoch,
        revoke: args.revoke.clone(),
        key: args.key.clone(),
    };
    let vetted = VettedBackup::open(&config, file, &options).await?;
    let done = vetted.restore(&dir)?;

    let keys = Key::list(done.parties);
    let is_packaged = config.node.data_dir.as_ref() == Some(&dir);
    let dir = dir.to_string_lossy();
    if common.json {
        let backup = backup::about(&vetted.backup.head);
        let epoch = done.epoch;
        let survivor = done.survivor;
        out::json(
            &json!({ "backup": backup, "data": dir, "epoch": epoch, "survivor": survivor, "keys": keys }),
        );
        return Ok(());
    }

    say!("{dir} holds {}", vetted.describe());
    if !keys.is_empty() {
        say!(
            "these keys are admitted again; `mooseng ca revoke` takes back those that were revoked since:"
        );
        let row = |key: Key| vec![key.key, key.role.to_owned(), key.name, key.from];
        out::table(&["KEY", "ROLE", "NAME", "FROM"], keys.into_iter().map(row));
    }
    say!("{S3_WARNING}");
    say!("1. start its master: mooseng-master --data {dir}");
    if is_packaged {
        say!("   with systemd, `mooseng setup` starts it and enables it at boot");
    }
    say!(
        "2. start all chunkservers and mounts anew; if the master has a new address, give it with --masters"
    );
    if let Some(key) = done.survivor {
        say!("   each needs this once: MOOSENG_CLUSTER__SURVIVOR={key}");
        say!(
            "   a mount that still runs rescues its unsaved files if you set `survivor` in its configuration and send it SIGHUP"
        );
    }
    say!("3. look at the files, and run: mooseng restore finish");
    say!(
        "until then no byte is deleted; to restore another backup instead, add --epoch {}",
        done.epoch + 1
    );
    Ok(())
}

async fn finish(common: &Common, lost: &[String], yes: bool) -> Result<(), Fail> {
    let lost = lost.iter().map(|name| admin::number(name.trim(), 's'));
    let lost = lost.collect::<Result<Vec<_>, _>>()?;
    let masters = common.connect()?;
    let reply = masters.finish_restore(&lost, yes).await?;
    let files = reply.files.unwrap_or_default();
    let unknown = reply.unknown_bytes;
    if common.json {
        let Unreadable { unreadable, complete } = files.into();
        out::json(
            &json!({ "unreadable": unreadable, "complete": complete, "unknown_bytes": unknown, "finished": yes }),
        );
    } else {
        files.unreadable.iter().for_each(|path| say!("{}", out::path(path)));
        let more = if files.complete { "" } else { ", and there may be more" };
        say!("{} files have lost bytes and give EIO{more}", files.unreadable.len());
        say!(
            "{} on the chunkservers are newer than the backup, and go when the restore is finished",
            out::size(unknown)
        );
    }
    if !yes {
        if common.json || !is_confirmed() {
            return Err(Fail::new(
                "the restore is not finished, and nothing is deleted: add --yes to finish it",
            ));
        }
        masters.finish_restore(&lost, true).await?;
    }
    if !common.json {
        say!("the restore is finished, and mounts can write; add masters, and make a new backup");
    }
    Ok(())
}

/// Asks the person at the terminal, if there is one.
fn is_confirmed() -> bool {
    if !std::io::stdin().is_terminal() {
        return false;
    }
    eprint!("finish the restore? [y/N] ");
    let line = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    matches!(line.trim().to_lowercase().as_str(), "y" | "yes")
}
