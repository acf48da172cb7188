//! Reading. The extents of a file refer to its committed bytes. Where this mount has uncommitted bytes, reads return
//! these instead.

use crate::client::Client;
use crate::client::cache::extents::Source;
use crate::client::cache::inode::{Inode, State};
use crate::client::chunks::fetch::ReadError;
use crate::client::types::Handle;
use crate::errno::Errno;
use crate::ids::{ChunkId, InodeId};
use crate::pb;
use crate::pb::query::Query;
use crate::pb::query_result::Result as Found;
use crate::seam;
use bytes::Bytes;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Extents asked for at a time.
const EXTENTS_ASKED: u32 = 1024;
/// If more extents are cached for one inode, all are dropped before further ones are loaded.
const EXTENTS_KEPT: usize = 64 << 10;
/// How often a read starts again because its extents were out of date.
const ATTEMPTS_MAX: usize = 32;
/// Longest piece in which zeros are returned.
const ZEROS_BYTES: usize = 1 << 20;

static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];

/// Where a stretch of a read comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::client) enum Part {
    /// These bytes, which are in memory.
    Memory(Bytes),
    /// Zeros of this length, because the file has no data there.
    Zeros(u64),
    /// A chunk: logical offset and length.
    Chunk(ChunkId, u64, u64),
    /// Not known. The masters must be asked for the extents from this file offset on.
    Unknown(u64),
}

impl Part {
    /// `len` bytes of the part, from `skip` on.
    pub(in crate::client) fn slice(&self, skip: u64, len: u64) -> Part {
        match self {
            Part::Memory(data) => Part::Memory(data.slice(skip as usize..(skip + len) as usize)),
            Part::Zeros(_) => Part::Zeros(len),
            Part::Chunk(chunk, at, _) => Part::Chunk(*chunk, at + skip, len),
            Part::Unknown(at) => Part::Unknown(at + skip),
        }
    }
}

impl Client {
    /// Reads `len` bytes from `off` on, or fewer if the file ends before. The pieces are slices of the received
    /// buffers, not copies.
    pub async fn read(&self, handle: Handle, off: u64, len: usize) -> Result<Vec<Bytes>, Errno> {
        let open = self.handles.get(handle)?;
        if !open.readable() {
            return Err(Errno::EBADF);
        }
        open.check_lock(|| self.session.writing())?;
        if open.bypasses_pages() {
            self.refresh(&open.inode).await?;
        }
        let found = self.read_range(&open.inode, off, len as u64).await?;
        self.read_ahead(&open, off, found.iter().map(Bytes::len).sum());
        Ok(found)
    }

    /// [`Client::read`] from the caches, if they hold all of it.
    pub fn read_cached(&self, handle: Handle, off: u64, len: usize) -> Option<Vec<Bytes>> {
        let open = self.handles.get(handle).ok().filter(|open| open.readable())?;
        open.check_lock(|| self.session.writing()).ok()?;
        if open.bypasses_pages() && !is_fresh(&open.inode) {
            return None;
        }
        let parts = plan(&mut open.inode.lock(), off, len as u64);
        let found = self.cached(parts)?;
        self.read_ahead(&open, off, found.iter().map(Bytes::len).sum());
        Some(found)
    }

    /// The bytes of the parts that [`plan`] returned, if all of them are in memory.
    pub(in crate::client) fn cached(&self, parts: Vec<Part>) -> Option<Vec<Bytes>> {
        let mut found = Vec::with_capacity(parts.len());
        for part in parts {
            match part {
                Part::Memory(data) => found.push(data),
                Part::Zeros(len) => push_zeros(&mut found, len),
                Part::Chunk(chunk, at, len) => found.extend(self.fetcher.cached(chunk, at, len)?),
                Part::Unknown(_) => return None,
            }
        }
        Some(found)
    }

