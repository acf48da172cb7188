//! `mooseng status` and `mooseng health`.

use super::Common;
use mooseng_admin::machine::{Mounts, Sight};
use mooseng_admin::status::{Behind, Disk, Problem, Server, Status};
use mooseng_master::admin::span;
use mooseng_process::fail::Fail;
use mooseng_process::out::{self, plain};
use mooseng_process::say;
use serde_json::json;

/// Most findings of one check that are printed for people.
const SHOWN_MAX: usize = 5;
/// Stands for what is not known.
pub(super) const UNKNOWN: &str = "?";

pub(super) async fn run(common: &Common) -> Result<(), Fail> {
    match common.locator().look(&common.connect()?).await? {
        sight if common.json => out::json(&sight),
        Sight::Cluster(status) => of_cluster(&status),
        Sight::Mounts(seen) => of_mounts(&seen),
    }
    Ok(())
}

fn of_mounts(seen: &Mounts) {
    verdict(seen.verdict, &seen.problems);
    say!("");
    let rows = seen.mounts.iter().map(|mount| {
        let volume = mount.quota.iter().flat_map(super::usage::rows).next();
        [vec![mount.dir.clone()], volume.unwrap_or(vec![UNKNOWN.to_owned()])].concat()
    });
    out::table(&["MOUNT", "VOLUME", "USED", "QUOTA", "INODES", "QUOTA"], rows);
}

fn of_cluster(status: &Status) {
    verdict(status.verdict, &status.problems);
    status.in_clear.iter().for_each(|process| say!("  unencrypted: {process}"));
    let Status { cluster, leader, term, applied_index, .. } = status;
    let leader = if *leader == 0 { "no leader".to_owned() } else { format!("leader m{leader}") };
    say!("\ncluster {cluster}  {leader}  term {term}  applied #{applied_index}");
    let count = |count: u64| if status.counted { count.to_string() } else { UNKNOWN.to_owned() };
    let [chunks, under, unreadable, deleting] =
        [status.chunks, status.under_replicated, status.unreadable, status.deleting].map(count);
    let sessions =
        if status.leader == 0 { UNKNOWN.to_owned() } else { status.sessions.to_string() };
    say!(
        "{}  {}  {}  {under} under-replicated  {unreadable} unreadable  {deleting} being deleted  {}",
        out::counted(status.inodes, "inode"),
        out::size(status.bytes),
        out::counted(chunks, "chunk"),
        out::counted(sessions, "session"),
    );
    if status.counted_seconds > 0 {
        say!("chunk counts were updated {} s ago", status.counted_seconds);
    }
    for (region, copies) in status.copies_behind.iter().filter(|(_, copies)| copies.bytes > 0) {
        say!("replication lag in {}: {}", plain(region), behind(copies));
    }
    if let Some(it) = status.history.as_ref().filter(|it| it.trash_bytes + it.snapshots > 0) {
        let [trash, past] = [it.trash_bytes, it.snapshot_bytes].map(out::size);
        let snapshots = out::counted(it.snapshots, "snapshot");
        say!("{trash} in the trash  {snapshots} holding up to {past} more");
    }
    status.upkeep.iter().for_each(upkeep);
    for copy in status.history.iter().flat_map(|it| &it.copies) {
        let age = copy.age_seconds.map(|age| format!("{} old", span(age.saturating_mul(1000))));
        let age = age.as_deref().unwrap_or("not finished");
        say!("the off-site backup of {} in {} is {age}", plain(&copy.volume), plain(&copy.store));
    }
    encrypted(status);
    status.quotas.iter().flatten().for_each(full_owners);
    for (name, kind) in status.kinds.iter().filter(|_| status.kinds.len() > 1) {
        let [free, total] = [kind.free_bytes, kind.total_bytes].map(out::size);
        say!("{}: {free} of {total} free on {}", plain(name), out::counted(kind.disks, "disk"));
    }
    for it in status.mounts.iter().filter(|mount| mount.gateway) {
        let state = if it.silent_seconds == 0 { "serves" } else { "is unreachable; it served" };
        say!(
            "{}",
            plain(&format!(
                "the S3 gateway {} {state} export {} at {}",
                it.host,
                it.export,
                known(it.dir.as_ref())
            ))
        );
    }
    say!("");
    masters_table(status);
    say!("");
    servers_table(status);
    let is_notable = |disk: &Disk| {
        disk.failed || disk.errors > Some(0) || disk.free_inodes.is_some_and(|free| free < 1000)
    };
    if status.servers.iter().any(|server| server.alive && server.disks.iter().any(is_notable)) {
        say!("");
        disks_table(status, is_notable);
    }
}

/// Says how many directories are encrypted, if any is.
fn encrypted(status: &Status) {
    let count = |all: Vec<Option<&str>>| {
        (all.iter().filter(|it| it.is_some_and(|it| it != "none")).count(), all.len())
    };
    let disks = status.servers.iter().flat_map(|server| &server.disks);
    let (disks, all_disks) = count(disks.map(|it| it.encryption).collect());
    let (masters, all_masters) = count(status.masters.iter().map(|it| it.encryption).collect());
    if masters + disks > 0 {
        say!("{masters} of {all_masters} masters and {disks} of {all_disks} disks are encrypted");
    }
}

