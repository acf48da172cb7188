//! Contents of files: reading and writing.

use crate::answering::of_kernel;
use crate::filesystem::MooseFilesystem;
use crate::shared::{Shared, pieces, written};
use bytes::Bytes;
use fuser::*;
use mooseng_client::Handle;
use mooseng_client::kernel::{Call, ReadRequest, Route, WriteRequest};
use std::sync::Arc;

impl MooseFilesystem {
    pub(crate) fn read_file(&self, call: Call, read: ReadRequest, reply: ReplyData) {
        if let Some(found) = self.shared.frontend.read_cached(call, read) {
            self.inline();
            return pieces(reply, Ok(found));
        }

        let work = move |shared: Arc<Shared>| async move { shared.frontend.read(call, read).await };
        if self.shared.client.is_short_read_beside_stream(read.len) {
            self.spawn_apart(call, (reply, pieces), work);
        } else {
            self.spawn(call, (reply, pieces), work);
        }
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
        let call = if route == Route::Back { of_kernel(call) } else { writing.call };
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
}
