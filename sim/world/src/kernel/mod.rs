//! A model of the Linux kernel between programs and the client. A program makes system calls
//! through its [`Process`]. The model resolves their paths, and caches names, attributes and pages.
//! It calls the client as the crate `fuse` does for the requests of Linux with the features that a
//! mount negotiates (`fuse/src/init.rs`). The seed chooses between Linux 6.18 and 5.14.
//!
//! | file | what it models |
//! |---|---|
//! | `process` | a program's system calls and descriptors |
//! | `commands` | the same for the product's own commands, such as `undo` |
//! | `walk` | how a path leads to an inode, and the one repetition of a call after ESTALE |
//! | `names`, `opening`, `attributes`, `content`, `listing` | what each call does with the cache and the client |
//! | `direct`, `mappings`, `ranges` | the same for calls that bypass the pages, for mappings, and for copies, holes and seeks |
//! | `locks` | locks on files, and signals that interrupt a process which waits for one |
//! | `cache`, `inode` | cached names, attributes and pages: until when they are valid, and what drops them |
//! | `requests` | the requests to the client. Sometimes one arrives late, or its thread runs only a while after the answer |
//! | `connection` | which process of the mount gets them, and the takeover by another one |
//!
//! The scenario `conformance` compares the model with the real kernel.
//!
//! Not modelled: private mappings, locks on directories, permissions of users other than root, `..`
//! and trailing slashes in paths, and the lock that rmdir(2) takes of the removed directory.

mod attributes;
mod cache;
mod commands;
mod connection;
mod content;
mod direct;
mod inode;
mod listing;
mod locks;
mod mappings;
mod names;
mod opening;
mod process;
mod ranges;
mod requests;
mod walk;

pub use commands::{BESIDE, hide_new_ctime, prepare_commands};
pub use direct::Fault;
pub use listing::DirEntry;
pub use locks::{FileLock, LockCall};
pub use process::{Fd, Process};

use crate::rng::Rng;
use cache::Cache;
use connection::Connection;
use mooseng_client::Client;
use mooseng_core::pb::Attr;
use mooseng_core::seam::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Open flags of Linux, with the numbers of x86-64.
pub const O_RDONLY: i32 = 0;
pub const O_WRONLY: i32 = 1;
pub const O_RDWR: i32 = 2;
pub const O_CREAT: i32 = 0o100;
pub const O_EXCL: i32 = 0o200;
pub const O_TRUNC: i32 = 0o1000;
pub const O_APPEND: i32 = 0o2000;
pub const O_DSYNC: i32 = 0o10_000;
pub const O_DIRECT: i32 = 0o40_000;
pub const O_DIRECTORY: i32 = 0o200_000;
pub const O_NOFOLLOW: i32 = 0o400_000;
/// The bits of the flags that choose between reading and writing.
pub const O_ACCMODE: i32 = 3;

/// Is shown the attributes in each answer of a client.
type Watch = Box<dyn Fn(&Attr) + Send + Sync>;

/// Flags of renameat2(2).
pub const RENAME_NOREPLACE: u32 = 1;
pub const RENAME_EXCHANGE: u32 = 2;

/// The kernel above one mount.
pub struct Kernel {
    connection: Connection,
    cache: Arc<Cache>,
    /// Linux 5.14 keeps cached pages when a write bypasses them, sends FLUSH for every descriptor,
    /// cannot expire a name, and takes the attributes of a late answer for an inode that it has
    /// just dropped.
    is_old: bool,
    /// A rename from one directory to another holds this lock while it takes the locks of both. So
    /// two renames never wait for each other.
    between_directories: tokio::sync::Mutex<()>,
    rng: Mutex<Rng>,
    /// Number of the thread that was started last. Each process has one thread.
    threads: AtomicU32,
    /// Threads of users other than root.
    users: Mutex<BTreeSet<u32>>,
    /// The names that each thread is renaming something to.
    rename_targets: Mutex<BTreeMap<u32, Vec<String>>>,
    /// The mount can see the system calls of programs. In a container it cannot.
    pub shows_calls: AtomicBool,
    /// A takeover passes no names on, like one from version 0.5.0.
    pub hands_no_names: AtomicBool,
    /// How long each call stalls before its second attempt, as if it waited for a lock, milliseconds.
    pub repeats_after_ms: AtomicU64,
    /// System calls so far.
    calls: AtomicU64,
    watch: OnceLock<Watch>,
    /// How long after a FLUSH the mount gets the RELEASE, milliseconds.
    pub release_late_ms: AtomicU64,
    /// How long a WRITE takes to reach the mount, milliseconds.
    pub write_late_ms: AtomicU64,
    /// The mount's thread that has dropped pages sometimes runs late too.
    pub drops_late: AtomicBool,
    /// If not 0, the next thread that renews a name runs so late, milliseconds.
    pub next_late_ms: AtomicU64,
}

