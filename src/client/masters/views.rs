//! Gives the inodes of snapshots numbers of their own, so that caches and kernel take them for
//! other inodes than the present ones (invariant X5).
//!
//! A *view* is a snapshot, entered by one directory's `.snapshots`. Each has its own numbers, so no
//! directory has two paths in the kernel. The trash has a view for each user, because the masters
//! show each user other names. A number has [`InodeId::PAST_BITS`], the number of its view, and the
//! low bits of the masters' id.

use crate::masters::caller::Person;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Attr, query::Query, query_result::Result as Found};
use mooseng_core::posix::{rights::Guarded, trash};
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// So many bits of an id are part of the number. The others are part of the view.
const LOW_BITS: u32 = LOW.count_ones();
const LOW: u64 = InodeId::KEPT_IN_PAST;
/// So many bits of a view's number lie below the lower one of [`InodeId::PAST_BITS`].
const SPLIT: u32 = InodeId::PAST_BITS.trailing_zeros() - LOW_BITS;
/// Most views. The kernel does not tell when it needs one no more, so they stay until the unmount.
const VIEWS_MAX: usize = 1 << 20;

/// An inode as the masters know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Past {
    /// 0 stands for the directory `.snapshots` itself.
    pub snapshot: u64,
    /// The directory whose `.snapshots` was entered; 0 for that itself.
    top: u64,
    /// The masters' id.
    pub inode: u64,
    /// The one of [`PAST_DIRS`](mooseng_core::posix::PAST_DIRS) through which the way has led.
    pub door: &'static str,
    /// The number of the user who has entered the trash; 0 for root, and in snapshots.
    user: usize,
}

#[derive(Default)]
struct State {
    /// By their numbers, with only the high bits of `inode`.
    views: Vec<Past>,
    numbers: BTreeMap<Past, u64>,
    /// For the top directory of a view: those above it at that time that not all users could
    /// search.
    above: BTreeMap<InodeId, Arc<[Guarded]>>,
    /// Those who have entered a trash. The first one has the number 1.
    users: Vec<Person>,
    /// The number of the first view.
    first: u64,
    recorder: Option<Recorder>,
}

/// Gets each new view and user before the kernel can know its number.
pub type Recorder = Box<dyn FnMut(&pb::Handover) + Send>;

impl From<&Past> for pb::HandedView {
    fn from(&Past { snapshot, top, inode, door, user }: &Past) -> pb::HandedView {
        pb::HandedView { snapshot, top, inode, door: door.to_owned(), user: user as u64 }
    }
}

impl From<Person> for pb::HandedUser {
    fn from(Person { uid, groups }: Person) -> pb::HandedUser {
        pb::HandedUser { uid, groups }
    }
}

impl State {
    fn hand_over(&self, to: &mut pb::Handover) {
        to.first_view = Some(self.first);
        to.views.extend(self.views.iter().map(pb::HandedView::from));
        to.users.extend(self.users.iter().cloned().map(pb::HandedUser::from));
    }
}

/// The views of one mount.
#[derive(Default)]
pub struct Views(Mutex<State>);

impl Views {
    /// Chooses numbers far from those of the mount's processes that have crashed, which the kernel
    /// may still use.
    pub fn follow_crashes(&self, crashes: u32) {
        self.0.lock().first = (crashes.reverse_bits() >> (u32::BITS - VIEWS_MAX.ilog2())).into();
    }

    /// Adds the views to what a successor gets.
    pub fn hand_over(&self, to: &mut pb::Handover) {
        self.0.lock().hand_over(to);
    }

    /// Gives the recorder all views now, and each later one. Merged, these messages are what
    /// [`Views::take_over`] needs after a crash (invariant J3).
    pub fn record(&self, mut recorder: Recorder) {
        let mut all = pb::Handover::default();
        let mut state = self.0.lock();
        state.hand_over(&mut all);
        recorder(&all);
        state.recorder = Some(recorder);
    }

    /// Gives the views of a predecessor their numbers again. There must be none yet.
    pub fn take_over(&self, from: &pb::Handover) {
        if let Some(first) = from.first_view {
            self.0.lock().first = first;
        }
        for &pb::HandedView { snapshot, top, inode, ref door, user } in &from.views {
            let door = mooseng_core::posix::PAST_DIRS
                .into_iter()
                .find(|it| it == door)
                .unwrap_or_default();
            let _ = self.number(Past { snapshot, top, inode, door, user: user as usize });
        }
        let users =
            from.users.iter().cloned().map(|pb::HandedUser { uid, groups }| Person { uid, groups });
        self.0.lock().users.extend(users);
    }

