//! Decides which copies stay, and finds what they need.

use super::{Options, Report, gives_up, overtaken};
use crate::damage::Damage;
use crate::live::Live;
use crate::objects::Folder;
use crate::{Archive, Error, pb};
use mooseng_core::{guard, mark};
use std::collections::{BTreeMap, BTreeSet};

/// What a pruning keeps.
pub struct Plan {
    pub report: Report,
    pub live: Live<'static>,
    /// Covers at least the ranges of `live`.
    pub damage: Damage,
    /// The plan keeps a copy that is not finished.
    pub has_unfinished: bool,
}

/// The error for a loss that hides what a copy needs.
fn unknown_needs(loss: &Error) -> Error {
    let remedy = match loss.is_withheld() {
        true => "make it available, then run the command again",
        false => "restore the object, or discard the backup with --drop-damaged",
    };
    Error::Refused(format!(
        "{loss}, so the data that a backup needs cannot be determined: {remedy}"
    ))
}

fn needs_sender(loss: &Error, command: &str) -> Error {
    Error::Refused(format!("{loss}: restore the object, or run `{command}` first"))
}

/// An object that is only withheld may come back, so its copy is never given up.
fn may_give_up(loss: &Error, options: Options) -> bool {
    options.drops_damaged && !loss.is_withheld()
}

pub async fn plan(archive: &Archive, options: Options) -> Result<Plan, Error> {
    let copies = archive.copies().await?;
    let Some((_, mut latest)) = copies.latest.filter(|(number, _)| *number == archive.newest)
    else {
        return Err(match copies.losses.last() {
            Some(loss) => needs_sender(loss, "mooseng send --full"),
            None if archive.newest == 0 => {
                Error::Refused("the repository contains no backups: check its path or URL".into())
            }
            None => overtaken(),
        });
    };
    if let Some(loss) = copies.losses.iter().find(|loss| !may_give_up(loss, options)) {
        return Err(unknown_needs(loss));
    }

    // A real run has fenced the sender by now, so the manifest says what stays.
    let has_dropped_unfinished = options.is_dry && gives_up(archive, options).await?;
    latest.unfinished.take_if(|_| has_dropped_unfinished);

    let mut choice = Choice { archive, options, latest, readable: copies.finished.clone() };
    let (mut kept, mut live) = choice.keep(|readable| options.schedule.kept(readable)).await?;
    let mut damage = Damage::inspect(archive, &live).await?;
    let mut incomplete = BTreeMap::new();
    if guard!(PRUNE_IGNORES_LOST_BYTES, damage.touches(Folder::Packs)) {
        mark!("prune meets a damaged pack");
        (damage, incomplete) = judge(archive, &choice.latest, &choice.readable).await?;
        (kept, live) =
            choice.keep(|readable| beside_damage(readable, &incomplete, options)).await?;
    }

    incomplete.retain(|number, _| kept.contains(number));
    let (kept, dropped) = copies.finished.into_iter().partition(|it| kept.contains(&it.number));
    let report = Report {
        kept,
        dropped,
        incomplete: incomplete.into_iter().collect(),
        has_dropped_unfinished,
        upto: archive.newest,
        ..Report::default()
    };
    Ok(Plan { report, live, damage, has_unfinished: choice.latest.unfinished.is_some() })
}

/// The copies among which a pruning chooses.
struct Choice<'a> {
    archive: &'a Archive,
    options: Options,
    latest: pb::Manifest,
    /// The finished copies, without those that are given up because their tree is lost.
    readable: Vec<pb::Copy>,
}

impl Choice<'_> {
    /// The numbers that `choose` picks among the readable copies, and what the store must then keep.
    async fn keep(
        &mut self,
        choose: impl Fn(&[pb::Copy]) -> BTreeSet<u64>,
    ) -> Result<(BTreeSet<u64>, Live<'static>), Error> {
        let packs = &self.archive.packs;
        let mut live = Live::default();
        // A sender goes on from these two.
        let unfinished =
            self.latest.unfinished.filter(|_| guard!(PRUNE_FORGETS_UNFINISHED_COPY, true));
        for copy in self.latest.finished.iter().chain(&unfinished) {
            if let Some(loss) = live.add(packs, copy).await? {
                return Err(needs_sender(&loss, "mooseng send"));
            }
        }

        // A copy that is given up must not take the place of another one in the schedule.
        'choice: loop {
            let kept = choose(&self.readable);
            for copy in self.readable.clone().iter().filter(|it| kept.contains(&it.number)) {
                match live.add(packs, copy).await? {
                    None => continue,
                    Some(loss) if may_give_up(&loss, self.options) => {
                        self.readable.retain(|other| other != copy);
                    }
                    Some(loss) => return Err(unknown_needs(&loss)),
                }
                continue 'choice;
            }
            return Ok((kept, live));
        }
    }
}

/// The damage to all copies, and the numbers of those that have lost something, each with one loss.
async fn judge(
    archive: &Archive,
    latest: &pb::Manifest,
    copies: &[pb::Copy],
) -> Result<(Damage, BTreeMap<u64, Error>), Error> {
    let mut all = Live::default();
    for copy in copies.iter().chain(&latest.unfinished) {
        all.add(&archive.packs, copy).await?;
    }
    let damage = Damage::inspect(archive, &all).await?;

    let mut losses = BTreeMap::new();
    let mut judging = Live::judging(&damage);
    for copy in copies {
        let loss = judging.add(&archive.packs, copy).await?;
        losses.extend(loss.map(|loss| (copy.number, loss)));
    }
    Ok((damage, losses))
}

/// The copies that stay if some are `incomplete`. These never take the place of an intact one.
fn beside_damage(
    copies: &[pb::Copy],
    incomplete: &BTreeMap<u64, Error>,
    options: Options,
) -> BTreeSet<u64> {
    let intact = copies.iter().filter(|copy| !incomplete.contains_key(&copy.number));
    let intact = Vec::from_iter(intact.copied());
    let Some(last_intact) = intact.last() else {
        // Each may have the last readable version of some file.
        return copies.iter().map(|copy| copy.number).collect();
    };

    let is_given_up = |number: &u64| {
        let is_lost = incomplete.get(number).is_some_and(|loss| !loss.is_withheld());
        options.drops_incomplete && is_lost && *number < last_intact.number
    };
    let mut kept = options.schedule.kept(copies);
    kept.retain(|number| !is_given_up(number));
    kept.extend(options.schedule.kept(&intact));
    kept
}
