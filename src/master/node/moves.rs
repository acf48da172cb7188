//! Masters follow their addresses, and a copy of a running master is refused (invariant B6).
//!
//! A master whose addresses are not those that its group knows tells each other master by the call
//! Meet. That needs no leader, so a group whose members have all moved can elect one. The callee
//! accepts the new address if the caller answers there and no other process answers at the old one.
//! The leader then commits it to the membership.

use super::probe::{self, Answer};
use super::superblock;
use crate::{MasterConfig, Shared, StartError};
use futures_util::future::join_all;
use mooseng_core::ids::NodeId;
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Disk, Mono};
use mooseng_core::{mark, pb};
use mooseng_raft::Member;
use mooseng_wire::address::{self, Own};
use mooseng_wire::{CallError, Outgoing, Peer, Pool, Refusal, RefusalCode, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Pause between two looks at the machine's addresses.
const PAUSE: Duration = Duration::from_millis(500);
/// After this time without an answer to its new address a master says what is wrong, and then once
/// a minute.
const SILENT_SECONDS: u64 = 5;
/// Most addresses that a master remembers from the answers of others.
const HEARD_OF_MAX: usize = 32;

/// The addresses of one master, and a random number that it draws whenever they change. Two copies
/// of a data directory differ in that number, even if the whole memory of a machine was copied.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Presence {
    pub(crate) addresses: Vec<String>,
    nonce: u64,
}

impl Presence {
    pub(crate) fn new(addresses: Vec<String>) -> Presence {
        Presence { addresses, nonce: seam::rng::random_u64() | 1 }
    }
}

/// Where this master is, and what the others have told it about themselves.
#[derive(Default)]
pub(crate) struct Places {
    pub(crate) own: Presence,
    pub(crate) told: BTreeMap<NodeId, Presence>,
}

/// The addresses of `member` after its first one; `None` if it has not named them to this master.
pub(crate) fn others_of(shared: &Shared, member: &Member) -> Option<Vec<String>> {
    let places = shared.places.lock();
    let is_own = member.node == shared.raft.node();
    let all = if is_own { &places.own } else { places.told.get(&member.node)? };
    Some(all.addresses.iter().filter(|address| **address != member.address).cloned().collect())
}

/// The addresses of a master that the group has known at `known`; `peers` are those of other
/// masters. A member of a group keeps its address while its machine has it. Empty while the machine
/// has no network.
pub(crate) async fn look(
    own: &mut Own,
    known: &str,
    in_group: bool,
    peers: &[String],
) -> Vec<String> {
    let kept = address::ip_of(known).filter(|_| in_group);
    let mut found = own.look(peers, kept).await;
    if in_group && kept.is_none() && !known.is_empty() && !own.is_fixed() {
        // The master has joined under a host name, which follows the machine by itself.
        found.insert(0, known.to_owned());
        found.truncate(address::ADDRESSES_MAX);
    }
    found
}

/// Whether the process at the other end shows this master's data directory.
fn is_master(peer: &Peer, node: u64, incarnation: &[u8]) -> bool {
    let directory = pb::MasterSuperblock {
        node,
        incarnation: incarnation.to_vec().into(),
        ..Default::default()
    };
    let meant = superblock::on_the_wire(&directory);
    let found = peer.identity;
    (found.role, found.node, found.incarnation) == (meant.role, meant.node, meant.incarnation)
}

fn copy_refused(node: u64, address: &str) -> String {
    mark!("copy of a running master refused");
    format!(
        "master m{node} is already running at {address}, so this data directory is a copy of its \
         directory and cannot be used: stop one of the two; to add a master, start it in a new, \
         empty directory with --join"
    )
}

/// Fails if this master runs already at its last address. Call this before the port is bound.
pub(crate) async fn refuse_copy(
    config: &MasterConfig,
    disk: &Arc<dyn Disk>,
    member: &pb::MasterSuperblock,
    pool: &Pool,
) -> Result<(), StartError> {
    // If the master listens at its last address, binding that fails while the other one runs.
    if member.node == 0 || member.address.is_empty() || member.address == config.listen {
        return Ok(());
    }
    let limits = &config.limits;
    let trust = pool.trust();
    let pool = Pool::with_trust(pool.identity(), limits.clone(), trust.clone());
    match probe::who_is_at(&pool, &member.address, limits.connect_deadline).await {
        Answer::Process(peer)
            if is_master(&peer, member.node, &member.incarnation)
                && (!trust.is_enforced() || peer.key() == trust.credential().key()) =>
        {
            // Otherwise a supervisor would start this copy when the other master is away for a
            // moment. A single master's copy may be its backup.
            if !member.peers.is_empty() {
                superblock::store(disk, &pb::MasterSuperblock { is_copy: true, ..member.clone() })?;
            }
            Err(StartError::Copy(copy_refused(member.node, &member.address)))
        }
        _ => Ok(()),
    }
}

