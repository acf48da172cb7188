//! Turns the flags into keys of the configuration.

use super::plan::dirs_of;
use super::settings::Settings;
use super::wanted::Wanted;
use super::{dirs, systemd};
use mooseng_core::pb::NodeRole;
use mooseng_process::config::{Config, DEFAULT_FILE};
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::path::{Path, PathBuf};
use toml_edit::Value;

/// The master's directory unless the configuration or the user names another.
const MASTER_DIR: &str = "/var/lib/mooseng";
/// The value of `--advertise` that removes the setting.
pub const ALL_ADDRESSES: &str = "all";

/// Sets the keys that the flags name. Returns the chunkserver's directories among them.
pub fn apply(wanted: &Wanted, settings: &mut Settings) -> Result<Vec<PathBuf>, Fail> {
    let before = settings.config()?;
    choose_master_dir(wanted, &before, settings)?;
    let disks = choose_disks(wanted, &before, settings)?;

    if !wanted.labels.is_empty() {
        settings.set(("node", "labels"), Value::from_iter(&wanted.labels));
    }
    match wanted.args.advertise.as_deref() {
        Some(ALL_ADDRESSES) => settings.remove(("node", "advertise")),
        Some(hosts) => settings.set(("node", "advertise"), hosts.into()),
        None => {}
    }
    if let Some(key) = &wanted.survivor {
        settings.set(("cluster", "survivor"), key.into());
    }
    if wanted.moves_masters() && before.cluster.masters != wanted.masters {
        settings.set(("cluster", "masters"), Value::from_iter(&wanted.masters));
    }
    Ok(disks)
}

/// Whether the daemon has joined once. Its disk may not be mounted now.
fn has_joined(role: NodeRole, config: &Config) -> bool {
    dirs::any_in_use(dirs_of(role, config)) || systemd::is_enabled(&systemd::unit_of(role))
}

fn text_of(dir: &Path) -> String {
    dir.display().to_string()
}

fn choose_master_dir(
    wanted: &Wanted,
    before: &Config,
    settings: &mut Settings,
) -> Result<(), Fail> {
    let Some(disk) = &wanted.args.master_disk else {
        if wanted.has(NodeRole::Master) && before.node.data_dir.is_none() {
            settings.set(("node", "data_dir"), MASTER_DIR.into());
        }
        return Ok(());
    };

    let dir = dirs::on_disk(disk, "mooseng-master", wanted.args.allow_root_disk)?;
    let other = before.node.data_dir.as_ref().filter(|it| **it != dir && dirs::is_in_use(it));
    if let Some(other) = other {
        return Err(Fail::usage(format!(
            "this machine's master stores its data in {}, and setup cannot move it: run `mooseng \
             setup --leave master`, then join again with --master-disk",
            other.display()
        )));
    }
    settings.set(("node", "data_dir"), text_of(&dir).into());
    Ok(())
}

fn choose_disks(
    wanted: &Wanted,
    before: &Config,
    settings: &mut Settings,
) -> Result<Vec<PathBuf>, Fail> {
    let mut typed = Vec::new();
    for disk in &wanted.args.disk {
        let dir = dirs::on_disk(disk, "mooseng", wanted.args.allow_root_disk)?;
        if typed.contains(&dir) {
            return Err(Fail::usage(format!(
                "--disk {} appears twice: specify each disk only once",
                disk.display()
            )));
        }
        typed.push(dir);
    }

    let present = &before.node.data_dirs;
    let added = Vec::from_iter(typed.iter().filter(|dir| !present.contains(dir)));
    let all = if dirs::any_in_use(present) {
        added.iter().try_for_each(|dir| check_own_disk(dir, present))?;
        Vec::from_iter(present.iter().chain(added))
    } else if !added.is_empty() && has_joined(NodeRole::Chunkserver, before) {
        return Err(Fail::usage(format!(
            "{DEFAULT_FILE} has data_dirs = {present:?}, but these directories contain no data: \
             mount the disks or, if they are lost, run `systemctl disable --now \
             mooseng-chunkserver` first"
        )));
    } else {
        // The directories of a join that has failed give way.
        Vec::from_iter(&typed)
    };
    if !typed.is_empty() {
        settings
            .set(("node", "data_dirs"), Value::from_iter(all.into_iter().map(|it| text_of(it))));
    }
    Ok(typed)
}

/// A chunkserver would not start with another one's disk.
fn check_own_disk(dir: &Path, present: &[PathBuf]) -> Result<(), Fail> {
    let key_in = |dirs: &[PathBuf]| credentials::of_daemon(dirs).map(|it| it.key());
    if dirs::is_in_use(dir) && key_in(&[dir.to_owned()]) != key_in(present) {
        let why = "this disk contains another chunkserver's data, or was removed from this \
             chunkserver: see `mooseng chunkserver add-disk` and `mooseng-chunkserver \
             --adopt-disk`, or wipe the disk";
        return Err(Fail::at(dir, why));
    }
    Ok(())
}
