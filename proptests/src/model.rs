//! The model: a filesystem on plain maps. Each rule stands here in its most obvious form, and no
//! code is shared with the state machine that is compared with the model.

use crate::ops::{FsOp, FsOut, Ino, Kind, Stat};
use mooseng_core::errno::Errno;
use std::collections::BTreeMap;

/// The root directory's number.
pub const ROOT: Ino = 1;
/// Longest name of a file or of an extended attribute, bytes.
const NAME_MAX: usize = 255;
/// Longest target of a symlink, bytes.
const TARGET_MAX: usize = 4095;
/// Largest file, bytes.
const FILE_MAX: u64 = 1 << 60;
const XATTR_VALUE_MAX: usize = 65536;
const XATTRS_MAX: usize = 256;
const LINKS_MAX: u32 = 65_000;
/// The attribute with file capabilities. Changes of the owner or content remove it.
const CAPABILITY: &[u8] = b"security.capability";

/// One inode.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Node {
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub nlink: u32,
    pub atime: i64,
    pub mtime: i64,
    pub ctime: i64,
    /// Content of a regular file.
    pub data: Vec<u8>,
    /// Target of a symlink.
    pub target: Vec<u8>,
    /// Entries of a directory.
    pub entries: BTreeMap<Vec<u8>, Ino>,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Number of open handles.
    pub opens: u32,
    /// Whether it was created without a name, and may still get its first one.
    pub is_linkable: bool,
}

/// The filesystem.
#[derive(Clone, Debug)]
pub struct ModelFs {
    /// The time that operations use, nanoseconds since 1970. Callers set it before each operation.
    pub now: i64,
    /// From rules 15 on, a change forgets a ctime after this one, because the clock was set back.
    pub horizon: i64,
    /// Number of the rules that operations are applied by. From rules 3 on, an inode without names
    /// and open handles lingers until [`ModelFs::purge`], every change of content removes file
    /// capabilities, ctime never falls, and mtime rises with every change of content even if `now`
    /// does not.
    pub rules: u32,
    /// Inodes do not linger, whichever the rules: without names and open handles they are removed
    /// at once.
    pub frugal: bool,
    nodes: BTreeMap<Ino, Node>,
    /// Client and inode of each open handle.
    handles: BTreeMap<u64, (usize, Ino)>,
    next_ino: Ino,
    next_handle: u64,
}

type Outcome = Result<FsOut, Errno>;

impl Default for ModelFs {
    fn default() -> ModelFs {
        ModelFs::new(0)
    }
}

impl ModelFs {
    /// An empty filesystem, with a root directory of mode 0755.
    pub fn new(now: i64) -> ModelFs {
        let root = Node { nlink: 2, ..node(Kind::Directory, 0o755, (0, 0), now) };
        let nodes = BTreeMap::from([(ROOT, root)]);
        ModelFs {
            now,
            horizon: i64::MAX,
            rules: 0,
            frugal: false,
            nodes,
            handles: BTreeMap::new(),
            next_ino: ROOT + 1,
            next_handle: 1,
        }
    }

