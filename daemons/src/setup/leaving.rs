//! `mooseng setup --leave`: takes roles of this machine out of their cluster.
//!
//! No step deletes data. The masters refuse to remove a chunkserver that a chunk still needs, and the
//! directories of a removed daemon are only renamed.

use super::plan::{DAEMONS, dirs_of};
use super::settings::Settings;
use super::steps::Step;
use super::wanted::{Role, Wanted};
use super::{dirs, fstab, mounts, systemd};
use mooseng_admin::status::{Server, Status};
use mooseng_admin::{Locator, Masters};
use mooseng_admission::Shelf;
use mooseng_core::pb::{Credential, NodeRole};
use mooseng_core::seam;
use mooseng_fuse::mountinfo;
use mooseng_process::config::Config;
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(1);
/// A drain that moves no replica for so long counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(600);

pub async fn plan(wanted: &Wanted, cluster: &Locator) -> Result<Vec<Step>, Fail> {
    let config = Settings::load()?.config()?;
    let named = wanted.args.leave.as_deref().unwrap_or_default();
    let leaves = |role| named.contains(&role) || (named.is_empty() && wanted.args.mount.is_none());

    let has_mounts = leaves(Role::Mount) || wanted.args.mount.is_some();
    let mounts = if has_mounts { mounts_to_remove(wanted, &config)? } else { Vec::new() };

    let mut steps = Vec::new();
    // The master comes last, because it may be this machine's way to the others.
    for (role, daemon) in
        [(Role::Chunkserver, NodeRole::Chunkserver), (Role::Master, NodeRole::Master)]
    {
        if leaves(role) {
            steps.extend(plan_daemon(daemon, &config, cluster).await?);
        }
    }

    // The masters may refuse the drain, and then this machine keeps its mounts.
    let drain = steps.iter().position(|step| matches!(step, Step::Drain(_)));
    let at = drain.map_or(0, |drain| drain + 1);
    steps.splice(at..at, mounts.into_iter().map(Step::RemoveMount));
    Ok(steps)
}

fn mounts_to_remove(wanted: &Wanted, config: &Config) -> Result<Vec<fstab::Line>, Fail> {
    let mut lines = fstab::own_lines(&fstab::read()?);
    if let Some(typed) = &wanted.args.mount {
        let dir = dirs::mount_point(typed)?;
        lines.retain(|line| line.dir == dir);
        let is_mounted = mountinfo::at(&dir).is_ok_and(|mounted| mounted.is_some());
        if lines.is_empty() && (is_mounted || fstab::source_at(&fstab::read()?, &dir).is_some()) {
            return Err(Fail::usage(format!(
                "setup does not manage the mount at {}: unmount it, and remove its line from {}",
                dir.display(),
                fstab::FILE
            )));
        }
        return Ok(lines);
    }

    let own = DAEMONS.into_iter().find_map(|role| credentials::of_daemon(dirs_of(role, config)));
    let cluster_of = |line: &fstab::Line| mounts::cluster_of(&line.credential);
    if let Some(own) = own {
        lines.retain(|line| cluster_of(line).is_none_or(|it| it == own.roster().cluster));
    } else if BTreeSet::from_iter(lines.iter().filter_map(cluster_of)).len() > 1 {
        return Err(Fail::usage(
            "this machine mounts several clusters: select one with --mount DIR",
        ));
    }
    Ok(lines)
}

async fn plan_daemon(
    role: NodeRole,
    config: &Config,
    cluster: &Locator,
) -> Result<Vec<Step>, Fail> {
    let unit = systemd::unit_of(role);
    let is_retired = !systemd::is_enabled(&unit) && !systemd::has_process(&unit);
    let in_use = dirs_of(role, config).iter().filter(|dir| dirs::is_in_use(dir));
    let mut data = Vec::from_iter(in_use.cloned());
    let Some(own) = credentials::of_daemon(&data) else {
        if is_retired && data.is_empty() {
            return Ok(Vec::new());
        }
        return Err(Fail::new(format!(
            "{unit} has no credential in its data directories: mount its disks, or remove it with \
             `mooseng {} remove` on a master and run `systemctl disable --now {unit}`",
            role.word()
        )));
    };

    let status = cluster.connect()?.status_if_allowed().await;
    let mut steps = match status {
        Ok(Some(status)) if role == NodeRole::Master => plan_master(&own, &status)?,
        Ok(Some(status)) => {
            let disks = dirs::chunkserver_superblock(&data)?;
            // A disk that `add-disk` has added is not in the configuration.
            let added = disks.places.iter().map(|place| PathBuf::from(&place.path));
            data.extend(Vec::from_iter(
                added.filter(|it| !data.contains(it) && dirs::is_in_use(it)),
            ));
            plan_chunkserver(disks.server, &status, is_retired)?
        }
        // The masters refuse the key of a daemon that they have removed.
        Ok(None) if is_retired => Vec::new(),
        Ok(None) => {
            return Err(Fail::new(format!(
                "the masters rejected the identity key of {unit}: specify an administrator's \
                 credential with --credential or, if the daemon was already removed, run \
                 `systemctl disable --now {unit}` first"
            )));
        }
        Err(fail) => return Err(fail),
    };
    if role == NodeRole::Master {
        steps.extend(administrator_credentials(&own).into_iter().map(Step::DeleteCredential));
    }
    if is_retired {
        steps.retain(|step| !matches!(step, Step::Retire(_)));
    }
    steps.extend(data.into_iter().map(Step::SetAside));
    Ok(steps)
}

