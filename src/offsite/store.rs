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
    /// The medium cannot return the bytes of this object.
    Unreadable(String),
    /// The store has the object, but does not hand it out now: it is archived, or access is denied.
    Withheld(String),
    /// The store has no room for the object.
    Full(String),
    /// The store has answered that it is overloaded or has an internal error.
    Busy(String),
    /// The connection was refused, has broken, or has fallen silent.
    Unreachable(String),
    /// An error that waiting does not fix. The text says why, and what helps.
    Other(String),
}

/// Objects that are written once. A name has a folder and a slash. Each request has a deadline. One that
/// fails may have had its effect, or may have it later.
#[async_trait]
pub trait Store: Send + Sync {
    /// Stores these parts durably as a new object. The object appears whole or not at all. Some stores
    /// replace an existing object instead of refusing.
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure>;
    /// A range that is not empty, and begins within the object.
    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure>;
    /// The names of the objects in a folder with their lengths, bytes. The store may leave out those up
    /// to the name `after`. Each object that exists during the whole call is listed.
    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Failure>;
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

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Failure> {
        let all = self.0.lock();
        let later = all.iter().filter(|(name, _)| name.as_str() > after);
        let inside = later.filter(|(name, _)| name.split('/').next() == Some(folder));
        Ok(inside.map(|(name, object)| (name.clone(), object.len() as u64)).collect())
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.0.lock().remove(name);
        Ok(())
    }
}
