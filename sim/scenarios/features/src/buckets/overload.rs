//! A tenant above its limit of load gets about that limit, and its neighbour notices nothing
//! (invariants Q7 and W8).

use super::{BLUE, COMPARED, PATIENCE, RED, begin, fill, gateway, mount, publish, served};
use crate::sharing::limit;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::pb::{About, Condition};
use mooseng_core::seam;
use mooseng_objects::{Demand, Error, Rights, Store};
use mooseng_sim_servers::upkeep::insist;
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::{READ_WRITE, calm};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::O_CREAT;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "tenant_overload",
    about: "at 50 times its limit a tenant gets about that limit, and its neighbour is not charged",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

/// The limit of blue's calls in a second. Red has a tenth of it.
const CALLS: u64 = 20;
/// The limit of blue's written bytes in a second.
const WRITTEN_BYTES: u64 = 20_000;
const KEYS: u64 = 200;
const FLOOD_S: u64 = 10;

async fn run(seed: u64) {
    let day = begin(seed).await;
    let program = day.program(1, async |machine: Machine| {
        let [red, blue] = gateway(&machine, ["red", "blue"]).await;
        let keys = Vec::from_iter((0..2 * KEYS).map(|number| number.to_string()));
        let keys = Vec::from_iter(keys.iter().map(String::as_str));
        fill(&blue, "bulk", &keys).await;
        served(publish(&fill(&blue, "site", &["logo"]).await).await);
        fill(&red, "own", &["file"]).await;
        machine.steps.reach(1);

        machine.steps.wait_for(2).await;
        sleep(Duration::from_secs(15)).await;
        flood(&blue, &red).await;
        guess_names(&red).await;
        let (paced, unpaced) = keys.split_at(KEYS as usize);
        delete_many(&blue, paced).await;
        run_into_debt(&blue, unpaced).await;
        write_synchronously(&machine).await;
        // The mount keeps its part of the limits for a moment.
        sleep(Duration::from_secs(15)).await;
        upload_at_once(&blue).await;
    });
    day.steps.wait_for(1).await;
    insist(&day, limit(BLUE, [CALLS, 0, WRITTEN_BYTES])).await;
    insist(&day, limit(RED, [CALLS / 10, 0, 0])).await;
    day.steps.reach(2);
    program.ends(PATIENCE, "the tenants do not end").await;
}

fn expect_within(what: &str, found: u64, right: RangeInclusive<u64>) {
    trace::line("world", &format!("{what}: {found}"));
    if !right.contains(&found) {
        violation(Oracle::RateLimits, format!("{what}: {found}, where {right:?} is right"));
    }
    stats::count(COMPARED);
}

/// A HEAD as the gateway serves it, which takes one call. Returns false for SlowDown.
async fn head(store: &Store, rights: &Rights, name: &str, key: &str) -> bool {
    let is_anonymous = *rights == Rights::Anonymous;
    let demand = Demand { is_anonymous, is_crowded: false };
    let _admission = match store.admit(demand).await {
        Err(Error::Limited) => return false,
        admitted => served(admitted),
    };
    served(served(store.bucket(name, rights).await).get(key).await);
    true
}

async fn expect_served(who: &str, store: &Store, name: &str, key: &str) {
    let is_served = head(store, &Rights::Export, name, key).await;
    expect_within(&format!("answers for {who}"), is_served.into(), 1..=1);
}

async fn flood(blue: &Store, red: &Store) {
    let answered = Arc::new(AtomicU64::new(0));
    let (gateway, count) = (red.clone(), answered.clone());
    let visitors = seam::spawn(async move {
        loop {
            for _ in 0..CALLS {
                let (gateway, count) = (gateway.clone(), count.clone());
                seam::spawn(async move {
                    let store = served(gateway.publisher("site", Some("logo")).await);
                    let store = store.expect("the bucket is public");
                    count.fetch_add(
                        head(&store, &Rights::Anonymous, "site", "logo").await.into(),
                        Relaxed,
                    );
                });
            }
            sleep(Duration::from_millis(20)).await;
        }
    });

    sleep(Duration::from_secs(2)).await;
    answered.store(0, Relaxed);
    sleep(Duration::from_secs(FLOOD_S)).await;
    let percent = answered.load(Relaxed) * 100 / (CALLS * FLOOD_S);
    expect_within("percent of the limit for visitors", percent, 85..=105);
    for _ in 0..10 {
        expect_served("the owner beside visitors", blue, "site", "logo").await;
    }
    expect_served("the neighbour", red, "own", "file").await;

    visitors.abort();
    sleep(Duration::from_secs(2)).await;
    expect_served("the owner afterwards", blue, "site", "logo").await;
}

/// The search for a bucket that no export has asks all of them.
async fn guess_names(red: &Store) {
    for number in 0..50 {
        served(red.publisher(&format!("guess-{number}"), Some("file")).await);
    }
    expect_served("the neighbour after guesses", red, "own", "file").await;
}

/// As DeleteObjects does it. Each key takes a query and an operation.
async fn delete_many(blue: &Store, keys: &[&str]) {
    let bucket = served(blue.bucket("bulk", &Rights::Export).await);
    let began = seam::now();
    let delete = async |key: &&str| {
        let _step = bucket.pace().await;
        served(bucket.delete(key, Condition::default()).await);
    };
    let others = async {
        for _ in 0..5 {
            sleep(Duration::from_secs(1)).await;
            expect_served("the owner beside its deletion", blue, "site", "logo").await;
        }
    };
    futures_util::future::join(join_all(keys.iter().map(delete)), others).await;

    let percent = 2 * KEYS * 100_000 / CALLS / seam::now().since(began).as_millis() as u64;
    expect_within("percent of the limit for a deletion", percent, 80..=105);
}

/// Calls that do not wait, as those for other mounts, stall the tenant for seconds at most.
async fn run_into_debt(blue: &Store, keys: &[&str]) {
    let bucket = served(blue.bucket("bulk", &Rights::Export).await);
    for outcome in join_all(keys.iter().map(|key| bucket.delete(key, Condition::default()))).await {
        served(outcome);
    }
    sleep(Duration::from_secs(3)).await;
    expect_served("the owner after a debt", blue, "site", "logo").await;
}

async fn write_synchronously(machine: &Machine) {
    let mut process = mount(machine, "blue").await;
    let flags = O_CREAT | READ_WRITE | libc::O_DIRECT | libc::O_DSYNC;
    let file = calm(process.open("/journal", flags).await);
    let began = seam::now();
    let mut writes = 0;
    while seam::now().since(began) < Duration::from_secs(FLOOD_S) {
        calm(process.pwrite(file, writes * 512, &[1; 512]).await);
        writes += 1;
    }
    let percent = writes * 100 / (CALLS * FLOOD_S);
    expect_within("percent of the limit for synchronous writes", percent, 30..=110);
}

/// Each object takes five seconds of the limit. The first ones are stored, and the others refused.
async fn upload_at_once(blue: &Store) {
    let bucket = served(blue.bucket("bulk", &Rights::Export).await);
    let bytes = Bytes::from(vec![7; 5 * WRITTEN_BYTES as usize]);
    let put = || bucket.put("large", bytes.clone(), About::default(), Condition::default());
    let began = seam::now();
    let mut stored = 0;
    for outcome in join_all((0..20).map(|_| put())).await {
        if outcome.as_ref().err() != Some(&Error::Limited) {
            stored += served(outcome).attr.size;
        }
    }

    let percent = stored * 100_000 / WRITTEN_BYTES / seam::now().since(began).as_millis() as u64;
    expect_within("percent of the limit for uploads", percent, 80..=110);
}
