//! One program overwrites a file, appends to it and truncates it. Meanwhile others read it, on the
//! same mount and on another one.
//!
//! Checked (O3): a read without a change at the same time returns exactly the content of the file.
//! On the other mount that holds for a file that is opened after the change was committed by fsync
//! or close. All other reads return only bytes that a write has put in this place, and no zeros,
//! although the file is truncated and grows meanwhile. On the same mount the times of the file stay
//! as they are until its next change, and st_blocks covers its content (O1).
//!
//! Not checked: zeros on the other mount in a file that is also truncated. If the old bytes are
//! gone, that mount can only answer that the file is shorter, and Linux does not always take in the
//! new size before the program reads on.

use mooseng_core::seam::Mutex;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{
    Fd, Kernel, O_APPEND, O_CREAT, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY, Process,
};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub const PATH: &str = "log";
/// Changes of the file. Each write has bytes with the number of the change.
const CHANGES: u8 = 80;
/// Longest write if the file is never truncated, so that it grows for a while.
const BYTES_EACH: u64 = 1 << 10;
/// Longest length of the file.
const BYTES_MAX: u64 = 24 << 10;

/// Where a reader is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    OnSameMount,
    OnOtherMount,
}

/// The file, and what a program must find in it.
pub struct Log {
    state: Mutex<State>,
    /// Whether the file is also truncated.
    cuts: bool,
}

#[derive(Default)]
struct State {
    /// The content after the changes that have ended.
    content: Vec<u8>,
    /// Where the bytes of each value were written.
    written: BTreeMap<u8, Range<u64>>,
    /// How many changes have begun, how many have ended, and how many were committed.
    began: u64,
    ended: u64,
    committed: u64,
    /// mtime and ctime as stat(2) has last shown them, and how many changes had ended then.
    times: Option<(u64, [i64; 2])>,
    /// There will be no more changes.
    over: bool,
}

impl Log {
    pub async fn make(kernel: &Arc<Kernel>, cuts: bool) -> Arc<Log> {
        let mut process = kernel.process();
        calm(process.open(PATH, O_RDWR | O_CREAT).await);
        process.exit().await;
        Arc::new(Log { state: Mutex::default(), cuts })
    }

    fn size(&self) -> u64 {
        self.state.lock().content.len() as u64
    }

    // ---- changes ----

    pub async fn change(self: Arc<Log>, kernel: Arc<Kernel>, mut rng: Rng) {
        let mut process = kernel.process();
        let kept = calm(process.open(PATH, O_RDWR).await);
        for number in 1..=CHANGES {
            if self.cuts && self.size() > 0 && rng.chance(1, 2) {
                self.cut(&mut process, kept, &mut rng).await;
            } else {
                self.write(&mut process, kept, number, &mut rng).await;
            }
            self.check_times(&process, kept).await;
            if rng.chance(1, 3) {
                calm(process.fsync(kept).await);
                self.committed();
            }
            let pause = if rng.chance(1, 20) { 2_000 } else { 60 };
            tokio::time::sleep(Duration::from_millis(rng.below(pause))).await;
            self.check_times(&process, kept).await;
        }
        process.exit().await;
        self.committed();
        self.state.lock().over = true;
    }

    fn begins(&self) {
        self.state.lock().began += 1;
    }

    fn ends(&self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state.lock();
        change(&mut state.content);
        state.ended += 1;
    }

    fn committed(&self) {
        let mut state = self.state.lock();
        state.committed = state.ended;
    }

    /// Overwrites a part of the file, or appends to it.
    async fn write(&self, process: &mut Process, kept: Fd, value: u8, rng: &mut Rng) {
        let size = self.size();
        let grows = size == 0 || (size < BYTES_MAX && rng.chance(2, 3));
        let off = if grows { size } else { rng.below(size) };
        let room = if grows { BYTES_MAX - size } else { size - off };
        let room = if self.cuts { room } else { room.min(BYTES_EACH) };
        let len = rng.range(1, room + 1);
        self.state.lock().written.insert(value, off..off + len);
        self.begins();
        let data = vec![value; len as usize];
        let closes = rng.chance(2, 3);
        if closes {
            let flags = if grows && rng.chance(1, 2) { O_WRONLY | O_APPEND } else { O_WRONLY };
            let fd = calm(process.open(PATH, flags).await);
            calm(process.pwrite(fd, off, &data).await);
            calm(process.close(fd).await);
        } else {
            calm(process.pwrite(kept, off, &data).await);
        }
        self.ends(|content| {
            let end = (off + len) as usize;
            content.resize(content.len().max(end), 0);
            content[off as usize..end].fill(value);
        });
        if closes {
            self.committed();
        }
    }

