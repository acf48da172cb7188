//! `mooseng csi`: the driver for Kubernetes. A claim is a volume inside that of the driver's
//! credential.
//!
//! **Invariant:** no call relies on an earlier one of the same process. The masters, the mount
//! table and the files of [`staged`] have all state.
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

/// Implements a service by the methods of the same names, which take the message and return the
/// reply.
macro_rules! service {
    ($service:ty, $server:ty: $($method:ident($request:ty) -> $reply:ty;)*) => {
        #[tonic::async_trait]
        impl $service for $server {
            $(async fn $method(&self, request: tonic::Request<$request>) -> Result<tonic::Response<$reply>> {
                let outcome = <$server>::$method(self, request.into_inner()).await;
                outcome.map(tonic::Response::new).inspect_err(|status| $crate::log(stringify!($method), status))
            })*
        }
    };
}

mod cluster;
mod controller;
mod group;
mod health;
mod host;
mod keeper;
pub mod metrics;
mod mounts;
mod node;
mod parameters;
mod recovery;
mod snapshots;
mod staged;

/// The messages and services of `proto/csi.proto`.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod pb {
    include!("generated/csi.rs");
}

use mooseng_admin::Locator;
use mooseng_mount::socket;
use mooseng_process::config::Config;
use mooseng_process::config::address::MOUNT_METRICS_PORT;
use mooseng_process::fail::Fail;
use mooseng_process::signals::Stop;
use mooseng_process::{credentials, logging};
use pb::plugin_capability::{self, Service, VolumeExpansion, service, volume_expansion};
use pb::volume_capability::{AccessType, MountVolume, access_mode::Mode};
use pb::{
    controller_server::ControllerServer, identity_server::IdentityServer, node_server::NodeServer,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tonic::service::Routes;
use tonic::{Code, Status};

type Result<T, E = Status> = std::result::Result<T, E>;

/// Longest time for a call. Kubernetes repeats it.
const CALL_DEADLINE: Duration = Duration::from_secs(50);

// The keys of a volume's context, which count with the value `true`. Volumes of version 0.4.0 have
// none, so their pods go on as before.
/// Only one node may have the volume at a time.
const ONE_NODE: &str = "oneNode";
/// Pods may write although their access mode only reads. The kubelet passes only the first of a
/// volume's modes.
const WRITABLE: &str = "writable";
/// A pod's `fsGroup` reaches the existing files too.
const GROUP_OF_FILES: &str = "fsGroupOfFiles";

/// The arguments of `mooseng csi`.
#[derive(clap::Args)]
pub struct Args {
    /// CSI driver name; drivers for different MooseNG clusters need different names
    #[arg(long, global = true, default_value = "csi.mooseng")]
    name: String,
    #[command(subcommand)]
    part: Part,
}

#[derive(clap::Subcommand)]
enum Part {
    /// Run the CSI controller service
    ///
    /// The controller creates, expands, clones and deletes volumes, and creates and deletes
    /// snapshots. It requires --credential with the credential of an export that was created with
    /// --manage.
    Controller {
        /// Path of the Unix socket that the Kubernetes CSI sidecars connect to
        #[arg(long, value_name = "PATH")]
        socket: PathBuf,
    },
    /// Run the CSI node service
    ///
    /// The node service makes volumes available to the pods on one node. It requires --credential
    /// with the credential of an export that was created with --manage.
    Node {
        /// Path of the Unix socket that the kubelet connects to
        #[arg(long, value_name = "PATH")]
        socket: PathBuf,
        /// Name of this Kubernetes node
        #[arg(long, value_name = "NAME")]
        node: String,
        /// Directory for the disk caches of mounts that use the cache_size option; `mooseng csi
        /// mounts` must also have access to it [default: the socket's directory]
        #[arg(long, value_name = "DIR")]
        cache: Option<PathBuf>,
        /// Address on which to serve Prometheus metrics for this node's mounts
        #[arg(long, value_name = "ADDR")]
        metrics: Option<String>,
    },
    /// Run the mount processes of one node
    ///
    /// Mounts that are already running on the node are taken over.
    Mounts {
        /// Create this file once all running mounts have been taken over
        #[arg(long, value_name = "FILE")]
        ready: Option<PathBuf>,
    },
}

/// Serves until a signal.
pub fn run(locator: Locator, Args { name, part }: Args) -> Result<(), Fail> {
    let is_label =
        |it: &str| !it.is_empty() && it.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if name.len() > 63 || !name.split('.').all(is_label) {
        return Err(Fail::usage(format!(
            "--name {name:?}: use at most 63 letters, digits, dots and hyphens"
        )));
    }
    logging::start(&Config::load(locator.config.as_deref())?.log)?;
    mooseng_process::panics::log_and_exit();
    let cluster = || {
        let missing = || {
            Fail::usage(
                "the driver requires --credential: create one with `mooseng export create \
                 --manage`",
            )
        };
        credentials::load(locator.credential.as_deref().ok_or_else(missing)?)?;
        Ok::<_, Fail>(cluster::Cluster(Locator {
            no_wait: true,
            kept: Some(Arc::default()),
            ..locator
        }))
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(Fail::runtime)?;
    let outcome = runtime.block_on(async {
        let stop = Stop::catch()?;
        let (routes, socket) = match part {
            Part::Mounts { ready } => {
                return mounts::run(staged::Shelf::of(&name)?, ready, stop).await;
            }
            Part::Controller { socket } => {
                let controller = controller::Controller(cluster()?);
                (Routes::new(ControllerServer::new(controller)), path_of(socket))
            }
            Part::Node { socket, node, cache, metrics } => {
                let cluster = Arc::new(cluster()?);
                let socket = path_of(socket);
                let identity = node::identity(&socket).map_err(|e| unusable(&socket, &e))?;
                let identity = format!("{node} {identity}");
                let keeper = keeper::Keeper::start(staged::Shelf::of(&name)?);
                let cache = cache
                    .unwrap_or_else(|| socket.with_file_name(""))
                    .join(format!("{name}.caches"));
                let cache = std::path::absolute(&cache).map_err(|error| Fail::at(&cache, error))?;
                let node = node::Node { name: node, identity, cluster, keeper, cache };
                node.remove_stale_caches();
                let own = node.clone();
                std::thread::spawn(move || own.follow_recoveries());
                let metrics =
                    mooseng_process::metrics::address(metrics.as_deref(), MOUNT_METRICS_PORT)?;
                let listener =
                    mooseng_process::metrics::listen(metrics.as_deref(), "--metrics").await?;
                tokio::spawn(node.clone().serve_metrics(listener));
                (Routes::new(NodeServer::new(node)), socket)
            }
        };
        serve(routes.add_service(IdentityServer::new(Identity { name })), &socket, stop).await
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome
}

/// The path of a socket, which may be given as a URL.
fn path_of(socket: PathBuf) -> PathBuf {
    socket.strip_prefix("unix:").map_or(socket.clone(), |path| Path::new("/").join(path))
}

fn unusable(socket: &Path, error: &std::io::Error) -> Fail {
    Fail::at(
        socket,
        format!("cannot listen: {error}; specify a socket path in a writable directory"),
    )
}

async fn serve(routes: Routes, path: &Path, mut stop: Stop) -> Result<(), Fail> {
    let listener =
        path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| socket::listen(path));
    let listener = listener.map_err(|e| unusable(path, &e))?;
    let incoming = futures_util::stream::poll_fn(move |context| {
        listener.poll_accept(context).map_ok(|it| it.0).map(Some)
    });
    tracing::info!(socket = %path.display(), "CSI driver started");
    tokio::select! {
        signal = stop.wait() => tracing::info!(
            signal,
            "signal received; stopping the driver and leaving all volumes mounted"
        ),
        ended = tonic::transport::Server::builder().timeout(CALL_DEADLINE).serve_with_incoming(routes, incoming) => ended.map_err(Fail::new)?,
    }
    let _ = std::fs::remove_file(path);
    Ok(())
}

fn log(call: &str, status: &Status) {
    tracing::warn!(call, code = ?status.code(), reason = status.message(), "a CSI request failed");
}

/// Refuses a request that lacks this field.
fn given<'a>(value: &'a str, what: &str) -> Result<&'a str> {
    if value.is_empty() {
        Err(Status::invalid_argument(format!("the request does not specify a {what}")))
    } else {
        Ok(value)
    }
}

/// `None` in place of the masters' answer that there is no such thing.
fn if_found<T>(outcome: Result<T, Fail>) -> Result<Option<T>> {
    match outcome {
        Err(fail) if fail.refusal == Some(Code::NotFound) => Ok(None),
        other => Ok(Some(other?)),
    }
}

impl pb::VolumeCapability {
    fn only_reads(&self) -> bool {
        let mode = self.access_mode.unwrap_or_default().mode();
        matches!(mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly)
    }

    fn is_for_one_node(&self) -> bool {
        self.access_mode.unwrap_or_default().mode() == Mode::SingleNodeWriter
    }

    fn mount(&self) -> Result<&MountVolume> {
        match &self.access_type {
            Some(AccessType::Mount(mount)) => Ok(mount),
            Some(AccessType::Block(_)) | None => Err(Status::invalid_argument(
                "block volumes are not supported: use volumeMode Filesystem",
            )),
        }
    }
}

struct Identity {
    name: String,
}

service! { pb::identity_server::Identity, Identity:
    get_plugin_info(pb::GetPluginInfoRequest) -> pb::GetPluginInfoResponse;
    get_plugin_capabilities(pb::GetPluginCapabilitiesRequest) -> pb::GetPluginCapabilitiesResponse;
    probe(pb::ProbeRequest) -> pb::ProbeResponse;
}

impl Identity {
    async fn get_plugin_info(
        &self,
        _: pb::GetPluginInfoRequest,
    ) -> Result<pb::GetPluginInfoResponse> {
        Ok(pb::GetPluginInfoResponse {
            name: self.name.clone(),
            vendor_version: mooseng_core::limits::VERSION.to_owned(),
        })
    }

    async fn get_plugin_capabilities(
        &self,
        _: pb::GetPluginCapabilitiesRequest,
    ) -> Result<pb::GetPluginCapabilitiesResponse> {
        let controller = Service { r#type: service::Type::ControllerService.into() };
        let online = VolumeExpansion { r#type: volume_expansion::Type::Online.into() };
        let kinds = [
            plugin_capability::Type::Service(controller),
            plugin_capability::Type::VolumeExpansion(online),
        ];
        let capabilities = kinds.map(|kind| pb::PluginCapability { r#type: Some(kind) }).into();
        Ok(pb::GetPluginCapabilitiesResponse { capabilities })
    }

    /// A restart would not bring silent masters back, so the answer is only about this process.
    async fn probe(&self, _: pb::ProbeRequest) -> Result<pb::ProbeResponse> {
        Ok(pb::ProbeResponse {})
    }
}
