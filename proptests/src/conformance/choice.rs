//! Draws the next call of a program. There are few names, so calls often collide.

use super::call::*;
use super::{CALLS, Open, PROCESSES, Program};
use crate::draw::Draw;

/// Names for directories, and for everything else.
const DIRECTORY_NAMES: [&str; 2] = ["a", "b"];
const FILE_NAMES: [&str; 3] = ["x", "y", "l"];
/// File names for programs that mainly read and write. `x` occurs twice, so that most of their
/// calls use one file.
const CONTENT_FILE_NAMES: [&str; 3] = ["x", "x", "y"];

/// Draws a call of this kind for a process. `None` if the process has no descriptor for it.
type Choice = fn(&mut Program, usize) -> Option<Call>;

/// Each kind of call, and how often it is drawn.
const CHOICES: [(u64, Choice); 27] = [
    (16, Program::open),
    (5, Program::open_directory),
    (5, Program::close),
    (3, Program::dup),
    (7, Program::read),
    (5, Program::pread),
    (9, Program::write),
    (5, Program::pwrite),
    (3, Program::ftruncate),
    (2, Program::fsync),
    (4, Program::fstat),
    (1, Program::fchmod),
    (7, Program::readdir),
    (3, Program::seekdir),
    (8, Program::mkdir),
    (4, Program::rmdir),
    (5, Program::unlink),
    (9, Program::rename),
    (4, Program::link),
    (4, Program::symlink),
    (2, Program::readlink),
    (10, Program::stat),
    (3, Program::lstat),
    (3, Program::truncate),
    (2, Program::chmod),
    (4, Program::utimens),
    (3, Program::chdir),
];
/// Kinds of calls and their weights for programs that mainly read and write.
const CONTENT_CHOICES: [(u64, Choice); 16] = [
    (10, Program::open),
    (4, Program::close),
    (3, Program::dup),
    (6, Program::read),
    (20, Program::pread),
    (6, Program::write),
    (16, Program::pwrite),
    (6, Program::ftruncate),
    (4, Program::truncate),
    (3, Program::fsync),
    (6, Program::fstat),
    (4, Program::stat),
    (4, Program::utimens),
    (2, Program::link),
    (2, Program::rename),
    (2, Program::unlink),
];
/// Kinds and weights of the first calls of a program that is mainly about names. These calls create
/// the names.
const FIRST_CHOICES: [(u64, Choice); 3] =
    [(2, Program::mkdir), (2, Program::open), (1, Program::symlink)];
/// Number of calls that are drawn from [`FIRST_CHOICES`].
const FIRST_CALLS: u32 = 6;

impl Program {
    /// Draws the next call of a process.
    pub(super) fn choose(&mut self, process: usize) -> Call {
        let is_first = self.left >= CALLS - FIRST_CALLS;
        let choices: &[(u64, Choice)] = match (self.is_about_content, is_first) {
            (true, _) => &CONTENT_CHOICES,
            (false, true) => &FIRST_CHOICES,
            (false, false) => &CHOICES,
        };
        let mut at = self.draw.below(choices.iter().map(|(weight, _)| weight).sum());
        for (weight, choice) in choices {
            if at >= *weight {
                at -= weight;
            } else if let Some(call) = choice(self, process) {
                return call;
            } else {
                break;
            }
        }
        // The process has no descriptor for the drawn call, so it opens one instead.
        let opens_directory = !self.is_about_content && self.draw.chance(1, 2);
        let opening: Choice = if opens_directory { Program::open_directory } else { Program::open };
        opening(self, process).expect("an open needs no descriptor")
    }

    // ---- arguments of calls ----

    /// Draws a path that the program has made below the process' working directory; of a directory
    /// if `is_directory`.
    fn made(&mut self, process: usize, is_directory: bool) -> Option<String> {
        let names = self.names.below(process, is_directory);
        self.draw.pick(&names).cloned()
    }

    /// A path for a new name.
    fn new_path(&mut self, process: usize, is_directory: bool) -> String {
        let names: &[&str] = match (is_directory, self.is_about_content) {
            (true, _) => &DIRECTORY_NAMES,
            (false, true) => &CONTENT_FILE_NAMES,
            (false, false) => &FILE_NAMES,
        };
        let name = self.one_of(names);
        let parent = if self.draw.chance(1, 2) { self.made(process, true) } else { None };
        parent.map_or_else(|| name.to_owned(), |parent| format!("{parent}/{name}"))
    }

