//! Decides the next step that brings a chunk to full redundancy.

use super::choose::{Candidate, choose_one};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{Generation, ReplicaKey, ServerId};
use mooseng_core::{debug_invariant, guard, pb};
use std::collections::{BTreeMap, BTreeSet};

/// The replicas of a chunk that were found damaged or too short and are not replaced yet.
pub(super) type Bad = BTreeSet<ReplicaKey>;

/// The space on a server's working disks of one kind, bytes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Room {
    /// The kind.
    pub kind: String,
    /// See [`ServerView::free_bytes`].
    pub free_bytes: u64,
    /// See [`ServerView::room_bytes`].
    pub room_bytes: u64,
    /// See [`ServerView::spare_bytes`].
    pub spare_bytes: u64,
}

/// A chunkserver as repair sees it.
#[derive(Clone, Debug, Default)]
pub struct ServerView {
    /// Its committed state.
    pub state: pb::ServerState,
    /// The leader has heard from the server lately.
    pub alive: bool,
    /// Failure domains of the server.
    pub labels: Vec<String>,
    /// Free bytes on all its working disks together.
    pub free_bytes: u64,
    /// Free bytes on its emptiest disk.
    pub room_bytes: u64,
    /// The part of these that a move must leave to users.
    pub spare_bytes: u64,
    /// The same for each kind of its working disks.
    pub kinds: std::sync::Arc<[Room]>,
    /// All these disks have had many errors, so the server is the last choice.
    pub is_ailing: bool,
}

impl ServerView {
    /// Whether replicas on this server count as good. A silent server's do, until a command
    /// declares the server dead.
    pub fn counts(&self) -> bool {
        matches!(self.state, pb::ServerState::Active | pb::ServerState::Draining)
    }

    /// The server with only its disks of this kind, or with all if that is empty. A move
    /// `can_wait`, and gets less room.
    pub fn offer(&self, server: ServerId, kind: &str, can_wait: bool) -> Candidate {
        let (free_bytes, room_bytes, spare_bytes) =
            match self.kinds.iter().find(|it| it.kind == kind) {
                _ if kind.is_empty() => (self.free_bytes, self.room_bytes, self.spare_bytes),
                // The caller may have lowered the server's weight.
                Some(it) => (it.free_bytes.min(self.free_bytes), it.room_bytes, it.spare_bytes),
                None => (0, 0, 0),
            };
        let kept = if guard!(DRAIN_TAKES_LAST_ROOM, can_wait) { spare_bytes } else { 0 };
        Candidate {
            free_bytes: if self.is_ailing { 0 } else { free_bytes },
            room_bytes: room_bytes.saturating_sub(kept),
            ..self.candidate(server)
        }
    }

    /// The server as placement sees it.
    pub fn candidate(&self, server: ServerId) -> Candidate {
        Candidate {
            server,
            labels: self.labels.clone(),
            free_bytes: if self.is_ailing { 0 } else { self.free_bytes },
            room_bytes: self.room_bytes,
            alive: self.alive && self.state == pb::ServerState::Active,
            draining: self.state == pb::ServerState::Draining,
        }
    }
}

/// How far a chunk is from losing data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Health {
    /// Number of good shards beyond the `k` that reading needs. If it is negative, the chunk cannot
    /// be read.
    pub spare: i32,
    /// Number of shards that must be rebuilt or moved.
    pub missing: u32,
}

/// The next step for a chunk.
#[derive(Clone, Debug, PartialEq)]
pub enum Repair {
    /// The chunk has full redundancy.
    Nothing,
    /// Seal the chunk at its committed length, because it is open and has lost a replica.
    Seal,
    /// Seal the chunk when its writer has had time to fill it. It is open and was begun with fewer
    /// copies than its layout has, and a server could take another copy now.
    SealInTime,
    /// Build the shard on `target` from the sources, then commit the change of replicas.
    Rebuild {
        /// The shard to build.
        shard: u32,
        /// The replica that the new one replaces; `None` if the shard has none.
        old: Option<Generation>,
        /// The server that builds it.
        target: ServerId,
        /// Good replicas on servers that answer, for the target to read from.
        sources: Vec<pb::Replica>,
    },
    /// Seal the chunk if its writer does not, because only a sealed chunk is copied to other
    /// regions.
    SealToCopy,
    /// As `Rebuild`, but the new replica is a copy in another region, and `old` is one too
    /// (invariant R3).
    Copy {
        /// The data shard to copy.
        shard: u32,
        /// The copy that the new one replaces.
        old: Option<Generation>,
        /// The server that builds it.
        target: ServerId,
        /// Good replicas and copies on servers that answer.
        sources: Vec<pb::Replica>,
    },
    /// Put this copy into the place of its shard's replica.
    Promote(pb::Replica),
    /// Delete this copy.
    Discard(pb::Replica),
    /// Wait: too few servers with good shards answer, or no server can take a new shard.
    Blocked,
}

