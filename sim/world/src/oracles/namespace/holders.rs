//! O16: which session holds which inode, rebuilt from the log by a second implementation of the
//! rules for leases.
//!
//! - A session holds an inode until it gives the inode back or ends. Meanwhile the masters refuse
//!   operations and queries of other sessions that need the inode's names, content or attributes.
//!   They refuse none because of an inode that is free.
//! - While a mount without support for leases is connected, a session gets new leases only on
//!   inodes that it creates in directories that it already holds.

use crate::failure::{Oracle, violation};
use crate::stats;
use mooseng_core::errno::Errno;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, FileKind};
use mooseng_core::posix::Feature;
use mooseng_proptests::ModelFs;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// Errors that tell something about the names in a directory.
const ON_NAMES: [Errno; 3] = [Errno::ENOENT, Errno::EEXIST, Errno::ENOTEMPTY];

/// The flag of a rename that exchanges two names.
const EXCHANGE: u32 = 2;

/// The leases of all open sessions.
#[derive(Default)]
pub struct Holders {
    /// Open sessions, and whether their clients know leases.
    open: BTreeMap<u64, bool>,
    /// The holder of each inode. An entry stays after its session has ended, but no longer counts.
    holders: BTreeMap<u64, u64>,
}

impl Holders {
    pub fn begin(&mut self, session: u64, knows_leases: bool) {
        self.open.insert(session, knows_leases);
    }

    pub fn resume(&mut self, session: u64, old: &pb::Resumption) {
        self.begin(session, true);
        for inode in old.held.iter().chain(&old.held_if_any) {
            let holder = self.holders.get_mut(inode).filter(|holder| **holder == old.session);
            holder.into_iter().for_each(|holder| *holder = session);
        }
    }

    pub fn end(&mut self, session: u64) {
        self.open.remove(&session);
    }

    /// Whether sessions can get leases now.
    pub fn are_given(&self) -> bool {
        self.open.values().all(|knows| *knows)
    }

    /// The session that holds the inode, if it is another one than `asker`.
    fn other(&self, inode: u64, asker: u64) -> Option<u64> {
        let holder = *self.holders.get(&inode)?;
        (holder != asker && self.open.contains_key(&holder)).then_some(holder)
    }

    /// Checks the result of an operation that needs these inodes. Returns whether it was refused,
    /// so that it has changed nothing.
    pub fn check(&self, asker: u64, op: &Op, needs: &[u64], result: &pb::OpResult) -> bool {
        self.check_answer(asker, op, needs, (result.errno, result.held))
    }

    /// Checks the answer to a query.
    pub fn check_query(
        &self,
        asker: u64,
        query: &Query,
        fs: &ModelFs,
        found: &pb::QueryResult,
    ) -> bool {
        // Session 0 is an administrator or a mount of an older version. No inode is held while such
        // a mount is served.
        if asker == 0 {
            return false;
        }
        let mut needs = needed_by_query(fs, query);
        if let Some(Found::Readdir(page)) = &found.result {
            let with_attr = page.entries.iter().filter(|entry| entry.attr.is_some());
            needs.extend(with_attr.map(|entry| entry.inode));
        }
        if let (Query::Readdir(_), true) = (query, found.held > 0) {
            needs.extend(found.also_held.iter().chain([&found.held]));
        }
        self.check_answer(asker, query, &needs, (found.errno, found.held))
    }

    fn check_answer(
        &self,
        asker: u64,
        asked: &impl Debug,
        needs: &[u64],
        (errno, held): (i32, u64),
    ) -> bool {
        let others = needs.iter().filter_map(|inode| Some((*inode, self.other(*inode, asker)?)));
        let others: BTreeMap<u64, u64> = others.collect();
        if held > 0 {
            stats::count("O16 refusals of held inodes checked");
            if errno != Errno::EAGAIN.get() || !others.contains_key(&held) {
                let why = format!("inode {held} is held; those that are held: {others:?}");
                let what = format!("{asked:?} of session {asker}");
                violation(
                    Oracle::ExclusiveLeases,
                    format!("{what} is refused with errno {errno}, because {why}"),
                );
            }
            return true;
        }
        // An error in `ON_NAMES` reveals names in the first inode of `needs`, which the masters
        // examine first.
        let tells = ON_NAMES.map(Errno::get).contains(&errno)
            && needs.first().is_some_and(|i| others.contains_key(i));
        if (errno == 0 && !others.is_empty()) || tells {
            let why = format!("although other sessions hold {others:?}");
            let what = format!("{asked:?} of session {asker}");
            violation(
                Oracle::ExclusiveLeases,
                format!("{what} is answered with errno {errno}, {why}"),
            );
        }
        false
    }

