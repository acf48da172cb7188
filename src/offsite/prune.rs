//! Thins the copies of a store, and frees what no kept one needs (invariant X14).

mod free;
mod full;
mod plan;
mod schedule;

pub use schedule::Schedule;

use crate::archive::REQUESTS_MAX;
use crate::ballots::{self, Ballot, Slot};
use crate::objects::{COPIES, PRUNES, numbered};
use crate::{Archive, Error, bearable, pb, reserve};
use futures_util::{StreamExt, TryStreamExt, stream};
use mooseng_core::{guard, mark};
use plan::Plan;
use std::collections::BTreeSet;

/// What the user has asked for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub schedule: Schedule,
    /// Copies go whose manifest or list of files cannot be read. Otherwise they stop the command.
    pub drops_damaged: bool,
    /// Copies go that have lost bytes of files, if a later copy is intact.
    pub drops_incomplete: bool,
    /// The unfinished copy goes, and its sender fails if it is still running.
    pub drops_unfinished: bool,
    /// Nothing is changed.
    pub is_dry: bool,
}

/// What a pruning has done, or would do.
#[derive(Debug, Default)]
pub struct Report {
    pub kept: Vec<pb::Copy>,
    pub dropped: Vec<pb::Copy>,
    /// The numbers of the kept copies that have lost bytes of files, each with one of its losses.
    pub incomplete: Vec<(u64, Error)>,
    /// What an interrupted sender had stored was given up.
    pub has_dropped_unfinished: bool,
    /// By how much the packs have shrunk. In a dry run it is an estimate.
    pub freed_bytes: u64,
    /// Packs that could not be rewritten, and stay as they are.
    pub losses: Vec<Error>,
    /// Packs that stay larger than needed, because the store has no room to rewrite them.
    pub unshrunk_packs: u64,
    /// The number of the newest manifest. No sender can use an upload for it or an earlier one.
    pub upto: u64,
}

fn overtaken() -> Error {
    Error::Refused(
        "another `mooseng prune` ran at the same time and superseded this one: run the command \
         again"
            .to_owned(),
    )
}

/// Prunes the store. It may stop at any point: the next call goes on.
pub async fn prune(archive: &Archive, options: Options) -> Result<Report, Error> {
    if options.is_dry {
        return free::free(archive, plan::plan(archive, options).await?, None).await;
    }

    // No pruning has the number 0. A caller that may not delete must fail before it drops a copy.
    let objects = &archive.packs.objects;
    objects.delete(&numbered(PRUNES, 0)).await?;

    let recorded = match record(archive, options).await {
        Err(Error::Full(_)) => full::make_room_and_record(archive, options).await?,
        other => other?,
    };

    let Recorded { archive, plan, number } = recorded;
    let outdated = [outdated_manifests(&archive, &plan), outdated_prunings(&archive)].concat();
    delete_all(&archive, outdated).await?;
    let report = free::free(&archive, plan, Some(number)).await?;
    reserve::forget_reports(objects, report.upto).await?;
    reserve::keep(objects).await?;
    Ok(report)
}

/// A plan that the store knows, so that its deletions may begin.
struct Recorded {
    archive: Archive,
    plan: Plan,
    /// Of the pruning.
    number: u64,
}

async fn record(archive: &Archive, options: Options) -> Result<Recorded, Error> {
    let mut archive = archive.settled().await?;
    let is_fenced = fence_sender(&archive, options).await?;
    if is_fenced {
        archive = archive.reopen().await?.settled().await?;
    }

    let mut plan = plan::plan(&archive, options).await?;
    plan.report.has_dropped_unfinished = is_fenced;

    let number = archive.prunings.last_key_value().map_or(1, |(last, _)| last + 1);
    let slot = Slot { folder: PRUNES, number };
    let kept = Vec::from_iter(kept_manifests(&plan));
    let pruning = pb::Pruning { upto: archive.newest, kept };
    // The number may be free only because a later pruning has deleted it.
    if !ballots::propose(&archive.packs.objects, slot, &pruning).await?
        || archive.has_later(slot).await?
    {
        return Err(overtaken());
    }
    Ok(Recorded { archive, plan, number })
}

/// Whether the work of the last sender is given up.
async fn gives_up(archive: &Archive, options: Options) -> Result<bool, Error> {
    let is_full = reserve::is_reported_full(&archive.packs.objects, archive.newest + 1).await?;
    Ok(options.drops_unfinished || guard!(FULL_STORE_STAYS_FULL, is_full))
}

/// If the unfinished copy is to go, writes the next manifest without it. A running sender needs that
/// number for its own next step, so it can never refer to the freed packs. Returns whether it has.
async fn fence_sender(archive: &Archive, options: Options) -> Result<bool, Error> {
    if !gives_up(archive, options).await? {
        return Ok(false);
    }
    // The plan then fails too, and names the remedy.
    let Ok(latest) = bearable(archive.manifest(archive.newest).await)? else { return Ok(false) };

    mark!("sender fenced");
    let slot = Slot { folder: COPIES, number: archive.newest + 1 };
    let fence = pb::Manifest { unfinished: None, inventory: None, ..latest };
    if !ballots::propose(&archive.packs.objects, slot, &fence).await? {
        let text = "a backup job wrote to the repository in the meantime: run the command again";
        return Err(Error::Refused(text.to_owned()));
    }
    Ok(true)
}

fn kept_manifests(plan: &Plan) -> BTreeSet<u64> {
    plan.report.kept.iter().map(|copy| copy.number).chain([plan.report.upto]).collect()
}

/// The manifests that the plan drops, with their ballots.
fn outdated_manifests(archive: &Archive, plan: &Plan) -> Vec<String> {
    let kept = kept_manifests(plan);
    let manifests = archive.manifests.keys().filter(|it| !kept.contains(it));
    let manifests = manifests.chain(&archive.dropped).map(|old| numbered(COPIES, *old));

    // The values of a kept manifest stay: they keep a late rival from replacing it, and are its spares.
    let is_needless = |ballot: &Ballot| {
        let Slot { folder, number } = ballot.slot;
        folder == COPIES
            && number <= archive.newest
            && !(ballot.has_value && kept.contains(&number))
    };
    let ballots = archive.ballots.names().filter(is_needless).map(|ballot| ballot.to_string());
    manifests.chain(ballots).collect()
}

/// The prunings that a new one makes needless, with their ballots.
fn outdated_prunings(archive: &Archive) -> Vec<String> {
    let prunings = archive.prunings.keys().map(|old| numbered(PRUNES, *old));
    let is_needless = |ballot: &Ballot| {
        ballot.slot.folder == PRUNES
            && archive.prunings.keys().next_back() >= Some(&ballot.slot.number)
    };
    let ballots = archive.ballots.names().filter(is_needless).map(|ballot| ballot.to_string());
    prunings.chain(ballots).collect()
}

async fn delete_all(archive: &Archive, names: Vec<String>) -> Result<(), Error> {
    let delete = |name: String| async move { archive.packs.objects.delete(&name).await };
    stream::iter(names).map(delete).buffer_unordered(REQUESTS_MAX).try_collect().await
}
