//! The kubelet's calls. A staged volume is a mount with an export of its own, and each pod gets a
//! bind mount of that.
//!
//! **Invariant:** only the mount table says what is mounted, and no call removes more than an empty
//! directory.

use super::cluster::{Cluster, SNAPSHOTS, digest, exports_of, viewed};
use super::keeper::Keeper;
use super::options::Options;
use super::pb::node_service_capability::{Rpc, rpc};
use super::pb::volume_usage::Unit;
use super::pb::{self, *};
use super::staged::Record;
use super::{ONE_NODE, Result, given};
use crate::api::exports::RightsChange;
use crate::credentials;
use crate::mount::unmounting;
use mooseng_core::posix::HISTORY_DIR;
use mooseng_fuse::mountinfo::{self, MountEntry};
use mooseng_fuse::{KIND, is_dead};
use rustix::fs::CWD;
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::Status;

#[derive(Clone)]
pub struct Node {
    pub name: String,
    /// See [`identity`].
    pub identity: String,
    pub cluster: Arc<Cluster>,
    pub keeper: Arc<Keeper>,
}

service! { pb::node_server::Node, Node:
    node_get_capabilities(NodeGetCapabilitiesRequest) -> NodeGetCapabilitiesResponse;
    node_get_info(NodeGetInfoRequest) -> NodeGetInfoResponse;
    node_stage_volume(NodeStageVolumeRequest) -> NodeStageVolumeResponse;
    node_unstage_volume(NodeUnstageVolumeRequest) -> NodeUnstageVolumeResponse;
    node_publish_volume(NodePublishVolumeRequest) -> NodePublishVolumeResponse;
    node_unpublish_volume(NodeUnpublishVolumeRequest) -> NodeUnpublishVolumeResponse;
    node_get_volume_stats(NodeGetVolumeStatsRequest) -> NodeGetVolumeStatsResponse;
}

/// A random text that tells this node from those of its name in other clusters of Kubernetes. It is
/// kept beside the socket, in the kubelet's directory, so that it outlasts a reboot.
pub fn identity(socket: &Path) -> io::Result<String> {
    let file = socket.with_added_extension("identity");
    match fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        known => return known,
    }
    let dir = file.parent().unwrap_or(Path::new(""));
    fs::create_dir_all(dir)?;
    let identity = mooseng_core::trust::hex(&mooseng_core::seam::rng::random_bytes(16));
    let new = tempfile::NamedTempFile::new_in(dir)?;
    fs::write(&new, &identity)?;
    new.as_file().sync_all()?;
    new.persist(file)?;
    Ok(identity)
}

fn failed<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> Status {
    move |error| Status::internal(format!("{}: {error}", path.display()))
}

/// The path as the mount table has it. This asks no mount at the path itself, which may not answer.
fn point(path: &str) -> PathBuf {
    let path = Path::new(path);
    let real = || Some(fs::canonicalize(path.parent()?).ok()?.join(path.file_name()?));
    real().unwrap_or_else(|| path.to_owned())
}

fn has(entry: &MountEntry, option: &str) -> bool {
    entry.options.split(',').any(|it| it == option)
}

fn is_of(entry: &MountEntry, volume: &str) -> bool {
    entry.kind == KIND && entry.source.starts_with(&exports_of(volume))
}

/// The mount of this volume at a path. Any other mount there is an error.
fn mount_at(dir: &Path, volume: &str) -> Result<Option<MountEntry>> {
    match mountinfo::at(dir).map_err(failed(dir))? {
        Some(other) if !is_of(&other, volume) => Err(Status::already_exists(format!(
            "{}: {} is mounted there",
            dir.display(),
            other.source
        ))),
        found => Ok(found),
    }
}

fn detach(dir: &Path) -> Result<()> {
    rustix::mount::unmount(dir, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).map_err(failed(dir))
}

impl Node {
    /// Runs work that blocks, after earlier work with this key. So a mount that hangs takes one
    /// thread.
    async fn alone<T: Send + 'static>(
        &self,
        key: String,
        work: impl FnOnce(&Node) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let turn = async {
            while !self.keeper.busy.lock().insert(key.clone()) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let stuck = |_| {
            Status::aborted(format!(
                "{key}: an earlier call still waits for the masters or the mount"
            ))
        };
        tokio::time::timeout(Duration::from_secs(5), turn).await.map_err(stuck)?;
        let node = self.clone();
        let keeper = self.keeper.clone();
        let task = tokio::spawn(async move {
            let outcome = tokio::task::spawn_blocking(move || work(&node)).await;
            keeper.busy.lock().remove(&key);
            outcome
        });
        task.await.flatten().map_err(|error| Status::internal(error.to_string()))?
    }

