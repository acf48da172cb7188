//! The requests that the kernel sends. Each is passed on as the crate `fuse` does it: first to the
//! method that answers without waiting, if there is one, and then to the one that may wait.
//!
//! A thread that has waited may run only a while after its answer has come. Until then the kernel
//! has not applied the answer. A request about a file's content or size may also arrive only a
//! while after the kernel has sent it.

use super::connection::Sent;
use super::inode::Group;
use super::locks::process_owner;
use super::{Kernel, O_CREAT, O_EXCL, O_TRUNC};
use bytes::Bytes;
use mooseng_client::kernel::{Cacheable, Call, Caller, OpenedDir, OpenedFile, Request};
use mooseng_client::kernel::{ReadRequest, Route, WriteRequest};
use mooseng_client::{Handle, ListedEntry, NewFile, NewNode, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::posix::xattrs::{self, Get};
use mooseng_proptests::conformance::CREATION_MODE;
use std::time::Duration;

/// How often a thread runs late: once in this many answers.
const LATE_ONE_IN: u32 = 12;
/// How late it runs at most, milliseconds. The client assumes that the kernel applies an answer
/// within 200 ms.
const LATE_MS: u64 = 50;
/// Bytes that an entry of a listing takes beside its name, without and with attributes.
const ENTRY_BYTES: [usize; 2] = [24, 152];
/// Size of the answer to a request for a part of a listing.
const LISTING_BYTES: usize = 4096;

/// How the kernel reads bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// The thread waits for the answer, and applies it when it runs again.
    Itself,
    /// The same for bytes that go to the program, not into pages.
    Directly,
    /// The thread waits for the first page. The kernel applies the answer at once.
    First,
    /// The same for pages that the thread does not wait for. It has sent the request before it goes
    /// on.
    Ahead,
}

impl Sent<'_> {
    /// Counts a request that was answered without waiting.
    fn inline(&self) {
        self.frontend.counters.count(Request::Inline);
    }

    /// Waits for an answer, and then until the thread runs again.
    pub(super) async fn waited<T>(&self, answer: impl Future<Output = T>) -> T {
        let answer = answer.await;
        self.answered();
        self.kernel.dawdle().await;
        answer
    }

    /// [`Sent::waited`] for a request that may have a path.
    fn waited_by_path<T>(
        &self,
        call: Call,
        answer: impl Future<Output = Result<T, Errno>>,
    ) -> impl Future<Output = Result<T, Errno>> {
        // Each future around it would hold a copy, and deep calls would overflow the stack.
        let answer = Box::pin(answer);
        self.waited(async move { self.frontend.prepare_retry(call, answer.await).await })
    }

    /// Waits for the result of one of the client's own methods, which the frontend must see before
    /// the kernel does.
    async fn settled<T>(
        &self,
        call: Call,
        outcome: impl Future<Output = Result<T, Errno>>,
    ) -> Result<T, Errno> {
        self.waited_by_path(call, async { self.frontend.settle(call, outcome.await) }).await
    }

    /// Shows the attributes of an answer to the oracle that watches them.
    fn shown(&self, answer: Result<Cacheable, Errno>) -> Result<Cacheable, Errno> {
        if let (Ok(found), Some(watch)) = (&answer, self.kernel.watch.get())
            && !mooseng_client::kernel::is_stand_in(InodeId(found.attr.inode))
        {
            watch(&found.attr);
        }
        answer
    }

    /// Waits for an answer with attributes.
    async fn waited_for_attributes(
        &self,
        call: Call,
        answer: impl Future<Output = Result<Cacheable, Errno>>,
    ) -> Result<Cacheable, Errno> {
        self.waited_by_path(call, async { self.shown(answer.await) }).await
    }
}

impl Kernel {
    /// Sometimes lets a while pass.
    pub(super) async fn dawdle(&self) {
        let late = {
            let mut rng = self.rng.lock();
            if rng.chance(1, LATE_ONE_IN) { rng.range(1, LATE_MS) } else { 0 }
        };
        if late > 0 {
            tokio::time::sleep(Duration::from_millis(late)).await;
        }
    }

    // ---- names and attributes ----

    pub(super) async fn ask_name(
        &self,
        thread: u32,
        dir: InodeId,
        name: &str,
    ) -> Result<Cacheable, Errno> {
        let (sent, call) = self.begin(thread, Request::Lookup, dir).await;
        if let Some(found) = sent.frontend.lookup_cached(call, name.as_bytes()) {
            sent.inline();
            return sent.shown(found);
        }
        sent.waited_for_attributes(call, sent.frontend.lookup(call, name.as_bytes())).await
    }

