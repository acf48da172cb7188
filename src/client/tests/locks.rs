//! Locks on files between two mounts.

use super::appended::{self, frontend, read_page, size_now};
use super::cluster::Cluster;
use super::*;
use crate::LockRequest;
use mooseng_core::pb::LockKind;
use mooseng_core::seam;
use mooseng_wire::calls;
use std::future::pending;
use std::time::Duration;

const SHARED: Option<LockKind> = Some(LockKind::Shared);
const EXCLUSIVE: Option<LockKind> = Some(LockKind::Exclusive);
const NONE: Option<LockKind> = None;

/// Two mounts with lock support. A new cluster enables locks only after a moment, so this retries
/// until then.
pub(super) fn mounts(cluster: &Cluster) -> (Arc<Client>, Arc<Client>) {
    let until = seam::now() + Duration::from_secs(20);
    loop {
        let mounts = (cluster.mount(), cluster.mount());
        if mounts.0.has_locks() {
            return mounts;
        }
        assert!(seam::now() < until, "the masters keep no locks");
        cluster.block_on(tokio::time::sleep(Duration::from_millis(100)));
    }
}

/// A request to lock the whole file, with the handle as the lock owner.
fn request(client: &Client, handle: Handle, kind: Option<LockKind>) -> LockRequest {
    let inode = client.handles.get(handle).unwrap().inode.id;
    let family = mooseng_core::pb::LockFamily::Fcntl;
    LockRequest { inode, handle, owner: handle.0, family, pid: 1, kind, start: 0, last: u64::MAX }
}

/// Sets the lock, and waits if another lock conflicts.
async fn lock(client: &Client, handle: Handle, kind: Option<LockKind>) -> Result<(), Errno> {
    client.set_lock(request(client, handle, kind), true, pending()).await
}

async fn try_lock(client: &Client, handle: Handle, kind: Option<LockKind>) -> Result<(), Errno> {
    client.set_lock(request(client, handle, kind), false, pending()).await
}

/// Ends the client's session at the masters, and waits until the client knows.
async fn end_session(client: &Arc<Client>) {
    let request =
        mooseng_core::pb::CloseSessionRequest { session: client.session.current().id.get() };
    let until = seam::now() + Duration::from_secs(5);
    client.masters.call::<calls::CloseSession>(&request, until).await.unwrap();
    client.session.keepalive().await;
}

#[test]
fn the_lock_of_a_dead_mount_is_free_after_a_while() {
    let cluster = Cluster::start("dead-owner", 1, 2, (1, 1));
    for waits in [true, false] {
        let (a, b) = mounts(&cluster);
        let name = format!("f{waits}");
        cluster.block_on(async {
            // The dead mount does not hold the file, but has locked it.
            let (_, ours) = create(&b, &name).await;
            b.fsync(ours, false).await.unwrap();
            let (_, theirs) = open(&a, &name, libc::O_RDWR).await;
            try_lock(&a, theirs, EXCLUSIVE).await.unwrap();
            drop(a);
            let began = seam::now();
            if waits {
                lock(&b, ours, EXCLUSIVE).await.unwrap();
            }
            while try_lock(&b, ours, EXCLUSIVE).await.is_err() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            let waited = seam::now().since(began);
            assert!(waited < cluster.limits.session_ttl, "{waited:?}");
        });
    }
}

#[test]
fn the_next_owner_of_a_lock_reads_what_the_last_one_wrote() {
    let cluster = Cluster::start("locks", 1, 2, (1, 1));
    let (a, b) = mounts(&cluster);
    cluster.block_on(async {
        let (_, ours) = create(&a, "f").await;
        write(&a, ours, 0, b"old").await.unwrap();
        a.fsync(ours, false).await.unwrap();
        let (_, theirs) = open(&b, "f", libc::O_RDWR).await;
        assert_eq!(read(&b, theirs, 0, 9).await.unwrap(), b"old");
        lock(&a, ours, EXCLUSIVE).await.unwrap();
        assert_eq!(try_lock(&b, theirs, SHARED).await, Err(Errno::EAGAIN));
        let wanted = request(&b, theirs, SHARED);
        let found = b.find_lock(wanted).await.unwrap().expect("a lock is in the way");
        assert_eq!((found.kind, found.start, found.last), (LockKind::Exclusive, 0, u64::MAX));
        assert_eq!(found.pid, 0, "the process is on another mount");
        assert_eq!(b.set_lock(wanted, true, async {}).await, Err(Errno::EINTR));
        let (waited, ()) = tokio::join!(lock(&b, theirs, SHARED), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            write(&a, ours, 0, b"new").await.unwrap();
            // Others may read from now on.
            lock(&a, ours, SHARED).await.unwrap();
        });
        waited.unwrap();
        assert_eq!(read(&b, theirs, 0, 9).await.unwrap(), b"new");
        assert_eq!(try_lock(&a, ours, EXCLUSIVE).await, Err(Errno::EAGAIN));
        try_lock(&b, theirs, NONE).await.unwrap();
        try_lock(&a, ours, EXCLUSIVE).await.unwrap();
    });
}

