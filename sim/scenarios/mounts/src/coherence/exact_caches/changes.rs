//! Draws changes of a tree whose results are certain.

use mooseng_core::errno::Errno;
use mooseng_core::pb::FileKind;
use mooseng_proptests::conformance::CREATION_MODE;
use mooseng_sim_world::oracles::exact::{
    Cell, Change, Draft, NAMES, NONE, Node, Path, Sight, Tree,
};
use mooseng_sim_world::rng::Rng;

/// Most blocks of a file.
pub const BLOCKS: u64 = 6;
/// Most names in a path, with that of the top directory.
const DEPTH_MAX: usize = 3;
/// Most directories of a tree.
const DIRECTORIES_MAX: usize = 4;

/// The kinds of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Create,
    Mkdir,
    Symlink,
    Link,
    Remove,
    Rename,
    Chmod,
    Truncate,
    Write,
    /// A change that must fail.
    Refused,
}

/// The kinds of changes of one run, some of them several times.
pub fn swarm(rng: &mut Rng) -> Vec<Kind> {
    use Kind::*;
    let mut kinds = vec![Create, Remove];
    for kind in [Create, Mkdir, Symlink, Link, Remove, Rename, Chmod, Truncate, Write, Refused] {
        kinds.extend(vec![kind; *rng.pick(&[0, 1, 1, 2, 4])]);
    }
    if rng.chance(1, 4) {
        kinds.extend([Write, Write, Write, Truncate].repeat(8));
    }
    kinds
}

/// A write of `len` bytes of one value.
#[derive(Clone, Copy, Debug)]
pub struct Fill {
    pub off: u64,
    pub len: u64,
    pub byte: u8,
}

/// The system calls of a change. The first path is that of [`Planned`].
#[derive(Debug)]
pub enum Calls {
    Create(Option<Fill>),
    Mkdir,
    Symlink(String),
    Link(String),
    Unlink,
    Rmdir,
    Rename(String),
    Chmod(u32),
    Truncate(u64),
    Write(Fill),
}

/// A change that may begin.
pub struct Planned {
    /// The paths that it changes. Empty for a change through an open file.
    pub paths: Vec<Path>,
    pub calls: Calls,
    pub result: Result<(), Errno>,
    pub change: Change,
}

/// Plans one change.
pub struct Planner<'a> {
    draft: Draft<'a>,
    rng: &'a mut Rng,
    /// The names to choose from.
    names: Vec<(Path, u64)>,
    paths: Vec<Path>,
    result: Result<(), Errno>,
}

impl<'a> Planner<'a> {
    /// For a change of the names in the directory `within`, or of any.
    pub fn new(tree: &'a Tree, sight: Sight, within: Option<&Path>, rng: &'a mut Rng) -> Self {
        let mut names = tree.paths();
        names.retain(|(path, _)| within.is_none_or(|dir| path[..path.len() - 1] == dir[..]));
        Planner { draft: tree.draft(sight), rng, names, paths: Vec::new(), result: Ok(()) }
    }

    /// A change of this kind by a path; `None` if the drawn one is not possible now.
    pub fn by_path(mut self, kind: Kind) -> Option<Planned> {
        let has_top = self.draft.tree.paths().len() > 1;
        let calls = match if has_top { kind } else { Kind::Mkdir } {
            Kind::Create => self.create()?,
            Kind::Mkdir => self.mkdir()?,
            Kind::Symlink => Calls::Symlink(Tree::target(self.add(FileKind::Symlink)?)),
            Kind::Link => self.link()?,
            Kind::Remove => self.remove()?,
            Kind::Rename => self.rename()?,
            Kind::Refused => self.refused()?,
            Kind::Chmod => {
                let (_, node) = self.pick(|kind| kind.is_some_and(|of| of != FileKind::Symlink))?;
                self.alter(kind, node)?
            }
            Kind::Truncate | Kind::Write => {
                let (_, node) = self.pick(|kind| kind == Some(FileKind::Regular))?;
                self.alter(kind, node)?
            }
        };
        Some(self.planned(calls))
    }

    /// The same through a descriptor of a regular file.
    pub fn by_descriptor(mut self, kind: Kind, node: Node) -> Option<Planned> {
        let calls = self.alter(kind, node)?;
        Some(self.planned(calls))
    }

    fn planned(self, calls: Calls) -> Planned {
        Planned { paths: self.paths, calls, result: self.result, change: self.draft.change }
    }

    fn kind(&self, node: u64) -> Option<FileKind> {
        (node != NONE).then(|| self.draft.tree.kind(node))
    }

    /// Draws a name that leads to a fitting kind of node; `None` stands for an absent name.
    fn pick(&mut self, fits: impl Fn(Option<FileKind>) -> bool) -> Option<(Cell, u64)> {
        let fitting: Vec<_> =
            self.names.iter().filter(|(_, node)| fits(self.kind(*node))).collect();
        let (path, _) = *fitting.get(self.rng.index(fitting.len()))?;
        self.paths.push(path.clone());
        self.draft.name(path)
    }

    /// The path that was drawn last.
    fn last_path(&self) -> &Path {
        &self.paths[self.paths.len() - 1]
    }

    fn add(&mut self, kind: FileKind) -> Option<Node> {
        let (name, _) = self.pick(|kind| kind.is_none())?;
        self.draft.create(name, kind, CREATION_MODE)
    }