    /// Runs one operation.
    pub fn apply(&mut self, op: &FsOp) -> Outcome {
        match op {
            FsOp::Lookup { parent, name } => self.lookup(*parent, name),
            FsOp::Getattr { ino } => self.stat(*ino),
            FsOp::Create { parent, name, ino, kind, mode, uid, gid, target } => {
                let mut new = node(*kind, mode & 0o7777, (*uid, *gid), self.now);
                new.target.clone_from(target);
                self.create(*parent, name, *ino, new)
            }
            FsOp::Link { ino, parent, name } => self.link(*ino, *parent, name),
            FsOp::Unlink { parent, name } => self.unlink(*parent, name),
            FsOp::Rmdir { parent, name } => self.rmdir(*parent, name),
            FsOp::Rename { parent, name, new_parent, new_name, flags } => {
                self.rename((*parent, name), (*new_parent, new_name), *flags)
            }
            FsOp::Chmod { ino, mode } => self.change(*ino, |node| node.mode = mode & 0o7777),
            FsOp::Chown { ino, uid, gid } => self.chown(*ino, *uid, *gid),
            FsOp::Truncate { ino, size } => self.truncate(*ino, *size),
            FsOp::Utimens { ino, atime, mtime } => self.change(*ino, |node| {
                node.atime = atime.unwrap_or(node.atime);
                node.mtime = mtime.unwrap_or(node.mtime);
            }),
            FsOp::Open { client, ino, handle } => self.open(*client, *ino, *handle),
            FsOp::Close { handle } => self.close(*handle),
            FsOp::Read { handle, off, len } => self.read(*handle, *off, *len),
            FsOp::Write { handle, off, data } => self.write(*handle, *off, data),
            FsOp::Fsync { handle } => self.handle(*handle).map(|_| FsOut::Unit),
            FsOp::Readdir { ino } => self.readdir(*ino),
            FsOp::Readlink { ino } => self.readlink(*ino),
            FsOp::Setxattr { ino, name, value, flags } => self.setxattr(*ino, name, value, *flags),
            FsOp::Getxattr { ino, name } => self.getxattr(*ino, name),
            FsOp::Listxattr { ino } => {
                Ok(FsOut::Names(self.node(*ino)?.xattrs.keys().cloned().collect()))
            }
            FsOp::Removexattr { ino, name } => self.removexattr(*ino, name),
        }
    }

    /// Ends a client: closes all its handles.
    pub fn end_client(&mut self, client: usize) {
        let mine = self.handles.iter().filter(|(_, (owner, _))| *owner == client);
        for handle in mine.map(|(handle, _)| *handle).collect::<Vec<_>>() {
            let _ = self.close(handle);
        }
    }

    /// Opens an inode of any kind for a client. Returns the new handle.
    pub fn hold(&mut self, client: usize, ino: Ino) -> Result<u64, Errno> {
        self.node_mut(ino)?.opens += 1;
        let handle = self.next_handle;
        self.handles.insert(handle, (client, ino));
        self.next_handle += 1;
        Ok(handle)
    }

    /// Creates a regular file without a name, as O_TMPFILE does. The directory does not change.
    pub fn create_nameless(
        &mut self,
        parent: Ino,
        ino: Ino,
        mode: u32,
        (uid, gid): (u32, u32),
    ) -> Result<(), Errno> {
        let dir = self.live_dir(parent, b"x")?;
        let gid = if dir.mode & 0o2000 != 0 { dir.gid } else { gid };
        let new = node(Kind::Regular, mode & 0o7777, (uid, gid), self.now);

        self.nodes.insert(ino, Node { nlink: 0, is_linkable: true, ..new });
        self.next_ino = self.next_ino.max(ino + 1);
        Ok(())
    }

    /// Gives a new file this many zeros as its first content, which does not change its times.
    pub fn fill(&mut self, ino: Ino, size: u64) {
        if let Some(node) = self.nodes.get_mut(&ino) {
            node.data.resize(usize::try_from(size).expect("small files only"), 0);
        }
    }

    // ---- what generators and comparisons read ----

    /// Every inode, by number.
    pub fn nodes(&self) -> &BTreeMap<Ino, Node> {
        &self.nodes
    }

    /// Client and inode of every open handle.
    pub fn handles(&self) -> &BTreeMap<u64, (usize, Ino)> {
        &self.handles
    }

    /// A number for a new inode, which no inode has or had.
    pub fn fresh_ino(&self) -> Ino {
        self.next_ino
    }

    /// A number for a new handle, which no handle has or had.
    pub fn fresh_handle(&self) -> u64 {
        self.next_handle
    }

    /// The parent of this directory.
    pub fn parent_of(&self, dir: Ino) -> Option<Ino> {
        let is_parent =
            |node: &Node| node.kind == Kind::Directory && node.entries.values().any(|i| *i == dir);
        self.nodes.iter().find(|(_, node)| is_parent(node)).map(|(ino, _)| *ino)
    }

    // ---- helpers ----

    fn node(&self, ino: Ino) -> Result<&Node, Errno> {
        self.nodes.get(&ino).ok_or(Errno::ESTALE)
    }

