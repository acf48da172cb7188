//! Each master asks all others once a second for their fitness and their state hash, and judges only
//! itself (invariant C4). So a corrupt leader cannot condemn sound followers.
//!
//! The same call carries an administrator's orders to all masters.

use super::contact::is_majority;
use super::core::Core;
use super::discard::Stall;
use super::integrity::Cause;
use super::members::Member;
use futures_util::future::join_all;
use mooseng_core::pb::{self, MasterOrder, TablesState};
use mooseng_core::{guard, shrunk};
use mooseng_wire::{Refusal, RefusalCode, calls};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// A master remembers the state hashes after so many entries.
const HASHES_KEPT: usize = 1 << 14;

/// The state hashes after the last entries.
#[derive(Default)]
pub struct Hashes {
    /// The index of the newest, counted from 1.
    last: u64,
    hashes: VecDeque<u64>,
}

impl Hashes {
    /// Forgets the earlier hashes unless they lead up to this index.
    pub fn push(&mut self, index: u64, hash: u64) {
        if index != self.last + 1 {
            self.hashes.clear();
        }
        if self.hashes.len() >= shrunk!(HASHES_KEPT, 64) {
            self.hashes.pop_front();
        }
        self.hashes.push_back(hash);
        self.last = index;
    }

    fn at(&self, index: u64) -> Option<u64> {
        let age = usize::try_from(self.last.checked_sub(index)?).ok()?;
        self.hashes.iter().nth_back(age).copied()
    }
}

/// How another master has answered.
pub enum Answer {
    Reply(Box<pb::InspectReply>),
    /// Its version does not know the call.
    Older,
    Silent,
}

impl Answer {
    pub fn reply(&self) -> Option<&pb::InspectReply> {
        match self {
            Answer::Reply(reply) => Some(reply),
            Answer::Older | Answer::Silent => None,
        }
    }

    pub fn report(&self) -> Option<&pb::MasterReport> {
        self.reply()?.report.as_ref()
    }

    pub fn tables(&self) -> Option<TablesState> {
        Some(self.report()?.fitness?.tables())
    }
}

/// The state hashes of the masters after one entry, by master. Quarantined ones have none.
pub struct Tally(BTreeMap<u64, u64>);

impl Tally {
    pub async fn take(core: &Core, index: u64) -> Tally {
        let answers = core.inspect_all(index, MasterOrder::Report).await;
        let others = answers.iter().filter_map(|(member, answer)| {
            let reply = answer.reply().filter(|reply| reply.index == index)?;
            Some((member.node.0, reply.state_hash))
        });
        Tally(others.chain(core.hash_at(index).map(|hash| (core.node.0, hash))).collect())
    }

    /// The hash that a majority of the voters has.
    pub fn majority(&self, core: &Core) -> Option<u64> {
        let members = core.membership();
        let is_common = |hash: &u64| is_majority(&members, |id| self.0.get(&id) == Some(hash));
        self.0.values().copied().find(is_common)
    }

    /// The masters that have another hash.
    pub fn differing_from(&self, hash: u64) -> impl Iterator<Item = u64> {
        self.0.iter().filter(move |(_, other)| **other != hash).map(|(node, _)| *node)
    }
}

/// Runs for the life of the node.
pub async fn run(core: Arc<Core>) {
    let mut stall = Stall::default();
    loop {
        tokio::time::sleep(PAUSE).await;
        core.drop_idle_copies().await;

        let answers = core.inspect_all(core.applied().0, MasterOrder::Report).await;
        if answers.iter().any(|(_, answer)| answer.report().is_some_and(|it| it.holds_rules)) {
            core.adopt_hold().await;
        }
        if guard!(STATES_NOT_COMPARED, !core.is_quarantined()) {
            judge(&core, &answers).await;
        }
        stall.review(&core, &answers).await;
    }
}

async fn judge(core: &Core, answers: &[(Member, Answer)]) {
    let integrity = &core.shared.integrity;
    let replies = answers.iter().filter_map(|(_, answer)| answer.reply());
    let differing =
        replies.filter(|it| core.hash_at(it.index).is_some_and(|own| own != it.state_hash));
    let Some(index) = differing.map(|reply| reply.index).min() else {
        return integrity.note_dispute(None);
    };

    // The answers may be about different entries, so all are asked about the same one.
    let tally = Tally::take(core, index).await;
    let Some(own) = tally.0.get(&core.node.0).copied() else { return };
    let others = Vec::from_iter(tally.differing_from(own).map(|node| format!("m{node}")));
    let text =
        format!("after log entry {index}, the metadata differs from that on {}", others.join(", "));
    match tally.majority(core) {
        Some(common) if common != own => integrity.quarantine(Cause::Outvoted, text),
        Some(_) => integrity.note_dispute(None),
        None if others.is_empty() => {}
        None => integrity.note_dispute(Some(text)),
    }
}