    /// The bytes of a file, including this mount's uncommitted ones.
    pub(in crate::client) async fn read_range(
        &self,
        inode: &Arc<Inode>,
        off: u64,
        len: u64,
    ) -> Result<Vec<Bytes>, Errno> {
        let mut age = self.limits.follower_age();
        for _ in 0..ATTEMPTS_MAX {
            let parts = plan(&mut inode.lock(), off, len);
            let unknown = parts.iter().find_map(|part| match part {
                Part::Unknown(at) => Some(*at),
                _ => None,
            });
            if let Some(at) = unknown {
                self.load_extents(inode, at, age).await?;
                continue;
            }
            match self.gather(parts).await {
                Ok(found) => return Ok(found),
                Err((chunk, ReadError::Stale)) => {
                    // These bytes are gone from the chunk, but the file may refer to other ones by now (rules A5 and
                    // A6). So the read starts again with new extents.
                    crate::mark!("extents were out of date");
                    let mut state = inode.lock();
                    state.file().extents.forget_chunk(chunk);
                    // A follower may name the same extents again.
                    age = Duration::ZERO;
                }
                Err((_, error @ ReadError::Failed)) => return Err(error.into()),
            }
        }
        Err(Errno::EIO)
    }

    /// Fetches the bytes of a plan that has no [`Part::Unknown`].
    pub(in crate::client) async fn gather(
        &self,
        parts: Vec<Part>,
    ) -> Result<Vec<Bytes>, (ChunkId, ReadError)> {
        let fetches = parts.into_iter().map(|part| async move {
            match part {
                Part::Memory(data) => Ok(vec![data]),
                Part::Zeros(len) => {
                    let mut found = Vec::new();
                    push_zeros(&mut found, len);
                    Ok(found)
                }
                Part::Chunk(chunk, at, len) => {
                    self.fetcher.get(chunk, at, len).await.map_err(|error| (chunk, error))
                }
                Part::Unknown(_) => Ok(Vec::new()),
            }
        });
        let mut found = Vec::new();
        for part in join_all(fetches).await {
            found.extend(part?);
        }
        Ok(found)
    }

    /// Loads the extents from the file offset `from` on, together with the attributes, from a state that is at most
    /// `age` old.
    pub(in crate::client) async fn load_extents(
        &self,
        inode: &Arc<Inode>,
        from: u64,
        age: Duration,
    ) -> Result<pb::Attr, Errno> {
        let query = Query::Extents(pb::ExtentsQuery {
            inode: inode.id.get(),
            from,
            to: 0,
            limit: EXTENTS_ASKED,
        });
        let answer = self.ask_within(query, age).await?;
        let Some(Found::Extents(found)) = answer.result.result else { return Err(Errno::EIO) };
        let attr = found.attr.ok_or(Errno::EIO)?;
        self.fetcher.learn(&found.chunks);
        let until = self.meta.until(answer.asked);
        let mut state = inode.lock();
        state.learn(&attr, until);
        let file = state.file();
        if file.extents.entries() > EXTENTS_KEPT {
            let change = file.extents.change;
            file.extents.reset(change);
        }
        let last = found.extents.last().map_or(from, |extent| extent.file_off + extent.len);
        let known_to = if found.end { u64::MAX } else { last };
        let used = file.extents.load(attr.change, from, known_to, &found.extents);
        let (version, known) = (attr.change, file.extents.change);
        tracing::trace!(inode = %inode.id, from, known_to, version, known, used, "extents loaded");
        if !used {
            crate::mark!("extents changed while asked for");
        }
        Ok(attr)
    }

