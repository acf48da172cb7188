//! Finds the chunkservers that delay this mount's writes. A write goes to several servers at once, so their times can be
//! compared whatever its size is. The leader adds up the findings of all mounts.

use super::open_chunk::Home;
use crate::pb;
use crate::seam::{self, Mutex};
use futures_util::future::{FutureExt, join_all};
use std::collections::BTreeMap;
use std::time::Duration;

/// A server is late if it takes twice as long as the others, and this much longer.
const LATE_BY: Duration = Duration::from_millis(10);

/// The findings since the last report, by server and by whether the calls sync.
#[derive(Debug, Default)]
pub struct Waits(Mutex<BTreeMap<(u64, bool), pb::ServerWait>>);

impl Waits {
    /// Makes one call for each of these servers at once, and compares their times.
    pub async fn of<F: Future>(
        &self,
        homes: &[Home],
        sync: bool,
        calls: impl Iterator<Item = F>,
    ) -> Vec<F::Output> {
        let began = seam::now();
        let timed = calls.map(|call| call.map(move |reply| (reply, seam::now().since(began))));
        let (replies, times): (Vec<_>, Vec<Duration>) = join_all(timed).await.into_iter().unzip();
        let mut all = self.0.lock();
        for (home, time) in homes.iter().zip(&times) {
            // A server in another region is slower by its distance.
            let is_peer = |other: &Home| other.server != home.server && other.region == home.region;
            let peers = homes.iter().zip(&times).filter(|(other, _)| is_peer(other));
            let (count, sum) =
                peers.fold((0, Duration::ZERO), |(count, sum), (_, time)| (count + 1, sum + *time));
            let Some(usual) = sum.checked_div(count) else { continue };
            let server = home.server.get();
            let wait = all.entry((server, sync)).or_insert(pb::ServerWait {
                server,
                sync,
                ..Default::default()
            });
            wait.calls += 1;
            if *time >= usual + usual.max(LATE_BY) {
                wait.late += 1;
                wait.late_us += (*time - usual).as_micros() as u64;
            }
        }
        replies
    }

    /// Takes the findings for a report.
    pub fn take(&self) -> Vec<pb::ServerWait> {
        std::mem::take(&mut *self.0.lock()).into_values().collect()
    }
}
