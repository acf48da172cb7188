//! Calls to the leader, repeated until a master answers or the deadline has passed.

pub mod caller;
pub mod classes;
pub mod clock;
pub mod meter;
pub mod nearest;
pub mod query;
pub mod recall;
pub mod throttle;
pub mod views;

use crate::cause::Cause;
use clock::Clock;
use mooseng_core::errno::Errno;
use mooseng_core::ids::SessionId;
use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{fault, mark, pb};
use mooseng_wire::{Call, CallError, Direction, Pool, RefusalCode, calls};
use nearest::Nearest;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Longest wait for one attempt before another master is called. The masters recognise a repeated
/// call by its session and sequence number, nonce or request number, so a slow leader that gets one
/// twice executes it once.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(2);
/// An attempt may take a second more for every so many bytes of its request. The leader may have to
/// pass them on to four followers over a link of 2 Mbit/s, and would get a repeated request on top
/// of that.
const REPLICATED_BYTES_PER_SECOND: u64 = 32 << 10;
/// Longest wait for a master to say which master leads.
const PROBE_DEADLINE: Duration = Duration::from_millis(500);
/// When a call has waited this long, the client also asks the other masters which one leads. The
/// leader's machine may have lost power, and then its connections stay open.
const ASK_OTHERS_AFTER: Duration = Duration::from_millis(400);
/// While the call goes on waiting, the client asks them again after each such time.
const ASK_OTHERS_AGAIN: Duration = Duration::from_millis(150);
/// During this time the client searches for the leader with short pauses, because an election does
/// not take longer. Afterwards the masters are probably down, and the pauses grow.
const SEARCH_TIME: Duration = Duration::from_secs(3);
/// A call of so many bytes is short enough for every link.
const BYTES_ON_ANY_LINK: usize = 16 << 10;
/// Most masters whose addresses the client remembers, those configured included.
const MASTERS_MAX: usize = 16;

/// Why a call to the masters has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterError {
    /// No master answered in time; the text is the last error. The call may have been executed.
    TimedOut(String),
    /// A master refused the call, and repeating it cannot help.
    Refused(String),
    /// The masters do not know the client's credential, or it gives no right to the call.
    Denied(String),
    /// The client is closed.
    Closed,
}

impl std::fmt::Display for MasterError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            MasterError::TimedOut(why) => write!(f, "timed out: {why}"),
            MasterError::Refused(why) | MasterError::Denied(why) => f.write_str(why),
            MasterError::Closed => f.write_str("the client is closed"),
        }
    }
}

impl From<MasterError> for Errno {
    fn from(error: MasterError) -> Errno {
        match error {
            MasterError::Denied(_) => Errno::EACCES,
            error => Cause::Masters(error.to_string()).into(),
        }
    }
}

/// What to do after a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Call this master. According to the master that was called, it leads.
    Leader(String),
    /// Call the next master of the list.
    Other,
    /// Call the same master again, after a pause.
    Same,
    /// Ask the other masters which one leads, because the one that was called hangs.
    Probe,
    /// Give up: repeating the call cannot help.
    Stop,
}

/// Decides what follows a failed attempt. Only refusals that no retry can change are final.
pub fn classify(error: &CallError) -> Next {
    match error {
        CallError::NotSent(_) | CallError::Lost(_) => Next::Other,
        CallError::Deadline => Next::Probe,
        CallError::Refused(refusal) => match refusal.code {
            RefusalCode::NotLeader if refusal.message.is_empty() => Next::Other,
            RefusalCode::NotLeader => Next::Leader(refusal.message.clone()),
            RefusalCode::Busy | RefusalCode::NotDurable | RefusalCode::NoSpace => Next::Same,
            RefusalCode::BadRequest | RefusalCode::WrongCluster | RefusalCode::WrongVersion => {
                Next::Stop
            }
            _ => Next::Other,
        },
    }
}

/// Why an attempt brought no reply.
enum Failed {
    Call(CallError),
    /// Another master leads by now.
    Moved,
}

struct Targets {
    /// Addresses of the masters that the client knows.
    known: Vec<String>,
    leader: Option<String>,
    /// Without a known leader, the master at this index of `known` (modulo its length) is called.
    turn: usize,
    /// When the client last asked the other masters because a call waited.
    others_asked: Mono,
}

