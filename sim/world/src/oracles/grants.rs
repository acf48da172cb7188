//! O17: no result and no byte outside of a grant. Source: the commands of the administrator, with
//! the times at which each began and ended. The masters' tables play no part. Whatever a key
//! achieves needs rights that it may have had at some moment of the call. A key that was admitted
//! like an export has that export's rights, through all changes.
//!
//! Not checked: that a key gets all that its rights allow (O7 in `identity_chaos`, and tests with
//! real mounts).

use crate::failure::{Oracle, violation};
use crate::{stats, trace};
use bytes::Bytes;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a key may do, or what a result needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    /// The path of a volume, with a slash at its end.
    pub volume: &'static str,
    pub write: bool,
    /// Root is not squashed. What the mode of root's inodes denies to others needs this, whichever
    /// user a call names.
    pub root: bool,
}

impl Rights {
    fn include(&self, needed: &Rights) -> bool {
        needed.volume.starts_with(self.volume)
            && self.write >= needed.write
            && self.root >= needed.root
    }
}

/// Rights that a key may have had until some time.
struct Period {
    rights: Rights,
    until_ns: u64,
}

/// The oracle. Clones share their state.
#[derive(Clone, Default)]
pub struct Grants(Arc<Mutex<BTreeMap<Bytes, Vec<Period>>>>);

impl Grants {
    /// Runs a command after which the keys have these rights, or none. Meanwhile the old and the
    /// new ones count.
    pub async fn change<T>(
        &self,
        keys: &[Bytes],
        rights: Option<Rights>,
        command: impl Future<Output = T>,
    ) -> T {
        let begin = |key: &Bytes| {
            let mut all = self.0.lock();
            let periods = all.entry(key.clone()).or_default();
            let old = periods.len();
            periods.extend(rights.map(|rights| Period { rights, until_ns: u64::MAX }));
            old
        };
        let old: Vec<usize> = keys.iter().map(begin).collect();
        let done = command.await;
        for (key, old) in keys.iter().zip(old) {
            for period in &mut self.0.lock().entry(key.clone()).or_default()[..old] {
                period.until_ns = period.until_ns.min(trace::now_ns());
            }
        }
        stats::count("rights changed");
        done
    }

    /// The key has achieved `what`, for which it must have had the rights `needed` at or after
    /// `since_ns`.
    pub fn check(&self, key: &Bytes, since_ns: u64, needed: Rights, what: &dyn std::fmt::Debug) {
        let all = self.0.lock();
        let periods =
            all.get(key).into_iter().flatten().filter(|period| period.until_ns >= since_ns);
        let had: Vec<Rights> = periods.map(|period| period.rights).collect();
        if !had.iter().any(|rights| rights.include(&needed)) {
            violation(
                Oracle::AccessControl,
                format!("a key with {had:?} has achieved what needs {needed:?}: {what:?}"),
            );
        }
        stats::count("O17 results checked");
    }
}
