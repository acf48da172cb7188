//! The one list of what can be wrong with a cluster. `status`, `health`, events, metrics, alerts
//! and the page all show its findings. Each check is a pure function of the status.

use super::copy_checks::*;
use super::disk_checks::*;
use super::master_checks::*;
use super::mount_checks::{files_rescued, writes_lost};
use mooseng_core::ids::{NodeId, ServerId};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, ServerState, ServerStatus, Severity, StatusReply, region_of};
use mooseng_core::{guard, labels};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A follower whose log lacks this many applied entries is behind.
const BEHIND_ENTRIES: u64 = 10_000;
/// The same for a follower whose disk is nearly full.
const STALLED_ENTRIES: u64 = 100;
/// Space is low below this part of all disks.
const LOW_PERCENT: u128 = 10;

/// The subject of a problem, what is wrong, and what to do.
pub(super) type Found = [String; 3];

/// Something that can be wrong.
pub struct Check {
    /// Its name in JSON, events and metrics.
    pub name: &'static str,
    /// How bad its findings are.
    pub severity: Severity,
    /// What it finds, for the manual and for alerts.
    pub meaning: &'static str,
    find: fn(&StatusReply, &Limits) -> Vec<Found>,
}

macro_rules! checks {
    ($($name:ident, $severity:ident, $meaning:literal;)*) => {
        /// All checks. Of two findings with one severity, the earlier is more likely the cause of
        /// the other.
        pub const CHECKS: &[Check] = &[$(Check {
            name: stringify!($name),
            severity: Severity::$severity,
            meaning: $meaning,
            find: $name,
        }),*];
    };
}

