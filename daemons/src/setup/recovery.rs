//! `mooseng setup --restore` and `--alone`. Their steps make this machine's master the only one, and come
//! before the usual steps.

use super::plan::{closed_config, dirs_of};
use super::settings::Settings;
use super::steps::Step;
use super::wanted::Wanted;
use super::{choices, dirs, systemd};
use crate::cli::restore::{RestoreOptions, S3_WARNING, VettedBackup};
use mooseng_admin::Locator;
use mooseng_core::pb::{Credential, NodeRole};
use mooseng_core::seam;
use mooseng_core::trust::hex;
use mooseng_process::config::Config;
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::path::{Path, PathBuf};

/// The file in a master's directory that names the backup from which setup has made it.
const ORIGIN_FILE: &str = "restored-from";

/// A restore into a master's directory.
pub struct Restore {
    pub backup: VettedBackup,
    pub dir: PathBuf,
}

impl Restore {
    pub fn run(&self) -> Result<(), Fail> {
        self.backup.restore(&self.dir)?;
        dirs::replace(&self.dir.join(ORIGIN_FILE), &self.backup.identity(), 0o644)?;
        eprintln!(
            "warning: identity keys revoked after the backup was taken are valid again; see \
             `mooseng ca list`"
        );
        eprintln!("warning: {S3_WARNING}");
        Ok(())
    }
}

pub async fn plan(wanted: &Wanted, cluster: &Locator) -> Result<Vec<Step>, Fail> {
    let steps = match &wanted.args.restore {
        Some(file) => plan_restore(wanted, file).await?,
        None if wanted.args.alone.is_empty() => return Ok(Vec::new()),
        None => plan_alone(wanted, cluster).await?,
    };
    Ok(closed_config().map(Step::OpenConfig).chain(steps).collect())
}

fn own_credential(config: &Config) -> Option<Credential> {
    credentials::of_daemon(dirs_of(NodeRole::Master, config))
}

/// The key by which the other machines trust this machine's master.
pub fn own_key() -> Result<Option<String>, Fail> {
    Ok(own_credential(&Settings::load()?.config()?).map(|own| hex(&own.key())))
}

/// The address of a restored master. This machine's chunkserver and mounts know only those of the lost
/// masters.
pub async fn own_address(cluster: &Locator) -> Result<String, Fail> {
    let until = seam::now() + systemd::PATIENCE;
    loop {
        let status = cluster.connect()?.status().await;
        let own = own_credential(&Settings::load()?.config()?).unwrap_or_default();
        let node = own.roster().masters.iter().find(|it| it.key == own.key()).map(|it| it.node);
        let mut led = status.iter().filter(|status| status.leader != 0).flat_map(|it| &it.masters);
        if let Some(master) = led.find(|it| node.is_none_or(|node| node == it.node)) {
            return Ok(master.address.clone());
        }
        if seam::now() > until {
            status?;
            return Err(Fail::new(
                "the master did not become the leader: see `journalctl -u mooseng-master`",
            ));
        }
        tokio::time::sleep(systemd::PAUSE * 5).await;
    }
}

async fn plan_restore(wanted: &Wanted, file: &Path) -> Result<Vec<Step>, Fail> {
    let mut settings = Settings::load()?;
    choices::apply(wanted, &mut settings)?;
    let config = settings.config()?;
    let dir = dirs_of(NodeRole::Master, &config)[0].clone();

    let args = &wanted.args;
    let options = RestoreOptions {
        newest: args.newest || file.is_dir(),
        epoch: args.epoch,
        revoke: args.revoke.clone(),
        key: args.key.clone(),
    };
    let backup = VettedBackup::open(&config, file, &options).await?;
    if std::fs::read_to_string(dir.join(ORIGIN_FILE)).is_ok_and(|it| it == backup.identity()) {
        let is_running = systemd::is_active(&systemd::unit_of(NodeRole::Master));
        return Ok(Vec::from_iter((!is_running).then_some(Step::Start(NodeRole::Master))));
    }
    if dirs::is_in_use(&dir) {
        let why = "the directory already contains a master's data: to keep that master, omit \
             --restore; otherwise stop mooseng-master and move the directory elsewhere";
        return Err(Fail::at(&dir, why));
    }

    let mut steps = Vec::new();
    if systemd::has_process(&systemd::unit_of(NodeRole::Master)) {
        steps.push(Step::Stop(NodeRole::Master));
    }
    if !dirs::is_made(&dir)? {
        steps.push(Step::MakeDir(dir.clone()));
    }
    if !settings.changes.is_empty() {
        steps.push(Step::Configure(Box::new(settings)));
    }
    steps.push(Step::Restore(Box::new(Restore { backup, dir })));
    steps.push(Step::Start(NodeRole::Master));
    Ok(steps)
}

async fn plan_alone(wanted: &Wanted, cluster: &Locator) -> Result<Vec<Step>, Fail> {
    let own = own_credential(&Settings::load()?.config()?).ok_or_else(|| {
        Fail::usage(
            "--alone requires a master on this machine: run it on the master with the longest log",
        )
    })?;
    let has_others = own.roster().masters.iter().any(|master| master.key != own.key());
    if has_others && wanted.args.dry_run {
        foresee_refusal(&wanted.args.alone, &own, cluster).await?;
    }
    Ok(Vec::from_iter(has_others.then(|| Step::GoAlone(wanted.args.alone.clone()))))
}

/// The master decides when it starts, which a dry run must not cause.
async fn foresee_refusal(lost: &[String], own: &Credential, cluster: &Locator) -> Result<(), Fail> {
    let is_known = |node: u64| own.roster().masters.iter().any(|master| master.node == node);
    let mut nodes = lost.iter().filter_map(|name| name.strip_prefix('m')?.parse().ok());
    if let Some(node) = nodes.find(|node| !is_known(*node)) {
        return Err(Fail::usage(format!(
            "--alone: there is no master m{node}; see `mooseng master list`"
        )));
    }

    let Ok(status) = cluster.connect()?.status().await else { return Ok(()) };
    let voters = || status.masters.iter().filter(|master| master.voter);
    if voters().filter(|master| master.alive == Some(true)).count() * 2 > voters().count() {
        return Err(Fail::new(
            "the masters still have quorum: remove a lost master with `mooseng master remove`",
        ));
    }
    Ok(())
}
