//! The mover meets one case after another in a quiet cluster (invariant U6).
//!
//! Checked (O6, O18): it moves the bytes that should move, once, in jobs of about a chunk and
//! within the limit of speed, and no others; `status` says what waits; it leaves no session behind.
//! Not checked: faults (`everything`).

use super::load::{PATIENCE, with_mount};
use super::{insist, set, status};
use mooseng_client::Client;
use mooseng_core::ids::{InodeId, ROOT, SessionId};
use mooseng_core::pb::{self, admin_call::Call, upkeep_cmd::Kind};
use mooseng_core::seam::Mutex;
use mooseng_namespace::tables::{Chunks, Inodes, Refs, Sessions};
use mooseng_raft::Applied;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::Applies;
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{plan, stats, trace};
use mooseng_tables::Read;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "mover_thrift",
    about: "the mover moves what pays or was asked for, once, and nothing else",
    seeds: 2,
    limit: Duration::from_secs(900),
    must_count: &[CHECKED],
    run: |seed| Box::pin(run(seed)),
};

const CHECKED: &str = "cases of the mover checked";
const BLOCK: u64 = 4096;
const CODED: pb::Layout = pb::Layout { data: 2, parity: 1 };
const COPIES: pb::Layout = pb::Layout { data: 1, parity: 1 };
const UNLIMITED: Kind = Kind::MoveBytesPerSecond(1 << 30);

/// The blocks in each donor since the last case.
#[derive(Default)]
struct Jobs(Mutex<BTreeMap<InodeId, u64>>);

impl Applies for Jobs {
    fn applied(&self, _: &str, applied: &Applied<'_>) {
        let all = applied.tables.range::<Inodes>(&ROOT, None).flatten();
        let donors = Vec::from_iter(all.filter(|(_, row)| row.donor && row.pins > 0));
        within("donors at once", donors.len() as u64, 0..=2);
        self.0.lock().extend(
            donors.into_iter().map(|(id, row)| (id, row.attr.unwrap_or_default().size / BLOCK)),
        );
    }
}

fn within(what: &str, found: u64, right: RangeInclusive<u64>) {
    if !right.contains(&found) {
        violation(Oracle::Redundancy, format!("{what}: {found}, where {right:?} are right"));
    }
}

struct Cases {
    day: Day,
    jobs: Arc<Jobs>,
}

async fn run(seed: u64) {
    let cases = Cases {
        day: CalmDay::new(seed).clocks_off_ms(50).patience(PATIENCE).prepare(),
        jobs: Arc::default(),
    };
    cases.day.cluster.appliers.add(cases.jobs.clone());
    plan::choose_point("size: mooseng_mover::CHUNKS_AT_ONCE", Ratio::ALWAYS);
    super::form_with_movers(&cases.day, seed / 2).await;
    if seed % 2 == 1 { cases.compactions().await } else { cases.conversions().await }
}

/// Writes a file of so many blocks. Each piece is synced, so that all take one lane.
async fn write(client: &Arc<Client>, name: &str, blocks: u64) {
    let (_, handle) = create(client, name).await;
    for at in (0..blocks).step_by(8) {
        let piece = vec![1; (8.min(blocks - at) * BLOCK) as usize];
        calm(client.write(handle, at * BLOCK, piece.into()).await);
        calm(client.fsync(handle, false).await);
    }
    client.release(handle).await;
}

/// Makes a hole of so many bytes at the beginning of each of these blocks.
async fn punch(client: &Arc<Client>, name: &str, blocks: std::ops::Range<u64>, bytes: u64) {
    let (_, handle) = create(client, name).await;
    for block in blocks {
        calm(client.punch(handle, (block * BLOCK, bytes), true, false).await);
    }
    client.release(handle).await;
}

async fn convert(client: &Arc<Client>, name: &str, class: u32) {
    calm(
        client
            .convert(InodeId(calm(client.lookup(ROOT, name.as_bytes()).await).inode), class)
            .await,
    );
}

