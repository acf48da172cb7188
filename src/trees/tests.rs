//! A user swaps a directory for a symbolic link while a command works on real directories.
#![expect(clippy::disallowed_methods, reason = "these tests change real directories")]

use crate::copy::{Copier, Existing, Job};
use crate::place::Place;
use crate::walk::{self, Dir, Entry, Visitor};
use crate::{files, paths};
use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::system;
use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

const SECRET: &str = "secret";
const FILES: [&str; 3] = ["f", "b/f", "b/c/f"];

/// The directories `tree/a` and `outside`, whose files have the same names and other contents.
struct Ground(tempfile::TempDir);

impl Ground {
    fn new() -> Ground {
        let ground = Ground(tempfile::tempdir().unwrap());
        ground.fill("tree/a", "own");
        ground.fill("outside", SECRET);
        fs::write(ground.path("outside/b/extra"), SECRET).unwrap();
        ground
    }

    fn path(&self, rest: &str) -> PathBuf {
        self.0.path().join(rest)
    }

    fn fill(&self, dir: &str, content: &str) {
        fs::create_dir_all(self.path(dir).join("b/c")).unwrap();
        for file in FILES {
            fs::write(self.path(dir).join(file), content).unwrap();
        }
    }

    /// Moves a directory away, and puts a link to `outside` in its place.
    fn swap(&self, dir: &str) {
        fs::rename(self.path(dir), self.path("moved")).unwrap();
        symlink(self.path("outside"), self.path(dir)).unwrap();
    }

    /// Copies `from` to `to`, and swaps `dir` after so many steps. Returns false if the copy has
    /// fewer steps.
    fn copy(&self, [from, to, dir]: [&str; 3], existing: Existing, steps: usize) -> bool {
        let [from, to] = [from, to].map(|top| Place::top(&self.path(top)).unwrap());
        let job = Job { existing, ..Job::default() };
        let mut copier = Copier::new(&job, from.stat().unwrap().dev);
        copier.add(vec![(from, to)], false);
        let has_steps = (0..steps).all(|_| copier.step());
        if self.path(dir).exists() {
            self.swap(dir);
        }
        while copier.step() {}
        has_steps
    }
}

/// The mode, ctime and content of each name from `top` on.
fn state(top: &Path) -> BTreeMap<PathBuf, (u32, i64, String)> {
    let found = top.symlink_metadata().unwrap();
    let content = if found.is_file() { fs::read_to_string(top).unwrap() } else { String::new() };
    let mut all = BTreeMap::from([(top.to_owned(), (found.mode(), found.ctime_nsec(), content))]);
    if found.is_dir() {
        all.extend(top.read_dir().unwrap().flat_map(|entry| state(&entry.unwrap().path())));
    }
    all
}

/// Reads all files, and swaps `tree/a` in the turn of one name.
struct Reader<'a> {
    ground: &'a Ground,
    swaps_at: &'a Path,
    read: Mutex<Vec<String>>,
    failures: Mutex<Vec<(PathBuf, io::ErrorKind)>>,
}

impl Visitor for Reader<'_> {
    type Own = ();
    type Single = Entry;

    fn batch(&self, _: &Dir<()>, entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        Ok(entries)
    }

    fn single(&self, dir: &Dir<()>, entry: Entry) -> io::Result<Option<()>> {
        if dir.path.join(&entry.name) == self.swaps_at {
            self.ground.swap("tree/a");
        }
        if entry.found.is_file() {
            self.read.lock().push(fs::read_to_string(dir.source.join(&entry.name))?);
        }
        Ok(entry.found.is_dir().then_some(()))
    }

    fn failed(&self, path: &Path, error: io::Error) {
        self.failures.lock().push((path.to_owned(), error.kind()));
    }
}

/// What a walk has read, and its failures.
fn walk_with_swap(at: &str) -> (Vec<String>, Vec<(PathBuf, io::ErrorKind)>) {
    let ground = Ground::new();
    let reader = Reader {
        ground: &ground,
        swaps_at: at.as_ref(),
        read: Mutex::default(),
        failures: Mutex::default(),
    };
    walk::run(&reader, &ground.path("tree"), (), 4).unwrap();
    assert!(ground.path("tree/a").is_symlink());
    (reader.read.into_inner(), reader.failures.into_inner())
}

#[test]
fn a_walk_does_not_enter_a_directory_that_has_become_a_link() {
    assert_eq!(walk_with_swap("a"), (vec![], vec![("a".into(), io::ErrorKind::NotADirectory)]));
}

#[test]
fn a_walk_stays_in_a_directory_that_is_swapped_above_it() {
    for at in ["a/f", "a/b", "a/b/f", "a/b/c", "a/b/c/f"] {
        assert_eq!(walk_with_swap(at), (vec!["own".to_owned(); FILES.len()], vec![]), "{at}");
    }
}

#[test]
fn a_clone_copies_nothing_from_outside_its_source() {
    for steps in 2.. {
        let ground = Ground::new();
        let has_steps = ground.copy(["tree", "copy", "tree/a"], Existing::Refused, steps);
        let copy = state(&ground.path("copy"));
        assert!(copy.values().all(|it| it.2 != SECRET), "after {steps} steps: {copy:?}");
        if !has_steps {
            assert_eq!(copy.values().filter(|it| it.2 == "own").count(), FILES.len());
            break;
        }
    }
}

#[test]
fn a_clone_or_an_undo_changes_nothing_outside_its_target() {
    for existing in [Existing::Refused, Existing::Replaced, Existing::Deleted] {
        for steps in 0.. {
            let ground = Ground::new();
            if existing != Existing::Refused {
                ground.fill("copy/a", "newer");
            }
            let before = state(&ground.path("outside"));
            let has_steps = ground.copy(["tree", "copy", "copy/a"], existing, steps);
            assert_eq!(state(&ground.path("outside")), before, "after {steps} steps");
            if !has_steps {
                assert_eq!(fs::read_to_string(ground.path("moved/b/c/f")).unwrap(), "own");
                break;
            }
        }
    }
}

#[test]
fn a_link_is_neither_listed_nor_changed_nor_emptied() {
    let ground = Ground::new();
    let before = state(&ground.path("outside"));
    let link = Place::top(&ground.path("tree")).unwrap().join("a");
    let device = link.stat().unwrap().dev;
    ground.swap("tree/a");
    assert!(paths::names(&link.reach().unwrap()).is_err());
    // Some kernels change the mode of the link itself, and the others refuse.
    _ = system().chmod(&link.reach().unwrap(), 0o777);
    files::remove(&link.join("b"), device).unwrap();
    assert_eq!(state(&ground.path("outside")), before);
}

#[test]
fn a_link_above_the_top_or_before_a_slash_is_followed() {
    let ground = Ground::new();
    symlink("tree", ground.path("link")).unwrap();
    for top in ["link/", "link/.", "link/a", "link/a/.."] {
        assert!(Place::top(&ground.path(top)).unwrap().stat().unwrap().is_dir(), "{top}");
    }
    assert!(Place::top(&ground.path("link")).unwrap().stat().unwrap().is_symlink());
}
