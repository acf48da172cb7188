//! The end of a session, and the opening of the next one.

use super::queue::Queued;
use super::{Current, Lost, Session};
use crate::masters::{MasterError, Masters};
use mooseng_core::backoff::Backoff;
use mooseng_core::ids::NthSession;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark, pb};
use mooseng_wire::calls;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

impl Session {
    /// Leaves the session with this nonce to a successor, unless it is over or an operation has not
    /// ended (invariant J1).
    pub fn leave(&self, nonce: u64) -> Option<pb::Handover> {
        let mut state = self.state.lock();
        let handed = (state.nonce == nonce).then(|| state.hand_over())??;
        Some(pb::Handover { next_lock_request: self.grants.draw().1, ..handed })
    }

    /// Goes on with the session of a predecessor.
    pub fn take_over(&self, from: &pb::Handover) {
        self.state.lock().take_over(from);
        self.grants.begin_at(from.next_lock_request);
    }

    /// The masters ended this session. Everything that belongs to it is lost: dirty bytes, pins,
    /// queued commits.
    pub fn expire(self: &Arc<Session>, nth: NthSession) {
        let bound: Vec<Queued> = {
            let mut state = self.state.lock();
            if state.ended || state.current.nth != nth {
                return;
            }
            mark!("client session expired");
            tracing::warn!(
                "this client's session ended, and its locks and unsynced writes were dropped; \
                 opening a new session"
            );
            state.ended = true;
            // Do this under the state lock, so that a lock request and its operation belong to the
            // same session.
            self.grants.end_session();
            self.leases.end_session();
            self.cache.shares.end();
            let (bound, rest): (Vec<_>, Vec<_>) =
                state.queue.drain(..).partition(|entry| entry.session.is_some());
            state.queue = rest.into();
            state.losing = bound.first().map(|entry| entry.place);
            bound
        };
        self.cache.keep_nothing();
        self.cache.session_lost(nth);
        self.lose(bound, Lost::Expired);
        self.state.lock().losing = None;
        self.progress.notify_waiters();
        self.start_stream();
    }

    /// Whether the session is over, and the masters refuse this mount the next one.
    pub fn is_denied(&self) -> bool {
        self.is_denied.load(Relaxed)
    }

    /// Opens the next session. Returns `false` if the client is closed before that succeeds.
    pub(super) async fn reopen(&self) -> bool {
        let mut backoff = Backoff::constant(self.limits.retry_pause_max);
        loop {
            if self.state.lock().closed {
                return false;
            }
            let until = seam::now() + self.limits.operation_deadline;
            match open_session(&self.masters, &self.host, Opening::Inherited(None), until).await {
                Ok((opened, nonce, asked)) => {
                    self.begin(&opened, nonce, asked);
                    return true;
                }
                Err(MasterError::Closed) => return false,
                Err(MasterError::Denied(why)) => {
                    if !self.is_denied.swap(true, Relaxed) {
                        tracing::error!(
                            "the masters rejected this client, so applications will get EACCES: \
                             {why}"
                        );
                    }
                    let queued = self.state.lock().queue.drain(..).collect();
                    self.lose(queued, Lost::Denied);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot open a session with the masters; retrying");
                }
            }
            backoff.wait().await;
        }
    }

    /// Begins a session that owes nothing to the last one. `asked` is when the request was sent first.
    pub(super) fn begin(&self, opened: &pb::OpenSessionReply, nonce: u64, asked: Mono) {
        if opened.epoch > self.masters.epoch() {
            self.cache.forget_history();
        }
        self.is_denied.store(false, Relaxed);
        self.masters.opened(opened);
        self.was_alive(asked);
        self.state.lock().begin(opened, nonce);
        self.opened.notify_waiters();
        self.leases.begin_session(self.current().nth, asked);
    }

    /// The masters have answered that this session is over. Unless the client itself is closed, that
    /// is an expiry, or the stream tries to resume the session if it has unsaved changes.
    pub fn found_over(self: &Arc<Session>, session: Current) {
        let mut state = self.state.lock();
        if state.closed || state.ended || state.current != session {
            return;
        }
        let has_unsaved =
            state.unapplied().is_some() || state.sending.is_some() || self.cache.dirty.bytes() > 0;
        state.has_lapsed |= has_unsaved;
        let has_lapsed = state.has_lapsed;
        drop(state);

        if has_lapsed {
            self.hurry_on();
            self.start_stream();
        } else {
            self.expire(session.nth);
        }
    }

    /// Sends one keepalive. If the masters answer that the session is over, the client ends it too.
    pub async fn keepalive(self: &Arc<Session>) {
        let current = self.current();
        if self.is_over(current.nth) {
            return;
        }
        let request = pb::KeepaliveRequest { session: current.id.get() };
        let asked = seam::now();
        let until = asked + self.limits.keepalive.max(Duration::from_secs(1));
        match self.masters.call::<calls::Keepalive>(&request, until).await {
            Ok(reply) if reply.errno != 0 => self.found_over(current),
            Err(MasterError::Denied(_)) => self.found_over(current),
            Ok(_) => self.was_alive(asked),
            Err(error) => tracing::debug!(%error, "keepalive without an answer"),
        }
    }
}

/// What a new session takes from another one.
pub(super) enum Opening {
    /// It is the session of this predecessor, if there is one.
    Inherited(Option<pb::Greeting>),
    /// It takes the place of an expired session, if the masters allow that.
    Resumed(pb::Resumption),
}

/// Opens a session. If the masters' answer was lost and the client asks again, the session may have
/// ended meanwhile: then this function opens another. Also returns the nonce of the request, and
/// when it was sent first.
pub(super) async fn open_session(
    masters: &Masters,
    host: &str,
    opening: Opening,
    until: Mono,
) -> Result<(pb::OpenSessionReply, u64, Mono), MasterError> {
    let (inherited, mut resumes) = match opening {
        Opening::Inherited(greeting) => (greeting, None),
        Opening::Resumed(resumption) => (None, Some(resumption)),
    };
    let mut known_nonce = inherited.map(|it| it.nonce);
    loop {
        let asked = seam::now();
        // The masters recognise a repeated request by this number. They refuse 0.
        let client_nonce = known_nonce.take().unwrap_or_else(|| seam::rng::random_u64() | 1);
        let host = host.to_owned();
        let request = pb::OpenSessionRequest {
            client_nonce,
            host,
            leases: true,
            acls: true,
            epoch: masters.epoch(),
            resumes: resumes.take(),
        };
        let reply = masters.call::<calls::OpenSession>(&request, until).await?;
        if reply.errno == 0 {
            if inherited.is_some_and(|it| it.nonce != client_nonce) {
                // The handover has the locks and pins of a session that is over. With another one
                // that is over too, the client loses them in the usual way, and the mount lives on.
                let request = pb::CloseSessionRequest { session: reply.session };
                masters.call::<calls::CloseSession>(&request, until).await?;
            }
            return Ok((reply, client_nonce, asked));
        } else if inherited.is_some_and(|it| !guard!(TAKING_BACK_NEEDS_SESSION, it.takes_back)) {
            let why = "the running mount uses a different export, or just lost its session";
            return Err(MasterError::Refused(why.to_owned()));
        }
        mark!("a session was over before its client knew of it");
    }
}
