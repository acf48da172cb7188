//! Restarts the store after a kill or a power loss, and checks that it still has all data that it
//! reported as durable.

use super::{CLUSTER, Known, ModelledStore, inspect_durable, open};
use mooseng_core::ids::ServerId;
use mooseng_sim_world::disk::Outcome;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Ratio;
use mooseng_store::{ReplicaId, Store, assemble};

impl ModelledStore {
    /// Kills the process or takes the machine's power, starts the store again, and checks all
    /// replicas.
    pub(super) fn restart(&mut self, crash: FaultClass) -> Result<(), String> {
        self.incarnation += 1;
        if crash == FaultClass::PowerLoss {
            self.disk.power_loss();
            self.report.power_losses += 1;
        } else {
            self.disk.crash();
            self.report.kills += 1;
        }
        self.start()?;
        self.known.retain(|_, known| known.durable > 0 || known.length > 0);
        let ids: Vec<ReplicaId> = self.known.keys().copied().collect();
        for id in ids {
            self.check_survivor(id)?;
        }
        let durable = inspect_durable(&self.disk)?;
        for status in self.store.list(None, usize::MAX) {
            let known = self.known.contains_key(&status.id) || self.interrupted == Some(status.id);
            let there = durable.get(&status.id).copied().unwrap_or(0);
            if there < status.durable {
                return Err(format!("after a start {status:?}, but the disk holds {there} bytes"));
            }
            // A refused first append of a replica may leave an empty file.
            if !known && (status.length > 0 || self.deleted.contains(&status.id)) {
                return Err(format!("after a start there is {status:?}, deleted or never made"));
            }
        }
        if self.bindings.chance(1, 4) { self.bind() } else { Ok(()) }
    }

    /// Writes the cluster's id to the disk, which may fail. If the store reports success, the id
    /// must survive a power loss: otherwise another cluster could take over the disk.
    fn bind(&mut self) -> Result<(), String> {
        let fails = self.bindings.chance(1, 2) && plan::strikes(FaultClass::EioOnWrite);
        self.disk.set_faults(|faults| faults.next_write_eio = u32::from(fails));
        let bound = self.store.bind(CLUSTER, ServerId(1));
        self.disk.set_faults(|faults| faults.next_write_eio = 0);
        let copy = self.disk.duplicate(1);
        copy.power_loss_as(Outcome::DropAll);
        let found = assemble(vec![copy.handle(1)], None, &[]).map_err(|e| e.to_string())?.cluster;
        match (bound, found) {
            (Ok(()), Some(CLUSTER)) => Ok(()),
            (Err(_), _) if fails => Ok(()),
            (bound, found) => Err(format!("the disk was bound: {bound:?}, but has {found:?}")),
        }
    }

    /// Opens the store, sometimes while reads fail or the disk is full. Then ends these faults, and
    /// lets the store examine again the replicas that it has marked as corrupt.
    fn start(&mut self) -> Result<(), String> {
        let one_in = self.unreadable_starts.range(1, 8) as u32;
        let fails = self.unreadable_starts.chance(1, 2);
        let full = self.full_starts.chance(1, 3) && plan::strikes(FaultClass::FullDisk);
        // Only the first start after a crash runs the recovery. Read errors and a full disk are
        // meant to hit the recovery, so skip the extra start if one of them is planned.
        if !fails && !full && self.barred_starts.chance(1, 2) {
            if self.barred_starts.chance(1, 3) {
                self.start_without_a_dir()?;
            } else {
                self.start_without_a_file()?;
            }
        }
        if fails {
            self.disk.set_faults(|faults| faults.read_eio = Ratio::one_in(one_in));
        }
        self.disk.set_faults(|faults| faults.full = full);
        let opened = open(&self.disk, self.incarnation);
        self.disk.set_faults(|faults| (faults.read_eio, faults.full) = (Ratio::NEVER, false));
        if full && opened.as_ref().is_ok_and(|store| store.failed()) {
            return Err("the store took a full disk out of use when it started".to_owned());
        }
        // The store does not open if the read of the disk's identity fails.
        self.store = opened.or_else(|_| open(&self.disk, self.incarnation))?;
        for status in self.store.list(None, usize::MAX).iter().filter(|status| status.corrupt) {
            self.report.unread += 1;
            let reviewed = self.store.review(status.id);
            reviewed.map_err(|error| format!("review {}: {error}", status.id))?;
        }
        Ok(())
    }

