//! Opens a disk for a chunkserver, and probes it regularly (invariant D2).

use super::drives::{Drive, State};
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::{self, Mutex};
use mooseng_store::{Claimed, DiskError, ReplicaId, Store, Writer};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Each probe of a disk with fewer replicas adds up their lengths. Larger disks do that less often.
const SUMMED_EACH_TIME: u64 = 16 << 10;
/// Even a busy hard disk answers in a fraction of this time.
const SLOW: Duration = Duration::from_millis(500);

impl Drive {
    /// Recovers a disk and probes it, so that no heartbeat calls it fine before that. `kind` is
    /// empty for the kind of its device. Blocks.
    pub fn open(
        disk: Claimed,
        kind: String,
        limits: &Arc<Limits>,
    ) -> Result<Arc<Drive>, DiskError> {
        let device = disk.disk().device();
        let store = Arc::new(Store::open(disk, limits.clone())?);
        let kind = if kind.is_empty() { device.kind.clone() } else { kind };
        let drive = Drive {
            writer: Writer::new(store.clone()),
            device,
            state: Mutex::new(State { kind, ..State::default() }),
            scrub_now: Default::default(),
            stop: watch::Sender::new(false),
            is_leaving: false.into(),
        };
        if !limits.probe_period.is_zero() {
            drive.state.lock().record = store.last_record();
            let call = store.begin_call();
            drive.probe(None, 0);
            drop(call);
            drive.note_probe();
        }
        Ok(Arc::new(drive))
    }

    /// Returns the replica after which the next probe goes on. Blocks.
    pub fn probe(&self, after: Option<ReplicaId>, number: u64) -> Option<ReplicaId> {
        let store = self.store();
        let record = self.state.lock().record;
        let errors = record.errors + store.errors();
        let next = store.probe(&pb::DiskRecord { errors, ..record }, after);
        if number.is_multiple_of(1 + store.load().replicas / SUMMED_EACH_TIME) {
            let bytes = store.stored_bytes();
            self.state.lock().stored_bytes = bytes;
        }
        next
    }

    fn note_probe(&self) {
        let state = &mut self.state.lock();
        state.latency_us = Some(self.store().take_latency().as_micros() as u64);
        state.errors = state.record.errors + self.store().errors();
        let traffic = self.store().traffic();
        let now = seam::now();
        state.per_second = state.traffic.replace((traffic, now)).map(|(before, then)| {
            let ms = (now.since(then).as_millis() as u64).max(1);
            pb::Traffic {
                read_bytes: (traffic.read_bytes - before.read_bytes) * 1000 / ms,
                written_bytes: (traffic.written_bytes - before.written_bytes) * 1000 / ms,
            }
        });
    }
}

/// Probes the disk once in each period. A probe that does not end makes the disk count as hanging.
pub(super) async fn run(drive: Arc<Drive>, period: Duration) {
    let mut after = None;
    for number in 1..=u64::MAX {
        tokio::time::sleep(period).await;
        let probed = drive.clone();
        let probe = move || (probed.store().begin_call(), probed.probe(after, number));
        let began = seam::now();
        after = seam::blocking(probe).await.1;
        drive.note_probe();
        // The mean of all calls would hide a slow disk behind those that its cache answers.
        let is_slow = seam::now().since(began) > SLOW;
        let state = &mut drive.state.lock();
        state.slow_probes = if is_slow { state.slow_probes.saturating_add(1) } else { 0 };
    }
}

/// Checks the disk's quota once in each period, from a failed write until there is room again.
pub async fn watch_quota(store: Arc<Store>, period: Duration) {
    loop {
        store.until_quota_matters().await;

        let checked = store.clone();
        if let Err(error) = seam::blocking(move || checked.check_quota()).await {
            tracing::debug!(%error, "{}: cannot measure the free space", store.describe());
        }
        tokio::time::sleep(period).await;
    }
}
