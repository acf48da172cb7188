//! Regressions in the scenarios about `everything` and the features that it combines.

use super::Regression;

pub const ALL: &[Regression] = regressions! {
    create_bucket_publishes_no_bucket_that_exists in publishing: Bug("CREATE_PUBLISHES_OLD_BUCKET");
    private_holds_beside_new_tags in publishing: Bug("SETTINGS_OVERWRITE_EACH_OTHER");
    a_public_url_keeps_its_owner in publishing: Bug("PUBLIC_URL_CHANGES_OWNER");
    undo_revives_no_policy in restored_buckets: Bug("COPY_CARRIES_SETTINGS");
    a_moved_directory_gets_its_whole_time in current_rules: Bug("MOVED_DIR_KEEPS_AGES");
    a_tenant_recovers_from_its_debt in tenant_overload: Bug("DEBT_GROWS_WITHOUT_BOUND");
    visitors_cost_a_neighbour_nothing in tenant_overload: Bug("NEIGHBOUR_PAYS_FOR_LOOKUP");
    a_late_request_for_a_new_key_locks_no_chunkserver_out in repeated_key_request:
        Bug("RETRY_NAMES_ANOTHER_KEY");
    chunks_that_cannot_move_starve_no_others in immovable_chunks:
        Bug("MOVER_STARVES_LATER_CHUNKS");
    diff_finds_an_attribute_that_was_set_while_the_clock_was_behind in clock_behind:
        Bug("XATTR_KEEPS_CTIME");
    clone_reports_what_a_quota_refuses_at_close in quota_at_close:
        Bug("COPY_IGNORES_CLOSE");
    a_deleted_snapshot_does_not_list_as_empty in vanishing_snapshot:
        Bug("DELETED_SNAPSHOT_LISTS_EMPTY");
    diff_may_find_a_later_snapshot_of_the_same_name in retaken_snapshot:
        Mark("snapshot's name is given anew under diff");
    the_library_reports_what_a_quota_refuses_of_a_dropped_file in given_up_files:
        Bug("DROPPED_FILE_HIDES_LOSS");
    diff_fails_when_its_snapshot_is_deleted in vanishing_snapshot:
        Bug("DIFF_OUTLIVES_SNAPSHOT");
    the_model_knows_a_session_that_the_next_mount_has_ended in session_ended_by_nonce:
        Arranged;
    damage_spares_the_second_of_two_copies_in_an_erasure_class in two_copies_on_victims:
        Mark("damage spares a chunk with few copies");
    undo_leaves_out_the_half_file_of_an_earlier_undo in old_snapshot:
        Bug("UNDO_RESTORES_HALF_FILE");
    an_export_lists_no_snapshot_from_before_its_volume in old_snapshot:
        Bug("EXPORT_LISTS_OLDER_SNAPSHOT");
    a_lost_region_brings_its_disks_into_a_restore in lost_region:
        Bug("LOST_SERVER_KEEPS_ADDRESS");
    a_snapshot_waits_for_mounts_after_an_only_master_has_started in snapshot_after_a_start:
        Arranged;
    an_unfinished_replica_leaves_a_moved_disk in moved_half_replica:
        Bug("MOVED_HALF_REPLICA_STAYS");
    a_lost_piece_of_a_snapshot_keeps_no_leader_waiting in far_snapshot:
        Bug("LOST_PIECE_REPEATED_LATE");
    a_quota_spares_closed_bytes_beside_later_ones in allowances:
        Bug("WRITE_JOINS_PROMISED_BYTES");
    a_disk_that_a_start_could_not_open_returns in disk_fails_at_start:
        Arranged;
    the_model_knows_that_times_were_set in changed_modes:
        Mark("snapshot lacks only the times of a file");
    the_last_server_of_a_region_drains_without_its_copies in drained_region:
        Mark("last chunkserver of a region drained");
    a_late_answer_to_a_chmod_hides_no_growth in late_chmod:
        Bug("CHMOD_SHOWS_OLD_SIZE");
    a_read_of_many_extents_ends_beside_a_writer in restless_file:
        Bug("WRITER_STARVES_READER");
    a_far_follower_gets_its_snapshot_in_time in far_snapshot:
        Bug("PIECES_SENT_ONE_BY_ONE");
    the_next_descriptor_of_a_library_reports_a_loss in library_loss:
        Mark("loss reported in a later step");
    a_late_piece_of_a_snapshot_delays_it_only_once in far_snapshot:
        Bug("PIECES_REPEATED_TOGETHER");
    a_refused_mount_fails_its_writes_at_once in refused_writer:
        Bug("REFUSED_MOUNT_AWAITS_SESSION");
    the_audit_waits_for_a_clone_whose_caller_has_left in abandoned_clone:
        Arranged;
    a_linked_file_may_count_outside_a_directory in linked_files:
        Mark("file counts at a name elsewhere");
    the_administrator_repeats_a_forgotten_removal_of_a_disk in unrecorded_disk_removal:
        Mark("removed disk is missing again");
    a_server_without_a_working_disk_keeps_its_key in unrecorded_disk_removal:
        Bug("NEW_KEY_ON_NO_DISK");
    only_one_of_two_renames_succeeds in rival_renames:
        Bug("BOTH_RENAMES_SUCCEED");
    a_cached_source_does_not_repeat_a_rename in rival_renames:
        Bug("CACHE_CONFIRMS_RENAME");
    no_volume_is_made_inside_an_unfinished_clone in volume_in_clone:
        Bug("VOLUME_MADE_IN_UNFINISHED_CLONE");
    the_trash_gets_no_mark_while_the_logs_time_stands in trash_clock_behind:
        Bug("TRASH_MARKED_WHILE_TIME_STANDS");
    bytes_that_cannot_move_keep_no_chunk_on_its_old_kind in immovable_chunks:
        Bug("IMMOVABLE_BYTES_ARE_BACKLOG");
    deleted_chunks_keep_no_file_from_its_repair in rotten_deleted_chunks:
        Bug("DELETED_CHUNKS_BLOCK_REPAIR");
    a_mount_outlasts_its_session_in_a_failed_takeover in slow_failed_takeover:
        Bug("TAKING_BACK_NEEDS_SESSION");
    a_takeover_is_soon_refused_beside_an_unsaved_file in takeover_beside_rescue:
        Bug("TAKEOVER_PAUSES_BESIDE_RESCUE");
    a_snapshot_names_a_mount_that_expires_meanwhile in expiry_during_snapshot:
        Bug("EXPIRED_MOUNT_COUNTS_AS_FLUSHED");
    a_new_quota_waits_for_a_slow_mount in quota_beside_slow_mount:
        Bug("QUOTA_OVERTAKES_SLOW_MOUNT");
    a_clone_waits_for_a_slow_mount in clone_beside_slow_mount:
        Bug("CLONE_OVERTAKES_SLOW_MOUNT");
    a_clone_names_an_expired_mount_beside_a_live_one in clone_during_expiry:
        Bug("CLONE_FORGETS_EXPIRED_MOUNT");
    a_returning_leader_waits_anew_for_a_quota in quota_between_terms:
        Bug("OLD_TERM_ENDS_LENIENCY");
    snapshots_share_their_wait_for_a_slow_mount in snapshots_beside_slow_mount:
        Arranged;
    a_successor_reports_an_earlier_failure in takeover_after_failure:
        Bug("SUCCESSOR_FORGETS_FAILURES");
    a_successor_still_warns_of_rescued_files in takeover_beside_rescue:
        Bug("SUCCESSOR_FORGETS_RESCUES");
    undo_keeps_a_tighter_default_acl in tightened_default_acl:
        Bug("UNDO_WIDENS_DEFAULT_ACL");
    a_resumed_session_obeys_a_new_quota in quota_during_outage:
        Bug("RESUMED_SESSION_IGNORES_NEW_QUOTA");
    a_close_that_is_given_up_hides_no_error in given_up_files:
        Arranged;
    a_restored_volume_lacks_older_names_that_are_dated_later in volume_removed_in_the_past:
        Bug("VOLUME_RETURNS_WITH_OLDER_TRASH");
    the_last_removed_volume_returns_whatever_its_date in volume_removed_in_the_past:
        Bug("OLDER_VOLUME_RETURNS");
    a_full_queue_does_not_slow_the_moves_between_kinds in full_tiering_queue:
        Bug("FULL_QUEUE_SLOWS_TIERING");
};
