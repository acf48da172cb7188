//! The path that a command is about. On a mount the command goes through the mount's virtual
//! extended attributes, with the rights that the user has there. Otherwise, and with older mounts,
//! it calls the masters as an administrator.

use super::{Locator, Masters};
use bytes::Bytes;
use mooseng_core::pb::{self, admin_answer::Answer};
use mooseng_fuse::mountinfo;
use mooseng_process::fail::Fail;
use prost::Message;
use rustix::io::Errno;
use serde_json::Value;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// Most extents of a file that a command gets, as from the masters' own service.
const EXTENTS_MAX: usize = 8192;

/// A path in a cluster's filesystem.
pub struct Target {
    pub masters: Masters,
    /// The inode at which the path begins; 0 is the root of the filesystem.
    pub(super) base: u64,
    /// Without a leading slash.
    pub(super) path: Bytes,
    /// The path as the user typed it, for results and errors.
    pub(super) typed: PathBuf,
    /// The path on this machine, if its mount answers commands.
    pub(super) mounted: Option<PathBuf>,
    /// What its mount says about itself; null without a mount.
    about: Value,
}

impl Locator {
    /// Finds the cluster of a path that the user typed, and the path in its filesystem. The typed
    /// path leads to a file on a mount. With --masters or --grpc it begins at the root of that
    /// cluster's filesystem, unless it leads to a mount of that cluster and either begins with a
    /// dot or leads nowhere from the root.
    pub async fn resolve(&self, path: &Path) -> Result<Target, Fail> {
        let is_here =
            matches!(path.components().next(), Some(Component::CurDir | Component::ParentDir));
        self.resolve_preferring(path, is_here).await
    }

    /// [`Locator::resolve`]. With `mount` a path that leads to a mount of the cluster always stands
    /// for that.
    pub async fn resolve_preferring(&self, path: &Path, mount: bool) -> Result<Target, Fail> {
        let real = std::fs::canonicalize(path).map_err(|error| Fail::at(path, error));
        if self.masters.is_empty() && self.grpc.is_empty() {
            return self
                .on_mount(path, real?)?
                .ok_or_else(|| Fail::at(path, "not on a MooseNG mount"));
        }
        let rooted = self.at_root(path)?;
        let Ok(Some(mounted)) = real.and_then(|real| self.on_mount(path, real)) else {
            return Ok(rooted);
        };
        if mounted.is_in(&rooted.masters).await && (mount || !rooted.is_found().await?) {
            return Ok(Target { masters: rooted.masters, ..mounted });
        }
        Ok(rooted)
    }

    /// [`Locator::resolve`] for a directory that may not exist yet. A path that leads to no mount
    /// begins at the cluster's root.
    pub fn resolve_directory(&self, path: &Path) -> Result<Target, Fail> {
        let absolute = std::path::absolute(path).map_err(|error| Fail::at(path, error))?;
        let new =
            || Some(std::fs::canonicalize(absolute.parent()?).ok()?.join(absolute.file_name()?));
        let real = std::fs::canonicalize(path).ok().or_else(new);
        match real.map(|real| self.on_mount(path, real)).transpose()?.flatten() {
            Some(target) => Ok(target),
            None => self.at_root(path),
        }
    }

    /// [`Locator::resolve_directory`] for a command on the path's whole volume. A relative path
    /// must lead to a mount, or `.` would stand for the cluster's root in every other directory.
    pub fn resolve_volume(&self, path: &Path) -> Result<Target, Fail> {
        if path.is_absolute() {
            return self.resolve_directory(path);
        }
        let failed = |why: &dyn std::fmt::Display| {
            Fail::at(path, why)
                .with_remedy("paths relative to the cluster's root must start with /")
        };
        let real = std::fs::canonicalize(path).map_err(|error| failed(&error))?;
        self.on_mount(path, real)?.ok_or_else(|| failed(&"not on a MooseNG mount"))
    }

    /// Whether a file of this machine is known to lie on a mount of the cluster of these masters.
    pub async fn is_inside(&self, file: &Path, masters: &Masters) -> bool {
        let Ok(real) = std::fs::canonicalize(file) else { return false };
        matches!(self.on_mount(file, real), Ok(Some(target)) if target.is_in(masters).await)
    }

