//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    CONDITION_LEFT_TO_GATEWAY in [objects 20]:
        "only the gateway checks the condition of a write, before it stores the bytes";
    OBJECT_NAMED_BEFORE_BYTES in [objects 20]:
        "an object gets its key before its bytes are committed";
    OBJECT_NAMED_AFTER_FAILED_COMMIT in [refused_objects 4]:
        "a small object gets its key although the masters have refused its bytes";
    ETAG_OUTLIVES_CONTENT in [objects 20]:
        "an object keeps its ETag when a mount writes into it";
    ETAG_RETURNS_WITH_MTIME in [objects 20]:
        "a file gets its old ETag again when a program sets its mtime back";
    READ_MIXES_CONTENTS in [objects 100]:
        "a download goes on with the bytes that a mount has written meanwhile";
    COPY_MIXES_CONTENTS in [objects 100]:
        "a copy has the ETag of its source, and the bytes that a mount has written there meanwhile";
    DIR_SORTS_WITHOUT_SLASH in [objects 20]:
        "a listing has the keys below `a/` before `a-1`";
    PAGE_FORGETS_WAITING_DIR in [objects 20]:
        "the page after `a-1` lacks the keys below `a/`";
    PUT_OUTLIVES_CLIENT in [abandoned_writes 20]:
        "a gateway goes on with a write whose client has left";
    LATE_OBJECT_APPLIED in [abandoned_writes 6]:
        "the masters apply the write of a client that has left long ago";
    READ_STOPS_WITH_CALLER in [objects 100]:
        "a read that its caller has given up keeps its range, for which other readers wait";
    TRUNCATION_STOPS_WITH_CALLER in [objects 100]:
        "a truncation that its caller has given up applies by half";
    JUMP_EXPIRES_OBJECTS in [expiry 4]:
        "new objects expire when the clocks jump forward";
    PARTS_FILL_TRASH in [objects 20]:
        "the parts of a finished upload go to the trash";
};
