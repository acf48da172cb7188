//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    BRUSQUE in [names_made_anew 6]:
        "a removed file is purged before another mount can pin it";
    M46 in [append_turns 20]:
        "O_APPEND writes go to an end that was cached";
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
    TAIL in [growing_file 100]:
        "the kernel keeps the page with the old end of a file that has grown";
    LOOSE in [holder_cut_off 4]:
        "a mount gives a file back before it has written back what the file holds";
    BLINDEARLY in [leases 60]:
        "a mount answers early although it does not know what an earlier operation does";
    OVERTAKE in [leases 20]:
        "a mount asks the masters about a file before they know its latest changes";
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
};
