//! The namespace: the replicated state machine. Inodes, names, extents, chunks, sessions and
//! servers are rows of ordered tables. [`Namespace::apply`] carries out the commands of the log,
//! [`query`] answers a query from any consistent view of the tables, and [`check`] verifies every
//! invariant.
//!
//! **Invariant:** `apply` is a pure function of state and command. It reads no clock and draws no
//! random numbers; time and ids arrive inside the command, and the bounds that it obeys are in the
//! tables. If a table can not be read, the result is a [`TableError`], which must end the process
//! and never becomes a reply (invariant C2).
//!
//! A client's operation checks everything before it writes, so an operation that fails changes
//! nothing. Each operation of a batch succeeds or fails by itself, because a batch mixes
//! independent calls of many threads. Where one operation depends on another, the client waits for
//! the reply to the first before it sends the second. Only if the client has told a program that an
//! operation succeeded, and that fails after all, the session ends there (invariant G4). And if the
//! commit fails that a rename of the same file needs, the rename and the rest of the batch are
//! refused (invariant B5).

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

mooseng_core::assert_same_world!();

mod access;
pub mod backup;
mod check;
mod chunks;
mod clones;
mod dirs;
mod extents;
mod feed;
mod files;
mod history;
mod holes;
mod leases;
mod locks;
mod monitor;
mod objects;
mod older;
mod query;
mod regions;
mod rename;
mod resumption;
pub mod rights;
mod servers;
mod sessions;
mod state;
pub mod tables;
#[cfg(test)]
mod tests;
mod upkeep;
mod usage;
mod volumes;
mod xattrs;

pub use check::{VIOLATIONS_MAX, Violation, check, violations};
pub use chunks::loans::{lent_to, loans_of};
pub use chunks::totals::chunk_totals;
pub use feed::{FEEDS_MAX, feed_of, has_feed, read_feed};
pub use history::{
    MARKS, SNAPSHOTS_MAX, due_ahead, hidden_snapshots, history_of, is_in_snapshot, is_replaced,
    locked_within, marked_ns, query_past, snapshot_sizes, snapshots_of,
};
pub use holes::{dead_ranges, hole_unit, next_holes};
pub use leases::holder;
pub use locks::{has_wanted_lock, sessions_in_the_way};
pub use monitor::{EVENTS_KEPT, server_samples};
pub use objects::{secret_of, signing_key};
pub use older::vet_piece;
pub use query::{chunk_info, cluster, query, query_by, query_settled, time_ns};
pub use regions::{EPOCHS, first_id};
pub use servers::DEFAULT_CLASS;
pub use state::apply_limits;
pub use usage::{account, is_limited, quotas, rates_of, room};
pub use volumes::Covers;
pub use volumes::snapshot_for;

use mooseng_core::errno::Errno;
use mooseng_core::ids::{LogIndex, Term};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, outcome, proposal};
use mooseng_tables::{Db, Read, TableError};
use state::{Outcome, State, settle};
use std::sync::Arc;

/// How many of a session's latest requests for a chunk are remembered, so that a repeated request
/// gets the same chunk.
pub const CHUNK_REQUESTS_KEPT: u64 = 64;
/// Most tombstones of ended sessions; beyond that the oldest is deleted.
pub const TOMBSTONES_MAX: u64 = 4096;
/// Most ranges of inode ids that a session keeps; beyond that the oldest is dropped.
pub const INODE_RANGES_MAX: usize = 8;
/// Most xattrs of an inode. Even with the longest names, their list fits into the 64 KiB that Linux
/// allows (XATTR_LIST_MAX).
pub const XATTRS_MAX: u32 = 256;
/// Most unfinished repair replicas of a chunk.
pub const PENDING_REPLICAS_MAX: usize = 64;

/// The state machine over its tables.
pub struct Namespace {
    db: Db,
    limits: Arc<Limits>,
}

impl Namespace {
    /// The state machine over these tables, empty or not. The bounds in `limits` apply until
    /// `InitCluster` stores the cluster's own.
    pub fn new(db: Db, limits: Arc<Limits>) -> Namespace {
        Namespace { db, limits }
    }

    /// A copy whose changes are thrown away.
    pub fn scratch(&self) -> Namespace {
        Namespace::new(self.db.scratch(), self.limits.clone())
    }

    /// The tables.
    pub fn db(&self) -> &Db {
        &self.db
    }

    /// Number of the rules by which commands are applied.
    pub fn rules(&self) -> Result<u32, TableError> {
        Ok(self.db.get::<tables::Counters>(&0)?.map_or(0, |row| row.rules))
    }

    /// The tables, for checkpoints and snapshots. Rows change through [`Namespace::apply`] only.
    pub fn db_mut(&mut self) -> &mut Db {
        &mut self.db
    }