    /// Resolves a path from the root of the cluster's filesystem, without a mount.
    pub fn at_root(&self, typed: &Path) -> Result<Target, Fail> {
        let path = path_bytes(typed.strip_prefix("/").unwrap_or(typed));
        Ok(Target {
            masters: self.connect()?,
            base: 0,
            path,
            typed: typed.to_owned(),
            mounted: None,
            about: Value::Null,
        })
    }

    fn on_mount(&self, typed: &Path, real: PathBuf) -> Result<Option<Target>, Fail> {
        let existing = real.ancestors().find(|path| path.exists()).unwrap_or(&real);
        let mount = mountinfo::containing(existing).map_err(|error| Fail::at(&real, error))?;
        let Some(mount) = mount.filter(|mount| mount.kind == "fuse.mooseng") else {
            return Ok(None);
        };
        let json = read_xattr(&mount.point, mooseng_fuse::MOUNT)
            .map_err(|error| Fail::at(&mount.point, error))?;
        let about: Value =
            serde_json::from_slice(&json).map_err(|error| Fail::at(&mount.point, error))?;
        let masters =
            self.connect_to(serde_json::from_value(about["masters"].clone()).unwrap_or_default())?;
        let path = path_bytes(real.strip_prefix(&mount.point).unwrap_or(&real));
        let is_older = matches!(
            read_xattr(&mount.point, mooseng_fuse::CLASSES),
            Err(Errno::NODATA | Errno::OPNOTSUPP)
        );
        Ok(Some(Target {
            masters,
            base: about["root"].as_u64().unwrap_or(0),
            path,
            typed: typed.to_owned(),
            mounted: (!is_older).then_some(real),
            about,
        }))
    }
}

/// The counters of the mount that has this path.
pub fn stats_of_mount(path: &Path) -> Result<Value, Fail> {
    let real = std::fs::canonicalize(path).map_err(|error| Fail::at(path, error))?;
    let mount = mountinfo::containing(&real).map_err(|error| Fail::at(path, error))?;
    let mount = mount.filter(|mount| mount.kind == mooseng_fuse::KIND);
    let point = mount.ok_or_else(|| Fail::at(path, "not on a MooseNG mount"))?.point;
    let json = read_xattr(&point, mooseng_fuse::STATS).map_err(|error| Fail::at(path, error))?;
    serde_json::from_slice(&json).map_err(|error| Fail::at(path, error))
}

fn path_bytes(path: &Path) -> Bytes {
    Bytes::copy_from_slice(path.as_os_str().as_bytes())
}

pub(super) fn read_xattr(path: &Path, name: &str) -> Result<Vec<u8>, Errno> {
    let mut value = Vec::with_capacity(64 << 10);
    rustix::fs::getxattr(path, name, rustix::buffer::spare_capacity(&mut value))?;
    Ok(value)
}

pub(super) fn ask_mount(path: &Path, name: &str) -> Result<Answer, Fail> {
    decode(path, read_xattr(path, name))
}

/// Asks the path's mount for the number of a storage class. Fails if the cluster has no such class.
pub fn class_number(path: &Path, name: &str) -> Result<u32, Fail> {
    let class = match ask_mount(path, mooseng_fuse::CLASSES)? {
        Answer::Classes(all) => {
            all.classes.into_iter().chain(all.default_class).find(|it| it.name == name)
        }
        _ => None,
    };
    class
        .map(|it| it.id)
        .ok_or_else(|| Fail::new(format!("storage class {name} does not exist: create it")))
}

pub(super) fn decode(path: &Path, read: Result<Vec<u8>, Errno>) -> Result<Answer, Fail> {
    let bytes = read.map_err(|error| Fail::at(path, error))?;
    let answer = pb::AdminAnswer::decode(&bytes[..]).map_err(|error| Fail::at(path, error))?;
    answer.answer.ok_or_else(|| Fail::at(path, answer.message))
}

impl Target {
    pub(super) fn info_request(&self) -> pb::FileInfoRequest {
        pb::FileInfoRequest { path: self.path.clone(), base: self.base, ..Default::default() }
    }

    /// Whether the path's mount belongs to the cluster of these masters.
    pub(super) async fn is_in(&self, masters: &Masters) -> bool {
        let own: Vec<String> =
            serde_json::from_value(self.about["masters"].clone()).unwrap_or_default();
        if masters.names_any(&own) {
            return true;
        }
        let status = masters.ask(pb::StatusRequest {}, method!(status));
        matches!(status.await, Ok(Ok(status)) if self.about["cluster"] == status.cluster)
    }

