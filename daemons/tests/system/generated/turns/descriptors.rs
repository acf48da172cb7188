//! Descriptors and their locks, and the hand-over of what was written through them.

use super::{FILES, MOUNTS, Turns, Twins};
use crate::generated::calls::{self, SETTABLE};
use crate::generated::program::{Handover, Step, Verb, allows, flags_text};
use crate::generated::trace::Verdict;
use std::os::fd::OwnedFd;

/// Flags that the local twin gets. The others would only slow it down, or demand aligned buffers.
const LOCAL: i32 = !(libc::O_DIRECT | libc::O_SYNC);

pub struct Descriptor {
    pub number: usize,
    pub mount: usize,
    pub file: usize,
    pub flags: i32,
    pub fds: Twins<OwnedFd>,
    /// Bytes were written through it that the other mount need not see yet.
    pub has_written: bool,
    /// The same for bytes of a mapping that is gone. Only a sync hands them over.
    pub has_stored: bool,
    /// The kind of its lock. A file has only one lock at a time, so no step waits.
    lock: Option<Verb>,
}

impl Turns<'_> {
    /// The index of a descriptor of the step's mount and file that allows this access.
    pub fn pick(&mut self, step: &Step, access: Option<i32>) -> Verdict<usize> {
        let fits = |open: &Descriptor| {
            (open.mount, open.file) == (step.mount(), step.file) && allows(open.flags, access)
        };
        match step.choose(&self.descriptors, fits) {
            Some(index) => Ok(index),
            None => self.open(step, step.flags_for(access)),
        }
    }

    pub fn open(&mut self, step: &Step, flags: i32) -> Verdict<usize> {
        let mount = step.mount();
        let file = step.file;
        let number = self.next_number();
        let name = FILES[file];
        let local = self.dirs.local.join(FILES[file]);
        let flags = if local.exists() { flags } else { flags | libc::O_CREAT };
        let text = flags_text(flags);
        self.trace.say(&format!("{}: fd{number} = open({name}, {text})", MOUNTS[mount]));
        let real = self.trace.must(calls::open(&self.dirs.mounts[mount].join(name), flags))?;
        let fds = Twins { real, local: calls::open(&local, flags & LOCAL).unwrap() };
        let has_written = false;
        let has_stored = false;
        let lock = None;
        let open = Descriptor { number, mount, file, flags, fds, has_written, has_stored, lock };
        self.descriptors.push(open);
        Ok(self.descriptors.len() - 1)
    }

    pub fn close(&mut self, index: usize) -> Verdict {
        // A close would end some locks of other descriptors, and not those that a mapping keeps.
        self.unlock(self.descriptors[index].file)?;
        if self.descriptors[index].has_stored {
            self.sync(index, false)?;
        }
        self.begin(index, "close", "");
        self.trace.must(calls::close(self.descriptors.remove(index).fds.real))
    }

    pub fn set_flags(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, None)?;
        let flags = self.descriptors[index].flags & !SETTABLE | step.flags & SETTABLE;
        let fds = self.begin(index, "set_flags", &flags_text(flags));
        self.trace.must(calls::set_flags(&fds.real, flags))?;
        calls::set_flags(&fds.local, flags & LOCAL).unwrap();
        self.descriptors[index].flags = flags;
        Ok(())
    }

    pub fn stat(&mut self, index: usize) -> Verdict {
        self.both(index, "fstat", "", calls::size).map(drop)
    }

    pub fn sync(&mut self, index: usize, only_data: bool) -> Verdict {
        self.trace.must(match only_data {
            true => rustix::fs::fdatasync(&self.begin(index, "fdatasync", "").real),
            false => rustix::fs::fsync(&self.begin(index, "fsync", "").real),
        })?;
        let open = &mut self.descriptors[index];
        open.has_written = false;
        open.has_stored = false;
        Ok(())
    }

    pub fn lock(&mut self, index: usize, kind: Verb) -> Verdict {
        self.unlock(self.descriptors[index].file)?;
        self.trace
            .must(calls::lock(&self.begin(index, "lock", &format!("{kind:?}")).real, kind))?;
        self.descriptors[index].lock = Some(kind);
        Ok(())
    }

    pub fn unlock(&mut self, file: usize) -> Verdict {
        for index in 0..self.descriptors.len() {
            let open = &mut self.descriptors[index];
            if let Some(kind) = open.lock.take_if(|_| open.file == file) {
                open.has_written = false;
                self.trace.must(calls::unlock(&self.begin(index, "unlock", "").real, kind))?;
            }
        }
        Ok(())
    }

    /// Makes all that a mount has written to a file visible to other mounts.
    pub fn hand_over(&mut self, mount: usize, file: usize, how: Handover) -> Verdict {
        self.sync_mappings(mount, file)?;
        for index in (0..self.descriptors.len()).rev() {
            let open = &self.descriptors[index];
            if (open.mount, open.file) != (mount, file) || !(open.has_written || open.has_stored) {
                continue;
            }
            match how {
                Handover::ByFdatasync => self.sync(index, true)?,
                Handover::ByClose => self.close(index)?,
                Handover::ByUnlock if !open.has_stored => {
                    if open.lock.is_none() {
                        let kind = [Verb::Flock, Verb::PosixLock, Verb::OfdLock][open.number % 3];
                        self.lock(index, kind)?;
                    }
                    self.unlock(file)?;
                }
                Handover::ByFsync | Handover::ByUnlock => self.sync(index, false)?,
            }
        }
        Ok(())
    }
}
