//! Replays the committed log through the model filesystem, which shares no code with the state
//! machine.

use super::compare::{Expect, Expected, agree};
use super::holders::{Holders, left_by, needed};
use crate::oracles::linear::Model;
use crate::stats;
use mooseng_core::errno::Errno;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, FileKind};
use mooseng_core::posix::Feature;
use mooseng_proptests::{FsOp, FsOut, ModelFs, Stat};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A step of the replay: something that happens to the namespace, or a query.
#[derive(Clone, Debug, PartialEq)]
pub enum Act {
    /// The cluster is founded.
    Init,
    /// The time of the command whose effects follow, and whether the clock was set back.
    Time(u64, bool),
    /// The rules by which the commands that follow are applied, and whether these are frugal: a
    /// frugal command frees an inode as soon as it has neither name nor pin.
    Rules(u32, bool),
    /// A lingering inode is purged.
    Purge(u64),
    /// A session begins, and gets this range of inode numbers. The last value tells whether its
    /// client knows leases.
    Begin(u64, Range<u64>, bool),
    /// A session takes the place of an ended one, with its inode numbers and these of its leases.
    Resume(u64, pb::Resumption),
    /// A session ends, because an operation has failed whose program was told that it succeeds. It
    /// keeps its pins.
    Break(u64),
    /// A session ends and loses this many of its pins, lowest inodes first. Repeated until none is
    /// left.
    End(u64, u64),
    /// An operation of a session, and the time that it names; 0 if it names none.
    Change(u64, i64, Op),
    /// A query of a session.
    Look(u64, Query),
}

/// An answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// To an operation.
    Change(pb::OpResult),
    /// To a query.
    Look(pb::QueryResult),
}

/// A time that an operation names counts as at most this much later than its command.
const AHEAD_NS_MAX: i64 = 5_000_000_000;

/// The model filesystem, and what it does not know: sessions, change counters and cookies.
#[derive(Default)]
pub struct Replay {
    fs: ModelFs,
    /// Time of the command whose effects are replayed, nanoseconds.
    time: i64,
    /// Inode numbers that each session may give to new files.
    granted: BTreeMap<u64, Vec<Range<u64>>>,
    /// Those of ended sessions, which a resumed session takes over.
    left_over: BTreeMap<u64, Vec<Range<u64>>>,
    highest_granted: u64,
    /// The pins, by inode and session. Each is an open handle of the model.
    pins: BTreeMap<(u64, u64), u64>,
    /// The last change counter seen of each inode, and its attributes then.
    counters: BTreeMap<u64, (u64, Stat)>,
    /// Cookies of directory entries; a name that stays keeps its own.
    cookies: BTreeMap<(u64, Vec<u8>), u64>,
    holders: Holders,
    /// Inodes and the sessions that have ever locked them.
    locked: BTreeSet<(u64, u64)>,
}

impl Model for Replay {
    type Op = Act;
    type Out = Answer;

