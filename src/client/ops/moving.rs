//! Files without a name: those of `O_TMPFILE`, and the donors into which the mover copies ranges of chunks (rule U5).

use crate::client::Client;
use crate::client::chunks::encode::Rope;
use crate::client::chunks::fetch::ReadError;
use crate::client::operations::create_op;
use crate::client::session::Operation;
use crate::client::types::{Handle, NewFile, NewNode};
use crate::client::writeback::commit::{chunk_extent, epochs_of};
use crate::erasure::Layout;
use crate::errno::{Errno, refuse_if};
use crate::ids::{ChunkId, InodeId, ROOT};
use crate::pb::{self, Attr, FileKind, op::Op};
use crate::posix::Feature;
use crate::seam;
use bytes::Bytes;
use futures_util::StreamExt;
use std::collections::BTreeSet;

/// Most reads of a copy that are under way, and most bytes of each.
const READS_AT_ONCE: usize = 16;
const READ_BYTES: u64 = 256 << 10;

/// Where the mover puts bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub volume: u64,
    pub class: u32,
    pub layout: Layout,
    /// Counts if the class has no home.
    pub region: String,
}

/// A donor that is being filled.
pub(crate) struct Donor {
    pub id: InodeId,
    pub handle: Handle,
    /// The chunks that hold its bytes.
    pub chunks: BTreeSet<ChunkId>,
    /// Where its bytes go.
    pub to: Destination,
    /// Bytes that are committed.
    stored: u64,
    /// The bytes after these.
    waiting: Rope,
}

impl Client {
    /// Creates a regular file without a name, as `O_TMPFILE` does, and opens it. It is as a file in the directory
    /// `parent` would be, and [`Client::link`] can give it a name. EOPNOTSUPP while older masters are in the group.
    pub async fn create_nameless(
        &self,
        parent: InodeId,
        new: NewFile,
    ) -> Result<(Attr, Handle), Errno> {
        self.permit_name(parent, None, false).await?;
        self.nameless(parent, new, false).await
    }

    async fn nameless(
        &self,
        parent: InodeId,
        new: NewFile,
        donor: bool,
    ) -> Result<(Attr, Handle), Errno> {
        refuse_if(!self.session.masters_have(Feature::Moves) && !donor, Errno::EOPNOTSUPP)?;
        let NewFile { mode, uid, gid, flags } = new;
        let node = self.owned(NewNode { kind: FileKind::Regular, mode, uid, gid, rdev: 0 });
        let op = pb::CreateOp { nameless: true, donor, ..create_op(parent, &[], node, &[], true) };
        let attr = self.session.run(Op::Create(op)).await?.attr.ok_or(Errno::EIO)?;
        let inode = self.cache.table.get_or_new(InodeId(attr.inode));
        let handle = self.handles.open(inode, flags, seam::now());
        if !self.classes.knows(attr.class)
            && let Err(errno) = self.classes.refresh(&self.queries).await
        {
            self.release(handle).await;
            return Err(errno);
        }
        Ok((attr, handle))
    }

    /// An empty donor, which the caller must [release](Client::release).
    pub(crate) async fn create_donor(&self, to: Destination) -> Result<Donor, Errno> {
        self.masters.nearest.fix(&to.region);
        let new = NewFile { flags: libc::O_RDONLY, ..NewFile::default() };
        let (attr, handle) = self.nameless(InodeId(to.volume).max(ROOT), new, true).await?;
        let (id, chunks, waiting) = (InodeId(attr.inode), BTreeSet::new(), Rope::default());
        Ok(Donor { id, handle, chunks, to, stored: 0, waiting })
    }