checks! {
    entry_failed, Critical, "A master cannot apply a Raft log entry and has stopped serving.";
    master_corrupt, Critical, "A master's metadata is corrupt and has not been repaired yet.";
    masters_disagree, Critical, "The masters' metadata has diverged, and no quorum agrees on one version.";
    no_leader, Critical, "The masters have no leader, so all clients are blocked.";
    chunks_unreadable, Critical, "Some chunks are unreadable because too few of their replicas are on reachable chunkservers.";
    too_few_servers, Critical, "Too few chunkservers are available to store new files in the default class.";
    disks_full, Critical, "The chunkservers have no free space for new files in the default class.";
    master_disk_full, Critical, "A master's disk is nearly full.";
    restoring, Critical, "The cluster is being restored from a metadata backup and is read-only.";
    master_silent, Warning, "A master is not responding.";
    master_isolated, Warning, "Some chunkservers or clients cannot reach one master, although they can reach the others.";
    master_drops_packets, Warning, "Large packets are being dropped between one master and the others.";
    master_disk_slow, Warning, "A master's disk takes more than 150 ms to sync, or is much slower than another master's disk.";
    master_out_of_files, Warning, "A master has run out of file descriptors for log segments.";
    master_behind, Warning, "A master is reachable, but lags far behind the leader's log.";
    master_far, Warning, "The round-trip time between a voter and the leader is too high for the configured timeouts.";
    region_silent, Warning, "All chunkservers in a region are unreachable.";
    rack_silent, Warning, "All chunkservers that share a rack, or another label apart from the region, are unreachable.";
    server_silent, Warning, "A chunkserver has stopped sending heartbeats and is not in maintenance.";
    server_dead, Warning, "A chunkserver was declared dead and has not been removed.";
    class_too_wide, Warning, "Too few chunkservers are available for a storage class's layout.";
    disk_failed, Warning, "A chunkserver disk has failed, is missing or is not responding.";
    disk_ailing, Warning, "A disk is failing: it still accepts writes, but many of its replicas were damaged.";
    disk_slow, Warning, "A disk took more than half a second to complete each of several probes.";
    disk_out_of_inodes, Warning, "A disk's filesystem has no inodes left for new replicas.";
    server_full, Warning, "A chunkserver has no free space for new replicas on any of its disks.";
    kind_full, Warning, "Too few chunkservers have free space on the device class that a storage class specifies.";
    drain_stuck, Warning, "A drain is stalled because there is no free space for its replicas.";
    label_lost, Warning, "A chunkserver restarted without a label that other chunkservers still have.";
    server_slow, Warning, "A chunkserver takes twice as long as the others for most writes.";
    wrong_clock, Warning, "A master's or chunkserver's clock is out of sync with the rest of the cluster.";
    space_low, Warning, "Less than 10% of the chunkservers' disk space is free.";
    history_gives_way, Warning, "Disks are nearly full, so the trash and automatic snapshots are being deleted to free space.";
    quota_nearly_used, Warning, "A volume has used at least 90% of its quota.";
    one_rack, Warning, "All chunkservers have the same rack label.";
    label_misread, Warning, "A label is probably mistyped, or differs from another label only in case.";
    chunks_under_replicated, Warning, "Some chunks are missing replicas, but are still readable.";
    chunks_below_policy, Warning, "Some chunks have too many replicas in one failure domain, or are stored in the wrong region.";
    copies_late, Warning, "The replication lag to a region exceeds two minutes.";
    writes_lost, Warning, "A client lost written data and could not report the error to any application.";
    files_rescued, Warning, "A client could not write files to their original location and is saving them to a rescue directory.";
    backup_missing, Warning, "The cluster is deployed with the Helm chart and has no metadata backup.";
    backup_old, Warning, "The newest metadata backup is older than the retention time for deleted data.";
    backup_lacks_bytes, Warning, "Data that the newest metadata backup needs was freed early because disks were nearly full.";
    copy_old, Warning, "A volume's off-site backup is older than its configured maximum age, and its snapshot is holding on to space.";
    copy_lacks_files, Warning, "A volume's newest off-site backup is incomplete because some data could not be read.";
    copy_missing, Warning, "An export for off-site backups exists, but its volume has no off-site backup.";
    copy_job_failed, Warning, "The last scheduled backup, verification or pruning job for a repository failed.";
    disk_in_clear, Warning, "Encryption at rest is required, but a daemon's data directory is not known to be encrypted.";
    open_to_all, Warning, "The cluster accepts unauthenticated clients.";
    not_counted, Unknown, "A newly elected leader does not yet know the state of all chunkservers and chunks.";
    one_replica, Note, "Chunkservers run on several hosts, but files in the default class have only one replica.";
    disk_unprobed, Note, "Some chunkservers do not probe their disks, because they run an older version or have probes disabled.";
    server_starting, Note, "A chunkserver is opening its disks.";
    server_draining, Note, "A chunkserver is being drained.";
    disk_draining, Note, "A chunkserver disk is being drained.";
    server_maintained, Note, "A chunkserver is in maintenance.";
    master_without_vote, Note, "A master has joined, but is not a voter yet.";
    master_repaired, Note, "A master repaired its metadata in the last 24 hours.";
    upgrade_held, Note, "An administrator put the upgrade on hold so that it can be rolled back.";
    mixed_versions, Note, "Masters and chunkservers run different versions.";
}

/// Adds the findings of all checks and the verdict to a status.
pub(super) fn judge(status: &mut StatusReply, limits: &Limits) {
    let found = CHECKS.iter().flat_map(|check| {
        (check.find)(status, limits).into_iter().map(|[subject, text, remedy]| pb::Problem {
            check: check.name.to_owned(),
            severity: check.severity.into(),
            subject,
            text,
            remedy,
        })
    });
    let mut problems: Vec<_> = found.collect();
    problems.sort_by_key(|problem| Reverse(problem.severity));
    status.verdict = problems.first().map_or(Severity::Note.into(), |worst| worst.severity);
    status.problems = problems;
}

/// A finding about the whole cluster, if `is_found`.
pub(super) fn whole(is_found: bool, text: String, remedy: &str) -> Vec<Found> {
    Vec::from_iter(is_found.then(|| [String::new(), text, remedy.to_owned()]))
}

