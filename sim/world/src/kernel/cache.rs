//! The names and inodes that the kernel has cached of one mount, and what makes it drop them.
//!
//! Only names that exist are cached: the client gives absent ones no time to live. The kernel keeps
//! an inode while a cached name leads to it or a call uses it, and returns its count of lookups
//! when it drops one (FORGET).

use super::Kernel;
use super::inode::{Group, Inode, PAGE};
use super::locks::Signals;
use bytes::Bytes;
use mooseng_client::kernel::{Cacheable, Dropping, KernelCache, NameChange, Probing};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::{BoxFuture, Mono, Mutex, now};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// A version for answers that count in any case.
pub const ALWAYS: u64 = u64::MAX;

/// Where a cached name leads.
#[derive(Clone, Copy)]
struct Entry {
    ino: InodeId,
    /// Until when the name may be used without asking the client.
    valid_until: Mono,
}

type Entries = BTreeMap<(InodeId, String), Entry>;

/// The cache of one mount.
pub struct Cache {
    root: InodeId,
    entries: Arc<Mutex<Entries>>,
    inodes: Mutex<BTreeMap<InodeId, Arc<Inode>>>,
    /// Rises whenever attributes of any inode change. It tells which answers are older than the
    /// cached attributes.
    version: AtomicU64,
    /// The version when an inode was last dropped.
    dropped: AtomicU64,
    /// Whether the kernel compares an answer with `dropped`, as Linux does from 6.13 on.
    minds_dropped: bool,
    /// FUSE_AUTO_INVAL_DATA: each read checks the attributes, and another modification time drops
    /// the pages.
    pub checks_reads: OnceLock<bool>,
    pub signals: Signals,
    pub kernel: OnceLock<Weak<Kernel>>,
}

impl Cache {
    /// Holds only the root, whose attributes are not known yet.
    pub fn new(root: InodeId, minds_dropped: bool) -> Cache {
        let attr = Attr { inode: root.get(), kind: FileKind::Directory.into(), ..Attr::default() };
        let inode = Arc::new(Inode::new(attr, Mono(0), 0));
        Cache {
            root,
            entries: Arc::default(),
            inodes: Mutex::new(BTreeMap::from([(root, inode)])),
            version: AtomicU64::new(1),
            dropped: AtomicU64::new(0),
            minds_dropped,
            checks_reads: OnceLock::new(),
            signals: Signals::default(),
            kernel: OnceLock::new(),
        }
    }

    /// Must be read before a request for attributes is sent, and passed with its answer.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    pub fn next_version(&self) -> u64 {
        self.version.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn checks_reads(&self) -> bool {
        self.checks_reads.get() == Some(&true)
    }

