//! Renaming files and directories.
//!
//! If a file's data is not committed yet, the program gets its answer at once. The rename and the
//! operations after it wait in the session's stream until the client can send them after the commit
//! of the data (invariant B5).

use super::names::is_name;
use super::{Early, When, changes};
use crate::cache::dirs::{CachedName, Dir, Target};
use crate::cache::file::FileData;
use crate::cache::inode::{Inode, InodeState};
use bytes::Bytes;
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{self, FileKind};
use mooseng_core::seam::{Mono, MutexGuard};
use std::sync::Arc;

/// A name in a directory.
type Entry<'a> = (InodeId, &'a [u8]);

/// What the client knows of an inode that changes its name.
#[derive(Clone, Copy, Debug)]
struct Moved {
    /// No other mount can change or remove the new name.
    in_held_dir: bool,
    /// The attributes that the inode has afterwards are known.
    predicted: bool,
    /// The file has dirty bytes, which must be committed before the rename (invariant B5).
    unwritten: bool,
}

impl InodeState {
    /// What the client knows of this inode, whose old name is in the directory `held_dir`. `None`
    /// if the client cannot answer the rename early and must wait for the masters.
    fn vet_moved(&self, held_dir: InodeId, is_dir: bool, now: Mono) -> Option<Moved> {
        if is_dir {
            // Another mount may hold the directory.
            let moved = Moved { in_held_dir: false, predicted: true, unwritten: false };
            return self.may_answer(now).map(|_| moved);
        }
        // If bytes written to the file were lost, the client must report that, so it gives no early
        // answer.
        let lost = self.file.as_ref().is_some_and(|file| file.failures.lost().is_some());
        let in_held_dir = self.is_only_in(held_dir, now);
        let unwritten = self.is_dirty();
        // A commit that is under way may not be in the stream yet, and must not come after the
        // rename.
        let predicted = in_held_dir && self.ahead.unknown == 0;
        let can = !lost && (!unwritten || (predicted && self.can_be_awaited()));
        can.then_some(Moved { in_held_dir, predicted, unwritten })
    }

    /// Whether a program may have synced this file, or a file in this directory.
    fn may_be_synced(&self, is_dir: bool, syncs: u32) -> bool {
        match self.syncs_at_birth {
            None => syncs > 0,
            Some(then) if is_dir => syncs != then,
            Some(_) => self.file.as_ref().is_some_and(|file| file.is_synced),
        }
    }

    /// Records that the inode has a name in the directory `held_dir` now.
    fn move_to(&mut self, held_dir: InodeId, moved: Moved, place: u64, when: &When) {
        if moved.unwritten {
            self.is_awaited_at(place);
        } else {
            if let Some(mut attr) = self.attr.filter(|_| moved.predicted) {
                when.moment.touch(&mut attr);
                self.set_attr(attr, &when.valid);
                if let Some(names) = &mut self.dir {
                    names.own_change(&[], attr.change, when.valid.clone());
                }
            }
            self.answered_early(place, moved.predicted, when.now);
        }
        self.set_held_dir(moved.in_held_dir.then_some(held_dir));
    }

    /// Whether a rename of this dirty file can wait for its data in the session's stream. An
    /// earlier rename that waits counts as an operation with an unknown result, which the caller
    /// has ruled out.
    fn can_be_awaited(&self) -> bool {
        let session = self.holding_session();
        let can = |file: &FileData| {
            !file.uncommitted.is_frozen() && session == Some(file.uncommitted.session())
        };
        self.file.as_deref().is_some_and(can)
    }

    /// Records that the rename at this place waits for everything that was written so far.
    fn is_awaited_at(&mut self, place: u64) {
        self.ahead.unknown += 1;
        self.file().uncommitted.await_at(place);
    }
}

/// A locked inode, if it is cached.
type Locked<'a> = Option<MutexGuard<'a, InodeState>>;

fn lock(inode: Option<&Arc<Inode>>) -> Locked<'_> {
    inode.map(|inode| inode.lock())
}

/// The inodes that the old name and the new one lead to. `None` if they are not known, if the
/// rename would fail or change nothing, if it replaces a directory, or if it moves a directory to
/// another parent.
fn find(
    (names, name): (&Dir, &[u8]),
    (new_names, new_name): (&Dir, &[u8]),
    replaces: bool,
) -> Option<(Target, Option<Target>)> {
    let source = names.target(name)?;
    let is_dir = |target: Target| target.kind == FileKind::Directory;
    if !is_name(new_name) || (is_dir(source) && !std::ptr::eq(names, new_names)) {
        return None;
    }
    match (new_names.find(new_name), new_names.target(new_name)) {
        (CachedName::Absent, _) => Some((source, None)),
        (CachedName::Is(_), Some(target)) => {
            let is_other = target.inode != source.inode;
            let fits = is_other && replaces && !is_dir(source) && !is_dir(target);
            fits.then_some((source, Some(target)))
        }
        _ => None,
    }
}