/// The findings about masters. `find` returns the end of a sentence that begins with the master,
/// and the remedy.
pub(super) fn of_masters(
    status: &StatusReply,
    find: impl Fn(&pb::MasterStatus) -> Option<(String, String)>,
) -> Vec<Found> {
    let found = |master: &pb::MasterStatus| {
        let node = master.node;
        let (text, remedy) = find(master)?;
        let name = with_host(NodeId(node), &master.host);
        Some([format!("m{node}"), format!("master {name} at {} {text}", master.address), remedy])
    };
    status.masters.iter().filter_map(found).collect()
}

/// The same for chunkservers.
pub(super) fn of_servers(
    status: &StatusReply,
    find: impl Fn(&ServerStatus) -> Option<(String, String)>,
) -> Vec<Found> {
    let found = |server: &ServerStatus| {
        let id = server.server;
        let (text, remedy) = find(server)?;
        let name = with_host(ServerId(id), &server.host);
        Some([format!("s{id}"), format!("chunkserver {name} at {} {text}", server.address), remedy])
    };
    status.servers.iter().filter_map(found).collect()
}

/// The ID of a server with its host name, if that is known: `s3 (store3)`.
pub(in crate::admin) fn with_host(id: impl std::fmt::Display, host: &str) -> String {
    if host.is_empty() { id.to_string() } else { format!("{id} ({host})") }
}

/// A time for people, from milliseconds.
pub fn span(ms: u64) -> String {
    match ms / 1000 {
        s @ ..120 => format!("{s} s"),
        s @ ..7200 => format!("{} min", s / 60),
        s @ ..172_800 => format!("{} h", s / 3600),
        s => format!("{} days", s / 86_400),
    }
}

fn chunks(count: u64) -> String {
    if count == 1 { "1 chunk is".to_owned() } else { format!("{count} chunks are") }
}

// ---- masters ----

fn no_leader(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let voters = || status.masters.iter().filter(|master| master.voter);
    let all = voters().count();
    let answer = voters().filter(|master| master.answers).count();
    let is_slow = !master_disk_slow(status, limits).is_empty();
    let remedy = if answer * 2 > all && is_slow {
        "the masters' disks are slow, and an election takes about six disk syncs"
    } else if answer * 2 > all {
        "an election normally takes a few seconds; if this persists, check the masters' logs and \
         the network between them"
    } else if limits.is_in_chart {
        "start the missing masters; only if their volumes are permanently lost, see `recovery` in \
         the chart's values"
    } else {
        "start the missing masters; only if they are permanently lost, force quorum with `mooseng \
         setup --alone` or `mooseng-master --alone`"
    };
    // A leader answers for a moment after it has lost its majority.
    whole(
        status.leader == 0 || answer * 2 <= all,
        format!("there is no leader; {answer} of {all} voters are reachable"),
        remedy,
    )
}

fn master_silent(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_masters(status, |master| {
        let remedy =
            format!("start it, or replace it and run `mooseng master remove m{}`", master.node);
        guard!(SILENT_MASTER_NOT_NAMED, !master.answers)
            .then(|| ("is not responding".to_owned(), remedy))
    })
}

fn master_behind(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_masters(status, |master| {
        let lacks = status.applied_index.saturating_sub(master.last_index);
        let remedy =
            "if the lag does not shrink, check its free space, disk, network and log".to_owned();
        let is_behind = master.answers && master.last_index > 0 && lacks > BEHIND_ENTRIES;
        is_behind.then(|| (format!("is {lacks} log entries behind"), remedy))
    })
}

fn master_disk_full(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let full = status.masters.iter().filter(|it| it.disk_full || has_discarded_tables(it));
    let voters = || status.masters.iter().filter(|master| master.voter);
    let has_quorum =
        voters().filter(|it| it.answers && !it.disk_full).count() * 2 > voters().count();
    let found = |master: &pb::MasterStatus| {
        let node = master.node;
        let when =
            if master.leader || !has_quorum { "" } else { "if it has to become the leader, " };
        let mut text = format!("the disk of master m{node} is nearly full");
        let mut remedy =
            format!("{when}new files and writes fail with ENOSPC until space is freed");

        let lacks = status.applied_index.saturating_sub(master.last_index);
        if has_discarded_tables(master) {
            text += ", so it has deleted its outdated metadata and is waiting for a current copy";
            remedy = "if this lasts, delete files or enlarge its disk".to_owned();
        } else if lacks > STALLED_ENTRIES {
            text += &format!(", and it is {lacks} log entries behind");
            remedy = "it does not count towards the quorum until it catches up: delete files or \
                      enlarge its disk"
                .to_owned();
        }
        [format!("m{node}"), text, remedy]
    };
    full.map(found).collect()
}

