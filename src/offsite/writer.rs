//! Fills packs, and uploads them while the next one is filled.

use crate::objects::{PackName, Unpacked};
use crate::packs::Packs;
use crate::{Error, pb};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::shrunk;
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
    if !packs.objects.create(&name.to_string(), parts).await? {
        return Err(Error::Store(format!("write {name}: another program has written it")));
    }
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

/// Writes the packs of a sender.
pub struct Writer {
    packs: Arc<Packs>,
    /// The number of the next manifest.
    pub manifest: u64,
    id: u64,
    open: Unpacked,
    pack_bytes: u64,
    pace: Arc<Pace>,
    uploads: VecDeque<JoinHandle<Result<u64, Error>>>,
    /// The lengths of the packs that are stored, bytes.
    pub stored: u64,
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
            pack_bytes: burst.max(LIMITED_BYTES_MIN).min(shrunk!(PACK_BYTES, 32 << 10)),
            pace: Arc::new(Pace { bytes_per_second, free_at: Mutex::default() }),
            uploads: VecDeque::new(),
            stored: 0,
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

    async fn close(&mut self) -> Result<(), Error> {
        self.wait_for_uploads(UPLOADS_MAX - 1).await?;
        let id = std::mem::replace(&mut self.id, new_id());
        let name = PackName { id, generation: 0, manifest: self.manifest };
        let bytes = std::mem::replace(&mut self.open, Unpacked::new());
        let packs = self.packs.clone();
        let pace = self.pace.clone();
        let upload = async move { store(&packs, name, bytes, |size| pace.wait(size)).await };
        self.uploads.push_back(seam::spawn(upload));
        Ok(())
    }

    async fn wait_for_uploads(&mut self, left: usize) -> Result<(), Error> {
        while self.uploads.len() > left {
            let stored = (&mut self.uploads[0]).await.expect("an upload does not panic");
            self.uploads.pop_front();
            self.stored += stored?;
        }
        Ok(())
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
