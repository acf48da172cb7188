//! Dials a peer that has several addresses.

use super::Role;
use super::hello::Expect;
use futures_util::stream::{FuturesUnordered, StreamExt};
use mooseng_core::mark;
use mooseng_core::trust::Trust;
use std::time::Duration;

/// If a peer's first address has not answered within this time, its other addresses are dialled
/// too.
const OTHERS_AFTER: Duration = Duration::from_millis(200);

/// A peer's addresses after its first one.
#[derive(Default)]
pub(super) struct Others {
    /// Many machines have the same address in a private network, such as that of a container
    /// bridge. So only this node counts there.
    expect: Expect,
    addresses: Vec<String>,
}

impl Others {
    /// Those of the chunkserver or master whose first address is `first`.
    pub(super) fn of(first: &str, trust: &Trust) -> Others {
        let of = |role, (node, addresses)| Others {
            expect: Expect { role: Some(role), node },
            addresses,
        };
        if let Some(server) = trust.routes().server_at(first) {
            return of(Role::Chunkserver, server);
        }
        let own = trust.credential();
        let master = own.roster().masters.iter().rfind(|master| master.address == first);
        master
            .map(|master| of(Role::Master, (master.node, master.others.clone())))
            .unwrap_or_default()
    }

    /// Dials `first`, and the other addresses if that fails or takes long. Returns the first
    /// connection that is made.
    pub(super) async fn race<'a, T, F: Future<Output = Result<T, String>>>(
        &'a self,
        (first, expect): (&'a str, Expect),
        dial: impl Fn(&'a str, Expect) -> F,
    ) -> Result<T, String> {
        if self.addresses.is_empty() {
            return dial(first, expect).await;
        }
        let attempt = |address: &'a str, expect| {
            let dialling = dial(address, expect);
            async move { dialling.await.map_err(|why| format!("{why} at {address}")) }
        };
        let mut dials = FuturesUnordered::from_iter([attempt(first, expect)]);
        let mut failures = Vec::new();
        match tokio::time::timeout(OTHERS_AFTER, dials.next()).await {
            Ok(Some(Ok(made))) => return Ok(made),
            Ok(Some(Err(why))) => failures.push(why),
            Ok(None) | Err(_) => {}
        }
        mark!("a peer's other addresses dialled");
        dials.extend(self.addresses.iter().map(|address| attempt(address, self.expect)));
        while let Some(dialled) = dials.next().await {
            match dialled {
                Ok(made) => return Ok(made),
                Err(why) => failures.push(why),
            }
        }
        Err(failures.join(", "))
    }
}
