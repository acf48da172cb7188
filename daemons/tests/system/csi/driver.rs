//! The three processes of the driver, and the calls that Kubernetes would make.

use crate::common::cluster::{Cluster, Mount, Options, mounted};
use crate::common::{Daemon, free_ports, need_fuse, until};
use mooseng_csi::pb::volume_capability::{AccessMode, AccessType, MountVolume, access_mode::Mode};
use mooseng_csi::pb::*;
use std::path::PathBuf;
use tonic::Status;

pub struct Driver {
    /// The controller, the node's driver, and the parent of the mounts.
    pub parts: Vec<Daemon>,
    name: String,
    /// How often the node has changed.
    node: u32,
    pub credential: String,
    /// Where the node's driver serves its metrics.
    pub metrics: String,
    pub cluster: Cluster,
}

/// A pod's mount, and the staged one below it.
pub struct Pod {
    pub target: Mount,
    pub staged: Mount,
    pub request: NodePublishVolumeRequest,
}

/// A pod's wish to mount a volume in this mode.
pub fn capability(mode: Mode) -> VolumeCapability {
    VolumeCapability {
        access_type: Some(AccessType::Mount(Default::default())),
        access_mode: Some(AccessMode { mode: mode.into() }),
    }
}

/// A claim for many writers.
pub fn claim(name: &str, required_bytes: i64) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.into(),
        capacity_range: Some(CapacityRange { required_bytes, limit_bytes: 0 }),
        volume_capabilities: vec![capability(Mode::MultiNodeMultiWriter)],
        ..Default::default()
    }
}

/// The wish of a writer with these mount options.
pub fn with_options(options: &str) -> VolumeCapability {
    let mount = MountVolume { mount_flags: vec![options.into()], ..MountVolume::default() };
    VolumeCapability { access_type: Some(AccessType::Mount(mount)), ..writer() }
}

/// The wish of a writer with this `fsGroup`.
pub fn of_group(group: &str) -> VolumeCapability {
    let mount = MountVolume { volume_mount_group: group.into(), ..MountVolume::default() };
    VolumeCapability { access_type: Some(AccessType::Mount(mount)), ..writer() }
}

pub fn writer() -> VolumeCapability {
    capability(Mode::MultiNodeMultiWriter)
}

impl Driver {
    /// `None` if the test must be skipped.
    pub fn start(name: &str) -> Option<Driver> {
        need_fuse();
        if !rustix::process::geteuid().is_root() {
            mooseng_proptests::skipped("needs root");
            return None;
        }
        let cluster = Cluster::start(name, Options::new(1, 2));
        cluster.admin("volume create /k8s");
        let credential = cluster.export("k8s", "--volume /k8s --manage");
        let mut new = Driver {
            parts: Vec::new(),
            name: format!("{name}.{}", std::process::id()),
            node: 0,
            credential,
            metrics: format!("127.0.0.1:{}", free_ports(1)),
            cluster,
        };
        new.parts = ["controller", "node", "mounts"].map(|part| new.run(part)).into();
        Some(new)
    }

    /// Replaces the node's driver by that of another node with the same name. The mounts of the
    /// first node go on.
    pub fn change_node(&mut self) {
        self.parts.remove(1).kill();
        std::fs::remove_file(self.file("node.identity")).unwrap();
        self.node += 1;
        let node = self.run("node");
        self.parts.insert(1, node);
    }

    fn file(&self, part: &str) -> PathBuf {
        self.cluster.temp.path().join(part.to_lowercase())
    }

    /// Starts a process, and waits until it is ready.
    pub fn run(&self, part: &str) -> Daemon {
        let mut command = self.cluster.stranger("mooseng");
        let file = self.file(part);
        let _ = std::fs::remove_file(&file);
        command.args(["csi", part, "--name", &self.name, "--credential", &self.credential]);
        command.arg(if part == "mounts" { "--ready" } else { "--socket" }).arg(&file);
        if part == "node" {
            command.args(["--node=n", "--metrics", &self.metrics]);
        }
        let mut daemon = self.cluster.run_beside(part, &mut command);
        until("the process is ready", 70, || {
            assert!(daemon.running(), "{}", daemon.log());
            file.exists().then_some(())
        });
        daemon
    }

