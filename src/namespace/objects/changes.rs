//! Makes, replaces and removes objects, each by one operation that also decides about its condition
//! (invariant W1).

use crate::dirs::Entry;
use crate::state::{Inode, Outcome, State, vet_name};
use crate::tables::Pins;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::pb::{self, Attr, DentryRow, FileKind, ObjectAction, ObjectOp, OpResult, Origin};
use mooseng_core::posix::effects;
use mooseng_core::posix::objects::{ABOUT, EMPTY_ETAG};
use mooseng_tables::Read;

/// Longest ETag, bytes.
const ETAG_BYTES_MAX: usize = 64;

/// What has the name before the operation.
type Old = (DentryRow, Inode);

impl State<'_> {
    /// In the result `attr` is what has the name afterwards, and `parent` is absent unless the
    /// directory has changed.
    pub(crate) fn object(&mut self, op: &ObjectOp) -> Outcome<OpResult> {
        use ObjectAction::*;
        let is_late = op.deadline_ns != 0 && self.now > op.deadline_ns;
        refuse_if(guard!(LATE_OBJECT_APPLIED, is_late), Errno::ETIMEDOUT)?;
        let dir = self.live_dir(op.parent)?;
        vet_name(&op.name)?;
        // The holder of a file may have closed it with bytes that its ETag does not show yet.
        let old = match self.dentry(&dir, &op.name)? {
            Some(entry) => Some((entry, self.unheld(entry.inode)?)),
            None => None,
        };
        let (kind, wrong) = match op.action() {
            Put | Delete | Describe => (FileKind::Regular, Errno::EISDIR),
            _ => (FileKind::Directory, Errno::ENOTDIR),
        };
        refuse_if(old.as_ref().is_some_and(|(entry, _)| entry.kind() != kind), wrong)?;
        let etag = old.as_ref().map(|(_, inode)| inode.etag()).unwrap_or_default();
        if let Some(condition) = &op.condition {
            condition.vet(&etag)?;
        }
        if let Some(pb::Unchanged { inode, change }) = op.unchanged {
            let found = old.as_ref().map(|(_, old)| (old.attr.inode, old.attr.change));
            refuse_if(found != Some((inode, change)), Errno::ECANCELED)?;
            old.iter().try_for_each(|(_, object)| self.vet_expiry(op, object))?;
        }
        let is_needless = |old: &Inode| op.ends_bucket || (op.prunes_plain && old.is_like(&dir));
        let privacy = self.privacy_after_object(op)?;
        let result = match (op.action(), old) {
            (Unspecified, _) => Err(Errno::EINVAL.into()),
            (Put, old) => self.put_object(dir, op, old),
            (PutFolder, None) => Err(Errno::ENOENT.into()),
            (PutFolder, Some((_, folder))) => {
                let mut folder = self.describe(folder, op)?;
                EMPTY_ETAG.clone_into(&mut folder.row.etag);
                self.save_folder(folder)
            }
            (Describe, old) => {
                let same = old.filter(|(entry, _)| entry.inode == op.inode && etag == op.etag);
                self.describe_file(same.ok_or(Errno::ESTALE)?.1, op)
            }
            (_, None) => Err(Errno::ENODATA.into()),
            (DeleteFolder, _) if etag.is_empty() => Err(Errno::ENODATA.into()),
            (DeleteFolder, Some((_, mut folder))) if folder.row.entries > 0 => {
                folder.row.etag.clear();
                self.save_folder(folder)
            }
            (Prune, Some(old)) if is_needless(&old.1) && old.1.is_bare() => {
                self.remove_object(dir, op, old)
            }
            (Prune, Some((_, folder))) if !folder.is_hollow() => Err(Errno::ENOTEMPTY.into()),
            (Delete | DeleteFolder | Prune, Some(old)) => self.remove_object(dir, op, old),
        }?;
        self.store_privacy(privacy)?;
        Ok(result)
    }

    /// Gives an inode the operation's description. That is the last step that can fail.
    fn describe(&mut self, inode: Inode, op: &ObjectOp) -> Outcome<Inode> {
        let inode = inode.attr.inode;
        let value = op.about.clone();
        let set = pb::SetxattrOp { inode, name: ABOUT.into(), value, flags: 0 };
        self.vet_publisher(&set)?;
        self.setxattr(&set)?;
        self.counters.has_objects = true;
        self.inode(inode)
    }

    /// The mtime is the object's time of modification, by which caches learn of new headers.
    fn describe_file(&mut self, file: Inode, op: &ObjectOp) -> Outcome<OpResult> {
        let mut file = self.describe(file, op)?;
        file.row.etag = op.etag.clone();
        self.at.renew(&mut file.attr);
        Ok(OpResult { attr: Some(self.save(file)?), ..OpResult::default() })
    }

    fn save_folder(&mut self, mut folder: Inode) -> Outcome<OpResult> {
        self.at.touch(&mut folder.attr);
        Ok(OpResult { attr: Some(self.save(folder)?), ..OpResult::default() })
    }

    fn put_object(&mut self, mut dir: Inode, op: &ObjectOp, old: Option<Old>) -> Outcome<OpResult> {
        let is_plain = op.etag.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        refuse_if(!is_plain || op.etag.len() > ETAG_BYTES_MAX, Errno::EINVAL)?;
        let new = self.unheld(op.inode)?;
        refuse_if(
            !new.row.linkable || !self.db.contains::<Pins>(&(new.id(), self.session))?,
            Errno::EBADF,
        )?;
        refuse_if(new.attr.volume != dir.attr.volume, Errno::EXDEV)?;
        let lacks_bytes = op.size.is_some_and(|size| size != new.attr.size);
        refuse_if(guard!(OBJECT_NAMED_AFTER_FAILED_COMMIT, lacks_bytes), Errno::ECANCELED)?;
        let mut new = self.describe(new, op)?;
        new.row.linkable = false;
        new.row.etag = op.etag.clone();
        new.row.set_origin(if op.is_part { Origin::Upload } else { Origin::Unspecified });
        effects::name_added(&mut new.attr, self.at);
        let mut victim = None;
        match old {
            Some((entry, old)) => {
                self.put_entry(&dir, &op.name, &mut new, entry.cookie)?;
                victim = Some(self.lose_key(old, (&dir, &op.name, entry.cookie))?);
            }
            None => self.add_entry(&mut dir, &op.name, &mut new)?,
        }
        effects::names_changed(&mut dir.attr, 0, self.at);
        let attr = Some(self.save(new)?);
        let parent = Some(self.save(dir)?);
        Ok(OpResult { attr, parent, victim, ..OpResult::default() })
    }

    fn remove_object(
        &mut self,
        mut dir: Inode,
        op: &ObjectOp,
        (entry, old): Old,
    ) -> Outcome<OpResult> {
        // A volume has a quota and exports, which must not go with a key.
        refuse_if(old.attr.volume == old.attr.inode, Errno::EBUSY)?;
        self.remove_entry(&mut dir, &op.name, &entry)?;
        let subdirs = -i32::from(old.is_dir());
        let victim = Some(self.lose_key(old, (&dir, &op.name, entry.cookie))?);
        effects::names_changed(&mut dir.attr, subdirs, self.at);
        let is_hollow = dir.is_hollow() || (op.prunes_plain && dir.is_bare());
        Ok(OpResult { parent: Some(self.save(dir)?), victim, is_hollow, ..OpResult::default() })
    }

    fn lose_key(&mut self, mut old: Inode, entry: Entry<'_>) -> Outcome<Attr> {
        if !guard!(PARTS_FILL_TRASH, old.row.origin() == Origin::Upload) {
            return self.lose_name(None, old, entry, 0);
        }
        self.unname(&mut old, entry)?;
        self.forget_name(None, old)
    }
}
