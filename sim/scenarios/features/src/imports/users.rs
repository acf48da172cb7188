//! The users of either side. They have few names, so that their changes meet.

use super::SOURCE;
use crate::everything::XATTR;
use bytes::Bytes;
use mooseng_core::checksum::crc32c;
use mooseng_core::errno::Errno;
use mooseng_core::pb::FileKind;
use mooseng_import::UNFINISHED;
use mooseng_sim_support::files::calm;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::kernel::{
    Kernel, O_CREAT, O_RDONLY, O_TRUNC, O_WRONLY, Process, hide_new_ctime,
};
use mooseng_sim_world::oracles::truth::{ACLS, acl_with_user};
use mooseng_sim_world::rng::Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const PATHS: [&str; 9] = ["a", "b", "c", "d", "e", "d/a", "d/b", "e/a", "d/b/a"];
const SIZES: [u64; 4] = [8, 100, 5_000, 9_000];

/// What a copy must have of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The length and the checksum of its bytes.
    pub content: (usize, u32),
    pub mtime_ns: i64,
    pub mode: u32,
    pub xattr: Option<Bytes>,
    pub acl: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub ino: u64,
    pub state: State,
}

/// The files of one side by their paths, without half copies.
pub type Tree = BTreeMap<String, File>;

pub struct User {
    kernel: Arc<Kernel>,
    process: Process,
    top: &'static str,
}

impl User {
    pub fn new(kernel: &Arc<Kernel>, top: &'static str) -> User {
        User { kernel: kernel.clone(), process: kernel.process(), top }
    }

    /// Tries one change, and makes it durable. Returns a line for the timeline.
    pub async fn change(&mut self, rng: &mut Rng) -> String {
        // The simulated clock stands still between two calls.
        tokio::time::sleep(Duration::from_millis(2)).await;
        let [path, other] = [(); 2].map(|()| format!("{}/{}", self.top, rng.pick(&PATHS)));
        let process = &self.process;
        let (what, outcome) = match rng.below(13) {
            0 => ("unlink".to_owned(), process.unlink(&path).await),
            1 => ("rmdir".to_owned(), process.rmdir(&path).await),
            2 => (format!("rename to {other}"), process.rename(&path, &other).await),
            3 => (format!("link as {other}"), process.link(&path, &other).await),
            4 => ("chmod".to_owned(), process.chmod(&path, rng.range(0o700, 0o777) as u32).await),
            5 => ("setxattr".to_owned(), process.setxattr(&path, XATTR, &noise(rng, 4)).await),
            6 => ("patch".to_owned(), self.patch(&path, rng).await),
            7 => ("setfacl".to_owned(), self.set_acl(&path, rng).await),
            _ => ("write".to_owned(), self.write(&path, rng).await),
        };
        calm(self.kernel.client().write_back_all().await);
        format!("{path}: {what}: {outcome:?}")
    }

    async fn write(&mut self, path: &str, rng: &mut Rng) -> Result<(), Errno> {
        // The directory may exist, or its name may be a file's.
        _ = self.process.mkdir(path.rsplit_once('/').expect("a path below the top").0).await;
        let fd = self.process.open(path, O_WRONLY | O_CREAT | O_TRUNC).await?;
        let size = *rng.pick(&SIZES);
        calm(self.process.write(fd, &noise(rng, size)).await);
        self.process.close(fd).await
    }

    /// Changes bytes, and keeps the size and the mtime.
    async fn patch(&mut self, path: &str, rng: &mut Rng) -> Result<(), Errno> {
        let before = self.process.stat(path).await?;
        let fd = self.process.open(path, O_WRONLY).await?;
        calm(self.process.write(fd, &noise(rng, SIZES[0])).await);
        self.process.close(fd).await?;
        self.process.utimens(path, Some(before.mtime_ns)).await
    }

    /// Sets an ACL that keeps the mode. In the source the ctime stays too, as in MooseFS.
    async fn set_acl(&mut self, path: &str, rng: &mut Rng) -> Result<(), Errno> {
        let before = self.process.stat(path).await?;
        let acl = acl_with_user(before.mode, rng.range(1000, 1003) as u32);
        self.process.setxattr(path, ACLS[0], &acl).await?;

        calm(self.kernel.client().write_back_all().await);
        if self.top == SOURCE {
            hide_new_ctime(&before, &self.process.stat(path).await?);
        }
        Ok(())
    }

    /// Reads all files, when they are durable.
    pub async fn tree(&mut self) -> Tree {
        calm(self.kernel.client().write_back_all().await);
        let mut tree = Tree::new();
        let mut dirs = vec![self.top.to_owned()];
        while let Some(dir) = dirs.pop() {
            for entry in calm(self.process.list(&dir).await) {
                let path = format!("{dir}/{}", entry.name);
                if entry.kind == FileKind::Directory {
                    dirs.push(path);
                } else if !entry.name.starts_with(UNFINISHED) {
                    tree.insert(path[self.top.len()..].to_owned(), calm(self.read(&path).await));
                }
            }
        }
        tree
    }

    async fn read(&mut self, path: &str) -> Result<File, Errno> {
        let fd = self.process.open(path, O_RDONLY).await?;
        let attr = self.process.fstat(fd).await?;
        let bytes = self.process.read(fd, attr.size as usize).await?;
        self.process.close(fd).await?;
        let state = State {
            content: (bytes.len(), crc32c(&bytes)),
            mtime_ns: attr.mtime_ns,
            mode: attr.mode,
            xattr: self.process.getxattr(path, XATTR).await.ok(),
            acl: self.process.getxattr(path, ACLS[0]).await.ok(),
        };
        Ok(File { ino: attr.inode, state })
    }
}
