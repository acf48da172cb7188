//! Checks the content of files: extents, cuts, xattrs, orphans, totals.

use super::{Tally, Verdict, all, chunks, each, hold};
use crate::state::Inode;
use crate::tables::{Counters, Cuts, Extents, Inodes, Orphans, Xattrs};
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::pb::{Extent, FileKind, extent::Source};
use mooseng_core::posix::acl::Acl;
use mooseng_tables::Read;

const EXTENT: &str = "extents of the inode";
const CUT: &str = "cuts of the inode";
const XATTR: &str = "xattrs of the inode";
const XATTR_BYTES: &str = "recorded xattr bytes of the inode";
const ORPHAN: &str = "rows in `Orphans` for the inode";

/// The extents of one inode that were read so far.
#[derive(Default)]
struct Content {
    bytes: u64,
    inline: u64,
    end: u64,
}

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let all_cuts = all::<Cuts>(read)?;
    let mut extents = each::<Extents>(read)?;
    let mut next = extents.next().transpose()?;
    let mut count = 0;
    let mut bytes = 0_u64;
    for row in each::<Inodes>(read)? {
        let (id, row) = row?;
        let inode = Inode::from_row(row);
        let cuts = all_cuts.range((id, 0)..=(id, u64::MAX));
        let cuts: Vec<(u64, u64)> = cuts.map(|((_, from), cut)| (*from, cut.end)).collect();
        let mut content = Content::default();
        while let Some(((owner, off), extent)) = next.take_if(|((owner, _), _)| *owner <= id) {
            next = extents.next().transpose()?;
            tally.stored(EXTENT, owner);
            if owner != id {
                continue;
            }
            tally.note(content.add(&inode, off, &extent, &cuts));
            if let Some(Source::Chunk(range)) = &extent.source {
                let key = (ChunkId(range.chunk), range.off, id, off);
                chunks::refers(
                    read,
                    tally,
                    key,
                    extent.len,
                    (inode.attr.volume, counters.has_lent),
                )?;
            }
        }
        tally.note(content.fits(&inode, &cuts));
        tally.due(EXTENT, id, inode.row.extents);
        tally.due(CUT, id, inode.row.cuts.into());
        tally.due(XATTR, id, inode.row.xattrs.into());
        tally.due(XATTR_BYTES, id, inode.row.xattr_bytes);
        tally.due(ORPHAN, id, (inode.awaits_purge() || !cuts.is_empty()).into());
        count += 1;
        bytes = bytes.saturating_add(inode.attr.allocated);
    }
    for row in next.map(Ok).into_iter().chain(extents) {
        tally.stored(EXTENT, row?.0.0);
    }
    all_cuts.keys().for_each(|(id, _)| tally.stored(CUT, id));
    for row in each::<Xattrs>(read)? {
        let ((id, name), row) = row?;
        tally.stored(XATTR, id);
        tally.due(XATTR_BYTES, id, row.counted_bytes(&name).wrapping_neg());
    }
    each::<Orphans>(read)?.try_for_each(|row| row.map(|(id, _)| tally.stored(ORPHAN, id)))?;
    hold!(counters.inodes == count, "inode count is {}, but found {count}", counters.inodes);
    hold!(counters.bytes == bytes, "byte count is {}, but files hold {bytes}", counters.bytes);
    Ok(())
}

impl Content {
    fn add(&mut self, inode: &Inode, off: u64, piece: &Extent, cuts: &[(u64, u64)]) -> Verdict {
        let id: InodeId = inode.id();
        let end: u64 = off.saturating_add(piece.len);
        let before = std::mem::replace(&mut self.end, end);
        self.bytes = self.bytes.saturating_add(piece.len);
        hold!(piece.file_off == off, "{id}: the extent at {off} records offset {}", piece.file_off);
        hold!(piece.len > 0, "{id}: empty extent at {off}");
        hold!(off >= before, "{id}: extents overlap at {off}");
        if let Some(Source::Inline(data)) = &piece.source {
            hold!(data.len() as u64 == piece.len, "{id}: wrong inline data length at {off}");
            self.inline += piece.len;
        }
        match cuts.iter().find(|cut| cut.0 < end && cut.1 > off) {
            Some(cut) => {
                hold!(cut.0 <= off && end <= cut.1, "{id}: cut {cut:?} splits the extent at {off}")
            }
            None => hold!(end <= inode.attr.size, "{id}: an extent ends at {end}, past EOF"),
        }
        Ok(())
    }

    /// Compares all extents with the inode's row.
    fn fits(&self, inode: &Inode, cuts: &[(u64, u64)]) -> Verdict {
        let id = inode.id();
        let attr = &inode.attr;
        let row = &inode.row;
        for pair in cuts.windows(2) {
            hold!(pair[0].1 <= pair[1].0, "{id}: cuts {:?} and {:?} overlap", pair[0], pair[1]);
        }
        for cut in cuts {
            hold!(cut.0 < cut.1, "{id}: empty cut {cut:?}");
        }
        let Content { bytes, inline, .. } = *self;
        hold!(
            row.inline_bytes == inline,
            "{id} records {} inline bytes, but has {inline}",
            row.inline_bytes
        );
        hold!(attr.allocated == bytes, "{id} records {} bytes, but has {bytes}", attr.allocated);
        hold!(
            !row.lingers || inode.is_orphan(),
            "{id} is marked as lingering but is still linked or pinned"
        );
        hold!(
            attr.kind() == FileKind::Regular || bytes == 0,
            "{id} has extents but is not a regular file"
        );
        let link = attr.kind() == FileKind::Symlink;
        hold!(
            link != row.target.is_empty(),
            "{id}: a symlink must have a target, and other file types must not"
        );
        hold!(
            !link || attr.size == row.target.len() as u64,
            "{id}: size differs from the length of the symlink target"
        );
        let [access, default] = [&row.acl, &row.default_acl].map(|value| Acl::parse(value));
        let access = access.map(|acl| acl.map(|acl| acl.is_extended()));
        hold!(
            access == Ok(attr.has_acl.filter(|has| *has)),
            "{id}: its ACL differs from its attributes"
        );
        let default = default.map(|acl| acl.map(|acl| (acl.mode(), acl.is_extended())));
        let shown = attr.default_acl.map(|shown| (shown.mode, shown.extended));
        hold!(default == Ok(shown), "{id}: its default ACL differs from its attributes");
        Ok(())
    }
}
