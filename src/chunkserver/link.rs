//! The chunkserver's connection with the leader: it registers there and sends heartbeats. It also
//! sends reports of its replicas, periodically and when the leader asks for one.

use super::masters::Masters;
use super::report::Report;
use super::{Known, Shared};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ServerId, Term, Uuid};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{fault, mark, pb};
use mooseng_store::{DiskError, ReplicaId};
use mooseng_wire::{Server, address, calls};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Most damaged replicas in one heartbeat. The others follow with the next.
const BAD_MAX: usize = 1024;
/// Longest time between two reports, whatever the scrub's period is.
const REPORT_PERIOD_MAX: Duration = Duration::from_secs(600);
/// Pause after the leader has refused a registration.
pub const REFUSED_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Link {
    shared: Arc<Shared>,
    server: Arc<Server>,
    masters: Masters,
    own: address::Own,
    /// The server's addresses at the last look; the masters give the first to programs that know
    /// only one.
    addresses: Vec<String>,
    /// The version of the server's disks at the last registration, and its key once these have
    /// changed.
    known_by: (u64, bytes::Bytes),
    registered: bool,
    /// Time between two heartbeats: this server's setting, or the leader's if that is shorter.
    interval: Duration,
    /// The report that is under way.
    report: Option<Report>,
    /// Whether the masters can compare digests.
    has_digests: bool,
    /// Number of reports begun since the start.
    reports: u64,
    /// When the last report began.
    reported: Mono,
}

impl Link {
    pub fn new(shared: Arc<Shared>, server: Arc<Server>, masters: Masters) -> Link {
        let config = &shared.config;
        let own = address::Own::new(&config.advertise, server.local_addr());
        Link {
            server,
            masters,
            own,
            addresses: Vec::new(),
            registered: false,
            interval: config.limits.server_heartbeat,
            report: None,
            has_digests: false,
            reports: 0,
            reported: seam::now(),
            known_by: Default::default(),
            shared,
        }
    }

    pub async fn run(mut self) {
        if self.masters.is_empty() {
            tracing::warn!("no masters are configured; serving without registration");
            return;
        }
        loop {
            let heartbeat = self.interval;
            let trust = self.shared.pool.trust();
            if !trust.is_usable() {
                let _ = tokio::time::timeout(heartbeat, trust.usable()).await;
            }
            let begun = seam::now();
            self.follow_addresses().await;
            self.follow_disks();
            if !self.registered {
                self.register().await;
            } else if let Some(term) = self.heartbeat().await {
                // A call that deletes a replica or reports a damaged one may have been lost. So the
                // leader compares its tables with a report now and then.
                let due =
                    self.report.is_none() && begun.since(self.reported) > self.report_period();
                if due || fault!("chunkserver: report begun anew") {
                    self.begin_report(0);
                }
                self.send_report(begun + heartbeat).await;
                self.masters.find_newer_leader(term, begun + heartbeat).await;
            }
            let rest = seam::now().until(begun + heartbeat);
            tokio::time::sleep(rest.max(Duration::from_millis(1))).await;
        }
    }

    /// Looks at the machine's addresses. Returns whether they have changed; the server then
    /// registers again.
    async fn follow_addresses(&mut self) -> bool {
        let mut found = self.own.look(&self.masters.addresses(), None).await;
        if found.is_empty() {
            found.push(self.own.loopback());
        }
        if found == self.addresses {
            return false;
        }
        if !self.addresses.is_empty() {
            tracing::info!(addresses = ?found, "this chunkserver's addresses have changed");
            self.shared.pool.renew_all();
        }
        self.addresses = found;
        self.registered = false;
        true
    }

    /// Has the server register again when its disks have changed, and with the new key that the
    /// removal of a disk brings.
    fn follow_disks(&mut self) {
        let version = self.shared.drives().version;
        if version > 0 {
            let now = (version, self.shared.pool.trust().credential().key());
            self.registered &= std::mem::replace(&mut self.known_by, now.clone()) == now;
        }
    }

    /// Deadline of a registration, and of one page of a report.
    fn deadline(&self) -> Duration {
        self.shared.limits.server_heartbeat * 2
    }

