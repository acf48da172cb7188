//! Lets the calls of mounts use the leader's [`Shares`], and the call Settled wait for
//! acknowledgements.

use super::shares::{ADMINISTRATION, ONCE, Shares};
use crate::Shared;
use crate::leadership::{Answer, must_lead};
use mooseng_core::ids::{InodeId, LogIndex, SessionId};
use mooseng_core::pb::{self, Attr, query_result::Result as Found};
use mooseng_core::posix::{Feature, trash};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{fault, guard, mark};
use mooseng_namespace::tables::Sessions;
use mooseng_raft::{Applied, Taken};
use mooseng_tables::{Read, View};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Longest wait of one call Settled. The client takes a leader that answers much later for one that
/// hangs.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// The shares, and the calls that wait for them.
///
/// No other lock may be taken while this one is held, because Raft reports each entry while it is
/// being applied.
#[derive(Default)]
pub(crate) struct Sharing {
    shares: Mutex<Shares>,
    /// Notified when a session has acknowledged notices, or has left.
    acknowledged: Notify,
}

impl Sharing {
    /// Queues the notices and grants the shares of an entry that this master applies.
    pub(crate) fn applied(&self, applied: &Applied<'_>, blocks_max: usize) {
        let (proposals, outcomes): (&[pb::Proposal], &[pb::Outcome]) = match applied.what {
            Taken::Command(command, outcomes) => (&command.proposals[..], outcomes),
            Taken::Other | Taken::Snapshot => (&[], &[]),
        };
        let batches = proposals.iter().zip(outcomes).filter_map(|pair| match pair {
            (
                pb::Proposal { kind: Some(pb::proposal::Kind::Batch(batch)) },
                pb::Outcome { kind: Some(pb::outcome::Kind::Batch(reply)), .. },
            ) => Some((batch, reply)),
            _ => None,
        });
        let mut shares = self.shares.lock();
        let now = seam::now();
        shares.turn(applied.term, now);
        if fault!("master: all shares taken back") {
            shares.bound(0);
        }
        shares.applied((applied.index, now), batches);
        for (proposal, outcome) in proposals.iter().zip(outcomes) {
            if let Some(pb::proposal::Kind::Snapshot(command)) = &proposal.kind {
                end_snapshots(&mut shares, applied.tables, command, outcome);
            }
        }
        shares.bound(blocks_max);
    }
}

/// Ends the shares of the snapshots that a command has deleted or hidden.
fn end_snapshots(
    shares: &mut Shares,
    view: &View,
    command: &pb::SnapshotCmd,
    outcome: &pb::Outcome,
) {
    use pb::snapshot_cmd::Kind;
    let Some(pb::outcome::Kind::Id(id)) = outcome.kind else { return };
    let now = seam::now();
    match &command.kind {
        Some(Kind::Delete(_) | Kind::Release(_)) => {
            shares.end_snapshots(|shared| *shared == id, now)
        }
        Some(Kind::Take(new)) => {
            let hidden = mooseng_namespace::hidden_snapshots(view, command.volume, &new.name).ok();
            shares
                .end_snapshots(|shared| hidden.as_ref().is_none_or(|it| it.contains(shared)), now);
        }
        Some(Kind::History(_)) => shares.end_snapshots(|_| true, now),
        _ => {}
    }
}

/// Waits until the mounts know the changes of snapshots so far.
pub(crate) async fn snapshots(shared: &Shared) -> Result<(), Refusal> {
    wait(shared, ADMINISTRATION, Mono(u64::MAX)).await.map(drop)
}

/// Calls `act` on the shares of this term. `None` if this leader grants none.
fn with<T>(
    shared: &Shared,
    act: impl FnOnce(&mut Shares, Mono) -> T,
) -> Result<Option<T>, Refusal> {
    if shared.limits.share_blocks_max == 0 || !shared.raft.has(Feature::Shares) {
        return Ok(None);
    }
    let term = shared.raft.term();
    loop {
        let mut shares = shared.sharing.shares.lock();
        let now = seam::now();
        shares.turn(term, now);
        if !shares.must_inherit(now) {
            return Ok(Some(act(&mut shares, now)));
        }
        drop(shares);
        must_lead(shared)?;
        let mut sessions = Vec::new();
        for row in shared.raft.view().range::<Sessions>(&SessionId(0), None) {
            let (session, row) = row.map_err(shared.stops())?;
            sessions.extend(
                (!row.ended && row.leases && !super::own_session::is_own(&row)).then_some(session),
            );
        }
        shared.sharing.shares.lock().inherit(&sessions);
    }
}

