//! What turns an inode of one snapshot into that of a later one.

use super::Pair;
use crate::extents::{end_of, live_extents};
use crate::query::target;
use crate::state::{Inode, Outcome};
use crate::tables::{Cookies, Xattrs};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Delta, DeltaPlace, Extent, FileKind, NamedValue, extent::Source};
use mooseng_core::posix::{acl, clip};
use mooseng_core::{guard, mark, shrunk};
use mooseng_tables::Read;
use prost::Message;

/// An answer ends when it has so many bytes. Each row that was read counts too.
const PAGE_BYTES: usize = 128 << 10;
const ROW_BYTES: usize = 32;
/// So many extents of each snapshot are compared at a time.
const WINDOW_EXTENTS: usize = 64;

/// What is left of an answer's size.
struct Room(usize);

impl Room {
    fn take(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(ROW_BYTES + bytes);
    }

    fn is_full(&self) -> bool {
        self.0 == 0
    }
}

impl Pair<'_> {
    /// The deltas of the first of these, at least one.
    pub(super) fn deltas(&self, wanted: &[DeltaPlace]) -> Outcome<Vec<Delta>> {
        let mut room = Room(shrunk!(PAGE_BYTES, 200));
        let mut deltas = Vec::new();
        for place in wanted {
            let delta = self.delta(place, &mut room)?;
            room.take(delta.attr.map_or(0, |attr| attr.encoded_len()) + delta.target.len());
            deltas.push(delta);
            if room.is_full() {
                break;
            }
        }
        Ok(deltas)
    }

    fn delta(&self, place: &DeltaPlace, room: &mut Room) -> Outcome<Delta> {
        let id = InodeId(place.inode);
        let Some(is) = self.shown(&self.to, id)? else { return Ok(Delta::default()) };
        let mut delta =
            Delta { attr: Some(is.attr), target: is.row.target.clone(), ..Delta::default() };
        let goes_on = DeltaPlace { inode: place.inode, goes_on: true, ..DeltaPlace::default() };
        if let Some(xattr) = self.add_xattrs(&is, place, &mut delta, room)? {
            delta.next = Some(DeltaPlace { xattr: Some(xattr.into()), ..goes_on });
            return Ok(delta);
        }
        let was = self.before(id)?;
        let next = match is.attr.kind() {
            FileKind::Directory => {
                // Cookies only rise, so the later ones are those of new names.
                let from = was.map_or(0, |was| was.row.next_cookie).max(place.at);
                self.add_names(&is, from, &mut delta, room)?
            }
            FileKind::Regular => {
                self.add_extents((was.as_ref(), &is), place.at, &mut delta, room)?
            }
            _ => None,
        };
        delta.next = next.map(|at| DeltaPlace { at, ..goes_on });
        Ok(delta)
    }

    /// Returns the name of the first one that has no room.
    fn add_xattrs(
        &self,
        is: &Inode,
        place: &DeltaPlace,
        delta: &mut Delta,
        room: &mut Room,
    ) -> Outcome<Option<Vec<u8>>> {
        let from = match &place.xattr {
            _ if !place.goes_on => Vec::new(),
            Some(name) => name.to_vec(),
            None => return Ok(None),
        };
        for (name, value) in [(acl::ACCESS, &is.row.acl), (acl::DEFAULT, &is.row.default_acl)] {
            if !place.goes_on && !value.is_empty() {
                room.take(value.len());
                delta.xattrs.push(NamedValue { name: name.into(), value: value.clone() });
            }
        }
        if is.row.xattrs == 0 {
            return Ok(None);
        }
        let end = (InodeId(is.attr.inode + 1), Vec::new());
        for row in self.to.range::<Xattrs>(&(is.id(), from), Some(&end)) {
            let ((_, name), row) = row?;
            if room.is_full() {
                return Ok(Some(name));
            }
            room.take(name.len() + row.value.len());
            delta.xattrs.push(NamedValue { name: name.into(), value: row.value });
        }
        Ok(None)
    }

    /// Returns the first cookie that has no room.
    fn add_names(
        &self,
        dir: &Inode,
        from: u64,
        delta: &mut Delta,
        room: &mut Room,
    ) -> Outcome<Option<u64>> {
        let end = (dir.id(), dir.row.next_cookie.max(from));
        for row in self.to.range::<Cookies>(&(dir.id(), from), Some(&end)) {
            let ((_, cookie), row) = row?;
            if room.is_full() {
                return Ok(Some(cookie));
            }
            room.take(row.name.len());
            let (inode, _) = target(&self.to, dir.id(), &row)?.ok_or(Errno::EIO)?;
            delta.names.push(self.new_name(row.name, inode)?);
        }
        Ok(None)
    }

    /// Returns the first offset that has no room. Both lists of extents come from one view, so a move
    /// of their bytes can only add ranges.
    fn add_extents(
        &self,
        (was, is): (Option<&Inode>, &Inode),
        mut at: u64,
        delta: &mut Delta,
        room: &mut Room,
    ) -> Outcome<Option<u64>> {
        let size = is.attr.size;
        let most = shrunk!(WINDOW_EXTENTS, 2);
        while at < size {
            if room.is_full() {
                mark!("delta of a file takes several pages");
                return Ok(Some(at));
            }
            let new = live_extents(&self.to, is, (at, size), most)?;
            let old = match self.from.as_ref().zip(was) {
                Some((from, was)) => live_extents(from, was, (at, was.attr.size.min(size)), most)?,
                None => Vec::new(),
            };
            let known_to = |all: &[Extent]| all.get(most - 1).map_or(size, end_of);
            let end = known_to(&old).min(known_to(&new)).min(size);
            room.take((old.len() + new.len()) * ROW_BYTES);
            let first = delta.extents.len();
            for extent in differing(&old, &new, (at, end)) {
                if room.is_full() && delta.extents.len() > first {
                    return Ok(Some(extent.file_off));
                }
                room.take(extent.encoded_len());
                delta.extents.push(extent);
            }
            at = end;
        }
        Ok(None)
    }
}

/// The parts of `[at, end)` in which `new` has other bytes than `old`, or a hole in their place.
fn differing(old: &[Extent], new: &[Extent], (mut at, end): (u64, u64)) -> Vec<Extent> {
    let mut found = Vec::new();
    while at < end {
        let next = [old, new].map(|all| all.get(all.partition_point(|it| end_of(it) <= at)));
        let border = |it: &&Extent| if it.file_off > at { it.file_off } else { end_of(it) };
        let to = next.iter().flatten().map(border).fold(end, u64::min);
        let [was, is] = next.map(|it| clip(it.filter(|it| it.file_off <= at)?, at, to).source);
        let is_same = match (&was, &is) {
            // The rest of an extent that was partly overwritten has new rows, but its old address.
            (Some(Source::Chunk(was)), Some(Source::Chunk(is))) => {
                was.chunk == is.chunk && !guard!(SHIFTED_BYTES_COUNT_AS_SAME, was.off != is.off)
            }
            (Some(_), None) => !guard!(HOLE_NOT_SENT, true),
            _ => was == is,
        };
        if !is_same {
            found.push(Extent { file_off: at, len: to - at, source: is });
        }
        at = to;
    }
    found
}
