//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    LINK_LOSES_PATH in [feed_readers 10]:
        "a file that has lost the first of its names appears in no feed";
    FEED_KEEPS_OLD_PATH in [feed_readers 40]:
        "a change has the path that its directory had earlier in the same batch";
    LATE_READER_GETS_NO_GAP in [feed_readers 10]:
        "a reader whose changes the feed has dropped goes on with the oldest one, and is not told";
    FEED_REPEATS_PAGE in [feed_readers 10]:
        "a reader that stopped within a page gets the whole page again";
    FEED_SHOWS_OTHER_EXPORT in [feed_readers 4]:
        "a mount that names a directory outside its export gets the changes there";
    CLOSE_TOLD_BEFORE_BYTES in [feed_readers 10]:
        "the feed says that a file is closed while its bytes are on their way";
    PARTS_EXCEED_LIMIT in [shared_limits 12]:
        "a mount gets its part of a limit before the others have given it up";
    LIMIT_DELAYS_NOTICE in [limited_notices 4]:
        "a notice waits for a lock of the kernel, which a call holds that waits for the limit";
};
