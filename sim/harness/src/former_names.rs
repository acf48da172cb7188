//! The former names of scenarios and planted bugs. Reports of failures, saved runs and the
//! directories of sweeps contain them, so they keep working. A run depends on its seed and not on
//! the name by which it was started.

/// Each former name with the current one. A former name is never given to another scenario.
pub const ALL: &[(&str, &str)] = &[
    ("alone", "master_goes_alone"),
    ("another_disk", "repair_target_replaced"),
    ("asked_in_vain", "chunks_without_majority"),
    ("beyond_budget", "too_many_disks_lost"),
    ("burnt_down", "remove_lost_server"),
    ("busy_leader", "server_dies_during_purge"),
    ("catching_up", "snapshot_catch_up"),
    ("cloned", "everything"),
    ("clones", "cloned_machines"),
    ("cold_start", "slow_server_start"),
    ("cut_and_close", "truncate_during_sync"),
    ("cut_off", "expired_session_writes"),
    ("cut_under_reader", "truncate_under_reader"),
    ("damage", "master_disk_damage"),
    ("doubled", "doubled_frames"),
    ("erasure_chaos", "everything"),
    ("fresh", "attribute_age"),
    ("given_up", "given_up_operations"),
    ("growing", "growing_file"),
    ("half_changed", "membership_half_changed"),
    ("journal", "toy_journal"),
    ("kept_open", "open_across_sessions"),
    ("late_cut", "late_truncate"),
    ("late_session", "session_answer_lost"),
    ("left_behind", "leader_cut_off"),
    ("lost_again", "rejoined_master_lost"),
    ("lost_in_a_row", "lost_heartbeats"),
    ("made_anew", "names_made_anew"),
    ("master_tight", "master_nearly_full"),
    ("model_chaos", "client_model_chaos"),
    ("moved_away", "drain_under_reader"),
    ("mover_chaos", "everything"),
    ("moving", "address_changes"),
    ("next_session", "write_after_sleep"),
    ("no_majority", "sessions_without_majority"),
    ("no_room", "servers_full_then_freed"),
    ("opened_again", "reopen_while_unpinned"),
    ("outlived", "stale_replicas_deleted"),
    ("quiet_mount", "open_chunk_repaired"),
    ("racks", "rack_outage"),
    ("rights", "export_rights"),
    ("rot_while_away", "rotten_and_absent_shard"),
    ("rotten_source", "drawn_calls"),
    ("same_address", "replaced_disk_returns"),
    ("scattered", "sparse_file"),
    ("silent_disk", "hung_disk_repaired"),
    ("slow_link", "slow_region_copy"),
    ("slow_mounts", "slow_mount_links"),
    ("slow_servers", "slow_server_links"),
    ("snapshots", "everything"),
    ("stale_cut", "expired_session_truncate"),
    ("strangers", "foreign_cluster"),
    ("told_late", "lost_reports"),
    ("two_networks", "wrong_addresses"),
    ("written_again", "rewrite_failed_bytes"),
];

/// The current label of a renamed planted bug. Every other label is returned as it is.
pub fn current_label(label: &str) -> &str {
    let mut rows = include_str!("former_labels.txt").lines().filter_map(|row| row.split_once(' '));
    rows.find(|(former, _)| *former == label).map_or(label, |(_, current)| current)
}

/// The current name of a renamed scenario. Every other name is returned as it is.
pub fn current(name: &str) -> &str {
    ALL.iter().find(|(former, _)| *former == name).map_or(name, |(_, current)| current)
}

/// The names that a scenario had before.
pub fn of(scenario: &str) -> impl Iterator<Item = &str> {
    ALL.iter().filter(move |(_, current)| *current == scenario).map(|(former, _)| *former)
}

/// The current name of a test in the command that repeats a failure: that of a scenario, or of its
/// test of determinism.
pub fn current_test(name: &str) -> String {
    match name.strip_prefix("determinism_") {
        Some(scenario) => format!("determinism_{}", current(scenario)),
        None => current(name).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_filter_changes_only_if_it_is_a_former_name() {
        assert_eq!(current_test("burnt_down"), "remove_lost_server");
        assert_eq!(current_test("determinism_journal"), "determinism_toy_journal");
        for filter in ["remove_lost_server", "determinism_", "burnt", "mutant_"] {
            assert_eq!(current_test(filter), filter);
        }
    }
}
