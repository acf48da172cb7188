//! Turns a copy into the steps that restore it. It needs no cluster.

pub mod target;

use crate::archive::REQUESTS_MAX;
use crate::packs::pieces;
use crate::rows::{self, Extent, NO_PACK};
use crate::tree::{Scan, Tree};
use crate::walk::{Entry, Visit, Walk};
use crate::{Archive, Error, bearable, pb};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Why a file lacks bytes that its sender could not read.
pub const NEVER_SENT: &str = "the sender could not read them";

/// What the target has under the name of an inode that is no directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// Nothing, or something that is to be replaced.
    Wanted,
    /// This inode, from an earlier attempt.
    Same,
    /// Something else, which stays.
    Other,
}

/// One step of a restore. Paths are relative, and have only plain names.
#[derive(Debug)]
pub enum Step {
    /// A directory, before all that is in it.
    Enter(Entry),
    /// The same after all that is in it.
    Leave(Entry),
    /// Any other inode. [`Step::Bytes`] and [`Step::Lacks`] follow for a file, and then [`Step::End`].
    Begin(Entry),
    /// Bytes of the file at an offset. What no step covers is a hole.
    Bytes(u64, Bytes),
    /// Bytes of the file are lost, for this reason.
    Lacks(String),
    /// The inode is complete.
    End,
    /// The name is another one of the inode at this earlier path.
    Link(Entry, PathBuf),
    /// The target has this name already.
    Present(PathBuf, Presence),
    /// The name is lost, or with a directory that was entered some of its names.
    Lost(PathBuf, Error),
}

/// A step, or the place of its bytes.
enum Planned {
    Ready(Step),
    Read(Extent),
}

/// The file whose steps are being planned.
struct File {
    extents: Scan,
    /// The rest of the latest extent.
    rest: Option<Extent>,
    size: u64,
}

struct Planner<P> {
    walk: Walk,
    presence: P,
    file: Option<File>,
    /// For each inode with several names its first path, and how many names are still to come.
    links: BTreeMap<u64, (PathBuf, u32)>,
}

impl<P: FnMut(&Entry) -> Presence> Planner<P> {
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
            return Step::Present(entry.path, presence);
        }
        let known = self.links.remove(&entry.id);
        let first = known.as_ref().map(|(path, _)| path.clone());
        let (path, names) = known.unwrap_or_else(|| (entry.path.clone(), entry.inode.nlink));
        if names > 1 {
            self.links.insert(entry.id, (path, names - 1));
        }
        match first {
            _ if presence == Presence::Same => Step::Present(entry.path, presence),
            Some(first) => Step::Link(entry, first),
            None => {
                let size = if entry.kind() == libc::S_IFREG { entry.inode.size } else { 0 };
                self.file =
                    Some(File { extents: rows::extents_after(entry.id, 0), rest: None, size });
                Step::Begin(entry)
            }
        }
    }

    async fn next_of_file(&mut self) -> Result<Planned, Error> {
        let file = self.file.as_mut().expect("a file is being planned");
        let next = match file.rest.take() {
            None => bearable(Extent::next(&mut file.extents, &self.walk.tree).await)?,
            rest => Ok(rest),
        };
        Ok(Planned::Ready(match next {
            Err(loss) => Step::Lacks(loss.to_string()),
            Ok(Some(extent)) if extent.end() > file.size => {
                Step::Lacks(rows::malformed().to_string())
            }
            Ok(Some(extent)) if extent.span.pack == NO_PACK => Step::Lacks(NEVER_SENT.to_owned()),
            Ok(Some(extent)) => {
                let span = pieces(extent.span).next().expect("an extent is not empty");
                file.rest = extent.within(extent.at + span.len, u64::MAX);
                return Ok(Planned::Read(Extent { span, ..extent }));
            }
            Ok(None) => {
                self.file = None;
                Step::End
            }
        }))
    }
}

/// The steps that restore a copy of the volume with the root `top`: the path `only`, with the directories
/// above it. `presence` is asked before the bytes of a file are read. An error ends the steps.
pub fn steps<'a>(
    archive: &'a Archive,
    (top, copy): (u64, &pb::Copy),
    only: &Path,
    presence: impl FnMut(&Entry) -> Presence + 'a,
) -> impl Stream<Item = Result<Step, Error>> + 'a {
    let walk = Walk::new(Tree::new(archive.packs.clone(), copy.root), top, only);
    let planner = Planner { walk, presence, file: None, links: BTreeMap::new() };
    let planned = stream::try_unfold(planner, |mut planner| async move {
        Ok(planner.next().await?.map(|planned| (planned, planner)))
    });
    let carry_out = move |planned| async move {
        Ok(match planned {
            Planned::Ready(step) => step,
            Planned::Read(Extent { at, span }) => match bearable(archive.packs.read(span).await)? {
                Ok(bytes) => Step::Bytes(at, bytes),
                Err(loss) => Step::Lacks(loss.to_string()),
            },
        })
    };
    planned.map_ok(carry_out).try_buffered(2 * REQUESTS_MAX).fuse()
}

/// Whether a copy has the path `only`, or has lost names on the way to it.
pub async fn may_have(
    archive: &Archive,
    (top, copy): (u64, &pb::Copy),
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
