//! Volumes. The number of a volume is the inode number of its root directory; inodes and chunks
//! carry it. No rename and no link crosses the border of a volume, so the number of an inode never
//! changes once it has content.

use super::history::past_key;
use super::state::{Outcome, State, settle};
use super::tables::{Exports, Past, Schedules, Unready, Volumes};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, History, OpResult, VolumeStage, snapshot_cmd};
use mooseng_core::posix::Feature;
use mooseng_tables::{Read, TableError, decode_row};

/// Most volumes inside each other.
const DEPTH_MAX: usize = 16;

/// The volume and those around it, from the inside out.
pub(super) fn outwards(read: &impl Read, mut volume: u64) -> Result<Vec<u64>, TableError> {
    let mut all = Vec::new();
    while volume != 0 && all.len() < DEPTH_MAX {
        all.push(volume);
        volume = parent_of(read, InodeId(volume))?;
    }
    Ok(all)
}

/// The row of a removed volume is in `Past` for as long as a snapshot shows the volume.
fn parent_of(read: &impl Read, volume: InodeId) -> Result<u64, TableError> {
    if let Some(row) = read.get::<Volumes>(&volume)? {
        return Ok(row.parent);
    }
    let [from, to] = [0, u64::MAX].map(|until| past_key::<Volumes>(&volume, until));
    let removed = read.range::<Past>(&from, Some(&to)).next().transpose()?;
    removed.map_or(Ok(0), |(key, past)| Ok(decode_row::<Volumes>(&key, &past.row)?.parent))
}

/// Tells which volumes a grant reaches. Only the tables know that.
pub trait Covers {
    /// Whether the volume is that of this grant or lies inside it.
    fn covers(&self, read: &impl Read, volume: u64) -> Result<bool, TableError>;
}

impl Covers for pb::Grant {
    fn covers(&self, read: &impl Read, volume: u64) -> Result<bool, TableError> {
        Ok(self.volume == 0
            || self.volume == volume
            || outwards(read, volume)?.contains(&self.volume))
    }
}

/// The name of the snapshot that the leader takes to fill this volume.
pub fn snapshot_for(volume: u64) -> bytes::Bytes {
    format!("for-clone-{volume}").into()
}

impl State<'_> {
    fn put_volume(&mut self, row: &pb::VolumeRow) -> Result<(), TableError> {
        self.write_accounts()?;
        if row.stage != 0 {
            self.db.put::<Unready>(&InodeId(row.volume), &pb::EmptyRow {})?;
        }
        self.db.put::<Volumes>(&InodeId(row.volume), row)
    }

    /// Records how far the leader's work on a volume has come (invariants Y4 and Y6). ESTALE if the
    /// volume is gone, EBUSY if an export has overtaken its removal, EPERM if a lock has.
    pub fn set_stage(&mut self, cmd: &pb::StageCmd) -> Outcome<()> {
        use VolumeStage::*;
        let id = InodeId(cmd.volume);
        let mut row = self.db.get::<Volumes>(&id)?.ok_or(Errno::ESTALE)?;
        match (row.stage(), cmd.stage()) {
            (Filling, Filling) => {}
            (Filling, Ready) => self.end_stage(id)?,
            (_, Removing) => {
                let locked = crate::locked_within(self.db, cmd.volume, self.counters.steady_ns())?;
                refuse_if(row.stage() != Removing && locked.is_some(), Errno::EPERM)?;
                for export in self.db.range::<Exports>(&Vec::new(), None) {
                    let is_writer =
                        export?.1.grant.is_some_and(|it| it.volume == cmd.volume && !it.read_only);
                    refuse_if(is_writer, Errno::EBUSY)?;
                }
                if row.stage() == Ready && self.has(Feature::Claims) {
                    row.removed = self.before_removal(&row)?;
                }
                self.end_stage(id)?;
                self.db.delete::<Schedules>(&cmd.volume)?;
                row.set_history(row.history().min(History::Removals));
            }
            _ => return Err(Errno::EINVAL.into()),
        }
        Ok(self.put_volume(&pb::VolumeRow {
            stage: cmd.stage().into(),
            filling: cmd.filling,
            ..row
        })?)
    }

    /// What brings the volume back later (invariant Y7); `None` if it has no trash.
    fn before_removal(
        &mut self,
        row: &pb::VolumeRow,
    ) -> Result<Option<pb::RemovedVolume>, TableError> {
        self.write_accounts()?;
        let pb::AccountRow { used, limit, .. } = crate::account(self.db, row.volume)?;
        let limit = limit.unwrap_or_default();
        let has_trash = crate::history_of(self.db, row.volume)? >= History::Removals;
        Ok(has_trash.then(|| pb::RemovedVolume {
            index: self.index.get(),
            inodes: used.unwrap_or_default().inodes,
            bytes_max: limit.bytes,
            inodes_max: limit.inodes,
            history: row.history,
            allows_acls: row.acls != 0,
            claim: row.claim.clone(),
        }))
    }

    /// Must be called before a volume leaves its stage, or goes.
    pub fn end_stage(&mut self, id: InodeId) -> Outcome<()> {
        let Some(row) = self.db.get::<Volumes>(&id)?.filter(|row| row.stage != 0) else {
            return Ok(());
        };
        if let Some(source) = row.descent.filter(|source| source.name.is_empty()) {
            let kind = Some(snapshot_cmd::Kind::Delete(snapshot_for(id.get())));
            let _ = settle(self.snapshot(&pb::SnapshotCmd { volume: source.volume, kind }))?;
        }
        Ok(self.db.delete::<Unready>(&id)?)
    }

    /// Makes an empty directory the root of a volume. Changes nothing if it is one already.
    pub fn make_volume(&mut self, op: &pb::MakeVolumeOp) -> Outcome<OpResult> {
        let mut dir = self.live_dir(op.inode)?;
        if dir.attr.volume != op.inode && dir.id() != ROOT {
            refuse_if(dir.row.entries > 0, Errno::ENOTEMPTY)?;
            refuse_if(outwards(self.db, dir.attr.volume)?.len() >= DEPTH_MAX, Errno::ELOOP)?;
            refuse_if(op.limit.is_some() && !self.counters.counted, Errno::EBUSY)?;
            let has_acl = dir.attr.has_acl() || dir.attr.default_acl.is_some();
            let acls = if has_acl { pb::Acls::Used } else { pb::Acls::Unspecified }.into();
            let row = pb::VolumeRow {
                volume: op.inode,
                parent: dir.attr.volume,
                path: op.path.clone(),
                acls,
                ..op.like.as_deref().cloned().unwrap_or_default()
            };
            self.put_volume(&row)?;
            if let Some(pb::Amount { bytes, inodes }) = op.limit {
                // A mount that sees the new volume may not know yet that there are quotas
                // (invariant Q3).
                self.set_limit(&pb::LimitCmd {
                    volume: op.inode,
                    bytes: Some(bytes),
                    inodes: Some(inodes),
                    lenient: true,
                    owner: None,
                })?;
            }
            dir.attr.volume = op.inode;
            self.at.touch(&mut dir.attr);
        }
        Ok(OpResult { attr: Some(self.save(dir)?), ..OpResult::default() })
    }
}
