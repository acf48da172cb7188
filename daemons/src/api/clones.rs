//! Copies a tree through a mount, with the caller's rights. copy_file_range(2) lets the files share their bytes.

use super::compare::{XATTR_BYTES_MAX, is_equal, is_unchanged, look, xattrs};
use super::trash::Choice;
use crate::fail::Fail;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, SeekFrom, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// A larger file that may have changed is cloned again, which is quicker than reading it twice; bytes.
const COMPARED_MAX: u64 = 16 << 20;

/// Each clone waits for a commit, and those of several threads share one. So many threads work on so many names of a directory.
const THREADS: usize = 16;
const BATCH: usize = 256;

/// With its inode's number: where a file is made before it replaces another one. A later undo removes what an interrupted one has left there.
pub(super) const UNFINISHED: &str = ".mooseng-undo";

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
    /// Names of the trash that are left out because their removal was a routine.
    pub routine: u64,
    /// The first new name of each inode that has several.
    #[serde(skip)]
    linked: BTreeMap<u64, PathBuf>,
    /// The inodes with several names that the target has kept.
    #[serde(skip)]
    kept: BTreeSet<u64>,
    #[serde(skip)]
    existing: Existing,
    /// The sources lie in the trash. These of their entries count.
    #[serde(skip)]
    choice: Option<Choice>,
}

/// Why a copy is incomplete.
pub(super) struct Incomplete {
    /// The first name that was left out, or at which the copy has stopped.
    pub at: Pair,
    pub error: io::Error,
    /// So many names were left out, and all others copied; 0 if the copy has stopped.
    pub left_out: u64,
}

/// A source and its target.
pub(super) type Pair = (PathBuf, PathBuf);
type Pairs = Box<dyn Iterator<Item = io::Result<Pair>>>;

/// Names that are being cloned.
struct Open {
    /// `None` for the names that the caller has given.
    dir: Option<Dir>,
    entries: Pairs,
    /// Entries that are cloned one after the other: directories, and files with several names.
    later: Vec<Pair>,
}

/// A directory that still lacks its attributes.
struct Dir {
    source: PathBuf,
    target: PathBuf,
    found: Metadata,
    /// The target was there before.
    is_old: bool,
}

/// Makes `target` a copy of `source`. Follows no link, and leaves the directories of other mounts empty. Leaves out what
/// the caller may not read, stops at other errors, and leaves what it has made.
pub(crate) fn tree(source: &Path, target: &Path) -> Result<Cloned, Fail> {
    vet(source, target)?;
    let pairs = vec![(source.into(), target.into())];
    copy(pairs, Existing::Refused, None).map_err(|Incomplete { at, error, left_out }| {
        let (at, to) = (at.0.display(), target.display());
        Fail::new(match left_out {
            _ if target.symlink_metadata().is_err() => {
                format!("cannot clone {at} to {to}: {error}")
            }
            0 => format!("cannot clone {at}: {error}; remove {to} before you try again"),
            _ => format!("cannot clone {at}: {error}; {to} has all names but {left_out}"),
        })
    })
}

/// [`tree`] for several names, without its checks. With a choice the sources lie in the trash.
pub(super) fn copy(
    pairs: Vec<Pair>,
    existing: Existing,
    choice: Option<Choice>,
) -> Result<Cloned, Incomplete> {
    let at = |pair: &Pair| {
        let at = pair.clone();
        move |error| Incomplete { at, error, left_out: 0 }
    };
    let mut cloned = Cloned { existing, choice, ..Cloned::default() };
    let Some(first) = pairs.first().cloned() else { return Ok(cloned) };
    let device = first.0.symlink_metadata().map_err(at(&first))?.dev();
    let mut open =
        vec![Open { dir: None, entries: Box::new(pairs.into_iter().map(Ok)), later: Vec::new() }];
    let mut incomplete = None;
    // One name that is in the way, or closed to the caller, must not keep all others from them.
    let mut pass = |pair: &Pair, error: io::Error| match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::AlreadyExists => {
            incomplete.get_or_insert(at(pair)(error)).left_out += 1;
            Ok(())
        }
        _ => Err(at(pair)(error)),
    };
    while let Some(Open { dir, entries, later }) = open.last_mut() {
        if let Some(pair) = later.pop() {
            match cloned.one(&pair.0, &pair.1) {
                Ok(below) => open.extend(below),
                Err(error) => pass(&pair, error)?,
            }
            continue;
        }
        let own =
            dir.as_ref().map_or(first.clone(), |dir| (dir.source.clone(), dir.target.clone()));
        let most = if dir.as_ref().is_none_or(|dir| dir.found.dev() == device) { BATCH } else { 0 };
        let pairs =
            entries.by_ref().take(most).collect::<io::Result<Vec<_>>>().map_err(at(&own))?;
        if pairs.is_empty() {
            dir.iter()
                .try_for_each(|dir| dir.finish(existing))
                .or_else(|error| pass(&own, error))?;
            open.pop();
            continue;
        }
        for (pair, done) in single_names(&pairs, existing) {
            match done {
                Ok(Some(one)) => {
                    (cloned.names, cloned.bytes) =
                        (cloned.names + one.names, cloned.bytes + one.bytes)
                }
                Ok(None) => later.push(pair.clone()),
                Err(error) => pass(pair, error)?,
            }
        }
    }
    // The mount's root has no parent on the mount.
    let is_dir = first.1.symlink_metadata().is_ok_and(|it| it.is_dir());
    sync(if is_dir { &first.1 } else { directory_of(&first.1) }).map_err(at(&first))?;
    incomplete.map_or(Ok(cloned), Err)
}

