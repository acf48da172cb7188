//! The system call behind a request. The kernel does not name that call, so this reads it from `/proc`,
//! which needs the right to trace the caller.

use crate::callers;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

/// The thread that has sent a request goes to sleep next. The mount looks so often whether it has.
const LOOKS_MAX: u32 = 5_000;
/// After so many looks it sleeps for a millisecond between two.
const LOOKS_AT_ONCE: u32 = 20;
/// Room for the line with nine numbers that describes a call.
const LINE_BYTES: usize = 256;

/// The system call in which a thread sleeps.
pub(crate) struct SystemCall {
    thread: u32,
    number: libc::c_long,
    args: Vec<u64>,
}

impl SystemCall {
    /// Blocks until the thread sleeps.
    pub fn of(thread: u32) -> Option<SystemCall> {
        SystemCall::within(thread, LOOKS_MAX)
    }

    /// Whether the thread is seen to sleep in a call that opens a file or changes a name. Does not wait.
    pub fn shows_no_attributes(thread: u32) -> bool {
        use libc::*;
        #[expect(non_upper_case_globals, reason = "the names are those of the kernel")]
        SystemCall::within(thread, LOOKS_AT_ONCE).is_some_and(|call| match call.number {
            SYS_openat | SYS_openat2 | SYS_mkdirat | SYS_mknodat => true,
            SYS_symlinkat | SYS_linkat | SYS_unlinkat | SYS_renameat2 => true,
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            SYS_renameat => true,
            #[cfg(target_arch = "x86_64")]
            SYS_open | SYS_creat | SYS_mkdir | SYS_link | SYS_symlink | SYS_unlink | SYS_rename => {
                true
            }
            _ => false,
        })
    }

    /// Whether the thread is seen to sleep in a call that tests no permission to write. Does not wait.
    pub fn tests_no_writing(thread: u32) -> bool {
        SystemCall::within(thread, LOOKS_AT_ONCE).is_some_and(|call| call.write_test().is_none())
    }

    fn within(thread: u32, looks: u32) -> Option<SystemCall> {
        let file = File::open(callers::path(thread, "syscall")?).ok()?;
        let mut buffer = [0; LINE_BYTES];
        for look in 0..looks {
            let len = file.read_at(&mut buffer, 0).ok()?;
            let line = str::from_utf8(&buffer[..len]).ok()?;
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
    pub fn created(&self) -> Option<PathBuf> {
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

    /// Whether the call renames something to this name, or exchanges the name. `None` for a call
    /// that may hide a rename, such as one of io_uring or of a 32-bit program.
    pub fn is_rename_target(&self, name: &[u8]) -> Option<bool> {
        use libc::*;
        #[expect(non_upper_case_globals, reason = "the names are those of the kernel")]
        let paths: &[usize] = match self.number {
            SYS_renameat2 if self.args[4] & u64::from(RENAME_EXCHANGE) != 0 => &[1, 3],
            SYS_renameat2 => &[3],
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            SYS_renameat => &[3],
            #[cfg(target_arch = "x86_64")]
            SYS_rename => &[1],
            SYS_openat | SYS_openat2 | SYS_statx | SYS_faccessat | SYS_faccessat2 | SYS_chdir
            | SYS_execve | SYS_readlinkat | SYS_mkdirat | SYS_mknodat | SYS_symlinkat
            | SYS_linkat | SYS_unlinkat | SYS_fchmodat | SYS_fchownat | SYS_utimensat
            | SYS_getxattr | SYS_lgetxattr | SYS_listxattr | SYS_llistxattr | SYS_mount => &[],
            SYS_truncate | SYS_statfs | SYS_chroot | SYS_execveat | SYS_umount2 => &[],
            SYS_setxattr | SYS_lsetxattr | SYS_removexattr | SYS_lremovexattr => &[],
            SYS_inotify_add_watch | SYS_name_to_handle_at | SYS_bind | SYS_connect => &[],
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            SYS_newfstatat => &[],
            #[cfg(target_arch = "x86_64")]
            SYS_open | SYS_stat | SYS_lstat | SYS_access | SYS_readlink | SYS_mkdir | SYS_rmdir
            | SYS_link | SYS_unlink | SYS_chmod | SYS_chown => &[],
            #[cfg(target_arch = "x86_64")]
            SYS_creat | SYS_mknod | SYS_symlink | SYS_lchown | SYS_utime | SYS_utimes => &[],
            _ => return None,
        };
        let paths = paths.iter().map(|arg| self.path(*arg)).collect::<Option<Vec<_>>>()?;
        Some(paths.iter().any(|path| path.file_name() == Some(OsStr::from_bytes(name))))
    }

    /// If the call is access(2) with `W_OK`: its directory, and which argument is its path.
    fn write_test(&self) -> Option<(i32, usize)> {
        let (dir, path) = match self.number {
            libc::SYS_faccessat | libc::SYS_faccessat2 => (self.args[0] as i32, 1),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_access => (libc::AT_FDCWD, 0),
            _ => return None,
        };
        (self.args[path + 1] & libc::W_OK as u64 != 0).then_some((dir, path))
    }

    /// The whole path for which access(2) tests the permission to write, if the call is that.
    pub fn tested(&self) -> Option<PathBuf> {
        let (dir, path) = self.write_test()?;
        let link = if dir == libc::AT_FDCWD { "cwd".to_owned() } else { format!("fd/{dir}") };
        let start = std::fs::read_link(callers::path(self.thread, &link)?).unwrap_or_default();
        Some(start.join(self.path(path)?))
    }
}
