//! What the cache holds of a regular file. The lock of its inode guards all of it.

use super::extents::ExtentMap;
use super::truncated_tail::TruncatedTail;
use super::uncommitted::Uncommitted;
use crate::cause::Cause;
use crate::masters::meter::Actor;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{CommitOp, HandedInode};
use mooseng_core::seam::Mono;

/// What the cache holds of a regular file.
#[derive(Debug, Default)]
pub struct FileData {
    /// Where the committed bytes are stored.
    pub extents: ExtentMap,
    /// Written bytes that are not committed yet.
    pub uncommitted: Uncommitted,
    /// Failed write-backs and lost bytes.
    pub failures: Failures,
    /// The open file descriptions on this mount, and the pin that they need.
    pub opens: Opens,
    /// Who has last changed the content. The write-back counts for this actor.
    pub writer: Actor,
    /// Whether the file was made or changed since its last writer on this mount has closed it.
    pub is_written: bool,
    /// Whether a program has synced the file.
    pub is_synced: bool,
    /// The file's change counter before the uncommitted writes.
    pub based_on: u64,
    /// Whether commits clear setuid and setgid.
    pub privileges: Privileges,
    /// Number of the file's entry among the closed files with extents (`ClosedExtents`), if the
    /// file ever had one.
    pub closed_entry: Option<u64>,
    /// The masters have refused to keep more bytes of the file inline.
    pub inline_full: bool,
    /// Number of changes of size by this mount that are under way.
    pub resizing: u32,
    /// Bytes that the last truncation cut off, for page reads of a kernel that does not know the
    /// new size yet.
    pub cut: Option<Box<TruncatedTail>>,
}

impl FileData {
    /// Whether the file has uncommitted bytes.
    pub fn is_dirty(&self) -> bool {
        self.uncommitted.is_dirty()
    }

    /// Records that a program makes or changes the file.
    pub fn written_by(&mut self, actor: Actor) {
        self.writer = actor.or(self.writer);
        self.is_written |= self.opens.any_writer();
    }

    /// Whether an uncommitted write clears setuid and setgid.
    pub fn kills_priv(&self) -> bool {
        (self.privileges.to_clear && self.is_dirty()) || self.privileges.is_clearing()
    }

    /// Adds the file's new mtime to the commit of the oldest flight, unless the commit has one, and
    /// makes the commit clear setuid and setgid if a write has asked for that. Returns whether it
    /// clears them. If so, the caller must report the outcome of the commit to
    /// [`Privileges::commit_answered`].
    #[must_use]
    pub fn complete_commit(&mut self, commit: &mut CommitOp) -> bool {
        let (written_at, keep_mtime) = match self.uncommitted.flights().front() {
            Some(flight) => (flight.mtime_ns, flight.keep_mtime),
            None => (self.uncommitted.written_at(), self.uncommitted.keeps_mtime()),
        };
        commit.mtime_ns.get_or_insert(written_at);
        commit.keep_mtime = keep_mtime;
        commit.kill_priv = self.privileges.take();
        self.privileges.clearing += u32::from(commit.kill_priv);
        commit.kill_priv
    }
}

/// The failed write-backs of a file, and what is left to report of them.
#[derive(Debug, Default)]
pub struct Failures {
    /// Number of failed write-backs. Each open file description reports each failure once.
    count: u64,
    /// Error of the latest failed write-back.
    last: Option<Errno>,
    /// Its cause, if it is EIO.
    cause: Option<Box<Cause>>,
    /// Why written bytes were lost. The next rename or link of the file fails with this error,
    /// once, unless the file is synced or emptied before.
    lost: Option<Errno>,
    /// A failed write-back is not repeated before this time, unless a caller waits for it.
    retry_at: Mono,
    /// Bytes were lost after a close(2) that did not wait. The next descriptor reports that.
    untold: bool,
}

impl Failures {
    /// For a successor.
    pub fn handed(&self) -> HandedInode {
        let [last_errno, lost_errno] = [self.last, self.lost].map(|it| it.map_or(0, Errno::get));
        HandedInode {
            failures: self.count,
            last_errno,
            lost_errno,
            is_untold: self.untold,
            ..Default::default()
        }
    }

    /// The reverse of [`Failures::handed`].
    pub fn taken(from: &HandedInode) -> Failures {
        let [last, lost] = [from.last_errno, from.lost_errno].map(|it| Errno::check(it).err());
        Failures { count: from.failures, last, lost, untold: from.is_untold, ..Failures::default() }
    }