    pub(super) async fn ask_attributes(
        &self,
        thread: u32,
        (ino, handle): (InodeId, Option<Handle>),
        needed: Group,
    ) -> Result<Cacheable, Errno> {
        if handle.is_some() {
            self.dawdle().await;
        }
        let (sent, call) = self.begin(thread, Request::Getattr, ino).await;
        let call = call.through(handle);
        let checks_rights = || matches!(needed, Group::Rights) && call.caller.thread != 0;
        let cached = sent.frontend.getattr_cached(call);
        if let Some(found) = cached.or_else(|| sent.frontend.rights_cached(call, checks_rights)) {
            sent.inline();
            return sent.shown(found);
        }
        sent.waited_for_attributes(call, sent.frontend.getattr(call)).await
    }

    pub(super) async fn ask_probed(&self, ino: InodeId) -> Result<Cacheable, Errno> {
        self.dawdle().await;
        let (sent, call) = self.begin(0, Request::Other, ino).await;
        sent.waited(async { sent.frontend.probed(call) }).await
    }

    pub(super) async fn ask_change(
        &self,
        thread: u32,
        (ino, handle): (InodeId, Option<Handle>),
        set: SetAttr,
    ) -> Result<Cacheable, Errno> {
        let (sent, call) = self.begin(thread, Request::Setattr, ino).await;
        let call = call.through(handle);
        let set = SetAttr { kill_priv: set.size.is_some() && !self.is_root(thread), ..set };
        sent.waited_for_attributes(call, sent.frontend.setattr(call, set)).await
    }

    pub(super) async fn ask_xattr(
        &self,
        thread: u32,
        ino: InodeId,
        name: &[u8],
    ) -> Result<Bytes, Errno> {
        let (sent, call) = self.begin(thread, Request::Getxattr, ino).await;
        match xattrs::to_get(name)? {
            Get::Mount => return sent.frontend.settle(call, Ok(Bytes::new())),
            Get::Check(from) => {
                return sent.settled(call, sent.client.check_bytes(ino, from)).await;
            }
            Get::Sync => {
                let synced = sent.waited(sent.client.sync_all()).await;
                return synced.map(|()| Bytes::new()).map_err(|lost| lost.errno);
            }
            _ if name.starts_with(mooseng_core::posix::CHANGES_SINCE.as_bytes())
                || name
                    .starts_with(mooseng_core::posix::objects::settings::EXPLICIT.as_bytes()) =>
            {
                return sent.settled(call, sent.client.computed_xattr(ino, name)).await;
            }
            _ => {}
        }
        if let Some(found) = sent.client.getxattr_cached(ino, name) {
            sent.inline();
            return sent.frontend.settle(call, found);
        }
        sent.settled(call, sent.client.getxattr(ino, name)).await
    }

