//! The kubelet's calls as gRPC. The crate `mooseng-staging` decides what they mount.
//!
//! **Invariant:** no call removes more than an empty directory and a mount's cache.

use super::cluster::Cluster;
use super::host::failed;
use super::keeper::Keeper;
use super::pb::node_service_capability::{Rpc, rpc};
use super::pb::{self, *};
use super::{GROUP_OF_FILES, ONE_NODE, Result, WRITABLE, given, group};
use mooseng_fuse::split_options;
use mooseng_staging::{Host, Mount, Staging, asks_read_only, mount_at, publish, unpublish};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::Status;

#[derive(Clone)]
pub struct Node {
    pub name: String,
    /// The name and the text of [`identity`], which machines from one image may share.
    pub identity: String,
    pub cluster: Arc<Cluster>,
    pub keeper: Arc<Keeper>,
    /// The directory with a cache for each mount that wants one.
    pub cache: PathBuf,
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

/// The mount options of a PersistentVolume, one by one.
fn options_of(capability: Option<&VolumeCapability>) -> Result<Vec<String>> {
    let missing = || Status::invalid_argument("the request does not specify an access mode");
    let flags = &capability.ok_or_else(missing)?.mount()?.mount_flags;
    let options = Vec::from_iter(flags.iter().flat_map(|it| split_options(it)));
    mooseng_mount::check_options(&options)?;
    Ok(options)
}

impl Node {
    /// Runs work that blocks, after earlier work with this key. So a mount that hangs takes one
    /// thread.
    pub(super) async fn alone<T: Send + 'static>(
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
                "{key}: an earlier request is still waiting for the masters or the mount"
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
        let calls = [
            rpc::Type::StageUnstageVolume,
            rpc::Type::GetVolumeStats,
            rpc::Type::VolumeCondition,
            rpc::Type::VolumeMountGroup,
        ];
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
        self.alone(request.staging_target_path.clone(), move |node| {
            let staging = node.staging(&request.volume_id, &request.staging_target_path)?;
            staging.vet_access(&options_of(request.volume_capability.as_ref())?)?;
            node.stage(&request)
        })
        .await?;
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
        self.alone(request.target_path.clone(), move |node| node.publish(&staged, &request))
            .await?;
        Ok(NodePublishVolumeResponse {})
    }

    async fn node_unpublish_volume(
        &self,
        request: NodeUnpublishVolumeRequest,
    ) -> Result<NodeUnpublishVolumeResponse> {
        let volume = given(&request.volume_id, "volume")?.to_owned();
        let target = given(&request.target_path, "target")?.to_owned();
        self.alone(request.target_path, move |node| {
            Handle::current().block_on(unpublish(node, &volume, &target))?;
            let dir = node.point(&target);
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
        let mount = mount_at(self, volume, path).ok().flatten();
        let missing = || Status::not_found(format!("{path}: the volume is not mounted there"));
        Ok(self.figures(mount.ok_or_else(missing)?.point).await)
    }

    fn staging<'a>(&'a self, volume: &'a str, path: &'a str) -> Result<Staging<'a, Node>> {
        let volume = given(volume, "volume")?;
        Ok(Staging { host: self, node: &self.identity, volume, path: given(path, "staging path")? })
    }

    fn stage(&self, request: &NodeStageVolumeRequest) -> Result<Mount> {
        let staging = self.staging(&request.volume_id, &request.staging_target_path)?;
        let options = options_of(request.volume_capability.as_ref())?;
        let is_for_one_node = request.volume_context.get(ONE_NODE).is_some_and(|it| it == "true");
        Handle::current().block_on(staging.stage(&options, is_for_one_node))
    }

    fn unstage(&self, volume: &str, path: &str) -> Result<()> {
        Handle::current().block_on(self.staging(volume, path)?.unstage())
    }

    fn publish(&self, staged: &Mount, request: &NodePublishVolumeRequest) -> Result<()> {
        let capability = request.volume_capability.clone().unwrap_or_default();
        let says = |key| request.volume_context.get(key).is_some_and(|it| it == "true");
        let is_read_only = request.readonly
            || (capability.only_reads() && !says(WRITABLE))
            || asks_read_only(&options_of(Some(&capability))?)
            || staged.is_read_only;
        let group = &capability.mount()?.volume_mount_group;
        if !group.is_empty() && !is_read_only {
            let wrong =
                |_| Status::invalid_argument(format!("the group {group:?} is not a numeric ID"));
            group::open_to(&staged.point, group.parse().map_err(wrong)?, says(GROUP_OF_FILES))
                .map_err(failed(&staged.point))?;
        }
        publish(self, &request.volume_id, staged, &request.target_path, is_read_only)
    }
}
