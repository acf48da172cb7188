//! Regressions in the scenarios about `everything` and the features that it combines.

use super::Regression;

pub const ALL: &[Regression] = regressions! {
    a_late_request_for_a_new_key_locks_no_chunkserver_out in copies:
        Mark("new key asked for again");
    chunks_that_cannot_move_starve_no_others in everything:
        Bug("MOVER_STARVES_LATER_CHUNKS");
    diff_finds_an_attribute_that_was_set_while_the_clock_was_behind in clock_behind:
        Bug("XATTR_KEEPS_CTIME");
    clone_reports_what_a_quota_refuses_at_close in quota_at_close:
        Bug("COPY_IGNORES_CLOSE");
    a_deleted_snapshot_does_not_list_as_empty in vanishing_snapshot:
        Bug("DELETED_SNAPSHOT_LISTS_EMPTY");
    diff_may_find_a_later_snapshot_of_the_same_name in copies:
        Mark("snapshot's name is given anew under diff");
    the_library_reports_what_a_quota_refuses_of_a_dropped_file in given_up_files:
        Bug("DROPPED_FILE_HIDES_LOSS");
    diff_fails_when_its_snapshot_is_deleted in vanishing_snapshot:
        Bug("DIFF_OUTLIVES_SNAPSHOT");
    the_model_knows_a_session_that_the_next_mount_has_ended in everything:
        Mark("session opened again by nonce");
    damage_spares_the_second_of_two_copies_in_an_erasure_class in objects:
        Mark("damage spares a chunk with few copies");
    undo_leaves_out_the_half_file_of_an_earlier_undo in old_snapshot:
        Bug("UNDO_RESTORES_HALF_FILE");
    an_export_lists_no_snapshot_from_before_its_volume in old_snapshot:
        Bug("EXPORT_LISTS_OLDER_SNAPSHOT");
    a_lost_region_brings_its_disks_into_a_restore in lost_region:
        Bug("LOST_SERVER_KEEPS_ADDRESS");
    a_snapshot_waits_for_mounts_after_an_only_master_has_started in snapshot_after_a_start:
        Bug("DROPPED_FLUSH_COUNTS");
    an_unfinished_replica_leaves_a_moved_disk in moved_half_replica:
        Bug("MOVED_HALF_REPLICA_STAYS");
    a_lost_piece_of_a_snapshot_keeps_no_leader_waiting in everything:
        Mark("raft: snapshot piece sent again");
    a_quota_spares_closed_bytes_beside_later_ones in claims:
        Mark("write waits for promised bytes");
    a_disk_that_a_start_could_not_open_returns in everything:
        Mark("missing disk has returned");
    the_model_knows_that_times_were_set in changed_modes:
        Mark("snapshot lacks only the times of a file");
    the_last_server_of_a_region_drains_without_its_copies in everything:
        Mark("last chunkserver of a region drained");
    a_late_answer_to_a_chmod_hides_no_growth in late_chmod:
        Bug("CHMOD_SHOWS_OLD_SIZE");
    a_read_of_many_extents_ends_beside_a_writer in restless_file:
        Bug("WRITER_STARVES_READER");
    a_far_follower_gets_its_snapshot_in_time in everything:
        Mark("raft: snapshot piece waits for its turn");
    the_next_descriptor_of_a_library_reports_a_loss in library_loss:
        Mark("loss reported in a later step");
    a_late_piece_of_a_snapshot_delays_it_only_once in claims:
        Mark("raft: snapshot piece sent again");
    a_refused_mount_fails_its_writes_at_once in drained_nodes:
        Mark("write-back of a refused mount given up");
    the_audit_waits_for_a_clone_whose_caller_has_left in later_features:
        Mark("audit waits for a call without an answer");
    a_linked_file_may_count_outside_a_directory in linked_files:
        Mark("file counts at a name elsewhere");
    the_administrator_repeats_a_forgotten_removal_of_a_disk in later_features:
        Mark("removed disk is missing again");
    a_server_without_a_working_disk_keeps_its_key in later_features:
        Bug("NEW_KEY_ON_NO_DISK");
    only_one_of_two_renames_succeeds in rival_renames:
        Bug("BOTH_RENAMES_SUCCEED");
    no_volume_is_made_inside_an_unfinished_clone in everything:
        Mark("volume refused in one that is not ready");
    the_trash_gets_no_mark_while_the_logs_time_stands in everything:
        Mark("trash waits for a clock that is behind");
    bytes_that_cannot_move_keep_no_chunk_on_its_old_kind in everything:
        Mark("noted chunks are too few for a stripe");
    deleted_chunks_keep_no_file_from_its_repair in everything:
        Mark("bad replica of a deleted chunk");
    a_mount_outlasts_its_session_in_a_failed_takeover in everything:
        Mark("mount taken back after its session has ended");
    a_close_that_is_given_up_hides_no_error in given_up_files:
        Arranged;
    a_restored_volume_lacks_older_names_that_are_dated_later in volume_removed_in_the_past:
        Mark("older name in the trash is dated after its volume's removal");
    the_last_removed_volume_returns_whatever_its_date in volume_removed_in_the_past:
        Bug("OLDER_VOLUME_RETURNS");
    a_full_queue_does_not_slow_the_moves_between_kinds in later_features:
        Mark("more replicas wait for their kind than the queue holds");
};
