//! The scenarios: each simulates one situation, and has a file of its own. Many begin with a calm day (`calm_day`), and
//! use the calls of `files`. `mutants` lists the planted bugs.

mod alone;
mod another_disk;
mod append_turns;
mod asked_in_vain;
mod beyond_budget;
mod burnt_down;
mod busy_leader;
mod calm_day;
mod catching_up;
mod client_model;
mod clones;
mod cluster_chaos;
mod cold_start;
pub mod conformance;
mod cut_and_close;
mod cut_off;
mod cut_under_reader;
mod damage;
mod damage_chaos;
mod deposed_leader;
mod disk_model;
mod doubled;
mod erasure_chaos;
mod erasure_model;
mod error_reporting;
mod failover;
mod far_masters;
mod fewer_copies;
mod files;
mod founder_dies;
mod frame_chaos;
mod fresh;
mod frozen_close;
mod given_up;
mod half_changed;
mod holder_cut_off;
mod hung_disk;
mod identity_chaos;
mod journal;
mod kept_open;
mod late_cut;
mod late_session;
mod leader_lease;
mod leases;
mod left_behind;
mod listed_while_renamed;
mod locks;
mod lost_again;
mod lost_in_a_row;
mod made_anew;
mod master_full;
mod members_chaos;
mod moved_away;
mod moved_disks;
mod moving;
mod mutants;
mod namespace_chaos;
mod namespace_model;
mod nearest_master;
mod next_session;
mod no_majority;
mod no_room;
mod old_keys;
mod opened_again;
mod outlived;
mod placement_model;
mod programs;
mod quiet_mount;
mod racks;
mod raft_chaos;
mod region_burns;
mod region_chaos;
mod region_copies;
mod region_order;
mod region_steps;
mod removed_elsewhere;
mod removed_master;
mod replaced_under_open;
mod rights;
mod rot_while_away;
mod rotten_source;
mod same_address;
mod scattered;
mod sealed_short;
mod servers_fail;
mod servers_full;
mod silent_disk;
mod single_fault;
mod slow_links;
mod small_raft;
mod stale_cut;
mod store_model;
mod strangers;
mod strikes;
mod synced_log;
mod tables_model;
mod told_late;
mod two_networks;
mod upgrade;
mod wal_model;
mod written_again;
mod wrong_clock;
mod wrong_mtu;

use crate::harness::{Mutant, Planted, Scenario, Share};

/// Every scenario. A constant would be compiled again in each program that uses it, with the code of all scenarios.
pub static ALL: &[Scenario] = &[
    disk_model::SCENARIO,
    journal::SCENARIO,
    raft_chaos::SCENARIO,
    cluster_chaos::SCENARIO,
    failover::SCENARIO,
    namespace_chaos::SCENARIO,
    namespace_chaos::MEMBERS,
    damage_chaos::SCENARIO,
    frame_chaos::SCENARIO,
    doubled::SCENARIO,
    members_chaos::SCENARIO,
    erasure_chaos::SCENARIO,
    small_raft::SCENARIO,
    single_fault::SCENARIO,
    error_reporting::SCENARIO,
    catching_up::SCENARIO,
    error_reporting::FSYNC_ERRORS,
    cluster_chaos::LONG,
    append_turns::SCENARIO,
    deposed_leader::SCENARIO,
    removed_elsewhere::SCENARIO,
    told_late::SCENARIO,
    lost_in_a_row::SCENARIO,
    late_session::SCENARIO,
    next_session::SCENARIO,
    cut_off::SCENARIO,
    frozen_close::SCENARIO,
    no_majority::SCENARIO,
    left_behind::SCENARIO,
    quiet_mount::SCENARIO,
    rot_while_away::SCENARIO,
    servers_fail::SCENARIO,
    servers_full::SCENARIO,
    fewer_copies::SCENARIO,
    racks::SCENARIO,
    hung_disk::SCENARIO,
    silent_disk::SCENARIO,
    cold_start::SCENARIO,
    tables_model::SCENARIO,
    wal_model::SCENARIO,
    wal_model::FAULTS,
    store_model::SCENARIO,
    namespace_model::SCENARIO,
    client_model::SCENARIO,
    client_model::CHAOS,
    scattered::SCENARIO,
    moved_away::SCENARIO,
    outlived::SCENARIO,
    burnt_down::SCENARIO,
    rotten_source::SCENARIO,
    another_disk::SCENARIO,
    moved_disks::SCENARIO,
    same_address::SCENARIO,
    moving::SCENARIO,
    clones::SCENARIO,
    two_networks::SCENARIO,
    strangers::SCENARIO,
    founder_dies::SCENARIO,
    beyond_budget::SCENARIO,
    busy_leader::SCENARIO,
    cut_and_close::SCENARIO,
    late_cut::SCENARIO,
    stale_cut::SCENARIO,
    synced_log::SCENARIO,
    given_up::SCENARIO,
    half_changed::SCENARIO,
    lost_again::SCENARIO,
    removed_master::SCENARIO,
    replaced_under_open::SCENARIO,
    opened_again::SCENARIO,
    kept_open::SCENARIO,
    fresh::SCENARIO,
    asked_in_vain::SCENARIO,
    erasure_model::SCENARIO,
    placement_model::SCENARIO,
    damage::SCENARIO,
    master_full::SCENARIO,
    master_full::TIGHT,
    wrong_clock::SCENARIO,
    upgrade::SCENARIO,
    cut_under_reader::SCENARIO,
    listed_while_renamed::SCENARIO,
    made_anew::SCENARIO,
    programs::SCENARIO,
    programs::GROWING,
    conformance::SCENARIO,
    no_room::SCENARIO,
    written_again::SCENARIO,
    sealed_short::SCENARIO,
    locks::SCENARIO,
    leases::SCENARIO,
    holder_cut_off::SCENARIO,
    identity_chaos::SCENARIO,
    rights::SCENARIO,
    old_keys::SCENARIO,
    far_masters::SCENARIO,
    leader_lease::SCENARIO,
    region_chaos::SCENARIO,
    region_burns::SCENARIO,
    region_chaos::NAMES,
    region_copies::SCENARIO,
    region_copies::SLOW,
    region_order::SCENARIO,
    nearest_master::SCENARIO,
    alone::SCENARIO,
    locks::SPREAD,
    leases::SPREAD,
    slow_links::MOUNTS,
    slow_links::SERVERS,
    wrong_mtu::SCENARIO,
];

/// Every planted bug.
pub const PLANTED: &[Planted] = mutants::ALL;
/// Conditions on the counters of all runs of a sweep together.
pub const SHARES: &[Share] = &[failover::GAPS, far_masters::PAUSES];

/// Every planted bug in every scenario that must catch it.
pub fn mutants() -> Vec<Mutant> {
    PLANTED.iter().flat_map(Planted::mutants).collect()
}

/// The scenario of this name.
pub fn find(name: &str) -> Option<&'static Scenario> {
    ALL.iter().find(|scenario| scenario.name == name)
}
