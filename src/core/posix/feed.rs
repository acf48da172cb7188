//! How readers name their place in a feed, and how they ask a mount for its changes.

use crate::pb::{FeedCursor, FeedRead};
use std::fmt;

/// Root reads this extended attribute of a directory for the next changes below it, as the message
/// `FeedReply`. The name goes on with a [`Start`]. The kernel checks no permission for a name in
/// `system.`, so the directory may have been removed.
pub const XATTR: &str = "system.mooseng.feed.";

impl fmt::Display for FeedCursor {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}-{}-{}-{}", self.dir, self.volume, self.id, self.serial)
    }
}

impl FeedCursor {
    /// The cursor with this text; `None` if there is none.
    pub fn parse(text: &str) -> Option<FeedCursor> {
        let numbers: Vec<u64> = text.split('-').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let [dir, volume, id, serial] = numbers[..] else { return None };
        Some(FeedCursor { dir, volume, id, serial })
    }
}

/// Where a reader begins. Its text is `now`, `oldest`, or that of the cursor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Start {
    /// With the next change.
    Now,
    /// With the oldest change that the feed has.
    Oldest,
    /// After the change with this cursor.
    After(FeedCursor),
}

impl Start {
    /// The start with this text; `None` if there is none.
    pub fn parse(text: &str) -> Option<Start> {
        match text {
            "now" => Some(Start::Now),
            "oldest" => Some(Start::Oldest),
            _ => FeedCursor::parse(text).map(Start::After),
        }
    }

    /// The request for the changes from here on. The reply to a reader without a cursor does not
    /// wait, so that the reader gets one at once.
    pub fn read(self, wait_ms: u32) -> FeedRead {
        match self {
            Start::After(cursor) => FeedRead { after: Some(cursor), wait_ms, ..Default::default() },
            _ => FeedRead { from_oldest: self == Start::Oldest, ..Default::default() },
        }
    }
}

impl fmt::Display for Start {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Start::Now => to.write_str("now"),
            Start::Oldest => to.write_str("oldest"),
            Start::After(cursor) => cursor.fmt(to),
        }
    }
}

impl crate::pb::ChangeKind {
    /// The word for this kind in the output of commands.
    pub fn word(self) -> &'static str {
        match self {
            Self::Gap => "gap",
            Self::Create => "create",
            Self::Remove => "remove",
            Self::Rename => "rename",
            Self::Exchange => "exchange",
            Self::Write => "write",
            Self::Close => "close",
            Self::Attrib => "attrib",
        }
    }
}
