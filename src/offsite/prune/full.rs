//! Makes room for the records of a pruning in a store that takes no more bytes.

use super::plan::{Plan, plan};
use super::{Options, Recorded, delete_all, free, outdated_manifests, record};
use crate::{Archive, Error, reserve};
use mooseng_core::{guard, mark};

/// Gives up the unfinished copy, and records the pruning. If the reserve does not make enough room, as
/// in a store of version 0.5.0 or beyond a quota, this deletes objects first.
pub async fn make_room_and_record(archive: &Archive, options: Options) -> Result<Recorded, Error> {
    // An attempt that fails may have decided its pruning, so later plans may no longer see what it drops.
    let intended = plan(archive, options).await?;
    let is_senders = |manifest: u64| manifest > archive.newest;
    let has_unfinished = intended.has_unfinished
        || archive.listed_packs.iter().any(|(name, _)| is_senders(name.manifest));
    let mut attempt = Options { drops_unfinished: has_unfinished, ..options };

    mark!("reserve of a full store released");
    reserve::release(&archive.packs.objects).await?;
    let mut recorded = record(&archive.reopen().await?, attempt).await;
    let is_full = |recorded: &Result<_, _>| {
        guard!(STORE_WITHOUT_RESERVE_STAYS_FULL, matches!(recorded, Err(Error::Full(_))))
    };

    let mut freed_bytes = 0;
    if is_full(&recorded) {
        freed_bytes += delete_unused(archive, &intended, Unfinished::Stays).await?;
        recorded = record(&archive.reopen().await?, attempt).await;
    }
    if is_full(&recorded) && options.drops_unfinished && has_unfinished {
        let archive = archive.reopen().await?;
        // Only a dry plan leaves out an unfinished copy that the newest manifest still has.
        let without = plan(&archive, Options { is_dry: true, ..options }).await?;
        freed_bytes += delete_unused(&archive, &without, Unfinished::Goes).await?;
        recorded = record(&archive.reopen().await?, attempt).await;
    }
    // Each manifest frees only a block, and counts as lost until the pruning is recorded.
    let is_last_resort = options.drops_unfinished || !has_unfinished;
    if is_full(&recorded) && is_last_resort {
        delete_all(archive, outdated_manifests(archive, &intended)).await?;
        attempt.drops_damaged = true;
        recorded = record(&archive.reopen().await?, attempt).await;
    }

    match recorded {
        Ok(mut recorded) => {
            recorded.plan.report.freed_bytes += freed_bytes;
            recorded.plan.report.dropped = intended.report.dropped;
            Ok(recorded)
        }
        Err(full @ Error::Full(_)) => Err(still_full(&full, &intended, is_last_resort)),
        Err(error) => Err(error),
    }
}

fn still_full(full: &Error, plan: &Plan, was_last_resort: bool) -> Error {
    let remedy = match was_last_resort {
        true => "then run the command again with --drop-damaged",
        false => "or stop all backup jobs and add --drop-unfinished",
    };
    let numbers = Vec::from_iter(plan.report.dropped.iter().map(|it| it.number.to_string()));
    let deleted = match numbers.is_empty() {
        true => String::new(),
        false => {
            format!(
                ". Backups {} were deleted, and will appear damaged until then",
                numbers.join(", ")
            )
        }
    };
    Error::Refused(format!("{full} (a few KiB are enough), {remedy}{deleted}"))
}

/// What becomes of the packs of a sender that could not be fenced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unfinished {
    Stays,
    Goes,
}

/// Deletes the packs that no kept copy needs, and returns their bytes.
async fn delete_unused(
    archive: &Archive,
    plan: &Plan,
    unfinished: Unfinished,
) -> Result<u64, Error> {
    mark!("packs deleted before their pruning is recorded");
    let (_, mut unused) = free::split_by_use(archive, &plan.live);
    let senders = archive.listed_packs.iter().filter(|(name, _)| name.manifest > archive.newest);
    unused.extend(senders.filter(|_| unfinished == Unfinished::Goes));
    delete_all(archive, unused.iter().map(|(name, _)| name.to_string()).collect()).await?;
    Ok(unused.iter().map(|(_, size)| size).sum())
}
