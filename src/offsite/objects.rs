//! The names and the bytes of a store's objects.

use crate::store::{Failure, Memory, Store};
use crate::{Error, Harm, pb};
use bytes::Bytes;
use mooseng_core::mark;
use mooseng_core::trust::sealing::{Cipher, HEADER_BYTES, Key};
use prost::Message;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// The folders.
pub const COPIES: &str = "copies";
pub const PRUNES: &str = "prunes";
/// Most bytes of a frame, and of any other record, before compression.
pub const FRAME_BYTES: usize = 1 << 20;
const RECORD_BYTES_MAX: usize = 16 << 20;
/// The length of the first record follows the header.
const LENGTH_BYTES: usize = 4;
/// The first request for an object reads so many bytes.
const HEAD_BYTES: u64 = 4 << 10;
const ZSTD_LEVEL: i32 = 3;

/// The name of a manifest or a pruning.
pub fn numbered(folder: &str, number: u64) -> String {
    format!("{folder}/{number:010}")
}

/// The reverse of [`numbered`]. Other names belong to other programs.
pub fn number_in(name: &str) -> Option<u64> {
    let (folder, number) = name.split_once('/')?;
    let number: u32 = number.parse().ok()?;
    Some(number.into()).filter(|number| numbered(folder, *number) == name)
}

/// The two folders of packs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Folder {
    /// The bytes of files, and the nodes of trees.
    Packs,
    /// The nodes once more, under the same ids and offsets.
    Mirrors,
}

impl Folder {
    pub const ALL: [Folder; 2] = [Folder::Packs, Folder::Mirrors];

    pub fn name(self) -> &'static str {
        match self {
            Folder::Packs => "packs",
            Folder::Mirrors => "mirrors",
        }
    }
}

/// The name of a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackName {
    pub folder: Folder,
    /// Random, and not 0.
    pub id: u64,
    /// The number of the pruning that has rewritten it; 0 as the sender has written it.
    pub generation: u64,
    /// The number of the manifest for which the sender has written it.
    pub manifest: u64,
}

impl PackName {
    pub fn parse(name: &str) -> Option<PackName> {
        let (folder, rest) = name.split_once('/')?;
        let folder = Folder::ALL.into_iter().find(|it| it.name() == folder)?;
        let mut parts = rest.split('-');
        let mut next = |radix| u64::from_str_radix(parts.next()?, radix).ok();
        let found = PackName { folder, manifest: next(10)?, id: next(16)?, generation: next(10)? };
        (found.to_string() == name).then_some(found)
    }
}

impl fmt::Display for PackName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PackName { folder, id, generation, manifest } = self;
        write!(f, "{}/{manifest:010}-{id:016x}-{generation}", folder.name())
    }
}

fn seal(cipher: &Cipher, number: u64, plain: &[u8]) -> Bytes {
    let packed = zstd::bulk::compress(plain, ZSTD_LEVEL).expect("zstd has memory");
    let mut sealed = cipher.seal(number, packed);
    sealed.shrink_to_fit();
    sealed.into()
}

/// Verifies and unpacks a record of at most `most` bytes.
pub fn unseal(cipher: &Cipher, number: u64, sealed: Bytes, most: usize) -> Result<Bytes, Harm> {
    let packed = cipher.open(number, sealed.into())?;
    let len = zstd::zstd_safe::get_frame_content_size(&packed).ok().flatten();
    let len = len.filter(|len| *len <= most as u64).ok_or(Harm::Malformed)?;
    Ok(zstd::bulk::decompress(&packed, len as usize).map_err(|_| Harm::Malformed)?.into())
}

/// The parts of an object: its header, its first record, and then these frames.
fn assemble(
    (header, cipher): (Vec<u8>, Cipher),
    first: &impl Message,
    frames: Vec<Bytes>,
) -> Vec<Bytes> {
    let first = seal(&cipher, 0, &first.encode_to_vec());
    let head = [&header[..], &(first.len() as u32).to_be_bytes(), &first].concat();
    [head.into()].into_iter().chain(frames).collect()
}

