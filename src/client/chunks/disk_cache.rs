//! Keeps chunk bytes on a local disk, also from one mount to the next. A chunk's bytes never
//! change, so nothing expires.
//!
//! The file `blocks` has slots, each for one segment of a chunk, and the file `keys` says which.
//! Each block has an entry with its key and its CRC. So nothing is ever synced: bytes that are
//! missing, torn or damaged are a miss.

use bytes::Bytes;
use mooseng_core::checksum::block_crc;
use mooseng_core::ids::{ChunkId, Uuid};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::seam::{self, Disk, DiskFile, DiskLock, Mono, Mutex, OpenMode};
use mooseng_core::{guard, maybe};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The bytes of a chunk that share a slot.
pub const SEGMENT_BYTES: u64 = 1 << 20;
const BLOCK: u64 = BLOCK_BYTES as u64;
const KEY_BYTES: usize = 12;
const ENTRY_BYTES: usize = KEY_BYTES + 4;
/// A slot has the entries of its blocks, and then these.
const TABLE_BYTES: u64 = SEGMENT_BYTES / BLOCK * ENTRY_BYTES as u64;
const SLOT_BYTES: u64 = TABLE_BYTES + SEGMENT_BYTES;
/// Most reads and writes of the disk that are under way.
const CALLS_MAX: usize = 32;
/// If the disk takes longer than this, the mount does without it for the next time.
const DEADLINE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(30);

/// Names a segment among those of all clusters.
pub type Key = [u8; KEY_BYTES];

/// The key of the segment that has this offset. Two restores of one backup may give the same number
/// to two chunks, so the time of the opening counts too.
pub fn key(cluster: Uuid, (chunk, opened_ns): (ChunkId, u64), off: u64) -> Key {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&cluster.0);
    for number in [chunk.get(), opened_ns, off / SEGMENT_BYTES] {
        hasher.update(&number.to_le_bytes());
    }
    *hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")
}

fn entry(key: &Key, block: u64, data: &[u8]) -> [u8; ENTRY_BYTES] {
    let mut entry = [0; ENTRY_BYTES];
    entry[..KEY_BYTES].copy_from_slice(key);
    entry[KEY_BYTES..].copy_from_slice(&block_crc(ChunkId(0), 0, block as u32, data).to_le_bytes());
    entry
}

#[derive(Default)]
struct Slots {
    keys: Vec<Key>,
    by_key: BTreeMap<Key, usize>,
    paused_until: Mono,
}

/// The cache in one directory, which no other mount may use meanwhile.
pub struct DiskCache {
    /// The cluster of the mount.
    pub cluster: Uuid,
    /// Most bytes that the cache takes on its disk.
    pub bytes_max: u64,
    /// Bytes that were found.
    pub read_bytes: AtomicU64,
    /// Bytes that were not stored, because the disk was full, slow or failing.
    pub dropped_bytes: AtomicU64,
    blocks: Arc<dyn DiskFile>,
    keys: Arc<dyn DiskFile>,
    slots: Mutex<Slots>,
    slots_max: usize,
    calls: Arc<Semaphore>,
    place: String,
    has_warned: AtomicBool,
    _lock: Box<dyn DiskLock>,
}

impl DiskCache {
    /// Opens the cache, or makes it. Blocks. `WouldBlock` if another mount uses it.
    pub fn open(disk: &dyn Disk, bytes_max: u64, cluster: Uuid) -> io::Result<DiskCache> {
        let lock = disk.lock("mooseng-cache.lock")?;
        let slots_max = (bytes_max / (SLOT_BYTES + KEY_BYTES as u64)).max(1) as usize;
        let open = |name, each: u64| {
            let file = disk.open(name, OpenMode::Create)?;
            let most = each * slots_max as u64;
            if file.len()? > most {
                file.set_len(most)?;
            }
            io::Result::Ok(file)
        };
        let blocks = open("mooseng-cache.blocks", SLOT_BYTES)?;
        let keys = open("mooseng-cache.keys", KEY_BYTES as u64)?;
        let mut known = vec![Key::default(); keys.len()? as usize / KEY_BYTES];
        if keys.read_exact_at(0, known.as_flattened_mut()).is_err() {
            known.clear();
        }
        let by_key = known.iter().copied().zip(0..).collect();
        Ok(DiskCache {
            cluster,
            bytes_max,
            read_bytes: AtomicU64::new(0),
            dropped_bytes: AtomicU64::new(0),
            blocks,
            keys,
            slots: Mutex::new(Slots { keys: known, by_key, ..Slots::default() }),
            slots_max,
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            place: disk.describe(),
            has_warned: AtomicBool::new(false),
            _lock: lock,
        })
    }

