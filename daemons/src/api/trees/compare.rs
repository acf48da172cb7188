//! Compares two inodes of a mount, in the present or in its past.

use super::attributes::{Found, xattrs};
use super::files::{next_data, open};
use mooseng::ids::InodeId;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// So many bytes of each file are read at a time.
const PIECE: u64 = 1 << 20;

pub(super) fn mtime_ns(found: &Metadata) -> i64 {
    found.mtime().saturating_mul(1_000_000_000).saturating_add(found.mtime_nsec())
}

pub(super) fn ctime_ns(found: &Metadata) -> i64 {
    found.ctime().saturating_mul(1_000_000_000).saturating_add(found.ctime_nsec())
}

/// Tells inodes and their states apart, in the present and the past alike. The past keeps only the low bits of an inode's number.
pub(super) type Version = (u64, u64, i64, u64);

pub(super) fn version(found: &Metadata) -> Version {
    (found.dev(), found.ino() & InodeId::KEPT_IN_PAST, ctime_ns(found), found.size())
}

/// Whether these are the attributes of one inode, in snapshots or now, which has not changed between them.
pub(super) fn is_unchanged(one: &Metadata, other: &Metadata) -> bool {
    version(one) == version(other)
}

/// Whether two inodes have the same content and attributes, except for the entries of directories.
pub(super) fn is_equal((one, was): Found, (other, is): Found) -> io::Result<bool> {
    // The mtime of a directory tells only what its entries tell.
    let shown = |it: &Metadata| {
        let content = (!it.is_dir()).then(|| (it.size(), it.mtime(), it.mtime_nsec()));
        (it.mode(), it.uid(), it.gid(), it.rdev(), content)
    };
    Ok(is_unchanged(was, is)
        || (shown(was) == shown(is)
            && xattrs(one)? == xattrs(other)?
            && (!was.is_symlink() || one.read_link()? == other.read_link()?)
            && (!was.is_file() || has_same_bytes(one, other, was.size())?)))
}

/// Skips the holes that both files have.
fn has_same_bytes(one: &Path, other: &Path, size: u64) -> io::Result<bool> {
    let (files, mut at) = ([open(one)?, open(other)?], 0);
    while at < size {
        if size > PIECE {
            at = next_data(&files[0], at)?
                .unwrap_or(size)
                .min(next_data(&files[1], at)?.unwrap_or(size));
        }
        let read = |nth: usize| {
            let mut piece = vec![0; size.saturating_sub(at).min(PIECE) as usize];
            files[nth].read_exact_at(&mut piece, at).map(|()| piece)
        };
        if read(0)? != read(1)? {
            return Ok(false);
        }
        at = at.saturating_add(PIECE);
    }
    Ok(true)
}