    /// What a number stands for. ESTALE if this mount has not given it.
    pub fn past(&self, id: InodeId) -> Result<Past, Errno> {
        let bits = (id.get() ^ InodeId::PAST_BITS) >> LOW_BITS;
        let number = ((bits >> (SPLIT + 1)) << SPLIT) | (bits % (1 << SPLIT));
        let state = self.0.lock();
        let view = *state.views.get((number ^ state.first) as usize).ok_or(Errno::ESTALE)?;
        Ok(Past { inode: view.inode | (id.get() & LOW), ..view })
    }

    /// The number of the directory's `.snapshots`.
    pub fn snapshots_in(&self, dir: u64, door: &'static str) -> Result<u64, Errno> {
        self.number(Past { snapshot: 0, top: 0, inode: dir, door, user: 0 })
    }

    /// The number of the top of a trash for this user.
    pub fn for_user(&self, top: Past, user: Person) -> Result<InodeId, Errno> {
        let users = |State { users, recorder, .. }: &mut State| {
            1 + users.iter().position(|known| *known == user).unwrap_or_else(|| {
                if let Some(record) = recorder {
                    record(&pb::Handover {
                        users: vec![user.clone().into()],
                        ..Default::default()
                    });
                }
                users.push(user.clone());
                users.len() - 1
            })
        };
        let user = users(&mut self.0.lock());
        self.number(Past { user, ..top }).map(InodeId)
    }

    /// The user for whom the masters must answer about this inode.
    pub fn viewer(&self, past: Past) -> Option<pb::Viewer> {
        let Person { uid, groups } = self.0.lock().users.get(past.user.checked_sub(1)?)?.clone();
        Some(pb::Viewer { uid, groups, top: past.top })
    }

    /// Whether this is a directory `.snapshots`.
    pub fn lists_snapshots(&self, id: InodeId) -> bool {
        id.is_past() && self.past(id).is_ok_and(|past| past.snapshot == 0)
    }

    /// Whether the inode lies in a snapshot, and so loses no name until all of that is deleted.
    pub fn is_in_snapshot(&self, id: InodeId) -> bool {
        id.is_past() && self.past(id).is_ok_and(|it| ![0, trash::SNAPSHOT].contains(&it.snapshot))
    }

    /// The closed directories above the top of a view; `None` until the masters have answered a
    /// lookup of it.
    pub fn above(&self, top: InodeId) -> Option<Arc<[Guarded]>> {
        self.0.lock().above.get(&top).cloned()
    }

