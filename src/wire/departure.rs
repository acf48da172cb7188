//! Lets a daemon that is asked to stop go on serving until the mounts can do without it (invariant B10).

use crate::{CallError, Pool, RefusalCode, calls};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use mooseng_core::{guard, pb, seam};
use std::sync::Arc;
use std::time::Duration;

/// Longest wait of a daemon whose host is shutting down. Services on other hosts need time to stop.
const POWER_OFF_WAIT: Duration = Duration::from_secs(75);
/// Longest wait of any other daemon.
const STOP_WAIT: Duration = Duration::from_secs(15);
/// For so long the daemon waits for an election.
const ELECTION_WAIT: Duration = Duration::from_secs(10);
const CALL_DEADLINE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(25);

/// A daemon that is about to stop.
pub struct Departure {
    /// Its connections.
    pub pool: Arc<Pool>,
    /// The addresses of the masters.
    pub masters: Vec<String>,
    /// So many of them are a quorum.
    pub quorum: usize,
}

/// What the masters say.
enum Verdict {
    Leader(pb::DepartReply),
    /// A quorum runs, but has no leader yet.
    Electing,
    /// No mount can store anything, or the masters do not know the call.
    Pointless,
}

impl Departure {
    /// Returns when the daemon may stop. `is_host_stopping` tells whether its host is shutting down.
    pub async fn wait(&self, is_host_stopping: impl Fn() -> bool) {
        let began = seam::now();
        let mut led = began;
        let mut awaited = Vec::new();
        while guard!(DAEMON_STOPS_AT_ONCE, true) {
            let waited = seam::now().since(began);
            let is_host_stopping = is_host_stopping();
            if waited > if is_host_stopping { POWER_OFF_WAIT } else { STOP_WAIT } {
                return tracing::warn!(
                    ?awaited,
                    "stopping although these clients have not finished"
                );
            }

            let waited_ms = waited.as_millis() as u64;
            match self.ask(pb::DepartRequest { is_host_stopping, waited_ms }).await {
                Verdict::Leader(reply) if reply.may_stop => return,
                Verdict::Leader(reply) => {
                    if reply.awaited != awaited && !reply.awaited.is_empty() {
                        tracing::info!(
                            mounts = ?reply.awaited,
                            "serving until these clients have finished"
                        );
                    }
                    (led, awaited) = (seam::now(), reply.awaited);
                }
                Verdict::Electing if seam::now().since(led) < ELECTION_WAIT => {}
                Verdict::Electing | Verdict::Pointless => return,
            }
            tokio::time::sleep(PAUSE.max(waited / 50).min(PAUSE * 10)).await;
        }
    }

    async fn ask(&self, request: pb::DepartRequest) -> Verdict {
        let ask = |master| self.pool.call::<calls::Depart>(master, &request, vec![], CALL_DEADLINE);
        let mut answers = FuturesUnordered::from_iter(self.masters.iter().map(|it| ask(it)));
        let mut running = 0;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok((reply, _)) => return Verdict::Leader(reply),
                Err(CallError::Refused(refusal))
                    if matches!(refusal.code, RefusalCode::NotLeader | RefusalCode::Busy) =>
                {
                    running += 1;
                }
                Err(_) => {}
            }
        }
        if running >= self.quorum { Verdict::Electing } else { Verdict::Pointless }
    }
}
