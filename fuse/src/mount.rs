//! Mounts and remounts, and explains to the user why that fails.

use crate::attach::{self, Place};
use crate::filesystem::MooseFilesystem;
use crate::notifier::{KernelNotifier, Link};
use crate::options::Options;
use crate::point::{check_mount_point, clear_dead, open_mooseng};
use crate::shared::Shared;
use crate::syncing::Synced;
use fuser::{Config, Session, SessionACL};
use mooseng_client::Client;
use mooseng_client::kernel::Frontend;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// Read-ahead of the kernel, KiB. The kernel's default is 128.
const READ_AHEAD_KB: u32 = 1024;
/// Type of MooseNG mounts in the mount table.
pub const KIND: &str = "fuse.mooseng";

/// How to mount.
#[derive(Clone, Debug)]
pub struct MountConfig {
    /// The mount point.
    pub dir: PathBuf,
    /// Addresses of masters, for display: in the attribute [`crate::MOUNT`], and as the source in
    /// the mount table unless the option `fsname=` sets another source.
    pub masters: Vec<String>,
    /// How long the kernel may cache attributes and entries.
    pub ttl: Duration,
    /// Whether other users may access the mount. By default they may if root mounts.
    pub allow_other: Option<bool>,
    /// `ro`, `noexec`, `suid`, ... as for mount(8). A later option wins over an earlier one.
    pub options: Vec<String>,
    /// Number of threads that read and answer the kernel's requests; 0 means one per processor.
    pub threads: usize,
    /// Whether another process will serve the mount if this one crashes.
    pub outlives_crashes: bool,
}

/// Why mounting failed, as one line for the user.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The mount point does not exist.
    #[error("{}: no such directory", .0.display())]
    Missing(PathBuf),
    /// The mount point is not a directory.
    #[error("{}: not a directory", .0.display())]
    NotDirectory(PathBuf),
    /// The process that served a mount there has ended, and this process may not remove that mount.
    #[error(
        "{dir}: stale mount left by a killed process (Transport endpoint is not connected); run \
         `umount -l {dir}` as root",
        dir = .0.display()
    )]
    LeftOver(PathBuf),
    /// A running MooseNG mount is there, or one of the kernel's own filesystems.
    #[error("{}: busy: {} is mounted there", .0.display(), .1)]
    Busy(PathBuf, String),
    /// `/dev/fuse` cannot be opened.
    #[error("cannot use /dev/fuse: {0}; load the fuse module, or pass the device to the container")]
    NoDevice(io::Error),
    /// This process is not root, and fusermount3 is missing.
    #[error("mounting requires root, or fusermount3 in PATH")]
    NoRights,
    /// The kernel refuses to make the mount read-only while files are open for writing, or removed
    /// and still open.
    #[error("{}: busy: files are open for writing, or deleted but still open", .0.display())]
    InUse(PathBuf),
    /// An option after `-o` is unknown.
    #[error("unknown mount option `{0}`")]
    UnknownOption(String),
    /// The value of `open_age` is no time, or too long.
    #[error(
        "mount option `{0}`: specify a duration of at most one second, such as open_age=1 or \
         open_age=500ms"
    )]
    BadAge(String),
    /// The export judges by the caller, whom the kernel would not name.
    #[error("mount option `allow_idmap` requires an export with --root and without --all-as")]
    NeedsCallers,
    /// Any other error of the operating system.
    #[error("{}: mount failed: {}", .0.display(), .1)]
    Failed(PathBuf, String),
}

/// A mount that this process serves. Dropping it unmounts without waiting for open files. Another
/// mount that has replaced it at the mount point stays.
pub struct Mounted {
    pub(crate) shared: std::sync::Weak<Shared>,
    pub(crate) place: Place,
    /// Whether the mount ends with this value.
    pub(crate) is_own: bool,
    /// The thread that runs fuser's session. It ends with the mount.
    thread: Option<JoinHandle<()>>,
    /// Gets the result of fuser's session. `None` once [`Mounted::ended`] has returned it.
    ended: Option<oneshot::Receiver<io::Result<()>>>,
}

impl Mounted {
    pub(crate) fn new(shared: &Arc<Shared>, place: Place, is_own: bool) -> Mounted {
        let _ = shared.place.set(place.clone());
        Mounted { place, is_own, thread: None, ended: None, shared: Arc::downgrade(shared) }
    }