    /// If one replica cannot be opened, the store still opens and has all others.
    fn start_without_a_file(&mut self) -> Result<(), String> {
        let there = self.known.iter().filter(|(_, known)| known.durable > 0);
        let there: Vec<(ReplicaId, u64)> = there.map(|(id, k)| (*id, k.durable)).collect();
        if there.is_empty() || !plan::strikes(FaultClass::EioOnRead) {
            return Ok(());
        }
        let (barred, _) = *self.barred_starts.pick(&there);
        let name = Some(format!("/{:016x}-", barred.chunk.0));
        self.disk.set_faults(|faults| faults.barred = name);
        let opened = open(&self.disk, self.incarnation);
        self.disk.set_faults(|faults| faults.barred = None);
        let store = opened.map_err(|error| format!("a start without {barred}: {error}"))?;
        for (id, durable) in there {
            let status =
                store.status(id).ok_or_else(|| format!("{id} is missing after a start"))?;
            if status.corrupt != (id == barred) || (id != barred && status.length < durable) {
                return Err(format!("after a start without {barred}: {status:?}"));
            }
        }
        if store.failed() || store.take_bad() != [barred] {
            return Err(format!("after a start without {barred}, not exactly this replica is bad"));
        }
        self.report.barred += 1;
        self.still_unreadable(&store, barred)?;
        store.review(barred).map_err(|error| format!("review {barred}: {error}"))?;
        match store.status(barred) {
            Some(status) if !status.corrupt => Ok(()),
            status => Err(format!("{barred} can be opened again, but is {status:?}")),
        }
    }

    /// A replica that still cannot be read when the store examines it again stays reported as bad.
    fn still_unreadable(&self, store: &Store, id: ReplicaId) -> Result<(), String> {
        store.restore_bad([id]);
        self.disk.set_faults(|faults| faults.next_read_eio = 1);
        let reviewed = store.review(id);
        self.disk.set_faults(|faults| faults.next_read_eio = 0);
        let bad = store.status(id).is_some_and(|status| status.corrupt);
        if bad && store.take_bad() != [id] {
            return Err(format!("{id} is still bad after {reviewed:?}, but not reported any more"));
        }
        Ok(())
    }

    /// If a directory cannot be listed, the store opens with the replicas of all others, and counts
    /// as failed.
    fn start_without_a_dir(&mut self) -> Result<(), String> {
        let there = self.known.iter().filter(|(_, known)| known.durable > 0);
        let there: Vec<ReplicaId> = there.map(|(id, _)| *id).collect();
        if there.is_empty() || !plan::strikes(FaultClass::EioOnRead) {
            return Ok(());
        }
        let dir = |id: &ReplicaId| format!("chunks/{:02x}/", id.chunk.0 & 0xff);
        let barred = dir(self.barred_starts.pick(&there));
        self.disk.set_faults(|faults| faults.barred = Some(barred.clone()));
        let opened = open(&self.disk, self.incarnation);
        self.disk.set_faults(|faults| faults.barred = None);
        let store = opened.map_err(|error| format!("a start without {barred}: {error}"))?;
        let is_right = |id: &&ReplicaId| store.status(**id).is_some() != (dir(id) == barred);
        if let Some(id) = there.iter().find(|id| !is_right(id)) {
            return Err(format!("after a start without {barred}: {id} is {:?}", store.status(*id)));
        }
        self.report.shut += 1;
        let failed = store.load().failed;
        if failed { Ok(()) } else { Err(format!("a disk with unreadable {barred} stays in use")) }
    }

    /// Checks a replica after a crash. Bytes that were not durable may be lost.
    fn check_survivor(&mut self, id: ReplicaId) -> Result<(), String> {
        let known = self.known[&id];
        let Some(status) = self.store.status(id) else {
            self.known.remove(&id);
            return match known.durable {
                0 => Ok(()),
                bytes => Err(format!("{id} is missing after a start, {bytes} bytes were durable")),
            };
        };
        let kept = (known.durable..=known.length).contains(&status.length) && !status.corrupt;
        if !kept || known.sealed && (status.length != known.length || !status.sealed) {
            return Err(format!("after a start the store has {status:?}, expected {known:?}"));
        }
        let length = status.length;
        let sealed = status.sealed;
        self.known.insert(id, Known { length, durable: status.durable, sealed });
        if length > 0 { self.check_bytes(id, length) } else { Ok(()) }
    }
}
