//! Leases that other sessions want back (invariants G2 and G3).
//!
//! A client that hears that an inode is held calls Recall, and then repeats its operation. The
//! leader names the inode in its answers to the holder's Watch until the holder has given it back.
//! The tables say who holds an inode; only the leader's memory says who wants it ([`Watches`]). A
//! new leader learns that from the next calls.
//!
//! [`Watches`]: super::watch::Watches

use super::sessions;
use crate::Shared;
use crate::access::gate;
use crate::leadership::must_lead;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{mark, maybe, pb, shrunk};
use mooseng_namespace::tables::{Counters, Inodes};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::collections::BTreeMap;
use std::time::Duration;

/// Most inodes that one call names.
const INODES_MAX: usize = 1024;
/// Most inodes that are recalled from one session at a time. Further ones are recalled when clients
/// repeat their calls.
const RECALLED_MAX: usize = 4096;
/// Longest wait of a call until the inodes are given back. Then the client repeats its operation,
/// and the call.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The leader repeats a recall after this time if the holder has not given the inode back.
pub(super) const TELL_AGAIN: Duration = Duration::from_millis(250);
/// A client that waits for an inode calls again within this time.
const ASKS_WITHIN: Duration = Duration::from_secs(2);
/// Longest wait of one call of a mount without lease support until all leases are given back.
const CLEAR_MAX: Duration = Duration::from_secs(1);
/// Time that is left to answer a call before its deadline.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// The inodes that one session holds and others want.
#[derive(Default)]
pub(crate) struct Recalled {
    inodes: BTreeMap<InodeId, Wanted>,
    /// Whether an inode was added since the last answer to the holder.
    is_news: bool,
}

struct Wanted {
    /// When another session first asked for the inode.
    since: Mono,
    /// When another session last asked for it.
    asked: Mono,
}

impl Recalled {
    /// Another session asks for this inode.
    pub(super) fn want(&mut self, inode: InodeId, now: Mono) {
        if let Some(wanted) = self.inodes.get_mut(&inode) {
            wanted.asked = now;
        } else if self.inodes.len() < shrunk!(RECALLED_MAX) {
            self.inodes.insert(inode, Wanted { since: now, asked: now });
            self.is_news = true;
        }
    }

    /// The session does not hold the inode any more.
    pub(super) fn given_back(&mut self, inode: InodeId) {
        self.inodes.remove(&inode);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.inodes.is_empty()
    }

    pub(super) fn is_news(&self) -> bool {
        self.is_news
    }

    /// All of them, for an answer to the session.
    pub(crate) fn tell(&mut self) -> Vec<InodeId> {
        self.is_news = false;
        self.inodes.keys().copied().collect()
    }

    /// For how long another session has been waiting for one of the inodes; `None` if none waits
    /// any more.
    pub(super) fn wanted_for(&self, now: Mono) -> Option<Duration> {
        let waits = |wanted: &&Wanted| now.since(wanted.asked) <= ASKS_WITHIN;
        self.inodes.values().filter(waits).map(|wanted| now.since(wanted.since)).max()
    }

    /// Restarts the waiting time of each recalled inode (invariant B2).
    pub(crate) fn restart_clocks(&mut self, now: Mono) {
        self.inodes.values_mut().for_each(|wanted| wanted.since = now);
    }
}

/// Answers when other sessions have given these inodes back, and at the latest after [`WAIT_MAX`].
pub(crate) async fn recall(
    shared: &Shared,
    pass: &gate::Pass,
    mut request: pb::RecallRequest,
    deadline: Mono,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    if request.inodes.len() > INODES_MAX {
        let text = format!(
            "the request recalls {} inodes, but the limit is {INODES_MAX}",
            request.inodes.len()
        );
        return Err(Refusal::new(RefusalCode::BadRequest, text));
    }
    request.inodes.retain(|inode| pass.sees(shared, *inode) == Ok(true));
    let session = SessionId(request.session);
    let errno = if sessions::is_live(shared, session)? {
        sessions::renew(shared, session);
        let until = (seam::now() + WAIT_MAX).min(deadline - ANSWER_TIME);
        wait(shared, session, &request.inodes, until).await?;
        0
    } else {
        Errno::ESTALE.get()
    };
    Ok(Outgoing::new::<calls::Recall>(&pb::RecallReply { errno }))
}

