//! The way into snapshots: the name `.snapshots`, and the names in that directory (rule X5).

use crate::client::Client;
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::pb::Attr;
use crate::posix::{SNAPSHOTS_DIR, rights, trash};

impl Client {
    /// Whether a lookup of this name leads into snapshots, at least if the directory has no such entry.
    pub(super) fn enters_snapshots(&self, dir: InodeId, name: &[u8]) -> bool {
        (name == SNAPSHOTS_DIR.as_bytes() && !dir.is_past())
            || self.queries.views.lists_snapshots(dir)
    }

    /// Looks up a name that [`Client::enters_snapshots`].
    pub(super) async fn enter_snapshots(&self, dir: InodeId, name: &[u8]) -> Result<Attr, Errno> {
        // A user who has just removed a name must find it in the trash.
        let is_trash = name == trash::NAME.as_bytes();
        let (views, cached) =
            (&self.queries.views, self.cache.find(dir, name).filter(|_| !is_trash));
        if is_trash {
            self.session.early_applied().await?;
        }
        let is_known = |attr: &Attr| !dir.is_past() || views.above(InodeId(attr.inode)).is_some();
        let found = match cached {
            Some(Ok(attr)) if attr.nlink > 0 && is_known(&attr) => Ok(attr),
            Some(Err(Errno::ENOENT)) if !dir.is_past() => Err(Errno::ENOENT),
            _ => self.ask_name(dir, name, std::time::Duration::ZERO).await,
        };
        match found {
            Ok(top) if dir.is_past() => {
                let above = views.above(InodeId(top.inode)).ok_or(Errno::EIO)?;
                let is_trash = views.past(InodeId(top.inode))?.snapshot == trash::SNAPSHOT;
                if self.masters.may_enter(&above, if is_trash { rights::WRITE } else { 0 }) {
                    Ok(top)
                } else {
                    Err(Errno::EACCES)
                }
            }
            Err(Errno::ENOENT) if !dir.is_past() => {
                let id = InodeId(views.snapshots_in(dir.get())?);
                let mut listing = self.getattr(id).await;
                if !listing.is_ok_and(|attr| attr.nlink > 0) {
                    self.session.early_applied().await?;
                    listing = self.loader.getattr_fresh(id).await;
                }
                // The cache keeps the attributes of a directory that has gone, with its last snapshot in this case.
                match listing {
                    Ok(Attr { nlink: 0, .. }) | Err(Errno::ESTALE) => Err(Errno::ENOENT),
                    listing => listing,
                }
            }
            found => found,
        }
    }
}
