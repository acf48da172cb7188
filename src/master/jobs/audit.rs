//! The policies of the classes, and the leader's search for chunks that are not as their policy
//! wants them (invariants A10, R1 and R3).
//!
//! A new chunk is due from its opening on. All others are found by an *audit*. It reads the rows of
//! all chunks when classes or servers have changed, and while chunks are left unsettled. Otherwise
//! it reads those that are due.

use super::scan::{Among, fold_chunks};
use crate::Shared;
use crate::chunks::due::Due;
use crate::chunkservers;
use mooseng_core::ids::{ReplicaKey, ServerId};
use mooseng_core::pb::{self, Policy};
use mooseng_core::seam;
use mooseng_namespace::tables::Classes;
use mooseng_placement::tiers::Wish;
use mooseng_placement::{Domains, Regions, Repair, ServerView, domain_labels};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::Refusal;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Shortest pause between two audits.
const AUDIT_PAUSE: Duration = Duration::from_secs(1);
/// The pause is this many times as long as the audit, which so takes 5 % of a core at most.
const PAUSE_FACTOR: u32 = 20;

type Servers = BTreeMap<ServerId, ServerView>;

/// The policies of all classes, and the failure domains of all servers.
#[derive(Default)]
pub(crate) struct Policies {
    by_class: BTreeMap<u32, Policy>,
    none: Policy,
    domains: Domains,
    /// The classes that name kinds of disk.
    pub tiered: BTreeMap<u32, pb::StorageClass>,
    now_ns: u64,
}

impl Policies {
    pub(crate) fn read(shared: &Shared, view: &View) -> Result<Policies, TableError> {
        let rows = view
            .range::<mooseng_namespace::tables::Servers>(&ServerId(0), None)
            .map(|row| Ok(row?.1));
        let rows: Vec<_> = rows.collect::<Result<_, TableError>>()?;
        let labels = domain_labels(&rows);
        let domains =
            Domains::new(rows.iter().zip(&labels).map(|(row, it)| (ServerId(row.id), &it[..])));
        let mut all = Policies { domains, now_ns: shared.raft.clock_ns(), ..Policies::default() };
        for row in view.range::<Classes>(&0, None) {
            let (_, class) = row?;
            all.tiered.extend(class.tiers.is_some().then(|| (class.id, class.clone())));
            all.by_class.extend(class.policy.map(|policy| (class.id, policy)));
        }
        Ok(all)
    }

    pub(crate) fn age(&self, chunk: &pb::Chunk) -> Duration {
        Duration::from_nanos(self.now_ns.saturating_sub(chunk.opened_ns))
    }

    pub(crate) fn of<'a>(&'a self, chunk: &pb::Chunk, servers: &'a Servers) -> Regions<'a> {
        let policy = self.by_class.get(&chunk.class).unwrap_or(&self.none);
        let wish = self
            .tiered
            .get(&chunk.class)
            .map(|class| Wish::of(class, chunk.layout, self.age(chunk)));
        Regions { policy, servers, domains: &self.domains, wish: wish.unwrap_or_default() }
    }
}

/// How far the copies in each region are behind.
#[derive(Clone, Default)]
pub(crate) struct Lag(BTreeMap<String, pb::RegionStatus>);

impl Lag {
    /// No region of these policies is behind yet.
    fn new(policies: &Policies) -> Lag {
        let mut lag = Lag::default();
        policies
            .by_class
            .values()
            .flat_map(|policy| &policy.copies)
            .for_each(|name| _ = lag.of(name));
        lag
    }

    pub(crate) fn of(&mut self, name: &str) -> &mut pb::RegionStatus {
        let new = || pb::RegionStatus { name: name.to_owned(), ..Default::default() };
        self.0.entry(name.to_owned()).or_insert_with(new)
    }

    /// The regions, by name.
    pub(crate) fn regions(&self) -> Vec<pb::RegionStatus> {
        self.0.values().cloned().collect()
    }
}

/// How the chunks differ from their policies.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    pub lag: Lag,
    pub below_policy: u64,
}

/// Compares chunks with the policies, servers and bad replicas of one moment.
pub(crate) struct Auditor {
    policies: Policies,
    servers: Servers,
    pub bad: BTreeMap<u64, BTreeSet<ReplicaKey>>,
    term_age: Duration,
    pub found: Findings,
}

