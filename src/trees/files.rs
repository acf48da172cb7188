//! Makes, overwrites and removes single names. copy_file_range(2) lets files share their bytes.

use super::attributes::{self, Found, open_to_owner};
use super::copy::UNFINISHED;
use super::paths::names;
use super::place::Place;
use mooseng_core::guard;
use mooseng_core::seam::paths::{OpenFile, Purpose, system};
use std::io;
use std::path::Path;

/// Each call that copies waits for a commit. So after this many fragments of a sparse file, a call
/// takes all fragments within a span.
const SINGLE_FRAGMENTS_MAX: usize = 16;
const SPAN_BYTES: u64 = 64 << 20;

pub(super) fn open(path: &Path) -> io::Result<Box<dyn OpenFile>> {
    system().open(path, Purpose::Read)
}

/// Makes a copy of anything but a directory. Returns its bytes without holes. After an error no
/// part of it is left.
pub(super) fn make((source, found): Found, target: &Path) -> io::Result<u64> {
    let filled = if found.is_file() {
        content(&*open(source)?, system().open(target, Purpose::Create(0o600))?)
    } else if found.is_symlink() {
        Ok(system().symlink(&system().read_link(source)?, target).map(|()| 0)?)
    } else {
        Ok(system().mknod(target, found).map(|()| 0)?)
    };
    let made = filled.and_then(|bytes| attributes::copy((source, found), target).map(|()| bytes));
    made.inspect_err(|_| {
        // Under its own name the trash would keep the part as the file's last version.
        let part = target.with_file_name(format!("{UNFINISHED}-{}-part", found.ino));
        let is_moved = system().rename(target, &part, true).is_ok();
        drop(system().remove(if is_moved { &part } else { target }, false));
    })
}

/// Gives a file the source's content in place, as `cp` does. It gets those attributes that the
/// caller may set.
pub(super) fn overwrite(source: Found, target: &Path) -> io::Result<u64> {
    let bytes = content(&*open(source.0)?, system().open(target, Purpose::Overwrite)?)?;
    match attributes::copy(source, target) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        _ => Ok(bytes),
    }
}

/// Gives an empty file the bytes and holes of another one. Returns the number of these bytes.
fn content(from: &dyn OpenFile, to: Box<dyn OpenFile>) -> io::Result<u64> {
    let found = from.stat()?;
    let size = found.size;
    let mut at = 0;
    let mut bytes = 0;
    let mut fragments = 0;
    // Each search is a request to the mount. A clone keeps holes anyway, and a copy fills only
    // those below a block.
    let is_dense = found.blocks * 512 >= size;
    while at < size {
        fragments += 1;
        if fragments == SINGLE_FRAGMENTS_MAX && !is_dense {
            let before = to.stat()?.blocks;
            at = clone_spans(from, &*to, at)?;
            bytes += to.stat()?.blocks.saturating_sub(before) * 512;
        }

        let Some(start) = (if is_dense { Some(at) } else { from.next_data(at)? }) else { break };
        let end = if is_dense { size } else { from.next_hole(start)? };
        match from.copy_to(start, &*to, start, end.saturating_sub(start).min(1 << 30))? {
            0 => break,
            done => (at, bytes) = (start + done, bytes + done),
        }
    }
    if at < size {
        to.set_len(size)?;
    }
    if guard!(COPY_IGNORES_CLOSE, true) { to.close().map(|()| bytes) } else { Ok(bytes) }
}

/// Clones many fragments with each call, from `at` on. Returns the offset from which the caller must
/// go on fragment by fragment.
///
/// If the mount cannot clone the first byte of a range, the kernel copies the range, and fills its
/// holes. So each span begins in a hole, and the clone ends before bytes that need a copy.
fn clone_spans(from: &dyn OpenFile, to: &dyn OpenFile, mut at: u64) -> io::Result<u64> {
    while let Some(data) = from.next_data(at)? {
        if data == at {
            let done =
                from.copy_to(at, to, at, from.next_hole(at)?.saturating_sub(at).min(SPAN_BYTES))?;
            at += done;
            if done == 0 {
                break;
            }
            continue;
        }

        let done = from.copy_to(data - 1, to, data - 1, SPAN_BYTES)?;
        at = data - 1 + done;
        let has_filled_holes =
            || Ok::<_, io::Error>(from.next_hole(data)? < at.min(to.next_hole(data)?));
        if done <= 1 || has_filled_holes()? {
            break;
        }
    }
    Ok(at)
}

/// Removes a name with all below it, but nothing of another mount.
pub(super) fn remove(top: &Place, device: u64) -> io::Result<()> {
    let mut left = vec![(top.clone(), false)];
    while let Some((place, is_emptied)) = left.pop() {
        let Some((at, found)) = place.find()? else { continue };
        if found.dev != device {
            return Err(io::Error::other(format!("{} is a mount point", place.path().display())));
        }
        if found.is_dir() && !is_emptied {
            open_to_owner((&at, &found), 0o700)?;
            left.push((place.clone(), true));
            left.extend(names(&at)?.into_iter().map(|name| (place.join(name), false)));
        } else {
            system().remove(&at, found.is_dir())?;
        }
    }
    Ok(())
}
