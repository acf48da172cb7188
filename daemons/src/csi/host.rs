//! The real node below the decisions of the crate `mooseng-staging`. All its calls block.

use super::Result;
use super::cluster::{SNAPSHOTS, viewed};
use super::node::Node;
use super::staged::line_of;
use crate::api::exports::RightsChange;
use crate::credentials;
use crate::mount::unmounting;
use mooseng_core::pb::VolumeInfo;
use mooseng_core::posix::HISTORY_DIR;
use mooseng_fuse::KIND;
use mooseng_fuse::mountinfo::{self, MountEntry};
use mooseng_staging::{Host, Mount, Record, Refusal};
use rustix::fs::CWD;
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::Status;

pub fn failed<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> Status {
    move |error| Status::internal(format!("{}: {error}", path.display()))
}

fn has(entry: &MountEntry, option: &str) -> bool {
    entry.options.split(',').any(|it| it == option)
}

fn table() -> Result<Vec<MountEntry>> {
    mountinfo::read().map_err(failed(Path::new("/proc/self/mountinfo")))
}

impl Host for Node {
    type Error = Status;

    fn refuse(why: Refusal) -> Status {
        match why {
            Refusal::Invalid(text) => Status::invalid_argument(text),
            Refusal::Occupied(text) => Status::already_exists(text),
            Refusal::InUse(text) => Status::failed_precondition(text),
            Refusal::Broken(text) => Status::internal(text),
        }
    }

    /// This asks no mount at the path itself, which may not answer.
    fn point(&self, path: &str) -> PathBuf {
        let path = Path::new(path);
        let real = || Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
        real().unwrap_or_else(|| path.to_owned())
    }

    fn mounts(&self) -> Result<Vec<Mount>> {
        let mount = |it: MountEntry| Mount {
            is_mooseng: it.kind == KIND,
            is_read_only: has(&it, "ro"),
            point: it.point,
            device: it.device,
            source: it.source,
        };
        Ok(table()?.into_iter().map(mount).collect())
    }

    fn records(&self) -> Vec<Record> {
        self.keeper.shelf.all()
    }

    fn is_dead(&self, dir: &Path) -> bool {
        mooseng_fuse::is_dead(dir)
    }

    fn make_dir(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir).map_err(failed(dir))
    }

    fn bind(&self, staged: &Path, dir: &Path) -> Result<()> {
        rustix::mount::mount_bind(staged, dir).map_err(failed(dir))
    }

    fn protect(&self, dir: &Path) -> Result<()> {
        let bound = mountinfo::at(dir).map_err(failed(dir))?;
        let bound = bound.ok_or_else(|| failed(dir)("the pod's mount has gone"))?;
        let kept = [
            ("nosuid", MountFlags::NOSUID),
            ("nodev", MountFlags::NODEV),
            ("noexec", MountFlags::NOEXEC),
            ("nosymfollow", MountFlags::NOSYMFOLLOW),
        ];
        let flags =
            MountFlags::from_iter(kept.into_iter().filter(|it| has(&bound, it.0)).map(|it| it.1));
        // A remount does not propagate from this container to the node, but a new mount takes its
        // flags along.
        let replace = || {
            rustix::mount::mount_remount(dir, flags | MountFlags::BIND | MountFlags::RDONLY, "")?;
            let how = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let copy = rustix::mount::open_tree(CWD, dir, how)?;
            rustix::mount::unmount(dir, UnmountFlags::DETACH)?;
            rustix::mount::move_mount(copy, "", CWD, dir, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        };
        replace().map_err(failed(dir))
    }

    fn detach(&self, dir: &Path) -> Result<()> {
        rustix::mount::unmount(dir, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            .map_err(failed(dir))
    }

    fn forget(&self, export: &str) {
        self.keeper.shelf.remove(export);
    }

    async fn start(&self, record: &Record) -> Result<()> {
        let Record { export, dir, .. } = record;
        let shelf = &self.keeper.shelf;
        shelf.put(record).map_err(failed(dir))?;
        shelf.start(export, None).map_err(|error| Status::unavailable(error.to_string()))?;
        line_of(record, &table()?)
            .map_or(Ok(()), |new| self.keeper.keep(export, &new.device).map_err(failed(dir)))
    }

    async fn make_durable(&self, dir: &Path) -> Result<()> {
        unmounting::make_durable(dir).map_err(|why| Status::unavailable(why.to_string()))
    }

    async fn end(&self, staged: &Mount) -> Result<()> {
        unmounting::end(&staged.point)?;
        // The process closes its session by itself, and would log the loss of its export.
        (0..200)
            .take_while(|_| self.keeper.shelf.has_process(&staged.source))
            .for_each(|_| std::thread::sleep(Duration::from_millis(10)));
        Ok(())
    }

    async fn volume(&self, id: &str) -> Result<VolumeInfo> {
        self.cluster.claims().await?.get(id).await
    }

    async fn create_export(&self, id: &str, export: &str) -> Result<Option<String>> {
        let claims = self.cluster.claims().await?;
        let snapshot = match id.rsplit_once(SNAPSHOTS) {
            Some((volume, name)) => Some((volume.to_owned(), name.to_owned())),
            None => viewed(&claims.get(id).await?),
        };
        let rights = RightsChange {
            root: Some(true),
            read_only: Some(snapshot.is_some()),
            ..Default::default()
        };
        let place = credentials::place(&self.keeper.shelf.credential(export))?;
        claims
            .at(snapshot.as_ref().map_or(id, |it| &it.0))?
            .create_export(export, rights, Some(&place))
            .await?;
        Ok(snapshot.map(|(_, name)| format!("subdir=\"{HISTORY_DIR}/{name}\"")))
    }

    async fn remove_export(&self, name: &str) -> Result<()> {
        self.cluster.remove_export(name).await
    }
}