/// A lease from the answers of such a voter would end before the next one comes.
fn master_far(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let voters = status.masters.iter().filter(|master| master.voter);
    let found = voters.max_by_key(|master| master.round_trip_us).and_then(|farthest| {
        let node = farthest.node;
        let ms = farthest.round_trip_us / 1000;
        let [heartbeat, least, most] = [2, 6, 12].map(|trips| ms * trips);
        let remedy = format!(
            "on all masters, set heartbeat_ms = {heartbeat}, election_min_ms = {least} and \
             election_max_ms = {most} in [limits]"
        );
        let text = format!("the round-trip time to master m{node} is {ms} ms");
        (u128::from(ms) * 5 > limits.election_max.as_millis())
            .then(|| [format!("m{node}"), text, remedy])
    });
    Vec::from_iter(found)
}

fn master_without_vote(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_masters(status, |master| {
        let remedy = format!("run `mooseng master add {}`", master.address);
        (!master.voter && !master.observer).then(|| ("is not a voter".to_owned(), remedy))
    })
}

/// Clocks are compared with their median, so that a wrong leader is named instead of all the
/// others.
fn wrong_clock(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let of_server = |server: &ServerStatus| server.clock_ahead_ms.filter(|_| server.alive);
    let masters = status.masters.iter().filter_map(|master| master.clock_ahead_ms);
    let mut all: Vec<i64> = masters.chain(status.servers.iter().filter_map(of_server)).collect();
    all.sort_unstable();
    let median = all.get(all.len() / 2).copied().unwrap_or(0);
    let found = |ahead_ms: Option<i64>| {
        let off = ahead_ms?.abs_diff(median);
        let way = if ahead_ms? > median { "ahead" } else { "behind" };
        let text = format!("has a clock that is {} {way}", span(off));
        (u128::from(off) > limits.clock_off_max.as_millis())
            .then(|| (text, "run NTP on its host".to_owned()))
    };
    let masters = of_masters(status, |master| found(master.clock_ahead_ms));
    [masters, of_servers(status, |server| found(of_server(server)))].concat()
}

fn open_to_all(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let (text, remedy) = if status.has_identity {
        (
            "the cluster accepts unauthenticated clients",
            "upgrade the processes that still connect in plaintext, then run `mooseng ca enforce`",
        )
    } else {
        (
            "the cluster has no certificate authority yet and accepts unauthenticated clients",
            "run `mooseng ca create`",
        )
    };
    whole(!status.enforced, text.to_owned(), remedy)
}

fn mixed_versions(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let masters =
        status.masters.iter().filter(|master| master.answers).map(|master| &master.version);
    let servers = status.servers.iter().filter(|server| server.alive).map(|server| &server.version);
    // A server that has just registered has not named its version yet.
    let named = masters.chain(servers).map(String::as_str).filter(|version| !version.is_empty());
    let all = Vec::from_iter(named.collect::<BTreeSet<&str>>());
    whole(
        all.len() > 1,
        format!("the daemons run different versions: {}", all.join(", ")),
        "finish the upgrade",
    )
}

// ---- chunkservers ----

fn is_in_use(server: &ServerStatus) -> bool {
    matches!(server.state(), ServerState::Active | ServerState::Draining)
}

fn is_missed(server: &ServerStatus) -> bool {
    server.silent_ms > 0 && server.maintenance_ms == 0 && server.state() != ServerState::Removed
}

