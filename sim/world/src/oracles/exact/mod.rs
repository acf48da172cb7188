//! O20: a call sees every change whose call returned before it began, on whichever mount. Source:
//! the system calls of programs.
//!
//! A [`Tree`] of files consists of cells: a name in a directory, a mode, a number of links, a size,
//! a block of content. Two changes that need the same cell never run at once, so the oracle knows
//! the values of each cell in their order. A call may show the last value whose change had returned
//! when the call began, or any later value. A change that never returns may or may not show.
//! `sight` has the exceptions that docs/reference/sharing.md names.
//!
//! Not checked: times; two changes of one cell at once (`programs`); a tree from the moment at
//! which a session ends that may have lost changes in it (`leases`).

mod judge;
mod sight;

pub use judge::{Content, Seen};
pub use sight::{Sight, Sights, Stops};

use crate::trace;
use mooseng_core::errno::Errno;
use mooseng_core::pb::FileKind;
use std::collections::BTreeMap;

/// The names that each directory may have.
pub const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// The value of a name that is absent, and of a block beyond the end of its file.
pub const NONE: u64 = u64::MAX;
/// The root of the mounts. Only one of its names belongs to a tree.
const ROOT: Node = 0;

/// A file, directory or symbolic link, numbered in the order of creation.
pub type Node = u64;
/// The top directory of a tree, which has the number 0, and then indexes of [`NAMES`].
pub type Path = Vec<usize>;

/// One fact about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cell {
    /// The node that a name in this directory leads to.
    Name(Node, usize),
    Mode(Node),
    /// Number of names that lead to the node.
    Links(Node),
    /// Number of blocks.
    Size(Node),
    /// The byte that fills a block.
    Block(Node, u64),
}

struct Version {
    value: u64,
    /// When the call that has set the value returned; `None` until then.
    returned_ns: Option<u64>,
}

/// The oracle for one directory tree.
pub struct Tree {
    number: u32,
    /// Bytes of a block.
    pub block_bytes: u64,
    kinds: Vec<FileKind>,
    /// The inode numbers that programs have seen.
    inodes: BTreeMap<Node, u64>,
    cells: BTreeMap<Cell, Vec<Version>>,
    /// The cells that running changes depend on, once for each change.
    needed: Vec<Cell>,
}

/// The cells that a change depends on, and those that it sets.
#[derive(Debug, Default)]
pub struct Change {
    needs: Vec<Cell>,
    sets: Vec<(Cell, u64)>,
    creates: Option<FileKind>,
}

/// A change that is being planned. Its methods return `None` if the result of the change would not
/// be certain.
pub struct Draft<'a> {
    pub tree: &'a Tree,
    sight: Sight,
    pub change: Change,
}

impl Tree {
    /// A tree whose top directory does not exist yet.
    pub fn new(number: u32, block_bytes: u64) -> Tree {
        let (inodes, cells, needed) = Default::default();
        Tree { number, block_bytes, kinds: vec![FileKind::Directory], inodes, cells, needed }
    }

    /// The path for a system call.
    pub fn text(&self, path: &[usize]) -> String {
        let names = path[1..].iter().map(|name| format!("/{}", NAMES[*name]));
        format!("/tree{}{}", self.number, names.collect::<String>())
    }

    /// The target of a symbolic link. No file has this name.
    pub fn target(node: Node) -> String {
        format!("target{node}")
    }

    pub fn kind(&self, node: Node) -> FileKind {
        self.kinds[node as usize]
    }

    /// The value of a cell when all running changes have ended.
    pub fn newest(&self, cell: Cell) -> u64 {
        self.cells.get(&cell).and_then(|all| all.last()).map_or(NONE, |version| version.value)
    }

    /// Each name in an existing directory, with its newest value. The top directory is the first.
    pub fn paths(&self) -> Vec<(Path, u64)> {
        let mut found = vec![(vec![0], self.newest(Cell::Name(ROOT, 0)))];
        let mut next = 0;
        while let Some((path, node)) = found.get(next).cloned() {
            if node != NONE && self.kind(node) == FileKind::Directory {
                found.extend((0..NAMES.len()).map(|name| {
                    ([&path[..], &[name]].concat(), self.newest(Cell::Name(node, name)))
                }));
            }
            next += 1;
        }
        found
    }

