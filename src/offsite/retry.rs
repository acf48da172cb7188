//! Repeats the requests to a store during an outage.

use crate::store::{Failure, Store};
use async_trait::async_trait;
use bytes::Bytes;
use mooseng_core::backoff::Backoff;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, mark};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A request is repeated for this long, which is a little more than the outage that the manual promises
/// to ride out.
pub const PATIENCE: Duration = Duration::from_secs(630);
/// The same while the store has never answered, because its address is then most likely wrong. Also for
/// a read after the store has turned out to fail for single objects.
const SHORT_PATIENCE: Duration = Duration::from_secs(15);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// The user hears of a request that has failed for this long, but only once in the second time.
const NOTICE_AFTER: Duration = Duration::from_secs(3);
const NOTICE_PERIOD: Duration = Duration::from_secs(60);

#[derive(Default)]
struct State {
    has_answered: bool,
    next_notice: Mono,
    /// The objects that could not be read although the store was serving, and why.
    given_up: BTreeMap<String, String>,
}

/// A store whose requests outlast an outage of ten minutes.
pub struct Retrying {
    store: Arc<dyn Store>,
    notify: Box<dyn Fn(&str) + Send + Sync>,
    state: Mutex<State>,
}

impl Retrying {
    /// `notify` is told from time to time why the command waits.
    pub fn new(store: Arc<dyn Store>, notify: impl Fn(&str) + Send + Sync + 'static) -> Retrying {
        Retrying { store, notify: Box::new(notify), state: Mutex::default() }
    }

    /// Runs a request until it no longer fails by an outage, or until the time is up.
    pub async fn repeat<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Failure> {
        self.repeat_for(PATIENCE, request).await
    }

    async fn repeat_for<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        patience: Duration,
        request: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX).with_jitter();
        let mut first_failure = None;
        loop {
            let result = request().await;
            let has_answered = {
                let mut state = self.state.lock();
                state.has_answered |= !matches!(result, Err(Failure::Unreachable(_)));
                state.has_answered
            };
            let Err(Failure::Busy(why) | Failure::Unreachable(why)) = &result else {
                return result;
            };

            let waited = seam::now().since(*first_failure.get_or_insert_with(seam::now));
            let patience = if has_answered { patience } else { SHORT_PATIENCE };
            if !guard!(OUTAGE_ENDS_COMMAND, waited < patience) {
                return result;
            }
            mark!("request to the store repeated");
            if waited >= NOTICE_AFTER && self.is_notice_due() {
                (self.notify)(why);
            }
            backoff.wait().await;
        }
    }

    fn is_notice_due(&self) -> bool {
        let next_notice = &mut self.state.lock().next_notice;
        let is_due = seam::now() >= *next_notice;
        if is_due {
            *next_notice = seam::now() + NOTICE_PERIOD;
        }
        is_due
    }
}

#[async_trait]
impl Store for Retrying {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        self.repeat(|| self.store.create(name, parts.clone())).await
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let mut patience = {
            let given_up = &self.state.lock().given_up;
            if let Some(why) = given_up.get(name) {
                return Err(Failure::Withheld(why.clone()));
            }
            if given_up.is_empty() { PATIENCE } else { SHORT_PATIENCE }
        };

        loop {
            let read = self.repeat_for(patience, || self.store.read(name, range.clone())).await;
            let Err(Failure::Busy(why) | Failure::Unreachable(why)) = &read else { return read };

            // If the store serves other requests, only the files that need this object have to fail.
            let folder = name.split('/').next().unwrap_or_default();
            if self.store.list(folder, name).await.is_ok() {
                mark!("object given up while the store serves");
                self.state.lock().given_up.insert(name.to_owned(), why.clone());
                return Err(Failure::Withheld(why.clone()));
            }
            if std::mem::replace(&mut patience, PATIENCE) == PATIENCE {
                return read;
            }
        }
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Failure> {
        self.repeat(|| self.store.list(folder, after)).await
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.repeat(|| self.store.delete(name)).await
    }
}
