//! Regressions in the scenarios about masters and chunkservers.

use super::Regression;

pub const ALL: &[Regression] = regressions! {
    a_leader_whose_last_entry_has_rotted_does_not_go_on_in_its_term in rotten_last_entry:
        Arranged;
    an_old_copy_of_the_leader_does_not_vote in cloned_leader:
        Bug("OLD_COPY_OF_LEADER_ACCEPTED");
    the_original_of_an_old_copy_may_lead_again in cloned_leader:
        Arranged;
    a_full_reply_may_leave_queries_out in lease_races:
        Mark("full reply leaves queries out");
    the_disk_to_drain_is_chosen_when_a_new_leader_knows_it in drained_disk:
        Mark("drain waits for a new leader");
    a_restored_file_is_read_when_the_servers_have_reported in restored:
        Mark("reading a restored cluster waits for reports");
    the_chosen_one_of_five_masters_leads_after_a_handover in handovers:
        Bug("CHOSEN_MASTER_STANDS_ONCE");
    restored_files_with_lost_bytes_leave_the_trash in restored:
        Mark("check of chunks waits for the trash");
    an_outage_is_recorded_although_the_next_leader_does_not_last in outage_events:
        Bug("OUTAGE_WAITS_FOR_CHECK");
    a_master_learns_that_its_disk_overstates_the_free_space in master_full_early:
        Bug("PHANTOM_SPACE_COUNTS_AS_FREE");
    a_master_can_write_its_pending_changes_when_it_hits_its_quota in master_quota:
        Bug("MASTER_HOLDS_NO_HEADROOM");
    a_master_outlasts_a_quota_that_refuses_every_write in grey_masters:
        Bug("REFUSED_WRITE_FENCES_LOG");
    the_trash_gives_way_on_chunkservers_at_their_quota in servers_quota:
        Bug("SERVER_QUOTA_GOES_UNREPORTED");
    a_disk_outlasts_a_quota_that_refuses_every_change in servers_quota:
        Bug("QUOTA_FAILS_SERVER_DISK");
    early_answers_wait_for_a_blocked_checkpoint in master_full_backlog:
        Bug("BRIEF_SHORTAGE_ENDS_SESSION");
    a_checkpoint_is_tried_although_its_worst_case_does_not_fit in master_full_backlog:
        Bug("BLOCKED_CHECKPOINT_IS_NEVER_TRIED");
    a_follower_votes_after_its_log_has_filled_while_it_caught_up in full_follower_votes:
        Bug("ENTRIES_ADMITTED_WITHOUT_ROOM");
    a_master_admits_its_new_key_although_the_root_is_rotated_first in lost_master_key:
        Bug("UNLISTED_MASTER_SIGNS_ITSELF");
    a_last_copy_whose_read_has_failed_is_a_source_of_repair in last_copy:
        Bug("LAST_COPY_NOT_SALVAGED");
    a_lost_file_of_a_snapshot_is_listed_before_its_purge in last_copy:
        Bug("LOSS_IN_SNAPSHOT_NOT_LISTED");
    a_master_joins_that_got_a_number_before_its_key in old_keys:
        Bug("JOIN_KEEPS_TAKEN_INCARNATION");
    a_writer_does_not_wait_for_the_dial_of_a_stopped_server in stopped_new_server:
        Bug("BUSY_DISKS_HIDE_STOPPED_SERVER");
    a_mount_without_shares_asks_for_the_file_that_fills_the_quota in quotas:
        Mark("other mount lacks a new name");
    an_inode_that_was_created_early_reaches_the_other_mount_later in acls:
        Mark("inode is asked for before its create");
    a_read_waits_for_the_report_of_a_moved_disk in unreported_disks:
        Bug("READ_OUTRUNS_DISK_REPORT");
    bytes_that_are_committed_late_are_converted_too in mover_thrift:
        Bug("LATE_BYTES_STAY_UNCONVERTED");
    a_refused_snapshot_is_requested_again in data_sets:
        Mark("refused command repeated");
    a_new_leader_may_cost_further_calls in data_sets:
        Mark("handover excuses further calls");
    a_repeated_rebuild_takes_no_second_disk in doubled_frames:
        Bug("REPEAT_TAKES_SECOND_DISK");
    a_conversion_outlasts_a_donor in mover_thrift:
        Bug("DONOR_ENDS_CONVERSION");
    a_new_leader_doubts_a_clock_that_has_jumped_under_the_last_one in clock_jump:
        Bug("NEXT_LEADER_TRUSTS_JUMP");
    a_server_that_seems_slow_costs_no_further_bytes in slow_mount_links:
        Bug("DATA_SHARD_FETCHED_TWICE");
    a_removal_frees_what_the_writers_need in servers_full_then_freed:
        Mark("half of the files would free too little");
    a_promise_from_before_a_quota_takes_no_allowance in quota_lowered:
        Bug("OLD_PROMISE_TAKES_NEW_ALLOWANCE");
    the_reserves_of_small_servers_cost_no_promised_room in uneven_servers:
        Bug("IDLENESS_WASTES_ROOM");
    a_returning_disk_brings_the_latest_key in old_keys:
        Bug("RETURNED_KEY_OVERWRITTEN");
    a_masters_invitation_outlasts_a_leader_whose_clock_is_behind in invitations:
        Bug("MASTER_INVITATION_SERVES_TWICE");
    an_outage_outlasts_the_offsets_of_the_masters_clocks in invitations:
        Bug("INVITATION_OUTLASTS_OUTAGE");
    two_shards_on_a_server_part_although_their_kind_of_disk_is_scarce in moved_fast_disks:
        Bug("SCARCE_KIND_KEEPS_SHARDS_TOGETHER");
    a_change_that_waits_behind_the_leaders_removal_succeeds in removed_leader:
        Arranged;
    a_leader_that_restarts_during_its_removal_completes_it in leaving_leader_restarts:
        Bug("LEAVING_LEADER_NEVER_STANDS");
    the_last_voter_keeps_its_promise_to_a_removed_leader in last_voter:
        Bug("LAST_VOTER_BREAKS_PROMISE");
    a_leader_stays_when_all_disks_slow_down in disks_slow_in_turn:
        Bug("LEADER_YIELDS_TO_SLOWING_DISK");
    a_resting_master_hands_over_for_a_new_fault in fault_during_rest:
        Bug("REST_HIDES_NEW_FAULT");
    two_removals_at_once_leave_a_majority in rival_removals:
        Bug("REMOVAL_CHECKED_TOO_EARLY");
    no_shard_of_a_busy_server_is_computed_from_a_stopped_one in two_slow_servers:
        Bug("SHARD_COMPUTED_FROM_SLOW_SERVER");
};
