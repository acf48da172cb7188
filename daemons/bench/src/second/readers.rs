//! Measures what a reader on the second mount costs a writer, and what it pays itself for files
//! that do not change.

use super::Pair;
use crate::report::Results;
use crate::{PAST_TTL, at, metric, noise, tree};
use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// Pause between two listings of the watcher.
const WATCH_PAUSE: Duration = Duration::from_millis(500);
/// Longest pause between writing a tree and the first walk. Filesystems cache less of what has just
/// changed.
const REST_MAX: Duration = Duration::from_secs(6);

/// One thread creates files, first alone and then while the second mount lists their directory.
pub(crate) fn watch(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    // Both directories stay until the end, so that no removal runs beside a measurement.
    let unwatched = pair.inner("unwatched")?;
    let watched = pair.inner("watched")?;
    let alone = fill(&unwatched)?;
    let (stop, stopped) = mpsc::channel();
    let beside = thread::scope(|scope| {
        let watcher = scope.spawn(|| list_until(&watched.there, stopped));
        let rate = fill(&watched);
        drop(stop);
        watcher.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked"))).and(rate)
    })?;
    results.add(metric("create + 4 KiB + close, alone", "1/s"), alone);
    let name = "create + 4 KiB + close, under ls -l";
    results.add(metric(name, "1/s"), beside);
    results.add(metric(name, "% of alone"), 100.0 * beside / alone);
    Ok(())
}

/// Creates files on the first mount. Returns how many in a second.
fn fill(pair: &Pair) -> io::Result<f64> {
    let content = noise(3, 4096);
    let begin = Instant::now();
    let create = |number: usize| fs::write(pair.here.join(number.to_string()), &content);
    let files = pair.repeat(pair.sizes.files, create).map_err(at(&pair.here))?;
    Ok(files as f64 / begin.elapsed().as_secs_f64())
}

/// Runs `ls -l` again and again, until the sender of `stopped` is dropped.
fn list_until(dir: &Path, stopped: Receiver<()>) -> io::Result<()> {
    loop {
        tree::succeed(Command::new("ls").args(["-l", "--"]).arg(dir)).map_err(io::Error::other)?;
        if stopped.recv_timeout(WATCH_PAUSE) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

/// The first mount writes a source tree. The second one walks through it, and after a pause again.
pub(crate) fn walk(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    tree::write_new(pair.sizes.tree_files, &pair.here)?;
    let rest = pair.sizes.row_time_max.min(REST_MAX);
    let walks = [
        (rest, "unchanged tree: stat, first walk", false),
        (Duration::ZERO, "unchanged tree: read, first walk", true),
        (PAST_TTL, "unchanged tree: stat, second walk", false),
        (PAST_TTL, "unchanged tree: read, second walk", true),
    ];
    for (pause, name, reads) in walks {
        thread::sleep(pause);
        let begin = Instant::now();
        let files = visit(&pair.there, reads, begin + pair.sizes.row_time_max)?;
        results.add(metric(name, "files/s"), files as f64 / begin.elapsed().as_secs_f64());
    }
    Ok(())
}

/// Gets the attributes of all files below a directory, and reads them if `reads`. Returns the
/// number of files that it has reached by the time `end`.
fn visit(dir: &Path, reads: bool, end: Instant) -> io::Result<usize> {
    let mut files = 0;
    for entry in fs::read_dir(dir).map_err(at(dir))?.take_while(|_| Instant::now() < end) {
        let path = entry.map_err(at(dir))?.path();
        if fs::symlink_metadata(&path).map_err(at(&path))?.is_dir() {
            files += visit(&path, reads, end)?;
            continue;
        }
        if reads {
            fs::read(&path).map_err(at(&path))?;
        }
        files += 1;
    }
    Ok(files)
}
