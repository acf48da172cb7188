//! Extended attributes and their cache, which is valid until another client changes the inode. Absent names are cached
//! too, because the kernel asks for file capabilities before each write, and `ls -l` for the label of each file.

use super::inode::{Inode, State};
use super::leases::Hold;
use crate::client::Client;
use crate::client::ops::attributes::data;
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::limits::XATTR_NAME_BYTES_MAX;
use crate::pb;
use crate::pb::op::Op;
use crate::pb::query::Query;
use crate::pb::query_result::Result as Found;
use crate::seam;
use bytes::Bytes;

/// File capabilities. Every change of the content removes them.
const CAPABILITY: &[u8] = b"security.capability";
/// Most names that are cached for one inode.
const NAMES_MAX: usize = 8;
/// Longer values are not cached.
const VALUE_BYTES_MAX: usize = 512;

/// The cached extended attributes of an inode.
#[derive(Debug, Default)]
pub struct Xattrs {
    /// The value that the inode's change counter had when they were read.
    change: u64,
    /// Whether the inode has none at all.
    none: bool,
    /// Values by name; `None` for an absent name.
    known: Vec<(Bytes, Option<Bytes>)>,
}

impl State {
    /// Records that the inode has no extended attributes. The masters' answer belongs to the change counter that is
    /// cached now.
    pub fn no_xattrs(&mut self) {
        let change = self.attr.map_or(0, |attr| attr.change);
        self.xattrs = Some(Box::new(Xattrs { change, none: true, known: Vec::new() }));
    }

    /// The cached extended attributes, if they are still valid. They stay valid when this mount changes the inode,
    /// because [`Client::change_xattr`] drops them when it sets or removes one.
    fn xattrs(&mut self) -> Option<&mut Xattrs> {
        let change = self.fresh(seam::now())?.change;
        let at = self.xattrs.as_ref()?.change;
        let own = || self.file.as_ref().is_some_and(|file| file.extents.is_own_since(at));
        // Other mounts can change no attribute of a held inode.
        if at != change && !own() && !self.hold.as_ref().is_some_and(Hold::is_alone) {
            self.xattrs = None;
        }
        self.xattrs.as_deref_mut()
    }

    /// The value of an extended attribute: `Some(None)` if it is absent, `None` if the cache does not know.
    fn xattr(&mut self, name: &[u8]) -> Option<Option<Bytes>> {
        if name == CAPABILITY && crate::guard!(CAPABLE, self.loses_capabilities()) {
            return Some(None);
        }
        let xattrs = self.xattrs()?;
        let known = xattrs.known.iter().find(|(known, _)| known == name);
        known.map(|(_, value)| value.clone()).or(xattrs.none.then_some(None))
    }

    /// Whether an uncommitted write removes the file's capabilities.
    fn loses_capabilities(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_dirty())
    }

    /// Caches the masters' answer about one extended attribute. `change` is the inode's change counter when the query
    /// was sent. If it has risen since, the answer is not cached.
    fn learn_xattr(&mut self, change: Option<u64>, name: Bytes, value: Option<Bytes>) {
        let now = self.attr.map(|attr| attr.change);
        let long = value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX);
        // Capabilities are not cached, because writes remove them without an operation on extended attributes.
        let capability = name == CAPABILITY && value.is_some();
        let caches = crate::guard!(ASKAGAIN, now == change && !long && !capability);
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
}

impl Client {
    /// The value of an extended attribute; `ENODATA` if there is none.
    pub async fn getxattr(&self, ino: InodeId, name: &[u8]) -> Result<Bytes, Errno> {
        if !name.starts_with(b"security.") {
            self.permit(ino, crate::posix::rights::READ).await?;
        }
        if let Some(known) = self.getxattr_cached(ino, name) {
            return known;
        }
        let change = self.known_attr(ino).map(|attr| attr.change);
        let name = Bytes::copy_from_slice(name);
        let query = Query::Getxattr(pb::GetxattrQuery { inode: ino.get(), name: name.clone() });
        let found = self.ask_nearest(query).await.and_then(data);
        let value = match &found {
            Ok(value) => Some(value.clone()),
            Err(Errno::ENODATA) => None,
            Err(errno) => return Err(*errno),
        };
        if let Some(inode) = self.meta.table.get(ino) {
            inode.lock().learn_xattr(change, name, value);
        }
        found
    }