    fn node_mut(&mut self, ino: Ino) -> Result<&mut Node, Errno> {
        self.nodes.get_mut(&ino).ok_or(Errno::ESTALE)
    }

    fn dir(&self, ino: Ino) -> Result<&Node, Errno> {
        let node = self.node(ino)?;
        if node.kind == Kind::Directory { Ok(node) } else { Err(Errno::ENOTDIR) }
    }

    /// The directory `ino`, if it is not removed and `name` is valid for a new entry.
    fn live_dir(&self, ino: Ino, name: &[u8]) -> Result<&Node, Errno> {
        let dir = self.dir(ino)?;
        if dir.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        if name.len() > NAME_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        let forbidden = name.is_empty() || name == b"." || name == b"..";
        if forbidden || name.contains(&b'/') || name.contains(&0) {
            return Err(Errno::EINVAL);
        }
        Ok(dir)
    }

    fn handle(&self, handle: u64) -> Result<Ino, Errno> {
        self.handles.get(&handle).map(|(_, ino)| *ino).ok_or(Errno::EBADF)
    }

    fn stat(&self, ino: Ino) -> Outcome {
        let node = self.node(ino)?;
        let size = match node.kind {
            Kind::Regular => node.data.len() as u64,
            Kind::Symlink => node.target.len() as u64,
            _ => 0,
        };
        Ok(FsOut::Stat(Stat {
            ino,
            kind: node.kind,
            mode: node.mode,
            nlink: node.nlink,
            uid: node.uid,
            gid: node.gid,
            size,
            atime: node.atime,
            mtime: node.mtime,
            ctime: node.ctime,
        }))
    }

    fn forget_future(&mut self, ino: Ino) {
        let node =
            self.nodes.get_mut(&ino).filter(|node| self.rules >= 15 && node.ctime > self.horizon);
        node.into_iter().for_each(|node| node.ctime = 0);
    }

    /// Changes an inode and its ctime. Returns its attributes.
    fn change(&mut self, ino: Ino, change: impl FnOnce(&mut Node)) -> Outcome {
        self.forget_future(ino);
        let now = self.now;
        let rules = self.rules;
        let node = self.node_mut(ino)?;
        node.ctime = if rules == 0 { now } else { node.ctime.max(now) };
        change(node);
        self.stat(ino)
    }

    /// Sets the times of a directory whose entries have changed, or of a file whose bytes have.
    pub fn touch(&mut self, ino: Ino) {
        self.forget_future(ino);
        let now = self.now;
        let rules = self.rules;
        let Some(node) = self.nodes.get_mut(&ino) else { return };
        if rules == 0 {
            node.mtime = now;
            node.ctime = now;
            return;
        }
        let old = node.mtime;
        node.mtime = if now > old {
            now
        } else if old <= node.ctime {
            // Another change came at the same time, or by a clock that is ahead.
            old + 1
        } else {
            // A program has set the time into the future. Now it is the present again, but later
            // than the last change.
            let present = now.max(node.ctime + 1);
            if present == old { old + 1 } else { present }
        };
        node.ctime = node.ctime.max(node.mtime);
    }

    /// Removes an inode that is not used any more, unless it lingers.
    fn drop_if_unused(&mut self, ino: Ino) {
        if self.rules == 0 || self.frugal {
            self.purge(ino);
        }
    }

    /// Removes the inode if it has neither names nor open handles.
    pub fn purge(&mut self, ino: Ino) {
        if self.nodes.get(&ino).is_some_and(|node| node.nlink == 0 && node.opens == 0) {
            self.nodes.remove(&ino);
        }
    }

    /// Updates an inode after one of its names was removed.
    fn lose_name(&mut self, ino: Ino) {
        let _ = self.change(ino, |node| {
            node.nlink = if node.kind == Kind::Directory { 0 } else { node.nlink - 1 };
        });
        self.drop_if_unused(ino);
    }

    fn is_dir(&self, ino: Ino) -> bool {
        self.nodes.get(&ino).is_some_and(|node| node.kind == Kind::Directory)
    }

