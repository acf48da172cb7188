//! Tells a copy of a running chunkserver from a server that has restarted or moved (invariant B6).
//!
//! Both show the same uuid and key. The leader refuses the one that registers if the other one
//! answers at the registered address. It needs no memory for that, so a change of the leader does
//! not help a copy. Heartbeats only make a registration wait: they may come from a process that has
//! ended since.

use crate::Shared;
use crate::access::gate;
use crate::leadership::clock;
use crate::node::probe::{Answer, fresh_pool, who_is_at};
use mooseng_core::ids::ServerId;
use mooseng_core::limits::Limits;
use mooseng_core::seam::Mono;
use mooseng_core::{mark, pb};
use mooseng_wire::{Peer, Refusal, RefusalCode, Role, address};
use std::collections::BTreeMap;
use std::time::Duration;

/// The processes that this leader has heard under each server's number, by incarnation, with the
/// time.
#[derive(Default)]
pub(crate) struct Holders {
    serving: BTreeMap<ServerId, (u64, Mono)>,
    starting: BTreeMap<ServerId, (u64, Mono)>,
}

impl Holders {
    /// This process is the server from now on.
    pub(crate) fn register(&mut self, server: ServerId, incarnation: u64) {
        self.serving.insert(server, (incarnation, clock()));
    }

    /// Takes a heartbeat. `false` if another process is the server, so that this one must register.
    pub(super) fn serves(&mut self, server: ServerId, incarnation: u64) -> bool {
        let is_holder = self.holder(server).is_none_or(|holder| holder == incarnation);
        if is_holder {
            self.register(server, incarnation);
        }
        is_holder
    }

    /// Takes the heartbeat of a process that is opening its disks. `false` if another process still
    /// serves.
    pub(super) fn starts(&mut self, server: ServerId, incarnation: u64, limits: &Limits) -> bool {
        let now = clock();
        self.starting.insert(server, (incarnation, now));
        self.serving.get(&server).is_none_or(|(_, at)| now.since(*at) > limits.server_heartbeat * 2)
    }

    fn holder(&self, server: ServerId) -> Option<u64> {
        self.serving.get(&server).map(|(incarnation, _)| *incarnation)
    }

    /// For how long no process has served at the registered address, and none but `own` has been
    /// starting.
    fn silence(&self, server: ServerId, own: u64, since: Mono) -> Duration {
        let starting = self.starting.get(&server).filter(|(incarnation, _)| *incarnation != own);
        let heard = self.serving.get(&server).into_iter().chain(starting).map(|(_, at)| *at);
        clock().since(heard.fold(since, Mono::max))
    }
}

/// What the leader finds at the registered addresses of the server in `row`. A process counts only
/// if it is that server.
pub(super) async fn at_its_address(shared: &Shared, row: &pb::ServerRow) -> Answer {
    let pool = fresh_pool(shared);
    pool.trust().routes().learn_server(row.id, &row.address, &row.others);
    let is_server = |peer: &Peer| {
        (peer.identity.role, peer.identity.node) == (Role::Chunkserver, row.id)
            && (!pool.trust().is_enforced() || peer.key() == row.key)
    };
    // The chunkserver waits twice as long for the answer to its registration.
    match who_is_at(&pool, &row.address, shared.limits.server_heartbeat).await {
        Answer::Process(peer) if !is_server(&peer) => Answer::Failed,
        answer => answer,
    }
}

/// Why the process that registers as the server in `row` is refused; `None` if it is that server.
/// Busy while that is not known yet.
pub(crate) async fn refusal(
    shared: &Shared,
    row: &pb::ServerRow,
    request: &pb::RegisterRequest,
) -> Result<Option<String>, Refusal> {
    let server = ServerId(row.id);
    let own = request.incarnation;
    let stays = row.address == request.address;
    if stays && shared.leader_state().holders.holder(server) == Some(own) {
        return Ok(None);
    }
    let shares_a_disk = request.disks.iter().any(|one| row.disks.contains(&one.disk));
    let is_free = match at_its_address(shared, row).await {
        Answer::Process(peer) if peer.identity.incarnation != own && !shares_a_disk => {
            let why =
                format!("chunkserver {server} is running at {} with different disks", row.address);
            return Ok(Some(gate::keep_disks(&why)));
        }
        Answer::Process(peer) if peer.identity.incarnation != own => {
            mark!("copy of a running chunkserver refused");
            let why = format!(
                "chunkserver {server} is already running at {}, so these data directories are a \
                 copy of its directories and cannot be used: stop one of the two; to add a \
                 chunkserver, start it in new, empty directories with --join",
                row.address
            );
            tracing::warn!(from = request.address, "{why}");
            return Ok(Some(why));
        }
        Answer::Process(_) => shared.leader_state().holders.holder(server) != Some(own),
        // The server's own machine has closed the old port.
        Answer::Failed => address::ip_of(&row.address)
            .is_some_and(|ip| Some(ip) == address::ip_of(&request.address)),
        Answer::Silence => false,
    };
    let leader = shared.leader_state();
    let is_silent =
        leader.holders.silence(server, own, leader.beats.since()) >= shared.limits.server_suspect;
    let keeps_address = stays || request.others.contains(&row.address);
    if is_free || keeps_address || is_silent || row.state() == pb::ServerState::Dead {
        return Ok(None);
    }
    mark!("a chunkserver at a new address waits");
    Err(Refusal::new(
        RefusalCode::Busy,
        format!(
            "chunkserver {server} was recently seen at {}; it can move once that address has been \
             unreachable for {} ms; if this chunkserver is a copy of that one, stop it",
            row.address,
            shared.limits.server_suspect.as_millis()
        ),
    ))
}
