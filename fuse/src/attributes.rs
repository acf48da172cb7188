//! Changes of attributes (setattr), and the space of the whole filesystem (statfs).

use crate::convert::{errno, set_time};
use crate::filesystem::MooseFilesystem;
use crate::shared::attr;
use fuser::*;
use mooseng::client::SetAttr;
use mooseng::client::kernel::{Call, Caller};
use mooseng::limits::NAME_BYTES_MAX;

/// Numbers from capabilities(7). A file keeps setuid and setgid when a process with CAP_FSETID changes it. Only
/// processes with CAP_SYS_ADMIN see the `trusted.*` attributes of a file in a list.
pub(crate) const CAP_FSETID: u32 = 4;
pub(crate) const CAP_SYS_ADMIN: u32 = 21;
/// Unit of the block counts in statfs(2), bytes.
const STATFS_BLOCK: u32 = 4096;

impl MooseFilesystem {
    pub(crate) fn set_attributes(
        &self,
        call: Call,
        (mode, uid, gid, size): (Option<u32>, Option<u32>, Option<u32>, Option<u64>),
        (atime, mtime): (Option<TimeOrNow>, Option<TimeOrNow>),
        kills_setid: bool,
        reply: ReplyAttr,
    ) {
        // The kernel sets the flag for a change of size if the caller lacks CAP_FSETID, and for every change of owner.
        // The masters clear setuid and setgid at a change of owner by themselves.
        let kill_priv = size.is_some() && kills_setid;
        let set = SetAttr {
            mode: mode.map(|mode| mode & 0o7777),
            uid,
            gid,
            size,
            atime: atime.map(set_time),
            mtime: mtime.map(set_time),
            kill_priv,
        };
        self.spawn_for(call, |shared| async move {
            attr(reply, shared.root.shown(shared.frontend.setattr(call, set).await));
        });
    }

    pub(crate) fn space(&self, call: Call, reply: ReplyStatfs) {
        self.spawn_for(call, |shared| async move {
            let space = match shared.frontend.settle(call, shared.client.statfs().await) {
                Ok(space) => space,
                Err(error) => return reply.error(errno(error)),
            };
            let blocks = |bytes: u64| bytes / u64::from(STATFS_BLOCK);
            let (total, free) = (blocks(space.total_bytes), blocks(space.free_bytes));
            let files_free = space.max_inodes.saturating_sub(space.inodes);
            let name = NAME_BYTES_MAX as u32;
            let (files, block) = (space.max_inodes, STATFS_BLOCK);
            reply.statfs(total, free, free, files, files_free, block, name, block);
        });
    }
}

/// Whether the thread that makes a system call has a capability for this mount.
///
/// The kernel's request does not name the thread's capabilities, so they are read from `/proc`. If that fails, because
/// the thread has ended or this process may not look, root has all capabilities and other users have none. A thread
/// that is seen to run in another user namespace than this process has none either.
pub(crate) fn capable(caller: Caller, capability: u32) -> bool {
    let Caller { user: uid, thread } = caller;
    let about = |what: &str| format!("/proc/{thread}/{what}");
    let Ok(status) = std::fs::read_to_string(about("status")) else { return uid == 0 };
    let namespace = |path: &str| std::fs::read_link(path).ok();
    match (namespace(&about("ns/user")), namespace("/proc/self/ns/user")) {
        (Some(theirs), Some(ours)) if theirs != ours => false,
        (Some(_), Some(_)) => {
            effective(&status).map_or(uid == 0, |set| set & (1 << capability) != 0)
        }
        _ => uid == 0,
    }
}

/// The effective capabilities in a `/proc/PID/status`.
fn effective(status: &str) -> Option<u64> {
    let set = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(set.trim(), 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_read_as_the_kernel_writes_them() {
        let status = "Name:\tsh\nCapPrm:\t0000000000000000\nCapEff:\t0000000000200010\n";
        let set = effective(status).unwrap();
        assert_eq!(set, (1 << CAP_FSETID) | (1 << CAP_SYS_ADMIN));
        assert_eq!(effective("Name:\tsh\n"), None);
    }
}
