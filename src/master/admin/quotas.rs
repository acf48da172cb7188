//! The administrator's call about quotas, and their part of the status.

use super::failure::Failure;
use super::{files, vet_rules};
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::master::Shared;
use crate::master::jobs::{snapshots, usage};
use crate::namespace::tables::{Counters, Volumes};
use crate::pb::{self, usage_cmd::Kind};
use crate::posix::Feature;
use crate::tables::{Read, TableError, View};

/// Most quotas in the status.
const LISTED_MAX: usize = 1000;

/// What the call does, for the list of events.
pub(super) fn describe(request: &pb::QuotaRequest) -> Option<String> {
    request.bytes.or(request.inodes)?;
    Some(format!("changed the quota of /{}", String::from_utf8_lossy(&request.path)))
}

pub(super) async fn carry_out(
    shared: &Shared,
    request: pb::QuotaRequest,
) -> Result<pb::QuotaStatus, Failure> {
    vet_rules(shared, Feature::Quotas)?;
    let volume = files::resolve(shared, request.base, &request.path).await?.1.volume;
    let broken = shared.stops();
    if !shared.raft.view().get::<Counters>(&0).map_err(broken)?.unwrap_or_default().counted {
        let text =
            "the leader is still counting the files from before the upgrade: try again in a minute";
        return Err(Failure::not_now(text));
    }
    if request.bytes.or(request.inodes).is_some() {
        let limit = async |bytes, inodes, lenient| {
            let outcome =
                usage::commit(shared, Kind::Limit(pb::LimitCmd { volume, bytes, inodes, lenient }))
                    .await?;
            Errno::check(outcome.errno)
                .map_err(|_| Failure::not_found("the volume was removed meanwhile"))
        };
        limit(request.bytes, request.inodes, true).await?;
        // Each mount learns of the quota, and commits what it has answered early without an allowance (rule Q3).
        snapshots::flush_mounts(shared, volume).await?;
        limit(None, None, false).await?;
    }
    let view = shared.raft.view();
    let row = crate::namespace::account(&view, volume).map_err(broken)?;
    Ok(status(&view, volume, row).map_err(broken)?)
}

fn status(view: &View, volume: u64, row: pb::AccountRow) -> Result<pb::QuotaStatus, TableError> {
    let volume = view.get::<Volumes>(&InodeId(volume))?.map_or("/".into(), |row| row.path);
    Ok(pb::QuotaStatus { volume, used: row.used, limit: row.limit })
}

/// The fullest quotas first.
pub(super) fn all(view: &View) -> Result<Vec<pb::QuotaStatus>, TableError> {
    let mut all = crate::namespace::quotas(view).collect::<Result<Vec<_>, _>>()?;
    let percents = |row: &pb::AccountRow| {
        pb::QuotaStatus { used: row.used, limit: row.limit, ..Default::default() }.percents()
    };
    all.sort_by_cached_key(|(_, row)| std::cmp::Reverse(percents(row).into_iter().max()));
    all.into_iter().take(LISTED_MAX).map(|(volume, row)| status(view, volume, row)).collect()
}

impl pb::QuotaStatus {
    /// How much of the limits on bytes and inodes is used, per cent; `None` for no limit.
    pub fn percents(&self) -> [Option<u128>; 2] {
        let [used, limit] =
            [self.used, self.limit].map(|it| it.unwrap_or_default().parts().map(u128::from));
        [0, 1].map(|nth| (used[nth] * 100).checked_div(limit[nth]))
    }
}
