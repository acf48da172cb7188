//! A mount's first call opens a session, but the answer is lost. The mount is then cut off from all
//! other machines until that session has expired.
//!
//! Checked: the mount has a session soon after it reaches the masters again (O7). Not checked:
//! anything else.

use mooseng_client::Client;
use mooseng_core::pb::proposal::Kind;
use mooseng_raft::{Applied, Taken};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, silence_client};
use mooseng_sim_world::oracles::Applies;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::World;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "session_answer_lost",
    about: "a session expires before its client knows of it",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["answers lost", "mounted afterwards"],
    run: |seed| Box::pin(run(seed)),
};

/// The mount must have a session within this time after the network works again.
const SOON: Duration = Duration::from_secs(5);

async fn run(seed: u64) {
    let masters = if seed.is_multiple_of(2) { 1 } else { 3 };
    let day = CalmDay::new(seed).masters(masters).prepare();
    let Day { world, cluster, .. } = &day;
    let lost = Arc::new(AtomicBool::new(false));
    let weak = Arc::downgrade(world);
    let is_lost = lost.clone();
    cluster.appliers.add(Arc::new(LosesTheAnswer { world: weak, lost: is_lost }));
    day.form().await;
    let mounted = Arc::new(AtomicBool::new(false));
    let has_session = mounted.clone();
    day.program(1, move |machine| mounts(machine, has_session.clone()));
    until(&lost, Duration::from_secs(10), "the masters open no session").await;
    let ttl = world.limits().session_ttl;
    let more = world.rng("silence").range(1_000, 5_000);
    tokio::time::sleep(ttl + Duration::from_millis(more)).await;
    world.no_holes();
    until(&mounted, SOON, "the mount reaches the masters again, and gets no session").await;
    stats::count("mounted afterwards");
}

async fn mounts(machine: Machine, has_session: Arc<AtomicBool>) -> Arc<Client> {
    let client = machine.mount().await;
    has_session.store(true, Ordering::Relaxed);
    client
}

/// O7: waits until a flag is set.
async fn until(flag: &AtomicBool, bound: Duration, otherwise: &str) {
    let done = || flag.load(Ordering::Relaxed).then_some(()).ok_or_else(|| otherwise.to_owned());
    within("ms waited for the mount", bound, trace::now_ns(), done).await;
}

/// Cuts the client machine off when the first master applies the opening of its session, before the
/// answer is sent.
struct LosesTheAnswer {
    world: Weak<World>,
    /// Whether the answer is lost.
    lost: Arc<AtomicBool>,
}

impl Applies for LosesTheAnswer {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let Taken::Command(command, _) = applied.what else { return };
        let opens = |kind: &Option<Kind>| matches!(kind, Some(Kind::OpenSession(_)));
        if !command.proposals.iter().any(|proposal| opens(&proposal.kind)) {
            return;
        }
        let Some(world) = self.world.upgrade() else { return };
        if plan::strikes(FaultClass::BlackHole) && !self.lost.swap(true, Ordering::Relaxed) {
            stats::count("answers lost");
            silence_client(&world);
        }
    }
}
