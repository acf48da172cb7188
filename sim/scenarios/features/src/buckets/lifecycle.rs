//! Expiry deletes only what a current rule covers (invariant W6).

use super::{BLUE, COMPARED, PATIENCE, begin, expect, expire_after, fill, gateway, mount, served};
use futures_util::future::join;
use mooseng_objects::{Bucket, Listing, Setting, Store};
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::kernel::Process;
use mooseng_sim_world::scenario::Scenario;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "current_rules",
    about: "expiry spares moved directories and markers, passes closed ones, and ends with its rule",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const AGE: Duration = Duration::from_secs(2);

async fn run(seed: u64) {
    let day = begin(seed).await;
    let program = day.program(1, async |machine: Machine| {
        let [blue, other] = gateway(&machine, ["blue", "blue"]).await;
        let mut root = mount(&machine, "all").await;
        move_under_rule(&blue, &mut root).await;
        remove_rule_during_round(&blue, &other).await;
    });
    program.ends(PATIENCE, "the stories do not end").await;
}

/// Lets all objects reach the age of the rule. Ages grow only with the masters' log.
async fn grow_old(store: &Store) {
    sleep(AGE * 2).await;
    fill(store, "clock", &["tick"]).await;
}

async fn keys(bucket: &Bucket) -> String {
    let page = served(bucket.list(Listing { limit: 100, ..Listing::default() }).await);
    Vec::from_iter(page.entries.into_iter().map(|entry| entry.key)).join(" ")
}

async fn move_under_rule(blue: &Store, root: &mut Process) {
    let bucket = fill(blue, "jobs", &["out/closed/a", "out/kept/a", "out/old", "run/deep/a"]).await;
    let marker = served(bucket.begin("out/kept/", Default::default()).await);
    served(marker.finish(Default::default()).await);
    expire_after(&bucket, "out/", AGE).await;
    let closed = format!("{BLUE}/jobs/out/closed");
    calm(root.chmod(&closed, 0).await);
    grow_old(blue).await;

    calm(root.rename(&format!("{BLUE}/jobs/run"), &format!("{BLUE}/jobs/out/run")).await);
    served(bucket.expire().await);
    calm(root.chmod(&closed, 0o755).await);
    let right = "out/closed/a out/kept/ out/run/deep/a".to_owned();
    expect("the keys after a rename", &keys(&bucket).await, &right);

    grow_old(blue).await;
    served(bucket.expire().await);
    expect("the keys after their whole time", &keys(&bucket).await.contains("/a"), &false);
}

/// The owner removes the rule at each moment of a round. What is there afterwards must stay.
async fn remove_rule_during_round(blue: &Store, other: &Store) {
    let owners = fill(other, "race", &[]).await;
    for delay_us in (0..60).map(|step| step * step * 15) {
        let bucket = fill(blue, "race", &["a"]).await;
        expire_after(&bucket, "", AGE).await;
        grow_old(blue).await;

        let remove = async {
            sleep(Duration::from_micros(delay_us)).await;
            served(owners.configure(Setting::Lifecycle, None).await);
            keys(&owners).await
        };
        let (expired, left) = join(bucket.expire(), remove).await;
        served(expired);
        expect("the keys after the rule's removal", &keys(&bucket).await, &left);
    }
}
