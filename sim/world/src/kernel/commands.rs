//! Runs the product's commands that work through a mount, such as `undo`, on the model of the
//! kernel.
//!
//! Their system calls block. So a command has a thread of its own, which takes turns with the
//! simulation: only one of the two runs at a time, and the seed still decides everything.

use super::inode::Inode;
use super::walk::LastLink;
use super::{
    Fd, O_CREAT, O_EXCL, O_NOFOLLOW, O_RDONLY, O_TRUNC, O_WRONLY, Process, RENAME_NOREPLACE,
};
use futures_util::future::{FutureExt, LocalBoxFuture};
use mooseng_client::{SetAttr, SetTime};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::paths::{
    Entered, Listed, Listing, OpenFile, Purpose, SIMULATED, Stat, System, Target, below,
};
use mooseng_core::seam::{self, Mono, Mutex};
use std::any::Any;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// With a number: the beginning of a path that leads through a descriptor.
const ENTERED: &str = "/proc/";

/// The paths below this one lead through the second mount of [`Process::run_beside`].
pub const BESIDE: &str = "/beside";

/// The process of a command.
struct Shell {
    process: Process,
    /// The same process on a second mount.
    beside: Option<Process>,
    /// The directories that it has entered; `None` on a machine without `/proc`.
    entered: Option<Vec<Arc<Inode>>>,
    errors: Vec<Errno>,
}

impl Shell {
    fn on(&mut self, is_beside: bool) -> &mut Process {
        self.beside.as_mut().filter(|_| is_beside).unwrap_or(&mut self.process)
    }

    /// The process, whose working directory is where this path begins, and the path from there.
    fn at(&mut self, path: &Path) -> (&mut Process, String) {
        let path = path.to_string_lossy();
        let Some(rest) = path.strip_prefix(ENTERED) else {
            return (self.on(path.starts_with(BESIDE)), path.into());
        };
        let (number, rest) = rest.split_once('/').unwrap_or((rest, ""));
        let entered = self.entered.as_ref().expect("the command has entered a directory");
        self.process.cwd = entered[number.parse::<usize>().expect("a descriptor")].clone();
        (&mut self.process, format!("./{rest}"))
    }
}

type Call = Box<dyn FnOnce(&mut Shell) -> LocalBoxFuture<'_, ()> + Send>;

/// madsim lets no task start a thread, so a thread that is older than the simulation does that.
static STARTER: OnceLock<Sender<Box<dyn FnOnce() + Send>>> = OnceLock::new();

thread_local! {
    static CALLS: OnceCell<Sender<Option<Call>>> = const { OnceCell::new() };
}

/// Must be called before the simulation begins.
#[expect(clippy::disallowed_methods, reason = "these threads take turns with the simulation")]
pub fn prepare_commands() {
    SIMULATED.get_or_init(|| &Model);
    STARTER.get_or_init(|| {
        let (sender, commands) = channel::<Box<dyn FnOnce() + Send>>();
        std::thread::spawn(|| commands.into_iter().for_each(|it| drop(std::thread::spawn(it))));
        sender
    });
}

/// Starts the thread of a command. Returns its system calls, which end with `None`, and a function
/// that then gives its result.
fn start<T: Send + 'static>(
    command: impl FnOnce() -> T + Send + 'static,
) -> (Receiver<Option<Call>>, impl FnOnce() -> T) {
    let (calls, made) = channel();
    let (done, outcome) = channel();
    let thread = move || {
        CALLS.with(|own| _ = own.set(calls.clone()));
        _ = done.send(std::panic::catch_unwind(std::panic::AssertUnwindSafe(command)));
        _ = calls.send(None);
    };
    STARTER.get().expect("commands are prepared").send(Box::new(thread)).expect("the starter runs");
    let result = move || {
        let outcome = outcome.recv().expect("the command has ended");
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    };
    (made, result)
}

