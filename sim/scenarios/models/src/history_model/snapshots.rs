//! A snapshot answers each query as the tables did when it was taken, and `.snapshots` shows the
//! right ones.

use super::{FULL, Run, expect, path_in};
use mooseng_core::errno::Errno;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, Period, query::Query, snapshot_cmd::Kind};
use mooseng_core::posix::{SNAPSHOT_BEFORE, trash};
use mooseng_sim_world::oracles::truth::{Moment, ROOT, Snapshot};
use mooseng_sim_world::stats;
use mooseng_tables::View;

pub const COMPARED: &str = "inodes of snapshots compared";

/// The request for a snapshot, and the tables and the log's time at that moment.
pub struct Taken {
    nonce: u64,
    view: View,
    pub time_ns: u64,
}

impl Run {
    /// A name is taken once in each volume, but a repeated request succeeds.
    pub fn take_snapshot(&mut self, volume: u64) {
        let name = if self.rng.chance(1, 20) { "..".into() } else { self.draw_name() };
        let nonce = self.rng.below(2);
        let all = self.now().history.snapshots;
        let old = all
            .into_iter()
            .find(|(_, it)| it.volume == volume && it.name == name)
            .map(|(id, _)| id);
        let period =
            (*self.rng.pick(&[Period::Unspecified, Period::Automatic, Period::Automatic])).into();
        let new = pb::SnapshotRow { name, nonce, period, ..Default::default() };
        let view = self.view().clone();
        let time_ns = self.log.last().expect("a command").time_ns;
        let done = self.history(volume, Kind::Take(new.clone()));
        match old {
            Some(id) => expect(
                &new,
                done,
                if self.taken[&id].nonce == nonce { Ok(id) } else { Err(Errno::EEXIST) },
            ),
            None => {
                let is_new = done.is_ok_and(|id| {
                    self.taken.insert(id, Taken { nonce, view, time_ns }).is_none()
                });
                expect(("whether this is taken", &new), is_new, new.name != "..");
            }
        }
    }

    pub fn delete_snapshot(&mut self) {
        let Some((id, old)) = self.pick(self.now().history.snapshots) else { return };
        self.end_command();
        self.truth.model().now.history.doomed.insert(old.name.clone());
        expect(
            "the purge of a living snapshot",
            self.history(0, Kind::Purge(id)),
            Err(Errno::ENOENT),
        );
        for right in [Ok(id), Err(Errno::ENOENT)] {
            expect(
                "a deletion",
                self.history(old.volume, Kind::Delete(old.name.clone().into())),
                right,
            );
        }
    }

    pub fn compare_snapshots(&mut self) {
        let now = self.now();
        let dir = self.draw_inode(true);
        self.compare_listing(&now, dir);
        let any = self
            .pick(Vec::from_iter(self.taken.keys().copied()))
            .zip(self.pick(now.tree.nodes.keys().copied()));
        let living = self.pick(&now.history.snapshots);
        let shown = living.and_then(|(id, it)| {
            Some((*id, *self.pick(it.tree.nodes.keys().filter(|ino| it.shows(**ino)))?))
        });
        for (id, inode) in any.into_iter().chain(shown) {
            self.compare_inode(
                (id, now.history.snapshots.get(&id).filter(|it| it.shows(inode))),
                inode,
            );
        }
    }

    /// Without a snapshot that shows the inode, all queries give ESTALE.
    fn compare_inode(&mut self, (id, snapshot): (u64, Option<&Snapshot>), inode: u64) {
        let asker = pb::Query { snapshot: Some(id), ..Default::default() };
        let lookup = |name| Query::Lookup(pb::LookupQuery { parent: inode, name });
        expect(
            "`..` in a snapshot",
            self.ask((FULL, &asker), lookup("..".into())).err(),
            Some(Errno::ESTALE),
        );
        for query in [
            Query::Getattr(pb::GetattrQuery { inode }),
            lookup(self.draw_name()),
            Query::Readdir(pb::ReaddirQuery {
                inode,
                cookie: self.rng.below(6),
                limit: 3,
                with_attrs: true,
                reads_max: 0,
            }),
            Query::Listxattr(pb::ListxattrQuery { inode }),
            Query::Getxattr(pb::GetxattrQuery { inode, name: "user.a".into() }),
        ] {
            let then = mooseng_namespace::query(&self.taken[&id].view, &query.clone().into())
                .expect("tables");
            let right = snapshot.ok_or(Errno::ESTALE).and(Errno::check(then.errno));
            let right = right.map(|()| pb::QueryResult { snapshot: Some(id), ..then });
            expect((id, &query), self.ask((FULL, &asker), query.clone()), right);
        }
        if let Some(node) = snapshot.map(|it| it.tree.node(inode)).filter(|node| !node.is_dir) {
            self.compare_bytes(Some(id), inode, &node.content);
            stats::count(COMPARED);
        }
    }

