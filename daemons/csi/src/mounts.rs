//! `csi mounts`: the parent of a node's mount processes. The newest one has the socket, and takes
//! the mounts of the others over. An older one ends with its last child. If the newest one ends
//! first, as in a rollback, the one before it gets the socket and the mounts back.

use super::staged::{Shelf, line_of, outcome};
use mooseng_core::seam::{Mutex, blocking};
use mooseng_fuse::mountinfo;
use mooseng_mount::socket;
use mooseng_process::fail::Fail;
use mooseng_process::signals::Stop;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// How often it looks for the mounts of others, and for the end of its own.
const LOOKED_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Parent {
    shelf: Shelf,
    program: PathBuf,
    /// Its processes by their exports; `None` while one starts.
    children: Arc<Mutex<BTreeMap<String, Option<Child>>>>,
    is_ending: Arc<AtomicBool>,
}

/// The process of a mount.
struct Child {
    pidfd: OwnedFd,
    /// Its record, which is locked while this file is open.
    record: File,
}

/// One parent's turn at the node's socket.
struct Door {
    path: PathBuf,
    /// A further name for the socket of the parent before.
    before: PathBuf,
    inode: u64,
    serving: tokio::task::JoinHandle<()>,
}

fn answers(socket: &Path) -> bool {
    UnixStream::connect(socket).is_ok()
}

impl Door {
    fn open(parent: &Parent) -> Result<Door, Fail> {
        let path = parent.shelf.socket();
        let before = path.with_extension("before");
        let open = || {
            if answers(&path) {
                let _ = std::fs::remove_file(&before);
                std::fs::hard_link(&path, &before)?;
            }
            io::Result::Ok((socket::listen(&path)?, path.metadata()?.ino()))
        };
        let (listener, inode) = open().map_err(|e| Fail::at(&path, e))?;
        Ok(Door { path, before, inode, serving: tokio::spawn(parent.clone().serve(listener)) })
    }

    fn is_open(&self) -> bool {
        self.path.metadata().is_ok_and(|it| it.ino() == self.inode)
    }

    /// Gives the socket back to the parent before, if that still runs.
    fn give_back(&self) {
        if self.is_open()
            && answers(&self.before)
            && std::fs::rename(&self.before, &self.path).is_ok()
        {
            tracing::info!("handing this node's mounts back to the previous pod");
        }
    }
}

pub async fn run(shelf: Shelf, mut ready: Option<PathBuf>, mut stop: Stop) -> Result<(), Fail> {
    let program = std::env::current_exe().map_err(Fail::new)?.with_file_name("mooseng-mount");
    let parent = Parent { shelf, program, children: Arc::default(), is_ending: Arc::default() };
    let mut door = Door::open(&parent)?;
    let adopting = async {
        loop {
            // A newer parent has been killed.
            if !door.is_open() && !answers(&door.path) {
                std::mem::replace(&mut door, Door::open(&parent)?).serving.abort();
            }
            parent.end_forgotten();
            let parent = parent.clone();
            if door.is_open()
                && blocking(move || parent.adopt()).await
                && let Some(file) = ready.take()
            {
                std::fs::write(&file, "").map_err(|error| Fail::at(&file, error))?;
                tracing::info!("this pod now runs all mounts on the node");
            }
            tokio::time::sleep(LOOKED_EVERY).await;
        }
    };
    let outcome = tokio::select! { failed = adopting => failed, _ = stop.wait() => Ok(()) };
    parent.is_ending.store(true, Relaxed);
    door.give_back();
    tracing::info!(
        mounts = parent.children.lock().len(),
        "this process will exit once its mounts are unstaged or taken over"
    );
    while !parent.children.lock().is_empty() {
        parent.end_forgotten();
        tokio::time::sleep(LOOKED_EVERY / 10).await;
    }
    outcome
}

impl Parent {
    /// Starts the processes that `csi node` asks for.
    async fn serve(self, listener: tokio::net::UnixListener) {
        loop {
            let stream = socket::accept(&listener).await;
            let parent = self.clone();
            std::thread::spawn(move || {
                stream.set_read_timeout(Some(LOOKED_EVERY * 10))?;
                let export: String = socket::receive(&stream)?;
                let has_crashed: bool = socket::receive(&stream)?;
                parent.attend(&export, has_crashed.then_some("--after-crash"), stream)
            });
        }
    }

