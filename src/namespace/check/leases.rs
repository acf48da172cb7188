//! Checks leases and the counts that they depend on.

use super::{Verdict, all, hold};
use crate::state::Inode;
use crate::tables::{Counters, Sessions};
use mooseng_core::ids::SessionId;
use mooseng_core::posix::Feature;
use mooseng_tables::Read;

pub(super) fn check(read: &impl Read) -> Verdict {
    let mut sessions = all::<Sessions>(read)?;
    sessions.retain(|_, session| !session.ended);
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let old = sessions.values().filter(|session| !session.leases).count() as u64;
    let counted = counters.old_sessions;
    let are_counted = Feature::Leases.is_in(counters.rules);
    hold!(!are_counted || counted == old, "old session count is {counted}, but {old} are open");
    Ok(())
}

/// Checks the session that holds the inode, if any.
pub(super) fn holder(read: &impl Read, inode: &Inode) -> Verdict {
    let id = inode.id();
    let holder = SessionId(inode.row.holder);
    if holder.get() > 0 {
        let next_id = read.get::<Counters>(&0)?.unwrap_or_default().next_id;
        hold!(holder.get() < next_id, "{id} is held by {holder}, which was never opened");
        let knows = read.get::<Sessions>(&holder)?.is_none_or(|it| it.ended || it.leases);
        hold!(knows, "{id} is held by {holder}, whose client does not support leases");
    }
    Ok(())
}
