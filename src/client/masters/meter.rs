//! Counts the load of each user, job and volume, for the leader.

use crate::cause::with_cause;
use mooseng_core::pb::{self, JobLoad, Load};
use mooseng_core::seam::{self, Mono, Mutex};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use tokio::sync::Notify;

/// Most threads, programs, actors and volumes that are told apart between two reports.
const COUNTED_MAX: usize = 4096;
/// The names of so many programs stay for the files that they have open.
const PROGRAMS_KEPT: usize = 1024;
/// Most volumes in a report.
const VOLUMES_REPORTED_MAX: usize = 64;

/// Whose work a call or a write-back is. The masters take its user for the caller only where
/// the kernel checks no owner: at the settings of S3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Actor {
    /// `None` for the work of the mount itself.
    pub(crate) user: Option<u32>,
    /// The hash of its [`Program`]; 0 if that is not known.
    program: u64,
    /// Whether the program stands for an access key or a lifecycle rule in a gateway.
    is_agent: bool,
}

/// Stands for this process, whose calls come from a library or a gateway.
const THIS_PROGRAM: u64 = 1;

tokio::task_local! {
    static ACTOR: Actor;
}

impl Actor {
    /// The actor of the present task.
    pub fn current() -> Actor {
        let own = || Actor { user: super::caller::user(), program: THIS_PROGRAM, is_agent: false };
        ACTOR.try_with(|actor| *actor).unwrap_or_else(|_| own()).or(Actor::default())
    }

    /// This actor, or the other one if this is not known.
    pub(crate) fn or(self, other: Actor) -> Actor {
        if self.user.is_some() { self } else { other }
    }

    /// The user that it counts as. Within this process the export decides that.
    pub(crate) fn user_under(self, grant: pb::Grant) -> Option<u32> {
        let is_own = self.program == THIS_PROGRAM || self.is_agent;
        self.user.map(|user| if is_own { grant.owner(user, 0).uid } else { user })
    }

    /// Runs calls of the client that do not wait.
    pub fn does<T>(self, calls: impl FnOnce() -> T) -> T {
        ACTOR.sync_scope(self, calls)
    }

    /// Runs calls of the client, and keeps the cause of their latest EIO.
    pub fn runs<F: Future + Unpin>(self, calls: F) -> impl Future<Output = F::Output> + Unpin {
        let mut calls = with_cause(calls);
        std::future::poll_fn(move |context| self.does(|| Pin::new(&mut calls).poll(context)))
    }
}

/// A program in its job.
#[derive(Clone, Debug, Default, Hash)]
pub struct Program {
    job: String,
    name: String,
}

impl Program {
    /// The program whose files `cgroup` and `comm` in `/proc` have these texts.
    pub fn new(cgroups: &str, name: &str) -> Program {
        Program { job: pb::clip(job_in(cgroups), 512), name: name.trim_end().to_owned() }
    }

