//! Applies the changes between two snapshots to the tree of a copy.
//!
//! Each change states a result, so it can be applied twice. A sender that goes on after an interruption
//! asks for all changes again, and leaves out only the bytes that the tree has.

use super::Sender;
use super::content::Piece;
use crate::packs::pieces;
use crate::renumbering::Renumbering;
use crate::rows::{self, Extent, Kind, NO_PACK};
use crate::tree::{Scan, Tree};
use crate::{Error, bearable, pb};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{Attr, ChangesQuery, ChangesResult, Delta, DeltaPlace, FileKind, NewName};
use mooseng_core::posix::acl::{self, Acl};
use mooseng_core::{guard, mark, shrunk};
use prost::Message;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

/// One query asks for the deltas of so many inodes.
pub(super) const BATCH_INODES: usize = 1024;
/// The sender writes a manifest after so many bytes of files, or when its edits take so much memory.
const CHECKPOINT_BYTES: u64 = 256 << 20;
const CHECKPOINT_EDIT_BYTES: usize = 64 << 20;

/// The work on one copy.
pub struct Run<'a, 'b> {
    pub(super) sender: &'a mut Sender<'b>,
    pub(super) copy: pb::Copy,
    pub(super) tree: Tree,
    /// In a walk over all files: the last copy, whose unchanged files need not be sent again.
    last: Option<Tree>,
    /// The deltas that are still to be asked for, the next one last.
    wanted: Vec<DeltaPlace>,
    /// Bytes of files since the last manifest.
    pub(super) unsaved: u64,
    /// The files with bytes that this run could not read.
    pub(super) unreadable: BTreeSet<u64>,
}

fn row_of(attr: &Attr, target: Bytes, snapshot: u64) -> pb::Inode {
    let kind = match attr.kind() {
        FileKind::Regular | FileKind::Unspecified => libc::S_IFREG,
        FileKind::Directory => libc::S_IFDIR,
        FileKind::Symlink => libc::S_IFLNK,
        FileKind::Fifo => libc::S_IFIFO,
        FileKind::Socket => libc::S_IFSOCK,
        FileKind::CharDevice => libc::S_IFCHR,
        FileKind::BlockDevice => libc::S_IFBLK,
    };
    let Attr { uid, gid, nlink, rdev, size, atime_ns, mtime_ns, ctime_ns, change, .. } = *attr;
    let mode = kind | attr.mode;
    let sent_to = (kind == libc::S_IFREG).then_some(0);
    pb::Inode {
        mode,
        uid,
        gid,
        nlink,
        rdev,
        size,
        atime_ns,
        mtime_ns,
        target,
        class: Some(attr.class),
        ctime_ns,
        change,
        snapshot,
        sent_to,
    }
}

impl<'a, 'b> Run<'a, 'b> {
    pub(super) fn new(sender: &'a mut Sender<'b>, copy: pb::Copy) -> Run<'a, 'b> {
        let tree = |copy: pb::Copy| Tree::new(sender.archive.packs.clone(), copy.root);
        let last = sender.manifest.finished.filter(|_| copy.from == 0 && !copy.is_full).map(tree);
        let tree = tree(copy);
        Run {
            sender,
            copy,
            tree,
            last,
            wanted: Vec::new(),
            unsaved: 0,
            unreadable: BTreeSet::new(),
        }
    }

    pub(super) fn query(&self) -> ChangesQuery {
        let inode = self.sender.manifest.top;
        ChangesQuery { inode, from: self.copy.from, to: self.copy.snapshot, ..Default::default() }
    }

    /// Asks the masters about the copy's snapshot. Inodes have the numbers of the store.
    pub(super) async fn ask(&self, mut query: ChangesQuery) -> Result<ChangesResult, Error> {
        let client = self.sender.client;
        let renumbering =
            Renumbering { top: self.sender.manifest.top, source_top: client.root().get() };
        renumbering.query(&mut query);
        let mut result = client.changes(query).await.map_err(|errno| {
            Error::Refused(match errno {
                Errno::ESTALE => "the snapshot was deleted while it was being sent: run the \
                    command again"
                    .to_owned(),
                _ => format!(
                    "cannot get the list of changes from the masters ({errno}): see `mooseng \
                     status`, then run the command again"
                ),
            })
        })?;
        renumbering.result(&mut result);
        Ok(result)
    }

    /// Sends all changes. Returns the copy for the next manifest.
    pub async fn finish(mut self) -> Result<pb::Copy, Error> {
        self.leave_damage().await?;
        self.send_settings().await?;
        if self.copy.from == 0 {
            self.want(self.sender.manifest.top);
        }
        let mut next = None;
        loop {
            let page = self.ask(ChangesQuery { next, ..self.query() }).await?;
            page.inodes.into_iter().for_each(|inode| self.want(inode));
            for lost in page.names {
                self.tree.set(rows::name_key(lost.dir, lost.was, &lost.name), None);
                lost.now.into_iter().for_each(|now| self.add_name(lost.dir, now));
            }
            while !self.wanted.is_empty() {
                self.send_batch().await?;
            }
            self.save_if_due().await?;
            next = page.next;
            if next.is_none() {
                break;
            }
        }
        self.add_classes().await?;
        self.copy.lacking_files = self.retry_lacking().await?;
        self.commit().await
    }

