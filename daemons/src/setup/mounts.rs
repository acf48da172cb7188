//! Finds the steps that a mount lacks.

use super::fstab::{self, Line};
use super::plan::{DAEMONS, Plan, dirs_of};
use super::steps::Step;
use super::wanted::Wanted;
use super::{bare_dir, dirs, founding, systemd, updatedb};
use mooseng_core::pb::NodeRole;
use mooseng_core::trust::hex;
use mooseng_fuse::mountinfo;
use mooseng_process::config::DEFAULT_FILE;
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::path::{Path, PathBuf};

/// The units that order a mount, and restart it after a crash.
pub fn units_of(dir: &Path) -> [String; 2] {
    let instance = systemd::escape(dir);
    ["ready", "keep"].map(|job| format!("mooseng-{job}@{instance}.service"))
}

/// The id of the cluster of a mount's credential.
pub fn cluster_of(credential: &Path) -> Option<bytes::Bytes> {
    Some(credentials::load(credential).ok()?.1.roster().cluster.clone())
}

impl Plan {
    /// Adds the steps for the mount of `--mount`, and for those that setup has made earlier.
    pub(super) fn add_mounts(&mut self, wanted: &Wanted) -> Result<(), Fail> {
        if let Some(typed) = &wanted.args.mount {
            let dir = dirs::mount_point(typed)?;
            self.add_new_mount(wanted, &dir)?;
            self.mounts.push(dir);
        }
        let earlier = fstab::own_lines(&fstab::read()?).into_iter().map(|line| line.dir);
        let earlier = Vec::from_iter(earlier.filter(|dir| !self.mounts.contains(dir)));
        self.mounts.extend(earlier.into_iter().filter(|_| wanted.is_about_all_roles()));

        if !self.mounts.is_empty() && updatedb::crawls_mounts() {
            self.steps.push(Step::HideFromUpdatedb);
        }
        for dir in self.mounts.clone() {
            self.add_upkeep(dir)?;
        }
        Ok(())
    }

    fn add_new_mount(&mut self, wanted: &Wanted, dir: &Path) -> Result<(), Fail> {
        let refused = |why| {
            Err(Fail::usage(format!(
                "--mount {}: {why}; specify a different directory",
                dir.display()
            )))
        };
        let table = fstab::read()?;
        let file = self.credential_file(wanted, dir, &fstab::own_lines(&table));
        let line = fstab::missing_line(&table, &file, dir)?;
        let mounted = mountinfo::at(dir).map_err(|error| Fail::at(dir, error))?;
        let mut data = DAEMONS.into_iter().flat_map(|role| dirs_of(role, &self.config));
        match &mounted {
            Some(it) if it.kind == "autofs" || Path::new(&it.source) == file => {}
            Some(_) => return refused("another filesystem is mounted there"),
            None if dir.to_str().is_none() => return refused("the path is not UTF-8"),
            None if dir.exists() && !dir.is_dir() => return refused("not a directory"),
            None if (line.is_some() && !dirs::is_empty(dir))
                || data.any(|it| it.starts_with(dir)) =>
            {
                return refused("the mount would hide the files in it");
            }
            None => {}
        }

        if !file.exists() {
            if !wanted.can_join(NodeRole::Client) {
                return Err(Fail::usage(
                    "--mount requires a mount join token: get one with `mooseng invite mount` and \
                     pass it with --join",
                ));
            }
            self.steps.push(Step::GetCredential(file));
        } else if wanted.can_join(NodeRole::Client) {
            self.check_cluster(wanted, NodeRole::Client, &credentials::load(&file)?.1, &file)?;
        }
        self.steps.extend(line.map(Step::AddToFstab));
        Ok(())
    }

    /// The credential is named after its export. Exports of several clusters may have one name.
    fn credential_file(&self, wanted: &Wanted, dir: &Path, lines: &[Line]) -> PathBuf {
        let invitation = wanted.invitation(NodeRole::Client);
        let own = lines.iter().find(|line| line.dir == dir).map(|line| line.credential.clone());
        if let Some(own) = own.as_ref().filter(|_| invitation.is_none()) {
            return own.clone();
        }

        let export = invitation.map_or(founding::EXPORT, |it| &it.export);
        let named =
            |name: &str| Path::new(DEFAULT_FILE).with_file_name(format!("{name}.credential"));
        let plain = named(export);
        let Some(cluster) = self.cluster_to_join(wanted, NodeRole::Client) else { return plain };
        let long = named(&format!("{export}-{}", hex(&cluster[..cluster.len().min(4)])));
        let is_taken = match plain.exists() {
            true => cluster_of(&plain).is_some_and(|other| other != cluster),
            false => own.is_none() && lines.iter().any(|line| line.credential == plain),
        };
        if is_taken || long.exists() || own.as_ref() == Some(&long) { long } else { plain }
    }

    fn add_upkeep(&mut self, dir: PathBuf) -> Result<(), Fail> {
        let mounted = mountinfo::at(&dir).map_err(|error| Fail::at(&dir, error))?;
        let is_automatic = mounted.as_ref().is_some_and(|it| it.kind == "autofs");
        if bare_dir::can_be_locked(&dir) {
            self.steps.push(Step::LockBareDir(dir.clone()));
        }
        let lacks_units = !units_of(&dir).iter().all(|unit| systemd::is_in_force(unit));

        if mounted.is_none() || (!is_automatic && mooseng_fuse::is_dead(&dir)) {
            self.steps.push(Step::Mount(dir.clone()));
        } else if self.follows_survivor && !is_automatic {
            self.steps.push(Step::ReloadMount(dir.clone()));
        }
        self.steps.extend(lacks_units.then_some(Step::KeepMount(dir)));
        Ok(())
    }
}
