//! Finds the chunkservers that delay this mount's writes. A write goes to several servers at once,
//! so their times can be compared whatever its size is. The leader adds up the findings of all
//! mounts, and a writer leaves a server that holds it up (invariant N3).

use super::open_chunk::Site;
use crate::slow_ports::{Link, SlowPorts};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use mooseng_core::ids::ServerId;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, pb};
use mooseng_wire::{Direction, FIRST_PIECE_BYTES, Pool};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A server is late if it takes twice as long as the others, and this much longer.
const LATE_BY: Duration = Duration::from_millis(10);

/// A server holds a writer up while it takes so many times as long as the slowest other one, and
/// this much longer.
pub(crate) const HOLDS_UP_FACTOR: u32 = 4;
const HOLDS_UP_BY: Duration = Duration::from_millis(20);
/// A writer leaves a chunk when calls in a row have held it up for this long together.
const PATIENCE: Duration = Duration::from_millis(200);
/// On a crowded link a call may take this much longer. TCP needs 1.4 s there for a packet that is
/// lost three times.
const CROWDED_BY: Duration = Duration::from_secs(2);
/// While a call takes longer than this, the writer pings the chunk's servers at this interval.
const PING_AFTER: Duration = Duration::from_millis(40);
const PING_DEADLINE: Duration = Duration::from_secs(2);

/// How long the servers of one chunk may still hold its writer up; `None` for those that it does
/// not leave.
#[derive(Debug, Default)]
pub struct Patience(Mutex<Vec<Option<Duration>>>);

impl Patience {
    /// The masters have chosen the `avoided` servers although the writer wanted others, so the next
    /// chunk would have them too. A server in another region than the others is slower by its
    /// distance.
    pub fn new(sites: &[Site], avoided: &[u64]) -> Patience {
        let is_one_region = sites.iter().all(|site| site.region == sites[0].region);
        let may_leave = |site: &Site| is_one_region && !avoided.contains(&site.server.get());
        Patience(Mutex::new(sites.iter().map(|site| may_leave(site).then_some(PATIENCE)).collect()))
    }

    /// Awaits one call for each server. Returns the replies and their times; the reply of a server
    /// that the writer should leave is missing.
    async fn gather<F: Future>(
        &self,
        (pool, sites): (&Pool, &[Site]),
        calls: impl Iterator<Item = F>,
    ) -> (Vec<Option<F::Output>>, Vec<Duration>) {
        let numbered = calls.enumerate().map(|(nth, call)| call.map(move |reply| (nth, reply)));
        let began = seam::now();
        let mut calls = numbered.collect::<FuturesUnordered<_>>();
        let mut replies: Vec<Option<F::Output>> = (0..calls.len()).map(|_| None).collect();
        let mut times = vec![Duration::MAX; calls.len()];
        while let Some(last) = replies.iter().position(Option::is_none) {
            let answer = if calls.len() == 1 && replies.len() > 1 {
                let usual = seam::now().since(began) * (HOLDS_UP_FACTOR - 1);
                let free = || usual.max(lateness_allowed(pool, sites));
                self.last(last, free, calls.next()).await.flatten()
            } else {
                calls.next().await
            };
            times[answer.as_ref().map_or(last, |(nth, _)| *nth)] = seam::now().since(began);
            let Some((nth, reply)) = answer else { break };
            replies[nth] = Some(reply);
        }
        (replies, times)
    }

    /// Returns when one server holds up a round of pings. Busy disks make all calls long, and the
    /// writer's patience with them, but they delay no ping. On a slow link a new connection for the
    /// pings could fail.
    async fn stopped(&self, pool: &Arc<Pool>, sites: &[Site]) -> usize {
        let is_quick = |site: &Site| pool.piece(&site.address, Direction::Out) > FIRST_PIECE_BYTES;
        loop {
            tokio::time::sleep(PING_AFTER).await;
            let whole = Vec::from_iter(self.0.lock().iter().map(|left| left.and(Some(PATIENCE))));
            let may_leave = whole.iter().any(Option::is_some) && sites.iter().any(is_quick);
            if !guard!(BUSY_DISKS_HIDE_STOPPED_SERVER, may_leave) {
                return std::future::pending().await;
            }
            let pings = sites.iter().map(|it| pool.ping(&it.address, Vec::new(), PING_DEADLINE));
            let (pongs, _) =
                Box::pin(Patience(Mutex::new(whole)).gather((pool, sites), pings)).await;
            if let Some(nth) = pongs.iter().position(Option::is_none) {
                return nth;
            }
        }
    }

    /// Waits for the answer of the last server, which holds the writer up after the time `free`.
    /// `None` if the writer should leave it. That time may grow meanwhile, when other calls show
    /// that the links are crowded.
    async fn last<T>(
        &self,
        nth: usize,
        free: impl Fn() -> Duration,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        let left = self.0.lock().get(nth).copied().flatten();
        let Some(left) = left else {
            return Some(answer.await);
        };
        let began = seam::now();
        let mut given = free();
        let mut answer = std::pin::pin!(answer);
        let answer = loop {
            match tokio::time::timeout(seam::now().until(began + given + left), &mut answer).await {
                Ok(answer) => break answer,
                Err(_) => given = Some(free()).filter(|longer| *longer > given)?,
            }
        };
        let over = seam::now().since(began).saturating_sub(given);
        let mut all = self.0.lock();
        all.iter_mut().flatten().for_each(|left| *left = PATIENCE);
        all[nth] = Some(if over.is_zero() { PATIENCE } else { left.saturating_sub(over) });
        Some(answer)
    }
}