/// A full user is no problem of the cluster, so this line leaves the verdict alone.
fn full_owners(quota: &mooseng_admin::usage::Quota) {
    let mut full = quota.owners.iter().flat_map(|it| &it.all).filter(|it| it.own.is_nearly_full());
    let mut names =
        Vec::from_iter(full.by_ref().take(5).map(|it| format!("{} {}", it.kind, it.id)));
    names
        .extend(Some(full.count()).filter(|more| *more > 0).map(|more| format!("and {more} more")));
    if !names.is_empty() {
        say!("quotas in {} are nearly used up: {}", plain(&quota.volume), names.join(", "));
    }
}

/// Prints the age of the newest backup, and the bytes that wait.
fn upkeep(upkeep: &mooseng_admin::backups::Upkeep) {
    let span = |seconds: u64| mooseng_master::admin::span(seconds.saturating_mul(1000));
    let backup =
        upkeep.backup_age_seconds.map(|age| format!("newest metadata backup {} old", span(age)));
    let kept = match upkeep.keep_seconds {
        0 => "freed immediately".to_owned(),
        seconds => format!("kept for {}", span(seconds)),
    };
    say!(
        "{}  data purged from the trash is {kept}",
        backup.as_deref().unwrap_or("no metadata backup")
    );
    let moves = |obstacle: &str| match (obstacle, upkeep.move_bytes_per_second) {
        ("", 0) => "; data movement is paused".to_owned(),
        ("", limit) => format!(", at up to {}/s", out::size(limit)),
        (obstacle, _) => format!("; {obstacle}"),
    };
    let repair_limit = match upkeep.repair_bytes_per_second {
        0 => String::new(),
        limit => format!(", at up to {}/s", out::size(limit)),
    };
    let delay = if upkeep.keep_seconds > 0 { " after the backup retention period" } else { "" };
    let kinds = [
        (upkeep.balancing_bytes, format!("be rebalanced{}", moves(&upkeep.balancing_obstacle))),
        (
            upkeep.tiering_bytes,
            format!("move to the right device class{}", moves(&upkeep.tiering_obstacle)),
        ),
        (
            upkeep.moving_bytes,
            format!("be compacted or converted{}", moves(&upkeep.moving_obstacle)),
        ),
    ];
    let moving = kinds.iter().map(|(bytes, _)| bytes).sum();
    let others = [
        (upkeep.repairing_bytes, format!("be repaired or drained{repair_limit}")),
        (upkeep.freeing_bytes + upkeep.delayed_bytes, format!("be freed{delay}")),
    ];
    for (bytes, what) in others.into_iter().chain(kinds).filter(|(bytes, _)| *bytes > 0) {
        say!("{} waiting to {what}", out::size(bytes));
    }
    for (what, bytes, rate) in [
        ("repairing", upkeep.repairing_bytes, upkeep.repaired_per_second),
        ("moving data", moving, upkeep.moved_per_second),
    ] {
        if bytes > 0 && rate > 0 {
            say!("{what} at {}/s: about {} left", out::size(rate), span(bytes.div_ceil(rate)));
        }
    }
}

/// Prints the verdict and the problems. Returns the exit code: 0 if all is well, 2 if it is
/// critical, and otherwise 1.
pub(super) async fn health(common: &Common) -> Result<u8, Fail> {
    let (word, problems) = match common.connect() {
        Ok(masters) => match common.locator().look(&masters).await {
            Ok(sight) => sight.into_verdict(),
            Err(fail) => ("critical", vec![Problem::no_answer(&fail)]),
        },
        Err(fail) if fail.code() == 2 => return Err(fail),
        Err(fail) => ("unknown", vec![Problem::not_asked(&fail)]),
    };
    if common.json {
        out::json(&json!({ "verdict": word, "problems": problems }));
    } else {
        verdict(word, &problems);
    }
    Ok(match word {
        "ok" => 0,
        "critical" => 2,
        _ => 1,
    })
}

/// The first line has the verdict and the worst problem, because monitoring systems show only that
/// line.
pub(crate) fn verdict(word: &str, problems: &[Problem]) {
    let bad: Vec<_> = problems.iter().filter(|problem| problem.severity != "note").collect();
    let summary = match &bad[..] {
        [] => "no problems found".to_owned(),
        [one] => plain(&one.text),
        [worst, others @ ..] => format!("{} (and {} more)", plain(&worst.text), others.len()),
    };
    say!("{}: {summary}", word.to_uppercase());
    for alike in problems.chunk_by(|one, other| one.check == other.check) {
        for Problem { severity, text, remedy, .. } in alike.iter().take(SHOWN_MAX) {
            say!("  {severity:8}  {}\n            -> {}", plain(text), plain(remedy));
        }
        if let Some(more @ 1..) = alike.len().checked_sub(SHOWN_MAX) {
            say!("  {:8}  {more} more like these; use --json to list them all", alike[0].severity);
        }
    }
}

