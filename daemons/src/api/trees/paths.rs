//! Paths of any length, and the way from a directory into its past.

use crate::fail::Fail;
use mooseng::ids::InodeId;
use mooseng::posix::{HISTORY_DIR, SNAPSHOTS_DIR};
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

/// A longer path is walked once, not by each system call; bytes.
const SHORT_MAX: usize = 512;
/// Linux takes no longer path; bytes.
const PATH_MAX: usize = 4095;
/// Linux's bound on the value of an extended attribute and on the list of their names; bytes.
pub(super) const XATTR_BYTES_MAX: usize = 64 << 10;

/// How many descriptors the process may have, after it has asked for all that it can get.
pub(super) static DESCRIPTORS: LazyLock<usize> = LazyLock::new(|| {
    let limit = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    raised.map_or(limit.current, |()| limit.maximum).map_or(usize::MAX, |most| most as usize)
});

static HAS_PROC: LazyLock<bool> = LazyLock::new(|| Path::new("/proc/self/fd").is_dir());

/// A path that Linux takes, in place of one of any length.
pub(super) struct Short {
    path: PathBuf,
    _dir: Option<OwnedFd>,
}

impl std::ops::Deref for Short {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

fn open_dir(from: Option<&OwnedFd>, path: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(from.map_or(CWD, AsFd::as_fd), path, flags, Mode::empty())?)
}

fn through(dir: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}/.", dir.as_raw_fd()).into()
}

pub(super) fn short(path: &Path) -> io::Result<Short> {
    let (mut rest, mut dir) = (path.as_os_str().as_bytes(), None);
    let is_long = rest.len() > SHORT_MAX && *HAS_PROC;
    while is_long && let Some(slash) = rest.iter().take(PATH_MAX).rposition(|byte| *byte == b'/') {
        dir = Some(open_dir(dir.as_ref(), &rest[..=slash])?);
        rest = &rest[slash..];
        rest = &rest[rest.iter().take_while(|byte| **byte == b'/').count()..];
    }
    let rest = OsStr::from_bytes(rest);
    Ok(Short { path: dir.as_ref().map_or(rest.into(), |dir| through(dir).join(rest)), _dir: dir })
}

/// The attributes of a path, whose last name is not followed.
pub(super) fn stat(path: &Path) -> io::Result<Metadata> {
    short(path)?.symlink_metadata()
}

/// [`stat`], or `None` if the path does not exist.
pub(super) fn look(path: &Path) -> io::Result<Option<Metadata>> {
    match stat(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        found => found.map(Some),
    }
}

/// [`look`] for a name that is to be made. The mount's own `.snapshots` gives way to it.
pub(super) fn present(path: &Path) -> io::Result<Option<Metadata>> {
    Ok(look(path)?.filter(|found| !is_past(found)))
}

/// Whether the inode lies in a snapshot or in the trash.
pub(super) fn is_past(found: &Metadata) -> bool {
    InodeId(found.ino()).is_past()
}

/// The names in a directory.
pub(super) fn names(dir: &Path) -> io::Result<BTreeSet<OsString>> {
    short(dir)?.read_dir()?.map(|entry| Ok(entry?.file_name())).collect()
}

pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."))
}

/// `join` that adds no slash for an empty rest, because with a slash a link would be followed.
pub(super) fn below(top: &Path, rest: &Path) -> PathBuf {
    if rest.as_os_str().is_empty() { top.to_owned() } else { top.join(rest) }
}

/// The path with another beginning, if it begins with `from`.
pub(super) fn moved(path: &Path, from: &Path, to: &Path) -> PathBuf {
    path.strip_prefix(from).map_or(path.to_owned(), |rest| below(to, rest))
}

/// Whether a directory is `top`, or lies below it.
pub(super) fn is_inside(dir: &Path, top: &Metadata) -> io::Result<bool> {
    let (mut at, mut before) = (open_dir(None, short(dir)?.as_os_str().as_bytes())?, None);
    loop {
        let found = rustix::fs::fstat(&at).map(|it| (it.st_dev, it.st_ino))?;
        if found == (top.dev(), top.ino()) {
            return Ok(true);
        }
        match open_dir(Some(&at), b"..") {
            Ok(parent) if before != Some(found) => (at, before) = (parent, Some(found)),
            _ => return Ok(false),
        }
    }
}

/// The path without links and `..`, of which only the beginning need exist. Its last name is not followed. It stays as it is
/// below a working directory that the caller cannot reach from the root.
pub(super) fn real(path: &Path) -> PathBuf {
    // The user may have removed the shell's own directory.
    let by_shell = || std::path::absolute(Path::new(&std::env::var_os("PWD")?).join(path)).ok();
    let resolved = std::path::absolute(path).ok().or_else(by_shell).and_then(|whole| {
        for dir in whole.ancestors() {
            match if dir == whole { dir.symlink_metadata() } else { dir.metadata() } {
                Ok(found) if found.is_dir() => {
                    return Some(moved(&whole, dir, &dir.canonicalize().ok()?));
                }
                Err(error)
                    if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
                {
                    break;
                }
                _ => {}
            }
        }
        None
    });
    resolved.unwrap_or_else(|| Path::new(".").join(path)).components().collect()
}