    /// Truncates the file. Sometimes its beginning is read just before, as by logrotate, which
    /// copies a file first.
    async fn cut(&self, process: &mut Process, kept: Fd, rng: &mut Rng) {
        if rng.chance(1, 3) {
            calm(process.pread(kept, 0, 100).await);
        }
        let way = rng.below(4);
        let size = if way == 0 { 0 } else { rng.below(self.size()) };
        self.begins();
        match way {
            0 => {
                let fd = calm(process.open(PATH, O_WRONLY | O_TRUNC).await);
                calm(process.close(fd).await);
            }
            1 => calm(process.truncate(PATH, size).await),
            _ => calm(process.ftruncate(kept, size).await),
        }
        self.ends(|content| content.truncate(size as usize));
    }

    // ---- reads ----

    /// Reads the file until there are no more changes.
    pub async fn read(self: Arc<Log>, kernel: Arc<Kernel>, reader: Reader, mut rng: Rng) {
        let mut process = kernel.process();
        let mut open = None;
        while !self.state.lock().over {
            if let Some(fd) = open.take_if(|_| rng.chance(1, 3)) {
                calm(process.close(fd).await);
            }
            let is_new = open.is_none();
            let quiet = self.quiet(reader, is_new);
            let fd = match open {
                Some(fd) => fd,
                None => calm(process.open(PATH, O_RDONLY).await),
            };
            open = Some(fd);
            // While the file only grows, two reads at the same time find out more: Linux takes in a
            // new size before it drops the page with the old end.
            if rng.chance(1, if self.cuts { 8 } else { 2 }) {
                // Both processes use the same open file.
                let child = process.fork();
                let (mine, other) = tokio::join!(read_all(&process, fd), read_all(&child, fd));
                self.check(&mine, quiet, reader);
                self.check(&other, quiet, reader);
                child.exit().await;
            } else {
                let found = read_all(&process, fd).await;
                self.check(&found, quiet, reader);
            }
            if reader == Reader::OnSameMount {
                self.check_times(&process, fd).await;
            }
            tokio::time::sleep(Duration::from_millis(rng.below(30))).await;
        }
        process.exit().await;
    }

    /// The number of changes so far, if the content is certain for a read that begins now. `is_new`
    /// tells whether the reader is about to open the file.
    fn quiet(&self, reader: Reader, is_new: bool) -> Option<u64> {
        let state = self.state.lock();
        let seen = match reader {
            Reader::OnSameMount => true,
            Reader::OnOtherMount => is_new && state.committed == state.ended,
        };
        (seen && state.began == state.ended).then_some(state.ended)
    }

    /// O1: the file has the same times as after its last change, although that may have been
    /// committed since. Its blocks cover its content.
    async fn check_times(&self, process: &Process, fd: Fd) {
        let quiet = self.quiet(Reader::OnSameMount, false);
        let attr = calm(process.fstat(fd).await);
        let mut state = self.state.lock();
        let Some(ended) = quiet.filter(|ended| *ended == state.began) else { return };
        let times = [attr.mtime_ns, attr.ctime_ns];
        // The file has no holes, so a program such as `tar --sparse` must not find any.
        if attr.allocated < attr.size {
            violation(
                Oracle::Linearizability,
                format!("stat counts {} of {} bytes", attr.allocated, attr.size),
            );
        }
        if let Some((since, known)) = state.times.replace((ended, times))
            && since == ended
            && known != times
        {
            let what = "although nothing has changed the file";
            violation(
                Oracle::Linearizability,
                format!("mtime and ctime were {known:?} and are {times:?}, {what}"),
            );
        }
    }

    /// O3: checks what a read of the whole file has returned.
    fn check(&self, found: &[u8], quiet: Option<u64>, reader: Reader) {
        let state = self.state.lock();
        if quiet == Some(state.began) {
            stats::count("reads compared with the whole file");
            if found != state.content {
                let found = parts(found);
                let content = parts(&state.content);
                let what = "a read without a change at the same time";
                violation(
                    Oracle::Durability,
                    format!("{what} returns {found:?} of a file with {content:?}"),
                );
            }
            return;
        }
        stats::count("reads while the file was changed");
        for (value, part) in parts(found) {
            let written = state.written.get(&value);
            let is_right = |range: &Range<u64>| range.start <= part.start && part.end <= range.end;
            let excused = value == 0 && self.cuts && reader == Reader::OnOtherMount;
            if !excused && !written.is_some_and(is_right) {
                violation(
                    Oracle::Durability,
                    format!("a read returns {value} at {part:?}; that was written at {written:?}"),
                );
            }
        }
    }
}

async fn read_all(process: &Process, fd: Fd) -> Vec<u8> {
    calm(process.pread(fd, 0, BYTES_MAX as usize + 1).await)
}

/// The values of bytes, and where they are.
fn parts(bytes: &[u8]) -> Vec<(u8, Range<u64>)> {
    let mut at = 0;
    let parts = bytes.chunk_by(|a, b| a == b).map(|part| {
        let from = at;
        at += part.len() as u64;
        (part[0], from..at)
    });
    parts.collect()
}
