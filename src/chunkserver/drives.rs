//! The disks of a running chunkserver, and which of them gets a new replica.

use super::Shared;
use super::spreading::Giving;
use mooseng_core::fill::Fill;
use mooseng_core::guard;
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{self, DiskWish};
use mooseng_core::seam::{self, Mutex, rng};
use mooseng_store::{MissingDisk, ReplicaId, Store, StoreError, Writer};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Notify, watch};

/// A disk ails after so many errors since the start. Single replicas rot on healthy disks too.
const AILING_ERRORS: u64 = 8;
/// A disk is slow after so many slow probes in a row.
const SLOW_PROBES: u32 = 3;

/// An open disk.
pub(super) struct Drive {
    pub writer: Arc<Writer>,
    pub device: seam::Device,
    pub state: Mutex<State>,
    /// Begins a scrub.
    pub scrub_now: Notify,
    /// Ends the disk's tasks.
    pub stop: watch::Sender<bool>,
    /// The disk is being removed.
    pub is_leaving: AtomicBool,
}

/// What the server knows of a disk besides its replicas.
#[derive(Default)]
pub(super) struct State {
    pub kind: String,
    /// Its `errors` are those from before the start.
    pub record: pb::DiskRecord,
    pub is_scrubbing: bool,
    /// These are from the last probe.
    pub latency_us: Option<u64>,
    pub errors: u64,
    pub traffic: Option<(pb::Traffic, seam::Mono)>,
    pub per_second: Option<pb::Traffic>,
    /// How many probes in a row were slow.
    pub slow_probes: u32,
    pub stored_bytes: u64,
    /// While the disk is being drained: the last replica that a heartbeat has named.
    pub draining: Option<Option<ReplicaId>>,
    pub giving: Giving,
}

impl Drive {
    pub fn store(&self) -> &Arc<Store> {
        self.writer.store()
    }

    pub fn kind(&self) -> String {
        self.state.lock().kind.clone()
    }

    fn ails(&self) -> bool {
        guard!(AILING_DISK_LOOKS_FINE, self.store().errors() >= AILING_ERRORS)
    }

    /// Whether the disk is a first choice for new replicas.
    pub fn is_sound(&self) -> bool {
        !self.ails() && self.state.lock().slow_probes < SLOW_PROBES
    }

    /// Bytes that new replicas may take.
    pub fn free(&self) -> u64 {
        let is_closed =
            self.is_leaving.load(Ordering::Acquire) || self.state.lock().draining.is_some();
        if is_closed { 0 } else { self.store().load().free }
    }

    /// How full the disk will be when the replicas are deleted that have moved to its neighbours.
    pub fn fill(&self) -> Fill {
        let load = self.store().load();
        let moved = self.state.lock().giving.moved_bytes();
        Fill { used: load.total.saturating_sub(load.free + moved), total: load.total }
    }

    pub fn status(&self) -> pb::DiskStatus {
        let load = self.store().load();
        let state = self.state.lock();
        let ended_ns = Some(state.record.scrub_ended_ns).filter(|ns| *ns > 0);
        pb::DiskStatus {
            disk: load.disk.bytes(),
            total_bytes: load.total,
            free_bytes: load.free,
            free_inodes: load.free_inodes,
            failed: load.failed,
            refuses_changes: load.refuses_changes,
            fault: self.store().fault().to_owned(),
            replicas: load.replicas,
            path: self.store().describe(),
            draining: state.draining.is_some(),
            scrubbed: state.record.scrubbed,
            scrubbing: state.is_scrubbing,
            scrub_age_ms: ended_ns.map(|ns| seam::wall_ns().saturating_sub(ns) / 1_000_000),
            kind: state.kind.clone(),
            latency_us: state.latency_us,
            errors: state.errors,
            stored_bytes: state.stored_bytes,
            filesystem: self.device.filesystem,
            encryption: self.device.encryption.into(),
            is_on_root: self.device.is_root,
            device: self.device.name.clone(),
            serial: self.device.serial.clone(),
            traffic: state.per_second.and(state.traffic).map(|(traffic, _)| traffic),
            per_second: state.per_second,
            is_ailing: self.ails(),
            is_slow: state.slow_probes >= SLOW_PROBES,
            ..Default::default()
        }
    }
}

/// All registered disks at one moment.
#[derive(Clone, Default)]
pub(super) struct Drives {
    pub open: Vec<Arc<Drive>>,
    pub missing: Vec<MissingDisk>,
    /// Number of changes since the start.
    pub version: u64,
}

impl Drives {
    pub fn stores(&self) -> impl Iterator<Item = &Arc<Store>> {
        self.open.iter().map(|drive| drive.store())
    }

    pub fn ids(&self) -> Vec<Uuid> {
        self.stores().map(|store| store.uuid()).chain(self.missing.iter().map(|it| it.id)).collect()
    }

    pub fn statuses(&self) -> Vec<pb::DiskStatus> {
        let missing = self.missing.iter().map(|disk| pb::DiskStatus {
            disk: disk.id.bytes(),
            path: disk.path.clone(),
            fault: disk.why.clone(),
            failed: true,
            is_missing: true,
            ..Default::default()
        });
        self.open.iter().map(|drive| drive.status()).chain(missing).collect()
    }

    /// The disk that has this replica.
    pub fn of(&self, id: ReplicaId) -> Option<&Arc<Drive>> {
        self.open.iter().find(|drive| drive.store().status(id).is_some())
    }

