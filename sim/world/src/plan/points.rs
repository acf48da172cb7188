//! Fault points: places in the library (`fault!`) where a rare and legal event may happen. In a run
//! that switches fault points on, each point is active with a chance of one in four. An active
//! point fires, that is, its event happens, on average once in N times that the library passes it.
//! Only the seed and the point's name decide whether a point is active and what its N is, so that a
//! new point in the library does not change the others.
//!
//! A size (`shrunk!`) is a point too. It is small for the whole run or not at all, and only if the
//! scenario asks for that.

use super::{FaultClass, State, lock};
use crate::rng::{Ratio, Rng};
use crate::world::here;
use crate::{stats, trace};
use std::collections::{BTreeMap, BTreeSet};

/// The beginning of the names of sizes.
const SIZE: &str = "size: ";
/// The values of N.
const ONE_IN: [u32; 7] = [2, 3, 5, 10, 20, 50, 100];
/// These points are active only in scenarios that choose them, because the oracles of the others
/// allow no such error or delay without a fault that explains it.
const ONLY_CHOSEN: [&str; 8] = [
    "copier: run is unreadable",
    "copier: run is gone",
    "seam: work runs as a thread",
    "master: query overtaken",
    "master: answer overtaken",
    "client: write-back fails",
    "raft: entries applied late",
    "raft: snapshot pieces go one by one",
];

/// The points of this run.
#[derive(Default)]
pub(super) struct Points {
    on: bool,
    /// Whether each size is small, in a scenario that shrinks sizes.
    sizes: Option<BTreeMap<&'static str, bool>>,
    seed: u64,
    /// Points that the scenario itself made active, with their rates.
    chosen: BTreeMap<&'static str, Ratio>,
    /// The machines outside of which a point never fires.
    confined: BTreeMap<&'static str, Vec<String>>,
    /// Points that the library has passed.
    met: BTreeMap<&'static str, Point>,
}

struct Point {
    rng: Rng,
    /// How often the point fires; [`Ratio::NEVER`] if it is not active.
    fires: Ratio,
}

impl Point {
    fn draw(seed: u64, name: &str) -> Point {
        let mut rng = Rng::new(seed).fork("fault points").fork(name);
        let active = rng.chance(1, 4) && !ONLY_CHOSEN.contains(&name);
        let fires = Ratio::one_in(*rng.pick(&ONE_IN));
        Point { rng, fires: if active { fires } else { Ratio::NEVER } }
    }
}

/// Switches fault points on or off for a new world. They are off in any case when the world has
/// healed.
pub fn begin_points(seed: u64, on: bool) {
    lock().state().points = Points { on, seed, ..Points::default() };
    mooseng_core::marks::watch_faults(fires);
}

/// Sets how often this point fires from now on, for a scenario that tests it. Call after the world
/// has begun.
pub fn choose_point(name: &'static str, fires: Ratio) {
    let mut plan = lock();
    let points = &mut plan.state().points;
    points.chosen.insert(name, fires);
    points.met.entry(name).and_modify(|point| point.fires = fires);
}

/// Lets this point fire only on these machines, whose programs know how to judge its effect.
pub fn confine_point(name: &'static str, machines: Vec<String>) {
    lock().state().points.confined.insert(name, machines);
}

/// Makes some of the library's sizes small, in some crates all. Call after the world has begun, and before its
/// machines start.
pub fn shrink_sizes() {
    lock().state().points.sizes = Some(BTreeMap::new());
}

/// Makes exactly these sizes small, whatever the scenario draws. Call before the run begins.
pub fn fix_sizes(small: BTreeSet<String>) {
    lock().state().fixed_sizes = Some(small);
}

/// Whether the point of this name fires now.
fn fires(name: &'static str) -> bool {
    if name.starts_with(SIZE) {
        return lock().state().is_small(name);
    }
    let (first, fires) = lock().state().passes(name);
    if let Some(ratio) = first {
        let text = format!("the fault point \"{name}\" fires once in {} times", ratio.out_of);
        trace::line("world", &text);
    }
    if fires {
        trace::event("fault point", "-", name.as_bytes());
        stats::count("fault: point");
        stats::count(&format!("fault: point {name}"));
    }
    fires
}

