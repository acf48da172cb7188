//! Tells the administrator the truth: gathers the status, judges it, and records what changes.
//!
//! Every master checks the cluster regularly. The leader logs each problem that begins or ends,
//! commits it as an event, and commits a sample of space and load each minute. Other masters only
//! notice that there is no leader.

pub(crate) mod census;
pub mod checks;
mod copy_checks;
mod disk_checks;
mod master_checks;
mod mount_checks;
mod outages;
pub(super) mod status;

use super::access;
use super::failure::Failure;
use crate::Shared;
use crate::node::survey;
use mooseng_core::guard;
use mooseng_core::ids::{NodeId, ServerId, Term};
use mooseng_core::pb::{self, EventKind, EventRow, Problem, Severity, clip};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_namespace::tables::{Counters, Events, Masters, Samples, Servers};
use mooseng_tables::{Read, TableError, View};
use outages::{Leadership, Outages};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time between two samples.
const SAMPLED_EVERY: Duration = Duration::from_secs(60);
/// The log tells of a missing leader at this check in a row. A removed master takes a moment to
/// learn of its removal.
const UNHEARD_CHECKS: u64 = 3;
/// During an outage, a master looks this often whether it has become the leader.
const LEADERSHIP_POLLED_EVERY: Duration = Duration::from_millis(50);
/// A leader waits this long for the other masters' reports before it records its own outage.
const SURVEY_PATIENCE: Duration = Duration::from_millis(100);
/// Most events in one command, and most that wait for one.
const EVENTS_AT_ONCE: usize = 64;
/// Longest subject and text of an event, bytes.
const SUBJECT_BYTES_MAX: usize = 128;
const TEXT_BYTES_MAX: usize = 320;

/// What the checks leave for other tasks, and these for them.
#[derive(Default)]
pub(crate) struct Monitor {
    /// The status of the last check, if this master leads or knows of no leader.
    latest: Mutex<Option<Arc<pb::StatusReply>>>,
    /// What has happened since, and is to be committed.
    happened: Mutex<Vec<EventRow>>,
    outages: Mutex<Outages>,
}

impl Monitor {
    /// The status of the last check; `None` while another master leads.
    pub(crate) fn latest(&self) -> Option<Arc<pb::StatusReply>> {
        self.latest.lock().clone()
    }

    /// For how long this master has known no leader, if that has ended and no event records it yet.
    pub(crate) fn unrecorded_outage(&self, tables: impl FnOnce() -> View) -> Duration {
        self.outages.lock().reported_length(tables)
    }

    /// Records something that has no end, such as an administrator's command.
    pub(crate) fn happened(&self, check: &str, severity: Severity, text: &str) {
        tracing::info!("{}", text.escape_debug());
        let check = check.to_owned();
        let text = text.to_owned();
        let severity = severity.into();
        let mut all = self.happened.lock();
        let text = match all.len().cmp(&(EVENTS_AT_ONCE - 1)) {
            Ordering::Less => text,
            Ordering::Equal => {
                "too many events at once, so some were dropped: see the leader's log".to_owned()
            }
            Ordering::Greater => return,
        };
        all.push(event(
            EventKind::Happened,
            &Problem { check, text, severity, ..Default::default() },
        ));
    }
}

type Key = (String, String);

fn key(problem: &Problem) -> Key {
    (problem.check.clone(), clip(&problem.subject, SUBJECT_BYTES_MAX))
}

fn event(kind: EventKind, problem: &Problem) -> EventRow {
    let (check, subject) = key(problem);
    let text = clip(&problem.text, TEXT_BYTES_MAX);
    let problem =
        Problem { check, subject, text, severity: problem.severity, remedy: String::new() };
    EventRow { time_ns: 0, kind: kind.into(), problem: Some(problem) }
}

/// The problems that have begun and not ended. A change counts when two checks in a row have shown
/// it.
#[derive(Default)]
struct Open {
    problems: BTreeMap<Key, Problem>,
    /// The problems that the last check alone has found or missed.
    changing: BTreeSet<Key>,
}

impl Open {
    fn record(&mut self, kind: EventKind, problem: &Problem) {
        match kind {
            EventKind::Began => _ = self.problems.insert(key(problem), problem.clone()),
            EventKind::Ended => _ = self.problems.remove(&key(problem)),
            EventKind::Happened => {}
        }
    }

