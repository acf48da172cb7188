//! The list of a chunkserver's disks, of which each superblock has a copy, and which of them are
//! missing at a start (invariant D1).

use super::superblock::{Claimed, DiskError, SUPERBLOCK, Unclaimed};
use mooseng_core::guard;
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{self, DiskPlace};
use std::collections::BTreeMap;
use std::path::Path;

/// Most directories that are remembered as removed.
const REMOVED_MAX: usize = 256;

/// A registered disk that the server does not have.
#[derive(Clone, Debug)]
pub struct MissingDisk {
    /// The disk.
    pub id: Uuid,
    /// Its directory.
    pub path: String,
    /// What was found there.
    pub why: String,
}

/// The registered disks of a chunkserver.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DiskList {
    version: u64,
    /// A path is empty if an older version has written the list, or if the server has only this
    /// disk.
    places: BTreeMap<Uuid, DiskPlace>,
    removed: Vec<String>,
}

fn is_same(path: &str, other: &str) -> bool {
    Path::new(path) == Path::new(other)
}

impl DiskList {
    /// The union of the newest lists on these disks.
    pub fn newest<'a>(disks: impl IntoIterator<Item = &'a Claimed>) -> DiskList {
        let all = Vec::from_iter(disks.into_iter().map(Claimed::superblock));
        let version = all.iter().map(|it| it.list_version).max().unwrap_or(0);
        let mut list = DiskList { version, ..DiskList::default() };
        for superblock in all.into_iter().filter(|it| it.list_version == version) {
            for id in superblock.disks.iter().filter_map(|raw| Uuid::from_bytes(raw)) {
                let place = superblock.places.iter().find(|it| it.disk == id.bytes()).cloned();
                let unplaced = DiskPlace { disk: id.bytes(), ..DiskPlace::default() };
                list.places.entry(id).or_insert(place.unwrap_or(unplaced));
            }
            list.removed = superblock.removed;
        }
        list
    }

    /// The disks that were added while the server ran, with their directories.
    pub fn added(&self) -> impl Iterator<Item = (Uuid, &str)> {
        self.places.iter().filter(|(_, it)| it.is_added).map(|(id, it)| (*id, it.path.as_str()))
    }

    /// The kind that a disk got when it was added; empty if it got none.
    pub fn kind(&self, disk: Uuid) -> &str {
        self.places.get(&disk).map_or("", |place| &place.kind)
    }

    /// Adds a disk, or gives one that is there already this kind.
    pub fn add(&mut self, disk: Uuid, path: &str, kind: &str) {
        let is_added = self.places.get(&disk).is_none_or(|place| place.is_added);
        let path = path.to_owned();
        let kind = kind.to_owned();
        self.removed.retain(|old| !is_same(old, &path));
        self.places.insert(disk, DiskPlace { disk: disk.bytes(), path, is_added, kind });
        self.version += 1;
    }

    /// Removes a disk. Later starts leave its directory out, although their settings may still name
    /// it.
    pub fn remove(&mut self, disk: Uuid, path: &str) {
        self.places.remove(&disk);
        self.removed.push(path.to_owned());
        self.removed.drain(..self.removed.len().saturating_sub(REMOVED_MAX));
        self.version += 1;
    }

    pub(super) fn fill(&self, superblock: &mut pb::ChunkDiskSuperblock) {
        superblock.list_version = self.version;
        superblock.disks = self.places.keys().map(Uuid::bytes).collect();
        superblock.places =
            self.places.values().filter(|it| !it.path.is_empty()).cloned().collect();
        superblock.removed.clone_from(&self.removed);
    }

    pub(super) fn leave_out_removed(
        &self,
        disks: &mut Vec<Claimed>,
        unusable: &mut Vec<Unclaimed>,
    ) {
        let stays = |path: &str| {
            let is_removed = self.removed.iter().any(|old| is_same(old, path));
            if is_removed {
                tracing::warn!(
                    "skipping {path} because its disk was removed; delete it from the settings, or \
                     run `mooseng chunkserver add-disk`"
                );
            }
            !is_removed
        };
        disks.retain(|disk| self.places.contains_key(&disk.uuid()) || stays(&disk.describe()));
        unusable.retain(|other| stays(&other.path));
    }

    /// The registered disks that are not among `disks`. Each must have a directory that is
    /// unusable, or one that is empty. That is taken out of `disks`, because it may be a mount
    /// point.
    pub(super) fn find_missing(
        &self,
        disks: &mut Vec<Claimed>,
        mut unusable: Vec<Unclaimed>,
        forget: &[Uuid],
    ) -> Result<Vec<MissingDisk>, DiskError> {
        let mut absent = Vec::from_iter(self.places.iter().filter(|(id, _)| {
            !forget.contains(id) && disks.iter().all(|disk| disk.uuid() != **id)
        }));
        // Disks of known directories choose first.
        absent.sort_by_key(|(_, place)| place.path.is_empty());
        let mut missing = Vec::new();
        for (&id, place) in absent {
            // Another disk may be mounted in its place, because the devices have changed their
            // order.
            let is_taken =
                disks.iter().any(|it| !it.is_fresh() && is_same(&it.describe(), &place.path));
            let fits = |path: &str| place.path.is_empty() || is_taken || is_same(path, &place.path);
            let is_empty = |disk: &Claimed| {
                guard!(MOUNT_POINT_BECOMES_DISK, disk.is_fresh() && fits(&disk.describe()))
            };
            if let Some(other) = unusable.extract_if(.., |it| fits(&it.path)).next() {
                let line = other.error.to_string();
                let why = line.split_once("; ").map_or(&*line, |(what, _)| what).to_owned();
                missing.push(MissingDisk { id, path: other.path, why });
            } else if let Some(at) = disks.iter().position(is_empty) {
                let why = "its directory is empty".to_owned();
                missing.push(MissingDisk { id, path: disks.remove(at).describe(), why });
            } else if guard!(MOUNT_POINT_BECOMES_DISK, true) {
                // A mistyped directory is the likely cause.
                return Err(unusable.pop().map_or_else(|| not_named(id, disks), |it| it.error));
            }
        }
        unusable.into_iter().next().map_or(Ok(missing), |other| Err(other.error))
    }

    /// Makes the list that of a server which starts with these disks.
    pub(super) fn settle(&mut self, disks: &[Claimed], forget: &[Uuid]) {
        let before = self.clone();
        self.places.retain(|id, _| !forget.contains(id));
        for disk in disks {
            self.places.entry(disk.uuid()).or_default().disk = disk.uuid().bytes();
        }
        for disk in disks.iter().filter(|_| self.places.len() > 1).collect::<Vec<_>>() {
            self.places.entry(disk.uuid()).or_default().path = disk.describe();
        }
        self.version += u64::from(*self != before && !before.places.is_empty());
    }
}

/// The refusal of a server whose settings name no directory for a registered disk.
fn not_named(missing: Uuid, disks: &[Claimed]) -> DiskError {
    let used = Vec::from_iter(disks.iter().filter(|disk| !disk.is_fresh()));
    let ids = Vec::from_iter(used.iter().map(|disk| disk.uuid().to_string())).join(",");
    let remedy = format!(
        "mount the disk and specify its directory; if this is a new chunkserver with disks from \
         another one, start it with --join TOKEN and --adopt-disk {ids}; if the missing disk is \
         lost or was moved elsewhere, add --forget-disk {missing}"
    );
    let what = format!("this server's disk {missing} is missing");
    DiskError::new(&**used[0].disk(), SUPERBLOCK, &what, &remedy)
}
