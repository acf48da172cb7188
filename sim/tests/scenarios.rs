//! The simulations of the test suite, with one process per seed: every scenario, planted bugs that must be caught, and
//! one seed of each general scenario in several processes, which must all do the same. `MOOSENG_SEEDS=1000` sets the number of
//! seeds, `MOOSENG_SEED=7` runs exactly one. Without a filter only what is [`Due`] runs in full: other planted bugs
//! count as ignored, and other scenarios run a part of their seeds. `--include-ignored` runs everything.

use libtest_mimic::{Arguments, Failed, Trial};
use mooseng_sim::harness::due::Due;
use mooseng_sim::{harness, scenarios};

/// Number of processes that run the same seed, unless `MOOSENG_PROCESSES` sets another.
const PROCESSES: u64 = 2;
/// Scenarios with at least so many seeds in the suite are the general ones. Together they use all of the simulator, so
/// only these are compared between processes, unless `MOOSENG_PROCESSES` is set.
const GENERAL_SEEDS: u64 = 20;
/// A bug that may need more seeds than this is left to `mooseng-sim bank`.
const HUNT_SEEDS_MAX: u64 = 20;
/// Seeds that sweeps have found to fail: what was wrong, the scenario and the seed.
const REGRESSIONS: &[(&str, &str, u64)] = &[
    ("a_new_name_is_used_only_when_the_other_mount_must_see_it", "programs", 661_141_634),
    ("the_model_drops_capabilities_at_a_truncation", "client_model", 661_141_645),
    ("a_leader_whose_last_entry_has_rotted_does_not_go_on_in_its_term", "single_fault", 19),
    ("an_old_copy_of_the_leader_does_not_vote", "cloned_machines", 133_901_588),
    ("the_original_of_an_old_copy_may_lead_again", "cloned_machines", 5_000_148),
    ("an_own_truncation_shows_no_bytes_that_another_mount_has_cut_off", "exact_caches", 31),
    ("an_own_write_under_way_does_not_hide_the_growth_below_it", "exact_caches", 32),
    ("a_full_reply_may_leave_queries_out", "lease_races", 15),
    ("a_new_leader_does_not_delay_the_pin_of_an_open_file", "exact_caches", 916_422_432),
    ("readers_beside_appends_tear_no_record_and_see_none_misplaced", "shared_log", 1),
    ("a_waiting_read_makes_way_for_the_rest_of_a_record", "shared_log", 102),
    (
        "a_holder_that_ends_a_closed_flock_itself_refuses_no_other_mount",
        "flock_after_close",
        924_608_056,
    ),
    (
        "a_flock_is_free_after_close_although_its_release_is_read_late",
        "flock_after_close",
        924_608_061,
    ),
    ("a_frozen_mount_loses_its_session_under_a_new_leader_too", "error_reporting", 924_608_049),
    ("a_raised_size_shows_no_record_at_the_old_end", "shared_log", 10),
    ("a_read_of_a_later_page_makes_way_for_the_rest_of_a_record", "shared_log", 10),
    ("an_append_on_its_way_keeps_the_old_end_hidden", "shared_log", 199_807_980),
    ("a_reader_finds_no_record_at_the_old_end", "shared_log", 199_808_975),
    ("a_read_beside_a_longer_overwrite_may_end_at_the_old_size", "leases", 33),
    ("what_a_program_finds_after_enospc_may_be_unwritten", "leases", 40),
    ("a_read_that_hangs_may_lose_a_file_that_was_not_pinned", "exact_caches", 21),
    ("the_disk_to_drain_is_chosen_when_a_new_leader_knows_it", "drained_disk", 356_218_607),
    ("a_restored_file_is_read_when_the_servers_have_reported", "restored", 2005),
    ("the_chosen_one_of_five_masters_leads_after_a_handover", "mover_chaos", 700_185),
    ("two_handovers_among_five_masters_keep_no_client_waiting", "mover_chaos", 700_867),
    ("restored_files_with_lost_bytes_leave_the_trash", "restored", 54_027),
    ("a_master_joins_that_got_a_number_before_its_key", "old_keys", 2),
    ("a_slow_link_of_the_mount_gets_no_parity_shards", "slow_mount_links", 711_034_121),
    ("a_writer_does_not_wait_for_the_dial_of_a_stopped_server", "slow_server", 166),
    ("a_reader_gets_no_bytes_of_an_own_cut_after_another_mounts_cut", "appended_parts", 7_000_267),
    ("a_reader_gets_no_bytes_of_an_own_cut_in_a_second_case", "appended_parts", 7_000_469),
    ("a_reader_gets_no_bytes_of_an_own_cut_in_a_third_case", "appended_parts", 7_000_884),
    ("a_mount_without_shares_asks_for_the_file_that_fills_the_quota", "quotas", 9015),
    ("an_inode_that_was_created_early_reaches_the_other_mount_later", "acls", 551_032_917),
];
/// The same with the mark of the branch that was wrong. A change of the code may turn a seed into a harmless run, and then
/// such a regression fails.
const MARKED: &[(&str, &str, u64, &str)] = &[
    (
        "a_late_request_for_a_new_key_locks_no_chunkserver_out",
        "everything",
        42,
        "new key asked for again",
    ),
    (
        "a_read_waits_for_the_report_of_a_moved_disk",
        "everything",
        1086,
        "read waits for a chunk that its servers deny",
    ),
    (
        "a_failed_write_during_a_refresh_cuts_no_record_off",
        "descriptors",
        869_544_784,
        "truncation meets a raise",
    ),
];

