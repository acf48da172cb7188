//! The cache of extended attributes, which is valid until another client changes the inode. Absent
//! names are cached too, because the kernel asks for file capabilities before each write, and
//! `ls -l` for the label of each file.

use super::inode::InodeState;
use bytes::Bytes;
use mooseng_core::posix::CAPABILITY;
use mooseng_core::{guard, seam};

/// Most names that are cached for one inode.
const NAMES_MAX: usize = 8;
/// Longer values are not cached.
const VALUE_BYTES_MAX: usize = 512;

/// The cached extended attributes of an inode.
#[derive(Debug, Default)]
pub struct Xattrs {
    /// The value that the inode's change counter had when they were read.
    change: u64,
    /// Whether the inode has none at all, apart from ACLs.
    none: bool,
    /// Values by name; `None` for an absent name.
    known: Vec<(Bytes, Option<Bytes>)>,
}

impl InodeState {
    /// Records that the inode has no extended attributes. The masters' answer belongs to the change
    /// counter that is cached now.
    pub fn no_xattrs(&mut self) {
        let change = self.attr.map_or(0, |attr| attr.change);
        self.xattrs = Some(Box::new(Xattrs { change, none: true, known: Vec::new() }));
    }

    /// The cached extended attributes, if they are still valid. They stay valid when this mount
    /// changes the inode, because `Client::run_on_xattrs` drops them when it sets or removes one.
    fn xattrs(&mut self) -> Option<&mut Xattrs> {
        let change = self.fresh(seam::now())?.change;
        // Other mounts can change no attribute of a held inode.
        if self.xattrs_are_older(change) && !self.is_alone() {
            self.xattrs = None;
        }
        self.xattrs.as_deref_mut()
    }

    /// Whether another mount may have changed the inode after the cached extended attributes were
    /// read. `change` is its change counter now.
    fn xattrs_are_older(&self, change: u64) -> bool {
        let own = |at| self.file.as_ref().is_some_and(|file| file.extents.is_own_since(at));
        self.xattrs.as_ref().is_some_and(|known| known.change != change && !own(known.change))
    }

    /// Must be called when a lease begins at this change counter, because the lease keeps the cached
    /// extended attributes valid.
    pub(super) fn drop_older_xattrs(&mut self, change: u64) {
        if guard!(NEW_LEASE_KEEPS_OLD_XATTRS, self.xattrs_are_older(change)) {
            self.xattrs = None;
        }
    }

    /// The value of an extended attribute: `Some(None)` if it is absent, `None` if the cache does
    /// not know.
    pub fn xattr(&mut self, name: &[u8]) -> Option<Option<Bytes>> {
        if name == CAPABILITY && guard!(CAPABILITIES_KEPT_AFTER_WRITE, self.loses_capabilities()) {
            return Some(None);
        }
        let xattrs = self.xattrs()?;
        let is_acl = guard!(INHERITED_ACL_CACHED_AS_ABSENT, mooseng_core::posix::acl::is_acl(name));
        let known = xattrs.known.iter().find(|(known, _)| known == name);
        known.map(|(_, value)| value.clone()).or((xattrs.none && !is_acl).then_some(None))
    }

    /// Whether an uncommitted write removes the file's capabilities.
    pub fn loses_capabilities(&self) -> bool {
        self.is_dirty()
    }

    /// Caches the masters' answer about one extended attribute. `change` is the inode's change
    /// counter when the query was sent. If it has risen since, the answer is not cached.
    pub fn learn_xattr(&mut self, change: Option<u64>, name: Bytes, value: Option<Bytes>) {
        let now = self.attr.map(|attr| attr.change);
        let long = value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX);
        // Capabilities are not cached, because writes remove them without an operation on extended
        // attributes.
        let capability = name == CAPABILITY && value.is_some();
        let caches = guard!(ABSENT_XATTR_NOT_CACHED, now == change && !long && !capability);
        let Some(change) = change.filter(|_| caches) else { return };
        if self.xattrs().is_none() {
            self.xattrs = Some(Box::new(Xattrs { change, ..Xattrs::default() }));
        }
        if let Some(xattrs) = &mut self.xattrs {
            xattrs.known.retain(|(known, _)| *known != name);
            xattrs.known.truncate(NAMES_MAX - 1);
            xattrs.known.insert(0, (name, value));
        }
    }

    /// Whether the cache knows that the inode has no extended attributes.
    pub fn has_no_xattrs(&mut self) -> bool {
        self.xattrs().is_some_and(|known| known.none)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::Attr;
    use mooseng_core::seam::Mono;

    const LABEL: &[u8] = b"security.selinux";

    fn at(change: u64) -> Attr {
        Attr { inode: 9, change, ..Attr::default() }
    }

    fn state() -> InodeState {
        let mut state = InodeState::default();
        state.learn(&at(5), Mono(u64::MAX));
        state.file();
        state
    }

    #[test]
    fn absent_names_are_cached_until_another_client_changes_the_file() {
        let mut state = state();
        assert_eq!(state.xattr(LABEL), None);
        state.learn_xattr(Some(5), Bytes::from_static(LABEL), None);
        state.learn_xattr(Some(5), Bytes::from_static(b"user.a"), Some(Bytes::from_static(b"1")));
        assert_eq!(state.xattr(LABEL), Some(None));
        assert_eq!(state.xattr(b"user.a"), Some(Some(Bytes::from_static(b"1"))));
        assert_eq!(state.xattr(b"user.b"), None, "never asked for");
        // A commit of this mount.
        state.file().extents.change = 6;
        state.learn(&at(6), Mono(u64::MAX));
        assert_eq!(state.xattr(LABEL), Some(None));
        state.learn(&at(8), Mono(u64::MAX));
        assert_eq!(state.xattr(LABEL), None);
        state.learn_xattr(Some(7), Bytes::from_static(LABEL), None);
        assert_eq!(state.xattr(LABEL), None, "the file changed after the question was sent");
        state.no_xattrs();
        assert_eq!((state.xattr(LABEL), state.xattr(b"user.b")), (Some(None), Some(None)));
    }

    #[test]
    fn a_write_removes_capabilities_at_once() {
        let mut state = state();
        state.learn_xattr(Some(5), CAPABILITY.into(), Some(Bytes::from_static(b"all")));
        assert_eq!(state.xattr(CAPABILITY), None, "capabilities are not cached");
        state.file().uncommitted.write(0, b"new", mooseng_core::seam::Mono(0));
        assert_eq!(state.xattr(CAPABILITY), Some(None));
    }
}
