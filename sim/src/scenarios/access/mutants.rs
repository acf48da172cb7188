//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    ANYONE in [export_rights 20]:
        "the masters answer a key that they do not know";
    ALLOPEN in [export_rights 20]:
        "the name of an export suffices although the export has a key";
    ANYWHERE in [export_rights 20]:
        "an export serves addresses outside of its networks";
    HIJACK in [export_rights 20]:
        "a mount may use the session of another export";
    OLDKEY in [export_rights 20]:
        "the key of a removed export stays admitted";
    OLDGRANT in [export_rights 20]:
        "a session keeps its rights when those of its export change";
    READWRITE in [export_rights 20]:
        "a read-only export may change files";
    PRIVILEGED in [export_rights 20]:
        "an export that squashes root may make setuid files and devices";
    ROOTPASSES in [export_rights 20]:
        "squashed root passes the check of modes";
    TRESPASS in [export_rights 20]:
        "an operation may change an inode of another volume";
    PEEK in [export_rights 20]:
        "a query may name an inode of another volume";
    UPWARDS in [export_rights 20]:
        "the parent of an export's root is shown";
    ANYCHUNK in [export_rights 20]:
        "a mount gets tickets for chunks of another volume";
    SECRETCHUNK in [export_rights 20]:
        "a mount gets tickets for chunks of files that its export may not read";
    OVERRIDE in [export_rights 20]:
        "where root is squashed, every other caller may use the inodes of root";
    LIKEKEY in [export_rights 20]:
        "a key that was admitted like an export outlasts its removal";
    CROSSING in [export_rights 20]:
        "a rename may leave its volume";
    MIXED in [export_rights 20]:
        "a file may have bytes in a chunk of another volume";
    NOTICKET in [export_rights 20]:
        "a chunkserver takes any ticket";
    ANYRIGHT in [export_rights 20]:
        "a ticket for reading is good for writing";
    FOREVER in [export_rights 20]:
        "the leader never draws a new ticket key";
    NOTNOW in [export_rights 20]:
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
