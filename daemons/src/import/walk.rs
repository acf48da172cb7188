//! Walks a tree with many threads, which take their work from all its directories at once. The newest work comes first, and names
//! are read in batches, so memory and descriptors grow only with the tree's depth.

use mooseng_core::seam::paths::{Stat, system};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, statx};
use std::ffi::OsString;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::{fs, io};

const BATCH: usize = 128;

/// An open directory. Users of the tree cannot lead calls elsewhere by replacing it with a link, and its paths stay short.
pub struct Opened {
    _descriptor: OwnedFd,
    pub path: PathBuf,
}

impl Opened {
    pub fn at(path: &Path) -> io::Result<Opened> {
        let dir = rustix::fs::open(
            path,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        Ok(Opened { path: format!("/proc/self/fd/{}/.", dir.as_raw_fd()).into(), _descriptor: dir })
    }

    /// The directory of a relative path, and a path to its last name that holds while that directory is open.
    pub fn reach(&self, path: &Path) -> io::Result<(Opened, PathBuf)> {
        let mut above = path.parent().into_iter().flatten();
        let dir = above
            .try_fold(Opened::at(&self.path)?, |dir, name| Opened::at(&dir.path.join(name)))?;
        let last = dir.path.join(path.file_name().unwrap_or_default());
        Ok((dir, last))
    }
}

/// A directory of the source, with what a visitor keeps about it.
pub struct Dir<T> {
    /// From the top on.
    pub path: PathBuf,
    pub source: Opened,
    pub own: T,
    parent: Option<Arc<Dir<T>>>,
}

pub struct Entry {
    pub name: OsString,
    pub found: Stat,
    /// Its class in MooseFS, if that was asked for.
    pub class: Option<String>,
    /// Its chunks there in the same way; 0 stands for a hole.
    pub chunks: Vec<u64>,
}

impl Entry {
    pub fn new(name: OsString, found: Stat) -> Entry {
        Entry { name, found, class: None, chunks: Vec::new() }
    }
}

pub trait Visitor: Sync {
    type Own: Send + Sync;
    /// Works on some entries of a directory. Returns those that get a turn of their own.
    fn batch(&self, dir: &Dir<Self::Own>, entries: Vec<Entry>) -> io::Result<Vec<Entry>>;
    /// That turn. With a result the walk enters the entry.
    fn single(&self, dir: &Dir<Self::Own>, entry: Entry) -> io::Result<Option<Self::Own>>;
    /// Is called after all that lies below the directory.
    fn finish(&self, dir: &Dir<Self::Own>) -> io::Result<()>;
    fn failed(&self, path: &Path, error: io::Error);
    fn has_stopped(&self) -> bool;
    /// Whether attributes must come from the source's server, and not from the cache of its mount.
    fn is_exact(&self) -> bool {
        false
    }
}

enum Step {
    /// The rest of a listing.
    List(fs::ReadDir),
    Single(Entry),
}

type Work<T> = (Arc<Dir<T>>, Step);

struct Walk<'a, V: Visitor> {
    visitor: &'a V,
    /// The work that waits, and the number of threads that may add more.
    left: Mutex<(Vec<Work<V::Own>>, usize)>,
    changed: Condvar,
}

/// Does the work in a thread that has listed nothing. MooseFS answers the thread that has opened a listing from that listing, even
/// for AT_STATX_FORCE_SYNC. That makes the first look at its entries quick, but would hide all later changes.
fn afresh<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|it| std::panic::resume_unwind(it))
}

/// Visits all below `top`.
pub fn run<V: Visitor>(visitor: &V, top: &Path, own: V::Own, threads: usize) -> io::Result<()> {
    let walk = Walk { visitor, left: Mutex::default(), changed: Condvar::new() };
    let top = Arc::new(Dir { path: PathBuf::new(), source: Opened::at(top)?, own, parent: None });
    let names = top.source.path.read_dir()?;
    walk.add(top, Step::List(names));
    std::thread::scope(|scope| {
        (0..threads.min(system().threads() / 4).max(1))
            .for_each(|_| drop(scope.spawn(|| walk.work())))
    });
    Ok(())
}

