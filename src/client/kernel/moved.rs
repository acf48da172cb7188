//! Lets the kernel find a directory that another mount has moved.
//!
//! The kernel keeps one name of each directory, also an expired one, and moves that when a lookup
//! finds the directory elsewhere. A rename holds the locks that this needs, so its lookup fails
//! with ESTALE in both attempts. The mount therefore drops the old name. If the rename has locked
//! that name's directory, the drop comes between the two attempts: the second one begins with a
//! lookup or a request for attributes, before it takes the locks, and these wait for the drop.

use super::promises::Name;
use super::{Frontend, NameChange};
use futures_util::FutureExt;
use mooseng_core::ids::InodeId;
use mooseng_core::mark;
use mooseng_core::pb::{Attr, FileKind};
use std::time::Duration;

/// Longest wait for the drop of an old name. The waiting request may itself hold the lock that the
/// drop needs.
const DROPPED_WITHIN: Duration = Duration::from_millis(200);

impl Frontend {
    /// The kernel's name of the directory with these attributes, if it is in another directory than
    /// `parent`.
    pub(super) fn old_name(&self, parent: InodeId, attr: &Attr) -> Option<Name> {
        let is_directory = attr.kind() == FileKind::Directory;
        let old = is_directory.then(|| self.view.name_of(InodeId(attr.inode)))??;
        // The name may lead to another directory by now, and dropping that would unmount what is
        // mounted below it.
        let is_taken = |other: InodeId| {
            other.get() != attr.inode && self.view.name_of(other).as_ref() == Some(&old)
        };
        let has_moved = old.0 != parent
            && !self.client.cache.hint(old.0, &old.1).is_some_and(|other| is_taken(other.id));
        has_moved.then_some(old)
    }

    /// Must be called before a lookup in `parent` is answered with these attributes.
    pub(super) async fn drop_old_name(&self, parent: InodeId, attr: &Attr) {
        if let Some((dir, name)) = self.old_name(parent, attr) {
            mark!("old name of a moved directory dropped");
            let under_way = self.old_names.subscribe();
            let dropping = self.cache.drop_names(dir, vec![(name, NameChange::Gone)]);
            self.files.beside(dropping.map(|()| drop(under_way)).boxed()).await;
        }
    }

    /// Whether the kernel has yet to drop an old name.
    pub(super) fn drops_old_name(&self) -> bool {
        self.old_names.receiver_count() > 0
    }

    pub(super) async fn await_old_names(&self) {
        if self.drops_old_name() {
            // The box keeps the futures of lookup and getattr small.
            _ = Box::pin(tokio::time::timeout(DROPPED_WITHIN, self.old_names.closed())).await;
        }
    }
}
