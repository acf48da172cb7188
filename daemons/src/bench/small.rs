//! Measures many small files.

use super::report::Results;
use super::{PAST_TTL, Place, Sizes, at, caches, metric, noise, timed};
use crate::fail::Fail;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Size of each file.
const BYTES: usize = 4096;

/// Names of the measured steps in the report.
struct Names {
    threads: usize,
    create: &'static str,
    stat_known: &'static str,
    list: &'static str,
    stat: &'static str,
    read: &'static str,
    rename: &'static str,
    unlink: &'static str,
    mkdir: &'static str,
}

const NAMES: [Names; 2] = [
    Names {
        threads: 1,
        create: "create + 4 KiB + close, 1 thread",
        stat_known: "stat, names known, 1 thread",
        list: "list with attributes, names known, 1 thread",
        stat: "stat, cold, 1 thread",
        read: "read small files, cold, 1 thread",
        rename: "rename, 1 thread",
        unlink: "unlink, 1 thread",
        mkdir: "mkdir, 1 thread",
    },
    Names {
        threads: 8,
        create: "create + 4 KiB + close, 8 threads",
        stat_known: "stat, names known, 8 threads",
        list: "list with attributes, names known, 8 threads",
        stat: "stat, cold, 8 threads",
        read: "read small files, cold, 8 threads",
        rename: "rename, 8 threads",
        unlink: "unlink, 8 threads",
        mkdir: "mkdir, 8 threads",
    },
];

pub(super) fn run(place: &Place, sizes: Sizes, results: &mut Results<'_>) -> Result<(), Fail> {
    NAMES.iter().try_for_each(|names| steps(place, sizes, names, results))
}

/// The files of all threads. Each thread has its own directory.
struct Tree {
    root: PathBuf,
    /// Files of each thread.
    each: usize,
}

impl Tree {
    fn dir(&self, thread: usize) -> PathBuf {
        self.root.join(format!("t{thread}"))
    }

    /// Calls `step(directory, number)` for each file of a thread.
    fn for_each(
        &self,
        thread: usize,
        mut step: impl FnMut(&Path, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let dir = self.dir(thread);
        (0..self.each).try_for_each(|number| step(&dir, number).map_err(at(&dir)))
    }
}

fn steps(
    place: &Place,
    sizes: Sizes,
    names: &Names,
    results: &mut Results<'_>,
) -> Result<(), Fail> {
    let threads = names.threads;
    let tree = Tree {
        root: place.work.join(format!("small{threads}")),
        each: sizes.files.div_ceil(threads),
    };
    let failed = |e: io::Error| Fail::at(&tree.root, e);
    (0..threads).try_for_each(|thread| fs::create_dir_all(tree.dir(thread))).map_err(failed)?;
    let data = noise(3, BYTES);
    let mut measure = |name, step: &(dyn Fn(&Path, usize) -> io::Result<()> + Sync)| {
        let seconds = timed(threads, |thread| tree.for_each(thread, step))?;
        results.add(metric(name, "1/s"), (tree.each * threads) as f64 / seconds);
        Ok::<_, Fail>(())
    };
    measure(names.create, &|dir, n| File::create(dir.join(format!("f{n}")))?.write_all(&data))?;
    // The caches stay: the mount knows the files that it created, but may have to ask whether they have changed.
    std::thread::sleep(PAST_TTL);
    measure(names.stat_known, &|dir, n| fs::symlink_metadata(dir.join(format!("f{n}"))).map(drop))?;
    std::thread::sleep(PAST_TTL);
    // Each thread lists its directory once. The rate counts the files in the listing.
    measure(names.list, &|dir, n| if n == 0 { list(dir) } else { Ok(()) })?;
    caches::drop_all(place, &[]);
    measure(names.stat, &|dir, n| fs::symlink_metadata(dir.join(format!("f{n}"))).map(drop))?;
    caches::drop_all(place, &[]);
    measure(names.read, &|dir, n| match fs::read(dir.join(format!("f{n}")))?.len() {
        BYTES => Ok(()),
        other => Err(io::Error::other(format!("f{n}: {other} bytes instead of {BYTES}"))),
    })?;
    measure(names.rename, &|dir, n| {
        fs::rename(dir.join(format!("f{n}")), dir.join(format!("g{n}")))
    })?;
    measure(names.unlink, &|dir, n| fs::remove_file(dir.join(format!("g{n}"))))?;
    measure(names.mkdir, &|dir, n| fs::create_dir(dir.join(format!("d{n}"))))?;
    fs::remove_dir_all(&tree.root).map_err(failed)
}

/// Lists a directory with attributes, as `ls -l` does.
fn list(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| entry?.metadata().map(drop))
}
