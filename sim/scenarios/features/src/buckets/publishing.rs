//! Only a request of the owner publishes anything, and a public URL keeps its owner (invariants W7
//! and W8).

use super::{
    BLUE, COMPARED, PATIENCE, RED, begin, expect, expect_public, fill, gateway, mount, publish,
    served, try_put, visit,
};
use futures_util::future::join;
use mooseng_core::pb::Pair;
use mooseng_objects::{Acl, Error, Rights, Setting, Store, UrlConflict};
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::kernel::Process;
use mooseng_sim_world::scenario::Scenario;
use std::time::Duration;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "publishing",
    about: "only the owner's request publishes a bucket or object, and no tenant takes another's URLs",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let day = begin(seed).await;
    let program = day.program(1, async |machine: Machine| {
        join_separate_gateways(&machine).await;
        let [red, blue] = gateway(&machine, ["red", "blue"]).await;
        let [other, guest] = gateway(&machine, ["blue", "guest"]).await;
        let mut root = mount(&machine, "all").await;

        create_existing_bucket(&blue).await;
        close_beside_tags(&blue, &other).await;
        publish_as_guest(&blue, &guest, &mut root).await;
        publish_behind_closed_dir(&blue, &mut root).await;
        share_a_name(&blue, &red, &mut root).await;
    });
    program.ends(PATIENCE, "the stories do not end").await;
}

async fn join_separate_gateways(machine: &Machine) {
    let ([red], [blue]) = (gateway(machine, ["red"]).await, gateway(machine, ["blue"]).await);
    let first = fill(&red, "shop", &["page"]).await;
    served(publish(&first).await);
    served(publish(&fill(&blue, "shop", &["page"]).await).await);

    let [both, _] = gateway(machine, ["blue", "red"]).await;
    let conflict = UrlConflict { bucket: "shop".to_owned(), exports: [0, 1] };
    expect("the conflicts of a new export", &both.admit_exports().await, &Ok([conflict].into()));

    served(first.configure(Setting::Policy, None).await);
    served(red.release_urls("shop").await);
    expect("the conflicts after a release", &both.admit_exports().await, &Ok([].into()));
    expect("a neighbour publishes elsewhere", &publish(&first).await, &Err(Error::UrlsTaken));
    expect("the owner on the joint gateway", &visit(&both, "shop/page").await, &Some(1000));
}

async fn create_existing_bucket(blue: &Store) {
    fill(blue, "firm", &["payroll"]).await;
    let again = blue.create_public_bucket("firm", &Rights::Export).await;
    expect("CreateBucket of a private bucket", &again.err(), &Some(Error::BucketExists));

    served(blue.create_public_bucket("open", &Rights::Export).await);
    fill(blue, "open", &["logo"]).await;
    expect_public(blue, "after CreateBucket", &["open/logo"], &["firm/payroll"]).await;
}

async fn close_beside_tags(one: &Store, other: &Store) {
    let [bucket, same] = [fill(one, "race", &["page"]).await, fill(other, "race", &[]).await];
    for turn in 0..10_u8 {
        let tags = vec![Pair { name: "turn".to_owned(), value: vec![turn].into() }];
        served(bucket.set_public(true).await);
        let (closed, tagged) =
            join(bucket.set_public(false), same.set_tags("", tags.clone())).await;
        served(closed.and(tagged));
        expect("the bucket's tags", &served(bucket.head().await).1.tags, &tags);

        served(try_put(&bucket, "own", Some(Acl::PublicRead)).await);
        let (closed, tagged) =
            join(bucket.set_acl("own", Acl::Private), same.set_tags("own", tags.clone())).await;
        served(closed.and(tagged));
        expect("the object's tags", &served(bucket.get("own").await).about.tags, &tags);
        expect_public(one, "after private", &[], &["race/page", "race/own"]).await;
    }
}

async fn publish_as_guest(blue: &Store, guest: &Store, root: &mut Process) {
    fill(blue, "team", &["plan"]).await;
    calm(root.chmod(&format!("{BLUE}/team"), 0o775).await);
    calm(root.chmod(&format!("{BLUE}/team/plan"), 0o664).await);

    let bucket = fill(guest, "team", &["notes"]).await;
    let refusals = [
        bucket.set_public(true).await,
        publish(&bucket).await,
        bucket.set_acl("plan", Acl::PublicRead).await,
    ];
    expect("a guest publishes", &refusals, &[Err(Error::NotOwner); 3]);
    served(bucket.set_acl("notes", Acl::PublicRead).await);
    expect_public(blue, "after a guest's requests", &["team/notes"], &["team/plan"]).await;
}

async fn publish_behind_closed_dir(blue: &Store, root: &mut Process) {
    let bucket = fill(blue, "shut", &["dir/old"]).await;
    calm(root.chmod(&format!("{BLUE}/shut/dir"), 0o750).await);
    let refusals = [
        try_put(&bucket, "dir/new", Some(Acl::PublicRead)).await,
        bucket.set_acl("dir/old", Acl::PublicRead).await,
    ];
    expect("public-read below a closed directory", &refusals, &[Err(Error::ClosedToOthers); 2]);
}

async fn share_a_name(blue: &Store, red: &Store, root: &mut Process) {
    const URL: &str = "assets/app.js";
    let first = fill(blue, "assets", &["app.js"]).await;
    served(publish(&first).await);
    let second = fill(red, "assets", &["app.js"]).await;
    let refusals = [publish(&second).await, second.set_acl("app.js", Acl::PublicRead).await];
    expect("a second tenant publishes", &refusals, &[Err(Error::UrlsTaken); 2]);

    // No gateway sees a rename, and each forgets what it has known.
    served(publish(&fill(red, "spare", &["app.js"]).await).await);
    calm(root.rename(&format!("{RED}/assets"), &format!("{RED}/former")).await);
    calm(root.rename(&format!("{RED}/spare"), &format!("{RED}/assets")).await);
    tokio::time::sleep(Duration::from_secs(2)).await;
    expect("the owner after a rename", &visit(red, URL).await, &Some(1000));

    served(first.configure(Setting::Policy, None).await);
    tokio::time::sleep(Duration::from_secs(2)).await;
    expect("the owner of a bucket that is private again", &visit(red, URL).await, &None);

    expect("a release", &blue.release_urls("assets").await, &Ok(true));
    expect("the owner after a release", &visit(red, URL).await, &Some(1002));
}