/// Whether a maintenance, or the silence or death of its server, may be all that keeps the checks
/// from finding this earlier problem, which is not over then.
pub(super) fn is_excused(status: &StatusReply, problem: &pb::Problem) -> bool {
    let mut off = status.servers.iter().filter(|it| it.silent_ms > 0 && it.maintenance_ms > 0);
    let is_subject =
        |it: &&ServerStatus| problem.subject.split(' ').next() == Some(&format!("s{}", it.server));
    let subject =
        status.servers.iter().find(is_subject).filter(|it| it.state() != ServerState::Removed);
    match problem.check.as_str() {
        "server_silent" => {
            let is_dead = subject.is_some_and(|it| it.state() == ServerState::Dead);
            guard!(DEATH_ENDS_SILENCE, is_dead) || off.any(|it| is_subject(&it))
        }
        "disk_failed" | "disk_ailing" | "disk_slow" | "disk_out_of_inodes" | "server_full"
        | "server_slow" | "drain_stuck" => subject.is_some_and(|it| !it.alive),
        "rack_silent" | "region_silent" => off.next().is_some(),
        "chunks_under_replicated" => status.in_maintenance > 0,
        _ => false,
    }
}

/// Whether the leader knows of each server that it serves or that it does not.
pub(super) fn has_heard_all(status: &StatusReply) -> bool {
    let is_known = |server: &ServerStatus| server.alive || server.starting || server.silent_ms > 0;
    status.leader != 0 && status.servers.iter().filter(|server| is_in_use(server)).all(is_known)
}

fn server_silent(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        let dead = span(limits.server_dead.as_millis() as u64);
        let remedy = format!(
            "start it, or check its network; a chunkserver is considered dead after {dead} without \
             a heartbeat"
        );
        (is_missed(server) && is_in_use(server))
            .then(|| (format!("has been unreachable for {}", span(server.silent_ms)), remedy))
    })
}

fn server_dead(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        let remedy = format!(
            "start it, or run `mooseng chunkserver remove s{}` if it is permanently lost",
            server.server
        );
        (server.state() == ServerState::Dead).then(|| ("is dead".to_owned(), remedy))
    })
}

/// The labels of several servers that are all silent, while others are not.
fn silent_labels(status: &StatusReply, are_regions: bool) -> Vec<(String, usize)> {
    let mut labels: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for server in status.servers.iter().filter(|server| server.state() != ServerState::Removed) {
        let region = region_of(&server.labels);
        for label in &server.labels {
            let is_region = !region_of(std::slice::from_ref(label)).is_empty();
            let name = match (is_region, region) {
                _ if is_region != are_regions => continue,
                (true, _) => region.to_owned(),
                (false, "") => label.clone(),
                (false, _) => format!("{label} in {region}"),
            };
            let (all, missed) = labels.entry(name).or_default();
            *all += 1;
            *missed += usize::from(is_missed(server));
        }
    }
    let least = if are_regions { 1 } else { 2 };
    let is_silent = |(all, missed): (usize, usize)| {
        all == missed && (least..status.servers.len()).contains(&all)
    };
    labels
        .into_iter()
        .filter(|(_, counts)| is_silent(*counts))
        .map(|(name, (all, _))| (name, all))
        .collect()
}

fn region_silent(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let found = |(region, _): (String, usize)| {
        let remedy = format!(
            "check the region's network and power; if it is permanently lost, run `mooseng region \
             lost {region}`"
        );
        [region.clone(), format!("all chunkservers in region {region} are unreachable"), remedy]
    };
    silent_labels(status, true).into_iter().map(found).collect()
}

fn rack_silent(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let found = |(label, count): (String, usize)| {
        let text = format!("all {count} chunkservers with {label} are unreachable");
        [label, text, "check their shared power supply and network switch".to_owned()]
    };
    silent_labels(status, false).into_iter().map(found).collect()
}

fn one_rack(status: &StatusReply, _: &Limits) -> Vec<Found> {
    fn rack(server: &ServerStatus) -> Option<(&str, &String)> {
        let label = server.labels.iter().find(|label| label.starts_with("rack="))?;
        Some((region_of(&server.labels), label))
    }
    let racks: Vec<_> = status
        .servers
        .iter()
        .filter(|server| server.state() != ServerState::Removed)
        .map(rack)
        .collect();
    let Some(Some((_, label))) = racks.first() else { return Vec::new() };
    let is_one = racks.len() > 1 && racks.iter().all(|rack| *rack == racks[0]);
    let text = format!(
        "all chunkservers have the label {label}, so no file would survive the loss of that rack"
    );
    whole(
        is_one,
        text,
        "correct the labels, or add chunkservers in another rack; if you intend to use a single \
         rack, remove the label",
    )
}

