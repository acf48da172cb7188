//! Builds the administrator's calls that many scenarios make.

use crate::calm_day::Day;
use mooseng_core::pb::{self, admin_call::Call, snapshot_cmd::Kind};
use mooseng_namespace::tables::Sessions;
use mooseng_tables::Read;
use std::time::Duration;

/// A command about the snapshots or the trash of the volume with this path.
pub fn about_history(volume: &str, kind: Kind) -> Call {
    let command = Some(pb::SnapshotCmd { volume: 0, kind: Some(kind) });
    Call::Snapshot(pb::SnapshotRequest {
        command,
        path: volume.to_owned().into(),
        base: 0,
        ..Default::default()
    })
}

/// Evicts the sessions of a client's machine, if a master leads.
pub async fn evict(day: &Day, host: &str) {
    evict_if(day, |session| session.host == host && !session.ended).await
}

/// Runs `work`, and meanwhile evicts each session that expires. So its client cannot resume it, and
/// loses what it has not committed.
pub async fn without_resumption<T>(day: &Day, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(done) = tokio::time::timeout(Duration::from_millis(100), &mut work).await {
            return done;
        }
        evict_if(day, |session| session.leftover.is_some()).await;
    }
}

async fn evict_if(day: &Day, is_meant: impl Fn(&pb::SessionRow) -> bool) {
    let leader = day.cluster.leader_name(&day.world).and_then(|name| day.cluster.get(&name));
    let Some(leader) = leader else { return };
    let all = Vec::from_iter(leader.view().range::<Sessions>(&Default::default(), None).flatten());

    for (_, session) in all.into_iter().filter(|(_, session)| is_meant(session)) {
        let request = pb::EvictRequest { session: session.id };
        let _ = day.cluster.ask(&day.world, Call::Evict(request)).await;
    }
}
