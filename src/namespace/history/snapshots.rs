//! Takes, deletes and purges snapshots (invariant X3).

use super::versions::{Scope, split_key};
use crate::state::{Inode, Outcome, State, vet_name};
use crate::tables::{Kept, Past, Purging, Schedules, Snapshots, Volumes};
use crate::volumes::outwards;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, SnapshotRow, snapshot_cmd::Kind};
use mooseng_core::{guard, mark};
use mooseng_tables::{Read, TableError};

/// Most snapshots of one volume.
pub const SNAPSHOTS_MAX: usize = 10_000;

/// The volume's own snapshots, oldest first.
pub fn snapshots_of(read: &impl Read, volume: u64) -> Result<Vec<SnapshotRow>, TableError> {
    let rows = read.range::<Snapshots>(&(volume, 0), Some(&(volume, u64::MAX)));
    rows.map(|row| Ok(row?.1)).collect()
}

/// A snapshot of the volume or of one inside it that is locked at this steady time.
pub fn locked_within(
    read: &impl Read,
    volume: u64,
    steady_ns: u64,
) -> Result<Option<SnapshotRow>, TableError> {
    for row in read.range::<Snapshots>(&(0, 0), None) {
        let (_, one) = row?;
        if one.locked_until_ns > steady_ns && outwards(read, one.volume)?.contains(&volume) {
            return Ok(Some(one));
        }
    }
    Ok(None)
}

/// Whether a sender's snapshot is no longer needed, beside these snapshots of its volume (invariant
/// X13).
pub fn is_replaced(one: &SnapshotRow, all: &[SnapshotRow]) -> bool {
    let Some(mark) = &one.send else { return false };
    let is_base = guard!(BASE_RELEASED_EARLY, mark.is_sent);
    let mut later = all.iter().filter(|it| it.id > one.id).filter_map(|it| it.send.as_ref());
    later.any(|later| later.store == mark.store && (later.is_sent || !is_base))
}

