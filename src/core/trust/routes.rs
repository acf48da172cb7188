//! Where a process finds peers that have several addresses, or that have moved (invariant B6).

use crate::seam::RwLock;
use std::collections::{BTreeMap, BTreeSet};

/// What one process knows of its peers' addresses.
#[derive(Default)]
pub struct Routes(RwLock<State>);

#[derive(Default)]
struct State {
    /// The first address and the other ones of each chunkserver that has several.
    servers: BTreeMap<u64, (String, Vec<String>)>,
    /// The address in the membership and the present one of each master that has moved.
    moved: BTreeMap<u64, (String, String)>,
    /// While this master is not at the address that its group knows: the masters that have accepted
    /// the new one.
    accepted: Option<BTreeSet<u64>>,
}

impl Routes {
    /// The masters have named the addresses of a chunkserver.
    pub fn learn_server(&self, server: u64, first: &str, others: &[String]) {
        let is_known = match self.0.read().servers.get(&server) {
            Some(known) => known.0 == first && known.1 == others,
            None => others.is_empty(),
        };
        if !is_known {
            let servers = &mut self.0.write().servers;
            servers.retain(|known, (address, _)| *known != server && address != first);
            servers.extend(others.first().map(|_| (server, (first.to_owned(), others.to_vec()))));
        }
    }

    /// The master `node`, which the membership lists at `listed`, is at `present`.
    pub fn learn_master(&self, node: u64, listed: &str, present: &str) {
        self.0.write().moved.insert(node, (listed.to_owned(), present.to_owned()));
    }

    /// The present address of the master that the membership lists at `listed`.
    pub fn master(&self, node: u64, listed: &str) -> String {
        let moved = &mut self.0.write().moved;
        match moved.get(&node) {
            Some((from, present)) if from == listed => return present.clone(),
            // The membership has changed since, so it is the newer of the two.
            Some(_) => _ = moved.remove(&node),
            None => {}
        }
        listed.to_owned()
    }

    /// [`Routes::master`] for a call that asks for a vote or brings log entries. Fails while the
    /// callee has not accepted this master's new address: until then this master may be a copy of
    /// one that runs.
    pub fn for_raft(&self, node: u64, listed: &str) -> Result<String, String> {
        if self.0.read().accepted.as_ref().is_some_and(|accepted| !accepted.contains(&node)) {
            return Err(format!("master {node} has not accepted this master's new address yet"));
        }
        Ok(self.master(node, listed))
    }

    /// Sets whether this master has left the address that its group knows. No other master has
    /// accepted that so far.
    pub fn set_displaced(&self, is_displaced: bool) {
        self.0.write().accepted = is_displaced.then(BTreeSet::new);
    }

    /// The master `node` has accepted this master's address.
    pub fn accepted_by(&self, node: u64) {
        self.0.write().accepted.iter_mut().for_each(|accepted| _ = accepted.insert(node));
    }

    /// The number and the other addresses of the chunkserver whose first address is `first`, if it
    /// has several.
    pub fn server_at(&self, first: &str) -> Option<(u64, Vec<String>)> {
        let state = self.0.read();
        let found = state.servers.iter().find(|(_, (address, _))| address == first);
        found.map(|(server, (_, others))| (*server, others.clone()))
    }
}
