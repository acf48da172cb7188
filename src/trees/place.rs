//! Reaches the names of a tree that its users may change meanwhile. Root runs commands on such
//! trees, and a directory that a user swaps for a symbolic link must not lead root elsewhere.

use crate::paths::{below, present};
use mooseng_core::seam::paths::{Entered, Stat, system};
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory by a descriptor. Fails if the path's last name is a link or no directory.
pub fn hold(dir: &Path) -> io::Result<Entered> {
    system().hold(dir, Path::new(""))
}

/// The relative path `rest` below `top`, through a descriptor of its directory. Fails if a name on
/// the way to that directory is a link or no directory.
pub fn reach(top: &Path, rest: &Path) -> io::Result<Entered> {
    let dir = system().hold(top, rest.parent().unwrap_or(rest))?;
    Ok(dir.below(rest.file_name().unwrap_or_default().as_ref()))
}

/// The directory at which the places of a tree begin.
struct Start {
    dir: Entered,
    /// Its path for messages.
    path: PathBuf,
}

/// A name in a tree. Each use reaches it anew, so a tree of any depth needs few descriptors.
#[derive(Clone)]
pub(super) struct Place {
    start: Arc<Start>,
    rest: PathBuf,
}

/// A path's directory with its slash, and its last name. A path that ends without a name is all
/// directory. `Path::parent` would drop such an ending, which makes Linux follow a link.
fn split(path: &Path) -> (&Path, &Path) {
    let whole = path.as_os_str().as_bytes();
    let name = path.file_name().filter(|name| {
        whole.rsplit(|byte| *byte == b'/').next().is_some_and(|last| last == name.as_bytes())
    });
    let name = name.unwrap_or_default();
    (OsStr::from_bytes(&whole[..whole.len() - name.len()]).as_ref(), name.as_ref())
}

impl Place {
    fn new(dir: Entered, path: &Path, rest: &Path) -> Place {
        Place { start: Arc::new(Start { dir, path: path.into() }), rest: rest.into() }
    }

    /// The top of a tree. Links above it are followed now, and never again.
    pub fn top(path: &Path) -> io::Result<Place> {
        let (dir, name) = split(path);
        Ok(Place::new(hold(dir)?, dir, name))
    }

    /// An entry of the trash. An undo may have many, so they take no descriptors of their own.
    pub fn in_trash(path: &Path) -> Place {
        let (dir, name) = split(path);
        Place::new(Entered::plain(dir.into()), dir, name)
    }

    /// The path for messages.
    pub fn path(&self) -> PathBuf {
        below(&self.start.path, &self.rest)
    }

    pub fn join(&self, name: impl AsRef<Path>) -> Place {
        Place { start: self.start.clone(), rest: self.rest.join(name) }
    }

    pub fn with_file_name(&self, name: impl AsRef<OsStr>) -> Place {
        Place { start: self.start.clone(), rest: self.rest.with_file_name(name) }
    }

    /// The place of a path that lies beside or below this top.
    pub fn locate(&self, path: &Path) -> Place {
        let rest = path.strip_prefix(&self.start.path).expect("the path lies in the tree");
        Place { start: self.start.clone(), rest: rest.into() }
    }

    /// The path for system calls. It is short, and passes no link below the start.
    pub fn reach(&self) -> io::Result<Entered> {
        reach(&self.start.dir, &self.rest)
    }

    /// lstat(2).
    pub fn stat(&self) -> io::Result<Stat> {
        system().stat(&self.reach()?)
    }

    /// The path for system calls with the attributes there, if the name is [`present`].
    pub fn find(&self) -> io::Result<Option<(Entered, Stat)>> {
        match self.reach() {
            Ok(at) => Ok(present(&at)?.map(|found| (at, found))),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// This directory. If the way to it has grown long, it becomes the start of the names in it.
    pub fn descend(&self) -> Place {
        let is_far = self.start.dir.below(&self.rest).is_long();
        let entered = is_far.then(|| system().enter(&self.reach().ok()?)).flatten();
        entered.map_or_else(|| self.clone(), |dir| Place::new(dir, &self.path(), Path::new("")))
    }
}