/// Recalls the inodes and waits until no session other than `asker` holds one of them. Returns
/// `false` if `until` comes first.
pub(crate) async fn wait(
    shared: &Shared,
    asker: SessionId,
    inodes: &[u64],
    until: Mono,
) -> Result<bool, Refusal> {
    loop {
        // Subscribe before reading the tables, so that a release between the read and the wait is
        // not missed.
        let given_back = shared.watches.next_given_back();
        if !begin(shared, asker, inodes)? {
            return Ok(true);
        }
        let waited = tokio::time::timeout(seam::now().until(until), given_back).await;
        if waited.is_err() || seam::now() >= until {
            return Ok(false);
        }
    }
}

/// Tells the holders that `asker` wants these inodes. Returns whether another session holds one of
/// them.
pub(crate) fn begin(shared: &Shared, asker: SessionId, inodes: &[u64]) -> Result<bool, Refusal> {
    if inodes.is_empty() {
        return Ok(false);
    }
    let view = shared.raft.view();
    let held = held_by_others(&view, asker, inodes).map_err(shared.stops())?;
    shared.watches.recall(&held);
    Ok(!held.is_empty())
}

/// Those of the inodes that sessions other than `asker` hold, with their holders.
fn held_by_others(
    view: &View,
    asker: SessionId,
    inodes: &[u64],
) -> Result<Vec<(SessionId, InodeId)>, TableError> {
    let mut held = Vec::new();
    for inode in inodes.iter().map(|id| InodeId(*id)) {
        if let Some(holder) = mooseng_namespace::holder(view, inode)?
            && holder != asker
        {
            held.push((holder, inode));
        }
    }
    Ok(held)
}

/// The inodes to recall in an answer to the session: other sessions want them, and this one still
/// holds them. A lease can also end without a Release, for example when the holder removes the
/// file.
pub(super) fn to_tell(shared: &Shared, session: SessionId) -> Result<Vec<u64>, Refusal> {
    let recalled = shared.watches.recalled(session);
    if recalled.is_empty() {
        return Ok(Vec::new());
    }
    let view = shared.raft.view();
    let mut kept = Vec::with_capacity(recalled.len());
    for inode in recalled {
        let holder = mooseng_namespace::holder(&view, inode).map_err(shared.stops())?;
        if holder == Some(session) {
            kept.push(inode.get());
        } else {
            shared.watches.given_back(session, &[inode.get()]);
        }
    }
    maybe!(!kept.is_empty(), "client told of a recall");
    Ok(kept)
}

// ---- older mounts ----

/// Progress of the leader's scan for held inodes, which it runs before it admits a mount without
/// lease support.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cleared {
    /// Number of leases that had been given when the search began.
    holds: u64,
    /// The inode from which the search goes on; `None` at its end.
    next: Option<InodeId>,
}

impl Cleared {
    /// Takes the number of leases given so far. Returns that number as of the start of the pass,
    /// and the inode at which the search goes on. `None` if nothing is held: a pass is complete,
    /// and no lease was given since it began.
    fn continues(self, holds: u64) -> Option<(u64, InodeId)> {
        match self.next {
            Some(next) => Some((self.holds, next)),
            // The new leases may be anywhere.
            None => (self.holds != holds).then_some((holds, InodeId(0))),
        }
    }
}