fn request(shared: &Shared, own: Presence) -> pb::MeetRequest {
    pb::MeetRequest {
        from_incarnation: shared.superblock.member().incarnation,
        epoch: shared.raft.epoch(),
        addresses: own.addresses,
        nonce: own.nonce,
    }
}

/// What the process says that answers as `member` at `address`. An older program says nothing, so
/// its nonce is 0.
async fn ask_at(shared: &Shared, member: &Member, address: &str) -> Option<pb::MeetReply> {
    let pool = probe::fresh_pool(shared);
    let time = shared.limits.connect_deadline;
    let Answer::Process(peer) = probe::who_is_at(&pool, address, time).await else { return None };
    if !is_master(&peer, member.node.get(), &member.incarnation.0) {
        return None;
    }
    let question = request(shared, Presence::default());
    match pool.call::<calls::Meet>(address, &question, Vec::new(), time).await {
        Ok((reply, _)) => Some(reply),
        Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::BadRequest => {
            Some(pb::MeetReply::default())
        }
        Err(_) => None,
    }
}

/// Answers the call Meet.
pub(crate) async fn meet(
    shared: &Shared,
    peer: &Peer,
    request: pb::MeetRequest,
) -> Result<Outgoing, Refusal> {
    let node = NodeId(peer.identity.node);
    let is_caller = |member: &Member| {
        (member.node == node && node != shared.raft.node())
            && member.incarnation.0 == request.from_incarnation[..]
    };
    if request.epoch != shared.raft.epoch() || !address::are_bounded(&request.addresses) {
        return Err(Refusal::new(
            RefusalCode::WrongNode,
            "the caller belongs to a different Raft group",
        ));
    }
    if !request.addresses.is_empty() {
        let Some(member) = shared.raft.members().into_iter().find(is_caller) else {
            return Err(Refusal::new(
                RefusalCode::WrongNode,
                "the caller is not a member of this Raft group",
            ));
        };
        accept(shared, &member, Presence { addresses: request.addresses, nonce: request.nonce })
            .await?;
    }
    let pb::LeaderReply { masters, last_index, .. } = shared.raft.leader_reply();
    let reply = pb::MeetReply {
        node: shared.raft.node().get(),
        nonce: shared.places.lock().own.nonce,
        masters,
        last_index: last_index.max(shared.raft.applied().get()),
    };
    Ok(Outgoing::new::<calls::Meet>(&reply))
}

/// Takes the addresses that a process names for `member`, unless it is a copy or cannot be reached.
async fn accept(shared: &Shared, member: &Member, told: Presence) -> Result<(), Refusal> {
    let node = member.node;
    let old = &member.address;
    let new = &told.addresses[0];
    if old == new && shared.places.lock().told.get(&node) == Some(&told) {
        return Ok(());
    }
    let acknowledged = shared.raft.acknowledged_by(node).get();
    let at_new = async { if old == new { None } else { ask_at(shared, member, new).await } };
    let (at_old, at_new) = tokio::join!(biased; ask_at(shared, member, old), at_new);
    if at_old.as_ref().is_some_and(|there| there.nonce != told.nonce) {
        let why = copy_refused(node.get(), old);
        tracing::warn!(from = new, "{why}");
        return Err(Refusal::new(RefusalCode::Denied, why));
    }
    if let Some(there) = at_new.filter(|there| there.nonce == told.nonce) {
        check_not_stale(shared, node, there.last_index < acknowledged)?;
        tracing::info!(%node, old, new, "a master changed its address");
        mark!("a master's new address accepted");
        shared.pool.trust().routes().learn_master(node.get(), &member.listed, new);
    } else if at_old.is_none() && old != new {
        let why = format!("master {} cannot reach {new}", shared.raft.node());
        return Err(Refusal::new(RefusalCode::Busy, why));
    }
    let members = shared.raft.members();
    let told_by = &mut shared.places.lock().told;
    told_by.retain(|known, _| members.iter().any(|member| member.node == *known));
    told_by.insert(node, told);
    Ok(())
}

