//! The search for history that makes room, against copies of the masters that really give it up
//! (invariant X9).

use super::{Run, SERVERS, copy_of, expect, rows};
use mooseng_core::ids::{LogIndex, Term};
use mooseng_core::limits::{BLOCK_BYTES, CELL_BYTES};
use mooseng_core::pb::{self, proposal::Kind, snapshot_cmd};
use mooseng_namespace::Namespace;
use mooseng_namespace::room::{Lack, Losses, Place, Search, Verdict};
use mooseng_namespace::tables::{Chunks, Counters, Orphans, Purging, Refs, Removals};
use mooseng_sim_world::failure::{Oracle, stuck};
use mooseng_sim_world::stats;
use mooseng_tables::Read;
use std::collections::BTreeSet;

pub const MADE: &str = "bytes that history has freed";
const BLOCK: u64 = BLOCK_BYTES as u64;
const CELL: u64 = CELL_BYTES as u64;

/// The next step of each purge.
pub fn purges(masters: &Namespace) -> Vec<Kind> {
    let inodes = rows::<Orphans>(masters).into_iter().map(|(id, _)| {
        Kind::PurgeInode(pb::PurgeInodeCmd { inode: id.get(), max_extents: 2, lingering: true })
    });
    let snapshots =
        rows::<Purging>(masters).into_iter().map(|(id, _)| snapshot_cmd::Kind::Purge(id));
    inodes
        .chain(
            snapshots.map(|kind| Kind::Snapshot(pb::SnapshotCmd { volume: 0, kind: Some(kind) })),
        )
        .collect()
}

/// The blocks at this place to which anything refers, as server, chunk and number.
fn blocks(masters: &Namespace, place: Place) -> BTreeSet<[u64; 3]> {
    let mut all = BTreeSet::new();
    for ((id, off, ..), row) in rows::<Refs>(masters) {
        let chunk = masters.db().get::<Chunks>(&id).expect("tables").unwrap_or_default();
        // Of 2+1 only whole stripes are freed.
        let (unit, blocks) =
            if chunk.replicas.len() == 2 { (BLOCK, 1) } else { (2 * CELL, CELL / BLOCK) };
        for nth in off / unit * blocks..(off + row.len).div_ceil(unit) * blocks {
            all.extend(chunk.replicas.iter().map(|replica| [replica.server, id.get(), nth]));
        }
    }
    all.retain(|[server, ..]| [Place::Servers, Place::Server(*server)].contains(&place));
    all
}

impl Run {
    /// The search finds exactly the room that all history would make, and gives up less for less
    /// room.
    pub fn search_room(&mut self) {
        self.end_command();
        while let Some(step) = purges(&self.masters).pop() {
            self.propose(step);
        }
        self.end_command();
        let history = self.now().history;
        let automatic =
            history.snapshots.iter().filter(|(_, it)| it.period == pb::Period::Automatic);
        let all = Losses {
            names: history.trash.keys().map(|time| (*time, 0)).collect(),
            snapshots: automatic.map(|(id, it)| (it.volume, *id)).collect(),
            chunks: rows::<Chunks>(&self.masters).into_iter().map(|(id, _)| id).collect(),
        };
        let place = Some(self.rng.below(SERVERS + 1))
            .filter(|id| *id > 0)
            .map_or(Place::Servers, Place::Server);
        let most = self.freed_by(&all, place);
        let lack = |place, bytes| Lack { place, least: bytes, wanted: bytes };
        let too_much = lack(place, most + 1);
        let nowhere = lack(Place::Server(99), 1);
        expect(too_much, self.search(&[too_much], 1), None);
        expect(
            "two lacks, of which one cannot be met",
            self.search(&[nowhere, lack(place, 1)], 2),
            None,
        );
        stats::add(MADE, most);
        for bytes in [most, most / 3].into_iter().filter(|bytes| *bytes > 0) {
            let lack = Lack { least: self.rng.range(1, bytes), ..lack(place, bytes) };
            let losses = self.search(&[too_much, lack, nowhere], 1).unwrap_or_default();
            expect(
                ("whether only automatic snapshots go in", &losses),
                losses.snapshots.is_subset(&all.snapshots),
                true,
            );
            expect(
                ("whether this makes the room", lack, &losses),
                self.freed_by(&losses, place) >= bytes,
                true,
            );
            expect(("alone", lack), self.search(&[lack], 1).as_ref(), Some(&losses));
            let with_bytes = losses.names.values().any(|bytes| *bytes > 0);
            expect(
                ("whether names take bytes along", &losses),
                with_bytes,
                !losses.names.is_empty(),
            );
            let is_there = |id| {
                self.view().get::<Chunks>(id).expect("tables").is_some_and(|it| {
                    it.replicas.iter().any(|one| place == Place::Server(one.server))
                })
            };
            expect(
                ("whether all chunks lie there", lack, &losses),
                place == Place::Servers || losses.chunks.iter().all(is_there),
                true,
            );
            let counted = |(time, bytes): (&u64, &u64)| {
                [0, self.now().tree.node(history.trash[time].ino).content.stored()].contains(bytes)
            };
            expect(
                ("whether the names have these bytes", &losses),
                losses.names.iter().all(counted),
                true,
            );
        }
        self.search_tables(&all);
    }

