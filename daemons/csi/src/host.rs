//! The real node below the decisions of the crate `mooseng-staging`. All its calls block.

use super::Result;
use super::cluster::{SNAPSHOTS, viewed};
use super::node::Node;
use super::staged::line_of;
use mooseng_admin::exports::RightsChange;
use mooseng_core::pb::VolumeInfo;
use mooseng_core::posix::HISTORY_DIR;
use mooseng_core::seam::real::protect_mount;
use mooseng_fuse::KIND;
use mooseng_fuse::mountinfo::{self, MountEntry};
use mooseng_mount::unmounting;
use mooseng_process::credentials;
use mooseng_staging::{Exported, Host, Mount, Record, Refusal, is_of_driver};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, UnmountFlags};
use std::fs;
use std::os::fd::AsFd;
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

impl Node {
    /// Removes the caches of the mounts that a reboot has ended.
    pub fn remove_stale_caches(&self) {
        let records = self.records();
        for entry in fs::read_dir(&self.cache).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if is_of_driver(&name) && !records.iter().any(|it| it.export == name) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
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

    fn bind(&self, staged: &Path, dir: &Path, is_read_only: bool) -> Result<()> {
        // A remount would not propagate from this container to the node.
        let bind = || {
            let how = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let copy = rustix::mount::open_tree(CWD, staged, how)?;
            is_read_only.then(|| protect_mount(copy.as_fd())).transpose()?;
            let how = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            std::io::Result::Ok(rustix::mount::move_mount(copy, "", CWD, dir, how)?)
        };
        bind().map_err(failed(dir))
    }

    fn cache_dir(&self, export: &str) -> PathBuf {
        self.cache.join(export)
    }

    fn detach(&self, dir: &Path) -> Result<()> {
        rustix::mount::unmount(dir, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            .map_err(failed(dir))
    }

    fn forget(&self, export: &str) {
        let _ = fs::remove_dir_all(self.cache_dir(export));
        self.keeper.shelf.remove(export);
    }

    async fn start(&self, record: &Record) -> Result<()> {
        let Record { export, dir, .. } = record;
        let shelf = &self.keeper.shelf;
        shelf.put(record).map_err(failed(dir))?;
        match shelf.start(export, None).map_err(|error| error.to_string()) {
            Ok(()) => {}
            // After this answer the kubelet does not unstage.
            Err(line) if mooseng_mount::lacks_subdir(&line) => {
                self.remove_export(export).await?;
                self.forget(export);
                return Err(Status::not_found(format!(
                    "there is no volume or directory {:?}: check its volumeHandle and subdir, and see `mooseng volume list`",
                    record.claim
                )));
            }
            Err(line) => return Err(Status::unavailable(line)),
        }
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

    async fn create_export(&self, id: &str, export: &str) -> Result<Exported> {
        let claims = self.cluster.claims().await?;
        let place = credentials::place(&self.keeper.shelf.credential(export))?;
        let (mut volume, mut subdir) = claims.around(id).await?;
        let mut claim = id.to_owned();
        // A removed volume still has its snapshots.
        let mut is_past = false;
        if let Some(name) = subdir.strip_prefix(&SNAPSHOTS[1..]) {
            subdir = format!("{HISTORY_DIR}/{name}");
            is_past = true;
        } else if !volume.is_empty() {
            let found = claims.get(&volume).await?;
            let named = found.row.as_ref().map(|row| &row.claim).filter(|it| !it.is_empty());
            claim = named.filter(|_| subdir.is_empty()).cloned().unwrap_or(claim);
            if let Some((source, name)) = viewed(&found) {
                subdir = format!("{HISTORY_DIR}/{name}/{subdir}");
                volume = source;
                is_past = true;
            }
        }
        if volume.is_empty() {
            // A manager cannot export its own volume, but can mount it.
            let (_, own) = credentials::load(self.cluster.credential())?;
            place.store(&own).map_err(|error| Status::internal(format!("{place}: {error}")))?;
        } else {
            let rights =
                RightsChange { root: Some(true), read_only: Some(is_past), ..Default::default() };
            claims.at(&volume)?.create_export(export, rights, Some(&place)).await?;
        }
        Ok(Exported { subdir, claim })
    }

    async fn remove_export(&self, name: &str) -> Result<()> {
        self.cluster.remove_export(name).await
    }
}