    /// Answers the kernel's requests from now on. `prepare` runs before the first one, when the
    /// kernel can be notified.
    pub(crate) fn serve(
        mut self,
        session: Session<MooseFilesystem>,
        prepare: impl FnOnce(&Shared) -> io::Result<()>,
    ) -> io::Result<Mounted> {
        let shared = self.shared.upgrade().expect("the session has a reference");
        let device = session.as_fd().try_clone_to_owned()?;
        let place = self.place.clone();
        let link = Link { notifier: session.notifier(), device, root: shared.root, place };
        let _ = shared.kernel.link.set(Arc::new(link));
        prepare(&shared)?;
        let (end, ended) = oneshot::channel();
        let builder = std::thread::Builder::new().name("fuse-session".into());
        self.thread = Some(builder.spawn(move || drop(end.send(session.run())))?);
        self.ended = Some(ended);
        self.is_own = true;
        Ok(self)
    }

    /// The mount's device number as `major:minor`.
    pub fn device(&self) -> String {
        self.place.device()
    }

    /// Returns a function that lists the kinds of the kernel's requests so far, each with its count
    /// and its waits.
    pub fn requests(
        &self,
    ) -> impl Fn() -> Vec<(&'static str, u64, mooseng_core::latency::Histogram)> + use<> {
        let shared = self.shared.clone();
        move || {
            shared.upgrade().map(|shared| shared.frontend.counters.with_waits()).unwrap_or_default()
        }
    }

    /// The mount point, without symbolic links.
    pub fn dir(&self) -> &Path {
        &self.place.point
    }

    /// Waits until the mount has ended or its connection to the kernel is aborted. Cancel safe. An
    /// error is returned only once: later calls succeed.
    pub async fn ended(&mut self) -> io::Result<()> {
        let Some(receiver) = &mut self.ended else { return Ok(()) };
        let outcome = receiver.await.unwrap_or(Ok(()));
        self.ended = None;
        outcome
    }

    /// Unmounts. If files are open, the mount disappears from the directory tree now, but ends only
    /// when they are closed. Waits for this end at most `patience`, then fails with `TimedOut`.
    pub async fn unmount(&mut self, patience: Duration) -> io::Result<()> {
        if self.ended.is_none() {
            return Ok(());
        }
        if self.can_be_identified() {
            let place = self.place.clone();
            let detached = tokio::task::spawn_blocking(move || place.detach());
            detached.await.unwrap_or(Ok(()))?;
        }
        match tokio::time::timeout(patience, self.ended()).await {
            Ok(outcome) => outcome,
            Err(_) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("{}: files are still open", self.dir().display()),
            )),
        }
    }

    /// Whether the kernel's number for this mount cannot mean another one. Before Linux 6.8 the
    /// kernel may reuse the number when this mount has ended.
    fn can_be_identified(&self) -> bool {
        let ended = self.thread.as_ref().is_some_and(JoinHandle::is_finished);
        self.place.has_unique_number() || !ended
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if self.is_own
            && self.can_be_identified()
            && let Err(error) = self.place.detach()
        {
            tracing::warn!(%error, dir = %self.dir().display(), "cannot unmount");
        }
    }
}

/// Mounts `client`. Threads of the mount read the kernel's requests; work that must wait runs on
/// `runtime`.
pub fn mount(
    client: Arc<Client>,
    config: &MountConfig,
    runtime: tokio::runtime::Handle,
) -> Result<Mounted, MountError> {
    let mut options = Options::parse(&config.options)?;
    let root = rustix::process::geteuid().is_root();
    options.allow_other = options.allow_other.or(config.allow_other).or(Some(root));
    if client.grant().read_only {
        options.flags |= rustix::mount::MountFlags::RDONLY;
    }
    options.one_user = client.grant().all_as.is_some();
    if options.allow_idmap && (options.one_user || client.grant().squash) {
        return Err(MountError::NeedsCallers);
    }
    let source = options.source.clone().unwrap_or_else(|| config.masters.join(","));
    let dir = check_mount_point(&config.dir)?;
    clear_dead(&dir)?;
    let reserved = attach::reserve(&dir);
    // Another process may have mounted here before this one locked the directory, so the check is
    // repeated.
    let dir = check_mount_point(&dir)?;
    let failed = |e: io::Error| MountError::Failed(dir.clone(), e.to_string());
    let shared = shared(client, config, &options, &dir)?;
    let (device, place) = attach::attach(&dir, &source, &options).map_err(|e| match e.kind() {
        io::ErrorKind::PermissionDenied => MountError::NoRights,
        _ => failed(e),
    })?;
    drop(reserved);
    // If a later step fails, dropping this value unmounts.
    let mounted = Mounted::new(&shared, place, true);
    let mounted = mounted
        .serve(session(&shared, runtime, device, config).map_err(failed)?, |_| Ok(()))
        .map_err(failed)?;
    raise_read_ahead(&mounted.place);
    Ok(mounted)
}

