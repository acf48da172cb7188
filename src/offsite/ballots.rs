//! Lets programs agree on the content of a manifest or a pruning, also on a store that ignores the
//! condition of a write (invariant X14).
//!
//! This is single-decree Paxos over objects that only one program writes. A program writes a claim, lists
//! the ballots, writes a value, and lists them again. If it has seen no higher ballot, the value is
//! chosen, and every program that gets as far writes the same bytes under the final name. The chosen
//! value stays in the store as a spare for the final object.

use crate::objects::{COPIES, Objects, PRUNES, numbered};
use crate::{Error, Harm, bearable};
use bytes::Bytes;
use mooseng_core::seam::rng::random_u64;
use mooseng_core::{guard, mark};
use std::fmt;

/// The folder.
const BALLOTS: &str = "ballots";
/// A program gives way after rivals have outbid it so often.
const ROUNDS_MAX: usize = 6;

/// A manifest or a pruning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    /// [`COPIES`] or [`PRUNES`].
    pub folder: &'static str,
    pub number: u64,
}

impl Slot {
    /// The name of the final object.
    pub fn name(self) -> String {
        numbered(self.folder, self.number)
    }

    /// How the names of its ballots begin.
    pub fn prefix(self) -> String {
        format!("{BALLOTS}/{}-{:010}", self.folder, self.number)
    }
}

/// The name of a claim or a value. The ballots of a slot are ordered by their rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    pub slot: Slot,
    round: u32,
    /// Random, so that no two programs have the same ballot.
    nonce: u64,
    pub has_value: bool,
}

impl Ballot {
    fn parse(name: &str) -> Option<Ballot> {
        let mut parts = name.split_once('/')?.1.split('-');
        let folder = parts.next()?;
        let folder = [COPIES, PRUNES].into_iter().find(|it| *it == folder)?;
        let number: u32 = parts.next()?.parse().ok()?;
        let found = Ballot {
            slot: Slot { folder, number: number.into() },
            round: parts.next()?.parse().ok()?,
            nonce: u64::from_str_radix(parts.next()?, 16).ok()?,
            has_value: parts.next()? == "value",
        };
        (found.to_string() == name).then_some(found)
    }

    fn rank(&self) -> (u32, u64) {
        (self.round, self.nonce)
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.has_value { "value" } else { "claim" };
        write!(f, "{}-{}-{:016x}-{kind}", self.slot.prefix(), self.round, self.nonce)
    }
}

/// Ballots in order, each with its length in bytes.
#[derive(Clone, Default)]
pub struct Ballots(Vec<(Ballot, u64)>);

impl Ballots {
    /// Lists all ballots of the store.
    pub async fn list(objects: &Objects) -> Result<Ballots, Error> {
        Ballots::list_after(objects, "").await
    }

    /// The listing may lack the ballots up to this name.
    pub async fn list_after(objects: &Objects, after: &str) -> Result<Ballots, Error> {
        let listed = objects.list_after(BALLOTS, after).await?.into_iter();
        let mut all =
            Vec::from_iter(listed.filter_map(|(name, size)| Some((Ballot::parse(&name)?, size))));
        all.sort_unstable();
        Ok(Ballots(all))
    }

    /// The names of all.
    pub fn names(&self) -> impl Iterator<Item = Ballot> {
        self.0.iter().map(|(ballot, _)| *ballot)
    }

    fn of(&self, slot: Slot) -> &[(Ballot, u64)] {
        let first = self.0.partition_point(|(ballot, _)| ballot.slot < slot);
        let end = self.0.partition_point(|(ballot, _)| ballot.slot <= slot);
        &self.0[first..end]
    }

    /// The highest value of a slot, which is the chosen one if any is. `None` if the slot has none.
    pub async fn value(&self, objects: &Objects, slot: Slot) -> Result<Option<Bytes>, Error> {
        let Some((ballot, size)) = self.of(slot).iter().rfind(|(ballot, _)| ballot.has_value)
        else {
            return Ok(None);
        };

        let name = ballot.to_string();
        let bytes = objects.read_whole(&name, *size).await?;
        objects.open::<()>(&slot.name(), &bytes).map_err(|harm| harm.of(name))?;
        Ok(Some(bytes))
    }

    /// The round that outbids all ballots of the slot, if one of them is higher than `own`.
    fn round_to_outbid(&self, own: Ballot) -> Option<u32> {
        let (highest, _) = self.of(own.slot).last()?;
        (highest.rank() > own.rank()).then_some(highest.round.saturating_add(1))
    }
}

/// Writes the object of a slot. Returns false if the slot has, or may get, another program's record.
pub async fn propose(
    objects: &Objects,
    slot: Slot,
    record: &impl prost::Message,
) -> Result<bool, Error> {
    let own = objects.seal_record(&slot.name(), record);
    let header = decide(objects, slot, Some(&own)).await?;
    Ok(header.is_some_and(|header| !header.is_empty() && own.starts_with(&header)))
}

/// Writes the object of a slot from its highest value, after its writer has died or the store has lost
/// it.
pub async fn settle(objects: &Objects, slot: Slot) -> Result<(), Error> {
    mark!("manifest or pruning written from its ballot");
    decide(objects, slot, None).await.map(drop)
}

/// Returns the header of the slot's object. `None` if it has none yet.
async fn decide(
    objects: &Objects,
    slot: Slot,
    proposal: Option<&Bytes>,
) -> Result<Option<Bytes>, Error> {
    let name = slot.name();
    let prefix = slot.prefix();
    let mut claim = Ballot { slot, round: 1, nonce: random_u64(), has_value: false };
    for _ in 0..ROUNDS_MAX {
        // Version 0.5.0 writes no ballots.
        if let Some(header) = objects.header(&name).await? {
            return Ok(Some(header));
        }

        objects.put_marker(&claim.to_string()).await?;
        let seen = Ballots::list_after(objects, &prefix).await?;
        if let Some(round) = seen.round_to_outbid(claim) {
            mark!("ballot outbid");
            claim.round = round;
            continue;
        }

        let earlier = match bearable(seen.value(objects, slot).await)? {
            Ok(value) => value.filter(|_| guard!(EARLIER_BALLOT_IGNORED, true)),
            // `prune` has dropped the slot meanwhile.
            Err(Error::Lost { harm: Harm::Missing, .. }) => return Ok(None),
            Err(loss) if loss.is_withheld() => return Err(Error::Refused(loss.to_string())),
            // The value is damaged and the final object is absent, so no program has relied on it.
            Err(_) => None,
        };
        let Some(value) = earlier.or(proposal.cloned()) else { return Ok(None) };

        objects.put(&Ballot { has_value: true, ..claim }.to_string(), vec![value.clone()]).await?;
        if let Some(round) = Ballots::list_after(objects, &prefix).await?.round_to_outbid(claim) {
            claim.round = round;
            continue;
        }

        objects.put(&name, vec![value]).await?;
        return objects.header(&name).await;
    }
    Ok(None)
}