    /// Kills the processes whose records `csi node` has removed. Such a process has nothing that it
    /// could still store, but may wait for the masters for minutes, and block its volume meanwhile.
    fn end_forgotten(&self) {
        for child in self.children.lock().values().flatten() {
            if child.record.metadata().is_ok_and(|it| it.nlink() == 0) {
                let _ = pidfd_send_signal(&child.pidfd, Signal::KILL);
            }
        }
    }

    /// Takes over the running mounts of other parents, one after the other. Returns whether none is
    /// left.
    fn adopt(&self) -> bool {
        let Ok(table) = mountinfo::read() else { return false };
        let mut is_done = true;
        for record in self.shelf.all().into_iter().take_while(|_| !self.is_ending.load(Relaxed)) {
            let runs = |device| socket::path(device).and_then(UnixStream::connect).is_ok();
            if self.children.lock().contains_key(&record.export)
                || !line_of(&record, &table).is_some_and(|it| runs(&it.device))
            {
                continue;
            }
            let parent = self.clone();
            let taken = UnixStream::pair().and_then(|(ours, theirs)| {
                std::thread::spawn(move || {
                    parent.attend(&record.export, Some("--takeover"), theirs)
                });
                outcome(&ours)
            });
            is_done &= taken
                .inspect_err(|error| {
                    tracing::warn!(
                        %error,
                        "cannot take over a mount yet; its old process keeps serving it"
                    )
                })
                .is_ok();
        }
        is_done
    }

    /// Runs one process to its end. The stream gets its report, or the reason for its end.
    fn attend(&self, export: &str, flag: Option<&str>, mut stream: UnixStream) -> io::Result<()> {
        let is_new = match self.children.lock().entry(export.to_owned()) {
            Entry::Vacant(place) => place.insert(None).is_none(),
            Entry::Occupied(_) => false,
        };
        if !is_new {
            return writeln!(stream, "another mount process for this volume is still running");
        }
        let last_line = self
            .run_child(export, flag, &stream)
            .unwrap_or_else(|error| format!("cannot start {}: {error}", self.program.display()));
        self.children.lock().remove(export);
        writeln!(stream, "{last_line}")
    }

    fn run_child(
        &self,
        export: &str,
        flag: Option<&str>,
        stream: &UnixStream,
    ) -> io::Result<String> {
        let (record, locked) = self.shelf.take(export)?;
        let copy = || stream.try_clone().map(OwnedFd::from);
        let mut command = Command::new(&self.program);
        command
            .arg(self.shelf.credential(export))
            .arg(&record.dir)
            .args(["--foreground", "--report", "--views"])
            .arg(self.shelf.views(export))
            .args(flag);
        command
            .args(record.options.iter().map(|it| format!("-o={it}")))
            .arg(format!("-o=fsname={export}"));
        // In a group of its own the mount gets no signal that is meant for this process.
        let mut child = command
            .process_group(0)
            .stdin(copy()?)
            .stdout(copy()?)
            .stderr(Stdio::piped())
            .spawn()?;
        // Without a pidfd, which a sandbox may refuse, the process ends at its own deadlines.
        let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty());
        let known =
            pidfd.ok().zip(locked.try_clone().ok()).map(|(pidfd, record)| Child { pidfd, record });
        self.children.lock().insert(export.to_owned(), known);
        let log = child
            .stderr
            .take()
            .into_iter()
            .flat_map(|it| BufReader::new(it).split(b'\n').map_while(Result::ok));
        let last =
            log.inspect(|line| drop(io::stderr().write_all(&[line, &b"\n"[..]].concat()))).last();
        let status = child.wait()?;
        if !status.success() {
            tracing::warn!(dir = %record.dir.display(), %status, "a mount process failed");
        }
        Ok(last.map_or(status.to_string(), |line| String::from_utf8_lossy(&line).into_owned()))
    }
}
