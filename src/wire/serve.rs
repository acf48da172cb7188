//! The task of an accepted connection. This one task reads the requests, runs their handlers and
//! writes the replies. So a request that is answered at once costs no hand-off between tasks, and
//! replies that are ready at the same time are written together.

use super::frame::{self, Decoder, Frame, FrameLimits, Head, Kind};
use super::hook::{self, FrameInfo, Verdict};
use super::out::{OutFrame, OutQueue};
use super::server::{Answer, Shared};
use super::transport;
use super::{Identity, Incoming, Memory, Outgoing, Peer, Refusal, RefusalCode, calls};
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, Stream};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{fault, mark};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Sleep;

/// While more reply bytes than this wait for the socket, no further requests are read.
const OUT_BYTES_MAX: usize = 4 << 20;
/// A bulk call counts as this many requests in flight.
const BULK_WEIGHT: usize = 16;
/// A request of more bytes than this is received only when the server has memory for it.
const LONG_BYTES: usize = 64 << 10;
/// Interval at which deadlines and silence are checked.
const TICK: Duration = Duration::from_secs(1);
/// While a request takes long to arrive, the peer is told at this interval that it moves (invariant
/// N1).
const TOLD_EVERY: Duration = Duration::from_millis(100);
/// A request of at most so many bytes may keep its memory while others wait, if it arrives with
/// [`MODEST_BYTES_PER_SECOND`].
const MODEST_BYTES: usize = 512 << 10;
const MODEST_BYTES_PER_SECOND: u32 = 16 << 10;

/// The result of a future that the connection's task polls.
enum Done {
    /// A handler has answered.
    Answer { head: Head, weight: usize, answer: Result<Outgoing, Refusal> },
    /// A frame to send that the simulation delayed.
    Send(OutFrame),
    /// An arrived request that the simulation delayed.
    Arrived(Frame, Memory),
}

type Pending = Pin<Box<dyn Future<Output = Done> + Send>>;

/// A call whose handler is under way.
struct Call {
    /// The caller still waits for the reply.
    wanted: bool,
}

/// An accepted connection after its handshake.
pub(super) struct Serving {
    io: transport::Stream,
    decoder: Decoder,
    out: OutQueue,
    me: Identity,
    peer: Arc<Peer>,
    shared: Arc<Shared>,
    pending: FuturesUnordered<Pending>,
    /// Calls whose handlers are under way, by their ids.
    calls: BTreeMap<u64, Call>,
    /// Number of these calls; a bulk call counts as [`BULK_WEIGHT`].
    in_flight: usize,
    /// When bytes last arrived from the peer.
    received_at: Mono,
    /// When the peer was last told that a request moves, or when the request began to arrive.
    told_at: Mono,
    /// When the socket last took bytes of a reply; while no reply waits, the same as `received_at`.
    written_at: Mono,
    /// When the server began to stop.
    stopping_at: Option<Mono>,
    /// The connection has ended. This side closes it when the sleep is over, which only a
    /// simulation makes long.
    silent_until: Option<Pin<Box<Sleep>>>,
    receiving: Receiving,
}

/// Memory for the long request that is arriving.
enum Receiving {
    /// No long request is arriving.
    Nothing,
    /// The request stays in the socket until there is memory for it.
    Waiting(Pin<Box<dyn Future<Output = OwnedSemaphorePermit> + Send>>),
    /// The request has its memory and is being read. After `until` it must give way to requests
    /// that wait.
    Granted { share: OwnedSemaphorePermit, until: Mono },
}

impl Serving {
    /// A connection after its handshake. `decoder` may already hold bytes of the first request.
    pub fn new(
        io: transport::Stream,
        mut decoder: Decoder,
        me: Identity,
        peer: Arc<Peer>,
        shared: Arc<Shared>,
    ) -> Serving {
        decoder.set_limits(FrameLimits::REQUESTS);
        let now = seam::now();
        Serving {
            io,
            decoder,
            out: OutQueue::default(),
            me,
            peer,
            shared,
            pending: FuturesUnordered::new(),
            calls: BTreeMap::new(),
            in_flight: 0,
            received_at: now,
            told_at: now,
            written_at: now,
            stopping_at: None,
            silent_until: None,
            receiving: Receiving::Nothing,
        }
    }

