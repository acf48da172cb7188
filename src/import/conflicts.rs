//! Tells the import's own copies from the work of the target's users, which no pass may revert.

use crate::attributes;
use crate::content::Sum;
use crate::ledger::{Key, Ledger, Record};
use mooseng_core::guard;
use mooseng_core::posix::acl::{self, Acl};
use mooseng_core::seam::paths::Stat;
use mooseng_core::trust::fingerprint;
use mooseng_trees::Xattrs;
use std::io;
use std::path::Path;

/// The error for a name that has changed in the target.
pub const CONFLICT: io::ErrorKind = io::ErrorKind::AlreadyExists;

fn conflict_if(has_changed: bool) -> io::Result<()> {
    if guard!(IMPORT_REVERTS_USERS, has_changed) { Err(CONFLICT.into()) } else { Ok(()) }
}

pub fn digest(bytes: &[u8]) -> u64 {
    fingerprint(bytes)[..8].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// A digest of what stat(2) shows of the content. The entries of a directory are judged one by one.
fn content_of(it: &Stat) -> u64 {
    let size = if it.is_file() { it.size } else { 0 };
    let mtime_ns = if it.is_dir() { 0 } else { it.mtime_ns.cast_unsigned() };
    digest([size, mtime_ns].map(u64::to_le_bytes).as_flattened())
}

/// A digest of the owner, the mode and the extended attributes, with the ACLs.
///
/// A chmod in the source can come between the reads of its mode and its ACL. The copy gets the mode
/// last, which changes its ACL, so the digest covers the ACL as it is then.
fn rights_of(it: &Stat, xattrs: &Xattrs) -> u64 {
    let mode = if it.is_symlink() { 0 } else { it.mode };
    let mut bytes = [mode, it.uid, it.gid].map(u32::to_le_bytes).concat();
    for (name, value) in xattrs {
        let access = (name == acl::ACCESS).then(|| Acl::parse(value).ok()?).flatten();
        let value = match access {
            Some(access) if access.is_extended() => digest(&access.with_mode(mode).value()),
            Some(_) => continue,
            None => digest(value),
        };
        bytes.extend([digest(name), value].map(u64::to_le_bytes).as_flattened());
    }
    digest(&bytes)
}

pub struct Conflicts<'a> {
    ledger: &'a Ledger,
    is_forced: bool,
    /// When the first pass began, if no other part makes copies.
    alone_since_ns: Option<i64>,
}