impl Repair {
    /// Asserts that this step is safe for the chunk, whichever planner has chosen it.
    pub fn check(&self, chunk: &pb::Chunk) {
        let id = chunk.id;
        match self {
            Repair::Nothing | Repair::Blocked => {}
            Repair::Seal | Repair::SealInTime | Repair::SealToCopy => {
                debug_invariant!(chunk.state() == pb::ChunkState::Open, "chunk {id} is not open");
            }
            Repair::Promote(copy) | Repair::Discard(copy) => {
                debug_invariant!(chunk.copies.contains(copy), "chunk {id} has no copy {copy:?}");
            }
            Repair::Rebuild { shard, old, target, sources }
            | Repair::Copy { shard, old, target, sources } => {
                let is_old = |it: &&pb::Replica| Some(Generation(it.r#gen)) == *old;
                let needed = chunk.layout.unwrap_or_default().data as usize;
                debug_invariant!(
                    chunk.state() == pb::ChunkState::Sealed,
                    "chunk {id} is copied, but not sealed"
                );
                debug_invariant!(
                    sources.iter().all(|source| chunk.stored().any(|it| it == source)),
                    "a source is no replica of chunk {id}"
                );
                debug_invariant!(
                    distinct(chunk, sources.iter()) >= needed
                        || sources.iter().any(|it| it.shard == *shard),
                    "shard {shard} of chunk {id} cannot be built from {sources:?}"
                );
                debug_invariant!(
                    old.is_none() || chunk.stored().filter(is_old).any(|it| it.shard == *shard),
                    "shard {shard} of chunk {id} would replace another shard"
                );
                debug_invariant!(
                    chunk.stored().all(|it| it.server != target.get() || is_old(&it)),
                    "{target} would have two replicas of chunk {id}"
                );
            }
        }
    }
}

/// How much redundancy a chunk has.
pub fn health(chunk: &pb::Chunk, servers: &BTreeMap<ServerId, ServerView>, bad: &Bad) -> Health {
    let shards = Shards { chunk, servers, bad };
    let layout = chunk.layout.unwrap_or_default();
    let width = layout.data + layout.parity;
    let good = distinct(chunk, shards.good_stored());
    let settled = shards.settled();
    let count = |shards: usize| u32::try_from(shards).unwrap_or(u32::MAX);
    Health {
        spare: count(good).cast_signed() - layout.data.cast_signed(),
        missing: width.saturating_sub(count(settled.len())),
    }
}

/// How many of these replicas help to read the chunk: all if it is stored as copies, otherwise one
/// of each shard.
pub fn distinct<'a>(chunk: &pb::Chunk, replicas: impl Iterator<Item = &'a pb::Replica>) -> usize {
    if chunk.layout.is_some_and(|layout| layout.data == 1) {
        return replicas.count();
    }
    replicas.map(|replica| replica.shard).collect::<BTreeSet<u32>>().len()
}

/// The next step for a chunk; `seed` breaks ties between targets.
pub fn plan(
    chunk: &pb::Chunk,
    servers: &BTreeMap<ServerId, ServerView>,
    bad: &Bad,
    seed: u64,
) -> Repair {
    plan_on("", chunk, servers, bad, seed)
}

/// [`plan`] with disks of this kind.
pub(super) fn plan_on(
    kind: &str,
    chunk: &pb::Chunk,
    servers: &BTreeMap<ServerId, ServerView>,
    bad: &Bad,
    seed: u64,
) -> Repair {
    if chunk.state() == pb::ChunkState::Deleting || health(chunk, servers, bad).missing == 0 {
        return Repair::Nothing;
    }
    let shards = Shards { chunk, servers, bad };
    let open = chunk.state() == pb::ChunkState::Open;
    let lost = shards.settled().len() < chunk.replicas.len();
    if open && lost {
        return Repair::Seal;
    }
    let layout = chunk.layout.unwrap_or_default();
    let Some(sources) = shards.sources() else { return Repair::Blocked };
    let length = Layout::try_from(&layout).map_or(0, |l| l.shard_len(chunk.committed_len));
    // The first missing shard that some server can take. Which servers can take a shard differs
    // from shard to shard.
    let placed = shards.missing().into_iter().find_map(|shard| {
        let taken = shards.beside(shard);
        let all = servers.iter().map(|(server, view)| view.offer(*server, kind, shards.has(shard)));
        let candidates: Vec<Candidate> = all
            .map(|one| Candidate { alive: one.alive && !taken.contains(&one.server), ..one })
            .collect();
        choose_one(&candidates, &shards.others(shard), length, seed)
            .ok()
            .map(|target| (shard, target))
    });
    let Some((shard, target)) = placed else { return Repair::Blocked };
    if open {
        return Repair::SealInTime;
    }
    let old = chunk.replicas.iter().find(|r| r.shard == shard).map(|r| Generation(r.r#gen));
    Repair::Rebuild { shard, old, target, sources }
}

/// The shards of a chunk, with the facts that decide which of their replicas are good.
#[derive(Clone, Copy)]
pub(super) struct Shards<'a> {
    pub chunk: &'a pb::Chunk,
    pub servers: &'a BTreeMap<ServerId, ServerView>,
    pub bad: &'a Bad,
}

impl<'a> Shards<'a> {
    /// Good replicas and copies on servers that answer; `None` if they do not suffice to read the
    /// chunk.
    pub fn sources(self) -> Option<Vec<pb::Replica>> {
        let answers = |replica: &&pb::Replica| self.servers[&ServerId(replica.server)].alive;
        let found: Vec<pb::Replica> = self.good_stored().filter(answers).copied().collect();
        (distinct(self.chunk, found.iter()) >= self.chunk.layout?.data as usize).then_some(found)
    }

    /// Servers that cannot take this shard, because a server holds at most one shard of a chunk:
    /// those with a copy or a replica of another shard, and those with a good replica of this one.
    /// A server whose replica of this shard is bad can take the new one, which replaces the bad
    /// one.
    pub fn beside(self, shard: u32) -> Vec<ServerId> {
        let others = self.chunk.replicas.iter().filter(|r| r.shard != shard);
        let good = self.good_replicas();
        others.chain(good).chain(&self.chunk.copies).map(|r| ServerId(r.server)).collect()
    }

    /// The servers with good replicas of the other shards, whose failure domains this shard should
    /// avoid.
    pub fn others(self, shard: u32) -> Vec<ServerId> {
        let others = self.good_replicas().filter(|replica| replica.shard != shard);
        others.map(|replica| ServerId(replica.server)).collect()
    }

    /// Whether the shard has a good replica, which may have to move.
    pub fn has(self, shard: u32) -> bool {
        self.good_replicas().any(|replica| replica.shard == shard)
    }

    fn good_replicas(self) -> impl Iterator<Item = &'a pb::Replica> {
        self.chunk.replicas.iter().filter(move |replica| is_good(replica, self.servers, self.bad))
    }

    /// The good replicas and copies.
    pub fn good_stored(self) -> impl Iterator<Item = &'a pb::Replica> {
        self.chunk.stored().filter(move |replica| is_good(replica, self.servers, self.bad))
    }