    /// A path that mostly exists.
    fn path(&mut self, process: usize, is_directory: bool) -> String {
        let is_directory = is_directory != self.draw.chance(1, 12);
        let made = if self.draw.chance(5, 6) { self.made(process, is_directory) } else { None };
        made.unwrap_or_else(|| self.new_path(process, is_directory))
    }

    fn any_path(&mut self, process: usize) -> String {
        let is_directory = self.draw.chance(1, 2);
        self.path(process, is_directory)
    }

    /// A number for a new descriptor.
    fn new_file(&mut self) -> u32 {
        self.last_file += 1;
        self.last_file
    }

    /// A descriptor of the process, which mostly fits the call.
    fn file(&mut self, process: usize, fits: fn(&Open) -> bool) -> Option<u32> {
        let takes_any = self.draw.chance(1, 10);
        let mine = self.open.iter().filter(|(_, open)| open.process == process);
        let fitting = mine.filter(|(_, open)| takes_any || fits(open));
        let files: Vec<u32> = fitting.map(|(file, _)| *file).collect();
        self.draw.pick(&files).copied()
    }

    fn any_file(&mut self, process: usize) -> Option<u32> {
        self.file(process, |_| true)
    }

    /// An offset or a length: often small, often near the end of the first page.
    fn bytes(&mut self) -> u64 {
        match self.draw.below(4) {
            0 => self.draw.below(200),
            1 => 4000 + self.draw.below(200),
            _ => self.draw.below(12_000),
        }
    }

    fn length(&mut self) -> usize {
        self.bytes() as usize + 1
    }

    /// Each call writes another byte, so that a read shows which call has written what.
    fn byte(&self) -> u8 {
        self.trace.lines().wrapping_add(1) as u8
    }

    /// The owner keeps all rights, so that a program need not run as root.
    fn mode(&mut self) -> Mode {
        Mode(self.one_of(&[0o700, 0o750, 0o755, 0o777]))
    }

    // ---- calls with a descriptor ----

    fn close(&mut self, process: usize) -> Option<Call> {
        Some(Call::Close { file: self.any_file(process)? })
    }

    fn dup(&mut self, process: usize) -> Option<Call> {
        let file = self.any_file(process)?;
        let mut others: Vec<usize> = (0..PROCESSES).collect();
        others.retain(|other| self.mount_of(*other) == self.mount);
        Some(Call::Dup { file, to: self.one_of(&others), copy: self.new_file() })
    }

    fn read(&mut self, process: usize) -> Option<Call> {
        let file = self.file(process, |open| open.reads)?;
        Some(Call::Read { file, len: self.length() })
    }

    fn pread(&mut self, process: usize) -> Option<Call> {
        let file = self.file(process, |open| open.reads)?;
        Some(Call::Pread { file, off: self.bytes(), len: self.length() })
    }

    fn write(&mut self, process: usize) -> Option<Call> {
        let file = self.file(process, |open| open.writes)?;
        Some(Call::Write { file, len: self.length(), byte: self.byte() })
    }

    fn pwrite(&mut self, process: usize) -> Option<Call> {
        let file = self.file(process, |open| open.writes)?;
        Some(Call::Pwrite { file, off: self.bytes(), len: self.length(), byte: self.byte() })
    }

    fn ftruncate(&mut self, process: usize) -> Option<Call> {
        let file = self.file(process, |open| open.writes)?;
        Some(Call::Ftruncate { file, size: self.bytes() })
    }

    fn fsync(&mut self, process: usize) -> Option<Call> {
        Some(Call::Fsync { file: self.any_file(process)? })
    }

    fn fstat(&mut self, process: usize) -> Option<Call> {
        Some(Call::Fstat { file: self.any_file(process)? })
    }

    fn fchmod(&mut self, process: usize) -> Option<Call> {
        Some(Call::Fchmod { file: self.any_file(process)?, mode: self.mode() })
    }