/// Gives the client its options, and makes the state of its mount at `dir`.
pub(crate) fn shared(
    client: Arc<Client>,
    config: &MountConfig,
    options: &Options,
    dir: &Path,
) -> Result<Arc<Shared>, MountError> {
    let short_reads = client.start_thread_for_short_reads().map_err(|error| {
        MountError::Failed(dir.to_owned(), format!("cannot start a thread: {error}"))
    })?;

    let notifier = Arc::new(KernelNotifier::new());
    let locks = !options.local_locks && client.has_locks();
    if !locks && !options.local_locks {
        tracing::info!(
            "the masters do not support file locks yet; locks apply only within this mount"
        );
    }
    client.set_mount_point(&dir.to_string_lossy());
    client.set_sync_close(options.sync_close);
    client.set_sync_names(options.syncs_names());
    client.set_open_age(options.open_age);
    if options.exact {
        client.set_exact();
    }

    let frontend = Frontend::new(client.clone(), config.ttl, notifier.clone());
    if config.outlives_crashes {
        frontend.prepare_for_crashes();
    }
    Ok(Arc::new(Shared {
        short_reads,
        gate: crate::gate::Gate::new(threads(config)),
        root: crate::convert::Root(client.root()),
        last_root: crate::service_manager::LastRoot::new(client.known_attr(client.root())),
        about: about(&client, config, dir),
        frontend,
        locks,
        allow_idmap: options.allow_idmap,
        client,
        granted: OnceLock::new(),
        kernel: notifier.clone(),
        orphans: Default::default(),
        lock_waits: Default::default(),
        place: OnceLock::new(),
        refusal: Default::default(),
    }))
}

/// JSON for [`crate::MOUNT`].
fn about(client: &Client, config: &MountConfig, dir: &Path) -> String {
    serde_json::json!({
        "cluster": client.cluster().to_string(),
        "masters": config.masters,
        "mount": dir.to_string_lossy(),
        "pid": std::process::id(),
        "root": client.root().get(),
        "version": env!("CARGO_PKG_VERSION"),
    })
    .to_string()
}

pub(crate) fn threads(config: &MountConfig) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, usize::from);
    if config.threads == 0 { processors() } else { config.threads }
}

/// Answers the INIT that `device` has.
pub(crate) fn session(
    shared: &Arc<Shared>,
    runtime: tokio::runtime::Handle,
    device: OwnedFd,
    config: &MountConfig,
) -> io::Result<Session<MooseFilesystem>> {
    let mut settings = Config::default();
    settings.n_threads = Some(threads(config));
    settings.clone_fd = true;
    // The kernel already checks which users may access the mount. With another value, fuser would
    // check the user of each request too, and so refuse a process that got an open file from an
    // allowed user.
    Session::from_fd(
        MooseFilesystem::new(shared.clone(), runtime),
        device,
        SessionACL::All,
        settings,
    )
}

/// Raises the kernel's read-ahead, which also makes its read requests larger: 1024 instead of 8192
/// for each GiB. Only root may do this. If it fails, reads are slower.
fn raise_read_ahead(place: &Place) {
    let path = format!("/sys/class/bdi/{}/read_ahead_kb", place.device());
    if let Err(error) = std::fs::write(&path, READ_AHEAD_KB.to_string()) {
        tracing::info!(
            %error,
            path,
            "cannot increase the kernel's read-ahead; reads will be slower"
        );
    }
}

/// Changes the flags of the MooseNG mount at `dir`, as `mount -o remount,ro` does.
pub fn remount(dir: &Path, options: &[String]) -> Result<(), MountError> {
    let failed = |e: io::Error| MountError::Failed(dir.to_owned(), e.to_string());
    let (root, entry) = open_mooseng(dir).map_err(failed)?;
    let current = Options::present(&entry);
    let changes: Vec<String> = options.iter().filter(|o| *o != "remount").cloned().collect();
    let wanted = Options::change(current.flags, &changes)?;
    attach::remount(&root, wanted.flags).map_err(|e| match e {
        rustix::io::Errno::BUSY => MountError::InUse(dir.to_owned()),
        rustix::io::Errno::PERM => MountError::NoRights,
        e => failed(e.into()),
    })?;
    if wanted.syncs_names() == current.syncs_names() {
        return Ok(());
    }
    // The mount's process reads its flags again when it is asked to make all durable.
    match crate::syncing::ask(&root).map_err(failed)? {
        Synced::Missing(what) => Err(failed(io::Error::other(what))),
        _ => Ok(()),
    }
}