    /// An inode, if it is cached.
    pub fn get(&self, ino: InodeId) -> Option<Arc<Inode>> {
        self.inodes.lock().get(&ino).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Inode>> {
        self.inodes.lock().values().cloned().collect()
    }

    pub fn root(&self) -> Arc<Inode> {
        self.get(self.root).expect("the root is never dropped")
    }

    /// Records attributes of a cached inode. Drops its pages if these show other content.
    pub async fn learn(&self, inode: &Inode, found: &Cacheable, asked: u64) {
        let has_changed = {
            let mut state = inode.state();
            if !state.accepts(asked) {
                return;
            }
            let old = state.learn(found, self.next_version());
            old.size != found.attr.size
                || (self.checks_reads() && old.mtime_ns != found.attr.mtime_ns)
        };
        if has_changed {
            inode.drop_pages(0, u64::MAX).await;
        }
    }

    /// The inode of an answer, which is added to the cache if it is not there.
    pub async fn inode(&self, found: &Cacheable, asked: u64) -> Arc<Inode> {
        let ino = InodeId(found.attr.inode);
        // Linux drops a removed directory as soon as no call uses it. It comes back if the mount
        // loses the removal.
        let is_kept = |inode: &Arc<Inode>| !inode.state().removed || Arc::strong_count(inode) > 2;
        if let Some(inode) = self.get(ino).filter(is_kept) {
            inode.state().lookups += 1;
            self.learn(&inode, found, asked).await;
            return inode;
        }
        // If an inode was dropped since the request was sent, it may have been this one, with newer
        // attributes.
        let is_newest = !self.minds_dropped || asked >= self.dropped.load(Ordering::Relaxed);
        let valid_until = if is_newest { now() + found.ttl } else { now() };
        let inode = Arc::new(Inode::new(found.attr, valid_until, self.next_version()));
        let removed = self.inodes.lock().insert(ino, inode.clone());
        inode.state().lookups = 1 + removed.map_or(0, |removed| removed.state().lookups);
        inode
    }

    // ---- names ----

    /// The inode that a cached name leads to, and until when that may be used.
    pub fn entry(&self, dir: InodeId, name: &str) -> Option<(Arc<Inode>, Mono)> {
        let entry = self.entries.lock().get(&(dir, name.to_owned())).copied()?;
        Some((self.get(entry.ino)?, entry.valid_until))
    }

    /// Records that a name leads to this inode.
    pub fn add_entry(&self, dir: InodeId, name: &str, inode: &Inode, ttl: Duration) {
        let mut entries = self.entries.lock();
        if inode.is_directory() {
            // The kernel keeps only one name of each directory.
            entries.retain(|_, entry| entry.ino != inode.ino);
        }
        let entry = Entry { ino: inode.ino, valid_until: now() + ttl };
        entries.insert((dir, name.to_owned()), entry);
    }

    /// The client has confirmed that a cached name leads to this inode.
    pub fn renew_entry(&self, dir: InodeId, name: &str, ino: InodeId, ttl: Duration) {
        if let Some(entry) = self.entries.lock().get_mut(&(dir, name.to_owned()))
            && entry.ino == ino
        {
            entry.valid_until = now() + ttl;
        }
    }

    /// FUSE_NOTIFY_INC_EPOCH, which takes no lock.
    pub fn expire_all_names(&self) {
        self.entries.lock().values_mut().for_each(|entry| entry.valid_until = Mono(0));
    }

    /// Drops a cached name if it leads to this inode.
    pub fn drop_entry(&self, dir: InodeId, name: &str, ino: InodeId) {
        let mut entries = self.entries.lock();
        let key = (dir, name.to_owned());
        if entries.get(&key).is_some_and(|entry| entry.ino == ino) {
            entries.remove(&key);
        }
    }

    /// Records a rename, which may exchange the two names. Entries keep their times to live.
    pub fn move_entry(&self, from: (InodeId, &str), to: (InodeId, &str), exchanges: bool) {
        let mut entries = self.entries.lock();
        let old = (from.0, from.1.to_owned());
        let new = (to.0, to.1.to_owned());
        let moved = entries.remove(&old);
        let replaced = entries.remove(&new);
        entries.extend(moved.map(|entry| (new, entry)));
        if exchanges {
            entries.extend(replaced.map(|entry| (old, entry)));
        }
    }

    /// Whether the directory `dir` is `top` or lies below it, as far as the names between them are
    /// cached.
    pub fn is_inside(&self, mut dir: InodeId, top: InodeId) -> bool {
        let entries = self.entries.lock();
        // Names that are out of date may form a circle.
        for _ in 0..entries.len() {
            let parent = entries.iter().find(|(_, entry)| entry.ino == dir);
            match parent {
                Some(((parent, _), _)) if dir != top => dir = *parent,
                _ => break,
            }
        }
        dir == top
    }

    /// Records that a call of this kernel has changed the names of a directory.
    pub fn names_changed(&self, dir: &Inode) {
        dir.outdate(Group::Rights);
        dir.state().listing.changes += 1;
    }

    /// Records that a call of this kernel has removed a name of an inode.
    pub fn lost_name(&self, inode: &Inode) {
        let is_directory = inode.is_directory();
        let mut state = inode.state();
        state.changed(self.next_version(), Group::Times);
        state.attr.nlink = if is_directory { 0 } else { state.attr.nlink.saturating_sub(1) };
        state.removed = is_directory;
        drop(state);
        if is_directory {
            self.entries.lock().retain(|(dir, _), _| *dir != inode.ino);
        }
    }

    /// Drops expired names, and the inodes that nothing refers to any more. Returns these inodes,
    /// each with its lookups.
    pub fn shrink(&self) -> Vec<(InodeId, u64)> {
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| now() < entry.valid_until);
        let named = entries.iter().flat_map(|((dir, _), entry)| [*dir, entry.ino]);
        let named: BTreeSet<InodeId> = named.chain([self.root]).collect();
        let mut inodes = self.inodes.lock();
        let unused = inodes.iter().filter(|(_, inode)| Arc::strong_count(inode) == 1);
        let mut unused: Vec<_> = unused.map(|(ino, inode)| (*ino, inode.state().lookups)).collect();
        unused.retain(|(ino, _)| !named.contains(ino));
        for (ino, _) in &unused {
            inodes.remove(ino);
        }
        if !unused.is_empty() {
            self.dropped.store(self.next_version(), Ordering::Relaxed);
        }
        unused
    }
}

