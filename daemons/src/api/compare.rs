//! Compares two inodes of a mount, in the present or in its past.

use rustix::buffer::spare_capacity;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Linux's bound on the value of an extended attribute and on the list of their names, bytes.
pub(super) const XATTR_BYTES_MAX: usize = 64 << 10;

/// The attributes of a path; `None` if it does not exist.
pub(super) fn look(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// Whether these are the attributes of one inode, in snapshots or now, which has not changed between them. A snapshot keeps the
/// low bits of an inode's number.
pub(super) fn is_unchanged(one: &Metadata, other: &Metadata) -> bool {
    let version =
        |it: &Metadata| (it.dev(), it.ino() as u32, it.ctime(), it.ctime_nsec(), it.size());
    version(one) == version(other)
}

/// Whether two inodes have the same content and attributes, except for the entries of directories.
pub(super) fn is_equal(
    (one, was): (&Path, &Metadata),
    (other, is): (&Path, &Metadata),
) -> io::Result<bool> {
    // The mtime of a directory tells only what its entries tell.
    let shown = |it: &Metadata| {
        let content = (!it.is_dir()).then(|| (it.size(), it.mtime(), it.mtime_nsec()));
        (it.mode(), it.uid(), it.gid(), it.rdev(), content)
    };
    Ok(is_unchanged(was, is)
        || (shown(was) == shown(is)
            && xattrs(one)? == xattrs(other)?
            && (!was.is_symlink() || one.read_link()? == other.read_link()?)
            && (!was.is_file() || has_same_bytes(one, other)?)))
}

fn has_same_bytes(one: &Path, other: &Path) -> io::Result<bool> {
    let open = |path| File::open(path).map(|file| BufReader::with_capacity(1 << 20, file));
    let (mut one, mut other) = (open(one)?, open(other)?);
    loop {
        let (some, others) = (one.fill_buf()?, other.fill_buf()?);
        let len = some.len().min(others.len());
        if len == 0 || some[..len] != others[..len] {
            return Ok(some.is_empty() && others.is_empty());
        }
        one.consume(len);
        other.consume(len);
    }
}

/// The extended attributes of a path, by their names.
pub(super) fn xattrs(path: &Path) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let (mut list, mut all) = (Vec::with_capacity(XATTR_BYTES_MAX), BTreeMap::new());
    rustix::fs::llistxattr(path, spare_capacity(&mut list))?;
    for name in list.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = Vec::with_capacity(XATTR_BYTES_MAX);
        rustix::fs::lgetxattr(path, name, spare_capacity(&mut value))?;
        all.insert(name.to_vec(), value);
    }
    Ok(all)
}
