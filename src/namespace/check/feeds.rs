//! Checks the pages of feeds, and the places of names.

use super::{Tally, Verdict, all, each, hold};
use crate::tables::{Cookies, Counters, Dentries, FeedPages, Feeds, Inodes, Places};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Placing;
use mooseng_tables::Read;
use prost::Message;

const PLACE: &str = "change feed locations (inode, directory, cookie)";

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let mut feeds = all::<Feeds>(read)?;
    let count = feeds.len() as u64;
    hold!(counters.feeds == count, "feed count is {}, but found {count}", counters.feeds);
    for row in each::<FeedPages>(read)? {
        let ((volume, serial), page) = row?;
        let feed = feeds.entry(volume).or_default();
        hold!(
            serial == feed.first,
            "change feed {volume} has a page at {serial}, expected {}",
            feed.first
        );
        feed.first += page.entries.len() as u64;
        feed.bytes = feed.bytes.wrapping_sub(page.encoded_len() as u64);
    }
    for (volume, rest) in feeds {
        hold!(
            (rest.first, rest.bytes) == (rest.next, 0),
            "change feed {volume} is missing pages: {rest:?}"
        );
    }
    match counters.placing() {
        Placing::None => Ok(()),
        placing => places(read, tally, placing == Placing::Done),
    }
}

fn places(read: &impl Read, tally: &mut Tally, is_done: bool) -> Verdict {
    let mut found = |key: (InodeId, InodeId, u64)| {
        if is_done {
            tally.stored(PLACE, key);
        } else {
            hold!(
                read.contains::<Cookies>(&(key.1, key.2))?,
                "change feed location {key:?} has no directory entry"
            );
        }
        Ok(())
    };
    for row in each::<Inodes>(read)? {
        let (id, row) = row?;
        row.place.map_or(Ok(()), |it| found((id, InodeId(it.dir), it.cookie)))?;
    }
    each::<Places>(read)?.try_for_each(|row| found(row?.0))?;
    for row in each::<Dentries>(read)?.take_while(|_| is_done) {
        let ((dir, _), entry) = row?;
        tally.due(PLACE, (InodeId(entry.inode), dir, entry.cookie), 1);
    }
    Ok(())
}