impl State {
    fn is_small(&mut self, name: &'static str) -> bool {
        let path = &name[SIZE.len()..];
        if let Some(small) = &self.fixed_sizes {
            return small.contains(path);
        }
        if self.points.chosen.contains_key(name) {
            return true;
        }
        let Some(sizes) = &mut self.points.sizes else { return false };
        *sizes.entry(name).or_insert_with(|| {
            // The sizes of one crate work together: a checkpoint falls inside an extent only if the
            // pieces are small too.
            let rng = Rng::new(self.points.seed);
            let crate_name = path.split("::").next().unwrap_or_default();
            let is_drawn = rng.fork(name).chance(1, 4) || rng.fork(crate_name).chance(1, 4);
            let is_small =
                self.given.as_ref().map_or(is_drawn, |given| given.points.contains_key(name));
            self.recorded.points.extend(is_small.then(|| (name.to_owned(), Ratio::ALWAYS)));
            stats::add(name, is_small.into());
            is_small
        })
    }

    /// The library passes the point of this name. Returns the point's rate if it is active and this
    /// is the first time, and whether it fires now.
    fn passes(&mut self, name: &'static str) -> (Option<Ratio>, bool) {
        let chosen = self.points.chosen.get(name).copied();
        if !(self.points.on || chosen.is_some()) || self.healed {
            return (None, false);
        }
        if self.points.confined.get(name).is_some_and(|machines| !machines.contains(&here())) {
            return (None, false);
        }

        let seed = self.points.seed;
        let mut first = None;
        let point = self.points.met.entry(name).or_insert_with(|| {
            let mut point = Point::draw(seed, name);
            point.fires = chosen.unwrap_or(point.fires);
            if let Some(given) = &self.given {
                point.fires = given.points.get(name).copied().unwrap_or(Ratio::NEVER);
            }
            if point.fires != Ratio::NEVER {
                first = Some(point.fires);
                self.recorded.points.insert(name.to_owned(), point.fires);
            }
            point
        });
        let fires = point.rng.hit(point.fires);
        (first, fires && self.strikes(FaultClass::FaultPoint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    const NAMES: [&str; 4] = ["a: b", "c: d", "e", "f"];

    fn state(seed: u64) -> State {
        State { points: Points { on: true, seed, ..Points::default() }, ..State::default() }
    }

    fn passages(state: &mut State, name: &'static str) -> Vec<bool> {
        (0..300).map(|_| state.passes(name).1).collect()
    }

    #[test]
    fn a_quarter_of_the_points_is_active_and_no_point_changes_another() {
        let mut active = 0;
        let mut fired = 0;
        for seed in 0..100 {
            let mut together = state(seed);
            for name in NAMES {
                let alone = passages(&mut state(seed), name);
                assert_eq!(passages(&mut together, name), alone);
                active += usize::from(together.recorded.points.contains_key(name));
                fired += usize::from(alone.contains(&true));
            }
        }
        assert!((70..130).contains(&active), "{active} of 400");
        assert!(fired <= active && fired + 10 > active, "{fired} of {active}");
    }

    #[test]
    fn no_point_fires_if_switched_off_left_out_or_healed() {
        let fire = |state: &mut State| passages(state, "e").contains(&true);
        let seed = (0..100).find(|seed| fire(&mut state(*seed))).expect("one in four");
        let mut healed = State { healed: true, ..state(seed) };
        let mut out = State { off: BTreeSet::from([FaultClass::FaultPoint]), ..state(seed) };
        let mut off = state(seed);
        off.points.on = false;
        assert!(!fire(&mut healed) && !fire(&mut out) && !fire(&mut off));
    }

    #[test]
    fn a_given_plan_decides_which_points_are_active() {
        let seed = (0..100).find(|seed| passages(&mut state(*seed), "e").contains(&true));
        let mut drawn = state(seed.expect("one in four"));
        let all = passages(&mut drawn, "e");
        let given = |points| State {
            given: Some(Plan { points, ..Plan::default() }),
            ..state(drawn.points.seed)
        };
        assert_eq!(passages(&mut given(drawn.recorded.points.clone()), "e"), all);
        assert!(!passages(&mut given(BTreeMap::new()), "e").contains(&true));
    }
}
