//! O25: the bucket is a sorted map, which the committed operations of gateways and mounts change
//! one by one. Each call of a gateway must fit a state that the map has had while the call ran, and
//! one ETag never names two contents. A lifecycle rule deletes only what it has found, below its
//! prefix and while the bucket has the rule, and no object that a gateway has stored within its age.
//!
//! Not checked: headers, tags and checksums; permissions; HTTP.

use super::files::text;
use super::{Model, Node, ROOT, Tree};
use crate::failure::{Oracle, violation};
use bytes::Bytes;
use mooseng_core::pb::{ConfigureOp, ObjectAction, ObjectOp, Origin, S3Setting};
use mooseng_core::posix::objects::settings;
use mooseng_objects::{Listing, Page};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The one bucket of a run.
pub const BUCKET: &str = "bucket";
/// The prefix of its lifecycle rule, and the counter of the objects that this has deleted.
pub const EXPIRING: &str = "old/";
pub const EXPIRED: &str = "objects expired";
pub(super) const ABOUT: &str = "user.s3";

/// The least time for which an object stays after the masters have named it.
const KEPT_MIN: Duration = Duration::from_secs(2);

/// The age of the lifecycle rule. An object's times are those at which its last operation left the
/// gateway.
pub fn expiry_age() -> Duration {
    KEPT_MIN + mooseng_client::commit_window()
}

/// An inode between two changes.
#[derive(Clone)]
pub struct Version(pub u64, pub Arc<Node>);

impl PartialEq for Version {
    fn eq(&self, other: &Version) -> bool {
        Arc::ptr_eq(&self.1, &other.1)
    }
}

impl Version {
    pub fn has(&self, bytes: &[u8]) -> bool {
        self.1.content.size() == bytes.len() as u64 && self.1.content.bytes() == bytes
    }
}

/// All states that the bucket has had.
#[derive(Default)]
pub struct Objects {
    states: Vec<BTreeMap<String, Version>>,
    etags: BTreeMap<String, Bytes>,
    /// The steady time at which a gateway has last stored each inode.
    stored_ns: BTreeMap<u64, u64>,
}

/// The extended attribute that the operation changes, and its value afterwards.
pub(super) fn configured(node: &Node, op: &ConfigureOp) -> (String, Option<Bytes>) {
    let name = op.setting().stored_xattr();
    let old = node.xattrs.get(&name).cloned().unwrap_or_default();
    (name, op.setting().stored_after(old, op.value.clone(), op.inode).unwrap_or_default())
}

impl Node {
    /// Its extended attributes without the settings of S3, which a clone lacks.
    pub(super) fn plain_xattrs(&self) -> BTreeMap<String, Bytes> {
        let shown =
            self.xattrs.iter().filter(|it| !settings::is_hidden(it.0.as_bytes(), self.is_dir));
        shown
            .map(|(name, value)| {
                (name.clone(), settings::for_mounts(name.as_bytes(), value.clone()))
            })
            .collect()
    }
}

impl Model {
    /// Carries out a change of a setting; `None` if it changes no inode.
    pub(super) fn configure(&mut self, op: &ConfigureOp) -> Option<String> {
        op.setting().is_stored().then(|| {
            let (name, value) = configured(self.now.tree.node(op.inode), op);
            self.set_xattr(op.inode, name, value)
        })
    }

    fn age(&self, ino: u64) -> Option<Duration> {
        let stored_ns = self.objects.stored_ns.get(&ino)?;
        Some(Duration::from_nanos(self.now.history.steady_ns - stored_ns))
    }

    /// Whether an object of a gateway has the age of the lifecycle rule.
    pub fn is_due(&self, ino: u64) -> bool {
        self.age(ino) >= Some(expiry_age())
    }

    fn vet_expiry(&self, op: &ObjectOp, found: u64, ino: u64) {
        let tree = &self.now.tree;
        let bucket = tree.find(ROOT, BUCKET);
        // O28 judges the buckets of the generator.
        if op.key.as_ref().is_some_and(|key| Some(key.bucket) != bucket) {
            return;
        }

        let paths = bucket.map(|bucket| tree.paths(bucket)).unwrap_or_default();
        let is_ruled = paths.into_iter().any(|it| it.1 == ino && it.0[1..].starts_with(EXPIRING));
        let has_rule = op.key.as_ref().is_none_or(|key| {
            tree.node(key.bucket).xattrs.contains_key(&S3Setting::Lifecycle.stored_xattr())
        });
        let age = self.age(ino);
        if found != ino || !is_ruled || !has_rule || age.is_some_and(|age| age < KEPT_MIN) {
            let story = self.last_operations(ino);
            violation(
                Oracle::Objects,
                format!(
                    "a rule that has found inode {found} deletes {ino} at the age {age:?}. {story}"
                ),
            );
        }
        crate::stats::count(EXPIRED);
    }

