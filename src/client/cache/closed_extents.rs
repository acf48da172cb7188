//! Bounds the memory of extents. Those of closed files are kept for the next reader, and take
//! several times as much as the attributes of a cached inode. Those of open files have a bound of
//! their own.

use super::file::{FileData, Pin};
use super::inode::Inode;
use mooseng_core::mark;
use mooseng_core::seam::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// Memory that a file takes beside its extents: its state, and the first node of its map of
/// extents.
const ENTRY_BYTES: u64 = size_of::<FileData>() as u64 + NODE_EXTENTS as u64 * EXTENT_BYTES;
/// Extents that fit into that node.
const NODE_EXTENTS: usize = 10;
/// Memory that an extent takes beside its inline piece.
const EXTENT_BYTES: u64 = 64;

/// The closed files in the order in which they got an entry. Entries are numbered from 0.
#[derive(Debug, Default)]
struct Queue {
    /// The oldest entry is first. Each has the memory that the file's extents took when it was last
    /// closed.
    inodes: VecDeque<(Weak<Inode>, u64)>,
    /// The number of the oldest entry. All entries with lower numbers were removed.
    oldest: u64,
    /// Memory of all entries with their extents.
    bytes: u64,
}

impl Queue {
    /// Counts `bytes` for an inode. `entry` is the number of its entry, if it ever had one.
    fn count(&mut self, inode: &Arc<Inode>, entry: &mut Option<u64>, bytes: u64) {
        let at = entry.and_then(|number| number.checked_sub(self.oldest));
        if let Some((_, counted)) = at.and_then(|at| self.inodes.get_mut(at as usize)) {
            self.bytes = self.bytes - *counted + bytes;
            *counted = bytes;
        } else {
            *entry = Some(self.oldest + self.inodes.len() as u64);
            self.inodes.push_back((Arc::downgrade(inode), bytes));
            self.bytes += ENTRY_BYTES + bytes;
        }
    }

    fn pop(&mut self) -> Option<Weak<Inode>> {
        let (inode, bytes) = self.inodes.pop_front()?;
        self.oldest += 1;
        self.bytes -= ENTRY_BYTES + bytes;
        Some(inode)
    }
}

/// The closed files whose extents are in memory.
#[derive(Debug)]
pub struct ClosedExtents {
    queue: Mutex<Queue>,
    bytes_max: u64,
}

impl ClosedExtents {
    /// Keeps at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> ClosedExtents {
        ClosedExtents { queue: Mutex::default(), bytes_max: bytes_max as u64 }
    }

    /// Counts the extents of an inode that was just closed, or written back since. If they take too
    /// much in all, the files with the oldest entries lose theirs.
    pub fn closed(&self, inode: &Arc<Inode>) {
        let mut surplus = Vec::new();
        {
            let mut state = inode.lock();
            let Some(file) = state.file.as_mut().filter(|file| !file.opens.any()) else { return };
            file.uncommitted.shrink();
            let further = file.extents.entries().saturating_sub(NODE_EXTENTS) as u64;
            let bytes = file.extents.inline_bytes() + further * EXTENT_BYTES;
            let mut queue = self.queue.lock();
            queue.count(inode, &mut file.closed_entry, bytes);
            while queue.bytes > self.bytes_max {
                let Some(oldest) = queue.pop() else { break };
                surplus.extend(oldest.upgrade());
            }
        }
        surplus.iter().for_each(forget);
    }
}

/// If the extents of these open files take more than `bytes_max` in all, the files with most of
/// them lose some.
pub fn bound_open(inodes: &[Arc<Inode>], bytes_max: usize) {
    let entries = |inode: &Inode| inode.lock().file.as_ref().map_or(0, |it| it.extents.entries());
    let mut all: Vec<_> = inodes.iter().map(|inode| (entries(inode), inode)).collect();
    let mut room = bytes_max / EXTENT_BYTES as usize;
    if all.iter().map(|(entries, _)| entries).sum::<usize>() <= room {
        return;
    }
    all.sort_by_key(|(entries, _)| *entries);
    for (left, (entries, inode)) in (1..=all.len()).rev().zip(all) {
        let kept = entries.min((room / left).max(NODE_EXTENTS));
        room = room.saturating_sub(kept);
        if kept < entries {
            mark!("extents of an open file evicted");
            inode.lock().file().extents.evict(entries - kept);
        }
    }
}