    /// Stands for it in an [`Actor`].
    fn number(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// The deepest of a thread's cgroups. That of a job of Slurm or of a pod stands for all below it.
fn job_in(cgroups: &str) -> &str {
    let paths = cgroups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    let path = paths.max_by_key(|path| path.trim_end_matches('/').matches('/').count());
    let path = path.unwrap_or_default();
    let mut end = 0;
    for name in path.split_inclusive('/') {
        end += name.len();
        let is_pod =
            path.contains("kubepods") && (name.starts_with("pod") || name.contains("-pod"));
        if is_pod || (path.contains("slurm") && name.starts_with("job_")) {
            return path[..end].trim_end_matches('/');
        }
    }
    path
}

#[derive(Default)]
struct State {
    /// The programs of the threads that have made requests since the last report. Threads move to
    /// other cgroups, and their ids are used again.
    threads: BTreeMap<u32, u64>,
    programs: BTreeMap<u64, Program>,
    /// The requests of the kernel, and the load.
    actors: BTreeMap<Actor, (u64, Load)>,
    volumes: BTreeMap<u64, Load>,
    /// When the last report was made, or the first count after it if that was empty.
    since: Mono,
    /// Whether the last report had any load.
    was_busy: bool,
}

/// The counts since the last report.
pub struct Meter {
    jobs_max: usize,
    state: Mutex<State>,
    /// Notified when an idle mount gets work.
    stirred: Notify,
}

/// Stands for the caller where the kernel names none.
pub const NO_USER: u32 = u32::MAX;

impl Meter {
    /// A meter that reports so many jobs; with 0 it counts nothing.
    pub fn new(jobs_max: usize) -> Meter {
        Meter { jobs_max, state: Mutex::default(), stirred: Notify::new() }
    }

    /// Counts a request of the kernel, and returns its actor. `find` is called about once a second for
    /// each thread.
    pub fn request(&self, thread: u32, user: u32, find: impl FnOnce() -> Program) -> Actor {
        let mut actor = Actor { user: Some(user).filter(|it| *it != NO_USER), ..Actor::default() };
        if self.jobs_max == 0 {
            return actor;
        }
        let mut state = self.state.lock();
        if let Some(known) = state.threads.get(&thread) {
            actor.program = *known;
        } else if state.threads.len().max(state.programs.len()) < COUNTED_MAX {
            drop(state);
            let program = find();
            actor.program = program.number();
            state = self.state.lock();
            state.threads.insert(thread, actor.program);
            state.programs.insert(actor.program, program);
        }
        self.of(&mut state, actor).0 += 1;
        actor
    }

    /// Counts a request that a gateway serves, and returns its actor, whose job has this name.
    pub fn agent(&self, name: &str) -> Actor {
        let program = Program { job: pb::clip(name, 512), name: "s3".to_owned() };
        let actor = Actor { user: Some(0), program: program.number(), is_agent: true };

        let state = &mut *self.state.lock();
        if state.programs.len() < COUNTED_MAX {
            state.programs.insert(actor.program, program);
        }
        if self.jobs_max > 0 {
            self.of(state, actor).0 += 1;
        }
        actor
    }

    /// The name from which [`Meter::agent`] has made this actor; empty for any other actor.
    pub fn name_of_agent(&self, actor: Actor) -> String {
        let program =
            actor.is_agent.then(|| self.state.lock().programs.get(&actor.program).cloned());
        program.flatten().unwrap_or_default().job
    }

    /// Counts loads, each for an actor and a volume.
    pub fn count(&self, loads: impl IntoIterator<Item = (Actor, u64, Load)>) {
        if self.jobs_max == 0 {
            return;
        }
        let state = &mut *self.state.lock();
        for (actor, volume, load) in loads {
            self.of(state, actor).1.add(&load);
            let has_room = state.volumes.len() < COUNTED_MAX || state.volumes.contains_key(&volume);
            state.volumes.entry(if has_room { volume } else { 0 }).or_default().add(&load);
        }
    }

    fn of<'a>(&self, state: &'a mut State, actor: Actor) -> &'a mut (u64, Load) {
        if !state.was_busy && state.actors.is_empty() {
            state.since = seam::now();
            self.stirred.notify_waiters();
        }
        let has_room = state.actors.len() < COUNTED_MAX || state.actors.contains_key(&actor);
        state.actors.entry(if has_room { actor } else { Actor::default() }).or_default()
    }

    /// Whether the leader should get a report each second.
    pub fn is_busy(&self) -> bool {
        let state = self.state.lock();
        state.was_busy || !state.actors.is_empty()
    }

    /// Returns when [`Meter::is_busy`] holds.
    pub async fn stirred(&self) {
        let stirred = self.stirred.notified();
        if !self.is_busy() {
            stirred.await;
        }
    }

