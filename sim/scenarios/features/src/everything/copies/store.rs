//! A store that fails, delays, and loses its answers.

use async_trait::async_trait;
use bytes::Bytes;
use mooseng_core::seam::Mutex;
use mooseng_offsite::store::{Failure, Memory, Store};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::{stats, trace};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A write that has failed, and takes effect at a later time.
struct Late {
    due_ns: u64,
    name: String,
    parts: Vec<Bytes>,
}

pub struct Shaky {
    /// The objects, without faults.
    pub sound: Arc<Memory>,
    rng: Mutex<Rng>,
    late: Mutex<Vec<Late>>,
}

impl Shaky {
    pub fn new(rng: Rng) -> Shaky {
        Shaky { sound: Arc::default(), rng: Mutex::new(rng), late: Mutex::default() }
    }

    fn happens(&self, one_in: u32) -> bool {
        self.rng.lock().chance(1, one_in)
    }

    /// The way of a request or of its answer, on which one in so many is lost.
    async fn travel(&self, one_in: u32) -> Result<(), Failure> {
        let most_ms = if self.happens(60) { 900 } else { 4 };
        let time = Duration::from_millis(self.rng.lock().below(most_ms));
        tokio::time::sleep(time).await;
        let due =
            Vec::from_iter(self.late.lock().extract_if(.., |it| it.due_ns <= trace::now_ns()));
        for Late { name, parts, .. } in due {
            stats::count("late writes to the store");
            let _ = self.sound.create(&name, parts).await;
        }
        if self.happens(one_in) { Err(lost()) } else { Ok(()) }
    }
}

fn lost() -> Failure {
    Failure::Other("the store does not answer".to_owned())
}

#[async_trait]
impl Store for Shaky {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        self.travel(150).await?;
        if self.happens(80) {
            let due_ns = trace::now_ns() + self.rng.lock().below(6_000_000_000);
            self.late.lock().push(Late { due_ns, name: name.to_owned(), parts });
            return Err(lost());
        }
        let created = self.sound.create(name, parts).await;
        self.travel(150).await?;
        // A library repeats a request whose answer was lost.
        if self.happens(20) { Err(Failure::Exists) } else { created }
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        self.travel(1000).await?;
        self.sound.read(name, range).await
    }

    /// The two pages of a listing are from different times.
    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Failure> {
        self.travel(200).await?;
        let mut listed = self.sound.list(folder).await?;
        listed.truncate(self.rng.lock().index(listed.len() + 1));
        self.travel(200).await?;
        let mut rest = self.sound.list(folder).await?;
        rest.retain(|(name, _)| listed.last().is_none_or(|(last, _)| name > last));
        Ok([listed, rest].concat())
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.travel(150).await?;
        self.sound.delete(name).await?;
        self.travel(150).await
    }
}
