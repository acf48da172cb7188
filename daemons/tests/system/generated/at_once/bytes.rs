//! The steps of an actor that move bytes.

use super::actor::{Actor, IN_LOG, IN_RECORDS};
use super::contents::{self, LINE_BYTES, LINES_MAX, PATTERN_START, RECORD_BYTES, SOURCE, SPARED};
use crate::generated::program::{ACTORS, Handover, PAGE, Step, Verb, Way, text};
use crate::generated::trace::Verdict;
use crate::generated::{calls, transfer};
use rustix::io::Errno;
use std::sync::atomic::Ordering::SeqCst;

impl Actor<'_> {
    fn offset(&self, step: &Step) -> usize {
        PATTERN_START + step.at.offset(self.scale)
    }

    pub fn read(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, Some(libc::O_RDONLY))?;
        let read = |at: usize, len: usize| {
            let fd =
                self.begin(index, transfer::name(step.way, false), &format!(", {len} at {at}"));
            self.trace.must(self.trace.result(transfer::read(fd, step.way, at, len)))
        };
        let trace = self.trace;
        let at = self.offset(step);
        match step.file {
            IN_LOG => self.board.check_log(trace, || read(0, ACTORS * LINES_MAX * LINE_BYTES)),
            IN_RECORDS => self.board.check_records(trace, || read(0, PATTERN_START)).map(drop),
            _ => contents::check_pattern(trace, at, step.len, &read(at, step.len)?),
        }
    }

    pub fn write(&mut self, step: &Step) -> Verdict {
        let way = match (step.way, step.file) {
            // The manual promises appends of several mounts only for O_APPEND, which sendfile and
            // splice refuse.
            (Way::RwfAppend, _) | (Way::Sendfile | Way::Splice, IN_LOG) => Way::Positioned,
            (way, _) => way,
        };
        let step = &Step { way, ..*step };
        let index = self.pick(step, Some(libc::O_WRONLY))?;
        match (step.verb, step.file) {
            (Verb::BadBuffer | Verb::SizeLimit, _) => self.failing_write(index, step),
            (_, IN_LOG) => self.append(index, step),
            (_, IN_RECORDS) => {
                let Some((number, record)) = self.next_record() else { return Ok(()) };
                self.write_all(index, way, self.number * PAGE, &record)?;
                self.hand_over(index, step.handover)?;
                self.board.records(self.number).synced.store(number, SeqCst);
                Ok(())
            }
            _ => self.write_all(index, way, self.offset(step), text(self.offset(step), step.len)),
        }
    }

    fn write_all(&self, index: usize, way: Way, at: usize, bytes: &[u8]) -> Verdict {
        let fd =
            self.begin(index, transfer::name(way, true), &format!(", {} at {at}", bytes.len()));
        let written = self.trace.must(self.trace.result(transfer::write(fd, way, at, bytes)))?;
        self.trace.check(written == bytes.len(), "is short", String::new)
    }

    /// Writes a part of the pattern, or nothing to the log.
    fn failing_write(&self, index: usize, step: &Step) -> Verdict {
        let way = step.way;
        let at = self.offset(step);
        let len = step.len;
        let good = if step.file != IN_LOG && step.pick.is_multiple_of(3) { len / 2 } else { 0 };
        let arguments = format!(", {len} at {at}, {:?} after {good}", step.verb);
        let fd = self.begin(index, transfer::name(way, true), &arguments);
        let bytes = text(at, len);
        let (result, errno) = if step.verb == Verb::BadBuffer {
            (transfer::write_bad_buffer(fd, way, at, bytes, good), Errno::FAULT)
        } else {
            let limit = if step.file == IN_LOG { 0 } else { at + good };
            (transfer::with_size_limit(limit, || transfer::write(fd, way, at, bytes)), Errno::FBIG)
        };
        if self.trace.result(result) == Err(errno) {
            return Ok(());
        }
        self.trace.check(self.trace.must(result)? <= good, "writes too much", String::new)
    }

    fn append(&mut self, index: usize, step: &Step) -> Verdict {
        let progress = self.board.lines(self.number);
        let first = progress.begun.load(SeqCst);
        let end = LINES_MAX.min(first + 1 + step.len % 20);
        if first == end {
            return Ok(());
        }
        let lines: String = (first..end).map(|line| contents::line(self.number, line)).collect();
        progress.begun.store(end, SeqCst);
        self.write_all(index, step.way, 0, lines.as_bytes())?;
        if step.pick.is_multiple_of(2) {
            self.hand_over(index, step.handover)?;
            progress.synced.store(end, SeqCst);
        }
        Ok(())
    }

    fn next_record(&self) -> Option<(usize, [u8; RECORD_BYTES])> {
        let begun = &self.board.records(self.number).begun;
        let number = begun.load(SeqCst) + 1;
        let byte = u8::try_from(number + 1).ok()?;
        begun.store(number, SeqCst);
        Some((number, [byte; RECORD_BYTES]))
    }

    fn hand_over(&mut self, index: usize, how: Handover) -> Verdict {
        match how {
            _ if self.descriptors[index].flags & libc::O_DSYNC != 0 => Ok(()),
            Handover::ByClose => self.close(index),
            Handover::ByFdatasync => {
                self.trace.must(rustix::fs::fdatasync(self.begin(index, "fdatasync", "")))
            }
            Handover::ByFsync => self.trace.must(rustix::fs::fsync(self.begin(index, "fsync", ""))),
            Handover::ByUnlock => {
                self.unlock()?;
                self.trace.must(calls::lock(self.begin(index, "lock", ", Flock"), Verb::Flock))?;
                self.trace.must(calls::unlock(self.begin(index, "unlock", ""), Verb::Flock))
            }
        }
    }

    pub fn load(&mut self, step: &Step) -> Verdict {
        let index = self.pick_mapping(step, false)?;
        let load = |at, len| self.touch(index, "load", &format!(", {len} at {at}")).load(at, len);
        if step.file == IN_RECORDS {
            let read = || self.trace.must(load(0, PATTERN_START));
            return self.board.check_records(self.trace, read).map(drop);
        }
        let at = self.offset(step);
        let len = step.len;
        match load(at, len) {
            Err(Errno::FAULT) if at + len > SPARED => Ok(()),
            found => contents::check_pattern(self.trace, at, len, &self.trace.must(found)?),
        }
    }

    pub fn store(&mut self, step: &Step) -> Verdict {
        let index = self.pick_mapping(step, true)?;
        let store = |at, bytes: &[u8]| {
            self.touch(index, "store", &format!(", {} at {at}", bytes.len())).store(at, bytes)
        };
        if step.file == IN_RECORDS {
            let Some((number, record)) = self.next_record() else { return Ok(()) };
            self.trace.must(store(self.number * PAGE, &record))?;
            self.msync(index)?;
            self.board.records(self.number).synced.store(number, SeqCst);
            return Ok(());
        }
        let at = self.offset(step);
        let len = step.len;
        match store(at, text(at, len)) {
            Err(Errno::FAULT) if at + len > SPARED => Ok(()),
            stored => self.trace.must(stored),
        }
    }

    /// Copies a part of the pattern from `source` to `data`, or from `data` to a file of this
    /// actor.
    pub fn copy(&mut self, step: &Step) -> Verdict {
        let trace = self.trace;
        let at = self.offset(step);
        let len = step.len;
        let is_inwards = step.pick.is_multiple_of(2);
        let (name, flags, access) = match is_inwards {
            true => (SOURCE.to_owned(), libc::O_RDONLY, libc::O_WRONLY),
            false => {
                let flags = libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC;
                (format!("copy{}", self.number), flags, libc::O_RDONLY)
            }
        };
        let index = self.pick(step, Some(access))?;
        self.say(&format!("open({name})"));
        let other = trace.must(calls::open(&self.dir.join(&name), flags))?;
        let direction = if is_inwards { "from" } else { "to" };
        let fd =
            self.begin(index, "copy_file_range", &format!(", {len} at {at}, {direction} {name}"));
        if is_inwards {
            return trace.must(trace.result(transfer::copy((&other, at), (fd, at), len))).map(drop);
        }
        let copied = trace.must(trace.result(transfer::copy((fd, at), (&other, 0), len)))?;
        let found = trace.must(transfer::read(&other, Way::Positioned, 0, len))?;
        trace.check(found.len() == copied, "copies another length", || found.len().to_string())?;
        contents::check_pattern(trace, at, len, &found)
    }
}