fn label_misread(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let masters =
        status.masters.iter().map(|it| (format!("m{}", it.node), format!("region={}", it.region)));
    let servers = status.servers.iter().filter(|server| server.state() != ServerState::Removed);
    let servers = servers
        .flat_map(|it| it.labels.iter().map(|label| (format!("s{}", it.server), label.clone())));
    let mut spellings = BTreeMap::new();
    let found = |(daemon, label): (String, String)| {
        let first = spellings.entry(label.to_lowercase()).or_insert_with(|| label.clone());
        let (fault, right) = if labels::is_misread(&label) {
            ("is probably mistyped", labels::meant(&label))
        } else if *first != label {
            (
                "differs from another label only in case, and is treated as a separate label",
                vec![first.clone()],
            )
        } else {
            return None;
        };
        let remedy = format!("restart {daemon} with {right:?}; this may cause data to move");
        Some([
            format!("{daemon} {label}"),
            format!("the label {label:?} on {daemon} {fault}"),
            remedy,
        ])
    };
    servers.chain(masters).filter_map(found).collect()
}

fn server_slow(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        let remedy = format!(
            "check its disks and network, or run `mooseng chunkserver drain s{}`",
            server.server
        );
        let text = format!("adds {} ms of latency to most writes", server.delay_us / 1000);
        (server.alive && server.delay_us > 0).then_some((text, remedy))
    })
}

fn server_starting(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        server.starting.then(|| {
            ("is opening its disks".to_owned(), "this can take several minutes".to_owned())
        })
    })
}

fn server_maintained(status: &StatusReply, _: &Limits) -> Vec<Found> {
    of_servers(status, |server| {
        let remedy = format!(
            "to end maintenance early, run `mooseng chunkserver maintain s{} --end`",
            server.server
        );
        let text = format!("is in maintenance for another {}", span(server.maintenance_ms));
        (server.maintenance_ms > 0).then_some((text, remedy))
    })
}

// ---- space and data ----

/// How many servers could take shards, and how many a new file needs (invariant A8).
fn servers_for_files(status: &StatusReply, layout: Option<pb::Layout>) -> (usize, usize) {
    let pb::Layout { data, parity } = layout.unwrap_or_default();
    let works = |server: &&ServerStatus| {
        server.alive
            && server.state() == ServerState::Active
            && server.disks.iter().any(|disk| !disk.failed)
    };
    let needed = if data == 1 { (1 + parity).min(2) } else { data + parity };
    (status.servers.iter().filter(works).count(), needed as usize)
}

/// Mounts store stripes as copies on so many servers, while the layout has too few.
fn servers_for_copies(layout: Option<pb::Layout>) -> usize {
    layout.unwrap_or_default().parity as usize + 1
}

/// [`servers_for_files`] of the default class, if its stripes may be stored as copies.
fn servers_for_any_write(status: &StatusReply) -> (usize, usize) {
    let (have, needed) = servers_for_files(status, status.default_layout);
    (have, needed.min(servers_for_copies(status.default_layout)))
}

fn too_few_servers(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let (have, needed) = servers_for_any_write(status);
    let text = format!("too few chunkservers for new files: {needed} needed, {have} available");
    whole(has_heard_all(status) && have < needed, text, "start or add chunkservers")
}

