//! Commands under the rules of an older release. A master of that release refuses a command that it
//! does not know, and drops a field that it does not know. This module does the same before a
//! command is applied, so that all masters write the same rows (invariant V1), and the other
//! modules see only what the rules in use know.

use super::tables::Counters;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::pb::{self, access_cmd, op::Op, proposal::Kind, usage_cmd};
use mooseng_core::posix::{Feature, describe, vet_released};
use mooseng_tables::{Table, TableError, decode_row, rows_of};
use std::borrow::Cow;

/// The proposal as masters with these rules understand it; EINVAL if they do not know it.
pub(super) fn proposal(kind: &Kind, rules: u32) -> Result<Cow<'_, Kind>, Errno> {
    let lacks = |feature: Feature| !feature.is_in(rules);
    refuse_if(needed_by(kind).is_some_and(lacks), Errno::EINVAL)?;
    Ok(Cow::Owned(match kind {
        Kind::ReplaceReplica(cmd) if lacks(Feature::Regions) => {
            Kind::ReplaceReplica(pb::ReplaceReplicaCmd { copy: false, ..*cmd })
        }
        Kind::OpenSession(cmd) if lacks(Feature::Resumption) => {
            Kind::OpenSession(pb::OpenSessionCmd { resumes: None, ..cmd.clone() })
        }
        Kind::EndSession(cmd) if lacks(Feature::Resumption) => {
            Kind::EndSession(pb::EndSessionCmd { is_resumable: false, ..*cmd })
        }
        Kind::RegisterMaster(cmd) if lacks(Feature::Regions) => {
            Kind::RegisterMaster(pb::RegisterMasterCmd { observer: false, ..cmd.clone() })
        }
        Kind::RegisterServer(cmd) if lacks(Feature::Addresses) => {
            Kind::RegisterServer(pb::RegisterServerCmd { others: Vec::new(), ..cmd.clone() })
        }
        Kind::PutClass(cmd) if lacks(Feature::Moves) => {
            let policy = cmd.policy.clone().filter(|_| !lacks(Feature::Regions));
            Kind::PutClass(pb::PutClassCmd { policy, after: None, ..cmd.clone() })
        }
        Kind::Monitor(cmd) if lacks(Feature::HostNames) => Kind::Monitor(pb::MonitorCmd {
            events: cmd.events.clone(),
            sample: cmd.sample,
            servers: if lacks(Feature::Rates) { Default::default() } else { cmd.servers.clone() },
            ..Default::default()
        }),
        _ => return Ok(Cow::Borrowed(kind)),
    }))
}

/// The feature without which a master does not know the proposal.
fn needed_by(kind: &Kind) -> Option<Feature> {
    use Kind::*;
    Some(match kind {
        Batch(_) | OpenSession(_) | EndSession(_) | OpenChunk(_) | SealChunk(_) => return None,
        RegisterServer(_) | ServerState(_) | RemoveServer(_) | RegisterMaster(_) => return None,
        AllocReplica(_) | ReplaceReplica(_) | DropReplica(_) | ForgetReplicas(_) => return None,
        DeleteChunk(_) | PunchChunk(_) | Punched(_) | PurgeInode(_) => return None,
        PutClass(_) | InitCluster(_) => return None,
        Access(pb::AccessCmd {
            kind: Some(access_cmd::Kind::Invite(_) | access_cmd::Kind::Redeem(_)),
        }) => Feature::Invitations,
        Access(pb::AccessCmd {
            kind: Some(access_cmd::Kind::AddAccessKey(_) | access_cmd::Kind::RevokeAccessKey(_)),
        }) => Feature::Objects,
        Access(_) => Feature::Access,
        Regions(_) | BeginEpoch(_) | PromoteCopy(_) => Feature::Regions,
        Monitor(_) | Maintain(_) | DrainDisk(_) | RemoveClass(_) => Feature::Monitor,
        Upkeep(_) | AdoptReplicas(_) | InheritReplicas(_) => Feature::Upkeep,
        Stage(_) => Feature::WholeVolumes,
        CountChunks(_) => Feature::Digests,
        Move(_) => Feature::Moves,
        AllowAcls(_) => Feature::Acls,
        Snapshot(_) => Feature::History,
        Usage(pb::UsageCmd { kind: Some(usage_cmd::Kind::GiveUp(_)) }) => Feature::Room,
        Usage(pb::UsageCmd { kind: Some(usage_cmd::Kind::Rates(_)) }) => Feature::Rates,
        Usage(_) => Feature::Quotas,
        Feed(_) => Feature::Feeds,
    })
}

/// The operation as masters with these rules understand it. One that they do not know gets
/// EOPNOTSUPP, as it does from the leader if a mount sends it.
pub(super) fn operation(op: &Op, rules: u32) -> Result<Cow<'_, Op>, Errno> {
    if rules == mooseng_core::limits::RULES {
        return Ok(Cow::Borrowed(op));
    }
    let lacks = |feature: Feature| !feature.is_in(rules);
    let known = match op {
        Op::Commit(op) if op.append && lacks(Feature::Appends) => {
            Cow::Owned(Op::Commit(pb::CommitOp { append: false, ..op.clone() }))
        }
        Op::Setattr(op) if op.converts && lacks(Feature::Moves) => {
            Cow::Owned(Op::Setattr(pb::SetattrOp { converts: false, ..*op }))
        }
        Op::Object(op) if lacks(Feature::ObjectDeadlines) => {
            let is_known = op.action() != pb::ObjectAction::Describe;
            let action = if is_known { op.action } else { pb::ObjectAction::Unspecified.into() };
            let op = pb::ObjectOp { prunes_plain: false, unchanged: None, ..op.clone() };
            Cow::Owned(Op::Object(pb::ObjectOp { action, deadline_ns: 0, key: None, ..op }))
        }
        Op::Object(op) if op.key.is_some() && lacks(Feature::GuardedSettings) => {
            Cow::Owned(Op::Object(pb::ObjectOp { key: None, ..op.clone() }))
        }
        Op::Link(op) if op.replaces && lacks(Feature::ReplacingLinks) => {
            Cow::Owned(Op::Link(pb::LinkOp { replaces: false, pin_victim: false, ..op.clone() }))
        }
        Op::Create(op) if op.upload_for != 0 && lacks(Feature::BucketSettings) => {
            Cow::Owned(Op::Create(pb::CreateOp { upload_for: 0, ..op.clone() }))
        }
        Op::MakeVolume(_) if lacks(Feature::Access) => return Err(Errno::EINVAL),
        Op::MakeVolume(op) if lacks(Feature::Claims) => {
            let mut op = op.clone();
            if let Some(row) = &mut op.like {
                (row.claim, row.recipe, row.removed) = Default::default();
                row.descent.iter_mut().for_each(|source| source.removed = None);
            }
            Cow::Owned(Op::MakeVolume(op))
        }
        _ => Cow::Borrowed(op),
    };
    if describe(&known).needs.is_some_and(lacks) { Err(Errno::EOPNOTSUPP) } else { Ok(known) }
}

/// Refuses a piece of a Raft snapshot whose tables follow rules that no release had.
pub fn vet_piece(piece: &[u8]) -> Result<(), TableError> {
    // Rows come in the order of their tables, and that of the counters is the first.
    match rows_of(piece).next() {
        Some(Ok((key, row))) if key.first() == Some(&Counters::ID) => {
            vet_released(decode_row::<Counters>(key, row)?.rules).map_err(TableError::Unreleased)
        }
        _ => Ok(()),
    }
}
