//! Draws the commands, and compares what volumes and directories use.

use super::{FULL, Run, expect, room};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, op::Op, query::Query, snapshot_cmd::Kind, usage_cmd::Kind as Usage};
use mooseng_namespace::MARKS;
use mooseng_sim_world::oracles::truth::ROOT;

/// One begins with another, because the keys of past rows begin with names.
pub const NAMES: [&str; 4] = ["a", "ab", "b", "c"];
const MODES: [u32; 9] = [0o777, 0o777, 0o755, 0o750, 0o711, 0o707, 0o700, 0o744, 0o055];

impl Run {
    /// Makes one change. Other scenarios check when a plain operation fails.
    pub fn change(&mut self) {
        let dir = self.draw_inode(true);
        let file = self.draw_inode(false);
        let volume = self.draw_volume();
        let name = self.draw_name();
        let mode = *self.rng.pick(&MODES);
        let set = |inode| pb::SetattrOp { inode, ..Default::default() };
        let op = match self.rng.below(100) {
            0..16 => return self.create(dir, name, mode),
            16..32 => return self.write(file),
            32..42 => return self.clone_into(file),
            42..44 => return self.move_bytes(),
            44..56 => return self.remove(),
            56..60 => return self.take_snapshot(volume),
            60..62 => return self.delete_snapshot(),
            62..65 => return self.discard(),
            65..70 => return self.administer(volume),
            70..74 => {
                self.end_command();
                let step = self.pick(room::purges(&self.masters));
                return step.into_iter().for_each(|step| _ = self.propose(step));
            }
            74..81 => Op::Link(pb::LinkOp { inode: file, parent: dir, name, ..Default::default() }),
            81..87 => {
                let new_parent = self.draw_inode(true);
                let new_name = self.draw_name();
                Op::Rename(pb::RenameOp {
                    parent: dir,
                    name,
                    new_parent,
                    new_name,
                    ..Default::default()
                })
            }
            87..92 => Op::Setattr(pb::SetattrOp { mode: Some(mode), ..set(dir) }),
            92..94 => Op::Setattr(pb::SetattrOp { size: Some(self.rng.below(9_000)), ..set(file) }),
            94..96 => Op::Setxattr(pb::SetxattrOp {
                inode: file,
                name: "user.a".into(),
                value: name,
                flags: 0,
            }),
            96 | 97 => return self.reserve(volume),
            _ => {
                let pins = super::rows::<mooseng_namespace::tables::Pins>(&self.masters);
                Op::Unpin(pb::UnpinOp {
                    inode: self.pick(pins).map_or(file, |(key, _)| key.0.get()),
                })
            }
        };
        _ = self.submit(0, op);
    }

    pub fn draw_name(&mut self) -> Bytes {
        (*self.rng.pick(&NAMES)).into()
    }

    fn create(&mut self, parent: u64, name: Bytes, mode: u32) {
        self.number += 1;
        let is_dir = self.rng.chance(2, 5);
        let kind = if is_dir { pb::FileKind::Directory } else { pb::FileKind::Regular }.into();
        let inode = self.number;
        let [uid, gid] = [(); 2].map(|()| self.rng.range(1, 3) as u32);
        let op = pb::CreateOp { parent, name, inode, kind, mode, uid, gid, ..Default::default() };
        if self.submit(0, Op::Create(op)).is_ok() && is_dir && self.rng.chance(1, 3) {
            _ = self.submit(
                0,
                Op::MakeVolume(pb::MakeVolumeOp { inode, path: "/v".into(), ..Default::default() }),
            );
        }
    }