/// Those of root for this master's cluster. They would let a retired machine command the cluster.
fn administrator_credentials(master: &Credential) -> Vec<PathBuf> {
    let files = Shelf::path().into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    let commands = |file: &PathBuf| {
        credentials::load(file).is_ok_and(|(_, found)| {
            found.role() == NodeRole::Tool && found.roster().cluster == master.roster().cluster
        })
    };
    files.map(|file| file.path()).filter(commands).collect()
}

fn plan_chunkserver(server: u64, status: &Status, is_retired: bool) -> Result<Vec<Step>, Fail> {
    let role = NodeRole::Chunkserver;
    let mut steps = Vec::new();
    let is_member = status.servers.iter().any(|it| it.server == server && it.state != "removed");
    if is_member && !is_retired {
        check_width(server, status)?;
        if !systemd::is_active(&systemd::unit_of(role)) {
            steps.push(Step::Start(role));
        }
        steps.push(Step::Drain(server));
    }

    steps.push(Step::Retire(role));
    steps.extend(is_member.then_some(Step::RemoveServer(server)));
    Ok(steps)
}

/// The masters check this again when the drain starts, along with the room on the other servers.
fn check_width(server: u64, status: &Status) -> Result<(), Fail> {
    let active = || status.servers.iter().filter(|it| it.state == "active");
    let others = active().filter(|it| it.server != server).count();
    let needed = (status.default_layout.data + status.default_layout.parity) as usize;
    if others < needed && active().any(|it| it.server == server) {
        return Err(Fail::new(format!(
            "new files need {needed} chunkservers, but the cluster would have only {others} \
             without this one: add a chunkserver first"
        )));
    }
    Ok(())
}

fn plan_master(own: &Credential, status: &Status) -> Result<Vec<Step>, Fail> {
    let listed = own.roster().masters.iter().find(|it| it.key == own.key());
    let member = listed.and_then(|it| status.masters.iter().find(|member| member.node == it.node));
    let Some(member) = member else { return Ok(vec![Step::Retire(NodeRole::Master)]) };

    let others = || status.masters.iter().filter(|it| it.voter && it.node != member.node);
    let alive = others().filter(|it| it.alive != Some(false)).count();
    if alive * 2 <= others().count() {
        return Err(Fail::new(
            "the cluster would lose quorum without this master: add or start other masters first",
        ));
    }
    Ok(vec![Step::RemoveMaster(member.node), Step::Retire(NodeRole::Master)])
}

/// Waits until the status shows this machine's chunkserver alive.
async fn await_server(masters: &Masters, server: u64) -> Result<Server, Fail> {
    let until = seam::now() + systemd::PATIENCE;
    loop {
        let mut servers = masters.status().await?.servers.into_iter();
        if let Some(found) = servers.find(|it| it.server == server && it.alive) {
            return Ok(found);
        }
        if seam::now() > until {
            return Err(Fail::new(
                "this machine's chunkserver is not up: see `journalctl -u mooseng-chunkserver`",
            ));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Drains this machine's chunkserver, and waits for as long as the drain advances.
pub async fn drain(masters: &Masters, server: u64, skips_retention: bool) -> Result<(), Fail> {
    if await_server(masters, server).await?.state != "draining" {
        masters.drain_server(server, (false, false)).await?;
    }

    let mut least = (u64::MAX, seam::now());
    loop {
        let Server { replicas: left, awaits_retention, .. } = await_server(masters, server).await?;
        if left == 0 || (awaits_retention && skips_retention) {
            return Ok(());
        }
        if awaits_retention {
            return Err(Fail::new(format!(
                "all data was moved off s{server}, but recent metadata backups may still need its \
                 {left} old replicas: run this command again when `mooseng status` shows it as \
                 drained, or add --skip-retention and take a new backup"
            )));
        }

        if left < least.0 {
            least = (left, seam::now());
        } else if seam::now().since(least.1) > STUCK_AFTER {
            return Err(Fail::new(format!(
                "the drain is stalled with {left} replicas left: `mooseng status` shows what it \
                 is waiting for; the drain continues in the background, and you can run this \
                 command again"
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Removes this machine's stopped chunkserver, once the masters have declared it dead.
pub async fn remove_server(masters: &Masters, server: u64) -> Result<(), Fail> {
    let server_dead = Settings::load()?.config()?.limits.limits()?.server_dead;
    let until = seam::now() + server_dead + systemd::PATIENCE;
    loop {
        match masters.remove_server(server).await {
            Ok(_) => return Ok(()),
            Err(fail) if seam::now() > until => {
                return Err(Fail::new(format!(
                    "{fail}; run this command again, or run `mooseng setup` to restart the \
                     chunkserver"
                )));
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}
