//! A story about a flock that ends with its descriptor (invariant F7).

use super::{Mount, SCENARIO, Stage, pause, run, two_near_mounts};
use mooseng_core::pb::LockKind;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::kernel::{FileLock, LockCall, O_RDWR};
use mooseng_sim_world::scenario::Scenario;
use std::sync::atomic::Ordering;

pub const LEASE_DURING_CLOSE: Scenario = Scenario {
    name: "lease_during_close",
    about: "a mount gets the lease of a file that it is closing, while another one wants its flock",
    seeds: 2,
    run: |seed| Box::pin(run(two_near_mounts(seed), |stage| Box::pin(lease_during_close(stage)))),
    ..SCENARIO
};

const LOCK: FileLock = FileLock {
    call: LockCall::FlockApart,
    kind: Some(LockKind::Exclusive),
    start: 0,
    last: u64::MAX,
};

/// B gets the lease after the masters have refused A's lock, and before its kernel reports the
/// close. So B ends its lock locally, and the masters still list it when they answer A.
async fn lease_during_close(stage: &mut Stage) {
    stage.begin("lease during a close").await;
    stage.mount.kernel.release_late_ms.store(45, Ordering::Relaxed);

    for delay_ms in (0..40).step_by(5) {
        let path = delay_ms.to_string();
        stage.a(async |a| a.put(&path, 1).await).await;
        calm(stage.mount.p.stat(&path).await);
        // For a while B requests no lease of a file that A has held.
        pause(3_000).await;
        // A opens the file only now, because its pin would keep B from getting the lease.
        let fd = calm(stage.mount.p.open(&path, O_RDWR).await);
        stage.turns.wait().await;

        stage
            .b(async |b| {
                // The second lock queues a request for the lease, which waits for the next batch.
                for lock in [LOCK, FileLock { kind: None, ..LOCK }, LOCK] {
                    calm(b.p.lock(fd, lock, false).await);
                }
                calm(b.p.close(fd).await);
            })
            .await;
        let sends_batch = async |b: &mut Mount| {
            pause(delay_ms).await;
            calm(b.q.chmod(".", 0o755).await);
        };
        stage.both(async |a| a.sees(a.p.lock(fd, LOCK, false).await, Ok(())), sends_batch).await;
    }
}
