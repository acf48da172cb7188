//! What a program has made: names, attributes, and the content of its files in all versions.

use mooseng_core::pb::FileKind;
use std::collections::BTreeMap;

/// The target of all symbolic links. It does not exist.
pub const TARGET: &str = "nowhere";

/// Number of an inode that a program has made, in the order in which it made them.
pub type Number = usize;

/// A change of names or attributes by one system call.
#[derive(Clone, Debug)]
pub enum Change {
    Make(FileKind, String),
    Remove(String),
    Rename(String, String),
    Link(String, String),
    Chmod(String, u32),
    /// Sets mtime.
    Touch(String, i64),
}

impl Change {
    /// The path that must exist before the call, or that the call makes.
    pub fn path(&self) -> &str {
        match self {
            Change::Make(_, path) | Change::Remove(path) => path,
            Change::Chmod(path, _) | Change::Touch(path, _) => path,
            Change::Rename(from, _) | Change::Link(from, _) => from,
        }
    }

    /// The directory in which the call changes names; the old one of a rename.
    pub fn directory(&self) -> Option<&str> {
        match self {
            Change::Make(_, path) | Change::Remove(path) => Some(parent(path)),
            Change::Rename(path, _) | Change::Link(_, path) => Some(parent(path)),
            Change::Chmod(..) | Change::Touch(..) => None,
        }
    }
}

/// The directory that a path is in.
pub fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// What a mount shows of an inode.
#[derive(Clone, Debug)]
pub struct Seen {
    pub inode: u64,
    pub kind: FileKind,
    pub mode: u32,
    pub nlink: u32,
    pub mtime_ns: i64,
    /// The bytes of a file, or the target of a symbolic link.
    pub content: Vec<u8>,
}

/// What a mount shows of each path.
pub type View = BTreeMap<String, Seen>;

#[derive(Clone, Debug)]
struct Inode {
    kind: FileKind,
    /// `None` until a program has set it.
    mode: Option<u32>,
    /// The mtime that a program has set, and the version of the file then.
    time: Option<(i64, usize)>,
    /// The oldest version that the file may have.
    least: usize,
}

/// Names and attributes. All paths have at least two parts; the first one is a directory that
/// always exists.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    names: BTreeMap<String, Number>,
    inodes: Vec<Inode>,
}

