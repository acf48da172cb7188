//! Opens a backup of arbitrary bytes, makes tables of it, and checks them as `mooseng check` does.
//!
//! An input whose checksums are corrected is only the rows. They get a head and records that match
//! them.

use super::{machine, split, with_first};
use mooseng_core::pb;
use mooseng_core::seam::mem_disk::MemDisk;
use mooseng_core::seam::{Disk, OpenMode, poll_once};
use mooseng_namespace::backup::{self, Backup};
use mooseng_tables::{Db, row_hash, rows_of};
use std::sync::Arc;
use std::task::Poll;

const NAME: &str = "backup";

/// The file of these rows, unless the writer refuses them.
fn file_of(rows: &[u8]) -> Option<Vec<u8>> {
    let hashes = rows_of(rows).flatten().map(|(key, row)| row_hash(key, row));
    let state_hash = hashes.fold(0, u64::wrapping_add);
    let disk = Arc::new(MemDisk::default());
    let head =
        Some(pb::BackupHead { cluster: vec![7; 16].into(), state_hash, ..Default::default() });
    let piece = pb::BackupPiece { head, rows: rows.to_vec().into(), ..Default::default() };
    let write = backup::write((disk.clone(), NAME), None, piece, |_| std::future::ready(Err(())));
    let Some(Poll::Ready(Ok(written))) = poll_once(std::pin::pin!(write)) else {
        panic!("one piece is written at once")
    };
    assert!(written.is_ok() || rows_of(rows).any(|row| row.is_err()), "the rows match their hash");
    written.ok()?;
    disk.files().pop().map(|(_, bytes)| bytes)
}

pub(super) fn run(input: &[u8]) {
    let (corrects, _, rest) = split(input);
    let Some(bytes) = (if corrects { file_of(rest) } else { Some(rest.to_vec()) }) else { return };
    let disk = MemDisk::default();
    disk.put(NAME, bytes);
    let opened = Backup::open(disk.open(NAME, OpenMode::Read).expect("a file in memory"), None);
    assert!(
        !corrects || opened.as_ref().is_ok_and(|it| it.verify().is_ok()),
        "a new backup is whole"
    );
    let Ok(backup) = opened else { return };
    let mut db = Db::memory();
    if backup.install(&mut db, pb::RaftLogId::default()).is_ok() {
        assert_eq!(db.hash(), backup.head.state_hash);
        mooseng_namespace::violations(mooseng_tables::Read::levels(&db));
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let (rows, _) = machine::base().db().view().piece(&[], usize::MAX).expect("tables in memory");
    vec![with_first(true, 0, &rows), with_first(false, 0, &file_of(&rows).expect("whole rows"))]
}
