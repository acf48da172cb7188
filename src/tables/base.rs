//! The level on disk: one redb table of raw keys and rows, in a file of checked blocks.

use super::TableError;
use super::blocks::Blocks;
use super::fault::Fault;
use super::view::{Level, Raw, bounds};
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{Disk, OpenMode};
use prost::Message;
use redb::{BackendError, Database, OwnedAccessGuard, OwnedRange, ReadOnlyTable};
use redb::{ReadableDatabase, StorageError, TableDefinition, WriteTransaction};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows");
/// The only key after those of all rows. It holds the checkpoint's [`pb::CheckpointMeta`].
const META: &[u8] = &[u8::MAX];
type RowsTable<'txn> = redb::Table<'txn, &'static [u8], &'static [u8]>;

/// An open table file.
pub(super) struct Store {
    db: Database,
    pub(super) blocks: Arc<Blocks>,
    fault: Arc<Fault>,
}

impl Store {
    /// Removes the file of this name, if there is one, and creates a new one. Nothing of it is
    /// durable yet. Errors name it by `final_path`, which it has for most of its life.
    pub(super) fn create(
        disk: &dyn Disk,
        path: &str,
        final_path: &str,
        cache_bytes: usize,
    ) -> Result<Arc<Store>, TableError> {
        let fault = Arc::new(Fault::new(format!("{}/{final_path}", disk.describe())));
        // The file is not truncated, because another store may still have it open and write to it
        // while closing.
        disk.remove_if_present(path).map_err(|error| fault.error(StorageError::Io(error)))?;
        let file = fault.note(disk.open(path, OpenMode::Create));
        let id = mooseng_core::seam::rng::random_u64();
        let blocks = file.and_then(|file| Blocks::create(file, id, fault.clone()));
        Store::start(blocks, fault, cache_bytes)
    }

    /// Opens an existing file.
    pub(super) fn open(
        disk: &dyn Disk,
        path: &str,
        cache_bytes: usize,
    ) -> Result<Arc<Store>, TableError> {
        let fault = Arc::new(Fault::new(format!("{}/{path}", disk.describe())));
        let file = fault.note(disk.open(path, OpenMode::Write));
        let blocks = file.and_then(|file| Blocks::open(file, fault.clone()));
        Store::start(blocks, fault, cache_bytes)
    }

    fn start(
        blocks: io::Result<Blocks>,
        fault: Arc<Fault>,
        cache_bytes: usize,
    ) -> Result<Arc<Store>, TableError> {
        let blocks = Arc::new(blocks.map_err(|error| fault.error(StorageError::Io(error)))?);
        let mut builder = Database::builder();
        builder.set_cache_size(cache_bytes);
        match builder.create_with_backend(Shared(blocks.clone())) {
            Ok(db) => Ok(Arc::new(Store { db, blocks, fault })),
            Err(error) => Err(fault.error(error)),
        }
    }

    pub(super) fn corruption(&self) -> Option<String> {
        self.fault.corruption()
    }

    /// Stops all writes to the file, because another one replaces it. Readers continue.
    pub(super) fn retire(&self) {
        self.blocks.retire();
    }

    /// Disk space of the file, bytes.
    pub(super) fn written_bytes(&self) -> u64 {
        self.blocks.written_bytes()
    }

    /// Whether a transaction found the disk full. Readers continue, but before the next transaction
    /// the file must be opened again as another store.
    pub(super) fn is_spoiled(&self) -> bool {
        self.blocks.is_spoiled()
    }

    /// Writes a frozen overlay and the description of the checkpoint durably, in one transaction.
    pub(super) fn apply(
        self: &Arc<Store>,
        level: &Level,
        meta: &pb::CheckpointMeta,
    ) -> Result<(), TableError> {
        self.blocks.set_has_readers();
        let fill = self.fill()?;
        fill.change(|table| {
            for (key, slot) in level {
                match slot.row() {
                    Some(row) => drop(table.insert(key.as_slice(), &**row)?),
                    None => drop(table.remove(key.as_slice())?),
                }
            }
            Ok(())
        })?;
        fill.finish(meta)?;
        if self.is_spoiled() {
            self.retire();
            return Err(self.fault.error(StorageError::Io(io::ErrorKind::StorageFull.into())));
        }
        Ok(())
    }

    /// Begins a transaction. Only one may run at a time.
    pub(super) fn fill(self: &Arc<Store>) -> Result<Fill, TableError> {
        let mut txn = self.db.begin_write().map_err(|error| self.fault.error(error))?;
        // Two-phase commits that include the state of redb's allocator, so that redb need not scan
        // the file after a crash.
        txn.set_quick_repair(true);
        Ok(Fill { store: self.clone(), txn })
    }

    /// The rows as the last transaction left them.
    pub(super) fn base(self: &Arc<Store>) -> Result<Arc<Base>, TableError> {
        let txn = self.db.begin_read().map_err(|error| self.fault.error(error))?;
        let rows = txn.open_table(ROWS).map_err(|error| self.fault.error(error))?;
        let protector = Mutex::default();
        let in_the_way = false.into();
        Ok(Arc::new(Base { rows, protector, in_the_way, store: self.clone() }))
    }
}

/// A transaction that changes a [`Store`].
pub(super) struct Fill {
    store: Arc<Store>,
    txn: WriteTransaction,
}