    async fn node_get_capabilities(
        &self,
        _: NodeGetCapabilitiesRequest,
    ) -> Result<NodeGetCapabilitiesResponse> {
        let calls =
            [rpc::Type::StageUnstageVolume, rpc::Type::GetVolumeStats, rpc::Type::VolumeMountGroup];
        let capability = |call: rpc::Type| NodeServiceCapability {
            r#type: Some(node_service_capability::Type::Rpc(Rpc { r#type: call.into() })),
        };
        Ok(NodeGetCapabilitiesResponse { capabilities: calls.map(capability).into() })
    }

    async fn node_get_info(&self, _: NodeGetInfoRequest) -> Result<NodeGetInfoResponse> {
        Ok(NodeGetInfoResponse { node_id: self.name.clone() })
    }

    async fn node_stage_volume(
        &self,
        request: NodeStageVolumeRequest,
    ) -> Result<NodeStageVolumeResponse> {
        self.alone(request.staging_target_path.clone(), move |node| node.stage(&request)).await?;
        Ok(NodeStageVolumeResponse {})
    }

    async fn node_unstage_volume(
        &self,
        request: NodeUnstageVolumeRequest,
    ) -> Result<NodeUnstageVolumeResponse> {
        let NodeUnstageVolumeRequest { volume_id, staging_target_path: path } = request;
        self.alone(path.clone(), move |node| node.unstage(&volume_id, &path)).await?;
        Ok(NodeUnstageVolumeResponse {})
    }

    /// The kubelet does not stage again what it has staged once, so this call does if the mount is
    /// missing or dead.
    async fn node_publish_volume(
        &self,
        request: NodePublishVolumeRequest,
    ) -> Result<NodePublishVolumeResponse> {
        given(&request.target_path, "target")?;
        let staging = NodeStageVolumeRequest {
            volume_id: request.volume_id.clone(),
            staging_target_path: request.staging_target_path.clone(),
            volume_capability: request.volume_capability.clone(),
            volume_context: request.volume_context.clone(),
        };
        let staged = self
            .alone(staging.staging_target_path.clone(), move |node| node.stage(&staging))
            .await?;
        self.alone(request.target_path.clone(), move |_| publish(&staged, &request)).await?;
        Ok(NodePublishVolumeResponse {})
    }

