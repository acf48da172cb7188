//! Compares two inodes of a mount, in the present or in its past.

use super::attributes::{Found, xattrs};
use super::files::open;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::paths::{Stat, system};
use mooseng_core::shrunk;
use std::io;
use std::path::Path;

/// So many bytes of each file are read at a time.
const PIECE: u64 = 1 << 20;

fn piece_bytes() -> u64 {
    shrunk!(PIECE, 4096)
}

/// Tells inodes and their states apart, in the present and the past alike. The past keeps only the
/// low bits of an inode's number.
pub(super) type Version = (u64, u64, i64, u64);

pub(super) fn version(found: &Stat) -> Version {
    (found.dev, found.ino & InodeId::KEPT_IN_PAST, found.ctime_ns, found.size)
}

/// Whether these are the attributes of one inode, in snapshots or now, which has not changed
/// between them.
pub(super) fn is_unchanged(one: &Stat, other: &Stat) -> bool {
    // While the clocks are behind a file's ctime, only a change that stat(2) would not show
    // otherwise raises it.
    let shown = |it: &Stat| (version(it), it.mtime_ns, it.mode, it.uid, it.gid);
    shown(one) == shown(other)
}

/// Whether two inodes have the same content and attributes, except for the entries of directories.
pub(super) fn is_equal((one, was): Found, (other, is): Found) -> io::Result<bool> {
    // The mtime of a directory tells only what its entries tell.
    let shown = |it: &Stat| {
        let content = (!it.is_dir()).then_some((it.size, it.mtime_ns));
        (it.mode, it.uid, it.gid, it.rdev, content)
    };
    Ok(is_unchanged(was, is)
        || (shown(was) == shown(is)
            && xattrs(one)? == xattrs(other)?
            && (!was.is_symlink() || system().read_link(one)? == system().read_link(other)?)
            && (!was.is_file() || has_same_bytes(one, other, was.size)?)))
}

/// Skips the holes that both files have.
fn has_same_bytes(one: &Path, other: &Path, size: u64) -> io::Result<bool> {
    let files = [open(one)?, open(other)?];
    let mut at = 0;
    while at < size {
        if size > piece_bytes() {
            at = files[0]
                .next_data(at)?
                .unwrap_or(size)
                .min(files[1].next_data(at)?.unwrap_or(size));
        }
        let len = size.saturating_sub(at).min(piece_bytes()) as usize;
        if files[0].read(at, len)? != files[1].read(at, len)? {
            return Ok(false);
        }
        at = at.saturating_add(piece_bytes());
    }
    Ok(true)
}
