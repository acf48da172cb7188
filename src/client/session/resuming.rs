//! Goes on with unsaved changes after the masters have ended the session for its silence
//! (invariant B8). For the rest of the client the new session is the old one, with another id.
//!
//! Other mounts may have cached the held inodes meanwhile. So the client answers nothing early any
//! more under these leases, and gives them back when their changes are committed.

use super::queue::Queued;
use super::renewal::{Opening, open_session};
use super::{Batch, Current, Lost, Session};
use crate::cache::validity::Valid;
use mooseng_core::ids::SessionId;
use mooseng_core::pb::{self, FileKind};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Session {
    /// Resumes the session, or gives it up with all that belongs to it. `unanswered` is the batch
    /// that the masters have refused. Returns it if they had applied it before, so that the caller
    /// fetches its results.
    pub(super) async fn resume(self: &Arc<Session>, unanswered: Option<Batch>) -> Option<Batch> {
        let old = self.current();
        self.state.lock().has_lapsed = true;
        let in_flight = unanswered.as_ref().map_or(&[][..], |batch| &batch.entries);
        let opened = match self.resumption(in_flight) {
            Some(asked) => {
                let opening = Opening::Resumed(asked);
                open_session(&self.masters, &self.host, opening, Mono(u64::MAX)).await.ok()
            }
            None => None,
        };

        if let Some((opened, nonce, asked)) = &opened
            && let Some(last_seq) = opened.resumed_after
        {
            self.masters.opened(opened);
            return self.go_on_in(
                SessionId(opened.session),
                (*nonce, *asked),
                last_seq,
                unanswered,
            );
        }
        self.expire(old.nth);
        unanswered.into_iter().for_each(|batch| self.lose(batch.entries, Lost::Expired));
        opened.inspect(|(opened, nonce, asked)| self.begin(opened, *nonce, *asked));
        None
    }

    /// What the masters must find unchanged; `None` if the session cannot be resumed anyway.
    fn resumption(&self, in_flight: &[Queued]) -> Option<pb::Resumption> {
        let has_locks = [false, true].into_iter().any(|it| !self.cache.locks.all(it).is_empty());
        if guard!(RESUMED_AFTER_LOST_LOCK, has_locks) {
            return None;
        }

        let (session, taken, made) = {
            let state = self.state.lock();
            let all = || in_flight.iter().chain(&state.queue);
            let made = all().filter_map(|entry| match &entry.op {
                pb::op::Op::Create(op) => Some(op.inode),
                _ => None,
            });
            let taken = all().flat_map(Queued::taken_names).collect();
            (state.current.id.get(), taken, BTreeSet::from_iter(made))
        };
        let mut asked = pb::Resumption { session, taken, ..Default::default() };
        for inode in self.cache.table.all() {
            let mut state = inode.lock();
            let (Some(attr), id) = (state.attr, inode.id.get()) else { continue };
            let is_pending = state.ahead.early > 0 || state.ahead.unknown > 0 || state.is_dirty();
            if !state.has_hold() {
                let is_overwriting = state.is_dirty() && !state.floats() && attr.nlink > 0;
                let change = is_overwriting.then(|| state.file().based_on);
                asked.unchanged.extend(change.map(|change| pb::Unchanged { inode: id, change }));
                continue;
            }

            // A file's locks may have guarded unsaved changes of other inodes.
            let is_kept_file = attr.kind() != FileKind::Directory && state.last_use().is_some();
            if is_pending && attr.nlink > 0 && !made.contains(&id) {
                asked.held.push(id);
            } else if is_pending || is_kept_file {
                asked.held_if_any.push(id);
            }
            state.end_early_closes();
            state.leave(seam::now(), Valid::default());
        }
        Some(asked)
    }

    fn go_on_in(
        self: &Arc<Session>,
        id: SessionId,
        (nonce, asked): (u64, Mono),
        last_seq: u64,
        unanswered: Option<Batch>,
    ) -> Option<Batch> {
        mark!("client has resumed its session");
        tracing::info!(
            session = %id,
            "this client's session expired and was resumed; nothing was lost"
        );
        self.cache.shares.end();
        self.cache.lose_pins();
        let lease = self.leases.current();
        lease.allowances.end_all();
        // The leader tells only live sessions of a new quota.
        if guard!(RESUMED_SESSION_IGNORES_NEW_QUOTA, true) {
            lease.forget_space();
        }

        let mut state = self.state.lock();
        state.current = Current { id, ..state.current };
        (state.nonce, state.has_lapsed, state.urgent) = (nonce, false, true);
        state.next_seq = last_seq + 1;
        let mut applied = None;
        match unanswered {
            Some(mut batch) if batch.request.first_seq <= last_seq => {
                batch.request.session = id.get();
                applied = Some(batch);
            }
            // The stream drops the operations whose callers have given up meanwhile.
            Some(batch) => state.take_back(batch.entries),
            None => {}
        }
        drop(state);

        self.was_alive(asked);
        self.leases.recall_all();
        self.opened.notify_waiters();
        self.progress.notify_waiters();
        applied
    }
}