    fn readdir(&mut self, process: usize) -> Option<Call> {
        let file = self.file(process, |open| open.is_directory)?;
        Some(Call::Readdir { file, count: self.one_of(&[1, 2, 3, 100]) })
    }

    fn seekdir(&mut self, process: usize) -> Option<Call> {
        let file = self.file(process, |open| open.is_directory)?;
        let part = self.draw.below(self.open[&file].positions.len() as u64) as usize;
        let position = Position(self.open[&file].positions[part]);
        Some(Call::Seekdir { file, part, position })
    }

    // ---- calls with a path ----

    fn open(&mut self, process: usize) -> Option<Call> {
        let mut flags = self.one_of(&[O_RDONLY, O_WRONLY, O_RDWR, O_RDWR]);
        let mut path = self.path(process, false);
        if self.draw.chance(1, 2) {
            flags |= O_CREAT;
            if self.draw.chance(1, 6) {
                flags |= O_EXCL;
            }
            if self.draw.chance(1, 2) {
                path = self.new_path(process, false);
            }
        } else if self.draw.chance(1, 12) {
            flags |= O_DIRECTORY;
        }
        for (flag, one_in) in [(O_TRUNC, 6), (O_APPEND, 5), (O_NOFOLLOW, 10)] {
            if self.draw.chance(1, one_in) {
                flags |= flag;
            }
        }
        Some(Call::Open { path, flags: Flags(flags), file: self.new_file() })
    }

    fn open_directory(&mut self, process: usize) -> Option<Call> {
        let is_here = self.draw.chance(1, 6);
        let path = if is_here { ".".to_owned() } else { self.path(process, true) };
        Some(Call::Open { path, flags: Flags(O_RDONLY | O_DIRECTORY), file: self.new_file() })
    }

    fn mkdir(&mut self, process: usize) -> Option<Call> {
        Some(Call::Mkdir { path: self.new_path(process, true) })
    }

    fn rmdir(&mut self, process: usize) -> Option<Call> {
        Some(Call::Rmdir { path: self.path(process, true) })
    }

    fn unlink(&mut self, process: usize) -> Option<Call> {
        Some(Call::Unlink { path: self.path(process, false) })
    }

    fn rename(&mut self, process: usize) -> Option<Call> {
        let is_directory = self.draw.chance(1, 3);
        let path = self.path(process, is_directory);
        let replaces = self.draw.chance(1, 2);
        let to = if replaces {
            self.path(process, is_directory)
        } else {
            self.new_path(process, is_directory)
        };
        let flags = self.one_of(&[0, 0, 0, 0, RENAME_NOREPLACE, RENAME_EXCHANGE]);
        Some(Call::Rename { path, to, flags })
    }

    fn link(&mut self, process: usize) -> Option<Call> {
        Some(Call::Link { path: self.path(process, false), to: self.new_path(process, false) })
    }

    fn symlink(&mut self, process: usize) -> Option<Call> {
        Some(Call::Symlink { target: self.any_path(process), path: self.new_path(process, false) })
    }

    fn readlink(&mut self, process: usize) -> Option<Call> {
        Some(Call::Readlink { path: self.path(process, false) })
    }

    fn stat(&mut self, process: usize) -> Option<Call> {
        let is_here = self.draw.chance(1, 8);
        let path = if is_here { ".".to_owned() } else { self.any_path(process) };
        Some(Call::Stat { path })
    }

    fn lstat(&mut self, process: usize) -> Option<Call> {
        Some(Call::Lstat { path: self.any_path(process) })
    }

    fn truncate(&mut self, process: usize) -> Option<Call> {
        Some(Call::Truncate { path: self.path(process, false), size: self.bytes() })
    }

    fn chmod(&mut self, process: usize) -> Option<Call> {
        Some(Call::Chmod { path: self.any_path(process), mode: self.mode() })
    }

    fn utimens(&mut self, process: usize) -> Option<Call> {
        let path = self.any_path(process);
        Some(Call::Utimens { path, seconds: self.draw.below(9) as i64 + 1 })
    }

    fn chdir(&mut self, process: usize) -> Option<Call> {
        let returns = self.draw.chance(1, 3);
        let path = if returns { "/".to_owned() } else { self.path(process, true) };
        Some(Call::Chdir { path })
    }
}