impl Process {
    /// Runs a command in a new process. Also returns the errors of its system calls.
    pub async fn run<T: Send + 'static>(
        &self,
        has_proc: bool,
        command: impl FnOnce() -> T + Send + 'static,
    ) -> (T, Vec<Errno>) {
        let (made, outcome) = start(command);
        let process = self.kernel.process();
        let entered = has_proc.then(Vec::new);
        let mut shell = Shell { process, beside: None, entered, errors: Vec::new() };
        // The compiler cannot prove that the futures of the calls are `Send`.
        let errors = madsim::task::spawn_local(async move {
            while let Some::<Call>(call) = made.recv().expect("the command reports its end") {
                call(&mut shell).await;
            }
            shell.errors
        });
        let errors = errors.await.expect("the task ends only with its machine");
        (outcome(), errors)
    }

    /// Lets this process run a command that also uses a second mount. `goes_on` runs before each
    /// system call, and kills the command by returning false.
    pub async fn run_beside<T: Send + 'static>(
        self,
        beside: Process,
        command: impl FnOnce() -> T + Send + 'static,
        mut goes_on: impl AsyncFnMut() -> bool,
    ) -> Option<T> {
        let (made, outcome) = start(command);
        let mut shell =
            Shell { process: self, beside: Some(beside), entered: None, errors: Vec::new() };
        while let Some(call) = made.recv().expect("the command reports its end") {
            if !goes_on().await {
                shell.process.exit().await;
                shell.beside?.exit().await;
                return None;
            }
            call(&mut shell).await;
        }
        Some(outcome())
    }
}

/// Lets the simulation make a system call, and waits for its result.
fn call<T: Send + 'static>(
    work: impl FnOnce(&mut Shell) -> LocalBoxFuture<'_, Result<T, Errno>> + Send + 'static,
) -> io::Result<T> {
    let (done, outcome) = channel();
    let call: Call = Box::new(move |shell| {
        Box::pin(async move {
            let outcome = work(shell).await;
            shell.errors.extend(outcome.as_ref().err());
            _ = done.send(outcome);
        })
    });
    CALLS.with(|calls| _ = calls.get().expect("the thread of a command").send(Some(call)));
    loop {
        match outcome.recv() {
            Ok(outcome) => {
                return outcome.map_err(|errno| io::Error::from_raw_os_error(errno.get()));
            }
            // The command or its machine was killed.
            Err(_) => std::thread::park(),
        }
    }
}

/// [`call`] with a path. The body names the process `p`, and the path as it sees it.
macro_rules! at {
    ($p:ident, $path:ident, $body:expr) => {{
        let $path = $path.to_owned();
        call(move |shell| {
            Box::pin(async move {
                let ($p, $path) = shell.at(&$path);
                $body
            })
        })
    }};
}

/// The ctimes that commands see instead of the true ones, by the inode and its true ctime.
static SHOWN_CTIMES: Mutex<BTreeMap<(u64, i64), i64>> = Mutex::new(BTreeMap::new());

/// Lets commands see the old ctime of a changed inode, as on a filesystem that does not update it.
pub fn hide_new_ctime(before: &Attr, after: &Attr) {
    let shown = shown_ctime(before);
    SHOWN_CTIMES.lock().insert((after.inode, after.ctime_ns), shown);
}

fn shown_ctime(attr: &Attr) -> i64 {
    SHOWN_CTIMES.lock().get(&(attr.inode, attr.ctime_ns)).copied().unwrap_or(attr.ctime_ns)
}

fn stat(attr: Attr) -> Stat {
    let Attr { inode: ino, uid, gid, size, atime_ns, mtime_ns, .. } = attr;
    let ctime_ns = shown_ctime(&attr);
    let kind = match attr.kind() {
        FileKind::Directory => libc::S_IFDIR,
        FileKind::Symlink => libc::S_IFLNK,
        _ => libc::S_IFREG,
    };
    let mode = kind | attr.mode & 0o7777;
    let nlink = attr.nlink.into();
    let blocks = attr.allocated.div_ceil(512);
    let born_ns = Some(attr.btime_ns);
    Stat {
        dev: 1,
        ino,
        mode,
        nlink,
        uid,
        gid,
        rdev: 0,
        size,
        blocks,
        atime_ns,
        mtime_ns,
        ctime_ns,
        born_ns,
    }
}

fn text(bytes: impl AsRef<std::ffi::OsStr>) -> String {
    bytes.as_ref().to_string_lossy().into_owned()
}

/// A descriptor, and whether it belongs to the second mount.
struct Open(Fd, bool);

impl Drop for Open {
    fn drop(&mut self) {
        let Open(fd, is_beside) = *self;
        _ = call(move |shell| Box::pin(shell.on(is_beside).close(fd)));
    }
}

impl OpenFile for Open {
    fn stat(&self) -> io::Result<Stat> {
        let Open(fd, is_beside) = *self;
        call(move |shell| Box::pin(shell.on(is_beside).fstat(fd))).map(stat)
    }

