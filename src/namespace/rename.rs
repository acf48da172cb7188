//! Rename. It succeeds and fails as in Linux, and checks for errors in the same order.

use super::sessions::note_used;
use super::state::{Inode, Outcome, State, vet_name};
use super::usage::Charge;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, ROOT, SessionId};
use mooseng_core::pb::{Amount, Attr, DentryRow, FileKind, OpResult, RenameOp, SessionRow};
use mooseng_core::posix::{Feature, effects};
use mooseng_core::{guard, mark};

const NOREPLACE: u32 = 1;
pub(super) const EXCHANGE: u32 = 2;

/// One side of a rename: a name in a directory and its inode.
struct Side {
    name: Vec<u8>,
    entry: DentryRow,
    inode: Inode,
}

/// The two directories of a rename. `new` is `None` if they are the same.
struct Dirs {
    old: Inode,
    new: Option<Inode>,
}

impl Dirs {
    fn new_dir(&mut self) -> &mut Inode {
        self.new.as_mut().unwrap_or(&mut self.old)
    }
}

impl State<'_> {
    pub fn rename(&mut self, session: &mut SessionRow, op: &RenameOp) -> Outcome<OpResult> {
        refuse_if(!matches!(op.flags, 0 | NOREPLACE | EXCHANGE), Errno::EINVAL)?;
        let exchange = op.flags == EXCHANGE;
        let old = self.live_dir(op.parent)?;
        let new = self.live_dir(op.new_parent)?;
        if guard!(RENAME_LEAVES_VOLUME, old.attr.volume != new.attr.volume) {
            return Err(Errno::EXDEV.into());
        }
        vet_name(&op.name)?;
        vet_name(&op.new_name)?;
        let mut source = self.side(&old, &op.name, true)?.ok_or(Errno::ENOENT)?;
        let target = self.side(&new, &op.new_name, exchange)?;
        refuse_if(op.flags == NOREPLACE && target.is_some(), Errno::EEXIST)?;
        refuse_if(exchange && target.is_none(), Errno::ENOENT)?;
        self.vet_ancestry(op, &source, target.as_ref())?;
        if let Some(target) = &target
            && target.entry.inode == source.entry.inode
        {
            mark!("rename onto another name of the same inode");
            // As in Linux, both names stay. The directories do not change, so the reply has no
            // attributes of them.
            return Ok(OpResult { attr: Some(source.inode.attr), ..OpResult::default() });
        }
        let across = op.parent != op.new_parent;
        vet_kinds(&source, target.as_ref(), exchange)?;
        if let Some(replaced) = target.as_ref().filter(|_| !exchange) {
            self.vet_removal(&replaced.inode)?;
        }
        if across {
            vet_links(&source, target.as_ref(), (&old, &new), exchange, self.at.dir_links_max())?;
        }
        let whiteout = self.vet_whiteout(session, op, &old)?;
        whiteout.iter().try_for_each(|new| self.vet_quota(&new.attr, Amount::new(0, 1), 0))?;
        let mut dirs = Dirs { old, new: across.then_some(new) };
        let target_is_dir = target.as_ref().is_some_and(|target| target.inode.is_dir());
        let subdirs = effects::moved_subdirs((source.inode.is_dir(), target_is_dir), exchange);
        self.unname(&mut source.inode, (&dirs.old, &op.name, source.entry.cookie))?;
        let (attr, victim) = match target {
            Some(target) if exchange => self.exchange(&mut dirs, source, target)?,
            Some(target) => {
                let pin = op.pin_victim.then_some(SessionId(session.id));
                self.replace(&mut dirs, source, target, pin)?
            }
            None => (self.move_to(&mut dirs, source, &op.new_name)?, None),
        };
        if let Some(mut whiteout) = whiteout {
            self.add_entry(&mut dirs.old, &op.name, &mut whiteout)?;
            note_used(session, whiteout.attr.inode);
            self.charge(Charge::InodeMade);
            self.save_new(whiteout)?;
        }
        let (parent, new_parent) = self.save_dirs(dirs, subdirs)?;
        Ok(OpResult { attr: Some(attr), parent, new_parent, victim, ..OpResult::default() })
    }

    /// The inode that takes the old name in `dir`, if the rename asks for one.
    fn vet_whiteout(
        &self,
        session: &SessionRow,
        op: &RenameOp,
        dir: &Inode,
    ) -> Outcome<Option<Inode>> {
        let Some(new) = op.whiteout else {
            return Ok(None);
        };
        refuse_if(op.flags == EXCHANGE, Errno::EINVAL)?;
        self.vet_new_inode(session, new.inode)?;
        self.new_inode(dir, &effects::as_create(new)).map(Some)
    }

    /// Writes both directories, which have so many more subdirectories now. Returns their
    /// attributes.
    fn save_dirs(
        &mut self,
        Dirs { mut old, new }: Dirs,
        (of_old, of_new): (i32, i32),
    ) -> Outcome<(Option<Attr>, Option<Attr>)> {
        let Some(mut new) = new else {
            effects::names_changed(&mut old.attr, of_old + of_new, self.at);
            let both = Some(self.save(old)?);
            return Ok((both, both));
        };
        effects::names_changed(&mut old.attr, of_old, self.at);
        effects::names_changed(&mut new.attr, of_new, self.at);
        Ok((Some(self.save(old)?), Some(self.save(new)?)))
    }

    /// The inode with this name in the directory; `None` if there is none. A file may lose its name
    /// while another session holds it, a directory may not (invariant G1).
    ///
    /// `moves` tells whether the inode gets another name. Then the holder of a file must first
    /// commit what was written to it, because a new name must not lead to old content (invariant
    /// B5). A client answers a rename early only if it has looked the file up, so that its maker
    /// has given it back. There a refusal would end the session for nothing.
    fn side(&self, dir: &Inode, name: &[u8], moves: bool) -> Outcome<Option<Side>> {
        let Some(entry) = self.dentry(dir, name)? else { return Ok(None) };
        let is_dir = entry.kind() == FileKind::Directory;
        let must_be_free = is_dir || (moves && !self.early);
        let inode = if must_be_free { self.unheld(entry.inode)? } else { self.inode(entry.inode)? };
        Ok(Some(Side { name: name.to_vec(), entry, inode }))
    }

    /// Refuses to move a directory below itself (EINVAL), and to replace a directory that contains
    /// the source (ENOTEMPTY, or EINVAL for an exchange).
    fn vet_ancestry(&self, op: &RenameOp, source: &Side, target: Option<&Side>) -> Outcome<()> {
        if op.parent == op.new_parent {
            return Ok(());
        }
        let below_source = source.inode.is_dir() && self.is_below(op.new_parent, source)?;
        if guard!(DIR_MOVED_INTO_OWN_SUBTREE, below_source) {
            return Err(Errno::EINVAL.into());
        }
        if let Some(target) = target
            && target.inode.is_dir()
            && self.is_below(op.parent, target)?
        {
            let exchange = op.flags == EXCHANGE;
            return Err(if exchange { Errno::EINVAL } else { Errno::ENOTEMPTY }.into());
        }
        Ok(())
    }

    /// Whether the directory `dir` is `top` or below it, found by walking up to the root. If the
    /// tables should have a cycle of directories, the walk ends with ELOOP.
    fn is_below(&self, mut dir: u64, top: &Side) -> Outcome<bool> {
        let top = top.entry.inode;
        for _ in 0..=self.counters.inodes {
            if dir == top {
                return Ok(true);
            }
            if dir == ROOT.get() || dir == 0 {
                return Ok(false);
            }
            dir = self.inode(dir)?.row.parent;
        }
        Err(Errno::ELOOP.into())
    }

    /// Records that the inode has got a name in this directory. Only the row of a directory knows
    /// its parent, and the time at which all keys below it became new (invariant W6).
    fn moved(&self, inode: &mut Inode, parent: InodeId) {
        self.at.touch(&mut inode.attr);
        if inode.is_dir() {
            inode.row.parent = parent.get();
            if guard!(MOVED_DIR_KEEPS_AGES, self.has(Feature::GuardedSettings)) {
                inode.row.moved_ns = self.now;
            }
        }
    }

    /// Swaps the inodes of the two names.
    fn exchange(
        &mut self,
        dirs: &mut Dirs,
        mut source: Side,
        mut target: Side,
    ) -> Outcome<(Attr, Option<Attr>)> {
        let new_dir = dirs.new_dir().id();
        let old_dir = dirs.old.id();
        self.unname(&mut target.inode, (dirs.new_dir(), &target.name, target.entry.cookie))?;
        self.put_entry(dirs.new_dir(), &target.name, &mut source.inode, target.entry.cookie)?;
        self.put_entry(&dirs.old, &source.name, &mut target.inode, source.entry.cookie)?;
        self.moved(&mut source.inode, new_dir);
        self.moved(&mut target.inode, old_dir);
        let other = self.save(target.inode)?;
        Ok((self.save(source.inode)?, Some(other)))
    }

    /// Gives the target's name to the source, and takes it from the target.
    fn replace(
        &mut self,
        dirs: &mut Dirs,
        mut source: Side,
        target: Side,
        pin: Option<SessionId>,
    ) -> Outcome<(Attr, Option<Attr>)> {
        self.remove_entry(&mut dirs.old, &source.name, &source.entry)?;
        let new_dir = dirs.new_dir().id();
        self.put_entry(dirs.new_dir(), &target.name, &mut source.inode, target.entry.cookie)?;
        self.moved(&mut source.inode, new_dir);
        let victim = self.lose_name(
            pin,
            target.inode,
            (dirs.new_dir(), &target.name, target.entry.cookie),
            0,
        )?;
        Ok((self.save(source.inode)?, Some(victim)))
    }

    fn move_to(&mut self, dirs: &mut Dirs, mut source: Side, new_name: &[u8]) -> Outcome<Attr> {
        self.remove_entry(&mut dirs.old, &source.name, &source.entry)?;
        let new_dir = dirs.new_dir().id();
        self.moved(&mut source.inode, new_dir);
        self.add_entry(dirs.new_dir(), new_name, &mut source.inode)?;
        self.save(source.inode)
    }
}

fn vet_kinds(source: &Side, target: Option<&Side>, exchange: bool) -> Result<(), Errno> {
    let Some(target) = target else { return Ok(()) };
    if exchange {
        return Ok(());
    }
    match (source.inode.is_dir(), target.inode.is_dir()) {
        (true, false) => Err(Errno::ENOTDIR),
        (false, true) => Err(Errno::EISDIR),
        (true, true) if target.inode.row.entries > 0 => Err(Errno::ENOTEMPTY),
        _ => Ok(()),
    }
}

/// Refuses a rename between two directories that would give one of them too many links (EMLINK).
/// Each subdirectory counts as one.
fn vet_links(
    source: &Side,
    target: Option<&Side>,
    (old, new): (&Inode, &Inode),
    exchange: bool,
    links_max: u32,
) -> Result<(), Errno> {
    let source_is_dir = source.inode.is_dir();
    let target_is_dir = target.is_some_and(|t| t.inode.is_dir());
    let new_gains = source_is_dir && !target_is_dir;
    let old_gains = exchange && target_is_dir && !source_is_dir;
    if (new_gains && new.attr.nlink >= links_max) || (old_gains && old.attr.nlink >= links_max) {
        return Err(Errno::EMLINK);
    }
    Ok(())
}
