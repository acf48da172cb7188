//! The faults of a simulated disk, and counters of what it has done and injected.

use super::{SECTOR, State, gone};
use crate::plan::{self, FaultClass};
use crate::rng::Ratio;
use crate::sequences;
use crate::trace;
use std::io;
use std::time::Duration;

/// The counter of calls that [`Faults::refusals`] has struck.
pub const REFUSED_CALLS: &str = "system calls refused";

/// Faults of a disk. A ratio is the probability that the fault strikes a call. A field `next_*` is
/// the number of coming calls that the fault certainly strikes.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Faults {
    /// A read fails with EIO.
    pub read_eio: Ratio,
    /// A write fails with EIO after a part of its bytes was written.
    pub write_eio: Ratio,
    /// A sync fails with EIO. Afterwards the dirty pages count as clean, whether they reached the
    /// disk or not.
    pub sync_eio: Ratio,
    /// A write goes to another place of its file and reports success.
    pub misdirect: Ratio,
    /// A call that needs a descriptor, an inode or new space does not get it.
    #[serde(default, skip_serializing_if = "is_never")]
    pub refusals: Ratio,
    /// A call is slow.
    pub slow: Ratio,
    /// Longest time of a slow call, milliseconds.
    pub slow_ms_max: u64,
    /// Every call that changes the disk or reads uncached data takes this long, milliseconds, and
    /// then succeeds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub hangs_ms: u64,
    /// Every sync of a file takes this long, milliseconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sync_ms: u64,
    /// Opening an existing file takes this long, milliseconds, and no two files are opened at the
    /// same time. If `only` is set, this applies only to the files that `only` selects.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub opens_ms: u64,
    /// Every call that needs new space fails with ENOSPC.
    pub full: bool,
    /// Every call that changes a file or makes a name fails with EDQUOT, although the disk reports
    /// free space. So does btrfs when a quota is used up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quota_exhausted: bool,
    /// Every change fails with EROFS, and so does every open for writing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// No file and no directory can be made (ENOSPC), although bytes are free.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_inodes: bool,
    /// Number of coming calls that need new space and fail with ENOSPC although the disk reports
    /// free space: another program takes the space first. Renames and punches are among them,
    /// because the file system may need space for its own metadata.
    pub next_enospc: u32,
    /// Number of coming opens of files and directories that fail with EMFILE.
    #[serde(default)]
    pub next_emfile: u32,
    /// Number of coming reads that fail.
    pub next_read_eio: u32,
    /// Number of coming writes that fail.
    pub next_write_eio: u32,
    /// Number of coming syncs that fail.
    pub next_sync_eio: u32,
    /// Number of coming writes that go to another place of their file.
    pub next_misdirect: u32,
    /// Number of coming reads that return data from another place of their file and report success.
    pub next_misread: u32,
    /// Number of reads before these that return the right data.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub reads_before_misread: u64,
    /// Files whose path contains this text are unusable: either the open fails with EIO, or the
    /// call for their length does. A directory whose path, followed by `/`, contains this text
    /// cannot be listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub barred: Option<String>,
    /// If set, the `next_*` faults strike only calls on paths that contain this text; `next_emfile`
    /// strikes all opens anyway. If the text ends in `/`, they strike syncs of directories instead
    /// of calls on files: of those directories whose path, followed by `/`, begins with the text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<String>,
}

