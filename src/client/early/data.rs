//! Renames of files whose data is not committed yet. The program gets its answer at once. The rename and the operations
//! after it wait in the session's stream until the client can send them after the commit of the data (rule B5).
//!
//! If the client cannot commit the data for too long, it discards the data, the rename and the dependent operations.

use crate::client::Client;
use crate::client::cache::inode::{FileData, Flight, Inode, Renamed, State};
use crate::client::ops::closing::GIVEN_UP_AFTER;
use crate::client::session::queue::WaitingRename;
use crate::errno::Errno;
use crate::seam;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// While a rename waits for data, the client checks at this interval whether to discard the data.
const LOOKED_AT_EVERY: Duration = Duration::from_secs(2);

/// What has become of the data that a rename waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Committed,
    Lost,
}

impl FileData {
    /// Whether a rename waits for data of the file.
    pub(in crate::client) fn is_awaited(&self) -> bool {
        self.renamed.is_some_and(|renamed| renamed.lost || self.committed < renamed.upto)
    }

    /// Prevents new flights, unless a rename waits for them.
    pub(in crate::client) fn freeze(&mut self) -> Option<()> {
        (!self.is_awaited()).then(|| self.frozen += 1)
    }

    /// The rename that waits for this flight, if there is one. `is_all` tells whether the commit covers all remaining
    /// bytes of the flight.
    pub(in crate::client) fn waiting_rename(
        &self,
        flight: &Flight,
        is_all: bool,
    ) -> Option<WaitingRename> {
        let Renamed { place, upto, .. } = self.renamed.filter(|_| self.is_awaited())?;
        let is_last = is_all && flight.number > self.tainted && flight.upto >= upto;
        Some(WaitingRename { place, is_last })
    }

    /// What has become of the data that the rename at this place waits for; `None` while it is not known.
    fn fate_of_data(&self, place: u64) -> Option<Fate> {
        match self.renamed.filter(|renamed| renamed.place == place) {
            Some(renamed) if renamed.lost => Some(Fate::Lost),
            Some(renamed) if self.committed < renamed.upto => None,
            // This includes a file that was renamed again, which happens only after the data is committed.
            _ => Some(Fate::Committed),
        }
    }
}

impl State {
    /// Whether a rename of this dirty file can wait for its data in the session's stream.
    pub(super) fn can_be_awaited(&self) -> bool {
        let session = self.hold.as_ref().map(|hold| hold.lease.session);
        let can = |file: &FileData| {
            file.frozen == 0 && !file.is_awaited() && session == Some(file.session)
        };
        self.file.as_deref().is_some_and(can)
    }

    /// Records that the rename at this place waits for everything that was written so far.
    pub(super) fn is_awaited_at(&mut self, place: u64) {
        self.ahead.unknown += 1;
        let file = self.file();
        file.closed = file.written;
        file.renamed = Some(Renamed { place, upto: file.written, lost: false });
    }
}

impl Client {
    /// Begins to write the file back for the rename at this place. Must be called without locks.
    pub(super) fn write_back_for(&self, file: &Arc<Inode>, place: u64) {
        self.advance_soon(file);
        self.runtime.spawn(follow(self.me.clone(), file.clone(), place));
    }

    /// Whether to discard data that has blocked the stream for a long time: its write-back is failing, or other mounts
    /// have recalled a lease that this mount cannot give back while the stream is blocked.
    fn is_hopeless(&self, file: &Inode) -> bool {
        let fails = |data: &FileData| data.failing_since.is_some();
        file.lock().file.as_deref().is_some_and(fails) || self.session.leases.any_wanted()
    }
}

/// Unblocks the rename at this place when the data is committed. If the data is lost, drops the rename.
async fn follow(client: Weak<Client>, file: Arc<Inode>, place: u64) {
    let mut held_up_since = seam::now();
    loop {
        let fate = file.wait_until(|state| state.file().fate_of_data(place));
        let fate = tokio::time::timeout(LOOKED_AT_EVERY, fate).await;
        let Some(client) = client.upgrade() else { return };
        let (session, now) = (client.session.clone(), seam::now());
        match fate {
            Ok(Fate::Committed) => return session.data_committed(place),
            Ok(Fate::Lost) => {
                drop(client);
                return session.data_lost(place).await;
            }
            // The stream is busy, or an earlier rename holds it up.
            Err(_) if !session.is_held_up_at(place) => held_up_since = now,
            Err(_) if now.since(held_up_since) < GIVEN_UP_AFTER => {}
            Err(_) if client.is_hopeless(&file) => client.give_up(&file, Errno::EIO),
            Err(_) => {}
        }
    }
}
