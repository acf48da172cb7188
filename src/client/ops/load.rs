//! Counts the bytes of programs, and lets programs wait for the limits of their volume (invariant Q7).

use crate::Client;
use crate::cache::inode::Inode;
use crate::handles::OpenFile;
use crate::masters::meter::Actor;
use crate::masters::throttle::{Turn, Use};
use mooseng_core::pb::Load;

impl Client {
    /// Waits until the limit of calls of the export's volume lets a program begin a request. Reads
    /// and writes do that themselves.
    pub async fn turn(&self) -> Turn {
        self.masters.throttle.turn().await
    }

    /// Waits until that volume's limits allow so many bytes, and counts them.
    pub async fn pay(&self, what: Use, bytes: u64) {
        self.masters.throttle.pay(what, bytes).await;
    }

    /// Whether a new transfer that begins with so many bytes could be paid in good time.
    pub fn has_room_for(&self, what: Use, bytes: u64) -> bool {
        self.masters.throttle.has_room_for(what, bytes)
    }

    /// Whether a limit of load binds this client.
    pub fn is_limited(&self) -> bool {
        self.masters.throttle.is_limited()
    }

    /// The actor for a request that a gateway serves for this access key or lifecycle rule.
    pub fn agent(&self, name: &str) -> Actor {
        self.masters.meter.agent(name)
    }

    /// Counts bytes that a program has read from an open file, or written to it.
    pub(super) fn count_bytes(&self, open: &OpenFile, what: Use, bytes: usize) {
        self.count_bytes_of(Actor::current().or(open.opener), &open.inode, what, bytes);
    }

    /// The same for an actor, in the volume of this inode.
    pub(super) fn count_bytes_of(&self, actor: Actor, inode: &Inode, what: Use, bytes: usize) {
        let volume = inode.lock().attr.map_or(0, |attr| attr.volume);
        let of = |own| if what == own { bytes as u64 } else { 0 };
        let load =
            Load { read_bytes: of(Use::Read), written_bytes: of(Use::Write), ..Load::default() };
        self.masters.meter.count([(actor, volume, load)]);
    }
}
