//! A writer creates, writes and syncs one small file after another while the leader dies again and
//! again: its process is killed, or its machine loses power without closing a connection. The dead
//! master starts again before the next leader dies. There are three masters, and messages take
//! about a millisecond.
//!
//! Checked (O7): the writer sees no error. The *gap* is the longest time from one file to the next
//! while a leader dies. Every gap is shorter than two seconds, and over all seeds 99 % of the gaps
//! are shorter than one. Not checked: the content of the files (`cluster_chaos`); clients or
//! chunkservers that die with the leader.

use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::try_create;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::{Scenario, Share};
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::frames;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "failover",
    about: "the leader dies again and again under a writer",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::FSYNCS,
        "fault: leader killed",
        "fault: leader lost its power",
        frames::UNANSWERED,
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Counters of gaps, each with a length that its gaps do not reach, milliseconds.
const BUCKETS: [(u128, &str); 5] = [
    (500, "gaps below 0.5 s"),
    (800, "gaps of 0.5 to 0.8 s"),
    (1_000, "gaps of 0.8 to 1 s"),
    (2_000, "gaps of 1 to 2 s"),
    (u128::MAX, "gaps of 2 s and more"),
];

/// If two candidates split the votes, a second election follows, and the gap is longer than a
/// second. Over all seeds this may happen to one gap in a hundred.
pub const GAPS: Share = Share {
    scenario: "failover",
    about: "gaps below 1 s",
    good: &[BUCKETS[0].1, BUCKETS[1].1, BUCKETS[2].1],
    bad: &[BUCKETS[3].1, BUCKETS[4].1],
    percent: 99,
};

/// Leaders that die in one run.
const DEATHS: usize = 20;
/// The writer's pause after each file. It is short beside a gap, and long beside the time that a
/// file takes, so that a run has fewer files.
const PAUSE: Duration = Duration::from_millis(40);
/// Every gap must be shorter.
const GAP_MAX: Duration = Duration::from_secs(2);
/// A gap with a single election is shorter.
const GAP_USUAL: Duration = Duration::from_secs(1);
/// Most gaps of a run that may have two elections.
const LONG_GAPS_MAX: usize = 2;

/// The number of files that the writer has made, and the longest time between two of them.
#[derive(Default)]
struct Progress {
    files: AtomicU64,
    last_ns: AtomicU64,
    longest_ns: AtomicU64,
    /// The latest error that the writer has seen.
    failed: Mutex<Option<Errno>>,
}

impl Progress {
    /// One more file is made.
    fn advance(&self) {
        let now = trace::now_ns();
        let gap = now - self.last_ns.swap(now, Relaxed).min(now);
        self.longest_ns.fetch_max(gap, Relaxed);
        self.files.fetch_add(1, Relaxed);
        stats::count(stats::FSYNCS);
    }

    /// Forgets the longest gap so far.
    fn forget_gaps(&self) {
        self.longest_ns.store(0, Relaxed);
    }

    /// The longest gap, which may still be open.
    fn longest(&self) -> Duration {
        let open = trace::now_ns().saturating_sub(self.last_ns.load(Relaxed));
        Duration::from_nanos(self.longest_ns.load(Relaxed).max(open))
    }
}

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).masters(3).production_limits().latency_us(500, 1_500);
    let day = calm.begin().await;
    let progress = Arc::new(Progress::default());
    let made = progress.clone();
    day.program(1, move |machine| writes_on(machine, made.clone()));
    // The first files take longer, because the client has to connect.
    while progress.files.load(Relaxed) < 10 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut rng = day.world.rng("failover");
    let mut gaps = Vec::new();
    for _ in 0..DEATHS {
        gaps.push(leader_dies(&day, &progress, &mut rng).await);
    }
    judge(&mut gaps);
}

/// Kills the leader or cuts its power, and starts it again later. Returns the gap.
async fn leader_dies(day: &Day, progress: &Progress, rng: &mut Rng) -> Duration {
    let Day { world, cluster, .. } = day;
    tokio::time::sleep(Duration::from_millis(rng.range(1_000, 1_400))).await;
    let leader = day.leader().await;
    progress.forget_gaps();
    if rng.chance(1, 2) {
        stats::count("fault: leader killed");
        world.kill(&leader);
    } else {
        stats::count("fault: leader lost its power");
        world.power_loss(&leader);
    }
    tokio::time::sleep(GAP_MAX + Duration::from_millis(500)).await;
    let gap = progress.longest();
    trace::line("-", &format!("the writer stood still for {} ms", gap.as_millis()));
    if let Some(errno) = progress.failed.lock().take() {
        violation(
            Oracle::Availability,
            format!("the writer saw {errno:?} after the death of {leader}"),
        );
    }
    world.restart(&leader).await;
    cluster.form(world).await;
    gap
}

/// O7: counts the gaps of a run by their length. Fails if one of them or too many are long.
fn judge(gaps: &mut [Duration]) {
    gaps.sort_unstable();
    for gap in gaps.iter() {
        let bucket = BUCKETS.iter().find(|(below, _)| gap.as_millis() < *below);
        stats::count(bucket.unwrap_or(&BUCKETS[4]).1);
    }
    let long = gaps.iter().filter(|gap| **gap >= GAP_USUAL).count();
    let longest = gaps.last().copied().unwrap_or_default();
    if longest >= GAP_MAX || long > LONG_GAPS_MAX {
        stuck(Oracle::Availability, format!("gaps of the writer: {gaps:?}"));
    }
}

/// Makes one file after the other.
async fn writes_on(machine: Machine, progress: Arc<Progress>) {
    let client = machine.mount().await;
    progress.last_ns.store(trace::now_ns(), Relaxed);
    for number in 0..=u64::MAX {
        match make(&client, number).await {
            Ok(()) => progress.advance(),
            Err(errno) => {
                machine.context.say(&format!("file {number}: {errno:?}"));
                *progress.failed.lock() = Some(errno);
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes a file that is too large for an inline piece, so that chunkservers take part.
async fn make(client: &Arc<Client>, number: u64) -> Result<(), Errno> {
    let (_, handle) = try_create(client, &format!("file {number}")).await?;
    let written = client.write(handle, 0, vec![number as u8; 8192].into()).await;
    let synced = match written {
        Ok(_) => client.fsync(handle, false).await,
        Err(errno) => Err(errno),
    };
    client.release(handle).await;
    synced
}
