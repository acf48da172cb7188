//! What earlier passes have done, in a file of this machine.
//!
//! **Invariant:** without a record a pass compares the bytes, and replaces neither a newer file nor
//! one in a moved tree.

use mooseng_core::seam::{Disk, DiskFile, DiskLock, Mutex, OpenMode};
use redb::backends::InMemoryBackend;
use redb::{BackendError, Database, ReadOnlyTable, ReadableDatabase, ReadableTable};
use redb::{StorageBackend, TableDefinition};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

const CACHE_BYTES: usize = 32 << 20;
const TABLE: TableDefinition<Row, &[u8]> = TableDefinition::new("import 1");

type Row = (u8, u64, u64);
type Stored = Arc<ReadOnlyTable<Row, &'static [u8]>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// `data` has the plan.
    Plan,
    /// An inode of the target: which state of which source it has. `data` has the class of a
    /// directory.
    Copy(u64),
    /// An inode of the source with several names: its first, second or later copy, one for each
    /// volume. `data` has the path.
    Linked(u64, u64),
    /// A chunk of MooseFS: a copy that has its bytes. `data` has the path.
    Chunk(u64),
    /// An inode of the target: its `content`, `rights` and `bytes` as a pass has left them.
    Left(u64),
    /// `ctime_ns` tells when the first pass began.
    Begun,
    /// The target was empty then, or `--delete` has since found that it belongs to the source.
    Vetted,
    /// The file of claims is part of the ledger up to `offset`.
    Claims,
}

impl Key {
    fn row(self) -> Row {
        match self {
            Key::Plan => (0, 0, 0),
            Key::Copy(inode) => (1, inode, 0),
            Key::Linked(inode, nth) => (2, inode, nth),
            Key::Chunk(id) => (3, id, 0),
            Key::Left(inode) => (4, inode, 0),
            Key::Begun => (0, 1, 0),
            Key::Vetted => (0, 2, 0),
            Key::Claims => (0, 3, 0),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    #[prost(uint64, tag = 1)]
    pub source: u64,
    #[prost(sfixed64, tag = 2)]
    pub ctime_ns: i64,
    /// The source may have been removed.
    #[prost(bool, tag = 3)]
    pub is_moved: bool,
    #[prost(bytes = "vec", tag = 4)]
    pub data: Vec<u8>,
    /// Of a directory: its mtime before `--move` began to change it.
    #[prost(sfixed64, optional, tag = 5)]
    pub mtime_ns: Option<i64>,
    /// Of a chunk: the inode of that copy.
    #[prost(uint64, tag = 6)]
    pub copy: u64,
    /// And where the chunk begins in it.
    #[prost(uint64, tag = 7)]
    pub offset: u64,
    /// A digest of size and mtime.
    #[prost(fixed64, tag = 8)]
    pub content: u64,
    /// A digest of the other attributes; none while a pass sets them.
    #[prost(fixed64, optional, tag = 9)]
    pub rights: Option<u64>,
    /// A digest of the bytes, if a pass has written all of them.
    #[prost(fixed64, optional, tag = 10)]
    pub bytes: Option<u64>,
}

/// The number of an inode, and its three digests. 0 stands for none.
type Claim = [[u8; 8]; 4];

/// The record of the passes from one source to one target.
pub struct Ledger {
    /// The records that the file may lack, and the file as it was last written.
    known: Mutex<(BTreeMap<Key, Record>, Stored)>,
    file: Mutex<Database>,
    /// The database may record a copy only when the target has it durably. This file gets each
    /// claim at once, so that a kill loses none. The number is its length.
    claims: Mutex<Option<(Arc<dyn DiskFile>, u64)>>,
    locks: Vec<Box<dyn DiskLock>>,
}

/// A file of the seam as the storage of redb.
struct Storage(Arc<dyn DiskFile>);

impl std::fmt::Debug for Storage {
    fn fmt(&self, to: &mut std::fmt::Formatter) -> std::fmt::Result {
        to.write_str("the import's ledger")
    }
}

impl StorageBackend for Storage {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_exact_at(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_at(offset, data)?)
    }
}

fn claims_up_to(offset: u64) -> (Key, Record) {
    (Key::Claims, Record { offset, ..Record::default() })
}

fn write(file: &Database, new: &BTreeMap<Key, Record>) -> Result<Stored, redb::Error> {
    let change = file.begin_write()?;
    let mut table = change.open_table(TABLE)?;
    for (key, record) in new {
        table.insert(key.row(), &prost::Message::encode_to_vec(record)[..])?;
    }
    drop(table);
    change.commit()?;
    Ok(Arc::new(file.begin_read()?.open_table(TABLE)?))
}

fn unwritten(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot write the import state: {error}; see --state"))
}

impl Ledger {
    fn on(storage: impl StorageBackend) -> io::Result<Ledger> {
        let file = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(storage);
        let file = file.map_err(io::Error::other)?;
        let stored = write(&file, &BTreeMap::new()).map_err(io::Error::other)?;
        Ok(Ledger {
            known: Mutex::new((BTreeMap::new(), stored)),
            file: Mutex::new(file),
            claims: Mutex::new(None),
            locks: Vec::new(),
        })
    }

