//! Compares what a program has seen with the values that the cells may show.

use super::{Cell, NAMES, NONE, Node, Sight, Tree};
use crate::kernel::DirEntry;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{Attr, FileKind};

/// What a program has seen of one node.
#[derive(Default)]
pub struct Seen {
    pub attr: Option<Attr>,
    pub content: Option<Content>,
}

/// The content of a node, or a part of it.
pub enum Content {
    /// A read of `len` bytes from `off` on has returned `found`.
    Bytes {
        off: u64,
        len: u64,
        found: Vec<u8>,
    },
    Names(Vec<DirEntry>),
    Target(String),
}

impl Tree {
    /// Judges a look at a path. Returns the node that it has shown, if only one is possible.
    pub fn judge_path(
        &mut self,
        (path, opens): (&[usize], bool),
        sight: Sight,
        outcome: Result<&Seen, Errno>,
    ) -> Result<Option<Node>, String> {
        // The kernel refuses the kind of a cached name without a request.
        let opens = opens && !matches!(outcome, Err(Errno::ELOOP | Errno::EISDIR));
        let possible = self.resolve(path, sight, opens);
        let seen = match outcome {
            Ok(seen) => seen,
            Err(errno) if possible.iter().any(|end| self.gives(*end, errno)) => return Ok(None),
            Err(errno) => return Err(format!("{errno:?}, but the path leads to {possible:?}")),
        };
        let mut fitting = Vec::new();
        let mut reasons = Vec::new();
        for node in possible.iter().flatten() {
            match self.judge(*node, sight, seen) {
                Ok(()) => fitting.push(*node),
                Err(why) => reasons.push(why),
            }
        }
        match (&fitting[..], seen.attr) {
            ([], _) => Err(format!("success, but the path leads to {possible:?}: {reasons:?}")),
            ([node], Some(attr)) => {
                self.inodes.insert(*node, attr.inode);
                Ok(Some(*node))
            }
            _ => Ok(None),
        }
    }

    /// Whether an open of this path may have found a node that has no name any more.
    pub fn may_open_removed(&self, path: &[usize], sight: Sight) -> bool {
        let possible = self.resolve(path, sight, true);
        possible.iter().flatten().any(|node| self.newest(Cell::Links(*node)) == 0)
    }

    /// Whether a look at a path with this end may fail so: by open with O_NOFOLLOW, by open for
    /// writing, or by readlink.
    fn gives(&self, end: Result<Node, Errno>, errno: Errno) -> bool {
        match end.map(|node| self.kind(node)) {
            Err(right) => errno == right,
            Ok(FileKind::Symlink) => errno == Errno::ELOOP,
            Ok(FileKind::Directory) => errno == Errno::EISDIR || errno == Errno::EINVAL,
            Ok(_) => errno == Errno::EINVAL,
        }
    }

    /// Judges a look at a node.
    pub fn judge(&self, node: Node, sight: Sight, seen: &Seen) -> Result<(), String> {
        let since_ns = sight.all_ns;
        if let Some(attr) = &seen.attr {
            self.judge_attributes(node, since_ns, attr)?;
        }
        match (&seen.content, self.kind(node)) {
            (None, _) => Ok(()),
            (Some(Content::Bytes { off, len, found }), FileKind::Regular) => {
                self.judge_bytes(node, since_ns, (*off, *len), found)
            }
            (Some(Content::Names(entries)), FileKind::Directory) => {
                self.judge_names(node, since_ns, entries)
            }
            (Some(Content::Target(target)), _) if *target == Tree::target(node) => Ok(()),
            (Some(_), kind) => Err(format!("the content is not that of node {node}, a {kind:?}")),
        }
    }

    /// Whether the file has this block whatever a call may see. A mapping does not show where a
    /// file ends.
    pub fn has_block(&self, node: Node, block: u64, sight: Sight) -> bool {
        !self.values(Cell::Block(node, block), sight.all_ns).contains(&NONE)
    }

    /// Whether a node may have this inode number and kind.
    fn may_be(&self, node: Node, inode: u64, kind: FileKind) -> bool {
        let is_new = || !self.inodes.values().any(|known| *known == inode);
        node != NONE
            && self.kind(node) == kind
            && self.inodes.get(&node).map_or_else(is_new, |known| *known == inode)
    }

