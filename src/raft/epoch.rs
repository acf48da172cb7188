//! The epoch of a group. A master that goes on alone begins a new one, and from then on there are
//! two histories, which must never meet (invariant R4).

use super::RaftConfig;
use super::types::{LogCommand, Master, Membership, entry_bytes};
use mooseng_core::ids::{EPOCH_SHIFT, LogIndex, Term};
use mooseng_core::posix::Feature;
use mooseng_core::{guard, pb};
use mooseng_wal::{Wal, WalError};
use mooseng_wire::{CallError, Refusal, RefusalCode};
use openraft::EntryPayload;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// The terms of a restored group have random bits from this one on, so that two restores into one
/// epoch differ.
const RESTORE_SHIFT: u32 = 16;

/// Whether a restored group in the term `own` must take the term `seen` for one of another history
/// that is not older.
pub fn is_of_other_restore(seen: Term, own: Term) -> bool {
    seen.epoch() >= own.epoch() && seen.0 >> RESTORE_SHIFT != own.0 >> RESTORE_SHIFT
}

/// This master's epoch, and whether it has ended.
pub struct Epoch {
    pub own: u64,
    has_ended: AtomicBool,
}

impl Epoch {
    pub fn new(own: u64) -> Epoch {
        Epoch { own, has_ended: false.into() }
    }

    /// Refuses a caller of another epoch. The refusal names no term: the caller would stand above
    /// it, and its entries would replace those of this master.
    pub fn check(&self, callers: u64) -> Result<(), Refusal> {
        let code = if guard!(EPOCHS_EXCHANGE_ENTRIES, callers < self.own) {
            RefusalCode::Superseded
        } else if callers > self.own {
            RefusalCode::WrongNode
        } else {
            return Ok(());
        };
        Err(Refusal::new(
            code,
            format!("the caller is in epoch {callers}, but this master is in epoch {}", self.own),
        ))
    }

    /// A call to another master has failed in this way.
    pub fn note(&self, error: &CallError) {
        if error.code() == Some(RefusalCode::Superseded) {
            self.has_ended.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a master of a later epoch has refused this one.
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }
}

/// Appends the two entries with which this master begins its epoch: the command, and a membership
/// of itself alone. It then commits them together with all that its log held before.
///
/// Each entry has a term of its own, so that the next start finds out what a crash has left to do.
pub fn begin(config: &RaftConfig, wal: &mut Wal) -> Result<(), WalError> {
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::BeginEpoch(config.epoch)) };
    let mut first = config.epoch << EPOCH_SHIFT;
    let mut rules = Feature::Regions.since();
    if !config.restore.is_empty() {
        let [low, high, ..] = config.incarnation.0;
        first += u64::from(u16::from_le_bytes([low, high]) / 2 + 1) << RESTORE_SHIFT;
        rules = Feature::Upkeep.since();
    }
    let proposals = [proposal].into_iter().chain(config.restore.clone()).collect();
    let command = pb::Command { proposals, rules, ..Default::default() };
    let own = Master { address: config.address.clone(), incarnation: config.incarnation };
    let members = Membership::from(BTreeMap::from([(config.node.0, own)]));
    let payloads =
        [EntryPayload::Normal(LogCommand::new(command)), EntryPayload::Membership(members)];
    for (term, payload) in (first..).map(Term).zip(payloads) {
        let last = wal.last();
        let node = config.node;
        if last.is_some_and(|last| last.term >= term) {
            continue;
        }
        wal.save_vote(mooseng_wal::Vote { term, node, committed: true })?;
        let index = LogIndex(last.map_or(0, |last| last.index.0) + 1);
        let id = mooseng_wal::LogId { term, node, index };
        wal.append(&[mooseng_wal::Entry { id, payload: entry_bytes(&payload) }])?;
        wal.sync()?;
    }
    Ok(())
}
