//! Finds out what the target has under a name of the copy.

use super::journal::Journal;
use crate::Entry;
use mooseng_core::guard;
use mooseng_core::pb::{AdminAnswer, ChunkInfo, admin_answer::Answer};
use mooseng_core::posix::xattrs::{CHECK, EXTENTS};
use mooseng_core::seam::paths::{Entered, Purpose, Stat, system};
use prost::Message;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// A present file is read in parts of so many bytes.
const READ_BYTES: u64 = 1 << 20;

/// What the target has under the name of an inode that is no directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// Nothing, or something that is to be replaced.
    Wanted,
    /// The same, but an earlier attempt has written so many bytes under a temporary name.
    Partial(u64),
    /// This inode, from an earlier attempt.
    Same,
    /// Something else, which stays.
    Other,
}

/// Which names of the target a restore replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacing {
    /// None.
    Nothing,
    /// Those with the size and the mtime of the copy that were made since this time, because the machine
    /// has restarted after an earlier attempt, and may have lost their bytes.
    RestoredSince(i64),
    /// All.
    Everything,
}

impl Replacing {
    /// Whether the inode of the copy replaces this one.
    pub(super) fn covers(self, entry: &Entry, found: &Stat) -> bool {
        match self {
            Replacing::Nothing => false,
            Replacing::RestoredSince(began_ns) => {
                is_same(entry, found) && found.born_ns.unwrap_or(found.ctime_ns) >= began_ns
            }
            Replacing::Everything => true,
        }
    }
}

fn is_same(entry: &Entry, found: &Stat) -> bool {
    let version = (found.mode & libc::S_IFMT, found.size, found.mtime_ns);
    version == (entry.kind(), entry.inode.size, entry.inode.mtime_ns)
}

/// Whether this may be the unfinished file of an earlier attempt.
pub(super) fn is_own_file(found: &Stat) -> bool {
    found.is_file() && found.nlink == 1 && found.uid == system().user()
}

/// Tells what lies under each name of a copy below `top`.
pub fn presence(
    top: Entered,
    replacing: Replacing,
    journal: Journal,
) -> impl FnMut(&Entry) -> Presence {
    let mut last: Option<(PathBuf, Option<Entered>)> = None;
    move |entry| {
        let Some(parent) = entry.path.parent() else { return Presence::Wanted };
        last.take_if(|(path, _)| path != parent);
        let (_, dir) =
            last.get_or_insert_with(|| (parent.into(), system().hold(&top.join("."), parent).ok()));
        let Some(dir) = dir else { return Presence::Wanted };

        let found = system().stat(&dir.join(entry.name())).ok();
        if let Some(found) = found.filter(|found| !replacing.covers(entry, found)) {
            return if is_same(entry, &found) { Presence::Same } else { Presence::Other };
        }

        let unfinished = || system().stat(&dir.join(journal.unfinished_name(entry.id)));
        if journal.state.partial_inode == entry.id && unfinished().is_ok_and(|it| is_own_file(&it))
        {
            return Presence::Partial(journal.state.partial_bytes);
        }
        Presence::Wanted
    }
}

/// Checks a file that has the size and the mtime of the copy. It may still have lost its bytes, as after
/// the failure that has led to this restore, or lack an attribute that an earlier attempt could not set.
pub(super) fn check_present(entry: &Entry, place: &Path) -> Result<(), String> {
    if entry.kind() != libc::S_IFREG {
        return Ok(());
    }

    // An ordinary user cannot read a file that the copy closes to its owner.
    let is_closed = |error: &io::Error| {
        error.kind() == io::ErrorKind::PermissionDenied && entry.inode.mode & libc::S_IRUSR == 0
    };
    if awaits_chunkservers(place) {
        return Err("the target file cannot be read: its chunkservers are down".to_owned());
    }
    let read = guard!(CACHED_FILE_COUNTS_AS_RESTORED, true).then(|| check_on_mount(place));
    let read = read.flatten().unwrap_or_else(|| read_through(place));
    if let Some(error) = read.err().filter(|error| !is_closed(error)) {
        return Err(format!("the target file cannot be read: {error}"));
    }

    let is_absent = |name: &&Vec<u8>| {
        system().xattr(place, name).is_err_and(|error| error.raw_os_error() == Some(libc::ENODATA))
    };
    let wanted = super::attributes::wanted_xattrs(entry);
    match wanted.keys().filter(|name| name.starts_with(b"user.")).find(is_absent) {
        Some(name) => {
            Err(format!("the target file is missing the attribute {}", name.escape_ascii()))
        }
        None => Ok(()),
    }
}

/// Whether a MooseNG mount says that the file has bytes without enough live replicas. A read would wait
/// for minutes before it fails.
fn awaits_chunkservers(place: &Path) -> bool {
    let is_unreadable = |info: &ChunkInfo| {
        let Some(chunk) = &info.chunk else { return false };
        let is_alive = |server| info.servers.iter().any(|it| it.server == server && it.alive);
        let alive = chunk.stored().filter(|replica| is_alive(replica.server));
        let shards = BTreeSet::from_iter(alive.map(|replica| replica.shard));
        shards.len() < chunk.layout.map_or(0, |layout| layout.data as usize)
    };

    let mut from = 0;
    loop {
        let value = system().xattr(place, format!("{EXTENTS}{from}").as_bytes());
        let answer = value.ok().and_then(|value| AdminAnswer::decode(&value[..]).ok()?.answer);
        let Some(Answer::File(page)) = answer else { return false };
        let end = page.extents.last().map(|last| last.file_off + last.len);
        match end.filter(|end| *end > from) {
            _ if page.chunks.iter().any(is_unreadable) => return true,
            Some(end) => from = end,
            None => return false,
        }
    }
}

/// Has a MooseNG mount read the file from its chunkservers, because the mount's cache would hide lost
/// bytes. `None` on other filesystems and on older mounts.
fn check_on_mount(place: &Path) -> Option<io::Result<()>> {
    let mut from: u64 = 0;
    loop {
        match system().xattr(place, format!("{CHECK}{from}").as_bytes()) {
            Ok(next) if next.is_empty() => return Some(Ok(())),
            Ok(next) => from = str::from_utf8(&next).ok()?.parse().ok().filter(|it| *it > from)?,
            Err(error) => return (error.raw_os_error() == Some(libc::EIO)).then_some(Err(error)),
        }
    }
}

fn read_through(place: &Path) -> io::Result<()> {
    let file = system().open(place, Purpose::Peek)?;
    // Cached pages would hide lost bytes.
    file.forget_cached()?;

    let mut at = 0;
    while let Some(start) = file.next_data(at)? {
        at = file.next_hole(start)?.max(start + 1);
        for from in (start..at).step_by(READ_BYTES as usize) {
            file.read(from, READ_BYTES.min(at - from) as usize)?;
        }
    }
    Ok(())
}
