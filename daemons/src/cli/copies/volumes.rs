//! `mooseng receive --volumes`: gives a cluster the volumes, storage classes, quotas and schedules of a
//! copy.

use crate::cli::Common;
use mooseng_admin::{Locator, Target};
use mooseng_core::pb::{self, Setting, setting::Kind, snapshot_cmd};
use mooseng_core::seam::Mutex;
use mooseng_offsite::Entry;
use mooseng_offsite::receive::target::Cluster;
use mooseng_process::fail::Fail;
use mooseng_process::out::shell_word;
use mooseng_process::{out, say};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What only an administrator can bring back, because it needs new secrets.
#[derive(Default, Serialize)]
pub(super) struct Report {
    volumes: Vec<String>,
    /// The commands that create the exports and the S3 access keys again.
    to_issue: Vec<String>,
    /// The settings that could not be applied.
    pub failures: Vec<String>,
}

/// The settings of a copy on their way into a cluster.
pub(super) struct Volumes {
    locator: Locator,
    settings: Vec<Setting>,
    /// The directories of the volumes that exist so far, by the numbers of their roots in the copy.
    dirs: Arc<Mutex<BTreeMap<u64, PathBuf>>>,
    failures: Vec<String>,
}

impl Volumes {
    /// Makes the target a volume, and creates the storage classes. `top` is the number of the copy's root.
    pub async fn prepare(
        common: &Common,
        settings: Vec<Setting>,
        top: u64,
        target: &Path,
    ) -> Result<(Volumes, Cluster), Fail> {
        let target = std::path::absolute(target).map_err(|error| Fail::at(target, error))?;
        let above = target.ancestors().take(2).find(|path| path.exists());
        if !above.is_some_and(mooseng_trees::is_on_mount) {
            let why = "--volumes requires a target on a MooseNG mount, and its parent directory \
                must exist";
            return Err(Fail::usage(format!("{}: {why}", target.display())));
        }
        let mut volumes = BTreeMap::new();
        for setting in &settings {
            if let Some(Kind::Volume(own)) = &setting.kind {
                volumes.insert(setting.root, *own);
            }
        }
        let Some(own) = volumes.get(&top) else {
            return Err(Fail::new(
                "the backup contains no settings because `mooseng send` or the masters were \
                 running version 0.5.0: omit --volumes",
            ));
        };

        let locator = common.locator();
        make_volume(&locator, &target, own).await?;
        let dirs = Arc::new(Mutex::new(BTreeMap::from([(top, target.clone())])));
        let mut restored = Volumes { locator, settings, dirs, failures: Vec::new() };
        let classes = restored.create_classes(&target).await?;

        let (locator, dirs) = (common.locator(), restored.dirs.clone());
        let runtime = tokio::runtime::Handle::current();
        let make_volume = Box::new(move |dir: &Entry| {
            let Some(own) = volumes.get(&dir.id) else { return Ok(false) };
            let path = target.join(&dir.path);
            // The masters must know the directories above it, which the mount may not have committed.
            mooseng_trees::sync(&target)?;
            let made = runtime.block_on(make_volume(&locator, &path, own));
            made.map_err(|fail| io::Error::other(format!("cannot create the volume: {fail}")))?;
            dirs.lock().insert(dir.id, path.clone());
            Ok(true)
        });
        Ok((restored, Cluster { make_volume, classes }))
    }

    /// Returns the names of the classes by their ids in the copy. A class that exists stays as it is.
    async fn create_classes(&mut self, target: &Path) -> Result<BTreeMap<u32, String>, Fail> {
        let masters = self.locator.resolve_directory(target)?.masters;
        let known = masters.read_classes().await?;
        let mut names =
            BTreeMap::from_iter(known.default_class.iter().map(|it| (0, it.name.clone())));
        for setting in &self.settings {
            let (class, present) = match &setting.kind {
                Some(Kind::Class(class)) if class.id != 0 => {
                    (class, known.classes.iter().find(|it| it.name == class.name))
                }
                Some(Kind::DefaultClass(class)) => (class, known.default_class.as_ref()),
                _ => continue,
            };

            let layout = class.layout.unwrap_or_default();
            if let Some(present) = present {
                let is_alike = pb::StorageClass {
                    id: present.id,
                    name: present.name.clone(),
                    ..class.clone()
                } == *present;
                if !is_alike {
                    eprintln!(
                        "mooseng: keeping this cluster's definition of class {}, which differs \
                         from the backup; the backup has layout {}+{}",
                        out::plain(&present.name),
                        layout.data,
                        layout.parity
                    );
                }
            } else {
                let more = (class.policy.clone(), class.after, class.tiers.clone());
                if let Err(fail) = masters.create_class(&class.name, layout, more).await {
                    self.failures.push(format!("class {}: {fail}", class.name));
                    continue;
                }
            }
            names.entry(class.id).or_insert(class.name.clone());
        }
        Ok(names)
    }

