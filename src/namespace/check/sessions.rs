//! Checks sessions, with their pins, grants, replies and ranges of inode ids.

use super::{Tally, Verdict, all, each, hold, id_index, index};
use crate::tables::{
    ChunkRequests, Counters, Exports, Inodes, OpenChunks, Pins, Replies, SessionLocks,
    SessionNonces, SessionPins, Sessions, Tombstones,
};
use mooseng_core::ids::{InodeId, Seq, SessionId};
use mooseng_core::pb::SessionRow;
use mooseng_tables::{Read, Table};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PIN: &str = "pins of the inode";

type AllSessions = BTreeMap<SessionId, SessionRow>;

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    for row in each::<Pins>(read)? {
        let ((inode, session), _) = row?;
        tally.stored(PIN, inode);
        tally.due(SessionPins::NAME, (session, inode), 1);
        tally.note(is_known(read, inode, session));
    }
    index::<SessionPins>(read, tally)?;
    let all = all::<Sessions>(read)?;
    tally.note(grants(read, &all));
    let verdict = replies(read, &all, tally);
    tally.note(verdict);
    sessions(read, &all, tally)
}

fn is_known(read: &impl Read, inode: InodeId, session: SessionId) -> Verdict {
    hold!(read.contains::<Sessions>(&session)?, "{inode} is pinned by unknown {session}");
    Ok(())
}

fn grants(read: &impl Read, sessions: &AllSessions) -> Verdict {
    for (id, session) in sessions {
        if !session.ended && !session.export.is_empty() {
            let export = read.get::<Exports>(&session.export.clone().into_bytes())?;
            let grant = export.map(|export| export.grant.unwrap_or_default());
            hold!(grant == session.grant, "{id} has {:?}, its export {grant:?}", session.grant);
        }
    }
    Ok(())
}

fn sessions(read: &impl Read, sessions: &AllSessions, tally: &mut Tally) -> Verdict {
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let mut ranges = Vec::new();
    let mut claiming = BTreeSet::new();
    let mut ended = 0;
    for row in each::<SessionPins>(read)?.chain(each::<SessionLocks>(read)?) {
        claiming.insert(row?.0.0);
    }
    index::<Tombstones>(read, tally)?;
    id_index::<SessionNonces>(read, tally)?;
    for (id, session) in sessions {
        tally.due(SessionNonces::NAME, (session.client_nonce, session.id), 1);
        // An ended session gets its tombstone when its last pin and lock have been dropped.
        let tombstones = u64::from(session.ended && !claiming.contains(id));
        tally.due(Tombstones::NAME, id, tombstones);
        ended += tombstones;
        ranges.extend(ranges_of(session));
        tally.note(one_session(read, *id, session));
    }
    hold!(counters.tombstones == ended, "tombstone count {} is wrong", counters.tombstones);
    ranges.sort_unstable();
    for pair in ranges.windows(2) {
        hold!(pair[0].1 <= pair[1].0, "inode id ranges {:?} and {:?} overlap", pair[0], pair[1]);
    }
    let next = counters.next_inode;
    hold!(ranges.last().is_none_or(|r| r.1 <= next), "an inode range ends beyond {next}");
    let highest = read.last_before::<Inodes>(&InodeId(u64::MAX))?.map_or(0, |(id, _)| id.get());
    hold!(highest < next || next == 0, "inode {highest} exists, but the next id is {next}");
    Ok(())
}

fn one_session(read: &impl Read, id: SessionId, session: &SessionRow) -> Verdict {
    hold!(session.id == id.get(), "{id}: the row has a different session id");
    hold!(session.acked_seq <= session.last_seq, "{id}: more operations acknowledged than applied");
    hold!(!session.ended || ranges_of(session).next().is_none(), "{id} ended but has inode ids");
    // Above the highest id that a session has used, none of its ids is in use.
    let last = session.last_inode;
    for (first, end) in ranges_of(session).filter(|(_, end)| last > 0 && last + 1 < *end) {
        let mut used = read.range::<Inodes>(&InodeId(first.max(last + 1)), Some(&InodeId(end)));
        let used = used.next().transpose()?.map(|(id, _)| id);
        hold!(used.is_none(), "{used:?} exists, but its session has used no id above {last}");
    }
    Ok(())
}

fn ranges_of(session: &SessionRow) -> impl Iterator<Item = (u64, u64)> {
    let newest = (session.first_inode, session.end_inode);
    let older = session.older.iter().map(|r| (r.first, r.end));
    older.chain(std::iter::once(newest)).filter(|r| r.0 < r.1)
}

/// Exactly the replies are kept that the client has not acknowledged. Only live sessions have open
/// chunks and remembered requests.
fn replies(read: &impl Read, sessions: &AllSessions, tally: &mut Tally) -> Verdict {
    index::<Replies>(read, tally)?;
    for (id, session) in sessions {
        let acked_seq = session.leftover.as_ref().map_or(session.acked_seq, |it| it.acked_seq);
        let window = acked_seq + 1..=session.last_seq;
        window.for_each(|seq| tally.due(Replies::NAME, (id, Seq(seq)), 1));
    }
    let requests = each::<ChunkRequests>(read)?.map(|row| row.map(|(key, _)| key.0));
    for session in requests.chain(each::<OpenChunks>(read)?.map(|row| row.map(|(key, _)| key.0))) {
        let session = session?;
        let live = sessions.get(&session).is_some_and(|s| !s.ended);
        hold!(live, "{session} has ended but has open chunks or requests");
    }
    Ok(())
}