    /// Carries out a gateway's operation that has succeeded.
    pub(super) fn object(&mut self, session: u64, op: &ObjectOp) -> (u64, String) {
        let old = self.now.tree.find(op.parent, &text(&op.name));
        let about = Some(op.about.clone());
        if let Some((found, ino)) = op.unchanged.zip(old) {
            self.vet_expiry(op, found.inode, ino);
        }
        if matches!(op.action(), ObjectAction::Put | ObjectAction::Describe) {
            self.objects.stored_ns.insert(op.inode, self.now.history.steady_ns);
        }
        let owner = self.now.tree.node(op.parent).owner;
        let is_plain = |dir: &Node| dir.owner == owner && dir.xattrs.is_empty();
        match (op.action(), old.map(|ino| (ino, self.now.tree.node(ino)))) {
            (ObjectAction::Put, _) => {
                if let Some(old) = old {
                    let (_, what) = self.remove_key(op, old);
                    self.record(old, session, &what);
                }
                self.now.tree.change(op.inode).origin =
                    if op.is_part { Origin::Upload } else { Origin::Unspecified };
                self.set_xattr(op.inode, ABOUT.to_owned(), about);
                (op.inode, self.add_name(op.parent, &op.name, op.inode))
            }
            (ObjectAction::PutFolder, Some((dir, _))) => {
                self.now.tree.change(dir).is_folder = true;
                (dir, self.set_xattr(dir, ABOUT.to_owned(), about))
            }
            (ObjectAction::Describe, Some((file, _))) if file == op.inode => {
                (file, self.set_xattr(file, ABOUT.to_owned(), about))
            }
            (ObjectAction::Describe, _) => self.wrong(op.inode, "a gateway describes another file"),
            (ObjectAction::DeleteFolder, Some((dir, node))) if !node.entries.is_empty() => {
                self.now.tree.change(dir).is_folder = false;
                (dir, "deletes the folder's object".to_owned())
            }
            (ObjectAction::Prune, Some((dir, node)))
                if node.is_folder
                    || (node.origin == Origin::Unspecified
                        && !op.ends_bucket
                        && !(op.prunes_plain && is_plain(node)))
                    || !node.entries.is_empty() =>
            {
                self.wrong(
                    dir,
                    "a gateway prunes a directory that it has not made, or that is in use",
                )
            }
            (_, Some((old, _))) => self.remove_key(op, old),
            (_, None) => self.wrong(op.parent, &format!("{op:?} succeeds without a name")),
        }
    }

    fn remove_key(&mut self, op: &ObjectOp, ino: u64) -> (u64, String) {
        match self.now.tree.node(ino).origin {
            Origin::Upload => {
                (self.take_name(op.parent, &op.name), "removes it from the uploads".to_owned())
            }
            _ => self.remove_name(op.parent, &op.name, None),
        }
    }
}

impl Objects {
    /// Notes the state after an operation.
    pub(super) fn follow(&mut self, tree: &Tree) {
        let Some(bucket) = tree.find(ROOT, BUCKET) else { return };
        let mut state = BTreeMap::new();
        for (path, ino) in
            tree.paths(bucket).into_iter().filter(|it| !it.0.starts_with("/.mooseng-uploads"))
        {
            let node = &tree.nodes[&ino];
            if !node.is_dir
                || node.is_folder
                || (node.entries.is_empty() && node.origin == Origin::Unspecified)
            {
                state.insert(
                    [&path[1..], if node.is_dir { "/" } else { "" }].concat(),
                    Version(ino, node.clone()),
                );
            }
        }
        if self.states.last() != Some(&state) {
            self.states.push(state);
        }
    }

    /// The number of the present state.
    pub fn now(&self) -> usize {
        self.states.len().saturating_sub(1)
    }

    /// What the key has led to in each state from this one on.
    pub fn since(&self, from: usize, key: &str) -> Vec<Option<Version>> {
        self.states[from..].iter().map(|state| state.get(key).cloned()).collect()
    }

    /// Notes that a gateway has given this ETag to these bytes.
    pub fn tagged(&mut self, etag: &str, bytes: &Bytes) {
        if self.etags.entry(etag.to_owned()).or_insert_with(|| bytes.clone()) != bytes {
            violation(Oracle::Objects, format!("the ETag {etag} names two contents"));
        }
    }

    /// A page has each key that was there from this state on, and none that never was. So it is
    /// exact while nothing changes.
    pub fn vet_page(&self, from: usize, listing: Listing<'_>, page: &Page) -> Result<(), String> {
        let entry = |key: &String| {
            let rest = key
                .strip_prefix(listing.prefix)?
                .split_once(listing.delimiter)
                .filter(|_| !listing.delimiter.is_empty());
            let shown = rest.map_or(key.clone(), |(before, _)| {
                [listing.prefix, before, listing.delimiter].concat()
            });
            (&shown[..] > listing.after).then_some((shown, rest.is_some()))
        };
        let states = &self.states[from..];
        let possible =
            BTreeSet::from_iter(states.iter().flat_map(BTreeMap::keys).filter_map(entry));
        let mut certain = states[0]
            .keys()
            .filter(|key| states.iter().all(|it| it.contains_key(*key)))
            .filter_map(entry);
        let found =
            Vec::from_iter(page.entries.iter().map(|it| (it.key.clone(), it.etag.is_empty())));
        let has_etag = |it: &mooseng_core::pb::KeyEntry| {
            let fits = |was: &Version| {
                self.etags.get(&it.etag).is_none_or(|bytes| was.has(bytes))
                    && was.1.content.size() == it.size
            };
            it.etag.is_empty() || self.since(from, &it.key).iter().flatten().any(fits)
        };
        let is_right = found.is_sorted_by(|one, next| one.0 < next.0)
            && (found.len() == listing.limit
                || (found.len() < listing.limit && !page.is_truncated))
            && found.iter().all(|it| possible.contains(it))
            && certain
                .all(|it| found.contains(&it) || (page.is_truncated && Some(&it) > found.last()))
            && page.entries.iter().all(has_etag);
        if is_right {
            Ok(())
        } else {
            Err(format!("{listing:?} gives {page:?}, and the bucket has had {possible:?}"))
        }
    }
}
