//! Fills packs, and uploads them while the next one is filled.

use crate::damage::Inventory;
use crate::objects::{Folder, PackName, Unpacked};
use crate::packs::Packs;
use crate::{Error, pb};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, shrunk};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// A pack is full with so many bytes before compression.
const PACK_BYTES: u64 = 32 << 20;
/// A store takes each pack at full speed. So under a limit a pack has the bytes of so many seconds, but
/// no fewer than this.
const BURST_SECONDS: u64 = 4;
const LIMITED_BYTES_MIN: u64 = 1 << 20;
const UPLOADS_MAX: usize = 2;

/// Seals a pack, and stores it when `wait` has ended for its length. Returns that length, bytes.
pub async fn store<W: Future>(
    packs: &Packs,
    name: PackName,
    bytes: Unpacked,
    wait: impl FnOnce(u64) -> W,
) -> Result<u64, Error> {
    let key = packs.objects.key.clone();
    let parts = seam::blocking(move || bytes.seal(&key, &name.to_string())).await;
    let size = parts.iter().map(|part| part.len() as u64).sum();
    wait(size).await;
    packs.objects.put(&name.to_string(), parts).await?;
    packs.add(name, size);
    Ok(size)
}

/// The limit of the rate.
struct Pace {
    bytes_per_second: Option<u64>,
    /// When the uploads so far have been paid for.
    free_at: Mutex<Mono>,
}

impl Pace {
    /// Waits until an upload of so many bytes may begin.
    async fn wait(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let time = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let begins = {
            let mut free_at = self.free_at.lock();
            let begins = (*free_at).max(seam::now());
            *free_at = begins + time;
            begins
        };
        tokio::time::sleep(seam::now().until(begins)).await;
    }
}

/// Stores a pack and its mirror, and returns their names with their lengths in bytes.
type Upload = JoinHandle<Result<Vec<(PackName, u64)>, Error>>;

/// Writes the packs of a sender.
pub struct Writer {
    packs: Arc<Packs>,
    /// The number of the next manifest.
    pub manifest: u64,
    id: u64,
    open: Unpacked,
    /// The nodes among the bytes of the open pack.
    mirror: Unpacked,
    pack_bytes: u64,
    pace: Arc<Pace>,
    uploads: VecDeque<Upload>,
    /// The lengths of the packs that are stored, bytes.
    pub stored: u64,
    /// The checksum of their names and lengths.
    pub inventory: Inventory,
}

fn new_id() -> u64 {
    seam::rng::random_u64().max(1)
}

impl Writer {
    pub fn new(packs: Arc<Packs>, manifest: u64, bytes_per_second: Option<u64>) -> Writer {
        let burst = bytes_per_second.unwrap_or(u64::MAX).saturating_mul(BURST_SECONDS);
        Writer {
            packs,
            manifest,
            id: new_id(),
            open: Unpacked::new(),
            mirror: Unpacked::new(),
            pack_bytes: burst.max(LIMITED_BYTES_MIN).min(shrunk!(PACK_BYTES, 32 << 10)),
            pace: Arc::new(Pace { bytes_per_second, free_at: Mutex::default() }),
            uploads: VecDeque::new(),
            stored: 0,
            inventory: Inventory::default(),
        }
    }

    /// The bytes that the limit of the rate allows in a few minutes.
    pub fn bytes_of_minutes(&self) -> u64 {
        self.pace.bytes_per_second.unwrap_or(u64::MAX).saturating_mul(120)
    }

    /// Adds bytes. They can be read after [`Writer::flush`].
    pub async fn add(&mut self, parts: &[impl AsRef<[u8]>]) -> Result<pb::Span, Error> {
        if self.open.end() >= self.pack_bytes {
            self.close().await?;
        }
        let offset = self.open.end();
        for part in parts {
            self.open.add(self.open.end(), part.as_ref());
        }
        Ok(pb::Span { pack: self.id, offset, len: self.open.end() - offset })
    }

    /// Adds a node of a tree, which is stored twice.
    pub async fn add_node(&mut self, node: &[u8]) -> Result<pb::Span, Error> {
        let span = self.add(&[node]).await?;
        if guard!(NODES_NOT_MIRRORED, true) {
            self.mirror.add(span.offset, node);
        }
        Ok(span)
    }

    async fn close(&mut self) -> Result<(), Error> {
        self.wait_for_uploads(UPLOADS_MAX - 1).await?;

        let id = std::mem::replace(&mut self.id, new_id());
        let manifest = self.manifest;
        let contents = [&mut self.open, &mut self.mirror];
        let contents = contents.map(|bytes| std::mem::replace(bytes, Unpacked::new()));
        let packs = self.packs.clone();
        let pace = self.pace.clone();
        self.uploads.push_back(seam::spawn(async move {
            let mut stored = Vec::new();
            for (folder, bytes) in Folder::ALL.into_iter().zip(contents) {
                if bytes.end() > 0 {
                    let name = PackName { folder, id, generation: 0, manifest };
                    stored.push((name, store(&packs, name, bytes, |size| pace.wait(size)).await?));
                }
            }
            Ok(stored)
        }));
        Ok(())
    }

    async fn wait_for_uploads(&mut self, left: usize) -> Result<(), Error> {
        while self.uploads.len() > left {
            let stored = (&mut self.uploads[0]).await.expect("an upload does not panic");
            self.uploads.pop_front();
            for (name, size) in stored? {
                self.stored += size;
                self.inventory.add(&name.to_string(), size);
            }
        }
        Ok(())
    }

    /// Waits until the uploads that are under way have ended, in whichever way.
    pub async fn drain(&mut self) {
        while self.wait_for_uploads(0).await.is_err() {}
    }

    /// Waits until the store has all bytes.
    pub async fn flush(&mut self) -> Result<(), Error> {
        if self.open.end() > 0 {
            self.close().await?;
        }
        self.wait_for_uploads(0).await?;
        self.pace.wait(0).await;
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.uploads.iter().for_each(JoinHandle::abort);
    }
}