    fn step(&mut self, act: &Act, seen: &[&Answer]) -> Result<(), String> {
        match act {
            Act::Init => {
                let rules = self.fs.rules;
                let frugal = self.fs.frugal;
                self.fs = ModelFs::new(self.time);
                self.fs.rules = rules;
                self.fs.frugal = frugal;
            }
            Act::Rules(rules, frugal) => (self.fs.rules, self.fs.frugal) = (*rules, *frugal),
            Act::Purge(ino) => self.fs.purge(*ino),
            Act::Time(ns, is_set_back) => {
                self.time = i64::try_from(*ns).unwrap_or(i64::MAX).max(if *is_set_back {
                    0
                } else {
                    self.time
                });
                self.fs.horizon =
                    self.time.saturating_add(AHEAD_NS_MAX + mooseng_core::posix::SET_BACK_NS);
            }
            Act::Begin(session, range, knows_leases) => {
                // The first rules have no leases, so masters that follow them do not record who
                // knows leases.
                self.holders.begin(*session, *knows_leases && self.fs.rules > 0);
                return self.grant(*session, range.clone());
            }
            Act::Resume(session, old) => {
                self.holders.resume(*session, old);
                let ranges = self.left_over.remove(&old.session).unwrap_or_default();
                self.granted.insert(*session, ranges);
            }
            Act::Break(session) => self.close(*session),
            Act::End(session, dropped) => return self.end(*session, *dropped),
            Act::Change(session, at, op) => {
                let own_time = *at > 0 && self.fs.rules > 0;
                self.fs.now = if own_time { self.not_too_late(*at) } else { self.time };
                return self.change(*session, op, seen);
            }
            Act::Look(session, query) => {
                for answer in seen {
                    let Answer::Look(result) = answer else {
                        return Err("a query got the answer to an operation".into());
                    };
                    if !self.holders.check_query(*session, query, &self.fs, result) {
                        self.look(query, result)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Replay {
    fn grant(&mut self, session: u64, range: Range<u64>) -> Result<(), String> {
        if range.start <= self.highest_granted {
            return Err(format!("the inode numbers {range:?} are assigned a second time"));
        }
        self.highest_granted = range.end - 1;
        self.granted.entry(session).or_default().push(range);
        Ok(())
    }

    /// What a time counts as that an operation names.
    fn not_too_late(&self, at: i64) -> i64 {
        at.min(self.time.saturating_add(AHEAD_NS_MAX))
    }

    fn entry(&self, dir: u64, name: &[u8]) -> Option<u64> {
        self.fs.nodes().get(&dir)?.entries.get(name).copied()
    }

    fn expect(&mut self, ino: u64) -> Option<Expect> {
        Some(match self.fs.apply(&FsOp::Getattr { ino }) {
            Ok(FsOut::Stat(stat)) => Expect::Is(stat),
            _ => Expect::Gone(ino),
        })
    }

    // ---- changes ----

    fn change(&mut self, session: u64, op: &Op, seen: &[&Answer]) -> Result<(), String> {
        let seen = seen.iter().map(|answer| match answer {
            Answer::Change(result) => Ok(*result),
            Answer::Look(_) => Err("an operation got the answer to a query".to_owned()),
        });
        let seen = seen.collect::<Result<Vec<pb::OpResult>, String>>()?;
        self.check_change(op, &seen)?;
        let needs = needed(&self.fs, op);
        if seen.iter().any(|result| self.holders.check(session, op, &needs, result)) {
            return Ok(());
        }
        let left = left_by(&self.fs, op);
        let touched = touched(op);
        let was: Vec<bool> = touched.iter().map(|(dir, n)| self.entry(*dir, n).is_some()).collect();
        let expected = match op {
            // The operation depends on a commit that has failed, and has changed nothing.
            _ if seen.iter().any(|result| result.errno == Errno::ECANCELED.get()) => return Ok(()),
            Op::AllocInodes(_) => return self.alloc(session, &seen),
            // Chunks and locks are not part of the namespace.
            Op::Lock(op) => {
                self.locked.extend(op.lock.map(|lock| (lock.inode, session)));
                return Ok(());
            }
            Op::SetLocks(op) => {
                self.locked.insert((op.inode, session));
                return Ok(());
            }
            Op::SealOwn(_) | Op::Rewrite(_) | Op::Unlock(_) => return Ok(()),
            // O15 knows whether the other session still has its locks.
            Op::Hold(op)
                if seen.iter().any(|result| result.errno == Errno::EBUSY.get())
                    && self.locked.iter().any(|(ino, by)| *ino == op.inode && *by != session) =>
            {
                return Ok(());
            }
            // O2 and O3 check whether a commit may refer to its bytes.
            Op::Commit(_) if seen.iter().any(|result| refuses_bytes(result.errno)) => return Ok(()),
            op => self.run(session, op),
        };
        for ((dir, name), was) in touched.into_iter().zip(was) {
            if !(was && self.entry(dir, &name).is_some()) {
                self.cookies.remove(&(dir, name));
            }
        }
        seen.iter().try_for_each(|result| {
            agree(&expected, result)?;
            let attrs = [result.attr, result.parent, result.new_parent, result.victim];
            attrs.iter().flatten().try_for_each(|attr| self.counts(attr))
        })?;
        let gone = left.filter(|ino| self.fs.nodes().get(ino).is_none_or(|node| node.nlink == 0));
        for result in seen.iter().filter(|result| result.errno == 0) {
            self.holders.take(session, op, result, gone);
        }
        Ok(())
    }

    /// A commit that names a change counter (invariant A4) must fail if the file has changed since.
    /// An append succeeds in any case (invariant K1).
    fn check_change(&self, op: &Op, seen: &[pb::OpResult]) -> Result<(), String> {
        let Op::Commit(pb::CommitOp { inode, if_change: Some(named), append: false, .. }) = op
        else {
            return Ok(());
        };
        let known = self.counters.get(inode).map_or(0, |(change, _)| *change);
        if known > *named && seen.iter().any(|result| result.errno == 0) {
            return Err(format!(
                "a commit for change {named} of inode {inode} succeeds after change {known}"
            ));
        }
        Ok(())
    }

    /// Carries out the operation; returns the right answer.
    fn run(&mut self, session: u64, op: &Op) -> Expected {
        match self.try_run(session, op) {
            Ok(expected) => expected,
            Err(errno) => Expected { errno: errno.get(), ..Expected::default() },
        }
    }

    fn try_run(&mut self, session: u64, op: &Op) -> Result<Expected, Errno> {
        match op {
            Op::Create(op) => self.create(session, op),
            Op::Link(op) => {
                let ino = op.inode;
                let parent = op.parent;
                self.fs.apply(&FsOp::Link { ino, parent, name: op.name.to_vec() })?;
                Ok(self.attrs(Some(ino), Some(parent)))
            }
            Op::Unlink(op) => {
                let unlink = FsOp::Unlink { parent: op.parent, name: op.name.to_vec() };
                let victim = self.entry(op.parent, &op.name);
                self.remove_name(op.pin.then_some(session), victim, &unlink)?;
                let victim = self.attrs(victim, Some(op.parent));
                Ok(Expected { victim: victim.attr, ..victim })
            }
            Op::Rmdir(op) => {
                let victim = self.entry(op.parent, &op.name);
                self.fs.apply(&FsOp::Rmdir { parent: op.parent, name: op.name.to_vec() })?;
                let victim = self.attrs(victim, Some(op.parent));
                Ok(Expected { victim: victim.attr, ..victim })
            }
            Op::Rename(op) => self.rename(session, op),
            Op::Setattr(op) => self.setattr(op),
            Op::Commit(op) => self.commit(op),
            Op::Setxattr(op) => {
                let ino = op.inode;
                let name = op.name.to_vec();
                let value = op.value.to_vec();
                self.fs.apply(&FsOp::Setxattr { ino, name, value, flags: op.flags })?;
                Ok(self.attrs(Some(ino), None))
            }
            Op::Removexattr(op) => {
                self.fs.apply(&FsOp::Removexattr { ino: op.inode, name: op.name.to_vec() })?;
                Ok(self.attrs(Some(op.inode), None))
            }
            Op::Pin(op) => {
                self.pin(session, op.inode)?;
                Ok(self.attrs(Some(op.inode), None))
            }
            Op::Unpin(op) => {
                let pinned = self.unpin(session, op.inode);
                Ok(self.attrs(pinned.then_some(op.inode), None))
            }
            Op::Hold(op) => {
                let node = self.fs.nodes().get(&op.inode).filter(|node| node.nlink > 0);
                let is_file = node.ok_or(Errno::ESTALE)?.kind == FileKind::Regular;
                let is_open = self.pins.keys().any(|(ino, by)| *ino == op.inode && *by != session);
                let is_used = is_file && is_open && Feature::LocalLocks.is_in(self.fs.rules);
                if is_used || !self.holders.are_given() {
                    return Err(Errno::EBUSY);
                }
                Ok(self.attrs(Some(op.inode), None))
            }
            Op::Release(_) => Ok(Expected::default()),
            Op::Refused(op) => Err(Errno::new(op.errno)),
            Op::Clone(_) | Op::SetAcl(_) => {
                unreachable!("scenarios with clones or ACLs have models of their own")
            }
            Op::Discard(_) => unreachable!("scenarios with a trash have a model of their own"),
            Op::Object(_) | Op::Configure(_) => {
                unreachable!("scenarios with objects are judged by O25")
            }
            Op::Close(_) => unreachable!("scenarios with feeds are judged by O30"),
            Op::MakeVolume(_) => unreachable!("scenarios with volumes are judged by O17"),
            Op::Reserve(_) => unreachable!("scenarios with quotas are judged by O22"),
            Op::AllocInodes(_) | Op::SealOwn(_) | Op::Rewrite(_) => Err(Errno::EINVAL),
            Op::Lock(_) | Op::Unlock(_) | Op::SetLocks(_) => Err(Errno::EINVAL),
        }
    }

    fn attrs(&mut self, ino: Option<u64>, parent: Option<u64>) -> Expected {
        let attr = ino.and_then(|ino| self.expect(ino));
        let parent = parent.and_then(|ino| self.expect(ino));
        Expected { attr, parent, ..Expected::default() }
    }

    fn create(&mut self, session: u64, op: &pb::CreateOp) -> Result<Expected, Errno> {
        let ranges = self.granted.get(&session);
        let granted = ranges.is_some_and(|all| all.iter().any(|range| range.contains(&op.inode)));
        let usable = granted && !self.fs.nodes().contains_key(&op.inode);
        // A mount rescues unsaved data into such a file.
        if op.nameless && usable {
            self.fs.create_nameless(op.parent, op.inode, op.mode, (op.uid, op.gid))?;
            self.pin(session, op.inode)?;
            return Ok(self.attrs(Some(op.inode), None));
        }

        let create = FsOp::Create {
            parent: op.parent,
            name: op.name.to_vec(),
            ino: op.inode,
            kind: op.kind(),
            mode: op.mode,
            uid: op.uid,
            gid: op.gid,
            target: op.target.to_vec(),
        };
        let done = if usable {
            self.fs.apply(&create)
        } else {
            // The operation fails with EINVAL, unless the model finds an error in its names.
            self.fs.clone().apply(&create).and(Err(Errno::EINVAL))
        };
        if done == Err(Errno::EEXIST) {
            let there = self.attrs(self.entry(op.parent, &op.name), Some(op.parent));
            return Ok(Expected { errno: Errno::EEXIST.get(), ..there });
        }
        done?;
        let size = end_of(&op.extents).max(op.size);
        self.fs.fill(op.inode, size);
        if op.pin {
            self.pin(session, op.inode)?;
        }
        Ok(self.attrs(Some(op.inode), Some(op.parent)))
    }

    fn rename(&mut self, session: u64, op: &pb::RenameOp) -> Result<Expected, Errno> {
        let source = self.entry(op.parent, &op.name);
        let target = self.entry(op.new_parent, &op.new_name);
        let exchange = op.flags == 2;
        let same = source == target;
        let rename = FsOp::Rename {
            parent: op.parent,
            name: op.name.to_vec(),
            new_parent: op.new_parent,
            new_name: op.new_name.to_vec(),
            flags: op.flags,
        };
        let pin = (op.pin_victim && !exchange && !same).then_some(session);
        self.remove_name(pin, target, &rename)?;
        if same {
            // The directories did not change.
            return Ok(self.attrs(source, None));
        }
        let expected = self.attrs(source, Some(op.parent));
        let victim = target.and_then(|ino| self.expect(ino));
        Ok(Expected { new_parent: self.expect(op.new_parent), victim, ..expected })
    }

    fn setattr(&mut self, op: &pb::SetattrOp) -> Result<Expected, Errno> {
        let ino = op.inode;
        if let Some(size) = op.size {
            self.fs.apply(&FsOp::Truncate { ino, size })?;
        }
        if op.uid.is_some() || op.gid.is_some() {
            self.fs.apply(&FsOp::Chown { ino, uid: op.uid, gid: op.gid })?;
        }
        if let Some(mode) = op.mode {
            self.fs.apply(&FsOp::Chmod { ino, mode })?;
        }
        // The present time is the new ctime, which never falls.
        self.fs.apply(&FsOp::Utimens { ino, atime: None, mtime: None })?;
        let now = self.fs.nodes().get(&ino).ok_or(Errno::ESTALE)?.ctime;
        let atime = if op.atime_now { Some(now) } else { op.atime_ns };
        let mtime = if op.mtime_now { Some(now) } else { op.mtime_ns };
        self.fs.apply(&FsOp::Utimens { ino, atime, mtime })?;
        if op.kill_priv {
            self.kill_privileges(ino)?;
        }
        Ok(self.attrs(Some(ino), None))
    }

    /// Removes privileges as chown(2) does (setuid, setgid, capabilities), by a chown to the
    /// present owner.
    fn kill_privileges(&mut self, ino: u64) -> Result<(), Errno> {
        let node = self.fs.nodes().get(&ino).ok_or(Errno::ESTALE)?;
        let uid = Some(node.uid);
        let gid = Some(node.gid);
        self.fs.apply(&FsOp::Chown { ino, uid, gid }).map(drop)
    }

    /// From rules 3 on, a commit happens at the time that it names, which the writer's mount has
    /// shown for the write. By rules 0 this time is only the file's new mtime.
    fn commit(&mut self, op: &pb::CommitOp) -> Result<Expected, Errno> {
        let node = self.fs.nodes().get(&op.inode).ok_or(Errno::ESTALE)?;
        stats::count("O1 commits checked");
        let old = node.data.len() as u64;
        let end = end_of(&op.extents).max(op.size_at_least);
        let size = if op.append { old + end } else { old.max(end) };
        if let Some(written) = op.mtime_ns.filter(|_| self.fs.rules > 0) {
            self.fs.now = self.not_too_late(written);
        }
        if op.keep_mtime {
            self.fs.fill(op.inode, size);
            // New content has no capabilities. It is no error if the old one had none.
            let name = b"security.capability".to_vec();
            let _ = self.fs.apply(&FsOp::Removexattr { ino: op.inode, name });
            self.fs.apply(&FsOp::Utimens { ino: op.inode, atime: None, mtime: None })?;
        } else {
            self.fs.apply(&FsOp::Truncate { ino: op.inode, size })?;
        }
        if self.fs.rules == 0 {
            self.fs.apply(&FsOp::Utimens { ino: op.inode, atime: None, mtime: op.mtime_ns })?;
        }
        if op.kill_priv {
            self.kill_privileges(op.inode)?;
        }
        Ok(self.attrs(Some(op.inode), None))
    }

    fn alloc(&mut self, session: u64, seen: &[pb::OpResult]) -> Result<(), String> {
        let Some(first) = seen.first() else { return Err("the log holds no result".to_owned()) };
        if first.errno != 0 || first.inode_count == 0 || seen.iter().any(|answer| answer != first) {
            return Err(format!("expected one range of inode numbers, got {seen:?}"));
        }
        let range = first.first_inode..first.first_inode + u64::from(first.inode_count);
        self.grant(session, range)
    }

    // ---- open files ----

    /// Pins the inode for the session. `false` if the session had pinned it before.
    fn pin(&mut self, session: u64, ino: u64) -> Result<bool, Errno> {
        if !self.fs.nodes().contains_key(&ino) {
            return Err(Errno::ESTALE);
        }
        if self.pins.contains_key(&(ino, session)) {
            return Ok(false);
        }
        let handle = self.fs.hold(session as usize, ino)?;
        self.pins.insert((ino, session), handle);
        Ok(true)
    }

    /// The session is over. It may still have pins.
    fn close(&mut self, session: u64) {
        self.left_over.extend(self.granted.remove_entry(&session));
        self.holders.end(session);
    }

    fn end(&mut self, session: u64, dropped: u64) -> Result<(), String> {
        self.close(session);
        let pinned = self.pins.keys().filter(|(_, by)| *by == session);
        let pinned: Vec<u64> = pinned.map(|(ino, _)| *ino).collect();
        let most = usize::try_from(dropped).unwrap_or(usize::MAX);
        if most == 0 && !pinned.is_empty() || most > pinned.len() {
            return Err(format!(
                "session {session} loses {dropped} pins at its end, but has {}",
                pinned.len()
            ));
        }
        for ino in pinned.into_iter().take(most) {
            self.unpin(session, ino);
        }
        Ok(())
    }

    /// Drops the session's pin on the inode. `false` if there is none.
    fn unpin(&mut self, session: u64, ino: u64) -> bool {
        let handle = self.pins.remove(&(ino, session));
        handle.is_some_and(|handle| self.fs.apply(&FsOp::Close { handle }).is_ok())
    }

    /// Carries out an operation that removes a name of `victim`. If `pin` names a session, that
    /// session pins the inode first, so that the inode outlives its last name (invariant E3).
    fn remove_name(
        &mut self,
        pin: Option<u64>,
        victim: Option<u64>,
        op: &FsOp,
    ) -> Result<(), Errno> {
        let Some((session, victim)) = pin.zip(victim) else { return self.fs.apply(op).map(drop) };
        let is_new = self.pin(session, victim)?;
        let done = self.fs.apply(op).map(drop);
        if done.is_err() && is_new {
            self.unpin(session, victim);
        }
        done
    }

    // ---- queries ----

    fn look(&mut self, query: &Query, result: &pb::QueryResult) -> Result<(), String> {
        let expected = match query {
            Query::Lookup(q) => {
                self.fs.apply(&FsOp::Lookup { parent: q.parent, name: q.name.to_vec() })
            }
            Query::Getattr(q) => self.fs.apply(&FsOp::Getattr { ino: q.inode }),
            Query::Readdir(q) => self.fs.apply(&FsOp::Readdir { ino: q.inode }),
            Query::Readlink(q) => self.fs.apply(&FsOp::Readlink { ino: q.inode }),
            Query::Getxattr(q) => {
                self.fs.apply(&FsOp::Getxattr { ino: q.inode, name: q.name.to_vec() })
            }
            Query::Listxattr(q) => self.fs.apply(&FsOp::Listxattr { ino: q.inode }),
            Query::Extents(q) => self.regular(q.inode),
            Query::Object(_)
            | Query::Keys(_)
            | Query::AccessKey(_)
            | Query::SigningKey(_)
            | Query::Changes(_) => {
                unreachable!("scenarios with objects are judged by O25")
            }
            Query::Statfs(_) | Query::Chunks(_) | Query::Classes(_) | Query::Lock(_) => {
                return Ok(());
            }
        };
        if result.errno != Errno::code(&expected) {
            return Err(format!("answered errno {}, expected {expected:?}", result.errno));
        }
        self.check_dir(query, result)?;
        match (expected, &result.result) {
            (Err(_), _) => Ok(()),
            (Ok(FsOut::Stat(stat)), Some(Found::Attr(attr))) => self.same(&stat, attr),
            (Ok(FsOut::Stat(stat)), Some(Found::Extents(found))) => {
                self.same(&stat, found.attr.as_ref().ok_or("no attributes")?)
            }
            (Ok(FsOut::Data(data)), Some(Found::Data(found))) if data == *found => Ok(()),
            (Ok(FsOut::Data(data)), None) if data.is_empty() => Ok(()),
            (Ok(FsOut::Names(names)), Some(Found::Names(found))) if names == found.names => Ok(()),
            (Ok(FsOut::Names(names)), None) if names.is_empty() => Ok(()),
            (Ok(FsOut::Entries(entries)), Some(Found::Readdir(page))) => match query {
                Query::Readdir(q) => self.page(q, &entries, page),
                _ => Err("another query got a page of a directory".to_owned()),
            },
            (expected, found) => Err(format!("answered {found:?}, expected {expected:?}")),
        }
    }

    /// The right answer to a query for extents, which needs a regular file.
    fn regular(&mut self, ino: u64) -> Result<FsOut, Errno> {
        match self.fs.apply(&FsOp::Getattr { ino })? {
            FsOut::Stat(stat) if stat.kind == FileKind::Directory => Err(Errno::EISDIR),
            FsOut::Stat(stat) if stat.kind != FileKind::Regular => Err(Errno::EINVAL),
            stat => Ok(stat),
        }
    }

    /// Checks the directory's own attributes, which lookup and readdir return too.
    fn check_dir(&mut self, query: &Query, result: &pb::QueryResult) -> Result<(), String> {
        let dir = match query {
            Query::Lookup(q) => q.parent,
            Query::Readdir(q) => q.inode,
            _ => return Ok(()),
        };
        match (self.expect(dir), &result.dir) {
            (Some(Expect::Is(stat)), Some(attr)) => self.same(&stat, attr),
            (_, Some(attr)) => Err(format!("a removed directory is answered with {attr:?}")),
            (_, None) if result.errno == 0 => {
                Err("the answer lacks the directory's attributes".to_owned())
            }
            (_, None) => Ok(()),
        }
    }

    fn same(&mut self, stat: &Stat, attr: &pb::Attr) -> Result<(), String> {
        if Stat::of(attr.inode, attr) != *stat {
            return Err(format!("answered {attr:?}, expected {stat:?}"));
        }
        self.counts(attr)
    }

    /// The change counter never falls, and rises with every change that stat shows.
    fn counts(&mut self, attr: &pb::Attr) -> Result<(), String> {
        let now = (attr.change, Stat::of(attr.inode, attr));
        let Some(before) = self.counters.insert(attr.inode, now) else { return Ok(()) };
        let rises = now.0 > before.0 || (now.0 == before.0 && now.1 == before.1);
        if rises {
            return Ok(());
        }
        let (old, was) = before;
        let (new, is) = now;
        Err(format!("change counter {old} with {was:?}, then change counter {new} with {is:?}"))
    }

    /// A page of a directory lists the names that follow the query's cookie, in the order of their
    /// cookies, and leaves none out.
    fn page(
        &mut self,
        q: &pb::ReaddirQuery,
        entries: &[(Vec<u8>, u64, FileKind)],
        page: &pb::ReaddirResult,
    ) -> Result<(), String> {
        let mut last = q.cookie;
        for found in &page.entries {
            let name = found.name.to_vec();
            if found.cookie <= last {
                return Err(format!("cookie {} follows cookie {last}", found.cookie));
            }
            last = found.cookie;
            if !entries.contains(&(name.clone(), found.inode, found.kind())) {
                return Err(format!("the page lists {found:?}, the directory has {entries:?}"));
            }
            let known = *self.cookies.entry((q.inode, name)).or_insert(found.cookie);
            if known != found.cookie {
                return Err(format!("the cookie of {found:?} was {known} before"));
            }
            if let (Some(attr), Some(Expect::Is(stat))) = (&found.attr, self.expect(found.inode)) {
                self.same(&stat, attr)?;
            }
        }
        let upto = if page.end { u64::MAX } else { last };
        let skipped = entries.iter().find(|(name, ..)| {
            let listed = page.entries.iter().any(|found| found.name == *name);
            let cookie = self.cookies.get(&(q.inode, name.clone())).copied();
            let due = cookie.map(|cookie| cookie > q.cookie && cookie <= upto);
            // The place of a name without a known cookie is unknown. Only a page with the whole
            // directory must list that name.
            !listed && due.unwrap_or(page.end && q.cookie == 0)
        });
        skipped.map_or(Ok(()), |name| {
            Err(format!("the page after cookie {} lacks {name:?}", q.cookie))
        })
    }
}

/// Whether a commit fails with this error for a reason that the model does not know: its extents,
/// or a change of the file since the client read it.
fn refuses_bytes(errno: i32) -> bool {
    [Errno::ECANCELED, Errno::EFBIG, Errno::E2BIG, Errno::EAGAIN]
        .iter()
        .any(|refusal| refusal.get() == errno)
}

fn end_of(extents: &[pb::Extent]) -> u64 {
    extents.iter().map(|extent| extent.file_off + extent.len).max().unwrap_or(0)
}

/// The names that an operation may create or remove.
fn touched(op: &Op) -> Vec<(u64, Vec<u8>)> {
    match op {
        Op::Create(op) => vec![(op.parent, op.name.to_vec())],
        Op::Link(op) => vec![(op.parent, op.name.to_vec())],
        Op::Unlink(op) => vec![(op.parent, op.name.to_vec())],
        Op::Rmdir(op) => vec![(op.parent, op.name.to_vec())],
        Op::Rename(op) => {
            vec![(op.parent, op.name.to_vec()), (op.new_parent, op.new_name.to_vec())]
        }
        _ => vec![],
    }
}
