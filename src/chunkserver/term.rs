//! The highest Raft term that a master has named to this server. The server refuses commands of
//! lower terms (invariant A2), so that a deposed leader cannot delete or cut replicas that its
//! successor has just created.

use super::drives::Drives;
use mooseng_core::codec::{self, kind};
use mooseng_core::ids::Term;
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{self, work::JoinHandle};
use mooseng_store::Store;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const FILE: &str = "term";

/// A new term counts at once and is written to the first working disk soon after. After a crash in
/// between, the leader's next call names the term again.
pub(super) struct Terms {
    highest: Arc<AtomicU64>,
    /// Whether a task is writing the term.
    writing: Arc<AtomicBool>,
    /// The last such task.
    writer: Mutex<Option<JoinHandle<()>>>,
    drives: Arc<Mutex<Arc<Drives>>>,
}

impl Terms {
    pub fn load(drives: Arc<Mutex<Arc<Drives>>>) -> Terms {
        let read = |store: &Arc<Store>| {
            let read =
                codec::read_file::<pb::HighestTerm>(&**store.disk(), FILE, kind::HIGHEST_TERM);
            let warn = |error: &_| tracing::warn!("{error}; a master will resend the term");
            Some(read.inspect_err(warn).ok()??.term)
        };
        let highest = drives.lock().stores().filter_map(read).max().unwrap_or(0);
        Terms {
            highest: Arc::new(AtomicU64::new(highest)),
            writing: Arc::new(AtomicBool::new(false)),
            writer: Mutex::default(),
            drives,
        }
    }

    pub fn highest(&self) -> Term {
        Term(self.highest.load(Ordering::Acquire))
    }

    /// Whether to obey a command of this term. Remembers the term if it is the highest.
    pub fn obey(&self, term: Term) -> bool {
        let before = self.highest.fetch_max(term.0, Ordering::AcqRel);
        if term.0 > before {
            self.remember();
        }
        term.0 >= before
    }

    /// Starts to write the highest term, unless a task is writing already; that task also writes
    /// terms that come later.
    fn remember(&self) {
        let store = self.drives.lock().stores().find(|store| !store.failed()).cloned();
        let Some(store) = store.filter(|_| !self.writing.swap(true, Ordering::AcqRel)) else {
            return;
        };
        let highest = self.highest.clone();
        let writing = self.writing.clone();
        let writer = seam::spawn(async move {
            let mut written = 0;
            loop {
                let term = highest.load(Ordering::Acquire);
                if written < term {
                    written = term;
                    let store = store.clone();
                    let message = pb::HighestTerm { term };
                    let result = seam::blocking(move || {
                        codec::write_file(&**store.disk(), FILE, kind::HIGHEST_TERM, &message)
                    });
                    if let Err(error) = result.await {
                        tracing::warn!("cannot save term {term}: {error}");
                    }
                    continue;
                }
                writing.store(false, Ordering::Release);
                // A call that raised the term before this line relied on this task to write it.
                let raised = highest.load(Ordering::Acquire) > written;
                if !raised || writing.swap(true, Ordering::AcqRel) {
                    return;
                }
            }
        });
        *self.writer.lock() = Some(writer);
    }

    /// Waits for a write that is under way, because it uses the disk.
    pub async fn settle(&self) {
        let writer = self.writer.lock().take();
        if let Some(writer) = writer {
            let _ = writer.await;
        }
    }
}