/// Notes when this master has become the leader.
pub(crate) fn note_election(shared: &Shared) {
    // The term is read first: a later one may not be won yet.
    let term = shared.raft.term();
    if shared.raft.is_leader() {
        shared.sharing.shares.lock().elected(term, seam::now());
    }
}

/// Forgets the shares of silent sessions. The first call of a term also notes the sessions of
/// earlier leaders, so it should come before this leader opens one.
pub(crate) fn expire(shared: &Shared) -> Result<(), Refusal> {
    with(shared, Shares::expire).map(drop)
}

/// The session's client relies on no share.
pub(super) fn leave(shared: &Shared, session: SessionId) -> Result<(), Refusal> {
    with(shared, |shares, _| shares.leave(session))?;
    shared.sharing.acknowledged.notify_waiters();
    Ok(())
}

/// Takes the acknowledgements of a Watch. The receiver ends when the session has notices.
pub(super) fn watch(
    shared: &Shared,
    request: &pb::WatchRequest,
) -> Result<Option<oneshot::Receiver<()>>, Refusal> {
    let session = SessionId(request.session);
    let Some(heard) = &request.shares else { return leave(shared, session).map(|()| None) };
    let news = with(shared, |shares, now| shares.watch(session, heard, now))?;
    shared.sharing.acknowledged.notify_waiters();
    Ok(news)
}

/// The notices for a Watch that arrived at `arrived`. The leader must have confirmed its lead
/// since.
pub(super) fn news(
    shared: &Shared,
    request: &pb::WatchRequest,
    arrived: Mono,
) -> Result<Option<pb::ShareNews>, Refusal> {
    let Some(heard) = &request.shares else { return Ok(None) };
    with(shared, |shares, now| shares.news(SessionId(request.session), heard, (arrived, now)))
}

/// Grants the session shares of the inodes in the leader's answer to its queries.
pub(super) fn grant(
    shared: &Shared,
    session: SessionId,
    reply: &mut pb::QueryReply,
) -> Result<(), Refusal> {
    let results = &reply.results;
    let inodes = || results.iter().filter(|result| result.snapshot.is_none()).flat_map(attrs_in);
    let found = results.iter().filter(|result| attrs_in(result).next().is_some());
    let snapshots =
        found.filter_map(|it| it.snapshot).filter(|id| ![0, trash::SNAPSHOT].contains(id));
    let index = LogIndex(reply.index);
    with(shared, |shares, now| {
        reply.busy = shares.busy_in_answer(session, inodes(), now);
        reply.shares_snapshots = shares.grant_snapshots(session, index, snapshots);
        reply.shares = shares.grant(session, (index, now), inodes(), reply.busy);
        shares.bound(shared.limits.share_blocks_max);
    })?;
    Ok(())
}

fn attrs_in(result: &pb::QueryResult) -> impl Iterator<Item = &Attr> {
    let (attr, entries): (_, &[pb::DirEntry]) = match &result.result {
        Some(Found::Attr(attr)) => (Some(attr), &[]),
        Some(Found::Extents(found)) => (found.attr.as_ref(), &[]),
        Some(Found::Readdir(page)) => (None, &page.entries),
        _ => (None, &[]),
    };
    result.dir.iter().chain(attr).chain(entries.iter().filter_map(|entry| entry.attr.as_ref()))
}

/// The generation in which the session's shares show every change that was applied so far; 0 if
/// they may not (invariant F8).
pub(super) fn informed_in(shared: &Shared, session: SessionId) -> Result<u64, Refusal> {
    Ok(with(shared, |shares, _| shares.informed_in(session))?.flatten().unwrap_or(0))
}