    /// The whole blocks `[low, high)` of one segment, if the cache has them all.
    pub async fn get(self: &Arc<Self>, key: Key, low: u64, high: u64) -> Option<Bytes> {
        let slot = *self.slots.lock().by_key.get(&key)?;
        let me = self.clone();
        let read = async {
            let permit = self.calls.clone().acquire_owned().await;
            seam::blocking(move || (me.read(slot, &key, low, high), permit).0).await
        };
        let data = self.in_time(read).await??;
        self.read_bytes.fetch_add(high - low, Ordering::Relaxed);
        Some(data)
    }

    /// Begins to store whole blocks of one segment, which follow each other from `low` on.
    pub async fn put(self: &Arc<Self>, key: Key, low: u64, parts: Vec<Bytes>) {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        let Some(permit) = self.in_time(self.calls.clone().acquire_owned()).await else {
            self.dropped_bytes.fetch_add(bytes, Ordering::Relaxed);
            return;
        };
        let (slot, is_new) = self.slot_for(key);
        let me = self.clone();
        seam::spawn(seam::blocking(move || {
            if let Err(error) = me.write((slot, is_new), &key, low, &parts) {
                me.dropped_bytes.fetch_add(bytes, Ordering::Relaxed);
                me.warn(&error);
            }
            drop(permit);
        }));
    }

    async fn in_time<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        if seam::now() < self.slots.lock().paused_until {
            return None;
        }
        let done = tokio::time::timeout(DEADLINE, work).await.ok();
        if done.is_none() {
            self.slots.lock().paused_until = seam::now() + PAUSE;
            self.warn(&io::ErrorKind::TimedOut.into());
        }
        done
    }

    fn warn(&self, error: &io::Error) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            let dir = &self.place;
            tracing::warn!(
                %dir,
                %error,
                "the disk cache could not store some data; it will be read from the chunkservers"
            );
        }
    }

    /// The slot of a segment, and whether it is a new one. A full cache gives up a random segment:
    /// with the oldest one, a data set that is read again and again would never be found if it is a
    /// little too large.
    fn slot_for(&self, key: Key) -> (usize, bool) {
        let Slots { keys, by_key, .. } = &mut *self.slots.lock();
        if let Some(slot) = by_key.get(&key) {
            return (*slot, false);
        }
        let mut slot = keys.len();
        if slot < self.slots_max {
            keys.push(key);
        } else {
            slot = (seam::rng::random_u64() % slot as u64) as usize;
            by_key.remove(&std::mem::replace(&mut keys[slot], key));
        }
        by_key.insert(key, slot);
        (slot, true)
    }

    /// The number of the block at `low` in its segment, and where its entry and its bytes lie.
    fn place_of(slot: usize, low: u64) -> (u64, u64, u64) {
        let start = slot as u64 * SLOT_BYTES;
        let block = low % SEGMENT_BYTES / BLOCK;
        (block, start + block * ENTRY_BYTES as u64, start + TABLE_BYTES + block * BLOCK)
    }

    fn read(&self, slot: usize, key: &Key, low: u64, high: u64) -> Option<Bytes> {
        let (first, entries_at, data_at) = DiskCache::place_of(slot, low);
        let mut entries = vec![[0; ENTRY_BYTES]; ((high - low) / BLOCK) as usize];
        self.blocks.read_exact_at(entries_at, entries.as_flattened_mut()).ok()?;
        if !entries.iter().all(|entry| entry.starts_with(key)) {
            return None;
        }
        let mut data = vec![0; (high - low) as usize];
        self.blocks.read_exact_at(data_at, &mut data).ok()?;
        let found = (first..).zip(data.chunks(BLOCK_BYTES)).map(|(nth, it)| entry(key, nth, it));
        let is_damaged = guard!(CACHED_BLOCK_NOT_CHECKED, !found.eq(entries));
        maybe!(is_damaged, "cached block is damaged");
        (!is_damaged).then(|| data.into())
    }

    fn write(
        &self,
        (slot, is_new): (usize, bool),
        key: &Key,
        low: u64,
        parts: &[Bytes],
    ) -> io::Result<()> {
        let (first, entries_at, data_at) = DiskCache::place_of(slot, low);
        if is_new {
            self.keys.write_at((slot * KEY_BYTES) as u64, key)?;
        }
        let parts: Vec<&[u8]> = parts.iter().map(|part| &part[..]).collect();
        self.blocks.write_vectored_at(data_at, &parts)?;
        let blocks = (first..).zip(parts.iter().flat_map(|part| part.chunks(BLOCK_BYTES)));
        let entries: Vec<_> = blocks.map(|(nth, data)| entry(key, nth, data)).collect();
        self.blocks.write_at(entries_at, entries.as_flattened())
    }
}