/// The masters of the cluster.
pub struct Masters {
    pub pool: Arc<Pool>,
    pub limits: Arc<Limits>,
    /// The leader's clock, as its answers tell it.
    pub clock: Clock,
    /// The client's region, and the master that answers there.
    pub nearest: Nearest,
    /// The epoch of the cluster in which the client's session was opened.
    epoch: AtomicU64,
    /// Number of the client's session; 0 before the first one.
    session: AtomicU64,
    /// What that session may do.
    grant: Mutex<pb::Grant>,
    /// Whether the session was opened while the cluster was being restored, and so can only read.
    pub restoring: Mutex<bool>,
    /// Whether the mount's options forbid early answers.
    pub answers_late: AtomicBool,
    /// Whether a feed may record the changes of this mount.
    pub has_feed: AtomicBool,
    /// Whether the leader has told of rules with `Feature::GuardedSettings`. A session knows only the
    /// rules of its start, and a gateway must not need a restart for a security fix.
    pub guards_settings: AtomicBool,
    /// Whether the client serves S3.
    pub is_gateway: AtomicBool,
    /// Tells whether the host is shutting down.
    pub is_host_stopping: std::sync::OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// Who causes the mount's load, and how much of it the limits allow.
    pub meter: meter::Meter,
    pub throttle: Arc<throttle::Throttle>,
    targets: Mutex<Targets>,
    closed: Mutex<bool>,
    retries: AtomicU64,
}

impl Masters {
    /// `known` are the configured addresses.
    pub fn new(pool: Arc<Pool>, limits: Arc<Limits>, known: Vec<String>) -> Masters {
        let targets = Targets { known, leader: None, turn: 0, others_asked: Mono(0) };
        Masters {
            pool,
            meter: meter::Meter::new(limits.jobs_reported_max),
            throttle: Default::default(),
            has_feed: AtomicBool::new(false),
            guards_settings: AtomicBool::new(false),
            is_gateway: AtomicBool::new(false),
            is_host_stopping: Default::default(),
            limits,
            clock: Clock::default(),
            nearest: Nearest::default(),
            epoch: AtomicU64::new(0),
            session: AtomicU64::new(0),
            grant: Mutex::default(),
            restoring: Mutex::default(),
            answers_late: AtomicBool::new(false),
            targets: Mutex::new(targets),
            closed: Mutex::new(false),
            retries: 0.into(),
        }
    }

    /// The session that the client has now, or had last.
    pub fn session(&self) -> SessionId {
        SessionId(self.session.load(Ordering::Relaxed))
    }

