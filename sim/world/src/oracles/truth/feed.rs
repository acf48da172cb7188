//! O30: a reader of a feed gets the changes below its directory that follow from the log, each once
//! and in order, with the paths of their time (invariant X16). A gap needs a cause.
//!
//! The model knows nothing of pages and serial numbers. It lists all changes, and keeps for each reader
//! the places in that list which fit all that the reader has got.
//!
//! Not checked: times; the order among the names of one file.

use super::files::{EXCHANGE, text};
use super::{Model, ROOT, Tree};
use mooseng::fs::{Change, ChangeKind};
use mooseng_core::pb::{self, ObjectAction, op::Op};
use std::collections::BTreeSet;

/// A feed has a change of a file under so many of its names.
const NAMES_MAX: usize = 8;
/// No run fills a feed of this size, bytes.
pub const ROOMY: u64 = 1 << 30;

/// The inodes from the root down to a name, each with its name.
type Way = Vec<(u64, String)>;

/// One change.
#[derive(Clone, Debug)]
struct Happened {
    kind: ChangeKind,
    ino: u64,
    /// `None` for a directory.
    size: Option<u64>,
    user: Option<u32>,
    host: String,
    /// The change appears once for each of these.
    ways: Vec<Way>,
    old_way: Way,
}

/// All changes since the first feed was switched on.
#[derive(Default)]
pub struct Feeds {
    changes: Vec<Happened>,
    /// How often an administrator has switched a feed, or set its size.
    switches: u32,
    was_small: bool,
}

/// Where a reader may be.
#[derive(Clone, Debug)]
pub struct Place {
    top: u64,
    possible: BTreeSet<Position>,
    switches: u32,
}

/// One place in the list of changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// The number of the next change.
    at: usize,
    /// The paths under which the reader has had that change.
    had: Vec<Option<String>>,
    /// A gap may have taken the first paths of that change.
    follows_gap: bool,
}

impl Position {
    fn before(at: usize) -> Position {
        Position { at, had: Vec::new(), follows_gap: false }
    }
}

fn ways_to(tree: &Tree, ino: u64) -> Vec<Way> {
    let mut found = Vec::new();
    let mut open = vec![vec![(ROOT, String::new())]];
    while let Some(way) = open.pop() {
        let (last, _) = way[way.len() - 1];
        let below = tree.node(last).entries.iter();
        let wanted = below.filter(|(_, it)| **it == ino || tree.node(**it).is_dir);
        open.extend(wanted.map(|(name, it)| [&way[..], &[(*it, name.clone())]].concat()));
        found.extend((last == ino).then_some(way));
    }
    found
}

/// The path below `top`; `None` if the way does not lead through it.
fn path(way: &Way, top: u64) -> Option<String> {
    let below = &way[way.iter().position(|(ino, _)| *ino == top)? + 1..];
    Some(Vec::from_iter(below.iter().map(|(_, name)| &name[..])).join("/"))
}

impl Happened {
    /// The new paths under which the reader of `top` gets it.
    fn paths(&self, top: u64) -> Vec<Option<String>> {
        let has_left = path(&self.old_way, top).is_some();
        let all = self.ways.iter().map(|way| path(way, top));
        all.filter(|path| path.is_some() || has_left).collect()
    }
}

impl Model {
    /// Notes the changes that an operation has made to the tree `before`.
    pub(super) fn feed(&mut self, session: u64, (op, kind): (&pb::Op, &Op), before: &Tree) {
        use ChangeKind::*;
        let tree = &self.now.tree;
        let way =
            |dir, name: &[u8], ino| [ways_to(tree, dir).concat(), vec![(ino, text(name))]].concat();
        let old = |dir, name: &[u8]| before.find(dir, &text(name)).unwrap_or_default();
        let named = |kind, dir, name: &[u8], ino| (kind, ino, vec![way(dir, name, ino)], vec![]);
        let removed = |dir, name: &[u8]| named(Remove, dir, name, old(dir, name));
        let changed = |kind, ino| (kind, ino, ways_to(tree, ino), vec![]);
        let all = match kind {
            Op::Create(it) if !it.nameless => vec![named(Create, it.parent, &it.name, it.inode)],
            Op::Link(it) => vec![named(Create, it.parent, &it.name, it.inode)],
            Op::Unlink(it) => vec![removed(it.parent, &it.name)],
            Op::Rmdir(it) => vec![removed(it.parent, &it.name)],
            Op::Rename(it) if old(it.parent, &it.name) != old(it.new_parent, &it.new_name) => {
                let ino = old(it.parent, &it.name);
                let kind = if it.flags == EXCHANGE { Exchange } else { Rename };
                let new = way(it.new_parent, &it.new_name, ino);
                vec![(kind, ino, vec![new], way(it.parent, &it.name, ino))]
            }
            Op::Object(it) => match tree.find(it.parent, &text(&it.name)) {
                None => vec![removed(it.parent, &it.name)],
                Some(ino) if it.action() == ObjectAction::Put => {
                    [Create, Close].map(|kind| named(kind, it.parent, &it.name, ino)).into()
                }
                Some(ino) => vec![changed(Attrib, ino)],
            },
            Op::Commit(pb::CommitOp { inode, .. })
            | Op::Clone(pb::CloneOp { inode, .. })
            | Op::Setattr(pb::SetattrOp { inode, size: Some(_), .. }) => {
                vec![changed(Write, *inode)]
            }
            Op::Setattr(pb::SetattrOp { inode, .. })
            | Op::Setxattr(pb::SetxattrOp { inode, .. })
            | Op::Removexattr(pb::RemovexattrOp { inode, .. })
            | Op::SetAcl(pb::SetAclOp { inode, .. }) => vec![changed(Attrib, *inode)],
            Op::Configure(it) if it.setting().is_stored() => {
                vec![changed(Attrib, it.inode)]
            }
            Op::Close(it) => vec![changed(Close, it.inode)],
            _ => vec![],
        };
        for (kind, ino, ways, old_way) in all {
            let node = tree.node(ino);
            let size = (!node.is_dir).then(|| node.content.size() + node.target.len() as u64);
            let host = self.now.sessions[&session].host.clone();
            let user = op.user;
            self.feeds.changes.push(Happened { kind, ino, size, user, host, ways, old_way });
        }
    }
}

