//! The planted bugs: what each wrong version does, and which scenarios must catch it within how many seeds.
//!
//! A bug is in the sources as `guard!(LABEL, condition)`, or as a patch in `sim/planted` if it needs code of its own.
//! The test suite looks for each guard in the first scenario that is listed for it. `mooseng-sim bank` looks for all
//! bugs.

use crate::harness::Planted;

/// Makes the list from rows of the form `LABEL in [scenario seeds, ...]: "what the wrong version does";`.
macro_rules! planted {
    ($($bug:ident in [$($scenario:ident $seeds:literal),*]: $about:literal;)*) => {
        &[$(Planted {
            bug: stringify!($bug),
            about: $about,
            hunted_in: &[$((stringify!($scenario), $seeds)),*],
        }),*]
    };
}

/// Every planted bug.
pub const ALL: &[Planted] = planted! {
    NOSYNC in [journal 20]:
        "a server acknowledges a record before its fsync";
    M01 in [raft_chaos 20, wal_model 20]:
        "a master acknowledges log entries before their fsync";
    M02 in [raft_chaos 20, wal_model 20]:
        "a master grants a vote before the vote is synced";
    M03 in [raft_chaos 20]:
        "a master writes its vote after log entries that wait for their turn";
    M08 in [raft_chaos 60, deposed_leader 20]:
        "a restarted master applies its whole log, committed or not";
    M09 in [wal_model 20]:
        "recovery accepts a torn record at the end of the log";
    M10 in [wal_faults 20]:
        "recovery cuts a damaged log as if its tail were torn";
    M11 in [wal_model 20]:
        "a new log segment's name is not synced";
    M12 in [tables_model 6]:
        "a checkpoint is published before its fsync";
    M13 in [raft_chaos 20]:
        "a snapshot says that it holds one entry more than it does";
    M14 in [damage_chaos 20, members_chaos 10]:
        "a master keeps its old membership after a snapshot";
    M15 in [raft_chaos 20]:
        "the log is purged beyond the durable checkpoint";
    M16 in [namespace_chaos 60, deposed_leader 20]:
        "a deposed leader answers reads without asking a majority";
    M18 in [deposed_leader 20]:
        "a restarted leader answers reads before it has applied its log";
    M19 in [raft_chaos 20, namespace_model 20]:
        "apply reads the machine's clock";
    M20 in [damage_chaos 50, members_chaos 10]:
        "a master whose directory was wiped comes back under its old number";
    M21 in [cluster_chaos 10]:
        "a chunkserver acknowledges a sync without fsync";
    M22 in [store_model 20, damage_chaos 60]:
        "a chunkserver takes a failed fsync for a success";
    M23 in [damage_chaos 60]:
        "a client uses blocks without checking their CRC";
    M24 in [store_model 20]:
        "a block's CRC does not cover which chunk and block it is";
    M25 in [store_model 20, damage_chaos 20]:
        "a replica is sealed at its own length instead of the committed one";
    M26 in [namespace_model 20, cut_off 10]:
        "operations and extents of an ended session are accepted";
    M27 in [erasure_model 20, erasure_chaos 20]:
        "parity is computed from a stale buffer";
    M28 in [erasure_chaos 30]:
        "a client takes one shard of a chunk for another";
    M29 in [namespace_model 20]:
        "a chunk that files still refer to is deleted";
    M30 in [placement_model 20, damage_chaos 50]:
        "repair counts replicas on dead chunkservers";
    M31 in [rotten_source 8]:
        "a rebuild copies damaged blocks";
    M32 in [damage_chaos 60]:
        "a scrub finds damage and does not report it";
    M33 in [store_model 20, cluster_chaos 20]:
        "a punched hole is one block too long";
    DREAMER in [wrong_clock 0]:
        "a leader whose clock is wrong continues to lead";
    DRIFTER in [cut_off 4]:
        "a commit that waited is sent in the client's next session";
    MUM in [servers_fail 20]:
        "a chunk whose sync failed is not reported to the masters";
    CHILDCLOSE in [error_reporting 8]:
        "fsync succeeds after a failed write-back that only a close has reported";
    SHRUG in [frozen_close 8]:
        "a file whose bytes were lost replaces a good one by rename";
    M54 in [upgrade 4]:
        "the leader raises the apply rules before every master knows them";
    BRUSQUE in [made_anew 6]:
        "a removed file is purged before another mount can pin it";
    M34 in [store_model 20]:
        "an append that met a full disk leaves half of its bytes";
    M35 in [placement_model 20]:
        "two shards are placed in one failure domain";
    M36 in [error_reporting 8]:
        "the client drops dirty bytes after a failed write-back";
    M37 in [error_reporting 8]:
        "fsync succeeds after a failed write-back";
    M38 in [fsync_errors 4, cluster_chaos 60]:
        "fsync returns before the extents are committed";
    M39 in [raft_chaos 20, namespace_model 20, namespace_chaos 20]:
        "a repeated operation is applied twice";
    M40 in [raft_chaos 20]:
        "a snapshot leaves out the replies to earlier operations";
    M43 in [namespace_model 20, namespace_chaos 20]:
        "a rename adds the new name and leaves the old one";
    M44 in [namespace_model 20, namespace_chaos 20]:
        "a directory can be moved into its own subtree";
    M45 in [namespace_model 20, namespace_chaos 20]:
        "two pages of a listing overlap by one entry";
    M46 in [append_turns 20]:
        "O_APPEND writes go to an end that was cached";
    M47 in [namespace_model 20, namespace_chaos 20]:
        "a removed file's data is freed while a mount has it open";
    HALF in [damage_chaos 60]:
        "a chunkserver answers a failed append as if its disk were full";
    LOGEIO in [wal_faults 20, damage_chaos 60]:
        "a master takes a failed fsync of its log for a success";
    TABLE in [store_model 20]:
        "an unreadable CRC table counts as an empty one";
    WALL in [frame_chaos 60]:
        "a leader measures silence by the wall clock";
    ONCE in [wal_faults 20]:
        "the vote is stored once instead of twice";
    REBOOT in [servers_fail 10]:
        "a restarted chunkserver confirms appends of its earlier start";
    UNMAPPED in [store_model 20]:
        "a hole is punched before the map of holes is durable";
    UNPROVEN in [store_model 20]:
        "a rebuilt replica is not read back before its commit";
    AFTERMATH in [late_cut 4]:
        "bytes that a truncation removed are committed after it";
    OVERREACH in [synced_log 20]:
        "an inline piece is moved to a chunk over newer content";
    STRAY in [members_chaos 60]:
        "a replica counts as deleted although its chunkserver did not answer";
    FORSAKEN in [burnt_down 4]:
        "a chunkserver that chunks still need can be removed";
    STANDIN in [another_disk 8]:
        "the chunkserver at an address is taken for the one that was there before";
    TWINS in [namespace_model 20]:
        "two changes of a file's content in the same instant get the same mtime";
    GAP in [namespace_model 20]:
        "a batch of a session is applied before an earlier one";
    UNDEAD in [raft_chaos 20]:
        "a deleted row is read from the level below";
    PUTBACK in [written_again 4]:
        "bytes of a failed write-back replace newer ones";
    GHOSTLOCK in [locks 20]:
        "a program whose lock ended with its session goes on writing to the file";
    STALELOCK in [locks 20]:
        "a program that gets a lock reads what the kernel had cached before";
    EARLYFREE in [locks 20]:
        "a lock ends before the data that was written under it is committed";
    DEAFLOCK in [locks 20]:
        "a client is told only once that it has got a lock, and the answer may be lost";
    DEADLEASE in [leases 20, namespace_model 20]:
        "what an ended session held stays held";
    MIDDLE in [leases 20, namespace_model 20]:
        "operations are applied that follow a failed one, which a program took for done";
    RECALLONCE in [holder_cut_off 4]:
        "a holder is told only once that others want an inode, and the answer may be lost";
    SHORTSEAL in [sealed_short 4]:
        "a replica that the seal finds too short is not replaced";
    ZEROS in [programs 12]:
        "the kernel gets a short answer for pages of a file that is being truncated";
    ENDLESS in [programs 12]:
        "a listing also has the names that were added after it began";
    STALEPATH in [programs 12]:
        "the second attempt of a call uses the same outdated names as the first one";
    LOCKSTAY in [locks 12]:
        "the locks of a dead session stay";
    LOCKBARGE in [locks 12]:
        "of the requests that wait for a lock, the newest one gets it first";
    LOCKTWIN in [locks 12]:
        "a shared and an exclusive lock count as compatible";
    DEADFILE in [programs 20]:
        "open(2) finds a removed file, although its name leads to a new one";
    DEADDIR in [programs 20]:
        "a call in a directory that another mount has made anew ends in ENOENT";
    DEADLIST in [programs 60]:
        "a directory that another mount has made anew is listed as empty";
    NOHEIR in [programs 60]:
        "a file is not found in a directory that another mount has made anew";
    INVAIN in [programs 20]:
        "chmod and others change a removed file instead of the new one";
    ONETRY in [programs 20]:
        "a call that has reached a removed file fails instead of being repeated";
    UNPINNED in [programs 60]:
        "a mount does not tell the masters which files it has open";
    RESTAMP in [programs 20]:
        "written bytes get the time of their commit instead of that of the write";
    OWNCLOCK in [programs 60]:
        "a mount dates writes by its own clock instead of the leader's";
    TURNEDAWAY in [programs 20]:
        "a call fails with EAGAIN while many others wait for the masters";
    SETUID in [programs 6]:
        "stat shows setuid and setgid until the write that clears them is committed";
    CAPABLE in [programs 6]:
        "a file keeps its capabilities until a write to it is committed";
    LONGNAME in [programs 20]:
        "a name that is too long counts as absent instead of being refused";
    DOTDOT in [programs 6]:
        "a listing shows the directory itself as its parent";
    OVERTAKEN in [programs 60]:
        "attributes that overtake the answer to an own change void all cached names";
    REREAD in [programs 6]:
        "after a seek in a listing the masters are asked for names that are cached";
    ASKAGAIN in [programs 6]:
        "a mount does not cache that a file lacks an extended attribute";
    BYPASS in [programs 12]:
        "writes bypass the pages of a kernel that then keeps the outdated ones";
    FORGETFUL in [programs 12]:
        "a mount takes each FORGET for the end of the kernel's inode";
    SLEEPER in [next_session 4]:
        "a mount that wakes gives new bytes to the session that has expired meanwhile";
    TAIL in [growing 100]:
        "the kernel keeps the page with the old end of a file that has grown";
    LOOSE in [holder_cut_off 4]:
        "a mount gives a file back before it has written back what the file holds";
    BLINDEARLY in [leases 60]:
        "a mount answers early although it does not know what an earlier operation does";
    OVERTAKE in [leases 20]:
        "a mount asks the masters about a file before they know its latest changes";
    TOUCHY in [namespace_model 20]:
        "a session ends because another mount has removed a file that was being changed";
    GATECRASH in [leases 60]:
        "a mount of an older version is let in while others still hold inodes";
    CARRIED in [holder_cut_off 4]:
        "an operation that was answered early is sent in the next session of the mount";
    SEVERED in [holder_cut_off 4]:
        "a session ends, and an operation is carried out that followed lost ones";
    HASTY in [holder_cut_off 4]:
        "fsync of a file without new data does not wait for names that were made before";
    HOLLOW in [holder_cut_off 4]:
        "a new file gets the name of an old one before its data is stored";
    TRUSTING in [holder_cut_off 4]:
        "a mount that cannot reach the masters relies on what it holds for minutes";
    NOMARGIN in [leader_lease 20]:
        "a leader's lease leaves no margin for clocks of different speeds";
    CLINGING in [leader_lease 20]:
        "a leader keeps its lease while it hands over";
    REBORN in [leader_lease 6]:
        "a master stands for election right after its restart";
    NOPREVOTE in [leader_lease 2]:
        "a master stands for election without asking the others first";
    HURRIED in [far_masters 3]:
        "a majority must confirm each read within one heartbeat interval, as in openraft";
    TWOFAR in [far_masters 2]:
        "two entries are in flight although the majority is far";
    HUDDLE in [region_burns 4]:
        "one region gets all shards of a class that is to survive it";
    MASSGRAVE in [region_burns 6]:
        "the chunkservers of a silent region are declared dead";
    AGELESS in [region_names 60]:
        "a follower takes its state for as new as an index that it has not applied";
    AMNESIA in [nearest_master 4]:
        "a follower answers from an older state than the mount has seen";
    HEARSAY in [nearest_master 4]:
        "a deposed leader confirms an index, and its follower trusts it";
    YOUTH in [nearest_master 4]:
        "the time to live of an answer ignores its age";
    NOTYET in [nearest_master 4]:
        "a follower's word shows that a name is absent";
    UNLISTED in [nearest_master 4]:
        "a follower's listing shows that a name is absent";
    UNTOLD in [nearest_master 4]:
        "the leader takes itself for the only master that tells names";
    UNSHOWN in [region_copies 8]:
        "status leaves open chunks out of what is behind";
    LATECOPY in [region_copies 24]:
        "a copy that is made later counts for a synced write that must survive a region";
    MERGER in [alone 8]:
        "masters of two epochs take entries from each other";
    SAMEIDS in [alone 8]:
        "a new epoch gives ids again";
    NOSTALGIA in [alone 8]:
        "a mount keeps bytes of the other history";
    PRETENDER in [alone 8]:
        "a process follows any single master that claims a new epoch";
    ANYONE in [rights 20]:
        "the masters answer a key that they do not know";
    ALLOPEN in [rights 20]:
        "the name of an export suffices although the export has a key";
    ANYWHERE in [rights 20]:
        "an export serves addresses outside of its networks";
    HIJACK in [rights 20]:
        "a mount may use the session of another export";
    OLDKEY in [rights 20]:
        "the key of a removed export stays admitted";
    OLDGRANT in [rights 20]:
        "a session keeps its rights when those of its export change";
    READWRITE in [rights 20]:
        "a read-only export may change files";
    PRIVILEGED in [rights 20]:
        "an export that squashes root may make setuid files and devices";
    ROOTPASSES in [rights 20]:
        "squashed root passes the check of modes";
    TRESPASS in [rights 20]:
        "an operation may change an inode of another volume";
    PEEK in [rights 20]:
        "a query may name an inode of another volume";
    UPWARDS in [rights 20]:
        "the parent of an export's root is shown";
    ANYCHUNK in [rights 20]:
        "a mount gets tickets for chunks of another volume";
    SECRETCHUNK in [rights 20]:
        "a mount gets tickets for chunks of files that its export may not read";
    OVERRIDE in [rights 20]:
        "where root is squashed, every other caller may use the inodes of root";
    LIKEKEY in [rights 20]:
        "a key that was admitted like an export outlasts its removal";
    CROSSING in [rights 20]:
        "a rename may leave its volume";
    MIXED in [rights 20]:
        "a file may have bytes in a chunk of another volume";
    NOTICKET in [rights 20]:
        "a chunkserver takes any ticket";
    ANYRIGHT in [rights 20]:
        "a ticket for reading is good for writing";
    FOREVER in [rights 20]:
        "the leader never draws a new ticket key";
    NOTNOW in [rights 20]:
        "a ticket key that is withdrawn stays good for one more period";
    ANYMASTER in [old_keys 4]:
        "a chunkserver obeys a key that is not in its roster";
    ONEVOICE in [old_keys 4]:
        "a process believes the roster of a single master";
    IMPOSTOR in [old_keys 4]:
        "a process calls a master whose key is not in its roster";
    SAMEROOT in [old_keys 4]:
        "the root stays when a master is removed";
    OLDTOKEN in [old_keys 4]:
        "a token stays good after it was rotated away";
    OLDDISK in [old_keys 4]:
        "a chunkserver keeps the key that a discarded disk has";
    SELFMADE in [old_keys 4]:
        "a new master votes without the word of an administrator";
};
