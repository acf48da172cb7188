//! Backups are forsaken, cut off by a power loss, damaged, and restored with wrong plans.
//!
//! Checked (O5): a file of a backup's name is whole; no damaged backup passes; no other file is
//! replaced or pruned; forsaken backups make way, and slow ones do not; a refused restore leaves
//! its directory usable; a revoked key stays out; `status` has the settings. Not checked: the
//! restored files (`restored`, `everything`).

use super::load::with_mount;
use super::{insist, set, status};
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{self, BackupPiece, admin_call::Call, upkeep_cmd::Kind};
use mooseng_core::seam::{Disk, OpenMode};
use mooseng_master::{RestoreError, RestorePlan};
use mooseng_namespace::backup::{self, Backup, BackupError};
use mooseng_namespace::tables::Parties;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{make, names};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "backup_mishaps",
    about: "backups are forsaken, interrupted, damaged, and restored with wrong plans",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[CHECKED],
    run: |seed| Box::pin(run(seed)),
};

const CHECKED: &str = "mishaps of backups checked";
const NAME: &str = "backup";

fn require(holds: bool, what: &str) {
    if !holds {
        violation(Oracle::RaftSafety, format!("it is not true that {what}"));
    }
    stats::count(CHECKED);
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clocks_off_ms(50).prepare();
    Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;
    with_mount(&day, async |client| {
        for name in names(12) {
            make(&client, &name).await;
        }
    })
    .await;
    shows_settings(&day).await;
    let pieces = beside_forsaken(&day).await;
    let disk = interrupt(&pieces, seed).await;
    damage(&disk, &pieces, seed).await;
    prune(&*disk.handle(0), pieces[0].head.as_ref().expect("the first piece has the head"));
    restore(&day, Arc::new(open(&disk).expect("it is whole"))).await;
}

async fn shows_settings(day: &Day) {
    let shown = async || status(day).await.upkeep.unwrap_or_default();
    require(shown().await.backup_age_ms.is_none(), "a new cluster has no backup");
    // Later ones change nothing.
    for kind in [
        Kind::DefaultKeepMs(9_000),
        Kind::BackupNs(u64::MAX),
        Kind::DefaultKeepMs(1),
        Kind::BackupNs(1),
    ] {
        set(day, kind).await;
        sleep(Duration::from_secs(2)).await;
    }
    let it = shown().await;
    let seconds =
        [it.keep_ms, it.keep_age_ms, it.backup_age_ms.unwrap_or(0)].map(|ms| (ms + 200) / 1_000);
    require(seconds == [9, 8, 6], &format!("{it:?} has the settings"));
    let restoring = pb::UpkeepCmd { kind: Some(Kind::Restoring(true)) };
    for call in [Call::SetUpkeep(restoring), Call::FinishRestore(Default::default())] {
        require(
            day.cluster.ask(&day.world, call).await.is_err(),
            "a running cluster is not restored",
        );
    }
}

/// Gets the pieces of a backup slowly, while three other ones are begun and forsaken.
async fn beside_forsaken(day: &Day) -> Vec<BackupPiece> {
    let next = async |last: &BackupPiece| {
        let request = pb::BackupRequest { backup: last.backup, after: last.last_key.clone() };
        day.cluster.backup_piece(&day.world, request).await
    };
    let begin_all = async || {
        let mut begun = Vec::new();
        for _ in 0..5 {
            begun.extend(next(&Default::default()).await);
        }
        require(begun.len() == 4, "four backups can be under way");
        begun.swap_remove(0)
    };
    let mut pieces = vec![begin_all().await];
    while let Some(last) = pieces.last().filter(|last| !last.last_key.is_empty()) {
        sleep(Duration::from_secs(if pieces.len() < 3 { 12 } else { 0 })).await;
        pieces.push(next(last).await.unwrap_or_else(|why| violation(Oracle::RaftSafety, why)));
    }
    begin_all().await;
    pieces
}

async fn write(disk: &Arc<SimDisk>, pieces: &[BackupPiece]) -> Result<u64, BackupError> {
    let next = |asked: pb::BackupRequest| {
        std::future::ready(
            pieces.iter().skip_while(|it| it.last_key != asked.after).nth(1).cloned().ok_or(()),
        )
    };
    backup::write((disk.handle(0), NAME), None, pieces[0].clone(), next)
        .await
        .expect("a piece follows")
}

fn open(disk: &Arc<SimDisk>) -> Result<Backup, BackupError> {
    let backup = Backup::open(disk.handle(0).open(NAME, OpenMode::Read)?, None)?;
    backup.verify().map(|()| backup)
}

/// Replaces a backup, with a failed write and with a power loss at each change of the disk. Returns
/// a disk that has it.
async fn interrupt(pieces: &[BackupPiece], seed: u64) -> Arc<SimDisk> {
    let disk = SimDisk::new("backups", DISK_BYTES, seed);
    let length = write(&disk, pieces).await.ok();
    require(length == disk.durable_read(NAME).map(|it| it.len() as u64), "a backup is durable");
    for at in 0..disk.counters().changes {
        let copy = disk.duplicate(seed + at);
        copy.die_after(at);
        _ = write(&copy, pieces).await;
        copy.power_loss();
        copy.revive();
        require(
            open(&copy).is_ok() && write(&copy, pieces).await.is_ok(),
            "an interrupted backup can be repeated",
        );
    }
    let lacking = [&pieces[..1], &pieces[2..]].concat();
    require(write(&disk, &lacking).await.is_err(), "a backup without a piece fails");
    disk.set_faults(|faults| faults.next_write_eio = 1);
    require(
        matches!(write(&disk, pieces).await, Err(BackupError::Disk(_))),
        "a failed write is reported",
    );
    require(disk.paths() == [NAME] && open(&disk).is_ok(), "failed backups leave only the old one");
    disk
}

