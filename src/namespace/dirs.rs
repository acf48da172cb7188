//! Names: create, link, unlink, rmdir. The kernel checks permissions and sticky bits
//! (`default_permissions`). This module refuses only what no caller may do.

use super::files::Content;
use super::sessions::note_used;
use super::state::{Inode, Outcome, State, vet_name};
use super::tables::{Cookies, Dentries, Volumes};
use super::usage::Charge;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::SessionId;
use mooseng_core::limits::LINKS_MAX;
use mooseng_core::pb::{self, Amount, Attr, CreateOp, DentryRow, FileKind, OpResult, SessionRow};
use mooseng_core::posix::{Feature, effects};

/// A name in a directory, with its cookie.
pub(super) type Entry<'a> = (&'a Inode, &'a [u8], u64);

impl State<'_> {
    // ---- entries: each is a row in `Dentries` and one in `Cookies` ----

    /// Adds a name that is not in the directory yet; the caller saves the directory and the inode.
    pub fn add_entry(&mut self, dir: &mut Inode, name: &[u8], to: &mut Inode) -> Outcome<()> {
        self.name_gained(to, (dir.id(), name))?;
        let cookie = dir.row.next_cookie;
        self.place_gained(to, pb::Place { dir: dir.attr.inode, cookie })?;
        let to = &to.attr;
        dir.row.next_cookie += 1;
        dir.row.entries += 1;
        self.insert_row::<Cookies>(&(dir.id(), cookie), self.cookie_row(name, to))?;
        let row = DentryRow { inode: to.inode, kind: to.kind, cookie };
        Ok(self.insert_row::<Dentries>(&(dir.id(), name.to_vec()), row)?)
    }

    fn cookie_row(&self, name: &[u8], to: &Attr) -> pb::CookieRow {
        let (inode, kind) =
            if self.has(Feature::CookieTargets) { (to.inode, to.kind) } else { (0, 0) };
        pb::CookieRow { name: name.to_vec().into(), inode, kind }
    }

    /// Points a name at an inode. A name that existed before keeps its cookie, so that a client
    /// that is reading the directory gets it exactly once.
    pub fn put_entry(
        &mut self,
        dir: &Inode,
        name: &[u8],
        to: &mut Inode,
        cookie: u64,
    ) -> Outcome<()> {
        self.name_gained(to, (dir.id(), name))?;
        self.place_gained(to, pb::Place { dir: dir.attr.inode, cookie })?;
        if guard!(COOKIE_KEEPS_OLD_INODE, self.has(Feature::CookieTargets)) {
            self.put_row::<Cookies>(
                self.scope(dir),
                &(dir.id(), cookie),
                self.cookie_row(name, &to.attr),
            )?;
        }
        let row = DentryRow { inode: to.attr.inode, kind: to.attr.kind, cookie };
        Ok(self.put_row::<Dentries>(self.scope(dir), &(dir.id(), name.to_vec()), row)?)
    }

    pub fn remove_entry(&mut self, dir: &mut Inode, name: &[u8], entry: &DentryRow) -> Outcome<()> {
        self.delete_row::<Dentries>(self.scope(dir), &(dir.id(), name.to_vec()))?;
        self.delete_row::<Cookies>(self.scope(dir), &(dir.id(), entry.cookie))?;
        dir.row.entries -= 1;
        Ok(())
    }

    /// Must be called for each name that an inode loses, before its count of links falls; the caller
    /// saves the inode.
    pub fn unname(&mut self, inode: &mut Inode, (dir, name, cookie): Entry<'_>) -> Outcome<()> {
        self.name_lost(inode, (dir.id(), name))?;
        Ok(self.place_lost(inode, pb::Place { dir: dir.attr.inode, cookie })?)
    }

    // ---- operations ----

    /// Creates an inode of any kind. EEXIST comes with the attributes of the inode that has the
    /// name, so that the client can open that inode if the application did not set O_EXCL.
    pub fn create(&mut self, session: &mut SessionRow, op: &CreateOp) -> Outcome<OpResult> {
        if op.nameless {
            return self.create_nameless(session, op);
        }
        let mut dir = self.live_dir(op.parent)?;
        vet_name(&op.name)?;
        if let Some(entry) = self.dentry(&dir, &op.name)? {
            let attr = Some(self.unheld(entry.inode)?.attr);
            let errno = Errno::EEXIST.get();
            return Ok(OpResult { errno, attr, parent: Some(dir.attr), ..OpResult::default() });
        }
        self.vet_new_inode(session, op.inode)?;
        if !self.early {
            self.vet_stage(dir.attr.volume)?;
        }
        let mut inode = self.new_inode(&dir, &crate::objects::with_owner(op, &dir))?;
        self.vet_class(op.class)?;
        let content =
            Content { extents: &op.extents, epochs: &op.epochs, size: op.size, logged: false };
        let (chunks, bytes) = self.vet_content(SessionId(session.id), &inode, &content)?;
        self.vet_quota(&inode.attr, Amount::new(bytes, 1), 0)?;
        effects::names_changed(&mut dir.attr, i32::from(inode.is_dir()), self.at);
        self.add_entry(&mut dir, &op.name, &mut inode)?;
        self.put_content(&mut inode, &content, chunks)?;
        if op.pin {
            self.pin(SessionId(session.id), &mut inode)?;
        }
        let holds = op.hold && self.begin_lease(&mut inode, dir.row.holder == session.id);
        note_used(session, op.inode);
        self.charge(Charge::InodeMade);
        let attr = Some(self.save_new(inode)?);
        let parent = Some(self.save(dir)?);
        Ok(OpResult { attr, parent, holds, ..OpResult::default() })
    }

    /// Creates a regular file that only the session's pin keeps. The directory does not change.
    fn create_nameless(&mut self, session: &mut SessionRow, op: &CreateOp) -> Outcome<OpResult> {
        // A donor takes only the volume from the directory, so it need not recall that.
        let dir = if op.donor { self.inode(op.parent)? } else { self.live_dir(op.parent)? };
        if op.kind() != FileKind::Regular || !op.pin || !op.extents.is_empty() {
            return Err(Errno::EINVAL.into());
        }
        refuse_if(op.donor && session.grant.is_some(), Errno::EPERM)?;
        self.vet_new_inode(session, op.inode)?;
        self.vet_class(op.class)?;
        let mut inode = self.new_inode(&dir, op)?;
        self.vet_quota(&inode.attr, Amount::new(0, u64::from(!op.donor)), 0)?;
        (inode.attr.nlink, inode.row.linkable, inode.row.donor) = (0, !op.donor, op.donor);
        self.pin(SessionId(session.id), &mut inode)?;
        note_used(session, op.inode);
        self.charge(Charge::InodeMade);
        Ok(OpResult { attr: Some(self.save_new(inode)?), ..OpResult::default() })
    }

    /// Adds a name to an inode that is not a directory. A first name may replace another file.
    pub fn link(&mut self, op: &pb::LinkOp) -> Outcome<OpResult> {
        let mut inode = self.unheld(op.inode)?;
        let mut dir = self.live_dir(op.parent)?;
        vet_name(&op.name)?;
        let old = self.dentry(&dir, &op.name)?;
        refuse_if(old.is_some() && !op.replaces, Errno::EEXIST)?;
        refuse_if(old.is_some_and(|it| it.kind() == FileKind::Directory), Errno::EISDIR)?;
        refuse_if(op.replaces && inode.attr.nlink > 0, Errno::EINVAL)?;
        refuse_if(inode.is_dir(), Errno::EPERM)?;
        let gets_first_name = std::mem::take(&mut inode.row.linkable) && inode.row.pins > 0;
        refuse_if(inode.attr.nlink == 0 && !gets_first_name, Errno::ENOENT)?;
        refuse_if(inode.attr.volume != dir.attr.volume, Errno::EXDEV)?;
        refuse_if(inode.attr.nlink >= LINKS_MAX, Errno::EMLINK)?;

        effects::name_added(&mut inode.attr, self.at);
        effects::names_changed(&mut dir.attr, 0, self.at);
        let mut victim = None;
        match old {
            Some(old) => {
                let replaced = self.inode(old.inode)?;
                self.put_entry(&dir, &op.name, &mut inode, old.cookie)?;
                let pin = op.pin_victim.then_some(self.session);
                victim = Some(self.lose_name(pin, replaced, (&dir, &op.name, old.cookie), 0)?);
            }
            None => self.add_entry(&mut dir, &op.name, &mut inode)?,
        }

        let attr = Some(self.save(inode)?);
        let parent = Some(self.save(dir)?);
        Ok(OpResult { attr, parent, victim, ..OpResult::default() })
    }

    pub fn unlink(&mut self, session: SessionId, op: &pb::UnlinkOp) -> Outcome<OpResult> {
        let mut dir = self.live_dir(op.parent)?;
        vet_name(&op.name)?;
        let entry = self.dentry(&dir, &op.name)?.ok_or(Errno::ENOENT)?;
        refuse_if(entry.kind() == FileKind::Directory, Errno::EISDIR)?;
        let inode = self.inode(entry.inode)?;
        self.remove_entry(&mut dir, &op.name, &entry)?;
        let victim = self.lose_name(
            op.pin.then_some(session),
            inode,
            (&dir, &op.name, entry.cookie),
            op.writer,
        )?;
        effects::names_changed(&mut dir.attr, 0, self.at);
        let parent = Some(self.save(dir)?);
        Ok(OpResult { attr: Some(victim), parent, victim: Some(victim), ..OpResult::default() })
    }

    /// Takes a name from a file or an empty directory. If the mount of the session `pin` may have
    /// the inode open, the same command pins it, so that it can not be purged between removal and
    /// pin (invariant E3). The mount still sees an open directory, empty and with nlink 0.
    pub fn lose_name(
        &mut self,
        pin: Option<SessionId>,
        mut inode: Inode,
        (dir, name, cookie): Entry<'_>,
        writer: u32,
    ) -> Outcome<Attr> {
        self.unname(&mut inode, (dir, name, cookie))?;
        self.trash(&mut inode, (dir, name), writer)?;
        self.forget_name(pin, inode)
    }

    /// The part of [`State::lose_name`] after the name has left the sums and entered the trash.
    pub fn forget_name(&mut self, pin: Option<SessionId>, mut inode: Inode) -> Outcome<Attr> {
        effects::name_removed(&mut inode.attr, self.at);
        // Only directories have a parent, and only one name.
        inode.row.parent = 0;
        if inode.attr.nlink == 0 {
            inode.row.last_snapshot = self.counters.newest_snapshot;
        }
        if inode.attr.volume == inode.attr.inode {
            self.end_stage(inode.id())?;
            self.close_account(inode.attr.volume)?;
            self.end_feed(inode.attr.volume)?;
            self.release_public_urls(inode.id())?;
            self.end_history(inode.attr.volume)?;
            self.delete_row::<Volumes>(self.scope(&inode), &inode.id())?;
        }
        match pin {
            Some(session) => self.pin(session, &mut inode)?,
            None => inode.forgotten_by(self.session),
        }
        self.save_or_free(inode)
    }

    pub fn rmdir(&mut self, op: &pb::RmdirOp) -> Outcome<OpResult> {
        let mut dir = self.live_dir(op.parent)?;
        vet_name(&op.name)?;
        let entry = self.dentry(&dir, &op.name)?.ok_or(Errno::ENOENT)?;
        refuse_if(entry.kind() != FileKind::Directory, Errno::ENOTDIR)?;
        let victim = self.unheld(entry.inode)?;
        if victim.row.entries > 0 {
            return Err(Errno::ENOTEMPTY.into());
        }
        self.vet_removal(&victim)?;
        self.remove_entry(&mut dir, &op.name, &entry)?;
        let victim = self.lose_name(None, victim, (&dir, &op.name, entry.cookie), op.writer)?;
        effects::names_changed(&mut dir.attr, -1, self.at);
        let parent = Some(self.save(dir)?);
        Ok(OpResult { attr: Some(victim), parent, victim: Some(victim), ..OpResult::default() })
    }
}
