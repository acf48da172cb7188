//! Keeps the content that programs have written, and that cannot be stored in its file any more,
//! until the mount has rescued it (invariant B9).

use super::Cache;
use super::inode::{Inode, InodeState};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{
    Attr, FileKind, RemovexattrOp, RmdirOp, SetattrOp, UnlinkOp, extent::Source,
};
use mooseng_core::seam::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::Notify;

/// A name in a directory.
pub type Name = (InodeId, Bytes);

/// Why accepted bytes or changes cannot be stored in their place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    #[error("the client's session ended")]
    SessionEnded,
    #[error("write-back failed: {0}")]
    NotWritten(Errno),
    #[error("an earlier file could not be written")]
    BehindLostFile,
}

/// A file with bytes or a name that the masters lack.
#[derive(Debug)]
pub struct UnsavedFile {
    /// As programs have last seen them.
    pub attr: Attr,
    pub name: Option<Name>,
    pub cause: Loss,
    /// Its ctime without the unsaved writes. The change counter alone may count lost operations.
    pub ctime_ns: i64,
    /// Its creation is lost too.
    pub is_new: bool,
    /// Bytes by their offsets. Later pieces replace earlier ones.
    pub pieces: Vec<(u64, Bytes)>,
    /// Bytes that belong at the end of the file.
    pub appended: Vec<Bytes>,
}

impl UnsavedFile {
    /// The bytes that it keeps in memory.
    pub fn bytes(&self) -> usize {
        self.pieces.iter().map(|(_, data)| data).chain(&self.appended).map(Bytes::len).sum()
    }

    /// Its size without the appended bytes.
    pub fn base_size(&self) -> u64 {
        self.attr.size.saturating_sub(self.appended.iter().map(|data| data.len() as u64).sum())
    }

    /// Whether it needs no committed bytes.
    pub fn is_whole(&self) -> bool {
        let mut ranges =
            Vec::from_iter(self.pieces.iter().map(|(off, data)| *off..off + data.len() as u64));
        ranges.sort_by_key(|range| range.start);
        let covered = |end: u64, range: &std::ops::Range<u64>| {
            if range.start <= end { end.max(range.end) } else { end }
        };
        ranges.iter().fold(0, covered) >= self.base_size()
    }
}

/// All that was lost since the last [`Unsaved::take`].
#[derive(Debug, Default)]
pub struct Haul {
    pub files: BTreeMap<InodeId, UnsavedFile>,
    /// The inodes whose creation is lost. Their later renames and removals need no report.
    pub created: BTreeSet<InodeId>,
    /// The names of the directories whose creation is lost.
    pub dirs: BTreeMap<InodeId, Name>,
    /// The extended attributes whose setting is lost.
    pub xattrs: BTreeMap<InodeId, Vec<(Bytes, Bytes)>>,
    /// The names whose creation, rename or removal is lost, without any content.
    pub names: Vec<(Name, Loss)>,
    /// The inodes whose new attributes are lost, with their names.
    pub attributes: BTreeMap<InodeId, (Option<Name>, Loss)>,
}

/// The unsaved files of one mount.
#[derive(Debug, Default)]
pub struct Unsaved {
    is_enabled: AtomicBool,
    haul: Mutex<Haul>,
    /// The files that are neither rescued nor given up, each with how often it is unsaved.
    waiting: Mutex<BTreeMap<InodeId, u32>>,
    bytes: AtomicUsize,
    /// Notified when the haul grows.
    pub added: Notify,
    /// Notified when a file has stopped waiting.
    pub settled: Notify,
}

impl Unsaved {
    /// Without this call the client drops unsaved content, and only reports the loss to its caller.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    fn is_enabled(&self) -> bool {
        guard!(UNSAVED_FILE_DISCARDED, self.is_enabled.load(Ordering::Relaxed))
    }

    /// The bytes of the waiting files.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The files that wait for their rescue.
    pub fn waiting(&self) -> Vec<InodeId> {
        self.waiting.lock().keys().copied().collect()
    }

    /// The caller must pass each file to [`Unsaved::settle`] in the end.
    pub fn take(&self) -> Haul {
        take(&mut self.haul.lock())
    }

    /// The file is rescued or given up.
    pub fn settle(&self, file: &UnsavedFile) {
        self.bytes.fetch_sub(file.bytes(), Ordering::Relaxed);
        let mut waiting = self.waiting.lock();
        waiting.entry(InodeId(file.attr.inode)).and_modify(|count| *count -= 1);
        waiting.retain(|_, count| *count > 0);
        self.settled.notify_waiters();
    }

    /// Changes the entry of a file, unless the file has no name that a program could miss. Returns
    /// whether it has.
    fn update(
        &self,
        state: &InodeState,
        cause: Loss,
        change: impl FnOnce(&mut UnsavedFile),
    ) -> bool {
        let Some(attr) = state.view().filter(|attr| attr.nlink > 0 && self.is_enabled()) else {
            return false;
        };
        let mut haul = self.haul.lock();
        let file = haul.files.entry(InodeId(attr.inode)).or_insert_with(|| {
            *self.waiting.lock().entry(InodeId(attr.inode)).or_default() += 1;
            let name = state.name.as_deref().cloned();
            let ctime_ns = state.attr.unwrap_or(attr).ctime_ns;
            UnsavedFile {
                attr,
                name,
                cause,
                ctime_ns,
                is_new: false,
                pieces: Vec::new(),
                appended: Vec::new(),
            }
        });

        let before = file.bytes();
        change(file);
        self.bytes.fetch_add(file.bytes() - before, Ordering::Relaxed);
        self.added.notify_one();
        true
    }

    /// Keeps the uncommitted bytes of a file, which the caller is about to drop. Returns whether it has.
    pub(super) fn keep_dirty(&self, state: &mut InodeState, cause: Loss) -> bool {
        if !self.is_enabled() || !state.is_dirty() {
            return false;
        }
        let uncommitted = &mut state.file().uncommitted;
        let (floats, pieces) = (uncommitted.floats(), uncommitted.pieces());
        self.update(state, cause, |file| match floats {
            true => file.appended.extend(pieces.into_iter().map(|(_, data)| data)),
            false => file.pieces.extend(pieces),
        })
    }
}

