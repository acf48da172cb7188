//! Names and attributes, which the kernel caches for a while.

use super::view::ALWAYS;
use super::{Call, Frontend, export};
use crate::client::cache::truncated_tail::APPLIED_AFTER;
use crate::client::{Attempt, NewNode, SetAttr};
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::pb::{Attr, FileKind};
use crate::seam::now;
use std::time::Duration;

/// Attributes of an inode for the kernel.
#[derive(Clone, Copy, Debug)]
pub struct Cacheable {
    pub attr: Attr,
    /// How long the kernel may cache them, and the name if the request was about one.
    pub ttl: Duration,
}

impl Frontend {
    /// [`Frontend::lookup`] from the client's caches; `None` if the masters must be asked.
    pub fn lookup_cached(&self, call: Call, name: &[u8]) -> Option<Result<Cacheable, Errno>> {
        if export::is_dots(name) || call.attempt == Attempt::Second || self.is_squashed(call) {
            return None;
        }
        let found = self.client.lookup_cached(call.ino, name)?;
        if found.as_ref().is_ok_and(|attr| self.is_too_early(attr)) {
            return None;
        }
        Some(self.entry(call, call.ino, found))
    }

    /// Finds a name in a directory.
    pub async fn lookup(&self, call: Call, name: &[u8]) -> Result<Cacheable, Errno> {
        let parent = call.ino;
        let found = if export::is_dots(name) {
            export::lookup(&self.client, parent, name).await
        } else if call.attempt == Attempt::Second {
            // In the first attempt, cached names led this call to a removed file or directory. So the masters are
            // asked.
            let lookup = self.client.lookup_now(parent, name);
            match call.caller.thread {
                0 => self.callers.unnumbered.look_up(lookup).await,
                _ => lookup.await,
            }
        } else {
            self.client.lookup(parent, name).await
        };
        self.wait_for_reads(&found).await;
        self.entry(call, parent, found)
    }

    /// [`Frontend::getattr`] from the client's caches; `None` if the masters must be asked.
    pub fn getattr_cached(&self, call: Call) -> Option<Result<Cacheable, Errno>> {
        let attr = self.client.getattr_cached(call.ino)?;
        if self.is_too_early(&attr) { None } else { Some(self.attributes(call, Ok(attr))) }
    }

    /// The attributes of an inode.
    pub async fn getattr(&self, call: Call) -> Result<Cacheable, Errno> {
        let found = self.client.getattr(call.ino).await;
        self.wait_for_reads(&found).await;
        self.attributes(call, found)
    }

    /// Changes attributes.
    pub async fn setattr(&self, call: Call, set: SetAttr) -> Result<Cacheable, Errno> {
        self.check_lock(call, &set)?;
        let changed = self.client.setattr_by(call.ino, set, call.caller.thread).await;
        let attr = self.settle(call, changed)?;
        if set.size.is_none() {
            self.wait_for_reads(&Ok(attr)).await;
        }
        self.view.sends_attributes(call.ino, attr.change);
        if self.view.answers_change(call.ino, &attr, &set) {
            return Ok(self.send_other_mtime(attr));
        }
        Ok(Cacheable { attr, ttl: self.ttl_of(None, call.ino) })
    }

    /// Creates a FIFO, socket, device or regular file.
    pub async fn mknod(
        &self,
        mut call: Call,
        name: &[u8],
        new: NewNode,
    ) -> Result<Cacheable, Errno> {
        if new.kind == FileKind::Socket {
            // Sockets are created by bind(2), which the kernel does not repeat after ESTALE. So the first attempt must
            // get the final errno, like a second one.
            call.attempt = Attempt::Second;
        }
        let made = self.client.mknod(call.ino, name, new).await;
        self.entry(call, call.ino, made)
    }

    /// Creates a directory.
    pub async fn mkdir(&self, call: Call, name: &[u8], new: NewNode) -> Result<Cacheable, Errno> {
        let made = self.client.mkdir(call.ino, name, new).await;
        self.entry(call, call.ino, made)
    }

