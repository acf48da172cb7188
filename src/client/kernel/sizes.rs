//! Makes the kernel take a size that another mount has given a file. The kernel may ignore the size in an answer
//! ([`super::races`]), and would then end a read too early.

use super::open_pages::TRIED_EVERY;
use super::races::Races;
use super::{Call, Frontend};
use crate::client::Handle;
use crate::ids::InodeId;
use crate::pb::Attr;
use crate::seam::now;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Longest wait for the last byte of a file. Without it the kernel still takes the size, except in a race.
const LAST_BYTE_WITHIN: Duration = Duration::from_secs(1);
/// How often the mount prepares the kernel for the size of a file that changes meanwhile.
const TRIES: usize = 4;

impl Frontend {
    /// Whether the kernel must drop pages, or repeat a read, before it gets these attributes; see [`Frontend::make_way`].
    pub(super) fn is_too_early(&self, attr: &Attr) -> bool {
        let ino = InodeId(attr.inode);
        let Some(is_refusing) = self.is_refusing(ino) else { return false };
        let is_old =
            || self.pages.are_outdated(ino) || self.view.outdated_tail(ino, attr.size).is_some();
        is_refusing || (is_old() && self.pages.is_open(ino))
    }

    fn is_refusing(&self, ino: InodeId) -> Option<bool> {
        self.view.races(ino, |races| races.is_refusing(now()))
    }

    /// Must be called before attributes go to the kernel that may show another mount's change. A program that has seen
    /// them must not read older pages, nor the zeros behind an old end. If this waits, the attributes become the newest.
    pub(super) async fn make_way(&self, attr: Option<&mut Attr>) {
        let Some(attr) = attr else { return };
        let ino = InodeId(attr.inode);
        for _ in 0..TRIES {
            if !self.is_too_early(attr) {
                return;
            }
            if self.pages.are_outdated(ino) {
                self.pages.drop_all(ino).await;
            }
            self.drop_tail(ino, attr.size).await;
            while self.is_refusing(ino) == Some(true) {
                tokio::time::sleep(TRIED_EVERY).await;
            }
            *attr = self.client.known_attr(ino).unwrap_or(*attr);
        }
    }

    /// The open file for whose read the kernel asks for the size, if it may have a smaller one than `size`.
    pub(super) fn reader_behind(&self, call: Call, size: u64) -> Option<Handle> {
        let handle = call.handle?;
        let sizes = |races: &mut Races| (races.least_applied(now()), races.sizes(now()).0);
        let (_, least) = self.view.races(call.ino, sizes).filter(|(applied, _)| *applied < size)?;
        let open = self.client.handles.get(handle).ok()?;
        // A read may miss a write that has not returned, but not another mount's write below that one.
        if least >= size && open.inode.lock().last_notice().is_none() {
            return None;
        }
        crate::guard!(DROP_HIDES_NEW_SIZE, open.uses_pages() && open.readable()).then_some(handle)
    }

    /// Whether the kernel may have chosen its old end of the file for an append through the pages. A larger size would
    /// show the record there. The append may wait for the page of a read before the mount hears of it.
    fn may_append(&self, ino: InodeId) -> bool {
        let floats =
            || self.client.cache.table.peek(ino).is_some_and(|inode| inode.lock().floats());
        !self.direct_io.load(Ordering::Relaxed)
            && self.opens(ino).any_page_appender()
            && (floats() || self.view.races(ino, |races| races.has_waiting(now())) == Some(true))
    }

    /// Raises the kernel's size for a read by storing the file's last byte in its pages, which it never ignores (rule P3).
    pub(super) async fn raise_size(&self, call: Call, mut size: u64) {
        for _ in 0..TRIES {
            let Some(handle) = self.reader_behind(call, size) else { return };
            let read =
                tokio::time::timeout(LAST_BYTE_WITHIN, self.client.read(handle, size - 1, 1));
            let Ok(Ok(found)) = read.await else { return };
            if let Some(last) = found.first().and_then(|piece| piece.first().copied()) {
                crate::mark!("size raised by its last byte");
                self.drop_tail(call.ino, size).await;
                self.pages.store_last(call.ino, size, last, || self.may_append(call.ino)).await;
            }
            size = size.min(self.client.known_attr(call.ino).map_or(0, |attr| attr.size));
        }
    }
}
