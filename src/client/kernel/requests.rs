//! Counts the kernel's requests by kind. CI checks these counts, because times differ from run to
//! run.

use mooseng_core::latency::{Histogram, Latency};
use mooseng_core::seam::Mono;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

macro_rules! requests {
    ($($variant:ident $name:literal),* $(,)?) => {
        /// Kinds of requests, and `Inline` for those that were answered without waiting.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Request { $($variant),* }

        const NAMES: [&str; requests!(@count $($variant)*)] = [$($name),*];
    };
    (@count $($variant:ident)*) => { <[()]>::len(&[$(requests!(@unit $variant)),*]) };
    (@unit $variant:ident) => { () };
}

impl Request {
    /// Its name in the counters and the log.
    pub fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

requests! {
    Lookup "lookup", Forget "forget", Getattr "getattr", Setattr "setattr", Readlink "readlink",
    Mknod "mknod", Mkdir "mkdir", Unlink "unlink", Rmdir "rmdir", Symlink "symlink", Rename "rename",
    Link "link", Open "open", Read "read", Write "write", Flush "flush", Release "release", Fsync "fsync",
    Opendir "opendir", Readdir "readdir", Readdirplus "readdirplus", Releasedir "releasedir",
    Fsyncdir "fsyncdir", Statfs "statfs", Setxattr "setxattr", Getxattr "getxattr",
    Listxattr "listxattr", Removexattr "removexattr", Create "create", Lseek "lseek", Lock "lock", Other "other",
    Inline "answered_inline",
}

/// A counter for each variant of [`Request`], and the times of the requests that had to wait.
pub struct Counters([AtomicU64; NAMES.len()], [Latency; NAMES.len()]);

impl Default for Counters {
    fn default() -> Counters {
        Counters(
            std::array::from_fn(|_| AtomicU64::new(0)),
            std::array::from_fn(|_| Latency::default()),
        )
    }
}

impl Counters {
    pub fn count(&self, request: Request) {
        self.0[request as usize].fetch_add(1, Relaxed);
    }

    /// A request is answered that has waited since this time.
    pub fn waited(&self, request: Request, since: Mono) {
        self.1[request as usize].ended(since);
    }

    /// Name, count and waits of each kind of the kernel's requests that occurred.
    pub fn with_waits(&self) -> Vec<(&'static str, u64, Histogram)> {
        let kind = |at: usize| (NAMES[at], self.0[at].load(Relaxed), self.1[at].histogram());
        (0..Request::Inline as usize).map(kind).filter(|(_, count, _)| *count > 0).collect()
    }

    /// Name and count of each kind that occurred.
    pub fn snapshot(&self) -> Vec<(&'static str, u64)> {
        let counts = self.0.iter().map(|count| count.load(Relaxed));
        NAMES.into_iter().zip(counts).filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_only_requests_that_occurred() {
        let counters = Counters::default();
        counters.count(Request::Lookup);
        counters.count(Request::Inline);
        counters.count(Request::Inline);
        assert_eq!(counters.snapshot(), [("lookup", 1), ("answered_inline", 2)]);
    }
}