/// How far the copies in a region are behind.
pub(super) fn behind(copies: &Behind) -> String {
    format!("{}, {} s", out::size(copies.bytes), copies.seconds)
}

/// The text of a value that may be unknown.
pub(super) fn known(value: Option<impl ToString>) -> String {
    value.map_or(UNKNOWN.to_owned(), |value| value.to_string())
}

pub(super) fn masters_table(status: &Status) {
    let rows = status.masters.iter().map(|master| {
        let role = if master.leader {
            "leader"
        } else if master.voter {
            "voter"
        } else if master.observer {
            "observer"
        } else {
            "learner"
        };
        vec![
            format!("m{}", master.node),
            master.address.clone(),
            known(master.host.as_ref()),
            role.to_owned(),
            known(master.alive.map(|alive| if alive { "yes" } else { "no" })),
            known((master.last_index > 0).then(|| format!("#{}", master.last_index))),
            known(master.version.as_ref()),
            known(master.encryption),
        ]
    });
    out::table(
        &["MASTER", "ADDRESS", "HOST", "ROLE", "ALIVE", "LOG", "VERSION", "ENCRYPTION"],
        rows,
    );
}

pub(super) fn servers_table(status: &Status) {
    let rows = status.servers.iter().map(|server| {
        // What a silent server has said last may be wrong by now.
        let heard = |text: String| known(server.alive.then_some(text));
        let failed = server.disks.iter().filter(|disk| disk.failed).count();
        let disks = match failed {
            0 => server.disks.len().to_string(),
            n => format!("{} ({n} failed)", server.disks.len()),
        };
        let maintained = if server.maintenance_seconds > 0 { ", maintenance" } else { "" };
        vec![
            format!("s{}", server.server),
            server.address.clone(),
            known(server.host.as_ref()),
            format!("{}{maintained}", server.state),
            alive(server).to_owned(),
            heard(disks),
            heard(space(&server.disks)),
            heard(server.replicas.to_string()),
            known(server.version.as_ref()),
            server.labels.join(","),
        ]
    });
    let header = [
        "SERVER", "ADDRESS", "HOST", "STATE", "ALIVE", "DISKS", "FREE", "REPLICAS", "VERSION",
        "LABELS",
    ];
    out::table(&header, rows);
}

pub(super) fn disks_table(status: &Status, is_shown: fn(&Disk) -> bool) {
    let row = |server: &Server, disk: &Disk| {
        let ended = disk.scrub_age_seconds.map(|age| format!("finished {} ago", span(age * 1000)));
        let scrub = match (disk.scrubbed, ended) {
            (Some(checked), ended) => {
                let before =
                    ended.map(|ended| format!("; previous scrub {ended}")).unwrap_or_default();
                format!("{checked} of {} replicas{before}", disk.replicas.max(checked))
            }
            (None, ended) => known(ended),
        };
        let state = match disk {
            Disk { missing: true, .. } => "missing",
            Disk { failed: true, .. } => "failed",
            Disk { draining: true, replicas: 0, .. } => "drained",
            Disk { draining: true, .. } => "draining",
            _ => "active",
        };
        let names = [format!("s{}", server.server), known(disk.path.as_ref()), disk.disk.clone()];
        let facts = [
            state.to_owned(),
            space(std::slice::from_ref(disk)) + if disk.sharers > 0 { " (shared)" } else { "" },
            known((!disk.missing).then_some(disk.replicas)),
            disk.kind.clone().unwrap_or("-".to_owned()),
            disk.free_inodes.map_or("-".to_owned(), |free| free.to_string()),
            known(disk.errors),
            known(disk.latency_us.map(|us| format!("{:.1} ms", us as f64 / 1000.0))),
            scrub,
            known(disk.encryption),
        ];
        let facts = facts.map(|fact| known(server.alive.then_some(fact)));
        names.into_iter().chain([known(server.host.as_ref())]).chain(facts).collect()
    };
    let rows = status.servers.iter().flat_map(|server| {
        let unheard = server.disks.is_empty().then(|| {
            vec![
                format!("s{}", server.server),
                UNKNOWN.to_owned(),
                UNKNOWN.to_owned(),
                known(server.host.as_ref()),
            ]
        });
        server
            .disks
            .iter()
            .filter(|disk| is_shown(disk))
            .map(|disk| row(server, disk))
            .chain(unheard)
    });
    out::table(
        &[
            "SERVER",
            "PATH",
            "DISK",
            "HOST",
            "STATE",
            "FREE",
            "REPLICAS",
            "DEVICE CLASS",
            "INODES",
            "ERRORS",
            "LATENCY",
            "SCRUB",
            "ENCRYPTION",
        ],
        rows,
    );
}

fn space(disks: &[Disk]) -> String {
    let free = disks.iter().map(|disk| disk.free_bytes).sum();
    let total = disks.iter().map(|disk| disk.total_bytes).sum();
    format!("{} of {}", out::size(free), out::size(total))
}

fn alive(server: &Server) -> &'static str {
    match server {
        Server { alive: true, .. } => "yes",
        Server { starting: true, .. } => "starting",
        Server { known: true, .. } => "no",
        _ => UNKNOWN,
    }
}
