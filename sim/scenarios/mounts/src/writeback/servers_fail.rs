//! Chunkservers restart or lose power between an append and its sync, again and again. Then all of
//! them are down for longer than an operation may take, while the writer has its file opened
//! several times. At last the writer overwrites bytes whose write-back has failed.
//!
//! Checked: the client reports failed chunks to the masters, so its session has no more open chunks
//! than it writes to (O6). While no server answers, the client does not ask for chunk after chunk
//! (O7). Each description that can write reports a failure once (O11). If a server has answered a
//! sync, the bytes are durable there, also if the server has restarted since the append (O13). Not
//! checked: the content of the files (`cluster_chaos`).

use mooseng_client::Client;
use mooseng_core::ids::InodeId;
use mooseng_namespace::tables::OpenChunks;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::disk::Outcome;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::persist_chunks::PersistChunks;
use mooseng_sim_world::oracles::reporting::Description;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "servers_fail",
    about: "chunkservers restart under a writer, then all are down: a failure is reported once",
    seeds: 4,
    limit: Duration::from_secs(2500),
    must_count: &[
        "servers restarted under a writer",
        "chunks given up",
        "O13 chunk syncs checked",
        "writes overtaken",
        "O11 calls checked",
        "O11 failures told",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Open flags: O_RDWR and O_SYNC.
const SYNCHRONOUS: i32 = 0o4_010_002;
/// Bytes of each write: enough that the client begins to append them before the fsync.
const BYTES: usize = 100_000;
/// How often a server restarts under the writer.
const RESTARTS: u64 = 12;
/// How often the writer overwrites bytes whose write-back fails.
const OVERWRITES: u64 = 4;
/// While all servers run, an fsync must end within this time.
const SOON: Duration = Duration::from_secs(5);
/// Most chunks that the two lanes give up while no server answers. The masters offer new chunks for
/// three seconds, because they do not suspect the servers earlier. Each lane pauses before it asks
/// again, at last for half a second.
const GIVEN_UP_MAX: u64 = 36;
/// The only step of the scenario: the writer is done.
const DONE: u8 = 1;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).drawn_clients().prepare();
    day.world.frames.watch(PersistChunks::new(&day.world));
    day.form().await;
    let cluster = day.cluster.clone();
    day.program(1, move |machine| writes(machine, cluster.clone()));
    for _ in 0..20_000 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if day.steps.is_reached(DONE) {
            return;
        }
    }
    stuck(Oracle::Availability, "the writer does not end within 2000 s");
}

async fn writes(machine: Machine, cluster: Cluster) -> Writer {
    let client = machine.mount().await;
    let rng = machine.rng("servers");
    let mut writer = Writer { client, rng, machine, cluster };
    writer.writes_while_servers_restart().await;
    writer.writes_without_servers().await;
    writer.overwrites_failed_bytes().await;
    writer.machine.steps.reach(DONE);
    writer
}

struct Writer {
    client: Arc<Client>,
    rng: Rng,
    machine: Machine,
    cluster: Cluster,
}

impl Writer {
    /// How many write-backs of the mount have failed so far.
    fn failed(&self) -> u64 {
        self.client.stats().failed_writebacks
    }

    /// Writes several files at once, so that a mount with fast links uses more than two lanes.
    async fn writes_in_parallel(&self) {
        let mut handles = Vec::new();
        for nth in 0..4 {
            handles.push(create(&self.client, &format!("parallel {nth}")).await.1);
        }

        for handle in &handles {
            calm(self.client.write(*handle, 0, vec![1; BYTES].into()).await);
        }
        for handle in handles {
            calm(self.client.fsync(handle, false).await);
            self.client.release(handle).await;
        }
    }