    /// The problems that have begun or ended by this check.
    fn changes(&mut self, status: &pb::StatusReply) -> Vec<(EventKind, Problem)> {
        let found: BTreeSet<Key> = status.problems.iter().map(key).collect();
        let new = status.problems.iter().filter(|one| !self.problems.contains_key(&key(one)));
        // A leader that does not know all servers yet cannot tell that a problem is over.
        let is_sure = status.problems.iter().all(|one| one.severity() != Severity::Unknown);
        let over = self.problems.iter().filter(|(key, one)| {
            is_sure && !found.contains(key) && !checks::is_excused(status, one)
        });
        let mut changes: Vec<_> = new.map(|one| (EventKind::Began, one.clone())).collect();
        changes.extend(over.map(|(_, one)| (EventKind::Ended, one.clone())));
        let before = std::mem::replace(
            &mut self.changing,
            changes.iter().map(|(_, one)| key(one)).collect(),
        );
        changes.retain(|(_, one)| before.contains(&key(one)));
        changes
    }
}

/// The state of one master's checks.
#[derive(Default)]
struct Watcher {
    /// The term in which this master last led.
    term: Term,
    open: Open,
    /// When the last sample was taken in that term, and the load until then.
    sampled: Option<(Mono, pb::Load)>,
    /// Number of checks in a row at which this master has known no leader.
    unheard: u64,
    /// The term of the last leader that this master has known at a check.
    heard_term: Term,
    /// Whether an event of this term tells of the last time without a leader.
    told_outage: bool,
    /// Whether the log tells that this master is no member any more.
    told_removal: bool,
}

/// Runs for as long as the master does.
pub(crate) async fn run(shared: Arc<Shared>) {
    if shared.limits.check_period.is_zero() {
        return;
    }
    let checking = async {
        let mut watcher = Watcher::default();
        loop {
            let paused_since = await_check(&shared).await;
            if let Err(failure) = watcher.check(&shared, paused_since).await {
                tracing::debug!("the cluster was not checked: {}", failure.message);
            }
        }
    };
    tokio::join!(biased; checking, census::run(&shared));
}

/// Waits for the next check. A master that ends an outage as the leader checks at once, because it may be
/// the only one that knows of the outage. Returns when the wait began if the process was paused in it.
async fn await_check(shared: &Shared) -> Option<Mono> {
    let began = seam::now();
    _ = tokio::time::timeout(shared.limits.check_period, leads_again(shared)).await;

    let longest = shared.limits.check_period + shared.limits.server_suspect;
    (seam::now().since(began) > longest).then_some(began)
}

/// Returns when this master ends its present outage as the leader; never if there is no outage.
async fn leads_again(shared: &Shared) {
    if !guard!(OUTAGE_WAITS_FOR_CHECK, shared.monitor.outages.lock().is_ongoing()) {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(LEADERSHIP_POLLED_EVERY).await;
        let raft = &shared.raft;
        if raft.is_leader_ready() && !raft.is_unheard_for(shared.limits.server_suspect) {
            return;
        }
    }
}

impl Watcher {
    async fn check(&mut self, shared: &Shared, paused_since: Option<Mono>) -> Result<(), Failure> {
        if survey::is_joining(shared) {
            return Ok(());
        }

        let monitor = &shared.monitor;
        let patience = shared.limits.server_suspect;
        // The followers do not report the pause of a leader that has kept its term.
        let still_leads = shared.raft.is_leader() && shared.raft.term() == self.heard_term;
        if let Some(since) = paused_since.filter(|_| still_leads) {
            self.begin_outage(shared, since)?;
        }

        // For a moment after a handover, the old and the new leader both seem to be unheard.
        if shared.raft.is_unheard_for(patience) && self.unheard == 0 {
            tokio::time::sleep(shared.limits.election_max).await;
        }
        if shared.raft.is_unheard_for(patience) {
            let status = tokio::select! {
                biased;
                status = status::own(shared, "no leader is known") => status,
                // The next check comes at once.
                () = leads_again(shared) => return Ok(()),
            };
            if let Err(failure) = &status {
                *monitor.latest.lock() = None;
                if !std::mem::replace(&mut self.told_removal, true) {
                    tracing::error!("{}", failure.message);
                }
            }
            let status = Arc::new(status?);
            self.begin_outage(shared, seam::now() - patience)?;
            self.unheard += 1;
            if self.unheard == UNHEARD_CHECKS {
                status.problems.first().inspect(|problem| log(EventKind::Began, problem));
            }
            *monitor.latest.lock() = Some(status);
            return Ok(());
        }
        if shared.raft.leader().is_some() {
            self.review_outages(shared)?;
        }
        if !shared.raft.is_leader_ready() {
            *monitor.latest.lock() = None;
            return Ok(());
        }
        self.begin_term(shared)?;
        let status = self.survey(shared).await.map(Arc::new);
        *monitor.latest.lock() = status.as_ref().ok().cloned();
        let status = status?;
        self.tell_outage(shared, &status);
        self.commit(shared, &status).await
    }