    /// Makes a call twice, as after a lost answer. Both answers must be the same.
    pub fn call<Q, A>(&self, method: &str, request: Q) -> Result<A, Status>
    where
        Q: prost::Message + Clone + 'static,
        A: prost::Message + Default + PartialEq + 'static,
    {
        let first: A = self.call_once(method, request.clone())?;
        let second: A = self.call_once(method, request).unwrap();
        assert!(second == first, "{method} gives another answer the second time");
        Ok(first)
    }

    pub fn call_once<Q, A>(&self, method: &str, request: Q) -> Result<A, Status>
    where
        Q: prost::Message + 'static,
        A: prost::Message + Default + 'static,
    {
        let service = if method.starts_with("Node") { "Node" } else { "Controller" };
        let call = async {
            let socket = tonic::transport::Endpoint::try_from(format!(
                "unix://{}",
                self.file(service).display()
            ))
            .unwrap();
            let mut client = tonic::client::Grpc::new(socket.connect().await.unwrap());
            client.ready().await.unwrap();
            let path = format!("/csi.v1.{service}/{method}").parse().unwrap();
            let codec = tonic_prost::ProstCodec::default();
            client
                .unary(tonic::Request::new(request), path, codec)
                .await
                .map(tonic::Response::into_inner)
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(call)
    }

    /// A call whose answer does not matter.
    pub fn ask(
        &self,
        method: &str,
        request: impl prost::Message + Clone + 'static,
    ) -> Result<(), Status> {
        self.call(method, request)
    }

    pub fn create(&self, request: CreateVolumeRequest) -> Volume {
        self.call::<_, CreateVolumeResponse>("CreateVolume", request).unwrap().volume.unwrap()
    }

    /// Kills the only mount of the node, as soon as the node's driver has its connection.
    pub fn crash_mount(&self) {
        let in_proc = |line: String| super::shell("/proc".as_ref(), &line);
        until("the node's driver has the connection", 10, || {
            let open = in_proc(format!("ls -l {}/fd || true", self.parts[1].pid()));
            open.contains("/dev/fuse").then_some(())
        });
        in_proc(format!("kill -KILL $(cat {}/task/*/children || true)", self.parts[2].pid()));
    }

    pub fn pod(&self, name: &str, volume: &str, capability: VolumeCapability) -> Pod {
        let volume = Volume { volume_id: volume.into(), ..Volume::default() };
        self.try_pod(name, &volume, capability).unwrap()
    }

    /// Stages a volume, and publishes it for a pod.
    pub fn try_pod(
        &self,
        name: &str,
        volume: &Volume,
        capability: VolumeCapability,
    ) -> Result<Pod, Status> {
        let Volume { volume_id, volume_context, .. } = volume;
        let staged = format!("staged{}-{}", self.node, volume_id.replace('/', "_"));
        let dirs = [name, &staged].map(|name| self.file(name));
        let [target, staged] = dirs.each_ref().map(|it| it.to_str().unwrap().to_owned());
        let request = NodePublishVolumeRequest {
            volume_id: volume_id.clone(),
            volume_context: volume_context.clone(),
            staging_target_path: staged.clone(),
            target_path: target,
            volume_capability: Some(capability.clone()),
            readonly: false,
        };
        let staging = NodeStageVolumeRequest {
            volume_id: volume_id.clone(),
            volume_context: volume_context.clone(),
            staging_target_path: staged,
            volume_capability: Some(capability),
        };
        // The kubelet stages a volume once for all pods of its node.
        if !mounted(&dirs[1]) {
            self.ask("NodeStageVolume", staging)?;
        }
        self.ask("NodePublishVolume", request.clone())?;
        let [target, staged] = dirs.map(|dir| Mount { dir, daemon: None });
        Ok(Pod { target, staged, request })
    }

    /// Ends a pod, and tries to end its staged mount.
    pub fn end(&self, Pod { request, .. }: &Pod) -> Result<(), Status> {
        let NodePublishVolumeRequest { volume_id, staging_target_path, target_path, .. } =
            request.clone();
        let unpublish = NodeUnpublishVolumeRequest { volume_id: volume_id.clone(), target_path };
        self.ask("NodeUnpublishVolume", unpublish).unwrap();
        self.ask("NodeUnstageVolume", NodeUnstageVolumeRequest { volume_id, staging_target_path })
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(PathBuf::from("/run/mooseng").join(&self.name));
    }
}
