//! What each successful operation of a session does to the files.

use super::{ACLS, Content, Model, Node};
use crate::trace;
use bytes::Bytes;
use mooseng_core::pb::{self, extent::Source, op::Op};
use std::sync::Arc;

/// The flag of renameat2(2).
pub(super) const EXCHANGE: u32 = 2;

pub(super) fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

impl Model {
    /// Carries out an operation that the masters have applied with this result. Returns the inode
    /// that it has changed, and the change in words.
    pub(super) fn operate(
        &mut self,
        session: u64,
        op: &Op,
        result: &pb::OpResult,
    ) -> Option<(u64, String)> {
        Some(match op {
            Op::Create(op) => (op.inode, self.create(session, op)),
            Op::Link(op) => (op.inode, self.link(session, op)),
            Op::Unlink(op) => self.remove_name(op.parent, &op.name, op.pin.then_some(session)),
            Op::Object(op) => self.object(session, op),
            Op::Configure(op) => (op.inode, self.configure(op)?),
            Op::Rmdir(op) => self.remove_name(op.parent, &op.name, None),
            Op::Rename(op) => self.rename(session, op)?,
            Op::Setattr(op) if op.size.is_none() && (op.class.is_none() || op.mode.is_some()) => {
                // The model has no times, but `diff` may report the inode from now on.
                self.now.tree.change(op.inode);
                op.mode.inspect(|mode| self.chmod_acl(op.inode, *mode));
                (op.inode, "sets its mode, owner or times".to_owned())
            }
            Op::Setattr(op) => (op.inode, self.truncate(op.inode, op.size?)),
            Op::Commit(op) => {
                let end = if op.append { self.now.tree.node(op.inode).content.size() } else { 0 };
                (op.inode, self.commit(op.inode, &op.extents, end, op.size_at_least))
            }
            Op::Clone(op) => (op.inode, self.clone_range(op, result.covered)),
            Op::Setxattr(op) => {
                (op.inode, self.set_xattr(op.inode, text(&op.name), Some(op.value.clone())))
            }
            Op::Removexattr(op) => (op.inode, self.set_xattr(op.inode, text(&op.name), None)),
            Op::SetAcl(op) => {
                let value = Some(op.value.clone()).filter(|value| !value.is_empty());
                (
                    op.inode,
                    self.set_xattr(op.inode, ACLS[usize::from(op.default)].to_owned(), value),
                )
            }
            Op::Pin(op) => {
                mooseng_core::maybe!(op.inode == super::ROOT, "root pinned");
                (op.inode, self.now.pins.insert((session, op.inode)).then(|| "pins".to_owned())?)
            }
            Op::Unpin(op) => {
                (op.inode, self.now.pins.remove(&(session, op.inode)).then(|| "unpins".to_owned())?)
            }
            Op::MakeVolume(op) => (op.inode, self.make_volume(op)),
            Op::Reserve(op) => {
                self.now.accounts.reserve(session, op, result);
                return None;
            }
            Op::Discard(op) => {
                self.now.history.trash.remove(&op.time_ns);
                (op.inode, "purges a name from the trash".to_owned())
            }
            // The bytes lie elsewhere afterwards, and must be the same.
            Op::Rewrite(op) => (op.inode, format!("rewrites {}", ranges(&op.extents, 0))),
            Op::AllocInodes(_) | Op::SealOwn(_) | Op::Refused(_) | Op::Hold(_) | Op::Release(_) => {
                return None;
            }
            Op::Lock(_) | Op::Unlock(_) | Op::SetLocks(_) | Op::Close(_) => return None,
        })
    }

    fn create(&mut self, session: u64, op: &pb::CreateOp) -> String {
        let is_dir = op.kind() == pb::FileKind::Directory;
        let volume = self.now.tree.node(op.parent).volume;
        self.now.tree.nodes.insert(
            op.inode,
            Arc::new(Node {
                is_dir,
                volume,
                target: op.target.clone(),
                origin: op.origin(),
                ..Node::default()
            }),
        );
        self.inherit_acls(op);
        self.now.pins.extend(op.pin.then_some((session, op.inode)));
        self.now.accounts.donors.extend(op.donor.then_some(op.inode));
        let name =
            if op.nameless { String::new() } else { self.add_name(op.parent, &op.name, op.inode) };
        format!("creates; {name}; {}", self.commit(op.inode, &op.extents, 0, op.size))
    }

    fn link(&mut self, session: u64, op: &pb::LinkOp) -> String {
        if op.replaces && self.now.tree.find(op.parent, &text(&op.name)).is_some() {
            let pinned_by = op.pin_victim.then_some(session);
            let (victim, what) = self.remove_name(op.parent, &op.name, pinned_by);
            self.record(victim, session, &format!("links {}, and so {what}", op.inode));
        }
        self.add_name(op.parent, &op.name, op.inode)
    }

    pub(super) fn add_name(&mut self, dir: u64, name: &[u8], ino: u64) -> String {
        self.now.tree.change(dir).entries.insert(text(name), ino);
        self.now.tree.change(ino).names += 1;
        self.renamed_ns.insert(ino, trace::now_ns());
        format!("names it {} in {dir}", text(name))
    }

