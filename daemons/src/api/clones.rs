//! Copies a tree through a mount, with the caller's rights. copy_file_range(2) lets the files share their bytes.

use crate::fail::Fail;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, SeekFrom, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Linux's bound on the value of an extended attribute and on the list of their names, bytes.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// What a clone has made.
#[derive(Default, serde::Serialize)]
pub(crate) struct Cloned {
    /// Names of files, directories and all other kinds.
    pub names: u64,
    /// Bytes of files without their holes. A file with several names counts once.
    pub bytes: u64,
    /// The first new name of each inode that has several.
    #[serde(skip)]
    linked: BTreeMap<u64, PathBuf>,
}

/// A directory whose entries are being cloned.
struct Open {
    source: PathBuf,
    target: PathBuf,
    found: Metadata,
    entries: fs::ReadDir,
}

/// Makes `target` a copy of `source`. Follows no link, and leaves the directories of other mounts empty. Stops at the first
/// error, and leaves what it has made.
pub(crate) fn tree(source: &Path, target: &Path) -> Result<Cloned, Fail> {
    let device = vet(source, target)?;
    let failed = |path: &Path, error: io::Error| {
        let (path, target) = (path.display(), target.display());
        Fail::new(format!("cannot clone {path}: {error}; remove {target} before you try again"))
    };
    let (mut cloned, mut open) = (Cloned::default(), Vec::new());
    open.extend(cloned.one(source, target).map_err(|error| failed(source, error))?);
    while let Some(dir) = open.last_mut() {
        let next = if dir.found.dev() == device { dir.entries.next() } else { None };
        let Some(entry) = next.transpose().map_err(|error| failed(&dir.source, error))? else {
            // New entries change a directory's mtime, and need a mode that allows them.
            attributes(&dir.source, &dir.target, &dir.found)
                .map_err(|error| failed(&dir.source, error))?;
            open.pop();
            continue;
        };
        let (source, target) = (entry.path(), dir.target.join(entry.file_name()));
        open.extend(cloned.one(&source, &target).map_err(|error| failed(&source, error))?);
    }
    // The mount has answered many of these calls before the masters had them.
    let mut report = vec![0; XATTR_BYTES_MAX];
    match rustix::fs::getxattr(directory_of(target), mooseng_fuse::SYNC, &mut report[..]) {
        Ok(0) => Ok(cloned),
        Ok(len) => Err(failed(source, io::Error::other(String::from_utf8_lossy(&report[..len])))),
        Err(error) => Err(failed(source, error.into())),
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."))
}

/// Refuses paths between which no clone is possible. Returns the device of their mount.
fn vet(source: &Path, target: &Path) -> Result<u64, Fail> {
    let named = |path: &Path, error: io::Error| Fail::new(format!("{}: {error}", path.display()));
    let found = source.symlink_metadata().map_err(|error| named(source, error))?;
    let (from, to, dir) = (source.display(), target.display(), directory_of(target));
    if target.symlink_metadata().is_ok() {
        return Err(Fail::new(format!("{to} exists; name a path that does not")));
    }
    let dir = dir.canonicalize().map_err(|error| named(dir, error))?;
    let device = dir.metadata().map_err(|error| named(&dir, error))?.dev();
    if device != found.dev()
        || rustix::fs::getxattr(&dir, mooseng_fuse::MOUNT, &mut [0_u8; 0]).is_err()
    {
        return Err(Fail::new(format!(
            "{from} and {to} are not on one MooseNG mount; use `cp -a`"
        )));
    }
    if found.is_dir()
        && dir.starts_with(source.canonicalize().map_err(|error| named(source, error))?)
    {
        return Err(Fail::new(format!("{to} lies inside {from}; name a path outside of it")));
    }
    Ok(device)
}

impl Cloned {
    /// Clones one name. A directory is returned, and still lacks its entries and attributes.
    fn one(&mut self, source: &Path, target: &Path) -> io::Result<Option<Open>> {
        let found = source.symlink_metadata()?;
        self.names += 1;
        if found.is_dir() {
            let entries = source.read_dir()?;
            fs::DirBuilder::new().mode(0o700).create(target)?;
            return Ok(Some(Open { source: source.into(), target: target.into(), found, entries }));
        }
        if let Some(first) = self.linked.get(&found.ino()) {
            return fs::hard_link(first, target).map(|()| None);
        }
        match FileType::from_raw_mode(found.mode()) {
            FileType::RegularFile => self.bytes += content(source, target)?,
            FileType::Symlink => std::os::unix::fs::symlink(source.read_link()?, target)?,
            kind => rustix::fs::mknodat(CWD, target, kind, Mode::RUSR | Mode::WUSR, found.rdev())?,
        }
        if found.nlink() > 1 {
            self.linked.insert(found.ino(), target.into());
        }
        attributes(source, target, &found).map(|()| None)
    }
}

/// Creates a file with the bytes and holes of another one. Returns the number of these bytes.
fn content(source: &Path, target: &Path) -> io::Result<u64> {
    // Another user may have replaced the file by a link or a pipe since the caller has looked at it.
    let from =
        File::from(rustix::fs::open(source, OFlags::NOFOLLOW | OFlags::NONBLOCK, Mode::empty())?);
    let to = File::options().write(true).create_new(true).mode(0o600).open(target)?;
    let (size, mut at, mut bytes) = (from.metadata()?.len(), 0, 0);
    while at < size {
        let start = match rustix::fs::seek(&from, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => break,
            found => found?,
        };
        let len =
            rustix::fs::seek(&from, SeekFrom::Hole(start))?.saturating_sub(start).min(1 << 30);
        let (mut read_at, mut written_at) = (start, start);
        match rustix::fs::copy_file_range(
            &from,
            Some(&mut read_at),
            &to,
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

/// Gives `target` the owner, extended attributes, mode and times of `source`. A new owner clears setuid and capabilities,
/// so it comes first.
fn attributes(source: &Path, target: &Path, found: &Metadata) -> io::Result<()> {
    let mut mode = found.mode() & 0o7777;
    // As with `cp -a`, a user who may not give files away owns the copies.
    match std::os::unix::fs::lchown(target, Some(found.uid()), Some(found.gid())) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => mode &= 0o1777,
        owned => owned?,
    }
    let mut list = vec![0; XATTR_BYTES_MAX];
    let len = rustix::fs::llistxattr(source, &mut list[..])?;
    for name in list[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; XATTR_BYTES_MAX];
        let len = rustix::fs::lgetxattr(source, name, &mut value[..])?;
        match rustix::fs::lsetxattr(target, name, &value[..len], XattrFlags::empty()) {
            Err(Errno::PERM) if name.starts_with(b"security.") => {}
            set => set?,
        }
    }
    if !found.is_symlink() {
        fs::set_permissions(target, fs::Permissions::from_mode(mode))?;
    }
    let time = |tv_sec, tv_nsec| Timespec { tv_sec, tv_nsec };
    let times = Timestamps {
        last_access: time(found.atime(), found.atime_nsec()),
        last_modification: time(found.mtime(), found.mtime_nsec()),
    };
    Ok(rustix::fs::utimensat(CWD, target, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
