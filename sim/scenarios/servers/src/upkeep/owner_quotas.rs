//! Three users in two groups write, give away and remove files on several mounts, while leaders
//! fail. In half of the runs their quotas come while they write, so that the leader counts beside
//! them.
//!
//! Checked: O22 after each command; that the only error is EDQUOT, and no session ends; that each
//! file whose close has succeeded is whole (O3); that write(2) itself refuses a full user, and no
//! other one. Not checked: mounts that know no allowances of owners.

use super::insist;
use super::load::{self, PATIENCE};
use super::quotas::{Writer, allowed};
use futures_util::future::join_all;
use mooseng_client::{NewFile, SetAttr};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_core::posix::owners::Who;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm};
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::truth::{OWNERS_REFUSED, Truth};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "owner_quotas",
    about: "users and groups write against their quotas on several mounts",
    seeds: 6,
    limit: Duration::from_secs(600),
    must_count: &[OWNERS_REFUSED, "files below a quota read"],
    run: |seed| Box::pin(run(seed)),
};

/// A quota comes while closed files wait for their write-back, and is then lowered, so that only
/// the allowance is left.
pub const LOWERED: Scenario = Scenario {
    name: "quota_lowered",
    about: "a quota is set and lowered under a mount that closes files early",
    seeds: 3,
    must_count: &["files below a quota read"],
    run: |seed| Box::pin(lower(seed)),
    ..SCENARIO
};

const BEGUN: u8 = 1;
const STOP: u8 = 2;
/// The default of users, bytes. The third user is exempt from it.
const USUAL: u64 = 200_000;

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .masters(if seed % 3 == 1 { 3 } else { 1 })
        .drawn_limits()
        .clocks_off_ms(50)
        .patience(PATIENCE)
        .prepare();
    let truth = Truth::new(Duration::ZERO);
    let mut rng = day.world.rng("quotas");
    let is_late = seed.is_multiple_of(2);
    day.world.frames.watch(truth.clone());
    day.cluster.appliers.add(Arc::new(truth.clone()));
    day.form().await;
    masters_know_rules(&day).await;
    // A file that is given away may take room that was promised, as a late quota does.
    truth.model().is_in_use = is_late;
    let limits = [
        (Who::ANY_USER, USUAL, *rng.pick(&[25, 1_000])),
        (Who::user(3), u64::MAX, 0),
        (Who::group(1), 400_000, *rng.pick(&[0, 40])),
    ];
    let start = || day.program(1, move |machine| writers(machine, is_late));
    let early = is_late.then(start);
    if is_late {
        day.steps.wait_for(BEGUN).await;
        sleep(Duration::from_millis(rng.below(300))).await;
    }
    for (Who(who), bytes, inodes) in limits {
        let owner = Some(pb::OwnerLimit { who, bytes: Some(bytes), inodes: Some(inodes) });
        insist(&day, Call::Quota(pb::QuotaRequest { owner, ..Default::default() })).await;
    }
    let program = early.unwrap_or_else(start);
    strike_leaders(&day, (seed % 3 == 1).into(), &mut rng, |_| {}).await;
    sleep(Duration::from_secs(2)).await;
    day.steps.reach(STOP);
    program.ends(PATIENCE, "the writers do not end").await;
    day.cluster.check_tables(&day.world);
}

async fn lower(seed: u64) {
    let day = CalmDay::new(seed).clocks_off_ms(50).patience(PATIENCE).begin().await;
    masters_know_rules(&day).await;
    let set = async |bytes, by_owner: bool| {
        let owner =
            by_owner.then_some(pb::OwnerLimit { who: Who::ANY_USER.0, bytes, inodes: None });
        let bytes = bytes.filter(|_| !by_owner);
        insist(&day, Call::Quota(pb::QuotaRequest { owner, bytes, ..Default::default() })).await;
    };
    let program = day.program(1, async |machine: Machine| {
        let mut writer = Writer::new(&machine, 0).await;
        let mut rng = machine.rng("bytes");
        writer.owner.uid = 1;
        machine.steps.reach(BEGUN);
        while writer.store(&rng.below(u64::MAX).to_string(), load::bytes(&mut rng, 5_000)).await {
            sleep(Duration::from_millis(1)).await;
        }
        calm(writer.client.sync_all().await.map_err(|lost| lost.errno));
        writer.verify(&machine.mount().await).await;
    });
    day.steps.wait_for(BEGUN).await;
    // A request for an allowance then overtakes the commits of closed files.
    day.world.names(Role::Chunkserver).iter().for_each(|it| day.world.slow_link("c1", it, 15));
    let by_owner = !seed.is_multiple_of(3);
    for (bytes, by_owner) in [(4 << 20, seed % 3 == 1), (4 << 20, by_owner), (1, by_owner)] {
        sleep(Duration::from_millis(200)).await;
        set(Some(bytes), by_owner).await;
    }
    program.ends(PATIENCE, "the writer does not end").await;
}

async fn writers(machine: Machine, gives_away: bool) {
    let work = async |nth| {
        let mut writer = Writer::new(&machine, nth).await;
        let mut rng = machine.rng(&format!("writer {nth}"));
        machine.steps.reach(BEGUN);
        for number in (0..).take_while(|_| !machine.steps.is_reached(STOP)) {
            step(&mut writer, &number.to_string(), gives_away, &mut rng).await;
            sleep(Duration::from_millis(*rng.pick(&[1, 1, 5, if number < 60 { 1 } else { 400 }])))
                .await;
        }
        calm(writer.client.sync_all().await.map_err(|lost| lost.errno));
        writer
    };
    let all = join_all((0..machine.rng("mounts").range(2, 4)).map(work)).await;
    let last = machine.mount().await;
    for mut writer in all {
        writer.verify(&last).await;
        while writer.remove(0).await {}
        calm(writer.client.shutdown().await);
    }
    sleep(Duration::from_secs(1)).await;
    for (uid, len, fits) in
        [(1, USUAL, true), (1, 1, false), (2, 1, true), (3, USUAL + 1, true), (0, USUAL + 1, true)]
    {
        let new = NewFile { mode: 0o644, flags: READ_WRITE, uid, gid: 2 };
        let (_, handle) = calm(last.create(ROOT, format!("{uid} {len}").as_bytes(), new).await);
        if allowed(last.write(handle, 0, vec![7; len as usize].into()).await).is_some() != fits {
            violation(Oracle::Quotas, format!("user {uid} writes {len} bytes: fits is not {fits}"));
        }
        calm(last.fsync(handle, false).await);
    }
}

async fn step(writer: &mut Writer, name: &str, gives_away: bool, rng: &mut Rng) {
    let draw =
        |rng: &mut Rng| pb::Owner { uid: rng.range(1, 4) as u32, gid: rng.range(1, 3) as u32 };
    let new = draw(rng);
    let len = *rng.pick(&[0, 100, 3_000, 5_000, 5_000, 9_000, 40_000]);
    writer.owner = draw(rng);
    if !writer.store(name, load::bytes(rng, len)).await {
        writer.remove(0).await;
    } else if rng.chance(1, 3) {
        let file = InodeId(calm(writer.client.lookup(writer.dir, name.as_bytes()).await).inode);
        allowed(
            writer
                .client
                .setattr(
                    file,
                    SetAttr {
                        uid: gives_away.then_some(new.uid),
                        gid: Some(new.gid),
                        ..SetAttr::default()
                    },
                )
                .await,
        );
    }
}