impl Tree {
    /// All paths.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.names.keys()
    }

    /// All paths that lead to inodes of this kind.
    pub fn paths_to(&self, kind: FileKind) -> Vec<String> {
        let names = self.names.iter().filter(|(_, number)| self.inodes[**number].kind == kind);
        names.map(|(path, _)| path.clone()).collect()
    }

    /// How many inodes the program has made so far. The next one gets this number.
    pub fn made(&self) -> usize {
        self.inodes.len()
    }

    pub fn get(&self, path: &str) -> Option<Number> {
        self.names.get(path).copied()
    }

    pub fn kind(&self, path: &str) -> Option<FileKind> {
        self.get(path).map(|number| self.inodes[number].kind)
    }

    /// Paths in this directory and below.
    fn below(&self, dir: &str) -> Vec<String> {
        let is_below = |path: &&String| path.strip_prefix(dir).is_some_and(|p| p.starts_with('/'));
        self.names.keys().filter(is_below).cloned().collect()
    }

    /// Applies a change. `version` is the version of the affected file when the call began. Returns
    /// false if the change is impossible.
    pub fn apply(&mut self, change: &Change, version: usize) -> bool {
        let new = match change {
            Change::Make(_, path) | Change::Rename(_, path) | Change::Link(_, path) => path,
            Change::Remove(path) | Change::Chmod(path, _) | Change::Touch(path, _) => path,
        };
        let dir = parent(new);
        let is_in_directory = !dir.contains('/') || self.kind(dir) == Some(FileKind::Directory);
        let done = is_in_directory && self.try_apply(change, version);
        if let Some(old) = change.directory().filter(|_| done) {
            self.names_changed(old);
            self.names_changed(dir);
        }
        done
    }

    fn try_apply(&mut self, change: &Change, version: usize) -> bool {
        if let Change::Make(kind, path) = change {
            let kind = *kind;
            let number = self.inodes.len();
            self.inodes.push(Inode { kind, mode: None, time: None, least: 0 });
            return self.names.insert(path.clone(), number).is_none();
        }
        let Some(number) = self.get(change.path()) else { return false };
        let inode = &mut self.inodes[number];
        match change {
            Change::Make(..) => {}
            Change::Remove(path) => {
                let is_empty = self.below(path).is_empty();
                self.names.remove(path);
                return is_empty;
            }
            Change::Rename(from, to) => {
                inode.least = inode.least.max(version);
                self.rename(from, to);
            }
            Change::Link(_, to) => {
                inode.least = inode.least.max(version);
                self.names.insert(to.clone(), number);
            }
            Change::Chmod(_, mode) => inode.mode = Some(*mode),
            Change::Touch(_, time) => inode.time = Some((*time, version)),
        }
        true
    }

    fn rename(&mut self, from: &str, to: &str) {
        let mut moved = self.below(from);
        moved.push(from.to_owned());
        for old in moved {
            let new = format!("{to}{}", &old[from.len()..]);
            if let Some(number) = self.names.remove(&old) {
                self.names.insert(new, number);
            }
        }
    }

    /// A change of names sets the directory's mtime.
    fn names_changed(&mut self, dir: &str) {
        if let Some(number) = self.get(dir) {
            self.inodes[number].time = None;
        }
    }

    /// Compares the tree with what a mount shows.
    pub fn agrees(&self, contents: &Contents, view: &View) -> Result<(), String> {
        if let Some(path) = view.keys().find(|path| !self.names.contains_key(*path)) {
            return Err(format!("{path} is there"));
        }
        let mut inodes = BTreeMap::new();
        for (path, number) in &self.names {
            let Some(seen) = view.get(path) else { return Err(format!("{path} is missing")) };
            if *inodes.entry(number).or_insert(seen.inode) != seen.inode {
                return Err(format!("{path} leads to another inode than its other name"));
            }
            self.inode_agrees(*number, contents, seen).map_err(|why| format!("{path}: {why}"))?;
        }
        Ok(())
    }

    fn inode_agrees(&self, number: Number, contents: &Contents, seen: &Seen) -> Result<(), String> {
        let inode = &self.inodes[number];
        if seen.kind != inode.kind || inode.mode.is_some_and(|mode| mode != seen.mode) {
            return Err(format!("expected {inode:?}, found {:?} {:o}", seen.kind, seen.mode));
        }
        let names = self.names.values().filter(|other| **other == number).count();
        if inode.kind != FileKind::Directory && seen.nlink as usize != names {
            return Err(format!("{} links, expected {names}", seen.nlink));
        }
        let newest = match inode.kind {
            FileKind::Regular => contents.version(number, inode.least, &seen.content)?,
            FileKind::Symlink if seen.content != TARGET.as_bytes() => {
                return Err(format!("its target is {:?}", seen.content));
            }
            _ => 0,
        };
        match inode.time {
            Some((time, version)) if newest <= version && seen.mtime_ns != time => {
                Err(format!("mtime is {}, but a program has set {time}", seen.mtime_ns))
            }
            _ => Ok(()),
        }
    }

    /// Restarts the history of each file: its content in `view` becomes version 0. `view` must
    /// agree with the tree.
    pub fn settle(&mut self, view: &View) -> Contents {
        let mut contents = Contents::default();
        for (path, number) in &self.names {
            let inode = &mut self.inodes[*number];
            let seen = &view[path];
            inode.least = 0;
            inode.time = inode.time.filter(|(time, _)| *time == seen.mtime_ns);
            inode.time = inode.time.map(|(time, _)| (time, 0));
            let content = Content { versions: vec![seen.content.clone()], ..Content::default() };
            contents.0.insert(*number, content);
        }
        contents
    }
}