    /// For room in the tables the oldest history goes first.
    fn search_tables(&self, all: &Losses) {
        let [first, whole] = [1, u64::MAX].map(|wanted| {
            self.search(&[Lack { place: Place::Tables, least: 1, wanted }], 1).unwrap_or_default()
        });
        expect(
            "all room in the tables",
            Vec::from_iter(whole.names.keys()),
            Vec::from_iter(all.names.keys()),
        );
        let kept = self.view().get::<Counters>(&0).expect("tables").unwrap_or_default().trash_bytes;
        expect("the bytes of all names", whole.names.values().sum(), kept);
        let name = all.names.keys().next().filter(|_| first.snapshots.is_empty());
        expect("one byte in the tables", Vec::from_iter(first.names.keys()), Vec::from_iter(name));
        let oldest = all.names.keys().next().unwrap_or(&u64::MAX);
        expect(
            ("whether the oldest goes", &first),
            first.snapshots.iter().all(|(_, id)| self.taken[id].time_ns <= *oldest),
            true,
        );
    }

    /// `None` if the search is hopeless.
    fn search(&self, lacks: &[Lack], count: usize) -> Option<Losses> {
        let mut search = Search::new(self.view(), lacks, count).expect("tables");
        for steps in 1..10_000 {
            match search.step(self.view()).expect("tables") {
                Verdict::Unfinished => {}
                Verdict::Hopeless => return None,
                Verdict::Found(losses) => {
                    let is_shrunk = mooseng_core::marks::fault("size");
                    expect(
                        "whether steps are short",
                        !is_shrunk || 3 * steps >= losses.names.len(),
                        true,
                    );
                    return Some(losses);
                }
            }
        }
        stuck(Oracle::Availability, format!("the search for {lacks:?} does not end"))
    }

    /// The bytes at the place that a copy of the masters frees in the chunks of these losses.
    fn freed_by(&self, losses: &Losses, place: Place) -> u64 {
        let mut copy = copy_of(self.view());
        let snapshots = self.now().history.snapshots;
        let names = losses
            .names
            .keys()
            .map(|time| pb::usage_cmd::Kind::GiveUp(pb::GiveUpCmd { times: vec![7, *time] }));
        let mut left =
            Vec::from_iter(names.map(|kind| Kind::Usage(pb::UsageCmd { kind: Some(kind) })));
        left.extend(losses.snapshots.iter().map(|(volume, id)| {
            let kind = Some(snapshot_cmd::Kind::Delete(snapshots[id].name.clone().into()));
            Kind::Snapshot(pb::SnapshotCmd { volume: *volume, kind })
        }));
        while !left.is_empty() {
            let proposals =
                left.into_iter().map(|kind| pb::Proposal { kind: Some(kind) }).collect();
            let command = pb::Command { proposals, ..*self.log.last().expect("a command") };
            copy.apply(Term(1), LogIndex(self.log.len() as u64), &command).expect("tables");
            left = purges(&copy);
        }
        expect(
            "the names that are left",
            rows::<Removals>(&copy).len() + losses.names.len(),
            rows::<Removals>(&self.masters).len(),
        );
        let freed = &blocks(&self.masters, place) - &blocks(&copy, place);
        freed
            .iter()
            .filter(|[_, chunk, _]| losses.chunks.iter().any(|id| id.get() == *chunk))
            .count() as u64
            * BLOCK
    }
}