    /// Shards with a good replica on an active server: they need neither be rebuilt nor moved.
    pub fn settled(self) -> BTreeSet<u32> {
        let settled = self
            .good_replicas()
            .filter(|r| self.servers[&ServerId(r.server)].state == pb::ServerState::Active);
        settled.map(|r| r.shard).collect()
    }

    /// Shards without a good replica on an active server. Those without any good replica come
    /// first. The others are good but on draining servers, so they only have to move.
    fn missing(self) -> Vec<u32> {
        let layout = self.chunk.layout.unwrap_or_default();
        let settled = self.settled();
        let draining: BTreeSet<u32> = self
            .good_replicas()
            .map(|r| r.shard)
            .filter(|shard| !settled.contains(shard))
            .collect();
        let width = layout.data + layout.parity;
        let lost = (0..width).filter(|s| !settled.contains(s) && !draining.contains(s));
        lost.chain(draining.iter().copied()).collect()
    }
}

pub(super) fn is_good(
    replica: &pb::Replica,
    servers: &BTreeMap<ServerId, ServerView>,
    bad: &Bad,
) -> bool {
    servers.get(&ServerId(replica.server)).is_some_and(|server| {
        let lost = !server.counts() || bad.contains(&replica.key());
        !guard!(DEAD_REPLICAS_COUNTED, lost)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(count: u64) -> BTreeMap<ServerId, ServerView> {
        (1..=count)
            .map(|id| {
                let view = ServerView {
                    state: pb::ServerState::Active,
                    alive: true,
                    free_bytes: 1 << 40,
                    room_bytes: 1 << 40,
                    ..Default::default()
                };
                (ServerId(id), view)
            })
            .collect()
    }

    fn chunk(data: u32, parity: u32) -> pb::Chunk {
        let mut chunk = pb::Chunk {
            id: 9,
            layout: Some(pb::Layout { data, parity }),
            replicas: (0..data + parity)
                .map(|shard| pb::Replica { r#gen: 100, shard, server: u64::from(shard) + 1 })
                .collect(),
            epoch: 1,
            committed_len: 4096,
            ..Default::default()
        };
        chunk.set_state(pb::ChunkState::Sealed);
        chunk
    }

    #[test]
    fn a_chunk_with_full_redundancy_needs_nothing() {
        let none = BTreeSet::new();
        assert_eq!(plan(&chunk(1, 1), &servers(3), &none, 1), Repair::Nothing);
        assert_eq!(health(&chunk(1, 1), &servers(3), &none), Health { spare: 1, missing: 0 });
    }

    #[test]
    fn a_copy_on_a_dead_server_is_rebuilt_on_one_without_a_copy() {
        let mut all = servers(3);
        all.get_mut(&ServerId(2)).unwrap().state = pb::ServerState::Dead;
        let Repair::Rebuild { shard, old, target, sources } =
            plan(&chunk(1, 1), &all, &BTreeSet::new(), 1)
        else {
            panic!("no rebuild is planned")
        };
        assert_eq!((shard, old, target), (1, Some(Generation(100)), ServerId(3)));
        assert_eq!(sources.len(), 1);
        assert_eq!(sources[0].server, 1);
    }

    #[test]
    fn silence_alone_starts_no_repair_and_open_chunks_are_sealed_first() {
        let mut all = servers(3);
        all.get_mut(&ServerId(2)).unwrap().alive = false;
        assert_eq!(plan(&chunk(1, 1), &all, &BTreeSet::new(), 1), Repair::Nothing);
        all.get_mut(&ServerId(2)).unwrap().state = pb::ServerState::Dead;
        let mut open = chunk(1, 1);
        open.set_state(pb::ChunkState::Open);
        assert_eq!(plan(&open, &all, &BTreeSet::new(), 1), Repair::Seal);
    }

    #[test]
    fn an_open_chunk_with_fewer_copies_is_sealed_in_time() {
        let mut all = servers(3);
        let none = BTreeSet::new();
        let mut open = chunk(1, 2);
        open.set_state(pb::ChunkState::Open);
        open.replicas.truncate(2);
        assert_eq!(plan(&open, &all, &none, 1), Repair::SealInTime, "the third copy could be made");
        all.get_mut(&ServerId(3)).unwrap().alive = false;
        assert_eq!(plan(&open, &all, &none, 1), Repair::Blocked);
        assert_eq!(
            plan(
                &open,
                &all,
                &BTreeSet::from([ReplicaKey { generation: Generation(100), shard: 0 }]),
                1
            ),
            Repair::Seal,
            "a copy is damaged"
        );
        all.get_mut(&ServerId(2)).unwrap().state = pb::ServerState::Draining;
        assert_eq!(plan(&open, &all, &none, 1), Repair::Seal, "a copy has to move");
    }

    #[test]
    fn a_corrupt_replica_may_be_rebuilt_on_its_own_server() {
        let all = servers(2);
        let bad = BTreeSet::from([ReplicaKey { generation: Generation(100), shard: 0 }]);
        let Repair::Rebuild { shard: 0, target: ServerId(1), .. } =
            plan(&chunk(1, 1), &all, &bad, 1)
        else {
            panic!("no rebuild is planned on the same server")
        };
    }

    #[test]
    fn repair_waits_while_too_few_shards_are_left() {
        let mut all = servers(7);
        for id in 1..=3 {
            all.get_mut(&ServerId(id)).unwrap().state = pb::ServerState::Dead;
        }
        assert_eq!(plan(&chunk(4, 2), &all, &BTreeSet::new(), 1), Repair::Blocked);
        assert_eq!(health(&chunk(4, 2), &all, &BTreeSet::new()), Health { spare: -1, missing: 3 });
    }

    #[test]
    fn a_shard_on_a_draining_server_moves_and_counts_until_then() {
        let mut all = servers(3);
        all.get_mut(&ServerId(1)).unwrap().state = pb::ServerState::Draining;
        assert_eq!(health(&chunk(1, 1), &all, &BTreeSet::new()), Health { spare: 1, missing: 1 });
        let Repair::Rebuild { shard: 0, target: ServerId(3), sources, .. } =
            plan(&chunk(1, 1), &all, &BTreeSet::new(), 1)
        else {
            panic!("no move is planned")
        };
        assert_eq!(sources.len(), 2);
    }
}
