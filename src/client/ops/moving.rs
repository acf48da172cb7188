//! Files without a name: those of `O_TMPFILE`, and the donors of the mover (invariant U5).

use crate::Client;
use crate::cause::Cause;
use crate::operations::create_op;
use crate::session::Operation;
use crate::types::{Handle, NewFile, NewNode};
use mooseng_core::erasure::Layout;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, NthSession, ROOT, ServerId};
use mooseng_core::pb::{self, Attr, FileKind, op::Op};
use mooseng_core::posix::Feature;
use mooseng_core::seam;
use mooseng_wire::calls;
use std::collections::BTreeSet;

/// Where the mover puts bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    pub volume: u64,
    pub class: u32,
    pub layout: Layout,
    /// Counts if the class has no home.
    pub region: String,
}

/// A donor that is being filled.
pub struct Donor {
    pub id: InodeId,
    pub handle: Handle,
    /// The chunks that hold its bytes.
    pub chunks: BTreeSet<u64>,
    /// Where its bytes go.
    pub to: Destination,
    /// Bytes that are committed.
    pub stored: u64,
    /// The session with which it ends.
    session: NthSession,
}

impl Client {
    /// Creates a regular file without a name, as `O_TMPFILE` does, and opens it. It is as a file in
    /// the directory `parent` would be, and [`Client::link`] can give it a name. EOPNOTSUPP while
    /// older masters are in the group.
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
        let attr = self.session.run(Op::Create(op)).await?.attr.ok_or(Cause::UnexpectedAnswer)?;
        let inode = self.cache.table.get_or_new(InodeId(attr.inode));
        let handle = self.handles.open_new(inode, flags, seam::now());
        if !self.classes.knows(attr.class)
            && let Err(errno) = self.classes.refresh(&self.queries).await
        {
            self.release(handle).await;
            return Err(errno);
        }
        Ok((attr, handle))
    }

    /// An empty donor, which the caller must [release](Client::release).
    pub async fn create_donor(&self, to: Destination) -> Result<Donor, Errno> {
        let new = NewFile { flags: libc::O_RDONLY, ..NewFile::default() };
        let (attr, handle) = self.nameless(InodeId(to.volume).max(ROOT), new, true).await?;
        let id = InodeId(attr.inode);
        let session = self.session.current().nth;
        Ok(Donor { id, handle, chunks: BTreeSet::new(), to, stored: 0, session })
    }

    /// Opens a chunk for the donor, if possible on servers that are neither `busy` nor to `avoid`.
    /// The caller must seal it.
    pub async fn open_for_donor(
        &self,
        Donor { to, .. }: &Donor,
        avoid: &[u64],
        busy: &[ServerId],
    ) -> Result<pb::ChunkInfo, Errno> {
        let request = pb::OpenChunkRequest {
            session: self.session.current().id.get(),
            request: self.writers.next_request(),
            layout: Some(to.layout.into()),
            class: to.class,
            volume: to.volume,
            avoid: avoid.to_vec(),
            busy: busy.iter().map(|server| server.get()).collect(),
            region: to.region.clone(),
        };
        let until = seam::now() + self.limits.operation_deadline;
        let reply = self
            .masters
            .call::<calls::OpenChunk>(&request, until)
            .await
            .map_err(|error| Cause::Masters(error.to_string()))?;
        Errno::check(reply.errno)?;
        reply.chunk.ok_or_else(|| Cause::UnexpectedAnswer.into())
    }

    /// Makes a durable range of such a chunk the next bytes of the donor.
    pub async fn commit_to_donor(
        &self,
        donor: &mut Donor,
        chunk: &pb::Chunk,
        off: u64,
        len: u64,
    ) -> Result<(), Errno> {
        let source =
            pb::extent::Source::Chunk(pb::ChunkRange { chunk: chunk.id, off, commit_index: 0 });
        let op = pb::CommitOp {
            inode: donor.id.get(),
            extents: vec![pb::Extent { file_off: donor.stored, len, source: Some(source) }],
            epochs: vec![pb::ChunkEpoch { chunk: chunk.id, epoch: chunk.epoch }],
            size_at_least: donor.stored + len,
            ..Default::default()
        };
        self.session.run(Operation::of(donor.session, Op::Commit(op))).await?;
        donor.chunks.insert(chunk.id);
        donor.stored += len;
        Ok(())
    }

    /// Seals such a chunk.
    pub async fn seal_for_donor(&self, donor: &Donor, chunk: &pb::Chunk) -> Result<(), Errno> {
        let op = Op::SealOwn(pb::SealOwnOp { chunk: chunk.id });
        self.session.run(Operation::of(donor.session, op)).await.map(drop)
    }
}
