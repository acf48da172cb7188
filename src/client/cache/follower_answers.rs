//! Which answers of a follower the client believes (rule L3).
//!
//! Names and attributes may be a second old in any case. But an open must find a file that another mount has just
//! closed, so only an answer without an age shows that a name is absent.

use crate::client::Client;
use crate::client::masters::query::Answer;
use crate::errno::Errno;
use crate::pb::query::Query as Kind;
use crate::seam::{self, Mono};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What the caches must know about followers' answers.
#[derive(Debug, Default)]
pub struct Aged {
    /// The mount option `open_age`, nanoseconds.
    open_age_ns: AtomicU64,
    /// Until when the caches may hold what a follower has said, as [`Mono`].
    cached_until: AtomicU64,
}

impl Aged {
    pub fn set_open_age(&self, age: Duration) {
        self.open_age_ns.store((Mono(0) + age).0, Ordering::Relaxed);
    }

    /// How old the answers may be that an open relies on.
    pub fn open_age(&self) -> Duration {
        Duration::from_nanos(self.open_age_ns.load(Ordering::Relaxed))
    }

    /// Whether a name that the caches lack counts as absent, even if the leader has not lately shown its directory.
    pub fn trusts_absence(&self, now: Mono) -> bool {
        now.0 >= self.cached_until.load(Ordering::Relaxed) || !self.open_age().is_zero()
    }
}

impl Client {
    /// Like [`Client::ask`], but the answer may come from a state that is `age` old, and may hold an errno.
    pub(in crate::client) async fn ask_raw_within(
        &self,
        query: Kind,
        age: Duration,
    ) -> Result<Answer, Errno> {
        self.catch_up(&query).await?;
        let aged = &self.meta.aged;
        if let Some(answer) = self.queries.ask_near(&query, age).await {
            let counts = match Errno::check(answer.result.errno) {
                Ok(()) | Err(Errno::ENODATA) => true,
                Err(Errno::ENOENT) => !crate::guard!(NOTYET, answer.age > aged.open_age()),
                Err(_) => false,
            };
            if counts {
                if !answer.age.is_zero() {
                    aged.cached_until.fetch_max(self.meta.until(seam::now()).0, Ordering::Relaxed);
                }
                return Ok(answer);
            }
        }
        self.queries.ask_raw(query).await
    }

    /// Like [`Client::ask_raw_within`], but an errno in the answer is returned as the error.
    pub(in crate::client) async fn ask_within(
        &self,
        query: Kind,
        age: Duration,
    ) -> Result<Answer, Errno> {
        self.ask_raw_within(query, age).await?.checked()
    }

    /// [`Client::ask_within`] for answers that may be as old as cached ones.
    pub(in crate::client) async fn ask_nearest(&self, query: Kind) -> Result<Answer, Errno> {
        self.ask_within(query, self.limits.follower_age()).await
    }
}
