//! How long this master's disk takes to sync the log. Elections, deadlines and handovers adapt to
//! it, so that slow disks need no settings (invariant L6).

use mooseng_core::seam::{self, Mono, Mutex};
use std::time::Duration;

/// A sync that takes longer is slow: the main thread does not wait for the next one.
pub const SLOW_SYNC: Duration = Duration::from_millis(20);
/// A disk that needs longer for one sync hangs, and no other master waits for it.
pub const HUNG_SYNC: Duration = Duration::from_secs(10);
/// A sync this long on the main thread can cost the leadership, because no heartbeat is sent meanwhile.
const STALL: Duration = Duration::from_millis(100);
/// The longest sync is remembered for one or two such periods.
const WORST_PERIOD: Duration = Duration::from_secs(60);
/// Below this time no disk is much slower than another one.
const NOTICEABLE_SYNC: Duration = Duration::from_millis(50);
/// A disk is much slower than another one if its syncs take so many times as long.
const MUCH_SLOWER: u32 = 4;

/// Whether syncs of the length `one` are much slower than those of the length `other`.
pub fn is_much_slower(one: Duration, other: Duration) -> bool {
    one >= NOTICEABLE_SYNC && one >= other * MUCH_SLOWER
}

/// The times of the last syncs.
pub struct Pace(Mutex<State>);

struct State {
    /// The newest first.
    latest: [Duration; 3],
    /// Since when the log has been waiting for the disk, or else idle.
    since: Mono,
    is_busy: bool,
    /// The longest sync of the present period, and that of the one before.
    worst: [Duration; 2],
    period_began: Mono,
}

impl State {
    fn worst(&mut self) -> &mut [Duration; 2] {
        let age = seam::now().since(self.period_began);
        if age >= WORST_PERIOD {
            let before = if age < WORST_PERIOD * 2 { self.worst[0] } else { Duration::ZERO };
            self.worst = [Duration::ZERO, before];
            self.period_began = seam::now();
        }
        &mut self.worst
    }
}

impl Pace {
    /// For a disk whose first sync has taken this time.
    pub fn new(first: Duration) -> Pace {
        Pace(Mutex::new(State {
            latest: [first; 3],
            since: seam::now(),
            is_busy: false,
            worst: Default::default(),
            period_began: seam::now(),
        }))
    }

    /// The log begins to wait for the disk, while the main thread goes on.
    pub fn begin(&self) {
        let mut state = self.0.lock();
        state.since = seam::now();
        state.is_busy = true;
    }

    /// The wait has ended. `took` is absent if it was not for a sync.
    pub fn end(&self, took: Option<Duration>) {
        let mut state = self.0.lock();
        if let Some(took) = took {
            state.latest = [took, state.latest[0], state.latest[1]];
            let [worst, _] = state.worst();
            *worst = took.max(*worst);
        }
        state.since = seam::now();
        state.is_busy = false;
    }

    /// The time of the last sync.
    pub fn latest(&self) -> Duration {
        self.0.lock().latest[0]
    }

    /// The time of the longest recent sync.
    pub fn worst(&self) -> Duration {
        let [present, before] = *self.0.lock().worst();
        present.max(before)
    }

    /// Whether the next sync may well be too slow for the main thread.
    pub fn may_stall(&self) -> bool {
        self.latest() > SLOW_SYNC || self.worst() > STALL
    }

    /// The least of the last three times: one slow sync says little, but one quick sync shows that
    /// the disk has recovered.
    pub fn usual(&self) -> Duration {
        self.0.lock().latest.into_iter().min().unwrap_or_default()
    }

    /// For how long the log has been waiting for the disk, if it is.
    pub fn busy_for(&self) -> Option<Duration> {
        let state = self.0.lock();
        state.is_busy.then(|| seam::now().since(state.since))
    }

    /// For how long the log has not used the disk.
    pub fn idle_for(&self) -> Duration {
        let state = self.0.lock();
        if state.is_busy { Duration::ZERO } else { seam::now().since(state.since) }
    }

    /// The time that the present or the next sync probably takes at least.
    pub fn expected(&self) -> Duration {
        self.latest().max(self.busy_for().unwrap_or_default())
    }
}
