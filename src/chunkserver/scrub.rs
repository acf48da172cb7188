//! Scrubs the disks: checks every replica periodically and slowly, so that rot is found while other
//! replicas are good.

use super::Shared;
use super::drives::Drive;
use mooseng_core::{guard, seam, shrunk};
use mooseng_store::{ReplicaId, Store, StoreError};
use std::sync::Arc;
use std::time::Duration;

/// Number of replicas that are listed at a time.
const PAGE: usize = 256;

/// Scrubs one disk again and again: at most `scrub_bytes_per_second`, and with at least
/// `scrub_period` from the beginning of one pass to the next. It goes on where the disk's record
/// says that the last process has stopped.
pub(super) async fn run(shared: Arc<Shared>, drive: Arc<Drive>) {
    let period = shared.limits.scrub_period;
    let record = drive.state.lock().record;
    let resumes = guard!(SCRUB_STARTS_OVER, record.scrubbed_last.is_some());
    let since = Duration::from_nanos(seam::wall_ns().saturating_sub(record.scrub_began_ns));
    let mut rest = if resumes || record.scrub_ended_ns == 0 {
        Duration::ZERO
    } else {
        period.saturating_sub(since)
    };
    let mut after = record.scrubbed_last.as_ref().and_then(ReplicaId::from_pb).filter(|_| resumes);
    loop {
        let turn = async {
            if !rest.is_zero() {
                tokio::time::sleep(rest).await;
            }
            let begun = seam::now();
            pass(&shared, &drive, after.take()).await;
            (begun + period).since(seam::now()).max(Duration::from_secs(1))
        };
        rest = tokio::select! {
            biased;
            () = drive.scrub_now.notified() => Duration::ZERO,
            rest = turn => rest,
        };
    }
}

/// Checks the replicas after this one; `None` begins a new pass.
async fn pass(shared: &Shared, drive: &Drive, mut after: Option<ReplicaId>) {
    let store = drive.store();
    if after.is_none() {
        let record = &mut drive.state.lock().record;
        record.scrubbed_last = None;
        record.scrubbed = 0;
        record.scrub_began_ns = seam::wall_ns();
    }
    while let page @ [.., last] = &store.list(after, shrunk!(PAGE))[..] {
        after = Some(last.id);
        // Open replicas are read too: a client may keep a chunk open for weeks.
        for status in page.iter().filter(|status| !status.corrupt && !store.failed()) {
            drive.state.lock().is_scrubbing = true;
            replica(shared, store, status.id).await;
            let record = &mut drive.state.lock().record;
            record.scrubbed_last = Some(status.id.to_pb());
            record.scrubbed += 1;
        }
    }
    let state = &mut drive.state.lock();
    state.is_scrubbing = false;
    state.record.scrubbed_last = None;
    state.record.scrubbed = 0;
    if store.fault().is_empty() {
        state.record.scrub_ended_ns = seam::wall_ns();
    }
}

/// Checks one replica, a piece at a time.
async fn replica(shared: &Shared, store: &Arc<Store>, id: ReplicaId) {
    let mut at = 0;
    loop {
        let begun = seam::now();
        let reading = store.clone();
        let check = move || {
            let call = reading.begin_call();
            (reading.verify_piece(id, at, &mut Vec::new()), call)
        };
        let (checked, call): (Result<_, StoreError>, _) = seam::blocking(check).await;
        drop(call);
        let Ok(Some(next)) = checked else { return };
        super::add(&shared.counters.scrubbed_bytes, (next - at) as usize);
        let micros = (next - at) * 1_000_000 / shared.limits.scrub_bytes_per_second.max(1);
        let pause = Duration::from_micros(micros).saturating_sub(seam::now().since(begun));
        tokio::time::sleep(pause).await;
        at = next;
    }
}
