//! Client sessions: the leader opens them, keeps them alive, and commits the expiry of silent ones
//! (invariant B2).

use super::{lock_waits, recall, settle, terms};
use crate::Shared;
use crate::access::gate;
use crate::chunks::seals;
use crate::leadership::{self, clock, must_lead, refusal};
use crate::node::alone;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, SessionId, Term};
use mooseng_core::seam::Mono;
use mooseng_core::{mark, maybe, pb};
use mooseng_namespace::tables::{OpenChunks, Sessions};
use mooseng_tables::{Read, TableError};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest host name that is recorded.
const HOST_BYTES_MAX: usize = 255;
/// A living client has this long to give back what others want. A write-back that cannot succeed is
/// given up before.
const RELEASE_MAX: Duration = Duration::from_secs(90);

/// Why the leader ends a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Its client has asked for that.
    Closed,
    /// Its client is silent, and may resume it later.
    Silent,
    /// An administrator or another mount needs it gone for good.
    Forced,
}

/// Live sessions, and when the leader last heard from each.
#[derive(Default)]
pub(crate) struct LiveSessions(BTreeMap<SessionId, Mono>);

impl LiveSessions {
    /// The session is live, and its time to live starts now.
    pub(crate) fn heard(&mut self, session: SessionId) {
        self.0.insert(session, clock());
    }

