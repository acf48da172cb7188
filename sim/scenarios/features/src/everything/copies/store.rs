//! A store that fails, delays, loses its answers and its redundant objects, and is full at times. In some
//! runs it ignores the condition of a write.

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
    is_careless: bool,
    /// It refuses all requests until then.
    busy_until_ns: Mutex<u64>,
}

impl Shaky {
    pub fn new(mut rng: Rng) -> Shaky {
        Shaky {
            sound: Arc::default(),
            is_careless: rng.chance(1, 2),
            rng: Mutex::new(rng),
            late: Mutex::default(),
            busy_until_ns: Mutex::default(),
        }
    }

    async fn write(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        if self.is_careless && self.sound.0.lock().remove(name).is_some() {
            stats::count("objects of the store overwritten");
        }
        self.sound.create(name, parts).await
    }

    /// Deletes a mirror, a manifest or a pruning, all of which the store has twice.
    fn lose_object(&self) {
        let mut all = self.sound.0.lock();
        // The manifest of a foreign store has no ballot, like those of version 0.5.0.
        let has_ballot = |name: &str| {
            let prefix = format!("ballots/{}-", name.replace('/', "-"));
            all.keys().any(|other| other.starts_with(&prefix) && other.ends_with("-value"))
        };
        let has_twin = |name: &&String| name.starts_with("mirrors/") || has_ballot(name);
        let names = Vec::from_iter(all.keys().filter(has_twin).cloned());
        if !names.is_empty() {
            stats::count("objects of the store lost");
            all.remove(self.rng.lock().pick(&names));
        }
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
            let _ = self.write(&name, parts).await;
        }

        if self.happens(1_500) {
            self.lose_object();
        }
        if self.happens(4_000) {
            *self.busy_until_ns.lock() = trace::now_ns() + self.rng.lock().below(2_000_000_000);
        }
        if trace::now_ns() < *self.busy_until_ns.lock() {
            return Err(Failure::Busy("the store is overloaded".to_owned()));
        }
        if self.happens(one_in) { Err(self.lost()) } else { Ok(()) }
    }

    /// Some failures end the command, and it repeats the request after the others.
    fn lost(&self) -> Failure {
        let why = "the store does not answer".to_owned();
        if self.happens(4) { Failure::Other(why) } else { Failure::Unreachable(why) }
    }
}

#[async_trait]
impl Store for Shaky {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        self.travel(150).await?;
        if self.happens(80) {
            let due_ns = trace::now_ns() + self.rng.lock().below(6_000_000_000);
            self.late.lock().push(Late { due_ns, name: name.to_owned(), parts });
            return Err(self.lost());
        }
        if self.happens(200) {
            return Err(Failure::Full("the store is full".to_owned()));
        }

        let created = self.write(name, parts).await;
        self.travel(150).await?;
        // A library repeats a request whose answer was lost.
        if self.happens(20) { Err(Failure::Exists) } else { created }
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        self.travel(1000).await?;
        self.sound.read(name, range).await
    }

    /// The two pages of a listing are from different times.
    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Failure> {
        self.travel(200).await?;
        let mut listed = self.sound.list(folder, after).await?;
        listed.truncate(self.rng.lock().index(listed.len() + 1));
        self.travel(200).await?;
        let mut rest = self.sound.list(folder, after).await?;
        rest.retain(|(name, _)| listed.last().is_none_or(|(last, _)| name > last));
        Ok([listed, rest].concat())
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.travel(150).await?;
        self.sound.delete(name).await?;
        self.travel(150).await
    }
}