/// Completes the reply to a batch that was applied, or repeated, at `index`. If notices are open,
/// and unless the client `settles` by itself, the reply waits for them (invariant S7).
pub(crate) async fn finish(
    shared: &Shared,
    (session, settles): (SessionId, bool),
    index: LogIndex,
    reply: &mut pb::BatchReply,
) -> Result<(), Refusal> {
    with(shared, |shares, now| {
        // The results of a repeated batch are old.
        let is_old = guard!(REPEATED_BATCH_GRANTS_SHARES, reply.index != index.get());
        (reply.shares, reply.busy) =
            if is_old { (ONCE, 0) } else { shares.granted_at(session, index) };
        reply.unsettled = shares.unsettled(session, &mut shares.awaited(session), now).is_some();
    })?;
    if reply.unsettled && !guard!(BATCH_REPLY_WAITS_FOR_NOTICES, settles) {
        mark!("reply to a batch waited for notices");
        reply.unsettled = !wait(shared, session, Mono(u64::MAX)).await?;
    }
    Ok(())
}

/// Answers when the other mounts know the session's changes, and at the latest after [`WAIT_MAX`].
pub(crate) async fn settled(shared: &Shared, request: pb::SettledRequest) -> Answer {
    must_lead(shared)?;
    // A deposed leader knows nothing of the notices that a later change has caused.
    if with(shared, |shares, _| shares.index().get() < request.index)? == Some(true) {
        return Err(Refusal::new(RefusalCode::NotLeader, ""));
    }
    let settled = wait(shared, SessionId(request.session), seam::now() + WAIT_MAX).await?;
    Ok(Outgoing::new::<calls::Settled>(&pb::SettledReply { settled }))
}

/// Settled for a session that was refused this lock: the kernel reports the last close of a
/// descriptor only after close(2) has returned, so a conflicting lock may be about to end
/// (invariant F7).
pub(crate) async fn closed(shared: &Shared, session: SessionId, lock: pb::Lock) -> Answer {
    must_lead(shared)?;
    let others = || {
        let others = mooseng_namespace::sessions_in_the_way(&shared.raft.view(), session, lock);
        others.map_err(shared.stops())
    };
    let before = others()?;
    let asked = with(shared, |shares, now| shares.ask_for_closes(&before, lock.inode, now))?;
    let mut asked = asked.unwrap_or_default();
    let open = |shares: &mut Shares, now| shares.still_open(&mut asked, now);
    acknowledged(shared, seam::now() + WAIT_MAX, open).await?;
    // A holder may have ended its lock by itself. The repeated request then recalls the file.
    let holder = mooseng_namespace::holder(&shared.raft.view(), InodeId(lock.inode));
    let is_held = holder.map_err(shared.stops())?.is_some_and(|it| it != session);
    Ok(Outgoing::new::<calls::Settled>(&pb::SettledReply {
        settled: guard!(HOLDERS_CLOSED_FLOCK_REFUSES_OTHERS, is_held) || others()?.is_empty(),
    }))
}

/// Waits for the notices that the session's changes have caused so far. Returns `false` if `until`
/// comes first.
async fn wait(shared: &Shared, session: SessionId, until: Mono) -> Result<bool, Refusal> {
    let mut awaited = with(shared, |shares, _| shares.awaited(session))?.unwrap_or_default();
    acknowledged(shared, until, |shares, now| shares.unsettled(session, &mut awaited, now)).await
}

/// Waits until `open` returns `None`; it otherwise returns when to look again. Returns `false` if
/// `until` comes first.
async fn acknowledged(
    shared: &Shared,
    until: Mono,
    mut open: impl FnMut(&mut Shares, Mono) -> Option<Mono>,
) -> Result<bool, Refusal> {
    loop {
        let acknowledged = shared.sharing.acknowledged.notified();
        let next = with(shared, &mut open)?;
        let Some(next) = next.flatten() else { return Ok(true) };
        if seam::now() >= until {
            return Ok(false);
        }
        let _ = tokio::time::timeout(seam::now().until(next.min(until)), acknowledged).await;
    }
}