    /// What the lookup of a snapshot gives: its id, the closed directories up to the nearest of
    /// `tops`, and the directory.
    fn looked_up(&self, id: u64, dir: u64, tops: [u64; 2]) -> (u64, Vec<pb::Attr>, pb::Attr) {
        let path = path_in(&self.taken[&id].view, dir);
        let top = path.iter().position(|at| at.inode == ROOT || tops.contains(&at.inode));
        let above = path[..=top.expect("the root")].iter().skip(1);
        (id, above.filter(|at| at.mode & 0o111 != 0o111).copied().collect(), path[0])
    }

    /// Compares the `.snapshots` of a directory. A snapshot of an inner volume hides an outer one
    /// of its name.
    fn compare_listing(&mut self, now: &Moment, dir: u64) {
        let volumes = Vec::from_iter(now.tree.outwards(now.tree.node(dir).volume));
        let grant = pb::Grant {
            volume: *self.rng.pick(&volumes),
            read_only: self.rng.chance(1, 5),
            ..FULL
        };
        let asker = pb::Query { snapshot: Some(0), ..Default::default() };
        let all = &now.history.snapshots;
        let around = || {
            volumes.iter().flat_map(|volume| all.iter().filter(move |(_, it)| it.volume == *volume))
        };
        let named = |name: &[u8]| around().find(|(_, it)| it.name.as_bytes() == name);
        let visible = || {
            all.iter()
                .filter(|(id, it)| named(it.name.as_bytes()).is_some_and(|first| first.0 == *id))
        };
        let removed = now
            .history
            .trash
            .iter()
            .rfind(|(_, it)| it.dir == dir && !grant.read_only)
            .map(|(time, _)| *time);
        let by = (grant, &asker);
        let getattr = Query::Getattr(pb::GetattrQuery { inode: dir });
        let foreign = pb::Grant { volume: u64::MAX, ..FULL };
        expect(
            "`.snapshots` outside of the export",
            self.ask((foreign, &asker), getattr.clone()).err(),
            Some(Errno::ESTALE),
        );
        let newest = around().map(|(id, _)| self.taken[id].time_ns).chain(removed).max();
        let nlink = if removed.is_some() || around().any(|(_, it)| it.shows(dir)) { 1 } else { 2 };
        let found =
            self.ask(by, getattr).map(attr_of).map(|it| (it.mtime_ns.cast_unsigned(), it.nlink));
        expect(
            ("`.snapshots` of", dir),
            found,
            newest.map(|time| (time, nlink)).ok_or(Errno::ESTALE),
        );
        if newest.is_none() {
            return;
        }
        // Mounts take the snapshot from the cookie.
        let right = visible()
            .filter(|(_, it)| it.shows(dir))
            .map(|(id, it)| (id + 2, it.name.clone().into()));
        let right = right.chain(removed.map(|_| (trash::SNAPSHOT + 2, trash::NAME.into())));
        let found = self
            .list(by, dir)
            .map(|all| Vec::from_iter(all.into_iter().map(|it| (it.cookie, it.name))));
        expect(("the names in `.snapshots` of", dir), found, Ok(right.collect()));

        let name = self.draw_name();
        let right = named(&name).filter(|(_, it)| it.shows(dir));
        let right = right.map(|(id, it)| self.looked_up(*id, dir, [it.volume, grant.volume]));
        let found =
            self.ask(by, Query::Lookup(pb::LookupQuery { parent: dir, name: name.clone() }));
        let found = found.map(|it| {
            (it.snapshot(), Vec::from_iter(it.above.iter().flat_map(|row| row.attr)), attr_of(it))
        });
        expect(("with the closed directories above", dir, name), found, right.ok_or(Errno::ENOENT));

        let time_ns = self.rng.pick(&self.log).time_ns;
        let right = visible().rfind(|(id, _)| self.taken[id].time_ns <= time_ns);
        let query = Query::Getxattr(pb::GetxattrQuery {
            inode: dir,
            name: format!("{SNAPSHOT_BEFORE}{time_ns}").into(),
        });
        let right = right.map(|(_, it)| Some(Found::Data(it.name.clone().into())));
        expect(
            &query,
            self.ask(by, query.clone()).map(|it| it.result),
            right.ok_or(Errno::ENODATA),
        );
    }
}

/// The attributes in an answer; empty ones if it has none.
pub fn attr_of(result: pb::QueryResult) -> pb::Attr {
    if let Some(Found::Attr(attr)) = result.result { attr } else { pb::Attr::default() }
}
