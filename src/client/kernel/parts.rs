//! Keeps the parts of an asynchronous append in order (invariant K6).
//!
//! The kernel splits a long asynchronous write into requests that it sends all at once, and the
//! mount's threads take them in any order. An append goes to the end of the file whatever its
//! offset. But the offset tells its place among the parts: the first begins at the size that the
//! kernel has, and each other where its predecessor ends.

use super::Frontend;
use super::files::TRIED_EVERY;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mono, Mutex, now};
use mooseng_core::{guard, mark};
use std::time::Duration;

/// Longest wait for a predecessor that a thread has read from the kernel but not begun.
const BEGUN_WITHIN: Duration = Duration::from_secs(5);
/// The same if the append may be a first part, because the kernel's size is not known exactly.
const PERHAPS_BEGUN_WITHIN: Duration = Duration::from_millis(100);
/// The kernel ends a part after 256 buffers or pages. With buffers of a sector it has this many
/// bytes.
pub(super) const PART_BYTES_MIN: u64 = 256 * 512;

/// The appends that may be parts.
#[derive(Default)]
pub(super) struct Parts(Mutex<State>);

#[derive(Default)]
struct State {
    /// File and offset of those that wait.
    waiting: Vec<(InodeId, u64)>,
    /// File and offset of the last one that has failed, with its error and the time.
    failed: Option<(InodeId, u64, Errno, Mono)>,
}

/// Holds back the later parts until it is dropped.
pub(super) struct Turn<'a>(&'a Parts, (InodeId, u64));

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let waiting = &mut self.0.0.lock().waiting;
        let at = waiting.iter().position(|part| *part == self.1);
        at.map(|at| waiting.swap_remove(at));
    }
}

impl Parts {
    /// Records that an append at `off` has failed, so that the parts behind it fail too.
    pub(super) fn failed(&self, ino: InodeId, off: u64, errno: Errno) {
        self.0.lock().failed = Some((ino, off, errno, now()));
    }

    fn has_earlier(&self, ino: InodeId, off: u64) -> bool {
        self.0.lock().waiting.iter().any(|part| part.0 == ino && part.1 < off)
    }

    fn failure_before(&self, ino: InodeId, off: u64) -> Option<Errno> {
        let (file, failed, errno, at) = self.0.lock().failed?;
        let follows = file == ino && failed < off && now().since(at) < BEGUN_WITHIN;
        guard!(APPEND_GOES_ON_AFTER_FAILED_PART, follows).then_some(errno)
    }
}

impl Frontend {
    /// How long an append at `off` must wait for a predecessor to begin; `None` if it has none, or
    /// if that is written.
    fn patience_of_part(&self, ino: InodeId, off: u64) -> Option<Duration> {
        let (is_first, most) = self.files.with(ino, |file| {
            let most =
                if file.is_shared() { file.bounds().1 } else { file.sizes.0.into_iter().max()? };
            Some((file.sizes.0.contains(&off), most))
        })??;
        let may_follow = !is_first && off >= PART_BYTES_MIN;
        if off > most { Some(BEGUN_WITHIN) } else { may_follow.then_some(PERHAPS_BEGUN_WITHIN) }
    }

    /// Whether an append at `off` may be written at once.
    pub(super) fn is_next_part(&self, ino: InodeId, off: u64) -> bool {
        !self.parts.has_earlier(ino, off) && self.patience_of_part(ino, off).is_none()
    }

    /// Waits until an append at `off` may be written. Fails with the error of an earlier part.
    pub(super) async fn turn_of_part(&self, ino: InodeId, off: u64) -> Result<Turn<'_>, Errno> {
        self.parts.0.lock().waiting.push((ino, off));
        let turn = Turn(&self.parts, (ino, off));
        let mut since = now();
        loop {
            // A part that ends raises the size before it gives up its turn.
            if self.parts.has_earlier(ino, off) {
                since = now();
            } else {
                let Some(patience) = self.patience_of_part(ino, off) else { return Ok(turn) };
                if let Some(errno) = self.parts.failure_before(ino, off) {
                    return Err(errno);
                }
                if now() >= since + patience {
                    mark!("append waited for an earlier part in vain");
                    return Ok(turn);
                }
            }
            mark!("append waits for an earlier part");
            tokio::time::sleep(TRIED_EVERY).await;
        }
    }
}
