//! Shares of whole snapshots (invariant S12). One notice ends all of them for a session.

use super::{NoticeId, Shares};
use mooseng_core::ids::{LogIndex, SessionId};
use mooseng_core::pb::Notice;
use mooseng_core::posix::notices::SNAPSHOTS;
use mooseng_core::seam::Mono;
use mooseng_core::{guard, mark};

/// The writer of all changes of snapshots, which come from no session.
pub const ADMINISTRATION: SessionId = SessionId(0);

impl Shares {
    /// Grants shares of the snapshots in an answer from the state at `index`. Returns whether it has.
    pub fn grant_snapshots(
        &mut self,
        session: SessionId,
        index: LogIndex,
        snapshots: impl Iterator<Item = u64>,
    ) -> bool {
        let mut snapshots = snapshots.peekable();
        let may = snapshots.peek().is_some() && !self.recent.has(index, SNAPSHOTS);
        let sharer = self.sharers.get_mut(&session).filter(|it| may && it.knows_busy);
        sharer.map(|it| it.snapshots.extend(snapshots)).is_some()
    }

    /// The last applied entry has deleted snapshots, or has given their names to others.
    pub fn end_snapshots(&mut self, has_ended: impl Fn(&u64) -> bool, now: Mono) {
        self.recent.add(self.index, SNAPSHOTS);
        let notice =
            Notice { inode: SNAPSHOTS.get(), index: self.index.get(), ..Notice::default() };
        for (session, sharer) in &mut self.sharers {
            if guard!(DELETED_SNAPSHOT_STAYS_SHARED, sharer.snapshots.iter().any(&has_ended)) {
                mark!("shares of snapshots ended");
                sharer.snapshots.clear();
                sharer.queue(&notice, now);
                let id = NoticeId { generation: sharer.generation, number: sharer.last };
                self.awaited.entry(ADMINISTRATION).or_default().insert(*session, id);
            }
        }
    }
}
