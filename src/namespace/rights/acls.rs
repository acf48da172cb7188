//! ACLs of inodes, and the volumes that allow them (invariants Z1 and Z2).

use crate::Covers;
use crate::state::{Inode, Outcome, State};
use crate::tables::{Sessions, Volumes};
use crate::volumes::outwards;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::pb::{Acls, CreateOp, DefaultAcl, FileKind, Grant, OpResult, SetAclOp};
use mooseng_core::posix::acl::Acl;
use mooseng_core::posix::effects;
use mooseng_tables::Read;

impl State<'_> {
    /// The inode that a create makes in the directory, with the ACLs that it inherits.
    pub(crate) fn new_inode(&self, dir: &Inode, op: &CreateOp) -> Outcome<Inode> {
        let mut inode = Inode::from_row(effects::new_inode(&dir.attr, op, self.at)?);
        let inherited =
            |has: bool| if has { dir.row.default_acl.clone() } else { Default::default() };
        inode.row.acl = inherited(inode.attr.has_acl());
        inode.row.default_acl = inherited(inode.attr.default_acl.is_some());
        Ok(inode)
    }

    pub(crate) fn set_acl(&mut self, op: &SetAclOp) -> Outcome<OpResult> {
        let mut inode = self.unheld(op.inode)?;
        let acl = Acl::parse(&op.value)?;
        refuse_if(inode.attr.kind() == FileKind::Symlink, Errno::EOPNOTSUPP)?;
        refuse_if(op.default && acl.is_some() && !inode.is_dir(), Errno::EACCES)?;
        let kept = acl.as_ref().filter(|acl| op.default || acl.is_extended());
        if kept.is_some() {
            self.use_acls(inode.attr.volume)?;
            inode.attr.has_acl.get_or_insert(false);
        }
        let attr = &mut inode.attr;
        let value = kept.map(Acl::value).unwrap_or_default();
        if op.default {
            attr.default_acl =
                kept.map(|acl| DefaultAcl { mode: acl.mode(), extended: acl.is_extended() });
            inode.row.default_acl = value;
        } else {
            let special = if op.kill_setgid { 0o5000 } else { 0o7000 };
            attr.mode = acl.as_ref().map_or(attr.mode, |acl| attr.mode & special | acl.mode());
            attr.has_acl = attr.has_acl.map(|_| kept.is_some());
            inode.row.acl = value;
        }
        self.at.touch_unseen(attr);
        Ok(OpResult { attr: Some(self.save(inode)?), ..OpResult::default() })
    }

    fn acls_of(&self, volume: u64) -> Outcome<Acls> {
        if volume == 0 {
            return Ok(self.counters.acls());
        }
        Ok(self.db.get::<Volumes>(&InodeId(volume))?.unwrap_or_default().acls())
    }

    /// Raises the state of a volume's ACLs. ENOENT if there is no such volume.
    pub(crate) fn raise_acls(&mut self, volume: u64, to: Acls) -> Outcome<()> {
        if volume == 0 {
            self.counters.set_acls(self.counters.acls().max(to));
            return Ok(());
        }
        let mut row = self.db.get::<Volumes>(&InodeId(volume))?.ok_or(Errno::ENOENT)?;
        row.set_acls(row.acls().max(to));
        Ok(self.db.put::<Volumes>(&InodeId(volume), &row)?)
    }

    /// Must be called before an inode of the volume gets an ACL.
    fn use_acls(&mut self, volume: u64) -> Outcome<()> {
        if self.acls_of(volume)? == Acls::Used {
            return Ok(());
        }
        let mut is_allowed = self.acls_of(0)? != Acls::Unspecified;
        for around in outwards(self.db, volume)? {
            is_allowed |= self.acls_of(around)? != Acls::Unspecified;
        }
        refuse_if(!is_allowed, Errno::EOPNOTSUPP)?;
        for row in self.db.range::<Sessions>(&SessionId(0), None) {
            let session = row?.1;
            if !session.ended
                && !session.acls
                && session.grant.unwrap_or_default().covers(self.db, volume)?
            {
                return Err(Errno::EBUSY.into());
            }
        }
        self.raise_acls(volume, Acls::Used)
    }

    /// Whether a mount with this grant can reach a volume that has ACLs.
    pub(crate) fn reaches_acls(&self, grant: &Grant) -> Outcome<bool> {
        for row in self.db.range::<Volumes>(&InodeId(0), None) {
            let volume = row?.1;
            if volume.acls() == Acls::Used && grant.covers(self.db, volume.volume)? {
                return Ok(true);
            }
        }
        Ok(grant.volume == 0 && self.counters.acls() == Acls::Used)
    }
}