    /// lseek(2) with `SEEK_DATA` or `SEEK_HOLE`; `ENXIO` past the end.
    pub async fn lseek_data_hole(
        &self,
        handle: Handle,
        off: u64,
        whence: i32,
    ) -> Result<u64, Errno> {
        let open = self.handles.get(handle)?;
        let want_data = match whence {
            libc::SEEK_DATA => true,
            libc::SEEK_HOLE => false,
            _ => return Err(Errno::EINVAL),
        };
        self.refresh(&open.inode).await?;
        let mut at = off;
        for _ in 0..ATTEMPTS_MAX * 1024 {
            let (parts, size) = {
                let mut state = open.inode.lock();
                let size = state.size();
                (plan(&mut state, at, size.saturating_sub(at)), size)
            };
            if at >= size {
                return if want_data || off >= size { Err(Errno::ENXIO) } else { Ok(size) };
            }
            let mut unknown = None;
            for part in parts {
                let (is_data, len) = match part {
                    Part::Memory(data) => (true, data.len() as u64),
                    Part::Chunk(_, _, len) => (true, len),
                    Part::Zeros(len) => (false, len),
                    Part::Unknown(from) => {
                        unknown = Some(from);
                        break;
                    }
                };
                if is_data == want_data {
                    return Ok(at);
                }
                at += len;
            }
            if let Some(from) = unknown {
                self.load_extents(&open.inode, from, self.limits.follower_age()).await?;
            }
        }
        Err(Errno::EIO)
    }

    /// Asks the masters whether another mount has changed the file, unless what is cached is still valid. Must be
    /// called before requests for which the kernel does not ask for the attributes itself.
    async fn refresh(&self, inode: &Inode) -> Result<(), Errno> {
        if !is_fresh(inode) {
            self.getattr_nearest(inode.id).await?;
        }
        Ok(())
    }

    /// Asks the leader for the inode's attributes. Returns them with this mount's uncommitted writes included.
    pub(in crate::client) async fn getattr_fresh(&self, ino: InodeId) -> Result<pb::Attr, Errno> {
        self.getattr_within(ino, Duration::ZERO).await
    }

    /// [`Client::getattr_fresh`] for attributes that may be as old as cached ones.
    pub(in crate::client) async fn getattr_nearest(&self, ino: InodeId) -> Result<pb::Attr, Errno> {
        self.getattr_within(ino, self.limits.follower_age()).await
    }

    async fn getattr_within(&self, ino: InodeId, age: Duration) -> Result<pb::Attr, Errno> {
        let query = Query::Getattr(pb::GetattrQuery { inode: ino.get() });
        let answer = match self.ask_within(query, age).await {
            Err(Errno::ESTALE) => {
                // The masters have deleted the inode. If it may still be in use here, programs get its last known
                // attributes.
                let inode = self.meta.table.get(ino).ok_or(Errno::ESTALE)?;
                self.meta.deleted(&inode);
                let view = inode.lock().view();
                return view.filter(|attr| attr.nlink == 0).ok_or(Errno::ESTALE);
            }
            other => other?,
        };
        let Some(Found::Attr(attr)) = answer.result.result else { return Err(Errno::EIO) };
        let inode = self.meta.learn(&attr, answer.asked);
        let view = inode.lock().view();
        view.ok_or(Errno::EIO)
    }
}

/// Whether the cached size and content are valid. If another mount has changed the file since, the client learns that
/// after the time to live of the attributes.
pub(in crate::client) fn is_fresh(inode: &Inode) -> bool {
    inode.lock().knows_content(seam::now())
}

/// Where the bytes `[off, off + len)` of the file come from, up to its end. The newest bytes count: those of the dirty
/// map, then those of flights from the newest to the oldest, then those that the extents refer to.
pub(in crate::client) fn plan(state: &mut State, off: u64, len: u64) -> Vec<Part> {
    plan_at(state, off, len).into_iter().map(|(_, part)| part).collect()
}

