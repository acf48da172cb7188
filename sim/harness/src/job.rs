//! The task of one process.

use super::former_names;
use mooseng_sim_world::plan::{FaultClass, Plan};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The scenario.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// A bug to plant.
    pub bug: Option<String>,
    /// Whether the library's own assertions are off, so that only oracles can catch a bug.
    pub no_asserts: bool,
    /// A plan to carry out instead of drawing faults and workload.
    pub plan: Option<Plan>,
    /// Classes of faults to leave out.
    #[serde(default)]
    pub off: BTreeSet<FaultClass>,
    /// The sizes to make small, instead of drawn ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub small: Option<BTreeSet<String>>,
}

impl Job {
    /// This seed, without a planted bug or a plan. A scenario's former name becomes its current
    /// one.
    pub fn new(scenario: &str, seed: u64) -> Job {
        let scenario = former_names::current(scenario).to_owned();
        Job {
            scenario,
            seed,
            bug: None,
            no_asserts: false,
            plan: None,
            off: BTreeSet::new(),
            small: None,
        }
    }

    /// The same job with a planted bug.
    pub fn with_bug(self, bug: Option<&str>) -> Job {
        Job { bug: bug.map(|bug| former_names::current_label(bug).to_owned()), ..self }
    }

    /// The command that runs this job, but for its plan.
    pub fn command(&self) -> String {
        let bug = self.bug.iter().map(|bug| format!(" --bug {bug}"));
        let off = self.off.iter().map(|class| format!(" --without {class}"));
        let asserts = self.no_asserts.then(|| " --no-asserts".to_owned());
        let flags: String = bug.chain(off).chain(asserts).collect();
        if flags.is_empty() {
            return super::reproduce(&self.scenario, self.seed);
        }
        format!("mooseng-sim run {} --seed {}{flags}", self.scenario, self.seed)
    }
}