    async fn node_unpublish_volume(
        &self,
        request: NodeUnpublishVolumeRequest,
    ) -> Result<NodeUnpublishVolumeResponse> {
        let volume = given(&request.volume_id, "volume")?.to_owned();
        let dir = point(given(&request.target_path, "target")?);
        self.alone(request.target_path, move |_| {
            while let Some(mount) = mount_at(&dir, &volume)? {
                // A drain waits only for this call, and the node may be switched off right after.
                if !has(&mount, "ro") {
                    unmounting::make_durable(&dir)
                        .map_err(|why| Status::unavailable(why.to_string()))?;
                }
                detach(&dir)?;
            }
            match fs::remove_dir(&dir) {
                Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(&dir)(error)),
                _ => Ok(NodeUnpublishVolumeResponse {}),
            }
        })
        .await
    }

    async fn node_get_volume_stats(
        &self,
        request: NodeGetVolumeStatsRequest,
    ) -> Result<NodeGetVolumeStatsResponse> {
        let volume = given(&request.volume_id, "volume")?;
        let path = given(&request.volume_path, "path")?;
        let dir = point(path);
        mount_at(&dir, volume)
            .ok()
            .flatten()
            .ok_or_else(|| Status::not_found(format!("{path}: the volume is not mounted there")))?;
        let it = self
            .alone(format!("figures of {path}"), move |_| {
                rustix::fs::statvfs(&dir).map_err(failed(&dir))
            })
            .await?;
        let usage = |unit: Unit, total: u64, free: u64| {
            let [total, free] = [total, free].map(|it| it.try_into().unwrap_or(i64::MAX));
            VolumeUsage { available: free, total, used: total - free, unit: unit.into() }
        };
        Ok(NodeGetVolumeStatsResponse {
            usage: vec![
                usage(Unit::Bytes, it.f_blocks * it.f_frsize, it.f_bfree * it.f_frsize),
                usage(Unit::Inodes, it.f_files, it.f_ffree),
            ],
        })
    }

    /// The record of a staged volume.
    fn record_of(&self, volume: &str, staged: &str) -> Option<Record> {
        let dir = point(staged);
        let is_it = |it: &Record| it.dir == dir && it.export.starts_with(&exports_of(volume));
        self.keeper.shelf.all().into_iter().find(is_it)
    }

    /// Version 0.4.0 has named exports without the node's identity, so a record counts first.
    fn export_for(&self, volume: &str, staged: &str) -> Result<String> {
        let volume = given(volume, "volume")?;
        let place = format!("{} {} {}", self.name, self.identity, given(staged, "staging path")?);
        let known = self.record_of(volume, staged).map(|it| it.export);
        Ok(known.unwrap_or_else(|| exports_of(volume) + &digest(&place, 24)))
    }

    /// Makes sure that the volume is mounted at its staging path, and that this node may have it.
    fn stage(&self, request: &NodeStageVolumeRequest) -> Result<MountEntry> {
        let volume = &request.volume_id;
        let staged = &request.staging_target_path;
        let mount = self.mount(request)?;
        if request.volume_context.get(ONE_NODE).is_none_or(|it| it != "true") {
            return Ok(mount);
        }
        if Handle::current().block_on(self.is_alone(volume, &self.export_for(volume, staged)?))? {
            return Ok(mount);
        }
        self.unstage(volume, staged)?;
        Err(Status::failed_precondition(format!(
            "volume {volume} is ReadWriteOnce, and another node has it: end the pods there, or use ReadWriteMany"
        )))
    }

    /// Whether no other node has the volume. This node has mounted it already, so of two that ask at
    /// once at least one finds the other. A node whose session has ended loses its export, so that
    /// it cannot come back beside this one.
    async fn is_alone(&self, volume: &str, own: &str) -> Result<bool> {
        let found = self.cluster.claims().await?.get(volume).await?;
        let is_other = |name: &&String| name.starts_with(&exports_of(volume)) && *name != own;
        let others = Vec::from_iter(found.exports.iter().filter(is_other));
        if !others.iter().all(|name| found.idle_exports.contains(name)) {
            return Ok(false);
        }
        for name in others {
            self.cluster.remove_export(name).await?;
        }
        Ok(true)
    }

    fn mount(&self, request: &NodeStageVolumeRequest) -> Result<MountEntry> {
        let volume = &request.volume_id;
        let staged = &request.staging_target_path;
        let export = self.export_for(volume, staged)?;
        let shelf = &self.keeper.shelf;
        let dir = point(staged);
        let mount = request
            .volume_capability
            .as_ref()
            .ok_or_else(|| Status::invalid_argument("the request names no access mode"))?
            .mount()?;
        let wanted = Options::parse(&mount.mount_flags)?;
        match mount_at(&dir, volume)? {
            Some(found) if !is_dead(&dir) => {
                let record = self.record_of(volume, staged);
                return record.map_or(Ok(()), |it| wanted.vet_beside(&it.options)).map(|()| found);
            }
            Some(_) => detach(&dir)?,
            None => fs::create_dir_all(&dir).map_err(failed(&dir))?,
        }
        let mut options = wanted.shared;
        options.extend(Handle::current().block_on(self.make_export(volume, &export))?);
        let dir = point(staged);
        shelf
            .put(&Record { export: export.clone(), dir: dir.clone(), options })
            .map_err(failed(&dir))?;
        shelf.start(&export, None).map_err(|error| Status::unavailable(error.to_string()))?;
        let unseen = || {
            failed(&dir)(
                "the driver does not see the new mount: both its pods need mountPropagation Bidirectional",
            )
        };
        let found = mount_at(&dir, volume)?.ok_or_else(unseen)?;
        self.keeper.keep(&export, &found.device).map_err(failed(&dir)).map(|()| found)
    }

    /// Replaces the export, which ends the session of a mount from before a reboot. Returns the
    /// mount option for a snapshot.
    async fn make_export(&self, id: &str, export: &str) -> Result<Option<String>> {
        let claims = self.cluster.claims().await?;
        let snapshot = match id.rsplit_once(SNAPSHOTS) {
            Some((volume, name)) => Some((volume.to_owned(), name.to_owned())),
            None => viewed(&claims.get(id).await?),
        };
        self.cluster.remove_export(export).await?;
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

    /// Ends the mount after its last pod, when all its data is durable.
    fn unstage(&self, volume: &str, staged: &str) -> Result<()> {
        let export = self.export_for(volume, staged)?;
        let shelf = &self.keeper.shelf;
        let dir = point(staged);
        if let Some(own) = mount_at(&dir, volume)? {
            // The kubelet's directory may show at several paths, and the staged mount in each.
            let is_of_pod = |it: &MountEntry| {
                it.device == own.device && it.point.file_name() != dir.file_name()
            };
            if let Some(used) = mountinfo::read().map_err(failed(&dir))?.into_iter().find(is_of_pod)
            {
                return Err(Status::failed_precondition(format!(
                    "a pod still has the volume at {}",
                    used.point.display()
                )));
            }
            match is_dead(&dir) {
                true => detach(&dir)?,
                // A process that has outlived its pod would keep the mount, and so block the next.
                false => unmounting::end(&dir)?,
            }
        }
        // The process closes its session by itself, and would log the loss of its export.
        (0..200)
            .take_while(|_| shelf.has_process(&export))
            .for_each(|_| std::thread::sleep(Duration::from_millis(10)));
        Handle::current().block_on(self.cluster.remove_export(&export))?;
        shelf.remove(&export);
        Ok(())
    }
}

