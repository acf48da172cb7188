//! Writes, clones, moves and reads the bytes of files.

use super::{FULL, Run, SERVERS, expect, limits, row_in, rows};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::limits::FILE_BYTES_MAX;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, extent::Source, op::Op, outcome, proposal::Kind, query::Query};
use mooseng_namespace::tables::{Chunks, Refs};
use mooseng_sim_support::files::noise;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::truth::{Content, ROOT};
use mooseng_sim_world::stats;

pub const MOVED: &str = "references moved";
pub const COPIES: pb::Layout = pb::Layout { data: 1, parity: 1 };
/// The longest inline piece, and about the longest file; bytes.
const INLINE: u64 = 100;
const FILE: u64 = 12_000;

impl Run {
    pub fn write(&mut self, inode: u64) {
        let len = *self.rng.pick(&[INLINE, INLINE, 700, 4_096, 9_000]);
        let at = self.rng.below(FILE);
        let data = noise(&mut self.rng, len);
        _ = self.commit(inode, at, data, len == INLINE);
    }

    fn commit(
        &mut self,
        inode: u64,
        file_off: u64,
        data: Bytes,
        is_inline: bool,
    ) -> Result<(), Errno> {
        let len = data.len() as u64;
        let mut epochs = Vec::new();
        let source = Some(if is_inline {
            Source::Inline(data)
        } else {
            let pb::Chunk { id: chunk, epoch, .. } = self.chunk_for(inode);
            epochs.push(pb::ChunkEpoch { chunk, epoch });
            let off = self.truth.model().sent(chunk).size();
            self.truth.model().sent(chunk).put(off, data);
            Source::Chunk(pb::ChunkRange { chunk, off, commit_index: 0 })
        });
        let extents = vec![pb::Extent { file_off, len, source }];
        let size_at_least = file_off + len;
        self.submit(
            0,
            Op::Commit(pb::CommitOp {
                inode,
                extents,
                epochs,
                size_at_least,
                ..Default::default()
            }),
        )
        .map(drop)
    }

    /// The open chunk of the inode's volume, which at times is a new one.
    fn chunk_for(&mut self, inode: u64) -> pb::Chunk {
        let volume = self.truth.model().now.tree.node(inode).volume;
        match self.chunks.get(&volume).cloned() {
            Some(open) if self.rng.chance(2, 3) => return open,
            Some(old) => _ = self.propose(Kind::SealChunk(pb::SealChunkCmd { chunk: old.id })),
            None => {}
        }
        self.number += 1;
        let session = self.batches[0].session;
        let request = self.number;
        let data = *self.rng.pick(&[1, 1, 1, 2]);
        let layout = Some(pb::Layout { data, ..COPIES });
        let servers = (0..=data.into()).map(|shard: u64| 1 + (request + shard) % SERVERS).collect();
        let open = pb::OpenChunkCmd { session, request, layout, class: 0, servers, volume };
        let Some(outcome::Kind::Chunk(new)) = self.propose(Kind::OpenChunk(open)).kind else {
            violation(Oracle::Availability, "the masters open no chunk")
        };
        self.chunks.insert(volume, new.clone());
        new
    }

    /// Reads a file from an offset on, in the present or in a snapshot, and compares it with this
    /// content.
    pub fn compare_bytes(&mut self, snapshot: Option<u64>, inode: u64, right: &Content) {
        let asker = pb::Query { snapshot, ..Default::default() };
        let from = self.rng.below(2) * self.rng.below(FILE);
        let query = Query::Extents(pb::ExtentsQuery { inode, from, to: 0, limit: 1_000 });
        let result = self.ask((FULL, &asker), query);
        let mut model = self.truth.model();
        let Ok(pb::QueryResult { result: Some(Found::Extents(page)), .. }) = result else {
            model.wrong(inode, &format!("a read in snapshot {snapshot:?} gives {result:?}"))
        };
        let mut found = right.clone();
        let to = page.extents.last().filter(|_| !page.end).map(|it| it.file_off);
        found.clear(from..to.unwrap_or(u64::MAX));
        for pb::Extent { file_off, len, source } in page.extents {
            match source.expect("a source") {
                Source::Inline(data) => found.put(file_off, data),
                Source::Chunk(at) => {
                    found.copy(model.sent(at.chunk), at.off..at.off + len, file_off)
                }
            }
        }
        if let Some(why) = right.difference(&found.bytes()) {
            model.wrong(
                inode,
                &format!("a read from {from} on in snapshot {snapshot:?} gives {why}"),
            );
        }
    }