    pub(super) fn take_name(&mut self, dir: u64, name: &[u8]) -> u64 {
        let ino = self.now.tree.change(dir).entries.remove(&text(name));
        let ino = ino.unwrap_or_else(|| {
            self.wrong(dir, &format!("the masters remove {name:?}, which does not exist"))
        });
        self.now.tree.change(ino).names -= 1;
        self.renamed_ns.insert(ino, trace::now_ns());
        ino
    }

    pub(super) fn remove_name(
        &mut self,
        dir: u64,
        name: &[u8],
        pinned_by: Option<u64>,
    ) -> (u64, String) {
        let ino = self.take_name(dir, name);
        self.now.pins.extend(pinned_by.map(|session| (session, ino)));
        self.now.history.removed(&self.now.tree, (dir, text(name)), ino);
        self.now.end_volume(ino);
        (ino, format!("removes its name {} from {dir}", text(name)))
    }

    fn rename(&mut self, session: u64, op: &pb::RenameOp) -> Option<(u64, String)> {
        let find = |dir, name| self.now.tree.find(dir, &text(name));
        let source = find(op.parent, &op.name);
        let target = find(op.new_parent, &op.new_name);
        if source == target {
            return None;
        }
        let source = self.take_name(op.parent, &op.name);
        let below = self.now.tree.paths(source).into_iter();
        self.renamed_ns.extend(below.map(|(_, ino)| (ino, trace::now_ns())));
        if target.is_some() && op.flags == EXCHANGE {
            let target = self.take_name(op.new_parent, &op.new_name);
            self.add_name(op.parent, &op.name, target);
        } else if target.is_some() {
            let pinned_by = op.pin_victim.then_some(session);
            let (target, what) = self.remove_name(op.new_parent, &op.new_name, pinned_by);
            self.record(target, session, &format!("renames {source}, and so {what}"));
        }
        Some((source, format!("renames; {}", self.add_name(op.new_parent, &op.new_name, source))))
    }

    fn truncate(&mut self, ino: u64, size: u64) -> String {
        let content = &mut self.now.tree.change(ino).content;
        let before = content.stored();
        content.resize(size);
        *self.now.accounts.cut.entry(ino).or_default() += before - content.stored();
        format!("truncates to {size}")
    }

    /// Puts extents into a file. Their offsets and `size` count from `from` on.
    fn commit(&mut self, ino: u64, extents: &[pb::Extent], from: u64, size: u64) -> String {
        for extent in extents {
            let mut piece = Content::default();
            match &extent.source {
                Some(Source::Inline(bytes)) => piece.put(0, bytes.clone()),
                Some(Source::Chunk(range)) => {
                    let chunk = self.chunks.entry(range.chunk).or_default();
                    piece.copy(&chunk.sent, range.off..range.off + extent.len, 0);
                    self.last_chunks.insert(ino, range.chunk);
                }
                None => {}
            }
            if piece.stored() != extent.len {
                self.wrong(
                    ino,
                    &format!("the masters commit bytes that no client has sent: {extent:?}"),
                );
            }
            self.now.tree.change(ino).content.copy(&piece, 0..extent.len, from + extent.file_off);
        }
        let content = &mut self.now.tree.change(ino).content;
        content.grow(from + size);
        format!("commits {} up to the size {}", ranges(extents, from), content.size())
    }

    /// The masters have covered so many bytes of the operation's range.
    fn clone_range(&mut self, op: &pb::CloneOp, covered: u64) -> String {
        let from = op.source_off..op.source_off + covered;
        let to = op.off..op.off + covered;
        if op.source == 0 {
            let content = &mut self.now.tree.change(op.inode).content;
            content.clear(to.clone());
            content.grow(if op.keep_size || covered == 0 { 0 } else { to.end });
            return format!("punches {to:?}");
        }
        // The trash has a number that no snapshot has, and shows inodes as they are.
        let tree =
            self.now.history.snapshots.get(&op.snapshot).map_or(&self.now.tree, |it| &it.tree);
        let source = tree.node(op.source).content.clone();
        self.now.tree.change(op.inode).content.copy(&source, from.clone(), op.off);
        format!("clones {from:?} of {} in snapshot {} to {to:?}", op.source, op.snapshot)
    }

    pub(super) fn set_xattr(&mut self, ino: u64, name: String, value: Option<Bytes>) -> String {
        let what = format!("gives {name} {:?} bytes", value.as_ref().map(Bytes::len));
        let all = &mut self.now.tree.change(ino).xattrs;
        match value {
            Some(value) => all.insert(name, value),
            None => all.remove(&name),
        };
        what
    }
}

fn ranges(extents: &[pb::Extent], from: u64) -> String {
    let range = |it: &pb::Extent| from + it.file_off..from + it.file_off + it.len;
    format!("{:?}", extents.iter().map(range).collect::<Vec<_>>())
}
