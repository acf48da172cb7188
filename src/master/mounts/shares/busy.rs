//! Directories whose names several mounts change in turn (invariants S10 and S11). A share of such a
//! directory would end with the next change, and cost a notice to every mount each time.

use super::{BLOCK_INODES, Block, Sharer, place};
use mooseng_core::ids::SessionId;
use mooseng_core::pb::Notice;
use mooseng_core::seam::Mono;
use mooseng_core::{guard, mark, shrunk};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

/// A directory is busy when so many of its changes have followed one of another session.
const TURNS: usize = 4;
/// It is no longer busy this long after the last such change.
const BUSY_FOR: Duration = Duration::from_millis(250);
/// Or after so many answers about it without a change, beside those that its writers need.
const READS_MAX: u32 = 64;
/// A mount asks so often about the directory before it changes a name.
const READS_PER_WRITER: u32 = 3;

#[derive(Default)]
struct Activity {
    writer: SessionId,
    turns: usize,
    /// When the writer last changed.
    turned: Mono,
    /// Answers since the last change.
    reads: u32,
}

/// The directories whose names have changed a moment ago.
#[derive(Default)]
pub(super) struct Directories(BTreeMap<u64, Activity>);

impl Directories {
    /// Records that the session has added or removed a name.
    pub fn changed(&mut self, dir: u64, writer: SessionId, now: Mono) {
        let known = self.0.entry(dir).or_default();
        if now.since(known.turned) >= BUSY_FOR {
            *known = Activity { writer, turned: now, ..Activity::default() };
        } else if known.writer != writer {
            *known = Activity { writer, turns: known.turns + 1, turned: now, reads: 0 };
        }
    }

    /// Records an answer about the directory, while so many sessions take shares.
    pub fn read(&mut self, dir: u64, sessions: usize) {
        let Some(known) = self.0.get_mut(&dir) else { return };
        known.reads += 1;
        if known.reads > READS_MAX + READS_PER_WRITER * sessions.min(known.turns) as u32 {
            self.end(dir);
        }
    }

    pub fn end(&mut self, dir: u64) {
        self.0.remove(&dir);
    }

    pub fn is_busy(&self, dir: u64, now: Mono) -> bool {
        let turns = shrunk!(TURNS, 1);
        self.0.get(&dir).is_some_and(|it| it.turns >= turns && now.since(it.turned) < BUSY_FOR)
    }

    pub fn expire(&mut self, now: Mono) {
        self.0.retain(|_, known| now.since(known.turned) < BUSY_FOR);
    }
}

impl Block {
    /// The shares that the session may have got after this sweep.
    pub(super) fn granted_since(&self, sweep: u64) -> u64 {
        match self.late_since.cmp(&sweep) {
            Ordering::Less => 0,
            Ordering::Equal => self.late,
            Ordering::Greater => u64::MAX,
        }
    }
}

impl Sharer {
    /// An inode of this block loses a name in a busy directory, and more will. So the mount drops all
    /// names of the directory, and the block's other inodes, instead of one at each removal.
    ///
    /// Returns false if it has used the inode since it dropped the names. It then needs the usual notice.
    pub(super) fn sweep(&mut self, block: &mut Block, lost: &Notice, now: Mono) -> bool {
        let about = |inode| Notice { inode, index: lost.index, ..Notice::default() };
        let swept_in = self.swept.get(&lost.parent).copied().unwrap_or_else(|| {
            mark!("names of a busy directory taken back");
            self.queue(&Notice { held: true, ..about(lost.parent) }, now);
            self.swept.insert(lost.parent, self.last);
            self.last_sweep = self.last;
            self.last
        });
        let late = block.granted_since(swept_in);
        if guard!(SWEEP_COVERS_LATER_NAMES, late & place(lost.inode).1 != 0) {
            return false;
        }
        let first = lost.inode - lost.inode % BLOCK_INODES;
        let shared = (block.state | block.rights) & !late;
        block.state &= late;
        block.rights &= late;
        for nth in (0..BLOCK_INODES).filter(|nth| shared & 1 << nth != 0) {
            self.queue(&about(first + nth), now);
            block.told_in = self.last;
        }
        block.told |= shared | block.named;
        block.told_in = block.told_in.max(swept_in);
        true
    }
}
