//! Faults of single frames. A frame is identified by machine, peer, call and number, so that a plan
//! still strikes the same frame when another part of the run has changed.

use super::FaultClass;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Frames with the same key are numbered together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FrameKey {
    /// The machine at which the fault strikes: the sender of the frame, or the machine whose
    /// handler is dropped.
    pub node: String,
    /// The address of the other machine.
    pub peer: String,
    /// The call.
    pub method: String,
    /// Whether the frame is a request; otherwise it is a reply.
    pub request: bool,
    /// Whether the fault strikes the handler of the request instead of the request's frame.
    pub handler: bool,
}

/// What happens to a frame, or to the handler of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// The frame vanishes.
    Lost,
    /// The frame arrives twice.
    Doubled,
    /// The frame arrives this many milliseconds late.
    LateMs(u64),
    /// The connection breaks at this frame.
    Cut,
    /// The handler is dropped after this many polls.
    DroppedAfter(u32),
}

impl Fate {
    /// The class of this fault on a request (`request`) or on a reply.
    pub fn class(self, request: bool) -> FaultClass {
        match self {
            Fate::Lost if request => FaultClass::RequestLost,
            Fate::Lost => FaultClass::ReplyLost,
            Fate::Doubled => FaultClass::FrameDoubled,
            Fate::LateMs(_) => FaultClass::FrameDelayed,
            Fate::Cut => FaultClass::ConnectionCut,
            Fate::DroppedAfter(_) => FaultClass::HandlerDropped,
        }
    }
}

/// A fault of one frame or handler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrameFault {
    /// The key of the frame.
    #[serde(flatten)]
    pub frame: FrameKey,
    /// The frame's number among those of the same key, from 1.
    pub nth: u64,
    /// What happens to the frame.
    pub fate: Fate,
}

impl fmt::Display for FrameFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FrameKey { node, peer, method, request, .. } = &self.frame;
        let kind = if *request { "request" } else { "reply" };
        let fate = match self.fate {
            Fate::Lost => "is lost".to_owned(),
            Fate::Doubled => "arrives twice".to_owned(),
            Fate::LateMs(ms) => format!("comes {ms} ms late"),
            Fate::Cut => "breaks its connection".to_owned(),
            Fate::DroppedAfter(polls) => {
                return write!(
                    f,
                    "{node}: the handler of {method} number {} from {peer} is dropped at await {polls}",
                    self.nth
                );
            }
        };
        write!(f, "{node} to {peer}: {method} {kind} number {} {fate}", self.nth)
    }
}
