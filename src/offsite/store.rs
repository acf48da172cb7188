//! What a bucket or a directory must offer.

use async_trait::async_trait;
use bytes::Bytes;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// There is no such object.
    Missing,
    /// The name is taken, perhaps by an earlier attempt of this request.
    Exists,
    /// The text says why, and what helps. The request may have had its effect, or may have it later.
    Other(String),
}

/// Objects that are written once. A name has a folder and a slash. Each request has a deadline.
#[async_trait]
pub trait Store: Send + Sync {
    /// Stores these parts durably as a new object. The object appears whole or not at all.
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure>;
    /// A range that is not empty, and begins within the object.
    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure>;
    /// The names of the objects in a folder with their lengths, bytes.
    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Failure>;
    /// Succeeds also if the object is missing.
    async fn delete(&self, name: &str) -> Result<(), Failure>;
}

/// A store in memory, for simulations and fuzzers.
#[derive(Default)]
pub struct Memory(pub Mutex<BTreeMap<String, Bytes>>);

#[async_trait]
impl Store for Memory {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        let mut all = self.0.lock();
        if all.contains_key(name) {
            return Err(Failure::Exists);
        }
        all.insert(name.to_owned(), parts.concat().into());
        Ok(())
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let object = self.0.lock().get(name).cloned().ok_or(Failure::Missing)?;
        let [from, to] = [range.start, range.end].map(|at| object.len().min(at as usize));
        Ok(object.slice(from..to))
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Failure> {
        let all = self.0.lock();
        let inside = all.iter().filter(|(name, _)| name.split('/').next() == Some(folder));
        Ok(inside.map(|(name, object)| (name.clone(), object.len() as u64)).collect())
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.0.lock().remove(name);
        Ok(())
    }
}