    /// Updates the leases after a successful operation. `gone` is the inode, if any, that the
    /// operation has left without a name and that the session has not pinned.
    pub fn take(&mut self, session: u64, op: &Op, result: &pb::OpResult, gone: Option<u64>) {
        let wanted = match op {
            Op::Create(op) if op.hold => Some(op.inode),
            Op::Hold(op) => Some(op.inode),
            _ => None,
        };
        let holds_parent =
            matches!(op, Op::Create(op) if self.holders.get(&op.parent) == Some(&session));
        if result.holds != (wanted.is_some() && (self.are_given() || holds_parent)) {
            let open = &self.open;
            let what =
                format!("{op:?} of session {session} is answered with holds: {}", result.holds);
            violation(
                Oracle::ExclusiveLeases,
                format!("{what}; open sessions, and whether they know leases: {open:?}"),
            );
        }
        if let Some(inode) = wanted.filter(|_| result.holds) {
            stats::count("O16 leases given");
            self.holders.insert(inode, session);
        }
        let released = if let Op::Release(op) = op { op.inodes.as_slice() } else { &[] };
        for inode in released.iter().copied().chain(gone) {
            if self.holders.get(&inode) == Some(&session) {
                self.holders.remove(&inode);
            }
        }
    }
}

/// The inode of this name, if it is a directory.
fn directory(fs: &ModelFs, dir: u64, name: &[u8]) -> Option<u64> {
    let kind = |ino: &u64| fs.nodes().get(ino).map(|node| node.kind);
    entry(fs, dir, name).filter(|ino| kind(ino) == Some(FileKind::Directory))
}

fn entry(fs: &ModelFs, dir: u64, name: &[u8]) -> Option<u64> {
    fs.nodes().get(&dir)?.entries.get(name).copied()
}

/// The inodes whose names, content or attributes an operation needs. Removing a file's name does
/// not need the file. Giving it a new name does, because its holder must commit its content first.
pub fn needed(fs: &ModelFs, op: &Op) -> Vec<u64> {
    let all = match op {
        Op::Lock(op) if Feature::LocalLocks.is_in(fs.rules) => {
            [op.lock.map(|lock| lock.inode), None, None, None]
        }
        Op::SetLocks(op) => [Some(op.inode), None, None, None],
        Op::Create(op) => [Some(op.parent), entry(fs, op.parent, &op.name), None, None],
        Op::Link(op) => [Some(op.parent), Some(op.inode), None, None],
        Op::Unlink(op) => [Some(op.parent), None, None, None],
        Op::Rmdir(op) => [Some(op.parent), directory(fs, op.parent, &op.name), None, None],
        Op::Rename(op) => [
            Some(op.parent),
            Some(op.new_parent),
            entry(fs, op.parent, &op.name),
            if op.flags == EXCHANGE {
                entry(fs, op.new_parent, &op.new_name)
            } else {
                directory(fs, op.new_parent, &op.new_name)
            },
        ],
        Op::Setattr(op) => [Some(op.inode), None, None, None],
        Op::Commit(op) => [Some(op.inode), None, None, None],
        Op::Clone(op) => [Some(op.inode), Some(op.source), None, None],
        Op::Setxattr(op) => [Some(op.inode), None, None, None],
        Op::Removexattr(op) => [Some(op.inode), None, None, None],
        Op::SetAcl(op) => [Some(op.inode), None, None, None],
        Op::Hold(op) => [Some(op.inode), None, None, None],
        Op::MakeVolume(op) => [Some(op.inode), None, None, None],
        Op::Pin(_) | Op::Unpin(_) | Op::Lock(_) | Op::Unlock(_) | Op::Release(_) => [None; 4],
        Op::Rewrite(_) | Op::Discard(_) | Op::Object(_) | Op::Close(_) => [None; 4],
        Op::Configure(_) => [None; 4],
        Op::Reserve(_) | Op::AllocInodes(_) | Op::SealOwn(_) | Op::Refused(_) => [None; 4],
    };
    all.into_iter().flatten().collect()
}

/// The inode that the session's client forgets if this operation leaves it without a name.
pub fn left_by(fs: &ModelFs, op: &Op) -> Option<u64> {
    match op {
        Op::Unlink(op) if !op.pin => entry(fs, op.parent, &op.name),
        Op::Rmdir(op) => entry(fs, op.parent, &op.name),
        Op::Rename(op) if !op.pin_victim => entry(fs, op.new_parent, &op.new_name),
        Op::Unpin(op) => Some(op.inode),
        _ => None,
    }
}

fn needed_by_query(fs: &ModelFs, query: &Query) -> Vec<u64> {
    match query {
        Query::Lookup(q) => {
            let found = match q.name.as_ref() {
                b".." => fs.parent_of(q.parent),
                name => entry(fs, q.parent, name),
            };
            [q.parent].into_iter().chain(found).collect()
        }
        Query::Getattr(q) => vec![q.inode],
        Query::Readdir(q) => vec![q.inode],
        Query::Readlink(q) => vec![q.inode],
        Query::Extents(q) => vec![q.inode],
        Query::Getxattr(q) => vec![q.inode],
        Query::Listxattr(q) => vec![q.inode],
        Query::Lock(q) if q.request == 0 && Feature::LocalLocks.is_in(fs.rules) => {
            q.lock.iter().map(|lock| lock.inode).collect()
        }
        Query::Statfs(_) | Query::Chunks(_) | Query::Classes(_) | Query::Lock(_) => vec![],
        Query::Object(_)
        | Query::Keys(_)
        | Query::AccessKey(_)
        | Query::SigningKey(_)
        | Query::Changes(_) => vec![],
    }
}
