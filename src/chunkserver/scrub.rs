//! Scrubs the disks: checks every replica periodically and slowly, so that rot is found while other replicas are good.

use super::Shared;
use crate::seam::{self, Mono};
use crate::store::{ReplicaId, Store, StoreError};
use std::sync::Arc;
use std::time::Duration;

/// Number of replicas that are listed at a time.
const PAGE: usize = 256;

/// How far the scrub of one disk is.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// Replicas that the pass under way has checked; `None` between passes.
    pub checked: Option<u64>,
    /// When the last pass ended.
    pub ended: Option<Mono>,
}

/// Scrubs one disk again and again while the chunkserver runs: at most `scrub_bytes_per_second`, and with at least
/// `scrub_period` from the beginning of one pass to the next.
pub(super) async fn run(shared: Arc<Shared>, disk: usize) {
    let (store, progress) = (shared.writers[disk].store().clone(), &shared.scrubs[disk]);
    loop {
        let (begun, mut checked) = (seam::now(), 0);
        let mut after: Option<ReplicaId> = None;
        loop {
            let page = store.list(after, crate::shrunk!(PAGE));
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            // Open replicas are read too: a client may keep a chunk open for weeks.
            for status in page.iter().filter(|status| !status.corrupt) {
                progress.lock().checked = Some(checked);
                checked += 1;
                if !store.failed() {
                    replica(&shared, &store, status.id).await;
                }
            }
        }
        *progress.lock() =
            Progress { checked: None, ended: Some(seam::now()).filter(|_| !store.failed()) };
        let rest = (begun + shared.limits.scrub_period).since(seam::now());
        tokio::time::sleep(rest.max(Duration::from_secs(1))).await;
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