    /// Makes the tree independent of the store's damaged objects. Lost bytes of files become lacking ones,
    /// which the sender reads again at the end.
    async fn leave_damage(&mut self) -> Result<(), Error> {
        let survey = self.sender.survey.clone();
        if self.copy.root.is_none() || survey.is_sound() {
            return Ok(());
        }

        mark!("sender repairs a copy");
        for span in &survey.weak_nodes {
            if bearable(self.tree.renew(*span).await)?.is_ok() {
                self.save_if_due().await?;
            }
        }

        let mut rows = rows::scan_all();
        while let Some(row) = rows.next(&self.tree).await? {
            if let Some(extent) = Extent::of(&row)? {
                self.forget_lost_bytes(rows::inode_of(&row.key)?, extent).await?;
            }
        }
        Ok(())
    }

    /// Marks those parts of an extent of the tree as lacking that the store has lost.
    async fn forget_lost_bytes(&mut self, file: u64, extent: Extent) -> Result<(), Error> {
        let lost = Vec::from_iter(self.sender.survey.damage.within(extent.span).flat_map(pieces));
        for pb::Span { offset, len, .. } in lost {
            let at = extent.at + (offset - extent.span.offset);
            self.cut_unsaved(file, at, at + len).await?;
            self.set_extent(file, Extent { at, span: pb::Span { pack: NO_PACK, offset: 0, len } });
        }
        self.save_if_due().await
    }

    async fn commit(&mut self) -> Result<pb::Copy, Error> {
        let root = self.tree.commit(&mut self.sender.writer).await?;
        Ok(pb::Copy { number: self.sender.writer.manifest, root, ..self.copy })
    }

    /// Writes a manifest if it is time. Must be called only when all bytes are in rows.
    pub(super) async fn save_if_due(&mut self) -> Result<(), Error> {
        let bytes = shrunk!(CHECKPOINT_BYTES, 64 << 10).min(self.sender.writer.bytes_of_minutes());
        if self.unsaved >= bytes || self.tree.edit_bytes >= shrunk!(CHECKPOINT_EDIT_BYTES, 4096) {
            mark!("unfinished copy saved");
            self.unsaved = 0;
            let unfinished = Some(self.commit().await?);
            let manifest = pb::Manifest { unfinished, ..self.sender.manifest.clone() };
            self.sender.write_manifest(manifest).await?;
        }
        Ok(())
    }

    fn want(&mut self, inode: u64) {
        self.wanted.push(DeltaPlace { inode, ..Default::default() });
    }

    fn add_name(&mut self, dir: u64, new: NewName) {
        self.tree.set(rows::name_key(dir, new.inode, &new.name), Some(Bytes::new()));
        if new.is_new {
            self.want(new.inode);
        }
    }

    async fn send_batch(&mut self) -> Result<(), Error> {
        let first = self.wanted.len().saturating_sub(shrunk!(BATCH_INODES));
        let mut wanted = self.wanted.split_off(first);
        // This is the order in which a restore reads files, and mostly that in which they were written.
        wanted.sort_by_key(|place| (place.inode, place.goes_on));
        wanted.dedup();
        let query = ChangesQuery { wanted: wanted.clone(), ..self.query() };
        let deltas = self.ask(query).await?.deltas;
        let unanswered = wanted.split_off(deltas.len().min(wanted.len()));
        self.wanted.extend(unanswered);
        let mut pieces = Vec::new();
        for (place, delta) in wanted.into_iter().zip(deltas) {
            self.apply(&place, delta, &mut pieces).await?;
        }
        self.send_pieces(pieces).await
    }

    /// Applies a delta, except for the bytes of its extents.
    async fn apply(
        &mut self,
        place: &DeltaPlace,
        delta: Delta,
        pieces: &mut Vec<Piece>,
    ) -> Result<(), Error> {
        let id = place.inode;
        let Some(attr) = delta.attr else {
            return self.delete_rows(rows::scan(id, Kind::Inode, Kind::Extent)).await;
        };
        let old = rows::inode(&self.tree, id).await?;
        if !place.goes_on && old.is_some() {
            self.delete_rows(rows::scan(id, Kind::Xattr, Kind::Xattr)).await?;
        }
        for mut xattr in delta.xattrs {
            // The masters keep an ACL as it was set, and a later chmod changes only the mode.
            if xattr.name == acl::ACCESS
                && let Ok(Some(set)) = Acl::parse(&xattr.value)
            {
                xattr.value = set.with_mode(attr.mode).value();
            }
            self.tree
                .set(rows::key(id, Kind::Xattr, &xattr.name), Some(xattr.value.to_vec().into()));
        }
        let mut row = match old {
            Some(old) if old.snapshot == self.copy.snapshot => {
                let had = if place.goes_on { 0 } else { old.sent_to.unwrap_or(attr.allocated) };
                self.sender.progress.bytes.fetch_add(had, Relaxed);
                old
            }
            old => {
                self.begin_inode(&attr, row_of(&attr, delta.target, self.copy.snapshot), old)
                    .await?
            }
        };
        let next = delta.next.filter(|next| {
            next.xattr.is_some() || attr.kind() == FileKind::Directory || row.sent_to.is_some()
        });
        let is_last = next.is_none();
        // The names come first, so that the list stays short in a huge directory.
        self.wanted
            .extend(next.map(|it| DeltaPlace { at: it.at.max(row.sent_to.unwrap_or(0)), ..it }));
        delta.names.into_iter().for_each(|new| self.add_name(id, new));
        if let Some(sent_to) = row.sent_to {
            let before = pieces.len();
            pieces.extend(delta.extents.iter().filter_map(|it| Piece::of(id, it, sent_to)));
            match pieces[before..].last_mut() {
                Some(last) => last.is_last = is_last,
                None if is_last => row.sent_to = None,
                None => {}
            }
        }
        self.set_inode(id, &row);
        Ok(())
    }

