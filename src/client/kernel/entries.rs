//! Names and attributes, which the kernel caches for a while.

use super::file::Wait;
use super::promises::Name;
use super::{Call, Frontend, Request, export, is_always_asked};
use crate::cache::validity::Fact;
use crate::{Attempt, Handle, NewNode, SetAttr};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind, Owner};
use mooseng_core::seam::now;
use mooseng_core::{guard, mark};
use std::time::Duration;

/// Attributes of an inode for the kernel.
#[derive(Clone, Copy, Debug)]
pub struct Cacheable {
    pub attr: Attr,
    /// How long the kernel may cache them.
    pub ttl: Duration,
    /// How long it may cache the name if the request was about one.
    pub name_ttl: Duration,
}

impl Cacheable {
    /// Attributes and a name with the same time to live.
    pub fn new(attr: Attr, ttl: Duration) -> Cacheable {
        Cacheable { attr, ttl, name_ttl: ttl }
    }

    /// How long the kernel may cache the attributes in the answer to a name. There it keeps the
    /// ACLs that it has cached, and it drops them only when it asks for attributes by themselves
    /// (invariant Z3).
    pub fn ttl_beside_name(&self) -> Duration {
        if self.attr.has_acl.is_some() || is_always_asked(&self.attr) {
            Duration::ZERO
        } else {
            self.ttl
        }
    }
}

impl Frontend {
    /// [`Frontend::lookup`] from the client's caches; `None` if the masters must be asked.
    pub fn lookup_cached(&self, call: Call, name: &[u8]) -> Option<Result<Cacheable, Errno>> {
        let must_wait = call.attempt == Attempt::Second
            || self.drops_old_name()
            || self.earlier_renames.reads_queue_until().is_some()
            || self.earlier_renames.end_in(call.ino).is_some();
        if export::is_dots(name) || must_wait || self.is_squashed(call) {
            return None;
        }
        let found = self.client.lookup_cached(call.ino, name)?;
        let must_wait = |attr| {
            self.files.is_too_early(attr)
                || self.old_name(call.ino, attr).is_some()
                || !self.former_names((call.ino, name), attr).is_empty()
                || self.may_hold_unknown_name(call.ino, InodeId(attr.inode))
        };
        if found.as_ref().is_ok_and(must_wait) {
            return None;
        }
        Some(self.entry(call, (call.ino, name), found))
    }

    /// Finds a name in a directory.
    pub async fn lookup(&self, call: Call, name: &[u8]) -> Result<Cacheable, Errno> {
        let call = self.callers.for_lookup(call, name);
        self.await_queue().await;
        let _doubt = self.revoker.keep_doubt(call.ino);
        self.await_old_names().await;
        let parent = call.ino;
        let _locked = self.revoker.lock(call.ino, false);
        // The rare ways are boxed, because each request pays for the size of this future.
        let mut found = if export::is_dots(name) {
            Box::pin(export::lookup(&self.client, parent, name)).await
        } else if call.attempt == Attempt::Second {
            // In the first attempt, cached names led this call to a removed file or directory. So
            // the masters are asked.
            let lookup = Box::pin(self.client.lookup_now(parent, name));
            match call.caller.thread {
                0 => self.callers.unnumbered.look_up(lookup).await,
                _ => lookup.await,
            }
        } else {
            self.client.lookup(parent, name).await
        };
        if let Some(attr) = found.as_ref().ok().filter(|_| !export::is_dots(name)) {
            let former = self.former_names((parent, name), attr);
            let may_be_held = !former.is_empty()
                || self.earlier_renames.end_in(parent).is_some()
                || self.may_hold_unknown_name(parent, InodeId(attr.inode));
            if may_be_held
                && let Some(stand_in) = Box::pin(self.stand_in_for(call, name, attr, former)).await
            {
                return self.settle(call, Ok(stand_in));
            }
            self.drop_old_name(parent, attr).await;
        }
        self.files.make_way(found.as_mut().ok()).await;
        self.entry(call, (parent, name), found)
    }