impl Cases {
    /// Lets a mount work while moves are paused. If it `stays`, so does its open chunk.
    async fn prepare(
        &self,
        stays: bool,
        work: impl AsyncFn(&Arc<Client>) + Clone + Send + Sync + 'static,
    ) {
        set(&self.day, Kind::MoveBytesPerSecond(0)).await;
        let number = 10 + self.day.world.names(mooseng_sim_world::world::Role::Client).len() as u32;
        let program = move |mut machine: Machine| {
            let work = work.clone();
            // The mount would merge small extents by itself.
            Arc::make_mut(&mut machine.config.limits).compact_after = PATIENCE * 10;
            async move {
                let client = machine.mount().await;
                work(&client).await;
                if !stays {
                    calm(client.shutdown().await);
                }
                client
            }
        };
        self.day.program(number, program).ends(PATIENCE, "a mount does not finish").await;
    }

    /// Lets the mover work until it must be at rest, and compares its jobs and their blocks.
    async fn moves(&self, case: &str, jobs: RangeInclusive<u64>, blocks: RangeInclusive<u64>) {
        trace::line("-", case);
        set(&self.day, UNLIMITED).await;
        sleep(Duration::from_secs(8)).await;
        let done = std::mem::take(&mut *self.jobs.0.lock());
        let left = self.waiting().await;
        within(&format!("{case}: jobs"), done.len() as u64, jobs);
        within(&format!("{case}: blocks"), done.values().sum(), blocks);
        let view = self.day.cluster.calm_view(&self.day.world);
        let mut sessions = view.range::<Sessions>(&SessionId(0), None).flatten();
        if left != (0, false) || sessions.any(|(_, it)| it.host == "(mover)" && !it.ended) {
            violation(
                Oracle::Redundancy,
                format!("{case}: the mover keeps its session, or has {left:?} left"),
            );
        }
        stats::count(CHECKED);
    }

    /// The blocks that wait, and whether `status` names an obstacle.
    async fn waiting(&self) -> (u64, bool) {
        let shown = status(&self.day).await.upkeep.unwrap_or_default();
        (shown.moving_bytes / BLOCK, !shown.moving_obstacle.is_empty())
    }

    async fn compactions(&self) {
        // Each file has a chunk of its own: its blocks, those that it loses whole, and the bytes
        // that each other one loses.
        for (case, is_open, [blocks, whole, bytes], moved) in [
            ("holes free whole blocks", false, [60, 40, 0], 0),
            ("a seal lets holes free whole blocks", true, [60, 40, 0], 0),
            ("less than a tenth is wasted", false, [60, 0, 310], 0),
            ("few bytes are wasted", false, [5, 0, 2_000], 0),
            ("a quarter is wasted beside a hole", false, [60, 20, 1_024], 30),
            ("a quarter of an open chunk is wasted", true, [60, 0, 1_024], 45),
        ] {
            self.prepare(is_open, async move |client| {
                write(client, case, blocks).await;
                punch(client, case, blocks - whole..blocks, BLOCK).await;
                punch(client, case, 0..blocks - whole, bytes).await;
            })
            .await;
            self.moves(case, moved.min(1)..=moved.min(1), moved..=moved).await;
        }
        // While a chunk keeps losing bytes, it moves only if it is sealed and that frees more than
        // it writes.
        for (case, is_open, bytes, early) in [
            ("a quarter", false, 1_024, 0),
            ("most", false, 3_072, 1),
            ("most, open", true, 3_072, 0),
        ] {
            self.prepare(is_open, async move |client| {
                write(client, case, 60).await;
                punch(client, case, 0..60, bytes).await;
            })
            .await;
            set(&self.day, UNLIMITED).await;
            with_mount(&self.day, async move |client| {
                for block in 0..8 {
                    punch(&client, case, block..block + 1, bytes + 1).await;
                    sleep(Duration::from_millis(500)).await;
                }
            })
            .await;
            within(
                &format!("{case}: jobs meanwhile"),
                self.jobs.0.lock().len() as u64,
                early..=early,
            );
            let live = 60 * (BLOCK - bytes) / BLOCK;
            self.moves(case, 1..=1, live..=live).await;
        }
    }

