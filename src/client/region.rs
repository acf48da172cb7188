//! A mount needs no label: it is in the region of the master that answers fastest.

use super::masters::Masters;
use crate::wire::calls;
use crate::{pb, seam};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// The machine may move, and masters may get their labels later.
const LOCATE_EVERY: Duration = Duration::from_secs(30);
/// Calls to each master, of which the fastest counts. The first one may have to connect.
const PROBES: usize = 3;

/// Runs for the life of the client.
pub(super) async fn run(masters: Arc<Masters>) {
    loop {
        tokio::time::sleep(LOCATE_EVERY).await;
        locate(&masters).await;
    }
}

/// Learns the addresses of all masters, and the client's region.
pub(super) async fn locate(masters: &Masters) {
    if masters.refresh().await.is_none_or(|reply| reply.region.is_empty()) {
        return;
    }
    let answers =
        join_all(masters.known().into_iter().map(|address| probe(masters, address))).await;
    let mut region = masters.region.lock();
    // While the master of its region restarts, a mount must not begin to write into another one.
    let can_compare = region.is_empty()
        || answers.iter().flatten().any(|(_, named)| *named == *region)
        || !answers.contains(&None);
    if let Some((_, nearest)) = answers
        .into_iter()
        .flatten()
        .min()
        .filter(|(_, nearest)| can_compare && *nearest != *region)
    {
        tracing::info!(region = nearest, "this mount is in the region of the nearest master");
        *region = nearest;
    }
}

/// The round trip to a master, and its region.
async fn probe(masters: &Masters, address: String) -> Option<(Duration, String)> {
    let mut answers = Vec::new();
    for _ in 0..PROBES {
        let (began, deadline) = (seam::now(), masters.limits.connect_deadline);
        let (reply, _) = masters
            .pool
            .call::<calls::Leader>(&address, &pb::LeaderRequest {}, Vec::new(), deadline)
            .await
            .ok()?;
        answers.push((seam::now().since(began), reply.region));
    }
    answers.into_iter().min()
}