    /// Copies runs to their offsets in the donor, which must rise, and has the donor's chunks sealed. Takes out the runs
    /// of which bytes are gone meanwhile. Each append waits for `pace`, which gets its length.
    pub(crate) async fn fill_donor<F: Future<Output = Result<(), Errno>>>(
        &self,
        donor: &mut Donor,
        runs: &mut Vec<pb::MovedRun>,
        pace: impl Fn(u64) -> F,
    ) -> Result<(), Errno> {
        let stripe = donor.to.layout.stripe_bytes();
        let append = (self.limits.append_bytes_max as u64 / stripe).max(1) * stripe;
        let mut pieces = Vec::new();
        for (nth, run) in runs.iter().enumerate() {
            let skips = (0..run.len).step_by(crate::shrunk!(READ_BYTES, 16 << 10) as usize);
            pieces.extend(skips.map(|skip| (nth, *run, skip)));
        }
        let read = |(nth, run, skip): (usize, pb::MovedRun, u64)| async move {
            let len = crate::shrunk!(READ_BYTES, 16 << 10).min(run.len - skip);
            (
                nth,
                run.donor_off + skip,
                self.fetcher.get(ChunkId(run.chunk), run.off + skip, len).await,
            )
        };
        let mut gone = BTreeSet::new();
        // No read is under way while an append waits, because it would hold room in the fetcher meanwhile.
        for some in pieces.chunks(READS_AT_ONCE * 4) {
            let reads = futures_util::stream::iter(some.to_vec()).map(read).buffered(READS_AT_ONCE);
            for (nth, at, found) in reads.collect::<Vec<_>>().await {
                donor.pad_to(at);
                match found {
                    Ok(parts) => parts.into_iter().for_each(|part| donor.waiting.push(part)),
                    Err(ReadError::Stale) => _ = gone.insert(nth),
                    Err(ReadError::Failed) => return Err(Errno::EIO),
                }
            }
            while donor.waiting.len() >= append {
                pace(append).await?;
                self.store_in_donor(donor, append).await?;
            }
        }
        let rest = donor.waiting.len().next_multiple_of(stripe);
        donor.pad_to(donor.stored + rest);
        pace(rest).await?;
        self.store_in_donor(donor, rest).await?;
        self.writers.retire_due(true);
        self.session.kick();
        crate::maybe!(!gone.is_empty(), "bytes were freed before the mover read them");
        let kept = runs.iter().enumerate().filter(|(nth, _)| !gone.contains(nth));
        *runs = kept.map(|(_, run)| *run).collect();
        Ok(())
    }

    /// Commits so many of the waiting bytes. After a failure the mover begins again, so nothing is repeated here.
    async fn store_in_donor(&self, donor: &mut Donor, len: u64) -> Result<(), Errno> {
        let (to, bytes) = (&donor.to, vec![(donor.stored, donor.waiting.split_to(len))]);
        let mut placed =
            self.writers.place(donor.id, (to.class, to.volume), to.layout, bytes, true).await?;
        placed.sort_by_key(|part| part.off);
        let Some(session) = placed.first().map(|part| part.chunk.session) else { return Ok(()) };
        let commit = async {
            for part in &placed {
                let is_durable = self.writers.sync(&part.chunk, part.at + part.len).await;
                is_durable.then_some(()).ok_or(Errno::EIO)?;
            }
            let (extents, epochs) = (placed.iter().map(chunk_extent).collect(), epochs_of(&placed));
            let (inode, size_at_least) = (donor.id.get(), donor.stored + len);
            let op = pb::CommitOp { inode, extents, epochs, size_at_least, ..Default::default() };
            self.session.run(Operation::of(session, Op::Commit(op))).await
        };
        let committed = commit.await;
        placed.iter().for_each(|part| self.writers.release(part));
        donor.chunks.extend(placed.iter().map(|part| part.chunk.id));
        donor.stored += len;
        committed.map(drop)
    }
}

impl Donor {
    /// Appends zeros up to this offset.
    fn pad_to(&mut self, at: u64) {
        let lacks = at.saturating_sub(self.stored + self.waiting.len());
        if lacks > 0 {
            self.waiting.push(Bytes::from(vec![0; lacks as usize]));
        }
    }
}
