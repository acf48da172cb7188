//! A mount removes names before and after listings. Then a user removes a secret, opens its
//! directories, and purges it.
//!
//! Checked (O3): the trash lists names in order, and marks exactly those that no listing has seen;
//! only its owner sees and purges the secret. Not checked: the content of the trash and its expiry
//! (`everything`).

use super::load::with_mount;
use mooseng_client::{Client, NewNode, SetAttr, as_user};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb;
use mooseng_core::posix::{HISTORY_DIR, trash};
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::files::{calm, make};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "trashed",
    about: "the trash marks fleeting names, and keeps the rights of their paths",
    seeds: 2,
    limit: Duration::from_secs(900),
    must_count: &[LISTED],
    run: |seed| Box::pin(run(seed)),
};

const LISTED: &str = "listings of the trash compared";

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).clocks_off_ms(50).trash_s(60).begin().await;
    masters_know_rules(&day).await;
    with_mount(&day, async |client| marks_fleeting(&client).await).await;
    with_mount(&day, async |client| keeps_secret(&client).await).await;
}

/// A name that a rename has replaced is not fleeting.
async fn marks_fleeting(client: &Arc<Client>) {
    make(client, "listed").await;
    calm(client.list(&calm(client.open_dir(ROOT).await), 0, 100, false).await);
    for name in ["brief", "replaced", "new"] {
        make(client, name).await;
    }
    calm(client.rename(ROOT, b"new", ROOT, b"replaced", 0).await);
    for name in ["listed", "brief", "replaced"] {
        calm(client.unlink(ROOT, name.as_bytes()).await);
    }
    let find =
        async |dir, name: &str| InodeId(calm(client.lookup(dir, name.as_bytes()).await).inode);
    let top = find(find(ROOT, HISTORY_DIR).await, trash::NAME).await;
    let all = calm(client.list(&calm(client.open_dir(top).await), 2, 10, true).await);
    let found =
        all.iter().map(|it| trash::Entry::parse(&it.name).map(|it| (it.name, it.is_routine)));
    let right = [("replaced", false), ("listed", false), ("brief", true), ("replaced", true)];
    if !found.eq(right.map(|(name, is_fleeting)| Some((name.as_bytes(), is_fleeting)))) {
        violation(Oracle::Durability, format!("the trash has {all:?}, where {right:?} are right"));
    }
    stats::count(LISTED);
}

/// O3: a name that was removed below a closed directory shows only to its owner, who alone can
/// purge it.
async fn keeps_secret(client: &Arc<Client>) {
    let owner = 1001;
    let other = 1002;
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
            violation(
                Oracle::Durability,
                format!("user {uid} finds {all:?} in the trash, and not {wanted:?}"),
            );
        }
        (top, all[0].name.clone())
    };
    let (own, secret) = listed(owner, &["secret", "public"]).await;
    let (theirs, public) = listed(other, &["public"]).await;
    if as_user(other, client.unlink(theirs, &public)).await != Err(Errno::EPERM) {
        violation(Oracle::Durability, "a user purges another user's file".to_owned());
    }
    calm(as_user(owner, client.unlink(own, &secret)).await);
    listed(owner, &["public"]).await;
    calm(client.rmdir(home, b"dir").await);
    calm(client.rmdir(ROOT, b"home").await);
}