    /// O6: restarts a server between write and fsync, again and again. Afterwards only the
    /// chunks of the writer's lanes are open.
    async fn writes_while_servers_restart(&mut self) {
        let world = self.machine.world();
        let (_, handle) = create(&self.client, "restarts").await;
        let servers = world.names(Role::Chunkserver);
        for round in 0..RESTARTS {
            let off = round * BYTES as u64;
            calm(self.client.write(handle, off, vec![1; BYTES].into()).await);
            tokio::time::sleep(Duration::from_millis(self.rng.range(5, 100))).await;
            let name = self.rng.pick(&servers).clone();
            // Every other restart is a power loss, which drops all un-synced bytes.
            let power = round % 2 == 1;
            let class = if power { FaultClass::PowerLoss } else { FaultClass::Kill };
            if plan::strikes(class) {
                if power {
                    world.power_loss_as(&name, Outcome::DropAll);
                } else {
                    world.kill(&name);
                }
                world.restart(&name).await;
                stats::count("servers restarted under a writer");
            }
            // Two of the three servers are enough for this fsync.
            calm(self.client.fsync(handle, false).await);
        }
        stats::add("chunks given up", self.client.stats().chunks_lost);
        self.writes_in_parallel().await;
        // By then the masters have sealed the failed chunks.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let open =
            self.cluster.calm_view(&world).range::<OpenChunks>(&Default::default(), None).count();
        // The number of lanes follows the speed of the links (invariant N4).
        let in_use = self.client.open_chunks();
        mooseng_core::maybe!(open > 2, "third lane keeps its chunk open");
        if open > in_use {
            violation(
                Oracle::Redundancy,
                format!("{open} chunks are open, but the writer uses only {in_use}"),
            );
        }
        self.client.release(handle).await;
    }

    /// O7: writes bytes while no server answers, and overwrites them. The write-back fails. When
    /// the servers are back, an fsync reports the failure, and the next one succeeds.
    async fn overwrites_failed_bytes(&mut self) {
        let world = self.machine.world();
        let (_, handle) = create(&self.client, "overtaken").await;
        let servers = world.names(Role::Chunkserver);
        for _ in 0..OVERWRITES {
            if plan::strikes(FaultClass::Kill) {
                servers.iter().for_each(|name| world.kill(name));
            }
            let failed = self.failed();
            for _ in 0..2 {
                calm(self.client.write(handle, 0, vec![3; 5000].into()).await);
                // By then the write-back has begun, and often the masters have answered that there
                // is no space. From then on each write-back has its own deadline.
                let pause = self.rng.range(800, 5_000);
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            for _ in 0..1000 {
                if self.failed() > failed {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            for name in &servers {
                world.restart(name).await;
            }
            tokio::time::sleep(Duration::from_secs(10)).await;
            // The first fsync reports the failure, and the second one must succeed.
            let _ = self.client.fsync(handle, false).await;
            let asked = trace::now_ns();
            let synced = self.client.fsync(handle, false).await;
            let took = Duration::from_nanos(trace::now_ns() - asked);
            if synced.is_err() || took > SOON {
                violation(
                    Oracle::Availability,
                    format!("all servers run, and fsync gives {synced:?} after {took:?}"),
                );
            }
            stats::count("writes overtaken");
        }
        self.client.release(handle).await;
    }

    /// O7, O11: writes while no server answers. The masters notice this only after a while, and
    /// offer new chunks until then.
    async fn writes_without_servers(&mut self) {
        let world = self.machine.world();
        let (attr, first) = create(&self.client, "away").await;
        let inode = InodeId(attr.inode);
        let synchronous = calm(self.client.open(inode, SYNCHRONOUS).await);
        let reader = calm(self.client.open(inode, READ_ONLY).await);
        let oracle = |name: &str| Description::new(name, self.failed());
        let mut first_oracle = oracle("first");
        let mut synchronous_oracle = oracle("O_SYNC");
        let before = self.client.stats().chunks_lost;
        let away = plan::strikes(FaultClass::Kill);
        let servers = world.names(Role::Chunkserver);
        servers.iter().filter(|_| away).for_each(|name| world.kill(name));
        let outcome = self.client.write(synchronous, 0, vec![2; BYTES].into()).await.map(drop);
        if away && outcome.is_ok() {
            violation(
                Oracle::ErrorReporting,
                "an O_SYNC write succeeds while there is no chunkserver",
            );
        }
        synchronous_oracle.answered("an O_SYNC write", outcome, self.failed());
        let lost = self.client.stats().chunks_lost - before;
        if lost > GIVEN_UP_MAX {
            violation(
                Oracle::Availability,
                format!("{lost} chunks were opened and given up while no server answered"),
            );
        }
        // A description that only reads has no failure to report.
        calm(self.client.flush(reader).await);
        for name in servers {
            world.restart(&name).await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        for _ in 0..2 {
            let outcome = self.client.fsync(synchronous, false).await;
            synchronous_oracle.answered("fsync", outcome, self.failed());
            let outcome = self.client.flush(first).await;
            first_oracle.closed(outcome, self.failed());
        }
    }
}
