//! Turns a copy into the steps that restore it. It needs no cluster.

mod attributes;
mod extras;
pub mod journal;
mod planner;
pub mod presence;
pub mod target;

use crate::archive::REQUESTS_MAX;
use crate::objects::{FRAME_BYTES, Folder};
use crate::packs::Packs;
use crate::rows::Extent;
use crate::tree::Tree;
use crate::walk::{Entry, Visit, Walk};
use crate::{Archive, Error, bearable, pb};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use mooseng_core::shrunk;
use planner::{Planned, Planner};
use presence::Presence;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// So many batches of steps are fetched at a time.
const BATCHES_AHEAD: usize = 2;

/// One step of a restore. Paths are relative, and have only plain names.
#[derive(Debug)]
pub enum Step {
    /// A directory, before all that is in it.
    Enter(Entry),
    /// The same after all that is in it.
    Leave(Entry),
    /// Any other inode. [`Step::Bytes`] and [`Step::Lacks`] follow for a file, and then [`Step::End`].
    Begin(Entry),
    /// The same for a file whose first so many bytes an earlier attempt has written, in the order of the
    /// steps.
    Resume(Entry, u64),
    /// Bytes of the file at an offset. They come in the order in which the store has them. What no step
    /// covers is a hole.
    Bytes(u64, Bytes),
    /// Bytes of the file are lost, for this reason.
    Lacks(Error),
    /// The inode is complete.
    End,
    /// The name is another one of the inode at this earlier path.
    Link(Entry, PathBuf),
    /// The target has this name already.
    Present(Entry, Presence),
    /// The name is lost, or with a directory that was entered some of its names.
    Lost(PathBuf, Error),
}

/// The steps that restore a copy of the volume with the root `top`, in batches: the path `only`, with the
/// directories above it. `presence` is asked before the bytes of a file are read. An error ends the steps.
pub fn steps<'a>(
    archive: &'a Archive,
    top: u64,
    copy: &pb::Copy,
    only: &Path,
    presence: impl FnMut(&Entry) -> Presence + 'a,
) -> impl Stream<Item = Result<Vec<Step>, Error>> + 'a {
    let walk = Walk::new(Tree::new(archive.packs.clone(), copy.root), top, only);
    let batches = stream::try_unfold(Planner::new(walk, presence), |mut planner| async move {
        let batch = planner.next_batch().await?;
        Ok((!batch.is_empty()).then_some((batch, planner)))
    });
    batches
        .map_ok(|batch| fetch(&archive.packs, batch))
        .try_buffered(shrunk!(BATCHES_AHEAD, 1))
        .fuse()
}

/// Reads the bytes of a batch frame by frame, so that each frame is downloaded once, however many files
/// have bytes in it.
async fn fetch(packs: &Packs, batch: Vec<Planned>) -> Result<Vec<Step>, Error> {
    let mut steps = Vec::new();
    let mut by_frame: BTreeMap<(u64, u64), Vec<(usize, Extent)>> = BTreeMap::new();
    for (nth, planned) in batch.into_iter().enumerate() {
        match planned {
            Planned::Ready(step) => steps.push(Some(step)),
            Planned::Read(extent) => {
                let frame = (extent.span.pack, extent.span.offset / FRAME_BYTES as u64);
                by_frame.entry(frame).or_default().push((nth, extent));
                steps.push(None);
            }
        }
    }

    let read_frame = |extents: Vec<(usize, Extent)>| async move {
        let mut read = Vec::new();
        for (nth, extent) in extents {
            read.push((nth, read_extent(packs, extent).await?));
        }
        Ok::<_, Error>(read)
    };
    let frames = stream::iter(by_frame.into_values()).map(read_frame);
    let mut frames = frames.buffer_unordered(REQUESTS_MAX);
    while let Some(read) = frames.try_next().await? {
        read.into_iter().for_each(|(nth, step)| steps[nth] = Some(step));
    }
    Ok(steps.into_iter().flatten().collect())
}

async fn read_extent(packs: &Packs, Extent { at, span }: Extent) -> Result<Step, Error> {
    Ok(match bearable(packs.read(Folder::Packs, span).await)? {
        // A slice would keep its whole frame in memory.
        Ok(bytes) if bytes.len() < FRAME_BYTES / 2 => {
            Step::Bytes(at, Bytes::copy_from_slice(&bytes))
        }
        Ok(bytes) => Step::Bytes(at, bytes),
        Err(loss) => Step::Lacks(loss),
    })
}

/// Whether a copy has the path `only`, or has lost names on the way to it.
pub async fn may_have(
    archive: &Archive,
    top: u64,
    copy: &pb::Copy,
    only: &Path,
) -> Result<bool, Error> {
    let mut walk = Walk::new(Tree::new(archive.packs.clone(), copy.root), top, only);
    while let Some(visit) = walk.next().await? {
        match visit {
            Visit::Enter(entry) | Visit::Other(entry) if entry.path == only => return Ok(true),
            Visit::Lost(..) => return Ok(true),
            _ => {}
        }
    }
    Ok(false)
}
