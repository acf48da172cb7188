//! Makes room for the records of a pruning in a store that takes no more bytes.

use super::{Options, Recorded, delete_all, free, plan, record};
use crate::{Archive, Error, reserve};
use mooseng_core::{guard, mark};

/// Gives up the unfinished copy, and records the pruning. If the reserve does not make enough room, as
/// in a store of version 0.5.0 or beyond a quota, this deletes packs first.
pub async fn make_room_and_record(archive: &Archive, options: Options) -> Result<Recorded, Error> {
    let try_record = async || {
        record(&archive.reopen().await?, Options { drops_unfinished: true, ..options }).await
    };

    mark!("reserve of a full store released");
    reserve::release(&archive.packs.objects).await?;
    match try_record().await {
        Err(Error::Full(_)) if guard!(STORE_WITHOUT_RESERVE_STAYS_FULL, true) => {}
        other => return other,
    }

    let mut freed_bytes = delete_unused(archive, options, Unfinished::Stays).await?;
    let mut recorded = try_record().await;
    if options.drops_unfinished && matches!(recorded, Err(Error::Full(_))) {
        freed_bytes += delete_unused(archive, options, Unfinished::Goes).await?;
        recorded = try_record().await;
    }

    match recorded {
        Ok(mut recorded) => {
            recorded.plan.report.freed_bytes += freed_bytes;
            Ok(recorded)
        }
        Err(full @ Error::Full(_)) if !options.drops_unfinished => Err(Error::Refused(format!(
            "{full}, or keep fewer copies, or stop all senders and repeat the command with --drop-unfinished"
        ))),
        Err(error) => Err(error),
    }
}

/// What becomes of the packs of a sender that could not be fenced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unfinished {
    Stays,
    Goes,
}

/// Deletes the packs that no kept copy needs, and returns their bytes. Until the pruning is recorded, the
/// dropped copies look damaged.
async fn delete_unused(
    archive: &Archive,
    options: Options,
    unfinished: Unfinished,
) -> Result<u64, Error> {
    mark!("packs deleted before their pruning is recorded");
    let archive = archive.reopen().await?;
    // Only a dry plan leaves out an unfinished copy that the newest manifest still has.
    let goes = unfinished == Unfinished::Goes;
    let plan = plan::plan(&archive, Options { is_dry: goes, ..options }).await?;

    let (_, mut unused) = free::split_by_use(&archive, &plan.live);
    let senders = archive.listed_packs.iter().filter(|(name, _)| name.manifest > archive.newest);
    unused.extend(senders.filter(|_| goes));
    delete_all(&archive, unused.iter().map(|(name, _)| name.to_string()).collect()).await?;
    Ok(unused.iter().map(|(_, size)| size).sum())
}
