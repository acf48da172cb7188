//! Ends the mounts that a recovery of the masters has left behind. They wait for the lost masters
//! for ever, so their pods could neither end nor get a new mount.

use super::node::Node;
use mooseng_core::ids::ID_SHIFT;
use mooseng_process::credentials;
use mooseng_staging::Host;
use std::path::Path;
use std::time::Duration;

const LOOKED_EVERY: Duration = Duration::from_secs(2);

/// The cluster of a credential, and the epoch of the newest master that it knows.
fn epoch_in(file: &Path) -> Option<(bytes::Bytes, u64)> {
    let (_, credential) = credentials::load(file).ok()?;
    let roster = credential.roster();
    let newest = roster.masters.iter().map(|master| master.node).max()?;
    Some((roster.cluster.clone(), newest >> ID_SHIFT))
}

impl Node {
    /// Runs on a thread of its own.
    pub(super) fn follow_recoveries(&self) {
        loop {
            self.end_left_mounts();
            std::thread::sleep(LOOKED_EVERY);
        }
    }

    /// The driver's credential is of a later epoch only when an administrator has given the old
    /// masters up. A mount that has followed the new ones has stored them in its own credential.
    fn end_left_mounts(&self) -> Option<()> {
        let (cluster, epoch) = epoch_in(self.cluster.credential()).filter(|it| it.1 > 0)?;
        for record in self.records() {
            let own = epoch_in(&self.keeper.shelf.credential(&record.export));
            if own.is_some_and(|own| own.0 == cluster && own.1 < epoch) {
                tracing::warn!(
                    claim = record.claim,
                    "stopping a mount that did not reconnect to the recovered masters: restart its \
                     pods"
                );
                // `csi mounts` kills a process without a record. The kubelet's calls then find a
                // dead mount.
                self.forget(&record.export);
            }
        }
        Some(())
    }
}
