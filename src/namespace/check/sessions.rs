//! Checks sessions, with their pins, grants, replies and ranges of inode ids.

use super::{Tally, Verdict, all, each, hold, same};
use crate::ids::{InodeId, Seq, SessionId};
use crate::namespace::tables::{
    ChunkRequests, Counters, Exports, Inodes, OpenChunks, Pins, Replies, SessionLocks,
    SessionNonces, SessionPins, Sessions, Tombstones,
};
use crate::pb::{EmptyRow, SessionRow};
use crate::tables::Read;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PIN: &str = "pins of the inode";
const PIN_BY_SESSION: &str = "pins by session (session, inode)";

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    for row in each::<Pins>(read)? {
        let ((inode, session), _) = row?;
        tally.stored(PIN, inode);
        tally.due(PIN_BY_SESSION, (session, inode), 1);
        tally.note(is_known(read, inode, session));
    }
    for row in each::<SessionPins>(read)? {
        tally.stored(PIN_BY_SESSION, row?.0);
    }
    tally.note(grants(read));
    sessions(read)
}

fn is_known(read: &impl Read, inode: InodeId, session: SessionId) -> Verdict {
    hold!(read.contains::<Sessions>(&session)?, "{inode} is pinned by unknown {session}");
    Ok(())
}

fn grants(read: &impl Read) -> Verdict {
    for (id, session) in all::<Sessions>(read)? {
        if !session.ended && !session.export.is_empty() {
            let export = read.get::<Exports>(&session.export.into_bytes())?;
            let grant = export.map(|export| export.grant.unwrap_or_default());
            hold!(grant == session.grant, "{id} has {:?}, its export {grant:?}", session.grant);
        }
    }
    Ok(())
}

fn sessions(read: &impl Read) -> Verdict {
    let sessions = all::<Sessions>(read)?;
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let mut ranges = Vec::new();
    let mut nonces = BTreeMap::new();
    let mut ended = BTreeMap::new();
    let claims =
        all::<SessionPins>(read)?.into_keys().chain(all::<SessionLocks>(read)?.into_keys());
    let claiming: BTreeSet<SessionId> = claims.map(|(session, _)| session).collect();
    for (id, session) in &sessions {
        hold!(session.id == id.get(), "{id}: the row names another session");
        hold!(session.acked_seq <= session.last_seq, "{id}: more acknowledged than applied");
        nonces.insert(session.client_nonce, session.id);
        ranges.extend(ranges_of(session));
        unused_ids(read, session)?;
        if session.ended {
            // An ended session gets its tombstone when its last pin and lock have been dropped.
            if !claiming.contains(id) {
                ended.insert(*id, EmptyRow {});
            }
            hold!(ranges_of(session).next().is_none(), "{id} ended but has inode ids");
        }
    }
    same("tombstone", &all::<Tombstones>(read)?, &ended)?;
    hold!(counters.tombstones == ended.len() as u64, "{} tombstones counted", counters.tombstones);
    let stored = all::<SessionNonces>(read)?.into_iter().map(|(k, row)| (k, row.id)).collect();
    same("session nonce", &stored, &nonces)?;
    ranges.sort_unstable();
    for pair in ranges.windows(2) {
        hold!(pair[0].1 <= pair[1].0, "inode id ranges {:?} and {:?} overlap", pair[0], pair[1]);
    }
    let next = counters.next_inode;
    hold!(ranges.last().is_none_or(|r| r.1 <= next), "an inode range ends beyond {next}");
    let highest = read.last_before::<Inodes>(&InodeId(u64::MAX))?.map_or(0, |(id, _)| id.get());
    hold!(highest < next || next == 0, "inode {highest} exists, but the next id is {next}");
    replies(read, &sessions)
}

/// Above the highest id that a session has used, none of its ids is in use.
fn unused_ids(read: &impl Read, session: &SessionRow) -> Verdict {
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

/// Exactly the replies are kept that the client has not acknowledged. Only live sessions have open chunks and
/// remembered requests.
fn replies(read: &impl Read, sessions: &BTreeMap<SessionId, SessionRow>) -> Verdict {
    let stored = all::<Replies>(read)?.into_keys().map(|key| (key, ())).collect();
    let mut expected = BTreeMap::new();
    for (id, session) in sessions.iter().filter(|(_, s)| !s.ended) {
        let window = session.acked_seq + 1..=session.last_seq;
        expected.extend(window.map(|seq| ((*id, Seq(seq)), ())));
    }
    same("reply", &stored, &expected)?;
    let of_chunks = all::<ChunkRequests>(read)?.into_keys().map(|key| key.0);
    for session in of_chunks.chain(all::<OpenChunks>(read)?.into_keys().map(|key| key.0)) {
        let live = sessions.get(&session).is_some_and(|s| !s.ended);
        hold!(live, "{session} has ended but has open chunks or requests");
    }
    Ok(())
}
