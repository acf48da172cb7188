//! The files that this mount has left with logged pieces or with many short extents, until it has
//! rewritten these (invariant A12).

use crate::cache::inode::Inode;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::Mono;
use mooseng_core::shrunk;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Most files with logged pieces or a running rewrite. As many more may have short extents.
const FILES_MAX: usize = 1024;

/// What is left to do for one file.
pub(super) struct Work {
    pub inode: Arc<Inode>,
    /// The ranges that were logged, and that no rewrite has taken yet. They may overlap.
    pub logged: Vec<Range<u64>>,
    /// Their bytes, and those of a running rewrite.
    pub logged_bytes: u64,
    /// How many short runs were committed since the last merge, and the range that has them all.
    pub short_runs: u64,
    pub scattered: Range<u64>,
    /// The latest commit of either kind.
    pub written: Mono,
    /// Until then no write is logged, and after a failure nothing is rewritten.
    pub paused_until: Mono,
    /// Whether a task rewrites the file.
    pub is_running: bool,
}

impl Work {
    /// Counts short runs that lie in this range.
    pub fn scatter(&mut self, runs: u64, Range { start, end }: Range<u64>) {
        let old = if self.short_runs == 0 { start..end } else { self.scattered.clone() };
        self.scattered = old.start.min(start)..old.end.max(end);
        self.short_runs = self.short_runs.saturating_add(runs);
    }

    /// Takes the logged ranges, sorted and joined.
    pub fn take_logged(&mut self) -> Vec<Range<u64>> {
        let mut ranges = std::mem::take(&mut self.logged);
        ranges.sort_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let joins = next.start <= last.end;
            last.end = if joins { last.end.max(next.end) } else { last.end };
            joins
        });
        ranges
    }
}

/// All such files.
#[derive(Default)]
pub(super) struct Untidy {
    pub files: BTreeMap<InodeId, Work>,
    /// The sum of their [`Work::logged_bytes`].
    pub logged_bytes: u64,
}

impl Untidy {
    /// Whether one more file may have logged pieces.
    pub fn has_room(&self) -> bool {
        self.files.len() < shrunk!(FILES_MAX) * 2
    }

    /// The work for a file that was just written.
    pub fn of(&mut self, inode: &Arc<Inode>, now: Mono) -> &mut Work {
        let work = self.files.entry(inode.id).or_insert_with(|| Work {
            inode: inode.clone(),
            logged: Vec::new(),
            logged_bytes: 0,
            short_runs: 0,
            scattered: 0..0,
            written: now,
            paused_until: now,
            is_running: false,
        });
        work.written = now;
        work
    }

    /// [`Untidy::of`] for a file with short runs; `None` if too many have some.
    pub fn of_scattered(&mut self, inode: &Arc<Inode>, now: Mono) -> Option<&mut Work> {
        let has_room = self.files.len() < shrunk!(FILES_MAX) || self.files.contains_key(&inode.id);
        has_room.then(|| self.of(inode, now))
    }
}
