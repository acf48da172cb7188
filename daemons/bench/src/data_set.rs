//! Measures the use of files that exist already, as by a job on a data set.

use super::report::Results;
use super::{Place, Random, Sizes, at, caches, metric, noise, timed};
use mooseng_process::fail::Fail;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Size of each small file, and of each record in the large one.
const BYTES: usize = 2048;

pub(super) fn run(place: &Place, sizes: Sizes, results: &mut Results<'_>) -> Result<(), Fail> {
    let dir = place.work.join("data-set");
    let failed = |error: io::Error| Fail::at(&dir, error);
    let content = noise(3, BYTES);
    let create = |number: usize| fs::write(dir.join(number.to_string()), &content);
    fs::create_dir(&dir).and_then(|()| (0..sizes.files).try_for_each(create)).map_err(failed)?;
    let mut measure = |name, count: usize, work: &(dyn Fn() -> io::Result<()> + Sync)| {
        let seconds = timed(1, |_| work().map_err(at(&dir)))?;
        results.add(metric(&format!("data set: {name}"), "1/s"), count as f64 / seconds);
        Ok::<_, Fail>(())
    };

    caches::drop_all(place, &[]);
    measure("list, cold", sizes.files, &|| fs::read_dir(&dir)?.try_for_each(|it| it.map(drop)))?;
    caches::drop_all(place, &[]);
    measure("read shuffled, cold", sizes.files, &|| read_shuffled(&dir, sizes.files, 1))?;
    measure("read shuffled, again", sizes.files, &|| read_shuffled(&dir, sizes.files, 2))?;
    caches::drop_all(place, &[]);
    measure("add files, cold", sizes.files, &|| {
        (sizes.files..sizes.files * 2).try_for_each(create)
    })?;

    let records = dir.join("records");
    write_large(&records, sizes.file_bytes).map_err(failed)?;
    caches::drop_all(place, &[&records]);
    measure("buffered records, cold", sizes.accesses, &|| read_records(&records, sizes.accesses))?;
    fs::remove_dir_all(&dir).map_err(failed)
}

fn read_shuffled(dir: &Path, files: usize, seed: u64) -> io::Result<()> {
    let mut random = Random(seed);
    let mut numbers = Vec::from_iter(0..files);
    numbers.sort_by_cached_key(|_| random.next());
    let read =
        |number: &usize| File::open(dir.join(number.to_string()))?.read_exact(&mut [0; BYTES]);
    numbers.iter().try_for_each(read)
}

/// Writes a file of at least so many random bytes.
fn write_large(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    (0..bytes.div_ceil(1 << 20)).try_for_each(|nth| file.write_all(&noise(nth * 2, 1 << 20)))?;
    file.sync_all()
}

/// Reads random records through a buffer of the size that stat(2) advises, as Python does.
fn read_records(path: &Path, count: usize) -> io::Result<()> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let mut reader = BufReader::with_capacity(metadata.blksize() as usize, file);
    let mut random = Random(1);
    (0..count).try_for_each(|_| {
        reader.seek(SeekFrom::Start(random.next() % (metadata.len() - BYTES as u64)))?;
        reader.read_exact(&mut [0; BYTES])
    })
}