    /// The values that a call may show if it must see the changes that returned before `since_ns`,
    /// the newest first.
    fn values(&self, cell: Cell, since_ns: u64) -> Vec<u64> {
        let mut values = Vec::new();
        for version in self.cells.get(&cell).into_iter().flatten().rev() {
            values.push(version.value);
            if version.returned_ns.is_some_and(|at| at < since_ns) {
                return values;
            }
        }
        values.push(NONE);
        values
    }

    /// The same for a name, which the kernel may keep longer than its absence.
    fn nodes(&self, cell: Cell, sight: Sight) -> Vec<u64> {
        let mut nodes = self.values(cell, sight.names_ns);
        nodes.retain(|node| *node != NONE);
        nodes.extend(self.values(cell, sight.all_ns).into_iter().find(|node| *node == NONE));
        nodes
    }

    /// Where a path may lead. The kernel resolves it name by name, so each name may be of another
    /// moment.
    fn resolve(&self, path: &[usize], sight: Sight, opens: bool) -> Vec<Result<Node, Errno>> {
        let mut found = vec![Ok(ROOT)];
        for (depth, name) in (1..).zip(path) {
            let sight = if opens && depth == path.len() { sight.of_open() } else { sight };
            let step = |dir: Result<Node, Errno>| match dir.map(|dir| (dir, self.kind(dir))) {
                Ok((dir, FileKind::Directory)) => {
                    let nodes = self.nodes(Cell::Name(dir, *name), sight).into_iter();
                    nodes
                        .map(|node| if node == NONE { Err(Errno::ENOENT) } else { Ok(node) })
                        .collect()
                }
                Ok((_, FileKind::Symlink)) => vec![Err(Errno::ENOENT)],
                Ok(_) => vec![Err(Errno::ENOTDIR)],
                Err(errno) => vec![Err(errno)],
            };
            found = found.into_iter().flat_map(step).collect();
        }
        found
    }

    /// Plans a change by a call that has this sight.
    pub fn draft(&self, sight: Sight) -> Draft<'_> {
        Draft { tree: self, sight, change: Change::default() }
    }

    /// The first call of a change begins now.
    pub fn begin(&mut self, change: &Change) {
        self.kinds.extend(change.creates);
        self.needed.extend(&change.needs);
        for (cell, value) in &change.sets {
            let versions = self.cells.entry(*cell).or_default();
            versions.push(Version { value: *value, returned_ns: None });
        }
    }

    /// The last call of a change returns now.
    pub fn end(&mut self, change: &Change) {
        for cell in &change.needs {
            let at = self.needed.iter().position(|needed| needed == cell);
            self.needed.swap_remove(at.expect("the change has begun"));
        }
        for (cell, _) in &change.sets {
            let versions = self.cells.entry(*cell).or_default().iter_mut();
            versions.for_each(|version| _ = version.returned_ns.get_or_insert(trace::now_ns()));
        }
    }
}

impl Draft<'_> {
    /// The value of a cell, which no other change may set until this one has ended.
    pub fn need(&mut self, cell: Cell) -> Option<u64> {
        let values = match cell {
            Cell::Name(..) => self.tree.nodes(cell, self.sight),
            _ => self.tree.values(cell, self.sight.all_ns),
        };
        self.change.needs.push(cell);
        (values.len() == 1).then(|| values[0])
    }

    /// Sets a cell that no running change needs or sets.
    pub fn set(&mut self, cell: Cell, value: u64) -> Option<()> {
        let last = self.tree.cells.get(&cell).and_then(|all| all.last());
        let is_set = last.is_some_and(|version| version.returned_ns.is_none());
        self.change.sets.push((cell, value));
        (!is_set && !self.tree.needed.contains(&cell)).then_some(())
    }

    /// The last name of a path in an existing directory, and its value.
    pub fn name(&mut self, path: &[usize]) -> Option<(Cell, u64)> {
        let mut cell = Cell::Name(ROOT, 0);
        let mut node = ROOT;
        for name in path {
            if node == NONE || self.tree.kind(node) != FileKind::Directory {
                return None;
            }
            cell = Cell::Name(node, *name);
            node = self.need(cell)?;
        }
        Some((cell, node))
    }

    /// Creates a node with this name and mode.
    pub fn create(&mut self, name: Cell, kind: FileKind, mode: u32) -> Option<Node> {
        let node = self.tree.kinds.len() as Node;
        self.change.creates = Some(kind);
        self.set(name, node)?;
        self.set(Cell::Mode(node), mode.into())?;
        self.set(Cell::Links(node), 1)?;
        self.set(Cell::Size(node), 0)?;
        Some(node)
    }
}
