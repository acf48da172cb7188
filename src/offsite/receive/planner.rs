//! Walks a copy, and decides which bytes a restore reads, and in which order.

use super::Step;
use super::presence::Presence;
use crate::packs::pieces;
use crate::rows::{self, Extent, NO_PACK};
use crate::tree::Scan;
use crate::walk::{Entry, Visit, Walk};
use crate::{Error, bearable};
use mooseng_core::{guard, shrunk};
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

/// A batch ends with so many bytes of files and attributes, or with so many steps.
const BATCH_BYTES: u64 = 32 << 20;
const BATCH_STEPS: usize = 16 << 10;
/// So many extents of a file are sorted by their packs at a time. A journal counts bytes in this order, so
/// a change of it needs a new name for journals.
const WINDOW_EXTENTS: usize = 1 << 20;

/// A step, or the place of its bytes.
pub enum Planned {
    Ready(Step),
    Read(Extent),
}

impl Planned {
    /// About the memory that it will take besides its fixed size, bytes.
    fn bytes(&self) -> u64 {
        match self {
            Planned::Read(extent) => extent.span.len,
            Planned::Ready(
                Step::Enter(entry)
                | Step::Leave(entry)
                | Step::Begin(entry)
                | Step::Resume(entry, _)
                | Step::Link(entry, _)
                | Step::Present(entry, _),
            ) => entry.xattrs.values().map(|value| value.len() as u64).sum(),
            Planned::Ready(Step::Bytes(..) | Step::Lacks(_) | Step::End | Step::Lost(..)) => 0,
        }
    }
}

/// The file whose steps are being planned.
struct File {
    extents: Scan,
    size: u64,
    /// The extents that were scanned and are still to be read.
    window: VecDeque<Extent>,
    /// So many of the next bytes are in the target already.
    skipped: u64,
}

pub struct Planner<P> {
    walk: Walk,
    presence: P,
    file: Option<File>,
    /// For each inode with several names its first path, and how many names are still to come.
    links: BTreeMap<u64, (PathBuf, u32)>,
}

impl<P: FnMut(&Entry) -> Presence> Planner<P> {
    pub fn new(walk: Walk, presence: P) -> Planner<P> {
        Planner { walk, presence, file: None, links: BTreeMap::new() }
    }

    /// The next steps; none at the end.
    pub async fn next_batch(&mut self) -> Result<Vec<Planned>, Error> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < shrunk!(BATCH_BYTES, 16 << 10)
            && batch.len() < shrunk!(BATCH_STEPS)
            && let Some(planned) = self.next().await?
        {
            bytes += planned.bytes();
            batch.push(planned);
        }
        Ok(batch)
    }

    async fn next(&mut self) -> Result<Option<Planned>, Error> {
        if self.file.is_some() {
            return self.next_of_file().await.map(Some);
        }
        let step = self.walk.next().await?.map(|visit| match visit {
            Visit::Enter(dir) => Step::Enter(dir),
            Visit::Leave(dir) => Step::Leave(dir),
            Visit::Lost(path, loss) => Step::Lost(path, loss),
            Visit::Other(entry) => self.begin(entry),
        });
        Ok(step.map(Planned::Ready))
    }

    fn begin(&mut self, entry: Entry) -> Step {
        let presence = (self.presence)(&entry);
        if presence == Presence::Other {
            return Step::Present(entry, presence);
        }

        let known = self.links.remove(&entry.id);
        let first = known.as_ref().map(|(path, _)| path.clone());
        let (path, names) = known.unwrap_or_else(|| (entry.path.clone(), entry.inode.nlink));
        if names > 1 {
            self.links.insert(entry.id, (path, names - 1));
        }
        if presence == Presence::Same {
            return Step::Present(entry, presence);
        }
        if let Some(first) = first {
            return Step::Link(entry, first);
        }

        let skipped = if let Presence::Partial(bytes) = presence { bytes } else { 0 };
        self.file = Some(File {
            extents: rows::extents_after(entry.id, 0),
            size: if entry.kind() == libc::S_IFREG { entry.inode.size } else { 0 },
            window: VecDeque::new(),
            skipped,
        });
        if skipped > 0 { Step::Resume(entry, skipped) } else { Step::Begin(entry) }
    }

    async fn next_of_file(&mut self) -> Result<Planned, Error> {
        let file = self.file.as_mut().expect("a file is being planned");
        loop {
            if file.window.is_empty()
                && let Err(loss) = bearable(file.scan(&self.walk).await)?
            {
                return Ok(Planned::Ready(Step::Lacks(loss)));
            }
            let Some(extent) = file.window.pop_front() else {
                self.file = None;
                return Ok(Planned::Ready(Step::End));
            };
            if extent.span.pack == NO_PACK {
                return Ok(Planned::Ready(Step::Lacks(Error::NeverSent)));
            }

            let skip = file.skipped.min(extent.span.len);
            file.skipped -= skip;
            let Some(extent) = extent.within(extent.at + skip, u64::MAX) else { continue };
            let span = pieces(extent.span).next().expect("an extent is not empty");
            if let Some(rest) = extent.within(extent.at + span.len, u64::MAX) {
                file.window.push_front(rest);
            }
            return Ok(Planned::Read(Extent { span, ..extent }));
        }
    }
}

impl File {
    /// Fills the window. After an error the window has the extents up to the lost rows.
    async fn scan(&mut self, walk: &Walk) -> Result<(), Error> {
        while self.window.len() < shrunk!(WINDOW_EXTENTS, 64)
            && let Some(extent) = Extent::next(&mut self.extents, &walk.tree).await?
        {
            if extent.end() > self.size {
                return Err(rows::malformed());
            }
            self.window.push_back(extent);
        }

        // In the order of offsets, a file that many runs have changed would jump between packs, and fetch
        // each frame again and again. A file that one run has sent is still written from its beginning.
        let mut first_use = BTreeMap::new();
        for extent in &self.window {
            first_use.entry(extent.span.pack).or_insert(extent.at);
        }
        if guard!(RESTORE_JUMPS_BETWEEN_PACKS, true) {
            let place = |extent: &Extent| (first_use[&extent.span.pack], extent.span.offset);
            self.window.make_contiguous().sort_by_key(place);
        }
        Ok(())
    }
}
