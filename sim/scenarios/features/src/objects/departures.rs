//! The fault of a caller that leaves: a call of a gateway or of the library is dropped at any of
//! its waits. O25 then demands that the call is whole or absent, and does not come late.

use super::Process;
use bytes::Bytes;
use mooseng_sim_world::oracles::truth::objects::Version;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{stats, trace};
use std::task::Poll;
use std::time::Duration;

/// The counter of calls that were dropped before their end.
pub const GIVEN_UP: &str = "calls given up";
/// So many bytes tell a drawn content from all others.
const HEAD_BYTES: usize = 16;
/// By so much a gateway's estimate of the leader's clock may be ahead, milliseconds.
const ESTIMATE_MS: u64 = 200;

/// Runs a call, and drops it at a drawn wait or after a drawn time. `None` if it has not ended.
pub async fn give_up<T>(rng: &mut Rng, call: impl Future<Output = T>) -> Option<T> {
    let (mut waits_left, patience_ms) = match rng.below(3) {
        0 => (u64::MAX, *rng.pick(&[2, 20, 300])),
        _ => (rng.below(8), 1_000),
    };
    let mut call = Box::pin(call);
    let counted = std::future::poll_fn(|context| match call.as_mut().poll(context) {
        Poll::Pending if waits_left == 0 => Poll::Ready(None),
        polled => {
            waits_left = waits_left.saturating_sub(1);
            polled.map(Some)
        }
    });
    let ended = tokio::time::timeout(Duration::from_millis(patience_ms), counted).await;
    let ended = ended.ok().flatten();
    stats::add(GIVEN_UP, ended.is_none().into());
    ended
}

/// The usual reason why a client leaves: its gateway loses the masters or the chunkservers for a
/// while.
pub(super) fn cut_off(process: &Process, rng: &mut Rng) {
    let world = process.users.world.clone();
    if !world.frames.is_quiet() && plan::strikes(FaultClass::Partition) {
        let gateway = [process.context.name.clone()];
        let servers = world.names(*rng.pick(&[Role::Master, Role::Chunkserver]));
        world.cut(&gateway, &servers);
        let time = Duration::from_millis(rng.range(1_500, 2_500));
        mooseng_core::seam::spawn(async move {
            tokio::time::sleep(time).await;
            world.join(&gateway, &servers);
        });
    }
}

/// A write of an object whose client has left.
struct Abandoned {
    key: String,
    bytes: Bytes,
    /// The state of the bucket when the write began.
    from: usize,
    left_ns: u64,
}

/// The writes that O25 compares for their order.
#[derive(Default)]
pub struct Departures {
    abandoned: Vec<Abandoned>,
    /// For each acknowledged write: when it began, and the state of the bucket that it has made.
    acknowledged: Vec<(u64, usize)>,
}

impl Departures {
    /// The client of a write with new bytes has just left.
    pub fn abandon(&mut self, key: &str, bytes: Bytes, from: usize) {
        let left_ns = trace::now_ns();
        self.abandoned.push(Abandoned { key: key.to_owned(), bytes, from, left_ns });
    }

    pub fn acknowledge(&mut self, began_ns: u64, state: usize) {
        self.acknowledged.push((began_ns, state));
    }

    /// No abandoned write has made half an object, or follows a write that began after its
    /// deadline.
    pub(super) fn vet(&self, process: &Process) {
        let slack_ms = ESTIMATE_MS + process.users.world.masters_clocks_differ_ms();
        let window = mooseng_client::commit_window() + Duration::from_millis(slack_ms);
        for Abandoned { key, bytes, from, left_ns } in &self.abandoned {
            let versions = process.users.truth.model().objects.since(*from, key);
            let is_of_it = |it: &Version| it.1.content.bytes().starts_with(&bytes[..HEAD_BYTES]);
            let mut versions = (*from..).zip(versions).filter_map(|(at, it)| Some((at, it?)));
            let Some((state, first)) = versions.find(|(_, it)| is_of_it(it)) else { continue };
            stats::count("abandoned objects stored");
            process.demand(first.has(bytes), key, "an abandoned write has made half an object");
            let deadline_ns = left_ns + window.as_nanos() as u64;
            let is_newer = |(began_ns, at): &(u64, usize)| *began_ns > deadline_ns && *at < state;
            let is_late = self.acknowledged.iter().any(is_newer);
            process.demand(!is_late, key, "an abandoned write comes after its deadline");
        }
    }
}
