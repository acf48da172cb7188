//! Snapshots are taken and deleted while a mount writes, clones, punches and removes files, and the mover converts all data.
//! The mount has dirty bytes at each snapshot. In some runs the cluster has an identity, in some leaders fail.
//!
//! Checked: each snapshot holds what the files held, also the dirty bytes, for a new mount and as the source of a clone (O3);
//! a schedule keeps its count; nothing is left when all files and snapshots are gone (O6); O7, O10.

use super::load::{self, Files, Model, PATIENCE};
use super::{cloned, insist};
use crate::failure::violation;
use crate::harness::Scenario;
use crate::oracles::chunks;
use crate::oracles::liveness::within;
use crate::scenarios::support::calm_day::{CalmDay, Day, Machine};
use crate::scenarios::support::files::{READ_ONLY, READ_WRITE, calm, create};
use crate::scenarios::support::strikes::strike_leaders;
use crate::{stats, trace};
use mooseng::client::Client;
use mooseng::errno::Errno;
use mooseng::ids::{InodeId, ROOT};
use mooseng::namespace::snapshots_of;
use mooseng::namespace::tables::{Chunks, Past};
use mooseng::pb::{self, admin_answer::Answer, admin_call::Call, snapshot_cmd::Kind};
use mooseng::tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "snapshots",
    about: "snapshots come and go while files change and their bytes move",
    seeds: 3,
    limit: Duration::from_secs(900),
    must_count: &[READ],
    run: |seed| Box::pin(run(seed)),
};

const READ: &str = "files of snapshots read";
/// The file that always has dirty bytes.
const LOG: &str = "log";

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .masters(3)
        .chunkservers(4)
        .clocks_off_ms(50)
        .patience(PATIENCE)
        .prepare();
    let Day { world, cluster, steps } = &day;
    super::form_with_movers(&day, seed).await;
    let mut rng = world.rng("snapshots");
    let [layout, later] = [(1, 1), (1, 2)].map(|(data, parity)| Some(pb::Layout { data, parity }));
    let (name, after) = (
        mooseng::namespace::DEFAULT_CLASS.to_owned(),
        Some(pb::Aging { ms: rng.range(1_000, 6_000), layout: later }),
    );
    insist(&day, Call::CreateClass(pb::CreateClassRequest { name, layout, after, policy: None }))
        .await;
    let model = Model::default();
    let shared = model.clone();
    let program = day.program(1, move |machine| changes(machine, shared.clone()));
    let mut strikes = world.rng("strikes");
    let ((), taken) = tokio::join!(biased; strike_leaders(&day, seed % 3, &mut strikes, |_| {}), come_and_go(&day, &model));
    steps.reach(1);
    program.ends(PATIENCE, "the files are not removed").await;
    for (name, files) in taken {
        // Meanwhile the mover converts, and the bytes of the last snapshot are freed.
        sleep(Duration::from_secs(4)).await;
        verify(&day, &name, files).await;
        delete(&day, &name).await;
    }
    within("ms until snapshots were freed", Duration::from_secs(90), trace::now_ns(), || {
        let view = cluster.leader_view(world)?;
        let left = (
            view.range::<Chunks>(&Default::default(), None).count(),
            view.range::<Past>(&Vec::new(), None).count(),
        );
        if left == (0, 0) {
            Ok(())
        } else {
            Err(format!("chunks and past rows are left: {left:?}"))
        }
    })
    .await;
    follows_schedule(&day).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

pub(super) fn call(kind: Kind) -> Call {
    let command = Some(pb::SnapshotCmd { volume: 0, kind: Some(kind) });
    Call::Snapshot(pb::SnapshotRequest { command, ..Default::default() })
}

async fn delete(day: &Day, name: &str) {
    let is_there = |why: &String| !why.contains("has no snapshot");
    while day
        .cluster
        .ask(&day.world, call(Kind::Delete(name.to_owned().into())))
        .await
        .as_ref()
        .is_err_and(is_there)
    {
        sleep(Duration::from_millis(200)).await;
    }
}

