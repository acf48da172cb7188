//! Regressions in the scenarios about mounts.

use super::Regression;

pub const ALL: &[Regression] = regressions! {
    the_model_drops_capabilities_at_a_truncation in client_model:
        Mark("cut ends capabilities");
    an_own_truncation_shows_no_bytes_that_another_mount_has_cut_off in exact_caches:
        Mark("notice ends an own cut");
    an_own_write_under_way_does_not_hide_the_growth_below_it in exact_caches:
        Mark("raise meets a write");
    a_new_leader_does_not_delay_the_pin_of_an_open_file in exact_caches:
        Mark("change comes before its mount's Watch");
    readers_beside_appends_tear_no_record_and_see_none_misplaced in shared_log:
        Mark("read splits a record");
    a_waiting_read_makes_way_for_the_rest_of_a_record in shared_log:
        Bug("APPEND_SPLIT_AT_PAGE");
    a_holder_that_ends_a_closed_flock_itself_refuses_no_other_mount in flock_after_close:
        Bug("CLOSED_FLOCK_REFUSES_OTHERS");
    a_flock_is_free_after_close_although_its_release_is_read_late in flock_after_close:
        Bug("LATE_RELEASE_REFUSES_OTHERS");
    a_frozen_mount_loses_its_session_under_a_new_leader_too in error_reporting:
        Mark("leader changes while a mount is frozen");
    a_raised_size_shows_no_record_at_the_old_end in shared_log:
        Mark("append keeps the kernel's old size");
    a_read_of_a_later_page_makes_way_for_the_rest_of_a_record in shared_log:
        Mark("read splits a record");
    an_append_on_its_way_keeps_the_old_end_hidden in shared_log:
        Mark("append keeps the kernel's old size");
    a_reader_finds_no_record_at_the_old_end in shared_log:
        Mark("append keeps the kernel's old size");
    a_read_beside_a_longer_overwrite_may_end_at_the_old_size in leases:
        Mark("read ends at an old size");
    what_a_program_finds_after_enospc_may_be_unwritten in leases:
        Mark("program starts anew within its session");
    a_reader_gets_no_bytes_of_an_own_cut_after_another_mounts_cut in appended_parts:
        Mark("kernel's size uncovers an own cut");
    a_reader_gets_no_bytes_of_an_own_cut_in_a_second_case in appended_parts:
        Mark("kernel's size uncovers an own cut");
    a_reader_gets_no_bytes_of_an_own_cut_in_a_third_case in appended_parts:
        Mark("kernel's size uncovers an own cut");
    the_model_s_page_fault_outdates_the_attributes in descriptors:
        Mark("page fault outdates the times");
    a_failed_write_during_a_refresh_cuts_no_record_off in descriptors:
        Mark("truncation meets a raise");
    a_writer_has_read_its_own_bytes_before_queries_count in exact_caches:
        Mark("sites of a chunk asked for again");
    a_failed_write_after_a_takeover_undoes_no_truncation in takeovers:
        Bug("SUCCESSOR_TRUNCATES_WITHOUT_SHARE");
    a_successor_keeps_the_pages_of_open_files in takeovers:
        Mark("successor gets a notice again");
    the_kernel_counts_a_removed_name_once in linked_after_unlink:
        Bug("REMOVAL_COUNTS_TWICE");
    the_kernel_counts_a_slow_removal_once in linked_after_unlink:
        Bug("SLOW_REMOVAL_COUNTS_TWICE");
    a_truncated_file_lingers_after_its_removal in cut_then_removed:
        Bug("PURGE_OF_CUTS_ENDS_LINGERING");
    a_job_that_waits_for_the_majority_hides_no_outage in sessions_without_majority:
        Bug("LONG_ROUND_HIDES_OUTAGE");
    an_open_directory_lists_new_names_while_it_is_busy in exact_caches:
        Bug("BUSY_LISTING_STAYS_CACHED");
    a_new_lease_keeps_no_old_extended_attributes in mounts_in_turns:
        Mark("new lease drops extended attributes");
    a_write_has_removed_capabilities_before_removexattr in mounts_in_turns:
        Mark("change of capabilities waits for a write");
    a_third_lane_may_keep_its_chunk_open in servers_fail:
        Mark("lane helps another");
};