    /// Deadline of a heartbeat: the next one is due then. So several in a row may be lost before
    /// this server counts as dead.
    fn heartbeat_deadline(&self) -> Duration {
        self.shared.limits.server_heartbeat
    }

    async fn register(&mut self) {
        let known = self.shared.known();
        let config = &self.shared.config;
        let request = pb::RegisterRequest {
            uuid: self.shared.uuid.0.to_vec().into(),
            server: known.server.map_or(0, |server| server.0),
            address: self.addresses[0].clone(),
            others: self.addresses[1..].to_vec(),
            labels: config.labels.clone(),
            machine: config.machine.clone(),
            is_unattended: config.admission.as_ref().is_some_and(|it| it.is_unattended),
            incarnation: self.shared.incarnation.0,
            disks: self.shared.drives().statuses(),
            highest_term: self.shared.terms.highest().get(),
        };
        let Some(reply) = self.masters.ask::<calls::Register>(&request, self.deadline()).await
        else {
            return;
        };
        // The network may have come up during the call. Then a refusal is about an address that the
        // server has left.
        if let Err(error) = self.accept(known, &reply).await
            && !self.follow_addresses().await
        {
            let leader = self.masters.leader();
            let why = format!("registration with master {leader} failed: {error}");
            self.masters.refuse(why);
            tokio::time::sleep(REFUSED_PAUSE).await;
        }
    }

    async fn accept(&mut self, known: Known, reply: &pb::RegisterReply) -> Result<(), String> {
        if reply.errno != 0 {
            return Err(reply.error.clone());
        }
        let server = ServerId(reply.server);
        let cluster = Uuid::from_bytes(&reply.cluster);
        let cluster =
            cluster.filter(|_| server.0 != 0).ok_or("the reply has no server id or cluster id")?;
        if known.cluster.is_some_and(|ours| ours != cluster) {
            return Err(format!(
                "that master belongs to cluster {cluster}, but the disks belong to a different \
                 cluster"
            ));
        }
        if known.server.is_some_and(|ours| ours != server) {
            return Err(format!(
                "the masters know this chunkserver as {server}, but its disks record a different id"
            ));
        }
        if known.server.is_none() || known.cluster.is_none() {
            // Cluster and number must be on the disks before the server uses them.
            let stores: Vec<_> = self.shared.drives().stores().cloned().collect();
            let bind = move || stores.iter().try_for_each(|store| store.bind(cluster, server));
            let bound: Result<(), DiskError> = seam::blocking(bind).await;
            bound.map_err(|error| error.to_string())?;
        }
        let known = Known { cluster: Some(cluster), server: Some(server) };
        self.shared.set_known(known);
        let identity = known.identity(self.shared.incarnation);
        if self.shared.pool.identity() != identity {
            self.shared.pool.set_identity(identity);
            self.server.set_identity(identity);
        }
        tracing::info!(%server, %cluster, master = self.masters.leader(), "registered");
        self.shared.tickets.learn(&reply.ticket_keys, &self.shared.limits);
        if reply.heartbeat_ms > 0 {
            let asked = Duration::from_millis(reply.heartbeat_ms);
            self.interval = self.shared.limits.server_heartbeat.min(asked);
        }
        self.registered = true;
        self.begin_report(0);
        Ok(())
    }

    fn report_period(&self) -> Duration {
        self.shared.limits.scrub_period.min(REPORT_PERIOD_MAX)
    }

    fn begin_report(&mut self, term: u64) {
        self.reported = seam::now();
        self.reports += 1;
        self.report = Some(Report::new(self.reports, term));
    }

