//! Gathers the status of the cluster: masters, chunkservers, mounts, and the redundancy of chunks.

use super::{census, checks};
use crate::Shared;
use crate::admin::failure::Failure;
use crate::admin::{access, linearizable_view, quotas, upkeep};
use crate::chunkservers;
use crate::mounts::busiest::{OTHERS, Sums};
use crate::mounts::statfs;
use crate::node::survey;
use mooseng_core::ids::{ChunkId, InodeId, NodeId, ServerId, SessionId};
use mooseng_core::limits::WATCH_ANSWER_TIME;
use mooseng_core::trust::Stage;
use mooseng_core::{guard, pb, seam};
use mooseng_namespace::tables::{
    Classes, Counters, Masters, RegionSettings, ServerChunks, SessionLocks, Sessions, Volumes,
};
use mooseng_tables::{Read, TableError, View};

/// Most rows that are read to count the replicas of a server, or the locked files of a mount.
const COUNTED_MAX: usize = 1_000;
/// The checks whose finding is also the reply's `warning`, the most urgent first.
const WARNINGS: [&str; 3] = ["master_disk_full", "copies_late", "master_far"];

/// The leader's answer.
pub(in crate::admin) async fn of_cluster(shared: &Shared) -> Result<pb::StatusReply, Failure> {
    let view = linearizable_view(shared).await?;
    let broken = shared.stops();
    let mut status = local(shared, &view).map_err(broken)?;
    access::describe(shared, &view, &mut status)?;
    ask_masters(shared, &mut status.masters).await;
    let census = census::latest(shared, &view).await?;
    let is_unknown = census.as_ref().is_none_or(|census| !census.is_informed);
    status.counted = !guard!(UNKNOWN_COUNTS_SHOWN_AS_FINE, is_unknown);
    status.counted_ms = census.as_ref().map_or(0, |it| seam::now().since(it.at).as_millis() as u64);
    let mut census = census.unwrap_or_default();
    status.has_single_copies = census::has_single_copies(shared, &view).map_err(shared.stops())?;
    status.chunks = census.chunks;
    status.deleting = census.deleting;
    status.unreadable = census.unreadable;
    status.below_policy = census.policies.below_policy;
    status.under_replicated = census.under_replicated;
    status.in_maintenance = census.in_maintenance;
    for (region, limit) in
        view.get::<RegionSettings>(&0).map_err(broken)?.unwrap_or_default().limits
    {
        census.policies.lag.of(&region).bytes_per_second = limit;
    }
    status.chunks_by_redundancy = census.redundancy_counts();
    status.chunks_by_missing = census.by_missing;
    status.history = Some(crate::jobs::history::status(shared, &view).map_err(broken)?);
    status.quotas = quotas::all(shared, &view).map_err(broken)?;
    status.regions = census.policies.lag.regions();
    status.servers = servers(shared, &view, true).map_err(broken)?;
    let drained = |server: &pb::ServerStatus| -> u64 {
        let is_whole = server.state() == pb::ServerState::Draining;
        let moves = server.alive && server.drain_wait() != pb::DrainWait::Delay;
        let disks =
            server.disks.iter().filter(|it| moves && !it.failed && (is_whole || it.draining));
        disks.map(pb::DiskStatus::replica_bytes).sum()
    };
    let repairing_bytes = census.lacking_bytes + status.servers.iter().map(drained).sum::<u64>();
    let upkeep = upkeep::status(shared).map_err(broken)?;
    status.upkeep =
        Some(pb::UpkeepStatus { freeing_bytes: census.deleting_bytes, repairing_bytes, ..upkeep });
    status.default_class = view.get::<Classes>(&0).map_err(broken)?.filter(|it| it.tiers.is_some());
    let mut sums = Sums::default();
    status.mounts = mounts(shared, &view, &mut sums).map_err(broken)?;
    if shared.limits.jobs_reported_max > 0 {
        status.busiest = Some(busiest(shared, &view, sums).map_err(broken)?);
    }
    status.classes = access::rows::<Classes>(shared, &view, &1)?;
    // A removed class keeps its row.
    status.classes.retain(|class| !class.name.is_empty());
    status.sessions = status.mounts.len() as u64;
    status.free_bytes = statfs::free_bytes(shared, &view)?;
    status.load = Some(shared.leader_state().loads.total());
    checks::judge(&mut status, &shared.limits);
    let found = |check| status.problems.iter().find(|problem| problem.check == check);
    let warning = WARNINGS.into_iter().find_map(found);
    status.warning = warning.map(|it| format!("{}: {}", it.text, it.remedy)).unwrap_or_default();
    Ok(status)
}

