//! Copies a tree through a mount, with the caller's rights. copy_file_range(2) lets the files share their bytes.

use crate::fail::Fail;
use rustix::buffer::spare_capacity;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, SeekFrom, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Linux's bound on the value of an extended attribute and on the list of their names, bytes.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// A larger file that may have changed is cloned again, which is quicker than reading it twice; bytes.
const COMPARED_MAX: u64 = 16 << 20;

/// Each clone waits for a commit, and those of several threads share one. So many threads work on so many names of a directory.
const THREADS: usize = 16;
const BATCH: usize = 256;

/// With its inode's number: where a file is made before it replaces another one. A later undo removes what an interrupted one has left there.
const UNFINISHED: &str = ".mooseng-undo";

/// What becomes of the names that the target has already.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Existing {
    /// The target must not exist.
    #[default]
    Refused,
    /// The source is the target's past. Files that have changed since are replaced, and newer names stay.
    Replaced,
    /// The same, but newer names are removed.
    Deleted,
}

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
    /// The inodes with several names that the target has kept.
    #[serde(skip)]
    kept: BTreeSet<u64>,
    #[serde(skip)]
    existing: Existing,
}

/// Why a copy is incomplete.
pub(super) struct Incomplete {
    /// The source of the first name that was left out, or at which the copy has stopped.
    pub at: PathBuf,
    pub error: io::Error,
    /// So many names were left out, and all others copied; 0 if the copy has stopped.
    pub left_out: u64,
}

/// A directory whose entries are being cloned.
struct Open {
    source: PathBuf,
    target: PathBuf,
    found: Metadata,
    entries: fs::ReadDir,
    /// Entries that are cloned one after the other: directories, and files with several names.
    later: Vec<OsString>,
    /// The target was there before.
    is_old: bool,
}

/// Makes `target` a copy of `source`. Follows no link, and leaves the directories of other mounts empty. Leaves out what
/// the caller may not read, stops at other errors, and leaves what it has made.
pub(crate) fn tree(source: &Path, target: &Path) -> Result<Cloned, Fail> {
    vet(source, target)?;
    copy(source, target, Existing::Refused).map_err(|Incomplete { at, error, left_out }| {
        let (at, to) = (at.display(), target.display());
        Fail::new(match left_out {
            _ if target.symlink_metadata().is_err() => {
                format!("cannot clone {at} to {to}: {error}")
            }
            0 => format!("cannot clone {at}: {error}; remove {to} before you try again"),
            _ => format!("cannot clone {at}: {error}; {to} has all names but {left_out}"),
        })
    })
}

/// [`tree`] without its checks.
pub(super) fn copy(source: &Path, target: &Path, existing: Existing) -> Result<Cloned, Incomplete> {
    let at = |path: &Path| {
        let at = path.to_owned();
        move |error| Incomplete { at, error, left_out: 0 }
    };
    let device = source.symlink_metadata().map_err(at(source))?.dev();
    let mut cloned = Cloned { existing, ..Cloned::default() };
    let mut open = Vec::from_iter(cloned.one(source, target).map_err(at(source))?);
    // The mount's root has no parent on the mount.
    let on_mount = if open.is_empty() { directory_of(target) } else { target };
    let mut incomplete = None;
    // One name that is in the way, or closed to the caller, must not keep all others from them.
    let mut pass = |source: &Path, error: io::Error| match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::AlreadyExists => {
            incomplete.get_or_insert(at(source)(error)).left_out += 1;
            Ok(())
        }
        _ => Err(at(source)(error)),
    };
    while let Some(dir) = open.last_mut() {
        if let Some(name) = dir.later.pop() {
            let (source, target) = (dir.source.join(&name), dir.target.join(name));
            match cloned.one(&source, &target) {
                Ok(below) => open.extend(below),
                Err(error) => pass(&source, error)?,
            }
            continue;
        }
        let most = if dir.found.dev() == device { BATCH } else { 0 };
        let names = dir.entries.by_ref().take(most).map(|entry| Ok(entry?.file_name()));
        let names = names.collect::<io::Result<Vec<_>>>().map_err(at(&dir.source))?;
        if names.is_empty() {
            dir.finish(existing).or_else(|error| pass(&dir.source, error))?;
            open.pop();
            continue;
        }
        for (name, done) in dir.single_names(&names, existing) {
            match done {
                Ok(Some(one)) => {
                    (cloned.names, cloned.bytes) =
                        (cloned.names + one.names, cloned.bytes + one.bytes)
                }
                Ok(None) => dir.later.push(name.clone()),
                Err(error) => pass(&dir.source.join(name), error)?,
            }
        }
    }
    // The mount has answered many of these calls before the masters had them.
    let mut report = vec![0; XATTR_BYTES_MAX];
    match rustix::fs::getxattr(on_mount, mooseng_fuse::SYNC, &mut report[..]) {
        Ok(0) => return incomplete.map_or(Ok(cloned), Err),
        Ok(len) => Err(io::Error::other(String::from_utf8_lossy(&report[..len]))),
        Err(error) => Err(error.into()),
    }
    .map_err(at(source))
}

