//! Changes of a range of a file that store no bytes: the range gets the extents of another one, or
//! becomes a hole. The masters must have all that was written before, and no program is answered
//! early (invariant Y1).

use crate::Client;
use crate::handles::OpenFile;
use crate::handles::reported_errors::Reporter;
use crate::session::Operation;
use crate::types::Handle;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::pb::{CloneOp, op::Op};
use mooseng_core::posix::Feature;

impl Client {
    /// copy_file_range(2): makes `len` bytes of the open file `to` share those of `from`, each from
    /// its offset on. With `kill_priv` the target loses setuid and setgid. Returns the number of
    /// bytes, which is smaller at the end of the source, and before bytes for which the next call
    /// fails.
    ///
    /// - EXDEV: the caller must copy the bytes, because they belong to another volume or class, or
    ///   have too many extents.
    /// - EOPNOTSUPP: older masters are in the group.
    /// - EINVAL: the ranges overlap in one file.
    pub async fn clone_range(
        &self,
        (from, source_off): (Handle, u64),
        (to, off): (Handle, u64),
        mut len: u64,
        kill_priv: bool,
    ) -> Result<u64, Errno> {
        let source = self.handles.get(from)?;
        let target = self.handles.get(to)?;
        refuse_if(!source.readable(), Errno::EBADF)?;
        let session = self.prepare_range(&target).await?;
        source.check_lock(|| session)?;
        self.writeback.commit_all(&source.inode).await?;
        if source.inode.id == target.inode.id {
            // The first steps may move the end of the source.
            self.refresh_size(&source.inode).await?;
            len = len.min(source.inode.lock().size().saturating_sub(source_off));
        }
        let inode = target.inode.id.get();
        let source = source.inode.id.get();
        let (snapshot, source) = match InodeId(source) {
            id if id.is_past() => {
                self.queries.views.past(id).map(|past| (past.snapshot, past.inode))?
            }
            _ => (0, source),
        };
        let op = CloneOp {
            across: false,
            inode,
            off,
            len,
            source,
            source_off,
            keep_size: false,
            kill_priv,
            snapshot,
        };
        match self.cover(session, op).await {
            (0, Err(errno)) => Err(errno),
            (done, _) => Ok(done),
        }
    }

    /// fallocate(2) with `FALLOC_FL_PUNCH_HOLE` or `FALLOC_FL_ZERO_RANGE`: makes `len` bytes from
    /// `off` on a hole. The file grows to the hole's end, unless `keep_size` is set. After an error
    /// the beginning of the range may be a hole. EOPNOTSUPP while older masters are in the group.
    pub async fn punch(
        &self,
        handle: Handle,
        (off, len): (u64, u64),
        keep_size: bool,
        kill_priv: bool,
    ) -> Result<(), Errno> {
        let open = self.handles.get(handle)?;
        let session = self.prepare_range(&open).await?;
        let inode = open.inode.id.get();
        let op = CloneOp { inode, off, len, keep_size, kill_priv, ..CloneOp::default() };
        self.cover(session, op).await.1
    }

    /// Commits what was written to the file, which would otherwise replace the new range later.
    /// Returns the session that has these bytes.
    async fn prepare_range(&self, open: &OpenFile) -> Result<NthSession, Errno> {
        refuse_if(!open.writable(), Errno::EBADF)?;
        refuse_if(!self.session.masters_have(Feature::Clones), Errno::EOPNOTSUPP)?;
        let session = self.session.for_writing().await?;
        open.check_lock(|| session)?;
        if let Err(errno) = self.writeback.commit_all(&open.inode).await {
            // This call reports the failure, so that a later fsync does not repeat it.
            return open.failure(&open.inode.lock(), Reporter::SyncOrWrite).and(Err(errno));
        }
        let mut state = open.inode.lock();
        state.end_own_cut();
        state.file().written_by(crate::Actor::current().or(open.opener));
        Ok(session)
    }

    /// Repeats the operation for the rest of its range. Returns how many bytes are done, and why
    /// the rest is not.
    async fn cover(&self, session: NthSession, op: CloneOp) -> (u64, Result<(), Errno>) {
        let mut done = 0;
        while done < op.len {
            let off = op.off + done;
            let source_off = op.source_off + done;
            let rest = Op::Clone(CloneOp { off, source_off, len: op.len - done, ..op });
            match self.session.run(Operation::of(session, rest)).await {
                Ok(result) if result.covered == 0 => break,
                Ok(result) => done += result.covered,
                Err(errno) => return (done, Err(errno)),
            }
        }
        (done, Ok(()))
    }
}
