//! Thins the copies of a store, and frees what no kept one needs (invariant X14).

use crate::archive::{Copies, REQUESTS_MAX};
use crate::live::Live;
use crate::objects::{COPIES, PRUNES, PackName, Unpacked, numbered};
use crate::packs::pieces;
use crate::{Archive, Error, bearable, pb, writer};
use futures_util::{StreamExt, TryStreamExt, stream};
use mooseng_core::{guard, mark};
use std::collections::{BTreeMap, BTreeSet};
use time::UtcDateTime;

/// A pack is rewritten if copies need less than this part of it. So the packs hold less than twice the
/// needed bytes, and a rewrite frees at least two thirds of what it writes.
const NEEDED_PERCENT_MIN: u64 = 60;

/// How many copies stay: the latest ones, and the last one of each of so many periods that have one. The
/// periods are those of UTC.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Schedule {
    pub last: usize,
    pub hourly: usize,
    pub daily: usize,
    pub weekly: usize,
    pub monthly: usize,
    pub yearly: usize,
}

impl Schedule {
    /// The numbers of those of these copies that stay. The newest one always does, and so does the newest
    /// one that lacks nothing.
    pub fn kept(&self, copies: &[pb::Copy]) -> BTreeSet<u64> {
        fn at(copy: &pb::Copy) -> UtcDateTime {
            UtcDateTime::from_unix_timestamp_nanos(copy.time_ns.into())
                .unwrap_or(UtcDateTime::UNIX_EPOCH)
        }
        type Period = fn(&pb::Copy) -> i64;
        let periods: [(usize, Period); 6] = [
            (self.last.max(1), |it| it.number.cast_signed()),
            (self.hourly, |it| at(it).unix_timestamp() / 3600),
            (self.daily, |it| at(it).to_julian_day().into()),
            // A Julian day that is a multiple of seven is a Monday.
            (self.weekly, |it| (at(it).to_julian_day() / 7).into()),
            (self.monthly, |it| i64::from(at(it).year()) * 12 + at(it).month() as i64),
            (self.yearly, |it| at(it).year().into()),
        ];
        let lasts = |(count, period): (usize, Period)| {
            let alike = copies.chunk_by(move |one, next| period(one) == period(next));
            alike.rev().take(count).filter_map(<[_]>::last)
        };
        let whole = copies.iter().rfind(|copy| copy.lacking_files == 0);
        periods.into_iter().flat_map(lasts).chain(whole).map(|copy| copy.number).collect()
    }
}

/// What the user has asked for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub schedule: Schedule,
    /// Copies go whose manifest or list of files cannot be read. Otherwise they stop the command.
    pub drops_damaged: bool,
    /// Nothing is changed.
    pub is_dry: bool,
}

/// What a pruning has done, or would do.
#[derive(Debug, Default)]
pub struct Report {
    pub kept: Vec<pb::Copy>,
    pub dropped: Vec<pb::Copy>,
    /// By how much the packs have shrunk. In a dry run it is an estimate.
    pub freed_bytes: u64,
    /// Packs that could not be rewritten, and stay as they are.
    pub losses: Vec<Error>,
    /// The number of the newest manifest. No sender can use an upload for it or an earlier one.
    pub upto: u64,
}

fn overtaken() -> Error {
    Error::Refused("another `mooseng prune` has overtaken this one: repeat it".to_owned())
}

fn damaged(loss: &Error) -> Error {
    Error::Refused(format!(
        "{loss}, so it is not known what a copy needs: put the object back, or give the copy up with --drop-damaged"
    ))
}

/// Prunes the store. It may stop at any point: the next call goes on.
pub async fn prune(archive: &Archive, options: Options) -> Result<Report, Error> {
    let (mut report, live) = plan(archive, archive.copies().await?, options).await?;
    let objects = &archive.packs.objects;
    let number = archive.prunings.last().map_or(1, |last| last + 1);
    if !options.is_dry {
        // No pruning has the number 0. A caller that may not delete must fail before it drops a copy.
        objects.delete(&numbered(PRUNES, 0)).await?;
        let kept = report.kept.iter().map(|copy| copy.number).chain([archive.newest]);
        let kept = BTreeSet::from_iter(kept);
        let pruning = pb::Pruning { upto: archive.newest, kept: Vec::from_iter(kept.clone()) };
        // The number may be free only because a later pruning has deleted it.
        if !objects.create_record(&numbered(PRUNES, number), &pruning).await?
            || archive.highest(PRUNES).await? != number
        {
            return Err(overtaken());
        }
        let manifests =
            archive.manifests.keys().filter(|it| !kept.contains(it)).chain(&archive.dropped);
        let manifests = manifests.map(|old| numbered(COPIES, *old));
        let prunings = archive.prunings.iter().map(|old| numbered(PRUNES, *old));
        delete_all(archive, manifests.chain(prunings).collect()).await?;
    }
    free(archive, &live, (!options.is_dry).then_some(number), &mut report).await?;
    Ok(report)
}

