//! Hooks for the simulation. They show it every frame when the frame is sent and when it arrives,
//! and the simulation decides what happens to the frame.

use super::frame::Kind;
use super::{Identity, RefusalCode};
use bytes::Bytes;
use std::net::IpAddr;
use std::time::Duration;
#[cfg(feature = "sim")]
use std::{cell::RefCell, sync::Arc};

/// What happens to a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The frame is delivered.
    Deliver,
    /// The frame is lost.
    Drop,
    /// A request or reply is delivered twice, any other frame once.
    Duplicate,
    /// A request or reply is delivered only after this time, and frames that were sent later may
    /// overtake it. Other frames are delivered at once.
    Delay(Duration),
    /// The connection breaks.
    Cut,
}

/// A frame that is being sent or has arrived.
#[derive(Clone, Debug)]
pub struct FrameInfo<'a> {
    /// Its kind.
    pub kind: Kind,
    /// The call's number; 0 for frames that belong to no call.
    pub method: u16,
    /// Whether the frame goes from the dialler to the listener.
    pub is_request: bool,
    /// The call's id, the same in the request and its reply. Two dialling processes hardly ever use
    /// the same id.
    pub request_id: u64,
    /// The sender.
    pub from: Identity,
    /// The receiver; `None` while it has not introduced itself.
    pub to: Option<Identity>,
    /// Address of the other end of the connection.
    pub remote: &'a str,
    /// The code of a refusal; `None` for other frames.
    pub refusal: Option<RefusalCode>,
    /// The encoded message.
    pub body: &'a [u8],
    /// The payload, in pieces.
    pub payload: &'a [Bytes],
}

impl FrameInfo<'_> {
    /// A frame without method and content between two ends, the dialler first. Its kind decides the
    /// direction.
    pub(super) fn bare(kind: Kind, id: u64, ends: [Identity; 2], remote: &str) -> FrameInfo<'_> {
        let is_request = matches!(kind, Kind::Request | Kind::Ping);
        let [from, to] = if is_request { ends } else { [ends[1], ends[0]] };
        FrameInfo {
            kind,
            method: 0,
            is_request,
            request_id: id,
            from,
            to: Some(to),
            remote,
            refusal: None,
            body: &[],
            payload: &[],
        }
    }
}

/// Implemented by the simulation.
pub trait Hook: Send + Sync + 'static {
    /// A frame is about to be written to the socket.
    fn on_send(&self, frame: &FrameInfo) -> Verdict;
    /// A whole frame has been read from the socket.
    fn on_recv(&self, frame: &FrameInfo) -> Verdict;
    /// The peer closed or broke the connection. With `Some`, this end notices it only after that
    /// time, as if the peer's machine had lost power.
    fn on_eof(&self, _local: &Identity, _remote: &Identity) -> Option<Duration> {
        None
    }
    /// A dial failed. With `Some`, the caller learns of it only after that time, as if the address
    /// did not answer at all.
    fn on_dial_error(&self, _local: &Identity, _address: &str) -> Option<Duration> {
        None
    }
    /// How long these bytes from a machine of another region are under way; `None` if the machine
    /// is near.
    fn distance(&self, _from: IpAddr, _bytes: usize) -> Option<Duration> {
        None
    }
    /// Whether machines have ports that may be slow or drop large packets.
    fn has_ports(&self) -> bool {
        false
    }
    /// How long a packet takes through the ports of two machines; `None` if one of them drops it.
    fn through_ports(&self, _from: IpAddr, _to: IpAddr, _bytes: usize) -> Option<Duration> {
        Some(Duration::ZERO)
    }
    /// How many times the request's handler may be polled before it is dropped; `None` does not
    /// limit it.
    fn polls_allowed(&self, _request: &FrameInfo) -> Option<u32> {
        None
    }
}

#[cfg(feature = "sim")]
thread_local! {
    static HOOK: RefCell<Option<Arc<dyn Hook>>> = const { RefCell::new(None) };
}

/// Installs the hook of the calling thread, in place of an earlier one. A simulation has only one
/// thread.
#[cfg(feature = "sim")]
pub fn install(hook: Box<dyn Hook>) {
    HOOK.with(|slot| *slot.borrow_mut() = Some(hook.into()));
}

/// Removes the hook.
#[cfg(feature = "sim")]
pub fn uninstall() {
    HOOK.with(|slot| *slot.borrow_mut() = None);
}

#[cfg(feature = "sim")]
fn hook() -> Option<Arc<dyn Hook>> {
    HOOK.with(|slot| slot.borrow().clone())
}

/// A real program has no hook, so the compiler removes the calls below and their arguments.
#[cfg(not(feature = "sim"))]
#[inline(always)]
fn hook() -> Option<&'static dyn Hook> {
    None
}

#[inline(always)]
pub(super) fn on_send(frame: &FrameInfo) -> Verdict {
    hook().map_or(Verdict::Deliver, |hook| hook.on_send(frame))
}

#[inline(always)]
pub(super) fn on_recv(frame: &FrameInfo) -> Verdict {
    hook().map_or(Verdict::Deliver, |hook| hook.on_recv(frame))
}

#[inline(always)]
pub(super) fn on_eof(local: &Identity, remote: &Identity) -> Option<Duration> {
    hook().and_then(|hook| hook.on_eof(local, remote))
}

#[inline(always)]
pub(super) fn on_dial_error(local: &Identity, address: &str) -> Option<Duration> {
    hook().and_then(|hook| hook.on_dial_error(local, address))
}

#[inline(always)]
pub(super) fn polls_allowed(request: &FrameInfo) -> Option<u32> {
    hook().and_then(|hook| hook.polls_allowed(request))
}

#[cfg(feature = "sim")]
pub(super) fn distance(from: IpAddr, bytes: usize) -> Option<Duration> {
    hook().and_then(|hook| hook.distance(from, bytes))
}

#[cfg(feature = "sim")]
pub(super) fn has_ports() -> bool {
    hook().is_some_and(|hook| hook.has_ports())
}

#[cfg(feature = "sim")]
pub(super) fn through_ports(from: IpAddr, to: IpAddr, bytes: usize) -> Option<Duration> {
    hook().map_or(Some(Duration::ZERO), |hook| hook.through_ports(from, to, bytes))
}