/// The bytes of a pack that is being made.
pub struct Unpacked {
    ranges: Vec<pb::Range>,
    frames: Vec<Vec<u8>>,
    frame_bytes: usize,
}

impl Unpacked {
    pub fn new() -> Unpacked {
        let frame_bytes = mooseng_core::shrunk!(FRAME_BYTES, 4096);
        Unpacked { ranges: Vec::new(), frames: Vec::new(), frame_bytes }
    }

    /// The offset after its last byte.
    pub fn end(&self) -> u64 {
        self.ranges.last().map_or(0, |last| last.offset + last.len)
    }

    /// Adds bytes at an offset from [`Unpacked::end`] on.
    pub fn add(&mut self, offset: u64, mut bytes: &[u8]) {
        match self.ranges.last_mut().filter(|last| last.offset + last.len == offset) {
            Some(last) => last.len += bytes.len() as u64,
            None => self.ranges.push(pb::Range { offset, len: bytes.len() as u64 }),
        }
        while !bytes.is_empty() {
            if self.frames.last().is_none_or(|last| last.len() == self.frame_bytes) {
                self.frames.push(Vec::with_capacity(self.frame_bytes));
            }
            let frame = self.frames.last_mut().expect("a frame has room");
            let (now, later) = bytes.split_at(bytes.len().min(self.frame_bytes - frame.len()));
            frame.extend_from_slice(now);
            bytes = later;
        }
    }

    /// The parts of the object. Takes a processor for long.
    pub fn seal(self, key: &Key, name: &str) -> Vec<Bytes> {
        let sealing = key.begin(name);
        let sealed = (1..).zip(self.frames).map(|(number, it)| seal(&sealing.1, number, &it));
        let sealed = Vec::from_iter(sealed);
        let frames = sealed.iter().map(|frame| frame.len() as u32).collect();
        let frame_bytes = self.frame_bytes as u64;
        assemble(sealing, &pb::Contents { ranges: self.ranges, frame_bytes, frames }, sealed)
    }
}

/// The first record of an object, and what reads the others.
pub struct Head<M> {
    pub record: M,
    pub cipher: Cipher,
    /// The offset of the next record.
    pub end: u64,
}

/// A store with its key.
#[derive(Clone)]
pub struct Objects {
    pub store: Arc<dyn Store>,
    pub key: Key,
}

fn failed(what: &str, name: &str, failure: Failure) -> Error {
    match failure {
        Failure::Missing => Harm::Missing.of(name),
        Failure::Exists => Error::Store(format!("{what} {name}: it already exists")),
        Failure::Full(why) => Error::Full(format!("{what} {name}: {why}")),
        Failure::Unreadable(why)
        | Failure::Withheld(why)
        | Failure::Busy(why)
        | Failure::Unreachable(why)
        | Failure::Other(why) => Error::Store(format!("{what} {name}: {why}")),
    }
}

/// A read that fails for one object must not end the command.
fn read_failed(name: &str, failure: Failure) -> Error {
    match failure {
        Failure::Unreadable(why) => Harm::Unreadable(why).of(name),
        Failure::Withheld(why) => Harm::Withheld(why).of(name),
        other => failed("read", name, other),
    }
}

