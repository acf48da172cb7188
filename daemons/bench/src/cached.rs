//! Measures a file that is read and written in turns while all of it is in the page cache, as a
//! database uses it.

use super::report::Results;
use super::stream::{self, BLOCK};
use super::{Place, Sizes, at, metric, noise, timed};
use mooseng_process::fail::Fail;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Largest size of the file. It fits into the memory of small machines too.
const BYTES_MAX: u64 = 64 << 20;
/// Reads after each write.
const READS: usize = 4;

pub(super) fn run(place: &Place, sizes: Sizes, results: &mut Results<'_>) -> Result<(), Fail> {
    let path = place.work.join("cached");
    let failed = |e: io::Error| Fail::new(at(&path)(e));
    let bytes = sizes.file_bytes.min(BYTES_MAX);
    let file = open_cached(&path, bytes).map_err(failed)?;
    let turns = sizes.accesses.div_ceil(1 + READS);
    let seconds = timed(1, |_| take_turns(&file, bytes, turns).map_err(at(&path)))?;
    let accesses = (turns * (1 + READS)) as f64;
    results.add(metric("one write and four reads on a cached file", "IOPS"), accesses / seconds);
    drop(file);
    fs::remove_file(&path).map_err(failed)
}

/// Writes the file, and reads it through the descriptor that it returns. A later open could empty
/// the page cache.
fn open_cached(path: &Path, bytes: u64) -> io::Result<File> {
    stream::write(path, bytes)?;
    let mut file = File::options().read(true).write(true).open(path)?;
    stream::read_all(&mut file, bytes)?;
    Ok(file)
}

fn take_turns(file: &File, bytes: u64, turns: usize) -> io::Result<()> {
    let written = noise(7, BLOCK);
    let mut read = [0; BLOCK];
    let offsets = stream::offsets(bytes, 5).take(turns * (1 + READS));
    offsets.enumerate().try_for_each(|(number, offset)| match number % (1 + READS) {
        0 => file.write_all_at(&written, offset),
        _ => file.read_exact_at(&mut read, offset),
    })
}