    /// Sets the link count of a directory: 2, and 1 more for each subdirectory.
    fn recount(&mut self, dir: Ino) {
        let Some(node) = self.nodes.get(&dir) else { return };
        let subdirs = node.entries.values().filter(|ino| self.is_dir(**ino)).count();
        let links = 2 + u32::try_from(subdirs).unwrap_or(u32::MAX);
        if let Some(node) = self.nodes.get_mut(&dir)
            && node.nlink > 0
        {
            node.nlink = links;
        }
    }

    // ---- names ----

    fn lookup(&self, parent: Ino, name: &[u8]) -> Outcome {
        let dir = self.dir(parent)?;
        if name.len() > NAME_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        match name {
            b"." => self.stat(parent),
            b".." => self.stat(self.parent_of(parent).unwrap_or(parent)),
            _ => self.stat(*dir.entries.get(name).ok_or(Errno::ENOENT)?),
        }
    }

    fn create(&mut self, parent: Ino, name: &[u8], ino: Ino, mut new: Node) -> Outcome {
        let dir = self.live_dir(parent, name)?;
        if dir.entries.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        if new.kind == Kind::Symlink && new.target.is_empty() {
            return Err(Errno::ENOENT);
        }
        if new.target.len() > TARGET_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        if dir.mode & 0o2000 != 0 {
            new.gid = dir.gid;
            if new.kind == Kind::Directory {
                new.mode |= 0o2000;
            }
        }
        new.nlink = if new.kind == Kind::Directory { 2 } else { 1 };
        self.nodes.insert(ino, new);
        self.next_ino = self.next_ino.max(ino + 1);
        self.node_mut(parent)?.entries.insert(name.to_vec(), ino);
        self.recount(parent);
        self.touch(parent);
        self.stat(ino)
    }

    fn link(&mut self, ino: Ino, parent: Ino, name: &[u8]) -> Outcome {
        let node = self.node(ino)?;
        let dir = self.live_dir(parent, name)?;
        if dir.entries.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        if node.kind == Kind::Directory {
            return Err(Errno::EPERM);
        }
        if node.nlink == 0 && !(node.is_linkable && node.opens > 0) {
            return Err(Errno::ENOENT);
        }
        if node.nlink >= LINKS_MAX {
            return Err(Errno::EMLINK);
        }
        self.node_mut(parent)?.entries.insert(name.to_vec(), ino);
        self.touch(parent);
        self.node_mut(ino)?.is_linkable = false;
        self.change(ino, |node| node.nlink += 1)
    }

    fn unlink(&mut self, parent: Ino, name: &[u8]) -> Outcome {
        let ino = *self.live_dir(parent, name)?.entries.get(name).ok_or(Errno::ENOENT)?;
        if self.is_dir(ino) {
            return Err(Errno::EISDIR);
        }
        self.node_mut(parent)?.entries.remove(name);
        self.touch(parent);
        self.lose_name(ino);
        Ok(FsOut::Unit)
    }

    fn rmdir(&mut self, parent: Ino, name: &[u8]) -> Outcome {
        let ino = *self.live_dir(parent, name)?.entries.get(name).ok_or(Errno::ENOENT)?;
        if !self.is_dir(ino) {
            return Err(Errno::ENOTDIR);
        }
        if !self.node(ino)?.entries.is_empty() {
            return Err(Errno::ENOTEMPTY);
        }
        self.node_mut(parent)?.entries.remove(name);
        self.recount(parent);
        self.touch(parent);
        self.lose_name(ino);
        Ok(FsOut::Unit)
    }

    /// Whether `ino` is `top` or somewhere below it.
    fn is_inside(&self, ino: Ino, top: Ino) -> bool {
        ino == top || self.parent_of(ino).is_some_and(|parent| self.is_inside(parent, top))
    }