/// The attributes of a path; `None` if it does not exist.
pub(super) fn look(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// Whether these are the attributes of one inode, in snapshots or now, which has not changed between them. A snapshot keeps the
/// low bits of an inode's number.
fn is_unchanged(one: &Metadata, other: &Metadata) -> bool {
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

/// Removes a name with all below it, but nothing of another mount.
fn remove(path: &Path, device: u64) -> io::Result<()> {
    match look(path)? {
        Some(found) if found.dev() != device => {
            Err(io::Error::other(format!("{} is a mount point", path.display())))
        }
        Some(found) if found.is_dir() => {
            path.read_dir()?.try_for_each(|entry| remove(&entry?.path(), device))?;
            fs::remove_dir(path)
        }
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}

impl Open {
    /// Clones, at the same time, those of these entries that are the only name of a file. The others give `None`.
    fn single_names<'a>(
        &self,
        names: &'a [OsString],
        existing: Existing,
    ) -> Vec<(&'a OsString, io::Result<Option<Cloned>>)> {
        let (source, target) = (&self.source, &self.target);
        let one = |name: &OsString| {
            let (source, mut cloned) =
                (source.join(name), Cloned { existing, ..Cloned::default() });
            let found = source.symlink_metadata()?;
            if found.is_dir() || found.nlink() > 1 {
                return Ok(None);
            }
            cloned.one(&source, &target.join(name)).map(|_| Some(cloned))
        };
        std::thread::scope(|scope| {
            let start = |part: &'a [OsString]| {
                scope.spawn(move || part.iter().map(|name| (name, one(name))).collect::<Vec<_>>())
            };
            let threads: Vec<_> = names.chunks(names.len().div_ceil(THREADS)).map(start).collect();
            threads
                .into_iter()
                .flat_map(|thread| {
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
                .collect()
        })
    }

    /// New entries change a directory's mtime, and need a mode that allows them. So its attributes come last.
    fn finish(&self, existing: Existing) -> io::Result<()> {
        if !self.is_old {
            return attributes(&self.source, &self.target, &self.found);
        }
        if existing == Existing::Deleted {
            for entry in self.target.read_dir()? {
                let name = entry?.file_name();
                if look(&self.source.join(&name))?.is_none() {
                    remove(&self.target.join(name), self.found.dev())?;
                }
            }
        }
        if is_unchanged(&self.found, &self.target.symlink_metadata()?) {
            return Ok(());
        }
        match attributes(&self.source, &self.target, &self.found) {
            // A user may get files back in a directory that belongs to another one.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            set => set,
        }
    }
}

/// Whether the caller owns the inode, and is bound by its mode.
fn is_own(found: &Metadata) -> bool {
    found.uid() != 0 && found.uid() == rustix::process::geteuid().as_raw()
}

pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."))
}

/// Refuses paths between which no clone is possible.
fn vet(source: &Path, target: &Path) -> Result<(), Fail> {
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
    Ok(())
}

impl Cloned {
    /// Clones one name. A directory is returned, and still lacks its entries and attributes.
    fn one(&mut self, source: &Path, target: &Path) -> io::Result<Option<Open>> {
        let found = source.symlink_metadata()?;
        let mut old = if self.existing == Existing::Refused { None } else { look(target)? };
        if old.as_ref().is_some_and(|old| old.dev() != found.dev()) {
            return Ok(None);
        }
        if old.take_if(|old| old.is_dir() != found.is_dir()).is_some() {
            if self.existing != Existing::Deleted {
                let why = "it is of another kind now; move it away, or let --delete replace it";
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
            }
            remove(target, found.dev())?;
        }
        if found.is_dir() {
            let (entries, is_old) = (source.read_dir()?, old.is_some());
            match old {
                None => {
                    fs::DirBuilder::new().mode(0o700).create(target)?;
                    self.names += 1;
                }
                // The owner of a read-only directory may open it. Its mode comes back with its other attributes.
                Some(old) if old.mode() & 0o300 != 0o300 && is_own(&old) => {
                    fs::set_permissions(target, fs::Permissions::from_mode(old.mode() | 0o300))?;
                }
                Some(_) => {}
            }
            return Ok(Some(Open {
                source: source.into(),
                target: target.into(),
                found,
                entries,
                later: Vec::new(),
                is_old,
            }));
        }
        match old {
            None => self.make(source, target, &found)?,
            Some(old) if self.keeps((source, &found), (target, &old))? => {}
            Some(_) => {
                let new = target.with_file_name(format!("{UNFINISHED}-{}", found.ino() as u32));
                remove(&new, found.dev())?;
                let replaced =
                    self.make(source, &new, &found).and_then(|()| fs::rename(&new, target));
                // A rename between two names of one inode leaves both.
                replaced.and(remove(&new, found.dev()))?;
            }
        }
        if found.nlink() > 1 {
            self.linked.entry(found.ino()).or_insert_with(|| target.into());
        }
        Ok(None)
    }

    /// Whether the target's file can stay: it equals the source, and is a hard link of the same names so far.
    fn keeps(
        &mut self,
        source: (&Path, &Metadata),
        target: (&Path, &Metadata),
    ) -> io::Result<bool> {
        let (found, old) = (source.1, target.1);
        if let Some(first) = self.linked.get(&found.ino()) {
            return Ok(first.symlink_metadata()?.ino() == old.ino());
        }
        let is_same = is_unchanged(found, old)
            || (found.size() <= COMPARED_MAX
                && old.nlink() <= found.nlink()
                && is_equal(source, target)?);
        Ok(is_same && (old.nlink() == 1 || self.kept.insert(old.ino())))
    }

    /// Makes anything but a directory.
    fn make(&mut self, source: &Path, target: &Path, found: &Metadata) -> io::Result<()> {
        self.names += 1;
        if let Some(first) = self.linked.get(&found.ino()) {
            return fs::hard_link(first, target);
        }
        match FileType::from_raw_mode(found.mode()) {
            FileType::RegularFile => self.bytes += content(source, target)?,
            FileType::Symlink => std::os::unix::fs::symlink(source.read_link()?, target)?,
            kind => rustix::fs::mknodat(CWD, target, kind, Mode::RUSR | Mode::WUSR, found.rdev())?,
        }
        attributes(source, target, found)
    }
}

/// The extended attributes of a path, by their names.
fn xattrs(path: &Path) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let (mut list, mut all) = (Vec::with_capacity(XATTR_BYTES_MAX), BTreeMap::new());
    rustix::fs::llistxattr(path, spare_capacity(&mut list))?;
    for name in list.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = Vec::with_capacity(XATTR_BYTES_MAX);
        rustix::fs::lgetxattr(path, name, spare_capacity(&mut value))?;
        all.insert(name.to_vec(), value);
    }
    Ok(all)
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
    // A new inode may have inherited ACLs that the source lacks.
    let (wanted, present) = (xattrs(source)?, xattrs(target)?);
    for name in wanted.keys().chain(present.keys().filter(|name| !wanted.contains_key(*name))) {
        let done = match wanted.get(name) {
            same if same == present.get(name) => Ok(()),
            Some(value) => rustix::fs::lsetxattr(target, &name[..], value, XattrFlags::empty()),
            None => rustix::fs::lremovexattr(target, &name[..]),
        };
        match done {
            Err(Errno::PERM) if name.starts_with(b"security.") => {}
            done => done?,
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
