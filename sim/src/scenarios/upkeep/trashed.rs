//! A mount writes, links, replaces and removes files in a cluster with a trash, while the mover converts all data. In some runs
//! the cluster has an identity or automatic snapshots, in some leaders fail.
//! Then a user removes a secret, opens its directories, and purges it.
//!
//! Checked: the trash lists each removed name in order and with its last content, for a new mount and as the source of a clone
//! (O3); it marks exactly the names that no listing has seen; no name leaves it early; nothing is left when its time is over (O6); O7, O10.

use super::load::{self, Files, PATIENCE};
use super::{insist, set_history};
use crate::failure::violation;
use crate::harness::Scenario;
use crate::oracles::chunks;
use crate::oracles::liveness::within;
use crate::scenarios::support::calm_day::{CalmDay, Day, Machine};
use crate::scenarios::support::files::{READ_ONLY, READ_WRITE, calm, create};
use crate::scenarios::support::strikes::strike_leaders;
use crate::{stats, trace};
use mooseng::client::{Client, NewFile, NewNode, SetAttr, as_user};
use mooseng::errno::Errno;
use mooseng::ids::{InodeId, ROOT};
use mooseng::namespace::snapshots_of;
use mooseng::namespace::tables::{Chunks, Inodes, Past};
use mooseng::pb::{self, admin_call::Call};
use mooseng::posix::{HISTORY_DIR, trash};
use mooseng::seam::Mutex;
use mooseng::tables::Read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "trashed",
    about: "removed files stay in the trash while their bytes move, and then expire",
    seeds: 2,
    limit: Duration::from_secs(900),
    must_count: &[READ],
    run: |seed| Box::pin(run(seed)),
};

const READ: &str = "files of the trash read";
/// Longer than the program and the reading take.
const TRASH_S: u64 = 60;

/// The removed names in their order, with their content and whether they were fleeting.
type Removed = Arc<Mutex<Vec<(String, Vec<u8>, bool)>>>;

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .masters(3)
        .chunkservers(4)
        .clocks_off_ms(50)
        .trash_s(TRASH_S)
        .patience(PATIENCE)
        .prepare();
    let Day { world, cluster, .. } = &day;
    super::form_with_movers(&day, seed).await;
    let [layout, later] = [(1, 1), (1, 2)].map(|(data, parity)| Some(pb::Layout { data, parity }));
    let (name, after) = (
        mooseng::namespace::DEFAULT_CLASS.to_owned(),
        Some(pb::Aging { ms: 3_000, layout: later }),
    );
    insist(&day, Call::CreateClass(pb::CreateClassRequest { name, layout, after, policy: None }))
        .await;
    let is_automatic = seed % 4 >= 2;
    if is_automatic {
        set_history(&day, pb::History::All).await;
    }
    let (removed, mut strikes) = (Removed::default(), world.rng("strikes"));
    let shared = removed.clone();
    let program = day.program(1, move |machine| removes(machine, shared.clone()));
    tokio::join!(biased; strike_leaders(&day, seed % 3, &mut strikes, |_| {}), program.ends(PATIENCE, "the files are not removed"));
    // Meanwhile the removed files stop lingering, and the mover converts them.
    sleep(Duration::from_secs(10)).await;
    let removed = removed.lock().clone();
    load::with_mount(&day, async move |client| reads(&client, &removed).await).await;
    load::with_mount(&day, async |client| keeps_secret(&client).await).await;
    let snapshots =
        || Ok::<_, String>(snapshots_of(&cluster.leader_view(world)?, 0).expect("tables").len());
    if is_automatic {
        let has_two = || {
            snapshots().and_then(|count| {
                if count >= 2 { Ok(()) } else { Err(format!("{count} snapshots")) }
            })
        };
        within(
            "ms until two automatic snapshots",
            Duration::from_secs(80),
            trace::now_ns(),
            has_two,
        )
        .await;
        set_history(&day, pb::History::Removals).await;
    }
    within(
        "ms until the trash was freed",
        Duration::from_secs(TRASH_S * 3),
        trace::now_ns(),
        || {
            let view = cluster.leader_view(world)?;
            let (chunks, past) = (
                view.range::<Chunks>(&Default::default(), None).count(),
                view.range::<Past>(&Vec::new(), None).count(),
            );
            match (chunks, past, view.range::<Inodes>(&ROOT, None).count(), snapshots()?) {
                (0, 0, 1, 0) => Ok(()),
                left => Err(format!("chunks, past rows, inodes and snapshots are left: {left:?}")),
            }
        },
    )
    .await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// Makes files, and takes their names in all ways.
