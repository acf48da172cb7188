//! What `undo`, `clone` and `volume restore` do with the settings of buckets (invariant W7).

use super::{
    BLUE, COMPARED, PATIENCE, access, begin, create_export, expect, expect_public, expire_after,
    fill, gateway, mount, publish, served, try_put,
};
use mooseng_core::pb::{self, Condition, access_request, admin_call::Call, volume_request};
use mooseng_core::posix::trash as trash_dir;
use mooseng_objects::{Acl, Bucket, Rights, Setting, Store};
use mooseng_sim_servers::upkeep::insist;
use mooseng_sim_support::calm_day::{Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::kernel::Process;
use mooseng_sim_world::scenario::Scenario;
use mooseng_trees::{Report, What, clone, snapshots, trash};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "restored_buckets",
    about: "a snapshot or clone revives no setting of a bucket, and the trash brings the last ones back",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const SNAPSHOT: &str = "before";
const DAY: Duration = Duration::from_secs(86_400);
/// What is public once the owner has changed the settings, and what is not.
const PUBLIC: [&str; 2] = ["site/page", "own/kept"];
const PRIVATE: [&str; 5] = ["docs/thesis", "site/secret", "own/revoked", "own/lost", "gone/page"];

async fn run(seed: u64) {
    let day = begin(seed).await;
    let stories = day.program(1, async |machine: Machine| {
        let [blue] = gateway(&machine, ["blue"]).await;
        let mut root = mount(&machine, "all").await;
        fill_buckets(&blue).await;
        machine.steps.reach(1);

        machine.steps.wait_for(2).await;
        change_settings(&blue).await;
        undo_to_snapshot(&blue, &root).await;
        restore_by_hand(&blue, &mut root).await;
        clone_buckets(&blue, &root).await;
        undo_from_trash(&blue, &root).await;
        let _ = blue.client().shutdown().await;
    });
    day.steps.wait_for(1).await;
    let new = pb::SnapshotRow { name: SNAPSHOT.into(), ..Default::default() };
    about_snapshot(&day, pb::snapshot_cmd::Kind::Take(new)).await;
    day.steps.reach(2);
    stories.ends(PATIENCE, "the stories do not end").await;

    about_snapshot(&day, pb::snapshot_cmd::Kind::Delete(SNAPSHOT.into())).await;
    remove_and_restore_volume(&day).await;
    let visitor = day.program(2, async |machine: Machine| {
        let [blue] = gateway(&machine, ["again"]).await;
        expect_last_settings(&blue, "after volume restore").await;
    });
    visitor.ends(PATIENCE, "the visitor does not end").await;
}

async fn about_snapshot(day: &Day, kind: pb::snapshot_cmd::Kind) {
    let command = Some(pb::SnapshotCmd { volume: 0, kind: Some(kind) });
    let request = pb::SnapshotRequest { path: BLUE.into(), command, ..Default::default() };
    insist(day, Call::Snapshot(request)).await;
}

async fn fill_buckets(blue: &Store) {
    for (name, key) in [("docs", "thesis"), ("gone", "page")] {
        let bucket = fill(blue, name, &[key]).await;
        served(publish(&bucket).await);
        expire_after(&bucket, "", DAY).await;
    }
    served(fill(blue, "site", &["page", "secret"]).await.set_public(true).await);
    let own = fill(blue, "own", &[]).await;
    for key in ["kept", "revoked", "lost"] {
        served(try_put(&own, key, Some(Acl::PublicRead)).await);
    }
}

async fn bucket(store: &Store, name: &str) -> Bucket {
    served(store.bucket(name, &Rights::Export).await)
}

async fn delete(store: &Store, name: &str, keys: &[&str]) {
    for key in keys {
        served(bucket(store, name).await.delete(key, Condition::default()).await);
    }
}

async fn change_settings(blue: &Store) {
    for setting in [Setting::Policy, Setting::Lifecycle] {
        served(bucket(blue, "docs").await.configure(setting, None).await);
    }
    delete(blue, "docs", &["thesis"]).await;

    let site = bucket(blue, "site").await;
    served(site.set_acl("secret", Acl::Private).await);
    expire_after(&site, "", DAY).await;
    delete(blue, "site", &["page"]).await;

    let own = bucket(blue, "own").await;
    served(try_put(&own, "kept", Some(Acl::PublicRead)).await);
    served(try_put(&own, "revoked", None).await);
    delete(blue, "own", &["lost"]).await;

    delete(blue, "gone", &["page"]).await;
    served(blue.delete_bucket("gone", &Rights::Export).await);
}

async fn expect_last_settings(blue: &Store, when: &str) {
    expect_public(blue, when, &PUBLIC, &PRIVATE).await;
    for (name, has_rules) in [("docs", false), ("gone", false), ("site", true)] {
        let rules = served(bucket(blue, name).await.setting(Setting::Lifecycle).await);
        expect(&format!("{name} has rules {when}"), &rules.is_some(), &has_rules);
    }
    for (name, key) in PRIVATE.iter().filter_map(|path| path.split_once('/')) {
        served(bucket(blue, name).await.get(key).await);
    }
}

/// The paths below the volume whose notes are of this kind, sorted.
fn noted(report: &Report, is_of_kind: impl Fn(&What) -> bool) -> Vec<String> {
    assert!(report.failure.is_none(), "nothing hinders the command: {:?}", report.failure);
    let notes = report.notes.iter().filter(|note| is_of_kind(&note.what));
    let mut paths = Vec::from_iter(notes.map(|it| it.path.to_string_lossy().replace("/blue/", "")));
    paths.sort();
    paths
}

async fn undo_to_snapshot(blue: &Store, root: &Process) {
    let site = format!("{BLUE}/site");
    expect("the attributes of a bucket", &calm(root.listxattr(&site).await).len(), &0);
    let acl = root.getxattr(&site, &pb::S3Setting::Acl.explicit_xattr()).await;
    expect("its ACL after that listing", &acl.err(), &None);

    let asked = snapshots::Asked { deletes: false, reopens: false, is_dry: false };
    let undo = move || snapshots::undo(BLUE.as_ref(), SNAPSHOT, asked);
    let report = root.run(true, undo).await.0.expect("the snapshot exists");

    expect_last_settings(blue, "after undo --to").await;
    let left_out = noted(&report, |it| matches!(it, What::SettingsLeftOut { .. }));
    expect("notes of lost settings", &left_out.join(" "), &"gone own/lost own/revoked".to_owned());
    let public = noted(&report, |it| matches!(it, What::PublicBucket));
    expect("notes of public buckets", &public.join(" "), &"site".to_owned());

    // The bucket's list of private keys hides the object from S3, but only its mode does on a mount.
    let mode = calm(root.stat(&format!("{site}/secret")).await).mode;
    expect("the rights of others to a private object", &(mode & 0o7), &0);
}

/// What `cp -a`, `rsync` and `tar` do to a private object, and what ends its privacy.
async fn restore_by_hand(blue: &Store, root: &mut Process) {
    const URLS: [&str; 3] = ["hand/copied", "hand/renamed", "hand/dir/unpacked"];
    let bucket = fill(blue, "hand", &["copied", "dir/unpacked", "draft"]).await;
    served(bucket.set_public(true).await);
    served(bucket.set_acl("copied", Acl::Private).await);
    served(bucket.set_acl("dir/unpacked", Acl::Private).await);
    served(try_put(&bucket, "renamed", Some(Acl::Private)).await);

    // A mount without shares sees the new bucket only when its cached names have run out.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let path = |key: &str| format!("{BLUE}/hand/{key}");
    calm(root.chmod(&path("copied"), 0o644).await);
    calm(root.rename(&path("draft"), &path("renamed")).await);
    calm(root.unlink(&path("dir/unpacked")).await);
    calm(root.rmdir(&path("dir")).await);
    calm(root.mkdir(&path("dir")).await);
    calm(root.chmod(&path("dir"), 0o777).await);
    let file = calm(root.open(&path("dir/unpacked"), libc::O_CREAT | libc::O_WRONLY).await);
    calm(root.fchmod(file, 0o644).await);
    calm(root.close(file).await);
    expect_public(blue, "after a restore by hand", &[], &URLS).await;
    expect("the ACL of a restored object", &served(bucket.acl("copied").await).0, &Acl::Private);

    served(bucket.set_public(false).await);
    served(try_put(&bucket, "dir/unpacked", Some(Acl::Private)).await);
    served(bucket.set_public(true).await);
    let private = served(bucket.with_acl("folder/", Default::default(), Acl::Private).await);
    served(bucket.put("folder/", Default::default(), private, Condition::default()).await);
    expect_public(blue, "after a PUT of a private folder", &[], &["hand/folder/"]).await;

    served(bucket.set_acl("copied", Acl::PublicRead).await);
    served(try_put(&bucket, "renamed", None).await);
    expect_public(blue, "after new requests", &URLS[..2], &URLS[2..]).await;
}

async fn clone_buckets(blue: &Store, root: &Process) {
    for (source, target) in [("site", "site2"), ("own/kept", "own/copy")] {
        let [source, target] = [source, target].map(|path| PathBuf::from(BLUE).join(path));
        root.run(true, move || clone::tree(&source, &target)).await.0.expect("the source exists");
    }
    expect_public(blue, "after clone", &PUBLIC, &["site2/page", "own/copy"]).await;
}

async fn undo_from_trash(blue: &Store, root: &Process) {
    // Earlier removals are not part of this mistake.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let since_ns = Some(blue.client().time_ns().cast_unsigned() - 5_000_000_000);
    delete(blue, "site", &["page", "secret"]).await;
    delete(blue, "own", &["kept", "revoked", "lost", "copy"]).await;
    for name in ["site", "own"] {
        served(blue.delete_bucket(name, &Rights::Export).await);
    }

    let now_ns = blue.client().time_ns().cast_unsigned();
    let asked = trash::Asked { since_ns, now_ns, all: false, is_dry: false };
    let undo = move || trash::undo(BLUE.as_ref(), asked);
    let (_, report) = root.run(true, undo).await.0.expect("the trash has the buckets");

    calm(root.chmod(&format!("{BLUE}/site/secret"), 0o644).await);
    expect_last_settings(blue, "after undo").await;
    let back = noted(&report, |it| matches!(it, What::SettingsBack { .. }));
    expect("notes of settings that are back", &back.join(" "), &"own/kept site".to_owned());
}

async fn remove_and_restore_volume(day: &Day) {
    for name in ["blue", "guest"] {
        let request = pb::RemoveExportRequest { name: name.to_owned(), now: true };
        insist(day, access(access_request::Kind::RemoveExport(request))).await;
    }

    let source = Some(pb::Descent {
        path: BLUE.into(),
        name: trash_dir::NAME.into(),
        removed: Some(Default::default()),
        volume: 0,
    });
    let restore = volume_request::Kind::Create(pb::NewVolume { source, ..Default::default() });
    for kind in [volume_request::Kind::Remove(Default::default()), restore] {
        let request = pb::VolumeRequest {
            path: BLUE.into(),
            kind: Some(kind),
            wait_ms: 10_000,
            ..Default::default()
        };
        insist(day, Call::Volume(request)).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
    insist(day, create_export("again", BLUE, Some(pb::Owner { uid: 1000, gid: 1000 }))).await;
}
