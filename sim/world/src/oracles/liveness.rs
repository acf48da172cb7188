//! O7, the part about time: how soon after healing a leader serves, every client is served, and
//! everything is fully redundant. Source: the simulated clients, the masters and their tables.
//!
//! Healing does not cut short the slow disk calls that are under way, and a master that waits for
//! its disk cannot lead. So the bounds grow by the time that these calls still take.
//!
//! Not checked: how fast anything is while faults strike; machines that are not healed.

use crate::failure::{Oracle, stuck};
use crate::stats;
use crate::trace;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// Time until a leader serves.
pub const LEADER: Duration = Duration::from_secs(2);
/// Time until every client is served.
pub const CLIENTS: Duration = Duration::from_secs(5);
/// A mount relies on what it holds for this long after it has heard from the masters.
const RELIED_ON: Duration = Duration::from_secs(2);
/// Time until everything is fully redundant.
pub const CONVERGED: Duration = Duration::from_secs(60);

/// The end of all faults.
#[derive(Clone, Copy, Debug)]
pub struct Healed {
    /// When the world was healed.
    pub at_ns: u64,
    /// How long the slow disk calls that are under way at `at_ns` still take.
    pub slow: Duration,
    /// The same for masters only. An append that a deaf master has missed is under way too.
    pub slow_masters: Duration,
}

impl Healed {
    /// Waits until a leader serves, at most [`LEADER`].
    pub async fn is_led(&self, leads: impl Fn() -> bool) {
        let done = || if leads() { Ok(()) } else { Err("no master leads".to_owned()) };
        within("ms until a leader serves", LEADER + self.slow_masters, self.at_ns, done).await;
    }
}

/// By client: when the latest of its answered operations began. Clones share their state.
#[derive(Clone, Default)]
pub struct Liveness(Arc<Mutex<BTreeMap<String, u64>>>);

impl Liveness {
    /// An operation of this client that began at `since_ns` was answered.
    pub fn served(&self, client: &str, since_ns: u64) {
        let mut served = self.0.lock();
        let latest = served.entry(client.to_owned()).or_default();
        *latest = since_ns.max(*latest);
    }

    /// The same for an operation of a mount. If the mount holds what the operation changes, the
    /// masters may have answered it up to [`RELIED_ON`] earlier.
    pub fn served_by_mount(&self, client: &str, since_ns: u64) {
        self.served(client, since_ns.saturating_sub(RELIED_ON.as_nanos() as u64));
    }

    /// Those of `clients` that got no answer to an operation that began at `since_ns` or later.
    fn waiting(&self, clients: &[String], since_ns: u64) -> Vec<String> {
        let served = self.0.lock();
        let waits = |name: &&String| served.get(*name).is_none_or(|at| *at < since_ns);
        clients.iter().filter(waits).cloned().collect()
    }

    /// Waits until every client has been served since the healing, at most for [`CLIENTS`] and
    /// `more`.
    pub async fn all_served_again(&self, clients: &[String], healed: Healed, more: Duration) {
        self.served_within(CLIENTS + healed.slow + more, clients, healed.at_ns).await;
    }

    /// Waits until every client has been served since `began_ns`, at most for [`CLIENTS`].
    pub async fn all_served(&self, clients: &[String], began_ns: u64) {
        self.served_within(CLIENTS, clients, began_ns).await;
    }

    async fn served_within(&self, bound: Duration, clients: &[String], since_ns: u64) {
        let who = || {
            let waiting = self.waiting(clients, since_ns);
            if waiting.is_empty() {
                Ok(())
            } else {
                Err(format!("clients {waiting:?} have not been served"))
            }
        };
        within("ms until all clients served", bound, since_ns, who).await;
    }
}

/// Waits until `done` returns `Ok`; its error says what is missing. Fails the run if that takes
/// longer than `bound` from `since_ns`. Adds the time it took to the counter `name`.
pub async fn within(
    name: &str,
    bound: Duration,
    since_ns: u64,
    done: impl Fn() -> Result<(), String>,
) {
    loop {
        let passed = Duration::from_nanos(trace::now_ns() - since_ns);
        match done() {
            Ok(()) => return stats::add(name, passed.as_millis() as u64),
            Err(why) if passed > bound => {
                stuck(Oracle::Availability, format!("after {bound:?}: {why}"));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Waits until a scenario has reached this step. The scenario or its mounts set `step`.
pub async fn reaches(step: &AtomicU8, wanted: u8, bound: Duration) {
    let done = || {
        if step.load(Ordering::Relaxed) >= wanted {
            Ok(())
        } else {
            Err(format!("the scenario has not reached step {wanted}"))
        }
    };
    within("ms waited for a step", bound, trace::now_ns(), done).await;
}