/// Keeps an old copy of a master that is down from taking its place. Only the leader knows what
/// another follower has acknowledged, so a follower leaves the decision to it, and learns the
/// address from the membership.
fn check_not_stale(shared: &Shared, node: NodeId, lacks_entries: bool) -> Result<(), Refusal> {
    let raft = &shared.raft;
    let decider = raft.leader().filter(|(leader, _)| ![node, raft.node()].contains(leader));
    let why = match decider {
        _ if lacks_entries => {
            mark!("old copy of a master kept from moving");
            format!(
                "the log is missing entries that master {node} acknowledged, so this data \
                 directory is an old copy: start the newer one"
            )
        }
        Some((_, leader)) if !raft.is_unheard_for(shared.limits.election_max) => {
            return Err(Refusal::new(RefusalCode::NotLeader, leader));
        }
        _ => return Ok(()),
    };
    Err(Refusal::new(RefusalCode::Busy, why))
}

/// The task that follows this master's addresses.
pub(crate) struct Follower {
    shared: Arc<Shared>,
    own: Own,
    /// Addresses of masters from the configuration.
    given: Vec<String>,
    /// Addresses of masters that other masters have named.
    heard_of: BTreeSet<String>,
    /// When the log next says that no master has accepted the new address.
    complain_at: Option<Mono>,
}

impl Follower {
    pub(crate) fn new(shared: Arc<Shared>, own: Own, given: Vec<String>) -> Follower {
        Follower { shared, own, given, heard_of: BTreeSet::new(), complain_at: None }
    }