impl Kernel {
    /// The kernel of a new mount. It may cache what the mount does not share for `ttl` at most.
    pub fn new(client: Arc<Client>, ttl: Duration, rng: Rng) -> Arc<Kernel> {
        let is_old = rng.fork("version").chance(1, 3);
        Kernel::with_version(client, ttl, rng, is_old)
    }

    /// Like [`Kernel::new`], but the caller decides whether the kernel [is old](Kernel::is_old).
    pub fn with_version(client: Arc<Client>, ttl: Duration, rng: Rng, is_old: bool) -> Arc<Kernel> {
        let cache = Arc::new(Cache::new(client.root(), !is_old));
        if is_old {
            crate::stats::count("old kernels");
        }
        let kernel = Arc::new(Kernel {
            is_old,
            connection: Connection::new(client, ttl, &cache, is_old),
            cache,
            between_directories: tokio::sync::Mutex::new(()),
            rename_targets: Mutex::default(),
            hands_no_names: AtomicBool::new(false),
            repeats_after_ms: AtomicU64::new(0),
            shows_calls: AtomicBool::new(rng.fork("traced").chance(2, 3)),
            rng: Mutex::new(rng),
            threads: AtomicU32::new(0),
            users: Mutex::default(),
            calls: AtomicU64::new(0),
            watch: OnceLock::new(),
            release_late_ms: AtomicU64::new(0),
            write_late_ms: AtomicU64::new(0),
            drops_late: AtomicBool::new(false),
            next_late_ms: AtomicU64::new(0),
        });
        kernel.cache.kernel.get_or_init(|| Arc::downgrade(&kernel));
        kernel
    }

    /// From now on `watch` is shown the attributes in each answer about one inode, when the client
    /// gives it. Only the first call has an effect.
    pub fn watch_attributes(&self, watch: impl Fn(&Attr) + Send + Sync + 'static) {
        let _ = self.watch.set(Box::new(watch));
    }

    /// Makes the client forget what it has cached, as `mooseng.drop_caches` does.
    pub fn forget(&self) {
        self.client().drop_caches();
    }

    /// Drops the pages of all files, as a kernel may that lacks memory.
    pub async fn reclaim(&self) {
        for inode in self.cache.all() {
            inode.drop_pages(0, u64::MAX).await;
        }
    }

    /// Starts a process without open files.
    pub fn process(self: &Arc<Kernel>) -> Process {
        Process::new(self.clone(), self.next_thread(true))
    }

    /// Starts a process of another user than root. It may do all that root may, but a file loses
    /// setuid and setgid when this process changes the content.
    pub fn process_of_user(self: &Arc<Kernel>) -> Process {
        Process::new(self.clone(), self.next_thread(false))
    }

    fn next_thread(&self, is_root: bool) -> u32 {
        let thread = self.threads.fetch_add(1, Ordering::Relaxed) + 1;
        if !is_root {
            self.users.lock().insert(thread);
        }
        thread
    }

    /// Whether the thread runs as root.
    fn is_root(&self, thread: u32) -> bool {
        !self.users.lock().contains(&thread)
    }

    fn count_call(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of system calls so far.
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Number of queries that the client has sent to the masters, without those for targets of
    /// symbolic links: the client does not cache a target, so the kernel asks for it again when it
    /// has dropped the link.
    pub fn queries(&self) -> u64 {
        let requests = self.frontend().counters.snapshot();
        let targets = requests.into_iter().find(|(name, _)| *name == "readlink");
        self.client().stats().queries.saturating_sub(targets.map_or(0, |(_, count)| count))
    }
}