    /// Creates a symbolic link.
    pub async fn symlink(
        &self,
        call: Call,
        name: &[u8],
        target: &[u8],
        uid: u32,
        gid: u32,
    ) -> Result<Cacheable, Errno> {
        let made = self.client.symlink(call.ino, name, target, uid, gid).await;
        self.entry(call, call.ino, made)
    }

    /// Gives an inode another name.
    pub async fn link(&self, call: Call, parent: InodeId, name: &[u8]) -> Result<Cacheable, Errno> {
        let made = self.client.link(call.ino, parent, name).await;
        self.wait_for_reads(&made).await;
        self.entry(call, parent, made)
    }

    /// Whether the kernel must not get these attributes yet; see [`Frontend::wait_for_reads`].
    fn is_too_early(&self, attr: &Attr) -> bool {
        let tail = self.view.outdated_tail(InodeId(attr.inode), attr.size);
        tail.is_some_and(|tail| now() < tail.read_at + APPLIED_AFTER)
    }

    /// Must be called before attributes go to the kernel that may show a size which another mount has changed. If the
    /// file has grown, waits until the threads that have just read its old end have got their bytes. Linux drops the
    /// page with the old end by itself, but only after it has recorded the new size.
    ///
    /// The kernel must not be told to drop the page here: it would then ignore the attributes that this request asks
    /// for, and a read would still end at the old size.
    async fn wait_for_reads(&self, found: &Result<Attr, Errno>) {
        let Ok(attr) = found else { return };
        let ino = InodeId(attr.inode);
        if let Some(tail) = self.view.outdated_tail(ino, attr.size) {
            tokio::time::sleep(now().until(tail.read_at + APPLIED_AFTER)).await;
        }
    }

    /// The answer to a request about a name in the directory `parent`.
    fn entry(
        &self,
        call: Call,
        parent: InodeId,
        outcome: Result<Attr, Errno>,
    ) -> Result<Cacheable, Errno> {
        let attr = self.settle(call, outcome)?;
        Ok(self.send(call, Some(parent), attr))
    }

    /// The answer to a request about an inode.
    fn attributes(&self, call: Call, outcome: Result<Attr, Errno>) -> Result<Cacheable, Errno> {
        let attr = self.settle(call, outcome)?;
        Ok(self.send(call, None, attr))
    }

    /// Attributes that the kernel gets now; with `parent` together with a name in this directory.
    pub(super) fn send(&self, call: Call, parent: Option<InodeId>, attr: Attr) -> Cacheable {
        let ino = InodeId(attr.inode);
        if parent.is_some() {
            self.names(ino);
        }
        let hidden = self.view.answers_question(ino, &attr, call.asked);
        if hidden.is_some_and(|known| !self.client.is_own_since(ino, known)) {
            return self.send_other_mtime(attr);
        }
        Cacheable { attr, ttl: self.ttl_of(parent, ino) }
    }

    /// Attributes with an mtime that is one nanosecond later than the file's. The kernel asks again at once, and drops
    /// its pages of the file, which may have old content.
    fn send_other_mtime(&self, mut attr: Attr) -> Cacheable {
        crate::mark!("mtime shown a nanosecond later");
        attr.mtime_ns = attr.mtime_ns.saturating_add(1);
        self.view.answers_question(InodeId(attr.inode), &attr, ALWAYS);
        Cacheable { attr, ttl: Duration::ZERO }
    }

    /// How long the kernel may cache the attributes of an inode, and with `parent` also its name in this directory.
    pub(super) fn ttl_of(&self, parent: Option<InodeId>, ino: InodeId) -> Duration {
        if parent.is_some() && self.callers.unnumbered.is_uncacheable(ino) {
            return Duration::ZERO;
        }
        self.ttl.min(self.client.usable_for(parent, ino))
    }
}