    fn shows(&self, cell: Cell, since_ns: u64, value: u64) -> Result<(), String> {
        let right = self.values(cell, since_ns);
        if right.contains(&value) {
            return Ok(());
        }
        Err(format!("{cell:?} shows {value} instead of one of {right:?}"))
    }

    /// The least and the most bytes of a file. A long write passes through sizes between them.
    fn sizes(&self, node: Node, since_ns: u64) -> (u64, u64) {
        let sizes = self.values(Cell::Size(node), since_ns).into_iter();
        let sizes = sizes.filter(|blocks| *blocks != NONE).map(|blocks| blocks * self.block_bytes);
        sizes.fold((u64::MAX, 0), |(least, most), size| (least.min(size), most.max(size)))
    }

    fn judge_attributes(&self, node: Node, since_ns: u64, attr: &Attr) -> Result<(), String> {
        let inode = attr.inode;
        let kind = attr.kind();
        let links = u64::from(attr.nlink);
        if !self.may_be(node, inode, kind) {
            return Err(format!("node {node} is not the {kind:?} with inode {inode}"));
        }
        if kind != FileKind::Symlink {
            self.shows(Cell::Mode(node), since_ns, u64::from(attr.mode & 0o7777))?;
        }
        let (what, shown, (least, most)) = match kind {
            FileKind::Directory if links > 0 => {
                self.shows(Cell::Links(node), since_ns, 1)?;
                ("links", links, self.directory_links(node, since_ns))
            }
            FileKind::Regular => {
                self.shows(Cell::Links(node), since_ns, links)?;
                ("bytes", attr.size, self.sizes(node, since_ns))
            }
            _ => return self.shows(Cell::Links(node), since_ns, links),
        };
        if (least..=most).contains(&shown) {
            return Ok(());
        }
        Err(format!("node {node} has {shown} {what} instead of {least} to {most}"))
    }

    /// The least and the most links of a directory: two, and one for each directory in it.
    fn directory_links(&self, dir: Node, since_ns: u64) -> (u64, u64) {
        let is_directory = |node: &u64| *node != NONE && self.kind(*node) == FileKind::Directory;
        (0..NAMES.len()).fold((2, 2), |(least, most), name| {
            let nodes = self.values(Cell::Name(dir, name), since_ns);
            let all = nodes.iter().all(is_directory);
            let any = nodes.iter().any(is_directory);
            (least + u64::from(all), most + u64::from(any))
        })
    }

    fn judge_bytes(
        &self,
        node: Node,
        since_ns: u64,
        (off, len): (u64, u64),
        found: &[u8],
    ) -> Result<(), String> {
        let (least, most) = self.sizes(node, since_ns);
        let [shortest, longest] = [least, most].map(|size| size.saturating_sub(off).min(len));
        if !(shortest..=longest).contains(&(found.len() as u64)) {
            let found = found.len();
            return Err(format!(
                "a read at {off} of node {node} has {found} bytes instead of {shortest} to {longest}"
            ));
        }
        let mut at = off;
        for run in found.chunk_by(|one, next| one == next) {
            let end = at + run.len() as u64;
            for block in at / self.block_bytes..end.div_ceil(self.block_bytes) {
                let shown = self.shows(Cell::Block(node, block), since_ns, run[0].into());
                shown.map_err(|why| format!("in the bytes {at}..{end}, {why}"))?;
            }
            at = end;
        }
        Ok(())
    }

    fn judge_names(&self, dir: Node, since_ns: u64, entries: &[DirEntry]) -> Result<(), String> {
        for (index, name) in NAMES.iter().enumerate() {
            let nodes = self.values(Cell::Name(dir, index), since_ns);
            let listed: Vec<_> = entries.iter().filter(|entry| entry.name == *name).collect();
            let fits = |entry: &&DirEntry| {
                nodes.iter().any(|node| self.may_be(*node, entry.ino.get(), entry.kind))
            };
            // A name that is removed and made again during a listing may be listed twice.
            let is_rightly_counted = listed.len() == 1 || nodes.contains(&NONE);
            if !is_rightly_counted || !listed.iter().all(fits) {
                return Err(format!("node {dir} lists {listed:?} as {name}, not one of {nodes:?}"));
            }
        }
        Ok(())
    }
}
