//! What earlier passes have done, in a file of this machine.
//!
//! **Invariant:** the ledger only saves work. Without a record a pass compares the bytes, and
//! replaces nothing in a moved tree.

use mooseng_core::seam::Mutex;
use redb::{Database, ReadOnlyTable, ReadableDatabase, TableDefinition};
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
}

impl Key {
    fn row(self) -> Row {
        match self {
            Key::Plan => (0, 0, 0),
            Key::Copy(inode) => (1, inode, 0),
            Key::Linked(inode, nth) => (2, inode, nth),
            Key::Chunk(id) => (3, id, 0),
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
}

pub struct Ledger {
    /// The records that the file may lack, and the file as it was last written.
    known: Mutex<(BTreeMap<Key, Record>, Stored)>,
    file: Mutex<Database>,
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

impl Ledger {
    /// Opens or makes the file. Without a path the ledger is empty, and lies in memory.
    pub fn open(path: Option<&Path>) -> Result<Ledger, redb::Error> {
        let mut how = Database::builder();
        how.set_cache_size(CACHE_BYTES);
        if let Some((path, dir)) = path.filter(|it| !it.exists()).zip(path.and_then(Path::parent)) {
            // A kill must not leave half a header.
            std::fs::create_dir_all(dir)?;
            let new = tempfile::NamedTempFile::new_in(dir)?;
            drop(how.create(&new)?);
            new.persist_noclobber(path).map_err(|it| it.error)?;
        }
        let file = path.map_or_else(
            || how.create_with_backend(redb::backends::InMemoryBackend::new()),
            |it| how.open(it),
        )?;
        Ok(Ledger {
            known: Mutex::new((BTreeMap::new(), write(&file, &BTreeMap::new())?)),
            file: Mutex::new(file),
        })
    }

    pub fn get(&self, key: Key) -> Option<Record> {
        let known = self.known.lock();
        let new = known.0.get(&key).cloned();
        let stored = known.1.clone();
        drop(known);
        new.or_else(|| prost::Message::decode(stored.get(key.row()).ok()??.value()).ok())
    }

    pub fn put(&self, key: Key, record: Record) {
        self.known.lock().0.insert(key, record);
    }

    /// Makes all that was done so far durable: first on the mount of this directory, and then here.
    pub fn commit(&self, target: &Path) -> io::Result<()> {
        let file = self.file.lock();
        let new = self.known.lock().0.clone();
        mooseng_trees::sync(target)?;
        if !new.is_empty() {
            let stored = write(&file, &new).map_err(|e| {
                io::Error::other(format!("cannot write the import's state: {e}; see --state"))
            })?;
            let mut known = self.known.lock();
            known.0.retain(|key, record| new.get(key) != Some(record));
            known.1 = stored;
        }
        Ok(())
    }
}