impl<V: Visitor> Walk<'_, V> {
    fn add(&self, dir: Arc<Dir<V::Own>>, step: Step) {
        self.left.lock().unwrap_or_else(PoisonError::into_inner).0.push((dir, step));
        self.changed.notify_one();
    }

    fn enter(&self, dir: Dir<V::Own>) -> io::Result<()> {
        let (names, dir) = (dir.source.path.read_dir()?, Arc::new(dir));
        let listed = self.list(&dir, names);
        self.leave(dir);
        listed
    }

    /// Finishes the directory and those above it, as far as no other work is left in them.
    fn leave(&self, dir: Arc<Dir<V::Own>>) {
        let mut next = Some(dir);
        while let Some(done) = next.and_then(Arc::into_inner) {
            if !self.visitor.has_stopped() {
                afresh(|| self.visitor.finish(&done))
                    .unwrap_or_else(|error| self.visitor.failed(&done.path, error));
            }
            next = done.parent;
        }
    }

    fn work(&self) {
        let mut left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            left = self
                .changed
                .wait_while(left, |(all, busy)| all.is_empty() && *busy > 0)
                .unwrap_or_else(PoisonError::into_inner);
            let Some((dir, step)) = left.0.pop() else { return self.changed.notify_all() };
            left.1 += 1;
            drop(left);
            if !self.visitor.has_stopped() {
                self.take(&dir, step);
            }
            self.leave(dir);
            left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
            left.1 -= 1;
        }
    }

    fn take(&self, dir: &Arc<Dir<V::Own>>, step: Step) {
        let (path, done) = match step {
            Step::List(names) => (dir.path.clone(), self.list(dir, names)),
            Step::Single(entry) => {
                let (path, at) = (dir.path.join(&entry.name), dir.source.path.join(&entry.name));
                let enter = |own| {
                    self.enter(Dir {
                        path: path.clone(),
                        source: Opened::at(&at)?,
                        own,
                        parent: Some(dir.clone()),
                    })
                };
                (
                    path.clone(),
                    afresh(|| self.visitor.single(dir, entry))
                        .and_then(|own| own.map_or(Ok(()), enter)),
                )
            }
        };
        done.unwrap_or_else(|error| self.visitor.failed(&path, error));
    }

    /// Threads in one directory wait for its locks, so they share a listing only if they have no other work.
    fn list(&self, dir: &Arc<Dir<V::Own>>, names: fs::ReadDir) -> io::Result<()> {
        let mut rest = Some(names);
        while let Some(mut names) = rest.take().filter(|_| !self.visitor.has_stopped()) {
            let listed = names.by_ref().take(BATCH).collect::<io::Result<Vec<_>>>()?;
            rest = (listed.len() == BATCH).then_some(names);
            let mut share = || rest.take().map(|names| self.add(dir.clone(), Step::List(names)));
            if self.left.lock().unwrap_or_else(PoisonError::into_inner).0.is_empty() {
                share();
            }
            let singles = self.visit(dir, &listed).map_err(|it| self.visitor.failed(&dir.path, it));
            for entry in singles.unwrap_or_default().into_iter().rev() {
                // The listing goes on after these entries, which bounds their number.
                share();
                self.add(dir.clone(), Step::Single(entry));
            }
        }
        Ok(())
    }

    fn visit(&self, dir: &Dir<V::Own>, listed: &[fs::DirEntry]) -> io::Result<Vec<Entry>> {
        // The entries keep the listing open, from which MooseFS answers.
        let look = |it: &fs::DirEntry| {
            self.visitor.is_exact().then(|| {
                statx(
                    CWD,
                    it.path(),
                    AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_FORCE_SYNC,
                    StatxFlags::BASIC_STATS,
                )
            });
            let found = it
                .metadata()
                .map_err(|error| self.visitor.failed(&dir.path.join(it.file_name()), error));
            Some(Entry::new(it.file_name(), found.ok()?.into()))
        };
        let entries = listed.iter().filter_map(look).collect();
        afresh(|| self.visitor.batch(dir, entries))
    }
}
