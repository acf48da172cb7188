//! Machines show invitations: several at once while the leader dies, for another role, after the
//! export's removal, and too late, with clocks that are set back or masters that were off.
//!
//! Checked (O17): a master's invitation admits exactly one key, no other of these attempts admits
//! any, and the key of a reader changes nothing. Not checked: what `mooseng setup` does to a machine.

use super::old_keys::{A_WHILE, fails, leader};
use futures_util::future::join_all;
use mooseng_admission::{Admission, Keeper, Process};
use mooseng_core::pb::{self, Credential, JoinToken, NodeRole, access_request::Kind};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::master_addresses;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{self, newcomers::Identified};
use mooseng_wire::{Identity, Role, calls};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "invitations",
    about: "invitations are used twice, too late, and for another role or export",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &["old keys refused"],
    run: |seed| Box::pin(run(seed)),
};

const VALID: Duration = Duration::from_secs(30);
/// So long a time without a leader does not count as steady time.
const OUTAGE: Duration = Duration::from_secs(300);
/// The clock of the next leader can differ by two hours, which moves an invitation's end by as much.
const BEYOND_CLOCK_OFFSETS: Duration = Duration::from_secs(3 * 3600);
/// The scenario itself shifts the next leader's clock by this much, which exceeds both [`VALID`]
/// and [`OUTAGE`].
const CLOCK_SHIFT_MS: i64 = 600_000;
const EXPORT: &str = "invited";

async fn run(seed: u64) {
    let day = &CalmDay::new(seed).masters(3).chunkservers(2).prepare();
    let administrator = &Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(day).await;
    // The scenario makes its own calls from this machine.
    day.program(1, |_| async {});
    sleep(A_WHILE).await;
    race_to_be_master(day, administrator).await;
    outlast_an_export(day, administrator).await;
    misuse_a_reader(day, administrator).await;

    let token = invite(administrator, NodeRole::Chunkserver).await;
    admits(
        day,
        JoinToken { role: NodeRole::Master.into(), ..token.clone() },
        0,
        "for another role",
    )
    .await;
    admits(day, token.clone(), 3, "of chunkservers").await;
    step_clocks(day, -3_600_000);
    sleep(VALID + A_WHILE * 4).await;
    admits(day, token, 0, "that has expired while the clocks were set back").await;

    let token = invite(administrator, NodeRole::Chunkserver).await;
    let masters = day.world.names(world::Role::Master);
    day.kill(&masters);
    step_clocks(day, -CLOCK_SHIFT_MS);
    sleep(OUTAGE).await;
    step_clocks(day, BEYOND_CLOCK_OFFSETS.as_millis() as i64);
    day.restart(&masters).await;
    admits(day, token, 0, "that has expired while the masters were off").await;
}

fn step_clocks(day: &Day, by_ms: i64) {
    day.world.names(world::Role::Master).iter().for_each(|name| day.world.step_clock(name, by_ms));
}

async fn invite(administrator: &Administrator, role: NodeRole) -> JoinToken {
    let export = if role == NodeRole::Client { EXPORT } else { "" }.to_owned();
    let valid = if role == NodeRole::Master { BEYOND_CLOCK_OFFSETS } else { VALID };
    let valid_ms = valid.as_millis() as u64;
    let request = pb::InviteRequest { role: role.into(), export, valid_ms, rotate: false };
    JoinToken::from_word(&administrator.run(Kind::Invite(request)).await.token).expect("a token")
}

/// O17: of three processes that show the token at once, so many get in.
async fn admits(day: &Day, token: JoinToken, right: usize, which: &str) {
    let role = Role::from_pb(token.role()).expect("a role");
    let attempts = [(); 3].map(|()| {
        let identity = Identity { cluster: None, role, node: 0, incarnation: 0 };
        let process = Process::new(identity, master_addresses(3), day.world.limits());
        let admission = Admission { token: Some(token.clone()), ..Admission::default() };
        async move { Keeper::load(admission, process).expect("no file").enter(VALID).await }
    });
    let all = day.world.run_on("c1", join_all(attempts)).await.expect("the machine runs");
    if all.iter().flatten().count() != right {
        violation(
            Oracle::AccessControl,
            format!("an invitation {which} must admit {right} of three processes: {all:?}"),
        );
    }
}

async fn race_to_be_master(day: &Day, administrator: &Administrator) {
    let token = invite(administrator, NodeRole::Master).await;
    let leader = [day.leader().await];
    let strike = async {
        sleep(Duration::from_millis(day.world.rng("strike").below(30))).await;
        day.kill(&leader);
        step_clocks(day, CLOCK_SHIFT_MS);
        day.restart(&leader).await;
    };
    tokio::join!(biased; admits(day, token, 1, "of a master"), strike);
    sleep(A_WHILE).await;
}

async fn outlast_an_export(day: &Day, administrator: &Administrator) {
    let export = Some(pb::ExportRow { name: EXPORT.to_owned(), ..Default::default() });
    let create = Kind::CreateExport(pb::CreateExportRequest { export, ..Default::default() });
    administrator.run(create.clone()).await;
    let token = invite(administrator, NodeRole::Client).await;
    admits(day, token.clone(), 3, "of mounts").await;
    administrator
        .run(Kind::RemoveExport(pb::RemoveExportRequest { name: EXPORT.to_owned(), now: false }))
        .await;
    administrator.run(create).await;
    admits(day, token, 0, "to a removed export").await;
}

async fn misuse_a_reader(day: &Day, administrator: &Administrator) {
    let [reader, other] = [NodeRole::Tool; 2].map(Credential::draw);
    let request = pb::AddReaderRequest {
        name: "reader".to_owned(),
        public_key: reader.public_key(),
        administers: false,
    };
    administrator.run(Kind::AddReader(request)).await;
    let enrol =
        pb::EnrolRequest { role: other.role, public_key: other.public_key(), ..Default::default() };
    fails::<calls::Enrol>(day, (reader.clone(), 0), leader(day).await, enrol).await;
    fails::<calls::Query>(day, (reader, 0), leader(day).await, Default::default()).await;
}