    /// [`Frontend::getattr`] from the client's caches; `None` if the masters must be asked.
    pub fn getattr_cached(&self, call: Call) -> Option<Result<Cacheable, Errno>> {
        let attr = self.client.getattr_cached(call.ino)?;
        let must_wait = self.files.is_too_early(&attr)
            || self.is_for_unsure_read(call)
            || self.revoker.is_behind_in(&attr);
        (!must_wait && !self.drops_old_name()).then(|| self.attributes(call, Ok(attr)))
    }

    /// [`Frontend::getattr_cached`] for a busy directory. `checks_rights` says whether it is certain
    /// that the kernel asks only to check a permission, so that no program sees the old times.
    pub fn rights_cached(
        &self,
        call: Call,
        checks_rights: impl FnOnce() -> bool,
    ) -> Option<Result<Cacheable, Errno>> {
        let may = self.is_busy_dir(call.ino) && !self.drops_old_name() && checks_rights();
        let attr = may.then(|| self.client.rights_cached(call.ino))??;
        mooseng_core::mark!("permission checked without the times");
        Some(self.attributes(call, Ok(attr)))
    }

    /// The attributes of an inode.
    pub async fn getattr(&self, call: Call) -> Result<Cacheable, Errno> {
        let _doubt = self.revoker.keep_doubt(call.ino);
        self.await_old_names().await;
        self.revoker.catch_up_in(call.ino).await;
        if let Some(handle) = self.reader_of_appends(call) {
            self.client.land(handle).await;
        }
        let mut found = self.client.getattr(call.ino).await;
        match &mut found {
            Ok(attr) if self.is_for_unsure_read(call) => self.files.refresh_for(attr, false).await,
            found => self.files.make_way(found.as_mut().ok()).await,
        }
        self.attributes(call, found)
    }

    /// Whether the kernel asks for the size at which a read ends, and might keep a wrong one
    /// (invariant P3).
    fn is_for_unsure_read(&self, call: Call) -> bool {
        let is_shared = || self.files.is(call.ino, |file| file.is_shared());
        call.handle.is_some() && (is_shared() || self.reader_of_appends(call).is_some())
    }

    /// The open file for whose read the kernel asks for the size, if the file has floating bytes.
    /// The read ends at that size, so it must include them wherever they come to lie (invariant
    /// K3).
    fn reader_of_appends(&self, call: Call) -> Option<Handle> {
        let open = self.client.handles.get(call.handle?).ok()?;
        let reads_pages = open.readable() && !self.bypasses_pages(call.handle?);
        let floats = || guard!(READ_ENDS_BEFORE_OWN_APPEND, open.inode.lock().floats());
        call.handle.filter(|_| reads_pages && floats())
    }

    /// The answer to the lookup by which [`super::KernelCache::probe_size`] reaches the inode of
    /// this call.
    pub fn probed(&self, call: Call) -> Result<Cacheable, Errno> {
        let is_probed = self.files.is(call.ino, |file| file.is_probing() || file.is_refreshing);
        let attr = self.client.known_attr(call.ino).filter(|_| is_probed).ok_or(Errno::ENOENT)?;
        self.names(call.ino);
        self.view.shows(&attr, self.client.losses());
        if self.files.is(call.ino, |file| file.tail_below(attr.size).is_some()) {
            // The file has grown again. After a drop the kernel ignores this answer.
            self.cache.drop_attributes(call.ino);
        }
        Ok(Cacheable::new(attr, Duration::ZERO))
    }