    /// The status of the cluster. A silent master delays it, and this one may be the only witness of an
    /// outage. So that is recorded meanwhile, although another master might report a longer one.
    async fn survey(&mut self, shared: &Shared) -> Result<pb::StatusReply, Failure> {
        let mut survey = Box::pin(status::of_cluster(shared));
        let own = shared.monitor.unrecorded_outage(|| shared.raft.view());
        if own.is_zero() || self.told_outage || !guard!(OUTAGE_WAITS_FOR_SURVEY, true) {
            return survey.await;
        }
        if let Ok(status) = tokio::time::timeout(SURVEY_PATIENCE, &mut survey).await {
            return status;
        }

        self.tell_outage_of(shared, shared.raft.node().get(), own.as_millis() as u64);
        let events = std::mem::take(&mut *shared.monitor.happened.lock());
        self.propose(shared, pb::MonitorCmd { events, ..Default::default() }).await?;
        survey.await
    }

    fn begin_outage(&self, shared: &Shared, since: Mono) -> Result<(), Failure> {
        let view = shared.raft.view();
        let begun = shared.monitor.outages.lock().begin(since, self.heard_term, &view);
        Ok(begun.map_err(shared.stops())?)
    }

    /// Must be called at each check that finds a leader.
    fn review_outages(&mut self, shared: &Shared) -> Result<(), Failure> {
        let leader = Leadership { term: shared.raft.term(), is_own: shared.raft.is_leader() };
        let view = shared.raft.view();
        self.heard_term = leader.term;

        let mut outages = shared.monitor.outages.lock();
        if outages.end() {
            tracing::info!("the masters have a leader again");
            self.unheard = 0;
            // A leader keeps its term if the other masters were down.
            if guard!(SECOND_OUTAGE_IN_TERM_UNTOLD, true) {
                self.told_outage = false;
            }
        }
        Ok(outages.review(leader, &view).map_err(shared.stops())?)
    }

    /// Records that a master was without a leader, once for each term and each outage of this master.
    fn tell_outage(&mut self, shared: &Shared, status: &pb::StatusReply) {
        let longest = status.masters.iter().max_by_key(|master| master.leaderless_ms);
        if let Some(master) = longest.filter(|master| master.leaderless_ms > 0 && !self.told_outage)
        {
            self.tell_outage_of(shared, master.node, master.leaderless_ms);
        }
    }

    fn tell_outage_of(&mut self, shared: &Shared, node: u64, leaderless_ms: u64) {
        let time = checks::span(leaderless_ms);
        let text = format!(
            "the cluster has a leader again; master m{node} had no leader for about {time}"
        );
        shared.monitor.happened(outages::NO_LEADER, Severity::Critical, &text);
        self.told_outage = true;
    }

    /// A new leader reads from the events which problems earlier leaders have left open.
    fn begin_term(&mut self, shared: &Shared) -> Result<(), Failure> {
        let node = shared.raft.node();
        let term = shared.raft.term();
        if self.term != term {
            *self = Watcher { term, heard_term: term, ..Watcher::default() };
            let view = shared.raft.view();
            for row in events(shared, &view)?.events {
                self.open.record(row.kind(), &row.problem.clone().unwrap_or_default());
            }
            // If all masters have restarted, none remembers the outage.
            let counters = view.get::<Counters>(&0).map_err(shared.stops())?;
            let last = view.get::<Samples>(&counters.unwrap_or_default().sampled_minute);
            let sampled_ms = last.map_err(shared.stops())?.map_or(0, |it| it.time_ns / 1_000_000);
            let gap_ms = (shared.raft.clock_ns() / 1_000_000).saturating_sub(sampled_ms);
            if sampled_ms > 0 && u128::from(gap_ms) > (SAMPLED_EVERY * 3).as_millis() {
                let text = format!(
                    "the cluster has a leader again; no leader recorded statistics for about {}",
                    checks::span(gap_ms)
                );
                shared.monitor.happened(outages::NO_LEADER, Severity::Critical, &text);
                self.told_outage = true;
            }
            shared.monitor.happened(
                outages::NEW_LEADER,
                Severity::Note,
                &format!("master {node} became the leader in term {}", term.get()),
            );
        }
        Ok(())
    }

