//! What each user finds in the trash, and may purge from it (docs/guide/undo.md).

use super::snapshots::attr_of;
use super::{FULL, GRANTS, Run, USER, expect, path_in, row_in};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, Attr, Owner, op::Op, query::Query};
use mooseng_core::posix::trash::{Entry, MISTAKE_NS, SNAPSHOT};
use mooseng_sim_world::oracles::truth::{Moment, ROOT, Removed};
use mooseng_sim_world::stats;
use mooseng_tables::View;

pub const HIDDEN: &str = "removed names hidden from a user";

/// What was so just before a removal.
pub struct Removal {
    /// The name's directory, and those above it.
    path: Vec<Attr>,
    attr: Attr,
    /// Tells who has removed the name; 0 unless it was fleeting.
    writer: u32,
}

/// Whether the mode gives a user these permissions.
fn may(user: Owner, at: &Attr, wanted: u32) -> bool {
    let shift = if at.uid == user.uid { 6 } else { 3 * u32::from(at.gid == user.gid) };
    (at.mode >> shift) & wanted == wanted
}

impl Removal {
    /// Whether the user could reach the name. Its owner can open a directory. One that the user has
    /// `passed` does not count, and stands for those above it with its rights.
    fn admits(&self, user: Owner, passed: impl Fn(&Attr) -> bool) -> bool {
        self.path.iter().enumerate().all(|(nth, at)| {
            let is_repeated = self.path[..nth].iter().any(|inner| rights(inner) == rights(at));
            is_repeated
                || at.uid == user.uid
                || may(user, at, if nth == 0 { 5 } else { 1 })
                || passed(at)
        })
    }
}

fn rights(at: &Attr) -> [u32; 3] {
    [at.uid, at.gid, at.mode]
}

impl Run {
    /// Must be called after each operation, with the tables before it.
    pub fn note_removal(&mut self, op: &Op, before: &View) {
        let writer = match op {
            Op::Unlink(pb::UnlinkOp { writer, .. }) | Op::Rmdir(pb::RmdirOp { writer, .. }) => {
                *writer
            }
            _ => 0,
        };
        if let Some((time_ns, it)) = self.truth.model().now.history.trash.last_key_value() {
            let attr = row_in(before, it.ino).attr.unwrap_or_default();
            self.removals.entry(*time_ns).or_insert_with(|| Removal {
                path: path_in(before, it.dir),
                attr,
                writer,
            });
        }
    }

    /// Only its owner purges a name, and a directory only after its names.
    pub fn discard(&mut self) {
        let all = self.now().history.trash;
        let Some((&time_ns, it)) = self.pick(&all) else { return };
        let session = self.rng.index(GRANTS.len());
        let inode = it.ino + self.rng.below(5) / 4;
        let mistakes = [
            (GRANTS[session].read_only, Errno::EROFS),
            (inode != it.ino, Errno::ENOENT),
            (
                GRANTS[session].all_as.is_some() && self.removals[&time_ns].attr.uid != USER.uid,
                Errno::EPERM,
            ),
            (all.values().any(|below| below.dir == inode), Errno::ENOTEMPTY),
        ];
        let op = pb::DiscardOp { dir: it.dir, time_ns, inode };
        let right = mistakes.iter().find(|it| it.0);
        expect((session, op), self.submit(session, Op::Discard(op)).err(), right.map(|it| it.1));
    }

    /// A name that went together with its directory does not count as fleeting.
    fn is_fleeting(&self, now: &Moment, time_ns: u64) -> bool {
        let all = &now.history.trash;
        let of_dir = all.iter().find(|(_, it)| it.ino == all[&time_ns].dir);
        ![0, of_dir.map_or(0, |(time, _)| self.removals[time].writer)]
            .contains(&self.removals[&time_ns].writer)
    }

    pub fn compare_trash(&mut self) {
        let now = self.now();
        let Some(Removed { dir, ino, .. }) = self.pick(now.history.trash.values()) else { return };
        let any = *self.pick(now.tree.nodes.keys()).expect("the root");
        if let [_, _, true] = [any, *ino, *dir].map(|inode| self.compare_removed(&now, inode)) {
            self.compare_names(&now, *dir);
        }
    }

