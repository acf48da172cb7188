//! Copies a tree of any mounted filesystem into a mount, in passes that can be killed and repeated.
//! The system calls are those of `seam::paths`, and the record of earlier passes lies on a
//! `seam::Disk`. So the simulator runs this code too.
//!
//! **Invariant:** a name of the target has a whole copy of one state of its source, and a source
//! goes only after its copy is durable.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

mooseng_core::assert_same_world!();

mod attributes;
mod conflicts;
mod content;
mod deleting;
mod excluded;
mod half_copies;
mod ledger;
mod names;
mod origin;
mod pace;
mod pass;
mod tally;

pub use attributes::{is_kept, is_moved};
pub use deleting::Preview;
pub use excluded::Excluded;
pub use half_copies::UNFINISHED;
pub use ledger::Ledger;
pub use origin::{CHUNK_BYTES, Entry, Origin, Plain};
pub use pace::Clock;
pub use tally::{Counts, Progress, Tally};

use ledger::{Key, Record};
use mooseng_core::guard;
use mooseng_core::seam::paths::{Entered, system};
use std::io;
use std::path::Path;

/// What a pass does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// It copies what the target lacks, or has in another state.
    Copy,
    /// It also removes from the target what the source lacks.
    Delete,
    /// It copies, and removes each file from the source when its copy is durable and compared.
    Move,
    /// It changes nothing, but compares all bytes and attributes.
    Verify,
}

/// The flags of `mooseng import` that concern a pass.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub manner: Manner,
    /// The pass also compares the bytes of files whose times have not changed.
    pub exact: bool,
    /// The pass also replaces and removes what has changed in the target.
    pub force: bool,
    /// Which of how many parts this machine does, from 1.
    pub part: (u32, u32),
    /// Most bytes that are read from the source in a second.
    pub limit: Option<u64>,
    /// How many files are copied at once.
    pub threads: usize,
}

/// One run of the command. Its methods block.
pub struct Import<'a> {
    pub options: Options,
    /// The top of the source.
    pub source: &'a Entered,
    /// A directory on a mount.
    pub target: &'a Path,
    pub excluded: &'a Excluded,
    pub ledger: &'a Ledger,
}

impl Import<'_> {
    /// Records when the first pass began. Refuses a `--delete` that would empty another source's
    /// target, which is how a mount point without its filesystem looks.
    pub fn begin(&self, progress: &dyn Progress) -> io::Result<()> {
        let Import { options, ledger, .. } = self;
        if options.manner == Manner::Verify {
            return Ok(());
        }
        if ledger.get(Key::Vetted).is_none() {
            let is_empty = system().open_listing(self.target)?.next().is_none();
            let deletes = options.manner == Manner::Delete;
            if guard!(IMPORT_EMPTIES_FOREIGN_TARGET, deletes && !options.force && !is_empty) {
                self.preview(progress, false)?.vet()?;
            }
            if deletes || is_empty {
                ledger.put(Key::Vetted, Record::default());
            }
        }
        if ledger.get(Key::Begun).is_none() {
            ledger.put(Key::Begun, Record { ctime_ns: system().wall_ns(), ..Record::default() });
        }
        ledger.commit(self.target)
    }
}
