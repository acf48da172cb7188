//! Measures many small files.

use super::report::Results;
use super::{PAST_TTL, Place, Sizes, at, caches, metric, noise, timed};
use mooseng_process::fail::Fail;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Size of each file.
const BYTES: usize = 4096;

pub(super) fn run(place: &Place, sizes: Sizes, results: &mut Results<'_>) -> Result<(), Fail> {
    [1, 8].into_iter().try_for_each(|threads| steps(place, sizes, threads, results))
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
    threads: usize,
    results: &mut Results<'_>,
) -> Result<(), Fail> {
    let noun = if threads == 1 { "thread" } else { "threads" };
    let tree = Tree {
        root: place.work.join(format!("small{threads}")),
        each: sizes.files.div_ceil(threads),
    };
    let failed = |e: io::Error| Fail::at(&tree.root, e);
    (0..threads).try_for_each(|thread| fs::create_dir_all(tree.dir(thread))).map_err(failed)?;
    let data = noise(3, BYTES);
    let stat = |dir: &Path, n| fs::symlink_metadata(dir.join(format!("f{n}"))).map(drop);
    let mut measure = |name, step: &(dyn Fn(&Path, usize) -> io::Result<()> + Sync)| {
        let seconds = timed(threads, |thread| tree.for_each(thread, step))?;
        let name = format!("{name}, {threads} {noun}");
        results.add(metric(&name, "1/s"), (tree.each * threads) as f64 / seconds);
        Ok::<_, Fail>(())
    };
    measure("create + 4 KiB + close", &|dir, n| {
        File::create(dir.join(format!("f{n}")))?.write_all(&data)
    })?;
    // The caches stay: the mount knows the files that it created, but may have to ask whether they
    // have changed.
    std::thread::sleep(PAST_TTL);
    measure("stat, names known", &stat)?;
    std::thread::sleep(PAST_TTL);
    // Each thread lists its directory once. The rate counts the files in the listing.
    measure("list with attributes, names known", &|dir, n| {
        if n == 0 { list(dir) } else { Ok(()) }
    })?;
    caches::drop_all(place, &[]);
    measure("stat, cold", &stat)?;
    caches::drop_all(place, &[]);
    measure(
        "read small files, cold",
        &|dir, n| match fs::read(dir.join(format!("f{n}")))?.len() {
            BYTES => Ok(()),
            other => Err(io::Error::other(format!("f{n}: {other} bytes instead of {BYTES}"))),
        },
    )?;
    measure("rename", &|dir, n| fs::rename(dir.join(format!("f{n}")), dir.join(format!("g{n}"))))?;
    measure("unlink", &|dir, n| fs::remove_file(dir.join(format!("g{n}"))))?;
    measure("mkdir", &|dir, n| fs::create_dir(dir.join(format!("d{n}"))))?;
    fs::remove_dir_all(&tree.root).map_err(failed)
}

/// Lists a directory with attributes, as `ls -l` does.
fn list(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| entry?.metadata().map(drop))
}