    /// The session has ended.
    pub(crate) fn forget(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// Whether the leader watches this session.
    pub(crate) fn contains(&self, session: SessionId) -> bool {
        self.0.contains_key(&session)
    }

    /// For how long the leader has not heard from a session that it watches.
    pub(crate) fn silence(&self, session: SessionId) -> Duration {
        self.0.get(&session).map_or(Duration::ZERO, |last| clock().since(*last))
    }

    /// All sessions that the leader watches.
    pub(crate) fn ids(&self) -> impl ExactSizeIterator<Item = SessionId> {
        self.0.keys().copied()
    }

    /// Starts the time to live of each session anew (invariant B2).
    pub(crate) fn restart_clocks(&mut self, now: Mono) {
        self.0.values_mut().for_each(|last| *last = now);
    }
}

/// Starts the session's time to live anew, because the leader has just heard from its client.
pub(crate) fn renew(shared: &Shared, session: SessionId) {
    let now = clock();
    if let Some(last) = shared.leader_state().sessions.0.get_mut(&session) {
        *last = now;
    }
}

pub(crate) async fn open(
    shared: &Shared,
    pass: gate::Pass,
    request: pb::OpenSessionRequest,
    deadline: Mono,
) -> Result<Outgoing, Refusal> {
    if request.host.len() > HOST_BYTES_MAX || request.client_nonce == 0 {
        return Err(Refusal::new(
            RefusalCode::BadRequest,
            "a session needs a nonce and a host name of at most 255 bytes",
        ));
    }
    alone::vet_epoch(shared, request.epoch)?;
    // Such a session would take the leases of all other mounts away (invariant G5).
    if !request.leases && !pass.export.is_empty() {
        return Err(Refusal::new(
            RefusalCode::BadRequest,
            "a client must support leases to use an export",
        ));
    }
    settle::expire(shared)?;
    let client_nonce = request.client_nonce;
    let host = request.host;
    let leases = request.leases;
    let command = pb::OpenSessionCmd {
        client_nonce,
        host,
        leases,
        export: pass.export,
        ignores_acls: !request.acls,
        // After a restore, the tables are not those from which the client has predicted its changes.
        resumes: request
            .resumes
            .filter(|_| request.epoch == shared.raft.epoch() && !leadership::is_restoring(shared)),
    };
    let (_, _, outcome) =
        shared.propose(pb::proposal::Kind::OpenSession(command)).await.map_err(refusal)?;
    // An earlier request with this nonce has opened a session, but its reply was lost. The session
    // has expired since.
    if outcome.errno == Errno::ESTALE.get() {
        let reply = pb::OpenSessionReply { errno: outcome.errno, ..Default::default() };
        return Ok(Outgoing::new::<calls::OpenSession>(&reply));
    }
    if outcome.errno == Errno::EPERM.get() {
        let why = "the volume has ACLs, which this client would ignore: upgrade the client to \
                   0.3.0 or later";
        return Err(Refusal::new(RefusalCode::Denied, why));
    }
    let Some(pb::outcome::Kind::Session(mut reply)) = outcome.kind else {
        return Err(Refusal::new(
            RefusalCode::Internal,
            format!("failed to open the session: {}", Errno::new(outcome.errno)),
        ));
    };
    shared.leader_state().sessions.heard(SessionId(reply.session));
    if !leases {
        recall::clear(shared, deadline).await?;
    }
    reply.ttl_ms = ttl_ms(shared);
    reply.epoch = shared.raft.epoch();
    // A restore that has ended since the command has also ended this session.
    reply.restoring = leadership::is_restoring(shared);
    Ok(Outgoing::new::<calls::OpenSession>(&reply))
}

pub(crate) async fn keepalive(
    shared: &Shared,
    request: pb::KeepaliveRequest,
) -> Result<Outgoing, Refusal> {
    let (_, errno) = confirm(shared, SessionId(request.session)).await?;
    Ok(Outgoing::new::<calls::Keepalive>(&pb::KeepaliveReply { errno, ttl_ms: ttl_ms(shared) }))
}

/// Renews a session. Returns the leader's term, and the errno for the client: ESTALE if the session
/// is over. The result comes only after a majority has confirmed the lead since this call began: a
/// deposed leader must not make a client believe that its session is alive (invariant B2).
pub(crate) async fn confirm(shared: &Shared, session: SessionId) -> Result<(Term, i32), Refusal> {
    let (term, _) = shared.raft.read_index().await.map_err(refusal)?;
    must_lead(shared)?;
    if !is_live(shared, session)? {
        return Ok((term, Errno::ESTALE.get()));
    }
    shared.leader_state().sessions.heard(session);
    Ok((term, 0))
}

/// Whether the session has been opened and has not ended, as far as this master knows.
pub(crate) fn is_live(shared: &Shared, session: SessionId) -> Result<bool, Refusal> {
    let view = shared.raft.view();
    Ok(terms::known(shared, &view, session).is_some()
        || view.get::<Sessions>(&session).map_err(shared.stops())?.is_some_and(|row| !row.ended))
}

pub(crate) async fn close(
    shared: &Arc<Shared>,
    request: pb::CloseSessionRequest,
) -> Result<Outgoing, Refusal> {
    record_unsaved(shared, SessionId(request.session)).map_err(shared.stops())?;
    let outcome = end(shared, SessionId(request.session), Ending::Closed).await?;
    settle::leave(shared, SessionId(request.session))?;
    Ok(Outgoing::new::<calls::CloseSession>(&pb::CloseSessionReply { errno: outcome.errno }))
}

/// `health` ends its warnings with the mount, and may not have seen the last ones.
fn record_unsaved(shared: &Shared, session: SessionId) -> Result<(), TableError> {
    let report = shared.leader_state().loads.of(session).map(|mount| mount.report.clone());
    if let Some(report) = report.filter(|report| !report.unsaved.is_empty())
        && let Some(row) = shared.raft.view().get::<Sessions>(&session)?
    {
        shared.monitor.mount_ends(&row.host, &report);
    }
    Ok(())
}

/// Commits the expiry of sessions that were silent for too long, or have kept what others want for
/// too long (invariants B2 and G3).
pub(crate) async fn expire(shared: &Arc<Shared>) -> Result<(), Refusal> {
    settle::expire(shared)?;
    let all: Vec<(SessionId, Mono)> =
        shared.leader_state().sessions.0.iter().map(|(session, last)| (*session, *last)).collect();
    let mut over = Vec::new();
    for (session, last) in all {
        if why_over(shared, session, last)?.is_some() {
            over.push(session);
        }
    }
    for session in over {
        if leadership::noticed_stall(shared) || crate::node::succession::excuses_silence(shared) {
            return Ok(());
        }
        // While the leader ended the sessions before this one, it may have heard from this one
        // again.
        let Some(last) = shared.leader_state().sessions.0.get(&session).copied() else { continue };
        let Some((ending, why)) = why_over(shared, session, last)? else { continue };
        tracing::warn!(%session, "session expired: its client {why}; sealing its open chunks");
        mark!("session expired");
        end(shared, session, ending).await?;
    }
    Ok(())
}

/// Why the leader must end a session that it last heard from at `last`; `None` if the session may
/// go on.
fn why_over(
    shared: &Shared,
    session: SessionId,
    last: Mono,
) -> Result<Option<(Ending, String)>, Refusal> {
    let limits = &shared.limits;
    let silent = clock().since(last);
    let wanted = shared.watches.wanted_for(session);
    if wanted.is_some_and(|time| time > RELEASE_MAX) {
        mark!("session of an unwilling holder ended");
        let why = format!("did not release a lease that other clients need within {RELEASE_MAX:?}");
        return Ok(Some((Ending::Forced, why)));
    }
    let is_in_the_way = || {
        let by_locks = || lock_waits::is_in_the_way(shared, session);
        if wanted.is_some() { Ok(true) } else { by_locks().map_err(shared.stops()) }
    };
    let shorter = limits.holder_silence_max();
    let longest = if silent > shorter && is_in_the_way()? { shorter } else { limits.session_ttl };
    maybe!(silent > longest && silent <= limits.session_ttl, "silent holder ended early");
    Ok((silent > longest).then(|| (Ending::Silent, format!("was unreachable for {longest:?}"))))
}

/// Called at the start of a term: a new leader gives every live session its whole time to live.
pub(crate) fn adopt(shared: &Shared) -> Result<(), TableError> {
    let view = shared.raft.view();
    let now = clock();
    let mut live = Vec::new();
    for row in view.range::<Sessions>(&SessionId(0), None) {
        let (session, row) = row?;
        if !row.ended {
            live.push(session);
        }
    }
    let mut leader = shared.leader_state();
    for session in live {
        leader.sessions.0.entry(session).or_insert(now);
    }
    Ok(())
}

/// Commits the end of a session, and seals its open chunks.
pub(crate) async fn end(
    shared: &Arc<Shared>,
    session: SessionId,
    ending: Ending,
) -> Result<pb::Outcome, Refusal> {
    let open = open_chunks(shared, session).map_err(shared.stops())?;
    seals::expect_seals(shared, &open);
    let command = pb::EndSessionCmd {
        session: session.get(),
        expired: ending != Ending::Closed,
        is_resumable: ending == Ending::Silent,
        fences: ending == Ending::Forced,
    };
    let (_, _, outcome) =
        shared.propose(pb::proposal::Kind::EndSession(command)).await.map_err(refusal)?;
    ended(shared, session);
    seals::send_seals(shared, &open);
    Ok(outcome)
}

/// The masters have ended the session: the leader forgets it.
pub(crate) fn ended(shared: &Shared, session: SessionId) {
    shared.leader_state().sessions.forget(session);
    shared.leader_state().loads.forget(session);
    shared.leader_state().parts.forget(session);
    shared.leader_state().departures.note(session, false);
    shared.watches.end(session);
    shared.neighbours.lock().forget(session);
}

/// The session's open chunks, which its end seals.
fn open_chunks(shared: &Shared, session: SessionId) -> Result<Vec<ChunkId>, TableError> {
    let from = (session, ChunkId(0));
    let to = (SessionId(session.get() + 1), ChunkId(0));
    let view = shared.raft.view();
    let rows = view.range::<OpenChunks>(&from, Some(&to));
    rows.map(|row| row.map(|((_, chunk), _)| chunk)).collect()
}

/// Time to live of a session, milliseconds.
pub(super) fn ttl_ms(shared: &Shared) -> u64 {
    u64::try_from(shared.limits.session_ttl.as_millis()).unwrap_or(u64::MAX)
}
