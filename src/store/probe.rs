//! Probes a disk, so that a fault shows although no client uses the disk (invariant D2). Each probe
//! writes the disk's record.

use super::Store;
use super::format::{CHUNKS, ReplicaId};
use super::replica::Fault;
use super::superblock::SUPERBLOCK;
use mooseng_core::codec::{self, kind};
use mooseng_core::seam::{self, OpenMode};
use mooseng_core::{guard, pb};
use prost::Message;
use std::io;
use std::sync::atomic::Ordering;

/// The file of the record. It is overwritten in place, so that a probe needs neither space nor an
/// inode.
pub(super) const FILE: &str = "probe";
const RECORD_BYTES: usize = 512;
/// A probe looks for the files of so many replicas, and after a miss for up to the second number.
const SAMPLED: usize = 4;
const SEARCHED: usize = 4096;

impl Store {
    /// The record of the last probe before the start; an empty one if it is missing or damaged.
    pub fn last_record(&self) -> pb::DiskRecord {
        let read = || {
            let mut bytes = [0; RECORD_BYTES];
            self.disk().open(FILE, OpenMode::Read).ok()?.read_exact_at(0, &mut bytes).ok()?;
            pb::DiskRecord::decode(codec::decode_record(kind::DISK_RECORD, &bytes).ok()?.0).ok()
        };
        read().unwrap_or_default()
    }

    /// Takes the disk out of use if it was wiped or takes no writes. Then looks for the files of
    /// some replicas after `after`, and returns the last of them.
    pub fn probe(&self, record: &pb::DiskRecord, after: Option<ReplicaId>) -> Option<ReplicaId> {
        for name in [SUPERBLOCK, CHUNKS] {
            if self.lacks(name) {
                self.lose(&format!("`{name}` has disappeared from the data directory"));
                return None;
            }
        }
        if guard!(IDLE_DISK_NOT_WRITTEN, !self.failed())
            && let Err(error) = self.write_record(record)
            && !(seam::is_full(&error) || seam::is_out_of_files(&error))
        {
            let _ = self.fence("probe", &error);
        }
        let sample = self.list(after, SAMPLED);
        if sample.iter().filter(|it| self.has_vanished(it.id)).count() == 0 {
            return sample.get(SAMPLED - 1).map(|last| last.id);
        }
        let more = self.list(after, SEARCHED);
        more.iter().for_each(|it| _ = self.has_vanished(it.id));
        more.get(SEARCHED - 1).map(|last| last.id)
    }

    fn write_record(&self, record: &pb::DiskRecord) -> io::Result<()> {
        let mut bytes = Vec::new();
        codec::encode_record(kind::DISK_RECORD, &record.encode_to_vec(), &mut bytes);
        bytes.resize(RECORD_BYTES, 0);
        let file = self.disk().open(FILE, OpenMode::Create)?;
        file.write_at(0, &bytes).and_then(|()| file.sync_data())
    }

    fn lacks(&self, path: &str) -> bool {
        guard!(WIPED_DISK_LOOKS_FINE, matches!(self.disk().exists(path), Ok(false)))
    }

    /// Whether a replica's file is gone. The replica then counts as damaged.
    fn has_vanished(&self, id: ReplicaId) -> bool {
        if !self.lacks(&id.path()) {
            return false;
        }
        // A delete takes the replica out of the list first.
        let Some(replica) = self.find(id) else { return false };
        if replica.progress().fault != Fault::Lost {
            tracing::warn!(
                "{}/{} has disappeared; reporting it to the masters",
                self.describe(),
                id.path()
            );
            self.note_bad(&replica);
            replica.update(|progress| progress.fault = Fault::Lost);
        }
        true
    }

    /// Takes the disk out of use. None of its replicas counts as readable.
    fn lose(&self, why: &str) {
        if !self.is_lost.swap(true, Ordering::AcqRel) {
            let _ = self.fence("probe", &io::Error::other(why));
            let all = Vec::from_iter(self.lock_replicas().keys().copied());
            self.lock_bad().extend(all);
        }
    }
}