impl Faults {
    /// The events that these faults count as.
    pub(super) fn events(&self) -> Vec<sequences::Event> {
        use sequences::Event;

        let fails_writes = !is_never(&self.write_eio)
            || !is_never(&self.sync_eio)
            || self.next_write_eio + self.next_sync_eio > 0
            || self.read_only;
        let all = [
            (Event::FailsReads, !is_never(&self.read_eio) || self.next_read_eio > 0),
            (Event::FailsWrites, fails_writes),
            (Event::Filled, self.full || self.no_inodes || self.quota_exhausted),
            (Event::Slowed, !is_never(&self.slow) || self.hangs_ms > 0),
        ];
        all.into_iter().filter_map(|(event, is_on)| is_on.then_some(event)).collect()
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

fn is_never(ratio: &Ratio) -> bool {
    ratio.hits == 0
}

/// The object of a call.
#[derive(Clone, Copy)]
pub(super) enum Of<'a> {
    /// A file, by its number.
    File(u64),
    /// A directory.
    Dir(&'a str),
    /// A name that a file is to get.
    Name(&'a str),
}

/// What a disk has done, and which faults it has injected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Reads.
    pub reads: u64,
    /// Calls that change the disk: writes, syncs, changes of names.
    pub changes: u64,
    /// Writes.
    pub writes: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// fdatasyncs that succeeded.
    pub syncs: u64,
    /// Directory syncs that succeeded.
    pub dir_syncs: u64,
    /// Injected: EIO on read.
    pub read_eio: u64,
    /// Injected: EIO on write.
    pub write_eio: u64,
    /// Injected: EIO on sync.
    pub sync_eio: u64,
    /// No space, injected or because the disk was full.
    pub enospc: u64,
    /// Injected: EMFILE on open.
    pub emfile: u64,
    /// Injected: slow calls.
    pub slow: u64,
    /// Injected: misdirected writes.
    pub misdirected: u64,
    /// Injected: misdirected reads.
    pub misread: u64,
    /// Injected: rotten bytes.
    pub rotten: u64,
    /// Power losses.
    pub power_losses: u64,
    /// Sectors that a power loss dropped or tore.
    pub sectors_lost: u64,
    /// Creates, renames and removes that a power loss undid.
    pub names_lost: u64,
}

impl Counters {
    /// The number of failed calls, wrong successes and rotten bytes. Any of them may cause a server
    /// to end by itself.
    pub fn failures(&self) -> u64 {
        let errors = self.read_eio + self.write_eio + self.sync_eio + self.enospc + self.emfile;
        errors + self.misread + self.silent_changes()
    }

    /// Failures that a chunkserver must survive once it has started: failed reads, a full disk, no
    /// free descriptor.
    pub fn survivable(&self) -> u64 {
        self.read_eio + self.enospc + self.emfile
    }

    /// Everything that may have changed the durable image.
    pub fn durable_changes(&self) -> u64 {
        self.syncs + self.dir_syncs + self.sync_eio + self.power_losses + self.rotten
    }

    /// The number of changes of content that no call reported.
    pub fn silent_changes(&self) -> u64 {
        self.misdirected + self.rotten
    }
}

/// An operation that changes the disk, for the trace.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// The name of the operation.
    pub kind: &'static str,
    /// The path, if the operation changes a name.
    pub path: &'a str,
    /// The file's number, if the operation changes a file.
    pub file: u64,
    /// Offset or new length, bytes.
    pub offset: u64,
    /// The bytes written.
    pub bytes: &'a [u8],
    /// Whether the operation succeeded.
    pub ok: bool,
}

impl State {
    /// Called first in every disk call. Fails for fenced handles and on a dead disk.
    pub(super) fn admit(&self, incarnation: u64) -> io::Result<()> {
        let dead = self.dies_at.is_some_and(|at| self.counters.changes >= at);
        if incarnation < self.incarnation || dead { Err(gone()) } else { Ok(()) }
    }

    fn refuses(&mut self) -> bool {
        let refuses = self.rng.hit(self.faults.refusals);
        refuses.then(|| crate::stats::count(REFUSED_CALLS));
        refuses
    }

    /// Called in every disk call that opens a file or a directory.
    pub(super) fn admit_open(&mut self) -> io::Result<()> {
        if self.faults.next_emfile == 0 && !self.refuses() {
            return Ok(());
        }
        self.faults.next_emfile = self.faults.next_emfile.saturating_sub(1);
        self.counters.emfile += 1;
        Err(io::Error::from_raw_os_error(24)) // EMFILE
    }

    /// Called before a change, and before a file is opened for writing.
    pub(super) fn admit_writer(&mut self) -> io::Result<()> {
        self.counters.write_eio += u64::from(self.faults.read_only);
        if self.faults.read_only { Err(io::Error::from_raw_os_error(30)) } else { Ok(()) } // EROFS
    }

