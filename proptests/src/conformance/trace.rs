//! The trace of a program: its calls with their results, in a form that is equal on the model and
//! on the real kernel.

use super::call::{Answer, Call, Entry};
use crate::ops::{Ino, Kind, Stat};
use mooseng_core::errno::Errno;
use std::fmt::Write;

/// A time after this, in nanoseconds since 1970, was not set by a program but comes from a clock.
/// Traces show it as `now`, because clocks differ.
const SET_BY_PROGRAMS_MAX_NS: i64 = 1_000_000_000_000;

/// The calls of a program so far, with their results.
#[derive(Default)]
pub struct Trace {
    text: String,
    /// Number of lines.
    line: usize,
    /// Inodes in the order in which they first appeared in results. The trace shows an inode's
    /// position in this list instead of its number.
    inodes: Vec<Ino>,
}

impl Trace {
    /// Adds a line.
    pub fn add(&mut self, process: usize, call: &Call, outcome: &Result<Answer, Errno>) {
        let result = match outcome {
            Ok(answer) => self.answer(answer),
            Err(errno) => format!("{errno:?}"),
        };
        self.line += 1;
        let line = self.line;
        writeln!(self.text, "{line} p{process} {call:?} = {result}").expect("a string has room");
    }

    /// Number of lines.
    pub fn lines(&self) -> usize {
        self.line
    }

    /// One line for each call.
    pub fn text(&self) -> String {
        self.text.clone()
    }

    /// FNV-1a of the text.
    pub fn hash(&self) -> u64 {
        let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.text.bytes().fold(0xcbf2_9ce4_8422_2325, add)
    }

    /// The place of an inode among those that the trace has shown, beginning with 1.
    fn inode(&mut self, ino: Ino) -> usize {
        let known = self.inodes.iter().position(|known| *known == ino);
        let at = known.unwrap_or_else(|| {
            self.inodes.push(ino);
            self.inodes.len() - 1
        });
        at + 1
    }

    fn answer(&mut self, answer: &Answer) -> String {
        match answer {
            Answer::Done => "ok".to_owned(),
            Answer::Written(len) => format!("{len} bytes"),
            Answer::Data(data) => bytes(data),
            Answer::Target(target) => format!("{target:?}"),
            Answer::Stat(stat) => self.stat(stat),
            Answer::Entries(entries, _) => {
                let entries: Vec<String> = entries.iter().map(|entry| self.entry(entry)).collect();
                format!("[{}]", entries.join(" "))
            }
        }
    }

    fn entry(&mut self, entry: &Entry) -> String {
        format!("{}:{}#{}", entry.name, kind(entry.kind), self.inode(entry.ino))
    }

    fn stat(&mut self, stat: &Stat) -> String {
        let Stat { mode, nlink, size, atime, mtime, .. } = *stat;
        let kind = kind(stat.kind);
        let inode = self.inode(stat.ino);
        let atime = time(atime);
        let mtime = time(mtime);
        let times = format!("atime {atime}, mtime {mtime}");
        format!("{kind}#{inode} mode {mode:o}, {nlink} links, {size} bytes, {times}")
    }
}

fn kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Regular => "file",
        Kind::Directory => "dir",
        Kind::Symlink => "link",
        _ => "other",
    }
}

fn time(ns: i64) -> String {
    if ns > SET_BY_PROGRAMS_MAX_NS { "now".to_owned() } else { format!("{} s", ns / 1_000_000_000) }
}

/// The number of bytes, then the bytes in run-length encoding.
fn bytes(data: &[u8]) -> String {
    let mut text = format!("{} bytes", data.len());
    for part in data.chunk_by(|a, b| a == b) {
        write!(text, " {}*{}", part[0], part.len()).expect("a string has room");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::call::{Flags, Mode, O_CREAT, O_RDWR, Position};
    use super::*;

    #[test]
    fn lines_show_no_numbers_of_inodes_and_no_times_of_clocks() {
        let mut trace = Trace::default();
        let path = "a/x".to_owned();
        let flags = Flags(O_RDWR | O_CREAT);
        trace.add(0, &Call::Open { path, flags, file: 1 }, &Ok(Answer::Done));
        trace.add(1, &Call::Fchmod { file: 1, mode: Mode(0o750) }, &Err(Errno::EPERM));
        let now = 1_700_000_000_000_000_000;
        let stat = Stat {
            ino: 77,
            kind: Kind::Regular,
            mode: 0o700,
            nlink: 1,
            uid: 0,
            gid: 0,
            size: 5,
            atime: 3_000_000_000,
            mtime: now,
            ctime: now,
        };
        trace.add(2, &Call::Fstat { file: 1 }, &Ok(Answer::Stat(stat)));
        let entry = |name: &str, ino| Entry { name: name.to_owned(), ino, kind: Kind::Regular };
        let entries = vec![entry("y", 78), entry("x", 77)];
        let listed = Answer::Entries(entries, Position(4));
        trace.add(0, &Call::Readdir { file: 2, count: 9 }, &Ok(listed));
        trace.add(0, &Call::Read { file: 1, len: 9 }, &Ok(Answer::Data(vec![0, 0, 7])));
        let expected = "\
1 p0 Open { path: \"a/x\", flags: RDWR|CREAT, file: 1 } = ok
2 p1 Fchmod { file: 1, mode: 750 } = EPERM
3 p2 Fstat { file: 1 } = file#1 mode 700, 1 links, 5 bytes, atime 3 s, mtime now
4 p0 Readdir { file: 2, count: 9 } = [y:file#2 x:file#1]
5 p0 Read { file: 1, len: 9 } = 3 bytes 0*2 7*1
";
        assert_eq!(trace.text(), expected);
        let mut other = Trace::default();
        other.add(0, &Call::Wait, &Ok(Answer::Done));
        assert_ne!(trace.hash(), other.hash());
    }
}
