//! The parts of the cache that a mount's threads share, under the schedules that `shuttle` draws.

use super::dirty::Dirty;
use super::inode::{Inode, Table};
use super::leases::Leases;
use futures_util::FutureExt;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{self, Mono};
use shuttle::scheduler::RandomScheduler;
use shuttle::thread;
use std::sync::Arc;

const SCHEDULES: usize = 2_000;
const FILE: InodeId = InodeId(7);

/// Runs the test once for each schedule.
fn interleave(test: fn()) {
    let runner = shuttle::Runner::new(RandomScheduler::new_from_seed(1, SCHEDULES), <_>::default());
    seam::with_preemption(thread::yield_now, || _ = runner.run(test));
}

/// Returns the number of the write.
fn write(dirty: &Dirty, inode: &Arc<Inode>) -> u64 {
    let mut state = inode.lock();
    let uncommitted = &mut state.file().uncommitted;
    uncommitted.write(0, b"bytes", Mono(1));
    let number = uncommitted.want_all().expect("the write is not committed");
    drop(state);

    dirty.add(inode);
    number
}

/// Commits the dirty bytes of each listed inode, as a sync of the whole mount does.
fn commit_all(dirty: &Dirty) {
    for inode in dirty.all() {
        inode.lock().file().uncommitted.clear();
        dirty.remove(&inode);
    }
}

#[test]
fn a_sync_of_the_mount_finds_each_write_that_has_returned() {
    interleave(|| {
        let dirty = Dirty::default();
        let inode = Table::new(10).get_or_new(FILE);

        thread::scope(|scope| {
            scope.spawn(|| write(&dirty, &inode));
            scope.spawn(|| commit_all(&dirty));

            let number = write(&dirty, &inode);
            commit_all(&dirty);
            assert!(inode.lock().file().uncommitted.is_committed(number));
        });

        commit_all(&dirty);
        assert!(!inode.lock().is_dirty(), "a dirty inode has dropped out of the list");
        assert!(dirty.all().is_empty());
    });
}

#[test]
fn an_inode_in_use_is_not_evicted_and_exists_once() {
    interleave(|| {
        let table = Table::new(1);
        let dirty = Dirty::default();

        thread::scope(|scope| {
            scope.spawn(|| (100..104).for_each(|id| drop(table.get_or_new(InodeId(id)))));
            scope.spawn(|| write(&dirty, &table.get_or_new(FILE)));

            let own = table.get_or_new(FILE);
            assert!(Arc::ptr_eq(&own, &table.get_or_new(FILE)));
        });

        assert!(table.get(FILE).is_some_and(|inode| inode.lock().is_dirty()));
    });
}

#[test]
fn a_takeover_recalls_each_lease_although_another_thread_sweeps() {
    interleave(|| {
        let table = Table::new(10);
        let leases = Leases::new(10);
        leases.add(table.get_or_new(FILE));

        thread::scope(|scope| {
            scope.spawn(|| leases.add(table.get_or_new(InodeId(8))));
            scope.spawn(|| leases.sweep(|inode| inode.id == FILE));
            leases.recall_all();
        });

        let recalled = leases.next_recalled().now_or_never();
        assert!(recalled.is_some_and(|all| all.contains(&FILE)));
        leases.sweep(|_| false);
        assert!(!leases.any(), "the count differs from the list");
    });
}
