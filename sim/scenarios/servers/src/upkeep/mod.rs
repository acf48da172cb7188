//! A cluster grows large and old: repair at scale, backups, and bytes that move.

mod allowances;
mod backup_mishaps;
mod calendar;
mod clock_jump;
mod compacted;
mod converted;
mod delayed_freeing;
mod history_gives_way;
pub(crate) mod load;
mod mover_thrift;
mod mutants;
mod owner_quotas;
mod power_off;
mod quotas;
mod rebalanced;
mod restored;
mod scale;
mod trashed;

use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call, upkeep_cmd::Kind};
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_support::calm_day::Day;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::Oracle;
use mooseng_sim_world::scenario::Subject;
use mooseng_sim_world::world::newcomers::Identified;
use std::time::Duration;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        scale::NEWEST_CHUNK_LOST,
        scale::HUNDRED_SERVERS,
        scale::BUSY_GROUP_CATCHES_UP,
        restored::SCENARIO,
        backup_mishaps::SCENARIO,
        delayed_freeing::SCENARIO,
        rebalanced::SCENARIO,
        compacted::SCENARIO,
        converted::SCENARIO,
        mover_thrift::SCENARIO,
        calendar::SCENARIO,
        clock_jump::SCENARIO,
        trashed::SCENARIO,
        history_gives_way::SCENARIO,
        quotas::SCENARIO,
        owner_quotas::SCENARIO,
        owner_quotas::LOWERED,
        allowances::SCENARIO,
        power_off::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};

/// Forms a cluster whose masters have movers and know the newest rules. With an even seed all its
/// processes have credentials.
async fn form_with_movers(day: &Day, seed: u64) {
    if seed.is_multiple_of(2) {
        Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    }
    day.cluster.start_movers();
    day.form().await;
    masters_know_rules(day).await;
}

/// Repeats an administrator's call until a leader has answered it.
pub async fn insist(day: &Day, call: Call) -> Answer {
    loop {
        if let Ok(answer) = day.cluster.ask(&day.world, call.clone()).await {
            return answer;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Sets what the whole filesystem keeps without being asked.
pub(super) async fn set_history(day: &Day, history: pb::History) {
    insist(day, about_history("", pb::snapshot_cmd::Kind::History(history.into()))).await;
}

/// O6: while no program works, the masters log at most so many entries in this time.
async fn rests(day: &Day, seconds: u64, most: u64) {
    let index =
        async || day.cluster.get(&day.leader().await).map_or(0, |leader| leader.applied().0);
    let before = index().await;
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let count = index().await.saturating_sub(before);
    if count > most {
        mooseng_sim_world::failure::violation(
            Oracle::Redundancy,
            format!("an idle cluster logs {count} entries in {seconds} s"),
        );
    }
}

async fn set(day: &Day, kind: Kind) {
    insist(day, Call::SetUpkeep(pb::UpkeepCmd { kind: Some(kind) })).await;
}

pub(super) async fn status(day: &Day) -> pb::StatusReply {
    match insist(day, Call::Status(pb::StatusRequest {})).await {
        Answer::Status(status) => status,
        other => unreachable!("{other:?}"),
    }
}