impl KernelCache for Cache {
    fn drop_attributes(&self, ino: InodeId) {
        if let Some(inode) = self.get(ino) {
            inode.state().changed(self.next_version(), Group::Rights);
        }
    }

    fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) -> Dropping {
        let inode = self.get(ino);
        if let Some(inode) = &inode {
            inode.state().changed(self.next_version(), Group::Rights);
        }
        let kernel = self.kernel.get().and_then(Weak::upgrade);
        Box::pin(async move {
            if let Some(inode) = inode {
                inode.drop_pages(bytes.start / PAGE, (bytes.end - 1) / PAGE).await;
            }
            if let Some(kernel) = kernel.filter(|it| it.drops_late.load(Ordering::Relaxed)) {
                kernel.dawdle().await;
            }
        })
    }

    fn raise_size(&self, ino: InodeId, size: u64) -> Dropping {
        let inode = self.get(ino);
        if let Some(inode) = inode.as_ref().filter(|inode| inode.size() < size) {
            let mut state = inode.state();
            state.changed(self.next_version(), Group::Size);
            state.attr.size = size;
        }
        Box::pin(async move {
            if let Some(inode) = inode {
                inode.wait_for_page((size - 1) / PAGE).await;
            }
        })
    }

    fn probe_size(&self, ino: InodeId, _: usize) -> Probing {
        let kernel = self.kernel.get().and_then(Weak::upgrade);
        Box::pin(async move { kernel?.probe(ino).await })
    }

    fn is_rename_target(&self, thread: u32, name: &[u8]) -> BoxFuture<'static, Option<bool>> {
        let kernel = self.kernel.get().and_then(Weak::upgrade);
        let kernel = kernel.filter(|kernel| kernel.shows_calls.load(Ordering::Relaxed));
        let targets = kernel.as_ref().map(|kernel| &kernel.rename_targets);
        let has_name = |names: &Vec<String>| names.iter().any(|it| it.as_bytes() == name);
        Box::pin(std::future::ready(
            targets.map(|all| all.lock().get(&thread).is_some_and(has_name)),
        ))
    }

    fn drop_names(&self, dir: InodeId, names: Vec<(Bytes, NameChange)>) -> Dropping {
        let inode = self.get(dir);
        let entries = self.entries.clone();
        Box::pin(async move {
            let Some(inode) = inode else { return };
            let _names = inode.lock.write().await;
            let mut entries = entries.lock();
            for (name, change) in names {
                let key = (dir, String::from_utf8_lossy(&name).into_owned());
                let Some(entry) = entries.get_mut(&key) else { continue };
                entry.valid_until = Mono(0);
                if change == NameChange::Gone {
                    entries.remove(&key);
                }
                inode.outdate(Group::Rights);
            }
        })
    }
}
