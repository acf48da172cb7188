//! The masters' decisions where to put shards and what to repair, for random servers and chunks.
//! There is no cluster.
//!
//! Checked (O8), against plain restatements of the rules: shards go to distinct servers that are
//! alive and have room, and as few of them as possible share a failure domain, also after moves.
//! Health counts only good replicas. A shard is rebuilt from good ones, on a server that has room
//! and no other shard of the chunk. An open chunk is sealed at once only if it has lost a shard.
//! Not checked: whether a leader makes these decisions in time.

use mooseng_core::ids::{ReplicaKey, ServerId};
use mooseng_core::pb;
use mooseng_placement::{Candidate, Domains, Regions, Repair, ServerView, choose, health, plan};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "placement_model",
    about: "placement and repair decisions against plain restatements",
    seeds: 5,
    limit: Duration::from_secs(60),
    must_count: &["choices", "rebuilds planned", "bad replicas", "shards moved apart"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let mut rng = Rng::new(seed).fork("placement model");
    let or_fail = |done: Result<(), String>| {
        done.unwrap_or_else(|error| violation(Oracle::ComponentModel, error))
    };
    or_fail(new_chunks_are_spread(&mut rng));
    or_fail(repaired_chunks_are_spread(&mut rng));
    for _ in 0..200 {
        or_fail(random_chunk(&mut rng));
        or_fail(crowded_chunks_are_spread(&mut rng));
    }
}

/// Eight servers stand in rooms, racks and hosts, and some lack labels. A chunk lies anywhere on
/// them. Moves must end, at a placement that is as good as the best of all; the chunk is below
/// policy exactly until then. A new chunk gets such a placement at once.
fn crowded_chunks_are_spread(rng: &mut Rng) -> Result<(), String> {
    let mut servers = servers(rng);
    for view in servers.values_mut() {
        let host = rng.below(8);
        let labels = [("room", host / 4), ("rack", host / 2), ("host", host)];
        let labels = labels.iter().take(*rng.pick(&[0, 1, 2, 3, 3, 3]));
        view.labels = labels.map(|(name, number)| format!("{name}={number}")).collect();
        view.state = pb::ServerState::Active;
        view.alive = true;
        view.room_bytes = 1 << 34;
    }
    let shared = |homes: &[u64]| {
        let labels: Vec<_> = homes.iter().flat_map(|id| &servers[&ServerId(*id)].labels).collect();
        (0..labels.len()).map(|at| labels[..at].iter().filter(|l| **l == labels[at]).count()).sum()
    };
    let (data, parity) = *rng.pick(&[(1, 1), (1, 2), (2, 1), (4, 2)]);
    let mut chunk = anywhere(rng, data, parity);
    let sets = (0..256_u32).filter(|set| set.count_ones() == data + parity);
    let members = |set: u32| (1..=8).filter(|id| set >> (id - 1) & 1 == 1).collect::<Vec<u64>>();
    let best: usize = sets.map(|set| shared(&members(set))).min().expect("eight servers suffice");
    let policy = pb::Policy::default();
    let domains = Domains::of(&servers);
    let regions =
        Regions { policy: &policy, servers: &servers, domains: &domains, wish: Default::default() };
    let new = regions.choose(pb::Layout { data, parity }, "", &[], rng.u64());
    let new: Vec<u64> = new.map_err(|error| error.to_string())?.iter().map(|id| id.0).collect();
    if shared(&new) != best {
        return Err(format!("a new chunk is crowded on {new:?} of {servers:?}"));
    }
    for _ in 0..=2 * (data + parity) {
        let homes: Vec<u64> = chunk.replicas.iter().map(|replica| replica.server).collect();
        let is_best = shared(&homes) == best;
        match (regions.plan(&chunk, &BTreeSet::new(), rng.u64()), regions.is_below_policy(&chunk)) {
            (Repair::Nothing, false) if is_best => return Ok(()),
            (Repair::Rebuild { shard, target, .. }, true)
                if !is_best && !homes.contains(&target.0) =>
            {
                stats::count("shards moved apart");
                chunk.replicas[shard as usize].server = target.0;
            }
            other => return Err(format!("{other:?} for a chunk on {homes:?} of {servers:?}")),
        }
    }
    Err(format!("the moves do not end: {chunk:?} on {servers:?}"))
}