    /// Changes attributes.
    pub async fn setattr(&self, call: Call, set: SetAttr) -> Result<Cacheable, Errno> {
        self.check_lock(call, &set)?;
        self.check_path(call)?;
        let _locked = self.revoker.lock(call.ino, true);
        self.files.has_counted(call.ino);
        // A refresh goes on as soon as it sees this request wait, and forgets the kernel's former
        // sizes.
        let mut kept = self.kept_size(call, &set);
        if kept.is_none() && set.size.is_some() && self.files.regain_share(call.ino).await {
            kept = self.kept_size(call, &set);
        }
        let resizing = match set.size {
            Some(_) => self.files.waits(call.ino, Wait::Resize, 0..0),
            None => self.files.waits(call.ino, Wait::Write, 0..0),
        };
        let changed = match kept {
            Some((handle, size)) => self.client.keep_size(handle, size, set.kill_priv).await,
            None => self.client.setattr_by(call.ino, set, call.caller.thread).await,
        };
        let mut attr = self.settle(call, changed)?;
        if set.size.is_none() {
            self.files.make_way(Some(&mut attr)).await;
        } else {
            self.drop_uncovered(call.ino, attr.size).await;
            attr = self.client.known_attr(call.ino).unwrap_or(attr);
        }
        self.view.sets(&attr, self.client.losses());
        self.files.with(call.ino, |file| file.resizes(&attr));
        drop(resizing);
        // The kernel would take these attributes even after it was told to drop them, so no share
        // may cover them.
        Ok(Cacheable::new(attr, self.ttl.min(self.client.cache.timed_for(None, call.ino))))
    }

    /// The descriptor and size of a truncation that must not change the size (invariant P4). After
    /// a failed direct write the kernel truncates the file to the size that it has, and its request
    /// looks like that of ftruncate(2).
    fn kept_size(&self, call: Call, set: &SetAttr) -> Option<(Handle, u64)> {
        let handle = call.handle?;
        let size = set.size?;
        let inode = self.client.cache.table.peek(call.ino)?;
        let _no_notice = self.client.cache.shares.passing_on.lock();
        let (is_held, is_current) = {
            let state = inode.lock();
            (state.is_held(now()), state.reasons(Fact::Attributes).is_current(now()))
        };
        let is_plain = SetAttr { size: None, kill_priv: false, ..*set }.is_empty() && !is_held;
        let present = self.files.present(call.ino);
        let is_kept =
            is_plain && self.files.is(call.ino, |file| file.keeps_size(size, &present, is_current));
        guard!(FAILED_WRITE_CUTS_FILE, is_kept).then_some((handle, size))
    }

    /// Sets an ACL. `keeps_setgid` tells whether the caller may keep that bit on an inode of a
    /// group.
    pub async fn set_acl(
        &self,
        call: Call,
        (name, value): (&[u8], &[u8]),
        keeps_setgid: impl Fn(u32) -> bool,
    ) -> Result<(), Errno> {
        self.check_path(call)?;
        let attr = self.client.getattr(call.ino).await.map_err(|error| self.failed(call, error))?;
        let kill_setgid = attr.mode & libc::S_ISGID != 0 && !keeps_setgid(attr.gid);
        let done = self.client.set_acl(call.ino, name, value, kill_setgid).await;
        if self.client.grant().all_as.is_some() {
            // A kernel that does not evaluate ACLs does not expect them to change the mode.
            self.cache.drop_attributes(call.ino);
        }
        self.settle(call, done)
    }

    /// Creates a FIFO, socket, device or regular file.
    pub async fn mknod(
        &self,
        mut call: Call,
        name: &[u8],
        new: NewNode,
    ) -> Result<Cacheable, Errno> {
        if new.kind == FileKind::Socket {
            // Sockets are created by bind(2), which the kernel does not repeat after ESTALE. So the
            // first attempt must get the final errno, like a second one.
            call.attempt = Attempt::Second;
        }
        self.check_whole_path(call)?;
        let _locked = self.revoker.lock(call.ino, true);
        self.listings.drop_listing(call.ino).await;
        let made = self.client.mknod(call.ino, name, new).await;
        self.entry(call, (call.ino, name), made)
    }

    /// Creates a directory.
    pub async fn mkdir(&self, call: Call, name: &[u8], new: NewNode) -> Result<Cacheable, Errno> {
        self.check_whole_path(call)?;
        let _locked = self.revoker.lock(call.ino, true);
        self.listings.drop_listing(call.ino).await;
        let made = self.client.mkdir(call.ino, name, new).await;
        self.entry(call, (call.ino, name), made)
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
        self.check_whole_path(call)?;
        let _locked = self.revoker.lock(call.ino, true);
        self.listings.drop_listing(call.ino).await;
        let made = self.client.symlink(call.ino, name, target, uid, gid).await;
        self.entry(call, (call.ino, name), made)
    }