/// Two programs wait with duplicates of one descriptor, and so share one lock. A signal arrives
/// after the masters have granted the lock, but before the mount has learnt of the grant.
#[test]
fn a_signal_takes_no_lock_that_a_program_has() {
    let cluster = Cluster::start("locks-signal", 1, 2, (1, 1));
    let (a, b) = mounts(&cluster);
    cluster.block_on(async {
        let (_, ours) = create(&a, "f").await;
        let (_, theirs) = open(&b, "f", libc::O_RDWR).await;
        lock(&a, ours, EXCLUSIVE).await.unwrap();
        // The first task makes the calls to Watch.
        b.tasks.lock()[0].abort();
        let signal = tokio::sync::Notify::new();
        let wanted = request(&b, theirs, EXCLUSIVE);
        let (one, two, ()) = tokio::join!(
            b.set_lock(wanted, true, signal.notified()),
            b.set_lock(wanted, true, signal.notified()),
            async {
                tokio::time::sleep(Duration::from_millis(300)).await;
                lock(&a, ours, NONE).await.unwrap();
                signal.notify_waiters();
            }
        );
        assert_eq!((one, two), (Ok(()), Ok(())));
        assert_eq!(try_lock(&a, ours, SHARED).await, Err(Errno::EAGAIN));
        b.release(theirs).await;
        try_lock(&a, ours, SHARED).await.unwrap();
    });
}

/// Programs on two mounts read a file and append to it in turns.
#[test]
fn a_file_that_grew_under_a_lock_can_be_read_at_once() {
    let cluster = appended::cluster("locks-grown");
    let (a, b) = mounts(&cluster);
    cluster.block_on(async {
        let frontend = frontend(&a);
        let (ino, ours) = create(&a, "f").await;
        write(&a, ours, 0, b"old").await.unwrap();
        a.fsync(ours, false).await.unwrap();
        let (_, theirs) = open(&b, "f", libc::O_RDWR).await;
        let (call, handle) = read_page(&frontend, ino, b"old").await;
        lock(&b, theirs, EXCLUSIVE).await.unwrap();
        write(&b, theirs, 3, b" and new").await.unwrap();
        lock(&b, theirs, NONE).await.unwrap();
        frontend.lock(call, request(&a, handle, EXCLUSIVE), true, pending()).await.unwrap();
        assert_eq!(size_now(&frontend, call), Some(11));
    });
}

#[test]
fn closing_a_file_ends_its_locks_and_costs_nothing_without_them() {
    let cluster = Cluster::start("locks-closed", 1, 2, (1, 1));
    let (a, b) = mounts(&cluster);
    cluster.block_on(async {
        let (_, first) = create(&a, "f").await;
        let (_, second) = open(&a, "f", libc::O_RDWR).await;
        let (_, theirs) = open(&b, "f", libc::O_RDWR).await;
        // The program locks through one descriptor and closes another one.
        try_lock(&a, first, EXCLUSIVE).await.unwrap();
        a.flush_of(second, first.0).await.unwrap();
        try_lock(&b, theirs, EXCLUSIVE).await.unwrap();
        let operations = a.stats().operations;
        for _ in 0..100 {
            a.flush_of(second, first.0).await.unwrap();
            try_lock(&a, first, NONE).await.unwrap();
        }
        let more = a.stats().operations - operations;
        assert!(more < 10, "{more} operations although the mount has no locks");
        try_lock(&b, theirs, NONE).await.unwrap();
        // A close returns before its locks have ended, but a program on the same mount does not
        // notice.
        for round in 0..20 {
            let (_, closed) = open(&a, "f", libc::O_RDWR).await;
            try_lock(&a, closed, EXCLUSIVE).await.unwrap();
            write(&a, closed, round, b"x").await.unwrap();
            let (locked, ()) = tokio::join!(biased; async {
                tokio::task::yield_now().await;
                try_lock(&a, second, EXCLUSIVE).await
            }, a.release(closed));
            assert_eq!(locked, Ok(()), "round {round}");
            try_lock(&a, second, NONE).await.unwrap();
        }
    });
}

