//! In which regions the shards of a chunk lie (invariant R1). This narrows the choices of `choose`
//! and `repair`, and moves shards that lie in the wrong region or crowd a failure domain (invariant
//! A10).

use super::choose::{Candidate, NoRoom, choose, choose_one};
use super::domains::Domains;
use super::repair::{Bad, Repair, ServerView, Shards, distinct, plan_on};
use super::tiers::Wish;
use mooseng_core::erasure::Layout;
use mooseng_core::guard;
use mooseng_core::ids::{Generation, ServerId};
use mooseng_core::pb::{self, Policy, region_of};
use std::collections::BTreeMap;

/// The policy of a class, applied to the servers of the cluster.
#[derive(Clone, Copy)]
pub struct Regions<'a> {
    /// The policy.
    pub policy: &'a Policy,
    /// All servers.
    pub servers: &'a BTreeMap<ServerId, ServerView>,
    /// Their failure domains.
    pub domains: &'a Domains,
    /// The kind of disk for the chunk.
    pub wish: Wish<'a>,
}

pub(super) fn servers_of<'a>(replicas: impl IntoIterator<Item = &'a pb::Replica>) -> Vec<ServerId> {
    replicas.into_iter().map(|replica| ServerId(replica.server)).collect()
}

/// Whether the replica's server has another one of this chunk, which a moved disk may have brought.
fn shares_server(chunk: &pb::Chunk, replica: &pb::Replica) -> bool {
    chunk.stored().any(|it| it.server == replica.server && it != replica)
}