    /// Number of failed write-backs.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The error of the latest failed write-back, if more than `count` have failed.
    pub fn after(&self, count: u64) -> Option<Errno> {
        self.last.filter(|_| self.count > count)
    }

    /// Passes on the cause of an error that [`Failures::after`] or [`Failures::take_lost`] has returned.
    pub fn explain(&self, errno: Errno) -> Errno {
        Cause::WriteBack(self.cause.clone().unwrap_or_else(|| Cause::Unknown.into()))
            .explains(errno)
    }

    /// Why written bytes were lost, if the next rename or link must report that.
    pub fn lost(&self) -> Option<Errno> {
        self.lost
    }

    /// Whether the next open file description reports the latest failure.
    pub fn is_untold(&self) -> bool {
        self.untold
    }

    /// Whether a later call must report a loss.
    pub fn is_unreported(&self) -> bool {
        self.lost.is_some() || self.untold
    }

    /// Whether it is too soon to repeat a failed write-back that no caller waits for.
    pub fn is_paused(&self, now: Mono) -> bool {
        now < self.retry_at
    }

    /// Records a failed write-back, with the cause of the present task's EIO.
    pub fn record(&mut self, errno: Errno) {
        self.count += 1;
        self.cause = (errno == Errno::EIO).then(|| Cause::take().into());
        self.last = Some(errno);
    }

    /// Gives the latest failure a cause that no call has run into.
    pub fn blame(&mut self, cause: Cause) {
        self.cause = Some(cause.into());
    }

    /// Delays the next write-back until this time, unless a caller waits for it.
    pub fn pause_until(&mut self, at: Mono) {
        self.retry_at = at;
    }

    /// Records that written bytes were lost, for the next rename or link.
    pub fn lose(&mut self, errno: Errno) {
        self.lost = Some(errno);
    }

    /// [`Failures::lose`] with the error of the latest failed write-back.
    pub fn lose_by_last(&mut self) {
        self.lose(self.last.unwrap_or(Errno::EIO));
    }

    /// Returns the loss that the next rename or link would report, and forgets it.
    pub fn take_lost(&mut self) -> Option<Errno> {
        self.lost.take()
    }

    /// Makes the next open file description report the latest failure.
    pub fn tell_next_open(&mut self) {
        self.untold = true;
    }

    /// Must be called for a new open file description. Returns how many failures it need not
    /// report.
    pub fn opened(&mut self) -> u64 {
        self.count.saturating_sub(std::mem::take(&mut self.untold).into())
    }
}

/// State of this mount's pin on a file. The masters keep a pinned file when its last name is
/// removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pin {
    /// The masters hold no pin.
    #[default]
    None,
    /// The client has asked for a pin.
    Requested,
    /// The masters hold the pin.
    Held,
    /// The client has told the masters to drop the pin, because the file is not open here any more.
    /// This also cancels a pin that was requested before.
    Released,
}

/// The open file descriptions of an inode on this mount, and its pin.
#[derive(Clone, Copy, Debug, Default)]
pub struct Opens {
    /// Open file descriptions on this mount. Of a directory only those count that have been open
    /// for a while.
    count: u32,
    /// Those of them that read through the kernel's page cache on every kernel.
    page_readers: u32,
    /// Those of them that append through the page cache on old kernels.
    page_appenders: u32,
    /// Those of them through which a mapping can change the file.
    mappers: u32,
    /// Those of them that may write.
    writers: u32,
    /// Since when the file has been open on this mount without a break.
    since: Mono,
    /// This mount's pin on the file.
    pin: Pin,
    /// Whether a notice has told of another mount's change since the file was opened or locked
    /// here.
    changed_elsewhere: bool,
    /// The file's creation is lost, so nothing that its descriptors write can be stored.
    is_file_lost: bool,
}

fn reads_pages(flags: i32) -> bool {
    flags & libc::O_ACCMODE != libc::O_WRONLY && flags & (libc::O_APPEND | libc::O_DIRECT) == 0
}

fn appends_to_pages(flags: i32) -> bool {
    flags & (libc::O_ACCMODE | libc::O_APPEND | libc::O_DIRECT) == libc::O_RDWR | libc::O_APPEND
}

impl Opens {
    /// Number of open file descriptions.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Whether the inode is open on this mount.
    pub fn any(&self) -> bool {
        self.count() > 0
    }

    /// Whether an open file description reads through the kernel's page cache on every kernel.
    pub fn any_page_reader(&self) -> bool {
        self.page_readers > 0
    }

    /// Whether an open file description appends through the page cache on old kernels.
    pub fn any_page_appender(&self) -> bool {
        self.page_appenders > 0
    }

