//! Random programs of system calls. Each runs on the model of the Linux kernel in the simulator
//! (`sim/scenarios/mounts/src/coherence/conformance.rs`), and on the real kernel above real daemons
//! (`daemons/tests/system/conformance.rs`). Every call must have the same result on both.
//!
//! A program has three processes, which make their calls one after another. Each call is drawn from
//! the program's number and from the results of the earlier calls, so most calls use names and
//! descriptors that exist. The calls with their results are the program's trace. [`expected_hash`]
//! has a hash of the trace of each program, as the model makes it.
//!
//! A few programs use two mounts in turns. Before the other mount has its turn, the program syncs
//! its files, and waits until cached names and attributes have expired.
//!
//! Not drawn: calls at the same time, memory mappings, locks, extended attributes, `..` in paths,
//! and O_CREAT with O_DIRECTORY, whose result depends on the version of Linux.

mod call;
mod choice;
mod names;
mod trace;

pub use call::{Answer, Call, Entry, Flags, Mode, Position};
pub use call::{O_ACCMODE, O_APPEND, O_CREAT, O_DIRECTORY, O_EXCL, O_NOFOLLOW, O_TRUNC};
pub use call::{O_RDONLY, O_RDWR, O_WRONLY, RENAME_EXCHANGE, RENAME_NOREPLACE};

use crate::draw::{Draw, SplitMix};
use crate::ops::Kind;
use mooseng_core::errno::Errno;
use names::Names;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use trace::Trace;

/// Number of the last program that [`expected_hash`] knows. The first one is 1.
pub const PROGRAMS: u64 = 1000;
/// Number of processes of a program.
pub const PROCESSES: usize = 3;
/// Mode of the program's directory, and of all files and directories that it creates. The usual
/// umasks change nothing in it.
pub const CREATION_MODE: u32 = 0o700;
/// How long [`Call::Wait`] takes: longer than a mount caches names and attributes.
pub const WAIT: Duration = Duration::from_millis(1300);

/// Calls that are drawn for each program.
const CALLS: u32 = 60;
/// One in this many programs uses two mounts.
const TWO_MOUNTS_ONE_IN: u64 = 25;
/// A hash of the trace of each program: 16 hexadecimal digits in a line.
/// `mooseng-sim conformance --write` writes the file.
const HASHES: &str = include_str!("hashes.txt");

/// The hash of a program's trace, as the model of the kernel makes it. `None` if the file lacks the
/// program.
pub fn expected_hash(number: u64) -> Option<u64> {
    let line = usize::try_from(number.checked_sub(1)?).ok()?;
    u64::from_str_radix(HASHES.lines().nth(line)?, 16).ok()
}

/// A descriptor of a process.
#[derive(Clone, Debug)]
struct Open {
    process: usize,
    /// Whether this is a directory, as far as the results of calls tell.
    is_directory: bool,
    reads: bool,
    writes: bool,
    /// If this is a directory: position 0, and the position after each `Readdir`.
    positions: Vec<u64>,
}

/// A program while it runs. The caller carries out the call that [`Program::next_call`] returns,
/// and passes its result to [`Program::ended`], until there are no more calls.
pub struct Program {
    draw: SplitMix,
    /// Whether most calls read and write one file. Otherwise most calls are about names.
    is_about_content: bool,
    mounts: usize,
    /// The mount that has its turn.
    mount: usize,
    /// Number of calls that are still to be drawn.
    left: u32,
    /// Calls that come before the next one is drawn, each with its process.
    queue: VecDeque<(usize, Call)>,
    /// The call that is being carried out.
    call: Option<(usize, Call)>,
    /// Descriptors by number. No number is used twice.
    open: BTreeMap<u32, Open>,
    last_file: u32,
    names: Names,
    trace: Trace,
}

impl Program {
    /// The program with this number, at its beginning.
    pub fn new(number: u64) -> Program {
        let mut draw = SplitMix(number);
        Program {
            is_about_content: draw.chance(1, 2),
            draw,
            mounts: if number.is_multiple_of(TWO_MOUNTS_ONE_IN) { 2 } else { 1 },
            mount: 0,
            left: CALLS,
            queue: VecDeque::new(),
            call: None,
            open: BTreeMap::new(),
            last_file: 0,
            names: Names::default(),
            trace: Trace::default(),
        }
    }

    /// Index of the mount that a process uses: 0 or 1.
    pub fn mount_of(&self, process: usize) -> usize {
        usize::from(self.mounts == 2 && process == 2)
    }

    /// The next call, and the process that makes it. `None` at the end of the program.
    pub fn next_call(&mut self) -> Option<(usize, Call)> {
        if self.queue.is_empty() {
            self.left = self.left.checked_sub(1)?;
            if self.mounts == 2 && self.draw.chance(1, 30) {
                self.change_mount();
            } else {
                let mut processes: Vec<usize> = (0..PROCESSES).collect();
                processes.retain(|process| self.mount_of(*process) == self.mount);
                let process = self.one_of(&processes);
                let call = self.choose(process);
                self.queue.push_back((process, call));
            }
        }
        self.call = self.queue.pop_front();
        self.call.clone()
    }