    /// Gives an inode another name.
    pub async fn link(&self, call: Call, parent: InodeId, name: &[u8]) -> Result<Cacheable, Errno> {
        self.check_whole_path(call)?;
        let _locked = self.revoker.lock(parent, true);
        self.listings.drop_listing(parent).await;
        self.files.has_counted(call.ino);
        let mut made = self.client.link(call.ino, parent, name).await;
        self.files.make_way(made.as_mut().ok()).await;
        self.entry(call, (parent, name), made)
    }

    /// Removes a name, but not that of a directory.
    pub async fn unlink(&self, call: Call, name: &[u8]) -> Result<(), Errno> {
        self.check_whole_path(call)?;
        let _locked = self.revoker.lock(call.ino, true);
        self.note_locks(&[call.ino]);
        self.listings.drop_listing(call.ino).await;
        let _unlinking = self.files.unlinking(call.ino, name).await;
        self.settle_name(call, (call.ino, name), self.client.unlink(call.ino, name).await)
    }

    /// Removes an empty directory.
    pub async fn rmdir(&self, call: Call, name: &[u8]) -> Result<(), Errno> {
        self.check_whole_path(call)?;
        let removed =
            self.client.cache.hint(call.ino, name).map(|inode| self.revoker.lock(inode.id, true));
        let _locked = (self.revoker.lock(call.ino, true), removed);
        self.listings.drop_listing(call.ino).await;
        self.settle_name(call, (call.ino, name), self.client.rmdir(call.ino, name).await)
    }

    /// Renames a name in the directory of the call. `flags` are those of renameat2(2), but for
    /// RENAME_WHITEOUT, which is given as the whiteout's owner.
    pub async fn rename(
        &self,
        call: Call,
        name: Bytes,
        new: (InodeId, Bytes),
        flags: u32,
        whiteout: Option<Owner>,
    ) -> Result<(), Errno> {
        self.check_whole_path(call)?;
        let _locked = [call.ino, new.0].map(|dir| self.revoker.lock(dir, true));
        self.note_locks(&[call.ino, new.0]);
        // A directory that moves gets another `..`.
        let moved =
            [self.client.cache.hint(call.ino, &name), self.client.cache.hint(new.0, &new.1)];
        for dir in [call.ino, new.0].into_iter().chain(moved.iter().flatten().map(|inode| inode.id))
        {
            self.listings.drop_listing(dir).await;
        }
        let _unlinking = self.files.unlinking(new.0, &new.1).await;
        let renamed =
            self.client.rename_leaving(whiteout, (call.ino, &name), (new.0, &new.1), flags).await;
        if renamed.is_ok() {
            let ids = moved.map(|inode| inode.map(|inode| inode.id));
            self.renamed(
                [(call.ino, name.clone()), new.clone()],
                ids,
                flags & libc::RENAME_EXCHANGE != 0,
            );
        }
        self.settle_name(call, (call.ino, &name), renamed)
    }

    /// Records that the kernel has moved the first name to the second. `inodes` are those to which
    /// the names led before, as far as the client knows.
    fn renamed(&self, [old, new]: [Name; 2], inodes: [Option<InodeId>; 2], exchanges: bool) {
        let ways = [(&old, Some(&new)), (&new, exchanges.then_some(&old))];
        for (ino, (from, to)) in inodes.into_iter().zip(ways) {
            let Some(ino) = ino else { continue };
            let has_moved = self.view.moves(ino, (from.0, &from.1), to);
            if !has_moved || to.is_none() && self.stand_ins.was_any_given() {
                // The kernel may have changed a stand-in instead, and keeps its name of a directory.
                self.cache.drop_attributes(ino);
            }
            let is_renamed_dir = self.view.name_of(ino).is_some_and(|it| has_moved || it == *from);
            if let Some((parent, name)) = to.filter(|_| is_renamed_dir) {
                self.view.calls(ino, (*parent, name));
            }
        }
        self.carry_promises(&old, &new, exchanges);
    }