    /// Whether the file may have a mapping that can change it.
    pub fn any_mapper(&self) -> bool {
        self.mappers > 0
    }

    /// Whether a descriptor may write.
    pub fn any_writer(&self) -> bool {
        self.writers > 0
    }

    /// Since when the inode has been open without a break.
    pub fn since(&self) -> Mono {
        self.since
    }

    /// The state of this mount's pin.
    pub fn pin(&self) -> Pin {
        self.pin
    }

    /// Whether a notice has told of another mount's change since the file was opened or locked
    /// here.
    pub fn is_changed_elsewhere(&self) -> bool {
        self.changed_elsewhere
    }

    /// Sets [`Opens::is_changed_elsewhere`].
    pub fn set_changed_elsewhere(&mut self, changed: bool) {
        self.changed_elsewhere = changed;
    }

    /// Counts an open file description that was opened at this time, with these flags of open(2).
    pub fn open(&mut self, at: Mono, flags: i32) {
        if self.count == 0 {
            self.since = at;
            self.changed_elsewhere = false;
        }
        // The masters have applied the creation after all.
        self.is_file_lost = false;
        self.count += 1;
        self.page_readers += u32::from(reads_pages(flags));
        self.page_appenders += u32::from(appends_to_pages(flags));
        self.writers += u32::from(flags & libc::O_ACCMODE != libc::O_RDONLY);
        self.mappers += u32::from(flags & libc::O_ACCMODE == libc::O_RDWR);
    }

    /// Records that the file's creation is lost.
    pub fn lose_file(&mut self) {
        self.is_file_lost = true;
    }

    /// Whether the file's creation is lost, and no open has found it since.
    pub fn is_file_lost(&self) -> bool {
        self.is_file_lost
    }

    /// Undoes one [`Opens::open`].
    pub fn close(&mut self, flags: i32) {
        self.count -= 1;
        self.page_readers -= u32::from(reads_pages(flags));
        self.page_appenders -= u32::from(appends_to_pages(flags));
        self.writers -= u32::from(flags & libc::O_ACCMODE != libc::O_RDONLY);
        self.mappers -= u32::from(flags & libc::O_ACCMODE == libc::O_RDWR);
    }

    /// Whether the client must ask the masters for a pin now, because the file is open. Returns
    /// true once for each pin.
    pub fn request_pin(&mut self) -> bool {
        let request = self.count > 0 && self.pin == Pin::None;
        if request {
            self.pin = Pin::Requested;
        }
        request
    }

    /// The masters have executed an operation that pins the file. If the client has released the
    /// pin since, the masters will still drop it.
    pub fn pinned(&mut self) {
        if self.pin != Pin::Released {
            self.pin = Pin::Held;
        }
    }

    /// Whether the client must tell the masters to drop the pin, because the file is not open any
    /// more. Returns true once for each pin.
    pub fn release_pin(&mut self) -> bool {
        let release = self.count == 0 && matches!(self.pin, Pin::Requested | Pin::Held);
        if release {
            self.pin = Pin::Released;
        }
        release
    }

    /// The masters have dropped the pin. If the file is open again, the client requests a new one.
    pub fn unpinned(&mut self) {
        if self.pin == Pin::Released {
            self.pin = Pin::None;
        }
    }

    /// The operation that requested the pin may be lost.
    pub fn lose_pin_request(&mut self) {
        if self.pin == Pin::Requested {
            self.pin = Pin::None;
        }
    }

    /// The session has ended, and the pin with it.
    pub fn lose_pin(&mut self) {
        self.pin = Pin::None;
    }
}

/// Whether commits of a file clear setuid and setgid.
#[derive(Debug, Default)]
pub struct Privileges {
    /// The next commit clears setuid and setgid.
    to_clear: bool,
    /// Number of commits under way that clear setuid and setgid.
    clearing: u32,
}

impl Privileges {
    /// Whether the next commit clears setuid and setgid.
    pub fn are_to_clear(&self) -> bool {
        self.to_clear
    }

    /// Whether a commit that clears them is under way.
    pub fn is_clearing(&self) -> bool {
        self.clearing > 0
    }

    /// Makes the next commit clear them.
    pub fn clear_at_commit(&mut self) {
        self.to_clear = true;
    }

    /// Returns whether the next commit was to clear them. Afterwards it does not.
    pub fn take(&mut self) -> bool {
        std::mem::take(&mut self.to_clear)
    }

    /// A commit that clears setuid and setgid was answered. If it failed, the next commit clears
    /// them.
    pub fn commit_answered(&mut self, done: bool) {
        self.clearing -= 1;
        self.to_clear |= !done;
    }
}