    fn stat_exactly(&self) -> io::Result<Stat> {
        self.stat()
    }

    fn has_no_xattrs(&self) -> bool {
        false
    }

    fn forget_cached(&self) -> io::Result<()> {
        let is_beside = self.1;
        call(move |shell| Box::pin(shell.on(is_beside).kernel.reclaim().map(Ok)))
    }

    fn next_data(&self, at: u64) -> io::Result<Option<u64>> {
        let Open(fd, is_beside) = *self;
        match call(move |shell| Box::pin(shell.on(is_beside).seek(fd, at, libc::SEEK_DATA))) {
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) => Ok(None),
            found => found.map(Some),
        }
    }

    fn next_hole(&self, at: u64) -> io::Result<u64> {
        let Open(fd, is_beside) = *self;
        call(move |shell| Box::pin(shell.on(is_beside).seek(fd, at, libc::SEEK_HOLE)))
    }

    fn read(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let Open(fd, is_beside) = *self;
        let read = call(move |shell| Box::pin(shell.on(is_beside).pread(fd, at, len)))?;
        if read.len() == len { Ok(read) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let Open(fd, is_beside) = *self;
        let bytes = bytes.to_vec();
        call(move |shell| Box::pin(async move { shell.on(is_beside).pwrite(fd, at, &bytes).await }))
    }

    fn copy_to(&self, from: u64, target: &dyn OpenFile, to: u64, len: u64) -> io::Result<u64> {
        let target: &Open = (target as &dyn Any).downcast_ref().expect("a file of the model");
        let Open(fd, is_beside) = *self;
        let from = (fd, from);
        let to = (target.0, to);
        call(move |shell| Box::pin(shell.on(is_beside).copy_range(from, to, len)))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let Open(fd, is_beside) = *self;
        call(move |shell| Box::pin(shell.on(is_beside).ftruncate(fd, len)))
    }

    fn sync(&self) -> io::Result<()> {
        let Open(fd, is_beside) = *self;
        call(move |shell| Box::pin(shell.on(is_beside).fsync(fd)))
    }

    fn close(self: Box<Self>) -> io::Result<()> {
        let Open(fd, is_beside) = *std::mem::ManuallyDrop::new(*self);
        call(move |shell| Box::pin(shell.on(is_beside).close(fd)))
    }
}

/// A name of a listing, by its path.
struct Named(PathBuf);

impl Listed for Named {
    fn name(&self) -> OsString {
        self.0.file_name().unwrap_or_default().to_owned()
    }

    fn stat(&self, _: bool) -> io::Result<Stat> {
        Model.stat(&self.0)
    }
}

/// The system calls of root. Paths begin at the root of the mount, and have no links or `..` in
/// them.
struct Model;

impl Model {
    fn change(path: &Path, set: SetAttr) -> io::Result<()> {
        at!(p, path, p.change(&path, LastLink::Kept, set).await)
    }
}

impl System for Model {
    fn user(&self) -> u32 {
        0
    }

    fn threads(&self) -> usize {
        2
    }

    fn now(&self) -> Mono {
        call(|_| Box::pin(async { Ok(seam::now()) })).expect("a clock does not fail")
    }

    fn wall_ns(&self) -> i64 {
        call(|_| Box::pin(async { Ok(seam::wall_ns().cast_signed()) }))
            .expect("a clock does not fail")
    }

    fn sleep(&self, time: Duration) {
        _ = call(move |_| Box::pin(tokio::time::sleep(time).map(Ok)));
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        call(|shell| {
            Box::pin(async { Ok(shell.process.kernel.client().statfs().await?.free_bytes) })
        })
    }

    fn short(&self, path: &Path) -> io::Result<Entered> {
        Ok(Entered::plain(path.to_owned()))
    }

    fn enter(&self, dir: &Path) -> Option<Entered> {
        let dir = dir.to_owned();
        let entered = call(move |shell| {
            Box::pin(async move {
                let Some(number) = shell.entered.as_ref().map(Vec::len) else { return Ok(None) };
                let (process, dir) = shell.at(&dir);
                process.chdir(&dir).await?;
                shell.entered.get_or_insert_default().push(shell.process.cwd.clone());
                Ok(Some(Entered::plain(format!("{ENTERED}{number}/.").into())))
            })
        });
        entered.ok().flatten()
    }

    /// No scenario swaps a directory for a link, so the joined path is enough.
    fn hold(&self, start: &Path, rest: &Path) -> io::Result<Entered> {
        Ok(Entered::plain(below(start, rest)))
    }

