//! Measures one directory that several threads use at once.

use super::report::Results;
use super::{Place, Sizes, at, caches, metric, timed};
use mooseng_process::fail::Fail;
use std::fs::{self, File};
use std::io;
use std::path::Path;

const THREADS: usize = 8;

/// What a thread does with the path of a file.
type Step<'a> = &'a (dyn Fn(&Path) -> io::Result<()> + Sync);

pub(super) fn run(place: &Place, sizes: Sizes, results: &mut Results<'_>) -> Result<(), Fail> {
    let dir = place.work.join("shared");
    let failed = |e: io::Error| Fail::new(at(&dir)(e));
    fs::create_dir(&dir).map_err(failed)?;
    // Neighbouring names belong to different threads.
    let mut measure = |name, threads: usize, step: Step<'_>| -> Result<(), Fail> {
        let seconds = timed(threads, |thread| {
            (thread..sizes.files).step_by(threads).try_for_each(|number| {
                let path = dir.join(format!("f{number}"));
                step(&path).map_err(at(&path))
            })
        })?;
        results.add(metric(name, "1/s"), sizes.files as f64 / seconds);
        Ok(())
    };
    let create = |path: &Path| File::create_new(path).map(drop);
    let stat = |path: &Path| fs::symlink_metadata(path).map(drop);
    measure("one directory: create + remove, 8 threads", THREADS, &|path| {
        create(path)?;
        fs::remove_file(path)
    })?;
    measure("one directory: create, 8 threads", THREADS, &create)?;
    measure("one directory: stat, just created", 1, &stat)?;
    caches::drop_all(place, &[]);
    measure("one directory: stat, cold", 1, &stat)?;
    fs::remove_dir_all(&dir).map_err(failed)
}