    fn number(&self, past: Past) -> Result<u64, Errno> {
        let view = Past { inode: past.inode & !LOW, ..past };
        let State { views, numbers, first, recorder, .. } = &mut *self.0.lock();
        let number = *first
            ^ match numbers.entry(view) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(_) if views.len() >= VIEWS_MAX => {
                    tracing::warn!(
                        "this mount reached its limit of {VIEWS_MAX} directory snapshots: unmount \
                         and mount it again to access more"
                    );
                    return Err(Errno::EOVERFLOW);
                }
                Entry::Vacant(new) => {
                    if let Some(record) = recorder {
                        record(&pb::Handover { views: vec![(&view).into()], ..Default::default() });
                    }
                    views.push(view);
                    *new.insert(views.len() as u64 - 1)
                }
            };
        let bits = ((number >> SPLIT) << (SPLIT + 1)) | (number % (1 << SPLIT));
        Ok(InodeId::PAST_BITS | bits << LOW_BITS | (past.inode & LOW))
    }

    /// Gives a query about an inode of a snapshot the masters' id, and returns what its number has
    /// stood for.
    pub fn translate(&self, query: &mut Query) -> Result<Option<Past>, Errno> {
        let id = match query {
            Query::Lookup(query) => &mut query.parent,
            Query::Getattr(query) => &mut query.inode,
            Query::Readdir(query) => &mut query.inode,
            Query::Readlink(query) => &mut query.inode,
            Query::Extents(query) => &mut query.inode,
            Query::Getxattr(query) => &mut query.inode,
            Query::Listxattr(query) => &mut query.inode,
            Query::Object(query) => &mut query.inode,
            Query::Keys(query) => &mut query.inode,
            Query::AccessKey(_)
            | Query::SigningKey(_)
            | Query::Changes(_)
            | Query::Lock(_)
            | Query::Statfs(_)
            | Query::Chunks(_)
            | Query::Classes(_) => {
                return Ok(None);
            }
        };
        let past = InodeId(*id).is_past().then(|| self.past(InodeId(*id))).transpose()?;
        *id = past.map_or(*id, |past| past.inode);
        Ok(past)
    }

    /// Gives the inodes in the answer to a query about `asked` their numbers.
    pub fn renumber(&self, asked: Past, result: &mut pb::QueryResult) -> Result<(), Errno> {
        // Older masters answer about the present.
        let found = result.snapshot.ok_or(Errno::ESTALE)?;
        // An inode that the answer has found in a snapshot. In `.snapshots` that is the top of
        // another view.
        let below = |snapshot, inode| match asked.snapshot {
            0 if snapshot != 0 => self.number(Past { snapshot, top: inode, inode, ..asked }),
            _ => self.number(Past { inode, ..asked }),
        };
        let renumbered =
            |snapshot, attr: &mut Attr| below(snapshot, attr.inode).map(|id| attr.inode = id);
        result.dir.iter_mut().try_for_each(|dir| renumbered(0, dir))?;
        match &mut result.result {
            Some(Found::Attr(attr)) => {
                renumbered(found, attr)?;
                if found != asked.snapshot {
                    let guarded = |row: pb::InodeRow| Guarded {
                        attr: row.attr.unwrap_or_default(),
                        acl: row.acl,
                    };
                    self.0
                        .lock()
                        .above
                        .insert(InodeId(attr.inode), result.above.drain(..).map(guarded).collect());
                }
            }
            Some(Found::Extents(extents)) => {
                extents.attr.iter_mut().try_for_each(|attr| renumbered(0, attr))?
            }
            Some(Found::Object(found)) => {
                found.attr.iter_mut().try_for_each(|attr| renumbered(0, attr))?
            }
            Some(Found::Readdir(page)) => {
                for entry in &mut page.entries {
                    entry.inode = below(entry.cookie.saturating_sub(2), entry.inode)?;
                    entry.attr.iter_mut().for_each(|attr| attr.inode = entry.inode);
                }
                page.parent = match asked.snapshot {
                    0 => asked.inode,
                    _ if asked.inode == asked.top => self.snapshots_in(asked.top, asked.door)?,
                    _ => below(0, page.parent)?,
                };
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_views_keep_their_numbers_through_crashes() {
        use prost::Message;
        let recorded = Arc::new(Mutex::new(Vec::new()));
        let mut given = Vec::new();
        for crashes in 0..3 {
            let views = Views::default();
            views.follow_crashes(crashes);
            let before = std::mem::take(&mut *recorded.lock());
            views.take_over(&pb::Handover::decode(&before[..]).unwrap());
            let file = recorded.clone();
            views.record(Box::new(move |new| file.lock().extend(new.encode_to_vec())));
            let door = mooseng_core::posix::SNAPSHOTS_DIR;
            let top = Past { snapshot: crashes.into(), top: 5, inode: 5, door, user: 0 };
            let id = views.for_user(top, Person { uid: crashes, groups: Vec::new() }).unwrap();
            given.push((id, crashes));
            for (id, then) in &given {
                let past = views.past(*id).unwrap();
                assert_eq!(
                    (past.snapshot, views.viewer(past).unwrap().uid),
                    ((*then).into(), *then)
                );
            }
        }
    }

    #[test]
    fn numbers_are_exact_as_floats_and_differ_from_the_ids_of_all_epochs() {
        let views = Views::default();
        for dir in (0..2_000).map(|nth| (nth << 40) + LOW - nth) {
            let id = InodeId(views.snapshots_in(dir, "").unwrap());
            assert!(id.is_past() && id.get() < 1 << 53);
            assert_eq!(views.past(id).unwrap().inode, dir);
        }
        const { assert!(LOW_BITS + 1 + VIEWS_MAX.ilog2() == 52) };
        assert!((0..1 << 16).all(|epoch| !InodeId((epoch << 40) + (1 << 38)).is_past()));
    }
}
