//! Checks leases and the counts that they depend on.

use super::tree::InodeMap;
use super::{Verdict, all, hold};
use crate::ids::SessionId;
use crate::namespace::tables::{Counters, Sessions};
use crate::posix::RULES_LEASES;
use crate::tables::Read;

pub(super) fn check(read: &impl Read, inodes: &InodeMap) -> Verdict {
    let mut sessions = all::<Sessions>(read)?;
    sessions.retain(|_, session| !session.ended);
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let old = sessions.values().filter(|session| !session.leases).count() as u64;
    let counted = counters.old_sessions;
    let are_counted = counters.rules >= RULES_LEASES;
    hold!(!are_counted || counted == old, "{counted} old sessions counted, {old} are open");
    for (id, inode) in inodes.iter().filter(|(_, inode)| inode.row.holder > 0) {
        let holder = SessionId(inode.row.holder);
        hold!(holder.get() < counters.next_id, "{id} is held by {holder}, which was never opened");
        let knows = sessions.get(&holder).is_none_or(|session| session.leases);
        hold!(knows, "{id} is held by {holder}, whose client knows no leases");
    }
    Ok(())
}
