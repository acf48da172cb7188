//! Compares large tables in bounded memory. One table says which facts are due, and another which
//! are stored. Their hashes cancel out in a few sums. If a sum remains, a second pass over the rows
//! names the facts behind it.

use super::{VIOLATIONS_MAX, Verdict, Violation};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The sums of the facts, and the violations that were found otherwise.
pub(super) struct Tally {
    /// By the first 16 bits of a fact's hash.
    sums: Vec<u64>,
    /// In the second pass: how much more often each fact is stored than due.
    named: Option<BTreeMap<String, i64>>,
    found: Vec<Violation>,
}

/// `what` is a phrase, or the name of a table.
fn describe(what: &str, fact: &dyn Debug) -> String {
    match crate::tables::meaning(what) {
        Some(meaning) => format!("the rows {fact:?} in `{what}`, which stores: {meaning}"),
        None => format!("{what}: {fact:?}"),
    }
}

impl Tally {
    pub fn new() -> Tally {
        Tally { sums: vec![0; 1 << 16], named: None, found: Vec::new() }
    }

    /// A row says that `times` rows with this fact must exist.
    pub fn due(&mut self, what: &str, fact: impl Hash + Debug, times: u64) {
        self.add(what, fact, times.cast_signed().wrapping_neg());
    }

    /// A row with this fact exists.
    pub fn stored(&mut self, what: &str, fact: impl Hash + Debug) {
        self.add(what, fact, 1);
    }

    fn add(&mut self, what: &str, fact: impl Hash + Debug, times: i64) {
        if times == 0 {
            return;
        }
        let mut hasher = DefaultHasher::new();
        (what, &fact).hash(&mut hasher);
        let hash = hasher.finish() | 1;
        let sum = &mut self.sums[(hash >> 48) as usize];
        match &mut self.named {
            None => *sum = sum.wrapping_add(hash.wrapping_mul(times.cast_unsigned())),
            Some(_) if *sum == 0 => {}
            Some(named) => match named.entry(describe(what, &fact)) {
                Entry::Vacant(new) => _ = new.insert(times),
                Entry::Occupied(old) if old.get().wrapping_add(times) == 0 => _ = old.remove(),
                Entry::Occupied(mut old) => *old.get_mut() = old.get().wrapping_add(times),
            },
        }
    }

    /// Records a violation that needs no sum.
    pub fn note(&mut self, verdict: Verdict) {
        if self.named.is_none() && self.found.len() < VIOLATIONS_MAX {
            self.found.extend(verdict.err());
        }
    }

    /// Ends the first pass. Returns whether a second one must follow.
    pub fn begin_naming(&mut self) -> bool {
        self.sums.iter_mut().filter(|sum| **sum != 0).skip(VIOLATIONS_MAX).for_each(|sum| *sum = 0);
        self.named = Some(BTreeMap::new());
        self.sums.iter().any(|sum| *sum != 0)
    }

    /// The violations of both passes.
    pub fn finish(self) -> Vec<Violation> {
        let named = self.named.into_iter().flatten().map(|(fact, surplus)| {
            let side = if surplus < 0 { "few" } else { "many" };
            Violation(format!("{} too {side} of {fact}", surplus.unsigned_abs()))
        });
        self.found.into_iter().chain(named).take(VIOLATIONS_MAX).collect()
    }
}
