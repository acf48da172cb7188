//! Counts the chunkservers and mounts that reach this master, for its fitness (invariant L5). That
//! takes no calls of its own: each of them calls the leader regularly, and in a cluster that refuses
//! strangers it asks every master for the roster.

use super::gate;
use crate::Shared;
use mooseng_core::guard;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, NodeRole};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_wire::{Call, Peer, Role, calls};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Most processes that are counted.
const COUNTED_MAX: usize = 100_000;
/// A process is noted at most once in this time.
const NOTED_EVERY: Duration = Duration::from_millis(500);

/// The calls that a process makes regularly, or while it looks for the leader.
const REGULAR_CALLS: [u16; 7] = [
    calls::Vouch::METHOD,
    calls::Leader::METHOD,
    calls::Watch::METHOD,
    calls::Keepalive::METHOD,
    calls::OpenSession::METHOD,
    calls::Heartbeat::METHOD,
    calls::Register::METHOD,
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Process {
    /// By its number.
    Server(u64),
    /// By the random number of its start.
    Mount(u64),
}

/// The first and the last call of a process.
#[derive(Clone, Copy)]
struct Heard {
    first: Mono,
    last: Mono,
}

/// Who has called this master lately.
#[derive(Default)]
pub(crate) struct Reach(Mutex<State>);

#[derive(Default)]
struct State {
    heard: BTreeMap<Process, Heard>,
    /// When the counts were last published.
    published: Option<Mono>,
    /// Since when this master has run without a gap, and since when it has led.
    running_since: Mono,
    leading_since: Option<Mono>,
}

/// Every process that can reach a master calls it within this time.
fn window(limits: &Limits) -> Duration {
    limits.vouch_period.max(limits.keepalive) + limits.server_suspect
}

/// Notes a call, if its caller belongs to the cluster.
pub(crate) fn note(shared: &Shared, peer: &Peer, method: u16) {
    if !REGULAR_CALLS.contains(&method) {
        return;
    }
    // A master's mover calls only its own master.
    let is_master = peer.proof.as_ref().is_some_and(|proof| proof.role == NodeRole::Master);
    let process = match peer.identity.role {
        Role::Chunkserver if peer.identity.node > 0 => Process::Server(peer.identity.node),
        // All commands with an export's credential have the number 0.
        Role::Client if !is_master && peer.identity.incarnation != 0 => {
            Process::Mount(peer.identity.incarnation)
        }
        _ => return,
    };

    let now = seam::now();
    let before = shared.reach.0.lock().heard.get(&process).copied();
    let is_due = before.is_none_or(|heard| now.since(heard.last) >= NOTED_EVERY);
    if is_due && !shared.raft.is_quarantined() && gate::known(shared, peer).is_ok() {
        let heard = &mut shared.reach.0.lock().heard;
        if before.is_some() || heard.len() < COUNTED_MAX {
            heard.insert(process, Heard { first: before.map_or(now, |it| it.first), last: now });
        }
    }
}

/// Passes the counts to Raft. Call this several times a second.
pub(crate) fn publish(shared: &Shared) {
    shared.raft.set_refuses_connections(shared.is_refusing.load(Relaxed));

    let now = seam::now();
    let window = window(&shared.limits);
    let leads = shared.raft.is_leader_ready();
    let mut state = shared.reach.0.lock();

    // A process that has stood still, or was quarantined, has missed calls by its own fault.
    let has_run = |at: Mono| now.since(at) < shared.limits.server_suspect / 2;
    if !state.published.replace(now).is_some_and(has_run) || shared.raft.is_quarantined() {
        state.running_since = now;
        state.leading_since = None;
    }
    state.leading_since = leads.then(|| state.leading_since.unwrap_or(now));
    state.heard.retain(|_, heard| now.since(heard.last) < window);

    let is_asked_by_all = shared.pool.trust().is_enforced();
    let since = if is_asked_by_all { Some(state.running_since) } else { state.leading_since };
    let servers = state.heard.range(..Process::Mount(0)).count();
    // A short-lived command ends before it has reached a far master, and proves nothing about it.
    let has_lasted =
        |heard: &Heard| heard.last.since(heard.first) >= shared.limits.vouch_period / 2;
    let mounts = state.heard.range(Process::Mount(0)..).map(|(_, heard)| heard);
    let lasting_mounts = mounts.filter(|heard| !guard!(COMMAND_DEPOSES_LEADER, !has_lasted(heard)));
    shared.raft.set_callers(pb::Callers {
        servers: servers as u32,
        mounts: (state.heard.len() - servers) as u32,
        lasting_mounts: lasting_mounts.count() as u32,
        is_asked_by_all,
        is_complete: since.is_some_and(|since| now.since(since) >= window),
    });
}
