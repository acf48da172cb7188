//! The wall clocks of masters jump by an hour, ahead or back, and later return. Either only the
//! leader's clock jumps, or two of three clocks in the same direction. A client makes directories
//! all the time. No other fault strikes.
//!
//! Checked (invariant B3): a leader whose clock alone has jumped hands over to another master
//! within ten seconds, and stays a follower. Leaders do not change again and again. The client sees
//! no error, and waits at most two seconds (O7). The time of a new directory is within ten seconds
//! of the median of the masters' clocks (O10). Not checked: clocks that differ while faults strike
//! (`raft_chaos`, `frame_chaos`).

use mooseng_client::NewNode;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_core::pb::FileKind;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::{NodeContext, Role, World};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "wrong_clock",
    about: "masters' wall clocks jump by an hour under a writer",
    seeds: 1,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        "fault: the leader's clock jumps",
        "fault: two of three clocks jump",
        "leaders that gave up for their clock",
        "times checked",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// How often clocks jump and return in one run.
const STRIKES: u64 = 5;
const HOUR_MS: i64 = 3_600_000;
/// A leader whose clock has jumped must hand over within this time.
const HANDED_OVER: Duration = Duration::from_secs(10);
/// How long the masters are watched after that.
const WATCHED: Duration = Duration::from_secs(8);
/// Most changes of leaders after a jump: the first successor may hand over once more.
const CHANGES_MAX: usize = 2;
/// Longest time from one directory to the next.
const GAP_MAX: Duration = Duration::from_secs(2);
/// How far the time of a directory may be from the median, milliseconds.
const APART_MS_MAX: i64 = 10_000;
/// The masters notice within this time that two of three clocks have jumped.
const NOTICED: Duration = Duration::from_secs(2);

/// Compares the writer's directories with the masters' clocks.
struct Watch {
    world: Weak<World>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// When the last directory was made, and the longest time from one to the next.
    last_ns: u64,
    longest_ns: u64,
    /// The highest median of the masters' clocks so far.
    latest_ms: i64,
    /// Until this time directories may have times that follow the median from before the jump.
    lenient_until_ns: u64,
}

impl Watch {
    fn seen(&self) -> mooseng_core::seam::MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    /// Reads the masters' clocks, and returns their median.
    fn look(&self) -> i64 {
        let Some(world) = self.world.upgrade() else { return 0 };
        let names = world.names(Role::Master);
        let mut clocks: Vec<i64> = names.iter().map(|name| world.wall_ms(name)).collect();
        clocks.sort_unstable();
        let mut seen = self.seen();
        seen.latest_ms = seen.latest_ms.max(clocks[clocks.len() / 2]);
        clocks[clocks.len() / 2]
    }

    /// O10: checks the time of a new directory. `began_ms` is the median when the call began.
    fn made(&self, began_ms: i64, time_ns: i64) {
        let ended_ms = self.look();
        let now = trace::now_ns();
        let time_ms = time_ns / 1_000_000;
        let mut seen = self.seen();
        let gap = now.saturating_sub(seen.last_ns);
        seen.longest_ns = seen.longest_ns.max(gap);
        seen.last_ns = now;
        let lenient = now < seen.lenient_until_ns;
        let latest_ms = if lenient { seen.latest_ms } else { ended_ms };
        drop(seen);
        stats::count(stats::OPERATIONS);
        stats::count("times checked");
        let early = time_ms < began_ms - APART_MS_MAX && !lenient;
        if early || time_ms > latest_ms + APART_MS_MAX {
            violation(
                Oracle::NamespaceInvariants,
                format!(
                    "a directory has the time {time_ms} ms, the median was {began_ms} to {ended_ms}"
                ),
            );
        }
    }

    fn longest_gap(&self) -> Duration {
        let seen = self.seen();
        let open = trace::now_ns().saturating_sub(seen.last_ns);
        Duration::from_nanos(seen.longest_ns.max(open))
    }
}

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).masters(3).chunkservers(1).copies(1);
    let day = calm.production_limits().clocks_off_ms(2_000).begin().await;
    let watch = Arc::new(Watch { world: Arc::downgrade(&day.world), seen: Mutex::default() });
    let writer = watch.clone();
    day.program(1, move |machine| makes_directories(machine, writer.clone()));
    while watch.seen().last_ns == 0 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The time before the first directory is no gap.
    watch.seen().longest_ns = 0;
    let mut rng = day.world.rng("wrong clocks");
    for number in 0..STRIKES {
        // Each run has at least one strike of each kind.
        let two = number == 1 || number > 1 && rng.chance(1, 3);
        strike(&day, &watch, &mut rng, two).await;
        let gap = watch.longest_gap();
        stats::add("ms of the longest gaps", gap.as_millis() as u64);
        if gap > GAP_MAX {
            stuck(Oracle::Availability, format!("for {gap:?} no directory was made"));
        }
    }
}

