//! The administrator's call about quotas, and their part of the status.

use super::failure::Failure;
use super::{files, vet_rules};
use crate::Shared;
use crate::jobs::{new_quotas, usage};
use crate::mounts::flushes::flush_mounts;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, usage_cmd::Kind};
use mooseng_core::posix::{Feature, owners::Who};
use mooseng_namespace::tables::{Counters, Owners, Volumes};
use mooseng_tables::{Read, TableError, View};

/// Most quotas in the status.
const LISTED_MAX: usize = 1000;
/// Most users and groups of all its volumes together.
const OWNERS_MAX: usize = 4000;

/// What the call does, for the list of events.
pub(super) fn describe(request: &pb::QuotaRequest) -> Option<String> {
    let whose = request.owner.map(|it| format!("{} in ", Who(it.who))).unwrap_or_default();
    request.is_change().then(|| {
        format!(
            "changed the quota of {whose}the volume that contains /{}",
            String::from_utf8_lossy(&request.path)
        )
    })
}

pub(super) async fn carry_out(
    shared: &Shared,
    request: pb::QuotaRequest,
) -> Result<pb::QuotaStatus, Failure> {
    vet_rules(shared, request.owner.map_or(Feature::Quotas, |_| Feature::OwnerQuotas))?;
    let (_, attr) = files::resolve(shared, request.base, &request.path).await?;
    let volume = attr.volume;
    let broken = shared.stops();
    if !shared.raft.view().get::<Counters>(&0).map_err(broken)?.unwrap_or_default().counted {
        let text = "the leader is still counting the files that predate the upgrade: try again in \
             a minute";
        return Err(Failure::not_now(text));
    }
    if let Some(change) = request.rates {
        vet_rules(shared, Feature::Rates)?;
        let command = Kind::Rates(pb::RatesCmd { volume, change: Some(change) });
        Errno::check(usage::commit(shared, command).await?.errno)
            .map_err(|_| Failure::not_found("the volume was removed in the meantime"))?;
        // Each mount that may write gets its part before the call returns.
        flush_mounts(shared, volume).await?;
    }
    if request.bytes.or(request.inodes).is_some() || request.owner.is_some() {
        let pb::QuotaRequest { bytes, inodes, owner, .. } = request;
        new_quotas::set(shared, pb::LimitCmd { volume, bytes, inodes, owner, lenient: true })
            .await?
            .map_err(|_| Failure::not_found("the volume was removed in the meantime"))?;
        if request.owner.is_some() {
            // In a small cluster the reply then has the whole use.
            usage::commit(shared, Kind::CountOwners(true)).await?;
        }
    }
    let view = shared.raft.view();
    let row = mooseng_namespace::account(&view, volume).map_err(broken)?;
    let limited_mounts = shared.leader_state().parts.obeying().remove(&volume).unwrap_or(0);
    Ok(pb::QuotaStatus {
        limited_mounts,
        is_inside: ![volume, ROOT.get()].contains(&attr.inode),
        ..status(&view, (volume, row), &request.shown).map_err(broken)?
    })
}

/// With these users and groups, or else with the fullest ones.
fn status(
    view: &View,
    (volume, row): (u64, pb::AccountRow),
    shown: &[u64],
) -> Result<pb::QuotaStatus, TableError> {
    let one = |who, own| {
        let pb::AccountRow { used, limit, .. } = row.of_owner(Who(who), own);
        pb::OwnerQuota { who, used, limit }
    };
    let owners: Result<Vec<_>, TableError> = match shown {
        _ if !row.is_by_owner() => Ok(Vec::new()),
        [] => view
            .range::<Owners>(&(volume, 0), Some(&(volume + 1, 0)))
            .map(|it| it.map(|(key, own)| one(key.1, own)))
            .collect(),
        _ => shown
            .iter()
            .take(LISTED_MAX)
            .map(|who| Ok(one(*who, view.get::<Owners>(&(volume, *who))?.unwrap_or_default())))
            .collect(),
    };
    let mut owners = owners?;
    owners.sort_by_cached_key(|it| {
        std::cmp::Reverse(pb::percents(it.used, it.limit).into_iter().max())
    });
    owners.truncate(LISTED_MAX);
    Ok(pb::QuotaStatus {
        volume: view.get::<Volumes>(&InodeId(volume))?.map_or("/".into(), |row| row.path),
        used: row.used,
        limit: row.limit,
        rates: row.rates,
        limited_mounts: 0,
        is_inside: false,
        owners,
        user_limit: row.is_by_owner().then(|| row.user_limit.unwrap_or_default()),
        is_counting: (1..u64::MAX).contains(&row.owners_counted_to),
    })
}

/// The fullest quotas first, with those of their users and groups.
pub(super) fn all(shared: &Shared, view: &View) -> Result<Vec<pb::QuotaStatus>, TableError> {
    let mut all = mooseng_namespace::quotas(view).collect::<Result<Vec<_>, _>>()?;
    all.sort_by_cached_key(|(_, row)| {
        std::cmp::Reverse(pb::percents(row.used, row.limit).into_iter().max())
    });
    let obeying = shared.leader_state().parts.obeying();
    let mut all = all
        .into_iter()
        .take(LISTED_MAX)
        .map(|it| {
            let limited_mounts = obeying.get(&it.0).copied().unwrap_or(0);
            status(view, it, &[]).map(|it| pb::QuotaStatus { limited_mounts, ..it })
        })
        .collect::<Result<Vec<_>, _>>()?;
    let most = OWNERS_MAX / all.iter().filter(|it| !it.owners.is_empty()).count().max(1);
    for one in &mut all {
        one.owners.retain(|it| it.limit != Some(pb::Amount::ZERO));
        one.owners.truncate(most);
    }
    Ok(all)
}