    /// Serves until the peer closes the connection, breaks the protocol or is silent for too long,
    /// or until the server stops. Handlers under way are then polled to their end, although their
    /// replies cannot be sent any more.
    pub async fn run(mut self, stopped: watch::Receiver<bool>, permit: OwnedSemaphorePermit) {
        let mut stop_signal = stopped.clone();
        let why = {
            let mut stop = pin!(stop_signal.wait_for(|stop| *stop));
            let mut tick = pin!(tokio::time::sleep(TICK));
            let mut stopping = false;
            poll_fn(|cx| {
                if !stopping && stop.as_mut().poll(cx).is_ready() {
                    stopping = true;
                    self.stopping_at = Some(seam::now());
                    tick.set(tokio::time::sleep(self.shared.limits.drain_max));
                }
                match self.step(cx, tick.as_mut()) {
                    Ok(()) => Poll::Pending,
                    Err(why) => Poll::Ready(why),
                }
            })
            .await
        };
        tracing::debug!(peer = %self.peer.address, %why, "connection ended");
        let Serving { mut pending, io, .. } = self;
        drop(io);
        if !pending.is_empty() {
            mark!("handlers outlive their connection");
            let mut stop_signal = stopped;
            tokio::select! {
                biased;
                _ = stop_signal.wait_for(|stop| *stop) => {}
                () = finish(&mut pending) => {}
            }
        }
        drop(permit);
    }

    fn step(&mut self, cx: &mut Context<'_>, mut tick: Pin<&mut Sleep>) -> Result<(), String> {
        loop {
            let mut progress = self.take_frames(cx)?;
            progress |= self.take_answers(cx);
            self.write(cx)?;
            progress |= self.read(cx)?;
            if !progress {
                break;
            }
        }
        if self.stopping_at.is_some() && self.calls.is_empty() && self.out.is_empty() {
            return Err("the server is shutting down".into());
        }
        while tick.as_mut().poll(cx).is_ready() {
            self.tick()?;
            self.write(cx)?;
            tick.set(tokio::time::sleep(TICK));
        }
        Ok(())
    }

    /// Whether further requests may be read. Otherwise they stay in the socket, which soon makes
    /// the peer stop sending.
    fn has_room(&self) -> bool {
        self.stopping_at.is_none()
            && self.in_flight < self.shared.limits.requests_in_flight_max
            && self.out.bytes() < OUT_BYTES_MAX
    }

    /// Whether the request that is arriving may be read. A short one always may. A long one waits
    /// for its share of [`Limits::receive_bytes_max`], the memory that all connections together may
    /// use for long requests.
    ///
    /// [`Limits::receive_bytes_max`]: mooseng_core::limits::Limits::receive_bytes_max
    fn has_memory(&mut self, cx: &mut Context<'_>) -> bool {
        let bytes = self.decoder.unfinished();
        if bytes <= LONG_BYTES {
            self.receiving = Receiving::Nothing;
            return true;
        }
        if let Receiving::Nothing = self.receiving {
            let memory = self.shared.receiving.clone();
            let bytes = bytes as u32;
            self.receiving = Receiving::Waiting(Box::pin(async move {
                memory.acquire_many_owned(bytes).await.expect("never closed")
            }));
        }
        if let Receiving::Waiting(turn) = &mut self.receiving {
            let Poll::Ready(share) = turn.as_mut().poll(cx) else {
                mark!("long request waits for memory");
                return false;
            };
            self.received_at = seam::now();
            let until = self.received_at + self.patience();
            self.receiving = Receiving::Granted { share, until };
            self.decoder.grant();
        }
        true
    }

