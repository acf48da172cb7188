//! What one process believes about its cluster. Its connections ask here; `admission` keeps it up
//! to date.

use super::{Proof, Routes};
use crate::pb::{Credential, NodeRole, Roster};
use crate::seam::{self, Mono, RwLock};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How far a process has come with its identity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The process talks in clear and never asks for a credential, like version 0.1.0.
    #[default]
    Off,
    /// The process talks in clear, because its cluster has no identity yet.
    Clear,
    /// The process neither calls nor answers until it is admitted.
    Waiting,
    /// The process has a credential.
    Member,
}

/// The credential of a process, and the peers that it believes. The default is [`Stage::Off`].
#[derive(Default)]
pub struct Trust {
    state: RwLock<State>,
    routes: Routes,
    /// Counts the changes after which connections must be made anew.
    epoch: AtomicU64,
    /// The highest version of the roster that a master has mentioned since the process last asked.
    heard: AtomicU64,
    doubted: Notify,
    changed: Notify,
}

#[derive(Default)]
struct State {
    stage: Stage,
    credential: Arc<Credential>,
    /// The process believes its roster until then (invariant H2).
    sure_until: Mono,
    /// The process has learnt that its cluster refuses calls in clear.
    closed: bool,
    /// Addresses of masters that the process has heard of before it had a roster.
    hints: Vec<String>,
    /// The keys of chunkservers, as the masters have named them.
    servers: BTreeMap<u64, Bytes>,
}

impl State {
    fn is_enforced(&self) -> bool {
        self.stage == Stage::Waiting || self.credential.roster().enforced
    }

    /// Raft needs a master to follow any one of its peers, so only other roles wait for a majority.
    fn is_sure(&self) -> bool {
        self.credential.role() == NodeRole::Master || seam::now() < self.sure_until
    }
}

impl Trust {
    /// The trust of a process that starts. It obeys no master before [`Trust::vouched`].
    pub fn new(stage: Stage, credential: Credential) -> Arc<Trust> {
        let state = State { stage, credential: Arc::new(credential), ..State::default() };
        Arc::new(Trust { state: RwLock::new(state), ..Trust::default() })
    }

    /// The trust of a short task, which believes the roster of this credential without asking. With
    /// an empty roster it talks to any peer.
    pub fn fixed(credential: Credential) -> Arc<Trust> {
        let trust = Trust::new(Stage::Member, credential);
        trust.state.write().sure_until = Mono(u64::MAX);
        trust
    }

    /// Where the process finds peers that have several addresses, or that have moved.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// The present stage.
    pub fn stage(&self) -> Stage {
        self.state.read().stage
    }

    /// The present credential. Before [`Stage::Member`] it holds the key that the process wants
    /// admitted.
    pub fn credential(&self) -> Arc<Credential> {
        self.state.read().credential.clone()
    }

    /// Connections of an earlier epoch show an old key, or none.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Whether the process refuses peers without a credential.
    pub fn is_enforced(&self) -> bool {
        self.state.read().is_enforced()
    }

    /// Whether the process may call masters and obey them.
    pub fn is_usable(&self) -> bool {
        let state = self.state.read();
        !state.is_enforced() || (state.stage == Stage::Member && state.is_sure())
    }

    /// Waits until [`Trust::is_usable`].
    pub async fn usable(&self) {
        loop {
            let changed = self.changed.notified();
            if self.is_usable() {
                return;
            }
            changed.await;
        }
    }

    /// Whether a peer may be taken for a master, and with `node` for the master of this number.
    pub fn is_master(&self, proof: Option<&Proof>, node: Option<u64>) -> bool {
        let state = self.state.read();
        let mut masters = state.credential.roster().masters.iter();
        let is_listed = proof.is_some_and(|proof| {
            masters.any(|master| {
                master.key == proof.key && node.is_none_or(|node| node == master.node)
            })
        });
        let is_master = !state.is_enforced() || (is_listed && state.is_sure());
        if !is_master {
            self.doubt();
        }
        is_master
    }

    /// Whether a peer may be taken for the chunkserver with this number.
    pub fn is_server(&self, proof: Option<&Proof>, server: u64) -> bool {
        let state = self.state.read();
        !state.is_enforced()
            || proof.is_some_and(|proof| state.servers.get(&server) == Some(&proof.key))
    }

    /// The masters have named the key of a chunkserver.
    pub fn learn_server(&self, server: u64, key: &[u8]) {
        let is_known = self.state.read().servers.get(&server).is_some_and(|known| known == key);
        if !is_known && !key.is_empty() {
            self.state.write().servers.insert(server, Bytes::copy_from_slice(key));
        }
    }

    /// Tells a process without a roster where masters are now.
    pub fn hint(&self, addresses: Vec<String>) {
        self.state.write().hints = addresses;
    }

    /// The addresses of the masters.
    pub fn addresses(&self) -> Vec<String> {
        let state = self.state.read();
        state.credential.roster.as_ref().map_or_else(|| state.hints.clone(), Roster::addresses)
    }

    /// A master has mentioned the version of its roster.
    pub fn heard(&self, version: u64) {
        if version > self.state.read().credential.roster().version {
            self.heard.fetch_max(version, Ordering::Relaxed);
            self.doubt();
        }
    }

    /// The highest version that [`Trust::heard`] got since the last call.
    pub fn take_heard(&self) -> u64 {
        self.heard.swap(0, Ordering::Relaxed)
    }

    /// Has the process ask the masters soon.
    pub fn doubt(&self) {
        self.doubted.notify_one();
    }

    /// Waits for [`Trust::doubt`].
    pub async fn doubted(&self) {
        self.doubted.notified().await;
    }

    /// The masters have vouched for the roster, which the process believes for this time.
    pub fn vouched(&self, time: Duration) {
        self.change(|state| state.sure_until = seam::now() + time);
    }

    /// Takes a roster if it is newer than the present one.
    pub fn adopt(&self, roster: &Roster) {
        let present = self.credential();
        if self.stage() == Stage::Member && roster.version > present.roster().version {
            self.install(Credential { roster: Some(roster.clone()), ..(*present).clone() });
        }
    }

    /// Takes another credential, but never an older roster.
    pub fn install(&self, mut credential: Credential) {
        self.change(|state| {
            if state.credential.roster().version > credential.roster().version {
                credential.roster.clone_from(&state.credential.roster);
            }
            credential.serial = credential.serial.max(state.credential.serial + 1);
            state.stage = Stage::Member;
            state.credential = Arc::new(credential);
        });
        // The task that asks the masters also stores the credential.
        self.doubt();
    }

    /// The masters have no identity: a process that waits goes on in clear.
    pub fn open(&self) {
        self.change(|state| {
            if state.stage == Stage::Waiting && !state.closed {
                state.stage = Stage::Clear;
            }
        });
    }

    /// The cluster refuses calls in clear: a process without a credential waits for one from now
    /// on.
    pub fn close(&self) {
        self.change(|state| {
            state.closed = true;
            if state.stage == Stage::Clear {
                state.stage = Stage::Waiting;
            }
        });
    }

    fn change(&self, how: impl FnOnce(&mut State)) {
        let shown =
            |state: &State| (state.stage, state.is_enforced(), state.credential.secret.clone());
        let mut state = self.state.write();
        let before = shown(&state);
        how(&mut state);
        if shown(&state) != before {
            self.epoch.fetch_add(1, Ordering::Release);
        }
        drop(state);
        self.changed.notify_waiters();
    }
}