/// Waits until the masters have all calls that the mount of this directory has answered.
pub(super) fn sync(dir: &Path) -> io::Result<()> {
    let mut report = vec![0; XATTR_BYTES_MAX];
    match rustix::fs::getxattr(dir, mooseng_fuse::SYNC, &mut report[..])? {
        0 => Ok(()),
        len => Err(io::Error::other(String::from_utf8_lossy(&report[..len]))),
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

/// Clones, at the same time, those of these names that are the only one of a file. The others give `None`.
fn single_names<'a>(
    pairs: &'a [Pair],
    existing: Existing,
) -> Vec<(&'a Pair, io::Result<Option<Cloned>>)> {
    let one = |(source, target): &Pair| {
        let (found, mut cloned) =
            (source.symlink_metadata()?, Cloned { existing, ..Cloned::default() });
        if found.is_dir() || found.nlink() > 1 {
            return Ok(None);
        }
        cloned.one(source, target).map(|_| Some(cloned))
    };
    std::thread::scope(|scope| {
        let start = |part: &'a [Pair]| {
            scope.spawn(move || part.iter().map(|pair| (pair, one(pair))).collect::<Vec<_>>())
        };
        let threads: Vec<_> = pairs.chunks(pairs.len().div_ceil(THREADS)).map(start).collect();
        threads
            .into_iter()
            .flat_map(|thread| {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
            .collect()
    })
}

impl Dir {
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

/// The number of an inode, which is the same in the trash of all directories.
fn number(found: &Metadata) -> u64 {
    found.ino() & mooseng::ids::InodeId::KEPT_IN_PAST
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
            let (entries, is_old) = (self.entries(source, target)?, old.is_some());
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
            let dir = Some(Dir { source: source.into(), target: target.into(), found, is_old });
            return Ok(Some(Open { dir, entries, later: Vec::new() }));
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
                if replaced.is_err() || found.nlink() > 1 {
                    replaced.and(remove(&new, found.dev()))?;
                }
            }
        }
        if found.nlink() > 1 {
            self.linked.entry(number(&found)).or_insert_with(|| target.into());
        }
        Ok(None)
    }

    /// The entries of a directory, and their names in its copy.
    fn entries(&mut self, source: &Path, target: &Path) -> io::Result<Pairs> {
        let target = target.to_owned();
        let Some(choice) = self.choice else {
            return Ok(Box::new(
                source
                    .read_dir()?
                    .map(move |entry| entry.map(|it| (it.path(), target.join(it.file_name())))),
            ));
        };
        let (removed, routine) = super::trash::removed(&[source], choice)?;
        self.routine += routine.len() as u64;
        Ok(Box::new(
            removed.into_iter().map(move |(name, (_, source))| Ok((source, target.join(name)))),
        ))
    }

    /// Whether the target's file can stay: it equals the source, and is a hard link of the same names so far.
    fn keeps(
        &mut self,
        source: (&Path, &Metadata),
        target: (&Path, &Metadata),
    ) -> io::Result<bool> {
        let (found, old) = (source.1, target.1);
        if let Some(first) = self.linked.get(&number(found)) {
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
        if let Some(first) = self.linked.get(&number(found)) {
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

/// Creates a file with the bytes and holes of another one. Returns the number of these bytes.
fn content(source: &Path, target: &Path) -> io::Result<u64> {
    // Another user may have replaced the file by a link or a pipe since the caller has looked at it.
    let from =
        File::from(rustix::fs::open(source, OFlags::NOFOLLOW | OFlags::NONBLOCK, Mode::empty())?);
    let to = File::options().write(true).create_new(true).mode(0o600).open(target)?;
    let found = from.metadata()?;
    let (size, mut at, mut bytes) = (found.len(), 0, 0);
    // Each search is a request to the mount. A clone keeps holes anyway, and a copy fills only those below a block.
    let is_dense = found.blocks() * 512 >= size;
    let seek = |to, if_dense| if is_dense { Ok(if_dense) } else { rustix::fs::seek(&from, to) };
    while at < size {
        let start = match seek(SeekFrom::Data(at), at) {
            Err(Errno::NXIO) => break,
            found => found?,
        };
        let len = seek(SeekFrom::Hole(start), size)?.saturating_sub(start).min(1 << 30);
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
    let is = target.symlink_metadata()?;
    let [uid, gid] = [(is.uid(), found.uid()), (is.gid(), found.gid())]
        .map(|(is, was)| (is != was).then_some(was));
    match uid.or(gid).map_or(Ok(()), |_| std::os::unix::fs::lchown(target, uid, gid)) {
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