    fn rename(&mut self, old: (Ino, &[u8]), new: (Ino, &[u8]), flags: u32) -> Outcome {
        if flags > 2 {
            return Err(Errno::EINVAL);
        }
        let noreplace = flags == 1;
        let exchange = flags == 2;
        // Linux checks both directories before it checks the names. So the first two calls have a
        // valid name.
        self.live_dir(old.0, b"x")?;
        self.live_dir(new.0, b"x")?;
        let source = self.live_dir(old.0, old.1)?.entries.get(old.1).copied();
        let target = self.live_dir(new.0, new.1)?.entries.get(new.1).copied();
        let source = source.ok_or(Errno::ENOENT)?;
        if noreplace && target.is_some() {
            return Err(Errno::EEXIST);
        }
        if exchange && target.is_none() {
            return Err(Errno::ENOENT);
        }
        if self.is_dir(source) && self.is_inside(new.0, source) {
            return Err(Errno::EINVAL);
        }
        if let Some(target) = target {
            if self.is_dir(target) && self.is_inside(old.0, target) {
                return Err(if exchange { Errno::EINVAL } else { Errno::ENOTEMPTY });
            }
            if target == source {
                return Ok(FsOut::Unit);
            }
            if !exchange {
                self.may_replace(source, target)?;
            }
        }
        self.node_mut(old.0)?.entries.remove(old.1);
        self.node_mut(new.0)?.entries.insert(new.1.to_vec(), source);
        self.change(source, |_| ())?;
        if let Some(target) = target {
            if exchange {
                self.node_mut(old.0)?.entries.insert(old.1.to_vec(), target);
                self.change(target, |_| ())?;
            } else {
                self.lose_name(target);
            }
        }
        self.recount(old.0);
        self.touch(old.0);
        if new.0 != old.0 {
            self.recount(new.0);
            self.touch(new.0);
        }
        Ok(FsOut::Unit)
    }

    /// Checks whether a rename of `source` may replace `target`.
    fn may_replace(&self, source: Ino, target: Ino) -> Result<(), Errno> {
        match (self.is_dir(source), self.is_dir(target)) {
            (true, false) => Err(Errno::ENOTDIR),
            (false, true) => Err(Errno::EISDIR),
            (true, true) if !self.node(target)?.entries.is_empty() => Err(Errno::ENOTEMPTY),
            _ => Ok(()),
        }
    }

    fn readdir(&self, ino: Ino) -> Outcome {
        let entries = self.dir(ino)?.entries.iter();
        let with_kind = entries.map(|(name, ino)| Ok((name.clone(), *ino, self.node(*ino)?.kind)));
        Ok(FsOut::Entries(with_kind.collect::<Result<_, Errno>>()?))
    }

    fn readlink(&self, ino: Ino) -> Outcome {
        let node = self.node(ino)?;
        if node.kind == Kind::Symlink {
            Ok(FsOut::Data(node.target.clone()))
        } else {
            Err(Errno::EINVAL)
        }
    }

    // ---- attributes and content ----

    fn chown(&mut self, ino: Ino, uid: Option<u32>, gid: Option<u32>) -> Outcome {
        self.change(ino, |node| {
            if node.kind != Kind::Directory && (uid.is_some() || gid.is_some()) {
                node.mode &= !0o4000;
                if node.mode & 0o010 != 0 {
                    node.mode &= !0o2000;
                }
                node.xattrs.remove(CAPABILITY);
            }
            node.uid = uid.unwrap_or(node.uid);
            node.gid = gid.unwrap_or(node.gid);
        })
    }

    /// Fails unless the inode is a regular file.
    fn regular(&self, ino: Ino) -> Result<(), Errno> {
        match self.node(ino)?.kind {
            Kind::Regular => Ok(()),
            Kind::Directory => Err(Errno::EISDIR),
            _ => Err(Errno::EINVAL),
        }
    }

    fn truncate(&mut self, ino: Ino, size: u64) -> Outcome {
        self.regular(ino)?;
        if size > FILE_MAX {
            return Err(Errno::EFBIG);
        }
        self.fill(ino, size);
        self.new_content(ino);
        self.stat(ino)
    }

    /// Updates a file whose bytes have changed.
    fn new_content(&mut self, ino: Ino) {
        let rules = self.rules;
        if let Some(node) = self.nodes.get_mut(&ino).filter(|_| rules > 0) {
            node.xattrs.remove(CAPABILITY);
        }
        self.touch(ino);
    }