    /// The next heartbeat, and the damaged replicas that it names.
    fn next_heartbeat(&mut self) -> (pb::HeartbeatRequest, Vec<ReplicaId>) {
        let drives = self.shared.drives();
        // `count` and not `any`, because `watch` must be called for every disk.
        if drives.stores().filter(|store| store.watch()).count() > 0 {
            self.begin_report(0);
        }
        let mut bad = Vec::<ReplicaId>::new();
        let mut are_readable = Vec::new();
        for store in drives.stores() {
            let mut found = store.take_bad();
            let room = BAD_MAX.saturating_sub(bad.len()).min(found.len());
            store.restore_bad(found.split_off(room));
            are_readable
                .extend(found.iter().map(|id| store.status(*id).is_some_and(|it| it.is_readable)));
            bad.extend(found);
        }
        are_readable.truncate(are_readable.iter().rposition(|is| *is).map_or(0, |last| last + 1));
        let (surplus, surplus_bytes) = self.shared.surplus();
        let request = pb::HeartbeatRequest {
            server: self.shared.known().server.map_or(0, |server| server.0),
            incarnation: self.shared.incarnation.0,
            disks: drives.statuses(),
            pending_writes: self.shared.pending(),
            bad: bad.iter().map(|id| id.to_pb()).collect(),
            are_readable,
            leaving: self.shared.leaving().iter().map(|id| id.to_pb()).collect(),
            surplus: surplus.iter().map(|id| id.to_pb()).collect(),
            surplus_bytes,
            starting: false,
            copies: true,
            highest_term: self.shared.terms.highest().get(),
            roster_version: self.shared.pool.trust().credential().roster().version,
            ticket_epoch: self.shared.tickets.epoch(),
            addresses: self.addresses.clone(),
            version: mooseng_core::limits::VERSION.to_owned(),
            host: seam::host_name(),
            clock_ms: seam::wall_ns() / 1_000_000,
        };
        (request, bad)
    }

    /// Sends a heartbeat; returns the term of the leader that answered.
    async fn heartbeat(&mut self) -> Option<u64> {
        let (request, bad) = self.next_heartbeat();
        let reply = self.masters.ask::<calls::Heartbeat>(&request, self.heartbeat_deadline()).await;
        match &reply {
            Some(reply) if reply.errno == 0 => {
                self.shared.terms.obey(Term(reply.term));
                self.shared.tickets.learn(&reply.ticket_keys, &self.shared.limits);
                self.shared.drain(&reply.draining_disks);
                self.has_digests = reply.has_digests;
                self.shared.has_tiers.store(reply.has_tiers, Ordering::Relaxed);
                self.masters.heard(reply.roster_version);
                // The leader asks until it has a complete report. One that is under way for this
                // leader goes on.
                let under_way = self.report.as_ref().is_some_and(|r| r.asked_in == reply.term);
                if reply.send_report && !under_way {
                    mark!("chunkserver: leader wants a full report");
                    self.begin_report(reply.term);
                }
                return Some(reply.term);
            }
            Some(reply) => {
                match Errno::new(reply.errno) {
                    Errno::ESTALE => {
                        tracing::info!("the leader asked this chunkserver to register again");
                    }
                    errno => {
                        tracing::info!(
                            "registering again: the leader refused the heartbeat: {errno}"
                        );
                    }
                }
                self.registered = false;
            }
            None => {}
        }
        self.restore(&bad);
        None
    }

    /// Keeps these damaged replicas for the next heartbeat, because this one did not reach the
    /// leader.
    fn restore(&self, bad: &[ReplicaId]) {
        for store in self.shared.drives().stores() {
            store.restore_bad(bad.iter().copied().filter(|id| store.status(*id).is_some()));
        }
    }

    /// Goes on with the report that is under way until it is done or the next heartbeat is due. A
    /// call without an answer is repeated after that heartbeat. A new leader asks for a report of
    /// its own.
    async fn send_report(&mut self, due: Mono) {
        let server = self.shared.known().server.map_or(0, |it| it.0);
        let deadline = self.deadline();
        while let Some(report) = &self.report {
            if let Some(question) = report.question(server).filter(|_| self.has_digests) {
                let Some(theirs) = self.masters.ask::<calls::Digests>(&question, deadline).await
                else {
                    return;
                };
                let shared = self.shared.clone();
                let mut report = report.clone();
                let narrow = move || {
                    report.narrow(&shared, theirs);
                    report
                };
                self.report = Some(seam::blocking(narrow).await);
            } else {
                let (page, rest) = report.page(&self.shared, server);
                let Some(reply) = self.masters.ask::<calls::Report>(&page, deadline).await else {
                    return;
                };
                // After an error the leader asks for a new report with its reply to a heartbeat.
                self.report = rest.filter(|_| reply.errno == 0);
            }
            if seam::now() >= due {
                return;
            }
        }
    }
}
