//! The system calls of a racing program, on Linux.

use mooseng_core::errno::Errno;
use mooseng_proptests::racing::Syscalls;
use rustix::fs::{self, AtFlags, Mode, OFlags, RenameFlags};
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The root directory of a mount. Paths begin at a descriptor, so that they never lead to the bare
/// mount point of a killed mount.
#[derive(Default)]
pub struct Root(pub Mutex<Option<Arc<File>>>);

pub struct Process<'a> {
    pub root: &'a Root,
    pub began: Instant,
}

fn errno(error: impl Into<io::Error>) -> Errno {
    Errno::new(error.into().raw_os_error().expect("a system call has failed"))
}

impl Process<'_> {
    fn root(&self) -> Arc<File> {
        self.root.0.lock().unwrap().clone().expect("the mount has started")
    }

    fn open(&self, path: &str, flags: OFlags) -> Result<File, Errno> {
        let opened = fs::openat(self.root(), path, flags | OFlags::CLOEXEC, Mode::RWXU);
        opened.map(File::from).map_err(errno)
    }
}

impl Syscalls for Process<'_> {
    type Fd = File;

    fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    async fn pause_ms(&self, ms: u64) {
        std::thread::sleep(Duration::from_millis(ms));
    }

    async fn create(&mut self, path: &str) -> Result<File, Errno> {
        self.open(path, OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY)
    }

    async fn open_dir(&mut self, path: &str) -> Result<File, Errno> {
        self.open(path, OFlags::DIRECTORY)
    }

    async fn write(&self, mut file: &File, bytes: &[u8]) -> Result<(), Errno> {
        file.write_all(bytes).map_err(errno)
    }

    async fn fsync(&self, file: &File) -> Result<(), Errno> {
        file.sync_all().map_err(errno)
    }

    async fn close(&mut self, file: File) -> Result<(), Errno> {
        nix::unistd::close(file).map_err(errno)
    }

    async fn read(&mut self, path: &str) -> Result<Vec<u8>, Errno> {
        let mut bytes = Vec::new();
        self.open(path, OFlags::RDONLY)?.read_to_end(&mut bytes).map_err(errno)?;
        Ok(bytes)
    }

    async fn list(&mut self, path: &str) -> Result<Vec<String>, Errno> {
        let mut names = Vec::new();
        for entry in fs::Dir::new(self.open(path, OFlags::DIRECTORY)?).map_err(errno)? {
            names.push(entry.map_err(errno)?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != "." && name != "..");
        Ok(names)
    }

    async fn mkdir(&self, path: &str) -> Result<(), Errno> {
        fs::mkdirat(self.root(), path, Mode::RWXU).map_err(errno)
    }

    async fn rmdir(&self, path: &str) -> Result<(), Errno> {
        fs::unlinkat(self.root(), path, AtFlags::REMOVEDIR).map_err(errno)
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), Errno> {
        let root = self.root();
        fs::renameat(&root, from, &root, to).map_err(errno)
    }

    async fn exchange(&self, one: &str, other: &str) -> Result<(), Errno> {
        let root = self.root();
        fs::renameat_with(&root, one, &root, other, RenameFlags::EXCHANGE).map_err(errno)
    }
}
