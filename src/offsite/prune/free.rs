//! Deletes and rewrites packs.

use super::plan::Plan;
use super::{Report, delete_all};
use crate::archive::REQUESTS_MAX;
use crate::live::Live;
use crate::objects::{Folder, PackName, Unpacked};
use crate::packs::pieces;
use crate::{Archive, Error, bearable, writer};
use futures_util::{StreamExt, stream};
use mooseng_core::{guard, mark};
use std::collections::{BTreeMap, BTreeSet};

/// A pack is rewritten if copies need less than this part of it. So the packs hold less than twice the
/// needed bytes, and a rewrite frees at least two thirds of what it writes.
const NEEDED_PERCENT_MIN: u64 = 60;

/// Deletes the packs that no copy needs, rewrites those that are mostly not needed, and replaces lost
/// mirrors. Without the number of a pruning it only counts.
pub async fn free(archive: &Archive, plan: Plan, number: Option<u64>) -> Result<Report, Error> {
    let Plan { mut report, live, damage, .. } = plan;
    let damaged = BTreeSet::from_iter(damage.objects(&live).map(|(folder, id, _)| (folder, id)));

    let (mut used, unused) = split_by_use(archive, &live);
    report.freed_bytes += unused.iter().map(|(_, size)| size).sum::<u64>();
    if number.is_some() {
        delete_all(archive, unused.iter().map(|(name, _)| name.to_string()).collect()).await?;
    }

    // What is left of a damaged pack stays, and a damaged mirror is replaced below.
    used.retain(|(name, _)| !damaged.contains(&(name.folder, name.id)));
    let open = |pack| async move { (pack, archive.packs.open(pack).await) };
    let opened = stream::iter(used).map(open).buffered(REQUESTS_MAX);
    let held = opened.map(|(pack, opened)| (pack, opened.map(|it| it.bytes)));
    for ((name, size), held) in held.collect::<Vec<_>>().await {
        let needed = needed_bytes(&live, name);
        let left = match (held, number) {
            (Ok(held), _)
                if needed.saturating_mul(100) >= held.saturating_mul(NEEDED_PERCENT_MIN) =>
            {
                continue;
            }
            (Ok(held), None) => {
                Ok((u128::from(size) * u128::from(needed) / u128::from(held)) as u64)
            }
            (Ok(_), Some(generation)) => rewrite(archive, &live, name, generation).await,
            (Err(error), _) => Err(error),
        };
        if matches!(left, Err(Error::Full(_))) {
            report.unshrunk_packs += 1;
            continue;
        }
        match bearable(left)? {
            Ok(left) => report.freed_bytes += size.saturating_sub(left),
            Err(loss) => report.losses.push(loss),
        }
    }

    if let Some(generation) = number {
        for &(folder, id) in &damaged {
            let mended = bearable(mend(archive, &live, folder, id, generation).await)?;
            report.losses.extend(mended.err());
        }
        delete_all(archive, needless_markers(archive, &damaged)).await?;
    }
    Ok(report)
}

/// Packs with their lengths, bytes.
type SizedPacks = Vec<(PackName, u64)>;

fn needed_bytes(live: &Live<'_>, name: PackName) -> u64 {
    live.ranges(name.folder).of(name.id, name.id).map(|span| span.len).sum()
}

/// The packs that copies need, and those that may be deleted.
pub fn split_by_use(archive: &Archive, live: &Live<'_>) -> (SizedPacks, SizedPacks) {
    let mut listed = archive.listed_packs.clone();
    // A running sender writes the packs of the next manifest.
    listed.retain(|(name, _)| !guard!(PRUNE_TAKES_SENDERS_PACKS, name.manifest > archive.newest));
    listed.sort_unstable();

    let newest =
        BTreeMap::from_iter(listed.iter().map(|(name, _)| ((name.folder, name.id), *name)));
    let is_used =
        |name: PackName| newest[&(name.folder, name.id)] == name && needed_bytes(live, name) > 0;
    listed.into_iter().partition(|(name, _)| is_used(*name))
}

/// Replaces a damaged pack if copies need only nodes of it, which the other folder has too.
async fn mend(
    archive: &Archive,
    live: &Live<'_>,
    folder: Folder,
    id: u64,
    generation: u64,
) -> Result<(), Error> {
    let has_only_nodes = live.ranges(folder).of(id, id).eq(live.ranges(Folder::Mirrors).of(id, id));
    let known = |folder| archive.packs.newest(folder, id).map(|(name, _)| name);
    let twin = Folder::ALL.into_iter().find_map(known);
    let old = known(folder).or(twin.map(|twin| PackName { folder, generation: 0, ..twin }));
    // A later pruning may have replaced it already.
    if let Some(old) = old.filter(|old| has_only_nodes && old.generation < generation) {
        mark!("pack of nodes written from its twin");
        rewrite(archive, live, old, generation).await?;
    }
    Ok(())
}

/// Replaces a pack by one with only its needed ranges. They keep their offsets, so no copy changes.
/// Returns its new length, bytes.
async fn rewrite(
    archive: &Archive,
    live: &Live<'_>,
    old: PackName,
    generation: u64,
) -> Result<u64, Error> {
    mark!("pack rewritten");
    let packs = &archive.packs;
    let needed = Vec::from_iter(live.ranges(old.folder).of(old.id, old.id));
    let has_only_nodes = live.ranges(Folder::Mirrors).of(old.id, old.id).eq(needed.iter().copied());
    let mut bytes = Unpacked::new();
    for span in Vec::from_iter(needed.into_iter().flat_map(pieces)) {
        let read = match has_only_nodes {
            true => packs.read_nodes(span).await?,
            false => packs.read(old.folder, span).await?,
        };
        bytes.add(span.offset, &read);
    }

    let new = PackName { generation, ..old };
    let size = writer::store(packs, new, bytes, |_| std::future::ready(())).await?;
    packs.objects.delete(&old.to_string()).await?;
    Ok(size)
}

/// The markers of packs whose needed bytes are sound, and all but one for each other pack.
fn needless_markers(archive: &Archive, damaged: &BTreeSet<(Folder, u64)>) -> Vec<String> {
    let mut marked = BTreeSet::new();
    // A pack of a later manifest is unknown to this pruning.
    let is_later = |id| {
        let known = archive.packs.newest(Folder::Packs, id);
        known.is_some_and(|(name, _)| name.manifest > archive.newest)
    };
    let mut markers = archive.suspects.clone();
    markers.retain(|marker| {
        let is_damaged = Folder::ALL.iter().any(|it| damaged.contains(&(*it, marker.pack)));
        !((is_damaged || is_later(marker.pack)) && marked.insert(marker.pack))
    });
    markers.iter().map(ToString::to_string).collect()
}
