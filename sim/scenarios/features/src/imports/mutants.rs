//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    IMPORT_REVERTS_USERS in [imports 20]:
        "a further pass replaces or deletes what users have changed in the target";
    IMPORT_EMPTIES_FOREIGN_TARGET in [imports 20]:
        "--delete without a record empties the target of a source that is not mounted";
    IMPORT_NAMES_TORN_COPY in [imports 20]:
        "a copy gets its name although its source has changed while it was read";
    IMPORT_CLONES_OLD_CHUNK in [imports 100]:
        "an import clones an earlier copy of a chunk that the source has changed in place";
};
