//! Attributes of inodes, and the space of the whole filesystem (statfs).

use crate::answering::Outcome;
use crate::convert::errno;
use crate::filesystem::MooseFilesystem;
use crate::service_manager::old_root_attributes;
use crate::shared::attr;
use crate::system_call::SystemCall;
use fuser::*;
use mooseng_client::kernel::{Cacheable, Call};
use mooseng_client::{Handle, SetAttr};
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::pb::StatfsResult;

/// Unit of the block counts in statfs(2), bytes.
const STATFS_BLOCK: u32 = 4096;

impl MooseFilesystem {
    pub(crate) fn get_attributes<R: Send + 'static>(
        &self,
        call: Call,
        handle: Option<FileHandle>,
        (reply, send): (
            R,
            impl FnOnce(R, Result<Cacheable, mooseng_core::errno::Errno>) + Send + 'static,
        ),
    ) {
        let call = call.through(handle.map(|handle| Handle(handle.0)));
        let frontend = &self.shared.frontend;
        let checks_rights = || SystemCall::shows_no_attributes(call.caller.thread);
        let cached = frontend.getattr_cached(call);
        if let Some(outcome) = cached.or_else(|| frontend.rights_cached(call, checks_rights)) {
            self.inline();
            return send(reply, self.shared.root.shown(outcome));
        }
        self.spawn_for(call, (reply, send), move |shared| async move {
            let present = shared.frontend.getattr(call);
            if call.ino != shared.root.0 {
                return shared.root.shown(present.await);
            }

            shared.root.shown(tokio::select! {
                biased;
                found = present => found.inspect(|found| shared.last_root.note(found.attr)),
                old = old_root_attributes(&shared, call) => Ok(old),
            })
        });
    }

    pub(crate) fn set_attributes(&self, call: Call, group: u32, set: SetAttr, reply: ReplyAttr) {
        self.spawn_for(call, (reply, attr), move |shared| async move {
            // The kernel lets an owner give a file the group that it has, and a virtual
            // `.snapshots` has root's.
            let is_virtual = shared.frontend.holder_of(call.ino).is_some();
            if is_virtual && set.gid == Some(0) && call.caller.user != 0 && group != 0 {
                return Err(mooseng_core::errno::Errno::EPERM);
            }
            let call = shared.changing(call, group).await?;
            shared.root.shown(shared.frontend.setattr(call, set).await)
        });
    }

    pub(crate) fn space(&self, call: Call, reply: ReplyStatfs) {
        self.spawn_for(call, (reply, send_space), move |shared| async move {
            shared.before_statfs(call.caller).await?;
            shared.frontend.settle(call, shared.client.statfs_of(call.ino).await)
        });
    }
}

impl Outcome for StatfsResult {}

fn send_space(reply: ReplyStatfs, outcome: Result<StatfsResult, mooseng_core::errno::Errno>) {
    let space = match outcome {
        Ok(space) => space,
        Err(error) => return reply.error(errno(error)),
    };
    let blocks = |bytes: u64| bytes / u64::from(STATFS_BLOCK);
    let total = blocks(space.total_bytes);
    let free = blocks(space.free_bytes);
    let files_free = space.max_inodes.saturating_sub(space.inodes);
    let name = NAME_BYTES_MAX as u32;
    let files = space.max_inodes;
    let block = STATFS_BLOCK;
    reply.statfs(total, free, free, files, files_free, block, name, block);
}
