//! The plan of a run: its faults and its workload. A run that is given no plan draws both from its
//! seed and records them here. A run that is given a plan carries it out instead of drawing. The
//! whole plan of a run repeats that run event for event; a part of the plan gives a smaller run.
//!
//! One process runs one seed, so this state is global to the process.

mod classes;
mod frames;
mod points;
mod strikes;

pub use classes::FaultClass;
pub use frames::{Fate, FrameFault, FrameKey};
pub use points::{begin_points, choose_point, confine_point, fix_sizes, shrink_sizes};
pub use strikes::{Planned, Strike};

use crate::rng::Ratio;
use crate::world::Options;
use mooseng_core::seam::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Everything that the seed decided outside of the code under test.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The options of the run; `None` if the scenario has no world.
    pub options: Option<Options>,
    /// The steps of the injector, in order.
    pub strikes: Vec<Planned>,
    /// Further damage (`world::damage`), by the number of the step that did it. What the step does,
    /// and to which machine, follows from its number and the state of the world.
    #[serde(default)]
    pub damage: BTreeMap<u64, String>,
    /// Faults of single frames and of the handlers of single requests.
    pub frames: Vec<FrameFault>,
    /// The active fault points and how often each fires.
    #[serde(default)]
    pub points: BTreeMap<String, Ratio>,
    /// By client: the range of its operations that it performs until the world heals; it skips the
    /// others.
    pub programs: BTreeMap<String, Range<u64>>,
    /// By client: single operations within that range that it skips too.
    #[serde(default)]
    pub skipped: BTreeMap<String, BTreeSet<u64>>,
    /// Each number gives another order of tasks and other latencies; 0 gives those of the seed.
    #[serde(default)]
    pub schedule: u64,
}

impl Plan {
    /// The number of the injector's strikes.
    pub fn strikes(&self) -> usize {
        self.strikes.iter().filter(|planned| planned.strike.is_some()).count()
    }

    /// The numbers of strikes (with further damage), of frame faults and of operations.
    pub fn size(&self) -> (usize, usize, u64) {
        let strikes = self.strikes() + self.damage.len();
        let performed = |(client, range): (&String, &Range<u64>)| {
            let skipped = self.skipped.get(client).into_iter().flatten();
            range.end - range.start - skipped.filter(|it| range.contains(*it)).count() as u64
        };
        (strikes, self.frames.len(), self.programs.iter().map(performed).sum())
    }
}

#[derive(Default)]
struct State {
    /// The plan that the run carries out; `None` if it draws one.
    given: Option<Plan>,
    recorded: Plan,
    /// Number of frames seen so far, by key.
    frames_seen: BTreeMap<FrameKey, u64>,
    /// The given plan's frame faults, by the key and the number of the frame.
    fates: BTreeMap<(FrameKey, u64), Fate>,
    points: points::Points,
    /// The small sizes, if the job names them.
    fixed_sizes: Option<BTreeSet<String>>,
    /// The world has healed.
    healed: bool,
    /// Classes of faults that this run leaves out.
    off: BTreeSet<FaultClass>,
    /// How often each class struck.
    struck: BTreeMap<FaultClass, u64>,
}

impl State {
    /// Whether a fault of this class may strike now. If so, the strike is counted.
    fn strikes(&mut self, class: FaultClass) -> bool {
        let on = !self.off.contains(&class);
        if on {
            *self.struck.entry(class).or_default() += 1;
        }
        on
    }
}

static STATE: Mutex<Option<State>> = Mutex::new(None);

