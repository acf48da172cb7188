//! Returns unused pages of the table file to a full disk.
//!
//! The table file is sparse, and redb does not know which of its free pages have disk blocks. It may
//! choose a page that was never written, so a checkpoint can find the disk full although the file has
//! plenty of unused pages. Punching holes in those gives the next attempt the blocks that it needs.
//!
//! redb does not list its free pages. But it writes only to free pages, so a transaction that inserts
//! filler rows reveals them. That transaction writes nothing to the file, and is never committed.
//! Punching its pages is as safe as letting it write them.

use super::TableError;
use super::blocks::Blocks;
use super::fault::Fault;
use super::layout::BLOCK;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::seam::{Disk, Mutex, OpenMode};
use redb::{
    BackendError, Database, StorageBackend, StorageError, TableDefinition, WriteTransaction,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

const FILLERS: TableDefinition<u64, &[u8]> = TableDefinition::new("fillers");
/// A row that takes a page of its own.
const FILLER: &[u8] = &[0; BLOCK_BYTES * 3 / 4];

/// Frees about `bytes` bytes of the unused pages of the table file `path`, or all if there are fewer.
/// Nothing else may write to the file meanwhile, and readers may use only its last durable rows.
pub(super) fn punch_unused(disk: &dyn Disk, path: &str, bytes: u64) -> Result<(), TableError> {
    let fault = Arc::new(Fault::new(format!("{}/{path}", disk.describe())));
    let io_error = |error| fault.error(StorageError::Io(error));
    let file = fault.note(disk.open(path, OpenMode::Write)).map_err(io_error)?;
    let blocks = Arc::new(Blocks::open(file, fault.clone()).map_err(io_error)?);

    let unused = find_unused(blocks.clone(), bytes).map_err(|error| fault.error(error))?;
    blocks.punch(&unused).map_err(io_error)
}

/// The numbers of free blocks, in ascending order, that together take `bytes` bytes of the disk.
fn find_unused(blocks: Arc<Blocks>, bytes: u64) -> Result<Vec<u64>, redb::Error> {
    let diverted = Arc::new(Mutex::new(None));
    let backend = DivertingBackend { blocks, diverted: diverted.clone() };
    // Without a cache, redb writes each page at once.
    let db = Database::builder().set_cache_size(0).create_with_backend(backend)?;

    *diverted.lock() = Some(Diverted::default());
    let txn = db.begin_write()?;
    let inserted =
        insert_fillers(&txn, || diverted.lock().as_ref().is_some_and(|it| it.bytes < bytes));

    // Read while the transaction is open, because redb commits once more when it closes.
    let diverted = diverted.lock();
    let found = diverted.as_ref().expect("set above");
    if !found.is_at_end {
        inserted?;
    }
    Ok(found.pages.keys().copied().collect())
}

fn insert_fillers(
    txn: &WriteTransaction,
    needs_more: impl Fn() -> bool,
) -> Result<(), redb::Error> {
    let mut table = txn.open_table(FILLERS)?;
    for key in (0..).take_while(|_| needs_more()) {
        table.insert(key, FILLER)?;
    }
    Ok(())
}

/// What the filler transaction has written.
#[derive(Debug, Default)]
struct Diverted {
    /// The pages by block number, without their trailing zeros, so that fillers take little memory.
    pages: BTreeMap<u64, Box<[u8]>>,
    /// The disk space of these blocks.
    bytes: u64,
    /// Whether redb has run out of free pages, and tried to enlarge the file.
    is_at_end: bool,
}

/// Passes calls on to the file while redb opens it, and afterwards keeps all changes in memory.
#[derive(Debug)]
struct DivertingBackend {
    blocks: Arc<Blocks>,
    diverted: Arc<Mutex<Option<Diverted>>>,
}

fn refused() -> BackendError {
    io::Error::from(io::ErrorKind::ReadOnlyFilesystem).into()
}

impl StorageBackend for DivertingBackend {
    fn len(&self) -> Result<u64, BackendError> {
        self.blocks.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        for (out, at) in out.chunks_mut(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES)) {
            let page =
                self.diverted.lock().as_ref().and_then(|it| it.pages.get(&(at / BLOCK)).cloned());
            match page {
                Some(page) => {
                    out.fill(0);
                    out[..page.len()].copy_from_slice(&page);
                }
                None => self.blocks.read(at, out)?,
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut guard = self.diverted.lock();
        let Some(diverted) = guard.as_mut() else {
            drop(guard);
            return self.blocks.write(offset, data);
        };
        // The header, which only a commit changes.
        if offset < BLOCK {
            return Err(refused());
        }

        for (page, block) in data.chunks(BLOCK_BYTES).zip(offset / BLOCK..) {
            let len = page.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let is_new = diverted.pages.insert(block, page[..len].into()).is_none();
            if is_new && self.blocks.is_written(block) {
                diverted.bytes += BLOCK;
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        if let Some(diverted) = self.diverted.lock().as_mut() {
            diverted.is_at_end = true;
            return Err(refused());
        }
        self.blocks.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.diverted.lock().is_some() {
            return Err(refused());
        }
        self.blocks.sync_data()
    }
}