    /// An empty ledger that is not kept.
    pub fn in_memory() -> Ledger {
        Ledger::on(InMemoryBackend::new()).expect("memory does not fail")
    }

    /// Opens or makes the file of this name. Fails with `WouldBlock` if another import has it.
    pub fn open(disk: &dyn Disk, name: &str) -> io::Result<Ledger> {
        let claims = format!("{name}.claims");
        let claims_lock = disk.lock(&claims)?;
        let claims = disk.open(&claims, OpenMode::Create)?;
        if !disk.exists(name)? {
            // A kill must not leave half a header.
            let new = format!("{name}.new");
            disk.remove_if_present(&new)?;
            drop(Ledger::on(Storage(disk.open(&new, OpenMode::CreateNew)?))?);
            claims.set_len(0)?;
            disk.rename(&new, name)?;
            disk.sync_dir("")?;
        }
        // Version 0.4.0 locks only the database.
        let locks = vec![claims_lock, disk.lock(name)?];
        let mut ledger = Ledger::on(Storage(disk.open(name, OpenMode::Write)?))?;
        ledger.locks = locks;
        ledger.take_in(&*claims).map_err(io::Error::other)?;
        *ledger.claims.get_mut() = Some((claims, 0));
        Ok(ledger)
    }

    /// Moves the last claims of a killed pass into the database, and empties their file.
    fn take_in(&self, claims: &dyn DiskFile) -> Result<(), redb::Error> {
        let end = claims.len()?;
        let start = self.get(Key::Claims).map_or(0, |it| it.offset).min(end);
        let mut bytes = vec![0; (end - start) as usize];
        claims.read_exact_at(start, &mut bytes)?;
        let mut new = BTreeMap::from([claims_up_to(end)]);
        for claim in bytes.as_chunks().0.as_chunks().0 {
            let [copy, content, rights, bytes] = Claim::map(*claim, u64::from_le_bytes);
            let [rights, bytes] = [rights, bytes].map(|it| (it != 0).then_some(it));
            new.insert(Key::Left(copy), Record { content, rights, bytes, ..Record::default() });
        }
        let file = self.file.lock();
        write(&file, &new)?;
        claims.set_len(0)?;
        // After a power loss the old claims must not replace newer records.
        claims.sync_data()?;
        self.known.lock().1 = write(&file, &BTreeMap::from([claims_up_to(0)]))?;
        Ok(())
    }

    /// Records at once that an inode of the target is the import's.
    pub(crate) fn claim(&self, copy: u64, left: Record) -> io::Result<()> {
        let mut claims = self.claims.lock();
        let claim = [copy, left.content, left.rights.unwrap_or(0), left.bytes.unwrap_or(0)];
        self.put(Key::Left(copy), left);
        let Some((file, len)) = &mut *claims else { return Ok(()) };
        let claim: Claim = claim.map(u64::to_le_bytes);
        file.write_at(*len, claim.as_flattened()).map_err(unwritten)?;
        *len += size_of::<Claim>() as u64;
        let (key, record) = claims_up_to(*len);
        self.put(key, record);
        Ok(())
    }

    /// What [`Ledger::save_plan`] has stored.
    pub fn plan(&self) -> Option<Vec<u8>> {
        self.get(Key::Plan).map(|it| it.data)
    }

    /// Stores the caller's plan, after all changes on the mount of this directory are durable.
    pub fn save_plan(&self, data: Vec<u8>, target: &Path) -> io::Result<()> {
        self.put(Key::Plan, Record { data, ..Record::default() });
        self.commit(target)
    }

    pub(crate) fn get(&self, key: Key) -> Option<Record> {
        let known = self.known.lock();
        let new = known.0.get(&key).cloned();
        let stored = known.1.clone();
        drop(known);
        new.or_else(|| prost::Message::decode(stored.get(key.row()).ok()??.value()).ok())
    }

    pub(crate) fn put(&self, key: Key, record: Record) {
        self.known.lock().0.insert(key, record);
    }

    /// Makes all that was done so far durable: first on the mount of this directory, and then here.
    pub(crate) fn commit(&self, target: &Path) -> io::Result<()> {
        let file = self.file.lock();
        let new = self.known.lock().0.clone();
        mooseng_trees::sync(target)?;
        if !new.is_empty() {
            let stored = write(&file, &new).map_err(unwritten)?;
            let mut known = self.known.lock();
            known.0.retain(|key, record| new.get(key) != Some(record));
            known.1 = stored;
        }
        Ok(())
    }
}