async fn removes(machine: Machine, removed: Removed) {
    let (client, mut rng, mut files) = (machine.mount().await, machine.rng("load"), Files::new());
    let mut listed = BTreeSet::new();
    for nth in 0..24 {
        if rng.chance(1, 4) {
            calm(client.list(&calm(client.open_dir(ROOT).await), 0, 100, false).await);
            listed = files.keys().cloned().collect();
        }
        let (name, len) = (format!("f{nth}"), *rng.pick(&[0, 300, 9_000, 150_000]));
        load::write(&client, &mut files, &name, 0, load::bytes(&mut rng, len)).await;
        let (other, content) = files
            .iter()
            .nth(rng.index(files.len()))
            .map(|(name, bytes)| (name.clone(), bytes.clone()))
            .expect("files");
        match rng.below(4) {
            0 => {
                let (ino, link) =
                    (calm(client.lookup(ROOT, other.as_bytes()).await).inode, format!("link{nth}"));
                calm(client.link(InodeId(ino), ROOT, link.as_bytes()).await);
                files.insert(link, content);
            }
            1 if other != name => {
                calm(client.rename(ROOT, name.as_bytes(), ROOT, other.as_bytes(), 0).await);
                let new = files.remove(&name).expect("written");
                files.insert(other.clone(), new);
                listed.remove(&other);
                removed.lock().push((other, content, false));
            }
            2 => {
                let (name, content) = (format!("brief{nth}"), load::bytes(&mut rng, 20_000));
                let (_, handle) = create(&client, &name).await;
                calm(client.write(handle, 0, content.clone().into()).await);
                calm(client.flush(handle).await);
                client.release(handle).await;
                calm(client.unlink(ROOT, name.as_bytes()).await);
                removed.lock().push((name, content, true));
            }
            _ => {}
        }
        if rng.chance(1, 3)
            && let Some((name, content)) = files.pop_first()
        {
            calm(client.unlink(ROOT, name.as_bytes()).await);
            let is_fleeting = !listed.contains(&name);
            removed.lock().push((name, content, is_fleeting));
        }
        sleep(Duration::from_millis(rng.range(0, 400))).await;
    }
    for (name, content) in files {
        calm(client.unlink(ROOT, name.as_bytes()).await);
        let is_fleeting = !listed.contains(&name);
        removed.lock().push((name, content, is_fleeting));
    }
    calm(client.shutdown().await);
}

/// O3: the trash has exactly these names.
async fn reads(client: &Arc<Client>, removed: &[(String, Vec<u8>, bool)]) {
    let find = async |dir, name: &[u8]| InodeId(calm(client.lookup(dir, name).await).inode);
    let top = find(find(ROOT, b".snapshots").await, b"trash").await;
    let (dir, mut listed) = (calm(client.open_dir(top).await), Vec::new());
    while let page @ [_, ..] =
        &calm(client.list(&dir, listed.last().map_or(2, |(offset, _)| *offset), 7, true).await)[..]
    {
        listed.extend(page.iter().map(|entry| (entry.offset, entry.name.clone())));
    }
    let names = listed
        .iter()
        .map(|(_, entry)| trash::Entry::parse(entry).map(|it| (it.name, it.is_routine)));
    if !names.eq(removed.iter().map(|(name, _, is_fleeting)| Some((name.as_bytes(), *is_fleeting))))
    {
        violation(
            "O3",
            format!("the trash has {listed:?}, but {} names were removed", removed.len()),
        );
    }
    let (_, copy) = calm(
        client.create_nameless(ROOT, NewFile { flags: READ_WRITE, ..Default::default() }).await,
    );
    for ((_, entry), (name, content, _)) in listed.iter().zip(removed) {
        let handle = calm(client.open(find(top, entry).await, READ_ONLY).await);
        let read = calm(client.read(handle, 0, content.len() + 1).await).concat();
        let done = match client.clone_range((handle, 0), (copy, 0), u64::MAX >> 8, false).await {
            Err(Errno::EXDEV) => 0,
            done => calm(done) as usize,
        };
        if read != *content
            || content.get(..done) != Some(&calm(client.read(copy, 0, done).await).concat())
        {
            violation("O3", format!("{name} of the trash, or its clone, has other bytes"));
        }
        stats::count(READ);
        client.release(handle).await;
    }
    client.release(copy).await;
}

/// O3: a name that was removed below a closed directory shows only to its owner, who alone can purge it.
async fn keeps_secret(client: &Arc<Client>) {
    let (owner, other) = (1001, 1002);
    let new = |mode| NewNode { kind: pb::FileKind::Regular, mode, uid: owner, gid: owner, rdev: 0 };
    let home = InodeId(calm(client.mkdir(ROOT, b"home", new(0o700)).await).inode);
    let dir = InodeId(calm(client.mkdir(home, b"dir", new(0o777)).await).inode);
    for name in [&b"secret"[..], b"public"] {
        calm(client.mknod(dir, name, new(0o644)).await);
        calm(client.unlink(dir, name).await);
        calm(client.setattr(home, SetAttr { mode: Some(0o755), ..Default::default() }).await);
    }
    let listed = async |uid, wanted: &[&str]| {
        let find = async |dir, name: &str| {
            InodeId(calm(as_user(uid, client.lookup(dir, name.as_bytes())).await).inode)
        };
        let top = find(find(dir, HISTORY_DIR).await, trash::NAME).await;
        let all = calm(client.list(&calm(client.open_dir(top).await), 2, 10, true).await);
        let names = all.iter().map(|entry| trash::Entry::parse(&entry.name).map(|it| it.name));
        if !names.eq(wanted.iter().map(|name| Some(name.as_bytes()))) {
            violation("O3", format!("user {uid} finds {all:?} in the trash, and not {wanted:?}"));
        }
        (top, all[0].name.clone())
    };
    let (own, secret) = listed(owner, &["secret", "public"]).await;
    let (theirs, public) = listed(other, &["public"]).await;
    if as_user(other, client.unlink(theirs, &public)).await != Err(Errno::EPERM) {
        violation("O3", "a user purges another user's file".to_owned());
    }
    calm(as_user(owner, client.unlink(own, &secret)).await);
    listed(owner, &["public"]).await;
    calm(client.rmdir(home, b"dir").await);
    calm(client.rmdir(ROOT, b"home").await);
}
