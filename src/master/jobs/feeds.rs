//! Gives the names from before the first feed their places, and deletes the pages that feeds have
//! beyond their sizes (invariant X16).

use super::snapshots::PURGE_TIME;
use crate::Shared;
use crate::leadership::{is_restoring, refusal};
use mooseng_core::pb::{self, feed_cmd::Kind};
use mooseng_core::seam;
use mooseng_namespace::tables::{Counters, Feeds};
use mooseng_tables::Read;
use mooseng_wire::Refusal;

pub(crate) async fn commit(shared: &Shared, volume: u64, kind: Kind) -> Result<i32, Refusal> {
    let command = pb::proposal::Kind::Feed(pb::FeedCmd { volume, kind: Some(kind) });
    Ok(shared.propose(command).await.map_err(refusal)?.2.errno)
}

pub(crate) async fn step(shared: &Shared) -> Result<(), Refusal> {
    let until = seam::now() + PURGE_TIME / 2;
    while seam::now() < until
        && let Some((volume, kind)) = next(shared)?
    {
        commit(shared, volume, kind).await?;
    }
    Ok(())
}

fn next(shared: &Shared) -> Result<Option<(u64, Kind)>, Refusal> {
    let view = shared.raft.view();
    let counters = view.get::<Counters>(&0).map_err(shared.stops())?.unwrap_or_default();
    if counters.feeds == 0 || is_restoring(shared) {
        return Ok(None);
    }
    for row in view.range::<Feeds>(&0, None) {
        let (volume, feed) = row.map_err(shared.stops())?;
        if feed.bytes > feed.bytes_max {
            return Ok(Some((volume, Kind::Trim(true))));
        }
    }
    let places = counters.placing() == pb::Placing::UnderWay && !shared.raft.space_is_low();
    Ok(places.then_some((0, Kind::Place(true))))
}
