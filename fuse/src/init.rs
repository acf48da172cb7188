//! What a mount negotiates with the kernel at INIT.

use crate::shared::Granted;
use fuser::{InitFlags, KernelConfig};

/// Largest write request, bytes.
const MAX_WRITE: u32 = 1 << 20;
/// Most background requests (read-ahead, releases) that the kernel sends at a time.
const MAX_BACKGROUND: u16 = 256;
/// Features that the mount requests if the kernel has them. FUSE_WRITEBACK_CACHE is left out on
/// purpose: with it the kernel trusts its own size and times of a cached file, and would not see
/// the changes of other mounts.
const WANTED: [InitFlags; 8] = [
    InitFlags::FUSE_DONT_MASK,
    InitFlags::FUSE_EXPORT_SUPPORT,
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_READDIRPLUS_AUTO,
    InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
    InitFlags::FUSE_CACHE_SYMLINKS,
];

/// With these the kernel asks the mount for each lock. Without them it keeps the locks by itself,
/// and they hold only between programs of this mount.
const LOCKS: [InitFlags; 2] = [InitFlags::FUSE_POSIX_LOCKS, InitFlags::FUSE_FLOCK_LOCKS];

/// With this the kernel checks the attributes before each read. That costs a file its pages after
/// each write of this mount.
const CHECKED_READS: InitFlags = InitFlags::FUSE_AUTO_INVAL_DATA;

/// With this the kernel evaluates ACLs. It then checks all permissions, which it must not where all
/// users count as one.
const ACLS: InitFlags = InitFlags::FUSE_POSIX_ACL;

/// With this the kernel allows mounts with mapped ids, since Linux 6.12. fuser accepts it only after
/// [`ACLS`].
const IDMAP: InitFlags = InitFlags::FUSE_ALLOW_IDMAP;

/// Which of [`LOCKS`], [`CHECKED_READS`], [`ACLS`] and [`IDMAP`] a mount wants.
#[derive(Clone, Copy)]
pub(crate) struct Chosen {
    pub(crate) locks: bool,
    pub(crate) checked_reads: bool,
    pub(crate) acls: bool,
    pub(crate) allow_idmap: bool,
}

/// Requests the features and limits above. Returns what the kernel granted, for [`crate::STATS`].
pub(crate) fn negotiate(config: &mut KernelConfig, chosen: Chosen) -> Granted {
    let Chosen { locks, checked_reads, acls, allow_idmap } = chosen;
    // fuser would request both. The first is decided below. The second changes the layout of
    // setxattr requests, which the programs of earlier releases would misread after a takeover.
    config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_SETXATTR_EXT);

    // fuser requests these by itself.
    let mut granted = InitFlags::FUSE_ASYNC_READ | InitFlags::FUSE_BIG_WRITES;
    granted |= config.capabilities() & InitFlags::FUSE_MAX_PAGES;
    let chosen = LOCKS.into_iter().filter(|_| locks).chain(checked_reads.then_some(CHECKED_READS));
    // Older kernels get no descriptors that bypass the pages, and would send the parts of each long
    // direct write at once.
    let bypasses = config.capabilities().contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
    let chosen = chosen.chain(bypasses.then_some(InitFlags::FUSE_ASYNC_DIO));
    let chosen = chosen.chain(acls.then_some(ACLS)).chain(allow_idmap.then_some(IDMAP));
    for flag in WANTED.into_iter().chain(chosen) {
        match config.add_capabilities(flag) {
            Ok(()) => granted |= flag,
            Err(_) => {
                tracing::info!("this kernel does not support {flag:?}; the mount works without it")
            }
        }
    }
    // With this the kernel passes sync(2) and syncfs(2) on. It offers this only to a process with
    // CAP_SYS_ADMIN outside any user namespace.
    let _ = config.add_capabilities(InitFlags::FUSE_HAS_SYNCFS);
    let _ = config.set_max_write(MAX_WRITE);
    let _ = config.set_max_background(MAX_BACKGROUND);
    // The kernel only announces these.
    let facts = InitFlags::FUSE_HAS_EXPIRE_ONLY | InitFlags::FUSE_HAS_RESEND;
    let kernel_flags = (granted | config.capabilities() & facts).bits();
    let kernel_minor = config.kernel_abi().1;
    Granted {
        greeting: mooseng_core::pb::Greeting { kernel_flags, kernel_minor, ..Default::default() },
        flags: granted.iter_names().map(|(name, _)| name).collect(),
        max_write: MAX_WRITE,
        max_background: MAX_BACKGROUND,
        protocol: config.kernel_abi().to_string(),
    }
}
