//! Tracks the names that a program has made, so that most of its calls use paths that exist.

use super::PROCESSES;
use super::call::{Call, O_CREAT, RENAME_EXCHANGE};
use std::collections::BTreeMap;

/// The names that a program has made, as far as the results of its calls tell. Names that were
/// reached through a symbolic link, or from a directory that was moved, may be wrong.
#[derive(Default)]
pub struct Names {
    /// Maps each path, relative to the program's directory, to whether it names a directory.
    made: BTreeMap<String, bool>,
    /// The working directory of each process, in the same form. An empty path is the program's
    /// directory.
    at: [String; PROCESSES],
}

impl Names {
    fn full(&self, process: usize, path: &str) -> String {
        match self.at[process].as_str() {
            "" => path.to_owned(),
            at => format!("{at}/{path}"),
        }
    }

    /// Whether the process has left the program's directory.
    pub fn has_moved(&self, process: usize) -> bool {
        !self.at[process].is_empty()
    }

    /// Paths from the process' working directory to all directories below it, or to everything
    /// else.
    pub fn below(&self, process: usize, directories: bool) -> Vec<String> {
        let top = self.full(process, "");
        let fitting = self.made.iter().filter(|(_, is_directory)| **is_directory == directories);
        let below = fitting.filter_map(|(path, _)| path.strip_prefix(top.as_str()));
        below.map(str::to_owned).collect()
    }

    /// Updates the names after a call that has succeeded.
    pub fn learn(&mut self, process: usize, call: &Call) {
        match call {
            Call::Mkdir { path } => self.add(process, path, true),
            Call::Open { path, flags, .. } if flags.has(O_CREAT) => self.add(process, path, false),
            Call::Symlink { path, .. } | Call::Link { to: path, .. } => {
                self.add(process, path, false);
            }
            Call::Rmdir { path } | Call::Unlink { path } => {
                let path = self.full(process, path);
                self.made.remove(&path);
            }
            Call::Rename { path, to, flags } if *flags != RENAME_EXCHANGE => {
                let from = self.full(process, path);
                let to = self.full(process, to);
                self.rename(&from, &to);
            }
            Call::Chdir { path } if path == "/" => self.at[process].clear(),
            Call::Chdir { path } => self.at[process] = self.full(process, path),
            _ => {}
        }
    }

    fn add(&mut self, process: usize, path: &str, is_directory: bool) {
        let path = self.full(process, path);
        self.made.insert(path, is_directory);
    }

    fn rename(&mut self, from: &str, to: &str) {
        let is_inside = |rest: &str| rest.is_empty() || rest.starts_with('/');
        let names = self.made.iter().map(|(name, is_directory)| (name.clone(), *is_directory));
        let mut moved: Vec<(String, bool)> = names.collect();
        moved.retain(|(name, _)| name.strip_prefix(from).is_some_and(is_inside));
        for (name, is_directory) in moved {
            self.made.remove(&name);
            self.made.insert(format!("{to}{}", &name[from.len()..]), is_directory);
        }
    }
}