/// [`plan`] with the file offset of each part.
pub(in crate::client) fn plan_at(state: &mut State, off: u64, len: u64) -> Vec<(u64, Part)> {
    let end = off.saturating_add(len).min(state.size());
    if off >= end {
        return Vec::new();
    }
    let file = state.file();
    let mut parts: Vec<(u64, Part)> = Vec::new();
    let mut gaps = vec![(off, end)];
    if !file.dirty.is_empty() {
        gaps = fill_gaps(&mut parts, gaps, |from, to| file.dirty.get(from, to - from));
    }
    for flight in file.flights.iter().rev() {
        gaps = fill_gaps(&mut parts, gaps, |from, to| {
            let first = flight.pieces.range(..=from).next_back().map_or(from, |(at, _)| *at);
            let held = flight.pieces.range(first..to);
            held.filter_map(|(at, data)| {
                let (a, b) = ((*at).max(from), (at + data.len() as u64).min(to));
                (a < b).then(|| (a, data.slice((a - at) as usize..(b - at) as usize)))
            })
            .collect()
        });
    }
    for (from, to) in gaps {
        for (at, len, source) in file.extents.lookup(from, to - from) {
            let part = match source {
                None => Part::Unknown(at),
                Some(Source::Hole) => Part::Zeros(len),
                Some(Source::Inline(data)) => Part::Memory(data),
                Some(Source::Chunk(chunk, off)) => Part::Chunk(chunk, off, len),
            };
            parts.push((at, part));
        }
    }
    parts.sort_by_key(|(at, _)| *at);
    parts
}

/// Adds to `parts` the bytes that `layer` has in the gaps. Returns the gaps that are left.
fn fill_gaps(
    parts: &mut Vec<(u64, Part)>,
    gaps: Vec<(u64, u64)>,
    mut layer: impl FnMut(u64, u64) -> Vec<(u64, Bytes)>,
) -> Vec<(u64, u64)> {
    let mut left = Vec::new();
    for (from, to) in gaps {
        let mut at = from;
        for (off, data) in layer(from, to) {
            if at < off {
                left.push((at, off));
            }
            at = off + data.len() as u64;
            parts.push((off, Part::Memory(data)));
        }
        if at < to {
            left.push((at, to));
        }
    }
    left
}

fn push_zeros(found: &mut Vec<Bytes>, len: u64) {
    let mut left = len;
    while left > 0 {
        let part = left.min(ZEROS_BYTES as u64);
        found.push(Bytes::from_static(&ZEROS[..part as usize]));
        left -= part;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::cache::inode::Flight;
    use crate::ids::NthSession;
    use crate::seam::Mono;
    use std::collections::BTreeMap;

    fn file(size: u64) -> State {
        let mut state = State::default();
        let attr = pb::Attr { inode: 9, change: 1, size, ..Default::default() };
        state.learn(&attr, Mono(1));
        let chunk =
            pb::extent::Source::Chunk(pb::ChunkRange { chunk: 4, off: 1000, commit_index: 0 });
        let extent = pb::Extent { file_off: 0, len: 50, source: Some(chunk) };
        assert!(state.file().extents.load(1, 0, 80, &[extent]));
        state
    }

    #[test]
    fn newer_bytes_hide_older_ones() {
        let mut state = file(100);
        let flight = |number, off: u64, byte, len| Flight {
            number,
            pieces: Arc::new(BTreeMap::from([(off, vec![byte; len].into())])),
            bytes: len,
            upto: 0,
            session: NthSession(1),
            mtime_ns: 0,
            keep_mtime: false,
        };
        state.file().flights.push_back(flight(1, 10, 1, 20));
        state.file().flights.push_back(flight(2, 20, 2, 20));
        state.file().dirty.write(35, &[3; 10]);
        let memory = |byte, len| Part::Memory(vec![byte; len].into());
        assert_eq!(
            plan(&mut state, 5, 1000),
            [
                Part::Chunk(ChunkId(4), 1005, 5),
                memory(1, 10),
                memory(2, 15),
                memory(3, 10),
                Part::Chunk(ChunkId(4), 1045, 5),
                Part::Zeros(30),
                Part::Unknown(80),
            ]
        );
        assert_eq!(plan(&mut state, 60, 5), [Part::Zeros(5)]);
        assert_eq!(plan(&mut state, 100, 5), []);
    }

    #[test]
    fn dirty_bytes_extend_the_file_over_a_hole() {
        let mut state = file(60);
        state.file().extents.load(1, 60, u64::MAX, &[]);
        state.file().dirty.write(90, b"xyz");
        assert_eq!(
            plan(&mut state, 55, 100),
            [Part::Zeros(35), Part::Memory(Bytes::from_static(b"xyz")),]
        );
    }
}