/// All that a mount may see of the status. Any user of a mount can ask, so the answer comes from the
/// leader's last check and causes no new one.
pub(in crate::admin) async fn verdict(shared: &Shared) -> Result<pb::StatusReply, Failure> {
    linearizable_view(shared).await?;
    let checked = shared.monitor.latest().filter(|it| it.term == shared.raft.term().get());
    let verdict = checked.map_or(pb::Severity::Unknown.into(), |it| it.verdict);
    Ok(pb::StatusReply { cluster: shared.cluster.to_string(), verdict, ..Default::default() })
}

/// What this master knows by itself. It is the answer if the leader does not answer, for the reason
/// `why`.
pub(in crate::admin) async fn own(shared: &Shared, why: &str) -> Result<pb::StatusReply, Failure> {
    // These masters may hear no leader however healthy the cluster is, and must not recommend
    // `--alone`.
    if survey::is_joining(shared) {
        let node = shared.raft.node();
        let text = format!("master {node} has not received the cluster's metadata yet");
        return Err(Failure::new(tonic::Code::Unavailable, text));
    }
    if survey::is_removed(shared).await {
        let text = format!("master {} was removed from the cluster: stop it", shared.raft.node());
        return Err(Failure::new(tonic::Code::Unavailable, text));
    }
    let is_quarantined = shared.raft.is_quarantined();
    let view = if is_quarantined { View::default() } else { shared.raft.view() };
    let broken = shared.stops();
    let mut status = local(shared, &view).map_err(broken)?;
    status.leader = 0;
    status.masters.iter_mut().for_each(|master| master.leader = false);
    if is_quarantined {
        status.has_identity = shared.pool.trust().stage() == Stage::Member;
        status.enforced = shared.pool.trust().is_enforced();
    } else {
        access::describe(shared, &view, &mut status)?;
        status.servers = servers(shared, &view, false).map_err(broken)?;
    }
    ask_masters(shared, &mut status.masters).await;
    status.warning = format!("{why}; showing the local view of master {}", shared.raft.node());
    checks::judge(&mut status, &shared.limits);
    Ok(status)
}

/// The part of the answer that any master knows.
fn local(shared: &Shared, view: &View) -> Result<pb::StatusReply, TableError> {
    let leader = shared.raft.leader().map_or(0, |(node, _)| node.get());
    let counters = view.get::<Counters>(&0)?.unwrap_or_default();
    let metrics = shared.raft.metrics();
    Ok(pb::StatusReply {
        cluster: shared.cluster.to_string(),
        leader,
        term: shared.raft.term().get(),
        applied_index: shared.raft.applied().get(),
        masters: masters(shared, view)?,
        region_order: view.get::<RegionSettings>(&0)?.unwrap_or_default().order,
        epoch: shared.raft.epoch(),
        rules: shared.raft.rules(),
        inodes: counters.inodes,
        bytes: counters.bytes,
        log_fsyncs: metrics.fsyncs,
        log_operations: metrics.operations,
        default_layout: view.get::<Classes>(&0)?.and_then(|class| class.layout),
        ..Default::default()
    })
}