/// Forgets a file's extents. If the file is open or dirty again, it keeps them, and gets a new
/// entry when it is closed.
fn forget(inode: &Arc<Inode>) {
    let mut state = inode.lock();
    // The table, the list of leases and the caller refer to the inode. Any other task may count on
    // the file's state.
    let is_unused = Arc::strong_count(inode) <= 2 + usize::from(state.has_hold());
    let Some(file) = state.file.as_mut().filter(|file| !file.opens.any() && !file.is_dirty())
    else {
        return;
    };
    mark!("inline pieces forgotten by the client");
    let change = file.extents.change;
    file.extents.reset(change);
    if is_unused
        && file.opens.pin() == Pin::None
        && !file.failures.is_unreported()
        && file.cut.is_none()
    {
        state.file = None;
    }
    state.has_lost_extents = true;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::extents::Source;
    use crate::cache::inode::Table;
    use mooseng_core::ids::InodeId;

    fn kept(files: u64, bytes: u64) -> ClosedExtents {
        ClosedExtents::new((files * (bytes + ENTRY_BYTES)) as usize)
    }

    fn write(inode: &Inode, len: u64) {
        inode.lock().file().extents.set(0, len, Source::Inline(vec![1; len as usize].into()));
    }

    #[test]
    fn the_oldest_closed_files_forget_their_pieces() {
        let table = Table::new(100);
        let kept = kept(3, 300);
        let inline = |id: u64| table.get_or_new(InodeId(id)).lock().file().extents.inline_bytes();
        for id in 1..=10 {
            let inode = table.get_or_new(InodeId(id));
            write(&inode, 300);
            if id == 2 {
                inode.lock().file().opens.open(mooseng_core::seam::Mono(0), libc::O_WRONLY);
            }
            kept.closed(&inode);
            kept.closed(&inode);
        }
        assert_eq!(
            (1..=10).map(inline).filter(|bytes| *bytes > 0).count(),
            4,
            "three closed files and an open one"
        );
        assert_eq!([inline(1), inline(2), inline(10)], [0, 300, 300]);
        let open = table.get_or_new(InodeId(2));
        open.lock().file().opens.close(libc::O_WRONLY);
        kept.closed(&open);
        assert_eq!([inline(2), inline(8)], [300, 0]);
    }

    #[test]
    fn a_file_counts_with_its_bytes_at_the_last_close() {
        let table = Table::new(100);
        let kept = kept(3, 300);
        let [log, other] = [1, 2].map(|id| table.get_or_new(InodeId(id)));
        let counted = || kept.queue.lock().bytes;
        write(&other, 5);
        kept.closed(&other);
        for len in [1, 100, 400, 20] {
            write(&log, len);
            log.lock().file().extents.truncate(len);
            kept.closed(&log);
            assert_eq!(counted(), 2 * ENTRY_BYTES + 5 + len);
        }
        write(&log, 3 * (300 + ENTRY_BYTES));
        kept.closed(&log);
        let left = [&log, &other].map(|inode| inode.lock().file().extents.inline_bytes());
        assert_eq!((left, counted()), ([0, 0], 0), "one file alone exceeds the bound");
    }

    /// Millions of lock files of one byte each would take more memory for their entries than for
    /// their content.
    #[test]
    fn many_tiny_files_are_bounded_too() {
        let kept = kept(10, 1);
        for id in 0..1000 {
            let inode = Table::new(1).get_or_new(InodeId(id));
            write(&inode, 1);
            kept.closed(&inode);
        }
        assert_eq!(kept.queue.lock().inodes.len(), 10);
    }

    #[test]
    fn only_the_newest_closed_files_keep_their_state() {
        let table = Table::new(1000);
        let kept = kept(10, 0);
        for id in 1..=100 {
            let inode = table.get_or_new(InodeId(id));
            inode.lock().file().extents.set(0, 9, Source::Chunk(mooseng_core::ids::ChunkId(id), 0));
            if id == 1 {
                inode.lock().file().failures.tell_next_open();
            }
            kept.closed(&inode);
        }
        let has_state = |id: &u64| table.get_or_new(InodeId(*id)).lock().file.is_some();
        let left: Vec<u64> = (1..=100).filter(has_state).collect();
        assert_eq!(
            left,
            Vec::from_iter([1].into_iter().chain(91..=100)),
            "a loss is not forgotten"
        );
    }
}