impl Fill {
    /// Changes rows. Fastest if the keys are sorted.
    pub(super) fn change(
        &self,
        change: impl FnOnce(&mut RowsTable<'_>) -> Result<(), StorageError>,
    ) -> Result<(), TableError> {
        let fault = &self.store.fault;
        let mut table = self.txn.open_table(ROWS).map_err(|error| fault.error(error))?;
        change(&mut table).map_err(|error| fault.error(error))
    }

    /// Commits the transaction durably.
    pub(super) fn finish(self, meta: &pb::CheckpointMeta) -> Result<(), TableError> {
        let meta = meta.encode_to_vec();
        self.change(|table| table.insert(META, &*meta).map(drop))?;
        self.commit()
    }

    /// Commits the transaction durably, with the description of the checkpoint before.
    pub(super) fn commit(self) -> Result<(), TableError> {
        let Store { fault, blocks, .. } = &*self.store;
        self.txn.commit().map_err(|error| fault.error(error))?;
        blocks.complete_pairs().map_err(|error| fault.error(StorageError::Io(error)))
    }
}

/// The rows in one read transaction of redb.
pub(super) struct Base {
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// The same rows, read through the store that writes to the file now, if that is another one
    /// ([`Base::protect`]).
    protector: Mutex<Option<Arc<Base>>>,
    /// Whether a checkpoint waits until these rows are dropped.
    in_the_way: AtomicBool,
    // Declared after `rows`, so that it is dropped later: redb ends its readers when the database
    // closes.
    store: Arc<Store>,
}

impl Base {
    /// The description of the checkpoint that wrote these rows.
    pub(super) fn meta(&self) -> Result<pb::CheckpointMeta, TableError> {
        let fault = &self.store.fault;
        let decoded = self.raw(META)?.map(|row| pb::CheckpointMeta::decode(&*row));
        let detail = match decoded {
            Some(Ok(meta)) => return Ok(meta),
            Some(Err(error)) => format!("checkpoint record: {error}"),
            None => "it has no checkpoint record".to_owned(),
        };
        Err(fault.error(StorageError::Io(fault.corrupt(detail))))
    }

    pub(super) fn disk_reads(&self) -> u64 {
        self.store.blocks.disk_reads.load(Ordering::Relaxed)
    }

    /// Runs `scan`, whose slow reads do not count in [`Base::disk_reads`]: they say nothing about
    /// the rows that are in use.
    pub(super) fn uncounted<T>(&self, scan: impl FnOnce() -> T) -> T {
        let is_uncounted = &self.store.blocks.is_uncounted;
        is_uncounted.store(true, Ordering::Relaxed);
        let done = scan();
        is_uncounted.store(false, Ordering::Relaxed);
        done
    }

    /// Whether both read the same file, even if it was opened twice.
    pub(super) fn is_same_file(&self, other: &Base) -> bool {
        self.store.blocks.id() == other.store.blocks.id()
    }

    /// Marks that a checkpoint waits until these rows are dropped.
    pub(super) fn set_in_the_way(&self) {
        self.in_the_way.store(true, Ordering::Relaxed);
    }

    /// Whether a checkpoint waits until these rows are dropped.
    pub(super) fn is_in_the_way(&self) -> bool {
        self.in_the_way.load(Ordering::Relaxed)
    }

    /// Prevents the store that writes next from overwriting the pages of these rows while they are
    /// read. redb never overwrites pages that a reader of its own store uses, but does not know the
    /// readers of other stores of the file. So `again`, the same rows read through the next store,
    /// is kept as long as these rows. It replaces an earlier protector, whose store found the disk
    /// full and writes nothing more.
    pub(super) fn protect(&self, again: Arc<Base>) {
        let before = self.protector.lock().replace(again);
        // Dropped after the lock is released, because this may close the file.
        drop(before);
    }

    /// The row of a raw key.
    pub(super) fn raw(&self, key: &[u8]) -> Result<Option<Raw<'static>>, TableError> {
        Ok(self
            .rows
            .get_owned(key)
            .map_err(|error| self.store.fault.error(error))?
            .map(Raw::Stored))
    }

    /// Rows from `from` (inclusive) to `to` (exclusive). If the scan cannot begin, the first row is
    /// the error.
    pub(super) fn range(&self, from: &[u8], to: &[u8]) -> BaseRows {
        let rows = self.rows.range_owned(bounds(from, to));
        BaseRows { rows, fault: self.store.fault.clone() }
    }
}

/// A scan of a [`Base`], which reads page by page.
pub(super) struct BaseRows {
    rows: Result<OwnedRange<&'static [u8], &'static [u8]>, StorageError>,
    fault: Arc<Fault>,
}

/// A key or a row in a page of redb.
pub(super) type Guard = OwnedAccessGuard<&'static [u8]>;

impl BaseRows {
    /// The next row from the front, or from the back.
    pub(super) fn pull(&mut self, back: bool) -> Result<Option<(Guard, Guard)>, TableError> {
        let next = match &mut self.rows {
            Ok(rows) if back => rows.next_back().transpose(),
            Ok(rows) => rows.next().transpose(),
            Err(error) => Err(std::mem::replace(error, StorageError::PreviousIo)),
        };
        next.map_err(|error| self.fault.error(error))
    }
}

/// The blocks as redb's storage, which redb wants to own. The [`Store`] uses them too.
#[derive(Debug)]
struct Shared(Arc<Blocks>);

impl redb::StorageBackend for Shared {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(offset, data)
    }
}
