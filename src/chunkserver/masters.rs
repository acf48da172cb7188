//! Finds the leading master by asking any of them, and sends it the chunkserver's calls.

use super::ChunkserverConfig;
use super::outage::{LoggedRefusal, Outage};
use mooseng_core::ids::{Incarnation, ServerId};
use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, Mono, Pulse};
use mooseng_core::{mark, pb};
use mooseng_wire::{Call, CallError, Pool, RefusalCode, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A master that is asked who leads has at least this long to answer, even if the next heartbeat is
/// due earlier.
const LOOK_LEAST: Duration = Duration::from_millis(100);

pub(super) struct Masters {
    pool: Arc<Pool>,
    /// The masters of the configuration, then those of the roster.
    configured: Vec<String>,
    /// How many of them the configuration names.
    given: usize,
    /// The master that is believed to lead: a configured one, or the one that another master named
    /// as leader.
    leader: String,
    /// Whether that master did not answer the last call in time.
    silent: bool,
    /// Index in `configured` of the master that was last chosen because another one had failed.
    next: usize,
    /// How often [`Masters::find_newer_leader`] has asked another master. Determines which one is
    /// next.
    looks: usize,
    /// Masters that belong to another cluster, with their refusals. Emptied when a master answers a
    /// call.
    other_cluster: BTreeMap<String, String>,
    outage: Outage,
    logged: LoggedRefusal,
    refused: watch::Sender<Option<String>>,
}

impl Masters {
    pub fn new(
        config: &ChunkserverConfig,
        pool: Arc<Pool>,
        refused: watch::Sender<Option<String>>,
    ) -> Masters {
        Masters {
            pool,
            configured: config.masters.clone(),
            given: config.masters.len(),
            leader: config.masters.first().cloned().unwrap_or_default(),
            silent: false,
            next: 0,
            looks: 0,
            other_cluster: BTreeMap::new(),
            outage: Outage::default(),
            logged: LoggedRefusal::default(),
            refused,
        }
    }

    /// Whether no master is configured.
    pub fn is_empty(&self) -> bool {
        self.configured.is_empty()
    }

    /// Address of the master that is believed to lead.
    pub fn leader(&self) -> &str {
        &self.leader
    }

    /// The addresses of all masters that the server knows, those of the roster first.
    pub fn addresses(&self) -> Vec<String> {
        [&self.pool.trust().addresses(), &self.configured[..self.given]].concat()
    }

    /// The leader has named the version of its roster.
    pub fn heard(&mut self, version: u64) {
        let trust = self.pool.trust();
        if version > 0 {
            trust.hint(vec![self.leader.clone()]);
            trust.heard(version);
            self.add_roster();
        }
    }

    /// Adds the masters of the credential, so that the server finds them when the configured ones
    /// are gone.
    fn add_roster(&mut self) {
        self.configured.truncate(self.given);
        let mut listed = self.pool.trust().addresses();
        listed.retain(|address| !self.configured.contains(address));
        self.configured.extend(listed);
    }

    /// Calls the master that is believed to lead. If that master names another one as leader, calls
    /// this one instead.
    pub async fn ask<C: Call>(
        &mut self,
        request: &C::Request,
        deadline: Duration,
    ) -> Option<C::Reply> {
        // A hint is followed at once. After any other failure the next call asks another master.
        for _ in 0..2 {
            let leader = self.leader.clone();
            let asked = seam::now();
            let answer = self.pool.call::<C>(&leader, request, vec![], deadline).await;
            let error = match answer {
                Ok((reply, _)) => {
                    self.silent = false;
                    self.other_cluster.clear();
                    if self.outage.ended() {
                        tracing::info!(master = leader, "a master is responding again");
                    }
                    return Some(reply);
                }
                Err(error) => error,
            };
            self.note_other_cluster(&leader, &error);
            if let CallError::Refused(refusal) = &error
                && refusal.code == RefusalCode::Denied
            {
                self.refuse(refusal.message.clone());
                return None;
            }
            if let CallError::Refused(refusal) = &error
                && refusal.code == RefusalCode::NotLeader
                && !refusal.message.is_empty()
                && refusal.message != leader
            {
                mark!("chunkserver: followed a hint to the leader");
                self.silent = false;
                self.leader.clone_from(&refusal.message);
                continue;
            }
            tracing::debug!(master = leader, %error, "{} not answered", C::NAME);
            if let Some(line) = self.outage.failed((asked, seam::now()), &leader, &error) {
                tracing::warn!("{line}");
            }
            // The leader has answered, and will decide soon.
            if matches!(&error, CallError::Refused(refusal) if refusal.code == RefusalCode::Busy) {
                return None;
            }
            // After one lost message the same master is called again, because no other master could
            // answer for the leader.
            if matches!(error, CallError::Deadline) && !self.silent {
                mark!("chunkserver: a silent master is asked again");
                self.silent = true;
                return None;
            }
            break;
        }
        self.add_roster();
        self.silent = false;
        self.next = (self.next + 1) % self.configured.len();
        self.leader.clone_from(&self.configured[self.next]);
        None
    }

    /// Called after each heartbeat, which the leader answered in `term`. A leader that is cut off
    /// from the other masters may still answer, and does not know that they have elected another
    /// one. So this asks one of the others, in turn, who leads. If that is a leader of a later
    /// term, the next calls go there.
    pub async fn find_newer_leader(&mut self, term: u64, due: Mono) {
        let others: Vec<&String> = self.configured.iter().filter(|m| **m != self.leader).collect();
        if others.is_empty() {
            return;
        }
        self.looks += 1;
        let other = others[self.looks % others.len()];
        let request = pb::LeaderRequest {};
        let deadline = seam::now().until(due).max(LOOK_LEAST);
        let answer = self.pool.call::<calls::Leader>(other, &request, vec![], deadline);
        let Ok((found, _)) = answer.await else { return };
        if found.term > term && !found.address.is_empty() && found.address != self.leader {
            tracing::info!(old = self.leader, new = found.address, "following a newer leader");
            self.silent = false;
            self.leader = found.address;
        }
    }

    /// Sends heartbeats that say that this server is opening its disks, until the caller drops the
    /// future. On spinning disks the opening may take many times as long as `server_dead`. While
    /// one of the disks does not answer, no heartbeats are sent: the start may never end, and the
    /// masters should treat the server like any that is gone.
    pub async fn announce_start(
        &mut self,
        server: Option<ServerId>,
        incarnation: Incarnation,
        limits: &Limits,
        opening: &[(String, Arc<Pulse>)],
    ) -> ! {
        // An unregistered server holds no data, so it need not report that it is starting.
        let Some(server) = server.filter(|_| !self.is_empty()) else {
            std::future::pending().await
        };
        let server = server.0;
        let incarnation = incarnation.0;
        let request =
            pb::HeartbeatRequest { server, incarnation, starting: true, ..Default::default() };
        let heartbeat = limits.server_heartbeat;
        let mut silent = false;
        loop {
            let due = seam::now() + heartbeat;
            let hangs = |pulse: &Pulse| pulse.silence() > limits.disk_silence_max;
            let hung = opening.iter().find(|(_, pulse)| hangs(pulse));
            let before = std::mem::replace(&mut silent, hung.is_some());
            if let Some((disk, _)) = hung {
                if !before {
                    let what =
                        "not responding; startup is waiting for this disk and sends no heartbeats";
                    tracing::error!("{disk}: {what}");
                }
            } else if let Some(reply) = self.ask::<calls::Heartbeat>(&request, heartbeat).await {
                mark!("chunkserver: says that it is starting");
                self.find_newer_leader(reply.term, due).await;
            }
            tokio::time::sleep(seam::now().until(due).max(Duration::from_millis(1))).await;
        }
    }

    /// Notes if a master belongs to another cluster. If all configured ones do, reports that
    /// waiting does not help.
    fn note_other_cluster(&mut self, master: &str, error: &CallError) {
        if error.wrong_cluster() {
            self.other_cluster.insert(master.to_owned(), error.to_string());
        }
        let refusals =
            self.configured[..self.given].iter().map(|master| self.other_cluster.get(master));
        let refusals: Option<Vec<&String>> = refusals.collect();
        // This is the refusal of the first master, whichever was asked last: the log leaves out
        // repeated lines.
        if let Some(why) = refusals.and_then(|all| all.first().copied().cloned()) {
            mark!("chunkserver: all masters are another cluster's");
            self.refuse(format!("{why}; correct the master addresses or the data directories"));
        }
    }

    /// Reports that the masters refuse this server for a reason that waiting does not cure.
    pub fn refuse(&mut self, why: String) {
        if self.logged.refused(&why, seam::now()) {
            tracing::error!("not registered: {why}");
        }
        self.refused.send_replace(Some(why));
    }
}