    /// Fails with ESTALE if any directory or symbolic link in the call's path may have been replaced.
    /// The kernel must be known to repeat the call.
    pub(super) fn check_whole_path(&self, call: Call) -> Result<(), Errno> {
        if self.has_doubtful_path(call) {
            mark!("path looked up anew while names are being dropped");
            return Err(self.failed(call, Errno::ESTALE));
        }
        Ok(())
    }

    /// Whether [`Frontend::check_whole_path`] fails.
    pub(super) fn has_doubtful_path(&self, call: Call) -> bool {
        let has_lapsed = || self.client.cache.shares.have_lapsed() && self.revoker.has_names();
        let is_doubtful = || self.revoker.doubts_all_paths() || has_lapsed();
        call.attempt == Attempt::First
            && !call.has_fresh_path
            && guard!(OPEN_PASSES_REPLACED_DIR, is_doubtful())
            && !self.callers.unnumbered.may_repeat(call)
            // The kernel's NFS server has no path, and would pass ESTALE on to its client.
            && !self.cache.is_kernel_thread(call.caller.thread)
    }

    /// Fails with ESTALE if the call may have reached its inode by a name that the kernel has not
    /// dropped yet, so that the kernel looks the path up again. A change of an open inode may come
    /// from a descriptor, and is not repeated.
    pub(super) fn check_path(&self, call: Call) -> Result<(), Errno> {
        let by_path =
            || matches!(call.kind, Request::Open | Request::Opendir) || !self.is_open(call.ino);
        let is_doubtful = guard!(DROPPED_NAME_STILL_USED, self.revoker.is_doubtful(call.ino));
        // The kernel has repeated the call already, and would pass a second ESTALE to the program.
        let is_fresh = guard!(FRESH_NAME_STAYS_DOUBTFUL, call.has_fresh_name);
        if is_doubtful && call.attempt == Attempt::First && !is_fresh && by_path() {
            return Err(self.failed(call, Errno::ESTALE));
        }
        match call.kind {
            Request::Open | Request::Opendir => self.check_whole_path(call),
            _ => Ok(()),
        }
    }

    /// The answer to a request about a name in a directory.
    fn entry(
        &self,
        call: Call,
        name: (InodeId, &[u8]),
        outcome: Result<Attr, Errno>,
    ) -> Result<Cacheable, Errno> {
        let attr = self.settle_name(call, name, outcome)?;
        Ok(self.send(call, Some(name), attr))
    }

    /// The answer to a request about an inode.
    fn attributes(&self, call: Call, outcome: Result<Attr, Errno>) -> Result<Cacheable, Errno> {
        let attr = self.settle(call, outcome)?;
        Ok(self.send(call, None, attr))
    }

    /// Attributes that the kernel gets now; with `name` together with that name in a directory.
    pub(super) fn send(&self, call: Call, name: Option<(InodeId, &[u8])>, attr: Attr) -> Cacheable {
        if let Some(name) = name {
            self.names_in(name, &attr);
            self.callers.has_found(call, name, InodeId(attr.inode));
        }
        self.view.shows(&attr, self.client.losses());
        let is_uncached =
            if name.is_some() { self.is_virtual(&attr) } else { is_always_asked(&attr) };
        let ttl_of = |fact| self.ttl_of(call, name, (&attr, fact));
        let ttl = if is_uncached { Duration::ZERO } else { ttl_of(Fact::Attributes) };
        let is_busy = ttl.is_zero() && name.is_some() && self.is_busy_dir(InodeId(attr.inode));
        let name_ttl = if is_busy { ttl_of(Fact::Rights) } else { ttl };
        Cacheable { attr: self.as_seen(call, attr), ttl, name_ttl }
    }

    fn is_busy_dir(&self, ino: InodeId) -> bool {
        self.client.cache.table.peek(ino).is_some_and(|it| it.lock().is_busy_dir(now()))
    }
}