    /// Called before a change that a copy-on-write filesystem charges to the quota.
    pub(super) fn charge_quota(&mut self) -> io::Result<()> {
        const METADATA_BYTES: u64 = 2 * super::BLOCK;
        let is_used_up = self.is_copy_on_write
            && self.quota.is_some_and(|quota| self.used() + METADATA_BYTES > quota);
        let is_refused = self.faults.quota_exhausted || is_used_up;
        self.counters.enospc += u64::from(is_refused);
        if is_refused { Err(io::Error::from_raw_os_error(122)) } else { Ok(()) } // EDQUOT
    }

    /// Called before a file or a directory is made.
    pub(super) fn take_inode(&mut self) -> io::Result<()> {
        self.charge_quota()?;
        let is_lacking = self.faults.no_inodes || self.refuses();
        self.counters.enospc += u64::from(is_lacking);
        if is_lacking { Err(io::Error::from_raw_os_error(28)) } else { Ok(()) } // ENOSPC
    }

    /// Called first in every disk call that changes the disk.
    pub(super) fn admit_change(&mut self, incarnation: u64) -> io::Result<()> {
        self.admit(incarnation)?;
        self.admit_writer()?;
        self.counters.changes += 1;
        if self.fills_at.is_some_and(|at| self.counters.changes > at) {
            self.fills_at = None;
            // The program also takes what a master's headroom, an unlinked file, will release.
            self.taken = self.free() + self.used() - self.used_beside("");
        }
        self.spend(0, 0);
        self.hang();
        Ok(())
    }

    /// Adds the time to find the name of an existing file on the disk.
    pub(super) fn seek(&self, path: &str) {
        if self.faults.opens_ms > 0 && self.aimed(Of::Name(path)) {
            mooseng_core::seam::owe(Duration::from_millis(self.faults.opens_ms));
        }
    }

    /// Makes a call take `hangs_ms`. If a task makes several calls before it waits, they take that
    /// time only once together, for the reason that [`State::spend`] gives.
    pub(super) fn hang(&mut self) {
        if self.faults.hangs_ms > 0 {
            let hangs = Duration::from_millis(self.faults.hangs_ms);
            mooseng_core::seam::owe(hangs.saturating_sub(mooseng_core::seam::owed()));
        }
    }

    /// Makes a call take between `low` and `high` microseconds, or longer if the disk is slow.
    ///
    /// All calls that a task makes before it waits happen at one moment of simulated time, whereas
    /// a real disk carries them out one after another. Therefore the slow ones among them take at
    /// most as long together as one slow call may. Otherwise a server that makes twenty calls at
    /// its start, while the disk is slow for a moment, would start for a minute, although a real
    /// disk would be quick again after the first calls.
    pub(super) fn spend(&mut self, low: u64, high: u64) {
        let mut micros = self.rng.range(low, high);
        let is_slow = self.rng.hit(self.faults.slow);
        if is_slow {
            self.counters.slow += 1;
            let most = self.faults.slow_ms_max.max(2) * 1000;
            let slow = self.rng.range(1, self.faults.slow_ms_max.max(2)) * 1000;
            let owed = u64::try_from(mooseng_core::seam::owed().as_micros()).unwrap_or(u64::MAX);
            micros += slow.min(most.saturating_sub(owed));
        }
        if micros > 0 {
            mooseng_core::seam::owe(Duration::from_micros(micros));
        }
        if is_slow {
            let owed = u64::try_from(mooseng_core::seam::owed().as_nanos()).unwrap_or(u64::MAX);
            self.slow_until_ns = trace::now_ns().saturating_add(owed);
        }
    }

    /// Free bytes.
    pub(super) fn free(&self) -> u64 {
        let free = self.capacity.saturating_sub(self.used() + self.taken);
        if self.faults.full { 0 } else { free }
    }

    /// Whether `Faults::only` lets the `next_*` faults strike a call on this object.
    fn aimed(&self, of: Of<'_>) -> bool {
        let Some(only) = &self.faults.only else { return true };
        match of {
            Of::Dir(dir) => only.ends_with('/') && format!("{dir}/").starts_with(only.as_str()),
            Of::File(_) if only.ends_with('/') => false,
            Of::File(number) => self.names.path_of(number).is_some_and(|path| path.contains(only)),
            Of::Name(path) => path.contains(only),
        }
    }

