//! Contents of files: reading, writing, copying, allocating space.

use crate::answering::of_kernel;
use crate::callers::{CAP_FSETID, capable};
use crate::convert::errno;
use crate::filesystem::MooseFilesystem;
use crate::shared::{done, pieces, written};
use bytes::Bytes;
use fuser::*;
use mooseng::client::Handle;
use mooseng::client::kernel::{Call, ReadRequest, Route, WriteRequest};

impl MooseFilesystem {
    pub(crate) fn read_file(&self, call: Call, read: ReadRequest, reply: ReplyData) {
        if let Some(found) = self.shared.frontend.read_cached(call, read) {
            self.inline();
            return pieces(reply, Ok(found));
        }
        self.spawn(call, (reply, pieces), move |shared| async move {
            shared.frontend.read(call, read).await
        });
    }

    pub(crate) fn write_file(
        &self,
        call: Call,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        (write_flags, flags): (WriteFlags, OpenFlags),
        reply: ReplyWrite,
    ) {
        // The kernel names the owner of locks in exactly those requests that bypass its pages.
        let route = match write_flags {
            _ if write_flags.contains(WriteFlags::FUSE_WRITE_CACHE) => Route::Back,
            _ if write_flags.contains(WriteFlags::FUSE_WRITE_LOCKOWNER) => Route::Direct,
            _ => Route::Pages,
        };
        let request = WriteRequest {
            flags: flags.0,
            route,
            clears_setid: write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
        };
        let writing = self.shared.frontend.begin_write(call, Handle(handle.0), request);
        let call = if route == Route::Back { of_kernel(call) } else { call };
        if self.shared.orphans.before(call).is_none()
            && let Some(done) = self.shared.frontend.write_buffered(writing, offset, data)
        {
            if let Some(outcome) = done.now() {
                self.inline();
                return written(reply, outcome);
            }
            return self.spawn(call, (reply, written), move |shared| async move {
                shared.frontend.answer(done).await
            });
        }
        let data = Bytes::copy_from_slice(data);
        self.spawn(call, (reply, written), move |shared| async move {
            shared.frontend.write(writing, offset, data).await
        });
    }

    pub(crate) fn seek(
        &self,
        call: Call,
        handle: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        let Ok(offset) = u64::try_from(offset) else { return reply.error(Errno::ENXIO) };
        let send = |reply: ReplyLseek, found: Result<u64, _>| match found {
            Ok(at) => reply.offset(at as i64),
            Err(error) => reply.error(errno(error)),
        };
        self.spawn(call, (reply, send), move |shared| async move {
            shared.frontend.seek(call, Handle(handle.0), offset, whence).await
        });
    }

    pub(crate) fn copy_range(
        &self,
        call: Call,
        from: (FileHandle, u64),
        to: (FileHandle, u64),
        len: u64,
        reply: ReplyWrite,
    ) {
        let [from, to] = [from, to].map(|(handle, off)| (Handle(handle.0), off));
        // The answer has 32 bits for the number of bytes.
        let (len, clears_setid) = (len.min(1 << 31), !capable(call.caller, CAP_FSETID));
        self.spawn(call, (reply, written), move |shared| async move {
            Ok(shared.frontend.copy_range(call, from, to, len, clears_setid).await? as usize)
        });
    }

    pub(crate) fn allocate(
        &self,
        call: Call,
        handle: FileHandle,
        range: (u64, u64),
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let clears_setid = !capable(call.caller, CAP_FSETID);
        self.spawn(call, (reply, done), move |shared| async move {
            shared.frontend.allocate(call, Handle(handle.0), range, mode, clears_setid).await
        });
    }
}
