//! The snapshots that `mooseng send` holds for its stores (invariant X13). Each store has at most two: the
//! newest one that was sent, from which the next changes count, and one that is being sent.

use super::{snapshots, volumes};
use crate::Shared;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, SendMark, SnapshotRow, snapshot_cmd::Kind};
use mooseng_namespace::tables::{Exports, Snapshots, Volumes};
use mooseng_namespace::{is_replaced, snapshots_of};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::Refusal;
use std::collections::BTreeMap;

/// The leader cuts off a store's id and place after so many bytes.
const TEXT_BYTES: usize = 256;

/// The mark for a new snapshot. Attempts that never end keep the time of the first one, so that they
/// cannot hide that the store has no copy.
pub(crate) fn begin(shared: &Shared, volume: u64, asked: &SendMark) -> Result<SendMark, Refusal> {
    let all = snapshots_of(&shared.raft.view(), volume).map_err(shared.stops())?;
    let store = pb::clip(&asked.store, TEXT_BYTES);
    let mut marks = Vec::from_iter(all.into_iter().filter_map(|one| one.send));
    marks.retain(|mark| mark.store == store);
    let unsent = marks.iter().find(|mark| !mark.is_sent);
    Ok(SendMark {
        store,
        place: pb::clip(&asked.place, TEXT_BYTES),
        age_max_ms: asked.age_max_ms,
        begun_ns: unsent.map_or(shared.raft.clock_ns().cast_signed(), |mark| mark.begun_ns),
        failures: marks.last().map(|mark| mark.failures.clone()).unwrap_or_default(),
        ..SendMark::default()
    })
}

/// The report with texts of a bounded length.
pub(crate) fn clipped(report: &pb::JobReport) -> pb::JobReport {
    let [place, why] = [&report.place, &report.why].map(|text| pb::clip(text, TEXT_BYTES));
    pb::JobReport { place, job: report.job, why }
}

/// Deletes the volume's snapshots that later ones of their stores have replaced. A snapshot that is
/// locked or in use waits for the next call.
pub(crate) async fn release(shared: &Shared, volume: u64) -> Result<(), Refusal> {
    let all = snapshots_of(&shared.raft.view(), volume).map_err(shared.stops())?;
    for one in &all {
        if is_replaced(one, &all)
            && one.locked_until_ns <= shared.raft.steady_ns()
            && volumes::user_of(&shared.raft.view(), one.id).map_err(shared.stops())?.is_none()
        {
            let _ = snapshots::commit(shared, volume, Kind::Release(one.name.clone())).await?;
        }
    }
    Ok(())
}

/// The copy of each volume in each store.
pub(super) fn status(shared: &Shared, view: &View) -> Result<Vec<pb::CopyStatus>, TableError> {
    let now_ns = shared.raft.clock_ns().cast_signed();
    let mut copies = BTreeMap::new();
    for row in view.range::<Snapshots>(&(0, 0), None) {
        let (_, SnapshotRow { volume, name, time_ns, send: Some(mark), .. }) = row? else {
            continue;
        };
        let key = (volume, mark.store.clone());
        if mark.is_sent || !copies.contains_key(&key) {
            let since_ns = if mark.is_sent { time_ns } else { mark.begun_ns };
            let status = pb::CopyStatus {
                volume: view.get::<Volumes>(&InodeId(volume))?.map_or("/".into(), |row| row.path),
                age_ms: now_ns.saturating_sub(since_ns).max(0).cast_unsigned() / 1_000_000,
                snapshot: name,
                mark: Some(mark),
            };
            copies.insert(key, status);
        }
    }
    Ok(copies.into_values().collect())
}

/// The exports for sending whose volume has no snapshot for any store.
pub(super) fn idle_senders(view: &View) -> Result<Vec<String>, TableError> {
    let mut idle = Vec::new();
    for row in view.range::<Exports>(&Vec::new(), None) {
        let (_, export) = row?;
        let volume = export.grant.unwrap_or_default().volume;
        if export.sends && snapshots_of(view, volume)?.iter().all(|one| one.send.is_none()) {
            idle.push(export.name);
        }
    }
    Ok(idle)
}
