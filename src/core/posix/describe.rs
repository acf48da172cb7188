//! The one description of each operation: which inodes it touches, and what it needs. The match has
//! no `_` arm, so a new operation does not compile until it is described in every respect.

use super::{CAPABILITY, Feature};
use crate::ids::InodeId;
use crate::pb::op::Op;
use crate::pb::{
    CreateOp, FileKind, ObjectAction, ObjectOp, RenameOp, RmdirOp, SetattrOp, UnlinkOp,
};

/// What an operation does to an inode, ordered from the weakest effect to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Touch {
    /// Reads it, pins it, locks its bytes, holds it or gives it back. Nothing changes that stat(2)
    /// shows.
    Uses,
    /// Gives it a name, takes one away or replaces one. Of a file only link count and ctime change.
    /// A directory moves or is removed.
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

/// What an export that squashes root refuses (invariant H4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Every user may do it.
    None,
    /// It sets setuid or setgid, which is no privilege on a directory.
    UnlessDirectory,
    /// Only root may do it.
    Root,
}

/// When the leader accepts an operation in the batch of a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accepted {
    /// Also while the cluster is being restored.
    Anytime,
    /// Not while the cluster is being restored. The operation changes or removes files, or takes a
    /// lease, with which a client would answer changes early.
    UnlessRestoring,
    /// Only the administration proposes the operation.
    Never,
}

/// What masters and clients must know about an operation without applying it.
#[derive(Clone, Copy, Debug)]
pub struct Description<'a> {
    /// See [`touched`].
    touches: [Option<Touched<'a>>; 4],
    /// Further inodes, and what it does to each of them.
    further: (&'a [u64], Touch),
    /// It grows the metadata, or is not worth the space of its log entry. A leader with a nearly
    /// full disk refuses it.
    pub grows: bool,
    /// Whether a squashed mount may do it.
    pub privilege: Privilege,
    /// The feature without which a master does not know it.
    pub needs: Option<Feature>,
    /// When a mount may submit it.
    pub accepted: Accepted,
}

/// The space that an operation needs.
#[derive(PartialEq)]
enum Space {
    Grows,
    Keeps,
}

/// Describes an operation.
#[inline]
pub fn describe(op: &Op) -> Description<'_> {
    use Accepted::{Anytime, Never, UnlessRestoring};
    use Space::{Grows, Keeps};
    const ALWAYS: Option<Feature> = None;
    let free = Privilege::None;
    let none = [None; 4];
    let root_if = |needed| if needed { Privilege::Root } else { free };
    let grows_if = |grows| if grows { Grows } else { Keeps };
    let one = |id, touch| [inode(id, touch), None, None, None];
    let named = |dir, other| [inode(dir, Touch::Names), other, None, None];
    let (touches, space, privilege, needs, accepted) = match op {
        Op::Create(op) => {
            let needs = (op.origin != 0).then_some(Feature::Objects);
            let needs = needs.or(op.nameless.then_some(Feature::Moves));
            (created(op), Grows, to_create(op), needs, UnlessRestoring)
        }
        Op::Object(op) => {
            let describes = op.action() == ObjectAction::Describe;
            let needs = if describes { Feature::ObjectDeadlines } else { Feature::Objects };
            (of_object(op), grows_if(op.puts()), free, Some(needs), UnlessRestoring)
        }
        Op::Configure(op) => {
            // A gateway of a read-only export, too, records what it finds.
            let is_record = !op.setting().is_stored() && op.value.is_some();
            let touch = if is_record { Touch::Uses } else { Touch::Attributes };
            let space = grows_if(op.value.is_some());
            (one(op.inode, touch), space, free, Some(Feature::GuardedSettings), UnlessRestoring)
        }
        Op::Link(op) if op.replaces => {
            let mut touches = named(op.parent, inode(op.inode, Touch::Name));
            touches[2] = entry(op.parent, &op.name, Touch::Name);
            (touches, Grows, free, Some(Feature::ReplacingLinks), UnlessRestoring)
        }
        Op::Link(op) => {
            (named(op.parent, inode(op.inode, Touch::Name)), Grows, free, ALWAYS, UnlessRestoring)
        }
        Op::Unlink(UnlinkOp { parent, name, .. }) | Op::Rmdir(RmdirOp { parent, name, .. }) => {
            let touches = named(*parent, entry(*parent, name, Touch::Name));
            (touches, Keeps, free, ALWAYS, UnlessRestoring)
        }
        Op::Rename(op) if op.whiteout.is_some() => {
            (renamed(op), Grows, Privilege::Root, Some(Feature::Whiteouts), UnlessRestoring)
        }
        Op::Rename(op) => (renamed(op), Keeps, free, ALWAYS, UnlessRestoring),
        Op::Setattr(op) => {
            let touch = if op.size.is_some() { Touch::Content } else { Touch::Attributes };
            let needs = op.converts.then_some(Feature::Moves);
            (one(op.inode, touch), Keeps, to_set(op), needs, UnlessRestoring)
        }
        Op::Commit(op) => {
            let needs = op.logged.then_some(Feature::Rewrites);
            let space = grows_if(!op.extents.is_empty());
            (one(op.inode, Touch::Content), space, free, needs, UnlessRestoring)
        }
        Op::Rewrite(op) => {
            (one(op.inode, Touch::Content), Keeps, free, Some(Feature::Rewrites), UnlessRestoring)
        }
        Op::Clone(op) => {
            let needs = if op.across { Feature::WholeVolumes } else { Feature::Clones };
            let accepted = if op.across { Never } else { UnlessRestoring };
            (one(op.inode, Touch::Content), grows_if(op.source != 0), free, Some(needs), accepted)
        }
        Op::Setxattr(op) => {
            let privilege = root_if(is_reserved(&op.name));
            (one(op.inode, Touch::Attributes), Grows, privilege, ALWAYS, UnlessRestoring)
        }
        Op::Removexattr(op) => {
            // The kernel removes the capabilities of a file before each user's write.
            let privilege = root_if(is_reserved(&op.name) && op.name != CAPABILITY);
            (one(op.inode, Touch::Attributes), Keeps, privilege, ALWAYS, UnlessRestoring)
        }
        Op::SetAcl(op) => {
            let space = grows_if(!op.value.is_empty());
            (one(op.inode, Touch::Attributes), space, free, Some(Feature::Acls), UnlessRestoring)
        }
        Op::MakeVolume(op) => {
            (one(op.inode, Touch::Attributes), Keeps, free, Some(Feature::Access), Never)
        }
        Op::Pin(op) => (one(op.inode, Touch::Uses), Keeps, free, ALWAYS, Anytime),
        Op::Unpin(op) => (one(op.inode, Touch::Uses), Keeps, free, ALWAYS, Anytime),
        Op::Close(op) => (one(op.inode, Touch::Uses), Keeps, free, Some(Feature::Feeds), Anytime),
        Op::Lock(op) => {
            let touches = op.lock.as_ref().map_or(none, |lock| one(lock.inode, Touch::Uses));
            (touches, Keeps, free, Some(Feature::Locks), Anytime)
        }
        Op::Unlock(op) => (one(op.inode, Touch::Uses), Keeps, free, Some(Feature::Locks), Anytime),
        Op::SetLocks(op) => {
            (one(op.inode, Touch::Uses), Keeps, free, Some(Feature::LocalLocks), Anytime)
        }
        Op::Hold(op) => {
            (one(op.inode, Touch::Uses), Grows, free, Some(Feature::Leases), UnlessRestoring)
        }
        Op::Release(_) => (none, Keeps, free, Some(Feature::Leases), Anytime),
        Op::Reserve(_) => (none, Keeps, free, Some(Feature::Quotas), Anytime),
        Op::Discard(op) => {
            (one(op.inode, Touch::Uses), Keeps, free, Some(Feature::PrivateTrash), UnlessRestoring)
        }
        Op::AllocInodes(_) | Op::SealOwn(_) | Op::Refused(_) => {
            (none, Keeps, free, ALWAYS, Anytime)
        }
    };
    Description { touches, further: further(op), grows: space == Grows, privilege, needs, accepted }
}