    /// [`Client::getxattr`] from the cache, if that may still be used.
    pub fn getxattr_cached(&self, ino: InodeId, name: &[u8]) -> Option<Result<Bytes, Errno>> {
        if !(1..=XATTR_NAME_BYTES_MAX).contains(&name.len()) {
            return Some(Err(Errno::ERANGE));
        }
        let known = self.meta.table.get(ino)?.lock().xattr(name)?;
        Some(known.ok_or(Errno::ENODATA))
    }

    /// Names of the extended attributes.
    pub async fn listxattr(&self, ino: InodeId) -> Result<Vec<Bytes>, Errno> {
        let none = |inode: &Inode| inode.lock().xattrs().is_some_and(|known| known.none);
        if self.meta.table.get(ino).is_some_and(|inode| none(&inode)) {
            return Ok(Vec::new());
        }
        let change = self.known_attr(ino).map(|attr| attr.change);
        let query = Query::Listxattr(pb::ListxattrQuery { inode: ino.get() });
        let mut names = match self.ask_nearest(query).await?.result.result {
            Some(Found::Names(found)) => found.names,
            None => Vec::new(),
            _ => return Err(Errno::EIO),
        };
        if let Some(inode) = self.meta.table.get(ino) {
            let mut state = inode.lock();
            if names.is_empty()
                && change.is_some_and(|at| state.attr.is_some_and(|a| a.change == at))
            {
                state.no_xattrs();
            }
            if state.loses_capabilities() {
                names.retain(|name| name != CAPABILITY);
            }
        }
        Ok(names)
    }

    /// Sets an extended attribute; `flags` are `XATTR_CREATE` and `XATTR_REPLACE`.
    pub async fn setxattr(
        &self,
        ino: InodeId,
        name: &[u8],
        value: &[u8],
        flags: u32,
    ) -> Result<(), Errno> {
        if name == CAPABILITY
            && let Some(inode) = self.meta.table.get(ino)
        {
            // If data that was written before were committed later, it would remove the new capabilities. The error is
            // ignored here, because the descriptors that are open for writing report it.
            let _ = self.commit_all(&inode).await;
        }
        let op = Op::Setxattr(pb::SetxattrOp {
            inode: ino.get(),
            name: Bytes::copy_from_slice(name),
            value: Bytes::copy_from_slice(value),
            flags,
        });
        self.change_xattr(ino, op).await
    }

    /// Removes an extended attribute; `ENODATA` if there is none.
    pub async fn removexattr(&self, ino: InodeId, name: &[u8]) -> Result<(), Errno> {
        let name = Bytes::copy_from_slice(name);
        self.change_xattr(ino, Op::Removexattr(pb::RemovexattrOp { inode: ino.get(), name })).await
    }

    async fn change_xattr(&self, ino: InodeId, op: Op) -> Result<(), Errno> {
        self.permit(ino, crate::posix::rights::WRITE).await?;
        // Keeps the inode cached until the answer is there. It tells whether the inode still has a name; otherwise the
        // kernel must repeat the call (see `was_in_vain`).
        let inode = self.meta.table.get_or_new(ino);
        let done = self.session.run(op).await;
        // The cache is dropped after an error too, because the outcome may be unknown.
        inode.lock().xattrs = None;
        done.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::Attr;
    use crate::seam::Mono;

    const LABEL: &[u8] = b"security.selinux";

    fn at(change: u64) -> Attr {
        Attr { inode: 9, change, ..Attr::default() }
    }

    fn state() -> State {
        let mut state = State::default();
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
        state.file().dirty.write(0, b"new");
        assert_eq!(state.xattr(CAPABILITY), Some(None));
    }
}
