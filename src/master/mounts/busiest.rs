//! Adds up what the mounts report of their users, jobs and volumes.

use mooseng_core::pb::{self, JobLoad, Load, clip};
use mooseng_core::seam::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// Most users, jobs and volumes in the status.
const LISTED_MAX: usize = 100;
/// Most jobs and volumes that are taken from one report.
const REPORTED_MAX: usize = 65;
/// Most volumes that have totals of their own.
const TOTALS_MAX: usize = 256;
/// A volume that has been idle for so long makes way for a busy one.
const TOTAL_KEPT_FOR: Duration = Duration::from_secs(600);
/// Stands for the volumes that have no totals of their own.
pub(crate) const OTHERS: u64 = u64::MAX;

/// A mount's report with bounded lists and texts, and with its loads for each second.
pub(super) fn per_second(usage: pb::Usage) -> pb::Usage {
    let time = Duration::from_millis(usage.ms);
    let job = |it: JobLoad| JobLoad {
        user: it.user,
        job: clip(&it.job, 512),
        program: clip(&it.program, 64),
        load: Some(it.load.unwrap_or_default().per_second(time)),
        requests: it.requests.saturating_mul(1000) / usage.ms.max(1),
        host: String::new(),
        mounts: 1,
    };
    let volumes = usage.volumes.into_iter().take(REPORTED_MAX);
    pb::Usage {
        ms: 1000,
        jobs: usage.jobs.into_iter().take(REPORTED_MAX).map(job).collect(),
        volumes: volumes.map(|(volume, load)| (volume, load.per_second(time))).collect(),
    }
}

/// The loads of volumes in this term, each with the time at which it has last grown.
#[derive(Default)]
pub(crate) struct Totals(BTreeMap<u64, (Load, Mono)>);

impl Totals {
    pub(super) fn add(&mut self, usage: &pb::Usage, now: Mono) {
        for (volume, load) in usage.volumes.iter().take(REPORTED_MAX) {
            let has_room =
                |all: &BTreeMap<_, _>| all.len() < TOTALS_MAX || all.contains_key(volume);
            if !has_room(&self.0) {
                self.0.retain(|_, (_, grown)| now.since(*grown) < TOTAL_KEPT_FOR);
            }
            let total = self.0.entry(if has_room(&self.0) { *volume } else { OTHERS }).or_default();
            total.0.add(load);
            total.1 = now;
        }
    }

    pub(crate) fn all(&self) -> Vec<(u64, Load)> {
        self.0.iter().map(|(volume, (load, _))| (*volume, *load)).collect()
    }
}

/// The present load of the mounts that were added.
#[derive(Default)]
pub(crate) struct Sums {
    jobs: Vec<JobLoad>,
    volumes: BTreeMap<u64, Load>,
}

impl Sums {
    /// Adds a mount. If it names no users, as older ones do, its `rate` counts for an unknown user and
    /// for the volume of its export.
    pub(crate) fn add(&mut self, session: &pb::SessionRow, usage: Option<&pb::Usage>, rate: Load) {
        let mut unnamed = pb::Usage::default();
        if usage.is_none() && rate != Load::default() {
            unnamed.jobs.push(JobLoad { load: Some(rate), mounts: 1, ..Default::default() });
            unnamed.volumes.insert(session.grant.unwrap_or_default().volume, rate);
        }
        let usage = usage.unwrap_or(&unnamed);
        let host = clip(pb::machine_of(&session.host), 64);
        self.jobs.extend(usage.jobs.iter().map(|it| JobLoad { host: host.clone(), ..it.clone() }));
        for (volume, load) in &usage.volumes {
            self.volumes.entry(*volume).or_default().add(load);
        }
    }

    /// The busiest users, jobs and volumes.
    pub(crate) fn busiest(self) -> (Vec<JobLoad>, Vec<JobLoad>, Vec<(u64, Load)>) {
        let mut jobs = JobLoad::sums(self.jobs, |it| (it.user, it.job.clone()));
        let mut users = JobLoad::sums(jobs.clone(), |it| it.user);
        // A mount may have several jobs of one user.
        users.iter_mut().for_each(|user| user.mounts = 0);
        let mut volumes = Vec::from_iter(self.volumes);
        volumes.sort_by_key(|(_, load)| std::cmp::Reverse(load.weight()));
        users.truncate(LISTED_MAX);
        jobs.truncate(LISTED_MAX);
        volumes.truncate(LISTED_MAX);
        (users, jobs, volumes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_totals_is_bounded_and_nothing_is_left_out() {
        let mut totals = Totals::default();
        let load = Load { operations: 1, ..Load::default() };
        let mut add = |volume, seconds: u64| {
            let usage = pb::Usage { volumes: [(volume, load)].into(), ..Default::default() };
            totals.add(&usage, Mono(seconds * 1_000_000_000));
            totals.all()
        };
        let all = (0..1000).map(|volume| add(volume, 1)).last().unwrap();
        assert_eq!(all.len(), TOTALS_MAX + 1);
        assert_eq!(all.iter().map(|(_, load)| load.operations).sum::<u64>(), 1000);
        assert_eq!(add(5000, 700), [(5000, load)], "idle volumes make way");
    }
}