    /// A disk for a new replica, chosen at random, weighted by free space. The choice is among the
    /// sound disks of the kind that answer promptly and have `wanted` bytes free. Failing that it is
    /// among those with that much room, then among other kinds unless the wish is strict, and then
    /// in the same order among those with any room. Each of these steps prefers sound disks.
    ///
    /// A replica that leaves the disk `from` goes to the emptiest one instead.
    fn with_room(
        &self,
        wanted: u64,
        wish: &DiskWish,
        from: Option<&Arc<Drive>>,
    ) -> Result<&Arc<Drive>, StoreError> {
        let others = self.open.iter().filter(|it| from.is_none_or(|from| !Arc::ptr_eq(from, it)));
        let all = Vec::from_iter(others.map(|it| (it, it.free())).filter(|(_, free)| *free > 0));
        let is_kind = |drive: &Drive| {
            !guard!(REPLICA_ON_ANY_KIND, !wish.kind.is_empty())
                || drive.state.lock().kind == wish.kind
        };
        let choices = [
            (true, true, wanted),
            (true, false, wanted),
            (wish.strict, false, wanted),
            (true, false, 0),
            (wish.strict, false, 0),
        ];
        for (needs_kind, needs_prompt, bytes) in choices {
            let mut some = all.clone();
            some.retain(|(it, free)| {
                *free >= bytes
                    && (!needs_kind || is_kind(it))
                    && (!needs_prompt || it.is_sound() && !it.store().lags())
            });
            if some.iter().any(|(it, _)| it.is_sound()) {
                some.retain(|(it, _)| it.is_sound());
            }
            // In units of 1 MiB, so that the sum cannot overflow.
            let sum: u64 = some.iter().map(|(_, free)| free.div_ceil(1 << 20)).sum();
            if sum == 0 {
                continue;
            }
            if from.is_some() {
                some.sort_by_cached_key(|(it, _)| it.fill().ppm());
                return Ok(some[0].0);
            }
            let mut at = if self.open.len() > 1 { rng::random_range(0, sum) } else { 0 };
            for (drive, free) in some {
                match at.checked_sub(free.div_ceil(1 << 20)) {
                    Some(rest) => at = rest,
                    None => return Ok(drive),
                }
            }
        }
        Err(match self.stores().find(|store| !store.failed()) {
            Some(store) => StoreError::NoSpace(store.describe()),
            None => StoreError::DiskFailed(self.statuses().pop().unwrap_or_default().path),
        })
    }
}

/// The disks of the replicas whose first append or rebuild is beginning.
pub(super) type Placing = BTreeMap<ReplicaId, Arc<Drive>>;

/// A replica that needs a disk.
pub(super) struct New<'a> {
    /// The most bytes that it will have.
    pub bytes: u64,
    pub wish: DiskWish,
    /// The disk of the replica that it replaces, if this server has that one.
    pub from: Option<&'a Arc<Drive>>,
}

/// Keeps the disk of a new replica in [`Placing`] until that disk knows it, or the request is
/// dropped.
pub(super) struct Placed<'a> {
    shared: &'a Shared,
    id: ReplicaId,
}

impl Drop for Placed<'_> {
    fn drop(&mut self) {
        self.shared.placing.lock().remove(&self.id);
    }
}

impl Shared {
    pub(super) fn drives(&self) -> Arc<Drives> {
        self.drives.lock().clone()
    }

    /// The disk that has this replica.
    pub(super) fn writer_of(&self, id: ReplicaId) -> Option<Arc<Writer>> {
        self.drives().of(id).map(|drive| drive.writer.clone())
    }

    pub(super) fn found(&self, id: ReplicaId) -> Result<Arc<Writer>, StoreError> {
        self.writer_of(id).ok_or(StoreError::NoSuchReplica(id))
    }

    /// The disk that has the replica or is getting it, so that a repeated request puts none on a
    /// second disk. Otherwise a disk for the `new` one, which counts as getting the replica while
    /// the [`Placed`] lives.
    pub(super) fn place(
        &self,
        id: ReplicaId,
        new: Option<New<'_>>,
    ) -> Result<(Arc<Writer>, Option<Placed<'_>>), StoreError> {
        let mut placing = self.placing.lock();
        let drives = self.drives();
        // A build ends only after its replica is listed, so the builds are searched first.
        let builds = drives.open.iter().find(|drive| drive.store().is_building(id));
        let coming = placing.get(&id).or(builds);
        let coming = coming.filter(|_| guard!(REPEAT_TAKES_SECOND_DISK, true));
        if let Some(drive) = coming.or_else(|| drives.of(id)) {
            return Ok((drive.writer.clone(), None));
        }
        let New { bytes, mut wish, from } = new.ok_or(StoreError::NoSuchReplica(id))?;
        if let Some(from) = from.filter(|_| wish.kind.is_empty() && self.has_tiers()) {
            wish.kind = from.kind();
        }
        let drive = drives.with_room(bytes, &wish, from)?;
        placing.insert(id, drive.clone());
        Ok((drive.writer.clone(), Some(Placed { shared: self, id })))
    }

    /// Whether a class names a kind of disk. Otherwise the kinds make no difference.
    pub(super) fn has_tiers(&self) -> bool {
        self.has_tiers.load(Ordering::Relaxed)
    }
}