    /// Removes a name, at times with all below it. A volume stays while it has a snapshot that is
    /// not automatic.
    fn remove(&mut self) {
        let now = self.now();
        let all = now.tree.paths(ROOT);
        let Some((top, _)) = self.pick(&all).filter(|_| all.len() > 6) else { return };
        let below = format!("{top}/");
        let is_whole = self.rng.chance(1, 3);
        for (path, ino) in
            all.iter().rev().filter(|(it, _)| it == top || is_whole && it.starts_with(&below))
        {
            let (dir, name) = path.rsplit_once('/').expect("a slash");
            let parent = now.tree.find(ROOT, dir).expect("listed");
            let name = name.to_owned().into();
            let writer = self.rng.below(3) as u32;
            let pin = self.rng.chance(1, 6);
            let is_kept = now
                .history
                .snapshots
                .values()
                .any(|it| it.volume == *ino && it.period != pb::Period::Automatic);
            let is_empty = self.truth.model().now.tree.node(*ino).entries.is_empty();
            let right =
                if is_empty { is_kept.then_some(Errno::EBUSY) } else { Some(Errno::ENOTEMPTY) };
            let op = match now.tree.node(*ino).is_dir {
                true => Op::Rmdir(pb::RmdirOp { parent, name, writer }),
                false => Op::Unlink(pb::UnlinkOp { parent, name, pin, writer }),
            };
            expect(("the removal of", path), self.submit(0, op).err(), right);
        }
    }

    fn administer(&mut self, volume: u64) {
        match self.rng.below(20) {
            0..5 => {
                let [bytes, inodes] =
                    *self.rng.pick(&[[0, 0], [0, 0], [60_000, 0], [0, 20], [900_000, 90]]);
                let bytes = Some(bytes);
                let inodes = self.rng.chance(3, 4).then_some(inodes);
                let limit = pb::LimitCmd { volume, bytes, inodes, lenient: false, owner: None };
                expect(limit, self.usage(Usage::Limit(limit)), Ok(0));
            }
            5..8 => {
                let setting = if volume == 0 { self.rng.range(2, 4) } else { self.rng.below(4) };
                expect("a setting", self.history(volume, Kind::History(setting as i32)), Ok(0));
                expect(
                    "a setting of no volume",
                    self.history(u64::MAX, Kind::History(2)),
                    Err(Errno::ESTALE),
                );
            }
            8..12 => {
                // A mark covers the removals up to its own time.
                self.end_command();
                (0..MARKS / 2).for_each(|_| _ = self.history(0, Kind::Mark(true)));
                self.end_command();
            }
            12 => _ = self.history(0, Kind::EmptyTrash(true)),
            13..17 => {
                let right = self.now().history.due().min(super::limits().purge_extents.into());
                expect("an expiry", self.history(0, Kind::Expire(0)), Ok(right));
            }
            17 => self.expire_early(),
            _ => self.compare_sums(),
        }
    }

    /// A trash without a time lets names go that are not due, until they have freed so many bytes.
    fn expire_early(&mut self) {
        let now = self.now();
        let Some(first) = now.history.trash.values().next().filter(|_| now.history.due() == 0)
        else {
            return;
        };
        let row = super::row_in(self.view(), first.ino);
        let attr = row.attr.unwrap_or_default();
        let is_enough = (attr.nlink, row.pins, row.trashed) == (0, 0, 1) && attr.allocated > 0;
        let count = now.history.trash.len().min(if is_enough { 1 } else { 2 });
        self.truth.model().now.history.empty(count);
        expect("an expiry of one byte", self.history(0, Kind::Expire(1)), Ok(count as u64));
    }

