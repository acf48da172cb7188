//! The write-ahead log of a master: log entries, votes, truncations and purges are records with
//! rising sequence numbers. They are written one after the other to segment files, which are filled
//! with zeros once and then reused. One fdatasync makes all records written so far durable.
//!
//! Invariant C1: each record carries a watermark, the highest sequence number that was known to be
//! durable when the record was written. A damaged record at or below the highest watermark is
//! corruption, and the log refuses to open. A damaged record above it counts as never acknowledged:
//! it is a torn tail, and recovery cuts it off. The vote is also stored in a file of its own and in
//! the first record of every segment.
//!
//! After an error of a write or a sync the content of the disk is unknown. The log is then
//! *fenced*: every later write fails, and nothing is tried again. The exception is a write that is
//! refused for lack of space, as btrfs refuses even overwrites when its quota is used up. Such a write
//! touches no durable record, and can be repeated ([`WalError::NoSpace`]).
//!
//! **A full disk.** The next segment is prepared before it is needed ([`Wal::spare_wanted`]). If
//! the disk has no room for it, [`Wal::space_is_low`] reports that while the active segment still
//! has space. A purge after a checkpoint frees old segments for reuse, which takes no room on the
//! disk. The same holds if the process has no file descriptor left. The caller must ask
//! [`Wal::has_room`] before it adds records: if a record finds no segment, the log is fenced.
//! [`Wal::accepts`] tells in advance which entries leave room for votes and purges.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

mooseng_core::assert_same_world!();

mod record;
mod recover;
mod room;
mod segments;
#[cfg(test)]
mod tests;
mod vote_file;

pub use recover::Recovered;
pub use segments::{Spare, SpareJob};

use bytes::Bytes;
use mooseng_core::ids::{LogIndex, NodeId, Term};
use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, Disk, DiskFile};
use mooseng_core::{fault, guard, invariant, mark};
use record::{Head, Header, Kind, SECTOR_BYTES};
use recover::Located;
use segments::Segments;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use vote_file::VoteFile;

/// The node that a master voted for in a term, and whether that node was elected. Ordered as Raft
/// orders votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote {
    pub term: Term,
    pub node: NodeId,
    pub committed: bool,
}

/// Identifies a log entry. Ordered by term, node, index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    /// Term in which a leader first appended the entry.
    pub term: Term,
    /// The leader of that term.
    pub node: NodeId,
    pub index: LogIndex,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub id: LogId,
    pub payload: Bytes,
}

/// Why the log cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// The operating system reported an error.
    #[error("cannot {what} {file}: {message}")]
    Io { file: String, what: &'static str, message: String, shortage: Option<Shortage> },
    /// A write was refused for lack of space. The log is intact, and the sync can be repeated.
    #[error("cannot write {file}: {message}")]
    NoSpace { file: String, message: String },
    /// A record that was durable is damaged or missing.
    #[error(
        "{file}: {detail}; this master may have lost votes or log entries that it acknowledged, \
         and must not rejoin: remove it from the cluster and start a new one in an empty directory \
         with --join; a cluster's only master can continue only from an earlier copy of its whole \
         directory, which loses all later changes"
    )]
    Corrupt { file: String, detail: String },
    /// The log was fenced by an earlier error.
    #[error("the log was fenced after an error: {0}")]
    Fenced(String),
}

/// What the log lacks for its next segment. A shortage may pass, and damages nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    Space,
    Descriptors,
}

impl WalError {
    fn io(disk: &dyn Disk, path: &str, what: &'static str, error: &io::Error) -> WalError {
        let shortage = match error {
            _ if seam::is_full(error) => Some(Shortage::Space),
            _ if seam::is_out_of_files(error) => Some(Shortage::Descriptors),
            _ => None,
        };
        WalError::Io {
            file: format!("{}/{path}", disk.describe()),
            what,
            message: error.to_string(),
            shortage,
        }
    }
}

/// Counters since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// fdatasync calls on segments and on the vote file.
    pub fsyncs: u64,
    /// Bytes of records and padding written.
    pub bytes: u64,
}