impl Auditor {
    pub(crate) fn new(shared: &Shared, view: &View, servers: Servers) -> Result<Auditor, Refusal> {
        let policies = Policies::read(shared, view).map_err(shared.stops())?;
        let found = Findings { lag: Lag::new(&policies), below_policy: 0 };
        let leader = shared.leader_state();
        Ok(Auditor {
            policies,
            servers,
            bad: leader.bad.all(),
            term_age: leader.beats.age(),
            found,
        })
    }

    /// Adds a chunk to the findings. Returns its policy and its bad replicas.
    pub(crate) fn count(&mut self, chunk: &pb::Chunk) -> (Regions<'_>, &BTreeSet<ReplicaKey>) {
        let regions = self.policies.of(chunk, &self.servers);
        let bad = self.bad.get(&chunk.id).unwrap_or(const { &BTreeSet::new() });
        self.found.below_policy += u64::from(regions.is_below_policy(chunk));
        for region in regions.behind(chunk, bad) {
            let age = match chunk.opened_ns {
                // The chunk is older than the rules that record the time, and so than this leader's
                // term.
                0 => self.term_age,
                _ => self.policies.age(chunk),
            };
            let status = self.found.lag.of(region);
            status.behind_bytes += chunk.committed_len;
            status.behind_ms = status.behind_ms.max(age.as_millis() as u64);
        }
        (regions, bad)
    }
}

/// Runs for as long as the master does.
pub(crate) async fn run(shared: &Arc<Shared>) {
    let mut rests_until = seam::now();
    let mut assumed = None;
    loop {
        tokio::time::sleep(AUDIT_PAUSE).await;
        let began = seam::now();
        if !shared.raft.is_leader_ready() {
            let mut leader = shared.leader_state();
            leader.due = Due::default();
            leader.audited = None;
            rests_until = began;
        } else if (began >= rests_until || shared.leader_state().due.is_few())
            && let Ok(found) = audit(shared, &mut assumed).await
        {
            shared.leader_state().audited = Some(found);
            rests_until = rests_until.max(began + seam::now().since(began) * PAUSE_FACTOR);
        }
    }
}

/// What the last audit assumed: the policies, and the state and the labels of each server.
type Assumed = (BTreeMap<u32, Policy>, Vec<(pb::ServerState, Vec<String>)>);

/// After an error this master ends.
async fn audit(shared: &Arc<Shared>, assumed: &mut Option<Assumed>) -> Result<Findings, Refusal> {
    let view = shared.raft.view();
    let servers = chunkservers::views(shared).map_err(shared.stops())?;
    let states = servers.values().map(|server| (server.state, server.labels.clone())).collect();
    let mut auditor = Auditor::new(shared, &view, servers)?;
    let is_same =
        assumed.as_ref().is_some_and(|it| (&it.0, &it.1) == (&auditor.policies.by_class, &states));
    let among = match shared.leader_state().due.take_for_audit().filter(|_| is_same) {
        Some(due) => {
            Among::Doubtful(due.iter().chain(auditor.bad.keys()).copied().collect(), Vec::new())
        }
        None => Among::All,
    };
    // Copies may be left of a policy that was taken away, but only where servers have labels.
    let rows = chunkservers::rows(shared).map_err(shared.stops())?;
    if rows.iter().any(|row| row.has_adopted)
        || auditor.servers.values().any(|server| !server.labels.is_empty())
        || auditor.policies.by_class.values().any(|policy| *policy != Policy::default())
    {
        (auditor, _) =
            fold_chunks(shared, (&view, among), (auditor, shared.clone()), visit).await?;
    }
    *assumed = Some((auditor.policies.by_class, states));
    Ok(auditor.found)
}

fn visit((auditor, shared): &mut (Auditor, Arc<Shared>), chunk: &pb::Chunk) {
    let (regions, bad) = auditor.count(chunk);
    if is_watched(&regions, chunk) {
        shared.leader_state().due.add(chunk.id);
    } else if regions.is_unsettled(chunk, bad) {
        // Chunks that must wait would leave no room for the others.
        match regions.plan(chunk, bad, 0) {
            Repair::Nothing | Repair::Blocked => shared.leader_state().due.remove(chunk.id, true),
            _ => shared.leader_state().due.add(chunk.id),
        }
    }
}

/// Whether the chunk stays due although nothing is to be done, because its writer may commit bytes
/// that need copies.
pub(super) fn is_watched(regions: &Regions<'_>, chunk: &pb::Chunk) -> bool {
    chunk.state() == pb::ChunkState::Open && !regions.policy.copies.is_empty()
}
