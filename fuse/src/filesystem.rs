//! The methods that fuser calls on its session threads, one for each kind of request.

use crate::answering::{self, of_kernel};
use crate::callers::{CAP_FSETID, capable};
use crate::convert::{errno, kind_of_node, new_mode, set_time};
use crate::gate::Turn;
use crate::init;
use crate::locks::KernelLock;
use crate::shared::{Shared, attr, attr_with_birth, created, done, entry, opened, pieces};
use bytes::Bytes;
use fuser::*;
use mooseng_client::kernel::{
    Call, Caller, NO_USER, ReadRequest, Request as Kind, is_always_asked,
};
use mooseng_client::{Handle, NewFile, NewNode, SetAttr};
use mooseng_core::pb::FileKind;
use mooseng_core::posix::SNAPSHOTS_DIR;
use mooseng_core::seam::Spawner;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

pub(crate) struct MooseFilesystem {
    pub(crate) shared: Arc<Shared>,
    pub(crate) runtime: Spawner,
}

impl MooseFilesystem {
    pub(crate) fn new(shared: Arc<Shared>, runtime: tokio::runtime::Handle) -> MooseFilesystem {
        let runtime = Spawner::from(runtime);
        let weak = Arc::downgrade(&shared);
        runtime.spawn(mooseng_core::seam::keep_running("requests", move || {
            answering::tick(weak.clone())
        }));
        MooseFilesystem { shared, runtime }
    }

    /// Must be called once for each request about an inode, before all else. The turn must last
    /// until its handler returns.
    fn begin(&self, request: &Request, ino: INodeNo, kind: Kind) -> (Call, Turn<'_>) {
        // The kernel leaves the user out only with `allow_idmap`. Such a request has the rights of
        // a stranger wherever the client judges in the kernel's place.
        let user = request.uid().unwrap_or(NO_USER);
        let caller = Caller { thread: request.pid(), user };
        let frontend = &self.shared.frontend;
        (
            frontend.begin(caller, kind, frontend.meant(self.shared.root.inner(ino))),
            Turn(&self.shared.gate),
        )
    }

    /// The same for a request through an open directory.
    fn begin_in(
        &self,
        request: &Request,
        ino: INodeNo,
        open: FileHandle,
        kind: Kind,
    ) -> (Call, Turn<'_>) {
        let (mut call, turn) = self.begin(request, ino, kind);
        call.ino = self.shared.frontend.opened_as(self.shared.root.inner(ino), open.0);
        (call, turn)
    }

    /// Counts a request that was answered without waiting.
    pub(crate) fn inline(&self) {
        self.shared.frontend.counters.count(Kind::Inline);
    }
}

pub(crate) fn bytes(name: &OsStr) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// The caller's group. No group has the id `u32::MAX`.
fn group(request: &Request) -> u32 {
    request.gid().unwrap_or(u32::MAX)
}