impl Cache {
    /// Records the name by which a program has reached a cached inode.
    pub fn remember_name(&self, ino: InodeId, name: Name) {
        self.table.peek(ino).inspect(|inode| inode.lock().name = Some(name.into()));
    }

    /// Keeps what a rescue needs of a lost operation that was answered early. `inodes` are those that
    /// it has changed.
    pub(super) fn keep_unsaved<'a>(
        &self,
        op: &Op,
        inodes: impl Iterator<Item = &'a Arc<Inode>>,
        cause: Loss,
    ) {
        if let Op::Create(op) = op
            && let Some(inode) = self.table.peek(InodeId(op.inode))
            && let Some(file) = &mut inode.lock().file
        {
            file.opens.lose_file();
        }

        let unsaved = &self.unsaved;
        if !unsaved.is_enabled() {
            return;
        }
        let keep_xattr = |inode, name: &[u8], value: &Bytes| {
            let xattr = (Bytes::copy_from_slice(name), value.clone());
            unsaved.haul.lock().xattrs.entry(InodeId(inode)).or_default().push(xattr);
        };
        let lose_attributes = |inode| {
            let id = InodeId(inode);
            let name = self.table.peek(id).and_then(|it| it.lock().name.as_deref().cloned());
            unsaved.haul.lock().attributes.insert(id, (name, cause));
        };

        match op {
            Op::Create(op) => {
                unsaved.haul.lock().created.insert(InodeId(op.inode));
                self.keep_created(InodeId(op.inode), cause)
            }
            Op::Commit(op) => {
                let Some(inode) = self.table.peek(InodeId(op.inode)) else { return };
                let inline = op.extents.iter().filter_map(|extent| match &extent.source {
                    Some(Source::Inline(data)) => Some((extent.file_off, data.clone())),
                    _ => None,
                });
                // Only a file's first content is committed early.
                unsaved.update(&inode.lock(), cause, |file| drop(file.pieces.splice(..0, inline)));
            }
            Op::Setxattr(op) => {
                keep_xattr(op.inode, &op.name, &op.value);
                lose_attributes(op.inode);
            }
            Op::Setattr(SetattrOp { inode, .. }) | Op::Removexattr(RemovexattrOp { inode, .. }) => {
                lose_attributes(*inode)
            }
            Op::Unlink(UnlinkOp { parent, name, .. }) | Op::Rmdir(RmdirOp { parent, name, .. }) => {
                let ids = Vec::from_iter(inodes.map(|inode| inode.id));
                let mut haul = unsaved.haul.lock();
                if !ids.iter().any(|id| haul.created.contains(id)) {
                    haul.names.push(((InodeId(*parent), name.clone()), cause));
                }
            }
            Op::Link(op) => {
                unsaved.haul.lock().names.push(((InodeId(op.parent), op.name.clone()), cause));
            }
            Op::Rename(op) => {
                let ids = Vec::from_iter(inodes.map(|inode| inode.id));
                let mut haul = unsaved.haul.lock();
                if !ids.iter().any(|id| haul.files.contains_key(id) || haul.created.contains(id)) {
                    haul.names.push(((InodeId(op.new_parent), op.new_name.clone()), cause));
                }
            }
            _ => {}
        }
        unsaved.added.notify_one();
    }

    fn keep_created(&self, id: InodeId, cause: Loss) {
        let Some(inode) = self.table.peek(id) else { return };
        let mut state = inode.lock();
        let (Some(attr), Some(name)) = (state.attr, state.name.as_deref().cloned()) else { return };
        match attr.kind() {
            FileKind::Regular => {
                self.unsaved.update(&state, cause, |file| file.is_new = true);
                if state.is_dirty() {
                    self.give_up(&mut state, cause);
                    drop(state);
                    self.dirty.remove(&inode);
                    inode.changed.notify_waiters();
                }
            }
            FileKind::Directory => {
                let mut haul = self.unsaved.haul.lock();
                haul.names.extend((attr.nlink > 0).then(|| (name.clone(), cause)));
                haul.dirs.insert(id, name);
            }
            _ if attr.nlink > 0 => self.unsaved.haul.lock().names.push((name, cause)),
            _ => {}
        }
    }
}
