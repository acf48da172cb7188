//! A gateway works with the masters of version 0.5.0, and uses the new rules without a restart.

use super::{
    BLUE, COMPARED, MASTER, PATIENCE, begin_with_rules, expect, expect_public, fill, gateway,
    mount, publish, served, try_put, visit,
};
use mooseng_core::limits::RULES;
use mooseng_core::posix::RULES_0_5;
use mooseng_objects::{Acl, Error, Store};
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::scenario::Scenario;
use std::time::Duration;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "upgraded_buckets",
    about: "settings from before an upgrade keep working, and their public URLs get an owner",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const PUBLIC: [&str; 2] = ["site/page", "own/logo"];
const PRIVATE: [&str; 2] = ["site/secret", "own/plan"];

async fn run(seed: u64) {
    let day = begin_with_rules(seed, RULES_0_5).await;
    let program = day.program(1, async |machine: Machine| {
        let [red, blue] = gateway(&machine, ["red", "blue"]).await;
        let site = fill(&blue, "site", &["page", "secret"]).await;
        served(publish(&site).await);
        served(site.set_acl("secret", Acl::Private).await);
        let own = fill(&blue, "own", &["plan"]).await;
        served(try_put(&own, "logo", Some(Acl::PublicRead)).await);
        // Version 0.5.0 let two volumes publish single objects under one name.
        for (store, key) in [(&red, "logo"), (&blue, "logo"), (&blue, "other")] {
            let [alone] = Store::join(vec![store.clone()]).try_into().ok().expect("one export");
            served(try_put(&fill(&alone, "both", &[]).await, key, Some(Acl::PublicRead)).await);
        }
        expect_public(&blue, "before the upgrade", &PUBLIC, &PRIVATE).await;
        machine.steps.reach(1);

        machine.steps.wait_for(2).await;
        for name in ["site", "own"] {
            let taken = publish(&fill(&red, name, &[]).await).await;
            expect("a second tenant publishes", &taken, &Err(Error::UrlsTaken));
            expect("the first tenant has a claim", &blue.has_claimed(name).await, &Ok(true));
        }
        visit(&red, "both/other").await;
        expect("the owner of a shared name", &visit(&red, "both/logo").await, &Some(1002));
        expect("the search for private keys", &site.record_private_keys().await, &Ok(true));
        let root = mount(&machine, "all").await;
        calm(root.chmod(&format!("{BLUE}/site/secret"), 0o644).await);
        expect_public(&blue, "after the upgrade", &PUBLIC, &PRIVATE).await;
    });

    day.steps.wait_for(1).await;
    day.cluster.install(MASTER, RULES);
    day.world.kill(MASTER);
    day.world.restart(MASTER).await;
    masters_know_rules(&day).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    day.steps.reach(2);
    program.ends(PATIENCE, "the story does not end").await;
}