    /// Compares an inode as the trash shows it. Returns whether it does.
    fn compare_removed(&mut self, now: &Moment, inode: u64) -> bool {
        let asker = pb::Query { snapshot: Some(SNAPSHOT), ..Default::default() };
        let node = now.tree.node(inode);
        let all = &now.history.trash;
        let attr = row_in(self.view(), inode).attr.unwrap_or_default();
        let count = all.values().filter(|it| it.ino == inode).count() as u32;
        // A removed directory has the mtime from before it was emptied.
        let names = all
            .range(attr.ctime_ns.cast_unsigned().saturating_sub(MISTAKE_NS)..)
            .filter(|(_, it)| it.dir == inode);
        let first = names
            .enumerate()
            .find(|(_, (time, _))| attr.nlink == 0 && !self.is_fleeting(now, **time));
        let found =
            self.ask((FULL, &asker), Query::Getattr(pb::GetattrQuery { inode })).map(attr_of);
        let mtime_ns = match first {
            Some((..3, (time, _))) => self.removals[time].path[0].mtime_ns,
            // The masters search one page of names.
            Some(_) => found.unwrap_or_default().mtime_ns,
            None => attr.mtime_ns,
        };
        let right = (if node.is_dir { 1 } else { node.names + count }, mtime_ns);
        let right =
            (count > 0 || node.is_dir && attr.nlink > 0).then_some(right).ok_or(Errno::ESTALE);
        expect(
            ("links and mtime in the trash of", inode),
            found.map(|it| (it.nlink, it.mtime_ns)),
            right,
        );
        if right.is_ok() && !node.is_dir {
            self.compare_bytes(Some(SNAPSHOT), inode, &node.content);
            expect(
                "the listing of a file",
                self.list((FULL, &asker), inode).err(),
                Some(Errno::ENOTDIR),
            );
        }
        right.is_ok()
    }

    /// Lists the names that were removed from a directory as some user of some export, and looks
    /// each one up.
    fn compare_names(&mut self, now: &Moment, dir: u64) {
        let attr = row_in(self.view(), dir).attr.unwrap_or_default();
        let entered = path_in(self.view(), if attr.nlink > 0 { dir } else { ROOT });
        let grant = pb::Grant {
            volume: self.rng.pick(&entered).volume,
            ..GRANTS[*self.rng.pick(&[0, 0, 0, 1, 1, 2])]
        };
        let [uid, gid] = [(); 2].map(|()| self.rng.below(4) as u32);
        let user = grant.all_as.or((uid > 0).then_some(Owner { uid, gid }));
        let viewer =
            user.map(|_| Box::new(pb::Viewer { uid, groups: vec![gid], top: entered[0].inode }));
        let names_viewers = self.rng.below(4) > 0;
        let query =
            pb::Query { snapshot: Some(SNAPSHOT), viewer, names_viewers, ..Default::default() };
        let by = (grant, &query);
        let may_list = |user| {
            (attr.uid == USER.uid || may(user, &attr, 4))
                && (attr.nlink == 0 || may(user, &attr, 2))
        };
        let refusal = if grant.read_only {
            Some(Errno::ESTALE)
        } else {
            grant.all_as.filter(|it| !may_list(*it)).map(|_| Errno::EACCES)
        };
        let listed = self.list(by, dir);
        expect(("the error of the trash of", attr, by), listed.as_ref().err().copied(), refusal);
        let Ok(mut listed) = listed else { return };
        let inside = entered.iter().position(|at| at.inode == grant.volume).unwrap_or(usize::MAX);
        let passed = |then: &Attr| {
            entered.iter().enumerate().any(|(nth, at)| {
                at.inode == then.inode && (nth > inside || rights(at) == rights(then))
            })
        };
        for (&time_ns, it) in now.history.trash.iter().filter(|(_, it)| it.dir == dir) {
            let then = &self.removals[&time_ns];
            let row = row_in(self.view(), it.ino);
            let entry = Entry {
                time_ns,
                is_routine: self.is_fleeting(now, time_ns),
                name: it.name.as_bytes(),
            };
            let found = listed
                .extract_if(.., |it| it.name == entry.text())
                .next()
                .map(|it| (it.inode, it.no_xattrs));
            let is_admitted = user.is_none_or(|user| then.admits(user, passed));
            stats::add(HIDDEN, (!is_admitted).into());
            let is_same =
                !it.had_others || row.attr.is_some_and(|is| is.mtime_ns == then.attr.mtime_ns);
            let owner = row.attr.unwrap_or_default().uid;
            let is_same = is_same || user.map_or(names_viewers, |user| user.uid == owner);
            // A removed volume lies in no export, unless a snapshot still has its place.
            let is_inside = grant.volume == 0 || then.attr.volume != it.ino || found.is_some();
            let right = (is_admitted && is_same && is_inside).then_some((it.ino, row.xattrs == 0));
            expect((it, by, &then.path, &entered), found, right);
            if grant.all_as.is_none_or(|user| may(user, &attr, 1)) {
                let find = |name: Vec<u8>| {
                    self.ask(by, Query::Lookup(pb::LookupQuery { parent: dir, name: name.into() }))
                };
                let found = [entry.text(), Entry { name: b"other", ..entry }.text(), b".".into()]
                    .map(|name| find(name).map(|it| attr_of(it).inode));
                expect(
                    ("lookups of", it),
                    found,
                    [right.map(|it| it.0).ok_or(Errno::ENOENT), Err(Errno::ENOENT), Ok(dir)],
                );
            }
        }
        expect(("further names in the trash of", dir), listed, Vec::new());
    }
}
