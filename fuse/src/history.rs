//! Requests about snapshots whose answer depends on the system call behind them (invariants X5,
//! X10). The kernel does not name that call, so this reads it from `/proc`. That needs the right to
//! trace the caller; without it the call counts as one that only reads.

use crate::callers;
use crate::filesystem::MooseFilesystem;
use crate::shared::{Shared, attr, entry};
use fuser::{ReplyAttr, ReplyEntry};
use mooseng_client::kernel::{Call, Caller, Request};
use mooseng_client::{NewNode, with_umask};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::posix::{PAST_DIRS, SNAPSHOTS_DIR};
use mooseng_core::seam;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// The thread that has sent a request goes to sleep next. The mount looks so often whether it has.
const LOOKS_MAX: u32 = 5_000;
/// After so many looks it sleeps for a millisecond between two.
const LOOKS_AT_ONCE: u32 = 20;

/// The system call in which a thread sleeps.
struct SystemCall {
    thread: u32,
    number: libc::c_long,
    args: Vec<u64>,
}

impl SystemCall {
    /// Blocks until the thread sleeps.
    fn of(thread: u32) -> Option<SystemCall> {
        for look in 0..LOOKS_MAX {
            let line = callers::read(thread, "syscall")?;
            if !line.starts_with("running") {
                let mut words = line.split_whitespace();
                let number = words.next()?.parse().ok()?;
                let arg = |word: &str| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok();
                let args = (0..6).map(|_| arg(words.next()?)).collect::<Option<_>>()?;
                return Some(SystemCall { thread, number, args });
            }
            match look {
                ..LOOKS_AT_ONCE => std::thread::yield_now(),
                _ => std::thread::sleep(Duration::from_millis(1)),
            }
        }
        None
    }

    /// The memory that an argument points to, as far as a path can reach.
    fn memory(&self, arg: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; libc::PATH_MAX as usize];
        let memory = File::open(callers::path(self.thread, "mem")?).ok()?;
        let len = memory.read_at(&mut bytes, self.args[arg]).ok()?;
        bytes.truncate(len);
        Some(bytes)
    }

    fn path(&self, arg: usize) -> Option<PathBuf> {
        Some(OsStr::from_bytes(self.memory(arg)?.split(|byte| *byte == 0).next()?).into())
    }

    /// The path that the call creates, if it is one that does.
    fn created(&self) -> Option<PathBuf> {
        let creates = |flags: u64| flags & libc::O_CREAT as u64 != 0;
        self.path(match self.number {
            libc::SYS_mkdirat | libc::SYS_mknodat => 1,
            libc::SYS_symlinkat => 2,
            libc::SYS_linkat | libc::SYS_renameat2 => 3,
            libc::SYS_openat if creates(self.args[2]) => 1,
            libc::SYS_openat2 if creates(u64::from_ne_bytes(*self.memory(2)?.first_chunk()?)) => 1,
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            libc::SYS_renameat => 3,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_mkdir | libc::SYS_mknod | libc::SYS_creat => 0,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_open if creates(self.args[1]) => 0,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_symlink | libc::SYS_link | libc::SYS_rename => 1,
            _ => return None,
        })
    }

    /// The whole path for which access(2) tests the permission to write, if the call is that.
    fn tested(&self) -> Option<PathBuf> {
        let (dir, path) = match self.number {
            libc::SYS_faccessat | libc::SYS_faccessat2 => (self.args[0] as i32, 1),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_access => (libc::AT_FDCWD, 0),
            _ => return None,
        };
        if self.args[path + 1] & libc::W_OK as u64 == 0 {
            return None;
        }
        let link = if dir == libc::AT_FDCWD { "cwd".to_owned() } else { format!("fd/{dir}") };
        let start = std::fs::read_link(callers::path(self.thread, &link)?).unwrap_or_default();
        Some(start.join(self.path(path)?))
    }
}

/// Whether the path ends in the past, by its names. One that only passes through does not, and
/// neither does one of an overlay on top of a snapshot.
fn ends_in_past(path: &Path) -> bool {
    let mut names = Vec::new();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = names.pop(),
            other => names.push(other.as_os_str()),
        }
    }
    names.iter().any(|name| PAST_DIRS.iter().any(|dir| name == dir))
}

impl Shared {
    /// The directory in which a request of a thread of the group `gid` creates a name, or which it
    /// changes. A virtual `.snapshots` becomes real for it, unless the path has come up from
    /// inside.
    pub(crate) async fn changed(
        &self,
        call: Call,
        gid: u32,
        dir: InodeId,
    ) -> Result<InodeId, Errno> {
        let dir = self.frontend.meant(dir);
        let Caller { thread, user: uid } = call.caller;
        let is_from_past =
            call.ino.is_past() && matches!(call.kind, Request::Link | Request::Rename);
        if is_from_past || self.frontend.holder_of(dir).is_none() {
            return Ok(dir);
        }
        let new = move || {
            let path = SystemCall::of(thread).and_then(|it| it.created()).unwrap_or_default();
            // A program that clears its umask, as rsync does, gives each mode itself.
            let umask = callers::umask(thread).filter(|umask| *umask != 0);
            let mode = with_umask(0o777, umask.unwrap_or(0o022));
            let new = NewNode { kind: FileKind::Directory, mode, uid, gid, rdev: 0 };
            Some(new).filter(|_| !path.parent().is_some_and(|dir| dir.ends_with("..")))
        };
        let Some(new) = seam::blocking(new).await else { return Ok(dir) };
        Box::pin(self.frontend.make_real(dir, new)).await
    }

    /// The call, about the inode that [`Shared::changed`] gives for its own.
    pub(crate) async fn changing(&self, mut call: Call, gid: u32) -> Result<Call, Errno> {
        if call.ino.is_past() {
            // The future of each change would be larger by that of a mkdir.
            call.ino = Box::pin(self.changed(call, gid, call.ino)).await?;
        }
        Ok(call)
    }
}

impl MooseFilesystem {
    /// Answers a lookup of the name `.snapshots`.
    pub(crate) fn look_up_snapshots(&self, call: Call, reply: ReplyEntry) {
        let creates = move || {
            let path = SystemCall::of(call.caller.thread).and_then(|it| it.created());
            path.is_some_and(|path| path.ends_with(SNAPSHOTS_DIR))
        };
        self.spawn_for(call, (reply, entry), move |shared| async move {
            let creates = seam::blocking(creates).await;
            shared.root.shown(shared.frontend.lookup_snapshots(call, creates).await)
        });
    }

    /// Answers a request for the attributes of a directory of the past, by which the kernel may
    /// judge a permission.
    pub(crate) fn get_past_attributes(&self, call: Call, reply: ReplyAttr) {
        let tests_writing = move || {
            let path = SystemCall::of(call.caller.thread).and_then(|it| it.tested());
            path.is_some_and(|path| ends_in_past(&path))
        };
        self.spawn_for(call, (reply, attr), move |shared| async move {
            if seam::blocking(tests_writing).await {
                return Err(shared.frontend.refuse_writing(call));
            }
            shared.root.shown(shared.frontend.getattr(call).await)
        });
    }
}
