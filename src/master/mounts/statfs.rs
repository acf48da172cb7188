//! Space for statfs(2): how many bytes the files hold, and how many more fit.

use crate::Shared;
use crate::chunkservers;
use mooseng_core::ids::ServerId;
use mooseng_core::{pb, seam};
use mooseng_namespace::tables::Classes;
use mooseng_placement::Candidate;
use mooseng_placement::tiers::Wish;
use mooseng_tables::{Read, View};
use mooseng_wire::Refusal;
use std::time::Duration;

/// Pause between two checks whether all chunkservers have sent a heartbeat.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Whether a query asks for the space of the cluster.
pub(super) fn asks(query: &pb::Query) -> bool {
    matches!(query.query, Some(pb::query::Query::Statfs(_)))
}

/// Waits until every active chunkserver has sent this leader a heartbeat, or counts as silent. The
/// leader learns the free space from heartbeats, not from the log. Without this wait a new leader
/// would report a full cluster.
pub(super) async fn await_heartbeats(shared: &Shared) -> Result<(), Refusal> {
    // A server counts as silent after `server_suspect`, but a new leader begins to count a little
    // after its election.
    let give_up = seam::now() + shared.limits.server_suspect * 2;
    while !heard_all(shared)? && seam::now() < give_up {
        tokio::time::sleep(CHECK_EVERY).await;
    }
    Ok(())
}

fn heard_all(shared: &Shared) -> Result<bool, Refusal> {
    let rows = chunkservers::rows(shared).map_err(shared.stops())?;
    let leader = shared.leader_state();
    let silent = leader.beats.age() >= shared.limits.server_suspect;
    let active = rows.iter().filter(|row| row.state() == pb::ServerState::Active);
    let all = active.map(|row| ServerId(row.id)).all(|id| leader.beats.get(id).is_some());
    Ok(leader.term == shared.raft.term() && (all || silent))
}

/// Fills in the space. Free are the bytes that would fit in new files of the default class, and in
/// the quotas.
pub(super) fn fill(
    shared: &Shared,
    view: &View,
    result: &mut pb::QueryResult,
) -> Result<(), Refusal> {
    let Some(pb::query_result::Result::Statfs(found)) = &mut result.result else { return Ok(()) };
    found.free_bytes = fitting(shared, view, mooseng_placement::writable)?
        .min(found.quota_bytes.unwrap_or(u64::MAX));
    found.total_bytes = found.total_bytes.saturating_add(found.free_bytes);
    Ok(())
}

/// How many bytes would fit in new files of the default class.
pub(crate) fn free_bytes(shared: &Shared, view: &View) -> Result<u64, Refusal> {
    fitting(shared, view, |free| free)
}

/// The same if of each server's free bytes only those count that `part` gives.
fn fitting(shared: &Shared, view: &View, part: fn(u64) -> u64) -> Result<u64, Refusal> {
    let class = view.get::<Classes>(&0).map_err(shared.stops())?;
    let class = class.unwrap_or_default();
    let mut views = chunkservers::views(shared).map_err(shared.stops())?;
    let layout = class.layout.unwrap_or_default();
    let wish = Wish::of(&class, class.layout, Duration::ZERO);
    let kind = if wish.is_strict { wish.kind } else { "" };
    // Files get the room of ailing disks when no other is left.
    views.values_mut().for_each(|view| view.is_ailing = false);
    let mut servers =
        Vec::from_iter(views.iter().map(|(server, view)| view.offer(*server, kind, false)));
    // Mounts store copies while too few servers run for the shards (invariant A8).
    let running = servers.iter().filter(|server| server.alive && !server.draining).count() as u32;
    let has_only_copies = (layout.parity + 1..layout.data + layout.parity).contains(&running);
    let layout = if has_only_copies { pb::Layout { data: 1, ..layout } } else { layout };
    // The free remains of full disks do not count, because such a server gets no new shards.
    servers.retain(|server| mooseng_placement::has_room(server.room_bytes));
    servers.iter_mut().for_each(|server| server.free_bytes = part(server.free_bytes));
    Ok(room(&servers, layout))
}

/// How many bytes of files fit on these servers. Each shard of a stripe must be on another server,
/// so a server's free space does not count as far as the others have no room for the other shards.
fn room(servers: &[Candidate], layout: pb::Layout) -> u64 {
    let usable = servers.iter().filter(|server| server.alive && !server.draining);
    let mut free: Vec<u128> = usable.map(|server| server.free_bytes.into()).collect();
    free.sort_unstable_by(|a, b| b.cmp(a));
    let wanted = (layout.data + layout.parity).max(1) as usize;
    // Of three copies or more, two are enough for a new file; repair adds the others later
    // (invariant A8).
    let width = if layout.data <= 1 { wanted.min(free.len().max(2)) } else { wanted };
    if free.len() < width {
        return 0;
    }
    let mut sum = free.iter().sum::<u128>();
    let mut left = width as u128;
    for free in free {
        if free * left <= sum {
            break;
        }
        // This server can hold a shard of every stripe. The other shards are spread over the other
        // servers.
        sum -= free;
        left -= 1;
    }
    u64::try_from(sum / left * u128::from(layout.data.max(1))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fits(free: &[u64], data: u32, parity: u32) -> u64 {
        let server = |(id, free): (usize, &u64)| Candidate {
            server: ServerId(id as u64 + 1),
            labels: vec![],
            free_bytes: *free,
            room_bytes: *free,
            alive: true,
            draining: false,
        };
        let servers: Vec<Candidate> = free.iter().enumerate().map(server).collect();
        room(&servers, pb::Layout { data, parity })
    }

    #[test]
    fn each_shard_of_a_stripe_needs_a_server_of_its_own() {
        assert_eq!(fits(&[100, 100, 100], 1, 1), 150);
        assert_eq!(fits(&[100, 10], 1, 1), 10, "a second copy of the other 90 would not fit");
        assert_eq!(fits(&[100, 30, 20], 1, 1), 50);
        assert_eq!(fits(&[100, 90], 1, 0), 190);
        assert_eq!(fits(&[60, 60, 60, 60, 60, 60], 4, 2), 240);
        assert_eq!(fits(&[900, 60, 60, 60, 60, 60], 4, 2), 240);
        assert_eq!(fits(&[u64::MAX; 3], 1, 0), u64::MAX);
    }

    #[test]
    fn nothing_fits_on_too_few_servers() {
        assert_eq!(fits(&[], 1, 1), 0);
        assert_eq!(fits(&[100], 1, 1), 0, "two copies need two servers");
        assert_eq!(fits(&[100], 1, 0), 100);
        assert_eq!(
            fits(&[100, 100], 1, 2),
            100,
            "a third copy is made only when there is a third server"
        );
        assert_eq!(fits(&[100; 5], 4, 2), 0);
    }
}
