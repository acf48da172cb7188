//! Calls between processes: frames on persistent, multiplexed TCP streams.
//!
//! A [`Pool`] dials peers and calls them; a [`Server`] accepts connections and has a [`Handler`]
//! answer the calls. In the handshake both sides say who they are. Each refuses the other if its
//! cluster or protocol version differs, or if another node than the expected one has answered.
//!
//! Every call has a deadline, and its request carries the time that is left. The deadline begins
//! anew whenever bytes of the call move, or bytes that it waits behind (invariant N1). A call ends
//! in a reply or in a [`CallError`] that tells whether the peer may have executed it. This layer
//! never sends a call twice.

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

pub mod address;
pub mod calls;
mod conn;
mod departure;
#[cfg(feature = "sim")]
mod distant;
mod error;
pub mod frame;
mod handshakes;
mod hello;
pub mod hook;
#[cfg(not(feature = "sim"))]
mod local;
mod memory;
mod others;
mod out;
mod pace;
mod pool;
mod serve;
mod server;
#[cfg(test)]
mod tests;
#[cfg(not(feature = "sim"))]
pub mod tls;
#[cfg_attr(feature = "sim", path = "transport_sim.rs")]
mod transport;

pub use calls::Call;
pub use departure::Departure;
pub use error::{ADOPT_FLAG, CallError, Refusal, RefusalCode};
pub use handshakes::Handshakes;
pub use memory::Memory;
pub use pace::{
    CROWDED_FOR, Direction, FIRST_PIECE_BYTES, PIECE_TIME, PatientClock, ROOMY_PIECE_BYTES,
    SLOW_PIECE_BYTES,
};
pub use pool::{LONG_BYTES, Pool};
pub use server::{Handler, Server};

use bytes::{Bytes, BytesMut};
use mooseng_core::ids::Uuid;
use mooseng_core::invariant;
use mooseng_core::seam::Mono;
use mooseng_core::trust::Proof;
use prost::Message;
use std::task::{Context, Poll};

/// The kind of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Role {
    /// Keeps the namespace.
    Master = 1,
    /// Keeps the bytes of files.
    Chunkserver = 2,
    /// A mount.
    Client = 3,
    /// A command-line tool.
    Tool = 4,
}

/// How a process introduces itself in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster. A process that does not know its cluster yet has `None`, and accepts peers of
    /// any cluster.
    pub cluster: Option<Uuid>,
    /// Its kind.
    pub role: Role,
    /// Its number as a master or chunkserver; 0 while it has none.
    pub node: u64,
    /// Random number of this start of the process.
    pub incarnation: u64,
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// How the peer introduced itself.
    pub identity: Identity,
    /// The highest apply rules that a master knows (invariant V1); 0 if its hello did not name
    /// them, and for other roles.
    pub rules: u32,
    /// The dialled address, or the socket address from which the peer connected.
    pub address: String,
    /// What the handshake has proved; `None` on a connection in clear.
    pub proof: Option<Proof>,
    /// The peer runs on this machine, as root or as this process's user.
    pub is_own_user: bool,
    /// The open export that a mount without a signed key uses.
    pub export: String,
    /// The peer is in another region, and both ends compress payloads.
    pub packs: bool,
}

impl Peer {
    /// Fingerprint of the peer's key; empty on a connection in clear.
    pub fn key(&self) -> Bytes {
        self.proof.as_ref().map(|proof| proof.key.clone()).unwrap_or_default()
    }
}

/// Whether [`Handler::threads_of_mounts`] serve a peer with this proof. Mounts may also have the
/// credential of an administrator.
pub fn is_of_mount(proof: Option<&Proof>) -> bool {
    proof.is_some_and(|it| matches!(Role::from_pb(it.role), Some(Role::Client | Role::Tool)))
}

/// A connection's task handles so many bytes of replies at a time, so that a stream does not keep a short
/// call from the thread (invariant N5).
const TURN_BYTES: usize = 128 << 10;

/// Has the task polled again after the other tasks, including those whose sockets have become ready.
fn give_way<T>(cx: &mut Context<'_>) -> Poll<T> {
    let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
    Poll::Pending
}

/// A connection that is ready for the hellos.
struct Link {
    stream: transport::Stream,
    #[cfg_attr(feature = "sim", expect(dead_code, reason = "the hellos bring the proof"))]
    proof: Option<Proof>,
    is_own_user: bool,
}

/// A request as it reaches a [`Handler`].
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The call's number ([`Call::METHOD`]).
    pub method: u16,
    /// The encoded request.
    pub body: Bytes,
    /// The raw bytes that came with the request.
    pub payload: Bytes,
    /// When the caller stops waiting for the reply.
    pub deadline: Mono,
    /// The request's share of the memory for long requests.
    pub memory: Memory,
}

impl Incoming {
    /// The request message. Its byte fields are copies that do not pin the frame's memory.
    pub fn decode<C: Call>(&self) -> Result<C::Request, Refusal> {
        invariant!(self.method == C::METHOD, "a request is decoded as its own call");
        C::Request::decode(&self.body[..]).map_err(|error| {
            Refusal::new(RefusalCode::BadRequest, format!("{} request: {error}", C::NAME))
        })
    }
}

/// A reply as it leaves a [`Handler`].
#[derive(Debug)]
pub struct Outgoing {
    /// Room for the header, then the encoded reply.
    buffer: BytesMut,
    payload: Vec<Bytes>,
}

impl Outgoing {
    /// A reply without payload.
    pub fn new<C: Call>(reply: &C::Reply) -> Outgoing {
        let mut buffer = frame::body_buffer(reply.encoded_len());
        reply.encode(&mut buffer).expect("BytesMut grows");
        Outgoing { buffer, payload: Vec::new() }
    }

    /// Adds raw bytes, sent without copying.
    pub fn with_payload(mut self, payload: Vec<Bytes>) -> Outgoing {
        self.payload = payload;
        self
    }

    /// The encoded reply.
    pub fn body(&self) -> &[u8] {
        &self.buffer[frame::HEADER_BYTES..]
    }

    /// The raw bytes.
    pub fn payload(&self) -> &[Bytes] {
        &self.payload
    }

    fn check(&self) -> Result<(), String> {
        check_lengths(frame::FrameLimits::FULL, self.body().len(), &self.payload)
    }
}

/// Refuses a frame that the receiver would not accept.
fn check_lengths(limits: frame::FrameLimits, body: usize, payload: &[Bytes]) -> Result<(), String> {
    let payload: usize = payload.iter().map(Bytes::len).sum();
    if body > limits.body {
        return Err(format!("body of {body} bytes exceeds the limit of {}", limits.body));
    }
    if payload > limits.payload {
        return Err(format!("payload of {payload} bytes exceeds the limit of {}", limits.payload));
    }
    Ok(())
}