/// Reads a log directory, for instance the durable image of a simulated disk, without changing it:
/// vote, last entry, purged and committed position, and where each entry lies.
pub fn inspect(disk: &dyn Disk) -> Result<Recovered, WalError> {
    recover::recover(disk)
}

/// Whether this path is that of a segment or of the vote file.
pub fn is_log_file(path: &str) -> bool {
    path.split_once('/').is_some_and(|(directory, _)| directory == recover::DIR)
}

impl Recovered {
    /// The last entry, or the purged position if the log holds no entry.
    pub fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.id).or(self.purged)
    }

    pub fn id_at(&self, index: LogIndex) -> Option<LogId> {
        let first = self.entries.front()?.id.index;
        let at = usize::try_from(index.0.checked_sub(first.0)?).ok()?;
        self.entries.get(at).map(|entry| entry.id)
    }

    /// Path of the segment that is being written; `None` if there is none yet.
    pub fn newest_segment(&self) -> Option<String> {
        self.live.last_key_value().map(|(_, segment)| recover::slot_path(segment.slot))
    }

    /// Adds the records that were appended since the directory was read. `segment` is the present
    /// content of [`Recovered::newest_segment`], up to the last changed byte. False if the whole
    /// directory must be read again.
    pub fn follow(&mut self, segment: &[u8]) -> bool {
        recover::follow(self, segment)
    }
}

/// The file that a sync is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syncing {
    /// The active segment, up to the record with this sequence number.
    Segment(u64),
    VoteFile,
}

/// The open log. It has one owner; calls are synchronous and ordered.
pub struct Wal {
    disk: Arc<dyn Disk>,
    segments: Segments,
    vote_file: VoteFile,
    /// Generation of the newest durable segment according to the vote file.
    vote_file_segment: u64,
    /// Whether the vote file must be written although it names the active segment.
    is_vote_file_due: bool,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    installing: Option<LogId>,
    entries: VecDeque<Located>,
    /// Records that are not written yet. They will start at `offset` of the active segment.
    pending: Vec<u8>,
    offset: u64,
    /// Sequence number of the last record, and of the last durable one.
    sequence: u64,
    durable: u64,
    /// What the latest sync makes durable.
    syncing: Syncing,
    /// Whether the last write was refused for lack of space.
    is_refused: bool,
    /// The error that fenced the log.
    fenced: Option<String>,
    stats: WalStats,
}

impl Wal {
    /// Opens the log in the directory `wal` of this disk, or creates it. Everything found is
    /// durable when this returns, including bytes that were only in the page cache.
    pub fn open(disk: Arc<dyn Disk>, limits: &Limits) -> Result<Wal, WalError> {
        let found = recover::recover(&*disk)?;
        let segments = Segments::open(disk.clone(), limits.wal_segment_bytes, &found)?;
        let vote_file = VoteFile::open(&*disk, found.vote_file)?;
        segments.sync_dir()?;
        let fresh = found.live.is_empty();
        let mut wal = Wal {
            segments,
            vote_file,
            vote_file_segment: found.vote_file.segment,
            is_vote_file_due: false,
            vote: found.vote,
            committed: found.committed,
            purged: found.purged,
            installing: found.installing,
            entries: found.entries,
            pending: Vec::new(),
            offset: record::round_up(found.end as usize, SECTOR_BYTES) as u64,
            sequence: found.last_sequence,
            durable: found.last_sequence,
            syncing: Syncing::Segment(0),
            is_refused: false,
            fenced: None,
            stats: WalStats::default(),
            disk,
        };
        if !fresh {
            wal.segments.rewrite(found.unconfirmed_from, &found.unconfirmed)?;
        }
        if fresh || found.torn {
            if found.torn {
                mark!("wal: torn tail cut");
            }
            // The head of the new segment names the last valid record, so later starts ignore the
            // torn ones after it.
            wal.begin_segment(found.sequence_seen, 0)?;
        }
        // Its watermark covers all records that were found: damage to them is corruption from now
        // on.
        wal.push(Kind::Mark, 0, &[])?;
        if let Some(vote) = wal.vote {
            wal.save_vote(vote)?;
        }
        wal.sync()?;
        Ok(wal)
    }

