//! A dialled connection. The task that makes a call writes its request itself if the socket has
//! room. The connection's own task writes what did not fit, reads the replies, completes the calls,
//! and ends the connection if the peer is silent.

use super::frame::{self, Decoder, Frame, Head, Kind};
use super::hook::{self, FrameInfo, Verdict};
use super::out::{OutFrame, OutQueue};
use super::pace::{Direction, Pace};
use super::transport::{self, ReadHalf, WriteHalf};
use super::{CallError, Identity, Peer, Refusal, RefusalCode};
use futures_util::task::AtomicWaker;
use mooseng_core::limits::Limits;
use mooseng_core::mark;
use mooseng_core::seam::{self, Mono, Mutex};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::Sleep;

/// A calling task writes at most this many batches of frames, which may include frames of other
/// calls. Then the connection's task takes over.
const ROUNDS_MAX: usize = 4;

/// If whole replies of so many bytes arrive, others may wait behind them.
const MOVING_BYTES: usize = 1024;
/// Added to a call's id, it gives the id of the pings that ask whether the call's reply is under
/// way.
const ASKS_FOR_REPLY: u64 = 1 << 63;
/// Id of the pings that measure the round trip.
const TIMED: u64 = ASKS_FOR_REPLY;

/// What waits behind the bytes of other connections gets at most so many times its usual patience,
/// because its own peer may be dead.
const QUEUED_PATIENCE: u32 = 4;

type Answer = Result<Frame, CallError>;

/// A call without an answer.
struct Unanswered {
    answer: oneshot::Sender<Answer>,
    /// When the peer last said that the request moves, or one before it.
    moved_at: Option<Mono>,
}

#[derive(Default)]
struct Calls {
    /// By their ids.
    waiting: BTreeMap<u64, Unanswered>,
    /// When a part of a reply last arrived, or [`MOVING_BYTES`] of whole ones.
    receiving_at: Option<Mono>,
    /// Why the connection has ended; `None` while calls can be made on it.
    dead: Option<Arc<str>>,
}

/// The sending side of the connection.
struct Out {
    queue: OutQueue,
    /// The socket; `None` while a task writes to it.
    io: Option<WriteHalf>,
    /// The socket was full. Until the queue is empty again only the connection's task writes.
    blocked: bool,
    dead: bool,
}

/// A dialled connection, as the calls on it and its own task share it.
pub struct Conn {
    local: Identity,
    peer: Peer,
    /// The speed of the link to the peer.
    pub(super) pace: Arc<Pace>,
    calls: Mutex<Calls>,
    out: Mutex<Out>,
    /// One permit for each further call that may be under way.
    permits: Semaphore,
    /// Wakes the connection's own task.
    task: AtomicWaker,
    /// When bytes last arrived from the peer, or the peer made room in a full socket; nanoseconds
    /// of `Mono`.
    alive_at: AtomicU64,
    /// From this time on the connection ends as soon as no call is under way.
    retires_at: Mutex<Mono>,
}

/// A call that waits for its reply. Dropping it cancels the call at the peer.
pub struct Waiting<'a> {
    conn: &'a Arc<Conn>,
    id: u64,
    answer: oneshot::Receiver<Answer>,
    done: bool,
    /// A ping has asked whether the reply is under way.
    asked: bool,
    /// Sending the request again would load the link.
    has_payload: bool,
    _permit: SemaphorePermit<'a>,
}

impl Conn {
    /// Takes over a connection after its handshake and starts its task.
    pub(super) fn start(
        stream: transport::Stream,
        decoder: Decoder,
        local: Identity,
        peer: Peer,
        pace: Arc<Pace>,
        limits: &Limits,
    ) -> Arc<Conn> {
        let (read, write) = transport::split(stream);
        let out = Out { queue: OutQueue::default(), io: Some(write), blocked: false, dead: false };
        let conn = Arc::new(Conn {
            local,
            peer,
            pace,
            calls: Mutex::default(),
            out: Mutex::new(out),
            permits: Semaphore::new(limits.requests_in_flight_max),
            task: AtomicWaker::new(),
            alive_at: AtomicU64::new(seam::now().0),
            retires_at: Mutex::new(Mono(u64::MAX)),
        });
        let task = Task {
            conn: conn.clone(),
            io: read,
            decoder,
            ended: false,
            pinged: None,
            timed: None,
            ping_after: limits.ping_after,
            silence_max: limits.silence_max,
        };
        seam::spawn(task.run());
        conn
    }