    /// How long a long request may keep its memory from other requests while it arrives: as long as
    /// its caller waits for the reply, but at least `silence_max` and at most `write_stall_max`. A
    /// modest one may take longer.
    fn patience(&self) -> Duration {
        let limits = &self.shared.limits;
        let asked = Duration::from_millis(self.decoder.deadline_ms().into());
        let bytes = self.decoder.unfinished();
        let modest = if bytes <= MODEST_BYTES { bytes } else { 0 };
        asked.max(limits.silence_max).min(limits.write_stall_max)
            + Duration::from_secs(modest as u64) / MODEST_BYTES_PER_SECOND
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, String> {
        if let Some(sleep) = &mut self.silent_until {
            return match sleep.as_mut().poll(cx) {
                Poll::Ready(()) => Err("closed by the peer".into()),
                Poll::Pending => Ok(false),
            };
        }
        if !self.has_room() {
            // This connection cannot read now. It must not take memory that other connections could
            // use.
            if let Receiving::Waiting(_) = self.receiving {
                mark!("long request gives up its turn");
                self.receiving = Receiving::Nothing;
            }
            return Ok(false);
        }
        if !self.has_memory(cx) {
            return Ok(false);
        }
        let goes_on = self.decoder.mid_frame();
        let read = pin!(self.io.read_buf(&mut self.decoder.target())).poll(cx);
        let ended = match read {
            Poll::Pending => return Ok(false),
            Poll::Ready(Ok(0)) => "closed by the peer".to_owned(),
            Poll::Ready(Ok(_)) => {
                self.received_at = seam::now();
                if !goes_on {
                    self.told_at = self.received_at;
                }
                return self.tell_progress().map(|()| true);
            }
            Poll::Ready(Err(error)) => format!("read: {error}"),
        };
        self.broken(ended).map(|()| true)
    }

    /// Tells the peer that its request moves. The peer cannot see that, because its socket takes
    /// bytes long before they leave.
    fn tell_progress(&mut self) -> Result<(), String> {
        let is_due = self.received_at.since(self.told_at) >= TOLD_EVERY;
        let Some(id) = self.decoder.unfinished_id().filter(|_| is_due) else { return Ok(()) };
        self.told_at = self.received_at;
        self.shared.handler.arriving(&self.peer);
        self.sign_of_life(Head { code: frame::ARRIVING, ..Head::bare(Kind::Pong, id) }, Vec::new())
    }

    /// Returns the error that ends the connection, because its stream has ended. A simulation may
    /// delay this.
    fn broken(&mut self, why: String) -> Result<(), String> {
        let Some(time) = hook::on_eof(&self.me, &self.peer.identity) else { return Err(why) };
        self.out = OutQueue::default();
        self.silent_until = Some(Box::pin(tokio::time::sleep(time)));
        Ok(())
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), String> {
        if self.out.is_empty() {
            self.written_at = self.received_at;
            return Ok(());
        }
        let before = self.out.bytes();
        let written = self.out.poll_write(&mut self.io, cx, super::TURN_BYTES);
        if self.out.bytes() < before {
            self.written_at = seam::now();
        }
        match written {
            Poll::Ready(Err(error)) => self.broken(format!("write: {error}")),
            Poll::Ready(Ok(())) | Poll::Pending => Ok(()),
        }
    }

    fn tick(&mut self) -> Result<(), String> {
        let now = seam::now();
        if let Some(at) = self.stopping_at
            && now.since(at) >= self.shared.limits.drain_max
        {
            mark!("handlers dropped at stop");
            return Err("the server is shutting down".into());
        }
        self.check_peer(now)?;
        let waiting = matches!(self.receiving, Receiving::Waiting(_)) || !self.has_room();
        if waiting && self.stopping_at.is_none() && self.out.is_empty() {
            // The peer's pings are still in the socket, behind requests that are not read yet.
            // Without a pong the peer would take this server for dead, so one is sent unasked.
            mark!("sign of life for a peer that is held back");
            self.written_at = now;
            self.sign_of_life(Head::bare(Kind::Pong, 0), Vec::new())?;
        }
        Ok(())
    }

    /// Ends the connection if the peer does not take its replies, does not finish a long request,
    /// or is silent.
    fn check_peer(&self, now: Mono) -> Result<(), String> {
        let limits = &self.shared.limits;
        if !self.out.is_empty() && now.since(self.written_at) > limits.write_stall_max {
            mark!("peer that does not read cut off");
            return Err("the peer is not reading its replies".into());
        }
        // The semaphore gives all free bytes to the first request that waits.
        let is_wanted = self.shared.receiving.available_permits() == 0;
        let overdue = |until: Mono| self.stopping_at.is_none() && now >= until && is_wanted;
        if matches!(self.receiving, Receiving::Granted { until, .. } if overdue(until)) {
            // This also ends the connection if this server has stopped reading because the peer
            // does not read its replies: other connections wait for the memory.
            mark!("request that takes too long to arrive cut off");
            return Err("a large request took too long to arrive".into());
        }
        let silent = now.since(self.received_at);
        let reading = matches!(self.receiving, Receiving::Granted { .. }) && self.has_room();
        if reading && silent > limits.silence_max {
            mark!("peer that stops in the middle of a request cut off");
            return Err("the peer stalled in the middle of a large request".into());
        }
        let waiting = matches!(self.receiving, Receiving::Waiting(_));
        let is_idle = self.calls.is_empty() && self.out.is_empty() && !waiting;
        if is_idle && silent > limits.connection_idle_max {
            mark!("silent client cut off");
            return Err("the connection was idle for too long".into());
        }
        Ok(())
    }

    /// Processes the frames that have arrived completely. Returns whether there was one.
    fn take_frames(&mut self, cx: &mut Context<'_>) -> Result<bool, String> {
        let mut progress = false;
        while self.has_room() {
            let Some(frame) = self.decoder.next_frame().map_err(|error| error.to_string())? else {
                break;
            };
            progress = true;
            let memory = match std::mem::replace(&mut self.receiving, Receiving::Nothing) {
                Receiving::Granted { share, .. } => Memory::of(share),
                Receiving::Nothing | Receiving::Waiting(_) => Memory::default(),
            };
            match frame.kind {
                Kind::Request => self.arrived(frame, memory, cx)?,
                Kind::Cancel => {
                    if let Some(call) = self.calls.get_mut(&frame.id) {
                        mark!("call cancelled");
                        call.wanted = false;
                    }
                }
                Kind::Ping => self.pong(frame.id, frame.payload)?,
                Kind::Pong => {}
                kind => return Err(format!("the peer sent an unexpected {kind:?} frame")),
            }
        }
        Ok(progress)
    }

    fn arrived(
        &mut self,
        frame: Frame,
        memory: Memory,
        cx: &mut Context<'_>,
    ) -> Result<(), String> {
        match hook::on_recv(&self.info(&frame)) {
            Verdict::Deliver => self.start(frame, memory, cx),
            Verdict::Drop => Ok(()),
            Verdict::Duplicate => {
                self.start(frame.clone(), Memory::default(), cx)?;
                self.start(frame, memory, cx)
            }
            Verdict::Delay(time) => {
                self.pending.push(Box::pin(async move {
                    tokio::time::sleep(time).await;
                    Done::Arrived(frame, memory)
                }));
                Ok(())
            }
            Verdict::Cut => Err("cut".into()),
        }
    }

    fn info<'a>(&'a self, frame: &'a Frame) -> FrameInfo<'a> {
        FrameInfo {
            method: frame.method,
            body: &frame.body,
            payload: std::slice::from_ref(&frame.payload),
            ..self.bare(frame.kind, frame.id)
        }
    }

    /// Starts the request's handler and polls it once.
    fn start(&mut self, frame: Frame, memory: Memory, cx: &mut Context<'_>) -> Result<(), String> {
        let id = frame.id;
        let method = frame.method;
        if id == 0 {
            return Err("request without an id".into());
        }
        let head = Head { method, ..Head::bare(Kind::Reply, id) };
        let began = seam::now();
        if calls::name(method).is_none() {
            return self.reply(head, Err(Refusal::not_served(method)));
        }
        let polls = hook::polls_allowed(&self.info(&frame));
        let remaining = Duration::from_millis(frame.deadline_ms.into());
        let request = Incoming {
            method,
            body: frame.body,
            payload: frame.payload,
            deadline: began + remaining,
            memory: memory.clone(),
        };
        let mut answer = self.shared.handler.clone().handle(self.peer.clone(), request);
        if polls == Some(0) {
            return Ok(());
        }
        if let Poll::Ready(answer) = poll_handler(&mut answer, cx) {
            return self.reply(handled(head, began), answer);
        }
        let weight = if calls::is_bulk(method) { BULK_WEIGHT } else { 1 };
        let weight = weight.min(self.shared.limits.requests_in_flight_max / 4).max(1);
        self.in_flight += weight;
        // A request that the simulation duplicated has the same id twice. Both count as in flight
        // until their handlers have ended.
        self.calls.insert(id, Call { wanted: true });
        let patience = remaining + self.shared.limits.handler_grace;
        self.pending.push(Box::pin(async move {
            let answer = run_handler(answer, polls, patience).await;
            drop(memory);
            Done::Answer { head: handled(head, began), weight, answer }
        }));
        Ok(())
    }

    /// Queues the replies of handlers that have ended. Returns whether there was one.
    fn take_answers(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        while let Poll::Ready(Some(done)) = Pin::new(&mut self.pending).poll_next(cx) {
            progress = true;
            let sent = match done {
                Done::Send(frame) => {
                    self.out.push(frame);
                    Ok(())
                }
                Done::Arrived(frame, memory) => self.start(frame, memory, cx),
                Done::Answer { head, weight, answer } => {
                    let call = self.calls.remove(&head.id);
                    self.in_flight -= weight;
                    if call.is_none_or(|call| call.wanted) {
                        self.reply(head, answer)
                    } else {
                        Ok(())
                    }
                }
            };
            if let Err(why) = sent {
                // The simulation has cut the connection. The next read reports that.
                tracing::debug!(%why, "reply not sent; connection closed");
                self.silent_until = Some(Box::pin(tokio::time::sleep(Duration::ZERO)));
            }
        }
        mooseng_core::invariant!(
            !self.pending.is_empty() || self.in_flight == 0,
            "a connection counts requests that have ended"
        );
        progress
    }

    fn reply(&mut self, bare: Head, answer: Result<Outgoing, Refusal>) -> Result<(), String> {
        let Head { id, method, .. } = bare;
        let answer = answer.and_then(|outgoing| match outgoing.check() {
            Ok(()) => Ok(outgoing),
            Err(why) => Err(Refusal::new(RefusalCode::Internal, why)),
        });
        let (head, code, payload) = match answer {
            Ok(Outgoing { buffer, payload }) => {
                (frame::finish(buffer, bare, &payload), None, payload)
            }
            Err(Refusal { code, message }) => {
                let head = Head { kind: Kind::Refusal, code: code as u16, ..bare };
                (frame::encode(head, clipped(&message)), Some(code), Vec::new())
            }
        };
        let verdict = hook::on_send(&FrameInfo {
            method,
            refusal: code,
            body: &head[frame::HEADER_BYTES..],
            payload: &payload,
            ..self.bare(if code.is_some() { Kind::Refusal } else { Kind::Reply }, id)
        });
        if self.calls.is_empty() && fault!("wire: connection closed after a reply") {
            self.silent_until = Some(Box::pin(tokio::time::sleep(Duration::ZERO)));
        }
        let mut out = OutFrame { id, head, payload };
        if self.peer.packs {
            frame::pack(&mut out.head, &mut out.payload);
        }
        self.send(verdict, out)
    }

    fn send(&mut self, verdict: Verdict, frame: OutFrame) -> Result<(), String> {
        match verdict {
            Verdict::Deliver => self.out.push(frame),
            Verdict::Drop => {}
            Verdict::Duplicate => {
                self.out.push(frame.clone());
                self.out.push(frame);
            }
            Verdict::Delay(time) => self.pending.push(Box::pin(async move {
                tokio::time::sleep(time).await;
                Done::Send(frame)
            })),
            Verdict::Cut => return Err("cut".into()),
        }
        Ok(())
    }

    /// Answers a ping. Its payload goes back, unless it is long.
    fn pong(&mut self, id: u64, payload: Bytes) -> Result<(), String> {
        if hook::on_recv(&self.bare(Kind::Ping, id)) == Verdict::Drop {
            return Ok(());
        }
        let echo = (1..=LONG_BYTES).contains(&payload.len()).then_some(payload);
        self.sign_of_life(Head::bare(Kind::Pong, id), Vec::from_iter(echo))
    }

    /// Sends a pong.
    fn sign_of_life(&mut self, head: Head, payload: Vec<Bytes>) -> Result<(), String> {
        let verdict = match hook::on_send(&self.bare(Kind::Pong, head.id)) {
            Verdict::Duplicate | Verdict::Delay(_) => Verdict::Deliver,
            verdict => verdict,
        };
        let head = frame::finish(frame::body_buffer(0), head, &payload);
        self.send(verdict, OutFrame { id: 0, head, payload })
    }

    /// A frame of this connection without method and content, for the hooks.
    fn bare(&self, kind: Kind, id: u64) -> FrameInfo<'_> {
        FrameInfo::bare(kind, id, [self.peer.identity, self.me], &self.peer.address)
    }
}

