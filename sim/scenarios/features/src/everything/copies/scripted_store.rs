//! A store whose faults a scenario sets by hand.

use async_trait::async_trait;
use bytes::Bytes;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_offsite::store::{Failure, Memory, Store};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// What the store does.
#[derive(Default)]
pub struct Script {
    /// The objects together have at most so many bytes.
    pub capacity: Option<usize>,
    /// A read of this object fails in this way.
    pub failing: Option<(String, Failure)>,
    /// It refuses all requests until then.
    pub busy_until: Mono,
    /// A write replaces an object that exists.
    pub is_careless: bool,
    /// While this is set, writes of manifests wait.
    pub holds_manifests: bool,
    /// The write of a manifest takes effect, but is never answered.
    pub stalls_after_manifest: bool,
    /// So many writes have waited.
    pub held: usize,
    /// It has handed out so many bytes.
    pub read_bytes: usize,
}

pub struct Scripted {
    pub sound: Arc<Memory>,
    pub script: Mutex<Script>,
}

impl Scripted {
    pub fn new(sound: Arc<Memory>) -> Arc<Scripted> {
        Arc::new(Scripted { sound, script: Mutex::default() })
    }

    /// The lengths of all objects, bytes.
    pub fn used_bytes(&self) -> usize {
        self.sound.0.lock().values().map(Bytes::len).sum()
    }

    fn admit(&self) -> Result<(), Failure> {
        let is_busy = seam::now() < self.script.lock().busy_until;
        if is_busy { Err(Failure::Busy("slow down".to_owned())) } else { Ok(()) }
    }
}

#[async_trait]
impl Store for Scripted {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        self.admit()?;
        while name.starts_with("copies/") && self.script.lock().holds_manifests {
            self.script.lock().held += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        let wanted = self.used_bytes() + parts.iter().map(Bytes::len).sum::<usize>();
        if self.script.lock().capacity.is_some_and(|capacity| wanted > capacity) {
            return Err(Failure::Full("no space left".to_owned()));
        }
        if self.script.lock().is_careless {
            self.sound.0.lock().remove(name);
        }
        self.sound.create(name, parts).await?;

        if name.starts_with("copies/") && self.script.lock().stalls_after_manifest {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        self.admit()?;
        if let Some((_, failure)) = self.script.lock().failing.clone().filter(|it| it.0 == name) {
            return Err(failure);
        }

        let bytes = self.sound.read(name, range).await?;
        self.script.lock().read_bytes += bytes.len();
        Ok(bytes)
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Failure> {
        self.admit()?;
        self.sound.list(folder, after).await
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.admit()?;
        self.sound.delete(name).await
    }
}