    /// Clones from the present or a snapshot, or punches. Only a mistake, a quota or a bound of the
    /// file may refuse that.
    pub fn clone_into(&mut self, file: u64) {
        let now = self.now();
        let other = self.draw_inode(false);
        let source = *self.rng.pick(&[0, 0, 0, file, file, file, other, other, other, other, ROOT]);
        let inode = if self.rng.chance(1, 30) { ROOT } else { file };
        let past = self
            .pick(&now.history.snapshots)
            .filter(|(_, it)| it.shows(source) && self.rng.chance(1, 2));
        let (snapshot, from) = past.map_or((0, &now.tree), |(id, it)| (*id, &it.tree));
        let [off, source_off, len] =
            [(); 3].map(|()| self.rng.below(FILE) >> (self.rng.below(3) * 3));
        let off = if self.rng.chance(1, 30) { FILE_BYTES_MAX } else { off };
        let keep_size = self.rng.chance(1, if source == 0 { 2 } else { 20 });
        let op = pb::CloneOp {
            across: false,
            inode,
            off,
            len,
            source,
            source_off,
            keep_size,
            kill_priv: false,
            snapshot,
        };
        let target = now.tree.node(inode);
        let from = from.nodes.get(&source);
        let len = from.map_or(len, |it| len.min(it.content.size().saturating_sub(source_off)));
        let mistakes = [
            (keep_size && source != 0, Errno::EINVAL),
            (target.is_dir || source == ROOT, Errno::EISDIR),
            ((source, snapshot) == (inode, 0) && off.abs_diff(source_off) < len, Errno::EINVAL),
            (from.is_some_and(|it| it.volume != target.volume), Errno::EXDEV),
            (off == FILE_BYTES_MAX && len > 0, Errno::EFBIG),
        ];
        let was = row_in(self.view(), inode);
        let done = self.submit(0, Op::Clone(op));
        if let Some((_, errno)) = mistakes.into_iter().find(|(is_made, _)| *is_made) {
            return expect(op, done.err(), Some(errno));
        }
        let is = row_in(self.view(), inode);
        let limits = limits();
        let most = u64::from(limits.purge_extents);
        let inline_max = limits.inline_total_bytes_max as u64;
        let is_right = match done {
            Ok(result) => {
                (len.min(1)..=len).contains(&result.covered)
                    && (len > 0 || is == was)
                    && is.extents.abs_diff(was.extents) <= most + 1
                    && is.extents <= was.extents.max(limits.extents_max)
                    && is.inline_bytes <= inline_max
            }
            // A hole adds an extent only if it lies within one.
            Err(Errno::EFBIG) if source == 0 => {
                was.extents >= limits.extents_max && (len < 9_000 && off > 0)
            }
            Err(Errno::EXDEV) if source != 0 => {
                was.extents + most >= limits.extents_max
                    || was.inline_bytes + most * INLINE > inline_max
            }
            Err(errno) => errno == Errno::EDQUOT,
        };
        expect(("whether this is within the bounds", op, done, &was, &is), is_right, true);
        self.compare_bytes(None, inode, &self.now().tree.node(inode).content);
    }

    /// Copies a range of a chunk into a donor, in two pieces, and moves all references there. The
    /// masters refuse a donor that lacks bytes, is of another volume, is an ordinary file, or has
    /// ended.
    pub fn move_bytes(&mut self) {
        let Some((_, old)) = self.pick(rows::<Chunks>(&self.masters)) else { return };
        let chunk = old.id;
        let off = self.rng.below(2) * self.rng.below(old.committed_len + 1);
        let len = (old.committed_len - off) >> self.rng.below(2);
        let is_there = old.volume == 0 || self.now().tree.volumes.contains_key(&old.volume);
        let volume =
            if is_there && self.rng.chance(7, 8) { old.volume } else { self.draw_volume() };
        self.number += 1;
        let inode = self.number;
        let parent = volume.max(ROOT);
        let kind = pb::FileKind::Regular.into();
        let donor = self.rng.chance(7, 8);
        let new = pb::CreateOp {
            parent,
            inode,
            kind,
            pin: true,
            nameless: true,
            donor,
            ..Default::default()
        };
        let inside = |run: &Run| {
            let all = rows::<Refs>(&run.masters).into_iter();
            all.filter(|((id, at, ..), row)| {
                id.get() == chunk && *at >= off && at + row.len <= off + len
            })
            .count() as u64
        };
        let mut left = inside(self);
        if left == 0 || len < 2 || self.submit(0, Op::Create(new)).is_err() {
            return;
        }
        let runs = [len / 3, len].map(|len| pb::MovedRun { chunk, off, len, donor_off: 7 }).into();
        let moves = Kind::Move(pb::MoveCmd { donor: inode, runs, class: Some(0) });
        expect("a move to an empty donor", self.command(moves.clone()), Err(Errno::EINVAL));
        let data = Bytes::from(self.truth.model().sent(chunk).bytes());
        for (from, to) in [(0, len / 2), (len / 2, len)] {
            _ = self.commit(
                inode,
                7 + from,
                data.slice((off + from) as usize..(off + to) as usize),
                false,
            );
        }
        if !donor || volume != old.volume {
            expect("a move to a wrong donor", self.command(moves.clone()), Err(Errno::EINVAL));
            left = 0;
        }
        while left > 0 {
            let count = left.min(limits().purge_extents.into());
            left -= count;
            expect(
                "a move, and the rest",
                (self.command(moves.clone()), inside(self)),
                (Ok(count), left),
            );
            stats::add(MOVED, count);
        }
        _ = self.submit(0, Op::Unpin(pb::UnpinOp { inode }));
        expect("a move to a donor that has ended", self.command(moves), Err(Errno::ESTALE));
    }
}
