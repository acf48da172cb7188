//! The status of the cluster: masters, chunkservers, and the redundancy of chunks.

use super::failure::Failure;
use super::linearizable_view;
use crate::ids::{ChunkId, ReplicaKey, ServerId, SessionId};
use crate::master::Shared;
use crate::master::chunkservers;
use crate::master::jobs::audit::{Lag, Policies};
use crate::master::jobs::scan::each_row;
use crate::namespace::tables::{Chunks, Counters, Deleting, Masters, RegionSettings, Sessions};
use crate::pb;
use crate::placement::{self, ServerView};
use crate::tables::{Read, TableError, View};
use std::collections::{BTreeMap, BTreeSet};

/// The leader's answer. It costs much, because the leader reads the rows of all chunks for it.
pub(super) async fn of_cluster(shared: &Shared) -> Result<pb::StatusReply, Failure> {
    let view = linearizable_view(shared).await?;
    let broken = |error: TableError| Failure::broken(shared, &error);
    let mut status = local(shared, &view).map_err(broken)?;
    super::access::describe(shared, &view, &mut status)?;
    status.servers = server_list(shared).map_err(broken)?;
    let views = chunkservers::views(shared).map_err(broken)?;
    let bad = shared.leader_state().bad.all();
    let none = BTreeSet::new();
    let policies = Policies::read(&view).map_err(broken)?;
    let mut lag = Lag::new(&policies);
    each_row::<Chunks>(&view, ChunkId(0), |id, chunk| {
        let (regions, bad) =
            (policies.of(chunk.class, &views), bad.get(&id.get()).unwrap_or(&none));
        status.below_policy += u64::from(regions.is_below_policy(&chunk));
        lag.add(shared, &chunk, regions.behind(&chunk, bad));
        count_chunk(&mut status, &chunk, &views, bad);
        ChunkId(id.get() + 1)
    })
    .await
    .map_err(broken)?;
    each_row::<Sessions>(&view, SessionId(0), |id, session| {
        status.sessions += u64::from(!session.ended);
        SessionId(id.get() + 1)
    })
    .await
    .map_err(broken)?;
    each_row::<Deleting>(&view, ChunkId(0), |id, _| {
        status.deleting += 1;
        ChunkId(id.get() + 1)
    })
    .await
    .map_err(broken)?;
    super::regions::locate(shared, &mut status.masters).await;
    for (region, limit) in
        view.get::<RegionSettings>(&0).map_err(broken)?.unwrap_or_default().limits
    {
        lag.of(&region).bytes_per_second = limit;
    }
    status.regions = lag.regions();
    let warning = too_late(shared, &status.regions).or_else(|| too_far(shared, &status.masters));
    status.warning = warning.unwrap_or_default();
    if shared.raft.space_is_low() {
        status.warning = format!(
            "the disk of master {} is nearly full: new files and writes fail with ENOSPC until \
             space is freed",
            shared.raft.node()
        );
    }
    Ok(status)
}

/// A warning if copies are behind by twice as much as they should be.
fn too_late(shared: &Shared, regions: &[pb::RegionStatus]) -> Option<String> {
    let latest = regions.iter().max_by_key(|region| region.behind_ms)?;
    (u128::from(latest.behind_ms) > (shared.limits.copy_seal * 4).as_millis()).then(|| {
        format!(
            "the copies in {} are {} s behind: check its link, limit and chunkservers in `mooseng region list`",
            latest.name,
            latest.behind_ms / 1000
        )
    })
}

/// A warning if a voter is so far that a lease from its answers would end before the next one comes.
fn too_far(shared: &Shared, masters: &[pb::MasterStatus]) -> Option<String> {
    let farthest =
        masters.iter().filter(|master| master.voter).max_by_key(|master| master.round_trip_us)?;
    let ms = farthest.round_trip_us / 1000;
    (u128::from(ms) * 5 > shared.limits.election_max.as_millis()).then(|| {
        let (node, [heartbeat, least, most]) = (farthest.node, [2, 6, 12].map(|trips| ms * trips));
        format!(
            "a round trip to master m{node} takes {ms} ms: on all masters set heartbeat_ms = \
             {heartbeat}, election_min_ms = {least} and election_max_ms = {most} in [limits]"
        )
    })
}

/// What this master knows by itself. It is the answer if the leader does not answer, for the reason `why`.
pub(super) async fn own(shared: &Shared, why: &str) -> Result<pb::StatusReply, Failure> {
    let broken = |error: TableError| Failure::broken(shared, &error);
    let mut status = local(shared, &shared.raft.view()).map_err(broken)?;
    super::access::describe(shared, &shared.raft.view(), &mut status)?;
    status.leader = 0;
    status.masters.iter_mut().for_each(|master| master.leader = false);
    status.servers = server_list(shared).map_err(broken)?;
    for server in &mut status.servers {
        (server.alive, server.starting, server.disks, server.replicas) =
            (false, false, Vec::new(), 0);
    }
    super::regions::locate(shared, &mut status.masters).await;
    status.warning = format!("{why}; this is what master {} knows", shared.raft.node());
    Ok(status)
}

/// The part of the answer that any master knows.
fn local(shared: &Shared, view: &View) -> Result<pb::StatusReply, TableError> {
    let leader = shared.raft.leader().map_or(0, |(node, _)| node.get());
    let counters = view.get::<Counters>(&0)?.unwrap_or_default();
    let metrics = shared.raft.metrics();
    Ok(pb::StatusReply {
        cluster: shared.cluster.to_string(),
        leader,
        term: shared.raft.term().get(),
        applied_index: shared.raft.applied().get(),
        masters: masters(shared, view)?,
        region_order: view.get::<RegionSettings>(&0)?.unwrap_or_default().order,
        epoch: shared.raft.epoch(),
        inodes: counters.inodes,
        bytes: counters.bytes,
        log_fsyncs: metrics.fsyncs,
        log_operations: metrics.operations,
        ..Default::default()
    })
}