/// The members of the group, as this master knows them.
pub(crate) fn masters(shared: &Shared, view: &View) -> Result<Vec<pb::MasterStatus>, TableError> {
    let raft = &shared.raft;
    let leader = shared.raft.leader().map(|(node, _)| node);
    let all = raft.members().into_iter().map(|member| {
        let row = view.get::<Masters>(&member.node)?.unwrap_or_default();
        Ok(pb::MasterStatus {
            node: member.node.get(),
            address: member.address,
            voter: member.voter,
            leader: Some(member.node) == leader,
            region: row.region,
            host: row.host,
            observer: row.observer,
            round_trip_us: raft.round_trip(member.node).map_or(0, |time| time.as_micros() as u64),
            ..Default::default()
        })
    });
    all.collect()
}

/// Adds what the masters say about themselves.
pub(crate) async fn ask_masters(shared: &Shared, masters: &mut [pb::MasterStatus]) {
    let mut others = shared.raft.members();
    let began = seam::now();
    others.retain(|member| member.node != shared.raft.node());
    let mut answers = survey::survey(&shared.pool, &others, shared.limits.election_max).await;
    answers.insert(shared.raft.node(), survey::describe(shared, mooseng_wire::Role::Master));
    // Each answer was given at some time of the survey.
    let own_ms = seam::wall_ns() / 1_000_000;
    let took_ms = seam::now().since(began).as_millis() as u64;
    for master in masters {
        let Some(answer) = answers.remove(&NodeId(master.node)) else { continue };
        master.answers = true;
        master.disk_full = answer.disk_full;
        master.report = answer.report;
        master.encryption = answer.encryption;
        master.region = answer.region;
        master.last_index = answer.last_index;
        master.leaderless_ms = answer.leaderless_ms;
        master.host = pb::clip(&answer.host, 64);
        master.version = pb::named_version(&answer.version);
        let nearest = answer.clock_ms.clamp(own_ms.saturating_sub(took_ms), own_ms);
        master.clock_ahead_ms =
            (answer.clock_ms > 0).then(|| answer.clock_ms.wrapping_sub(nearest).cast_signed());
    }
}

/// The chunkservers. Only a master that `leads` hears from them.
fn servers(shared: &Shared, view: &View, leads: bool) -> Result<Vec<pb::ServerStatus>, TableError> {
    let rows = chunkservers::rows(shared)?;
    let now_ns = shared.raft.steady_ns();
    let is_delayed = crate::leadership::upkeep(shared).keep_ms() > 0;
    let leader = &mut *shared.leader_state();
    let is_current = leads && leader.term == shared.raft.term();
    let server = |row: pb::ServerRow| {
        let id = ServerId(row.id);
        let beat = leader.beats.get(id).filter(|_| leads);
        let mut disks = beat.map(|beat| beat.disks().to_vec()).unwrap_or_default();
        for disk in &mut disks {
            (disk.total_bytes, disk.free_bytes) =
                (disk.share_of(disk.total_bytes), disk.share_of(disk.free_bytes));
        }
        let drains = disks.iter().any(|disk| (row.draining || disk.draining) && disk.replicas > 0);
        let drain_wait = drains.then(|| leader.repair.drain_wait(id, is_delayed, &shared.limits));
        let silence = leader.beats.silence(id);
        let (version, clock_ahead_ms) = leader.beats.about(id);
        let is_silent = is_current && silence >= shared.limits.server_suspect;
        let in_tables = || {
            let from = (id, ChunkId(0));
            let to = (ServerId(row.id + 1), ChunkId(0));
            view.range::<ServerChunks>(&from, Some(&to)).take(COUNTED_MAX).count() as u64
        };
        // Zero replicas would tell the administrator to stop a draining server.
        let is_guessed = guard!(UNHEARD_SERVER_SHOWN_AS_EMPTY, disks.is_empty() && row.draining);
        pb::ServerStatus {
            server: row.id,
            alive: beat.is_some() && leader.beats.alive(id, &shared.limits),
            starting: leads && leader.beats.starting(id) && !is_silent,
            replicas: if is_guessed {
                in_tables()
            } else {
                disks.iter().map(|disk| disk.replicas).sum()
            },
            silent_ms: if is_silent { silence.as_millis() as u64 } else { 0 },
            delay_us: leader.loads.delay_us(row.id, seam::now()),
            maintenance_ms: row.maintained_until_ns.saturating_sub(now_ns) / 1_000_000,
            version,
            clock_ahead_ms,
            state: row.state,
            address: row.address,
            labels: row.labels,
            lost_labels: row.lost_labels,
            host: beat.map(|it| it.host.clone()).filter(|it| !it.is_empty()).unwrap_or(row.host),
            drain_wait: drain_wait.unwrap_or_default().into(),
            disks,
        }
    };
    Ok(rows.into_iter().map(server).collect())
}