/// There are six failure domains of two servers each, and chunks have three shards. At most one
/// chunk in fifty may have two shards in one domain.
fn new_chunks_are_spread(rng: &mut Rng) -> Result<(), String> {
    let candidates: Vec<Candidate> = (0..12)
        .map(|id| Candidate {
            server: ServerId(id + 1),
            labels: vec![format!("rack={}", id / 2)],
            free_bytes: rng.range(1 << 34, 1 << 38),
            room_bytes: 1 << 34,
            alive: true,
            draining: false,
        })
        .collect();
    let mut shared = 0;
    let choices = 500;
    for _ in 0..choices {
        let chosen =
            choose(&candidates, 1, 2, &[], rng.u64()).map_err(|error| error.to_string())?;
        let servers: BTreeSet<ServerId> = chosen.iter().copied().collect();
        if servers.len() != 3 {
            return Err(format!("two shards on one server: {chosen:?}"));
        }
        let racks: BTreeSet<u64> = chosen.iter().map(|server| (server.0 - 1) / 2).collect();
        shared += u64::from(racks.len() < 3);
        stats::count("choices");
    }
    if shared * 50 > choices {
        return Err(format!("{shared} of {choices} chunks have two shards in one failure domain"));
    }
    Ok(())
}

/// A chunk has two copies and loses one. The new copy must go to another failure domain than the
/// copy that is left, with at most one exception in fifty repairs.
fn repaired_chunks_are_spread(rng: &mut Rng) -> Result<(), String> {
    let mut servers: BTreeMap<ServerId, ServerView> = (0..6)
        .map(|id| {
            let view = ServerView {
                state: pb::ServerState::Active,
                alive: true,
                labels: vec![format!("rack={}", id / 3)],
                free_bytes: rng.range(1 << 34, 1 << 36),
                room_bytes: 1 << 34,
                ..Default::default()
            };
            (ServerId(id + 1), view)
        })
        .collect();
    let replica = |shard, server| pb::Replica { r#gen: 100 + u64::from(shard), shard, server };
    let mut chunk = pb::Chunk {
        id: 9,
        layout: Some(pb::Layout { data: 1, parity: 1 }),
        replicas: vec![replica(0, 1), replica(1, 4)],
        epoch: 1,
        committed_len: 4096,
        ..pb::Chunk::default()
    };
    chunk.set_state(pb::ChunkState::Sealed);
    servers.get_mut(&ServerId(4)).expect("one of six").state = pb::ServerState::Dead;
    let mut shared = 0;
    let repairs = 500;
    for _ in 0..repairs {
        match plan(&chunk, &servers, &BTreeSet::new(), rng.u64()) {
            Repair::Rebuild { target, .. } => shared += u64::from(target.0 <= 3),
            other => {
                return Err(format!(
                    "a copy is lost and five servers are alive, but the plan is {other:?}"
                ));
            }
        }
    }
    if shared * 50 > repairs {
        return Err(format!(
            "{shared} of {repairs} repairs put both copies into one failure domain"
        ));
    }
    Ok(())
}

/// Eight servers in random states.
fn servers(rng: &mut Rng) -> BTreeMap<ServerId, ServerView> {
    use pb::ServerState::{Active, Dead, Draining};
    let mut view = || ServerView {
        state: *rng.pick(&[Active, Active, Active, Draining, Dead]),
        alive: rng.chance(4, 5),
        labels: vec![],
        free_bytes: 1 << 40,
        room_bytes: *rng.pick(&[1 << 34, 1 << 34, 1 << 34, 40 << 20]),
        ..Default::default()
    };
    (1..=8).map(|id| (ServerId(id), view())).collect()
}

/// A sealed chunk on random ones of eight servers.
fn anywhere(rng: &mut Rng, data: u32, parity: u32) -> pb::Chunk {
    let mut homes: Vec<u64> = (1..=8).collect();
    rng.shuffle(&mut homes);
    let replicas = (0..data + parity).map(|shard| {
        let server = homes[shard as usize];
        pb::Replica { r#gen: 100 + u64::from(shard), shard, server }
    });
    let mut chunk = pb::Chunk {
        id: 9,
        layout: Some(pb::Layout { data, parity }),
        replicas: replicas.collect(),
        epoch: 1,
        committed_len: *rng.pick(&[4096, 64 << 20]),
        ..pb::Chunk::default()
    };
    chunk.set_state(pb::ChunkState::Sealed);
    chunk
}

/// Checks the decisions for a random chunk on random servers, first while it is sealed, then while
/// it is open.
fn random_chunk(rng: &mut Rng) -> Result<(), String> {
    let servers = servers(rng);
    let (data, parity) = *rng.pick(&[(1, 1), (1, 2), (2, 1), (4, 2)]);
    let mut chunk = anywhere(rng, data, parity);
    let bad: BTreeSet<ReplicaKey> =
        chunk.replicas.iter().filter(|_| rng.chance(1, 6)).map(pb::Replica::key).collect();
    stats::add("bad replicas", bad.len() as u64);
    check(&chunk, &servers, &bad, rng.u64())?;
    // The same chunk while it is open. Copies may have been begun on fewer servers than the layout
    // has.
    chunk.set_state(pb::ChunkState::Open);
    if data == 1 {
        chunk.replicas.truncate(2);
    }
    let lost = chunk.replicas.iter().any(|replica| {
        servers[&ServerId(replica.server)].state != pb::ServerState::Active
            || bad.contains(&replica.key())
    });
    let planned = plan(&chunk, &servers, &bad, rng.u64());
    if (planned == Repair::Seal) != lost {
        return Err(format!(
            "{planned:?}; a shard is lost: {lost}; {chunk:?} on {servers:?}, bad {bad:?}"
        ));
    }
    Ok(())
}

/// Whether a server has room for a shard: 8 MiB stay free on the disk that takes it.
fn has_room(chunk: &pb::Chunk, server: &ServerView) -> bool {
    let data = u64::from(chunk.layout.unwrap_or_default().data);
    server.room_bytes > chunk.committed_len / data + (8 << 20)
}

/// A lost shard that can be rebuilt now, because enough others can be read and a server can take
/// it.
fn can_be_rebuilt(
    chunk: &pb::Chunk,
    servers: &BTreeMap<ServerId, ServerView>,
    bad: &BTreeSet<ReplicaKey>,
) -> Option<u32> {
    use pb::ServerState::{Active, Dead};
    let view = |replica: &pb::Replica| &servers[&ServerId(replica.server)];
    let good =
        |replica: &&pb::Replica| view(replica).state != Dead && !bad.contains(&replica.key());
    let layout = chunk.layout.unwrap_or_default();
    let sources = chunk.replicas.iter().filter(good).filter(|replica| view(replica).alive);
    if sources.count() < layout.data as usize {
        return None;
    }
    (0..layout.data + layout.parity).find(|shard| {
        let here = |replica: &&pb::Replica| replica.shard == *shard && good(replica);
        let lost = chunk.replicas.iter().find(here).is_none();
        let free = |server: &ServerId| {
            chunk.replicas.iter().all(|r| r.server != server.0 || r.shard == *shard)
        };
        let able = |server: &ServerId, view: &ServerView| {
            view.alive && view.state == Active && free(server) && has_room(chunk, view)
        };
        lost && servers.iter().any(|(server, view)| able(server, view))
    })
}

/// Compares health and repair of a sealed chunk with the rules.
fn check(
    chunk: &pb::Chunk,
    servers: &BTreeMap<ServerId, ServerView>,
    bad: &BTreeSet<ReplicaKey>,
    seed: u64,
) -> Result<(), String> {
    use pb::ServerState::{Active, Dead};
    let wrong = |what: &str| Err(format!("{what}: {chunk:?} on {servers:?}, bad {bad:?}"));
    let layout = chunk.layout.unwrap_or_default();
    let state = |replica: &pb::Replica| servers[&ServerId(replica.server)].state;
    let good = |replica: &pb::Replica| state(replica) != Dead && !bad.contains(&replica.key());
    let count = chunk.replicas.iter().filter(|replica| good(replica)).count() as i32;
    // Good shards that need not move to another server.
    let settled = chunk.replicas.iter().filter(|r| good(r) && state(r) == Active).count() as u32;
    let found = health(chunk, servers, bad);
    if found.spare != count - layout.data as i32
        || found.missing != layout.data + layout.parity - settled
    {
        return wrong(&format!("{found:?} with {count} good shards, {settled} on active servers"));
    }
    let Repair::Rebuild { shard, target, sources, .. } = plan(chunk, servers, bad, seed) else {
        return match can_be_rebuilt(chunk, servers, bad) {
            Some(shard) => {
                wrong(&format!("the plan does not rebuild shard {shard}, which is possible"))
            }
            None => Ok(()),
        };
    };
    stats::count("rebuilds planned");
    if sources.iter().any(|source| !good(source)) || sources.len() < layout.data as usize {
        return wrong(&format!("shard {shard} is rebuilt from too few or bad shards: {sources:?}"));
    }
    // The state machine refuses a second shard on a server, whether the first one is good or bad.
    let holds = |replica: &pb::Replica| {
        replica.server == target.0 && (good(replica) || replica.shard != shard)
    };
    let to = &servers[&target];
    let able = to.state == Active && to.alive && has_room(chunk, to);
    if chunk.replicas.iter().any(holds) || !able {
        return wrong(&format!("{target} cannot take shard {shard}"));
    }
    let settled = |replica: &&pb::Replica| {
        replica.shard == shard && good(replica) && state(replica) == Active
    };
    match chunk.replicas.iter().find(settled) {
        Some(replica) => wrong(&format!("the plan rebuilds {replica:?}, which is good")),
        None => Ok(()),
    }
}