    /// Applies the command at `index` of the log. `outcomes[i]` answers `proposals[i]`.
    pub fn apply(
        &mut self,
        term: Term,
        index: LogIndex,
        command: &pb::Command,
    ) -> Result<Vec<pb::Outcome>, TableError> {
        let mut state = State::load(&mut self.db, &self.limits, (term, index), command)?;
        let mut outcomes = Vec::with_capacity(command.proposals.len());
        for proposal in &command.proposals {
            outcomes.push(state.propose(proposal)?);
        }
        state.store()?;
        Ok(outcomes)
    }
}

impl State<'_> {
    fn propose(&mut self, proposal: &pb::Proposal) -> Result<pb::Outcome, TableError> {
        let outcome = settle(self.dispatch(proposal))?;
        self.write_drafts()?;
        let errno = Errno::code(&outcome);
        let granted = std::mem::take(&mut self.granted);
        let sealed = std::mem::take(&mut self.sealed);
        Ok(pb::Outcome { errno, kind: outcome.ok().flatten(), granted, sealed })
    }

    fn dispatch(&mut self, proposal: &pb::Proposal) -> Outcome<Option<outcome::Kind>> {
        use outcome::Kind as Reply;
        use proposal::Kind;
        let kind = proposal.kind.as_ref().ok_or(Errno::EINVAL)?;
        if !self.ready && !matches!(kind, Kind::InitCluster(_) | Kind::RegisterMaster(_)) {
            return Err(Errno::EAGAIN.into());
        }
        let reply = match &*older::proposal(kind, self.rules)? {
            Kind::Batch(batch) => Reply::Batch(self.batch(batch)?),
            Kind::OpenSession(cmd) => Reply::Session(self.open_session(cmd)?),
            Kind::EndSession(cmd) => Reply::Id(self.end_session(cmd)?),
            Kind::OpenChunk(cmd) => Reply::Chunk(self.open_chunk(cmd)?),
            Kind::SealChunk(cmd) => Reply::Chunk(self.seal_chunk(cmd)?),
            Kind::RegisterServer(cmd) => Reply::Id(self.register_server(cmd)?),
            Kind::ServerState(cmd) => Reply::Id(self.server_state(cmd)?),
            Kind::RemoveServer(cmd) => Reply::Id(self.remove_server(cmd)?),
            Kind::AllocReplica(cmd) => Reply::Id(self.alloc_replica(cmd)?),
            Kind::ReplaceReplica(cmd) => Reply::Chunk(self.replace_replica(cmd)?),
            Kind::AdoptReplicas(cmd) => Reply::Id(self.adopt_replicas(cmd)?),
            Kind::DropReplica(cmd) => Reply::Chunk(self.drop_replica(cmd)?),
            Kind::DeleteChunk(cmd) => Reply::Chunk(self.delete_chunk(cmd)?),
            Kind::ForgetReplicas(cmd) => Reply::Id(self.forget_replicas(cmd)?),
            Kind::PurgeInode(cmd) => Reply::Id(self.purge_inode(cmd)?),
            Kind::PutClass(cmd) => Reply::Id(self.put_class(cmd)?),
            Kind::InitCluster(cmd) => Reply::Id(self.init_cluster(cmd)?),
            Kind::RegisterMaster(cmd) => Reply::Id(self.register_master(cmd)?),
            Kind::PunchChunk(cmd) => Reply::Id(self.punch_chunk(cmd)?),
            Kind::Punched(cmd) => Reply::Id(self.punched(cmd)?),
            Kind::CountChunks(cmd) => Reply::Id(self.count_chunks(cmd)?),
            Kind::Move(cmd) => Reply::Id(self.move_runs(cmd)?),
            Kind::AllowAcls(volume) => {
                return self.raise_acls(*volume, pb::Acls::Allowed).map(|()| None);
            }
            Kind::Snapshot(cmd) => Reply::Id(self.snapshot(cmd)?),
            Kind::Stage(cmd) => return self.set_stage(cmd).map(|()| None),
            Kind::Feed(cmd) => return self.feed(cmd).map(|()| None),
            Kind::Usage(cmd) => Reply::Id(self.usage(cmd)?),
            Kind::Upkeep(cmd) => return self.upkeep(cmd).map(|()| None),
            Kind::InheritReplicas(cmd) => Reply::Id(self.inherit_replicas(cmd)?),
            Kind::Monitor(cmd) => return self.monitor(cmd).map(|()| None),
            Kind::Maintain(cmd) => return self.maintain(cmd).map(|()| None),
            Kind::DrainDisk(cmd) => return self.drain_disk(cmd).map(|()| None),
            Kind::RemoveClass(name) => Reply::Id(self.remove_class(name)?),
            Kind::PromoteCopy(cmd) => Reply::Chunk(self.promote_copy(cmd)?),
            Kind::Regions(cmd) => return self.change_regions(cmd).map(|()| None),
            Kind::BeginEpoch(epoch) => return self.begin_epoch(*epoch).map(|()| None),
            Kind::Access(cmd) => return self.access(cmd).map(|()| None),
        };
        Ok(Some(reply))
    }
}
