//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    UMASK_BINDS_UNDER_DEFAULT_ACL in [acls 4]:
        "the umask takes bits from a new inode's mode although its directory has a default ACL";
    INHERITED_ACL_CACHED_AS_ABSENT in [acls 4]:
        "a mount believes that an inode which it has created has no ACL";
    UNLISTED_MASTER_SIGNS_ITSELF in [lost_master_key 4]:
        "after a rotation, no process trusts the only master if it has lost its key just before";
    UNKNOWN_KEY_ANSWERED in [export_rights 20]:
        "the masters answer a key that they do not know";
    EXPORT_KEY_NOT_CHECKED in [export_rights 20]:
        "the name of an export suffices although the export has a key";
    EXPORT_NETWORKS_NOT_CHECKED in [export_rights 20]:
        "an export serves addresses outside of its networks";
    OTHER_EXPORT_SESSION_USED in [export_rights 20]:
        "a mount may use the session of another export";
    REMOVED_EXPORT_KEY_ADMITTED in [export_rights 20]:
        "the key of a removed export stays admitted";
    SESSION_KEEPS_OLD_RIGHTS in [export_rights 20]:
        "a session keeps its rights when those of its export change";
    READ_ONLY_EXPORT_WRITES in [export_rights 20]:
        "a read-only export may change files";
    SQUASHED_ROOT_MAKES_SETUID in [export_rights 20]:
        "an export that squashes root may make setuid files and devices";
    SQUASHED_ROOT_PASSES_MODES in [export_rights 20]:
        "squashed root passes the check of modes";
    OTHER_VOLUME_CHANGED in [export_rights 20]:
        "an operation may change an inode of another volume";
    OTHER_VOLUME_QUERIED in [export_rights 20]:
        "a query may name an inode of another volume";
    EXPORT_ROOT_PARENT_SHOWN in [export_rights 20]:
        "the parent of an export's root is shown";
    TICKET_FOR_OTHER_VOLUME in [export_rights 20]:
        "a mount gets tickets for chunks of another volume";
    TICKET_FOR_UNREADABLE_FILE in [export_rights 20]:
        "a mount gets tickets for chunks of files that its export may not read";
    ROOT_INODES_OPEN_TO_OTHERS in [export_rights 20]:
        "where root is squashed, every other caller may use the inodes of root";
    ADDED_KEY_OUTLASTS_EXPORT in [export_rights 20]:
        "a key that was admitted like an export outlasts its removal";
    RENAME_LEAVES_VOLUME in [export_rights 20]:
        "a rename may leave its volume";
    EXTENT_IN_OTHER_VOLUME in [export_rights 20]:
        "a file may have bytes in a chunk of another volume";
    TICKET_NOT_CHECKED in [export_rights 20]:
        "a chunkserver takes any ticket";
    READ_TICKET_WRITES in [export_rights 20]:
        "a ticket for reading is good for writing";
    TICKET_KEY_NEVER_ROTATED in [export_rights 20]:
        "the leader never draws a new ticket key";
    WITHDRAWN_TICKET_KEY_VALID in [export_rights 20]:
        "a ticket key that is withdrawn stays good for one more period";
    SERVER_OBEYS_UNLISTED_KEY in [old_keys 4]:
        "a chunkserver obeys a key that is not in its roster";
    SINGLE_ROSTER_BELIEVED in [old_keys 4]:
        "a process believes the roster of a single master";
    UNLISTED_MASTER_CALLED in [old_keys 4]:
        "a process calls a master whose key is not in its roster";
    MASTER_REMOVAL_KEEPS_ROOT in [old_keys 4]:
        "the root stays when a master is removed";
    MASTER_INVITATION_SERVES_TWICE in [invitations 4]:
        "the invitation of a master admits several";
    INVITATION_OUTLASTS_EXPORT in [invitations 4]:
        "an invitation to a removed export admits mounts to a later one of that name";
    INVITATION_OUTLASTS_OUTAGE in [invitations 4]:
        "an invitation does not expire while all masters are off";
    SET_BACK_PROLONGS_INVITATION in [invitations 4]:
        "an invitation lasts longer if the clocks are set back";
    READER_ADMINISTERS in [invitations 4]:
        "the key of a reader counts as an administrator's";
    ROTATED_TOKEN_VALID in [old_keys 4]:
        "a token stays good after it was rotated away";
    RETURNED_KEY_OVERWRITTEN in [old_keys 4]:
        "a chunkserver overwrites its latest key on a disk that it has started without";
    DISCARDED_DISK_KEY_KEPT in [old_keys 4]:
        "a chunkserver keeps the key that a discarded disk has";
    JOIN_KEEPS_TAKEN_INCARNATION in [old_keys 4]:
        "a new master asks for ever for the number that it got before it had its key";
    UNAPPROVED_MASTER_VOTES in [old_keys 4]:
        "a new master votes without the word of an administrator";
    ACL_DROPS_STICKY_BIT in [acls 20]:
        "an ACL of three entries clears the sticky bit";
};
