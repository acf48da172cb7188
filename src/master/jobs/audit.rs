//! The policies of the classes, and the leader's search for chunks that are not as their policy wants them (rules A10,
//! R1 and R3).
//!
//! A new chunk is due from its opening on. All others are found by an *audit*, which reads the rows of all chunks. The
//! leader audits when classes or servers have changed, and while chunks are left unsettled.

use super::scan::each_row;
use crate::ids::{ChunkId, ServerId};
use crate::master::Shared;
use crate::master::chunks::due::Due;
use crate::master::chunkservers;
use crate::namespace::tables::{self, Chunks, Classes};
use crate::pb::{self, Policy};
use crate::placement::{Domains, Regions, Repair, ServerView};
use crate::seam;
use crate::tables::{Read, TableError, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Shortest pause between two audits.
const AUDIT_PAUSE: Duration = Duration::from_secs(1);
/// The pause is this many times as long as the audit, which so takes 5 % of the leader's time at most.
const PAUSE_FACTOR: u32 = 20;

type Servers = BTreeMap<ServerId, ServerView>;

/// The policies of all classes, and the failure domains of all servers.
#[derive(Default, PartialEq)]
pub(crate) struct Policies {
    by_class: BTreeMap<u32, Policy>,
    none: Policy,
    domains: Domains,
}

impl Policies {
    pub(crate) fn read(view: &View) -> Result<Policies, TableError> {
        let rows: Vec<_> =
            view.range::<tables::Servers>(&ServerId(0), None).collect::<Result<_, _>>()?;
        let domains = Domains::new(rows.iter().map(|(server, row)| (*server, &row.labels[..])));
        let mut all = Policies { domains, ..Policies::default() };
        for row in view.range::<Classes>(&0, None) {
            let (_, class) = row?;
            all.by_class.extend(class.policy.map(|policy| (class.id, policy)));
        }
        Ok(all)
    }

    pub(crate) fn of<'a>(&'a self, class: u32, servers: &'a Servers) -> Regions<'a> {
        let policy = self.by_class.get(&class).unwrap_or(&self.none);
        Regions { policy, servers, domains: &self.domains }
    }
}

/// How far the copies in each region are behind.
#[derive(Clone, Default)]
pub(crate) struct Lag(BTreeMap<String, pb::RegionStatus>);

impl Lag {
    /// No region of these policies is behind yet.
    pub(crate) fn new(policies: &Policies) -> Lag {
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

    /// Counts a chunk that these regions lack.
    pub(crate) fn add<'a>(
        &mut self,
        shared: &Shared,
        chunk: &pb::Chunk,
        regions: impl Iterator<Item = &'a str>,
    ) {
        for region in regions {
            let age = match chunk.opened_ns {
                // The chunk is older than the rules that record the time, and so than this leader's term.
                0 => shared.leader_state().beats.age(),
                opened => Duration::from_nanos(shared.raft.clock_ns().saturating_sub(opened)),
            };
            let status = self.of(region);
            status.behind_bytes += chunk.committed_len;
            status.behind_ms = status.behind_ms.max(age.as_millis() as u64);
        }
    }
}

/// Runs for as long as the master does.
pub(crate) async fn run(shared: &Shared) {
    let (mut pause, mut audited) = (AUDIT_PAUSE, None);
    loop {
        tokio::time::sleep(pause).await;
        let began = seam::now();
        if !shared.raft.is_leader_ready() {
            let mut leader = shared.leader_state();
            (leader.due, leader.lag) = (Due::default(), Lag::default());
        } else if let Err(error) = audit_if_needed(shared, &mut audited).await {
            shared.broken(&error);
        }
        pause = AUDIT_PAUSE.max(seam::now().since(began) * PAUSE_FACTOR);
    }
}

/// What the last audit assumed: the policies, and the state and the labels of each server.
type Assumed = (Policies, Vec<(pb::ServerState, Vec<String>)>);

async fn audit_if_needed(shared: &Shared, audited: &mut Option<Assumed>) -> Result<(), TableError> {
    let (view, servers) = (shared.raft.view(), chunkservers::views(shared)?);
    let states = servers.values().map(|server| (server.state, server.labels.clone())).collect();
    let present = (Policies::read(&view)?, states);
    let is_due = {
        let mut leader = shared.leader_state();
        let lags = leader.lag.0.values().any(|region| region.behind_bytes > 0);
        leader.due.take_need_of_audit() || lags
    };
    // Copies may be left of a policy that was taken away, but only where servers have labels.
    let has_labels = servers.values().any(|server| !server.labels.is_empty());
    let has_adopted = chunkservers::rows(shared)?.iter().any(|row| row.has_adopted);
    if (has_labels || has_adopted) && (is_due || audited.as_ref() != Some(&present)) {
        audit(shared, &view, &present.0, &servers).await?;
    }
    *audited = Some(present);
    Ok(())
}

async fn audit(
    shared: &Shared,
    view: &View,
    policies: &Policies,
    servers: &Servers,
) -> Result<(), TableError> {
    let (mut lag, bad, none) =
        (Lag::new(policies), shared.leader_state().bad.all(), BTreeSet::new());
    each_row::<Chunks>(view, ChunkId(0), |_, chunk| {
        let (regions, bad) =
            (policies.of(chunk.class, servers), bad.get(&chunk.id).unwrap_or(&none));
        lag.add(shared, &chunk, regions.behind(&chunk, bad));
        if is_watched(&regions, &chunk) {
            shared.leader_state().due.add(chunk.id);
        } else if regions.is_unsettled(&chunk, bad) {
            // Chunks that must wait would leave no room for the others.
            match regions.plan(&chunk, bad, 0) {
                Repair::Nothing | Repair::Blocked => {
                    shared.leader_state().due.remove(chunk.id, true)
                }
                _ => shared.leader_state().due.add(chunk.id),
            }
        }
        ChunkId(chunk.id + 1)
    })
    .await?;
    shared.leader_state().lag = lag;
    Ok(())
}

/// Whether the chunk stays due although nothing is to be done, because its writer may commit bytes that need copies.
pub(super) fn is_watched(regions: &Regions<'_>, chunk: &pb::Chunk) -> bool {
    chunk.state() == pb::ChunkState::Open && !regions.policy.copies.is_empty()
}
