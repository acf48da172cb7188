//! Extended attributes.

use super::XATTRS_MAX;
use super::state::{Inode, Outcome, State};
use super::tables::Xattrs;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::limits::{XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX};
use mooseng_core::pb::{Amount, OpResult, RemovexattrOp, SetxattrOp, XattrRow};
use mooseng_core::posix::Feature;
use mooseng_tables::Read;

pub(super) const CREATE: u32 = 1;
const REPLACE: u32 = 2;

/// Accepts the names that Linux accepts: 1 to 255 bytes without NUL. ERANGE otherwise.
pub(super) fn vet_xattr_name(name: &[u8]) -> Result<(), Errno> {
    let good = (1..=XATTR_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(&0);
    if good { Ok(()) } else { Err(Errno::ERANGE) }
}

impl State<'_> {
    pub fn setxattr(&mut self, op: &SetxattrOp) -> Outcome<OpResult> {
        refuse_if(!matches!(op.flags, 0 | CREATE | REPLACE), Errno::EINVAL)?;
        vet_xattr_name(&op.name)?;
        refuse_if(op.value.len() > XATTR_VALUE_BYTES_MAX, Errno::E2BIG)?;
        let mut inode = self.unheld(op.inode)?;
        let key = (inode.id(), op.name.to_vec());
        let old = self.db.get::<Xattrs>(&key)?;
        match (op.flags, old.is_some()) {
            (CREATE, true) => return Err(Errno::EEXIST.into()),
            (REPLACE, false) => return Err(Errno::ENODATA.into()),
            (_, false) if inode.row.xattrs >= XATTRS_MAX => return Err(Errno::ENOSPC.into()),
            _ => {}
        }
        let new = XattrRow { value: op.value.clone(), counted: self.has(Feature::Room) };
        let added = new.counted_bytes(&op.name);
        let freed = old.as_ref().map_or(0, |old| old.counted_bytes(&op.name));
        if inode.weight().volume.is_some() {
            // Like an overwrite in place, a value that is no longer than the old one always fits.
            let had = old.as_ref().map_or(0, |old| (op.name.len() + old.value.len()) as u64);
            self.vet_quota(
                &inode.attr,
                Amount::new(if added > had { added - freed } else { 0 }, 0),
                0,
            )?;
        }
        self.put_row::<Xattrs>(self.scope(&inode), &key, new)?;
        inode.row.xattrs += u32::from(old.is_none());
        inode.row.xattr_bytes = inode.row.xattr_bytes + added - freed;
        self.at.touch_unseen(&mut inode.attr);
        let attr = Some(self.save(inode)?);
        Ok(OpResult { attr, ..OpResult::default() })
    }

    pub fn removexattr(&mut self, op: &RemovexattrOp) -> Outcome<OpResult> {
        vet_xattr_name(&op.name)?;
        let mut inode = self.unheld(op.inode)?;
        refuse_if(!self.drop_xattr(&mut inode, &op.name)?, Errno::ENODATA)?;
        self.at.touch_unseen(&mut inode.attr);
        let attr = Some(self.save(inode)?);
        Ok(OpResult { attr, ..OpResult::default() })
    }

    /// Deletes an attribute if the inode has it, and returns whether it had. The caller saves the
    /// inode.
    pub fn drop_xattr(&mut self, inode: &mut Inode, name: &[u8]) -> Outcome<bool> {
        let key = (inode.id(), name.to_vec());
        let Some(old) = self.db.get::<Xattrs>(&key)? else { return Ok(false) };
        self.delete_row::<Xattrs>(self.scope(inode), &key)?;
        inode.row.xattrs -= 1;
        inode.row.xattr_bytes -= old.counted_bytes(name);
        Ok(true)
    }
}