    /// Whether a call fails because another program has just taken the space that the call needs.
    pub(super) fn outrun(&mut self, of: Of<'_>) -> bool {
        let taken = self.faults.next_enospc > 0 && self.aimed(of);
        self.faults.next_enospc -= u32::from(taken);
        let taken = taken || self.refuses();
        self.counters.enospc += u64::from(taken);
        taken
    }

    /// Whether a call on this file fails because the file is barred.
    pub(super) fn bars(&mut self, number: u64) -> bool {
        let Some(barred) = &self.faults.barred else { return false };
        let hit = self.names.path_of(number).is_some_and(|path| path.contains(barred));
        self.counters.read_eio += u64::from(hit);
        hit
    }

    /// Whether a directory cannot be listed because it is barred.
    pub(super) fn bars_dir(&mut self, dir: &str) -> bool {
        let barred = self.faults.barred.as_ref();
        let hit = barred.is_some_and(|barred| format!("{dir}/").contains(barred.as_str()));
        self.counters.read_eio += u64::from(hit);
        hit
    }

    /// Whether this fault strikes a call on this object.
    pub(super) fn strikes(&mut self, fault: Fault, of: Of<'_>) -> bool {
        let aimed = self.aimed(of);
        let faults = &mut self.faults;
        let (next, ratio, count) = match fault {
            Fault::Read => {
                (&mut faults.next_read_eio, faults.read_eio, &mut self.counters.read_eio)
            }
            Fault::Write => {
                (&mut faults.next_write_eio, faults.write_eio, &mut self.counters.write_eio)
            }
            Fault::Sync => {
                (&mut faults.next_sync_eio, faults.sync_eio, &mut self.counters.sync_eio)
            }
            Fault::Misdirect => {
                (&mut faults.next_misdirect, faults.misdirect, &mut self.counters.misdirected)
            }
        };
        // The code that set `next_*` has asked the plan whether this class may strike. So only a
        // drawn fault asks here.
        let certain = aimed && *next > 0;
        let hit = certain || (self.rng.hit(ratio) && plan::strikes(fault.class()));
        *next -= u32::from(certain);
        *count += u64::from(hit);
        hit
    }

    /// The offset from which a read of `len` bytes at `from` takes its data, in a file of `length`
    /// bytes.
    pub(super) fn read_from(
        &mut self,
        of: Of<'_>,
        from: usize,
        len: usize,
        length: usize,
    ) -> usize {
        let has_other_place = len > 0 && elsewhere(from, len, length, 0) != from;
        if self.faults.next_misread == 0 || !has_other_place || !self.aimed(of) {
            return from;
        }
        if self.faults.reads_before_misread > 0 {
            self.faults.reads_before_misread -= 1;
            return from;
        }
        self.faults.next_misread -= 1;
        self.counters.misread += 1;
        elsewhere(from, len, length, self.rng.index(length))
    }

    pub(super) fn report(&mut self, event: &Event<'_>) {
        if let Some(observer) = &mut self.observer {
            observer(event);
        }
    }
}

/// A wrong offset for `len` bytes that belong at `at` in a file of `length` bytes. It is the
/// beginning of a sector that `draw` chooses. Returns `at` if there is no other offset.
pub(super) fn elsewhere(at: usize, len: usize, length: usize, draw: usize) -> usize {
    let sectors = length.saturating_sub(len) / SECTOR + 1;
    let sector = draw % sectors;
    let other = if sector * SECTOR == at { (sector + 1) % sectors } else { sector };
    if len < length { other * SECTOR } else { at }
}

#[derive(Clone, Copy)]
pub(super) enum Fault {
    Read,
    Write,
    Sync,
    Misdirect,
}

impl Fault {
    fn class(self) -> FaultClass {
        match self {
            Fault::Read => FaultClass::EioOnRead,
            Fault::Write => FaultClass::EioOnWrite,
            Fault::Sync => FaultClass::EioOnFsync,
            Fault::Misdirect => FaultClass::MisdirectedWrite,
        }
    }
}