    /// Runs for as long as the master does.
    pub(crate) async fn run(mut self) {
        loop {
            self.step().await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn step(&mut self) {
        let shared = self.shared.clone();
        let node = shared.raft.node();
        let routes = shared.pool.trust().routes();
        let members = shared.raft.members();
        let me = members.iter().find(|member| member.node == node);
        let known = shared.superblock.member().address;
        let peers = self.peers(&members);
        let is_alone = me.is_some() && members.len() == 1;
        let found =
            look(&mut self.own, &known, !is_alone, if is_alone { &[] } else { &peers }).await;
        let mut own = shared.places.lock().own.clone();
        if found != own.addresses {
            tracing::info!(addresses = ?found, "this master's addresses changed");
            routes.set_displaced(!found.contains(&known));
            // Calls would wait on connections from the old address until their silence is noticed.
            shared.pool.renew_all();
            own = Presence::new(found);
            shared.places.lock().own = own.clone();
        }
        let Some(first) = own.addresses.first() else { return };
        if let Some(me) = me.filter(|me| is_alone && me.address != *first) {
            routes.learn_master(node.get(), &me.listed, first);
        }
        let is_listed = me.map_or(&known, |me| &me.listed) == first;
        if is_listed && known != *first && shared.raft.applied() >= shared.raft.members_since() {
            // After an error the next step tries again.
            let address = first.clone();
            if shared.superblock.note(|member| member.address = address).await.is_ok() {
                routes.set_displaced(false);
            }
        }
        // The others may seek this master at an address that a copy of it has named, or that it had
        // in between.
        let is_unheard = shared.raft.is_unheard_for(shared.limits.server_suspect);
        let is_due = known != *first || !is_listed || is_unheard || !self.is_in_roster(&own);
        if is_due && !is_alone {
            self.tell(own, me, peers).await;
        }
    }

    /// All addresses at which other masters may be.
    fn peers(&self, members: &[Member]) -> Vec<String> {
        let others = members.iter().filter(|member| member.node != self.shared.raft.node());
        let mut all = self.given.clone();
        all.extend(others.map(|member| member.address.clone()));
        all.extend(self.heard_of.iter().cloned());
        // Two masters may have swapped their addresses.
        let own = self.shared.places.lock().own.addresses.clone();
        all.extend(Some(self.shared.superblock.member().address).filter(|old| !own.contains(old)));
        if members.is_empty() {
            all.extend(self.shared.superblock.member().peers);
        }
        let mut seen = BTreeSet::from([String::new()]);
        all.retain(|address| seen.insert(address.clone()));
        all
    }

    /// Whether the roster names this master's other addresses, as far as it can.
    fn is_in_roster(&self, own: &Presence) -> bool {
        let credential = self.shared.pool.trust().credential();
        let raft = &self.shared.raft;
        let listed = credential.roster().masters.iter().find(|one| one.node == raft.node().get());
        !raft.has(Feature::Addresses)
            || listed.is_none_or(|listed| listed.others == own.addresses[1..])
    }

    /// Names this master's addresses to the masters at `peers`.
    async fn tell(&mut self, own: Presence, me: Option<&Member>, mut peers: Vec<String>) {
        let shared = self.shared.clone();
        let node = shared.raft.node().get();
        let routes = shared.pool.trust().routes();
        peers.retain(|address| !own.addresses.contains(address));
        let question = request(&shared, own.clone());
        let deadline = shared.limits.connect_deadline * 4;
        let calls = peers.iter().map(|peer| ask(&shared, peer, &question, deadline));
        let answers = join_all(calls.collect::<Vec<_>>()).await;
        let mut failures = Vec::new();
        for (peer, answer) in peers.iter().zip(answers) {
            match answer {
                Ok(masters) => {
                    let is_taken =
                        |one: &pb::RaftNode| one.id == node && one.address == own.addresses[0];
                    if let Some(me) = me.filter(|_| masters.iter().any(is_taken)) {
                        routes.learn_master(node, &me.listed, &own.addresses[0]);
                    }
                    let others = masters.into_iter().filter(|one| one.id != node);
                    self.heard_of.extend(others.map(|one| one.address));
                }
                Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Denied => {
                    if let Err(error) = shared.superblock.note(|own| own.is_copy = true).await {
                        tracing::error!(
                            "failed to record that this data directory was refused as a \
                             copy: {error}"
                        );
                    }
                    return (shared.fatal)(&refusal.message);
                }
                Err(error) => {
                    self.heard_of.remove(peer);
                    failures.push(format!("{error}"));
                }
            }
        }
        while self.heard_of.len() > HEARD_OF_MAX {
            self.heard_of.pop_first();
        }
        self.complain(&own.addresses[0], &failures);
    }

    /// Says why this master does not count, while the group has not committed its new address.
    fn complain(&mut self, new: &str, failures: &[String]) {
        let known = self.shared.superblock.member().address;
        let now = seam::now();
        if known == new || failures.is_empty() {
            self.complain_at = None;
        } else if now >= *self.complain_at.get_or_insert(now + Duration::from_secs(SILENT_SECONDS))
        {
            self.complain_at = Some(now + Duration::from_secs(60));
            tracing::warn!(
                "this master moved from {known} to {new}, but the other masters have not recorded \
                 the new address ({}); start them, and if they also moved, specify their addresses \
                 with --masters",
                failures.join("; ")
            );
        }
    }
}

/// Calls Meet at one address. Returns the members as the master there knows them.
async fn ask(
    shared: &Shared,
    peer: &str,
    question: &pb::MeetRequest,
    deadline: Duration,
) -> Result<Vec<pb::RaftNode>, CallError> {
    let pool = &shared.pool;
    match pool.call::<calls::Meet>(peer, question, Vec::new(), deadline).await {
        Ok((reply, _)) => {
            pool.trust().routes().accepted_by(reply.node);
            Ok(reply.masters)
        }
        // An older program follows no address. It takes this master's calls from any, so they need
        // not wait.
        Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::BadRequest => {
            pool.trust().routes().accepted_by(pool.identify(peer, deadline).await?.identity.node);
            Err(CallError::NotSent(format!(
                "the master at {peer} does not support address changes: upgrade it"
            )))
        }
        // The caller may know no other master than this one, which has left the decision to the
        // leader.
        Err(CallError::Refused(refusal))
            if refusal.code == RefusalCode::NotLeader && !refusal.message.is_empty() =>
        {
            let (reply, _) =
                pool.call::<calls::Meet>(&refusal.message, question, Vec::new(), deadline).await?;
            pool.trust().routes().accepted_by(reply.node);
            Ok(reply.masters)
        }
        Err(error) => Err(error),
    }
}