/// Takes snapshots, and reads and deletes some. Returns the others with their files.
async fn come_and_go(day: &Day, model: &Model) -> Vec<(String, Files)> {
    let (mut rng, mut taken) = (day.world.rng("takes"), Vec::new());
    for nonce in 1..=7 {
        sleep(Duration::from_millis(rng.range(100, 2_000))).await;
        let (name, files) = (format!("s{nonce}"), model.lock().await);
        let new = pb::SnapshotRow { name: name.clone().into(), nonce, ..Default::default() };
        let Answer::Snapshots(reply) = insist(day, call(Kind::Take(new))).await else {
            unreachable!()
        };
        taken.push((name, files.clone()));
        drop(files);
        if !reply.silent.is_empty() {
            stats::count("snapshots with a silent mount");
            taken.last_mut().and_then(|(_, files)| files.remove(LOG));
        }
        if taken.len() > 2 && rng.chance(2, 3) {
            let (name, files) = taken.remove(rng.index(taken.len()));
            verify(day, &name, files).await;
            delete(day, &name).await;
        }
    }
    taken
}

/// Changes files until step 1, and then removes them.
async fn changes(machine: Machine, model: Model) {
    let (client, mut rng) = (machine.mount().await, machine.rng("load"));
    let (_, log) = create(&client, LOG).await;
    while !machine.steps.is_reached(1) {
        let mut files = model.lock().await;
        match files.keys().nth(rng.index(40)).filter(|name| *name != LOG).cloned() {
            Some(name) => {
                files.remove(&name);
                calm(client.unlink(ROOT, name.as_bytes()).await);
            }
            None => cloned::change(&client, &mut files, &mut rng, false).await,
        }
        let (content, record) =
            (files.entry(LOG.to_owned()).or_default(), load::bytes(&mut rng, 50));
        calm(client.write(log, content.len() as u64, record.clone().into()).await);
        content.extend(record);
        drop(files);
        sleep(Duration::from_millis(rng.range(50, 300))).await;
    }
    client.release(log).await;
    for name in model.lock().await.keys() {
        calm(client.unlink(ROOT, name.as_bytes()).await);
    }
    calm(client.shutdown().await);
}

async fn verify(day: &Day, name: &str, files: Files) {
    let name = name.to_owned();
    load::with_mount(day, async move |client| reads(&client, &name, &files).await).await;
}

/// O3: the snapshot has exactly these files, and refuses changes.
async fn reads(client: &Arc<Client>, snapshot: &str, files: &Files) {
    let find =
        async |dir, name: &str| InodeId(calm(client.lookup(dir, name.as_bytes()).await).inode);
    let top = find(find(ROOT, ".snapshots").await, snapshot).await;
    let listed = calm(client.list(&calm(client.open_dir(top).await), 2, 100, true).await);
    let is_expected = |name: &str| files.contains_key(name) || name == LOG;
    if let Some(extra) =
        listed.iter().find(|entry| !is_expected(&String::from_utf8_lossy(&entry.name)))
    {
        violation("O3", format!("snapshot {snapshot} has {:?}", extra.name));
    }
    let (_, copy) = calm(
        client
            .create_nameless(
                ROOT,
                mooseng::client::NewFile { flags: READ_WRITE, ..Default::default() },
            )
            .await,
    );
    for (name, content) in files {
        let file = find(top, name).await;
        let handle = calm(client.open(file, READ_ONLY).await);
        let read = calm(client.read(handle, 0, content.len() + 1).await).concat();
        // Too many inline pieces must be copied.
        let done = match client.clone_range((handle, 0), (copy, 0), u64::MAX >> 8, false).await {
            Err(Errno::EXDEV) => 0,
            done => calm(done) as usize,
        };
        let cloned = calm(client.read(copy, 0, done).await).concat();
        if read != *content || content.get(..done) != Some(&cloned) {
            violation(
                "O3",
                format!("{name} of snapshot {snapshot}, or its clone, has other bytes"),
            );
        }
        if client.open(file, READ_WRITE).await != Err(Errno::EROFS) {
            violation("O3", format!("{name} of snapshot {snapshot} can be written"));
        }
        stats::count(READ);
        client.release(handle).await;
    }
    client.release(copy).await;
}

/// O7: a schedule takes the snapshot of the present hour, and no second one of its period.
async fn follows_schedule(day: &Day) {
    insist(day, call(Kind::Schedule(pb::ScheduleRow { hourly: 1, ..Default::default() }))).await;
    within("ms until a schedule was followed", Duration::from_secs(30), trace::now_ns(), || {
        let all = snapshots_of(&day.cluster.leader_view(&day.world)?, 0).expect("tables");
        if matches!(&all[..], [one] if one.name.starts_with(b"hourly-")) {
            Ok(())
        } else {
            Err(format!("{all:?}"))
        }
    })
    .await;
}