/// The versions of a file. A write makes the next one.
#[derive(Clone, Debug)]
struct Content {
    versions: Vec<Vec<u8>>,
    /// The newest version that is durable.
    durable: usize,
    /// The newest version that was closed. Other mounts that open the file afterwards see this or a
    /// newer one.
    closed: usize,
}

impl Default for Content {
    fn default() -> Content {
        Content { versions: vec![Vec::new()], durable: 0, closed: 0 }
    }
}

/// The versions of all files.
#[derive(Clone, Debug, Default)]
pub struct Contents(BTreeMap<Number, Content>);

impl Contents {
    /// The newest version.
    pub fn newest(&self, file: Number) -> usize {
        self.0.get(&file).map_or(0, |content| content.versions.len() - 1)
    }

    /// The bytes of the newest version.
    pub fn bytes(&self, file: Number) -> &[u8] {
        let newest = self.0.get(&file).and_then(|content| content.versions.last());
        newest.map_or(&[], Vec::as_slice)
    }

    /// A write or a truncation is about to make this version.
    pub fn add(&mut self, file: Number, bytes: Vec<u8>) {
        self.0.entry(file).or_default().versions.push(bytes);
    }

    /// The newest write may have been carried out although earlier ones that were not durable are
    /// lost.
    pub fn add_after_loss(&mut self, file: Number, off: usize, data: &[u8]) {
        let content = self.0.entry(file).or_default();
        for base in content.durable..content.versions.len().saturating_sub(2) {
            let mut bytes = content.versions[base].clone();
            bytes.resize(bytes.len().max(off + data.len()), 0);
            bytes[off..][..data.len()].copy_from_slice(data);
            content.versions.push(bytes);
        }
    }

    /// This version is durable.
    pub fn synced(&mut self, file: Number, version: usize) {
        let content = self.0.entry(file).or_default();
        content.durable = content.durable.max(version);
        content.closed = content.closed.max(version);
    }

    /// The program has closed the file after it had written this version.
    pub fn closed(&mut self, file: Number, version: usize) {
        let content = self.0.entry(file).or_default();
        content.closed = content.closed.max(version);
    }

    /// A copy in which the newest version of each file counts as durable, so that no older version
    /// is accepted.
    pub fn newest_only(&self) -> Contents {
        let newest =
            |content: &Content| Content { durable: content.versions.len() - 1, ..content.clone() };
        Contents(self.0.iter().map(|(file, content)| (*file, newest(content))).collect())
    }

    /// The newest closed version of each file.
    pub fn all_closed(&self) -> BTreeMap<Number, usize> {
        self.0.iter().map(|(file, content)| (*file, content.closed)).collect()
    }

    /// The newest version that has these bytes. Fails if there is none, or if it is older than
    /// `least` or the durable one.
    fn version(&self, file: Number, least: usize, bytes: &[u8]) -> Result<usize, String> {
        let least = least.max(self.0.get(&file).map_or(0, |content| content.durable));
        self.find(file, least, bytes).ok_or_else(|| {
            let newest = self.newest(file);
            let begin = &bytes[..bytes.len().min(8)];
            let found = format!("{} bytes, which begin with {begin:?}", bytes.len());
            format!("found {found}, but no version from {least} to {newest} has them")
        })
    }

    /// Whether a read may return these bytes because a write has made the file longer meanwhile:
    /// they are as many as one version from `least` on has, and a later one begins with them.
    pub fn may_be_cut(&self, file: Number, least: usize, bytes: &[u8]) -> bool {
        let Some(Content { versions, .. }) = self.0.get(&file) else { return false };
        let sized = (least..versions.len()).find(|at| versions[*at].len() == bytes.len());
        sized.is_some_and(|at| versions.iter().skip(at).any(|new| new.starts_with(bytes)))
    }

    /// The newest version from `least` on that has these bytes.
    pub fn find(&self, file: Number, least: usize, bytes: &[u8]) -> Option<usize> {
        let Some(content) = self.0.get(&file) else { return bytes.is_empty().then_some(0) };
        let newest = content.versions.iter().rposition(|version| version == bytes);
        newest.filter(|version| *version >= least)
    }
}