    /// The epoch of the cluster in which that session was opened (invariant R4).
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Relaxed)
    }

    /// The masters have opened another session for the client.
    pub fn opened(&self, reply: &pb::OpenSessionReply) {
        self.epoch.store(reply.epoch, Ordering::Relaxed);
        self.session.store(reply.session, Ordering::Relaxed);
        *self.grant.lock() = reply.grant.unwrap_or_default();
        *self.restoring.lock() = reply.restoring;
        self.has_feed.store(reply.has_feed, Ordering::Relaxed);
    }

    /// What the client's session may do.
    pub fn grant(&self) -> pb::Grant {
        *self.grant.lock()
    }

    /// Calls that fail from now on are not repeated.
    pub fn close(&self) {
        *self.closed.lock() = true;
        self.throttle.set_part(None);
    }

    fn is_closed(&self) -> bool {
        *self.closed.lock()
    }

    /// Number of repeated calls.
    pub fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }

    /// Calls the leader, and searches for it if need be, until it answers or `until` has passed.
    pub async fn call<C: Call>(
        &self,
        request: &C::Request,
        until: Mono,
    ) -> Result<C::Reply, MasterError> {
        let mut backoff = self.limits.backoff().with_jitter().until(until);
        let mut failures = 0;
        let began = seam::now();
        let bytes = prost::Message::encoded_len(request) as u64;
        let attempt_max =
            ATTEMPT_DEADLINE + Duration::from_secs(bytes / REPLICATED_BYTES_PER_SECOND);
        loop {
            let left = backoff.left();
            if fault!("client: leader forgotten") {
                self.turn(&self.target());
            }
            let target = self.target();
            let attempt = attempt_max.min(left);
            let error = match self.attempt::<C>(&target, request, attempt).await {
                Ok(reply) => {
                    self.set_leader(&target);
                    return Ok(reply);
                }
                Err(Failed::Call(error)) => error,
                Err(Failed::Moved) => {
                    self.retries.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
            };
            tracing::debug!(call = C::NAME, %target, %error, "call to a master failed");
            if let CallError::Refused(refusal) = &error
                && refusal.code == RefusalCode::Denied
            {
                return Err(MasterError::Denied(refusal.message.clone()));
            }
            let next = classify(&error);
            if next == Next::Stop {
                return Err(MasterError::Refused(error.to_string()));
            }
            if self.is_closed() {
                return Err(MasterError::Closed);
            }
            if backoff.left().is_zero() {
                return Err(MasterError::TimedOut(error.to_string()));
            }
            self.retries.fetch_add(1, Ordering::Relaxed);
            failures += 1;
            // If a master has named the leader, that one is called without a pause. But every
            // fourth time there is a pause, because two masters may name each other.
            let at_once = matches!(next, Next::Leader(_)) && failures % 4 != 0;
            let searching = next != Next::Same && seam::now().since(began) < SEARCH_TIME;
            self.follow(&target, next).await;
            if !at_once {
                backoff.most =
                    if searching { self.limits.heartbeat } else { self.limits.retry_pause_max };
                backoff.wait_at_most(backoff.left()).await;
            }
        }
    }

    /// Calls one master once. If the call waits for long, asks the other masters whether another
    /// one leads by now, and then gives the call up.
    async fn attempt<C: Call>(
        &self,
        target: &str,
        request: &C::Request,
        deadline: Duration,
    ) -> Result<C::Reply, Failed> {
        let call = self.pool.call::<C>(target, request, Vec::new(), deadline);
        let mut call = std::pin::pin!(call);
        let mut pause = ASK_OTHERS_AFTER;
        loop {
            let ask_others = async {
                tokio::time::sleep(pause).await;
                self.another_leads(target).await
            };
            tokio::select! {
                biased;
                answer = &mut call => return answer.map(|(reply, _)| reply).map_err(Failed::Call),
                moved = ask_others => if moved {
                    mark!("client left a leader that was silent");
                    return Err(Failed::Moved);
                }
            }
            pause = ASK_OTHERS_AGAIN;
        }
    }

    /// Whether another master leads than the silent one. If several calls wait, only one of them
    /// asks the masters, and the others use its answer.
    async fn another_leads(&self, silent: &str) -> bool {
        let now = seam::now();
        let ask = {
            let mut targets = self.targets.lock();
            let ask = now.since(targets.others_asked) >= ASK_OTHERS_AGAIN;
            if ask {
                targets.others_asked = now;
            }
            ask && targets.leader.as_deref().is_none_or(|leader| leader == silent)
        };
        if ask && let Some(address) = self.find_leader(silent).await {
            self.set_leader(&address);
        }
        self.targets.lock().leader.as_deref().is_some_and(|leader| leader != silent)
    }

    /// The master that is called next.
    pub fn target(&self) -> String {
        let targets = self.targets.lock();
        let turn = &targets.known[targets.turn % targets.known.len()];
        targets.leader.as_ref().unwrap_or(turn).clone()
    }

    /// Whether one call should carry so many bytes on the link to the leader (invariant N2).
    pub fn carries(&self, direction: Direction, bytes: usize) -> bool {
        bytes <= BYTES_ON_ANY_LINK || bytes <= self.pool.piece(&self.target(), direction)
    }

    fn set_leader(&self, address: &str) {
        let mut targets = self.targets.lock();
        if targets.leader.as_deref() != Some(address) {
            targets.leader = Some(address.to_owned());
        }
    }

    /// Chooses the next target after an attempt with the master `failed`.
    async fn follow(&self, failed: &str, next: Next) {
        match next {
            Next::Leader(address) => self.set_leader(&address),
            Next::Other => self.turn(failed),
            Next::Probe => {
                mark!("client looked for another leader");
                match self.find_leader(failed).await {
                    Some(address) => self.set_leader(&address),
                    None => self.turn(failed),
                }
            }
            Next::Same | Next::Stop => {}
        }
    }

    /// Makes the next master of the list the target, unless another call has found a leader
    /// meanwhile.
    fn turn(&self, failed: &str) {
        self.add(self.pool.trust().addresses().iter());
        let mut targets = self.targets.lock();
        let asked = targets.leader.clone();
        if asked.is_none() || asked.as_deref() == Some(failed) {
            targets.leader = None;
            targets.turn += 1;
            let turn = targets.turn;
            let len = targets.known.len();
            if len > 1 && targets.known[turn % len] == failed {
                targets.turn += 1;
            }
        }
    }

    /// Asks all masters but `hanging` which one leads. The answer with the highest term counts. An
    /// answer that names `hanging` is ignored.
    async fn find_leader(&self, hanging: &str) -> Option<String> {
        let others: Vec<String> =
            self.targets.lock().known.iter().filter(|known| *known != hanging).cloned().collect();
        let mut asked = Vec::new();
        for address in others {
            let pool = self.pool.clone();
            asked.push(seam::spawn(async move {
                let request = pb::LeaderRequest {};
                pool.call::<calls::Leader>(&address, &request, Vec::new(), PROBE_DEADLINE).await
            }));
        }
        let mut best: Option<(u64, String)> = None;
        for answer in asked {
            let Ok(Ok((reply, _))) = answer.await else { continue };
            self.learn(&reply.masters);
            let newer = best.as_ref().is_none_or(|(term, _)| *term < reply.term);
            if !reply.address.is_empty() && reply.address != hanging && newer {
                best = Some((reply.term, reply.address));
            }
        }
        best.map(|(_, address)| address)
    }

    /// Remembers the addresses of these masters.
    fn learn(&self, masters: &[pb::RaftNode]) {
        self.add(masters.iter().map(|master| &master.address));
    }

    fn add<'a>(&self, addresses: impl Iterator<Item = &'a String>) {
        let mut targets = self.targets.lock();
        for address in addresses {
            if !address.is_empty() && !targets.known.contains(address) {
                // Masters move, so the oldest address is the least likely to be right.
                if targets.known.len() >= MASTERS_MAX {
                    targets.known.remove(0);
                }
                targets.known.push(address.clone());
            }
        }
    }

    /// Asks for the addresses of all masters, so that the client can reach them when the configured
    /// ones are gone.
    pub async fn refresh(&self) -> Option<pb::LeaderReply> {
        let target = self.target();
        let request = pb::LeaderRequest {};
        let call = self.pool.call::<calls::Leader>(&target, &request, Vec::new(), PROBE_DEADLINE);
        let (reply, _) = call.await.ok()?;
        self.learn(&reply.masters);
        Some(reply)
    }

    /// The addresses of all masters that the client knows.
    pub fn known(&self) -> Vec<String> {
        self.targets.lock().known.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_wire::Refusal;

    fn refused(code: RefusalCode, message: &str) -> CallError {
        CallError::Refused(Refusal::new(code, message))
    }

    #[test]
    fn only_answers_that_no_retry_changes_are_final() {
        assert_eq!(classify(&CallError::NotSent("x".into())), Next::Other);
        assert_eq!(classify(&CallError::Lost("x".into())), Next::Other);
        assert_eq!(classify(&CallError::Deadline), Next::Probe);
        assert_eq!(classify(&refused(RefusalCode::NotLeader, "")), Next::Other);
        assert_eq!(classify(&refused(RefusalCode::NotLeader, "a:1")), Next::Leader("a:1".into()));
        assert_eq!(classify(&refused(RefusalCode::Busy, "")), Next::Same);
        assert_eq!(classify(&refused(RefusalCode::Internal, "")), Next::Other);
        assert_eq!(classify(&refused(RefusalCode::ShuttingDown, "")), Next::Other);
        assert_eq!(classify(&refused(RefusalCode::WrongCluster, "")), Next::Stop);
    }

    fn masters(known: &[&str]) -> Masters {
        let limits = Arc::new(Limits::tiny());
        let identity = mooseng_wire::Identity {
            cluster: None,
            role: mooseng_wire::Role::Client,
            node: 0,
            incarnation: 1,
        };
        let pool = Pool::new(identity, limits.clone());
        Masters::new(pool, limits, known.iter().map(|k| (*k).to_owned()).collect())
    }

    #[test]
    fn takes_turns_until_a_master_leads() {
        let masters = masters(&["a", "b", "c"]);
        assert_eq!(masters.target(), "a");
        masters.turn("a");
        assert_eq!(masters.target(), "b");
        masters.set_leader("c");
        masters.turn("b");
        assert_eq!(masters.target(), "c", "the failure of another master changes nothing");
        masters.turn("c");
        assert_ne!(masters.target(), "c");
    }
}