impl Objects {
    pub async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        self.list_after(folder, "").await
    }

    /// The listing may lack the names up to `after`.
    pub async fn list_after(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Error> {
        self.store.list(folder, after).await.map_err(|why| failed("list", folder, why))
    }

    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        self.store.delete(name).await.map_err(|why| failed("delete", name, why))
    }

    /// Exactly this range of an object that has `size` bytes.
    pub async fn read(&self, (name, size): (&str, u64), range: Range<u64>) -> Result<Bytes, Error> {
        if range.is_empty() || range.end > size {
            return Err(Harm::Short.of(name));
        }
        let read = self.store.read(name, range.clone()).await;
        let bytes = read.map_err(|why| read_failed(name, why))?;
        if bytes.len() as u64 == range.end - range.start {
            Ok(bytes)
        } else {
            Err(Harm::Short.of(name))
        }
    }

    /// The first record of an object that has `size` bytes.
    pub async fn head<M: Message + Default>(
        &self,
        name: &str,
        size: u64,
    ) -> Result<Head<M>, Error> {
        let mut bytes = self.read((name, size), 0..size.min(HEAD_BYTES)).await?;
        let end = first_record(&bytes).map_err(|harm| harm.of(name))?.end;
        if end > bytes.len() && self.key.open(name, &bytes).is_ok() {
            bytes = self.read((name, size), 0..end as u64).await?;
        }
        self.open(name, &bytes).map_err(|harm| harm.of(name))
    }

    /// The first record in the beginning of an object that was sealed under this name.
    pub fn open<M: Message + Default>(&self, name: &str, bytes: &Bytes) -> Result<Head<M>, Harm> {
        let range = first_record(bytes)?;
        let cipher = self.key.open(name, bytes)?;
        let end = range.end;
        if end > bytes.len() {
            return Err(Harm::Short);
        }

        let plain = unseal(&cipher, 0, bytes.slice(range), RECORD_BYTES_MAX)?;
        let record = M::decode(plain).map_err(|_| Harm::Malformed)?;
        Ok(Head { record, cipher, end: end as u64 })
    }

    /// All bytes of an object with one record, which has `size` bytes.
    pub async fn read_whole(&self, name: &str, size: u64) -> Result<Bytes, Error> {
        let most = HEADER_BYTES + LENGTH_BYTES + RECORD_BYTES_MAX;
        self.read((name, size), 0..size.min(most as u64)).await
    }

    /// The header of an object, by whose random salt a writer knows its own. `None` if there is no such
    /// object.
    pub async fn header(&self, name: &str) -> Result<Option<Bytes>, Error> {
        match self.store.read(name, 0..HEADER_BYTES as u64).await {
            Ok(header) => Ok(Some(header)),
            Err(Failure::Missing) => Ok(None),
            Err(why) => Err(failed("read", name, why)),
        }
    }

    /// Writes an object that all programs would write alike, if any other uses this name at all.
    pub async fn put(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Error> {
        match self.store.create(name, parts).await {
            Ok(()) => Ok(()),
            Err(Failure::Exists) => {
                mark!("object exists already");
                Ok(())
            }
            Err(Failure::Missing) => {
                Err(Error::Store(format!("write {name}: the repository no longer exists")))
            }
            Err(why) => Err(failed("write", name, why)),
        }
    }

    /// Writes an object whose name says all.
    pub async fn put_marker(&self, name: &str) -> Result<(), Error> {
        // Some servers take an empty object for a folder.
        self.put(name, vec![Bytes::from_static(b"\n")]).await
    }

    /// The bytes of an object with one record.
    pub fn seal_record(&self, name: &str, record: &impl Message) -> Bytes {
        assemble(self.key.begin(name), record, Vec::new()).concat().into()
    }
}

/// The place of an object's first record.
fn first_record(beginning: &[u8]) -> Result<Range<usize>, Harm> {
    let start = HEADER_BYTES + LENGTH_BYTES;
    let len = beginning.get(HEADER_BYTES..start).ok_or(Harm::Short)?;
    let len = u32::from_be_bytes(len.try_into().expect("four bytes")) as usize;
    Ok(start..start + len.min(RECORD_BYTES_MAX))
}

/// For fuzzers: a store with one copy, whose only pack has the id 1 and these bytes. The tree's root
/// begins at the offset `root`, and ends with the pack.
pub fn forge(key: &Key, pack: &[u8], root: u64) -> Memory {
    let name = PackName { folder: Folder::Packs, id: 1, generation: 0, manifest: 1 }.to_string();
    let mut bytes = Unpacked::new();
    bytes.add(0, pack);
    let root = Some(pb::Span { pack: 1, offset: root, len: bytes.end().saturating_sub(root) });
    let finished = Some(pb::Copy { number: 1, root, ..Default::default() });
    let manifest = pb::Manifest { top: 1, finished, ..Default::default() };
    let first = numbered(COPIES, 1);
    let objects = [
        (assemble(key.begin(&first), &manifest, Vec::new()), first),
        (bytes.seal(key, &name), name),
    ];
    let store = Memory::default();
    store.0.lock().extend(objects.map(|(parts, name)| (name, parts.concat().into())));
    store
}