/// How much later than the others one of these servers may answer in any case.
fn lateness_allowed(pool: &Pool, sites: &[Site]) -> Duration {
    // A new link has shown nothing yet, but is probably as full as the others.
    let is_crowded =
        sites.iter().any(|site| pool.is_crowded(&site.address)) || pool.clock().is_held_back();
    if guard!(CROWDED_LINK_TAKEN_FOR_SLOW, is_crowded) { CROWDED_BY } else { HOLDS_UP_BY }
}

/// A writer avoids a server that it has left for this long.
pub const AVOIDED_FOR: Duration = Duration::from_secs(30);
/// Meanwhile it has no new findings. So each report counts so many late calls, if at least three in
/// a row were late.
const REPEATED_CALLS: u64 = 5;
const LATE_IN_ROW: u64 = 3;

/// The calls in a row to one server that were late.
#[derive(Debug, Default)]
struct Row {
    calls: u64,
    late_us: u64,
    avoided_until: Mono,
}

/// What the writers of a mount have found.
#[derive(Debug, Default)]
pub struct Waits {
    /// Since the last report, by server and by whether the calls sync.
    findings: Mutex<BTreeMap<(u64, bool), pb::ServerWait>>,
    rows: Mutex<BTreeMap<u64, Row>>,
    ports: Mutex<SlowPorts>,
}

impl Waits {
    /// Makes one call for each of these servers at once, and compares their times. Fails with a
    /// server that the writer should leave.
    pub async fn of<F: Future>(
        &self,
        pool: &Arc<Pool>,
        (sites, patience): (&[Site], &Patience),
        sync: bool,
        calls: impl Iterator<Item = F>,
    ) -> Result<Vec<F::Output>, ServerId> {
        let gathered =
            self.unless_stopped(pool, (sites, patience), patience.gather((pool, sites), calls));
        let (replies, times) = gathered.await?;
        // One crowded link alone may be a slow port.
        let is_crowded = sites.iter().filter(|site| pool.is_crowded(&site.address)).count() > 1;
        self.compare(sites, sync, &times, if is_crowded { CROWDED_BY } else { LATE_BY });
        let replies = replies.into_iter().zip(sites);
        replies.map(|(reply, site)| reply.ok_or_else(|| self.leave(site))).collect()
    }

    /// Awaits work that needs all these servers. Fails with one that has stopped.
    pub async fn unless_stopped<T>(
        &self,
        pool: &Arc<Pool>,
        (sites, patience): (&[Site], &Patience),
        work: impl Future<Output = T>,
    ) -> Result<T, ServerId> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            nth = patience.stopped(pool, sites) => Err(self.leave(&sites[nth])),
        }
    }

    /// Must be called after an append of `len` bytes. Returns a server that has just joined
    /// [`Waits::slow_ports`].
    pub fn new_slow_port(
        &self,
        pool: &Pool,
        sites: &[Site],
        patience: &Patience,
        len: u64,
    ) -> Option<ServerId> {
        let link = |(nth, site): (usize, &Site)| Link {
            server: site.server,
            speed: pool.latest_speed(&site.address, Direction::Out),
            is_crowded: pool.is_crowded(&site.address),
            is_replaceable: patience.0.lock().get(nth).is_some_and(Option::is_some),
        };
        let links = Vec::from_iter(sites.iter().enumerate().map(link));
        let now = seam::now();

        self.ports.lock().acquit_if_alike(now, &links);
        // A short append says nothing about the speed.
        let is_long = len * 2 >= FIRST_PIECE_BYTES as u64;
        let slow = is_long.then(|| self.ports.lock().compare(now, &links))??;
        sites.iter().find(|site| site.server == slow).map(|site| self.leave(site))
    }

    /// The servers that should get no new chunks because of their ports.
    pub fn slow_ports(&self) -> Vec<ServerId> {
        self.ports.lock().avoided(seam::now())
    }

    fn leave(&self, site: &Site) -> ServerId {
        let until = seam::now() + AVOIDED_FOR;
        self.rows.lock().entry(site.server.get()).or_default().avoided_until = until;
        site.server
    }

    fn compare(&self, sites: &[Site], sync: bool, times: &[Duration], late_by: Duration) {
        let mut all = self.findings.lock();
        let mut rows = self.rows.lock();
        for (site, time) in sites.iter().zip(times) {
            // A server in another region is slower by its distance.
            let is_peer = |other: &Site| other.server != site.server && other.region == site.region;
            let peers = sites.iter().zip(times).filter(|(other, _)| is_peer(other));
            let (count, sum) =
                peers.fold((0, Duration::ZERO), |(count, sum), (_, time)| (count + 1, sum + *time));
            let Some(usual) = sum.checked_div(count) else { continue };
            let server = site.server.get();
            let wait = all.entry((server, sync)).or_insert(pb::ServerWait {
                server,
                sync,
                ..Default::default()
            });
            wait.calls += 1;
            if *time >= usual + usual.max(late_by) {
                let late_us = (*time - usual).as_micros() as u64;
                let row = rows.entry(server).or_default();
                wait.late += 1;
                wait.late_us += late_us;
                row.calls += 1;
                row.late_us += late_us;
            } else {
                rows.remove(&server);
            }
        }
    }

    /// Takes the findings for a report.
    pub fn take(&self) -> Vec<pb::ServerWait> {
        let findings = std::mem::take(&mut *self.findings.lock());
        let rows = self.rows.lock();
        let avoided = rows.iter().filter(|(_, row)| seam::now() < row.avoided_until);
        let repeated = avoided.filter(|(_, row)| row.calls >= LATE_IN_ROW).map(|(server, row)| {
            let calls = REPEATED_CALLS;
            let late_us = row.late_us / row.calls * REPEATED_CALLS;
            pb::ServerWait { server: *server, sync: true, calls, late: calls, late_us }
        });
        findings.into_values().chain(repeated).collect()
    }
}