    fn real(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    fn is_inside(&self, dir: &Path, top: &Stat) -> io::Result<bool> {
        dir.ancestors().try_fold(false, |any, dir| Ok(any || self.stat(dir)?.ino == top.ino))
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        at!(p, path, p.lstat(&path).await).map(stat)
    }

    fn stat_exactly(&self, path: &Path) -> io::Result<Stat> {
        self.stat(path)
    }

    fn stat_target(&self, path: &Path) -> io::Result<Stat> {
        at!(p, path, p.stat(&path).await).map(stat)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, Target)>> {
        let entries = at!(p, dir, p.list(&dir).await)?.into_iter();
        let target = |ino, kind| Target { ino, is_dir: kind == FileKind::Directory };
        Ok(entries.map(|it| (it.name.into(), target(it.ino.get(), it.kind))).collect())
    }

    fn open_listing(&self, dir: &Path) -> io::Result<Listing> {
        let names = self.list(dir)?.into_iter();
        let dir = dir.to_owned();
        Ok(Box::new(names.map(move |(name, _)| Ok(Box::new(Named(dir.join(name))) as _))))
    }

    fn read_link(&self, path: &Path) -> io::Result<PathBuf> {
        at!(p, path, p.readlink(&path).await).map(PathBuf::from)
    }

    fn open(&self, path: &Path, purpose: Purpose) -> io::Result<Box<dyn OpenFile>> {
        let flags = match purpose {
            Purpose::Read | Purpose::Peek => O_RDONLY,
            Purpose::Create(_) => O_WRONLY | O_CREAT | O_EXCL,
            Purpose::Overwrite => O_WRONLY | O_TRUNC,
            Purpose::Update => O_WRONLY,
        };
        Ok(Box::new(Open(
            at!(p, path, p.open(&path, flags | O_NOFOLLOW).await)?,
            path.starts_with(BESIDE),
        )))
    }

    fn mkdir(&self, path: &Path) -> io::Result<()> {
        at!(p, path, p.mkdir(&path).await)
    }

    fn mknod(&self, _: &Path, _: &Stat) -> io::Result<()> {
        unreachable!("the model has no pipes, sockets and devices")
    }

    fn symlink(&self, target: &Path, path: &Path) -> io::Result<()> {
        let target = text(target);
        at!(p, path, p.symlink(&target, &path).await)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let to = text(to);
        at!(p, from, p.link(&from, &to).await)
    }

    fn rename(&self, from: &Path, to: &Path, replaces: bool) -> io::Result<()> {
        let to = text(to);
        let flags = if replaces { 0 } else { RENAME_NOREPLACE };
        at!(p, from, p.renameat2(&from, &to, flags).await)
    }

    fn remove(&self, path: &Path, is_dir: bool) -> io::Result<()> {
        at!(p, path, if is_dir { p.rmdir(&path).await } else { p.unlink(&path).await })
    }

    fn chmod(&self, path: &Path, mode: u32) -> io::Result<()> {
        Model::change(path, SetAttr { mode: Some(mode & 0o7777), ..SetAttr::default() })
    }

    fn chown(&self, path: &Path, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
        Model::change(path, SetAttr { uid, gid, ..SetAttr::default() })
    }

    fn set_times(&self, path: &Path, like: &Stat) -> io::Result<()> {
        let [atime, mtime] = [like.atime_ns, like.mtime_ns].map(|ns| Some(SetTime::At(ns)));
        Model::change(path, SetAttr { atime, mtime, ..SetAttr::default() })
    }

    fn xattr_names(&self, path: &Path) -> io::Result<Vec<Vec<u8>>> {
        // The model's symbolic links have no attributes.
        if self.stat(path)?.is_symlink() {
            return Ok(Vec::new());
        }
        Ok(at!(p, path, p.listxattr(&path).await)?.into_iter().map(Vec::from).collect())
    }

    fn xattr(&self, path: &Path, name: &[u8]) -> io::Result<Vec<u8>> {
        let name = String::from_utf8_lossy(name).into_owned();
        at!(p, path, p.getxattr(&path, &name).await).map(Vec::from)
    }

    fn set_xattr(&self, path: &Path, name: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let name = String::from_utf8_lossy(name).into_owned();
        let value = value.map(Vec::from);
        at!(p, path, p.change_xattr(&path, &name, value.as_deref()).await)
    }
}