/// The members of the group, as this master knows them.
pub(super) fn masters(shared: &Shared, view: &View) -> Result<Vec<pb::MasterStatus>, TableError> {
    let (raft, leader) = (&shared.raft, shared.raft.leader().map(|(node, _)| node));
    let all = raft.members().into_iter().map(|member| {
        let row = view.get::<Masters>(&member.node)?.unwrap_or_default();
        Ok(pb::MasterStatus {
            node: member.node.get(),
            address: member.address,
            voter: member.voter,
            leader: Some(member.node) == leader,
            region: row.region,
            observer: row.observer,
            last_index: 0,
            round_trip_us: raft.round_trip(member.node).map_or(0, |time| time.as_micros() as u64),
        })
    });
    all.collect()
}

fn server_list(shared: &Shared) -> Result<Vec<pb::ServerStatus>, TableError> {
    let rows = chunkservers::rows(shared)?;
    let leader = shared.leader_state();
    let server = |row: pb::ServerRow| {
        let id = ServerId(row.id);
        let beat = leader.beats.get(id);
        let disks = beat.map(|beat| beat.disks().to_vec()).unwrap_or_default();
        pb::ServerStatus {
            server: row.id,
            alive: beat.is_some() && leader.beats.alive(id, &shared.limits),
            starting: leader.beats.starting(id)
                && leader.beats.silence(id) < shared.limits.server_suspect,
            replicas: disks.iter().map(|disk| disk.replicas).sum(),
            state: row.state,
            address: row.address,
            labels: row.labels,
            disks,
        }
    };
    Ok(rows.into_iter().map(server).collect())
}

/// Adds a chunk to the status, depending on how many of its shards are on servers that answer.
fn count_chunk(
    status: &mut pb::StatusReply,
    chunk: &pb::Chunk,
    servers: &BTreeMap<ServerId, ServerView>,
    bad: &BTreeSet<ReplicaKey>,
) {
    if chunk.state() == pb::ChunkState::Deleting {
        return;
    }
    status.chunks += 1;
    let layout = chunk.layout.unwrap_or_default();
    let is_good = |replica: &&pb::Replica| {
        let server = servers.get(&ServerId(replica.server));
        server.is_some_and(|server| server.alive && server.counts())
            && !bad.contains(&replica.key())
    };
    if placement::distinct(chunk, chunk.stored().filter(is_good)) < layout.data as usize {
        status.unreadable += 1;
    } else if chunk.replicas.iter().filter(is_good).count() < (layout.data + layout.parity) as usize
    {
        status.under_replicated += 1;
    }
}

/// Active servers whose full report of their current boot has not arrived, or has not been compared to its end.
pub(super) fn unreported(shared: &Shared) -> Vec<ServerId> {
    // If a table can not be read, the next access that reports the error ends this master.
    let rows = chunkservers::rows(shared).unwrap_or_default().into_iter();
    let active = rows.filter(|row| row.state() == pb::ServerState::Active);
    let leader = shared.leader_state();
    let is_compared = |id: ServerId| {
        leader.beats.get(id).is_some_and(|beat| leader.reports.is_compared(id, beat.incarnation()))
    };
    active.map(|row| ServerId(row.id)).filter(|id| !is_compared(*id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Generation;

    fn chunk(data: u32, parity: u32, servers: &[u64]) -> pb::Chunk {
        let replica = |(shard, server): (usize, &u64)| pb::Replica {
            r#gen: 9,
            shard: shard as u32,
            server: *server,
        };
        pb::Chunk {
            layout: Some(pb::Layout { data, parity }),
            replicas: servers.iter().enumerate().map(replica).collect(),
            state: pb::ChunkState::Sealed as i32,
            ..Default::default()
        }
    }

    #[test]
    fn chunks_are_counted_by_their_good_shards() {
        let view = |alive, state| ServerView {
            state,
            alive,
            labels: vec![],
            free_bytes: 1,
            room_bytes: 1,
        };
        let servers = BTreeMap::from([
            (ServerId(1), view(true, pb::ServerState::Active)),
            (ServerId(2), view(true, pb::ServerState::Draining)),
            (ServerId(3), view(false, pb::ServerState::Active)),
            (ServerId(4), view(true, pb::ServerState::Dead)),
        ]);
        let counted = |chunk: &pb::Chunk, bad: &[ReplicaKey]| {
            let mut status = pb::StatusReply::default();
            count_chunk(&mut status, chunk, &servers, &bad.iter().copied().collect());
            (status.chunks, status.under_replicated, status.unreadable)
        };
        assert_eq!(counted(&chunk(1, 1, &[1, 2]), &[]), (1, 0, 0));
        assert_eq!(
            counted(&chunk(1, 1, &[1, 2]), &[ReplicaKey { generation: Generation(9), shard: 1 }]),
            (1, 1, 0),
            "a bad replica does not count"
        );
        assert_eq!(
            counted(&chunk(1, 1, &[1, 3]), &[]),
            (1, 1, 0),
            "nor does one on a silent server"
        );
        assert_eq!(counted(&chunk(1, 1, &[1]), &[]), (1, 1, 0), "nor does one that was never made");
        assert_eq!(counted(&chunk(1, 1, &[4, 3]), &[]), (1, 0, 1));
        assert_eq!(counted(&chunk(2, 1, &[1, 3, 4]), &[]), (1, 0, 1));
        let deleting = pb::Chunk { state: pb::ChunkState::Deleting as i32, ..chunk(1, 1, &[4, 4]) };
        assert_eq!(counted(&deleting, &[]), (0, 0, 0));
    }
}