    async fn commit(&mut self, shared: &Shared, status: &pb::StatusReply) -> Result<(), Failure> {
        let mut changes = self.open.changes(status);
        let now = seam::now();
        changes.truncate(EVENTS_AT_ONCE);
        let mut events = std::mem::take(&mut *shared.monitor.happened.lock());
        for (kind, problem) in &changes {
            log(*kind, problem);
            self.open.record(*kind, problem);
            events.push(event(*kind, problem));
        }
        let load = status.load.unwrap_or_default();
        let last = self.sampled;
        let is_due = last.is_none_or(|(at, _)| now.since(at) >= SAMPLED_EVERY);
        let sample = (is_due && status.counted && !shared.raft.space_is_low()).then(|| {
            self.sampled = Some((now, load));
            let load = Some(load.since(&last.unwrap_or_default().1));
            pb::SampleRow {
                time_ns: 0,
                bytes: status.bytes,
                free_bytes: status.free_bytes,
                inodes: status.inodes,
                load,
            }
        });
        let hosts = changed_hosts(shared, status).map_err(shared.stops())?;
        let has_news = sample.is_some() || !events.is_empty() || hosts != Default::default();
        if !has_news {
            return Ok(());
        }

        let is_sampled = sample.is_some() && shared.raft.has(Feature::Rates);
        let servers = status.servers.iter().filter(|_| is_sampled).filter_map(sample_of).collect();
        self.propose(shared, pb::MonitorCmd { events, sample, servers, ..hosts }).await
    }

    async fn propose(&mut self, shared: &Shared, command: pb::MonitorCmd) -> Result<(), Failure> {
        if shared.raft.has(Feature::Monitor) {
            let command = pb::proposal::Kind::Monitor(command);
            // If the outcome is unknown, the next check reads from the tables what is open.
            shared.propose(command).await.inspect_err(|_| self.term = Term::default())?;
        }
        Ok(())
    }
}

/// A command with only the host names that the tables do not have yet.
fn changed_hosts(shared: &Shared, status: &pb::StatusReply) -> Result<pb::MonitorCmd, TableError> {
    let mut command = pb::MonitorCmd::default();
    if !shared.raft.has(Feature::HostNames) || shared.raft.space_is_low() {
        return Ok(command);
    }

    let view = shared.raft.view();
    for server in status.servers.iter().filter(|server| !server.host.is_empty()) {
        if view.get::<Servers>(&ServerId(server.server))?.is_some_and(|it| it.host != server.host) {
            command.server_hosts.insert(server.server, server.host.clone());
        }
    }
    for master in status.masters.iter().filter(|master| !master.host.is_empty()) {
        if view.get::<Masters>(&NodeId(master.node))?.is_some_and(|it| it.host != master.host) {
            command.master_hosts.insert(master.node, master.host.clone());
        }
    }
    Ok(command)
}

/// The number of a chunkserver with its space and traffic; `None` if these are not known.
fn sample_of(server: &pb::ServerStatus) -> Option<(u64, pb::SampleRow)> {
    let mut sample = pb::SampleRow::default();
    for disk in server.disks.iter().filter(|disk| server.alive && !disk.failed) {
        sample.bytes =
            sample.bytes.saturating_add(disk.total_bytes.saturating_sub(disk.free_bytes));
        sample.free_bytes = sample.free_bytes.saturating_add(disk.free_bytes);
        if let Some(pb::Traffic { read_bytes, written_bytes }) = disk.traffic {
            let load = pb::Load { read_bytes, written_bytes, ..Default::default() };
            sample.load.get_or_insert_default().add(&load);
        }
    }
    server.alive.then_some((server.server, sample))
}

fn log(kind: EventKind, problem: &Problem) {
    let check = &problem.check;
    let text = problem.text.escape_debug();
    match (kind, problem.severity()) {
        (EventKind::Ended, _) => tracing::info!(check, "resolved: {text}"),
        (_, Severity::Critical) => {
            tracing::error!(check, "{text}; {}", problem.remedy.escape_debug())
        }
        (_, Severity::Warning) => {
            tracing::warn!(check, "{text}; {}", problem.remedy.escape_debug())
        }
        _ => tracing::info!(check, "{text}"),
    }
}

/// The events in the tables, the oldest first.
pub(super) fn events(shared: &Shared, view: &View) -> Result<pb::EventsReply, Failure> {
    Ok(pb::EventsReply { events: access::rows::<Events>(shared, view, &0)? })
}

/// The samples in the tables, the oldest first.
pub(super) fn samples(shared: &Shared, view: &View) -> Result<pb::SamplesReply, Failure> {
    let mut samples = access::rows::<Samples>(shared, view, &0)?;
    // Those that a wrong clock has dated ahead are left out.
    let horizon_ns = shared.raft.clock_ns().saturating_add_signed(mooseng_core::posix::SET_BACK_NS);
    samples.retain(|one| one.time_ns <= horizon_ns);
    Ok(pb::SamplesReply { samples })
}

/// The same of one chunkserver.
pub(super) async fn server_samples(
    shared: &Shared,
    server: ServerId,
) -> Result<pb::SamplesReply, Failure> {
    let view = super::linearizable_view(shared).await?;
    let samples = shared.aside(move || mooseng_namespace::server_samples(&view, server)).await?;
    Ok(pb::SamplesReply { samples })
}