fn main() {
    harness::child_main(&scenarios::ALL);
    let mut args = Arguments::from_args();
    let due = Due::from_env().unwrap_or_else(|why| {
        eprintln!("{why}");
        std::process::exit(2)
    });
    let is_whole = args.filter.is_some() || args.include_ignored;
    let mut trials = Vec::new();
    for scenario in scenarios::ALL.iter().filter(|scenario| scenario.seeds > 0) {
        let seeds =
            if is_whole { 1..scenario.seeds + 1 } else { due.seeds(scenario.name, scenario.seeds) };
        trials.push(Trial::test(scenario.name, || {
            Ok(harness::sweep(scenario, seeds, &scenarios::SHARES)?)
        }));
        if scenario.seeds >= GENERAL_SEEDS || std::env::var_os("MOOSENG_PROCESSES").is_some() {
            let name = format!("determinism_{}", scenario.name);
            trials.push(Trial::test(name, || determinism(scenario)));
        }
    }
    let bare = REGRESSIONS.iter().map(|(name, scenario, seed)| (name, scenario, seed, None));
    let marked =
        MARKED.iter().map(|(name, scenario, seed, mark)| (name, scenario, seed, Some(*mark)));
    for (name, scenario, seed, mark) in bare.chain(marked) {
        let name = format!("regression_{name}");
        trials.push(Trial::test(name, move || Ok(harness::regression(scenario, *seed, mark)?)));
    }
    for planted in scenarios::PLANTED.iter() {
        // A bug that is a patch needs another build of the sources. Only `mooseng-sim bank` hunts such bugs.
        if harness::patched::is_patch(planted.bug).expect("readable patches") {
            continue;
        }
        let mutant = planted.mutants().next().expect("a scenario that must catch it");
        if !(1..=HUNT_SEEDS_MAX).contains(&mutant.seeds) {
            continue;
        }
        let name = format!("mutant_{}_{}", mutant.bug.to_lowercase(), mutant.scenario);
        let is_left = !is_whole && !due.includes(&mutant);
        trials.push(
            Trial::test(name, move || Ok(harness::hunt(&mutant)?)).with_ignored_flag(is_left),
        );
    }
    args.filter = args.filter.as_deref().map(harness::former_names::current_test);
    // The command that repeats a failure names a scenario. It must not also run the tests whose names only contain that
    // of the scenario, such as those of planted bugs.
    args.exact |= args.filter.as_deref().is_some_and(|name| scenarios::find(name).is_some());
    libtest_mimic::run(&args, trials).exit();
}

fn determinism(scenario: &harness::Scenario) -> Result<(), Failed> {
    let processes = match std::env::var("MOOSENG_PROCESSES") {
        Ok(text) => {
            text.parse().map_err(|_| format!("MOOSENG_PROCESSES: not a number: {text:?}"))?
        }
        Err(_) => PROCESSES,
    };
    for seed in harness::seeds_from_env(1..2)? {
        harness::determinism(scenario, seed, processes)?;
    }
    Ok(())
}
