//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    CREATE_PUBLISHES_OLD_BUCKET in [publishing 1]:
        "CreateBucket with public-read publishes a private bucket that exists";
    SETTINGS_OVERWRITE_EACH_OTHER in [publishing 2]:
        "a change of tags brings back the ACL that another gateway has just replaced";
    WRITER_PUBLISHES in [publishing 1]:
        "a user who may only write publishes the owner's bucket or object";
    PUBLIC_URL_CHANGES_OWNER in [publishing 1]:
        "the order of the exports decides whose bucket answers a public URL";
    NEW_EXPORT_TAKES_URLS in [publishing 1]:
        "a gateway starts with a new export whose bucket replaces a public one";
    NEIGHBOURS_CLAIM_ONE_NAME in [publishing 1]:
        "a tenant publishes a neighbour's name through a gateway of its own";
    RESTORE_REOPENS_PRIVATE_KEY in [restored_buckets 1]:
        "cp -a or tar publishes an object that was made private in a public bucket";
    RESTORED_BUCKET_FORGETS_PRIVATE_KEYS in [restored_buckets 1]:
        "a bucket comes back from the trash with its public ACL, and without its private keys";
    GATEWAY_KEEPS_OLD_RULES in [upgraded_buckets 2]:
        "a gateway that has started before the last master's upgrade never uses the new rules";
    COPY_CARRIES_SETTINGS in [restored_buckets 1]:
        "undo gives a live bucket the policy and lifecycle rules of its snapshot";
    COPY_CARRIES_PUBLIC_ACL in [restored_buckets 1]:
        "a copy of an object is public like its source";
    HIDDEN_SETTINGS_SEEM_ABSENT in [restored_buckets 8]:
        "after a listing of its attributes, a mount takes a bucket for a plain directory";
    UNDO_REVIVES_SETTINGS in [restored_buckets 1]:
        "a bucket or object from a snapshot is as public as it was then";
    UNDO_REOPENS_PRIVATE_OBJECT in [restored_buckets 1]:
        "undo publishes an object that was made private in a public bucket";
    VOLUME_RETURNS_WITHOUT_SETTINGS in [restored_buckets 1]:
        "the buckets of a restored volume lack their settings";
    MOVED_DIR_KEEPS_AGES in [current_rules 1]:
        "the files of a directory expire as soon as it is moved under a rule";
    EXPIRY_OUTLIVES_RULE in [current_rules 4]:
        "a round deletes an object after the owner has removed the rule";
    NEIGHBOUR_PAYS_FOR_LOOKUP in [tenant_overload 1]:
        "the search for a public bucket counts for the limit of each export that it asks";
    VISITORS_CROWD_OWNER_OUT in [tenant_overload 2]:
        "the owner of a bucket queues behind all of its anonymous visitors";
    BULK_WORK_SKIPS_LIMIT in [tenant_overload 1]:
        "a deletion of many keys runs at once, whatever the limit";
    DEBT_GROWS_WITHOUT_BOUND in [tenant_overload 1]:
        "calls that could not wait lock their tenant out for long";
    TRANSFERS_PILE_UP in [tenant_overload 1]:
        "so many uploads share a limit of bytes that none ends in time";
    SYNCED_WRITE_SKIPS_LIMIT in [tenant_overload 16]:
        "synchronous writes do not wait for the limit of calls";
};
