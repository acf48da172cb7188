//! What a process of a program reports. It writes each call to a file before it makes it, so the
//! file also shows a call that hangs.

use rustix::io::{Errno, Result};
use std::cell::RefCell;
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// A broken promise.
pub struct Fault {
    /// The call and the symptom, without numbers. Shrinking keeps it.
    pub kind: String,
    pub detail: String,
}

pub type Verdict<T = ()> = std::result::Result<T, Fault>;

/// The result of a call, as a trace shows it.
pub trait Shown {
    fn shown(&self) -> String;
}

impl Shown for () {
    fn shown(&self) -> String {
        "0".into()
    }
}

impl Shown for usize {
    fn shown(&self) -> String {
        self.to_string()
    }
}

impl Shown for Vec<u8> {
    fn shown(&self) -> String {
        self.len().to_string()
    }
}

impl<T: Shown> Shown for Result<T> {
    fn shown(&self) -> String {
        self.as_ref().map_or_else(|errno| errno_name(*errno), T::shown)
    }
}

fn errno_name(errno: Errno) -> String {
    format!("{:?}", nix::errno::Errno::from_raw(errno.raw_os_error()))
}

pub struct Trace {
    file: File,
    /// The name of the latest call.
    latest: RefCell<String>,
}

impl Trace {
    pub fn create(path: &Path) -> Trace {
        Trace { file: File::create(path).unwrap(), latest: RefCell::default() }
    }

    /// Begins a line of the form `WHO: CALL(ARGUMENTS)`.
    pub fn say(&self, line: &str) {
        let call = line.split('(').next().and_then(|head| head.rsplit(' ').next());
        self.latest.replace(call.unwrap_or_default().to_owned());
        self.add(&format!("\n{line}"));
    }

    pub fn add(&self, text: &str) {
        (&self.file).write_all(text.as_bytes()).unwrap();
    }

    /// Adds the result of the latest call to its line.
    pub fn result<T: Shown>(&self, result: T) -> T {
        self.add(&format!(" = {}", result.shown()));
        result
    }

    /// The latest call had to succeed.
    pub fn must<T>(&self, result: Result<T>) -> Verdict<T> {
        result.map_err(|errno| self.fault(&format!("gives {}", errno_name(errno)), String::new()))
    }

    /// The latest call has this symptom, unless the condition holds.
    pub fn check(&self, holds: bool, symptom: &str, detail: impl FnOnce() -> String) -> Verdict {
        if holds { Ok(()) } else { Err(self.fault(symptom, detail())) }
    }

    pub fn fault(&self, symptom: &str, detail: String) -> Fault {
        Fault { kind: format!("{} {symptom}", self.latest.borrow()), detail }
    }

    /// Each byte that the latest call found from offset `at` on must equal the byte of one of the
    /// `allowed` contents.
    pub fn check_bytes(&self, at: usize, found: &[u8], allowed: &[&[u8]]) -> Verdict {
        // Tests are not optimised, so only a block that equals no content is looked at byte by
        // byte.
        const BLOCK: usize = 512;
        let fits = |from: usize, to: usize| {
            allowed.iter().any(|content| content.get(from..to) == Some(&found[from..to]))
        };
        let blocks = (0..found.len()).step_by(BLOCK).map(|at| at..found.len().min(at + BLOCK));
        let odd_blocks = blocks.filter(|block| !fits(block.start, block.end));
        match odd_blocks.flatten().find(|index| !fits(*index, index + 1)) {
            None => Ok(()),
            Some(index) => {
                let symptom = if found[index] == 0 { "shows zeros" } else { "shows wrong bytes" };
                Err(self.fault(symptom, format!("first at offset {}", at + index)))
            }
        }
    }
}
