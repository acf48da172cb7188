//! Lets a new session take the place of an expired one, whose client still has unsaved changes
//! (invariant B8). The old session stays ended, so none of its late batches is applied.
//!
//! The lease of an ended session stays in the inode's row until another session changes or locks the
//! inode. So a row that still names the old holder proves that the others have at most read it.

use super::state::{Inode, Outcome, State};
use super::tables::{Dentries, Inodes, Replies, Sessions};
use mooseng_core::ids::{InodeId, Seq, SessionId};
use mooseng_core::pb::{self, SessionRow};
use mooseng_core::{guard, mark};
use mooseng_tables::Read;

/// Most inodes and names that one command checks.
const CHECKED_MAX: usize = 100_000;

/// What an expired session leaves to its successor.
pub(super) fn leftover_of(session: &SessionRow) -> pb::Leftover {
    let newest = pb::InodeRange { first: session.first_inode, end: session.end_inode };
    let ranges = session.older.iter().copied().chain([newest]).collect();
    pb::Leftover { ranges, acked_seq: session.acked_seq }
}

impl State<'_> {
    /// Gives a new session the sequence numbers, replies, inode ids and leases of an expired one.
    /// Returns false and changes nothing if that is not safe.
    pub(super) fn resume(&mut self, new: &mut SessionRow, asked: &pb::Resumption) -> Outcome<bool> {
        let old_id = SessionId(asked.session);
        let Some(old) = self.db.get::<Sessions>(&old_id)? else { return Ok(false) };
        let Some(mut leftover) = old.leftover.clone() else { return Ok(false) };
        let is_alike = (&old.export, old.grant, &old.host) == (&new.export, new.grant, &new.host);
        let has_leases = new.leases && self.counters.old_sessions == 0;
        if !is_alike || !has_leases || guard!(RESUMED_OVER_CHANGES, !self.is_undisturbed(asked)?) {
            mark!("session not resumed");
            return Ok(false);
        }

        mark!("session resumed");
        self.write_dir()?;
        for inode in asked.held.iter().chain(&asked.held_if_any) {
            let row = self.db.get::<Inodes>(&InodeId(*inode))?;
            if let Some(row) = row.filter(|row| row.holder == asked.session) {
                self.write(Inode::from_row(pb::InodeRow { holder: new.id, ..row }))?;
                self.counters.holds += 1;
            }
        }
        for seq in leftover.acked_seq + 1..=old.last_seq {
            self.copy_reply(old_id, SessionId(new.id), Seq(seq))?;
        }

        let newest = leftover.ranges.pop().unwrap_or_default();
        (new.first_inode, new.end_inode, new.older) = (newest.first, newest.end, leftover.ranges);
        (new.last_seq, new.acked_seq) = (old.last_seq, leftover.acked_seq);
        new.last_inode = old.last_inode;
        new.is_resumed = true;
        self.fence(old)?;
        Ok(true)
    }

    /// A repeated batch must not grant a lease that the new session lacks.
    fn copy_reply(&mut self, old: SessionId, new: SessionId, seq: Seq) -> Outcome<()> {
        let Some(mut reply) = self.db.get::<Replies>(&(old, seq))? else { return Ok(()) };
        if let Some(result) = reply.result.as_mut().filter(|result| result.holds) {
            let row = self.db.get::<Inodes>(&InodeId(result.attr.unwrap_or_default().inode))?;
            result.holds = row.is_some_and(|row| row.holder == new.get());
        }
        Ok(self.db.insert::<Replies>(&(new, seq), &reply)?)
    }

    fn is_undisturbed(&mut self, asked: &pb::Resumption) -> Outcome<bool> {
        let pb::Resumption { session, held, held_if_any, unchanged, taken } = asked;
        if held.len() + held_if_any.len() + unchanged.len() + taken.len() > CHECKED_MAX {
            return Ok(false);
        }

        self.write_dir()?;
        let named = |inode: u64| -> Outcome<Option<(u64, pb::Attr)>> {
            let row = self.db.get::<Inodes>(&InodeId(inode))?;
            let found = row.map(|row| (row.holder, row.attr.unwrap_or_default()));
            Ok(found.filter(|(_, attr)| attr.nlink > 0))
        };
        let mut is_undisturbed = true;
        for inode in held {
            is_undisturbed &= named(*inode)?.is_some_and(|(holder, _)| holder == *session);
        }
        for inode in held_if_any {
            is_undisturbed &= named(*inode)?.is_none_or(|(holder, _)| holder == *session);
        }
        for file in unchanged {
            is_undisturbed &=
                named(file.inode)?.is_some_and(|(_, attr)| attr.change == file.change);
        }
        for pb::TakenName { parent, name, at_ns } in taken {
            let entry = self.db.get::<Dentries>(&(InodeId(*parent), name.to_vec()))?;
            let file = entry.map(|entry| named(entry.inode)).transpose()?.flatten();
            is_undisturbed &=
                file.is_none_or(|(holder, attr)| holder == *session || attr.ctime_ns <= *at_ns);
        }
        Ok(is_undisturbed)
    }

    /// Makes sure that no session takes the place of this ended one.
    pub(super) fn fence(&mut self, mut session: SessionRow) -> Outcome<()> {
        let Some(leftover) = session.leftover.take() else { return Ok(()) };
        let id = SessionId(session.id);
        for seq in leftover.acked_seq + 1..=session.last_seq {
            self.db.delete::<Replies>(&(id, Seq(seq)))?;
        }
        Ok(self.db.put::<Sessions>(&id, &session)?)
    }
}
