//! Records which event has followed which on the same file, volume, mount or disk.
//!
//! Two features in one run may never touch the same object, and then their combination is not tested.
//! `mooseng-sim sequences` adds these records up, and lists the sequences that no seed has reached.

use mooseng_core::seam::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Something that events happen to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    /// A regular file, by its inode.
    File(u64),
    /// A volume, by the inode of its root.
    Volume(u64),
    /// All sessions of one mount, by the host name that they carry.
    Mount(String),
    /// A disk of a chunkserver, by its name.
    Disk(String),
}

/// A kind of [`Object`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ObjectKind {
    File,
    Volume,
    Mount,
    Disk,
}

/// What happens to an object. [`ObjectKind::events`] says which events each kind has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    Written,
    Appended,
    Truncated,
    Punched,
    /// A range, or a whole volume, is cloned from the object.
    ClonedFrom,
    ClonedInto,
    Linked,
    Renamed,
    Unlinked,
    XattrSet,
    AclSet,
    ClassChanged,
    /// A mount merges the extents of a file.
    Rewritten,
    Locked,
    Leased,
    Snapshotted,
    SnapshotDeleted,
    QuotaSet,
    /// A quota refuses an operation.
    Refused,
    FeedChanged,
    /// The leader begins to remove a volume.
    Removed,
    /// A removed volume comes back from the trash.
    Returned,
    /// The whole cluster is restored from a backup.
    Restored,
    SessionEnded,
    SessionResumed,
    WriteBackFailed,
    TakenOver,
    /// A successor fails, and the old process serves on.
    TakenBack,
    Crashed,
    LostPower,
    FailsReads,
    FailsWrites,
    Filled,
    Slowed,
    Rotted,
}

impl ObjectKind {
    /// All kinds.
    pub const ALL: [ObjectKind; 4] =
        [ObjectKind::File, ObjectKind::Volume, ObjectKind::Mount, ObjectKind::Disk];

    /// The events of such an object.
    #[rustfmt::skip]
    pub fn events(self) -> &'static [Event] {
        use Event::*;
        match self {
            ObjectKind::File => &[
                Written, Appended, Truncated, Punched, ClonedFrom, ClonedInto, Linked, Renamed, Unlinked,
                XattrSet, AclSet, ClassChanged, Rewritten, Locked, Leased, Snapshotted, Refused, Restored,
            ],
            ObjectKind::Volume => &[
                Written, Punched, Linked, Unlinked, XattrSet, AclSet, ClassChanged, Snapshotted,
                SnapshotDeleted, QuotaSet, Refused, FeedChanged, ClonedFrom, Removed, Returned, Restored,
            ],
            ObjectKind::Mount => &[
                Appended, ClonedInto, Locked, Leased, Refused, SessionEnded, SessionResumed,
                WriteBackFailed, TakenOver, TakenBack,
            ],
            ObjectKind::Disk => &[Crashed, LostPower, FailsReads, FailsWrites, Filled, Slowed, Rotted],
        }
    }
}

impl Object {
    fn kind(&self) -> ObjectKind {
        match self {
            Object::File(_) => ObjectKind::File,
            Object::Volume(_) => ObjectKind::Volume,
            Object::Mount(_) => ObjectKind::Mount,
            Object::Disk(_) => ObjectKind::Disk,
        }
    }
}

/// A set of events, with one bit for each.
type EventSet = u64;

/// The sequences of one run: for each kind of object and each event, the events that came before it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sequences(BTreeMap<ObjectKind, BTreeMap<u8, EventSet>>);

impl Sequences {
    /// Whether `later` has happened to an object of this kind at some time after `earlier`.
    pub fn has(&self, kind: ObjectKind, earlier: Event, later: Event) -> bool {
        let before = self.0.get(&kind).and_then(|events| events.get(&(later as u8)));
        before.is_some_and(|before| before >> earlier as u8 & 1 == 1)
    }
}

struct Recorder {
    /// All events of each object so far.
    pasts: BTreeMap<Object, EventSet>,
    sequences: Sequences,
}

impl Recorder {
    const fn new() -> Recorder {
        Recorder { pasts: BTreeMap::new(), sequences: Sequences(BTreeMap::new()) }
    }

    fn record(&mut self, object: Object, event: Event) {
        let kind = object.kind();
        if !kind.events().contains(&event) {
            return;
        }

        let past = self.pasts.entry(object).or_default();
        *self.sequences.0.entry(kind).or_default().entry(event as u8).or_default() |= *past;
        *past |= 1 << event as u8;
    }
}

static RECORDER: Mutex<Recorder> = Mutex::new(Recorder::new());

/// Records an event, unless it does not count for this kind of object.
pub fn record(object: Object, event: Event) {
    RECORDER.lock().record(object, event);
}

/// Gives a copy the past of its source, because it has the same content.
pub fn inherit(copy: Object, source: &Object) {
    let pasts = &mut RECORDER.lock().pasts;
    let past = pasts.get(source).copied().unwrap_or_default();
    *pasts.entry(copy).or_default() |= past;
}

/// The sequences of this run.
pub fn all() -> Sequences {
    RECORDER.lock().sequences.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_events_of_the_same_object_form_a_sequence() {
        let mut recorder = Recorder::new();
        recorder.record(Object::File(1), Event::Linked);
        recorder.record(Object::File(2), Event::Punched);
        recorder.record(Object::File(1), Event::Written);
        recorder.record(Object::File(1), Event::Truncated);

        let has = |earlier, later| recorder.sequences.has(ObjectKind::File, earlier, later);
        assert!(has(Event::Linked, Event::Truncated));
        assert!(!has(Event::Truncated, Event::Linked), "the order counts");
        assert!(!has(Event::Punched, Event::Written), "these are different files");
    }
}