/// A cluster that began on one host does not gain redundancy by growing.
fn one_replica(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let active = status.servers.iter().filter(|server| server.state() == ServerState::Active);
    let hosts = BTreeSet::from_iter(active.map(|it| &it.host).filter(|host| !host.is_empty()));
    let convert = "run `mooseng class set --existing MOUNTPOINT default`";
    let (text, remedy) = match status.default_layout {
        Some(layout) if layout.parity == 0 => (
            "new and existing files have only one replica, so a single disk failure loses data",
            format!("run `mooseng class create default 1+1`, restart the mounts, then {convert}"),
        ),
        _ if status.has_single_copies => (
            "existing files still have only one replica, so a single disk failure loses data",
            format!("{convert}, and wait for the conversion to finish"),
        ),
        _ => return Vec::new(),
    };
    whole(hosts.len() > 1, text.to_owned(), &remedy)
}

fn class_too_wide(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let found = |(name, layout): (&str, Option<pb::Layout>)| {
        let (have, needed) = servers_for_files(status, layout);
        let fate = if have < servers_for_copies(layout) {
            "are blocked"
        } else {
            "fall back to replication"
        };
        let text = format!(
            "writes to class {name} {fate}: {needed} chunkservers needed, {have} available"
        );
        (have < needed).then(|| [name.to_owned(), text, "start or add chunkservers".to_owned()])
    };
    let is_writable = too_few_servers(status, limits).is_empty();
    let default = is_writable.then_some(("default", status.default_layout));
    let classes = status.classes.iter().map(|class| (&*class.name, class.layout)).chain(default);
    classes.filter(|_| has_heard_all(status)).filter_map(found).collect()
}

/// A removed file that is both in the trash and in a snapshot keeps its space until it has left both.
fn way_to_room(status: &StatusReply) -> String {
    let is_refusing = |server: &&ServerStatus| server.disks.iter().any(|it| it.refuses_changes);
    if let Some(server) = status.servers.iter().filter(|server| server.alive).find(is_refusing) {
        return format!(
            "raise the disk quota of chunkserver s{}, or delete other programs' files there: the \
             quota is exhausted, so removing files or emptying the trash may free nothing",
            server.server
        );
    }

    let history = status.history.clone().unwrap_or_default();
    let trash =
        (history.trash_bytes > 0).then_some("empty the trash (`mooseng history / --empty-trash`)");
    let snapshots = (history.snapshots > 0).then_some("delete snapshots (`mooseng snapshot list`)");
    match Vec::from_iter(trash.into_iter().chain(snapshots)).join(" and ") {
        none if none.is_empty() => "remove files, or add disks".to_owned(),
        ways => format!(
            "remove files, or add disks; to reclaim the space used by removed files, {ways}"
        ),
    }
}

fn disks_full(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let (have, needed) = servers_for_any_write(status);
    let text = "the chunkservers have no free space for new files: writes fail \
                with ENOSPC"
        .to_owned();
    whole(
        has_heard_all(status) && have >= needed && status.free_bytes == 0,
        text,
        &way_to_room(status),
    )
}

fn space_low(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let disks =
        status.servers.iter().filter(|server| server.alive).flat_map(|server| &server.disks);
    let sums = |(free, all), disk: &pb::DiskStatus| {
        (free + u128::from(disk.free_bytes), all + u128::from(disk.total_bytes))
    };
    let (free, all): (u128, u128) = disks.filter(|disk| !disk.failed).fold((0, 0), sums);
    let percent = (free * 100).checked_div(all).unwrap_or(100);
    let is_low = has_heard_all(status) && status.free_bytes > 0 && percent < LOW_PERCENT;
    whole(
        is_low,
        format!("only {percent}% of the chunkservers' disk space is free"),
        &way_to_room(status),
    )
}

fn chunks_unreadable(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let remedy = "bring the missing chunkservers or disks back online; `mooseng file at-risk` \
                  lists the affected files";
    whole(status.unreadable > 0, format!("{} unreadable", chunks(status.unreadable)), remedy)
}

fn chunks_under_replicated(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let count = status.under_replicated - status.in_maintenance;
    let remedy = "damaged replicas and replicas on dead chunkservers are rebuilt automatically; if \
                  the count does not drop, add chunkservers or disks";
    whole(count > 0, format!("{} under-replicated", chunks(count)), remedy)
}

