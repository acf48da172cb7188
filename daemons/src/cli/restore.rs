//! `mooseng restore`.

use super::{Common, backup};
use crate::cli::copies::backups::Bucket;
use crate::nodes;
use clap::{Args, Subcommand};
use mooseng_admin::identity::Key;
use mooseng_admin::names::Role;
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
    /// Metadata backup written by `mooseng backup`: a local file or s3://BUCKET/PREFIX/NAME
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Treat FILE as a directory or s3://BUCKET/PREFIX, and restore the newest backup in it
    #[arg(long)]
    newest: bool,
    /// Data directory for the new master, which must be empty; it is created if it does not exist
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// New epoch number; needed if the cluster was restored or quorum was forced after the backup
    /// was taken [default: the backup's epoch plus 1]
    #[arg(long, value_name = "NUMBER")]
    epoch: Option<u64>,
    /// Identity keys (as shown by `mooseng ca list`) that were revoked after the backup was taken
    /// and must be revoked again
    #[arg(long, value_delimiter = ',', value_name = "KEY")]
    revoke: Vec<String>,
    /// Encryption key file, if the backup is encrypted
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<RestoreCommand>,
}

#[derive(Subcommand)]
enum RestoreCommand {
    /// Finish a restore and allow writes again
    ///
    /// Lists the damaged files, then deletes all data on the chunkservers that the metadata backup
    /// does not refer to.
    Finish {
        /// Chunkservers that are permanently lost, by ID (such as s3) or host name
        #[arg(long, value_delimiter = ',', value_name = "SERVER")]
        lost: Vec<String>,
    },
}

pub(super) async fn run(common: &Common, args: RestoreArgs) -> Result<(), Fail> {
    match (&args.command, &args.file) {
        (Some(RestoreCommand::Finish { lost }), None) => finish(common, lost).await,
        (None, Some(file)) => restore(common, file, &args).await,
        _ => Err(Fail::usage("`mooseng restore finish` does not take a file")),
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
                "mooseng: the backup is from an older version, and starting the master will \
                 finalize the upgrade; to be able to roll back, first create the empty file {}",
                dir.join("hold-upgrade").display()
            );
        }
        Ok(done)
    }
}

/// What a restore means for S3.
pub(crate) const S3_WARNING: &str = "S3 access keys, public access and lifecycle rules revert to \
    their state in the backup; before you start an S3 gateway, check `mooseng s3 key list` and \
    `mooseng s3 buckets`";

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
            "these identity keys are valid again; run `mooseng ca revoke` on any that were revoked \
             after the backup:"
        );
        let row = |key: Key| vec![key.key, key.role.to_owned(), key.name, key.from];
        out::table(&["KEY", "ROLE", "NAME", "FROM"], keys.into_iter().map(row));
    }
    say!("{S3_WARNING}");
    say!("1. start the master: mooseng-master --data {dir}");
    if is_packaged {
        say!("   with systemd, `mooseng setup` starts it and enables it at boot");
    }
    say!(
        "2. restart all chunkservers and clients; if the master has a new address, specify it with \
         --masters"
    );
    if let Some(key) = done.survivor {
        say!("   each needs this setting once: MOOSENG_CLUSTER__SURVIVOR={key}");
        say!(
            "   to rescue the unsynced files of a mount that is still running, set `survivor` in \
             its configuration and send it SIGHUP"
        );
    }
    say!("3. check the files, then run: mooseng restore finish");
    say!(
        "no data is deleted until then; to restore a different backup instead, add --epoch {}",
        done.epoch + 1
    );
    Ok(())
}

async fn finish(common: &Common, names: &[String]) -> Result<(), Fail> {
    let yes = common.yes;
    let masters = common.connect()?;
    let mut lost = Vec::new();
    if !names.is_empty() {
        let status = masters.status().await?;
        for name in names {
            lost.push(status.find(Role::Chunkserver, name)?.id);
        }
    }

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
        say!("{} files are missing data and return EIO{more}", files.unreadable.len());
        say!(
            "{} on the chunkservers is newer than the backup and will be deleted when the restore \
             is finished",
            out::size(unknown)
        );
    }
    if !yes {
        if common.json || !is_confirmed() {
            return Err(Fail::new(
                "the restore is not finished, and nothing was deleted: add --yes to finish it",
            ));
        }
        masters.finish_restore(&lost, true).await?;
    }
    if !common.json {
        say!(
            "the restore is finished and clients can write; now add masters and take a new backup"
        );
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
