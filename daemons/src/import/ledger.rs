//! What earlier passes have done, in a file of this machine.
//!
//! **Invariant:** without a record a pass compares the bytes, and replaces neither a newer file nor
//! one in a moved tree.

use mooseng_core::seam::Mutex;
use redb::{Database, ReadOnlyTable, ReadableDatabase, TableDefinition};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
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
    /// An inode of the target: its `content` and `rights` as a pass has left them.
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
}

/// The number of an inode, and the digest of its content.
type Claim = [[u8; 8]; 2];

pub struct Ledger {
    /// The records that the file may lack, and the file as it was last written.
    known: Mutex<(BTreeMap<Key, Record>, Stored)>,
    file: Mutex<Database>,
    /// The database may record a copy only when the target has it durably. This file gets each
    /// claim at once, so that a kill loses none.
    claims: Mutex<Option<File>>,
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
    io::Error::other(format!("cannot write the import's state: {error}; see --state"))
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
        let ledger = Ledger {
            known: Mutex::new((BTreeMap::new(), write(&file, &BTreeMap::new())?)),
            file: Mutex::new(file),
            claims: Mutex::new(None),
        };
        if let Some(path) = path {
            *ledger.claims.lock() = Some(ledger.take_in(&path.with_extension("claims"))?);
        }
        Ok(ledger)
    }

    /// Moves the last claims of a killed pass into the database. Returns their file, now empty.
    fn take_in(&self, path: &Path) -> Result<File, redb::Error> {
        let mut claims = File::options().read(true).append(true).create(true).open(path)?;
        claims.seek(io::SeekFrom::Start(self.get(Key::Claims).map_or(0, |it| it.offset)))?;
        let mut bytes = Vec::new();
        claims.read_to_end(&mut bytes)?;
        let mut new = BTreeMap::from([claims_up_to(claims.metadata()?.len())]);
        for claim in bytes.as_chunks().0.as_chunks().0 {
            let [copy, content] = Claim::map(*claim, u64::from_le_bytes);
            new.insert(Key::Left(copy), Record { content, ..Record::default() });
        }
        let file = self.file.lock();
        write(&file, &new)?;
        claims.set_len(0)?;
        self.known.lock().1 = write(&file, &BTreeMap::from([claims_up_to(0)]))?;
        Ok(claims)
    }

    /// Records at once that an inode of the target is the import's, whatever its rights are.
    pub fn claim(&self, copy: u64, content: u64) -> io::Result<()> {
        let mut claims = self.claims.lock();
        self.put(Key::Left(copy), Record { content, ..Record::default() });
        let Some(file) = &mut *claims else { return Ok(()) };
        let claim: Claim = [copy, content].map(u64::to_le_bytes);
        file.write_all(claim.as_flattened()).map_err(unwritten)?;
        let (key, record) = claims_up_to(file.stream_position()?);
        self.put(key, record);
        Ok(())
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
            let stored = write(&file, &new).map_err(unwritten)?;
            let mut known = self.known.lock();
            known.0.retain(|key, record| new.get(key) != Some(record));
            known.1 = stored;
        }
        Ok(())
    }
}