impl Core {
    fn hash_at(&self, index: u64) -> Option<u64> {
        self.shared.lock().hashes.at(index).filter(|_| !self.is_quarantined())
    }

    /// What this master says about itself to other masters and administrators.
    pub fn report(&self) -> pb::MasterReport {
        pb::MasterReport {
            fitness: Some(self.fitness()),
            holds_rules: self.is_upgrade_held(),
            rules_known: self.limits.rules_known,
            ..self.shared.integrity.report()
        }
    }

    /// Carries out an order, and answers with the state hash at `index` or before.
    pub(super) async fn inspect(
        &self,
        index: u64,
        order: MasterOrder,
    ) -> Result<pb::InspectReply, Refusal> {
        let failed =
            |error: std::io::Error| Refusal::new(RefusalCode::DiskFailed, error.to_string());
        match order {
            MasterOrder::Report => {}
            MasterOrder::Scrub => self.shared.integrity.order_scrub(),
            MasterOrder::Hold | MasterOrder::Finalize => {
                self.set_hold(order == MasterOrder::Hold).await.map_err(failed)?;
            }
        }

        let applied = self.applied().0;
        let copy_bytes = self.shared.lock().machine.db().snapshot_bytes();
        let index = index.min(applied);
        let (index, state_hash) = self.hash_at(index).map_or((0, 0), |hash| (index, hash));
        let holds_rules = self.has_hold_file().map_err(failed)?;
        let report = Some(pb::MasterReport { holds_rules, ..self.report() });
        Ok(pb::InspectReply { report, index, state_hash, applied, copy_bytes })
    }

    /// Calls all other members, and notes their fitness.
    pub(super) async fn inspect_all(
        &self,
        index: u64,
        order: MasterOrder,
    ) -> Vec<(Member, Answer)> {
        let others = self.members().into_iter().filter(|member| member.node != self.node);
        let ask = |member| async move {
            let answer = self.ask(&member, index, order).await;
            (member, answer)
        };
        join_all(Vec::from_iter(others.map(ask))).await
    }

    async fn ask(&self, member: &Member, index: u64, order: MasterOrder) -> Answer {
        let node = member.node.0;
        let Ok(address) = self.pool.trust().routes().for_raft(node, &member.listed) else {
            return Answer::Silent;
        };
        let request = pb::InspectRequest {
            from_incarnation: self.incarnation.bytes(),
            to: node,
            to_incarnation: member.incarnation.bytes(),
            epoch: self.peers.epoch.own,
            index,
            order: order.into(),
        };
        let deadline = match order {
            MasterOrder::Report | MasterOrder::Scrub => self.limits.election_max,
            // These wait for the disk.
            MasterOrder::Hold | MasterOrder::Finalize => super::pace::HUNG_SYNC,
        };

        let call = self.pool.call::<calls::Inspect>(&address, &request, Vec::new(), deadline);
        let answer = match call.await {
            Ok((reply, _)) => Answer::Reply(Box::new(reply)),
            Err(error) if error.code() == Some(RefusalCode::BadRequest) => Answer::Older,
            Err(_) => return Answer::Silent,
        };
        self.peers.fitnesses.note(node, answer.report().and_then(|report| report.fitness));
        answer
    }

    /// Has all masters carry out an administrator's order. Fails only if this one cannot.
    pub async fn order_all(&self, order: MasterOrder) -> Result<pb::MastersReply, Refusal> {
        let own = Answer::Reply(Box::new(self.inspect(0, order).await?));
        let mut answers = self.inspect_all(0, order).await;
        answers.extend(self.members().into_iter().find(|it| it.node == self.node).zip(Some(own)));
        answers.sort_by_key(|(member, _)| member.node);

        let masters = answers.into_iter().map(|(member, answer)| pb::MasterAnswer {
            node: member.node.0,
            address: member.address,
            answers: !matches!(answer, Answer::Silent),
            report: answer.report().cloned(),
        });
        Ok(pb::MastersReply { masters: masters.collect(), rules: self.shared.rules() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_known_back_to_the_last_gap() {
        let mut hashes = Hashes::default();
        for index in [1, 2, 7, 8, 9] {
            hashes.push(index, index * 10);
        }
        let known = [0, 2, 6, 7, 9, 10].map(|index| hashes.at(index));
        assert_eq!(known, [None, None, None, Some(70), Some(90), None]);
    }
}
