//! Makes, overwrites and removes single names. copy_file_range(2) lets files share their bytes.

use super::attributes::{self, Found, open_to_owner};
use super::copy::UNFINISHED;
use super::paths::{names, present, short};
use rustix::fs::{CWD, FileType, Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Opens a file. Another user may have replaced it by a link or a pipe since the caller has looked at it.
fn open_as(path: &Path, flags: OFlags) -> io::Result<File> {
    Ok(rustix::fs::open(path, flags | OFlags::NOFOLLOW | OFlags::NONBLOCK, Mode::empty())?.into())
}

pub(super) fn open(path: &Path) -> io::Result<File> {
    open_as(path, OFlags::RDONLY)
}

/// The first offset from `at` on that lies in no hole.
pub(super) fn next_data(file: &File, at: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(file, SeekFrom::Data(at)) {
        Err(Errno::NXIO) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// Makes a copy of anything but a directory. Returns its bytes without holes. After an error no part of it is left.
pub(super) fn make((source, found): Found, target: &Path) -> io::Result<u64> {
    let filled = match FileType::from_raw_mode(found.mode()) {
        FileType::RegularFile => content(
            &open(source)?,
            &File::options().write(true).create_new(true).mode(0o600).open(target)?,
        ),
        FileType::Symlink => {
            Ok(std::os::unix::fs::symlink(source.read_link()?, target).map(|()| 0)?)
        }
        kind => Ok(rustix::fs::mknodat(CWD, target, kind, Mode::RUSR | Mode::WUSR, found.rdev())
            .map(|()| 0)?),
    };
    let made = filled.and_then(|bytes| attributes::copy((source, found), target).map(|()| bytes));
    made.inspect_err(|_| {
        // Under its own name the trash would keep the part as the file's last version.
        let part = target.with_file_name(format!("{UNFINISHED}-{}-part", found.ino()));
        let is_moved = fs::rename(target, &part).is_ok();
        drop(fs::remove_file(if is_moved { &part } else { target }));
    })
}

/// Gives a file the source's content in place, as `cp` does. It gets those attributes that the caller may set.
pub(super) fn overwrite(source: Found, target: &Path) -> io::Result<u64> {
    let bytes = content(&open(source.0)?, &open_as(target, OFlags::WRONLY | OFlags::TRUNC)?)?;
    match attributes::copy(source, target) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        _ => Ok(bytes),
    }
}

/// Gives an empty file the bytes and holes of another one. Returns the number of these bytes.
fn content(from: &File, to: &File) -> io::Result<u64> {
    let found = from.metadata()?;
    let (size, mut at, mut bytes) = (found.len(), 0, 0);
    // Each search is a request to the mount. A clone keeps holes anyway, and a copy fills only those below a block.
    let is_dense = found.blocks() * 512 >= size;
    while at < size {
        let Some(start) = (if is_dense { Some(at) } else { next_data(from, at)? }) else { break };
        let end = if is_dense { size } else { rustix::fs::seek(from, SeekFrom::Hole(start))? };
        let (len, mut read_at, mut written_at) =
            (end.saturating_sub(start).min(1 << 30), start, start);
        match rustix::fs::copy_file_range(
            from,
            Some(&mut read_at),
            to,
            Some(&mut written_at),
            len as usize,
        )? {
            0 => break,
            done => (at, bytes) = (start + done as u64, bytes + done as u64),
        }
    }
    if at < size {
        to.set_len(size)?;
    }
    Ok(bytes)
}

/// Removes a name with all below it, but nothing of another mount.
pub(super) fn remove(top: &Path, device: u64) -> io::Result<()> {
    let mut left = vec![(top.to_owned(), false)];
    while let Some((path, is_emptied)) = left.pop() {
        let at = short(&path)?;
        match present(&at)? {
            Some(found) if found.dev() != device => {
                return Err(io::Error::other(format!("{} is a mount point", path.display())));
            }
            Some(found) if found.is_dir() && !is_emptied => {
                open_to_owner((&at, &found), 0o700)?;
                left.push((path.clone(), true));
                left.extend(names(&at)?.into_iter().map(|name| (path.join(name), false)));
            }
            Some(found) if found.is_dir() => fs::remove_dir(&*at)?,
            Some(_) => fs::remove_file(&*at)?,
            None => {}
        }
    }
    Ok(())
}