fn further(op: &Op) -> (&[u64], Touch) {
    match op {
        Op::Release(op) => (&op.inodes, Touch::Uses),
        Op::Rename(RenameOp { whiteout: Some(new), .. }) => {
            (std::slice::from_ref(&new.inode), Touch::Creates)
        }
        Op::Clone(op) if op.source != 0 && op.snapshot == 0 => {
            (std::slice::from_ref(&op.source), Touch::Uses)
        }
        _ => (&[], Touch::Uses),
    }
}

/// Every inode that the operation may change, and those that it names and only uses. An inode may
/// be listed twice. A rename also reads the ancestors of its two directories, which are not listed.
pub fn touched(op: &Op) -> impl Iterator<Item = Touched<'_>> {
    let Description { touches, further: (ids, touch), .. } = describe(op);
    touches.into_iter().flatten().chain(ids.iter().filter_map(move |id| inode(*id, touch)))
}

fn created(op: &CreateOp) -> [Option<Touched<'_>>; 4] {
    if op.nameless {
        return [inode(op.parent, Touch::Uses), inode(op.inode, Touch::Creates), None, None];
    }
    // If the name exists, the answer has the attributes of its inode.
    let existing = entry(op.parent, &op.name, Touch::Uses);
    [inode(op.parent, Touch::Names), inode(op.inode, Touch::Creates), existing, None]
}

impl ObjectOp {
    /// Whether it makes an object, or gives one a description.
    pub fn puts(&self) -> bool {
        matches!(
            self.action(),
            ObjectAction::Put | ObjectAction::PutFolder | ObjectAction::Describe
        )
    }
}

fn of_object(op: &ObjectOp) -> [Option<Touched<'_>>; 4] {
    let new = inode(op.inode, Touch::Name).filter(|_| op.action() == ObjectAction::Put);
    [inode(op.parent, Touch::Names), entry(op.parent, &op.name, Touch::Name), new, None]
}

fn renamed(op: &RenameOp) -> [Option<Touched<'_>>; 4] {
    [
        inode(op.parent, Touch::Names),
        inode(op.new_parent, Touch::Names),
        entry(op.parent, &op.name, Touch::Name),
        entry(op.new_parent, &op.new_name, Touch::Name),
    ]
}

fn to_create(op: &CreateOp) -> Privilege {
    let is_device = matches!(op.kind(), FileKind::CharDevice | FileKind::BlockDevice);
    let is_setid = has_setid(op.mode) && op.kind() != FileKind::Directory;
    if op.uid == 0 || op.gid == 0 || is_device || is_setid {
        Privilege::Root
    } else {
        Privilege::None
    }
}

fn to_set(op: &SetattrOp) -> Privilege {
    if op.uid == Some(0) || op.gid == Some(0) {
        Privilege::Root
    } else if op.mode.is_some_and(has_setid) {
        Privilege::UnlessDirectory
    } else {
        Privilege::None
    }
}

fn has_setid(mode: u32) -> bool {
    mode & (libc::S_ISUID | libc::S_ISGID) != 0
}

fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(b"security.") || name.starts_with(b"trusted.")
}