    /// The peer of this connection.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Whether the connection has ended, so that no more calls can be made on it.
    pub fn is_dead(&self) -> bool {
        self.calls.lock().dead.is_some()
    }

    /// Ends the connection when the calls on it have ended. The pool makes no new calls on it.
    pub fn retire(&self) {
        *self.retires_at.lock() = Mono(0);
        self.task.wake();
    }

    /// Retires the connection after this time. Returns false if it is retired already.
    pub fn keep_for(&self, time: Duration) -> bool {
        let mut retires_at = self.retires_at.lock();
        let now = seam::now();
        let lives = now < *retires_at;
        if lives {
            *retires_at = now + time;
        }
        lives
    }

    /// Waits until fewer than `requests_in_flight_max` calls are under way on this connection.
    pub async fn permit(&self) -> SemaphorePermit<'_> {
        match self.permits.try_acquire() {
            Ok(permit) => permit,
            Err(_) => {
                mark!("calls wait for room on a connection");
                self.permits.acquire().await.expect("the semaphore is never closed")
            }
        }
    }

    /// Sends a request. `NotSent` if the connection is dead already.
    pub fn send<'a>(
        self: &'a Arc<Conn>,
        Head { kind, method, id, .. }: Head,
        mut out: OutFrame,
        permit: SemaphorePermit<'a>,
    ) -> Result<Waiting<'a>, CallError> {
        let answer = self.expect(id)?;
        let has_payload = !out.payload.is_empty();
        let verdict = hook::on_send(&FrameInfo {
            method,
            body: &out.head[frame::HEADER_BYTES..],
            payload: &out.payload,
            ..self.bare(kind, id)
        });
        if self.peer.packs {
            frame::pack(&mut out.head, &mut out.payload);
        }
        match verdict {
            Verdict::Deliver => self.push(out),
            Verdict::Drop => {}
            Verdict::Duplicate => {
                self.push(out.clone());
                self.push(out);
            }
            Verdict::Delay(time) => {
                let conn = self.clone();
                seam::spawn(async move {
                    tokio::time::sleep(time).await;
                    conn.push(out);
                });
            }
            Verdict::Cut => self.fail("cut"),
        }
        Ok(Waiting {
            conn: self,
            id,
            answer,
            done: false,
            asked: false,
            has_payload,
            _permit: permit,
        })
    }

    /// A frame of this connection without method and content, for the hooks.
    fn bare(&self, kind: Kind, id: u64) -> FrameInfo<'_> {
        FrameInfo::bare(kind, id, [self.local, self.peer.identity], &self.peer.address)
    }

    /// Where the answer to the frame `id` will arrive. `NotSent` if the connection is dead.
    fn expect(&self, id: u64) -> Result<oneshot::Receiver<Answer>, CallError> {
        let (answer, receiver) = oneshot::channel();
        let mut calls = self.calls.lock();
        if let Some(why) = &calls.dead {
            return Err(CallError::NotSent(why.to_string()));
        }
        calls.waiting.insert(id, Unanswered { answer, moved_at: None });
        Ok(receiver)
    }

    /// Sends a frame that is only a header.
    fn signal(self: &Arc<Conn>, kind: Kind, id: u64) {
        let head = frame::encode(Head::bare(kind, id), &[]);
        self.push(OutFrame { id: 0, head, payload: Vec::new() });
    }

    /// The peer says that the request `id` moves. Later requests wait behind it.
    fn request_moves(&self, id: u64) {
        let now = Some(seam::now());
        self.calls.lock().waiting.range_mut(id..).for_each(|(_, call)| call.moved_at = now);
    }

    /// Queues a frame, and writes it at once if no other task is writing and the socket has room.
    /// Frames for a dead connection are discarded; their calls have failed already.
    fn push(self: &Arc<Conn>, frame: OutFrame) {
        let io = {
            let mut out = self.out.lock();
            if out.dead {
                return;
            }
            out.queue.push(frame);
            if out.blocked {
                return;
            }
            out.io.take()
        };
        let Some(io) = io else { return };
        // If the socket is full, the connection's task writes the rest. So the calling task needs
        // no waker.
        let mut cx = Context::from_waker(Waker::noop());
        match self.write_turn(io, &mut cx, ROUNDS_MAX) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) => self.broken(format!("write: {error}")),
            Poll::Pending => self.task.wake(),
        }
    }

    /// Writes the queued frames, and those that other tasks queue meanwhile, in at most `rounds`
    /// batches. Then puts `io` back. `Pending` if frames are left, because the socket is full or
    /// the rounds are used up.
    fn write_turn(
        &self,
        mut io: WriteHalf,
        cx: &mut Context<'_>,
        rounds: usize,
    ) -> Poll<io::Result<()>> {
        let mut batch = OutQueue::default();
        for _ in 0..rounds {
            {
                let mut out = self.out.lock();
                batch.append(&mut out.queue);
                if out.dead || batch.is_empty() {
                    out.blocked = false;
                    out.io = (!out.dead).then_some(io);
                    return Poll::Ready(Ok(()));
                }
            }
            match batch.poll_write(&mut io, cx, usize::MAX) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => {
                    self.out.lock().queue.prepend(batch);
                    return Poll::Ready(Err(error));
                }
                Poll::Pending => break,
            }
        }
        let mut out = self.out.lock();
        out.queue.prepend(batch);
        out.blocked = !out.queue.is_empty();
        let done = out.dead || !out.blocked;
        out.io = (!out.dead).then_some(io);
        if done { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn alive(&self) {
        self.alive_at.store(seam::now().0, Ordering::Relaxed);
    }

    /// Fails the connection because its stream has ended. A simulation may delay this.
    fn broken(self: &Arc<Conn>, why: String) {
        match hook::on_eof(&self.local, &self.peer.identity) {
            None => self.fail(&why),
            Some(time) => {
                let conn = self.clone();
                seam::spawn(async move {
                    tokio::time::sleep(time).await;
                    conn.fail(&why);
                });
            }
        }
    }

    /// Ends the connection and fails its calls: with `NotSent` if the request was not written
    /// completely, because the peer has certainly not executed it, and with `Lost` otherwise,
    /// because it may have.
    pub fn fail(&self, why: &str) {
        let unwritten = {
            let mut out = self.out.lock();
            out.dead = true;
            out.io = None;
            let unwritten = out.queue.unwritten();
            out.queue = OutQueue::default();
            unwritten
        };
        let waiting = {
            let mut calls = self.calls.lock();
            calls.dead.get_or_insert_with(|| why.into());
            std::mem::take(&mut calls.waiting)
        };
        for (id, call) in waiting {
            let error = if unwritten.contains(&id) {
                CallError::NotSent(why.to_owned())
            } else {
                CallError::Lost(why.to_owned())
            };
            let _ = call.answer.send(Err(error));
        }
        self.task.wake();
    }

    fn complete(&self, id: u64, answer: Answer) {
        let call = self.calls.lock().waiting.remove(&id);
        // A late or duplicate reply finds no waiting call.
        if let Some(call) = call {
            let _ = call.answer.send(answer);
        }
    }
}

