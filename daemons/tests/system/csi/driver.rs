//! The three processes of the driver, and the calls that Kubernetes would make.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{Daemon, need_fuse, until};
use mooseng_daemons::csi::pb::*;
use std::path::PathBuf;
use tonic::Status;

pub struct Driver {
    /// The controller, the node's driver, and the parent of the mounts.
    pub parts: Vec<Daemon>,
    name: String,
    pub credential: String,
    pub cluster: Cluster,
}

/// A pod's mount, and the staged one below it.
pub struct Pod {
    pub target: Mount,
    pub staged: Mount,
    pub request: Publication,
}

/// The access mode 5 is for many writers, and 3 for many readers.
pub fn usage(mode: i32) -> Use {
    Use { mount: Some(Default::default()), mode: Some(Number { number: mode }) }
}

pub fn claim(name: &str, least: i64) -> NewVolume {
    NewVolume {
        name: name.into(),
        size: Some(Size { least, most: 0 }),
        uses: vec![usage(5)],
        ..Default::default()
    }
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
            credential,
            cluster,
        };
        new.parts = ["controller", "node", "mounts"].map(|part| new.run(part)).into();
        Some(new)
    }

    fn file(&self, part: &str) -> PathBuf {
        self.cluster.temp.path().join(part.to_lowercase())
    }

    /// Starts a process, and waits until it is ready.
    pub fn run(&self, part: &str) -> Daemon {
        let (mut command, file) = (self.cluster.stranger("mooseng"), self.file(part));
        let _ = std::fs::remove_file(&file);
        command.args(["csi", part, "--name", &self.name, "--credential", &self.credential]);
        command
            .arg(if part == "mounts" { "--ready" } else { "--socket" })
            .arg(&file)
            .args((part == "node").then_some("--node=n"));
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
        let service = if method.starts_with("Node") { "Node" } else { "Controller" };
        let once = async || {
            let socket = tonic::transport::Endpoint::try_from(format!(
                "unix://{}",
                self.file(service).display()
            ))
            .unwrap();
            let mut client = tonic::client::Grpc::new(socket.connect().await.unwrap());
            client.ready().await.unwrap();
            let (path, codec) = (
                format!("/csi.v1.{service}/{method}").parse().unwrap(),
                tonic_prost::ProstCodec::default(),
            );
            client
                .unary(tonic::Request::new(request.clone()), path, codec)
                .await
                .map(tonic::Response::into_inner)
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let first: A = runtime.block_on(once())?;
        assert!(
            runtime.block_on(once()).unwrap() == first,
            "{method} gives another answer the second time"
        );
        Ok(first)
    }

    /// A call whose answer does not matter.
    pub fn ask(
        &self,
        method: &str,
        request: impl prost::Message + Clone + 'static,
    ) -> Result<Empty, Status> {
        self.call(method, request)
    }

    pub fn pod(&self, name: &str, volume: &str, usage: Use) -> Pod {
        let mounts = [name, &format!("staged-{volume}")]
            .map(|name| Mount { dir: self.file(name), daemon: None });
        let [target, staged] = mounts.each_ref().map(|it| it.dir.to_str().unwrap().to_owned());
        let request = Publication {
            volume: volume.into(),
            staged: staged.clone(),
            target,
            usage: Some(usage),
            read_only: false,
        };
        self.ask(
            "NodeStageVolume",
            Staging { volume: volume.into(), staged, usage: request.usage.clone() },
        )
        .unwrap();
        self.ask("NodePublishVolume", request.clone()).unwrap();
        let [target, staged] = mounts;
        Pod { target, staged, request }
    }

    /// Ends a pod, and tries to end its staged mount.
    pub fn end(&self, Pod { request, .. }: &Pod) -> Result<Empty, Status> {
        self.ask(
            "NodeUnpublishVolume",
            Place { volume: request.volume.clone(), path: request.target.clone() },
        )
        .unwrap();
        self.ask(
            "NodeUnstageVolume",
            Place { volume: request.volume.clone(), path: request.staged.clone() },
        )
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(PathBuf::from("/run/mooseng").join(&self.name));
    }
}
