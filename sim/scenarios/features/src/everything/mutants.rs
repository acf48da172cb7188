//! The planted bugs that are hunted first in the scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    RESTORE_HIDES_GAP in [feeds 20]:
        "a reader goes on after a restore as if the changes that it has had were still there";
    SYNC_OVERTAKES_WRITE in [drawn_calls 100]:
        "`File::sync_all` of the library does not wait for the write in the background";
    DIR_COUNTS_BEFORE_MKDIR in [drawn_calls 100]:
        "a directory of replicas counts as made before its mkdir has returned";
    DIGESTS_SKIP_EMPTY_RANGES in [drawn_calls 100]:
        "the comparison of digests skips the ranges in which a server holds nothing";
    NEW_KEY_ON_NO_DISK in [unrecorded_disk_removal 8]:
        "a chunkserver without a working disk takes a new key, and is locked out after a restart";
    DROPPED_FILE_HIDES_LOSS in [given_up_files 2]:
        "no call reports that the bytes of a file which the program has dropped are lost";
    CANCELLED_CLOSE_HIDES_LOSS in [given_up_files 2]:
        "no call reports that the bytes of a file are lost whose close the program has cancelled";
    CANCELLED_WRITE_AT_OVERTAKEN in [given_up_files 2]:
        "a write at an offset that was given up takes effect after a later call of its file";
    BOTH_RENAMES_SUCCEED in [rival_renames 4, drawn_calls 100]:
        "of two renames of one name through the library, both report success";
    CACHE_CONFIRMS_RENAME in [rival_renames 4]:
        "a rename through the library succeeds because the old name of a renamed file is still cached";
    DRAFT_BREAKS_HARD_LINK in [drawn_calls 100]:
        "a draft replaces one name of a file with hard links, so the other names keep the old bytes";
    NAMELESS_INODE_COUNTS_AS_SENT in [many_copies 2]:
        "a file that had no name in the last copy and gets one counts as sent";
    CHANGES_SCAN_ONE_KEEPER in [copies 12]:
        "the changes lack the rows that a snapshot between the two keeps";
    SHIFTED_BYTES_COUNT_AS_SAME in [many_copies 2]:
        "a range that now has other bytes of the same chunk counts as unchanged";
    HOLE_NOT_SENT in [many_copies 2]:
        "a punched hole is no change";
    CUT_BYTES_STAY_IN_COPY in [many_copies 2]:
        "a copy keeps the bytes behind the end of a file that was cut";
    LACKING_BYTES_NOT_RETRIED in [many_copies 2]:
        "bytes that a sender could not read once are never sent";
    LOCK_CAN_BE_SHORTENED in [copies 12]:
        "a second lock ends the first one early";
    LOCKED_SNAPSHOT_DELETED in [copies 12]:
        "an administrator deletes a locked snapshot";
    BASE_RELEASED_EARLY in [copies 12]:
        "the snapshot of the last copy is deleted before the next copy is finished";
    READER_MISSES_REWRITTEN_PACK in [copies 12]:
        "a receiver takes a pack for lost that `prune` has rewritten";
    LATE_MANIFEST_COUNTS in [many_copies 2]:
        "a manifest counts that a slow sender writes after `prune` has dropped its packs";
    PRUNE_FORGETS_UNFINISHED_COPY in [many_copies 2]:
        "`prune` frees the packs with which an interrupted sender goes on";
    PRUNE_TAKES_SENDERS_PACKS in [copies 12]:
        "`prune` deletes the packs of a running sender";
    MANIFEST_BEFORE_PACKS in [copies 12]:
        "a sender writes its manifest before the store has its packs";
    NODES_NOT_MIRRORED in [copies_on_bad_days 1]:
        "one damaged object loses the names of intact files";
    SENDER_IGNORES_LOST_PACK in [copies_on_bad_days 1]:
        "a sender goes on referring to a pack that the store has lost";
    FOUND_DAMAGE_FORGOTTEN in [copies_on_bad_days 1]:
        "a sender does not repair the damage that a verification has found";
    PRUNE_IGNORES_LOST_BYTES in [copies_on_bad_days 2]:
        "`prune` drops an intact copy in favour of one that has lost a pack";
    FULL_STORE_STAYS_FULL in [copies_on_bad_days 3]:
        "an unfinished copy that can never fit keeps the store full";
    EARLIER_BALLOT_IGNORED in [copies_on_bad_days 4]:
        "a slow sender overwrites the manifest of a later one in a store that ignores conditions";
    OUTAGE_ENDS_COMMAND in [copies_on_bad_days 5]:
        "an outage of the store ends a command";
    RESTORE_JUMPS_BETWEEN_PACKS in [copies_on_bad_days 6]:
        "a restore downloads the frames of a much changed file again and again";
    PRUNED_COPY_SEEMS_DAMAGED in [copies_on_bad_days 7]:
        "a verification calls a copy damaged that `prune` has dropped meanwhile";
    STORE_WITHOUT_RESERVE_STAYS_FULL in [copies_on_bad_days 10]:
        "`prune` cannot free a full store that has no reserve";
    CACHED_FILE_COUNTS_AS_RESTORED in [restores 4]:
        "a file whose chunkservers have just died counts as restored, because the mount has cached it";
    SENDER_WAITS_FOR_EACH_LOST_READ in [copies_on_bad_days 8]:
        "a sender waits out a deadline for each read from a dead chunkserver";
    DONOR_COUNTS_IN_QUOTA in [everything 4]:
        "the mover's copy of some bytes counts in the quota of their volume";
    RUNNING_LOG_SYNC_COUNTS in [everything 10]:
        "a master counts its log as synced while another thread still syncs it";
    TRASH_EXPIRES_NEW_NAMES in [everything 4]:
        "once the trash has been in use for its time, each mark lets all its names expire";
    SNAPSHOT_SHOWS_LATER_ROWS in [everything 12]:
        "a snapshot shows rows that were written before the next one";
    PAST_EXTENT_HAS_NO_REFERENCE in [everything 12]:
        "bytes that only a snapshot shows count as garbage";
    PURGE_NEVER_HANDS_ON in [everything 12]:
        "deleting a snapshot drops rows that an older one shows";
    SNAPSHOT_WAITS_FOR_NO_MOUNT in [everything 12]:
        "a snapshot is taken before the mounts have committed their changes";
    MOVE_HIDES_EXTENT_FROM_SNAPSHOTS in [everything 12]:
        "a moved extent counts as written after all snapshots";
    CLONE_KEEPS_BYTES_UNDER_HOLE in [everything 20]:
        "a clone leaves the target's old bytes where its source has a hole";
    CLONE_MISSES_DIRTY_SOURCE in [everything 100]:
        "a clone is made without the bytes that the mount has not committed to its source";
    DIRTY_BYTES_COVER_CLONE in [everything 20]:
        "bytes that were written before a clone or punch are committed after it";
    CLONE_KEEPS_CACHED_EXTENTS in [everything 20]:
        "a mount reads the target of its own clone by the old extents";
    CLONE_SHARES_OTHER_CLASS in [everything 100]:
        "a file gets bytes that are stored by another class than its own";
    MOVE_CONVERTS_CLONES in [everything 100]:
        "the conversion of a file takes along the files that share its bytes";
    TRASHED_FILE_IS_PURGED in [everything 20]:
        "a file is freed although the trash has its name";
    TRASH_KEEPS_ONLY_LAST_NAME in [everything 20]:
        "a name of a file that has other names does not go into the trash";
    TRASH_LACKS_CLOSED_BYTES in [everything 20]:
        "a mount drops the bytes of a file that is removed just after its close";
    MOVER_STARVES_LATER_CHUNKS in [immovable_chunks 4]:
        "the mover always notes the same chunks, although their bytes cannot move";
    XATTR_KEEPS_CTIME in [clock_behind 20]:
        "a new extended attribute leaves ctime as it is while the clocks are behind, so `diff` misses it";
    UNDO_KEEPS_NEWER_NAMES in [everything 100]:
        "`undo --to --delete` leaves the names that the snapshot lacks";
    UNDO_TAKES_OLDER_VERSION in [everything 100]:
        "of several files that had one name, `undo` brings the first one back";
    CLONE_SPLITS_HARD_LINKS in [everything 20]:
        "`clone` makes a file of its own for each name of a file";
    COPY_IGNORES_CLOSE in [quota_at_close 20]:
        "`clone` and `undo` report success although a quota has refused a file's bytes at its close";
    DELETED_SNAPSHOT_LISTS_EMPTY in [vanishing_snapshot 20]:
        "a directory of a snapshot lists as empty once the snapshot is deleted";
    DIFF_OUTLIVES_SNAPSHOT in [vanishing_snapshot 20]:
        "`diff` reports names as added when their snapshot is deleted meanwhile";
    UNDO_RESTORES_HALF_FILE in [old_snapshot 20]:
        "`undo --to` brings back the unfinished copy of an earlier undo, under the name of its own";
    EXPORT_LISTS_OLDER_SNAPSHOT in [old_snapshot 20]:
        "an export lists a snapshot from before its volume, which it cannot read";
    WRITER_STARVES_READER in [restless_file 20]:
        "a read of many extents starts again at each change of the file, and ends with EIO";
    LOST_SERVER_KEEPS_ADDRESS in [lost_region 20]:
        "after a restore the servers of a whole region cannot bring their disks back, although they are named as lost";
    MOVED_HALF_REPLICA_STAYS in [moved_half_replica 20]:
        "an unfinished replica stays on a disk that has moved";
    SHARDS_CONFUSED in [everything 40]:
        "a client takes one shard of a chunk for another";
    REBUILD_COPIES_DAMAGE in [drawn_calls 12]:
        "a rebuild copies damaged blocks";
    ABSOLUTE_LINK_KEEPS_PARENTS in [drawn_calls 100]:
        "after an absolute symbolic link, `..` leads the library to the directories above the link";
    CANCELLED_CALL_STAYS_IN_FLIGHT in [drawn_calls 100]:
        "a cancelled call counts against the limit of its connection for ever";
    UNANSWERED_PUT_REPEATED in [drawn_calls 100]:
        "a gateway stores an object again whose first answer was lost";
    PUNCH_KEEPS_SETUID in [drawn_calls 100]:
        "a file keeps setuid when an ordinary user punches it or clones into it";
    PREFIX_COUNTS_AS_WHOLE_COPY in [drawn_calls 100]:
        "an upload that copies the beginning of its own object keeps the whole object";
    LOSER_OPENS_WINNERS_FILE in [drawn_calls 100]:
        "a create of the library that loses a race opens the other file without permission";
    HALF_PUNCH_SUCCEEDS in [drawn_calls 100]:
        "a punch that fails after its first step reports success";
    SALVAGE_KEEPS_COMBINATION in [drawn_calls 100]:
        "a rebuild changes its sources, and decodes them like the old ones";
    RETRY_NAMES_ANOTHER_KEY in [repeated_key_request 4]:
        "a chunkserver draws another key for each request, so a delayed request locks it out";
    LOST_PIECE_REPEATED_LATE in [far_snapshot 4]:
        "the leader waits for the longest deadline before it repeats a piece of a Raft snapshot";
    PIECES_REPEATED_TOGETHER in [far_snapshot 4]:
        "repeated pieces of a Raft snapshot fill the follower's memory, and keep the missing one out";
    PIECES_SENT_ONE_BY_ONE in [far_snapshot 4]:
        "each piece of a Raft snapshot takes a round trip";
    TRASH_MARKED_WHILE_TIME_STANDS in [trash_clock_behind 4]:
        "the trash gets a mark while the log's time stands still, so a later removal expires early";
    IMMOVABLE_BYTES_ARE_BACKLOG in [immovable_chunks 4]:
        "bytes that the mover cannot move keep aged chunks on their old kind of disk";
    DELETED_CHUNKS_BLOCK_REPAIR in [rotten_deleted_chunks 4]:
        "deleted chunks fill the leader's list of bad replicas";
    TAKING_BACK_NEEDS_SESSION in [slow_failed_takeover 4]:
        "after a failed takeover the old process cannot take back a mount whose session has ended";
    TAKEOVER_PAUSES_BESIDE_RESCUE in [takeover_beside_rescue 4]:
        "a takeover pauses the mount again and again for a minute, although an unsaved file prevents it";
    EXPIRED_MOUNT_COUNTS_AS_FLUSHED in [expiry_during_snapshot 4]:
        "a snapshot does not name a mount whose session has expired while the leader waited for it";
    QUOTA_OVERTAKES_SLOW_MOUNT in [quota_beside_slow_mount 2]:
        "a new quota becomes strict although a mount has not flushed, and refuses its closed files";
    CLONE_OVERTAKES_SLOW_MOUNT in [clone_beside_slow_mount 2]:
        "the clone of a volume lacks the closed files of a mount that is silent for a few seconds";
    CLONE_FORGETS_EXPIRED_MOUNT in [clone_during_expiry 2]:
        "no event says that a clone lacks the changes of a mount whose session has expired";
    OLD_TERM_ENDS_LENIENCY in [quota_between_terms 2]:
        "a wait from an earlier term makes a quota strict that another leader has just changed";
    SUCCESSOR_FORGETS_FAILURES in [takeover_after_failure 2]:
        "an fsync after a takeover does not report a write-back that has failed before";
    SUCCESSOR_FORGETS_RESCUES in [takeover_beside_rescue 2]:
        "the warnings about a mount's rescued files end with a takeover";
    UNDO_WIDENS_DEFAULT_ACL in [tightened_default_acl 2]:
        "`undo --to` silently brings back a default ACL that was tightened since the snapshot";
    RESUMED_SESSION_IGNORES_NEW_QUOTA in [quota_during_outage 4]:
        "a resumed session answers early before it has heard of a quota that was set during the outage";
    REFUSED_MOUNT_AWAITS_SESSION in [refused_writer 4]:
        "the writes of a mount that the masters refuse wait for a session until their deadline";
    FULL_QUEUE_SLOWS_TIERING in [full_tiering_queue 4]:
        "the leader rests after a search that has found more misplaced replicas than its queue holds";
};