/// The state, locked.
struct Guard(MutexGuard<'static, Option<State>>);

impl Guard {
    fn state(&mut self) -> &mut State {
        self.0.get_or_insert_with(State::default)
    }
}

fn lock() -> Guard {
    Guard(STATE.lock())
}

/// Makes the run carry out this plan instead of drawing one. Call before the run begins.
pub fn give(plan: Plan) {
    let mut guard = lock();
    let state = guard.state();
    let fates = plan.frames.iter().map(|fault| ((fault.frame.clone(), fault.nth), fault.fate));
    state.fates = fates.collect();
    state.recorded.schedule = plan.schedule;
    state.given = Some(plan);
}

/// Leaves these classes of faults out. Call before the run begins.
pub fn leave_out(classes: BTreeSet<FaultClass>) {
    lock().state().off = classes;
}

/// Whether a fault of this class, which is about to strike, may do so. If so, the strike is
/// counted.
pub fn strikes(class: FaultClass) -> bool {
    lock().state().strikes(class)
}

/// Whether the run includes faults of this class.
pub fn permits(class: FaultClass) -> bool {
    !lock().state().off.contains(&class)
}

/// How often each class of faults struck.
pub fn struck() -> BTreeMap<FaultClass, u64> {
    lock().state().struck.clone()
}

/// The options to run with: those of the given plan, or else `drawn`.
pub fn options(drawn: Options) -> Options {
    let mut guard = lock();
    let state = guard.state();
    let given = state.given.as_ref().and_then(|plan| plan.options.clone());
    let mut options = given.unwrap_or(drawn);
    options.off.append(&mut state.off);
    state.off.clone_from(&options.off);
    let clock = &mut options.clock;
    for (most, class) in [
        (&mut clock.offset_ms_max, FaultClass::ClockOffset),
        (&mut clock.drift_ppm_max, FaultClass::ClockDrift),
    ] {
        if *most > 0 && !state.strikes(class) {
            *most = 0;
        }
    }
    state.recorded.options = Some(options.clone());
    options
}

/// The steps of the given plan.
pub fn given_strikes() -> Option<Vec<Planned>> {
    lock().state().given.as_ref().map(|plan| plan.strikes.clone())
}

/// Records a step of the injector.
pub fn record_strike(planned: Planned) {
    lock().state().recorded.strikes.push(planned);
}

/// Whether step `number` of further damage, which is about to do `what`, may do so. If so, it is
/// recorded.
pub fn damages(number: u64, what: &str) -> bool {
    let mut guard = lock();
    let state = guard.state();
    // What the step does follows from its number, so a given plan says only which steps may act.
    let left_out = state.given.as_ref().is_some_and(|plan| !plan.damage.contains_key(&number));
    if !left_out {
        state.recorded.damage.insert(number, what.to_owned());
    }
    !left_out
}

/// The fate of the next frame of this key: from the given plan, or else from `draw`.
pub fn frame_fate(key: FrameKey, draw: impl FnOnce() -> Option<Fate>) -> Option<Fate> {
    let mut guard = lock();
    let state = guard.state();
    let seen = state.frames_seen.entry(key.clone()).or_default();
    *seen += 1;
    let nth = *seen;
    let at = (key, nth);
    let fate = match state.given {
        Some(_) => state.fates.get(&at).copied(),
        None => draw(),
    }?;
    if !state.strikes(fate.class(at.0.request)) {
        return None;
    }
    state.recorded.frames.push(FrameFault { frame: at.0, nth, fate });
    Some(fate)
}

/// Whether the client must skip the operation that it is about to begin.
pub fn skips(client: &str) -> bool {
    let mut guard = lock();
    let state = guard.state();
    if state.healed {
        return false;
    }
    let begun = state.recorded.programs.entry(client.to_owned()).or_insert(0..0);
    begun.end += 1;
    let number = begun.end - 1;
    let Some(given) = &state.given else { return false };
    let skipped = given.skipped.get(client).is_some_and(|skipped| skipped.contains(&number));
    skipped || !given.programs.get(client).is_some_and(|range| range.contains(&number))
}

/// The faults are over. From now on clients skip no operation and fault points do not fire.
pub fn healed() {
    lock().state().healed = true;
}

/// The plan recorded so far.
pub fn recorded() -> Plan {
    lock().state().recorded.clone()
}
