//! Which inodes an operation touches, and how.

use crate::ids::InodeId;
use crate::pb::op::Op;
use crate::pb::{RmdirOp, UnlinkOp};

/// What an operation does to an inode, ordered from the weakest effect to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Touch {
    /// Reads it, pins it, locks its bytes, holds it or gives it back. Nothing changes that stat(2) shows.
    Uses,
    /// Gives it a name, takes one away or replaces one. Of a file only link count and ctime change. A directory moves
    /// or is removed.
    Name,
    /// Changes its attributes or extended attributes.
    Attributes,
    /// Changes the bytes of a file, and so also its attributes.
    Content,
    /// Adds, removes or replaces names in a directory, and so also changes its attributes.
    Names,
    /// Makes it.
    Creates,
}

/// How an operation refers to an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// By its number.
    Inode(InodeId),
    /// By a name in a directory. There may be no such name.
    Entry(InodeId, &'a [u8]),
}

/// An inode, and what the operation does to it.
pub type Touched<'a> = (Target<'a>, Touch);

fn inode<'a>(id: u64, touch: Touch) -> Option<Touched<'a>> {
    Some((Target::Inode(InodeId(id)), touch))
}

fn entry(dir: u64, name: &[u8], touch: Touch) -> Option<Touched<'_>> {
    Some((Target::Entry(InodeId(dir), name), touch))
}

fn one(touched: Option<Touched<'_>>) -> [Option<Touched<'_>>; 4] {
    [touched, None, None, None]
}

/// Every inode that the operation may change, and those that it names and only uses. An inode may be listed twice. A
/// rename also reads the ancestors of its two directories, which are not listed.
pub fn touched(op: &Op) -> impl Iterator<Item = Touched<'_>> {
    let all = match op {
        Op::Create(op) => [
            inode(op.parent, Touch::Names),
            inode(op.inode, Touch::Creates),
            // If the name exists, the answer has the attributes of its inode.
            entry(op.parent, &op.name, Touch::Uses),
            None,
        ],
        Op::Link(op) => [inode(op.parent, Touch::Names), inode(op.inode, Touch::Name), None, None],
        Op::Unlink(UnlinkOp { parent, name, .. }) | Op::Rmdir(RmdirOp { parent, name }) => {
            [inode(*parent, Touch::Names), entry(*parent, name, Touch::Name), None, None]
        }
        Op::Rename(op) => [
            inode(op.parent, Touch::Names),
            inode(op.new_parent, Touch::Names),
            entry(op.parent, &op.name, Touch::Name),
            entry(op.new_parent, &op.new_name, Touch::Name),
        ],
        Op::Setattr(op) if op.size.is_some() => one(inode(op.inode, Touch::Content)),
        Op::Setattr(op) => one(inode(op.inode, Touch::Attributes)),
        Op::Commit(op) => one(inode(op.inode, Touch::Content)),
        Op::Setxattr(op) => one(inode(op.inode, Touch::Attributes)),
        Op::Removexattr(op) => one(inode(op.inode, Touch::Attributes)),
        Op::MakeVolume(op) => one(inode(op.inode, Touch::Attributes)),
        Op::Pin(op) => one(inode(op.inode, Touch::Uses)),
        Op::Unpin(op) => one(inode(op.inode, Touch::Uses)),
        Op::Lock(op) => one(op.lock.as_ref().and_then(|lock| inode(lock.inode, Touch::Uses))),
        Op::Unlock(op) => one(inode(op.inode, Touch::Uses)),
        Op::Hold(op) => one(inode(op.inode, Touch::Uses)),
        Op::AllocInodes(_) | Op::SealOwn(_) | Op::Refused(_) | Op::Release(_) => one(None),
    };
    let released: &[u64] = if let Op::Release(op) = op { &op.inodes } else { &[] };
    let released = released.iter().filter_map(|id| inode(*id, Touch::Uses));
    all.into_iter().flatten().chain(released)
}
