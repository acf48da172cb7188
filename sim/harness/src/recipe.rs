//! A run in a file: its job and its expected result.

use super::{Job, Report, former_names};
use mooseng_sim_world::failure::Failure;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The contents of a file for `mooseng-sim replay`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recipe {
    /// What to run.
    pub job: Job,
    /// The failure that the run ends with.
    pub failure: Option<Failure>,
    /// Hash of the run's trace.
    pub hash: u64,
    /// Events in the hash.
    pub events: u64,
}

impl Recipe {
    /// The recipe of a run of `job` that ended with `report`. The plan that the run recorded
    /// becomes the job's plan.
    pub fn of(job: &Job, report: &Report) -> Recipe {
        let plan = report.plan.clone().or(job.plan.clone());
        Recipe {
            job: Job { plan, ..job.clone() },
            failure: report.failure.clone(),
            hash: report.hash,
            events: report.events,
        }
    }

    /// Writes the recipe to a file, as indented JSON.
    pub fn save(&self, path: &Path) -> Result<(), String> {
        let text = serde_json::to_string_pretty(self).expect("recipes print");
        super::files::write(path, &text)
    }

    /// Reads a recipe from a file. A scenario's former name becomes its current one.
    pub fn load(path: &Path) -> Result<Recipe, String> {
        let text = super::files::read(path)?;
        let mut recipe: Recipe =
            serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        recipe.job.bug = recipe.job.bug.map(|bug| former_names::current_label(&bug).to_owned());
        recipe.job.scenario = former_names::current(&recipe.job.scenario).to_owned();
        Ok(recipe)
    }
}
