//! Two mounts take turns, and each call is also made in a local directory and must have the same
//! result there.
//!
//! Before a mount touches a file, the other one hands its written bytes over by a call that the
//! manual names. Nothing else is put between the steps: a stat or a pause could hide that a kernel
//! has an old size or old pages.

mod bytes;
mod descriptors;
mod failures;
mod mappings;

use super::program::{Handover, Program, Step, Verb};
use super::stage::{Dirs, Failure, Stage};
use super::trace::{Shown, Trace, Verdict};
use super::{calls, transfer};
use descriptors::Descriptor;
use mappings::Mapped;
use rustix::fs::SeekFrom;
use rustix::io::{Errno, Result};
use std::os::fd::OwnedFd;

const MOUNTS: [&str; 2] = ["a", "b"];
const FILES: [&str; 2] = ["f", "g"];

pub fn run(stage: &mut Stage, program: &Program) -> std::result::Result<(), Failure> {
    let is_tight = program.steps.iter().any(|step| step.verb == Verb::OverQuota);
    stage.in_new_dir(is_tight, |stage, dirs| {
        stage.watch(vec![Box::new(|trace| {
            match Turns::new(trace, dirs).run(program) {
                // The manual lets a write fail before the limit, while another mount has room set
                // aside.
                Err(fault) if is_tight && fault.kind.ends_with("gives EDQUOT") => {
                    println!("A program ends without a verdict: {}", fault.kind);
                    Ok(())
                }
                verdict => verdict,
            }
        })])
    })
}

/// What a mount and the local directory each have.
struct Twins<T> {
    real: T,
    local: T,
}

struct Turns<'a> {
    trace: &'a Trace,
    dirs: &'a Dirs,
    descriptors: Vec<Descriptor>,
    mappings: Vec<Mapped>,
    /// Numbers the descriptors, mappings and writes.
    serial: usize,
}

impl<'a> Turns<'a> {
    fn new(trace: &'a Trace, dirs: &'a Dirs) -> Turns<'a> {
        let descriptors = Vec::new();
        let mappings = Vec::new();
        Turns { trace, dirs, descriptors, mappings, serial: 0 }
    }

    fn run(&mut self, program: &Program) -> Verdict {
        self.trace.say("a: mkdir(.)");
        self.trace.must(rustix::fs::mkdir(&self.dirs.mounts[0], 0o755.into()))?;
        for step in &program.steps {
            self.step(&Step { file: step.file.min(1), ..*step })?;
        }
        self.compare_all()
    }

    fn step(&mut self, step: &Step) -> Verdict {
        use Verb::*;
        let touches = match step.verb {
            Open => step.flags & libc::O_TRUNC != 0,
            Close | SetFlags | Unmap | Msync | Fsync | Unlock | DropCache => false,
            _ => true,
        };
        if touches {
            self.hand_over(1 - step.mount(), step.file, step.handover)?;
        }
        match step.verb {
            Open => self.open(step, step.flags).map(drop),
            Close => self.pick(step, None).and_then(|index| self.close(index)),
            SetFlags => self.set_flags(step),
            Read => self.read(step),
            Write => self.write(step),
            BadBuffer | SizeLimit | OverQuota => self.failing_write(step),
            MapShared | MapPrivate => self.map(step, libc::O_RDONLY).map(drop),
            Unmap | Load | Store | Msync => self.use_mapping(step),
            CopyRange => self.copy(step),
            SeekData | SeekHole => self.seek_in_holes(step),
            Allocate | KeepSize | PunchHole | ZeroRange => self.allocate(step),
            Truncate => self.truncate(step),
            Fstat => self.pick(step, None).and_then(|index| self.stat(index)),
            Fsync => self.pick(step, None).and_then(|index| self.sync(index, false)),
            Flock | PosixLock | OfdLock => {
                self.pick(step, None).and_then(|index| self.lock(index, step.verb))
            }
            Unlock => self.unlock(step.file),
            SeekEnd => {
                let index = self.pick(step, None)?;
                self.both(index, "seek_end", "", |fd| calls::seek(fd, SeekFrom::End(0))).map(drop)
            }
            DropCache => {
                let index = self.pick(step, None)?;
                self.both(index, "drop_cache", "", calls::drop_cache).map(drop)
            }
        }
    }

    /// At the end every mapping and every mount must show the local content.
    fn compare_all(&mut self) -> Verdict {
        for (mount, file) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            self.hand_over(mount, file, Handover::ByFsync)?;
        }
        for index in 0..self.mappings.len() {
            self.load(index, 0, usize::MAX)?;
        }
        let [a, b] = &self.dirs.mounts;
        for (who, dir) in [("judge", &self.dirs.judge), ("a", a), ("b", b)] {
            for name in FILES.into_iter().filter(|name| self.dirs.local.join(name).exists()) {
                self.trace.say(&format!("{who}: read_file({name})"));
                let real = self.trace.result(transfer::content(&dir.join(name)));
                self.compare_bytes(0, real, transfer::content(&self.dirs.local.join(name)))?;
            }
        }
        Ok(())
    }

    /// Makes a call through a descriptor and its twin. Returns the result if both have succeeded.
    fn both<T: Shown>(
        &self,
        index: usize,
        name: &str,
        arguments: &str,
        call: impl Fn(&OwnedFd) -> Result<T>,
    ) -> Verdict<Option<T>> {
        let fds = self.begin(index, name, arguments);
        self.compare(self.trace.result(call(&fds.real)), &call(&fds.local))
    }

    /// Notes a call through a descriptor in the trace.
    fn begin(&self, index: usize, name: &str, arguments: &str) -> &Twins<OwnedFd> {
        let Descriptor { mount, number, fds, .. } = &self.descriptors[index];
        let comma = if arguments.is_empty() { "" } else { ", " };
        self.trace.say(&format!("{}: {name}(fd{number}{comma}{arguments})", MOUNTS[*mount]));
        fds
    }

    fn compare<T: Shown>(&self, real: Result<T>, local: &Result<T>) -> Verdict<Option<T>> {
        if real.shown() == local.shown() {
            return Ok(real.ok());
        }
        self.trace.must(real)?;
        Err(self.trace.fault("has another result", format!("locally {}", local.shown())))
    }

    fn compare_bytes(
        &self,
        at: usize,
        real: Result<Vec<u8>>,
        local: Result<Vec<u8>>,
    ) -> Verdict<usize> {
        let real = self.compare(real, &local)?.unwrap_or_default();
        self.trace.check_bytes(at, &real, &[&local.unwrap_or_default()])?;
        Ok(real.len())
    }

    fn content(&self, file: usize) -> Vec<u8> {
        match transfer::content(&self.dirs.local.join(FILES[file])) {
            Err(Errno::NOENT) => Vec::new(),
            content => content.unwrap(),
        }
    }

    fn size(&self, file: usize) -> usize {
        self.dirs.local.join(FILES[file]).metadata().map_or(0, |local| local.len() as usize)
    }

    fn next_number(&mut self) -> usize {
        self.serial += 1;
        self.serial
    }
}
