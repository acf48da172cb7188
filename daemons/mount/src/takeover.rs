//! Both sides of a takeover: the mount that waits for successors, and the process that becomes one.

use super::socket::{self, Greeted};
use mooseng_client::Client;
use mooseng_core::pb::{Greeting, Handover, TakeoverReply, TakeoverRequest};
use mooseng_core::seam::blocking;
use mooseng_fuse::{KIND, MountConfig, Mounted, Successor, mountinfo};
use mooseng_process::fail::Fail;
use rustix::net::RecvFlags;
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// A successor has so long to connect to the masters.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Longest wait for a successor to read the handover, and for a predecessor to end.
const PATIENCE: Duration = Duration::from_secs(10);

/// Connects to the mount at `dir`. Also returns that path without symbolic links.
fn reach(dir: &Path) -> Result<(PathBuf, Greeted, UnixStream), Fail> {
    let point = mooseng_fuse::real_point(dir).map_err(|e| Fail::at(dir, e))?;
    let entry = mountinfo::at(&point)
        .map_err(|e| Fail::at(dir, e))?
        .filter(|it| it.kind == KIND && it.is_whole);
    let entry = entry
        .ok_or_else(|| Fail::at(dir, "MooseNG is not mounted there: specify a mount point"))?;
    let (greeted, stream) = Greeted::by(&entry.device).map_err(|e| {
        Fail::at(dir, format!(
            "cannot reach the mount process: {e}; if an upgrade is in progress, wait for it; if \
             the process is dead, belongs to another user or is older than 0.4.0, unmount and \
             mount again"
        ))
    })?;
    Ok((point, greeted, stream))
}

/// Has the mount at `dir` start this program as its successor, and waits until that serves.
pub(super) fn upgrade(dir: &Path) -> Result<(), Fail> {
    let (.., stream) = reach(dir)?;
    let asked = || {
        let program = std::env::current_exe()?.as_os_str().as_bytes().to_vec().into();
        socket::send(&stream, &TakeoverRequest { program, confirms: false })?;
        io::read_to_string(&stream)
    };
    // The successor has this socket as its output until it serves.
    match asked().map_err(|e| Fail::at(dir, e))?.lines().last() {
        Some(super::READY) => Ok(()),
        Some(why) => Err(Fail::new(why.trim_start_matches("mooseng-mount: "))),
        None => Err(Fail::at(dir, "the new process exited without a message: see the mount's log")),
    }
}

/// The process whose mount this one is to serve.
pub(super) struct Predecessor {
    pub greeted: Greeted,
    kind: Kind,
}

enum Kind {
    /// Another process, which runs.
    Running(UnixStream),
    Crashed,
    /// This process, whose successor has failed.
    Own(Box<Handover>),
}

impl Predecessor {
    /// The process that serves `dir`, which becomes the path without symbolic links.
    pub(super) fn at(dir: &mut PathBuf) -> Result<Predecessor, Fail> {
        let (point, greeted, stream) = reach(dir)?;
        *dir = point;
        Ok(Predecessor { greeted, kind: Kind::Running(stream) })
    }

    /// A process that has crashed, whose greeting comes on the standard input.
    pub(super) fn crashed() -> Result<Predecessor, Fail> {
        let received =
            io::stdin().as_fd().try_clone_to_owned().and_then(|it| Greeted::receive(&it.into()));
        let mut greeted = received
            .map_err(|e| Fail::new(format!("no mount was passed on standard input: {e}")))?;
        greeted.greeting.nonce = 0;
        Ok(Predecessor { greeted, kind: Kind::Crashed })
    }

    /// Whether its session goes on.
    pub(super) fn has_session(&self) -> bool {
        !matches!(self.kind, Kind::Crashed)
    }

    /// Serves the mount. Returns when the predecessor has ended, and so has left its port and its
    /// cache.
    pub(super) async fn replace(
        self,
        client: Arc<Client>,
        config: &MountConfig,
    ) -> Result<Mounted, Fail> {
        let Greeted { greeting, device } = self.greeted;
        let failed = |e| Fail::at(&config.dir, e);
        let successor =
            Successor::new(client, config, tokio::runtime::Handle::current(), (&greeting, device))
                .map_err(Fail::new)?;
        let mut stream = match self.kind {
            Kind::Running(stream) => stream,
            Kind::Crashed => return successor.follow_crashes(greeting.crashes).map_err(failed),
            Kind::Own(handover) => {
                return successor.take_over(&handover, || Ok(())).map_err(failed);
            }
        };
        let request = TakeoverRequest { confirms: true, ..TakeoverRequest::default() };
        socket::send(&stream, &request).map_err(failed)?;
        let reply = socket::receive::<TakeoverReply>(&stream);
        let reply = reply.map_err(|e| {
            Fail::at(
                &config.dir,
                format!("the mount process exited, or another process is taking over: {e}"),
            )
        })?;
        let refused = || {
            Fail::at(
                &config.dir,
                format!("the old process keeps the mount because {}; try again", reply.refusal),
            )
        };
        let handover = reply.handover.as_ref().ok_or_else(refused)?;
        let mounted = successor.take_over(handover, || confirm(&stream)).map_err(failed)?;
        let _ = blocking(move || {
            stream.set_read_timeout(Some(PATIENCE)).and_then(|()| stream.read(&mut [0]))
        })
        .await;
        Ok(mounted)
    }
}

/// Tells the predecessor that this process serves. Fails if the predecessor has taken the mount
/// back, which it says by a byte. One of version 0.4.0 has ended without waiting.
fn confirm(mut stream: &UnixStream) -> io::Result<()> {
    if stream.write_all(&[1]).is_err() && has_byte(stream) {
        return Err(io::Error::other(
            "the old process keeps the mount because this one was too slow",
        ));
    }
    Ok(())
}

