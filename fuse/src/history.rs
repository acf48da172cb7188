//! Requests about snapshots whose answer depends on the system call behind them (invariants X5,
//! X10). A call that the mount cannot see counts as one that only reads.

use crate::callers;
use crate::filesystem::MooseFilesystem;
use crate::shared::{Shared, attr, entry};
use crate::system_call::SystemCall;
use fuser::{ReplyAttr, ReplyEntry};
use mooseng_client::kernel::{Call, Caller, Request};
use mooseng_client::{NewNode, with_umask};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::posix::{PAST_DIRS, SNAPSHOTS_DIR};
use mooseng_core::seam;
use std::path::{Component, Path};

/// Whether the path ends in the past, by its names. One that only passes through does not, and
/// neither does one of an overlay on top of a snapshot.
fn ends_in_past(path: &Path) -> bool {
    let mut names = Vec::new();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = names.pop(),
            other => names.push(other.as_os_str()),
        }
    }
    names.iter().any(|name| PAST_DIRS.iter().any(|dir| name == dir))
}

impl Shared {
    /// The directory in which a request of a thread of the group `gid` creates a name, or which it
    /// changes. A virtual `.snapshots` becomes real for it, unless the path has come up from
    /// inside.
    pub(crate) async fn changed(
        &self,
        call: Call,
        gid: u32,
        dir: InodeId,
    ) -> Result<InodeId, Errno> {
        let dir = self.frontend.meant(dir);
        let Caller { thread, user: uid } = call.caller;
        let is_from_past =
            call.ino.is_past() && matches!(call.kind, Request::Link | Request::Rename);
        if is_from_past || self.frontend.holder_of(dir).is_none() {
            return Ok(dir);
        }
        let new = move || {
            let path = SystemCall::of(thread).and_then(|it| it.created()).unwrap_or_default();
            // A program that clears its umask, as rsync does, gives each mode itself.
            let umask = callers::umask(thread).filter(|umask| *umask != 0);
            let mode = with_umask(0o777, umask.unwrap_or(0o022));
            let new = NewNode { kind: FileKind::Directory, mode, uid, gid, rdev: 0 };
            (!path.parent().is_some_and(|dir| dir.ends_with(".."))).then_some(new)
        };
        let Some(new) = seam::blocking(new).await else { return Ok(dir) };
        Box::pin(self.frontend.make_real(dir, new)).await
    }

    /// The call, about the inode that [`Shared::changed`] gives for its own.
    pub(crate) async fn changing(&self, mut call: Call, gid: u32) -> Result<Call, Errno> {
        if call.ino.is_past() {
            // The future of each change would be larger by that of a mkdir.
            call.ino = Box::pin(self.changed(call, gid, call.ino)).await?;
        }
        Ok(call)
    }
}

impl MooseFilesystem {
    /// Answers a lookup of the name `.snapshots`.
    pub(crate) fn look_up_snapshots(&self, call: Call, reply: ReplyEntry) {
        let creates = move || {
            let path = SystemCall::of(call.caller.thread).and_then(|it| it.created());
            path.is_some_and(|path| path.ends_with(SNAPSHOTS_DIR))
        };
        self.spawn_for(call, (reply, entry), move |shared| async move {
            let creates = seam::blocking(creates).await;
            shared.root.shown(shared.frontend.lookup_snapshots(call, creates).await)
        });
    }

    /// Answers a request for the attributes of a directory of the past, by which the kernel may
    /// judge a permission.
    pub(crate) fn get_past_attributes(&self, call: Call, reply: ReplyAttr) {
        if SystemCall::tests_no_writing(call.caller.thread) {
            return self.get_attributes(call, None, (reply, attr));
        }

        let tests_writing = move || {
            let path = SystemCall::of(call.caller.thread).and_then(|it| it.tested());
            path.is_some_and(|path| ends_in_past(&path))
        };
        self.spawn_for(call, (reply, attr), move |shared| async move {
            if seam::blocking(tests_writing).await {
                return Err(shared.frontend.refuse_writing(call));
            }
            shared.root.shown(shared.frontend.getattr(call).await)
        });
    }
}