    /// Whether the masters show this user a file at the path.
    async fn is_found(&self) -> Result<bool, Fail> {
        let request = pb::FileInfoRequest { limit: 1, ..self.info_request() };
        let found = self.masters.ask(request, |mut to, request| async move {
            match to.file_info(request).await {
                Err(status) if status.code() == tonic::Code::NotFound => {
                    Ok(tonic::Response::new(false))
                }
                other => other.map(|reply| reply.map(|_| true)),
            }
        });
        Ok(found.await?.unwrap_or(false))
    }

    /// What the path's mount answers to a question about the volume. `None` without a mount that
    /// can answer.
    pub(super) fn ask_about_volume(&self, name: &str) -> Result<Option<Answer>, Fail> {
        let Some(path) = &self.mounted else { return Ok(None) };
        let point = mountinfo::containing(path).ok().flatten();
        let top = point.map_or_else(|| path.clone(), |mount| mount.point);
        // Files in snapshots do not answer, but the directory above `.snapshots` does.
        for path in path.ancestors().take_while(|above| above.starts_with(&top)) {
            match read_xattr(path, name) {
                Err(Errno::NODATA) => {}
                Err(Errno::OPNOTSUPP) => break,
                read => return decode(&self.typed, read).map(Some),
            }
        }
        Ok(None)
    }

    /// The path on this machine, for a command that needs a mount.
    pub(super) fn on_mount(&self) -> Result<&Path, Fail> {
        let why = "--existing needs a path on a mount: leave out --masters and --grpc";
        self.mounted
            .as_deref()
            .ok_or_else(|| Fail::usage(format!("{}: {why}", self.typed.display())))
    }

    /// The attributes of the file, and where its bytes are.
    pub(super) async fn read_info(&self) -> Result<pb::FileInfoReply, Fail> {
        let Some(path) = &self.mounted else {
            return self.masters.call(self.info_request(), method!(file_info)).await;
        };
        let mut all = pb::FileInfoReply::default();
        while all.extents.len() < EXTENTS_MAX {
            let from = all.extents.last().map_or(0, |last| last.file_off + last.len);
            let Answer::File(mut part) =
                ask_mount(path, &format!("{}{from}", mooseng_fuse::EXTENTS))?
            else {
                break;
            };
            all.attr = part.attr;
            all.waiting_bytes += part.waiting_bytes;
            if part.extents.is_empty() {
                break;
            }
            all.extents.extend(part.extents);
            part.chunks.retain(|info| all.chunks.iter().all(|seen| seen.chunk != info.chunk));
            all.chunks.extend(part.chunks);
            all.hosts.extend(part.hosts);
        }
        all.extents.truncate(EXTENTS_MAX);
        Ok(all)
    }

    /// The storage classes of the cluster.
    pub(super) async fn read_classes(&self) -> Result<pb::ListClassesReply, Fail> {
        match self
            .mounted
            .as_ref()
            .map(|path| ask_mount(path, mooseng_fuse::CLASSES))
            .transpose()?
        {
            Some(Answer::Classes(classes)) => Ok(classes),
            _ => self.masters.read_classes().await,
        }
    }

    /// Chooses the storage class of the file or directory.
    pub(super) async fn write_class(&self, name: &str, layout: pb::Layout) -> Result<(), Fail> {
        let Some(path) = &self.mounted else {
            let request = pb::SetClassRequest {
                path: self.path.clone(),
                base: self.base,
                class: name.to_owned(),
            };
            return self.masters.call(request, method!(set_class)).await.map(drop);
        };
        let pb::Layout { data, parity } = layout;
        match rustix::fs::setxattr(
            path,
            mooseng_fuse::CLASS,
            name.as_bytes(),
            rustix::fs::XattrFlags::empty(),
        ) {
            Err(Errno::RANGE) => Err(Fail::new(format!(
                "class {name} ({data}+{parity}) needs {} chunkservers, but the cluster has fewer: \
                 add chunkservers, or choose a narrower class",
                data + parity
            ))),
            Err(Errno::PERM) => Err(Fail::at(
                path,
                "only the owner or root can set the storage class: ask them, or use a directory \
                 that you own",
            )),
            set => set.map_err(|error| Fail::at(path, error)),
        }
    }
}
