//! Reading. The extents of a file refer to its committed bytes. Where this mount has uncommitted
//! bytes, reads return these instead.

mod neighbours;

use crate::Client;
use crate::cache::inode::Inode;
use crate::cache::parts::{Part, plan};
use crate::cache::validity::Fact;
use crate::cause::Cause;
use crate::chunks::fetch::ReadError;
use crate::handles::OpenFile;
use crate::masters::throttle::Use;
use crate::types::Handle;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::ChunkId;
use mooseng_core::{guard, mark, seam, shrunk};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// How often a read starts again because its extents were out of date.
const ATTEMPTS_MAX: u32 = 32;
/// The client reads at most so many pieces ahead (invariant N2): on a slow link about five seconds.
const PIECES_AHEAD_MAX: u64 = 32;
/// A read of at most this length mostly needs few extents.
const SHORT_BYTES: u64 = 64 << 10;
/// Longest piece in which zeros are returned.
const ZEROS_BYTES: usize = 1 << 20;

static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];

impl Client {
    /// Reads `len` bytes from `off` on, or fewer if the file ends before. The pieces are slices of
    /// the received buffers, not copies.
    pub async fn read(&self, handle: Handle, off: u64, len: usize) -> Result<Vec<Bytes>, Errno> {
        let open = self.handles.get(handle)?;
        refuse_if(!open.readable(), Errno::EBADF)?;
        open.check_lock(|| self.session.writing())?;
        if self.masters.throttle.is_limited() {
            let rest = open.inode.lock().size().saturating_sub(off);
            self.masters.throttle.pay(Use::Read, rest.min(len as u64)).await;
        }
        let asks_masters = open.bypasses_pages() && !is_fresh(&open.inode);
        let _turn = if asks_masters { Some(self.turn().await) } else { None };
        let _no_appends = self.land_before(&open.inode, off.saturating_add(len as u64)).await?;
        if open.bypasses_pages() {
            self.refresh(&open.inode).await?;
        }
        let found = self.read_range(&open.inode, off, len as u64).await?;
        let bytes = found.iter().map(Bytes::len).sum();
        self.count_bytes(&open, Use::Read, bytes);
        self.read_ahead(&open, off, bytes);
        Ok(found)
    }

    /// [`Client::read`] from the caches, if they hold all of it.
    pub fn read_cached(&self, handle: Handle, off: u64, len: usize) -> Option<Vec<Bytes>> {
        let open = self.handles.get(handle).ok().filter(|open| open.readable())?;
        open.check_lock(|| self.session.writing()).ok()?;
        let is_stale = open.bypasses_pages() && !is_fresh(&open.inode);
        if is_stale || !self.masters.throttle.affords(Use::Read, len as u64) {
            return None;
        }
        let parts = {
            let mut state = open.inode.lock();
            if state.floats_before(off.saturating_add(len as u64)) {
                return None;
            }
            plan(&mut state, off, len as u64)
        };
        let found = self.cached(parts)?;
        let bytes = found.iter().map(Bytes::len).sum();
        self.masters.throttle.charge(Use::Read, bytes as u64);
        self.count_bytes(&open, Use::Read, bytes);
        self.read_ahead(&open, off, bytes);
        Some(found)
    }