    /// Prepares the rows of an inode that this copy has not begun yet. Returns its own row.
    async fn begin_inode(
        &mut self,
        attr: &Attr,
        mut row: pb::Inode,
        old: Option<pb::Inode>,
    ) -> Result<pb::Inode, Error> {
        let id = attr.inode;
        self.sender.progress.inodes.fetch_add(1, Relaxed);
        if guard!(CUT_BYTES_STAY_IN_COPY, old.is_some_and(|old| old.size > row.size)) {
            self.cut(id, row.size, u64::MAX).await?;
        }
        if row.sent_to.is_some() {
            match bearable(self.take_from_last(id, &row).await)? {
                Ok(false) => {}
                Ok(true) => {
                    self.sender.progress.bytes.fetch_add(attr.allocated, Relaxed);
                    row.sent_to = None;
                }
                // The rows of the last copy are lost, so the file is sent again.
                Err(_) => self.cut(id, 0, u64::MAX).await?,
            }
        }
        Ok(row)
    }

    /// In a walk over all files, gives a file its extents of the last copy, unless it has changed.
    /// Returns whether it has done so.
    async fn take_from_last(&mut self, id: u64, row: &pb::Inode) -> Result<bool, Error> {
        let Some(last) = &self.last else { return Ok(false) };
        // A restored cluster may have counted other changes up to the same number.
        let version = |it: &pb::Inode| (it.change, it.ctime_ns, it.mtime_ns, it.size);
        if rows::inode(last, id).await?.is_none_or(|it| version(&it) != version(row)) {
            return Ok(false);
        }

        mark!("file taken from the last copy");
        // An interrupted sender may have split these extents at other damage.
        self.cut(id, 0, u64::MAX).await?;
        let mut extents = rows::extents_after(id, 0);
        while let Some(last) = &self.last
            && let Some(extent) = Extent::next(&mut extents, last).await?
        {
            self.set_extent(id, extent);
            self.forget_lost_bytes(id, extent).await?;
        }
        Ok(true)
    }

    pub(super) fn set_inode(&mut self, id: u64, row: &pb::Inode) {
        self.tree.set(rows::key(id, Kind::Inode, &[]), Some(row.encode_to_vec().into()));
    }

    /// The file must have no other extent in this range.
    pub(super) fn set_extent(&mut self, file: u64, extent: Extent) {
        self.tree.set(extent.key(file), Some(extent.span.encode_to_vec().into()));
        if extent.span.pack == NO_PACK {
            self.tree.set(rows::key(0, Kind::Lacking, &file.to_be_bytes()), Some(Bytes::new()));
        }
    }

    /// Makes `[from, to)` of a file a hole.
    pub(super) async fn cut(&mut self, file: u64, from: u64, to: u64) -> Result<(), Error> {
        let mut extents = rows::extents_after(file, from);
        while let Some(old) = Extent::next(&mut extents, &self.tree).await?.filter(|it| it.at < to)
        {
            self.cut_extent(file, old, from, to);
            self.save_if_due().await?;
        }
        Ok(())
    }

    /// [`Run::cut`] that writes no manifest, for a caller that fills the hole at once. A resumed sender
    /// would not know of the hole, because the file has not changed.
    pub(super) async fn cut_unsaved(&mut self, file: u64, from: u64, to: u64) -> Result<(), Error> {
        let mut extents = rows::extents_after(file, from);
        while let Some(old) = Extent::next(&mut extents, &self.tree).await?.filter(|it| it.at < to)
        {
            self.cut_extent(file, old, from, to);
        }
        Ok(())
    }

    fn cut_extent(&mut self, file: u64, old: Extent, from: u64, to: u64) {
        self.tree.set(old.key(file), None);
        for rest in [old.within(0, from), old.within(to, u64::MAX)].into_iter().flatten() {
            self.set_extent(file, rest);
        }
    }

    async fn delete_rows(&mut self, mut rows: Scan) -> Result<(), Error> {
        while let Some(row) = rows.next(&self.tree).await? {
            self.tree.set(row.key, None);
            self.save_if_due().await?;
        }
        Ok(())
    }
}