/// Decides which copies stay, and finds what they need.
async fn plan(
    archive: &Archive,
    copies: Copies,
    options: Options,
) -> Result<(Report, Live), Error> {
    let for_sender = |why: &dyn std::fmt::Display| {
        Error::Refused(format!("{why}: put the object back, or run `mooseng send --full` first"))
    };
    let Some((_, latest)) = copies.latest.filter(|(number, _)| *number == archive.newest) else {
        return Err(match copies.losses.last() {
            Some(loss) => for_sender(loss),
            None if archive.newest == 0 => {
                Error::Refused("the store has no copy: check its name".into())
            }
            None => overtaken(),
        });
    };
    if let Some(loss) = copies.losses.first().filter(|_| !options.drops_damaged) {
        return Err(damaged(loss));
    }
    let mut live = Live::default();
    // A sender goes on from these two.
    let unfinished = latest.unfinished.filter(|_| guard!(PRUNE_FORGETS_UNFINISHED_COPY, true));
    for copy in latest.finished.iter().chain(&unfinished) {
        if let Some(loss) = live.add(&archive.packs, copy).await? {
            return Err(for_sender(&loss));
        }
    }
    let mut sound = copies.finished.clone();
    // A damaged copy must not take the place of a sound one in the schedule.
    let kept = 'choice: loop {
        let kept = options.schedule.kept(&sound);
        for (nth, copy) in sound.iter().enumerate().filter(|(_, it)| kept.contains(&it.number)) {
            match live.add(&archive.packs, copy).await? {
                None => continue,
                Some(_) if options.drops_damaged => sound.remove(nth),
                Some(loss) => return Err(damaged(&loss)),
            };
            continue 'choice;
        }
        break kept;
    };
    let (kept, dropped) = copies.finished.into_iter().partition(|it| kept.contains(&it.number));
    Ok((Report { kept, dropped, upto: archive.newest, ..Report::default() }, live))
}

async fn delete_all(archive: &Archive, names: Vec<String>) -> Result<(), Error> {
    let delete = |name: String| async move { archive.packs.objects.delete(&name).await };
    stream::iter(names).map(delete).buffer_unordered(REQUESTS_MAX).try_collect().await
}

/// Deletes the packs that no copy needs, and then rewrites those that are mostly not needed. Without the
/// number of a pruning it only counts.
async fn free(
    archive: &Archive,
    live: &Live,
    number: Option<u64>,
    report: &mut Report,
) -> Result<(), Error> {
    let needed = |id| live.ranges.of(id, id).map(|span| span.len).sum::<u64>();
    let mut listed = archive.listed_packs.clone();
    // A running sender writes the packs of the next manifest.
    listed.retain(|(name, _)| !guard!(PRUNE_TAKES_SENDERS_PACKS, name.manifest > archive.newest));
    listed.sort_unstable();
    let newest = BTreeMap::from_iter(listed.iter().map(|pack| (pack.0.id, *pack)));
    let (used, unused): (Vec<_>, Vec<_>) =
        listed.into_iter().partition(|pack| newest[&pack.0.id] == *pack && needed(pack.0.id) > 0);
    report.freed_bytes += unused.iter().map(|(_, size)| size).sum::<u64>();
    if number.is_some() {
        delete_all(archive, unused.iter().map(|(name, _)| name.to_string()).collect()).await?;
    }
    let open = |pack| async move { (pack, archive.packs.open(pack).await) };
    let opened = stream::iter(used).map(open).buffered(REQUESTS_MAX);
    let held = opened.map(|(pack, opened)| (pack, opened.map(|it| it.bytes)));
    for ((name, size), held) in held.collect::<Vec<_>>().await {
        let needed = needed(name.id);
        let left = match (held, number) {
            (Ok(held), _)
                if needed.saturating_mul(100) >= held.saturating_mul(NEEDED_PERCENT_MIN) =>
            {
                continue;
            }
            (Ok(held), None) => {
                Ok((u128::from(size) * u128::from(needed) / u128::from(held)) as u64)
            }
            (Ok(_), Some(generation)) => rewrite(archive, live, name, generation).await,
            (Err(error), _) => Err(error),
        };
        match bearable(left)? {
            Ok(left) => report.freed_bytes += size.saturating_sub(left),
            Err(loss) => report.losses.push(loss),
        }
    }
    Ok(())
}

/// Replaces a pack by one with only its needed ranges. They keep their offsets, so no copy changes.
/// Returns its new length, bytes.
async fn rewrite(
    archive: &Archive,
    live: &Live,
    old: PackName,
    generation: u64,
) -> Result<u64, Error> {
    mark!("pack rewritten");
    let packs = &archive.packs;
    let mut bytes = Unpacked::new();
    for span in Vec::from_iter(live.ranges.of(old.id, old.id).flat_map(pieces)) {
        bytes.add(span.offset, &packs.read(span).await?);
    }
    let new = PackName { generation, ..old };
    let size = writer::store(packs, new, bytes, |_| std::future::ready(())).await?;
    packs.objects.delete(&old.to_string()).await?;
    Ok(size)
}