/// Refuses a [`real`] path whose directory does not exist.
pub(super) fn need_directory(path: &Path) -> Result<(), Fail> {
    let is_gone = |dir: &&Path| short(dir).is_ok_and(|dir| !dir.is_dir());
    match directory_of(path).ancestors().take_while(is_gone).last() {
        Some(dir) => Err(Fail::new(format!(
            "{} is gone too: undo that directory, or create it",
            dir.display()
        ))),
        None => Ok(()),
    }
}

pub(super) fn is_on_mount(dir: &Path) -> bool {
    short(dir).is_ok_and(|dir| {
        match rustix::fs::getxattr(&*dir, mooseng_fuse::MOUNT, &mut [0_u8; 0]) {
            // Linux asks the mount for this attribute only if the caller may read the directory.
            Err(Errno::ACCESS) => {
                rustix::fs::getxattr(&*dir, mooseng_fuse::SYNC, &mut [0_u8; 0]).is_ok()
            }
            asked => asked.is_ok(),
        }
    })
}

/// The directories of a [`real`] path that exist on its mount, the innermost first. There is at least one.
pub(super) fn dirs_on_mount(path: &Path) -> Result<Vec<&Path>, Fail> {
    let shown = path.display();
    look(path).map_err(|error| Fail::new(format!("{shown}: {error}")))?;
    let is_name = |part| matches!(part, Component::Normal(_));
    // Only names lead down from an ancestor.
    let above = path.components().rev().take_while(|part| is_name(*part)).count();
    let all = || path.ancestors().take(above + 1);
    let existing = all().find_map(|dir| present(dir).ok().flatten());
    let is_there = |dir: &&Path| {
        let found = present(dir).ok().flatten().filter(Metadata::is_dir);
        found.is_some_and(|it| Some(it.dev()) == existing.as_ref().map(Metadata::dev))
            && is_on_mount(dir)
    };
    // A real `.snapshots` may come back in the place of the mount's own.
    let skipped = usize::from(path.ends_with(SNAPSHOTS_DIR));
    if all()
        .skip(skipped)
        .any(|at| stat(at).is_ok_and(|it| is_past(&it)) && is_on_mount(directory_of(at)))
    {
        return Err(Fail::new(format!(
            "{shown} lies in a snapshot: name its path without {SNAPSHOTS_DIR}"
        )));
    }
    let dirs: Vec<&Path> = all().filter(is_there).collect();
    if dirs.is_empty() {
        return Err(Fail::new(format!("{shown}: not on a MooseNG mount")));
    }
    Ok(dirs)
}

/// The directory that lists the snapshots and the trash of this one, if it has any. Mounts of 0.3.0 know only its usual name.
pub(super) fn past_of(dir: &Path) -> io::Result<Option<PathBuf>> {
    for path in [HISTORY_DIR, SNAPSHOTS_DIR].map(|name| dir.join(name)) {
        if look(&path)?.is_some_and(|found| is_past(&found)) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Waits until the masters have all calls that the mount of this directory has answered.
pub(super) fn sync(dir: &Path) -> io::Result<()> {
    let mut report = vec![0; XATTR_BYTES_MAX];
    match rustix::fs::getxattr(&*short(dir)?, mooseng_fuse::SYNC, &mut report[..])? {
        0 => Ok(()),
        len => Err(io::Error::other(String::from_utf8_lossy(&report[..len]))),
    }
}

/// How many descriptors [`Entered`] paths hold.
static ENTERED: AtomicUsize = AtomicUsize::new(0);

struct Held(OwnedFd);

impl Drop for Held {
    fn drop(&mut self) {
        ENTERED.fetch_sub(1, Relaxed);
    }
}

/// A path that may begin at a descriptor, and so holds only while this value lives. In the past the kernel asks the mount about
/// each directory of a path, and the mount checks the caller each time a path passes `.snapshots`.
#[derive(Clone)]
pub(super) struct Entered {
    pub path: PathBuf,
    _dir: Option<Arc<Held>>,
}

impl Entered {
    /// A directory gets a descriptor when its path has so many names.
    const NAMES_MAX: usize = 8;

    pub fn plain(path: PathBuf) -> Entered {
        Entered { path, _dir: None }
    }

    pub fn below(&self, rest: &Path) -> Entered {
        Entered { path: below(&self.path, rest), _dir: self._dir.clone() }
    }

    /// This directory by a descriptor of its own, unless the threads that copy need the remaining ones.
    pub fn enter(self) -> Entered {
        let has_room = *HAS_PROC && ENTERED.load(Relaxed) < *DESCRIPTORS / 8;
        let open =
            || short(&self.path).and_then(|dir| open_dir(None, dir.as_os_str().as_bytes())).ok();
        let Some(open) = has_room.then(open).flatten() else { return self };
        ENTERED.fetch_add(1, Relaxed);
        let held = Held(open);
        Entered { path: through(&held.0), _dir: Some(Arc::new(held)) }
    }

    /// [`Entered::enter`] if the path has grown long.
    pub fn descend(self) -> Entered {
        if self.path.iter().nth(Entered::NAMES_MAX).is_some() { self.enter() } else { self }
    }
}