impl Feeds {
    pub(super) fn obey(&mut self, command: &pb::FeedCmd) {
        if let Some(pb::feed_cmd::Kind::BytesMax(bytes)) = command.kind {
            self.switches += 1;
            self.was_small |= (1..ROOMY).contains(&bytes);
        }
    }

    pub(super) fn are_used(&self) -> bool {
        self.switches > 0
    }

    /// The number of changes so far.
    pub fn count(&self) -> usize {
        self.changes.len()
    }

    /// The place of a reader of the directory `top` that has begun since these numbers of changes and
    /// switches.
    pub fn place(&self, top: u64, (since, switches): (usize, u32)) -> Place {
        let possible = (since..=self.count()).map(Position::before).collect();
        Place { top, possible, switches }
    }

    /// The number of commands about feeds so far.
    pub fn switches(&self) -> u32 {
        self.switches
    }

    /// The places from this one on at which nothing that the reader must get lies in between.
    fn onwards(&self, top: u64, mut from: Position) -> Vec<Position> {
        let mut all = vec![from.clone()];
        let may_pass = |it: &Happened, from: &Position| {
            from.follows_gap || it.ways.len() > NAMES_MAX || it.paths(top).len() == from.had.len()
        };
        while self.changes.get(from.at).is_some_and(|it| may_pass(it, &from)) {
            from = Position::before(from.at + 1);
            all.push(from.clone());
        }
        all
    }

    /// Moves a reader past the change that it has got.
    pub fn vet(&self, place: &mut Place, found: &Change) -> Result<(), String> {
        let top = place.top;
        let first = place.possible.first().map_or(0, |it| it.at);
        if found.kind() == ChangeKind::Gap {
            let has_cause = self.was_small || self.switches > place.switches;
            let after_gap = |at| Position { follows_gap: true, ..Position::before(at) };
            place.possible = (first..=self.count()).map(after_gap).collect();
            return if has_cause { Ok(()) } else { Err("it gets a gap without a cause".into()) };
        }
        let shown = |path: Option<&std::path::Path>| path.map(|it| it.display().to_string());
        let new = shown(found.path());
        let fits = |Position { at, had, .. }: &Position| {
            self.changes.get(*at).is_some_and(|it| {
                (it.kind, it.ino, it.user) == (found.kind(), found.ino(), found.user())
                    && it.host == found.host()
                    && it.size.is_none_or(|size| size == found.size())
                    && path(&it.old_way, top) == shown(found.old_path())
                    && it.paths(top).contains(&new)
                    && !had.contains(&new)
            })
        };
        let reached = place.possible.iter().flat_map(|it| self.onwards(top, it.clone()));
        let next = reached.filter(fits).map(|mut it| {
            it.had.push(new.clone());
            it
        });
        let next = BTreeSet::from_iter(next);
        if next.is_empty() {
            return Err(format!(
                "it gets {found:?}, but {}",
                self.missing(place).unwrap_or_default()
            ));
        }
        place.possible = next;
        Ok(())
    }

    /// What the reader must get next; `None` if it may have had all.
    pub fn missing(&self, place: &Place) -> Option<String> {
        let ends = place.possible.iter().filter_map(|it| self.onwards(place.top, it.clone()).pop());
        let next = self.changes.get(ends.map(|it| it.at).max()?)?;
        Some(format!("the next change below {} is {next:?}", place.top))
    }
}