/// Recalls all leases of all sessions, for a mount without lease support (invariant G5). That
/// mount's session must be open already, because then the masters give leases only for new inodes
/// in held directories. Refuses as Busy after [`CLEAR_MAX`] or shortly before `deadline`; the next
/// call resumes the search.
pub(crate) async fn clear(shared: &Shared, deadline: Mono) -> Result<(), Refusal> {
    let until = (seam::now() + CLEAR_MAX).min(deadline - ANSWER_TIME);
    loop {
        let (held, found) = search(shared).map_err(shared.stops())?;
        let Some(found) = found else { return Ok(()) };
        if wait(shared, SessionId(0), &held, until).await? {
            shared.leader_state().cleared = found;
        }
        if seam::now() >= until {
            mark!("older mount waits until leases are given back");
            let text = "this client does not support leases, so it must wait until other clients \
                        release theirs";
            return Err(Refusal::new(RefusalCode::Busy, text));
        }
        tokio::task::yield_now().await;
    }
}

/// Looks for held inodes in the next part of the table. Returns them, and the position after them;
/// `None` if nothing is held in the whole table.
fn search(shared: &Shared) -> Result<(Vec<u64>, Option<Cleared>), TableError> {
    let view = shared.raft.view();
    let given = view.get::<Counters>(&0)?.map_or(0, |row| row.holds);
    let cleared = shared.leader_state().cleared;
    let Some((holds, from)) = cleared.continues(given) else { return Ok((Vec::new(), None)) };
    let mut held = Vec::new();
    let mut next = None;
    for (looked, row) in view.range::<Inodes>(&from, None).enumerate() {
        let (inode, row) = row?;
        if looked == shrunk!(RECALLED_MAX) {
            next = Some(inode);
            break;
        }
        if row.holder != 0 {
            held.push(inode.get());
        }
    }
    Ok((held, Some(Cleared { holds, next })))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_recall_is_named_until_the_inode_is_given_back() {
        let mut recalled = Recalled::default();
        recalled.want(InodeId(7), Mono(0));
        recalled.want(InodeId(5), Mono(0));
        assert!(recalled.is_news());
        for _ in 0..2 {
            assert_eq!(recalled.tell(), [InodeId(5), InodeId(7)], "an answer may be lost");
            assert!(!recalled.is_news());
        }
        recalled.want(InodeId(5), Mono(1));
        assert!(!recalled.is_news(), "the session has heard of it");
        recalled.given_back(InodeId(5));
        assert_eq!(recalled.tell(), [InodeId(7)]);
        recalled.given_back(InodeId(7));
        assert!(recalled.is_empty());
    }

    #[test]
    fn a_holder_has_time_while_others_ask() {
        let mut recalled = Recalled::default();
        assert_eq!(recalled.wanted_for(Mono(0)), None);
        recalled.want(InodeId(7), Mono(0));
        recalled.want(InodeId(7), Mono(9 * SECOND));
        assert_eq!(recalled.wanted_for(Mono(10 * SECOND)), Some(Duration::from_secs(10)));
        assert_eq!(recalled.wanted_for(Mono(12 * SECOND)), None, "the other client has given up");
        recalled.want(InodeId(7), Mono(13 * SECOND));
        recalled.restart_clocks(Mono(13 * SECOND));
        assert_eq!(recalled.wanted_for(Mono(14 * SECOND)), Some(Duration::from_secs(1)));
    }

    /// A mount goes on making files in directories that it still holds, while an older mount waits.
    #[test]
    fn the_search_for_held_inodes_ends_after_a_whole_pass_without_a_new_lease() {
        assert_eq!(Cleared::default().continues(0), None, "no lease was ever given");
        let search = Cleared { holds: 5, next: Some(InodeId(9)) };
        assert_eq!(search.continues(6), Some((5, InodeId(9))), "it does not begin anew each time");
        let pass = Cleared { next: None, ..search };
        assert_eq!(pass.continues(6), Some((6, InodeId(0))));
        assert_eq!(pass.continues(5), None);
    }

    #[test]
    fn a_session_has_a_bounded_number_of_recalls() {
        let mut recalled = Recalled::default();
        (0..=RECALLED_MAX as u64).for_each(|inode| recalled.want(InodeId(inode), Mono(0)));
        assert_eq!(recalled.tell().len(), RECALLED_MAX);
        recalled.given_back(InodeId(0));
        recalled.want(InodeId(RECALLED_MAX as u64), Mono(0));
        assert!(recalled.is_news());
    }
}