impl Regions<'_> {
    pub(super) fn shards<'a>(&'a self, chunk: &'a pb::Chunk, bad: &'a Bad) -> Shards<'a> {
        Shards { chunk, servers: self.servers, bad }
    }

    pub(super) fn region(&self, server: ServerId) -> &str {
        self.servers.get(&server).map_or("", |view| region_of(&view.labels))
    }

    pub(super) fn count_in(&self, region: &str, placed: &[ServerId]) -> usize {
        placed.iter().filter(|server| self.region(**server) == region).count()
    }

    /// Whether the policy lets `shards` shards of a chunk that can lose `spare` lie in this region.
    /// A server without a region may stand in any of them, so it helps no chunk to survive one.
    pub(super) fn allows(&self, region: &str, shards: usize, spare: usize) -> bool {
        if guard!(ALL_SHARDS_IN_ONE_REGION, self.policy.survive_region) {
            return !region.is_empty() && shards <= spare;
        }
        self.policy.home.is_empty() || self.policy.home == region
    }

    /// Of the servers of a chunk with `data` data shards, one whose shard lies against the policy.
    pub fn misplaced(&self, placed: &[ServerId], data: u32) -> Option<ServerId> {
        let spare = placed.len().saturating_sub(data as usize);
        let is_allowed = |region| self.allows(region, self.count_in(region, placed), spare);
        placed.iter().rev().copied().find(|server| !is_allowed(self.region(*server)))
    }

    /// Whether a shard of the chunk lies in a region against the policy.
    pub fn is_misplaced(&self, chunk: &pb::Chunk) -> bool {
        let data = chunk.layout.unwrap_or_default().data;
        self.misplaced(&servers_of(&chunk.replicas), data).is_some()
    }

    /// Whether the chunk is misplaced or crowded, or has two shards on one server. Servers that are
    /// silent, dead or full count as places for its shards, because they may return or get room;
    /// those that are being emptied or are removed do not.
    pub fn is_below_policy(&self, chunk: &pb::Chunk) -> bool {
        let counts = |server| {
            let state = self.servers.get(&server).map(|view| view.state);
            matches!(state, Some(pb::ServerState::Active | pb::ServerState::Dead))
        };
        let set = &chunk.replicas;
        let is_doubled =
            (1..set.len()).any(|at| set[..at].iter().any(|one| one.server == set[at].server));
        chunk.state() != pb::ChunkState::Deleting
            && (is_doubled
                || self.is_misplaced(chunk)
                || self.domains.crowded(chunk, counts).is_some())
    }

    /// All servers as [`ServerView::offer`] gives them, of which only those that pass `test` can be
    /// chosen.
    pub(super) fn candidates(
        &self,
        (kind, can_wait): (&str, bool),
        test: impl Fn(ServerId) -> bool,
    ) -> Vec<Candidate> {
        let all = self.servers.iter().map(|(server, view)| view.offer(*server, kind, can_wait));
        all.map(|one| Candidate { alive: one.alive && test(one.server), ..one }).collect()
    }

    /// A server that the policy allows beside `placed` and that is not in `avoid`: if possible at
    /// home, or in the region `near` if the class has no home.
    fn next(
        &self,
        (placed, avoid): (&[ServerId], &[ServerId]),
        near: &str,
        (parity, length, can_wait): (u32, u64, bool),
        seed: u64,
    ) -> Option<ServerId> {
        let home = if self.policy.home.is_empty() { near } else { &self.policy.home };
        let kinds = |anywhere| self.wish.kinds().map(move |kind| (anywhere, kind));
        [false, true].into_iter().flat_map(kinds).find_map(|(anywhere, kind)| {
            let candidates = self.candidates((kind, can_wait), |server| {
                let region = self.region(server);
                let is_allowed =
                    self.allows(region, self.count_in(region, placed) + 1, parity as usize);
                is_allowed && (anywhere || region == home) && !avoid.contains(&server)
            });
            choose_one(&candidates, placed, length, seed).ok()
        })
    }

    /// [`choose`] for a writer in the region `near`, which may be unknown. If too few servers fit
    /// the policy, others take the remaining shards, so that writers go on.
    pub fn choose(
        &self,
        layout: pb::Layout,
        near: &str,
        avoid: &[ServerId],
        seed: u64,
    ) -> Result<Vec<ServerId>, NoRoom> {
        let data = layout.data as usize;
        let parity = layout.parity as usize;
        let on =
            |kind| choose(&self.candidates((kind, false), |_| true), data, parity, avoid, seed);
        let on_kind = on(self.wish.kind);
        let is_whole = on_kind.as_ref().is_ok_and(|chosen| chosen.len() == data + parity);
        let other = self.wish.kinds().nth(1).filter(|_| !is_whole);
        let anywhere = other.map_or(on_kind, on)?;
        if near.is_empty() && *self.policy == Policy::default() && other.is_none() {
            return Ok(anywhere);
        }
        let mut placed = Vec::new();
        for shard in 0..anywhere.len() as u64 {
            let fitting =
                self.next((&placed, avoid), near, (layout.parity, 0, false), seed ^ (shard << 24));
            placed.extend(
                fitting
                    .or_else(|| anywhere.iter().copied().find(|server| !placed.contains(server))),
            );
        }
        Ok(placed)
    }

    /// [`plan`] with a target that fits the policy. A chunk that has all its shards moves one that
    /// is misplaced, then gets its copies, and then spreads over failure domains.
    pub fn plan(&self, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Repair {
        if let Some(copy) = self.heir(chunk, bad) {
            return Repair::Promote(copy);
        }
        match self.plan_set(chunk, bad, seed) {
            Repair::Nothing => self
                .plan_copies(chunk, bad, seed)
                .or_else(|| self.spread(chunk, bad, seed))
                .unwrap_or(Repair::Nothing),
            Repair::Blocked => self.make_way(chunk, bad, seed).unwrap_or(Repair::Blocked),
            step => step,
        }
    }

    fn plan_set(&self, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Repair {
        let mut steps = self.wish.kinds().map(|kind| plan_on(kind, chunk, self.servers, bad, seed));
        let step = steps.find(|step| *step != Repair::Blocked).unwrap_or(Repair::Blocked);
        if self.servers.values().all(|view| region_of(&view.labels).is_empty()) {
            return step;
        }
        match step {
            Repair::Rebuild { shard, old, target, sources } => {
                let target = self.target(chunk, bad, shard, seed).unwrap_or(target);
                Repair::Rebuild {
                    shard,
                    old,
                    target,
                    sources: self.nearest(chunk, sources, target),
                }
            }
            Repair::Nothing if chunk.state() != pb::ChunkState::Deleting => {
                self.move_one(chunk, bad, seed).unwrap_or(Repair::Nothing)
            }
            other => other,
        }
    }

    fn move_one(&self, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Option<Repair> {
        let data = chunk.layout?.data;
        let from = self.misplaced(&servers_of(&chunk.replicas), data)?;
        let moved = chunk.replicas.iter().find(|replica| replica.server == from.get())?;
        self.moving(chunk, bad, moved, self.target(chunk, bad, moved.shard, seed)?)
    }

    /// The move that spreads a crowded chunk best, of those that servers can take now.
    fn spread(&self, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Option<Repair> {
        self.wish.kinds().find_map(|kind| self.spread_on(kind, chunk, bad, seed))
    }

    /// The same with disks of this kind. No replica leaves the wished kind for that, because it
    /// would be moved back. One that shares its server may, because it cannot return there.
    fn spread_on(&self, kind: &str, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Option<Repair> {
        if chunk.state() == pb::ChunkState::Deleting {
            return None;
        }
        let length = Layout::try_from(&chunk.layout?).ok()?.shard_len(chunk.committed_len);
        let can_take = |server| {
            let offer = self.servers.get(&server).map(|it| it.offer(server, kind, false));
            offer.is_some_and(|it| it.can_take(length))
        };
        let moved = self.domains.crowded(chunk, can_take)?;
        let mut own =
            self.servers.get(&ServerId(moved.server)).into_iter().flat_map(|it| &*it.kinds);
        let leaves_kind = kind != self.wish.kind && own.any(|it| it.kind == self.wish.kind);
        if leaves_kind && !guard!(SCARCE_KIND_KEEPS_SHARDS_TOGETHER, shares_server(chunk, moved)) {
            return None;
        }
        let others = self.shards(chunk, bad).others(moved.shard);
        let from = ServerId(moved.server);
        let taken = servers_of(chunk.stored());
        // A shard that shares its server may leave its region, if no server there can take it.
        let target = [false, true].into_iter().find_map(|anywhere| {
            let candidates = self.candidates((kind, false), |server| {
                (anywhere || self.region(server) == self.region(from)) && !taken.contains(&server)
            });
            choose_one(&candidates, &others, length, seed).ok()
        })?;
        self.moving(chunk, bad, moved, target)
    }

    /// The step that takes a replica or copy off its disk. It goes to another disk of its server if
    /// one has room, which keeps the chunk's failure domains, and otherwise to another server. A
    /// move that `can_wait` leaves the users' room alone.
    pub fn vacate(
        &self,
        (chunk, bad): (&pb::Chunk, &Bad),
        moved: &pb::Replica,
        can_wait: bool,
        seed: u64,
    ) -> Repair {
        let own = ServerId(moved.server);
        match chunk.state() {
            pb::ChunkState::Open => return Repair::Seal,
            // A server that restarts has room again in a moment.
            pb::ChunkState::Sealed if self.servers.get(&own).is_some_and(|it| it.alive) => {}
            _ => return Repair::Nothing,
        }
        let target = self
            .wish
            .kinds()
            .find_map(|kind| self.refuge((chunk, bad), moved, (kind, can_wait), seed));
        target.and_then(|target| self.moving(chunk, bad, moved, target)).unwrap_or(Repair::Blocked)
    }

    /// The replica's own server if that has room on this kind of disk and no other shard, or else
    /// another one of its region.
    fn refuge(
        &self,
        (chunk, bad): (&pb::Chunk, &Bad),
        moved: &pb::Replica,
        offer @ (kind, can_wait): (&str, bool),
        seed: u64,
    ) -> Option<ServerId> {
        let length = Layout::try_from(&chunk.layout?).ok()?.shard_len(chunk.committed_len);
        let own = ServerId(moved.server);
        let taken = servers_of(chunk.stored());
        // The tables refuse a new replica on a server that has another shard.
        let is_doubled = shares_server(chunk, moved);
        if self.servers.get(&own)?.offer(own, kind, can_wait).can_take(length) && !is_doubled {
            return Some(own);
        }
        let near = self
            .candidates(offer, |it| self.region(it) == self.region(own) && !taken.contains(&it));
        choose_one(&near, &self.shards(chunk, bad).others(moved.shard), length, seed).ok()
    }

    /// The step that brings a replica or copy to another disk of the wished kind; `None` if there
    /// is no room.
    pub fn relocate(
        &self,
        (chunk, bad): (&pb::Chunk, &Bad),
        moved: &pb::Replica,
        seed: u64,
    ) -> Option<Repair> {
        self.moving(
            chunk,
            bad,
            moved,
            self.refuge((chunk, bad), moved, (self.wish.kind, true), seed)?,
        )
    }

    pub(super) fn moving(
        &self,
        chunk: &pb::Chunk,
        bad: &Bad,
        moved: &pb::Replica,
        target: ServerId,
    ) -> Option<Repair> {
        if chunk.state() == pb::ChunkState::Open {
            return Some(Repair::SealInTime);
        }
        let sources = self.nearest(chunk, self.shards(chunk, bad).sources()?, target);
        let old = Some(Generation(moved.r#gen));
        if chunk.copies.contains(moved) {
            return Some(Repair::Copy { shard: moved.shard, old, target, sources });
        }
        Some(Repair::Rebuild { shard: moved.shard, old, target, sources })
    }

    /// A server for this shard that fits the policy. Without a home the shard stays in its region,
    /// or else joins the first.
    fn target(&self, chunk: &pb::Chunk, bad: &Bad, shard: u32, seed: u64) -> Option<ServerId> {
        let layout = chunk.layout?;
        let length = Layout::try_from(&layout).ok()?.shard_len(chunk.committed_len);
        let placed = self.shards(chunk, bad).others(shard);
        let before = chunk
            .replicas
            .iter()
            .find(|replica| replica.shard == shard)
            .or(chunk.replicas.first())?;
        let avoid = self.shards(chunk, bad).beside(shard);
        self.next(
            (&placed, &avoid),
            self.region(ServerId(before.server)),
            (layout.parity, length, self.shards(chunk, bad).has(shard)),
            seed,
        )
    }

    /// The sources in the target's region if they suffice, otherwise all.
    pub(super) fn nearest(
        &self,
        chunk: &pb::Chunk,
        sources: Vec<pb::Replica>,
        target: ServerId,
    ) -> Vec<pb::Replica> {
        let mut near = sources.clone();
        near.retain(|replica| self.region(ServerId(replica.server)) == self.region(target));
        let suffice =
            distinct(chunk, near.iter()) >= chunk.layout.unwrap_or_default().data as usize;
        if suffice { near } else { sources }
    }

    /// How many shards of a chunk with this parity the active servers can take within the policy.
    pub fn capacity(&self, parity: u32) -> usize {
        let mut placed = Vec::new();
        for (server, view) in self.servers {
            let region = self.region(*server);
            if view.state == pb::ServerState::Active
                && self.allows(region, self.count_in(region, &placed) + 1, parity as usize)
            {
                placed.push(*server);
            }
        }
        placed.len()
    }
}