/// Lets the leader's clock jump, or two of three clocks. Later they return.
async fn strike(day: &Day, watch: &Watch, rng: &mut Rng, two: bool) {
    let world = &day.world;
    tokio::time::sleep(Duration::from_millis(rng.range(500, 3_000))).await;
    let leader = day.leader().await;
    let by_ms = if rng.chance(1, 2) { HOUR_MS } else { -HOUR_MS };
    let mut struck = vec![leader.clone()];
    stats::count(if two {
        "fault: two of three clocks jump"
    } else {
        "fault: the leader's clock jumps"
    });
    if two {
        let others: Vec<String> =
            world.names(Role::Master).into_iter().filter(|name| *name != leader).collect();
        struck.push(others[rng.index(2)].clone());
        // In half of these cases the leader's clock is the one that stays right.
        if rng.chance(1, 2) {
            struck = others;
        }
    }
    let wrong = (!two).then_some(&leader);
    jump(world, watch, &struck, by_ms);
    settle(day, wrong).await;
    jump(world, watch, &struck, -by_ms);
    settle(day, None).await;
}

/// Moves the clocks of these masters.
fn jump(world: &Arc<World>, watch: &Watch, struck: &[String], by_ms: i64) {
    if struck.len() > 1 {
        watch.seen().lenient_until_ns = trace::now_ns() + NOTICED.as_nanos() as u64;
    }
    for name in struck {
        world.step_clock(name, by_ms);
    }
    watch.look();
}

/// O7: watches the leaders after a jump. The master whose clock is `wrong` hands over in time, and
/// does not lead again; leaders do not change again and again.
async fn settle(day: &Day, wrong: Option<&String>) {
    let Day { world, cluster, .. } = day;
    let began = trace::now_ns();
    let passed = || Duration::from_nanos(trace::now_ns() - began);
    let mut terms = BTreeMap::new();
    let mut handed_over = None;
    while passed() < HANDED_OVER + WATCHED {
        if let Some(name) = cluster.leader_name(world) {
            let term = cluster.get(&name).map(|node| node.term());
            if wrong.is_some_and(|wrong| *wrong != name) {
                handed_over.get_or_insert(passed());
            }
            if let Some(after) = handed_over.filter(|_| wrong == Some(&name)) {
                violation(
                    Oracle::Availability,
                    format!("{name} leads again, {after:?} after its clock jumped"),
                );
            }
            terms.insert(term, name);
        }
        if let Some(name) = wrong
            && handed_over.is_none()
            && passed() > HANDED_OVER
        {
            stuck(
                Oracle::Availability,
                format!("{name} still leads {HANDED_OVER:?} after its clock jumped"),
            );
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    if let Some(after) = handed_over {
        stats::count("leaders that gave up for their clock");
        stats::add("ms until another led", after.as_millis() as u64);
    }
    if terms.len() > CHANGES_MAX + 1 {
        violation(
            Oracle::Availability,
            format!("leaders change again and again, although no master fails: {terms:?}"),
        );
    }
}

/// Makes and removes one directory after the other.
async fn makes_directories(machine: Machine, watch: Arc<Watch>) {
    let client = machine.mount().await;
    let context = &machine.context;
    let new = NewNode { kind: FileKind::Directory, mode: 0o755, uid: 1, gid: 1, rdev: 0 };
    for number in 0..=i32::MAX {
        let began_ms = watch.look();
        let name = format!("directory {number}");
        match client.mkdir(ROOT, name.as_bytes(), new).await {
            Ok(attr) => watch.made(began_ms, attr.ctime_ns),
            Err(errno) => fail(context, &name, errno),
        }
        if let Err(errno) = client.rmdir(ROOT, name.as_bytes()).await {
            fail(context, &name, errno);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn fail(context: &NodeContext, name: &str, errno: Errno) {
    context.say(&format!("{name}: {errno:?}"));
    violation(Oracle::Availability, format!("{name}: {errno:?}, although no machine failed"));
}
