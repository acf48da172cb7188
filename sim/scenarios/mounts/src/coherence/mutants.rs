//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    FILE_PURGED_BEFORE_PIN in [names_made_anew 6]:
        "a removed file is purged before another mount can pin it";
    APPEND_USES_CACHED_SIZE in [append_turns 20]:
        "O_APPEND writes go to an end that was cached";
    APPEND_PLACED_BY_MOUNT in [appends_meet 2, shared_log 4]:
        "a mount chooses the offset of an append to a file that it does not hold";
    APPEND_PLACED_DURING_RECALL in [appends_meet 10]:
        "a mount chooses the offset of an append while it gives the file back";
    APPEND_REPEATED_AFTER_TIMEOUT in [shared_log 40]:
        "appended bytes are stored again although their first commit may still be applied";
    APPEND_OVERTAKES_FAILED_ONE in [shared_log 40]:
        "later appends are committed before those of a failed write-back";
    APPEND_CUT_AT_STRIPE in [shared_log 40]:
        "a flight of whole stripes ends in the middle of a record";
    APPEND_SPLIT_AT_PAGE in [appends_meet 20]:
        "the two parts into which the kernel has split a record are committed apart";
    APPEND_PARTS_IN_ANY_ORDER in [appended_parts 4]:
        "the parts of an asynchronous append are written as they come";
    APPEND_GOES_ON_AFTER_FAILED_PART in [appended_parts 4]:
        "a part of an asynchronous append is written although its predecessor has failed";
    FLOATING_BYTES_STAY_IN_PAGES in [appends_meet 20]:
        "the kernel keeps an append in its pages, where the masters may not put it";
    READ_ENDS_BEFORE_OWN_APPEND in [appends_meet 4]:
        "a read ends at an estimated size, before an append of its own mount";
    WRITE_JOINS_FLOATING_BYTES in [appends_meet 2]:
        "a write at an offset does not wait for the commit of earlier appends";
    TRUNCATE_OVERTAKES_APPEND in [appends_meet 2]:
        "a truncation does not wait for the commit of earlier appends";
    WRITE_AFTER_LOCK_LOST in [locks 20]:
        "a program whose lock ended with its session goes on writing to the file";
    LOCK_KEEPS_STALE_CACHE in [locks 20]:
        "a program that gets a lock reads what the kernel had cached before";
    LOCK_OVERTAKES_NOTICE in [lock_before_notice 2]:
        "a mount that gets a lock trusts its share although the last owner's notice is under way";
    UNLOCK_BEFORE_COMMIT in [locks 20]:
        "a lock ends before the data that was written under it is committed";
    LEASE_RETURNED_WITHOUT_LOCKS in [locks 20]:
        "a mount gives a file back and does not hand its local locks over";
    MASTERS_DECIDE_WITHOUT_LOCAL_LOCKS in [locks 20]:
        "a mount asks the masters for a lock and does not hand its local locks over";
    MASTERS_KEEP_LOCAL_LOCKS in [locks 20]:
        "the masters keep a lock that the holder of the file has made local and ended";
    LOCAL_LOCKS_DO_NOT_EXCLUDE in [locks 20]:
        "a mount gives two of its programs conflicting local locks";
    LOCAL_LOCK_PASSES_WAITERS in [locks 20]:
        "a mount keeps the locks of a file while its requests wait at the masters";
    LOCAL_LOCK_WITHOUT_LEASE in [locks 60]:
        "a mount gives local locks although it no longer relies on its lease";
    HELD_FILE_LOCKED_BY_OTHERS in [locks 20]:
        "the masters give a lock on a file that another session holds";
    LOCKED_FILE_HELD_BY_ANOTHER in [locks 20]:
        "a session gets the lease of a file that another one has locked";
    CLOSED_FLOCK_REFUSES_OTHERS in [flock_after_close 6]:
        "a flock still refuses other mounts after close(2) has returned";
    HOLDERS_CLOSED_FLOCK_REFUSES_OTHERS in [lease_during_close 8]:
        "a closed flock refuses other mounts if the file's holder has ended it without the masters";
    LATE_RELEASE_REFUSES_OTHERS in [flock_after_close 6]:
        "a flock refuses other mounts if its mount has heard only of the FLUSH of the last close";
    RAISE_SHOWS_APPEND_AT_OLD_END in [paged_appends 4, shared_log 300]:
        "the mount raises the kernel's size while an append through the pages may be on its way";
    FAILED_WRITE_CUTS_FILE in [descriptors 12]:
        "the kernel's truncation after a failed direct write cuts off another mount's bytes";
    FORMER_SIZE_FORGOTTEN_EARLY in [descriptors 20]:
        "a mount forgets the kernel's former size while a truncation to it is on its way";
    MAPPED_PAGE_UNDOES_TRUNCATION in [descriptors 12]:
        "a mapping's dirty page makes a file long again that another mount has truncated";
    SEEK_MISSES_MAPPED_DATA in [descriptors 300]:
        "a seek takes bytes that a mapping has filled for a hole";
    MAPPED_FILE_HAS_NO_BLOCKS in [descriptors 100]:
        "stat shows no blocks although a mapping has filled a hole";
    LOCK_GRANT_SENT_ONCE in [locks 20]:
        "a client is told only once that it has got a lock, and the answer may be lost";
    ENDED_SESSION_KEEPS_LEASES in [leases 20, namespace_model 20]:
        "what an ended session held stays held";
    APPLIED_AFTER_FAILED_EARLY_OP in [namespace_model 20, leases 60]:
        "operations are applied that follow a failed one, which a program took for done";
    RECALL_SENT_ONCE in [holder_cut_off 4]:
        "a holder is told only once that others want an inode, and the answer may be lost";
    SHORT_READ_DURING_TRUNCATE in [truncate_under_reader 4, programs 40]:
        "the kernel gets a short answer for pages of a file that is being truncated";
    LISTING_INCLUDES_NEW_NAMES in [programs 12]:
        "a listing also has the names that were added after it began";
    LISTING_SKIPS_PAGES_READ_AHEAD in [programs 12]:
        "a listing goes on behind the names that were read ahead";
    RETRY_USES_STALE_NAMES in [programs 12]:
        "the second attempt of a call uses the same outdated names as the first one";
    ENDED_SESSION_KEEPS_LOCKS in [locks 12]:
        "the locks of a dead session stay";
    NEWEST_LOCK_WAITER_FIRST in [locks 12]:
        "of the requests that wait for a lock, the newest one gets it first";
    CONFLICTING_LOCKS_GRANTED in [locks 12]:
        "a shared and an exclusive lock count as compatible";
    OPEN_FINDS_REMOVED_FILE in [programs 20]:
        "open(2) finds a removed file, although its name leads to a new one";
    REMADE_DIR_GIVES_ENOENT in [programs 20]:
        "a call in a directory that another mount has made anew ends in ENOENT";
    REMADE_DIR_LISTED_EMPTY in [programs 60]:
        "a directory that another mount has made anew is listed as empty";
    REMADE_DIR_HIDES_FILE in [programs 60]:
        "a file is not found in a directory that another mount has made anew";
    REMOVED_FILE_CHANGED in [programs 20]:
        "chmod and others change a removed file instead of the new one";
    REMOVED_FILE_NOT_RETRIED in [programs 20]:
        "a call that has reached a removed file fails instead of being repeated";
    OPEN_FILES_NOT_PINNED in [programs 60]:
        "a mount does not tell the masters which files it has open";
    MTIME_FROM_COMMIT in [programs 20]:
        "written bytes get the time of their commit instead of that of the write";
    MTIME_FROM_MOUNT_CLOCK in [programs 60]:
        "a mount dates writes by its own clock instead of the leader's";
    FULL_QUEUE_GIVES_EAGAIN in [programs 20]:
        "a call fails with EAGAIN while many others wait for the masters";
    SETUID_SHOWN_AFTER_WRITE in [programs 6]:
        "stat shows setuid and setgid until the write that clears them is committed";
    CAPABILITIES_KEPT_AFTER_WRITE in [programs 6]:
        "a file keeps its capabilities until a write to it is committed";
    LONG_NAME_COUNTS_AS_ABSENT in [programs 20]:
        "a name that is too long counts as absent instead of being refused";
    DIR_LISTED_AS_OWN_PARENT in [programs 6]:
        "a listing shows the directory itself as its parent";
    OWN_CHANGE_VOIDS_NAMES in [programs 60]:
        "attributes that overtake the answer to an own change void all cached names";
    SEEK_REFETCHES_LISTING in [programs 6]:
        "after a seek in a listing the masters are asked for names that are cached";
    ABSENT_XATTR_NOT_CACHED in [programs 6]:
        "a mount does not cache that a file lacks an extended attribute";
    WRITE_LEAVES_STALE_PAGES in [descriptors 20]:
        "readable descriptors bypass the pages of an old kernel, which then refuses to map them";
    ANY_FORGET_ENDS_INODE in [programs 12]:
        "a mount takes each FORGET for the end of the kernel's inode";
    GROWN_FILE_KEEPS_LAST_PAGE in [share_races 8]:
        "the kernel keeps the page with the old end of a file that has grown";
    LEASE_RETURNED_WHILE_DIRTY in [holder_cut_off 4]:
        "a mount gives a file back before it has written back what the file holds";
    EARLY_ANSWER_AFTER_UNKNOWN_OP in [leases 60]:
        "a mount answers early although it does not know what an earlier operation does";
    QUERY_OVERTAKES_OWN_CHANGES in [leases 20]:
        "a mount asks the masters about a file before they know its latest changes";
    OLD_MOUNT_JOINS_DURING_LEASES in [leases 60]:
        "a mount of an older version is let in while others still hold inodes";
    EARLY_OP_SENT_IN_NEXT_SESSION in [holder_cut_off 4]:
        "an operation that was answered early is sent in the next session of the mount";
    OP_APPLIED_AFTER_LOST_ONES in [holder_cut_off 4]:
        "a session ends, and an operation is carried out that followed lost ones";
    FSYNC_SKIPS_EARLIER_NAMES in [holder_cut_off 4]:
        "fsync of a file without new data does not wait for names that were made before";
    RENAME_BEFORE_DATA_STORED in [holder_cut_off 4]:
        "a new file gets the name of an old one before its data is stored";
    CUT_OFF_MOUNT_TRUSTS_LEASES in [holder_cut_off 4]:
        "a mount that cannot reach the masters relies on what it holds for minutes";
    CHANGE_RETURNS_BEFORE_NOTICE in [exact_caches 20]:
        "a changing call returns before the other mounts know the change";
    SECOND_CHANGE_DOES_NOT_WAIT in [share_races 8]:
        "a change does not wait for an earlier notice that is still open";
    NOTICE_OVERTAKES_ANSWER in [share_races 8]:
        "a mount caches an answer that comes after the notice of a later change";
    SHARE_OF_CHANGED_INODE in [share_races 8]:
        "the leader grants a share of an inode that changed while it answered";
    REPEATED_BATCH_GRANTS_SHARES in [share_races 8]:
        "a mount caches the old results of a repeated batch";
    REPLACED_FILE_NOT_NOTICED in [exact_caches 20]:
        "other mounts get no notice of the file that a rename has replaced";
    HOLD_KEEPS_NAMES_INSIDE in [share_races 8]:
        "other mounts keep the names in a directory whose lease a mount takes";
    UNCONFIRMED_SUCCESSOR_ACTS in [failed_takeovers 20]:
        "a successor uses the session before it has confirmed the handover, so there is no way back";
    LATE_ANSWER_RENEWS_NAME in [share_races 6]:
        "a name expires in the kernel before a late thread has applied the answer that renews it";
    EARLY_ANSWER_BEFORE_HOLD_SETTLED in [share_races 8]:
        "a mount answers early before the others know that it holds the directory";
    CHMOD_SHOWS_OLD_SIZE in [late_chmod 20]:
        "the answer to a chmod gives the kernel the size from before another mount's change";
    NEW_LEADER_FORGETS_SHARES in [exact_caches 300]:
        "a new leader does not wait for mounts that rely on shares of the old one";
    SHARES_DROPPED_WITHOUT_NOTICE in [share_races 8]:
        "changes do not wait for a mount whose shares the leader has taken back";
    KERNEL_KEEPS_LAPSED_SHARES in [share_races 8]:
        "the kernel keeps its caches on a mount that reaches no leader";
    NOTICE_ACKNOWLEDGED_BEFORE_KERNEL in [exact_caches 20]:
        "a mount acknowledges a notice before the kernel has dropped names and pages";
    NOTICE_OVERTAKES_LOOKUP in [share_races 8]:
        "the kernel applies the answer to a lookup after it was told to drop the inode";
    NOTICE_WAITS_FOR_LOCKED_DIR in [share_races 8]:
        "two mounts wait for each other's notices while calls keep a directory locked";
    DROPPED_NAME_STILL_USED in [share_races 8]:
        "an open uses a removed name that the kernel has not dropped yet";
    RENAME_LOSES_PROMISE in [share_races 8]:
        "a mount forgets that the kernel has cached a name that it has renamed";
    NOTICE_LEAVES_PAGES in [share_races 8]:
        "a mapping keeps its old pages after the notice of another mount's write";
    PAGE_READ_USES_OLD_EXTENTS in [share_races 8]:
        "a mapping gets its pages from extents that another mount has replaced";
    DROP_HIDES_NEW_SIZE in [descriptors 12]:
        "the kernel keeps its old size of a file that another mount has extended";
    IGNORED_END_SHOWS_ZEROS in [emptied_log 8, exact_caches 20]:
        "a read beside another mount's truncation gets an end that the kernel ignores";
    SKIPPED_READ_KEEPS_OLD_BYTES in [share_races 8]:
        "a read that a drop has left out fills its pages with bytes from before the change";
    UNCONFIRMED_PAGES_KEPT in [share_races 8]:
        "open files keep their pages on a mount that reaches no master";
    PAGES_FILLED_WITHOUT_SHARE in [share_races 8]:
        "a mount whose shares have lapsed fills pages that no notice will end";
    APPEND_UNCOVERS_ZEROS in [emptied_log 8]:
        "an append raises the kernel's size over the zeros of a read that it has waited for";
    REREAD_PAGE_MISSES_WRITE in [share_races 8]:
        "a page keeps what was read into it between a drop and the arrival of a write";
    LATE_ENTRIES_STAY_LISTED in [share_races 8]:
        "the kernel keeps entries that it has added to a listing after its drop";
    OLD_LISTING_KEPT in [share_races 8]:
        "the kernel keeps its cached listing of a directory that has changed";
    CUT_BYTES_REAPPEAR in [share_races 8]:
        "a write behind the end of a file uncovers bytes that were cut off";
    OWN_CUT_SHOWN_AFTER_OTHERS in [cut_twice 8]:
        "a read gets bytes that its mount has cut off, after another mount has cut the file too";
    NEW_LEASE_KEEPS_OLD_XATTRS in [xattrs_before_lease 8]:
        "a new lease makes extended attributes valid that another mount has changed";
    MAPPING_STALE_WITHOUT_NOTICE in [programs 60]:
        "a mapping never shows another mount's writes on a mount without shares";
    SUCCESSOR_LACKS_DIRTY_BYTES in [takeovers 40]:
        "a mount is handed over without the bytes that programs have written just before the pause";
    SUCCESSOR_FORGETS_LOCKS in [takeovers 40]:
        "the new process of a mount does not know which locks its programs have";
    SUCCESSOR_FORGETS_PAGES in [takeovers 40]:
        "the new process of a mount does not know that the kernel has pages of a file";
    SUCCESSOR_TRUNCATES_WITHOUT_SHARE in [cut_after_takeover 4, takeovers 100]:
        "after a takeover, a failed direct write undoes the truncation of another mount";
    SUCCESSOR_DROPS_PAGES_BEFORE_WATCH in [pages_after_takeover 8]:
        "the new process of a mount drops the pages of open files instead of waiting for its shares";
    REPEATED_NOTICE_DROPS_PAGES in [pages_after_takeover 8]:
        "the new process of a mount drops pages for a notice that the old one has carried out";
    PROMISES_OUTLIVE_THEIR_MOUNT in [takeovers 40]:
        "the kernel keeps names for which only the old process of a mount would get notices";
    PURGE_OF_CUTS_ENDS_LINGERING in [cut_then_removed 10]:
        "the purge of a truncation frees a file that has just been removed, under a mount that has just opened it";
    REMOVAL_COUNTS_TWICE in [linked_after_unlink 5]:
        "the kernel takes a file that has lost one of two names for one without a name";
    FORGOTTEN_NAME_COUNTS_TWICE in [linked_after_unlink 20]:
        "the kernel counts a removal twice if the client's cache has dropped the name";
    STAND_IN_COUNTS_REMOVAL in [linked_after_unlink 20]:
        "a file keeps its link count if a rename has replaced a stand-in for one of its names";
    SLOW_REMOVAL_COUNTS_TWICE in [linked_after_slow_unlink 2]:
        "the kernel counts the removal of a name twice if the removal waits for a stopped mount";
    SUCCESSOR_FORGETS_LOST_LOCK in [takeovers 200]:
        "after a takeover a descriptor writes although its lock was lost";
    RENAME_WINS_TWICE in [racing_programs 4]:
        "a rename succeeds without the mount, because the kernel has found one inode under both names";
    FRESH_NAME_STAYS_DOUBTFUL in [link_removed_unseen 8]:
        "an open gets a second ESTALE after another mount has removed another name of its file";
    REPEATED_CALL_GETS_STAND_IN in [replaced_between_lookups 2]:
        "a call fails on a file that another mount has replaced, if the mount cannot see system calls";
    SECOND_LOOKUP_GETS_STAND_IN in [replaced_between_lookups 2]:
        "a repeated open fails if the file is replaced again after the kernel has revalidated its name";
    SLOW_WALK_IS_NOT_FRESH in [slow_repeat_unseen 8]:
        "a repeated open fails if it has waited for a lock, and another directory is being replaced";
    ENDED_WALK_TRUSTS_RENAME in [rename_after_failed_open 4]:
        "a rename succeeds twice if it has looked its source up after a call that ended unseen";
    ENDED_CALL_HIDES_CACHED_SOURCE in [rename_after_failed_open 2]:
        "a rename succeeds twice if it takes its source from the cache after a call that ended unseen";
    LATE_ANSWER_RENEWS_FORMER_NAME in [rename_after_late_answer 4]:
        "a rename succeeds twice, because a stalled thread has renewed its source after the expiry";
    MANY_LINKS_HIDE_SOURCE in [rename_beside_links 4]:
        "a rename succeeds twice, because the mount has forgotten its source among the file's links";
    SUCCESSOR_FORGETS_SOURCE in [rename_after_new_process 2]:
        "a rename succeeds twice, because the kernel has cached its source before a takeover";
    UNKNOWN_NAME_IS_SOURCE in [rename_after_old_version 2]:
        "a rename succeeds twice after a takeover from a version that passes no names on";
    UNSEEN_RENAME_FINDS_SOURCE in [rename_after_old_version 2]:
        "after such a takeover, a rename succeeds twice if the mount cannot see its system call";
    UNKNOWN_NAME_ENDS_ON_TIME in [rename_after_old_version 2]:
        "after such a takeover, a rename succeeds twice if the lookup of its target is slow";
    SUCCESSOR_FORGETS_DIRECTORY_NAME in [rename_after_old_version 2]:
        "after such a takeover, the rename of a directory succeeds twice";
    SECOND_TAKEOVER_LOSES_UNKNOWN_NAMES in [rename_after_old_version 2]:
        "a rename succeeds twice if another takeover follows such a takeover at once";
    SECOND_ATTEMPT_MEETS_UNKNOWN_NAME in [rename_after_old_version 8]:
        "after such a takeover, the open of a renamed file fails with ESTALE";
    WAITS_FOR_UNKNOWN_NAMES_ADD_UP in [rename_after_old_version 4]:
        "after such a takeover, each rename in a busy directory adds to the delay of the others";
    KEPT_NAME_IS_SOURCE in [names_kept_through_crash 4]:
        "a rename succeeds twice, because the kernel has kept its source through a crash";
    PROMISE_OUTLIVES_CRASH in [names_kept_through_crash 4]:
        "the kernel shows stale names and attributes for minutes after a crash of the mount";
    CRASH_HIDES_SOURCE in [rename_after_new_process 2]:
        "a rename succeeds twice, because it has begun before the mount was restarted after a crash";
    PRUNING_HIDES_SOURCE in [rename_after_pruning 4]:
        "a rename succeeds twice, because the mount has pruned the record of its promised source";
    REPEATED_WALK_GETS_STAND_IN in [deployment_unseen 4]:
        "a repeated open fails if both its file and a directory in its path were renamed";
    OLD_KERNEL_KEEPS_FORMER_NAME in [replaced_unseen 4]:
        "a rename succeeds twice on a kernel that cannot expire names";
    OPEN_PASSES_REPLACED_DIR in [racing_programs 8]:
        "an open passes a replaced directory whose name the kernel has not dropped yet";
};