    /// The last vote saved.
    pub fn vote(&self) -> Option<Vote> {
        self.vote
    }

    /// The highest committed position saved. It may lag behind the position that is committed in
    /// the group.
    pub fn committed(&self) -> Option<LogId> {
        self.committed
    }

    /// The last entry that was purged.
    pub fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// The last entry covered by the snapshot that [`Wal::announce_install`] announced last.
    pub fn installing(&self) -> Option<LogId> {
        self.installing
    }

    /// The last entry, or the purged position if the log holds no entry.
    pub fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.id).or(self.purged)
    }

    /// The id of the entry at this index; `None` if it was purged or not appended yet.
    pub fn id_at(&self, index: LogIndex) -> Option<LogId> {
        self.position(index.0).map(|at| self.entries[at].id)
    }

    pub fn stats(&self) -> WalStats {
        self.stats
    }

    /// Appends entries; each must directly follow the last one. They are durable after
    /// [`Wal::sync`].
    pub fn append(&mut self, entries: &[Entry]) -> Result<(), WalError> {
        for entry in entries {
            let expected = self.last().map_or(1, |id| id.index.0 + 1);
            invariant!(entry.id.index.0 == expected, "log entries have consecutive indexes");
            let prefix = record::encode_id(&entry.id);
            let body_at = self.push(Kind::Entry, expected, &[&prefix, &entry.payload])?;
            self.segments.note_entry(expected);
            self.entries.push_back(Located {
                id: entry.id,
                generation: self.segments.generation(),
                offset: body_at + prefix.len() as u64,
                len: entry.payload.len(),
            });
        }
        Ok(())
    }

    /// Saves the vote as a record and in the vote file. It is durable when this returns.
    pub fn save_vote(&mut self, vote: Vote) -> Result<(), WalError> {
        self.set_vote(vote)?;
        self.sync()
    }

    /// Like [`Wal::save_vote`], but durable only after [`Wal::sync`].
    pub fn set_vote(&mut self, vote: Vote) -> Result<(), WalError> {
        self.push(Kind::Vote, 0, &[&record::encode_vote(&vote)])?;
        self.vote = Some(vote);
        self.touch();
        Ok(())
    }

    /// Makes the next [`Wal::sync`] write the vote file. That measures an idle disk, and takes no
    /// space.
    pub fn touch(&mut self) {
        self.is_vote_file_due = true;
    }

    /// Called when the master stops cleanly. Adds a record whose watermark covers all records
    /// before it, so that later damage to the last entry is recognised as corruption and not taken
    /// for a torn tail.
    pub fn close(&mut self) -> Result<(), WalError> {
        self.sync()?;
        self.push(Kind::Mark, 0, &[])?;
        self.sync()
    }

    /// Removes the entries from `from` on, because they conflict with the leader's. Durable after
    /// [`Wal::sync`].
    pub fn truncate(&mut self, from: LogIndex) -> Result<(), WalError> {
        let first = self.purged.map_or(0, |id| id.index.0) + 1;
        invariant!(from.0 >= first, "only entries after the purged position are truncated");
        self.push(Kind::Truncate, from.0, &[])?;
        self.entries.truncate((from.0 - first) as usize);
        Ok(())
    }

    /// Number of segments from the oldest that is still needed to the active one.
    pub fn segments(&self) -> u64 {
        self.segments.generation() + 1 - self.segments.first_generation()
    }

    /// Removes the entries up to and including `upto`, which a durable checkpoint covers. `upto`
    /// may lie beyond the last entry; the next entry must then follow `upto`. Segments that hold
    /// only removed entries are reused after the next sync.
    pub fn purge(&mut self, upto: LogId) -> Result<(), WalError> {
        if self.purged.is_some_and(|id| id.index >= upto.index) {
            return Ok(());
        }
        let needed = self.segments.first_needed(upto.index.0);
        self.push(Kind::Purge, upto.index.0, &[&recover::encode_purge(&upto, needed)])?;
        self.purged = Some(upto);
        while self.entries.front().is_some_and(|entry| entry.id.index <= upto.index) {
            self.entries.pop_front();
        }
        self.segments.retire_before(needed, self.sequence);
        Ok(())
    }

    /// Records the committed position. It is written with the next records and causes no sync of
    /// its own.
    pub fn save_committed(&mut self, committed: LogId) -> Result<(), WalError> {
        if self.committed.is_some_and(|id| id.index >= committed.index) {
            return Ok(());
        }
        let body = record::encode_id(&committed);
        self.push(Kind::Committed, committed.index.0, &[&body])?;
        self.committed = Some(committed);
        Ok(())
    }

    /// Records durably that a snapshot up to `upto` is about to replace the tables. Without this
    /// record the next start would find a checkpoint ahead of the log, and take the log for an
    /// older copy (invariant B4).
    pub fn announce_install(&mut self, upto: LogId) -> Result<(), WalError> {
        self.set_installing(upto)?;
        self.sync()
    }

    /// Like [`Wal::announce_install`], but durable only after [`Wal::sync`].
    pub fn set_installing(&mut self, upto: LogId) -> Result<(), WalError> {
        self.push(Kind::Install, upto.index.0, &[&record::encode_id(&upto)])?;
        self.installing = Some(upto);
        Ok(())
    }

    /// Writes all pending records, without making them durable.
    pub fn flush(&mut self) -> Result<(), WalError> {
        self.check_fence()?;
        if self.pending.is_empty() {
            return Ok(());
        }
        if let Err(error) = self.segments.active().file.write_at(self.offset, &self.pending) {
            return Err(self.write_failed(&self.segments.active().path(), "write", &error));
        }
        self.is_refused = false;
        self.offset += self.pending.len() as u64;
        self.stats.bytes += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }

    /// Makes all records so far durable: with one fdatasync, and with a second one after a vote or
    /// in a new segment.
    pub fn sync(&mut self) -> Result<(), WalError> {
        while let Some(file) = self.begin_sync()? {
            self.end_sync(file.sync_data())?;
        }
        Ok(())
    }

    /// The first half of a step of [`Wal::sync`]. Returns the file that the caller must sync; `None`
    /// if everything is durable. The caller must add no record before [`Wal::end_sync`].
    pub fn begin_sync(&mut self) -> Result<Option<Arc<dyn DiskFile>>, WalError> {
        self.check_fence()?;
        if self.durable == self.sequence {
            self.syncing = Syncing::VoteFile;
            return self.write_vote_file();
        }
        // A durable sector is never written again: the next record starts in a fresh one.
        let end = self.offset as usize + self.pending.len();
        let padding = record::round_up(end, SECTOR_BYTES) - end;
        self.pending.resize(self.pending.len() + padding, 0);
        self.flush()?;
        self.stats.fsyncs += 1;
        self.syncing = Syncing::Segment(self.sequence);
        Ok(Some(self.segments.active().file.clone()))
    }

    /// Writes the vote file if it is out of date, and returns it. The head of the active segment is
    /// durable by now, so the file names that segment, and a start notices if it is lost.
    fn write_vote_file(&mut self) -> Result<Option<Arc<dyn DiskFile>>, WalError> {
        let segment = self.segments.generation();
        if !self.is_vote_file_due && self.vote_file_segment == segment {
            return Ok(None);
        }

        let written = self.vote_file.write(&self.vote.unwrap_or_default(), segment);
        let file =
            written.map_err(|e| self.write_failed(&VoteFile::path(), "write the vote to", &e))?;
        self.is_refused = false;
        self.stats.fsyncs += 1;
        Ok(Some(file))
    }

    /// Returns the vote file if it can be synced at the same time as the segment, which halves the
    /// time of a vote. The outcome goes to [`Wal::end_vote_sync`].
    pub fn begin_vote_sync(&mut self) -> Result<Option<Arc<dyn DiskFile>>, WalError> {
        let names_segment = self.vote_file_segment == self.segments.generation();
        if !names_segment || self.syncing == Syncing::VoteFile {
            return Ok(None);
        }
        match self.write_vote_file() {
            // The next step of the sync tries again.
            Err(WalError::NoSpace { .. }) => Ok(None),
            written => written,
        }
    }

    /// Takes the outcome of a sync of the vote file.
    pub fn end_vote_sync(&mut self, synced: io::Result<()>) -> Result<(), WalError> {
        synced.map_err(|e| self.fence(&VoteFile::path(), "write the vote to", &e))?;
        self.vote_file_segment = self.segments.generation();
        self.is_vote_file_due = false;
        Ok(())
    }

    /// Takes the outcome of the sync that [`Wal::begin_sync`] has asked for.
    pub fn end_sync(&mut self, synced: io::Result<()>) -> Result<(), WalError> {
        self.check_fence()?;
        let Syncing::Segment(sequence) = self.syncing else { return self.end_vote_sync(synced) };

        invariant!(sequence == self.sequence, "no record is added during a sync");
        if let Err(error) = synced {
            return Err(self.fence(&self.segments.active().path(), "sync", &error));
        }
        self.durable = self.sequence;
        self.segments.release(self.durable);
        Ok(())
    }

    /// The entries in `[from, to)` that the log holds, in order. Stops after `bytes_max` bytes, but
    /// returns at least one entry. Each entry is verified against its checksum.
    pub fn read(
        &self,
        from: LogIndex,
        to: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, WalError> {
        let first = self.purged.map_or(0, |id| id.index.0) + 1;
        let mut out = Vec::new();
        let mut bytes = 0;
        for index in from.0.max(first)..to.0 {
            let Some(at) = self.position(index) else { break };
            let located = &self.entries[at];
            if bytes > 0 && bytes + located.len > bytes_max {
                break;
            }
            bytes += located.len.max(1);
            out.push(Entry { id: located.id, payload: self.payload(located)? });
        }
        Ok(out)
    }

    /// The job of preparing the next segment, if one is due. Run it where blocking is allowed and
    /// pass the result to [`Wal::add_spare`].
    pub fn spare_wanted(&mut self) -> Option<SpareJob> {
        self.segments.spare_wanted()
    }

    /// Whether such a job is under way.
    pub fn is_preparing(&self) -> bool {
        self.segments.is_preparing()
    }

    /// Takes the result of a [`SpareJob`].
    pub fn add_spare(&mut self, spare: Result<Spare, WalError>) {
        self.segments.add_spare(spare);
    }

    /// Whether the next segment is ready, or will be after the next sync.
    pub fn has_free_segment(&self) -> bool {
        self.segments.has_free()
    }

    /// Removes the free segments beyond the one that the log needs next.
    pub fn remove_extra_segments(&mut self) {
        self.segments.keep_free(1);
    }

    /// Removes the free segments that are shorter than configured, so that whole ones replace them.
    /// Call this only if the disk has room for those.
    pub fn remove_short_segments(&mut self) {
        self.segments.remove_short();
    }

    /// Whether the disk had no room for the next segment, or for the last write. The leader should
    /// then propose only commands that free space.
    pub fn space_is_low(&self) -> bool {
        self.shortage() == Some(Shortage::Space)
    }

    /// Why the last write has failed, or else the last attempt to prepare a segment, unless one was
    /// freed since.
    pub fn shortage(&self) -> Option<Shortage> {
        if self.is_refused { Some(Shortage::Space) } else { self.segments.shortage() }
    }

    /// Position in `entries` of the entry at this log index.
    fn position(&self, index: u64) -> Option<usize> {
        let first = self.entries.front()?.id.index.0;
        let at = usize::try_from(index.checked_sub(first)?).ok()?;
        (at < self.entries.len()).then_some(at)
    }

    /// The payload of an entry, from the pending records or from its segment.
    fn payload(&self, located: &Located) -> Result<Bytes, WalError> {
        let before = record::HEADER_BYTES + record::ENTRY_PREFIX_BYTES;
        let start = located.offset - before as u64;
        let active = located.generation == self.segments.generation();
        if active && start >= self.offset {
            let at = (located.offset - self.offset) as usize;
            return Ok(Bytes::copy_from_slice(&self.pending[at..at + located.len]));
        }
        let segment = self.segments.get(located.generation);
        let mut bytes = vec![0; before + located.len];
        let read = segment.file.read_exact_at(start, &mut bytes);
        read.map_err(|e| WalError::io(&*self.disk, &segment.path(), "read", &e))?;
        let parsed = record::parse_piece(&bytes, start as usize);
        if parsed.is_none_or(|parsed| parsed.header.index != located.id.index.0) {
            return Err(WalError::Corrupt {
                file: format!("{}/{}", self.disk.describe(), segment.path()),
                detail: format!("entry {} at byte {start} fails its checksum", located.id.index),
            });
        }
        Ok(Bytes::from(bytes).slice(before..))
    }

    /// Adds one record to the pending ones, in the next segment if the active one is full. Returns
    /// the offset of the record's body in its segment.
    fn push(&mut self, kind: Kind, index: u64, body: &[&[u8]]) -> Result<u64, WalError> {
        self.check_fence()?;
        let body_len = body.iter().map(|part| part.len()).sum();
        let bytes = record::record_bytes(body_len);
        let at = self.offset + self.pending.len() as u64;
        let segment_len = self.segments.active().len;
        let early =
            at > segment_len / 4 && self.segments.has_free() && fault!("wal: segment cut early");
        let is_needed = at + bytes as u64 > segment_len;
        if early || is_needed {
            match self.sync() {
                Ok(()) => self.begin_segment(self.sequence, bytes)?,
                Err(WalError::NoSpace { .. }) if !is_needed => {}
                Err(error) => return Err(error),
            }
        }
        Ok(self.encode(kind, index, body))
    }

    fn encode(&mut self, kind: Kind, index: u64, body: &[&[u8]]) -> u64 {
        self.sequence += 1;
        let header = Header {
            kind,
            generation: self.segments.generation(),
            sequence: self.sequence,
            durable: self.durable,
            index,
        };
        let at = self.offset + self.pending.len() as u64;
        record::encode(&mut self.pending, at, &header, body);
        at + record::HEADER_BYTES as u64
    }

    /// Continues in the next segment, which gets room for a record of `bytes` bytes. Its records
    /// get sequence numbers above `sequence_seen`. All earlier records are durable already, so only
    /// the last segment can have a torn tail.
    fn begin_segment(&mut self, sequence_seen: u64, bytes: usize) -> Result<(), WalError> {
        let previous_generation = self.segments.generation();
        let previous_sequence = self.sequence;
        let begun = self.segments.begin((SECTOR_BYTES + bytes) as u64);
        if let Err(error) = begun {
            self.fenced = Some(error.to_string());
            return Err(error);
        }
        self.sequence = sequence_seen;
        self.offset = 0;
        let head = Head {
            first_generation: self.segments.first_generation(),
            previous_generation,
            previous_sequence,
            file_bytes: self.segments.active().len,
            vote: self.vote,
            purged: self.purged,
            committed: self.committed,
        };
        self.encode(Kind::Head, 0, &[&head.encode()]);
        Ok(())
    }

    fn check_fence(&self) -> Result<(), WalError> {
        self.fenced.clone().map_or(Ok(()), |why| Err(WalError::Fenced(why)))
    }

    /// Fences the log, unless the write has only lacked space.
    fn write_failed(&mut self, path: &str, what: &'static str, error: &io::Error) -> WalError {
        if !guard!(REFUSED_WRITE_FENCES_LOG, seam::is_full(error)) {
            return self.fence(path, what, error);
        }

        self.is_refused = true;
        let file = format!("{}/{path}", self.disk.describe());
        WalError::NoSpace { file, message: error.to_string() }
    }

    fn fence(&mut self, path: &str, what: &'static str, error: &io::Error) -> WalError {
        let error = WalError::io(&*self.disk, path, what, error);
        self.fenced = Some(error.to_string());
        error
    }
}
