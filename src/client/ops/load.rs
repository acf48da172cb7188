//! Counts the bytes of programs, and lets programs wait for the limits of their volume (invariant Q7).

use crate::Client;
use crate::cache::inode::Inode;
use crate::handles::OpenFile;
use crate::masters::meter::Actor;
use crate::masters::throttle::Use;
use mooseng_core::pb::Load;

impl Client {
    /// Waits until the limits of the export's volume let a program begin a call of this kind. Reads and
    /// writes do that themselves.
    pub async fn turn(&self, what: Use) {
        self.masters.throttle.turn(what, 0).await;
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
