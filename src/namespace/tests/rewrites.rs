use super::*;
use mooseng_core::posix::rewrites::{LOGGED_FACTOR, fingerprint};

impl Rig {
    fn log(&mut self, inode: u64, extents: Vec<Extent>) -> Result<(), Errno> {
        let op = pb::CommitOp { inode, extents, logged: true, ..Default::default() };
        self.op(Op::Commit(op)).map(drop)
    }

    /// Rewrites each of the pieces into a new chunk, at its offset in the file. Returns the chunk,
    /// and which were taken.
    fn rewrite(&mut self, inode: u64, old: &[Extent]) -> Result<(u64, u64), Errno> {
        let servers = self.servers.clone();
        let chunk = self.open_chunk(self.index, &servers[..2]).unwrap();
        let op = pb::RewriteOp {
            inode,
            extents: old
                .iter()
                .map(|it| piece(it.file_off, it.len, (chunk.id, it.file_off)))
                .collect(),
            was: old.chunks(1).map(fingerprint).collect(),
            epochs: vec![pb::ChunkEpoch { chunk: chunk.id, epoch: chunk.epoch }],
        };
        self.op(Op::Rewrite(op)).map(|result| (chunk.id, result.covered))
    }
}

#[test]
fn a_rewrite_skips_what_has_changed_and_keeps_the_attributes() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let file = rig.file(ROOT, "f");
    let old = [inline(0, b"one"), inline(3, b"two"), inline(10, b"cut")];
    rig.log(file, old.to_vec()).unwrap();
    rig.log(file, vec![inline(4, b"W")]).unwrap();
    let set =
        |size, mode| Op::Setattr(pb::SetattrOp { inode: file, size, mode, ..Default::default() });
    rig.op(set(Some(10), None)).unwrap();
    let before = rig.attr(file);
    let (chunk, taken) = rig.rewrite(file, &old).unwrap();
    assert_eq!((taken, rig.attr(file)), (0b001, before));
    assert_eq!(rig.extents_of(file), [piece(0, 3, (chunk, 0)), inline(3, b"tWo")]);
    rig.op(set(None, Some(0o4755))).unwrap();
    assert_eq!(rig.rewrite(file, &[inline(3, b"tWo")]), Err(Errno::EPERM));
}

#[test]
fn logged_bytes_are_bounded() {
    let mut rig = Rig::tiny().upgraded(RULES_0_3);
    let file = rig.file(ROOT, "f");
    let limits = Limits::tiny();
    let bytes = vec![1; 512];
    let most = limits.inline_total_bytes_max as u64 * LOGGED_FACTOR;
    let all = (0..most).step_by(512).map(|at| inline(at, &bytes));
    rig.log(file, all.collect()).unwrap();
    assert_eq!(rig.log(file, vec![inline(most, b"x")]), Err(Errno::EFBIG));
    assert_eq!(rig.log(file, vec![inline(0, &bytes)]), Ok(()));
}

#[test]
fn writes_of_sectors_never_meet_the_limit_of_extents() {
    for (rules, len, fits) in
        [(RULES_0_2, 512, false), (RULES_0_3, 512, true), (RULES_0_3, 100, false)]
    {
        let mut rig = Rig::new(Limits { extents_max: 4, ..Limits::production() }).upgraded(rules);
        let file = rig.file(ROOT, "f");
        let servers = rig.servers.clone();
        let chunk = rig.open_chunk(1, &servers[..2]).unwrap();
        let pieces = (0..100).map(|nth| piece(nth * 1024, len, (chunk.id, nth * 512))).collect();
        let refusal = rig.commit(file, pieces, &chunk).err();
        assert_eq!(refusal, (!fits).then_some(Errno::EFBIG), "{rules}, {len}");
    }
}
