//! Feeds: the changes of a volume and of those inside it, each with its path at that time
//! (invariants X16 and X17). A feed is a run of pages, whose oldest ones give way to new ones.

mod places;
mod reading;
mod recording;

pub use reading::{feed_of, read_feed};
pub(super) use recording::Drafts;

use crate::Covers;
use crate::state::{Outcome, State};
use crate::tables::{Counters, FeedPages, Feeds, Volumes};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, FeedRow, feed_cmd::Kind};
use mooseng_tables::{Read, TableError};
use prost::Message;

/// Most feeds of a cluster.
pub const FEEDS_MAX: u64 = 1000;
/// Most feeds that [`has_feed`] looks at.
const SEARCHED_MAX: usize = 16;
/// While the leader's disk is nearly full, a feed keeps at most so many bytes.
const FRUGAL_BYTES: u64 = 256 << 10;

/// Whether a feed may record a change that a mount with this grant makes.
pub fn has_feed(read: &impl Read, grant: &pb::Grant) -> Result<bool, TableError> {
    if read.get::<Counters>(&0)?.unwrap_or_default().feeds == 0 {
        return Ok(false);
    }
    if feed_of(read, grant.volume)?.is_some() {
        return Ok(true);
    }
    // Each Watch asks, so among many feeds the answer is yes without a search for an inner one.
    for (nth, row) in read.range::<Feeds>(&0, None).enumerate() {
        if nth == SEARCHED_MAX || grant.covers(read, row?.0)? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl State<'_> {
    pub(crate) fn feed(&mut self, cmd: &pb::FeedCmd) -> Outcome<()> {
        match cmd.kind.ok_or(Errno::EINVAL)? {
            Kind::BytesMax(0) => Ok(self.end_feed(cmd.volume)?),
            Kind::BytesMax(bytes_max) => self.begin_feed(cmd.volume, bytes_max),
            Kind::Trim(_) => {
                let row = self.db.get::<Feeds>(&cmd.volume)?.ok_or(Errno::ENOENT)?;
                Ok(self.store_feed(cmd.volume, row)?)
            }
            Kind::Place(_) => self.place_names(),
        }
    }

    /// Only changes the size of a feed that is on. ESTALE if the volume is gone.
    fn begin_feed(&mut self, volume: u64, bytes_max: u64) -> Outcome<()> {
        refuse_if(volume != 0 && !self.db.contains::<Volumes>(&InodeId(volume))?, Errno::ESTALE)?;
        let old = self.db.get::<Feeds>(&volume)?;
        refuse_if(old.is_none() && self.counters.feeds >= FEEDS_MAX, Errno::ENOSPC)?;
        self.counters.feeds += u64::from(old.is_none());
        self.counters.set_placing(self.counters.placing().max(pb::Placing::UnderWay));
        let mut row = old.unwrap_or_default();
        if row.bytes_max == 0 {
            row = self.renewed(row);
        }
        Ok(self.store_feed(volume, FeedRow { bytes_max, ..row })?)
    }

    /// Switches the volume's feed off, if it has one.
    pub(crate) fn end_feed(&mut self, volume: u64) -> Result<(), TableError> {
        match self.db.get::<Feeds>(&volume)? {
            Some(row) => self.store_feed(volume, FeedRow { bytes_max: 0, ..row }),
            None => Ok(()),
        }
    }

    /// The feed under a new id, by which readers learn that it does not go on from their cursors.
    fn renewed(&mut self, row: FeedRow) -> FeedRow {
        FeedRow { id: self.next_id(), begun: row.next, ..row }
    }

    /// Must be called when an epoch begins, because readers may have had changes that these tables
    /// lack.
    pub(crate) fn renew_feeds(&mut self) -> Result<(), TableError> {
        for (volume, row) in self.db.range::<Feeds>(&0, None).collect::<Result<Vec<_>, _>>()? {
            if guard!(RESTORE_HIDES_GAP, true) {
                let row = self.renewed(row);
                self.db.put::<Feeds>(&volume, &row)?;
            }
        }
        Ok(())
    }

    /// Appends a page to a feed that is on.
    fn add_page(&mut self, volume: u64, page: &pb::FeedPage) -> Result<(), TableError> {
        let Some(mut row) = self.db.get::<Feeds>(&volume)? else { return Ok(()) };
        self.db.insert::<FeedPages>(&(volume, row.next), page)?;
        row.next += page.entries.len() as u64;
        row.bytes += page.encoded_len() as u64;
        self.store_feed(volume, row)
    }

    /// Writes the row of a feed, after a bounded number of the pages beyond its size are deleted. A
    /// feed that is off loses its row with its last page.
    fn store_feed(&mut self, volume: u64, mut row: FeedRow) -> Result<(), TableError> {
        let most = if self.lingers { row.bytes_max } else { row.bytes_max.min(FRUGAL_BYTES) };
        for _ in 0..self.limits.purge_extents.max(2) {
            if row.bytes <= most {
                break;
            }
            let Some(page) = self.db.get::<FeedPages>(&(volume, row.first))? else { break };
            self.db.delete::<FeedPages>(&(volume, row.first))?;
            row.first += page.entries.len() as u64;
            row.bytes -= page.encoded_len() as u64;
        }
        if row.bytes_max == 0 && row.bytes == 0 {
            self.counters.feeds -= 1;
            return self.db.delete::<Feeds>(&volume);
        }
        self.db.put::<Feeds>(&volume, &row)
    }
}