    fn open(&mut self, client: usize, ino: Ino, handle: u64) -> Outcome {
        self.regular(ino)?;
        self.node_mut(ino)?.opens += 1;
        self.handles.insert(handle, (client, ino));
        self.next_handle = self.next_handle.max(handle + 1);
        Ok(FsOut::Unit)
    }

    fn close(&mut self, handle: u64) -> Outcome {
        let ino = self.handle(handle)?;
        self.handles.remove(&handle);
        self.node_mut(ino)?.opens -= 1;
        self.drop_if_unused(ino);
        Ok(FsOut::Unit)
    }

    fn read(&self, handle: u64, off: u64, len: u64) -> Outcome {
        let data = &self.node(self.handle(handle)?)?.data;
        let size = data.len() as u64;
        let from = off.min(size);
        let to = off.saturating_add(len).min(size);
        let range = usize::try_from(from).unwrap_or(0)..usize::try_from(to).unwrap_or(0);
        Ok(FsOut::Data(data[range].to_vec()))
    }

    fn write(&mut self, handle: u64, off: u64, bytes: &[u8]) -> Outcome {
        let ino = self.handle(handle)?;
        let end = off.checked_add(bytes.len() as u64).filter(|end| *end <= FILE_MAX);
        let end = usize::try_from(end.ok_or(Errno::EFBIG)?).expect("small files only");
        if bytes.is_empty() {
            return Ok(FsOut::Unit);
        }
        let node = self.node_mut(ino)?;
        if node.data.len() < end {
            node.data.resize(end, 0);
        }
        node.data[end - bytes.len()..end].copy_from_slice(bytes);
        self.new_content(ino);
        Ok(FsOut::Unit)
    }

    // ---- xattrs ----

    /// From rules 15 on, ctime rises even if `now` does not.
    fn change_xattrs(&mut self, ino: Ino, change: impl FnOnce(&mut Node)) -> Outcome {
        self.node_mut(ino)?.ctime += i64::from(self.rules >= 15);
        self.change(ino, change)
    }

    fn setxattr(&mut self, ino: Ino, name: &[u8], value: &[u8], flags: u32) -> Outcome {
        if flags > 2 {
            return Err(Errno::EINVAL);
        }
        check_xattr_name(name)?;
        if value.len() > XATTR_VALUE_MAX {
            return Err(Errno::E2BIG);
        }
        let node = self.node(ino)?;
        let exists = node.xattrs.contains_key(name);
        if flags == 1 && exists {
            return Err(Errno::EEXIST);
        }
        if flags == 2 && !exists {
            return Err(Errno::ENODATA);
        }
        if !exists && node.xattrs.len() >= XATTRS_MAX {
            return Err(Errno::ENOSPC);
        }
        self.change_xattrs(ino, |node| drop(node.xattrs.insert(name.to_vec(), value.to_vec())))?;
        Ok(FsOut::Unit)
    }

    fn getxattr(&self, ino: Ino, name: &[u8]) -> Outcome {
        check_xattr_name(name)?;
        let value = self.node(ino)?.xattrs.get(name);
        Ok(FsOut::Data(value.ok_or(Errno::ENODATA)?.clone()))
    }

    fn removexattr(&mut self, ino: Ino, name: &[u8]) -> Outcome {
        check_xattr_name(name)?;
        if !self.node(ino)?.xattrs.contains_key(name) {
            return Err(Errno::ENODATA);
        }
        self.change_xattrs(ino, |node| drop(node.xattrs.remove(name)))?;
        Ok(FsOut::Unit)
    }
}

fn check_xattr_name(name: &[u8]) -> Result<(), Errno> {
    if name.is_empty() || name.len() > NAME_MAX || name.contains(&0) {
        return Err(Errno::ERANGE);
    }
    Ok(())
}

fn node(kind: Kind, mode: u32, (uid, gid): (u32, u32), now: i64) -> Node {
    Node {
        kind,
        mode,
        uid,
        gid,
        nlink: 0,
        atime: now,
        mtime: now,
        ctime: now,
        data: Vec::new(),
        target: Vec::new(),
        entries: BTreeMap::new(),
        xattrs: BTreeMap::new(),
        opens: 0,
        is_linkable: false,
    }
}