/// The mounts. Their loads go into `sums`.
fn mounts(
    shared: &Shared,
    view: &View,
    sums: &mut Sums,
) -> Result<Vec<pb::MountStatus>, TableError> {
    let mut mounts = Vec::new();
    for row in view.range::<Sessions>(&SessionId(0), None) {
        let (id, row) = row?;
        if row.ended {
            continue;
        }
        let from = (id, InodeId(0));
        let to = (SessionId(row.id + 1), InodeId(0));
        let locked_files =
            view.range::<SessionLocks>(&from, Some(&to)).take(COUNTED_MAX).count() as u64;
        let volume = InodeId(row.grant.unwrap_or_default().volume);
        let volume = view.get::<Volumes>(&volume)?.unwrap_or_default();
        let leader = shared.leader_state();
        let reported = leader.loads.of(id);
        let silence = leader.sessions.silence(id);
        let is_heard = silence <= shared.limits.keepalive + WATCH_ANSWER_TIME;
        if let Some(mount) =
            reported.filter(|it| is_heard && (it.usage.is_some() || !it.names_users))
        {
            sums.add(&row, mount.usage.as_ref(), mount.rate);
        }
        mounts.push(pb::MountStatus {
            session: row.id,
            host: row.host,
            export: row.export,
            locked_files,
            silent_ms: silence.as_millis() as u64,
            report: reported.map(|mount| mount.report.clone()),
            rate: reported.map(|mount| mount.rate),
            volume: volume.path,
            claim: volume.claim,
        });
    }
    Ok(mounts)
}

fn busiest(shared: &Shared, view: &View, sums: Sums) -> Result<pb::Busiest, TableError> {
    let with_paths = |loads: Vec<(u64, pb::Load)>| {
        let mut all = Vec::new();
        for (volume, load) in loads {
            let row = match volume {
                0 => Some(pb::VolumeRow { path: "/".into(), ..Default::default() }),
                OTHERS => Some(Default::default()),
                _ => view.get::<Volumes>(&InodeId(volume))?,
            };
            let load = Some(load);
            all.extend(row.map(|row| pb::VolumeLoad { volume: row.path, load, claim: row.claim }));
        }
        Ok::<_, TableError>(all)
    };
    let (users, jobs, volumes) = sums.busiest();
    let totals = shared.leader_state().loads.by_volume.all();
    Ok(pb::Busiest { users, jobs, volumes: with_paths(volumes)?, totals: with_paths(totals)? })
}

/// Active servers whose full report of their current boot has not arrived, or has not been compared
/// to its end.
pub(crate) fn unreported(shared: &Shared) -> Vec<ServerId> {
    // If a table can not be read, the next access that reports the error ends this master.
    let rows = chunkservers::rows(shared).unwrap_or_default().into_iter();
    let active = rows.filter(|row| row.state() == pb::ServerState::Active);
    let leader = shared.leader_state();
    let is_compared = |id: ServerId| {
        leader.beats.get(id).is_some_and(|beat| leader.reports.is_compared(id, beat.incarnation()))
    };
    active.map(|row| ServerId(row.id)).filter(|id| !is_compared(*id)).collect()
}