impl Waiting<'_> {
    /// Waits for the reply, until nothing has moved for this call for the time `patience`
    /// (invariant N1).
    pub async fn answer(mut self, patience: Duration) -> Answer {
        let answer = match self.while_request_moves(patience).await {
            // The box keeps the future of every call small.
            None => Box::pin(self.while_replies_move(patience)).await,
            answer => answer,
        };
        match answer {
            Some(answer) => {
                self.done = true;
                answer
            }
            None => {
                mark!("call passed its deadline");
                if self.give_up() {
                    Err(CallError::NotSent("the connection is stalled".into()))
                } else {
                    Err(CallError::Deadline)
                }
            }
        }
    }

    /// The answer, if it comes within this time.
    async fn within(&mut self, time: Duration) -> Option<Answer> {
        let answer = tokio::time::timeout(time, &mut self.answer).await.ok()?;
        Some(answer.unwrap_or_else(|_| Err(CallError::Lost("connection task ended".into()))))
    }

    async fn while_request_moves(&mut self, patience: Duration) -> Option<Answer> {
        let sent = seam::now();
        let mut left = patience;
        loop {
            if let Some(answer) = self.within(left).await {
                return Some(answer);
            }
            let moved_at = self.conn.calls.lock().waiting.get(&self.id)?.moved_at;
            let latest = moved_at.unwrap_or(sent) + patience * (QUEUED_PATIENCE - 1);
            let queue_moved_at = self.conn.pace.others_moved_at().filter(|_| self.has_payload);
            left = rest(moved_at.max(queue_moved_at.map(|at| at.min(latest))), patience)?;
            mark!("call goes on because its request moves");
        }
    }

    /// The replies that arrive may be this call's, or ahead of it, or those of later calls while
    /// this one's disk hangs. A ping tells which, because its pong queues behind every reply that
    /// is ready. The peer may have read the request only just before the ping. So the handler gets
    /// as much time again as the pong took, and a second ping decides.
    async fn while_replies_move(&mut self, patience: Duration) -> Option<Answer> {
        let conn = self.conn;
        let ping = self.id | ASKS_FOR_REPLY;
        let left = || rest(conn.calls.lock().receiving_at, patience);
        let mut handler_time = Duration::ZERO;
        for _ in 0..2 {
            left()?;
            if let Some(answer) = self.within(handler_time).await {
                return Some(answer);
            }
            let asked = seam::now();
            let mut pong = conn.expect(ping).ok()?;
            self.asked = true;
            conn.signal(Kind::Ping, ping);
            mark!("call goes on because replies move");
            loop {
                tokio::select! {
                    biased;
                    answer = self.within(left()?) => if answer.is_some() { return answer },
                    _ = &mut pong => break,
                }
                // After a lost pong the replies of other calls would keep this one waiting for
                // ever.
                if seam::now().since(asked) >= patience {
                    mark!("ping for a reply repeated");
                    conn.signal(Kind::Ping, ping);
                }
            }
            handler_time = seam::now().since(asked).min(patience);
        }
        None
    }

    /// Stops waiting for the reply. `true` if the request was still unsent and has been taken back.
    fn give_up(&mut self) -> bool {
        self.done = true;
        if self.conn.calls.lock().waiting.remove(&self.id).is_none() {
            return false;
        }
        if self.conn.out.lock().queue.remove(self.id) {
            mark!("unsent call taken back");
            return true;
        }
        self.conn.signal(Kind::Cancel, self.id);
        false
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if !self.done {
            self.give_up();
        }
        if self.asked {
            self.conn.calls.lock().waiting.remove(&(self.id | ASKS_FOR_REPLY));
        }
    }
}

