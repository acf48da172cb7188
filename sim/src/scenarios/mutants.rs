//! The planted bugs: what each wrong version does, and which scenarios must catch it within how many seeds.
//!
//! A bug is in the sources as `guard!(LABEL, condition)`, or as a patch in `sim/planted` if it needs code of its own.
//! The test suite looks for each guard in the first scenario that is listed for it. `mooseng-sim bank` looks for all
//! bugs.

use crate::harness::Planted;

/// Every planted bug.
pub const ALL: &[Planted] = &[
    Planted {
        bug: "NOSYNC",
        about: "a server acknowledges a record before its fsync",
        hunted_in: &[("journal", 20)],
    },
    Planted {
        bug: "M01",
        about: "a master acknowledges log entries before their fsync",
        hunted_in: &[("raft_chaos", 20), ("wal_model", 20)],
    },
    Planted {
        bug: "M02",
        about: "a master grants a vote before the vote is synced",
        hunted_in: &[("raft_chaos", 20), ("wal_model", 20)],
    },
    Planted {
        bug: "M03",
        about: "a master writes its vote after log entries that wait for their turn",
        hunted_in: &[("raft_chaos", 20)],
    },
    Planted {
        bug: "M08",
        about: "a restarted master applies its whole log, committed or not",
        hunted_in: &[("raft_chaos", 60), ("deposed_leader", 20)],
    },
    Planted {
        bug: "M09",
        about: "recovery accepts a torn record at the end of the log",
        hunted_in: &[("wal_model", 20)],
    },
    Planted {
        bug: "M10",
        about: "recovery cuts a damaged log as if its tail were torn",
        hunted_in: &[("wal_faults", 20)],
    },
    Planted {
        bug: "M11",
        about: "a new log segment's name is not synced",
        hunted_in: &[("wal_model", 20)],
    },
    Planted {
        bug: "M12",
        about: "a checkpoint is published before its fsync",
        hunted_in: &[("tables_model", 6)],
    },
    Planted {
        bug: "M13",
        about: "a snapshot says that it holds one entry more than it does",
        hunted_in: &[("raft_chaos", 20)],
    },
    Planted {
        bug: "M14",
        about: "a master keeps its old membership after a snapshot",
        hunted_in: &[("damage_chaos", 20), ("members_chaos", 10)],
    },
    Planted {
        bug: "M15",
        about: "the log is purged beyond the durable checkpoint",
        hunted_in: &[("raft_chaos", 20)],
    },
    Planted {
        bug: "M16",
        about: "a deposed leader answers reads without asking a majority",
        hunted_in: &[("namespace_chaos", 60), ("deposed_leader", 20)],
    },
    Planted {
        bug: "M18",
        about: "a restarted leader answers reads before it has applied its log",
        hunted_in: &[("deposed_leader", 20)],
    },
    Planted {
        bug: "M19",
        about: "apply reads the machine's clock",
        hunted_in: &[("raft_chaos", 20), ("namespace_model", 20)],
    },
    Planted {
        bug: "M20",
        about: "a master whose directory was wiped comes back under its old number",
        hunted_in: &[("damage_chaos", 50), ("members_chaos", 10)],
    },
    Planted {
        bug: "M21",
        about: "a chunkserver acknowledges a sync without fsync",
        hunted_in: &[("cluster_chaos", 10)],
    },
    Planted {
        bug: "M22",
        about: "a chunkserver takes a failed fsync for a success",
        hunted_in: &[("store_model", 20), ("damage_chaos", 60)],
    },
    Planted {
        bug: "M23",
        about: "a client uses blocks without checking their CRC",
        hunted_in: &[("damage_chaos", 60)],
    },
    Planted {
        bug: "M24",
        about: "a block's CRC does not cover which chunk and block it is",
        hunted_in: &[("store_model", 20)],
    },
    Planted {
        bug: "M25",
        about: "a replica is sealed at its own length instead of the committed one",
        hunted_in: &[("store_model", 20), ("damage_chaos", 20)],
    },
    Planted {
        bug: "M26",
        about: "operations and extents of an ended session are accepted",
        hunted_in: &[("namespace_model", 20), ("cut_off", 10)],
    },
    Planted {
        bug: "M27",
        about: "parity is computed from a stale buffer",
        hunted_in: &[("erasure_model", 20), ("erasure_chaos", 20)],
    },
    Planted {
        bug: "M28",
        about: "a client takes one shard of a chunk for another",
        hunted_in: &[("erasure_chaos", 30)],
    },
    Planted {
        bug: "M29",
        about: "a chunk that files still refer to is deleted",
        hunted_in: &[("namespace_model", 20)],
    },
    Planted {
        bug: "M30",
        about: "repair counts replicas on dead chunkservers",
        hunted_in: &[("placement_model", 20), ("damage_chaos", 50)],
    },
    Planted {
        bug: "M31",
        about: "a rebuild copies damaged blocks",
        hunted_in: &[("rotten_source", 8)],
    },
    Planted {
        bug: "M32",
        about: "a scrub finds damage and does not report it",
        hunted_in: &[("damage_chaos", 60)],
    },
    Planted {
        bug: "M33",
        about: "a punched hole is one block too long",
        hunted_in: &[("store_model", 20), ("cluster_chaos", 20)],
    },
    Planted {
        bug: "DREAMER",
        about: "a leader whose clock is wrong continues to lead",
        hunted_in: &[("wrong_clock", 0)],
    },
    Planted {
        bug: "DRIFTER",
        about: "a commit that waited is sent in the client's next session",
        hunted_in: &[("cut_off", 4)],
    },
    Planted {
        bug: "MUM",
        about: "a chunk whose sync failed is not reported to the masters",
        hunted_in: &[("servers_fail", 20)],
    },
    Planted {
        bug: "CHILDCLOSE",
        about: "fsync succeeds after a failed write-back that only a close has reported",
        hunted_in: &[("error_reporting", 8)],
    },
    Planted {
        bug: "SHRUG",
        about: "a file whose bytes were lost replaces a good one by rename",
        hunted_in: &[("frozen_close", 8)],
    },
    Planted {
        bug: "M54",
        about: "the leader raises the apply rules before every master knows them",
        hunted_in: &[("upgrade", 4)],
    },
    Planted {
        bug: "BRUSQUE",
        about: "a removed file is purged before another mount can pin it",
        hunted_in: &[("made_anew", 6)],
    },
    Planted {
        bug: "M34",
        about: "an append that met a full disk leaves half of its bytes",
        hunted_in: &[("store_model", 20)],
    },
    Planted {
        bug: "M35",
        about: "two shards are placed in one failure domain",
        hunted_in: &[("placement_model", 20)],
    },
    Planted {
        bug: "M36",
        about: "the client drops dirty bytes after a failed write-back",
        hunted_in: &[("error_reporting", 8)],
    },
    Planted {
        bug: "M37",
        about: "fsync succeeds after a failed write-back",
        hunted_in: &[("error_reporting", 8)],
    },
    Planted {
        bug: "M38",
        about: "fsync returns before the extents are committed",
        hunted_in: &[("fsync_errors", 4), ("cluster_chaos", 60)],
    },
    Planted {
        bug: "M39",
        about: "a repeated operation is applied twice",
        hunted_in: &[("raft_chaos", 20), ("namespace_model", 20), ("namespace_chaos", 20)],
    },
    Planted {
        bug: "M40",
        about: "a snapshot leaves out the replies to earlier operations",
        hunted_in: &[("raft_chaos", 20)],
    },
    Planted {
        bug: "M43",
        about: "a rename adds the new name and leaves the old one",
        hunted_in: &[("namespace_model", 20), ("namespace_chaos", 20)],
    },
    Planted {
        bug: "M44",
        about: "a directory can be moved into its own subtree",
        hunted_in: &[("namespace_model", 20), ("namespace_chaos", 20)],
    },
    Planted {
        bug: "M45",
        about: "two pages of a listing overlap by one entry",
        hunted_in: &[("namespace_model", 20), ("namespace_chaos", 20)],
    },
    Planted {
        bug: "M46",
        about: "O_APPEND writes go to an end that was cached",
        hunted_in: &[("append_turns", 20)],
    },
    Planted {
        bug: "M47",
        about: "a removed file's data is freed while a mount has it open",
        hunted_in: &[("namespace_model", 20), ("namespace_chaos", 20)],
    },
    Planted {
        bug: "HALF",
        about: "a chunkserver answers a failed append as if its disk were full",
        hunted_in: &[("damage_chaos", 60)],
    },
    Planted {
        bug: "LOGEIO",
        about: "a master takes a failed fsync of its log for a success",
        hunted_in: &[("wal_faults", 20), ("damage_chaos", 60)],
    },
    Planted {
        bug: "TABLE",
        about: "an unreadable CRC table counts as an empty one",
        hunted_in: &[("store_model", 20)],
    },
    Planted {
        bug: "WALL",
        about: "a leader measures silence by the wall clock",
        hunted_in: &[("frame_chaos", 60)],
    },
    Planted {
        bug: "ONCE",
        about: "the vote is stored once instead of twice",
        hunted_in: &[("wal_faults", 20)],
    },
    Planted {
        bug: "REBOOT",
        about: "a restarted chunkserver confirms appends of its earlier start",
        hunted_in: &[("servers_fail", 10)],
    },
    Planted {
        bug: "UNMAPPED",
        about: "a hole is punched before the map of holes is durable",
        hunted_in: &[("store_model", 20)],
    },
    Planted {
        bug: "UNPROVEN",
        about: "a rebuilt replica is not read back before its commit",
        hunted_in: &[("store_model", 20)],
    },
    Planted {
        bug: "AFTERMATH",
        about: "bytes that a truncation removed are committed after it",
        hunted_in: &[("late_cut", 4)],
    },
    Planted {
        bug: "OVERREACH",
        about: "an inline piece is moved to a chunk over newer content",
        hunted_in: &[("synced_log", 20)],
    },
    Planted {
        bug: "STRAY",
        about: "a replica counts as deleted although its chunkserver did not answer",
        hunted_in: &[("members_chaos", 60)],
    },
    Planted {
        bug: "FORSAKEN",
        about: "a chunkserver that chunks still need can be removed",
        hunted_in: &[("burnt_down", 4)],
    },
    Planted {
        bug: "STANDIN",
        about: "the chunkserver at an address is taken for the one that was there before",
        hunted_in: &[("another_disk", 8)],
    },
    Planted {
        bug: "TWINS",
        about: "two changes of a file's content in the same instant get the same mtime",
        hunted_in: &[("namespace_model", 20)],
    },
    Planted {
        bug: "GAP",
        about: "a batch of a session is applied before an earlier one",
        hunted_in: &[("namespace_model", 20)],
    },
    Planted {
        bug: "UNDEAD",
        about: "a deleted row is read from the level below",
        hunted_in: &[("raft_chaos", 20)],
    },
    Planted {
        bug: "PUTBACK",
        about: "bytes of a failed write-back replace newer ones",
        hunted_in: &[("written_again", 4)],
    },
    Planted {
        bug: "GHOSTLOCK",
        about: "a program whose lock ended with its session goes on writing to the file",
        hunted_in: &[("locks", 20)],
    },
    Planted {
        bug: "STALELOCK",
        about: "a program that gets a lock reads what the kernel had cached before",
        hunted_in: &[("locks", 20)],
    },
    Planted {
        bug: "EARLYFREE",
        about: "a lock ends before the data that was written under it is committed",
        hunted_in: &[("locks", 20)],
    },
    Planted {
        bug: "DEAFLOCK",
        about: "a client is told only once that it has got a lock, and the answer may be lost",
        hunted_in: &[("locks", 20)],
    },
    Planted {
        bug: "DEADLEASE",
        about: "what an ended session held stays held",
        hunted_in: &[("leases", 20), ("namespace_model", 20)],
    },
    Planted {
        bug: "MIDDLE",
        about: "operations are applied that follow a failed one, which a program took for done",
        hunted_in: &[("leases", 20), ("namespace_model", 20)],
    },
    Planted {
        bug: "RECALLONCE",
        about: "a holder is told only once that others want an inode, and the answer may be lost",
        hunted_in: &[("holder_cut_off", 4)],
    },
    Planted {
        bug: "SHORTSEAL",
        about: "a replica that the seal finds too short is not replaced",
        hunted_in: &[("sealed_short", 4)],
    },
    Planted {
        bug: "ZEROS",
        about: "the kernel gets a short answer for pages of a file that is being truncated",
        hunted_in: &[("programs", 12)],
    },
    Planted {
        bug: "ENDLESS",
        about: "a listing also has the names that were added after it began",
        hunted_in: &[("programs", 12)],
    },
    Planted {
        bug: "STALEPATH",
        about: "the second attempt of a call uses the same outdated names as the first one",
        hunted_in: &[("programs", 12)],
    },
    Planted {
        bug: "LOCKSTAY",
        about: "the locks of a dead session stay",
        hunted_in: &[("locks", 12)],
    },
    Planted {
        bug: "LOCKBARGE",
        about: "of the requests that wait for a lock, the newest one gets it first",
        hunted_in: &[("locks", 12)],
    },
    Planted {
        bug: "LOCKTWIN",
        about: "a shared and an exclusive lock count as compatible",
        hunted_in: &[("locks", 12)],
    },
    Planted {
        bug: "DEADFILE",
        about: "open(2) finds a removed file, although its name leads to a new one",
        hunted_in: &[("programs", 20)],
    },
    Planted {
        bug: "DEADDIR",
        about: "a call in a directory that another mount has made anew ends in ENOENT",
        hunted_in: &[("programs", 20)],
    },
    Planted {
        bug: "DEADLIST",
        about: "a directory that another mount has made anew is listed as empty",
        hunted_in: &[("programs", 60)],
    },
    Planted {
        bug: "NOHEIR",
        about: "a file is not found in a directory that another mount has made anew",
        hunted_in: &[("programs", 60)],
    },
    Planted {
        bug: "INVAIN",
        about: "chmod and others change a removed file instead of the new one",
        hunted_in: &[("programs", 20)],
    },
    Planted {
        bug: "ONETRY",
        about: "a call that has reached a removed file fails instead of being repeated",
        hunted_in: &[("programs", 20)],
    },
    Planted {
        bug: "UNPINNED",
        about: "a mount does not tell the masters which files it has open",
        hunted_in: &[("programs", 60)],
    },
    Planted {
        bug: "RESTAMP",
        about: "written bytes get the time of their commit instead of that of the write",
        hunted_in: &[("programs", 20)],
    },
    Planted {
        bug: "OWNCLOCK",
        about: "a mount dates writes by its own clock instead of the leader's",
        hunted_in: &[("programs", 60)],
    },
    Planted {
        bug: "TURNEDAWAY",
        about: "a call fails with EAGAIN while many others wait for the masters",
        hunted_in: &[("programs", 20)],
    },
    Planted {
        bug: "SETUID",
        about: "stat shows setuid and setgid until the write that clears them is committed",
        hunted_in: &[("programs", 6)],
    },
    Planted {
        bug: "CAPABLE",
        about: "a file keeps its capabilities until a write to it is committed",
        hunted_in: &[("programs", 6)],
    },
    Planted {
        bug: "LONGNAME",
        about: "a name that is too long counts as absent instead of being refused",
        hunted_in: &[("programs", 20)],
    },
    Planted {
        bug: "DOTDOT",
        about: "a listing shows the directory itself as its parent",
        hunted_in: &[("programs", 6)],
    },
    Planted {
        bug: "OVERTAKEN",
        about: "attributes that overtake the answer to an own change void all cached names",
        hunted_in: &[("programs", 60)],
    },
    Planted {
        bug: "REREAD",
        about: "after a seek in a listing the masters are asked for names that are cached",
        hunted_in: &[("programs", 6)],
    },
    Planted {
        bug: "ASKAGAIN",
        about: "a mount does not cache that a file lacks an extended attribute",
        hunted_in: &[("programs", 6)],
    },
    Planted {
        bug: "TAIL",
        about: "the kernel keeps the page with the old end of a file that has grown",
        hunted_in: &[("growing", 100)],
    },
    Planted {
        bug: "LOOSE",
        about: "a mount gives a file back before it has written back what the file holds",
        hunted_in: &[("holder_cut_off", 4)],
    },
    Planted {
        bug: "BLINDEARLY",
        about: "a mount answers early although it does not know what an earlier operation does",
        hunted_in: &[("leases", 60)],
    },
    Planted {
        bug: "OVERTAKE",
        about: "a mount asks the masters about a file before they know its latest changes",
        hunted_in: &[("leases", 20)],
    },
    Planted {
        bug: "TOUCHY",
        about: "a session ends because another mount has removed a file that was being changed",
        hunted_in: &[("namespace_model", 20)],
    },
    Planted {
        bug: "GATECRASH",
        about: "a mount of an older version is let in while others still hold inodes",
        hunted_in: &[("leases", 60)],
    },
    Planted {
        bug: "CARRIED",
        about: "an operation that was answered early is sent in the next session of the mount",
        hunted_in: &[("holder_cut_off", 4)],
    },
    Planted {
        bug: "SEVERED",
        about: "a session ends, and an operation is carried out that followed lost ones",
        hunted_in: &[("holder_cut_off", 4)],
    },
    Planted {
        bug: "HASTY",
        about: "fsync of a file without new data does not wait for names that were made before",
        hunted_in: &[("holder_cut_off", 4)],
    },
    Planted {
        bug: "HOLLOW",
        about: "a new file gets the name of an old one before its data is stored",
        hunted_in: &[("holder_cut_off", 4)],
    },
    Planted {
        bug: "TRUSTING",
        about: "a mount that cannot reach the masters relies on what it holds for minutes",
        hunted_in: &[("holder_cut_off", 4)],
    },
    Planted {
        bug: "NOMARGIN",
        about: "a leader's lease leaves no margin for clocks of different speeds",
        hunted_in: &[("leader_lease", 20)],
    },
    Planted {
        bug: "CLINGING",
        about: "a leader keeps its lease while it hands over",
        hunted_in: &[("leader_lease", 20)],
    },
    Planted {
        bug: "REBORN",
        about: "a master stands for election right after its restart",
        hunted_in: &[("leader_lease", 6)],
    },
    Planted {
        bug: "NOPREVOTE",
        about: "a master stands for election without asking the others first",
        hunted_in: &[("leader_lease", 2)],
    },
    Planted {
        bug: "HURRIED",
        about: "a majority must confirm each read within one heartbeat interval, as in openraft",
        hunted_in: &[("far_masters", 3)],
    },
    Planted {
        bug: "TWOFAR",
        about: "two entries are in flight although the majority is far",
        hunted_in: &[("far_masters", 2)],
    },
    Planted {
        bug: "HUDDLE",
        about: "one region gets all shards of a class that is to survive it",
        hunted_in: &[("region_burns", 4)],
    },
    Planted {
        bug: "MASSGRAVE",
        about: "the chunkservers of a silent region are declared dead",
        hunted_in: &[("region_burns", 6)],
    },
    Planted {
        bug: "AGELESS",
        about: "a follower takes its state for as new as an index that it has not applied",
        hunted_in: &[("region_names", 60)],
    },
    Planted {
        bug: "AMNESIA",
        about: "a follower answers from an older state than the mount has seen",
        hunted_in: &[("nearest_master", 4)],
    },
    Planted {
        bug: "HEARSAY",
        about: "a deposed leader confirms an index, and its follower trusts it",
        hunted_in: &[("nearest_master", 4)],
    },
    Planted {
        bug: "YOUTH",
        about: "the time to live of an answer ignores its age",
        hunted_in: &[("nearest_master", 4)],
    },
    Planted {
        bug: "NOTYET",
        about: "a follower's word shows that a name is absent",
        hunted_in: &[("nearest_master", 4)],
    },
    Planted {
        bug: "UNLISTED",
        about: "a follower's listing shows that a name is absent",
        hunted_in: &[("nearest_master", 4)],
    },
    Planted {
        bug: "UNTOLD",
        about: "the leader takes itself for the only master that tells names",
        hunted_in: &[("nearest_master", 4)],
    },
    Planted {
        bug: "UNSHOWN",
        about: "status leaves open chunks out of what is behind",
        hunted_in: &[("region_copies", 8)],
    },
    Planted {
        bug: "LATECOPY",
        about: "a copy that is made later counts for a synced write that must survive a region",
        hunted_in: &[("region_copies", 24)],
    },
    Planted {
        bug: "MERGER",
        about: "masters of two epochs take entries from each other",
        hunted_in: &[("alone", 8)],
    },
    Planted { bug: "SAMEIDS", about: "a new epoch gives ids again", hunted_in: &[("alone", 8)] },
    Planted {
        bug: "NOSTALGIA",
        about: "a mount keeps bytes of the other history",
        hunted_in: &[("alone", 8)],
    },
    Planted {
        bug: "PRETENDER",
        about: "a process follows any single master that claims a new epoch",
        hunted_in: &[("alone", 8)],
    },
    Planted {
        bug: "ANYONE",
        about: "the masters answer a key that they do not know",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "ALLOPEN",
        about: "the name of an export suffices although the export has a key",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "ANYWHERE",
        about: "an export serves addresses outside of its networks",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "HIJACK",
        about: "a mount may use the session of another export",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "OLDKEY",
        about: "the key of a removed export stays admitted",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "OLDGRANT",
        about: "a session keeps its rights when those of its export change",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "READWRITE",
        about: "a read-only export may change files",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "PRIVILEGED",
        about: "an export that squashes root may make setuid files and devices",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "ROOTPASSES",
        about: "squashed root passes the check of modes",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "TRESPASS",
        about: "an operation may change an inode of another volume",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "PEEK",
        about: "a query may name an inode of another volume",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "UPWARDS",
        about: "the parent of an export's root is shown",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "ANYCHUNK",
        about: "a mount gets tickets for chunks of another volume",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "CROSSING",
        about: "a rename may leave its volume",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "MIXED",
        about: "a file may have bytes in a chunk of another volume",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "NOTICKET",
        about: "a chunkserver takes any ticket",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "ANYRIGHT",
        about: "a ticket for reading is good for writing",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "FOREVER",
        about: "the leader never draws a new ticket key",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "NOTNOW",
        about: "a ticket key that is withdrawn stays good for one more period",
        hunted_in: &[("rights", 20)],
    },
    Planted {
        bug: "ANYMASTER",
        about: "a chunkserver obeys a key that is not in its roster",
        hunted_in: &[("old_keys", 4)],
    },
    Planted {
        bug: "ONEVOICE",
        about: "a process believes the roster of a single master",
        hunted_in: &[("old_keys", 4)],
    },
    Planted {
        bug: "IMPOSTOR",
        about: "a process calls a master whose key is not in its roster",
        hunted_in: &[("old_keys", 4)],
    },
    Planted {
        bug: "SAMEROOT",
        about: "the root stays when a master is removed",
        hunted_in: &[("old_keys", 4)],
    },
    Planted {
        bug: "OLDTOKEN",
        about: "a token stays good after it was rotated away",
        hunted_in: &[("old_keys", 4)],
    },
    Planted {
        bug: "OLDDISK",
        about: "a chunkserver keeps the key that a discarded disk has",
        hunted_in: &[("old_keys", 4)],
    },
    Planted {
        bug: "SELFMADE",
        about: "a new master votes without the word of an administrator",
        hunted_in: &[("old_keys", 4)],
    },
];