/// Waits for [`confirm`]. After `false` the successor cannot confirm any more (invariant J4).
fn is_confirmed(mut stream: &UnixStream) -> bool {
    if stream.set_read_timeout(Some(PATIENCE)).is_ok() && has_byte(stream) {
        return true;
    }
    let _ = stream.write_all(&[0]);
    let _ = stream.shutdown(Shutdown::Read);
    has_byte(stream)
}

fn has_byte(mut stream: &UnixStream) -> bool {
    stream.read_exact(&mut [0]).is_ok()
}

/// How a process has stopped to serve its mount.
pub(super) enum Left {
    Unmounted,
    HandedOver,
    /// The successor has failed before it served, so this process takes the mount over itself.
    Returned(Predecessor),
}

/// The socket of this process's mount. It is removed when this value is dropped.
pub(super) struct Door {
    listener: Option<socket::NamedListener>,
    crashes: u32,
    /// The directory in which this process has started; `None` if its parent would take its end for
    /// that of the mount.
    started_in: Option<PathBuf>,
    /// The file of [`super::views`].
    views: Option<PathBuf>,
}

impl Door {
    pub(super) fn open(
        mounted: &Mounted,
        crashes: u32,
        started_in: Option<PathBuf>,
        views: Option<PathBuf>,
    ) -> Door {
        let listener = socket::path(&mounted.device()).and_then(socket::NamedListener::bind);
        let listener = listener.inspect_err(
            |error| tracing::info!(%error, "this mount cannot be upgraded without unmounting"),
        );
        Door { listener: listener.ok(), crashes, started_in, views }
    }

    /// Returns when this process no longer serves the mount. Cancel safe.
    pub(super) async fn wait(&self, mounted: &mut Mounted) -> io::Result<Left> {
        let mut visitors = JoinSet::new();
        loop {
            tokio::select! {
                ended = mounted.ended() => return ended.map(|()| Left::Unmounted),
                Some(stream) = async { Some(socket::accept(&self.listener.as_ref()?.listener).await) } => {
                    let Ok((greeting, device)) = mounted.greeting() else { continue };
                    let greeted = Greeted { greeting: Greeting { crashes: self.crashes, ..greeting }, device };
                    visitors.spawn_blocking(move || greet(greeted, stream));
                }
                Some(visitor) = visitors.join_next() => {
                    let Ok(Ok((greeted, request, stream))) = visitor else { continue };
                    if !request.program.is_empty() {
                        self.start(OsStr::from_bytes(&request.program), stream);
                    } else if let Some(left) = hand_over(mounted, greeted, request.confirms, stream, self.views.as_deref()).await {
                        return Ok(left);
                    }
                }
            }
        }
    }

    /// Starts a successor with the arguments, the environment and the control group of this
    /// process.
    fn start(&self, program: &OsStr, output: UnixStream) {
        let started = || {
            let in_front = || {
                io::Error::other(
                    "the mount runs in the foreground: run its command again with --takeover \
                     instead",
                )
            };
            let dir = self.started_in.as_ref().ok_or_else(in_front)?;
            let mut command = Command::new(program);
            let copy = || output.try_clone().map(OwnedFd::from);
            command
                .args(std::env::args_os().skip(1).filter(|it| it != "--takeover"))
                .arg("--takeover");
            command.current_dir(if dir.is_dir() { dir } else { Path::new("/") });
            command.stdin(Stdio::null()).stdout(copy()?).stderr(copy()?).spawn()
        };
        match started() {
            Ok(mut child) => drop(std::thread::spawn(move || child.wait())),
            Err(error) => drop(Write::write_all(
                &mut &output,
                format!("cannot upgrade: {error}\n").as_bytes(),
            )),
        }
    }
}

fn greet(
    greeted: Greeted,
    stream: UnixStream,
) -> io::Result<(Greeted, TakeoverRequest, UnixStream)> {
    stream.set_read_timeout(Some(READY_WITHIN))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    greeted.send(&stream)?;
    Ok((greeted, socket::receive(&stream)?, stream))
}

/// `None` if this process has kept the mount. It blocks after the handover, so that no signal ends
/// the process while it is not known which one serves.
async fn hand_over(
    mounted: &mut Mounted,
    greeted: Greeted,
    confirms: bool,
    stream: UnixStream,
    views: Option<&Path>,
) -> Option<Left> {
    let has_left = async {
        // A successor sends nothing more, so this can only find the end of the stream.
        while rustix::net::recv(&stream, &mut [0], RecvFlags::DONTWAIT).err()
            == Some(rustix::io::Errno::AGAIN)
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let outcome = tokio::select! {
        biased;
        () = has_left => Err("the new process exited"),
        outcome = mounted.hand_over(greeted.greeting.nonce) => outcome,
    };
    if let Some(file) = views.filter(|_| outcome.is_ok()) {
        super::views::discard(file);
    }
    let refusal = outcome.as_ref().err().copied().unwrap_or_default().to_owned();
    let reply = TakeoverReply { refusal, handover: outcome.ok() };
    let is_sent = socket::send(&stream, &reply).is_ok();
    let Some(handover) = reply.handover else {
        tracing::warn!("takeover failed; this process keeps the mount because {}", reply.refusal);
        return None;
    };
    if !is_sent || confirms && !is_confirmed(&stream) {
        return Some(Left::Returned(Predecessor { greeted, kind: Kind::Own(handover.into()) }));
    }
    // The successor learns of the end of this process from the end of the stream.
    std::mem::forget(stream);
    Some(Left::HandedOver)
}