    /// The bytes of the parts that [`plan`] returned, if all of them are in memory.
    pub(super) fn cached(&self, parts: Vec<Part>) -> Option<Vec<Bytes>> {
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
    pub(super) async fn read_range(
        &self,
        inode: &Arc<Inode>,
        mut off: u64,
        mut len: u64,
    ) -> Result<Vec<Bytes>, Errno> {
        let mut age = self.limits.follower_age();
        let mut stale = None;
        let mut attempts = 0;
        let mut asked = None;
        let mut head = Vec::new();
        let mut backoff = Backoff::constant(self.limits.server_suspect / (ATTEMPTS_MAX / 2));
        while attempts < ATTEMPTS_MAX {
            let mut parts = plan(&mut inode.lock(), off, len);
            let unknown = first_unknown(&parts);
            let is_short = attempts == 0 && len <= SHORT_BYTES;
            // The range may have any number of extents, so their next page is no new attempt.
            let is_next_page = asked.is_some() && unknown > asked;
            attempts += u32::from(!is_next_page);
            asked = unknown;
            if let Some(at) = unknown {
                if !guard!(WRITER_STARVES_READER, attempts >= ATTEMPTS_MAX / 2 && at > off) {
                    self.loader.load_gap(inode, (at, is_short), age).await?;
                    continue;
                }
                // Another mount changes the file between any two pages of extents, so the read goes
                // on page by page.
                parts.truncate(
                    parts.iter().take_while(|part| !matches!(part, Part::Unknown(_))).count(),
                );
            }
            self.read_neighbours(inode, &parts);
            match self.gather(parts).await {
                Ok(found) if head.is_empty() && unknown.is_none() => return Ok(found),
                Ok(found) => {
                    head.extend(found);
                    let Some(at) = unknown else { return Ok(head) };
                    (off, len, attempts) = (at, len - (at - off), ATTEMPTS_MAX / 2);
                }
                Err((chunk, ReadError::Stale)) => {
                    // These bytes are gone from the chunk, but the file may refer to other ones by
                    // now (invariants A5 and A6). So the read starts again with new extents.
                    mark!("extents were out of date");
                    if guard!(READ_OUTRUNS_DISK_REPORT, stale.replace(chunk) == Some(chunk)) {
                        // The leader names a chunk that its servers deny. Their disks may have
                        // moved to servers that have yet to report them (invariant A11). Each
                        // second attempt ends here.
                        backoff.wait().await;
                    }
                    // The mover changes the extents of many chunks at once, so all of the range are
                    // forgotten.
                    let mut state = inode.lock();
                    state.file().extents.forget_chunk(chunk);
                    state.file().extents.forget_stored(off, len);
                    // A follower may name the same extents again.
                    age = Duration::ZERO;
                }
                Err((chunk, error @ ReadError::Failed)) => {
                    // The bytes may have moved to another chunk, where the next read finds them.
                    inode.lock().file().extents.forget_chunk(chunk);
                    return Err(error.into());
                }
            }
        }
        Err(Cause::KeptChanging.into())
    }

    /// Fetches the bytes of a plan, except those of [`Part::Unknown`].
    pub(super) async fn gather(
        &self,
        parts: Vec<Part>,
    ) -> Result<Vec<Bytes>, (ChunkId, ReadError)> {
        let prefetch = self.fetcher.prefetch_scattered(&parts);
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
        for part in join(prefetch, join_all(fetches)).await.1 {
            found.extend(part?);
        }
        Ok(found)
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
        let _no_appends = self.land_before(&open.inode, u64::MAX).await?;
        self.refresh(&open.inode).await?;
        let mut at = off;
        // A program may seek from each fragment to the next, so a seek must not look at all of them.
        let mut window = SHORT_BYTES;
        for _ in 0..ATTEMPTS_MAX * 1024 {
            let (parts, size) = {
                let mut state = open.inode.lock();
                let size = state.placed_size();
                (plan(&mut state, at, size.saturating_sub(at).min(window)), size)
            };
            if at >= size {
                return if want_data || off >= size { Err(Errno::ENXIO) } else { Ok(size) };
            }
            window = window.saturating_mul(2);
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
                self.loader.load_extents(&open.inode, from, self.limits.follower_age()).await?;
            }
        }
        Err(Cause::KeptChanging.into())
    }

    /// Asks the masters whether another mount has changed the file, unless what is cached is still
    /// valid. Must be called before requests for which the kernel does not ask for the attributes
    /// itself.
    async fn refresh(&self, inode: &Inode) -> Result<(), Errno> {
        if !is_fresh(inode) {
            self.loader.getattr_nearest(inode.id).await?;
        }
        Ok(())
    }

    /// Starts reading what a sequential or strided reader will need next.
    pub(super) fn read_ahead(&self, open: &Arc<OpenFile>, off: u64, len: usize) {
        let window = self.limits.readahead_bytes.min(self.limits.data_cache_bytes / 4) as u64;
        let window = window.min(self.fetcher.replicas.piece() * shrunk!(PIECES_AHEAD_MAX, 1));
        let readers = &self.fetcher.readers;
        let (next, records) = {
            let mut ahead = open.ahead.lock();
            let next =
                ahead.read(off, len as u64, (window, self.fetcher.replicas.windows()), readers);
            (next, ahead.records(off, len as u64, window, readers))
        };
        self.read_records(&open.inode, records);

        let Some((from, to)) = next else { return };
        let to = to.min(open.inode.lock().size());
        if from >= to {
            return;
        }
        let Some(me) = self.me.upgrade() else { return };
        let inode = open.inode.clone();
        self.runtime.spawn(async move {
            // If this fails, the reader that needs the bytes reads them again and gets the error.
            let _ = me.read_range(&inode, from, to - from).await;
        });
    }

    /// Starts to fetch these ranges of a file into the cache. Those in one chunk share a call.
    fn read_records(&self, inode: &Arc<Inode>, records: Vec<Range<u64>>) {
        let Some(me) = (!records.is_empty()).then(|| self.me.upgrade()).flatten() else { return };
        let inode = inode.clone();
        mark!("strided records read ahead");

        self.runtime.spawn(async move {
            let plan_all = || {
                let mut state = inode.lock();
                Vec::from_iter(
                    records.iter().flat_map(|it| plan(&mut state, it.start, it.end - it.start)),
                )
            };

            // If a step fails, the reader that needs the bytes repeats it and gets the error.
            let mut parts = plan_all();
            if let Some(at) = first_unknown(&parts) {
                let _ = me.loader.load_gap(&inode, (at, false), me.limits.follower_age()).await;
                parts = plan_all();
            }
            let _ = me.gather(parts).await;
        });
    }
}

/// Whether the cached size and content are valid. If another mount has changed the file since, the
/// client learns that after the time to live of the attributes.
pub(super) fn is_fresh(inode: &Inode) -> bool {
    inode.lock().reasons(Fact::Content).is_valid(seam::now())
}

/// The first offset in a plan whose extent is not cached.
fn first_unknown(parts: &[Part]) -> Option<u64> {
    parts.iter().find_map(|part| match part {
        Part::Unknown(at) => Some(*at),
        _ => None,
    })
}

fn push_zeros(found: &mut Vec<Bytes>, len: u64) {
    let mut left = len;
    while left > 0 {
        let part = left.min(ZEROS_BYTES as u64);
        found.push(Bytes::from_static(&ZEROS[..part as usize]));
        left -= part;
    }
}