    /// Must be called with the result of each call.
    pub fn ended(&mut self, outcome: Result<Answer, Errno>) {
        let (process, call) = self.call.take().expect("a call is being carried out");
        if let Call::Close { file } = &call {
            // The descriptor is closed even if close(2) returns an error.
            self.open.remove(file);
        }
        if let Ok(answer) = &outcome {
            self.names.learn(process, &call);
            self.learn(process, &call, answer);
        }
        self.trace.add(process, &call, &outcome);
    }

    /// Updates the descriptors after a call that has succeeded.
    fn learn(&mut self, process: usize, call: &Call, answer: &Answer) {
        match (call, answer) {
            (Call::Open { flags, file, .. }, _) => {
                let access = flags.0 & O_ACCMODE;
                let is_directory = flags.has(O_DIRECTORY);
                let reads = access != O_WRONLY && !is_directory;
                let writes = access != O_RDONLY;
                let positions = vec![0];
                self.open.insert(*file, Open { process, is_directory, reads, writes, positions });
            }
            (Call::Dup { file, to, copy }, _) => {
                let open = Open { process: *to, ..self.open[file].clone() };
                self.open.insert(*copy, open);
            }
            (Call::Fstat { file }, Answer::Stat(stat)) if stat.kind == Kind::Directory => {
                if let Some(open) = self.open.get_mut(file) {
                    open.is_directory = true;
                }
            }
            (Call::Readdir { file, .. }, Answer::Entries(_, position)) => {
                if let Some(open) = self.open.get_mut(file) {
                    open.positions.push(position.0);
                }
            }
            _ => {}
        }
    }

    /// Descriptors of processes whose mount has its turn.
    fn on_this_mount(&self) -> Vec<(u32, Open)> {
        let all = self.open.iter().map(|(file, open)| (*file, open.clone()));
        all.filter(|(_, open)| self.mount_of(open.process) == self.mount).collect()
    }

    /// Queues the calls that pass the turn to the other mount and let that mount see all changes.
    ///
    /// The processes of the next mount leave and close their directories. The previous mount may
    /// have removed them, and the results of calls on a removed directory depend on timing.
    fn change_mount(&mut self) {
        for (file, open) in self.on_this_mount() {
            // The result of fstat tells whether this is a directory.
            let call = if open.writes { Call::Fsync { file } } else { Call::Fstat { file } };
            self.queue.push_back((open.process, call));
        }
        self.queue.push_back((0, Call::Wait));
        self.mount = 1 - self.mount;
        for process in 0..PROCESSES {
            if self.mount_of(process) == self.mount && self.names.has_moved(process) {
                self.queue.push_back((process, Call::Chdir { path: "/".to_owned() }));
            }
        }
        for (file, open) in self.on_this_mount() {
            let call = if open.is_directory { Call::Close { file } } else { Call::Fstat { file } };
            self.queue.push_back((open.process, call));
        }
    }

    /// The calls so far with their results, one in a line.
    pub fn trace(&self) -> String {
        self.trace.text()
    }

    /// A hash of the trace.
    pub fn hash(&self) -> u64 {
        self.trace.hash()
    }

    fn one_of<T: Copy>(&mut self, items: &[T]) -> T {
        *self.draw.pick(items).expect("there are items")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a program in a world where each call fails.
    fn in_vain(number: u64) -> Program {
        let mut program = Program::new(number);
        while program.next_call().is_some() {
            program.ended(Err(Errno::EPERM));
        }
        program
    }

    #[test]
    fn every_program_has_a_hash() {
        assert!((1..=PROGRAMS).all(|number| expected_hash(number).is_some()));
        assert_eq!((expected_hash(0), expected_hash(PROGRAMS + 1)), (None, None));
    }

    #[test]
    fn a_program_depends_only_on_its_number_and_the_results() {
        assert_eq!(in_vain(3).trace(), in_vain(3).trace());
        assert_ne!(in_vain(3).hash(), in_vain(4).hash());
        assert_eq!(in_vain(3).trace().lines().count(), CALLS as usize);
    }

    #[test]
    fn the_other_mount_has_its_turn_after_a_wait() {
        let mut program = Program::new(TWO_MOUNTS_ONE_IN);
        let mut mount = 0;
        let mut waits = 0;
        while let Some((process, call)) = program.next_call() {
            if call == Call::Wait {
                mount = 1 - mount;
                waits += 1;
            } else {
                assert_eq!(program.mount_of(process), mount, "{call:?}");
            }
            program.ended(Err(Errno::EPERM));
        }
        assert!(waits > 0);
    }
}
