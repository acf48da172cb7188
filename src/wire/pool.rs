//! The dialling side. It has one connection to each peer for short calls, one for bulk data, and more
//! during fast streams. It dials them when a call needs them.

mod ways;

use super::conn::Conn;
use super::frame::{self, Frame, Head, Kind};
use super::hello::{self, Expect, Greeter};
use super::hook;
use super::others::Others;
use super::out::OutFrame;
use super::pace::{Direction, FIRST_PIECE_BYTES, Pace, PatientClock};
use super::{Call, CallError, Identity, Link, Peer, Role, calls, check_lengths, transport};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{FuturesUnordered, StreamExt};
use mooseng_core::backoff::Backoff;
use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, Mono};
use mooseng_core::seam::{Mutex, MutexGuard, Spawner, Threads};
use mooseng_core::trust::{Stage, Trust};
use mooseng_core::{guard, mark};
use prost::Message;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use ways::Way;

pub use ways::LONG_BYTES;

/// A call with a longer payload travels as bulk data, so that heartbeats do not wait behind long
/// log entries. On a slow link half a piece is long already.
const SHORT_PAYLOAD_BYTES_MAX: usize = 64 << 10;

/// Stands for a ping in the place of a call's number.
const PING: u16 = 0;

/// While a connection attempt has no answer, another one begins beside it at this interval. If the
/// peer was not yet reachable at the first attempt, the kernel repeats that only after a second,
/// which is longer than a master waits for its leader's heartbeats.
const DIAL_AGAIN: Duration = Duration::from_millis(200);

/// A spare connection is closed when no call has taken it for this long.
const SPARE_KEPT: Duration = Duration::from_secs(5);

/// The result of a dial: a connection, or why there is none.
type Dialled = Result<Arc<Conn>, Arc<str>>;

/// Connections to any number of peers, and the calls over them.
pub struct Pool {
    limits: Arc<Limits>,
    trust: Arc<Trust>,
    region: OnceLock<String>,
    threads: OnceLock<Placement>,
    /// The latest [`ways::Stream::ends`] of all peers, in nanoseconds of [`Mono`].
    streams_end: AtomicU64,
    next_id: AtomicU64,
    clock: Arc<PatientClock>,
    state: Mutex<State>,
}

/// Where the tasks of connections run, if not on the threads of the call that dials.
struct Placement {
    short_calls: Threads,
    others: Spawner,
}

struct State {
    identity: Identity,
    /// Number of changes of the identity. A dial that began before the last one gives no usable
    /// connection.
    generation: u64,
    /// The [`Trust::epoch`] of all connections.
    epoch: u64,
    peers: BTreeMap<String, Entry>,
}

/// What the pool knows of one address.
#[derive(Default)]
struct Entry {
    expect: Expect,
    /// `None` before the first dial.
    pace: Option<Arc<Pace>>,
    slots: BTreeMap<Way, Slot>,
    stream: ways::Stream,
}

impl Entry {
    fn slot(&mut self, way: Way) -> &mut Slot {
        self.slots.entry(way).or_default()
    }
}

/// The place for one connection.
#[derive(Default)]
enum Slot {
    #[default]
    Empty,
    Dialling(watch::Receiver<Option<Dialled>>),
    Live(Arc<Conn>),
    /// The last dial failed. Until `until` no other begins, and calls fail at once with `why`.
    Failed {
        until: Mono,
        backoff: Backoff,
        why: Arc<str>,
    },
}

/// What a call that needs a connection finds.
enum Begun {
    Live(Arc<Conn>),
    Dialling(watch::Receiver<Option<Dialled>>),
    Failed(Arc<str>),
}

impl Pool {
    /// A pool that introduces itself as `identity`. It dials when the first call needs a
    /// connection.
    pub fn new(identity: Identity, limits: Arc<Limits>) -> Arc<Pool> {
        Pool::with_trust(identity, limits, Arc::default())
    }