fn chunks_below_policy(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let text = format!(
        "{} misplaced: too many replicas in one failure domain, or stored in the wrong region",
        chunks(status.below_policy)
    );
    whole(
        status.below_policy > 0,
        text,
        "they are moved automatically; if the count does not drop, add chunkservers or disks in \
         the failure domain or region that needs them",
    )
}

/// Copies are late if they are behind by twice as much as they should be.
fn copies_late(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let is_late = |region: &&pb::RegionStatus| {
        u128::from(region.behind_ms) > (limits.copy_seal * 4).as_millis()
    };
    let found = |region: &pb::RegionStatus| {
        let text = format!(
            "the replication lag to region {} is {} s",
            region.name,
            region.behind_ms / 1000
        );
        [
            region.name.clone(),
            text,
            "check the region's network, rate limit and chunkservers with `mooseng \
             region list`"
                .to_owned(),
        ]
    };
    status.regions.iter().filter(is_late).map(found).collect()
}

fn restoring(status: &StatusReply, _: &Limits) -> Vec<Found> {
    whole(
        status.upkeep.as_ref().is_some_and(|upkeep| upkeep.restoring),
        "the cluster is being restored and is read-only".to_owned(),
        "check the restored files, then run `mooseng restore finish`",
    )
}

fn backup_missing(status: &StatusReply, limits: &Limits) -> Vec<Found> {
    let lacks = |upkeep: &pb::UpkeepStatus| upkeep.backup_age_ms.is_none() && !upkeep.restoring;
    whole(
        limits.is_in_chart && status.upkeep.as_ref().is_some_and(lacks),
        "there is no metadata backup, so losing the masters' volumes would lose \
         all files"
            .to_owned(),
        "set backup.claim or backup.store in the chart's values, and check that the CronJob runs",
    )
}

fn backup_old(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let upkeep = status.upkeep.clone().unwrap_or_default();
    let age = upkeep.backup_age_ms;
    let keep = span(upkeep.keep_ms);
    let newest = age.map_or("there is no metadata backup".to_owned(), |ms| {
        format!("the newest metadata backup is {} old", span(ms))
    });
    whole(
        (1..age.unwrap_or(upkeep.keep_age_ms)).contains(&upkeep.keep_ms),
        format!("{newest}, and deleted data is retained for only {keep}"),
        "run `mooseng backup`, and check its timer; to disable retention and this warning, run \
         `mooseng backup keep 0`",
    )
}

fn backup_lacks_bytes(status: &StatusReply, _: &Limits) -> Vec<Found> {
    whole(
        status.upkeep.as_ref().is_some_and(|it| it.backup_lacks_bytes && it.keep_ms > 0),
        "data that the newest metadata backup needs was freed early because disks were \
         nearly full"
            .to_owned(),
        "take a new backup, and add capacity or shorten the retention time with `mooseng \
         backup keep`",
    )
}

fn history_gives_way(status: &StatusReply, _: &Limits) -> Vec<Found> {
    whole(
        status.history.as_ref().is_some_and(|history| history.gives_way),
        "disks are nearly full, so the trash and automatic snapshots are being deleted to free \
         space; `mooseng undo` may have nothing to restore"
            .to_owned(),
        "remove files, delete snapshots, or add capacity",
    )
}

fn quota_nearly_used(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let found = |quota: &pb::QuotaStatus| {
        let (percent, of) = quota.percents().into_iter().zip(["space", "inode"]).max()?;
        let volume = String::from_utf8_lossy(&quota.volume);
        let percent = percent.filter(|it| *it >= 100 - LOW_PERCENT)?;
        let text = format!("volume {volume} has used {percent}% of its {of} quota");
        Some([
            volume.into_owned(),
            text,
            "remove files, or raise the quota with `mooseng quota`".to_owned(),
        ])
    };
    status.quotas.iter().filter_map(found).collect()
}

fn not_counted(status: &StatusReply, _: &Limits) -> Vec<Found> {
    let text = "the leader does not yet know the state of all chunkservers and chunks".to_owned();
    let is_unknown = status.leader != 0 && !(status.counted && has_heard_all(status));
    whole(is_unknown, text, "check again in a moment")
}
