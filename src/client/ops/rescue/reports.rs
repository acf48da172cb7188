//! What a mount tells the leader about its unsaved files, for `health` and `events`.

use super::places::Path;
use super::storing::PARTIAL;
use crate::cache::unsaved::Loss;
use mooseng_core::limits::UNSAVED_REPORTED_MAX;
use mooseng_core::pb::{HandedRescueDir, HandedRescues, UnsavedFate, UnsavedReport};
use mooseng_core::seam::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The unsaved files of one mount.
#[derive(Default)]
pub(crate) struct Reports(Mutex<State>);

#[derive(Default)]
struct State {
    /// The number of the latest file.
    last: u64,
    /// The files that are reported by their names.
    named: BTreeMap<u64, UnsavedReport>,
    /// The number of files that `health` warns of.
    count: u64,
    /// How many files each rescue directory has got.
    dirs: BTreeMap<Path, u64>,
    /// The rescued files that no sync or unmount has reported.
    untold: u64,
    /// The waiting files whose rescue has failed.
    failed: BTreeSet<u64>,
}

impl Reports {
    /// The files that are reported by name, and the number of all. A file is reported as waiting
    /// only after a failed rescue, because an event keeps its first text.
    pub fn all(&self) -> (Vec<UnsavedReport>, u64) {
        let state = self.0.lock();
        let is_due = |it: &&UnsavedReport| {
            it.fate() != UnsavedFate::Waiting || state.failed.contains(&it.number)
        };
        let due = Vec::from_iter(state.named.values().filter(is_due).cloned());
        let count = state.count - (state.named.len() - due.len()) as u64;
        (due, count)
    }

    /// Returns the file's number.
    pub(super) fn add(&self, path: &Path, cause: Loss, fate: UnsavedFate) -> u64 {
        let mut state = self.0.lock();
        state.last += 1;
        state.count += 1;
        let number = state.last;
        if state.named.len() < UNSAVED_REPORTED_MAX {
            let (path, cause, fate) = (path.to_string(), cause.to_string(), fate.into());
            let report = UnsavedReport { number, path, cause, fate, rescued_to: String::new() };
            state.named.insert(number, report);
        }
        number
    }

    pub(super) fn is_first_failure(&self, number: u64) -> bool {
        self.0.lock().failed.insert(number)
    }

    pub(super) fn rescued(&self, number: u64, dir: Path, is_partial: bool) {
        if let Some(report) = self.0.lock().named.get_mut(&number).filter(|_| is_partial) {
            report.cause += &format!(
                "; the rescued file's name ends in {PARTIAL}, and it contains only the unsaved \
                     data"
            );
        }
        self.settle(number, UnsavedFate::Rescued, dir.to_string());

        let mut state = self.0.lock();
        state.untold += 1;
        *state.dirs.entry(dir).or_default() += 1;
    }

    /// The number of files that were rescued since the last call.
    pub fn take_untold(&self) -> u64 {
        std::mem::take(&mut self.0.lock().untold)
    }

    pub(super) fn lost(&self, number: u64) {
        self.settle(number, UnsavedFate::Lost, String::new());
    }

    fn settle(&self, number: u64, fate: UnsavedFate, rescued_to: String) {
        let mut state = self.0.lock();
        let was_reported = state.failed.remove(&number);
        let Some(report) = state.named.remove(&number) else { return };
        // Another number makes a new event.
        state.last += u64::from(was_reported);
        let number = if was_reported { state.last } else { number };
        state
            .named
            .insert(number, UnsavedReport { number, fate: fate.into(), rescued_to, ..report });
    }

    /// The reports for a successor. No file waits for its rescue during a takeover.
    pub fn handed(&self) -> HandedRescues {
        let state = self.0.lock();
        let dir =
            |(path, files): (&Path, &u64)| HandedRescueDir { path: path.0.clone(), files: *files };
        HandedRescues {
            last: state.last,
            count: state.count,
            named: state.named.values().cloned().collect(),
            dirs: state.dirs.iter().map(dir).collect(),
            untold: state.untold,
        }
    }

    /// The reverse of [`Reports::handed`].
    pub fn take_over(&self, from: &HandedRescues) {
        *self.0.lock() = State {
            last: from.last,
            named: from.named.iter().map(|report| (report.number, report.clone())).collect(),
            count: from.count,
            dirs: from.dirs.iter().map(|dir| (Path(dir.path.clone()), dir.files)).collect(),
            untold: from.untold,
            failed: BTreeSet::new(),
        };
    }

    pub(super) fn has_directories(&self) -> bool {
        !self.0.lock().dirs.is_empty()
    }

    pub(super) fn directories(&self) -> Vec<Path> {
        self.0.lock().dirs.keys().cloned().collect()
    }

    /// Ends the reports of the files that were rescued to this directory.
    pub(super) fn forget(&self, dir: &Path) {
        let mut state = self.0.lock();
        state.count -= state.dirs.remove(dir).unwrap_or(0);
        let dir = dir.to_string();
        state.named.retain(|_, report| report.rescued_to != dir);
    }
}
