//! A disk that neither answers nor fails: after `disk_silence_max` its replicas count as lost,
//! until it answers again.

use super::Store;
use mooseng_core::mark;
use mooseng_core::seam::{self, Mono};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A disk that has kept a call waiting for longer than this gets no new replica while another disk
/// has room.
const LAG: Duration = Duration::from_secs(1);
/// Number of the batch of deletes among the calls; the others are numbered from 1.
const BATCH: u64 = 0;

/// The calls that the disk has not answered yet.
#[derive(Default)]
pub(super) struct Calls {
    /// The number of each call, and when the call began.
    begun: BTreeMap<u64, Mono>,
    count: u64,
    /// Whether a call was overdue at the last [`Store::watch`].
    overdue: bool,
    /// The number of calls that have ended since [`Store::take_latency`], and their time together.
    ended: (u32, Duration),
}

impl Calls {
    /// How long the oldest call has been waiting for the disk.
    fn longest(&self) -> Duration {
        self.begun.values().min().map_or(Duration::ZERO, |begun| seam::now().since(*begun))
    }
}

/// A call that waits for the disk until this value is dropped. It begins on the thread that carries
/// it out, because time spent waiting for a free thread says nothing about the disk.
pub struct Call {
    store: Arc<Store>,
    number: u64,
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut calls = self.store.calls.lock();
        if let Some(begun) = calls.begun.remove(&self.number) {
            calls.ended =
                (calls.ended.0.saturating_add(1), calls.ended.1 + seam::now().since(begun));
        }
    }
}

impl Store {
    fn begin(self: &Arc<Store>, number: impl FnOnce(&mut Calls) -> u64) -> Call {
        let mut calls = self.calls.lock();
        let number = number(&mut calls);
        calls.begun.insert(number, seam::now());
        Call { store: self.clone(), number }
    }

    /// The writer begins a batch of deletes.
    pub(super) fn begin_deletes(self: &Arc<Store>) -> Call {
        self.begin(|_| BATCH)
    }

    /// The writer begins the next delete of its batch, so the disk has answered the last one. The
    /// time is measured anew from here: a batch may take long as a whole, a single step may not.
    pub(super) fn begin_step(&self) {
        if let Some(begun) = self.calls.lock().begun.get_mut(&BATCH) {
            *begun = seam::now();
        }
    }

    /// A short read or change begins, which a working disk answers soon.
    pub fn begin_call(self: &Arc<Store>) -> Call {
        self.begin(|calls| {
            calls.count += 1;
            calls.count
        })
    }

    /// The mean time of the calls that have ended since the last time.
    pub fn take_latency(&self) -> Duration {
        let (count, time) = std::mem::take(&mut self.calls.lock().ended);
        time / count.max(1)
    }

    /// Whether the disk has kept a call waiting for longer than usual.
    pub fn lags(&self) -> bool {
        self.calls.lock().longest() > LAG
    }

    /// Whether the disk counts as failed because it does not answer.
    pub fn hangs(&self) -> bool {
        self.hung.load(Ordering::Acquire)
    }

    /// Checks whether the disk answers; called before each heartbeat. Returns true if the disk has
    /// begun to answer again. The masters then need a new report, because they count its replicas
    /// as lost.
    pub fn watch(&self) -> bool {
        let hangs = {
            let mut calls = self.calls.lock();
            let overdue = calls.longest() > self.limits().disk_silence_max;
            // After a pause of the whole process every call looks overdue, although the disk is
            // about to answer. So the disk counts as hanging only after two overdue checks in a
            // row.
            std::mem::replace(&mut calls.overdue, overdue) && overdue
        };
        let before = self.hung.swap(hangs, Ordering::AcqRel);
        if hangs && !before {
            let disk = self.describe();
            tracing::error!(
                "{disk}: not responding; its replicas are treated as lost until it responds"
            );
            let all: Vec<_> = self.lock_replicas().keys().copied().collect();
            self.lock_bad().extend(all);
        }
        let answers = before && !hangs;
        if answers && !self.failed() {
            mark!("store: disk answers again");
            tracing::warn!("{}: responding again; its replicas are available", self.describe());
            // All replicas were reported as bad when the disk hung. Only the damaged ones still
            // are.
            let good = |id| self.find(id).is_none_or(|replica| !replica.progress().corrupt());
            self.lock_bad().retain(|id| !good(*id));
        }
        answers
    }
}