#[test]
fn a_program_that_lost_its_lock_is_shut_out_and_one_that_waits_goes_on() {
    let cluster = Cluster::start("locks-lost", 1, 2, (1, 1));
    let (a, b) = mounts(&cluster);
    cluster.block_on(async {
        let (_, held) = create(&a, "held").await;
        let (_, beside) = open(&a, "held", libc::O_RDWR).await;
        let (_, wanted) = create(&a, "wanted").await;
        let (_, theirs) = open(&b, "wanted", libc::O_RDWR).await;
        lock(&a, beside, EXCLUSIVE).await.unwrap();
        lock(&a, beside, NONE).await.unwrap();
        // The process locks the file through two descriptors. It has the lock only through the
        // second one.
        let (_, earlier) = open(&a, "held", libc::O_RDWR).await;
        let same_owner = LockRequest { owner: held.0, ..request(&a, earlier, EXCLUSIVE) };
        a.set_lock(same_owner, false, pending()).await.unwrap();
        lock(&a, held, EXCLUSIVE).await.unwrap();
        lock(&b, theirs, EXCLUSIVE).await.unwrap();
        let (waited, ()) = tokio::join!(lock(&a, wanted, EXCLUSIVE), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            end_session(&a).await;
            assert_eq!(write(&a, held, 0, b"late").await, Err(Errno::EIO));
            assert_eq!(read(&a, held, 0, 9).await, Err(Errno::EIO));
            assert_eq!(a.fsync(held, false).await, Err(Errno::EIO));
            assert_eq!(try_lock(&a, held, EXCLUSIVE).await, Err(Errno::EIO));
            assert_eq!(try_lock(&a, held, NONE).await, Err(Errno::EIO));
            assert_eq!(read(&a, earlier, 0, 9).await, Ok(Vec::new()));
            lock(&b, theirs, NONE).await.unwrap();
        });
        waited.unwrap();
        assert_eq!(try_lock(&b, theirs, SHARED).await, Err(Errno::EAGAIN));
        lock(&a, beside, EXCLUSIVE).await.unwrap();
        write(&a, beside, 0, b"goes on").await.unwrap();
        close(&a, held).await.unwrap();
        close(&a, earlier).await.unwrap();
        close(&a, beside).await.unwrap();
        assert_eq!(contents(&b, "held").await.unwrap(), b"goes on");
    });
}

/// The list of local locks has a bound, and so has the operation that hands them over.
#[test]
fn a_held_file_may_have_many_locks() {
    let (cluster, a, b) = super::leases::start("locks-many");
    cluster.block_on(async {
        let (ino, ours) = create(&a, "f").await;
        let byte = |client: &Client, handle, at| LockRequest {
            start: at,
            last: at,
            ..request(client, handle, EXCLUSIVE)
        };
        for nth in 0..150 {
            a.set_lock(byte(&a, ours, 2 * nth), false, pending()).await.unwrap();
        }
        assert!(!a.cache.locks.are_local(ino));
        let (_, theirs) = open(&b, "f", libc::O_RDWR).await;
        for at in 0..300 {
            let found = b.find_lock(byte(&b, theirs, at)).await.unwrap();
            assert_eq!(found.is_some(), at % 2 == 0, "byte {at}");
        }
    });
}

#[test]
fn a_deadlock_between_local_locks_is_found() {
    let (cluster, a, _) = super::leases::start("locks-circle");
    cluster.block_on(async {
        let (f, one) = create(&a, "f").await;
        let (g, two) = create(&a, "g").await;
        let by = |owner, handle, kind| LockRequest { owner, ..request(&a, handle, kind) };
        a.set_lock(by(1, one, EXCLUSIVE), true, pending()).await.unwrap();
        a.set_lock(by(2, two, EXCLUSIVE), true, pending()).await.unwrap();
        assert!(a.cache.locks.are_local(f) && a.cache.locks.are_local(g));
        let first = a.set_lock(by(1, two, EXCLUSIVE), true, pending());
        let (first, ()) = tokio::join!(biased; first, async {
            let second = a.set_lock(by(2, one, EXCLUSIVE), true, pending()).await;
            assert_eq!(second, Err(Errno::EDEADLK));
            a.set_lock(by(2, two, NONE), true, pending()).await.unwrap();
        });
        assert_eq!(first, Ok(()));
    });
}
