//! Walks a tree with many threads, which take their work from all its directories at once. The
//! newest work comes first, and names are read in batches, so memory and descriptors grow only with
//! the tree's depth.
//!
//! **Invariant:** the walk reaches each name through a descriptor of its directory. So a user who
//! swaps a directory for a symbolic link cannot lead it out of the tree.

use crate::place::hold;
use mooseng_core::seam::paths::{Entered, Listed, Listing, Stat, system};
use mooseng_core::seam::{Condvar, Mutex, concurrently};
use mooseng_core::shrunk;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// So many names are read at a time.
const BATCH: usize = 128;

/// A directory of the tree, with what a visitor keeps about it.
pub struct Dir<T> {
    /// From the top on. It is for messages, because a system call would follow links in it.
    pub path: PathBuf,
    /// The path for system calls.
    pub source: Entered,
    /// What [`Visitor::single`] has returned for the directory.
    pub own: T,
    parent: Option<Arc<Dir<T>>>,
}

/// A name in a directory.
pub struct Entry {
    /// The name.
    pub name: OsString,
    /// Its attributes. A link is not followed.
    pub found: Stat,
}

impl AsRef<OsStr> for Entry {
    fn as_ref(&self) -> &OsStr {
        &self.name
    }
}

/// The work on a tree. The walk passes each error of these methods to [`Visitor::failed`].
pub trait Visitor: Sync {
    /// What the visitor keeps about a directory.
    type Own: Send + Sync;
    /// An entry that waits for a turn of its own. `as_ref` gives its name.
    type Single: AsRef<OsStr> + Send;

    /// Works on some entries of a directory. Returns those that get a turn of their own.
    fn batch(&self, dir: &Dir<Self::Own>, entries: Vec<Entry>) -> io::Result<Vec<Self::Single>>;

    /// That turn. With a result the walk enters the entry.
    fn single(&self, dir: &Dir<Self::Own>, entry: Self::Single) -> io::Result<Option<Self::Own>>;

    /// Is called after all that lies below the directory.
    fn finish(&self, _dir: &Dir<Self::Own>) -> io::Result<()> {
        Ok(())
    }

    /// Learns of an error at a path from the top on. The walk goes on with the other names.
    fn failed(&self, path: &Path, error: io::Error);

    /// Whether the walk is to end early.
    fn has_stopped(&self) -> bool {
        false
    }

    /// Whether attributes must come from the filesystem's server, and not from its mount's cache.
    fn is_exact(&self) -> bool {
        false
    }
}

enum Step<S> {
    /// The rest of a listing.
    List(Listing),
    Single(S),
}

type Work<V> = (Arc<Dir<<V as Visitor>::Own>>, Step<<V as Visitor>::Single>);

struct Left<V: Visitor> {
    /// The work that waits, the next step last.
    waiting: Vec<Work<V>>,
    /// The number of threads that may add more.
    busy: usize,
}

struct Walk<'a, V: Visitor> {
    visitor: &'a V,
    left: Mutex<Left<V>>,
    changed: Condvar,
}

/// Visits all below `top`, with at most so many threads. Fails if `top` cannot be listed.
pub fn run<V: Visitor>(visitor: &V, top: &Path, own: V::Own, threads: usize) -> io::Result<()> {
    let top = Arc::new(Dir { path: PathBuf::new(), source: hold(top)?, own, parent: None });
    let names = system().open_listing(&top.source)?;
    let left = Left { waiting: vec![(top, Step::List(names))], busy: 0 };
    let walk = Walk { visitor, left: Mutex::new(left), changed: Condvar::new() };
    let threads = threads.min(system().threads() / 4).max(1);
    concurrently(threads, vec![(); threads], |()| walk.work());
    Ok(())
}

impl<V: Visitor> Walk<'_, V> {
    fn add(&self, dir: &Arc<Dir<V::Own>>, step: Step<V::Single>) {
        self.left.lock().waiting.push((dir.clone(), step));
        self.changed.notify_one();
    }

    /// Waits for work. Returns `None` when no thread can add any more.
    fn next(&self) -> Option<Work<V>> {
        let mut left = self.left.lock();
        self.changed.wait_while(&mut left, |left| left.waiting.is_empty() && left.busy > 0);
        let work = left.waiting.pop()?;
        left.busy += 1;
        Some(work)
    }

    fn work(&self) {
        while let Some((dir, step)) = self.next() {
            if !self.visitor.has_stopped() {
                self.take(&dir, step);
            }
            self.leave(dir);
            self.left.lock().busy -= 1;
        }
        self.changed.notify_all();
    }

    fn take(&self, dir: &Arc<Dir<V::Own>>, step: Step<V::Single>) {
        let (path, done) = match step {
            Step::List(names) => (dir.path.clone(), self.list(dir, names)),
            Step::Single(entry) => (dir.path.join(entry.as_ref()), self.single(dir, entry)),
        };
        done.unwrap_or_else(|error| self.visitor.failed(&path, error));
    }

    /// Gives the entry its turn, and enters it if the visitor wants that.
    fn single(&self, parent: &Arc<Dir<V::Own>>, entry: V::Single) -> io::Result<()> {
        let name = PathBuf::from(entry.as_ref());
        let Some(own) = self.visitor.single(parent, entry)? else { return Ok(()) };
        let source = hold(&parent.source.join(&name))?;
        let names = system().open_listing(&source)?;
        let path = parent.path.join(name);
        let dir = Arc::new(Dir { path, source, own, parent: Some(parent.clone()) });
        let listed = self.list(&dir, names);
        self.leave(dir);
        listed
    }

    /// Finishes the directory and those above it, as far as no other work is left in them.
    fn leave(&self, dir: Arc<Dir<V::Own>>) {
        let mut next = Some(dir);
        while let Some(done) = next.and_then(Arc::into_inner) {
            if !self.visitor.has_stopped()
                && let Err(error) = self.visitor.finish(&done)
            {
                self.visitor.failed(&done.path, error);
            }
            next = done.parent;
        }
    }

    /// Threads in one directory wait for its locks, so they share a listing only if they have no
    /// other work.
    fn list(&self, dir: &Arc<Dir<V::Own>>, names: Listing) -> io::Result<()> {
        let mut rest = Some(names);
        while let Some(mut names) = rest.take().filter(|_| !self.visitor.has_stopped()) {
            let listed = names.by_ref().take(shrunk!(BATCH, 2)).collect::<io::Result<Vec<_>>>()?;
            rest = (listed.len() == shrunk!(BATCH, 2)).then_some(names);
            let mut share = || rest.take().map(|names| self.add(dir, Step::List(names)));
            if self.left.lock().waiting.is_empty() {
                share();
            }
            let singles = self.visit(dir, &listed).map_err(|it| self.visitor.failed(&dir.path, it));
            for entry in singles.unwrap_or_default().into_iter().rev() {
                // The listing goes on after these entries, which bounds their number.
                share();
                self.add(dir, Step::Single(entry));
            }
        }
        Ok(())
    }

    fn visit(&self, dir: &Dir<V::Own>, listed: &[Box<dyn Listed>]) -> io::Result<Vec<V::Single>> {
        let mut entries = Vec::with_capacity(listed.len());
        // The entries keep the listing open, from which MooseFS answers.
        for entry in listed {
            let name = entry.name();
            match entry.stat(self.visitor.is_exact()) {
                Ok(found) => entries.push(Entry { name, found }),
                Err(error) => self.visitor.failed(&dir.path.join(name), error),
            }
        }
        self.visitor.batch(dir, entries)
    }
}