async fn damage(disk: &Arc<SimDisk>, pieces: &[BackupPiece], seed: u64) {
    let with = |parts: &[&[u8]]| {
        let other = SimDisk::new("copy", DISK_BYTES, seed);
        other
            .handle(0)
            .open(NAME, OpenMode::Create)
            .and_then(|it| it.write_at(0, &parts.concat()))
            .expect("room");
        other
    };
    let all = disk.written(NAME).expect("it is written");
    let end_of = |at| {
        at + mooseng_core::codec::decode_record(mooseng_core::codec::kind::BACKUP_PIECE, &all[at..])
            .expect("whole")
            .1
    };
    for at in (seed as usize % 97..all.len()).step_by(97).chain([end_of(0)]) {
        require(
            matches!(open(&with(&[&all[..at]])), Err(BackupError::Short)),
            "a short backup is named so",
        );
        let found = open(&with(&[&all[..at], &[!all[at]], &all[at + 1..]]));
        require(
            found.is_err_and(|why| at < end_of(0) || !matches!(why, BackupError::Foreign)),
            "rot is found",
        );
    }
    for parts in [[&all[..end_of(0)], &all[end_of(end_of(0))..]], [&all, b"more"]] {
        require(
            matches!(open(&with(&parts)), Err(BackupError::Damaged(_))),
            "a lost piece or more bytes are found",
        );
    }
    let text = with(&[&[b'x'; 100]]);
    require(matches!(open(&text), Err(BackupError::Foreign)), "another file is no backup");
    require(matches!(write(&text, pieces).await, Err(BackupError::Taken)), "another file stays");
    for rules in [7, u32::MAX] {
        let mut foreign = pieces.to_vec();
        let empty = SimDisk::new("empty", DISK_BYTES, seed);
        let head = foreign[0].head.get_or_insert_default();
        head.cluster = vec![9; 16].into();
        head.rules = rules;
        require(
            matches!(write(disk, &foreign).await, Err(BackupError::Taken)),
            "another cluster's backup stays",
        );
        require(
            write(&empty, &foreign).await.is_ok() && open(&empty).is_err(),
            "unknown rules are refused",
        );
    }
}

/// Only older files of the cluster go.
fn prune(disk: &dyn Disk, head: &pb::BackupHead) {
    let name = |seconds: i64, end| {
        let time_ns = head.time_ns.saturating_add_signed(seconds * 1_000_000_000);
        backup::file_name(&pb::BackupHead { time_ns, ..head.clone() }) + end
    };
    let stay = [
        NAME.to_owned(),
        name(-3, ".note"),
        name(-1, ""),
        name(0, ""),
        name(1, ""),
        name(2, ".1.part"),
    ];
    for name in stay.iter().chain(&[name(-2, ""), name(-1, ".1.part")]) {
        disk.open(name, OpenMode::Create).expect("room");
    }
    require(
        backup::prune(head, disk, 2).is_ok() && disk.list("").is_ok_and(|left| left == stay),
        "the last two stay",
    );
}

async fn restore(day: &Day, backup: Arc<Backup>) {
    let Day { world, cluster, .. } = day;
    let usual = RestorePlan::default;
    let parties = || {
        Vec::from_iter(
            cluster.calm_view(world).range::<Parties>(&Vec::new(), None).flatten().map(|it| it.1),
        )
    };
    let mut kept = parties();
    kept.retain(|it| it.role() != pb::NodeRole::Master);
    let revoked = kept.remove(world.rng("revoked").index(kept.len())).key;
    world.power_loss("m1");
    world.empty_disk("m1", world.options.seed);
    let epochs = [0, u64::MAX].map(|epoch| RestorePlan { epoch: Some(epoch), ..usual() });
    for plan in epochs.into_iter().chain([RestorePlan { cluster: Some(Uuid([9; 16])), ..usual() }])
    {
        require(
            cluster.survivors.vet_restore(world, "s1", backup.clone(), plan).await.is_err(),
            "a wrong plan is refused",
        );
    }
    let spare = SimDisk::new("spare", DISK_BYTES, 0).handle(0);
    let plans = [RestorePlan { revoke: vec!["none".to_owned()], ..usual() }, usual(), usual()];
    let ends = plans.map(|plan| mooseng_master::restore(&backup, &spare, &plan, &world.limits()));
    let is_right =
        matches!(ends, [Err(RestoreError::NoSuchKey(_)), Ok(_), Err(RestoreError::Directory(_))]);
    require(is_right, &format!("only a restore that succeeds takes its directory: {ends:?}"));
    let plan = RestorePlan {
        cluster: Some(backup.cluster),
        revoke: vec![mooseng_core::trust::short(&revoked)],
        epoch: None,
    };
    let restored = cluster.survivors.restore(world, "m1", backup, plan, Default::default()).await;
    require(
        restored.is_ok_and(|it| it.epoch == 1 && it.parties == kept),
        "the restore names the keys that stay",
    );
    insist(
        day,
        Call::FinishRestore(pb::FinishRestoreRequest { lost: vec![1, 2, 3], confirmed: true }),
    )
    .await;
    require(parties().iter().all(|it| it.key != revoked), "the revoked key is gone");
}
