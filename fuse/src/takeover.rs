//! Passes the kernel's connection of a mount from one process to the next.

use crate::attach::Place;
use crate::filesystem::MooseFilesystem;
use crate::gate::Pausing;
use crate::mount::{MountConfig, MountError, Mounted, session, shared, threads};
use crate::options::Options;
use crate::shared::Shared;
use fuser::Session;
use mooseng_client::Client;
use mooseng_client::kernel::CachedNames;
use mooseng_core::pb::{Greeting, Handover};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, RwLock};

const FUSE_INIT: u32 = 26;
/// The kernel queues all requests again that have no answer; since Linux 6.9.
const FUSE_NOTIFY_RESEND: u32 = 7;
/// The kernel looks each cached name up again; since Linux 6.16.
const FUSE_NOTIFY_INC_EPOCH: u32 = 8;

fn words(all: &[u32]) -> Vec<u8> {
    all.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

/// Sends a notification without a body, which an older kernel refuses.
fn notify(device: impl AsFd, code: u32) -> rustix::io::Result<()> {
    let sent = rustix::io::write(device, &words(&[16, code, 0, 0])).map(drop);
    sent.inspect_err(|error| tracing::debug!(code, %error, "the kernel lacks a notification"))
}

impl Mounted {
    /// What a successor must know of the mount, and the descriptor of its connection.
    pub fn greeting(&self) -> io::Result<(Greeting, OwnedFd)> {
        let shared = self.shared.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let (granted, link) = shared
            .granted
            .get()
            .zip(shared.kernel.link.get())
            .ok_or(io::ErrorKind::NotConnected)?;
        let nonce = shared.client.session_nonce();
        let root = shared.client.root().get();
        Ok((Greeting { nonce, root, ..granted.greeting }, link.device.try_clone()?))
    }

    /// Stops serving for the successor that has joined the session with this nonce. The mount then
    /// stays when this value is dropped, and only a [`Successor`] can serve it. After an error, which is a line
    /// for the user, the process goes on serving.
    pub async fn hand_over(&mut self, nonce: u64) -> Result<Handover, &'static str> {
        let (shared, root) = self
            .shared
            .upgrade()
            .zip(self.place.root().ok().flatten())
            .ok_or("the mount was detached, or is hidden by another mount")?;
        let all = shared.frontend.hand_over(nonce, &Pausing(shared.clone(), root.into())).await?;
        self.is_own = false;
        if let Some(link) = shared.kernel.link.get() {
            _ = notify(&link.device, FUSE_NOTIFY_RESEND);
        }
        Ok(all)
    }
}

/// The size of the buffer that each thread of fuser reads requests into, bytes.
const BUFFER_BYTES: usize = 17 << 20;
/// The descriptors that a mount needs besides one for each thread.
const FURTHER_DESCRIPTORS: usize = 8;

/// Takes the descriptors, threads and memory for so many threads of fuser, and frees them. fuser
/// itself takes them only when it begins to read requests, after which there is no way back.
fn rehearse(threads: usize, device: &OwnedFd) -> io::Result<()> {
    let descriptors = (0..threads + FURTHER_DESCRIPTORS).map(|_| device.try_clone());
    let _descriptors = descriptors.collect::<io::Result<Vec<_>>>()?;
    let all_began = RwLock::new(());
    let mut buffers = Vec::new();
    std::thread::scope(|scope| {
        let _beginning = all_began.write();
        (0..=threads).try_for_each(|_| {
            buffers.push_mut(Vec::<u8>::new()).try_reserve_exact(BUFFER_BYTES)?;
            std::thread::Builder::new().spawn_scoped(scope, || drop(all_began.read())).map(drop)
        })
    })
}

/// A process that is ready to serve the mount of another one. Nothing has changed if it is dropped.
pub struct Successor {
    session: Session<MooseFilesystem>,
    shared: Arc<Shared>,
    place: Place,
}

impl Successor {
    /// For the mount at `config.dir`, which must have no symbolic links. The flags of the mount
    /// stay as they are.
    pub fn new(
        client: Arc<Client>,
        config: &MountConfig,
        runtime: tokio::runtime::Handle,
        (greeting, device): (&Greeting, OwnedFd),
    ) -> Result<Successor, MountError> {
        let failed = |e: io::Error| MountError::Failed(config.dir.clone(), e.to_string());
        rehearse(threads(config), &device).map_err(|error| {
            let threads = threads(config);
            failed(io::Error::other(format!(
                "cannot start {threads} threads: {error}; raise the process's limits, or lower --threads"
            )))
        })?;
        let shared = shared(client, config, &Options::parse(&config.options)?, &config.dir)?;
        let present = crate::mountinfo::at(&config.dir)
            .map_err(failed)?
            .map(|it| it.options)
            .unwrap_or_default();
        for option in config
            .options
            .iter()
            .filter(|it| ["ro", "noexec", "nosuid", "nodev"].contains(&it.as_str()))
        {
            if !present.split(',').any(|it| it == option) {
                tracing::warn!(
                    "a takeover does not change mount flags, so {option} is not set: run mount -o \
                     remount,{option}"
                );
            }
        }
        // fuser begins only with an INIT, which the kernel sends once. So it gets a copy from a
        // socket.
        let (ours, theirs) = UnixDatagram::pair().map_err(failed)?;
        let mut init = [0; 26];
        let flags = greeting.kernel_flags | fuser::InitFlags::FUSE_INIT_EXT.bits();
        let low = flags as u32;
        let high = (flags >> 32) as u32;
        init[..3].copy_from_slice(&[104, FUSE_INIT, 2]);
        init[10..15].copy_from_slice(&[7, greeting.kernel_minor, 128 << 10, low, high]);
        ours.send(&words(&init)).map_err(failed)?;
        let session = session(&shared, runtime, theirs.into(), config).map_err(failed)?;
        mooseng_core::seam::real::replace_descriptor(session.as_fd(), device).map_err(failed)?;
        Ok(Successor { session, shared, place: Place::at(&config.dir).map_err(failed)? })
    }

    /// Serves the mount that a predecessor has handed over. Nothing has changed until `confirm`
    /// succeeds.
    pub fn take_over(
        self,
        from: &Handover,
        confirm: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Mounted> {
        Mounted::new(&self.shared, self.place, false).serve(self.session, |shared| {
            shared.follow_flags();
            shared.frontend.take_in(from);
            confirm().map(|()| shared.frontend.go_on(from))
        })
    }

    /// Serves a mount of which so many processes have crashed.
    pub fn follow_crashes(self, crashes: u32) -> io::Result<Mounted> {
        let names = match notify(&self.session, FUSE_NOTIFY_INC_EPOCH) {
            Ok(()) => CachedNames::Expired,
            Err(_) => CachedNames::Kept,
        };
        let _ = self.session.notifier().inval_inode(fuser::INodeNo::ROOT, -1, 0);
        Mounted::new(&self.shared, self.place, false).serve(self.session, |shared| {
            shared.follow_flags();
            shared.frontend.follow_crashes(crashes, names);
            Ok(())
        })
    }
}
