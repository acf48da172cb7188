//! One process, with its descriptors, mappings and lock.

use super::contents::{Board, DATA, LOG, PATTERN_START, SPARED};
use crate::generated::calls::{self, SETTABLE};
use crate::generated::mapping::Mapping;
use crate::generated::program::{Step, Verb, allows, flags_text};
use crate::generated::stage::Dirs;
use crate::generated::trace::{Trace, Verdict};
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

/// An actor with more descriptors or mappings than this gives up its oldest.
const KEPT_MAX: usize = 6;

/// The meanings of `Step::file` besides 0, which is the pattern.
pub const IN_LOG: usize = 1;
pub const IN_RECORDS: usize = 2;

pub struct Descriptor {
    name: &'static str,
    pub flags: i32,
    pub fd: OwnedFd,
    lock: Option<Verb>,
}

pub struct Actor<'a> {
    pub trace: &'a Trace,
    pub dir: &'a Path,
    pub board: &'a Board,
    pub number: usize,
    pub scale: usize,
    pub descriptors: Vec<Descriptor>,
    /// All are of `data`, and are listed with the flags of their descriptors.
    mappings: Vec<(Mapping, i32)>,
}

impl<'a> Actor<'a> {
    pub fn new(
        trace: &'a Trace,
        dirs: &'a Dirs,
        board: &'a Board,
        number: usize,
        scale: usize,
    ) -> Actor<'a> {
        let dir = &dirs.mounts[number % 2];
        let descriptors = Vec::new();
        let mappings = Vec::new();
        Actor { trace, dir, board, number, scale, descriptors, mappings }
    }

    pub fn step(&mut self, step: &Step) -> Verdict {
        use Verb::*;
        match step.verb {
            Open => self.open(file_name(step), step.flags).map(drop),
            Close => self.pick(step, None).and_then(|index| self.close(index)),
            Read => self.read(step),
            Write | BadBuffer | SizeLimit | OverQuota => self.write(step),
            MapShared | MapPrivate => self.map(step, libc::O_RDONLY).map(drop),
            Load => self.load(step),
            Store => self.store(step),
            Msync => self.pick_mapping(step, false).and_then(|index| self.msync(index)),
            Unmap => self.pick_mapping(step, false).and_then(|index| self.unmap(index)),
            CopyRange => self.copy(&Step { file: 0, ..*step }),
            Allocate | KeepSize | PunchHole | ZeroRange | Truncate => self.resize(step),
            Fstat | SeekEnd | SeekData | SeekHole => self.measure(&Step { file: 0, ..*step }),
            Unlock => self.unlock(),
            SetFlags | Fsync | DropCache | Flock | PosixLock | OfdLock => self.control(step),
        }
    }

    /// Closes everything, which makes all its lines visible.
    pub fn end(mut self) -> Verdict {
        while !self.mappings.is_empty() {
            self.unmap(0)?;
        }
        while !self.descriptors.is_empty() {
            self.close(0)?;
        }
        let lines = self.board.lines(self.number);
        lines.synced.store(lines.begun.load(SeqCst), SeqCst);
        Ok(())
    }

    fn control(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, None)?;
        let result = match step.verb {
            Verb::Fsync => rustix::fs::fsync(self.begin(index, "fsync", "")),
            Verb::DropCache => calls::drop_cache(self.begin(index, "drop_cache", "")),
            Verb::SetFlags => {
                let flags = self.descriptors[index].flags & !SETTABLE | step.flags & SETTABLE;
                let to = format!(", {}", flags_text(flags));
                let result = calls::set_flags(self.begin(index, "set_flags", &to), flags);
                self.descriptors[index].flags = flags;
                result
            }
            kind => {
                // An actor that waits has no lock, so the actors cannot deadlock.
                self.unlock()?;
                self.descriptors[index].lock = Some(kind);
                calls::lock(self.begin(index, "lock", &format!(", {kind:?}")), kind)
            }
        };
        self.trace.must(result)
    }

    fn resize(&mut self, step: &Step) -> Verdict {
        let index = self.pick(&Step { file: 0, ..*step }, Some(libc::O_WRONLY))?;
        let verb = step.verb;
        let at = SPARED + step.at.offset(self.scale);
        let len = step.len;
        self.trace.must(if verb == Verb::Truncate {
            rustix::fs::ftruncate(self.begin(index, "ftruncate", &format!(", {at}")), at as u64)
        } else {
            let fd = self.begin(index, "fallocate", &format!(", {verb:?}, {len} at {at}"));
            calls::allocate(fd, verb, at, len)
        })
    }

    /// The file does not end in the spared bytes, and they have no hole.
    fn measure(&mut self, step: &Step) -> Verdict {
        let index = self.pick(step, None)?;
        let at = PATTERN_START + step.at.offset(self.scale);
        let fd = |name, arguments| self.begin(index, name, arguments);
        let from = format!(", {at}");
        let found = self.trace.result(match step.verb {
            Verb::Fstat => calls::size(fd("fstat", "")),
            Verb::SeekEnd => calls::seek(fd("seek_end", ""), SeekFrom::End(0)),
            Verb::SeekHole => calls::seek(fd("seek_hole", &from), SeekFrom::Hole(at as u64)),
            _ => calls::seek(fd("seek_data", &from), SeekFrom::Data(at as u64)),
        });
        if found == Err(Errno::NXIO) && at >= SPARED {
            return Ok(());
        }
        let found = self.trace.must(found)?;
        let is_right = match step.verb {
            Verb::SeekData => found == at || at >= SPARED,
            _ => found >= SPARED,
        };
        self.trace.check(is_right, "misses data", || format!("all below {SPARED} is data"))
    }

    pub fn pick(&mut self, step: &Step, access: Option<i32>) -> Verdict<usize> {
        let name = file_name(step);
        // A write must append to the log, and must not append to `data`.
        let writes = access == Some(libc::O_WRONLY);
        let append = if name == LOG { libc::O_APPEND } else { 0 };
        let fitted = |flags: i32| if writes { flags & !libc::O_APPEND | append } else { flags };
        let fits = |open: &Descriptor| {
            open.name == name && allows(open.flags, access) && fitted(open.flags) == open.flags
        };
        match step.choose(&self.descriptors, fits) {
            Some(index) => Ok(index),
            None => self.open(name, fitted(step.flags_for(access))),
        }
    }

    fn open(&mut self, name: &'static str, flags: i32) -> Verdict<usize> {
        if self.descriptors.len() == KEPT_MAX {
            self.close(0)?;
        }
        let flags = flags & !libc::O_TRUNC;
        self.say(&format!("open({name}, {})", flags_text(flags)));
        let fd = self.trace.must(calls::open(&self.dir.join(name), flags))?;
        self.descriptors.push(Descriptor { name, flags, fd, lock: None });
        Ok(self.descriptors.len() - 1)
    }

    pub fn close(&mut self, index: usize) -> Verdict {
        // A mapping would keep the lock of its descriptor.
        self.unlock()?;
        self.begin(index, "close", "");
        self.trace.must(calls::close(self.descriptors.remove(index).fd))
    }

    pub fn unlock(&mut self) -> Verdict {
        for index in 0..self.descriptors.len() {
            if let Some(kind) = self.descriptors[index].lock.take() {
                self.trace.must(calls::unlock(self.begin(index, "unlock", ""), kind))?;
            }
        }
        Ok(())
    }

    pub fn pick_mapping(&mut self, step: &Step, stores: bool) -> Verdict<usize> {
        let fits = |(map, _): &(Mapping, i32)| !stores || (map.is_writable && map.is_shared);
        match step.choose(&self.mappings, fits) {
            Some(index) => Ok(index),
            None => self.map(step, if stores { libc::O_RDWR } else { libc::O_RDONLY }),
        }
    }

    fn map(&mut self, step: &Step, access: i32) -> Verdict<usize> {
        if self.mappings.len() == KEPT_MAX {
            self.unmap(0)?;
        }
        let index = self.pick(&Step { file: 0, ..*step }, Some(access))?;
        let flags = self.descriptors[index].flags;
        let is_shared = step.verb != Verb::MapPrivate;
        let fd =
            self.begin(index, "mmap", if is_shared { ", MAP_SHARED" } else { ", MAP_PRIVATE" });
        self.mappings.push((self.trace.must(Mapping::new(fd, flags, is_shared))?, flags));
        Ok(self.mappings.len() - 1)
    }

    pub fn msync(&self, index: usize) -> Verdict {
        self.trace.must(self.touch(index, "msync", "").sync())
    }

    /// Syncs first, so that no page is dirty when the mounts are compared.
    fn unmap(&mut self, index: usize) -> Verdict {
        self.msync(index)?;
        self.touch(index, "munmap", "");
        self.mappings.remove(index);
        Ok(())
    }

    /// Notes a call through a descriptor in the trace.
    pub fn begin(&self, index: usize, call: &str, arguments: &str) -> &OwnedFd {
        let Descriptor { name, flags, fd, .. } = &self.descriptors[index];
        self.say(&format!("{call}({name} {}{arguments})", flags_text(*flags)));
        fd
    }

    /// Notes the use of a mapping in the trace.
    pub fn touch(&self, index: usize, call: &str, arguments: &str) -> &Mapping {
        let (mapping, flags) = &self.mappings[index];
        self.say(&format!("{call}(map of {}{arguments})", flags_text(*flags)));
        mapping
    }

    pub fn say(&self, call: &str) {
        self.trace.say(&format!("{}{}: {call}", ["a", "b"][self.number % 2], self.number));
    }
}

fn file_name(step: &Step) -> &'static str {
    if step.file == IN_LOG { LOG } else { DATA }
}
