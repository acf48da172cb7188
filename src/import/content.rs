//! Copies and compares the bytes of files. Zeros become holes, and chunks that MooseFS shares
//! become clones.

use crate::conflicts::digest;
use crate::ledger::{Key, Record};
use crate::origin::{CHUNK_BYTES, Entry};
use crate::pass::Pass;
use crate::tally::changed;
use mooseng_core::checksum::crc32c;
use mooseng_core::seam::paths::{OpenFile, Purpose, Stat, system};
use mooseng_core::shrunk;
use mooseng_trees::reach;
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// So many bytes are read at a time.
const PIECE: u64 = 1 << 20;

fn piece_bytes() -> u64 {
    shrunk!(PIECE, 4096)
}
/// Shorter holes would cost the masters more than they save.
static HOLE: [u8; 64 << 10] = [0; _];

/// Reads without a change of the atime, where the caller may.
pub fn open(path: &Path) -> io::Result<Box<dyn OpenFile>> {
    system().open(path, Purpose::Peek)
}

/// A digest of a file's bytes, which is the same for holes and for zeros. It is not 0 for an empty
/// file, because the ledger takes that for none.
pub struct Sum(pub u64);

impl Sum {
    const EMPTY: Sum = Sum(1);

    /// `at` is a multiple of [`PIECE`].
    fn add(&mut self, at: u64, piece: &[u8]) {
        if piece.chunks(HOLE.len()).any(|it| *it != HOLE[..it.len()]) {
            self.0 ^= digest([at, crc32c(piece).into()].map(u64::to_le_bytes).as_flattened());
        }
    }

    pub fn of_file(path: &Path, size: u64) -> io::Result<Sum> {
        let file = open(path)?;
        let mut sum = Sum::EMPTY;
        let mut at = 0;
        while at < size
            && let Some(data) = file.next_data(at)?.filter(|it| *it < size)
        {
            at = data / piece_bytes() * piece_bytes();
            sum.add(at, &file.read(at, piece_bytes().min(size - at) as usize)?);
            at += piece_bytes();
        }
        Ok(sum)
    }
}

/// The next piece from `at` on that may have other bytes than zeros in the source.
fn next_data((file, entry): (&dyn OpenFile, &Entry), mut at: u64) -> io::Result<u64> {
    while entry.chunks.get((at / CHUNK_BYTES) as usize) == Some(&0) {
        at = (at + 1).next_multiple_of(CHUNK_BYTES);
    }
    let Stat { size, blocks, .. } = entry.found;
    let is_sparse = size > piece_bytes() && blocks.saturating_mul(512) < size;
    Ok(if is_sparse {
        file.next_data(at)?.map_or(size, |next| next / piece_bytes() * piece_bytes()).max(at)
    } else {
        at
    }
    .min(size))
}

