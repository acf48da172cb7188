//! Writes that fail. How far such a write gets differs between filesystems, so it is made only on
//! the mount. It may change nothing but its own range, and the local file then takes over what the
//! third mount shows.

use super::{FILES, Turns};
use crate::generated::program::{Handover, PAGE, Step, Verb, allows};
use crate::generated::stage::QUOTA_BYTES;
use crate::generated::trace::Verdict;
use crate::generated::{calls, transfer};
use rustix::io::Errno;
use std::os::unix::fs::FileExt;

impl Turns<'_> {
    pub fn failing_write(&mut self, step: &Step) -> Verdict {
        let verb = step.verb;
        let way = step.way;
        let size = self.size(step.file);
        if verb == Verb::OverQuota {
            // With this write the mount may drop earlier ones that it has not stored.
            for file in 0..FILES.len() {
                self.hand_over(step.mount(), file, Handover::ByFsync)?;
            }
            self.hand_over(1 - step.mount(), 1 - step.file, Handover::ByFsync)?;
        }
        let index = self.pick(step, Some(libc::O_WRONLY))?;
        let len = if verb == Verb::OverQuota { QUOTA_BYTES + PAGE } else { step.len };
        let at = step.at.offset(size);
        let bytes = self.new_bytes(len);
        let start = if self.appends(index, way) { size } else { at };
        let good = if step.pick.is_multiple_of(3) { len / 2 } else { 0 };
        let trouble = match verb {
            Verb::BadBuffer => format!("buffer ends after {good}"),
            Verb::SizeLimit => format!("RLIMIT_FSIZE {}", start + good),
            _ => "over the quota".into(),
        };
        let arguments = format!("{len} at {at}, {trouble}");
        let fd = &self.begin(index, transfer::name(way, true), &arguments).real;
        let write = || transfer::write(fd, way, at, bytes);
        let (result, errno) = match verb {
            Verb::BadBuffer => (transfer::write_bad_buffer(fd, way, at, bytes, good), Errno::FAULT),
            Verb::SizeLimit => (transfer::with_size_limit(start + good, write), Errno::FBIG),
            _ => (write(), Errno::DQUOT),
        };
        let mut written = match self.trace.result(result) {
            Err(found) if found == errno => 0,
            // sendfile and splice refuse to append.
            Err(Errno::INVAL) if verb == Verb::OverQuota && self.appends(index, way) => 0,
            result => self.trace.must(result)?,
        };
        if verb != Verb::OverQuota {
            // The kernel compares the limit with its own estimate of an append's offset.
            let most = if verb == Verb::SizeLimit && self.appends(index, way) { len } else { good };
            self.trace.check(written <= most, "writes too much", String::new)?;
            self.descriptors[index].has_written = true;
            self.hand_over(step.mount(), step.file, Handover::ByFsync)?;
        } else {
            self.collect_errors(step)?;
            written = 0;
        }
        self.take_over(step.file, start, bytes, written)?;
        if verb == Verb::OverQuota { self.make_room(step.file, size) } else { Ok(()) }
    }

    /// Each writer of the file reports a failed write-back once.
    fn collect_errors(&mut self, step: &Step) -> Verdict {
        let expected = |verdict: Verdict| match verdict {
            Err(fault) if fault.kind.ends_with("gives EDQUOT") => Ok(()),
            verdict => verdict,
        };
        let place = (step.mount(), step.file);
        for index in 0..self.descriptors.len() {
            let open = &self.descriptors[index];
            if (open.mount, open.file) == place && allows(open.flags, Some(libc::O_WRONLY)) {
                expected(self.sync(index, false))?;
            }
        }
        for index in 0..self.mappings.len() {
            if (self.mappings[index].mount, self.mappings[index].file) == place {
                expected(self.msync(index))?;
            }
        }
        Ok(())
    }

    /// Judges the file after a write of `bytes` at `at`, of which the first `written` are certain.
    fn take_over(&mut self, file: usize, at: usize, bytes: &[u8], written: usize) -> Verdict {
        let mut least = self.content(file);
        let mut most = least.clone();
        for (content, bytes) in [(&mut least, &bytes[..written]), (&mut most, bytes)] {
            if !bytes.is_empty() {
                content.resize(content.len().max(at + bytes.len()), 0);
                content[at..at + bytes.len()].copy_from_slice(bytes);
            }
        }
        self.trace.say(&format!("judge: read_after_failure({})", FILES[file]));
        let found = transfer::content(&self.dirs.judge.join(FILES[file]));
        let found = self.trace.must(self.trace.result(found))?;
        let sizes = least.len()..=most.len();
        self.trace
            .check(sizes.contains(&found.len()), "has a wrong size", || format!("{sizes:?}"))?;
        least.resize(most.len(), 0);
        self.trace.check_bytes(0, &found, &[&least, &most])?;
        let local = calls::open(&self.dirs.local.join(FILES[file]), libc::O_WRONLY).unwrap();
        std::fs::File::from(local).write_all_at(&found, 0).unwrap();
        Ok(())
    }

    /// Cuts off what a write has added up to the quota.
    fn make_room(&mut self, file: usize, size: usize) -> Verdict {
        if self.size(file) > size {
            self.trace.say(&format!("judge: truncate({}, {size})", FILES[file]));
            for dir in [&self.dirs.judge, &self.dirs.local] {
                let fd = self.trace.must(calls::open(&dir.join(FILES[file]), libc::O_WRONLY))?;
                self.trace.must(rustix::fs::ftruncate(fd, size as u64))?;
            }
        }
        Ok(())
    }
}