impl State<'_> {
    /// Returns the id of the snapshot that the command is about, or 0.
    pub(crate) fn snapshot(&mut self, cmd: &pb::SnapshotCmd) -> Outcome<u64> {
        let kind = cmd.kind.as_ref().ok_or(Errno::EINVAL)?;
        if cmd.volume != 0 && !self.db.contains::<Volumes>(&InodeId(cmd.volume))? {
            return Err(Errno::ESTALE.into());
        }
        match kind {
            Kind::Take(new) => self.take(cmd.volume, new),
            Kind::Delete(name) => self.delete(cmd.volume, name),
            Kind::Release(name) => self.release_snapshot(cmd.volume, name),
            Kind::Lock(lock) => self.lock_snapshot(cmd.volume, lock),
            Kind::Sent(sent) => self.mark_sent(cmd.volume, *sent),
            Kind::Report(report) => self.report_job(cmd.volume, report),
            Kind::Purge(id) => self.purge(*id),
            Kind::History(history) => self.set_history(cmd.volume, *history),
            Kind::Mark(_) => self.mark(false),
            Kind::EmptyTrash(_) => self.mark(true),
            Kind::Expire(bytes) => self.expire(*bytes),
            Kind::Schedule(kept) if *kept == pb::ScheduleRow::default() => {
                Ok(self.db.delete::<Schedules>(&cmd.volume).map(|()| 0)?)
            }
            Kind::Schedule(kept) => Ok(self.db.put::<Schedules>(&cmd.volume, kept).map(|()| 0)?),
        }
    }

    fn take(&mut self, volume: u64, new: &SnapshotRow) -> Outcome<u64> {
        vet_name(&new.name)?;
        if self.has(mooseng_core::posix::Feature::WholeVolumes)
            && new.name == crate::snapshot_for(new.nonce)
        {
            // The end of the filling deletes such a snapshot, so a later one would stay.
            let clone = self.db.get::<Volumes>(&InodeId(new.nonce))?.unwrap_or_default();
            refuse_if(clone.stage() != pb::VolumeStage::Filling, Errno::ESTALE)?;
        }
        let others = snapshots_of(self.db, volume)?;
        if let Some(old) = others.iter().find(|old| old.name == new.name) {
            return if old.nonce == new.nonce { Ok(old.id) } else { Err(Errno::EEXIST.into()) };
        }
        refuse_if(others.len() >= SNAPSHOTS_MAX, Errno::ENOSPC)?;
        // An earlier proposal of this command may have changed a directory.
        self.write_dir()?;
        let id = self.next_id();
        let mut used = None;
        if self.has(mooseng_core::posix::Feature::WholeVolumes) {
            self.each_account(volume, |account| {
                _ = used.get_or_insert(account.row.used.unwrap_or_default())
            })?;
        }
        let used_bytes = used.unwrap_or_default().bytes;
        self.db.insert::<Snapshots>(
            &(volume, id),
            &SnapshotRow {
                id,
                volume,
                time_ns: self.now,
                frees_bytes: None,
                used_bytes,
                ..new.clone()
            },
        )?;
        self.counters.newest_snapshot = id;
        self.counted(1);
        Ok(id)
    }

    fn named(&self, volume: u64, name: &[u8]) -> Outcome<SnapshotRow> {
        let found = snapshots_of(self.db, volume)?.into_iter().find(|old| old.name == name);
        Ok(found.ok_or(Errno::ENOENT)?)
    }

    fn lock_snapshot(&mut self, volume: u64, lock: &pb::SnapshotLock) -> Outcome<u64> {
        let mut one = self.named(volume, &lock.name)?;
        let is_for_leader =
            one.period() == pb::Period::Automatic || one.name == crate::snapshot_for(one.nonce);
        refuse_if(is_for_leader, Errno::EBUSY)?;
        let until_ns =
            self.counters.steady_ns().saturating_add(lock.for_ms.saturating_mul(1_000_000));
        if guard!(LOCK_CAN_BE_SHORTENED, one.locked_until_ns > until_ns) {
            return Ok(one.id);
        }
        one.locked_until_ns = until_ns;
        self.db.put::<Snapshots>(&(volume, one.id), &one)?;
        Ok(one.id)
    }

    fn mark_sent(&mut self, volume: u64, sent: pb::SnapshotSent) -> Outcome<u64> {
        let mut one = self.db.get::<Snapshots>(&(volume, sent.id))?.ok_or(Errno::ENOENT)?;
        let mark = one.send.as_mut().ok_or(Errno::ENOENT)?;
        mark.is_sent = true;
        mark.lacking_files = sent.lacking_files;
        mark.failures.retain(|failure| failure.job() != pb::StoreJob::Send);
        self.db.put::<Snapshots>(&(volume, one.id), &one)?;
        Ok(one.id)
    }

    /// Records the result of a job in all snapshots for its store, because either may be the one that stays.
    fn report_job(&mut self, volume: u64, report: &pb::JobReport) -> Outcome<u64> {
        refuse_if(!self.has(mooseng_core::posix::Feature::JobReports), Errno::EINVAL)?;
        let failure = pb::JobFailure { job: report.job().into(), why: report.why.clone() };
        for mut one in snapshots_of(self.db, volume)? {
            if let Some(mark) = one.send.as_mut().filter(|mark| mark.place == report.place) {
                mark.failures.retain(|old| old.job != failure.job);
                mark.failures.extend((!failure.why.is_empty()).then(|| failure.clone()));
                self.db.put::<Snapshots>(&(volume, one.id), &one)?;
            }
        }
        Ok(0)
    }

    /// The later snapshot may have gone since the leader has seen it.
    fn release_snapshot(&mut self, volume: u64, name: &[u8]) -> Outcome<u64> {
        let all = snapshots_of(self.db, volume)?;
        let is_needed = !is_replaced(&self.named(volume, name)?, &all);
        mooseng_core::maybe!(is_needed, "sender's snapshot is needed again");
        refuse_if(is_needed, Errno::EBUSY)?;
        self.delete(volume, name)
    }

    fn delete(&mut self, volume: u64, name: &[u8]) -> Outcome<u64> {
        let SnapshotRow { id, locked_until_ns, .. } = self.named(volume, name)?;
        let is_locked = locked_until_ns > self.counters.steady_ns();
        refuse_if(guard!(LOCKED_SNAPSHOT_DELETED, is_locked), Errno::EPERM)?;
        self.db.delete::<Snapshots>(&(volume, id))?;
        self.db.insert::<Purging>(&id, &pb::EmptyRow {})?;
        self.counted(-1);
        Ok(id)
    }

    fn counted(&mut self, more: i64) {
        self.counters.snapshots = self.counters.snapshots.saturating_add_signed(more);
        self.counters.snapshot_changes += 1;
        self.last_keeper = None;
    }

    /// Hands some rows that a deleted snapshot keeps to the next older one that shows them, or
    /// drops them.
    fn purge(&mut self, id: u64) -> Outcome<u64> {
        self.db.get::<Purging>(&id)?.ok_or(Errno::ENOENT)?;
        let most = self.limits.purge_extents.max(1) as usize;
        let rows = self.db.first_rows::<Kept>(&(id, 0), Some(&(id, u64::MAX)), most)?;
        if rows.len() < most {
            self.db.delete::<Purging>(&id)?;
        }
        for (old, kept) in rows {
            let key = kept.key.to_vec();
            let past = self.db.get::<Past>(&key)?.ok_or(Errno::EIO)?;
            let keeper = self.keeper(Scope { volume: past.volume, until: split_key(&key).1 })?;
            if guard!(PURGE_NEVER_HANDS_ON, past.since < keeper) {
                mark!("past row handed to an older snapshot");
                self.db.delete::<Kept>(&old)?;
                self.db.insert::<Kept>(&(keeper, past.serial), &kept)?;
                self.db.put::<Past>(&key, &pb::PastRow { keeper, ..past })?;
            } else if let Some(extent) = self.forget(&key, &past)? {
                self.note_unreferenced(&extent)?;
            }
        }
        Ok(id)
    }

    /// Refuses the removal of a volume that has snapshots (EBUSY), because no path would lead to
    /// them any more. Automatic ones go with it.
    pub(crate) fn vet_removal(&self, inode: &Inode) -> Outcome<()> {
        let volume = inode.attr.volume;
        let stays = |one: &SnapshotRow| one.period() != pb::Period::Automatic;
        if volume == inode.attr.inode && snapshots_of(self.db, volume)?.iter().any(stays) {
            return Err(Errno::EBUSY.into());
        }
        Ok(())
    }

    /// Ends the history of a volume that is being removed.
    pub(crate) fn end_history(&mut self, volume: u64) -> Outcome<()> {
        for one in snapshots_of(self.db, volume)? {
            self.delete(volume, &one.name)?;
        }
        Ok(self.db.delete::<Schedules>(&volume)?)
    }
}
