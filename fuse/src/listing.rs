//! Opens directories and lists them.

use crate::answering::{OpenHandle, Outcome};
use crate::convert::{errno, file_attr, file_type};
use crate::filesystem::MooseFilesystem;
use crate::shared::Shared;
use fuser::*;
use mooseng_client::kernel::{Call, OpenedDir, is_always_asked};
use mooseng_client::{ListedEntry, OpenDir};
use mooseng_core::errno::Errno as Failure;
use mooseng_core::pb::Attr;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// A reply that takes entries until the kernel's buffer is full.
pub(crate) trait ListReply: Send + 'static {
    /// Adds an entry, which the kernel may cache for `ttl`. Returns true if there was no room for
    /// it.
    fn add_or_full(&mut self, ino: INodeNo, entry: &ListedEntry, ttl: Duration) -> bool;
    fn finish(self, outcome: Result<(), Failure>);
}

/// Names and types. The kernel does not cache them.
impl ListReply for ReplyDirectory {
    fn add_or_full(&mut self, ino: INodeNo, entry: &ListedEntry, _: Duration) -> bool {
        let name = OsStr::from_bytes(&entry.name);
        self.add(ino, entry.offset, file_type(entry.kind), name)
    }

    fn finish(self, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.ok(),
            Err(error) => self.error(errno(error)),
        }
    }
}

/// Names with attributes.
impl ListReply for ReplyDirectoryPlus {
    fn add_or_full(&mut self, ino: INodeNo, entry: &ListedEntry, ttl: Duration) -> bool {
        let child = ino.0;
        let name = OsStr::from_bytes(&entry.name);
        // The client lists `.` and `..` without attributes. The kernel uses only their name, inode
        // number and type.
        let bare = Attr { inode: child, kind: entry.kind.into(), ..Attr::default() };
        let attr = entry.attr.unwrap_or(bare);
        let ttl = if is_always_asked(&attr) { Duration::ZERO } else { ttl };
        let attr = file_attr(&attr);
        self.add(entry.offset, name, &ttl, &attr, Generation(0))
    }

    fn finish(self, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.ok(),
            Err(error) => self.error(errno(error)),
        }
    }
}

impl Outcome for Vec<ListedEntry> {}

impl Outcome for OpenedDir {
    fn opened(&self, _: Call) -> Option<OpenHandle> {
        Some(OpenHandle::Directory(self.handle))
    }
}

impl MooseFilesystem {
    pub(crate) fn open_directory(&self, call: Call, reply: ReplyOpen) {
        let send = |reply: ReplyOpen, opened: Result<OpenedDir, Failure>| match opened {
            Ok(dir) => {
                let mut flags = FopenFlags::empty();
                flags.set(FopenFlags::FOPEN_CACHE_DIR, dir.caches);
                flags.set(FopenFlags::FOPEN_KEEP_CACHE, dir.keep_pages);
                reply.opened(FileHandle(dir.handle), flags);
            }
            Err(error) => reply.error(errno(error)),
        };
        if let Some(opened) = self.shared.frontend.open_directory_cached(call) {
            self.inline();
            return send(reply, opened);
        }
        self.spawn_for(call, (reply, send), move |shared| async move {
            shared.frontend.open_directory(call).await
        });
    }

    /// Answers readdir and readdirplus.
    pub(crate) fn list<R: ListReply>(&self, call: Call, handle: FileHandle, offset: u64, reply: R) {
        let (call, dir) = self.shared.frontend.directory(call, handle.0);
        if let Some(entries) = self.shared.frontend.list_cached(call, &dir, offset) {
            self.inline();
            return fill_reply(reply, &self.shared, call, &dir, entries);
        }
        let shared = self.shared.clone();
        let listed = dir.clone();
        let send = move |reply: R, entries| match entries {
            Ok(entries) => fill_reply(reply, &shared, call, &listed, entries),
            Err(error) => reply.finish(Err(error)),
        };
        self.spawn(call, (reply, send), move |shared| async move {
            shared.frontend.list(call, &dir, offset).await
        });
    }
}

fn fill_reply<R: ListReply>(
    mut reply: R,
    shared: &Shared,
    call: Call,
    dir: &OpenDir,
    entries: Vec<ListedEntry>,
) {
    shared.frontend.fill(call, dir, entries, |entry, ttl| {
        reply.add_or_full(shared.root.outer(entry.inode), entry, ttl)
    });
    reply.finish(Ok(()));
}
