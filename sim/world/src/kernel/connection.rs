//! The kernel's connection to the process that serves the mount, and its takeover by another
//! process (rules J).

use super::Kernel;
use super::cache::Cache;
use crate::{stats, trace};
use mooseng_client::kernel::{CachedNames, Call, Caller, Frontend, Request, Requests};
use mooseng_client::{Client, Stats};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// A request that gets no answer.
type Told = Box<dyn FnOnce(&Frontend) + Send>;

pub(super) struct Connection {
    ttl: Duration,
    process: Mutex<(Arc<Client>, Arc<Frontend>)>,
    /// During a pause: the requests that wait without a thread.
    paused: Mutex<Option<Vec<Told>>>,
    resumed: Notify,
    /// Each request without an answer has a reference.
    under_way: Arc<()>,
    /// The counters of the earlier processes.
    earlier: Mutex<Stats>,
}

fn frontend(
    client: &Arc<Client>,
    ttl: Duration,
    cache: &Arc<Cache>,
    is_old: bool,
) -> Arc<Frontend> {
    let frontend = Frontend::new(client.clone(), ttl, cache.clone());
    cache.checks_reads.get_or_init(|| frontend.needs_checked_reads());
    if !is_old {
        frontend.allow_direct_io();
        frontend.allow_expiry();
    }
    Arc::new(frontend)
}

impl Connection {
    pub fn new(client: Arc<Client>, ttl: Duration, cache: &Arc<Cache>, is_old: bool) -> Connection {
        let (paused, resumed, under_way, earlier) = Default::default();
        let process = Mutex::new((client.clone(), frontend(&client, ttl, cache, is_old)));
        Connection { ttl, process, paused, resumed, under_way, earlier }
    }
}

/// A request that a process has read.
pub(super) struct Sent<'a> {
    pub kernel: &'a Kernel,
    pub client: Arc<Client>,
    pub frontend: Arc<Frontend>,
    under_way: Mutex<Option<Arc<()>>>,
    _turn: Option<mooseng_client::Turn>,
}

impl Sent<'_> {
    pub fn answered(&self) {
        self.under_way.lock().take();
    }

    /// Returns when the process has handed the mount over without an answer.
    pub async fn is_resent(&self) {
        while self.under_way.lock().is_none() || Arc::ptr_eq(&self.client, &self.kernel.client()) {
            self.kernel.connection.resumed.notified().await;
        }
    }
}

impl Requests for Kernel {
    fn set_paused(&self, is_paused: bool) {
        let told = std::mem::replace(&mut *self.connection.paused.lock(), is_paused.then(Vec::new));
        told.into_iter().flatten().for_each(|request| self.tell(request));
        self.connection.resumed.notify_waiters();
    }

    fn under_way(&self) -> Option<usize> {
        Some(Arc::strong_count(&self.connection.under_way) - 1)
    }

    fn are_resent(&self) -> bool {
        !self.is_old
    }
}

impl Kernel {
    /// The client of the mount's present process.
    pub fn client(&self) -> Arc<Client> {
        self.connection.process.lock().0.clone()
    }

    pub(super) fn frontend(&self) -> Arc<Frontend> {
        self.connection.process.lock().1.clone()
    }

    /// The counters of that client. Those of sessions and losses include the earlier processes.
    pub fn stats(&self) -> Stats {
        let mut all = self.client().stats();
        let earlier = self.connection.earlier.lock();
        all.sessions += earlier.sessions.saturating_sub(1);
        all.sessions_lost += earlier.sessions_lost;
        all.lost_bytes += earlier.lost_bytes;
        all.failed_writebacks += earlier.failed_writebacks;
        all
    }

    /// [`Client::sync_all`], as a request that a takeover waits for.
    pub async fn sync_all(&self) -> Result<(), Errno> {
        self.send().await.client.sync_all().await.map_err(|lost| lost.errno)
    }

    /// The same for [`Client::write_back_all`].
    pub async fn write_back_all(&self) -> Result<(), Errno> {
        self.send().await.client.write_back_all().await
    }

    /// Returns when a process has read a request.
    async fn send(&self) -> Sent<'_> {
        while self.connection.paused.lock().is_some() {
            self.connection.resumed.notified().await;
        }
        let (client, frontend) = self.connection.process.lock().clone();
        Sent {
            kernel: self,
            client,
            frontend,
            under_way: Mutex::new(Some(self.connection.under_way.clone())),
            _turn: None,
        }
    }

    pub(super) async fn begin(&self, thread: u32, kind: Request, ino: InodeId) -> (Sent<'_>, Call) {
        let mut sent = self.send().await;
        let call = sent.frontend.begin(Caller { thread, user: 0 }, kind, ino);
        if let Some(turn) = sent.frontend.turn(call) {
            sent._turn = Some(turn.await);
        }
        (sent, call)
    }

    /// Sends a request for which no thread waits.
    pub(super) fn tell(&self, request: impl FnOnce(&Frontend) + Send + 'static) {
        if let Some(waiting) = &mut *self.connection.paused.lock() {
            return waiting.push(Box::new(request));
        }
        request(&self.frontend());
    }

    /// Tells the mount's present process that [`Kernel::survive_crash`] may follow.
    pub fn prepare_for_crashes(&self) {
        self.frontend().prepare_for_crashes();
    }

    /// The mount's process crashes while it has no request, and the next ones wait in the queue. Returns
    /// when a process with the `next` client serves the mount. The kernel's version decides about `names`.
    pub async fn survive_crash(&self, names: CachedNames, next: impl Future<Output = Arc<Client>>) {
        self.set_paused(true);
        let client = next.await;
        let new = frontend(&client, self.connection.ttl, &self.cache, self.is_old);
        new.prepare_for_crashes();
        if names == CachedNames::Expired {
            self.cache.expire_all_names();
        }

        new.follow_crashes(1, names);
        *self.connection.process.lock() = (client, new);
        self.set_paused(false);
    }

    /// Hands the mount to a client that has joined its session. After an error the old one goes on.
    ///
    /// With a `way_back` the successor ends before it has confirmed the handover, and the old
    /// process takes the mount over with the client that this gives (invariant J4).
    pub async fn hand_over(
        &self,
        mut to: Arc<Client>,
        way_back: Option<impl Future<Output = Arc<Client>>>,
    ) -> Result<(), &'static str> {
        let began_ns = trace::now_ns();
        let mut new = frontend(&to, self.connection.ttl, &self.cache, self.is_old);
        let mut all = self.frontend().hand_over(to.session_nonce(), self).await?;
        if self.hands_no_names.load(std::sync::atomic::Ordering::Relaxed) {
            all.records.iter_mut().for_each(|record| record.names.clear());
            all.has_names = false;
        }
        self.dawdle().await;
        if let Some(way_back) = way_back {
            new.take_in(&all);
            let lifetime_ms = *self.rng.lock().pick(&[0, 5, 50]);
            tokio::time::sleep(Duration::from_millis(lifetime_ms)).await;
            drop((new, to));
            to = way_back.await;
            new = frontend(&to, self.connection.ttl, &self.cache, self.is_old);
            stats::count(stats::TAKEN_BACK);
        }
        let counted = self.stats();
        *self.connection.earlier.lock() = counted;
        new.take_over(&all);
        *self.connection.process.lock() = (to, new);
        self.set_paused(false);
        stats::count(stats::TAKEOVERS);
        stats::add("locks taken over", all.locks.len() as u64);
        stats::add("ms of takeovers", (trace::now_ns() - began_ns) / 1_000_000);
        Ok(())
    }
}