impl Filesystem for MooseFilesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        // Linux got this flag together with the coherence of direct I/O and cached pages.
        if config.capabilities().contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP) {
            self.shared.frontend.allow_direct_io();
        }
        if config.capabilities().contains(InitFlags::FUSE_HAS_EXPIRE_ONLY) {
            self.shared.frontend.allow_expiry();
        }
        let checked_reads = self.shared.frontend.needs_checked_reads();
        let acls = self.shared.client.grant().all_as.is_none();
        let Shared { locks, allow_idmap, .. } = *self.shared;
        let granted =
            init::negotiate(config, init::Chosen { locks, checked_reads, acls, allow_idmap });
        let _ = self.shared.granted.set(granted);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if let Some(ino) = self.shared.kernel.probed(name) {
            let (call, _turn) = self.begin(request, ino, Kind::Other);
            return entry(reply, self.shared.frontend.probed(call));
        }
        let (call, _turn) = self.begin(request, parent, Kind::Lookup);
        if name == SNAPSHOTS_DIR && !call.ino.is_past() {
            return self.look_up_snapshots(call, reply);
        }
        if let Some(outcome) = self.shared.frontend.lookup_cached(call, name.as_bytes()) {
            self.inline();
            return entry(reply, outcome);
        }
        let name = bytes(name);
        self.spawn_for(call, (reply, entry), |shared| {
            let work = async move { shared.root.shown(shared.frontend.lookup(call, &name).await) };
            crate::callers::in_group(request.gid(), work)
        });
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        self.shared.frontend.forget(self.shared.root.inner(ino), lookups);
    }

    fn getattr(&self, request: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let (call, _turn) = self.begin(request, ino, Kind::Getattr);
        let known = || self.shared.client.known_attr(call.ino);
        if call.ino.is_past() && known().is_none_or(|it| is_always_asked(&it)) && fh.is_none() {
            return self.get_past_attributes(call, reply);
        }
        self.get_attributes(call, fh, (reply, attr));
    }

    /// The kernel sends this in place of getattr if a program wants a time of birth that the kernel
    /// has not cached.
    fn statx(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: Option<FileHandle>,
        _mask: StatxMask,
        reply: ReplyStatx,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Getattr);
        self.get_attributes(call, fh, (reply, attr_with_birth));
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: fuser::SetAttr,
        handle: Option<FileHandle>,
        kills_setid: bool,
        reply: ReplyAttr,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Setattr);
        let call = call.through(handle.map(|handle| Handle(handle.0)));
        let fuser::SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        // The kernel sets the flag for a change of size if the caller lacks CAP_FSETID, and for
        // every change of owner. The masters clear setuid and setgid at a change of owner by
        // themselves.
        let kill_priv = size.is_some() && kills_setid;
        let set = SetAttr {
            mode: mode.map(|mode| mode.bits().into()),
            uid,
            gid,
            size,
            atime: atime.map(set_time),
            mtime: mtime.map(set_time),
            kill_priv,
        };
        self.set_attributes(call, group(request), set, reply);
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        let (call, _turn) = self.begin(request, ino, Kind::Readlink);
        self.spawn_for(call, (reply, pieces), move |shared| async move {
            let target = shared.frontend.settle(call, shared.client.readlink(call.ino).await)?;
            Ok(vec![target])
        });
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        rdev: u32,
        Owner { uid, gid, .. }: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (call, _turn) = self.begin(request, parent, Kind::Mknod);
        let Some(kind) = kind_of_node(kind) else { return reply.error(Errno::EINVAL) };
        let new = NewNode { kind, mode: new_mode(mode, umask), uid, gid, rdev };
        let name = bytes(name);
        self.spawn_for(call, (reply, entry), move |shared| async move {
            shared.frontend.mknod(shared.changing(call, gid).await?, &name, new).await
        });
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        Owner { uid, gid, .. }: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (call, _turn) = self.begin(request, parent, Kind::Mkdir);
        let new =
            NewNode { kind: FileKind::Directory, mode: new_mode(mode, umask), uid, gid, rdev: 0 };
        let name = bytes(name);
        self.spawn_for(call, (reply, entry), move |shared| async move {
            shared.frontend.mkdir(shared.changing(call, gid).await?, &name, new).await
        });
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (call, _turn) = self.begin(request, parent, Kind::Unlink);
        let name = bytes(name);
        self.spawn_for(call, (reply, done), move |shared| async move {
            shared.frontend.unlink(call, &name).await
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (call, _turn) = self.begin(request, parent, Kind::Rmdir);
        let name = bytes(name);
        self.spawn_for(call, (reply, done), move |shared| async move {
            shared.frontend.rmdir(call, &name).await
        });
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        link_name: &OsStr,
        target: &Path,
        Owner { uid, gid, .. }: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (call, _turn) = self.begin(request, parent, Kind::Symlink);
        let name = bytes(link_name);
        let target = bytes(target.as_os_str());
        self.spawn_for(call, (reply, entry), move |shared| async move {
            shared
                .frontend
                .symlink(shared.changing(call, gid).await?, &name, &target, uid, gid)
                .await
        });
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, parent, Kind::Rename);
        let whiteout = match (flags.contains(RenameFlags::RENAME_WHITEOUT), owner) {
            (true, Some(Owner { uid, gid, .. })) => Some(mooseng_core::pb::Owner { uid, gid }),
            (true, None) => return reply.error(Errno::EINVAL),
            (false, _) => None,
        };
        let flags = flags.difference(RenameFlags::RENAME_WHITEOUT).bits();
        let name = bytes(name);
        let new_name = bytes(new_name);
        let gid = group(request);
        self.spawn_for(call, (reply, done), move |shared| async move {
            let new = (shared.changed(call, gid, shared.root.inner(new_parent)).await?, new_name);
            shared.frontend.rename(call, name, new, flags, whiteout).await
        });
    }

    fn link(
        &self,
        request: &Request,
        ino: INodeNo,
        new_parent: INodeNo,
        new_name: &OsStr,
        reply: ReplyEntry,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Link);
        let name = bytes(new_name);
        let gid = group(request);
        self.spawn_for(call, (reply, entry), move |shared| async move {
            let parent = shared.changed(call, gid, shared.root.inner(new_parent)).await?;
            shared.frontend.link(call, parent, &name).await
        });
    }

    /// The kernel truncates a file at its open by setattr, so only that request clears setuid and
    /// setgid.
    fn open(
        &self,
        request: &Request,
        ino: INodeNo,
        flags: OpenFlags,
        _kills_setid: bool,
        reply: ReplyOpen,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Open);
        self.spawn_for(call, (reply, opened), move |shared| async move {
            shared.frontend.open(call, flags.0).await
        });
    }

    fn read(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Read);
        // The kernel names the owner of locks in exactly those requests that bypass its pages.
        let handle = Handle(handle.0);
        let for_pages = owner.is_none();
        self.read_file(
            call,
            ReadRequest { handle, off: offset, len: size as usize, for_pages },
            reply,
        );
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Write);
        self.write_file(call, handle, offset, data, (write_flags, flags), reply);
    }

    fn flush(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Flush);
        self.spawn(call, (reply, done), move |shared| async move {
            shared.frontend.flush(call, Handle(handle.0), owner.0).await
        });
    }

    fn release(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Release);
        self.spawn(of_kernel(call), (reply, done), move |shared| async move {
            shared.frontend.release(call, Handle(handle.0)).await;
            Ok(())
        });
    }

    fn getlk(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        typ: LockType,
        reply: ReplyLock,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Lock);
        self.find_lock(call, (handle, owner), KernelLock::range(start, end, typ, 0), reply);
    }

    fn setlk(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        typ: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Lock);
        self.set_lock(
            (call, request.request_id()),
            (handle, owner),
            KernelLock::range(start, end, typ, pid),
            sleep,
            reply,
        );
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        typ: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Lock);
        self.set_lock(
            (call, request.request_id()),
            (handle, owner),
            KernelLock::whole(typ, pid),
            sleep,
            reply,
        );
    }

    /// A signal ends only a wait for a lock, as on a local filesystem. If the handler of that
    /// request has not recorded it yet, fuser calls this again when the handler has returned.
    fn interrupt(&self, _: &Request, interrupted: RequestId) -> Result<(), Errno> {
        self.shared.lock_waits.end(interrupted);
        Ok(())
    }

    fn fsync(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        datasync: bool,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Fsync);
        self.spawn(call, (reply, done), move |shared| async move {
            shared.frontend.fsync(call, Handle(handle.0), datasync).await
        });
    }

    fn opendir(&self, request: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        let (call, _turn) = self.begin(request, ino, Kind::Opendir);
        self.open_directory(call, reply);
    }

    fn readdir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let (call, _turn) = self.begin_in(request, ino, handle, Kind::Readdir);
        self.list(call, handle, offset, reply);
    }

    fn readdirplus(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let (call, _turn) = self.begin_in(request, ino, handle, Kind::Readdirplus);
        self.list(call, handle, offset, reply);
    }

    fn releasedir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin_in(request, ino, handle, Kind::Releasedir);
        self.shared.frontend.close_directory(call, handle.0);
        reply.ok();
    }

    fn fsyncdir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Fsyncdir);
        self.spawn(call, (reply, done), move |shared| async move {
            shared.frontend.sync_directory(call, handle.0).await
        });
    }

    fn syncfs(&self, request: &Request, ino: INodeNo, reply: ReplyEmpty) {
        let (call, _turn) = self.begin(request, ino, Kind::Fsync);
        self.spawn(call, (reply, done), move |shared| async move {
            shared.sync_all().await.map_err(|(errno, _)| errno)
        });
    }

    /// The kernel asks only where it does not check permissions itself.
    fn access(&self, request: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let (call, _turn) = self.begin(request, ino, Kind::Other);
        self.spawn_for(call, (reply, done), move |shared| async move {
            shared.frontend.settle(call, shared.client.permit(call.ino, mask.bits() as u32).await)
        });
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let (call, _turn) = self.begin(request, ino, Kind::Statfs);
        self.space(call, reply);
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kills_setgid: bool,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Setxattr);
        self.shared.frontend.sees_xattr(call.ino, name.as_bytes());
        self.set_xattr((call, group(request)), name, value, flags.bits(), reply);
    }

    fn getxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Getxattr);
        self.shared.frontend.sees_xattr(call.ino, name.as_bytes());
        self.get_xattr(call, name, size, reply);
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let (call, _turn) = self.begin(request, ino, Kind::Listxattr);
        self.list_xattrs(call, size, reply);
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (call, _turn) = self.begin(request, ino, Kind::Removexattr);
        self.remove_xattr(call, name, reply);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        OpenFlags(flags): OpenFlags,
        _kills_setid: bool,
        Owner { uid, gid, .. }: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let (call, _turn) = self.begin(request, parent, Kind::Create);
        let new = NewFile { mode: new_mode(mode, umask), uid, gid, flags };
        let name = bytes(name);
        self.spawn_for(call, (reply, created), move |shared| async move {
            shared.frontend.create(shared.changing(call, gid).await?, &name, new).await
        });
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        OpenFlags(flags): OpenFlags,
        _kills_setid: bool,
        Owner { uid, gid, .. }: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let (call, _turn) = self.begin(request, parent, Kind::Create);
        let new = NewFile { mode: new_mode(mode, umask), uid, gid, flags };
        self.spawn_for(call, (reply, created), move |shared| async move {
            shared.frontend.create_nameless(call, new).await
        });
    }

    fn ioctl(
        &self,
        request: &Request,
        ino: INodeNo,
        _handle: FileHandle,
        _flags: IoctlFlags,
        _command: u32,
        _input: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        let _turn = self.begin(request, ino, Kind::Other);
        reply.error(Errno::ENOTTY);
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Other);
        let handle = Handle(handle.0);
        let clears_setid = !capable(call.caller, CAP_FSETID);
        self.spawn(call, (reply, done), move |shared| async move {
            shared
                .frontend
                .allocate(call, handle, (offset, length), mode.bits(), clears_setid)
                .await
        });
    }

    fn lseek(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let (call, _turn) = self.begin(request, ino, Kind::Lseek);
        let whence = match whence {
            Whence::Data => libc::SEEK_DATA,
            Whence::Hole => libc::SEEK_HOLE,
        };
        let send = |reply: ReplyLseek, found: Result<u64, _>| match found {
            Ok(at) => reply.offset(at),
            Err(error) => reply.error(errno(error)),
        };
        self.spawn(call, (reply, send), move |shared| async move {
            shared.frontend.seek(call, Handle(handle.0), offset, whence).await
        });
    }

    fn copy_file_range(
        &self,
        request: &Request,
        _ino_in: INodeNo,
        handle_in: FileHandle,
        offset_in: u64,
        ino_out: INodeNo,
        handle_out: FileHandle,
        offset_out: u64,
        len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        let (call, _turn) = self.begin(request, ino_out, Kind::Other);
        let from = (Handle(handle_in.0), offset_in);
        let to = (Handle(handle_out.0), offset_out);
        // Before Linux 6.18 the reply has 32 bits for the number of bytes.
        let len = len.min(1 << 31);
        let clears_setid = !capable(call.caller, CAP_FSETID);
        let send = |reply: ReplyCopyFileRange, copied: Result<u64, _>| match copied {
            Ok(bytes) => reply.copied(bytes),
            Err(error) => reply.error(errno(error)),
        };
        self.spawn(call, (reply, send), move |shared| async move {
            shared.frontend.copy_range(call, from, to, len, clears_setid).await
        });
    }
}