    /// O22: an allowance is at most a sixteenth of the room, and counts as promised until the next
    /// request gives it back.
    fn reserve(&mut self, volume: u64) {
        let now = self.now();
        let want = pb::Amount::new(self.rng.below(9_000), self.rng.below(3));
        let account =
            |run: &Run, volume| mooseng_namespace::account(run.view(), volume).expect("tables");
        let promised = |run: &Run| account(run, volume).promised.unwrap_or_default().parts();
        _ = self
            .submit(0, Op::Reserve(pb::ReserveOp { volume, owner: None, keep: None, want: None }));
        let before = promised(self);
        let right = [0, 1].map(|nth| {
            let rooms = now.tree.outwards(volume).filter(|it| now.quota(*it)[nth] > 0).map(|it| {
                let pb::AccountRow { used, promised, .. } = account(self, it);
                let taken = [used, promised].into_iter().flatten().map(|it| it.parts()[nth]);
                now.quota(it)[nth].saturating_sub(taken.sum()) / 16
            });
            rooms.fold(want.parts()[nth], u64::min)
        });
        let op = pb::ReserveOp { volume, owner: None, keep: None, want: Some(want) };
        expect(
            op,
            self.submit(0, Op::Reserve(op)).map(|it| it.allowed.unwrap_or_default().parts()),
            Ok(right),
        );
        expect(
            ("what is promised after", op),
            promised(self),
            [0, 1].map(|nth| before[nth] + right[nth]),
        );
    }

    /// O22: when all is summed up, the root counts each inode with a name once.
    fn compare_sums(&mut self) {
        // One step sums up what earlier proposals of its command have left, so it would do more
        // there.
        self.end_command();
        while self.usage(Usage::SumUp(true)) == Ok(1) {
            self.end_command();
        }
        let tree = self.now().tree;
        let named = || tree.nodes.values().filter(|it| it.names > 0);
        let query = Query::Getxattr(pb::GetxattrQuery {
            inode: ROOT,
            name: mooseng_core::posix::SUMS.into(),
        });
        let found = self.ask((FULL, &Default::default()), query).map(|it| it.result);
        let ends = |text: &Bytes| text.ends_with(format!(" {}", named().count() + 1).as_bytes());
        expect(
            ("whether the inodes are right in", &found),
            matches!(&found, Ok(Some(Found::Data(text))) if ends(text)),
            true,
        );
    }

    /// O22: statfs(2) shows a volume's use, and the least room of the quotas around it. A mount
    /// knows if it may meet a quota.
    pub fn compare_usage(&mut self) {
        let inode = self.draw_inode(true);
        let view = self.view();
        let now = &self.truth.model().now;
        let account = |volume| mooseng_namespace::account(view, volume).expect("tables");
        let volume = now.tree.node(inode).volume;
        let used = |volume| account(volume).used.unwrap_or_default().parts();
        let room = [0, 1].map(|nth| {
            let limited = now.tree.outwards(volume).filter(|it| now.quota(*it)[nth] > 0);
            limited.map(|it| now.quota(it)[nth].saturating_sub(used(it)[nth])).min()
        });
        let inodes = used(volume)[1] + u64::from(volume == 0);
        let right = (
            used(volume)[0],
            inodes,
            room[0],
            room[1].map_or(u32::MAX.into(), |room| inodes + room),
        );
        let found = self.ask(
            (FULL, &Default::default()),
            Query::Statfs(pb::StatfsQuery { owner: None, inode }),
        );
        let Ok(Some(Found::Statfs(it))) = found.map(|it| it.result) else {
            unreachable!("statfs never fails")
        };
        expect(
            ("statfs of", inode),
            (it.total_bytes, it.inodes, it.quota_bytes, it.max_inodes),
            right,
        );
        let is_inside = |inner, outer| now.tree.outwards(inner).any(|it| it == outer);
        let mut limited = Vec::from_iter(now.tree.volumes.keys().copied().chain([0]));
        limited.retain(|it| now.quota(*it) != [0; 2]);
        expect("the number of quotas", mooseng_namespace::quotas(view).count(), limited.len());
        let meets = limited.iter().any(|it| is_inside(*it, volume) || is_inside(volume, *it));
        // Among more volumes the masters may say so without a search.
        if meets || limited.is_empty() || now.tree.volumes.len() < 3 {
            let found =
                mooseng_namespace::is_limited(view, &pb::Grant { volume, ..FULL }).expect("tables");
            expect(("whether quotas concern", volume), found, meets);
        }
    }
}
