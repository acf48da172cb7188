//! The system calls of a racing program, on Linux.

use mooseng_core::errno::Errno;
use mooseng_proptests::racing::Syscalls;
use rustix::fs::{self, AtFlags, Mode, OFlags, RenameFlags};
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::RwLock;
use std::time::{Duration, Instant};

/// Where a mount is. It is locked for writing while the mount is replaced.
pub type Root = RwLock<PathBuf>;

pub struct Process<'a> {
    root: &'a Root,
    /// Paths begin at this descriptor, so that they never lead to the bare mount point of a killed mount.
    opened: RefCell<Option<(PathBuf, Rc<File>)>>,
    began: Instant,
}

fn errno(error: impl Into<io::Error>) -> Errno {
    Errno::new(error.into().raw_os_error().expect("a system call has failed"))
}

impl Process<'_> {
    pub fn new(root: &Root, began: Instant) -> Process<'_> {
        Process { root, opened: RefCell::default(), began }
    }

    fn root(&self) -> Result<Rc<File>, Errno> {
        let path = self.root.read().unwrap();
        let mut opened = self.opened.borrow_mut();
        if let Some((_, dir)) = opened.as_ref().filter(|(known, _)| *known == *path) {
            return Ok(dir.clone());
        }

        let dir = fs::open(&*path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map_err(errno)?;
        Ok(opened.insert((path.clone(), Rc::new(dir.into()))).1.clone())
    }

    fn open(&self, path: &str, flags: OFlags) -> Result<File, Errno> {
        let opened = fs::openat(self.root()?, path, flags | OFlags::CLOEXEC, Mode::RWXU);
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
        fs::mkdirat(self.root()?, path, Mode::RWXU).map_err(errno)
    }

    async fn rmdir(&self, path: &str) -> Result<(), Errno> {
        fs::unlinkat(self.root()?, path, AtFlags::REMOVEDIR).map_err(errno)
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), Errno> {
        let root = self.root()?;
        fs::renameat(&root, from, &root, to).map_err(errno)
    }

    async fn exchange(&self, one: &str, other: &str) -> Result<(), Errno> {
        let root = self.root()?;
        fs::renameat_with(&root, one, &root, other, RenameFlags::EXCHANGE).map_err(errno)
    }
}