impl Early {
    /// Renames a file within the directories that this mount holds, or a directory within its
    /// parent. `replaces` tells whether the new name may exist.
    pub fn rename(&self, old: Entry<'_>, new: Entry<'_>, replaces: bool) -> Option<()> {
        let (file, place) = self.move_early(old, new, replaces)?;
        if let Some(file) = file {
            self.writeback.write_back_for(&file, place);
        }
        Some(())
    }

    /// Returns the renamed file if its dirty bytes must be committed before the rename, and the
    /// position of the rename in the stream.
    fn move_early(
        &self,
        old: Entry<'_>,
        new: Entry<'_>,
        replaces: bool,
    ) -> Option<(Option<Arc<Inode>>, u64)> {
        let _alone = self.naming.lock();
        let dir = self.cache.table.get(old.0)?;
        let new_dir = if new.0 == old.0 { None } else { Some(self.cache.table.get(new.0)?) };
        let mut names = dir.lock();
        let mut new_names = lock(new_dir.as_ref());
        let when = &self.when();
        let (lease, _) = names.may_change_names(when.now)?;
        if let Some(new_names) = &new_names {
            new_names.may_change_names(when.now)?;
            if new_names.attr?.volume != names.attr?.volume {
                return None;
            }
        }
        let (source, target) = {
            let old_names = names.dir.as_deref()?;
            let new_names = new_names.as_ref().map_or(Some(old_names), |dir| dir.dir.as_deref())?;
            find((old_names, old.1), (new_names, new.1), replaces)?
        };
        // Tell any concurrent open of the replaced file that the file is losing its name.
        let _removal = target.map(|target| self.removals.begin(target.inode));
        let moved = self.cache.table.get(source.inode);
        let victim = target.and_then(|target| self.cache.table.get(target.inode));
        let mut moved_state = lock(moved.as_ref());
        let mut victim_state = lock(victim.as_ref());
        let is_dir = source.kind == FileKind::Directory;
        // The program will rely on an fsync of the directory next. It may open the directory only
        // after a loss, when no descriptor is left that owes the report (invariant G8).
        let syncs = self.cache.syncs.count();
        let is_synced =
            moved_state.as_ref().map_or(syncs > 0, |it| it.may_be_synced(is_dir, syncs));
        if guard!(SYNCED_FILE_RENAMED_EARLY, is_synced) {
            return None;
        }
        let move_known = match &moved_state {
            Some(state) => Some(state.vet_moved(old.0, is_dir, when.now)?),
            None if is_dir => return None,
            None => None,
        };
        let loss_known = match &victim_state {
            Some(state) => Some(state.vet_victim(new.0, when.now)?),
            None => None,
        };
        let over = new_names.as_deref().unwrap_or(&names);
        if target.is_some() && self.is_known_elsewhere(over, victim_state.as_deref(), when.now) {
            return None;
        }
        if moved_state.as_mut().is_some_and(|state| !self.session.promise(state)) {
            return None;
        }
        let op = rename_op(old, new, replaces, loss_known.is_some_and(|victim| victim.open));
        let (unwritten, written) = match move_known {
            Some(known) if known.unwritten => (moved.clone(), None),
            _ => (None, moved.as_ref()),
        };
        let all = [Some(&dir), new_dir.as_ref(), written, victim.as_ref()];
        let mut changed = changes(all.into_iter().flatten());
        changed.unwritten = unwritten.clone();
        let place = self.session.submit_early(&lease, op, when.at_ns, changed)?;
        let gone = (old.1, None);
        let come = (new.1, Some(source));
        match &mut new_names {
            Some(new_names) => {
                names.change_names(&[gone], 0, place, when);
                new_names.change_names(&[come], 0, place, when);
            }
            None => names.change_names(&[gone, come], 0, place, when),
        }
        if let (Some(state), Some(known)) = (&mut moved_state, move_known) {
            state.move_to(new.0, known, place, when);
            state.name = Some((new.0, Bytes::copy_from_slice(new.1)).into());
        }
        let dropped = match (&mut victim_state, loss_known) {
            (Some(state), Some(known)) => state.lose_name(known, &lease, place, when),
            _ => 0,
        };
        drop((victim_state, moved_state, new_names, names));
        self.not_dirty(victim.as_ref(), dropped);
        Some((unwritten, place))
    }
}

fn rename_op(old: Entry<'_>, new: Entry<'_>, replaces: bool, pin_victim: bool) -> Op {
    Op::Rename(pb::RenameOp {
        parent: old.0.get(),
        name: Bytes::copy_from_slice(old.1),
        new_parent: new.0.get(),
        new_name: Bytes::copy_from_slice(new.1),
        flags: if replaces { 0 } else { libc::RENAME_NOREPLACE },
        pin_victim,
        whiteout: None,
    })
}