    pub(super) async fn ask_set_xattr(
        &self,
        thread: u32,
        ino: InodeId,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Errno> {
        let Some(value) = value else {
            let (sent, call) = self.begin(thread, Request::Removexattr, ino).await;
            return sent.settled(call, sent.client.removexattr(ino, name)).await;
        };
        let (sent, call) = self.begin(thread, Request::Setxattr, ino).await;
        if let Ok(xattrs::Set::S3(setting)) = xattrs::to_set(name) {
            let value = Bytes::copy_from_slice(value);
            return sent.settled(call, sent.client.set_s3_setting(ino, setting, value)).await;
        }
        sent.settled(call, sent.client.setxattr(ino, name, value, 0)).await
    }

    pub(super) async fn ask_xattr_names(
        &self,
        thread: u32,
        ino: InodeId,
    ) -> Result<Vec<Bytes>, Errno> {
        let (sent, call) = self.begin(thread, Request::Listxattr, ino).await;
        sent.settled(call, sent.client.listxattr(ino)).await
    }

    pub(super) async fn ask_target(&self, thread: u32, ino: InodeId) -> Result<Bytes, Errno> {
        let inode = self.cache.get(ino).expect("a call uses the inode");
        if let Some(target) = inode.state().target.clone() {
            return Ok(target);
        }
        let (sent, call) = self.begin(thread, Request::Readlink, ino).await;
        let target = sent.settled(call, sent.client.readlink(ino)).await?;
        inode.state().target = Some(target.clone());
        Ok(target)
    }

    // ---- changes of names ----

    pub(super) async fn ask_mkdir(
        &self,
        thread: u32,
        dir: InodeId,
        name: &str,
    ) -> Result<Cacheable, Errno> {
        let (sent, call) = self.begin(thread, Request::Mkdir, dir).await;
        let kind = FileKind::Directory;
        let mode = CREATION_MODE;
        let new = NewNode { kind, mode, uid: 0, gid: 0, rdev: 0 };
        sent.waited_for_attributes(call, sent.frontend.mkdir(call, name.as_bytes(), new)).await
    }

    pub(super) async fn ask_symlink(
        &self,
        thread: u32,
        dir: InodeId,
        name: &str,
        target: &str,
    ) -> Result<Cacheable, Errno> {
        let (sent, call) = self.begin(thread, Request::Symlink, dir).await;
        let name = name.as_bytes();
        let target = target.as_bytes();
        sent.waited_for_attributes(call, sent.frontend.symlink(call, name, target, 0, 0)).await
    }

    pub(super) async fn ask_link(
        &self,
        thread: u32,
        ino: InodeId,
        dir: InodeId,
        name: &str,
    ) -> Result<Cacheable, Errno> {
        let (sent, call) = self.begin(thread, Request::Link, ino).await;
        sent.waited_for_attributes(call, sent.frontend.link(call, dir, name.as_bytes())).await
    }

    pub(super) async fn ask_unlink(
        &self,
        thread: u32,
        dir: InodeId,
        name: &str,
    ) -> Result<(), Errno> {
        let (sent, call) = self.begin(thread, Request::Unlink, dir).await;
        sent.waited_by_path(call, sent.frontend.unlink(call, name.as_bytes())).await
    }

    pub(super) async fn ask_rmdir(
        &self,
        thread: u32,
        dir: InodeId,
        name: &str,
    ) -> Result<(), Errno> {
        let (sent, call) = self.begin(thread, Request::Rmdir, dir).await;
        sent.waited_by_path(call, sent.frontend.rmdir(call, name.as_bytes())).await
    }

    pub(super) async fn ask_rename(
        &self,
        thread: u32,
        (dir, name): (InodeId, &str),
        (new_dir, new_name): (InodeId, &str),
        flags: u32,
    ) -> Result<(), Errno> {
        let (sent, call) = self.begin(thread, Request::Rename, dir).await;
        let [name, new_name] = [name, new_name].map(|name| Bytes::from(name.to_owned()));
        sent.waited_by_path(
            call,
            sent.frontend.rename(call, name, (new_dir, new_name), flags, None),
        )
        .await
    }

    // ---- open files ----

    /// Creates a file and opens it.
    pub(super) async fn ask_create(
        &self,
        thread: u32,
        dir: InodeId,
        name: &str,
        flags: i32,
    ) -> Result<(Cacheable, OpenedFile), Errno> {
        let (sent, call) = self.begin(thread, Request::Create, dir).await;
        let new = NewFile { mode: CREATION_MODE, uid: 0, gid: 0, flags };
        let answer = async {
            let (found, opened) = sent.frontend.create(call, name.as_bytes(), new).await?;
            sent.shown(Ok(found)).map(|found| (found, opened))
        };
        sent.waited_by_path(call, answer).await
    }

    /// Opens a file. O_TRUNC is not among the flags: the kernel truncates the file afterwards.
    pub(super) async fn ask_open(
        &self,
        thread: u32,
        ino: InodeId,
        flags: i32,
    ) -> Result<OpenedFile, Errno> {
        let (sent, call) = self.begin(thread, Request::Open, ino).await;
        let flags = flags & !(O_CREAT | O_EXCL | O_TRUNC);
        sent.waited_by_path(call, sent.frontend.open(call, flags)).await
    }

    pub(super) async fn ask_bytes(
        &self,
        (thread, reading): (u32, Reading),
        (ino, handle): (InodeId, Handle),
        off: u64,
        len: usize,
    ) -> Result<Vec<u8>, Errno> {
        if reading != Reading::Ahead {
            self.dawdle().await;
        }
        let (sent, call) = self.begin(thread, Request::Read, ino).await;
        let read = ReadRequest { handle, off, len, for_pages: reading != Reading::Directly };
        if let Some(found) = sent.frontend.read_cached(call, read) {
            sent.inline();
            return Ok(found.concat());
        }
        let read = sent.frontend.read(call, read);
        let found = if matches!(reading, Reading::Itself | Reading::Directly) {
            sent.waited(read).await
        } else {
            read.await
        };
        found.map(|pieces| pieces.concat())
    }

    pub(super) async fn ask_write(
        &self,
        thread: u32,
        (ino, handle): (InodeId, Handle),
        (flags, route): (i32, Route),
        off: u64,
        data: &[u8],
    ) -> Result<usize, Errno> {
        self.dawdle().await;
        let late_ms = self.write_late_ms.load(std::sync::atomic::Ordering::Relaxed);
        if late_ms > 0 {
            tokio::time::sleep(Duration::from_millis(late_ms)).await;
        }

        let (sent, call) = self.begin(thread, Request::Write, ino).await;
        let request = WriteRequest { flags, route, clears_setid: !self.is_root(thread) };
        let writing = sent.frontend.begin_write(call, handle, request);
        if let Some(done) = sent.frontend.write_buffered(writing, off, data) {
            if let Some(outcome) = done.now() {
                sent.inline();
                return outcome;
            }
            return sent.waited(sent.frontend.answer(done)).await;
        }
        let data = Bytes::copy_from_slice(data);
        sent.waited(sent.frontend.write(writing, off, data)).await
    }

    pub(super) async fn ask_fsync(
        &self,
        thread: u32,
        (ino, handle): (InodeId, Handle),
    ) -> Result<(), Errno> {
        let (sent, call) = self.begin(thread, Request::Fsync, ino).await;
        sent.waited(sent.frontend.fsync(call, handle, false)).await
    }

    pub(super) async fn ask_flush(
        &self,
        thread: u32,
        (ino, handle): (InodeId, Handle),
    ) -> Result<(), Errno> {
        let (sent, call) = self.begin(thread, Request::Flush, ino).await;
        sent.waited(sent.frontend.flush(call, handle, process_owner(thread))).await
    }

    /// Tells the client that a file is closed. No thread waits for that.
    pub(super) async fn tell_release(&self, ino: InodeId, handle: Handle) {
        let (sent, call) = self.begin(0, Request::Release, ino).await;
        sent.frontend.release(call, handle).await;
    }

    // ---- open directories ----

    pub(super) async fn ask_opendir(&self, thread: u32, ino: InodeId) -> Result<OpenedDir, Errno> {
        let (sent, call) = self.begin(thread, Request::Opendir, ino).await;
        if let Some(opened) = sent.frontend.open_directory_cached(call) {
            sent.inline();
            return sent.waited(async { opened }).await;
        }
        sent.waited_by_path(call, sent.frontend.open_directory(call)).await
    }

    /// The entries after `offset`, as many as fit into an answer, each with its time to live.
    pub(super) async fn ask_entries(
        &self,
        thread: u32,
        (ino, handle): (InodeId, u64),
        offset: u64,
        with_attrs: bool,
    ) -> Result<Vec<(ListedEntry, Duration)>, Errno> {
        let kind = if with_attrs { Request::Readdirplus } else { Request::Readdir };
        let (sent, call) = self.begin(thread, kind, ino).await;
        let (call, dir) = sent.frontend.directory(call, handle);
        let mut found = Vec::new();
        let mut room = LISTING_BYTES;
        let mut add = |entry: &ListedEntry, ttl: Duration| {
            let bytes = ENTRY_BYTES[usize::from(with_attrs)] + entry.name.len();
            let bytes = bytes.next_multiple_of(8);
            let is_full = bytes > room;
            if !is_full {
                room -= bytes;
                found.push((entry.clone(), ttl));
            }
            is_full
        };
        if let Some(entries) = sent.frontend.list_cached(call, &dir, offset) {
            sent.inline();
            sent.frontend.fill(call, &dir, entries, &mut add);
        } else {
            let answer = async {
                let entries = sent.frontend.list(call, &dir, offset).await?;
                sent.frontend.fill(call, &dir, entries, &mut add);
                Ok::<(), Errno>(())
            };
            sent.waited(answer).await?;
        }
        Ok(found)
    }

    pub(super) async fn ask_fsyncdir(
        &self,
        thread: u32,
        ino: InodeId,
        handle: u64,
    ) -> Result<(), Errno> {
        let (sent, call) = self.begin(thread, Request::Fsyncdir, ino).await;
        sent.waited(sent.frontend.sync_directory(call, handle)).await
    }

    pub(super) fn tell_releasedir(&self, ino: InodeId, handle: u64) {
        self.tell(move |to| {
            to.close_directory(
                to.begin(Caller { thread: 0, user: 0 }, Request::Releasedir, ino),
                handle,
            )
        });
    }
}