    fn create(&mut self) -> Option<Calls> {
        let node = self.add(FileKind::Regular)?;
        let blocks = self.rng.below(BLOCKS);
        Some(Calls::Create(if blocks > 0 { Some(self.fill(node, 0..blocks, 0)?) } else { None }))
    }

    fn mkdir(&mut self) -> Option<Calls> {
        let all = self.draft.tree.paths();
        let dirs = all.iter().filter(|(_, node)| self.kind(*node) == Some(FileKind::Directory));
        let has_room = dirs.count() < DIRECTORIES_MAX;
        self.add(FileKind::Directory)?;
        (has_room && self.last_path().len() <= DEPTH_MAX).then_some(Calls::Mkdir)
    }

    fn link(&mut self) -> Option<Calls> {
        let (_, node) = self.pick(|kind| kind.is_some_and(|of| of != FileKind::Directory))?;
        let (name, _) = self.pick(|kind| kind.is_none())?;
        self.draft.set(name, node)?;
        let links = self.draft.need(Cell::Links(node))?;
        self.draft.set(Cell::Links(node), links + 1)?;
        Some(Calls::Link(self.draft.tree.text(self.last_path())))
    }

    /// Whether a directory is empty. It stays so until the change has ended.
    fn is_empty(&mut self, dir: Node) -> Option<bool> {
        let mut names = 0..NAMES.len();
        names.try_fold(true, |all, name| {
            Some(self.draft.need(Cell::Name(dir, name))? == NONE && all)
        })
    }

    /// A node loses the name that was drawn last.
    fn unname(&mut self, node: Node) -> Option<()> {
        let is_directory = self.kind(node) == Some(FileKind::Directory);
        if self.last_path().len() == 1 || (is_directory && !self.is_empty(node)?) {
            return None;
        }
        let links = self.draft.need(Cell::Links(node))?;
        self.draft.set(Cell::Links(node), links - 1)
    }

    fn remove(&mut self) -> Option<Calls> {
        let (name, node) = self.pick(|kind| kind.is_some())?;
        self.unname(node)?;
        self.draft.set(name, NONE)?;
        Some(if self.kind(node)? == FileKind::Directory { Calls::Rmdir } else { Calls::Unlink })
    }

    fn rename(&mut self) -> Option<Calls> {
        let (from, node) = self.pick(|kind| kind.is_some())?;
        let is_directory = self.kind(node)? == FileKind::Directory;
        let (to, victim) =
            self.pick(|kind| kind.is_none_or(|of| (of == FileKind::Directory) == is_directory))?;
        if victim == node || self.paths[1].starts_with(&self.paths[0]) {
            return None;
        }
        if victim != NONE {
            self.unname(victim)?;
        }
        self.draft.set(from, NONE)?;
        self.draft.set(to, node)?;
        Some(Calls::Rename(self.draft.tree.text(self.last_path())))
    }

    fn refused(&mut self) -> Option<Calls> {
        let (_, node) = self.pick(|_| true)?;
        let (calls, errno) = match self.kind(node) {
            None if self.rng.chance(1, 2) => (Calls::Unlink, Errno::ENOENT),
            None => (Calls::Chmod(CREATION_MODE), Errno::ENOENT),
            Some(FileKind::Directory) if !self.is_empty(node)? => (Calls::Rmdir, Errno::ENOTEMPTY),
            Some(_) => (Calls::Create(None), Errno::EEXIST),
        };
        self.result = Err(errno);
        Some(calls)
    }

    /// Changes the mode, the size or the content of a node.
    fn alter(&mut self, kind: Kind, node: Node) -> Option<Calls> {
        let first = self.rng.below(BLOCKS);
        match kind {
            Kind::Chmod => {
                let mode = CREATION_MODE | self.rng.below(0o100) as u32;
                self.draft.set(Cell::Mode(node), mode.into())?;
                Some(Calls::Chmod(mode))
            }
            Kind::Truncate => {
                let old = self.draft.need(Cell::Size(node))?;
                self.draft.set(Cell::Size(node), first)?;
                for block in old.min(first)..old.max(first) {
                    self.draft.set(Cell::Block(node, block), if first < old { NONE } else { 0 })?;
                }
                Some(Calls::Truncate(first * self.draft.tree.block_bytes))
            }
            Kind::Write => {
                let end = self.rng.range(first + 1, (first + 3).min(BLOCKS + 1));
                // A write inside the file may run while other blocks or the size change.
                let is_inside = self.draft.tree.newest(Cell::Block(node, end - 1)) != NONE;
                let old = if is_inside { end } else { self.draft.need(Cell::Size(node))? };
                Some(Calls::Write(self.fill(node, first..end, old)?))
            }
            _ => None,
        }
    }

    /// Writes blocks of a file that has at least `old` of them.
    fn fill(&mut self, node: Node, blocks: std::ops::Range<u64>, old: u64) -> Option<Fill> {
        let byte = self.rng.range(1, 256);
        let bytes = self.draft.tree.block_bytes;
        for block in old.min(blocks.start)..blocks.end {
            let value = if blocks.contains(&block) { byte } else { 0 };
            self.draft.set(Cell::Block(node, block), value)?;
        }
        if old < blocks.end {
            self.draft.set(Cell::Size(node), blocks.end)?;
        }
        let off = blocks.start * bytes;
        let len = (blocks.end - blocks.start) * bytes;
        Some(Fill { off, len, byte: byte as u8 })
    }
}