    /// Takes the counts for a report of a mount with this grant; `None` if there are none.
    pub fn report(&self, grant: pb::Grant) -> Option<pb::Usage> {
        let now = seam::now();
        let mut state = self.state.lock();
        let actors = std::mem::take(&mut state.actors);
        state.threads.clear();
        state.was_busy = !actors.is_empty();
        let since = std::mem::replace(&mut state.since, now);
        let mut volumes = Vec::from_iter(std::mem::take(&mut state.volumes));
        if state.programs.len() > PROGRAMS_KEPT {
            let used = std::collections::BTreeSet::from_iter(actors.keys().map(|it| it.program));
            state.programs.retain(|hash, _| used.contains(hash));
        }
        let programs =
            Vec::from_iter(actors.keys().map(|it| state.programs.get(&it.program).cloned()));
        drop(state);
        let job = |((actor, (requests, load)), known): ((Actor, _), Option<Program>)| {
            let own = || Program::new(&seam::about_process("cgroup"), &seam::about_process("comm"));
            let Program { job, name } =
                if actor.program == THIS_PROGRAM { own() } else { known.unwrap_or_default() };
            let user = actor.user_under(grant);
            JobLoad { user, job, program: name, load: Some(load), requests, ..Default::default() }
        };
        let all = actors.into_iter().zip(programs).map(job).collect();
        let mut jobs = JobLoad::sums(all, |it| (it.user, it.job.clone()));
        let rest = jobs.split_off(jobs.len().min(self.jobs_max));
        let unnamed =
            |it: JobLoad| JobLoad { load: it.load, requests: it.requests, ..Default::default() };
        jobs.extend(JobLoad::sums(rest.into_iter().map(unnamed).collect(), |_| ()));
        volumes.sort_by_key(|(_, load)| std::cmp::Reverse(load.weight()));
        let mut named = BTreeMap::<u64, Load>::new();
        for (nth, (volume, load)) in volumes.into_iter().enumerate() {
            let volume = if nth < VOLUMES_REPORTED_MAX { volume } else { grant.volume };
            named.entry(volume).or_default().add(&load);
        }
        // The first calls after a pause would make a high rate.
        let ms = (now.since(since).as_millis() as u64).max(500);
        (!jobs.is_empty()).then_some(pb::Usage { ms, jobs, volumes: named })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_the_deepest_cgroup_up_to_its_pod_or_its_job_of_slurm() {
        let pod = "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod12_ab.slice";
        let slurm = "/system.slice/slurmstepd.scope/job_41";
        for (text, job) in [
            ("0::/\n", "/"),
            ("0::/system.slice/a:b.service\n", "/system.slice/a:b.service"),
            (&format!("0::{pod}/cri-containerd-9f.scope\n"), pod),
            ("0::/kubepods/besteffort/pod12-ab/9f\n", "/kubepods/besteffort/pod12-ab"),
            (&format!("0::{slurm}/step_0/user/task_3\n"), slurm),
            (
                "2:freezer:/slurm/uid_5/job_7/step_0\n1:name=systemd:/a/b\n0::/\n",
                "/slurm/uid_5/job_7",
            ),
            ("", ""),
        ] {
            assert_eq!(job_in(text), job);
        }
    }

    #[test]
    fn a_report_has_the_busiest_jobs_and_a_sum_of_the_others() {
        let meter = Meter::new(2);
        for user in 1..=5 {
            let actor = meter.request(user, user, || Program::new(&format!("0::/{user}"), "cat\n"));
            meter.count([(actor, 9, Load { queries: user.into(), ..Load::default() })]);
        }
        let usage = meter.report(pb::Grant::default()).unwrap();
        let line = |it: &JobLoad| (it.user, it.job.clone(), it.requests, it.load.unwrap().queries);
        let right = [(Some(5), "/5", 1, 5), (Some(4), "/4", 1, 4), (None, "", 3, 6)];
        assert!(usage.jobs.iter().map(line).eq(right.map(|it| (
            it.0,
            it.1.to_owned(),
            it.2,
            it.3
        ))));
        assert_eq!(usage.volumes[&9].queries, 15);
        assert_eq!(meter.report(pb::Grant::default()), None);
    }
}