    /// A pool that shows the credential of `trust`, and calls only peers that `trust` believes.
    pub fn with_trust(identity: Identity, limits: Arc<Limits>, trust: Arc<Trust>) -> Arc<Pool> {
        let state = State { identity, generation: 0, epoch: trust.epoch(), peers: BTreeMap::new() };
        // Each process begins at another random id, so that a log of calls is unambiguous.
        let first = seam::rng::random_u64() >> 1 & !0xffff_ffff | 1;
        Arc::new(Pool {
            limits,
            trust,
            region: OnceLock::new(),
            threads: OnceLock::new(),
            streams_end: AtomicU64::new(0),
            next_id: AtomicU64::new(first),
            clock: Arc::default(),
            state: Mutex::new(state),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let epoch = self.trust.epoch();
        if std::mem::replace(&mut state.epoch, epoch) != epoch {
            state.generation += 1;
            state.peers.values_mut().for_each(Entry::retire);
        }
        state
    }

    /// What this process believes about its cluster.
    pub fn trust(&self) -> &Arc<Trust> {
        &self.trust
    }

    /// Sets the region of a master or chunkserver, once. Payloads to and from other regions are
    /// then compressed on new connections, unless the limits forbid that.
    pub fn set_region(&self, region: &str) {
        if self.limits.compression {
            let _ = self.region.set(region.to_owned());
        }
    }

    /// Starts a thread that receives the replies to short calls beside streams, unless there is one.
    /// All other connections then run on `others`, whichever task dials them (invariant N5).
    pub fn start_thread_for_short_calls(&self, others: Spawner) -> std::io::Result<Spawner> {
        let short_calls = Threads::start("short calls", 1)?;
        let threads = self.threads.get_or_init(|| Placement { short_calls, others });
        Ok(threads.short_calls.spawner.clone())
    }

    /// Whether a stream to or from any peer is running.
    pub fn has_stream(&self) -> bool {
        seam::now().0 < self.streams_end.load(Ordering::Relaxed)
    }

    /// The region that this process names in its hellos; empty if it compresses nothing.
    pub fn region(&self) -> &str {
        self.region.get().map_or("", String::as_str)
    }

    /// How this process introduces itself.
    pub fn identity(&self) -> Identity {
        self.state().identity
    }

    /// Changes how this process introduces itself, for a node that learns its cluster or number
    /// while it runs. Calls under way end on the old connections.
    pub fn set_identity(&self, identity: Identity) {
        let mut state = self.state();
        state.identity = identity;
        state.generation += 1;
        state.peers.values_mut().for_each(Entry::retire);
    }

    /// Accepts only a node of this role, and with this number unless it is 0, at `address` from now
    /// on. Connections that were made under another expectation end when the calls on them have
    /// ended.
    pub fn expect(&self, address: &str, role: Role, node: u64) {
        let expect = Expect { role: Some(role), node };
        let mut state = self.state();
        let entry = state.peers.entry(address.to_owned()).or_default();
        if entry.expect != expect {
            entry.expect = expect;
            entry.retire();
        }
    }

    /// Gives up the connections to the peer at `address`, so that the next call introduces both
    /// ends anew. Calls under way are not disturbed.
    pub fn renew(&self, address: &str) {
        if let Some(entry) = self.state().peers.get_mut(address) {
            entry.retire();
        }
    }

    /// [`Pool::renew`] for every peer.
    pub fn renew_all(&self) {
        self.state().peers.values_mut().for_each(Entry::retire);
    }

    /// The peer that answers at `address`. Dials it if there is no connection.
    pub async fn identify(
        self: &Arc<Pool>,
        address: &str,
        deadline: Duration,
    ) -> Result<Peer, CallError> {
        let dialled = tokio::time::timeout(deadline, self.connect(address, Way::Short)).await;
        dialled.unwrap_or_else(|_| Err(no_connection(address))).map(|conn| conn.peer().clone())
    }

    /// Waits until the connection for calls of kind `C` to `address` stands, or its dial has
    /// failed.
    pub async fn prepare<C: Call>(self: &Arc<Pool>, address: &str) {
        // The call that follows reports the failure.
        let _ = self.connect(address, if C::BULK { Way::Bulk } else { Way::Short }).await;
    }

    /// Most bytes that one call should carry to or from the peer at `address`, by the speed of the
    /// link (invariant N2). At least 8 KiB.
    pub fn piece(&self, address: &str, direction: Direction) -> usize {
        self.of_link(address, |pace| pace.piece(direction)).unwrap_or(FIRST_PIECE_BYTES)
    }

    /// The same without the addition for a far link; 0 for an unknown one. It says whether there is
    /// room for more streams.
    pub fn room(&self, address: &str, direction: Direction) -> usize {
        self.of_link(address, |pace| pace.room(direction)).unwrap_or(0)
    }

    /// The link's speed in its last long call, in the unit of [`Pool::piece`]; 0 for an unknown link.
    pub fn latest_speed(&self, address: &str, direction: Direction) -> usize {
        self.of_link(address, |pace| pace.latest_speed(direction)).unwrap_or(0)
    }

    /// Whether calls to the peer at `address` have lately waited for the link.
    pub fn is_crowded(&self, address: &str) -> bool {
        self.of_link(address, Pace::is_crowded) == Some(true)
    }

    fn of_link<T>(&self, address: &str, read: impl FnOnce(&Pace) -> T) -> Option<T> {
        self.state.lock().peers.get(address)?.pace.as_deref().map(read)
    }

    /// The clock for the deadlines of operations that need many calls.
    pub fn clock(&self) -> &PatientClock {
        &self.clock
    }

    /// Sends a ping with `payload`, at most 64 KiB, to the peer at `address`, which sends it back.
    /// An older program answers without it. A payload travels as bulk data, so that it holds no
    /// short call up if it vanishes. Fails like [`Pool::call`].
    pub async fn ping(
        self: &Arc<Pool>,
        address: &str,
        payload: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<(), CallError> {
        self.exchange((address, 0), (PING, 0), frame::body_buffer(0), payload, deadline)
            .await
            .map(drop)
    }

    /// Calls the peer at `address` (`host:port`) and returns its reply with the payload. Fails if
    /// nothing has moved for the call during `deadline`, which the request carries.
    pub async fn call<C: Call>(
        self: &Arc<Pool>,
        address: &str,
        request: &C::Request,
        payload: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<(C::Reply, Bytes), CallError> {
        self.call_knowing::<C>(address, 0, request, payload, deadline).await
    }

    /// Like [`Pool::call`], but fails with `NotSent` if the peer does not know the apply rules
    /// `rules` (invariant V3).
    pub async fn call_knowing<C: Call>(
        self: &Arc<Pool>,
        address: &str,
        rules: u32,
        request: &C::Request,
        payload: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<(C::Reply, Bytes), CallError> {
        let mut buffer = frame::body_buffer(request.encoded_len());
        request.encode(&mut buffer).expect("BytesMut grows");
        let (frame, _) = self
            .exchange(
                (address, rules),
                (C::METHOD, C::reply_bytes(request)),
                buffer,
                payload,
                deadline,
            )
            .await?;
        match C::Reply::decode(&frame.body[..]) {
            Ok(reply) => Ok((reply, frame.payload)),
            Err(error) => Err(CallError::Lost(format!("{} reply: {error}", C::NAME))),
        }
    }

    /// Asks the process at `address` for its roster. Returns that with the key of the process,
    /// which may be any.
    pub async fn vouch(
        self: &Arc<Pool>,
        address: &str,
        deadline: Duration,
    ) -> Result<(Bytes, mooseng_core::pb::VouchReply), CallError> {
        let method = calls::Vouch::METHOD;
        let body = frame::body_buffer(0);
        let (frame, conn) =
            self.exchange((address, 0), (method, 0), body, Vec::new(), deadline).await?;
        let reply = Message::decode(&frame.body[..]);
        Ok((
            conn.peer().key(),
            reply.map_err(|error| CallError::Lost(format!("Vouch reply: {error}")))?,
        ))
    }

    /// Keeps a call from a peer that has not proved to be a master or chunkserver of this cluster
    /// (invariant H1).
    fn check_callee(&self, peer: &Peer, method: u16) -> Result<(), CallError> {
        let proof = peer.proof.as_ref();
        let address = &peer.address;
        let pings_server = method == PING && peer.identity.role == Role::Chunkserver;
        let is_known = if calls::is_for_chunkserver(method) || pings_server {
            self.trust.is_server(proof, peer.identity.node)
        } else {
            method == calls::Vouch::METHOD || self.trust.is_master(proof, None)
        };
        if !guard!(UNLISTED_MASTER_CALLED, !is_known) {
            return Ok(());
        }
        if !self.trust.is_usable() {
            let why = "cannot reach a quorum of the masters listed in this process's credential";
            return Err(CallError::NotSent(why.to_owned()));
        }
        // The peer may have got its key or its number since it introduced itself.
        self.renew(address);
        Err(CallError::NotSent(format!(
            "{address} presented an identity key that the masters have not listed"
        )))
    }

    async fn exchange(
        self: &Arc<Pool>,
        (address, rules): (&str, u32),
        (method, expected): (u16, usize),
        buffer: BytesMut,
        payload: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<(Frame, Arc<Conn>), CallError> {
        let most = frame::FrameLimits::REQUESTS;
        let body = buffer.len() - frame::HEADER_BYTES;
        check_lengths(most, body, &payload).map_err(CallError::NotSent)?;
        let until = seam::now() + deadline;
        let payload_len: usize = payload.iter().map(Bytes::len).sum();
        let way = if self.is_bulk(address, method, payload_len) { Way::Bulk } else { Way::Short };
        let may_spread = way == Way::Bulk && calls::is_for_chunkserver(method);
        let spare = may_spread.then(|| self.spare(address, payload_len + expected));
        let mut conn = match spare.flatten().or_else(|| self.live(address, way)) {
            Some(conn) => conn,
            None => self.connect_until(address, way, until).await?,
        };
        if conn.is_dead() {
            conn = self.connect_until(address, way, until).await?;
        }
        self.check_callee(conn.peer(), method)?;
        if conn.peer().rules < rules {
            mark!("call kept from a master that does not know its rules");
            let known = conn.peer().rules;
            let why = format!(
                "{address} supports feature levels up to {known}, but {rules} is required: upgrade \
                 it"
            );
            return Err(CallError::NotSent(why));
        }
        let permit = tokio::time::timeout(seam::now().until(until), conn.permit()).await;
        let permit =
            permit.map_err(|_| CallError::NotSent(format!("too many requests to {address}")))?;
        let sent = seam::now();
        let kind = if method == PING { Kind::Ping } else { Kind::Request };
        let remaining = sent.until(until);
        let head = Head {
            method,
            deadline_ms: u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX).max(1),
            ..Head::bare(kind, self.next_id.fetch_add(1, Ordering::Relaxed))
        };
        let request =
            OutFrame { id: head.id, head: frame::finish(buffer, head, &payload), payload };
        let answer = conn.send(head, request, permit)?.answer(remaining).await;
        measure(&conn.pace, body + payload_len, sent, &answer);
        if conn.peer().proof.is_none() && answer.as_ref().is_err_and(CallError::is_unproven) {
            // The peer takes no more calls in clear.
            self.renew(address);
        }
        Ok((answer?, conn))
    }

    /// Whether a call with so many bytes of payload travels on the connection for bulk data.
    fn is_bulk(&self, address: &str, method: u16, payload: usize) -> bool {
        let short_max = || match method {
            PING => 0,
            _ => SHORT_PAYLOAD_BYTES_MAX.min(self.piece(address, Direction::Out) / 2),
        };
        calls::is_bulk(method) || payload > 0 && payload > short_max()
    }

    async fn connect_until(
        self: &Arc<Pool>,
        address: &str,
        way: Way,
        until: Mono,
    ) -> Result<Arc<Conn>, CallError> {
        let remaining = seam::now().until(until);
        let dialled = tokio::time::timeout(remaining, self.connect(address, way)).await;
        dialled.unwrap_or_else(|_| Err(no_connection(address)))
    }

    /// The spare connection that a bulk call of so many bytes should take. No call waits for its dial.
    fn spare(self: &Arc<Pool>, address: &str, bytes: usize) -> Option<Arc<Conn>> {
        let way = {
            let mut state = self.state();
            let entry = state.peers.get_mut(address)?;
            let way = entry.stream.way(bytes, self.limits.network_threads, entry.pace.as_ref()?);
            self.streams_end.fetch_max(entry.stream.ends().0, Ordering::Relaxed);
            way
        };
        let Begun::Live(conn) = (way != Way::Bulk).then(|| self.begin(address, way))? else {
            return None;
        };
        mark!("call takes a spare connection");
        conn.keep_for(SPARE_KEPT).then_some(conn)
    }

    fn live(&self, address: &str, way: Way) -> Option<Arc<Conn>> {
        match self.state().peers.get_mut(address)?.slot(way) {
            Slot::Live(conn) => Some(conn.clone()),
            _ => None,
        }
    }

    /// The connection to a peer. The first call that needs it begins the dial, and further calls
    /// wait for the same dial. After a failed dial all calls fail at once until the pause is over.
    async fn connect(self: &Arc<Pool>, address: &str, way: Way) -> Result<Arc<Conn>, CallError> {
        let mut dialling = match self.begin(address, way) {
            Begun::Live(conn) => return Ok(conn),
            Begun::Dialling(dialling) => dialling,
            Begun::Failed(why) => return Err(CallError::NotSent(why.to_string())),
        };
        match dialling.wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone()) {
            Some(Ok(conn)) => Ok(conn),
            Some(Err(why)) => Err(CallError::NotSent(why.to_string())),
            None => Err(no_connection(address)),
        }
    }

    fn begin(self: &Arc<Pool>, address: &str, way: Way) -> Begun {
        let mut state = self.state();
        let identity = state.identity;
        let generation = state.generation;
        if !state.peers.contains_key(address) {
            state.make_room(self.limits.connections_max);
        }
        let entry = state.peers.entry(address.to_owned()).or_default();
        let expect = entry.expect;
        let pace = entry.pace.get_or_insert_with(|| Pace::new(self.clock.clone()).into()).clone();
        let slot = entry.slot(way);
        let backoff = match slot {
            Slot::Live(conn) if !conn.is_dead() => return Begun::Live(conn.clone()),
            // An error would mean that the dial has ended without a result, as its sender was
            // dropped.
            Slot::Dialling(dialling) if dialling.has_changed().is_ok() => {
                return Begun::Dialling(dialling.clone());
            }
            Slot::Failed { until, why, .. } if seam::now() < *until => {
                mark!("dial refused by the pause after a failure");
                return Begun::Failed(why.clone());
            }
            Slot::Failed { backoff, .. } => *backoff,
            Slot::Empty | Slot::Live(_) | Slot::Dialling(_) => self.limits.backoff(),
        };
        let (sender, dialling) = watch::channel(None);
        *slot = Slot::Dialling(dialling.clone());
        let dial = Dial {
            pool: Arc::downgrade(self),
            trust: self.trust.clone(),
            limits: self.limits.clone(),
            region: self.region().to_owned(),
            address: address.to_owned(),
            way,
            identity,
            generation,
            expect,
            pace,
            backoff,
        };
        match self.threads.get() {
            Some(threads) if way == Way::Spare(0) => {
                threads.short_calls.spawner.spawn(dial.run(sender))
            }
            Some(threads) => threads.others.spawn(dial.run(sender)),
            None => seam::spawn(dial.run(sender)),
        };
        Begun::Dialling(dialling)
    }

    /// Ends all connections.
    pub fn close(&self) {
        let peers = std::mem::take(&mut self.state().peers);
        for entry in peers.into_values() {
            for slot in entry.slots.into_values() {
                if let Slot::Live(conn) = slot {
                    conn.fail("closed");
                }
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.close();
    }
}

impl Entry {
    /// Gives up the connections. They end when the calls on them have ended.
    fn retire(&mut self) {
        for slot in std::mem::take(&mut self.slots).into_values() {
            if let Slot::Live(conn) = slot {
                conn.retire();
            }
        }
    }
}

impl State {
    /// If the pool knows too many peers, forgets those without a live connection.
    fn make_room(&mut self, peers_max: usize) {
        if self.peers.len() < peers_max {
            return;
        }
        let idle = |slot: &Slot| match slot {
            Slot::Empty | Slot::Failed { .. } => true,
            Slot::Live(conn) => conn.is_dead(),
            Slot::Dialling(_) => false,
        };
        self.peers.retain(|_, entry| !entry.slots.values().all(idle));
    }
}

/// Learns the speed of a link from a call that left at `sent` with so many bytes.
fn measure(pace: &Pace, bytes: usize, sent: Mono, answer: &Result<Frame, CallError>) {
    match answer {
        Ok(reply) => {
            let handled = Duration::from_millis(reply.deadline_ms.into());
            let received = reply.body.len() + reply.payload.len();
            let direction = if received > bytes { Direction::In } else { Direction::Out };
            pace.passed(
                direction,
                bytes.max(received),
                seam::now().since(sent).saturating_sub(handled),
            );
        }
        Err(error) if error.outcome_unknown() => pace.failed(),
        Err(_) => {}
    }
}

fn no_connection(address: &str) -> CallError {
    CallError::NotSent(format!("timeout connecting to {address}"))
}

/// A dial, with the identity and expectation that held when it began.
struct Dial {
    pool: Weak<Pool>,
    trust: Arc<Trust>,
    limits: Arc<Limits>,
    region: String,
    address: String,
    way: Way,
    identity: Identity,
    generation: u64,
    expect: Expect,
    pace: Arc<Pace>,
    /// For how long calls fail at once if this dial fails.
    backoff: Backoff,
}

impl Dial {
    async fn run(self, sender: watch::Sender<Option<Dialled>>) {
        let dial = |address, expect| self.dial(address, expect);
        let others = Others::of(&self.address, &self.trust);
        let dialling = others.race((&self.address, self.expect), dial);
        let dialling = tokio::time::timeout(self.limits.connect_deadline, dialling).await;
        let mut dialled: Dialled = match dialling {
            Ok(Ok(conn)) => Ok(conn),
            Ok(Err(why)) => Err(format!("{}: {why}", self.address).into()),
            Err(_) => Err(format!("{}: connection timeout", self.address).into()),
        };
        // A connection that is in no slot would stay open for ever, since its task sends pings.
        let Some(pool) = self.pool.upgrade() else {
            return dialled.iter().for_each(|conn| conn.retire());
        };
        {
            let mut state = pool.state();
            let current = state.generation == self.generation;
            if let Some(entry) = state.peers.get_mut(&self.address)
                && entry.expect == self.expect
                && current
            {
                let new = match &dialled {
                    Ok(conn) => Slot::Live(conn.clone()),
                    Err(why) => {
                        let mut backoff = self.backoff;
                        let until = seam::now() + backoff.pause();
                        Slot::Failed { until, backoff, why: why.clone() }
                    }
                };
                // After [`Pool::renew`] a second dial may have run beside this one.
                if let Slot::Live(other) = std::mem::replace(entry.slot(self.way), new) {
                    other.retire();
                }
            } else if let Ok(conn) = &dialled {
                mark!("identity or expectation changed during a dial");
                conn.retire();
                dialled =
                    Err(format!("{}: identity changed while connecting", self.address).into());
            }
        }
        sender.send_replace(Some(dialled));
    }

    /// Connects to the peer. Further attempts begin beside the first one; the one that is answered
    /// first counts.
    async fn stream(&self, address: &str) -> std::io::Result<TcpStream> {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(self.attempt(address));
            tokio::select! {
                biased;
                Some(answer) = attempts.next() => return answer,
                () = tokio::time::sleep(DIAL_AGAIN) => {
                    mark!("dialled once more");
                }
            }
        }
    }

    async fn attempt(&self, address: &str) -> std::io::Result<TcpStream> {
        let answer = TcpStream::connect(address).await;
        if answer.is_err()
            && let Some(time) = hook::on_dial_error(&self.identity, address)
        {
            tokio::time::sleep(time).await;
        }
        answer.inspect(|stream| _ = stream.set_nodelay(true))
    }

    /// Connects with TLS if this process has a credential.
    async fn link(&self, address: &str) -> std::io::Result<Link> {
        let stream = self.stream(address).await?;
        match self.trust.stage() {
            Stage::Off | Stage::Clear => Ok(transport::clear(stream)),
            Stage::Waiting => Err(std::io::Error::other("this process is not admitted yet")),
            Stage::Member => {
                match transport::dial(stream, &self.trust.credential(), &self.limits).await {
                    // Until `mooseng ca enforce` the peer may be an older program.
                    Err(_) if !self.trust.is_enforced() => {
                        Ok(transport::clear(self.stream(address).await?))
                    }
                    dialled => dialled,
                }
            }
        }
    }

    async fn dial(&self, address: &str, expect: Expect) -> Result<Arc<Conn>, String> {
        let mut link = self.link(address).await.map_err(|error| error.to_string())?;
        let mut decoder = hello::decoder();
        let greeter = Greeter {
            link: &mut link,
            trust: &self.trust,
            decoder: &mut decoder,
            me: self.identity,
            rules: self.limits.rules_known,
            region: &self.region,
            remote: &self.address,
        };
        let greeted = seam::now();
        let peer = greeter.dial(expect).await.map_err(|error| {
            tracing::debug!(address, %error, "handshake failed; connection closed");
            error.to_string()
        })?;
        self.pace.passed(Direction::Out, 0, seam::now().since(greeted));
        decoder.set_limits(frame::FrameLimits::FULL);
        let conn =
            Conn::start(link.stream, decoder, self.identity, peer, self.pace.clone(), &self.limits);
        if let Way::Spare(_) = self.way {
            conn.keep_for(SPARE_KEPT);
        }
        Ok(conn)
    }
}
