//! Finds out at the start of a mount whether it reaches the chunkservers. It may stand in a network
//! in which only the masters have addresses.

use crate::Client;
use futures_util::stream::{FuturesUnordered, StreamExt};
use mooseng_core::{pb, seam};
use mooseng_wire::{Role, calls};

impl Client {
    /// Dials some of the chunkservers that are alive. If none answers at any of its addresses,
    /// returns one line that says so, with the remedy. `None` also if there are none, or if the
    /// masters are too old to name them.
    pub async fn unreachable_servers(&self) -> Option<String> {
        let pool = &self.pool;
        let deadline = self.limits.connect_deadline;
        let named = self.masters.call::<calls::Servers>(&pb::EmptyRow {}, seam::now() + deadline);
        let servers = named.await.ok()?.servers;
        let dials = servers.iter().map(|server| async move {
            pool.trust().routes().learn_server(server.server, &server.address, &server.others);
            let found = pool.identify(&server.address, deadline).await.map(|peer| peer.identity);
            found.is_ok_and(|who| (who.role, who.node) == (Role::Chunkserver, server.server))
        });
        let mut dials: FuturesUnordered<_> = dials.collect();
        while let Some(is_reached) = dials.next().await {
            if is_reached {
                return None;
            }
        }
        let first = servers.first()?;
        let addresses = [std::slice::from_ref(&first.address), &first.others].concat().join(", ");
        Some(format!(
            "this machine cannot reach any of the {} chunkservers that it tried (s{} is at \
             {addresses}), so reads and writes will fail: check routes and firewalls, or give the \
             chunkservers an address on this network with `mooseng setup --advertise`",
            servers.len(),
            first.server
        ))
    }
}