/// What is left of `patience` since bytes last moved; `None` if nothing is, or if none have moved.
fn rest(moved_at: Option<Mono>, patience: Duration) -> Option<Duration> {
    Some(seam::now().until(moved_at? + patience)).filter(|left| !left.is_zero())
}

/// The connection's own task.
struct Task {
    conn: Arc<Conn>,
    io: ReadHalf,
    decoder: Decoder,
    /// The peer has closed the stream, or it broke.
    ended: bool,
    /// When the ping that is not yet answered was sent.
    pinged: Option<Mono>,
    /// The same for the ping that measures the round trip.
    timed: Option<Mono>,
    ping_after: Duration,
    silence_max: Duration,
}

impl Task {
    async fn run(mut self) {
        let mut tick = pin!(tokio::time::sleep(self.ping_after));
        let why = poll_fn(|cx| {
            self.conn.task.register(cx.waker());
            match self.step(cx, tick.as_mut()) {
                Ok(()) => Poll::Pending,
                Err(why) => Poll::Ready(why),
            }
        })
        .await;
        self.conn.fail(&why);
        tracing::debug!(peer = %self.conn.peer.address, %why, "connection ended");
    }

    fn step(&mut self, cx: &mut Context<'_>, mut tick: Pin<&mut Sleep>) -> Result<(), String> {
        if let Some(why) = &self.conn.calls.lock().dead {
            return Err(why.to_string());
        }
        self.read(cx)?;
        self.write(cx)?;
        while tick.as_mut().poll(cx).is_ready() {
            self.tick()?;
            tick.set(tokio::time::sleep(self.ping_after));
        }
        Ok(())
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), String> {
        let (io, before) = {
            let mut out = self.conn.out.lock();
            if out.queue.is_empty() {
                return Ok(());
            }
            (out.io.take(), out.queue.bytes())
        };
        // `None`: a calling task is writing. It wakes this one if it cannot write everything.
        let Some(io) = io else { return Ok(()) };
        let written = self.conn.write_turn(io, cx, usize::MAX);
        if self.conn.out.lock().queue.bytes() < before {
            // The socket was full and has room again. So the peer has taken bytes, which is a sign
            // of life.
            self.conn.alive();
        }
        if let Poll::Ready(Err(error)) = written {
            self.conn.broken(format!("write: {error}"));
        }
        Ok(())
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Result<(), String> {
        let mut arrived = 0;
        while !self.ended {
            let read = if arrived < super::TURN_BYTES {
                pin!(self.io.read_buf(&mut self.decoder.target())).poll(cx)
            } else {
                super::give_way(cx)
            };
            let ended = match read {
                Poll::Pending => {
                    if arrived >= MOVING_BYTES || arrived > 0 && self.decoder.mid_frame() {
                        self.conn.calls.lock().receiving_at = Some(seam::now());
                    }
                    return Ok(());
                }
                Poll::Ready(Ok(0)) => "closed by the peer".to_owned(),
                Poll::Ready(Ok(bytes)) => {
                    self.conn.alive();
                    self.pinged = None;
                    arrived += bytes;
                    self.frames()?;
                    continue;
                }
                Poll::Ready(Err(error)) => format!("read: {error}"),
            };
            self.ended = true;
            self.conn.broken(ended);
        }
        Ok(())
    }

    fn frames(&mut self) -> Result<(), String> {
        while let Some(frame) = self.decoder.next_frame().map_err(|error| error.to_string())? {
            match frame.kind {
                Kind::Reply | Kind::Refusal => self.answered(frame)?,
                Kind::Pong if frame.code == frame::ARRIVING => self.conn.request_moves(frame.id),
                Kind::Pong if frame.id == TIMED => {
                    if let Some(sent) = self.timed.take() {
                        self.conn.pace.passed(Direction::Out, 0, seam::now().since(sent));
                    }
                }
                Kind::Pong => self.conn.complete(frame.id, Ok(frame)),
                Kind::Ping => self.conn.signal(Kind::Pong, frame.id),
                kind => return Err(format!("the peer sent an unexpected {kind:?} frame")),
            }
        }
        Ok(())
    }

    fn answered(&mut self, frame: Frame) -> Result<(), String> {
        let refusal = (frame.kind == Kind::Refusal).then(|| Refusal {
            code: RefusalCode::from_wire(frame.code),
            message: String::from_utf8_lossy(&frame.body).into_owned(),
        });
        let verdict = hook::on_recv(&FrameInfo {
            method: frame.method,
            refusal: refusal.as_ref().map(|refusal| refusal.code),
            body: &frame.body,
            payload: std::slice::from_ref(&frame.payload),
            ..self.conn.bare(frame.kind, frame.id)
        });
        if frame.id == 0 {
            // Id 0 refuses the whole connection.
            return Err(refusal.map_or("a reply has id 0".into(), |refusal| refusal.to_string()));
        }
        let id = frame.id;
        let answer = refusal.map_or(Ok(frame), |refusal| Err(CallError::Refused(refusal)));
        match verdict {
            Verdict::Deliver | Verdict::Duplicate => self.conn.complete(id, answer),
            Verdict::Drop => {}
            Verdict::Delay(time) => {
                let conn = self.conn.clone();
                seam::spawn(async move {
                    tokio::time::sleep(time).await;
                    conn.complete(id, answer);
                });
            }
            Verdict::Cut => return Err("cut".into()),
        }
        Ok(())
    }

    /// Pings a silent peer. Ends the connection if a ping stays unanswered, or if the connection is
    /// retired and no call is under way.
    fn tick(&mut self) -> Result<(), String> {
        let busy = !self.conn.calls.lock().waiting.is_empty();
        if !busy && seam::now() >= *self.conn.retires_at.lock() {
            return Err("retired".into());
        }
        let receiving_at = self.conn.calls.lock().receiving_at;
        if rest(receiving_at, self.ping_after).is_some() {
            // The peer's socket has taken the reply long ago, and the peer would close a connection
            // that looks idle.
            self.conn.signal(Kind::Pong, 0);
        }
        let now = seam::now();
        if busy && self.timed.is_none() && self.conn.pace.seems_far() {
            // The hello may have waited in a full queue, and long pieces would keep the queue full.
            self.timed = Some(now);
            self.ping(TIMED);
        }
        let silent = now.since(Mono(self.conn.alive_at.load(Ordering::Relaxed)));
        let is_link_busy = rest(self.conn.pace.others_moved_at(), self.silence_max).is_some();
        match self.pinged {
            // The ping may wait behind the bytes of other connections.
            Some(at) if is_link_busy && now.since(at) < self.silence_max * QUEUED_PATIENCE => {
                Ok(())
            }
            Some(at) if silent > self.silence_max && now.since(at) >= self.ping_after => {
                mark!("silent peer given up");
                Err(format!("no response from the peer for {} ms", silent.as_millis()))
            }
            Some(_) => Ok(()),
            None if silent > self.ping_after * if busy { 1 } else { 10 } => {
                self.pinged = Some(now);
                self.ping(0);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn ping(&self, id: u64) {
        match hook::on_send(&self.conn.bare(Kind::Ping, id)) {
            Verdict::Drop => {}
            Verdict::Cut => self.conn.fail("cut"),
            Verdict::Deliver | Verdict::Duplicate | Verdict::Delay(_) => {
                self.conn.signal(Kind::Ping, id);
            }
        }
    }
}
