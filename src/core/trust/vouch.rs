//! Which roster a process believes after it has asked the masters that it knows (invariant H2).

use crate::pb::Roster;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The rosters that masters have named, by the masters' keys.
pub type Answers = BTreeMap<Bytes, Roster>;

/// The newest roster that any of the known masters has named.
pub fn by_any<'a>(known: &Roster, answers: &'a Answers) -> Option<&'a Roster> {
    let named = answers.iter().filter(|(key, _)| known.has_key(key));
    named.map(|(_, roster)| roster).max_by_key(|roster| roster.version)
}

/// The newest roster with the root that more than half of the known voters name.
pub fn by_majority<'a>(known: &'a Roster, answers: &'a Answers) -> Option<&'a Roster> {
    let (voters, camps) = camps(known, answers);
    let is_minority =
        |camp: &Camp<'_>| crate::guard!(SINGLE_ROSTER_BELIEVED, camp.voices * 2 <= voters);
    camps.into_iter().find(|camp| !is_minority(camp)).map(|camp| camp.newest)
}

/// A newer roster that half of the known voters name, while the other half names no newer one. A
/// group of two shrinks or replaces a master in this way.
pub fn by_half<'a>(known: &'a Roster, answers: &'a Answers) -> Option<&'a Roster> {
    let (voters, mut camps) = camps(known, answers);
    camps.retain(|camp| camp.voices * 2 == voters && camp.newest.version > known.version);
    if let [only] = &camps[..] { Some(only.newest) } else { None }
}

/// The roster of a later epoch that a master of `known` names, with that master's key (invariant
/// R4).
pub fn by_survivor<'a>(known: &Roster, answers: &'a Answers) -> Option<(&'a Bytes, &'a Roster)> {
    let is_later =
        |(key, roster): &(&Bytes, &Roster)| known.has_key(key) && roster.epoch() > known.epoch();
    answers.iter().filter(is_later).max_by_key(|(_, roster)| roster.version)
}

/// The voters that name one root.
struct Camp<'a> {
    voices: usize,
    newest: &'a Roster,
}

/// The number of known voters, and their camps.
fn camps<'a>(known: &'a Roster, answers: &'a Answers) -> (usize, Vec<Camp<'a>>) {
    let voters = known.masters.iter().filter(|master| master.voter);
    let voters: BTreeSet<&Bytes> = voters.map(|master| &master.key).collect();
    let mut camps: BTreeMap<&Bytes, Camp<'a>> = BTreeMap::new();
    for named in voters.iter().filter_map(|key| answers.get(*key)) {
        // A master that lags behind knows of nothing newer.
        let named = if named.version > known.version { named } else { known };
        let camp = camps.entry(&named.root).or_insert(Camp { voices: 0, newest: named });
        camp.voices += 1;
        if named.version > camp.newest.version {
            camp.newest = named;
        }
    }
    (voters.len(), camps.into_values().collect())
}
