//! Keeps removed names, and with them their inodes, until the leader lets them expire (invariant
//! X6).

use crate::Covers;
use crate::state::{Inode, Outcome, State};
use crate::tables::{Counters, Expiry, Inodes, Removals, Trash, Volumes};
use crate::volumes::outwards;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, History};
use mooseng_core::posix::Feature;
use mooseng_tables::{Db, Read, TableError};

/// A name is due when so many marks have followed the first one after its removal.
pub const MARKS: u32 = 24;

/// What the volume keeps, by its own setting or that of a volume around it.
pub fn history_of(read: &impl Read, volume: u64) -> Result<History, TableError> {
    for volume in outwards(read, volume)? {
        match read.get::<Volumes>(&InodeId(volume))?.unwrap_or_default().history() {
            History::Unspecified => {}
            own => return Ok(own),
        }
    }
    Ok(read.get::<Counters>(&0)?.unwrap_or_default().history().max(History::Off))
}

/// The clock was set back to the time in `counters`. Later removals get that time, and no earlier
/// mark makes them due.
pub(crate) fn set_trash_back(
    db: &mut Db,
    counters: &mut pb::CountersRow,
) -> Result<(), TableError> {
    let mut row = db.get::<Expiry>(&0)?.unwrap_or_default();
    let now_ns = counters.time_ns;
    counters.trash_ahead_ns = counters.trash_ahead_ns.max(counters.trash_ns);
    counters.trash_ns = counters.trash_ns.min(now_ns);
    row.marked_ns = marked_ns(&row);
    row.marks_owed = MARKS + 1;
    let before = now_ns.saturating_sub(1);
    row.marks.iter_mut().chain([&mut row.due_ns]).for_each(|ns| *ns = before.min(*ns));
    db.put::<Expiry>(&0, &row)
}

/// The steady time of the last mark.
pub fn marked_ns(row: &pb::ExpiryRow) -> u64 {
    if row.marked_ns > 0 { row.marked_ns } else { row.marks.last().copied().unwrap_or(0) }
}

/// The time from which on the names in the trash are due although they are dated ahead; `None` if
/// there are no such names.
pub fn due_ahead(read: &impl Read, counters: &pb::CountersRow) -> Result<Option<u64>, TableError> {
    let from = counters.time_ns.max(counters.trash_ns).saturating_add(1);
    if counters.trash_ahead_ns < from || read.get::<Expiry>(&0)?.unwrap_or_default().marks_owed > 0
    {
        return Ok(None);
    }
    Ok(read.range::<Removals>(&from, None).next().transpose()?.map(|_| from))
}

