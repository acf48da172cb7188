//! POSIX ACLs, in the form of Linux's extended attributes: a version, and entries of a tag,
//! permissions and an id.

use crate::errno::{Errno, refuse_if};
use bytes::Bytes;

/// The extended attribute with the ACL that guards an inode.
pub const ACCESS: &[u8] = b"system.posix_acl_access";
/// The one with the ACL that new inodes inherit from a directory.
pub const DEFAULT: &[u8] = b"system.posix_acl_default";
/// Most entries of an ACL. They fill 4 KiB.
pub const ENTRIES_MAX: usize = 511;

const VERSION: [u8; 4] = 2_u32.to_le_bytes();

/// Whom an entry is for. The entries of an ACL are in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tag {
    Owner = 1,
    User = 2,
    OwningGroup = 4,
    Group = 8,
    Mask = 16,
    Others = 32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub tag: Tag,
    /// Read, write and search, as in a mode.
    pub permissions: u32,
    /// Of a named user or group; otherwise `u32::MAX`.
    pub id: u32,
}

impl Entry {
    fn parse(bytes: &[u8; 8]) -> Option<Entry> {
        use Tag::{Group, Mask, Others, Owner, OwningGroup, User};
        let [tag, permissions] = [0, 2].map(|at| u16::from_le_bytes([bytes[at], bytes[at + 1]]));
        let tag = [Owner, User, OwningGroup, Group, Mask, Others]
            .into_iter()
            .find(|it| *it as u16 == tag)?;
        let is_named = matches!(tag, User | Group);
        let id = if is_named { u32::from_le_bytes(*bytes.last_chunk()?) } else { u32::MAX };
        let is_valid = permissions <= 7 && is_named == (id != u32::MAX);
        is_valid.then_some(Entry { tag, permissions: permissions.into(), id })
    }
}

/// An ACL that Linux accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl(pub(super) Vec<Entry>);

/// Whether the extended attribute of this name is an ACL.
pub fn is_acl(name: &[u8]) -> bool {
    name == ACCESS || name == DEFAULT
}

impl Acl {
    /// `None` if the value has no entries, which stands for no ACL. EINVAL if the value is
    /// malformed, ENOSPC if it has more than [`ENTRIES_MAX`] entries.
    pub fn parse(value: &[u8]) -> Result<Option<Acl>, Errno> {
        if value.is_empty() || value == VERSION {
            return Ok(None);
        }
        let (entries, []) = value.strip_prefix(&VERSION).ok_or(Errno::EINVAL)?.as_chunks() else {
            return Err(Errno::EINVAL);
        };
        refuse_if(entries.len() > ENTRIES_MAX, Errno::ENOSPC)?;
        let acl =
            Acl(entries.iter().map(Entry::parse).collect::<Option<_>>().ok_or(Errno::EINVAL)?);
        let count = |tag| acl.0.iter().filter(|entry| entry.tag == tag).count();
        let is_valid = acl.0.is_sorted_by_key(|entry| entry.tag)
            && [Tag::Owner, Tag::OwningGroup, Tag::Others].map(count) == [1; 3]
            && count(Tag::Mask) == usize::from(acl.is_extended());
        if is_valid { Ok(Some(acl)) } else { Err(Errno::EINVAL) }
    }

    /// The value of the extended attribute.
    pub fn value(&self) -> Bytes {
        let mut value = VERSION.to_vec();
        for entry in &self.0 {
            value.extend((entry.tag as u32 | entry.permissions << 16).to_le_bytes());
            value.extend(entry.id.to_le_bytes());
        }
        value.into()
    }

    /// Whether the ACL says more than a mode can.
    pub fn is_extended(&self) -> bool {
        self.0.len() > 3
    }

    /// The places of the entries that the mode holds, each with the shift of its bits there.
    fn in_mode(&self) -> [(usize, u32); 3] {
        // The last entry but one is the mask, or without a mask the owning group.
        [(0, 6), (self.0.len() - 2, 3), (self.0.len() - 1, 0)]
    }

    /// The nine permission bits of an inode with this ACL.
    pub fn mode(&self) -> u32 {
        self.in_mode().into_iter().map(|(at, shift)| self.0[at].permissions << shift).sum()
    }

    /// The ACL that says the same as this mode.
    pub fn of_mode(mode: u32) -> Acl {
        let entry = |tag| Entry { tag, permissions: 0, id: u32::MAX };
        Acl([Tag::Owner, Tag::OwningGroup, Tag::Others].map(entry).into()).with_mode(mode)
    }

    /// The permissions that an entry gives under the mask.
    fn effective(&self, entry: &Entry) -> u32 {
        let is_masked = !matches!(entry.tag, Tag::Owner | Tag::Others);
        entry.permissions & if is_masked { self.mode() >> 3 } else { 7 }
    }

    /// The ACL for a copy that belongs to another group. No member of either group gains a
    /// permission by it.
    pub fn for_other_group(mut self) -> Acl {
        let least = |tags: &[Tag]| {
            let entries = self.0.iter().filter(|entry| tags.contains(&entry.tag));
            entries.fold(7, |least, entry| least & self.effective(entry))
        };
        let group = least(&[Tag::OwningGroup, Tag::Group, Tag::Others]);
        let others = least(&[Tag::OwningGroup, Tag::Others]);
        for entry in &mut self.0 {
            match entry.tag {
                Tag::OwningGroup => entry.permissions = group,
                Tag::Others => entry.permissions = others,
                Tag::Owner | Tag::User | Tag::Group | Tag::Mask => {}
            }
        }
        self
    }

    /// The permissions of the owning group, of each named user and group, and of all others.
    fn by_whom(&self, gid: u32) -> impl Iterator<Item = ((Tag, u32), u32)> {
        self.0.iter().filter_map(move |entry| {
            let whom = match entry.tag {
                Tag::Owner | Tag::Mask => return None,
                Tag::OwningGroup => (Tag::Group, gid),
                Tag::User | Tag::Group | Tag::Others => (entry.tag, entry.id),
            };
            Some((whom, self.effective(entry)))
        })
    }

    /// Whether an inode with this ACL and group gives a group or a user, except for its owner, more
    /// than the other inode does.
    pub fn gives_more(&self, gid: u32, (other, other_gid): (&Acl, u32)) -> bool {
        let gets = |acl: &Acl, gid, whom| {
            let own = acl.by_whom(gid).filter(|it| it.0 == whom).map(|it| it.1);
            own.reduce(|all, one| all | one).unwrap_or(acl.mode() & 7)
        };
        let mut all = self.by_whom(gid).chain(other.by_whom(other_gid));
        all.any(|(whom, _)| gets(self, gid, whom) & !gets(other, other_gid, whom) != 0)
    }

    /// The ACL after a chmod(2) to this mode.
    pub fn with_mode(mut self, mode: u32) -> Acl {
        for (at, shift) in self.in_mode() {
            self.0[at].permissions = (mode >> shift) & 7;
        }
        self
    }
}