    async fn conversions(&self) {
        for (name, layout) in [("coded", CODED), ("copied", COPIES)] {
            let new = pb::CreateClassRequest {
                name: name.to_owned(),
                layout: Some(layout),
                ..Default::default()
            };
            insist(&self.day, Call::CreateClass(new)).await;
        }
        self.prepare(true, async |client| {
            write(client, "small", 20).await;
            write(client, "stays", 3).await;
            convert(client, "small", 1).await;
        })
        .await;
        set(&self.day, UNLIMITED).await;
        sleep(Duration::from_millis(1_500)).await;
        within("copies of too few bytes for a stripe", self.blocks_in(1, COPIES), 20..=20);
        self.moves("a small file in an open chunk", 1..=1, 20..=20).await;
        for nth in 0..12 {
            self.prepare(false, async move |client| {
                write(client, &format!("f{nth}"), 10).await;
                punch(client, &format!("f{nth}"), 0..1, 100).await;
                convert(client, &format!("f{nth}"), 2).await;
            })
            .await;
        }
        self.moves("files of many chunks", 2..=2, 120..=120).await;
        within("blocks that stay aligned", self.blocks_in(2, COPIES), 120..=120);
        self.convert_slowly().await;
        self.prepare(true, async |client| {
            calm(client.convert(ROOT, 1).await);
            write(client, "tail", 12).await;
        })
        .await;
        self.moves("copies that fill a stripe together", 1..=1, 32..=32).await;
        within("coded blocks", self.blocks_in(1, CODED), 416..=416);
        self.convert_beside_donor().await;
        self.convert_late_bytes().await;
    }

    /// A mount commits bytes in the old class, after the mover has found none for the request.
    async fn convert_late_bytes(&self) {
        let program = |mut machine: Machine| async move {
            Arc::make_mut(&mut machine.config.limits).inodes_held_max = 0;
            let client = machine.mount().await;
            let other = machine.mount().await;
            let world = machine.world();
            let own = ["c1".to_owned()];
            let servers = world.names(mooseng_sim_world::world::Role::Chunkserver);
            calm(client.convert(ROOT, 0).await);
            world.cut(&own, &servers);
            let converts = async {
                sleep(Duration::from_secs(1)).await;
                convert(&other, "late", 2).await;
                sleep(Duration::from_secs(8)).await;
                world.join(&own, &servers);
            };
            tokio::join!(write(&client, "late", 5), converts);
            sleep(Duration::from_secs(8)).await;
        };
        self.day.program(1, program).ends(PATIENCE, "the late bytes are not written").await;
        within("blocks after a late commit", self.blocks_in(2, COPIES), 125..=125);
    }

    /// The master dies just after a move, so the donor stays until its session ends. A request of
    /// that time outlasts it.
    async fn convert_beside_donor(&self) {
        self.prepare(false, async |client| convert(client, "stays", 2).await).await;
        set(&self.day, UNLIMITED).await;
        while self.blocks_in(2, COPIES) == 120 {
            sleep(Duration::from_millis(1)).await;
        }
        self.day.world.kill("m1");
        self.day.world.restart("m1").await;
        with_mount(&self.day, async |client| convert(&client, "stays", 0).await).await;
        sleep(self.day.world.limits().session_ttl * 3).await;
        within("blocks that have gone back to their class", self.blocks_in(0, COPIES), 3..=3);
    }

    /// A request outlasts a pause, and is then carried out at 64 blocks a second.
    async fn convert_slowly(&self) {
        self.prepare(false, async |client| {
            write(client, "large", 384).await;
            convert(client, "large", 1).await;
        })
        .await;
        sleep(Duration::from_secs(6)).await;
        let (blocks, is_held_up) = self.waiting().await;
        within("blocks that wait for a named obstacle", blocks * u64::from(is_held_up), 384..=384);
        set(&self.day, Kind::MoveBytesPerSecond(64 * BLOCK)).await;
        sleep(Duration::from_secs(3)).await;
        within("blocks that wait after half of the time", self.waiting().await.0, 64..=320);
        self.moves("a large file", 6..=6, 384..=384).await;
    }

    /// The blocks of the extents that begin at a block of a chunk with this class and layout.
    fn blocks_in(&self, class: u32, layout: pb::Layout) -> u64 {
        let view = self.day.cluster.calm_view(&self.day.world);
        let fits = |id| {
            view.get::<Chunks>(&id)
                .expect("tables")
                .is_some_and(|it| (it.class, it.layout) == (class, Some(layout)))
        };
        let is_named =
            |inode| view.get::<Inodes>(&inode).expect("tables").is_some_and(|it| !it.donor);
        let all = view.range::<Refs>(&Default::default(), None).flatten();
        all.filter(|((id, off, inode, _), _)| fits(*id) && is_named(*inode) && off % BLOCK == 0)
            .map(|(_, row)| row.len.div_ceil(BLOCK))
            .sum()
    }
}
