//! Regressions in the scenarios about mounts.

use super::Regression;

pub const ALL: &[Regression] = regressions! {
    the_model_drops_capabilities_at_a_truncation in capabilities:
        Arranged;
    a_write_has_removed_capabilities_before_removexattr in capabilities:
        Bug("REMOVECAP_BEFORE_COMMIT");
    an_own_write_under_way_does_not_hide_the_growth_below_it in grown_below_write:
        Bug("DROP_HIDES_NEW_SIZE");
    a_new_leader_does_not_delay_the_pin_of_an_open_file in pin_after_election:
        Bug("BATCH_REPLY_WAITS_FOR_NOTICES");
    readers_beside_appends_tear_no_record in paged_appends:
        Bug("APPEND_SPLIT_AT_PAGE");
    a_raised_size_shows_no_record_at_the_old_end in paged_appends:
        Bug("RAISE_SHOWS_APPEND_AT_OLD_END");
    a_holder_that_ends_a_closed_flock_itself_refuses_no_other_mount in lease_during_close:
        Bug("HOLDERS_CLOSED_FLOCK_REFUSES_OTHERS");
    a_flock_is_free_after_close_although_its_release_is_read_late in flock_after_close:
        Bug("LATE_RELEASE_REFUSES_OTHERS");
    a_frozen_mount_loses_its_session_under_a_new_leader_too in error_reporting:
        Mark("leader changes while a mount is frozen");
    what_a_program_finds_after_enospc_may_be_unwritten in leases_without_space:
        Mark("program starts anew beside unwritten bytes");
    a_reader_gets_no_bytes_of_an_own_cut_after_another_mounts_cut in cut_twice:
        Bug("OWN_CUT_SHOWN_AFTER_OTHERS");
    the_model_s_page_fault_outdates_the_attributes in mapped_hole:
        Mark("page fault outdates the times");
    a_writer_has_read_its_own_bytes_before_queries_count in large_caches:
        Mark("read of own bytes needs a query");
    a_failed_write_after_a_takeover_undoes_no_truncation in cut_after_takeover:
        Bug("SUCCESSOR_TRUNCATES_WITHOUT_SHARE");
    a_successor_keeps_the_pages_of_open_files in pages_after_takeover:
        Bug("SUCCESSOR_DROPS_PAGES_BEFORE_WATCH");
    a_successor_keeps_its_pages_at_a_repeated_notice in pages_after_takeover:
        Bug("REPEATED_NOTICE_DROPS_PAGES");
    the_kernel_counts_a_removed_name_once in linked_after_unlink:
        Bug("REMOVAL_COUNTS_TWICE");
    the_kernel_counts_a_slow_removal_once in linked_after_slow_unlink:
        Bug("SLOW_REMOVAL_COUNTS_TWICE");
    the_kernel_counts_the_removal_of_an_evicted_name_once in linked_after_unlink:
        Bug("FORGOTTEN_NAME_COUNTS_TWICE");
    a_replaced_stand_in_lowers_the_link_count in linked_after_unlink:
        Bug("STAND_IN_COUNTS_REMOVAL");
    a_cached_source_counts_after_a_call_has_ended_unseen in rename_after_failed_open:
        Bug("ENDED_CALL_HIDES_CACHED_SOURCE");
    a_looked_up_source_counts_after_a_call_has_ended_unseen in rename_after_failed_open:
        Bug("ENDED_WALK_TRUSTS_RENAME");
    a_late_answer_does_not_renew_a_former_name in rename_after_late_answer:
        Bug("LATE_ANSWER_RENEWS_FORMER_NAME");
    many_links_do_not_hide_the_source_of_a_rename in rename_beside_links:
        Bug("MANY_LINKS_HIDE_SOURCE");
    a_successor_knows_the_source_of_a_rename in rename_after_new_process:
        Bug("SUCCESSOR_FORGETS_SOURCE");
    a_rename_reaches_the_masters_after_a_takeover_without_names in rename_after_old_version:
        Bug("UNKNOWN_NAME_IS_SOURCE");
    an_unseen_rename_reaches_the_masters_after_a_takeover_without_names in rename_after_old_version:
        Bug("UNSEEN_RENAME_FINDS_SOURCE");
    a_rename_of_a_name_kept_through_a_crash_reaches_the_masters in names_kept_through_crash:
        Bug("KEPT_NAME_IS_SOURCE");
    nothing_stays_stale_after_a_crash in names_kept_through_crash:
        Bug("PROMISE_OUTLIVES_CRASH");
    a_rename_from_before_a_crash_reaches_the_masters in rename_after_new_process:
        Bug("CRASH_HIDES_SOURCE");
    the_record_of_a_promised_source_is_not_pruned in rename_after_pruning:
        Bug("PRUNING_HIDES_SOURCE");
    a_truncated_file_lingers_after_its_removal in cut_then_removed:
        Bug("PURGE_OF_CUTS_ENDS_LINGERING");
    a_job_that_waits_for_the_majority_hides_no_outage in outage_during_job:
        Bug("LONG_ROUND_HIDES_OUTAGE");
    an_open_directory_lists_new_names_while_it_is_busy in busy_listing:
        Bug("BUSY_LISTING_STAYS_CACHED");
    a_new_lease_keeps_no_old_extended_attributes in xattrs_before_lease:
        Bug("NEW_LEASE_KEEPS_OLD_XATTRS");
    a_third_lane_may_keep_its_chunk_open in servers_fail:
        Mark("third lane keeps its chunk open");
};