/// The head of a reply whose handler began at `began`. With the handler's time the caller tells a
/// slow disk from a slow link.
fn handled(head: Head, began: Mono) -> Head {
    let millis = seam::now().since(began).as_millis();
    Head { deadline_ms: u32::try_from(millis).unwrap_or(u32::MAX), ..head }
}

/// The text of a refusal, shortened to a length that every peer accepts.
fn clipped(message: &str) -> &[u8] {
    let end = message.floor_char_boundary(frame::HELLO_BODY_BYTES_MAX);
    &message.as_bytes()[..end]
}

/// Polls the handlers to their ends. Their replies are dropped.
async fn finish(pending: &mut FuturesUnordered<Pending>) {
    while poll_fn(|cx| Pin::new(&mut *pending).poll_next(cx)).await.is_some() {}
}

/// Polls a handler once. A panic fails only its call, so that no request can end the process.
fn poll_handler(answer: &mut Answer, cx: &mut Context<'_>) -> Poll<Result<Outgoing, Refusal>> {
    seam::catch_panic(|| answer.as_mut().poll(cx)).unwrap_or_else(|_| {
        Poll::Ready(Err(Refusal::new(RefusalCode::Internal, "the handler panicked")))
    })
}

/// Polls a handler, which was polled once before, to its end. Drops it after `patience` or, in the
/// simulation, after `polls` polls in all.
async fn run_handler(
    mut answer: Answer,
    polls: Option<u32>,
    patience: Duration,
) -> Result<Outgoing, Refusal> {
    let mut left = polls.map(|polls| polls.saturating_sub(1));
    let counted = poll_fn(move |cx| {
        if left == Some(0) {
            mark!("handler dropped at an await");
            let refusal = Refusal::new(RefusalCode::Internal, "the handler was dropped");
            return Poll::Ready(Err(refusal));
        }
        left = left.map(|left| left - 1);
        poll_handler(&mut answer, cx)
    });
    match tokio::time::timeout(patience, counted).await {
        Ok(answer) => answer,
        Err(_) => {
            mark!("handler dropped after its deadline");
            Err(Refusal::new(RefusalCode::Internal, "the handler was dropped after its deadline"))
        }
    }
}