impl<'a> Conflicts<'a> {
    pub fn new(options: &crate::Options, ledger: &'a Ledger) -> Conflicts<'a> {
        let begun = ledger.get(Key::Begun).filter(|_| options.part.1 == 1);
        Conflicts { ledger, is_forced: options.force, alone_since_ns: begun.map(|it| it.ctime_ns) }
    }

    /// Claims a copy that is about to get its name. So the next pass does not take the work of a
    /// killed one for a user's.
    pub fn claim(
        &self,
        copy: u64,
        found: &Stat,
        xattrs: &Xattrs,
        bytes: Option<u64>,
    ) -> io::Result<()> {
        let rights = Some(rights_of(found, xattrs));
        self.ledger
            .claim(copy, Record { content: content_of(found), rights, bytes, ..Record::default() })
    }

    /// [`Conflicts::vet`] for a file that is to be replaced or removed. It reads the file, because
    /// some programs keep the size and the mtime when they write.
    pub fn vet_with_bytes(
        &self,
        (target, is): (&Path, &Stat),
        found: Option<&Stat>,
    ) -> io::Result<()> {
        self.vet((target, is), found)?;
        match self.ledger.get(Key::Left(is.ino)).and_then(|it| it.bytes) {
            Some(left) if !self.is_forced => conflict_if(Sum::of_file(target, is.size)?.0 != left),
            _ => Ok(()),
        }
    }

    /// Fails with [`CONFLICT`] if a user has made or changed this inode of the target. `found` is
    /// the source's inode of the same name.
    pub fn vet(&self, (target, is): (&Path, &Stat), found: Option<&Stat>) -> io::Result<()> {
        let has_changed = match self.ledger.get(Key::Left(is.ino)) {
            _ if self.is_forced => false,
            Some(left) if left.content != content_of(is) => true,
            Some(Record { rights: Some(rights), .. }) => {
                rights != rights_of(is, &attributes::xattrs(target, is)?)
            }
            Some(_) => false,
            None => !is.is_dir() && self.seems_changed(is, found),
        };
        conflict_if(has_changed)
    }

    /// Judges a file of which the ledger does not know how a pass has left it.
    fn seems_changed(&self, is: &Stat, found: Option<&Stat>) -> bool {
        let is_newer = found.is_some_and(|found| is.mtime_ns > found.mtime_ns);
        match self.ledger.get(Key::Copy(is.ino)) {
            // Version 0.4.0 has made the copy.
            Some(copy) => match found {
                Some(found) if (found.ino, found.ctime_ns) == (copy.source, copy.ctime_ns) => {
                    !attributes::looks_alike(found, is)
                }
                _ => is_newer,
            },
            None => is_newer || self.alone_since_ns.is_some_and(|since| is.ctime_ns > since),
        }
    }

    /// Gives an inode of the target the source's attributes, unless a user has changed it.
    pub fn copy_attributes(
        &self,
        (source, found): (&Path, &Stat),
        (target, is): (&Path, &Stat),
    ) -> io::Result<()> {
        let wanted = attributes::xattrs(source, found)?;
        let present = attributes::xattrs(target, is)?;
        let has_rights = rights_of(found, &wanted) == rights_of(is, &present);
        let content = content_of(found);
        let old = self.ledger.get(Key::Left(is.ino)).filter(|it| it.content == content);
        let left = Record { content, rights: None, ..old.unwrap_or_default() };
        if !has_rights {
            self.vet((target, is), Some(found))?;
            self.ledger.claim(is.ino, left.clone())?;
        }
        if !has_rights || is.mtime_ns != found.mtime_ns {
            attributes::set(target, (is, &present), (found, &wanted))?;
        }
        let rights = Some(rights_of(found, &wanted));
        self.ledger.put(Key::Left(is.ino), Record { rights, ..left });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::seam::paths::system;

    fn rights(mode: u32, access: Option<Acl>) -> u64 {
        let root = system().stat(Path::new("/")).expect("the root exists");
        let xattrs = access.map(|it| (acl::ACCESS.to_vec(), it.value().to_vec()));
        rights_of(&Stat { mode: libc::S_IFDIR | mode, ..root }, &Xattrs::from_iter(xattrs))
    }

    /// An ACL with this mode that names a user.
    fn naming(user: u32, mode: u32) -> Option<Acl> {
        let entries =
            [[1, u32::MAX], [2 | 7 << 16, user], [4, u32::MAX], [16, u32::MAX], [32, u32::MAX]];
        let words = [2].iter().chain(entries.as_flattened());
        let value = Vec::from_iter(words.flat_map(|word| word.to_le_bytes()));
        Acl::parse(&value).expect("a valid ACL").map(|it| it.with_mode(mode))
    }

    #[test]
    fn a_copy_has_the_recorded_rights_although_a_chmod_came_between_mode_and_acl() {
        assert_eq!(rights(0o755, naming(7, 0o700)), rights(0o755, naming(7, 0o755)));
        assert_eq!(rights(0o755, Some(Acl::of_mode(0o700))), rights(0o755, None));
    }

    #[test]
    fn a_users_chmod_or_acl_changes_the_rights() {
        let left = rights(0o755, naming(7, 0o755));
        assert_ne!(left, rights(0o750, naming(7, 0o750)));
        assert_ne!(left, rights(0o755, naming(8, 0o755)));
        assert_ne!(left, rights(0o755, None));
    }
}