fn publish(staged: &MountEntry, request: &NodePublishVolumeRequest) -> Result<()> {
    let capability = request.volume_capability.clone().unwrap_or_default();
    let dir = point(&request.target_path);
    let asks_read_only = Options::parse(&capability.mount()?.mount_flags)?.read_only;
    let read_only =
        request.readonly || capability.only_reads() || asks_read_only || has(staged, "ro");
    let group = &capability.mount()?.volume_mount_group;
    if !group.is_empty() && !read_only {
        let group = group
            .parse()
            .map_err(|_| Status::invalid_argument(format!("the group {group:?} is no number")))?;
        open_to(&staged.point, group).map_err(failed(&staged.point))?;
    }
    match mount_at(&dir, &request.volume_id)? {
        Some(old) if has(&old, "ro") && !read_only => {
            return Err(Status::already_exists("the volume is published read-only there"));
        }
        Some(old) if old.device == staged.device && has(&old, "ro") == read_only => return Ok(()),
        old => {
            old.map_or_else(|| fs::create_dir_all(&dir).map_err(failed(&dir)), |_| detach(&dir))?;
            rustix::mount::mount_bind(&staged.point, &dir).map_err(failed(&dir))?;
            // The staged mount may just have ended, and the pod must not get the directory below
            // it.
            mount_at(&point(&request.target_path), &request.volume_id)
                .inspect_err(|_| drop(detach(&dir)))?;
        }
    }
    let kept = [
        ("nosuid", MountFlags::NOSUID),
        ("nodev", MountFlags::NODEV),
        ("noexec", MountFlags::NOEXEC),
    ];
    let flags =
        MountFlags::from_iter(kept.into_iter().filter(|it| has(staged, it.0)).map(|it| it.1));
    // A remount does not propagate from this container to the node, but a new mount takes its flags
    // along.
    let protect = || {
        rustix::mount::mount_remount(&dir, flags | MountFlags::BIND | MountFlags::RDONLY, "")?;
        let copy = rustix::mount::open_tree(
            CWD,
            &dir,
            OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
        )?;
        rustix::mount::unmount(&dir, UnmountFlags::DETACH)?;
        rustix::mount::move_mount(copy, "", CWD, &dir, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
    };
    read_only.then(protect).transpose().map(drop).map_err(failed(&dir))
}

/// Gives the volume's root to the group of a pod. New files inherit that, so no tree is walked.
fn open_to(root: &Path, group: u32) -> io::Result<()> {
    let found = root.metadata()?;
    let bits = 0o2070;
    if found.gid() != group || found.mode() & bits != bits {
        std::os::unix::fs::chown(root, None, Some(group))?;
        fs::set_permissions(root, fs::Permissions::from_mode(found.mode() & 0o7777 | bits))?;
    }
    Ok(())
}