impl Pass<'_> {
    fn read(&self, file: &dyn OpenFile, at: u64, end: u64) -> io::Result<Vec<u8>> {
        self.rate.wait_for(piece_bytes().min(end - at));
        self.commit_if_due();
        if self.tally.has_stopped() {
            Err(io::Error::other("the import was stopped"))
        } else {
            file.read(at, piece_bytes().min(end - at) as usize)
        }
    }

    fn write(&self, file: &dyn OpenFile, at: u64, bytes: &[u8]) -> io::Result<()> {
        if self.moves() {
            let why = "the target is nearly full; waiting up to 30 minutes at a time for the \
                source to free space";
            self.room.wait_for(bytes.len() as u64, &self.target.path, || {
                self.tally.list("note", Path::new(""), why)
            })?;
        }
        file.write(at, bytes).map(|()| self.tally.counts.lock().bytes += bytes.len() as u64)
    }

    /// Gives an empty file the source's bytes. Returns their digest, unless some were cloned.
    pub fn fill(
        &self,
        (from, entry): (&dyn OpenFile, &Entry),
        to: &dyn OpenFile,
    ) -> io::Result<Option<Sum>> {
        let size = entry.found.size;
        let mut sum = Some(Sum::EMPTY);
        let mut at = 0;
        let mut written_to = 0;
        while at < size {
            let before = at;
            at = next_data((from, entry), at)?;
            let chunk = at..size.min(at + CHUNK_BYTES);
            if at.is_multiple_of(CHUNK_BYTES)
                && let Some((donor, mut offset)) = self.donor((from, entry), chunk.clone())
            {
                while at < chunk.end {
                    let len = donor.copy_to(offset, to, at, chunk.end - at)?;
                    if len == 0 {
                        return Err(changed());
                    }
                    offset += len;
                    at += len;
                }
                self.tally.counts.lock().cloned_bytes += at - chunk.start;
                sum = None;
            } else {
                let piece = self.read(from, at, size)?;
                sum.iter_mut().for_each(|it| it.add(at, &piece));
                let zeros = Vec::from_iter(
                    piece
                        .chunks(HOLE.len())
                        .map(|it| size > HOLE.len() as u64 && *it == HOLE[..it.len()]),
                );
                let mut rest = &piece[..];
                for run in zeros.chunk_by(bool::eq) {
                    let bytes = rest
                        .split_off(..rest.len().min(run.len() * HOLE.len()))
                        .unwrap_or_default();
                    if !run[0] {
                        self.write(to, at, bytes)?;
                        written_to = at + bytes.len() as u64;
                    }
                    at += bytes.len() as u64;
                }
            }
            self.tally.progress.advance(at - before);
        }
        if written_to < size {
            to.set_len(size)?;
        }
        Ok(sum)
    }

    /// An earlier copy that has the bytes of this chunk, and where they begin there.
    fn donor(
        &self,
        source: (&dyn OpenFile, &Entry),
        chunk: Range<u64>,
    ) -> Option<(Box<dyn OpenFile>, u64)> {
        let known = self
            .ledger
            .get(Key::Chunk(*source.1.chunks.get((chunk.start / CHUNK_BYTES) as usize)?))?;
        let path = Path::new(OsStr::from_bytes(&known.data));
        let donor = open(&reach(&self.target, path).ok()?).ok()?;
        let is = donor.stat().ok().filter(|it| {
            it.ino == known.copy && it.size >= known.offset + chunk.end - chunk.start
        })?;
        // MooseFS writes a chunk in place while only one file has it, so its number alone proves
        // nothing.
        let first = reach(self.source, path).and_then(|at| system().stat(&at));
        let is_same = first.is_ok_and(|it| {
            (it.ino, it.ctime_ns) == (known.source, known.ctime_ns) && self.is_recorded(&it, &is)
        }) || self.has_bytes(source, chunk, (&*donor, known.offset)).ok()?;
        is_same.then_some((donor, known.offset))
    }

    /// Makes this copy the donor of its chunks.
    pub fn offer(&self, entry: &Entry, path: &Path, copy: u64) {
        for (nth, id) in
            (0..).zip(&entry.chunks).filter(|it| *it.1 != 0 && self.origin.has_snapshots())
        {
            let source = entry.found.ino;
            let ctime_ns = entry.found.ctime_ns;
            let data = path.as_os_str().as_bytes().to_vec();
            self.ledger.put(
                Key::Chunk(*id),
                Record {
                    source,
                    ctime_ns,
                    data,
                    copy,
                    offset: nth * CHUNK_BYTES,
                    ..Record::default()
                },
            );
        }
    }

    /// Whether the other file has this range of the source from an offset on. Holes that both have
    /// are not read.
    fn has_bytes(
        &self,
        source: (&dyn OpenFile, &Entry),
        range: Range<u64>,
        (other, offset): (&dyn OpenFile, u64),
    ) -> io::Result<bool> {
        let mut at = range.start;
        while at < range.end {
            let next = next_data(source, at)?.min(range.end);
            if next > at {
                at = other
                    .next_data(offset + at - range.start)?
                    .map_or(next, |there| next.min(there - offset + range.start));
            }
            let piece = self.read(source.0, at, range.end)?;
            if other.read(offset + at - range.start, piece.len())? != piece {
                return Ok(false);
            }
            at += piece_bytes();
        }
        Ok(true)
    }

    /// For two inodes of one kind and size: whether they have the same bytes or lead to the same
    /// path.
    pub fn has_content(&self, (source, entry): (&Path, &Entry), target: &Path) -> io::Result<bool> {
        if !entry.found.is_file() {
            return Ok(!entry.found.is_symlink()
                || system().read_link(source)?.into_os_string()
                    == system().read_link(target)?.into_os_string());
        }
        let from = open(source)?;
        let to = open(target)?;
        // The kernel would answer from the pages that the copy has left.
        from.forget_cached()?;
        to.forget_cached()?;
        self.has_bytes((&*from, entry), 0..entry.found.size, (&*to, 0))
    }
}
