//! The bytes that a caller wants in chunks: as they wait, as an append has taken them, and as
//! servers have acknowledged them.

use mooseng_chunks::encode::Rope;
use mooseng_chunks::open_chunk::OpenChunk;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::limits::Limits;
use mooseng_core::seam::{Mono, Mutex};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A placement: a run of bytes that every server of a chunk has acknowledged.
#[derive(Clone, Debug)]
pub struct Placed {
    /// Offset of the bytes, as the caller of `Writers::place` gave it.
    pub off: u64,
    /// Their number.
    pub len: u64,
    /// The chunk that holds them.
    pub chunk: Arc<OpenChunk>,
    /// Their logical offset in the chunk.
    pub at: u64,
}

/// One call of `Writers::place`. It ends when all its bytes are acknowledged.
pub(super) struct Job {
    /// The file that the bytes belong to.
    pub file: InodeId,
    /// The session in which the bytes were written, as `Current::nth`.
    pub session: NthSession,
    /// Whether its last append also syncs the chunk.
    pub sync: bool,
    /// When it began, by [`mooseng_wire::Pool::clock`].
    pub since: Mono,
    pub state: Mutex<JobState>,
}

#[derive(Default)]
pub(super) struct JobState {
    /// Number of bytes that wait in the queue.
    pub queued: u64,
    /// Number of bytes that are not acknowledged yet.
    pub left: u64,
    /// The bytes that are acknowledged.
    pub placed: Vec<Placed>,
    /// When the masters first answered that no server has room for a chunk. `None` again once bytes
    /// of the job are acknowledged.
    pub no_room_since: Option<Mono>,
    /// Takes the outcome to the caller; `None` once the job has ended.
    pub done: Option<oneshot::Sender<Result<Vec<Placed>, Errno>>>,
}

impl Job {
    /// Ends the job with an error. Returns its placements, which the caller must release.
    #[must_use]
    pub fn fail(&self, errno: Errno) -> Vec<Placed> {
        let (done, placed) = {
            let mut state = self.state.lock();
            (state.done.take(), std::mem::take(&mut state.placed))
        };
        if let Some(done) = done {
            let _ = done.send(Err(errno));
        }
        placed
    }

    /// Records that no server has room for a chunk now. Returns since when that has been so.
    pub fn no_room_since(&self, now: Mono) -> Mono {
        *self.state.lock().no_room_since.get_or_insert(now)
    }

    /// Whether the job has ended, or its caller is gone.
    pub fn is_over(&self) -> bool {
        self.state.lock().done.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}

/// A run of a job that waits in the queue.
pub(super) struct Segment {
    pub job: Arc<Job>,
    pub off: u64,
    pub rope: Rope,
    /// The lane that is to write it; `None` for any.
    pub lane: Option<usize>,
}

impl Segment {
    /// Whether it is long enough to be a part of a stream.
    pub fn is_long(&self, limits: &Limits) -> bool {
        self.rope.len() >= limits.flush_bytes.min(limits.append_bytes_max) as u64 / 2
    }

    /// Takes its first `len` bytes off.
    pub fn split_to(&mut self, len: u64) -> Segment {
        let head = Segment { job: self.job.clone(), rope: self.rope.split_to(len), ..*self };
        self.off += len;
        head
    }
}

/// A part of a segment that was taken out of the queue for an append. It goes to offset `at` of the
/// chunk.
pub(super) struct Taken {
    pub job: Arc<Job>,
    pub off: u64,
    pub rope: Rope,
    pub at: u64,
}
