//! Measures programs that write to the same directory or file from both mounts.

use super::{Pair, found, within};
use crate::report::Results;
use crate::{PAST_TTL, at, metric, noise, on_threads};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Two threads on each mount.
const THREADS: usize = 4;
/// Pause between two looks for a file that the other mount is about to make.
const POLL: Duration = Duration::from_micros(500);
/// Length of an appended record, bytes.
const RECORD: usize = 32;

/// Runs `step(thread, number)` on all threads, `count` times in all. Returns how often it ran, and
/// the seconds.
fn together(
    pair: &Pair,
    count: usize,
    step: impl Fn(usize, usize) -> io::Result<()> + Sync,
) -> io::Result<(usize, f64)> {
    let done = AtomicUsize::new(0);
    let seconds = on_threads(THREADS, |thread| {
        let steps = pair.repeat(count.div_ceil(THREADS), |number| step(thread, number));
        done.fetch_add(steps.map_err(at(pair.of_thread(thread)))?, Relaxed);
        Ok(())
    })?;
    Ok((done.into_inner(), seconds))
}

/// Each mount waits for the other's file, reads it, and answers with a new file, which it renames
/// into its place.
pub(crate) fn hand_over(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    let begin = Instant::now();
    let handed = AtomicUsize::new(0);
    let take_turns = |thread: usize| {
        let dir = pair.of_thread(thread);
        for number in (thread..pair.sizes.accesses).step_by(2) {
            if let Some(last) = number.checked_sub(1).map(|last| last.to_string()) {
                let path = dir.join(&last);
                loop {
                    if begin.elapsed() > pair.sizes.row_time_max {
                        return Ok(());
                    }
                    if found(fs::read(&path))?.is_some_and(|content| content == last.as_bytes()) {
                        break;
                    }
                    std::thread::sleep(POLL);
                }
            }
            let name = number.to_string();
            let new = dir.join(format!("new-{number}"));
            fs::write(&new, &name)?;
            fs::rename(new, dir.join(name))?;
            handed.fetch_add(1, Relaxed);
        }
        Ok(())
    };
    let seconds = on_threads(2, |thread| take_turns(thread).map_err(at(pair.of_thread(thread))))?;
    results.add(metric("files handed back and forth", "1/s"), handed.into_inner() as f64 / seconds);
    Ok(())
}

/// All threads append records to one file, without a lock. The time includes one fsync of each at
/// the end.
pub(crate) fn append(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    const NAME: &str = "both append to one file, 4 threads";
    pair.put("log", b"")?;
    let logs = pair.open("log", THREADS, File::options().append(true))?;
    let (written, writing) = together(pair, pair.sizes.accesses, |thread, number| {
        (&logs[thread]).write_all(&record(thread, number))
    })?;
    let syncing = on_threads(THREADS, |thread| logs[thread].sync_all())?;
    drop(logs);
    results.add(metric(NAME, "1/s"), written as f64 / (writing + syncing));
    let kept = final_count(pair, "log", written, whole_records)?;
    results.count(metric(NAME, "lost"), written.saturating_sub(kept), written);
    Ok(())
}

pub(super) fn record(thread: usize, number: usize) -> Vec<u8> {
    format!("<{thread} {number:027}>\n").into_bytes()
}

/// The number of different records that are whole.
pub(super) fn whole_records(log: &[u8]) -> usize {
    let is_whole = |line: &&[u8]| line.len() == RECORD && line[0] == b'<' && !line.contains(&0);
    let lines = log.split_inclusive(|byte| *byte == b'\n');
    lines.filter(is_whole).collect::<BTreeSet<_>>().len()
}

/// All threads create files of 4 KiB in one directory.
pub(crate) fn create(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    let content = noise(3, 4096);
    let (files, seconds) = together(pair, pair.sizes.files, |thread, number| {
        fs::write(pair.of_thread(thread).join(format!("{thread}-{number}")), &content)
    })?;
    results.add(metric("both create in one directory, 4 threads", "1/s"), files as f64 / seconds);
    Ok(())
}

/// All threads create empty files in one directory. The other mount then looks at each, and removes it.
pub(crate) fn names(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    let made = [const { AtomicUsize::new(0) }; THREADS];
    let mut add = |verb, (files, seconds): (usize, f64)| {
        results.add(
            metric(&format!("shared names: {verb}, 4 threads"), "1/s"),
            files as f64 / seconds,
        );
    };
    let create = |thread: usize, number| {
        made[thread].fetch_add(1, Relaxed);
        File::create_new(pair.of_thread(thread).join(format!("{thread}-{number}"))).map(drop)
    };
    add("create", together(pair, pair.sizes.files, create)?);
    let count = made.map(AtomicUsize::into_inner).into_iter().min().unwrap_or(0) * THREADS;
    let path = |thread, number| pair.of_thread(thread + 1).join(format!("{thread}-{number}"));
    add(
        "stat",
        together(pair, count, |thread, number| fs::metadata(path(thread, number)).map(drop))?,
    );
    add("remove", together(pair, count, |thread, number| fs::remove_file(path(thread, number)))?);
    Ok(())
}

/// All threads raise the number in one file, each time under a lock. The lock is that of flock(2),
/// because the locks of F_SETLK do not keep the threads of one process apart.
pub(crate) fn increment(pair: &Pair, results: &mut Results<'_>) -> io::Result<()> {
    const NAME: &str = "locked increments, 4 threads";
    pair.put("number", &[0; 8])?;
    let files = pair.open("number", THREADS, File::options().read(true).write(true))?;
    let (done, seconds) = together(pair, pair.sizes.accesses, |thread, _| {
        let file = &files[thread];
        let mut number = [0; 8];
        file.lock()?;
        let read = file.read_at(&mut number, 0);
        let raised = (u64::from_le_bytes(number) + 1).to_le_bytes();
        // The other threads would wait for ever if an error kept the file locked.
        read.and_then(|_| file.write_all_at(&raised, 0)).and(file.unlock())
    })?;
    drop(files);
    results.add(metric(NAME, "1/s"), done as f64 / seconds);
    let number = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_le_bytes) as usize;
    let kept = final_count(pair, "number", done, number)?;
    results.count(metric(NAME, "lost"), done.saturating_sub(kept), done);
    Ok(())
}

/// What `count` finds in a file. If that is less than `expected`, a cache may be stale, so the file
/// is read again for a while.
fn final_count(
    pair: &Pair,
    name: &str,
    expected: usize,
    count: impl Fn(&[u8]) -> usize,
) -> io::Result<usize> {
    let path = pair.here.join(name);
    let mut counted = Ok(0);
    within(PAST_TTL, || {
        counted = fs::read(&path).map(|content| count(&content));
        !counted.as_ref().is_ok_and(|counted| *counted < expected)
    });
    counted.map_err(at(&path))
}
