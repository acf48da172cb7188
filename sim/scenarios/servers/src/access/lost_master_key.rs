//! The only master loses its new key in a crash right after `ca create`. The administrator rotates the root
//! as soon as that master leads again, before it has admitted its next key.
//!
//! Checked (O7): a new mount gets in. Not checked: processes that were admitted before the crash.

use mooseng_core::ids::ROOT;
use mooseng_core::pb::{Credential, EmptyRow, NodeRole, access_request::Kind};
use mooseng_core::trust::credential;
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::newcomers::Identified;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "lost_master_key",
    about: "the root is rotated before the only master has replaced a key that it has lost",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

const MASTER: &str = "m1";

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(1).chunkservers(1).copies(1).prepare();
    let administrator = Administrator::of(&day.world, &day.cluster, Identified::Later);
    day.form().await;
    masters_know_rules(&day).await;

    administrator.run(Kind::CreateAuthority(Credential::draw(NodeRole::Tool).public_key())).await;
    day.world.kill(MASTER);
    day.world.disks(MASTER)[0].lose(credential::FILE);
    day.world.restart(MASTER).await;
    while administrator.attempt(Kind::Rotate(EmptyRow {})).await.is_err() {
        sleep(Duration::from_millis(1)).await;
    }
    administrator.run(Kind::Enforce(EmptyRow {})).await;

    let program = day.program(1, async |machine| {
        calm(machine.mount().await.getattr(ROOT).await);
        stats::count(stats::OPERATIONS);
    });
    program.ends(Duration::from_secs(60), "a new mount does not get in").await;
}