    /// Applies the settings that would have hindered the restore of the files.
    pub async fn finish(self) -> Report {
        let dirs = self.dirs.lock().clone();
        let mut report = Report { failures: self.failures, ..Report::default() };
        report.volumes = dirs.values().map(|dir| dir.display().to_string()).collect();
        for Setting { root, kind } in &self.settings {
            // A volume that was made after the snapshot has no directory.
            let Some(dir) = dirs.get(root) else { continue };
            let target = || self.locator.resolve_directory(dir);
            let applied = match kind {
                Some(Kind::Volume(own)) => async { apply(&target()?, own).await }.await,
                Some(Kind::OwnerLimit(limit)) => {
                    async { target()?.owner_quota(*limit).await.map(drop) }.await
                }
                Some(Kind::Export(export)) => {
                    report.to_issue.push(export_command(export, dir));
                    Ok(())
                }
                Some(Kind::AccessKey(key)) => {
                    report.to_issue.push(access_key_command(key));
                    Ok(())
                }
                Some(Kind::Class(_) | Kind::DefaultClass(_)) | None => Ok(()),
            };
            report.failures.extend(applied.err().map(|fail| format!("{}: {fail}", dir.display())));
        }
        report
    }
}

/// Makes a volume, unless the directory is the root of one.
async fn make_volume(locator: &Locator, dir: &Path, own: &pb::VolumeSettings) -> Result<(), Fail> {
    let target = locator.resolve_directory(dir)?;
    if !target.is_root_of_mount() && !target.volume(None, 0).await.is_ok_and(|it| it.is_some()) {
        target.create_volume(None).await?;
    }
    if own.allows_acls {
        locator.resolve_directory(dir)?.allow_acls().await?;
    }
    Ok(())
}

async fn apply(target: &Target, own: &pb::VolumeSettings) -> Result<(), Fail> {
    if own.history() != pb::History::Unspecified {
        target.snapshots(Some(snapshot_cmd::Kind::History(own.history))).await?;
    }
    if let Some(schedule) = own.schedule {
        target.snapshots(Some(snapshot_cmd::Kind::Schedule(schedule))).await?;
    }
    if own.feed_bytes_max > 0 {
        target.feed(Some(own.feed_bytes_max)).await?;
    }

    let limit = own.limit.filter(|limit| *limit != pb::Amount::ZERO);
    let rates = own.rates.map(|rates| pb::RatesChange {
        calls: Some(rates.calls),
        read_bytes: Some(rates.read_bytes),
        written_bytes: Some(rates.written_bytes),
    });
    if limit.is_some() || rates.is_some() {
        target.quota(limit.map(|it| it.bytes), limit.map(|it| it.inodes), rates).await?;
    }
    Ok(())
}

fn export_command(export: &pb::ExportRow, dir: &Path) -> String {
    let grant = export.grant.unwrap_or_default();
    let is_ordinary = !export.sends && !export.manages;
    let flags = [
        export.sends.then(|| "--send".to_owned()),
        export.manages.then(|| "--manage".to_owned()),
        (is_ordinary && grant.read_only).then(|| "--ro".to_owned()),
        (is_ordinary && !grant.squash && grant.all_as.is_none()).then(|| "--root".to_owned()),
        grant.all_as.map(|owner| format!("--all-as {}:{}", owner.uid, owner.gid)),
        export.key.is_empty().then(|| "--open".to_owned()),
        (!export.from.is_empty()).then(|| format!("--from {}", shell_word(&export.from.join(",")))),
    ];
    let (name, dir) = (shell_word(&export.name), shell_word(&dir.to_string_lossy()));
    let command = format!("mooseng export create {name} --volume {dir}");
    Vec::from_iter([command].into_iter().chain(flags.into_iter().flatten())).join(" ")
}

fn access_key_command(key: &pb::AccessKeyRow) -> String {
    let limit = key.limit.clone().unwrap_or_default();
    let place = match limit.prefix.as_str() {
        "" => limit.bucket.clone(),
        prefix => format!("{}/{prefix}*", limit.bucket),
    };
    let flags = [
        (!limit.bucket.is_empty()).then(|| format!(" --bucket {}", shell_word(&place))),
        limit.read_only.then(|| " --ro".to_owned()),
    ];
    let flags = String::from_iter(flags.into_iter().flatten());
    format!("mooseng s3 key create {}{flags}  # was {}", shell_word(&key.export), key.id)
}

impl Report {
    /// Prints the part for people.
    pub fn print(&self) {
        say!(
            "restored the storage classes, quotas and schedules of {}",
            out::counted(self.volumes.len(), "volume")
        );
        if !self.to_issue.is_empty() {
            say!("backups contain no secrets, so you must recreate these exports and access keys:");
            self.to_issue.iter().for_each(|command| say!("  {}", out::plain(command)));
        }
    }
}