impl State<'_> {
    pub(crate) fn set_history(&mut self, volume: u64, history: i32) -> Outcome<u64> {
        self.write_accounts()?;
        match self.db.get::<Volumes>(&InodeId(volume))? {
            Some(row) => {
                self.db.put::<Volumes>(&InodeId(volume), &pb::VolumeRow { history, ..row })?
            }
            None => self.counters.history = history,
        }
        Ok(0)
    }

    /// Puts a name into the trash, if its volume has one. Must be called before the removal changes
    /// directory and inode; the caller saves the inode.
    pub(crate) fn trash(
        &mut self,
        inode: &mut Inode,
        (dir, name): (&Inode, &[u8]),
        writer: u32,
    ) -> Result<(), TableError> {
        let mut history = History::Unspecified;
        // While the leader's disk is nearly full, a removal must make room.
        if self.has(Feature::History) && self.lingers {
            self.each_account(dir.attr.volume, |account| {
                if history == History::Unspecified {
                    history = account.history;
                }
            })?;
        }
        let has_others = inode.attr.nlink > 1 && !inode.is_dir();
        if history < History::Removals {
            return Ok(());
        }
        let mut time_ns = self.counters.time_ns.max(self.counters.trash_ns + 1);
        while time_ns <= self.counters.trash_ahead_ns && self.db.contains::<Removals>(&time_ns)? {
            time_ns += 1;
        }
        self.counters.trash_ns = time_ns;
        inode.row.trashed += 1;
        inode.row.removed_by = if inode.is_dir() { writer } else { 0 };
        let is_root = inode.attr.volume == inode.attr.inode;
        let volume = if is_root { self.db.get::<Volumes>(&inode.id())? } else { None };
        let goes_with_volume = self.has(Feature::Claims) && self.is_removing(dir.attr.volume)?;
        let row = pb::TrashRow {
            index: if goes_with_volume { self.index.get() } else { 0 },
            volume: volume.and_then(|it| it.removed).map(Box::new),
            name: name.to_vec().into(),
            inode: inode.attr.inode,
            writer,
            user: self.user,
            host: self.host.clone(),
            agent: self.agent.clone(),
            dir_mtime_ns: dir.attr.mtime_ns,
            mtime_ns: has_others.then_some(inode.attr.mtime_ns),
            closed: self.closed_path(dir)?,
        };
        self.db.insert::<Trash>(&(dir.id(), time_ns), &row)?;
        self.db.insert::<Removals>(&time_ns, &pb::IdRow { id: dir.attr.inode })
    }

    /// Adds a mark, or with `empties` makes all names due.
    pub(super) fn mark(&mut self, empties: bool) -> Outcome<u64> {
        let mut row = self.db.get::<Expiry>(&0)?.unwrap_or_default();
        if empties {
            let passed_ns = self.counters.trash_ahead_ns.min(self.counters.time_ns);
            self.counters.trash_ns = self.counters.trash_ns.max(passed_ns);
            row.due_ns = self.counters.trash_ns;
            row.marks_owed = 0;
        } else {
            row.marks.push(self.counters.time_ns);
            row.marked_ns = if self.counters.skew_ns == 0 { 0 } else { self.counters.steady_ns() };
            row.marks_owed = row.marks_owed.saturating_sub(1);
        }
        if row.marks.len() > MARKS as usize {
            row.due_ns = row.due_ns.max(row.marks.remove(0));
        }
        self.db.put::<Expiry>(&0, &row)?;
        Ok(0)
    }

    /// Takes some of the oldest names out of the trash: those that are due, and others until
    /// `bytes` are free. Returns how many.
    pub(super) fn expire(&mut self, bytes: u64) -> Outcome<u64> {
        self.write_dir()?;
        let due_ns = self.db.get::<Expiry>(&0)?.unwrap_or_default().due_ns;
        let before = self.counters.clone();
        let most = self.limits.purge_extents.max(1) as usize;
        let ahead = due_ahead(self.db, &self.counters)?;
        for (time_ns, dir) in self.db.first_rows::<Removals>(&ahead.unwrap_or(0), None, most)? {
            if ahead.is_none()
                && time_ns > due_ns
                && before.trash_bytes - self.counters.trash_bytes >= bytes
            {
                break;
            }
            let key = (InodeId(dir.id), time_ns);
            let inode = self.trashed(key)?.ok_or(Errno::EIO)?;
            self.untrash(key, inode)?;
        }
        Ok(self.counters.trash_expired - before.trash_expired)
    }

    /// Takes a name out of the trash for the owner of its inode. The names in a removed directory
    /// must go first (ENOTEMPTY).
    pub(crate) fn discard(
        &mut self,
        op: &pb::DiscardOp,
        grant: pb::Grant,
        by_root: bool,
    ) -> Outcome<pb::OpResult> {
        refuse_if(grant.read_only, Errno::EROFS)?;
        self.write_dir()?;
        let key = (InodeId(op.dir), op.time_ns);
        let inode =
            self.trashed(key)?.filter(|it| it.attr.inode == op.inode).ok_or(Errno::ENOENT)?;
        refuse_if(!grant.covers(self.db, inode.attr.volume)?, Errno::ENOENT)?;
        if let Some(user) = grant.caller(by_root).filter(|user| user.is_bound_by(&inode.attr)) {
            refuse_if(!user.may_own(&inode.attr), Errno::EPERM)?;
        }
        let last = self.db.last_before::<Trash>(&(inode.id(), u64::MAX))?;
        refuse_if(last.is_some_and(|(key, _)| key.0 == inode.id()), Errno::ENOTEMPTY)?;
        self.untrash(key, inode)?;
        Ok(pb::OpResult::default())
    }

    /// The inode of a name in the trash.
    pub(crate) fn trashed(&self, key: (InodeId, u64)) -> Outcome<Option<Inode>> {
        let Some(row) = self.db.get::<Trash>(&key)? else { return Ok(None) };
        Ok(Some(Inode::from_row(self.db.get::<Inodes>(&InodeId(row.inode))?.ok_or(Errno::EIO)?)))
    }

    pub(crate) fn untrash(&mut self, key: (InodeId, u64), mut inode: Inode) -> Outcome<()> {
        self.db.delete::<Trash>(&key)?;
        self.db.delete::<Removals>(&key.1)?;
        self.counters.trash_expired += 1;
        inode.row.trashed -= 1;
        if inode.is_gone() { self.free(inode) } else { self.save(inode) }?;
        Ok(self.write_dir()?)
    }
}
