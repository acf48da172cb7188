//! A session in which the leader itself changes files, so that leases, notices and quotas apply as
//! they do to a mount.

use super::{recall, sessions, settle};
use crate::Shared;
use crate::leadership::refusal;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{SessionId, Term};
use mooseng_core::pb::{self, OpResult, op::Op, outcome, proposal};
use mooseng_core::seam;
use mooseng_wire::{Refusal, RefusalCode};
use prost::Message;
use std::ops::Range;
use std::time::Duration;

/// How long a change of a file or directory waits for a mount that holds it. If the mount is gone,
/// its session ends before.
pub(crate) const RECALL_DEADLINE: Duration = Duration::from_secs(12);
const HOST: &str = "administration";

/// Whether the row is that of an [`OwnSession`], which caches nothing and answers no Watch.
pub(crate) fn is_own(session: &pb::SessionRow) -> bool {
    session.host == HOST && session.export.is_empty()
}

/// Why the leader's own operations have stopped.
#[derive(Debug)]
pub(crate) enum Stop {
    /// One has failed, and none after it was applied.
    Failed(Errno),
    /// This master does not lead any more, or the outcome is unknown.
    Refused(Refusal),
}

impl From<Errno> for Stop {
    fn from(errno: Errno) -> Stop {
        Stop::Failed(errno)
    }
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refused(refusal)
    }
}

/// If it is dropped before [`OwnSession::end`], it expires like any other session.
pub(crate) struct OwnSession<'a> {
    pub shared: &'a Shared,
    id: SessionId,
    term: Term,
    last_seq: u64,
    /// Unused ids for new inodes.
    pub ids: Range<u64>,
}

impl<'a> OwnSession<'a> {
    /// Afterwards the tables show all that earlier sessions have done.
    pub(crate) async fn open(shared: &'a Shared) -> Result<OwnSession<'a>, Stop> {
        let open = pb::OpenSessionCmd {
            client_nonce: seam::rng::random_u64() | 1,
            host: HOST.to_owned(),
            leases: true,
            ..Default::default()
        };
        let (term, _, opened) =
            shared.propose(proposal::Kind::OpenSession(open)).await.map_err(refusal)?;
        let Some(outcome::Kind::Session(new)) = opened.kind else {
            return Err(Errno::new(opened.errno).into());
        };
        let id = SessionId(new.session);
        let ids = new.first_inode..new.first_inode + u64::from(new.inode_count);
        shared.leader_state().sessions.heard(id);
        Ok(OwnSession { shared, id, term, last_seq: 0, ids })
    }

    pub(crate) async fn end(self) -> Result<(), Stop> {
        let end = pb::EndSessionCmd { session: self.id.get(), ..Default::default() };
        self.shared.propose(proposal::Kind::EndSession(end)).await.map_err(refusal)?;
        self.shared.leader_state().sessions.forget(self.id);
        Ok(())
    }

    /// Keeps the session alive. Fails in a later term, because another leader may have done the
    /// same work meanwhile.
    pub(crate) fn go_on(&self) -> Result<(), Refusal> {
        sessions::renew(self.shared, self.id);
        let is_same = self.shared.raft.term() == self.term;
        if is_same { Ok(()) } else { Err(Refusal::new(RefusalCode::Busy, "the leader changed")) }
    }

    /// Carries out operations in their order; the first few in one command. Afterwards every mount
    /// sees the changes.
    ///
    /// A mount that holds an inode must give that back first: it computes the results of its own
    /// operations from the attributes that it knows, and these must not change beside it.
    pub(crate) async fn run(&mut self, ops: &[Op]) -> Result<Vec<OpResult>, Stop> {
        let mut done = Vec::new();
        let mut give_up = seam::now() + RECALL_DEADLINE;
        while done.len() < ops.len() {
            let results = self.batch(&ops[done.len()..]).await?;
            for result in results {
                if result.held != 0 && seam::now() < give_up {
                    let until = give_up.min(seam::now() + Duration::from_secs(1));
                    recall::wait(self.shared, self.id, &[result.held], until).await?;
                    break;
                }
                Errno::check(result.errno)?;
                done.push(result);
                give_up = seam::now() + RECALL_DEADLINE;
            }
        }
        Ok(done)
    }

    async fn batch(&mut self, ops: &[Op]) -> Result<Vec<OpResult>, Stop> {
        self.go_on()?;
        let shared = self.shared;
        let mut bytes = 0;
        let ops = ops.iter().take(shared.limits.batch_ops_max).map(|op| pb::Op {
            op: Some(op.clone()),
            needed: true,
            ..Default::default()
        });
        let ops = ops.take_while(|op| {
            let has_room = bytes < shared.limits.entry_bytes_max / 4;
            bytes += op.encoded_len();
            has_room
        });
        let batch = pb::Batch {
            session: self.id.get(),
            first_seq: self.last_seq + 1,
            acked_seq: self.last_seq,
            ops: ops.collect(),
            settles: false,
        };
        let (_, index, outcome) =
            shared.propose(proposal::Kind::Batch(batch)).await.map_err(refusal)?;
        let Some(outcome::Kind::Batch(mut reply @ pb::BatchReply { errno: 0, .. })) = outcome.kind
        else {
            return Err(Refusal::new(
                RefusalCode::Busy,
                "the leader's internal session was closed",
            )
            .into());
        };
        self.last_seq = reply.last_seq;
        settle::finish(shared, (self.id, false), index, &mut reply).await?;
        Ok(reply.results)
    }
}
