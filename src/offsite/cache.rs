//! A bounded cache of values that are fetched once, however many tasks want them.

use crate::Error;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;

type Cells<K, V> = BTreeMap<K, Arc<OnceCell<Result<V, Error>>>>;

pub struct Cache<K, V> {
    /// The values that were used since the last turn, and those of the turn before.
    generations: Mutex<[Cells<K, V>; 2]>,
    most: usize,
}

impl<K: Ord, V: Clone> Cache<K, V> {
    /// It holds at most so many values, besides those that are being fetched.
    pub fn new(most: usize) -> Self {
        Cache { generations: Mutex::default(), most }
    }

    /// The value, or the error with which its fetch has failed.
    pub async fn get(
        &self,
        key: K,
        fetch: impl Future<Output = Result<V, Error>>,
    ) -> Result<V, Error> {
        let cell = {
            let [new, old] = &mut *self.generations.lock();
            if new.len() >= self.most / 2 && !new.contains_key(&key) {
                let dropped = std::mem::replace(old, std::mem::take(new));
                // The tasks that wait for a slow fetch will want the value again at once.
                old.extend(dropped.into_iter().filter(|(_, cell)| Arc::strong_count(cell) > 1));
            }
            let known = old.remove(&key);
            new.entry(key).or_insert_with(|| known.unwrap_or_default()).clone()
        };
        cell.get_or_init(|| fetch).await.clone()
    }
}
