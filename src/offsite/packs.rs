//! Reads spans of packs, also while `prune` rewrites them.

use crate::cache::Cache;
use crate::objects::{FRAME_BYTES, Head, Objects, PACKS, PackName, unseal};
use crate::{Error, Harm, pb};
use bytes::Bytes;
use mooseng_core::seam::Mutex;
use mooseng_core::trust::sealing::Cipher;
use mooseng_core::{guard, mark, shrunk};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// So many frames are kept, and the contents of so many packs.
const FRAMES_CACHED: usize = 64;
const PACKS_CACHED: usize = 256;

/// A pack whose contents were read.
pub struct Opened {
    cipher: Cipher,
    /// Each range with the number of bytes before it in the frames.
    ranges: Vec<(pb::Range, u64)>,
    frame_bytes: u64,
    /// The offset of each frame in the object, and that of its end.
    frames: Vec<u64>,
    /// The sum of its ranges.
    pub bytes: u64,
}

impl Opened {
    fn new(Head { record, cipher, end }: Head<pb::Contents>) -> Option<Opened> {
        let mut ranges = Vec::new();
        let mut bytes: u64 = 0;
        let mut last_end = 0;
        for range in record.ranges {
            last_end = range.offset.checked_add(range.len).filter(|_| range.offset >= last_end)?;
            ranges.push((range, bytes));
            bytes += range.len;
        }
        let mut frames = vec![end];
        for len in record.frames.into_iter().map(u64::from) {
            frames.push(frames.last().filter(|_| len <= 2 * FRAME_BYTES as u64)? + len);
        }
        let frame_bytes =
            Some(record.frame_bytes).filter(|it| (1..=FRAME_BYTES as u64).contains(it))?;
        let is_whole = bytes.div_ceil(frame_bytes) == frames.len() as u64 - 1;
        is_whole.then_some(Opened { cipher, ranges, frame_bytes, frames, bytes })
    }

    /// The number of bytes before the span in the frames, if the pack has it.
    fn position(&self, span: pb::Span) -> Option<u64> {
        let after = self.ranges.partition_point(|(range, _)| range.offset <= span.offset);
        let (range, before) = self.ranges.get(after.checked_sub(1)?)?;
        let skip = span.offset - range.offset;
        (skip.checked_add(span.len)? <= range.len).then_some(before + skip)
    }
}

#[derive(Default)]
struct Names {
    /// By their ids: the newest generation of each pack, and its length in bytes.
    newest: BTreeMap<u64, (PackName, u64)>,
    /// Packs that a second listing has lacked too.
    missing: BTreeSet<u64>,
}

/// The packs of a store.
pub struct Packs {
    pub objects: Objects,
    names: Mutex<Names>,
    /// Held during a listing, so that many readers of a missing pack cause only one.
    listing: tokio::sync::Mutex<()>,
    opened: Cache<PackName, Arc<Opened>>,
    frames: Cache<(PackName, u64), Bytes>,
    pub nodes: Cache<(u64, u64, u64), Arc<pb::Node>>,
}

impl Packs {
    pub fn new(objects: Objects) -> Packs {
        Packs {
            objects,
            names: Mutex::default(),
            listing: Default::default(),
            opened: Cache::new(shrunk!(PACKS_CACHED, 2)),
            frames: Cache::new(shrunk!(FRAMES_CACHED, 2)),
            nodes: Cache::new(crate::tree::nodes_cached()),
        }
    }

    /// Learns of a pack with this length, bytes.
    pub fn add(&self, name: PackName, size: u64) {
        let newest = &mut self.names.lock().newest;
        let known = newest.entry(name.id).or_insert((name, size));
        *known = (*known).max((name, size));
    }

    /// Lists all packs, also older generations, each with its length in bytes.
    pub async fn list(&self) -> Result<Vec<(PackName, u64)>, Error> {
        let listed = self.objects.list(PACKS).await?.into_iter();
        let all =
            Vec::from_iter(listed.filter_map(|(name, size)| Some((PackName::parse(&name)?, size))));
        all.iter().for_each(|(name, size)| self.add(*name, *size));
        Ok(all)
    }

    fn newest(&self, id: u64) -> Option<(PackName, u64)> {
        self.names.lock().newest.get(&id).copied()
    }

    /// The pack's name for messages.
    pub fn name(&self, id: u64) -> String {
        self.newest(id).map_or(format!("{PACKS}/*-{id:016x}-*"), |(name, _)| name.to_string())
    }

    pub async fn open(&self, (name, size): (PackName, u64)) -> Result<Arc<Opened>, Error> {
        let fetch = async {
            let head = self.objects.head(&name.to_string(), size).await?;
            Opened::new(head).map(Arc::new).ok_or_else(|| Harm::Malformed.of(name))
        };
        self.opened.get(name, fetch).await
    }

    /// The bytes of a span, which the caller has bounded.
    pub async fn read(&self, span: pb::Span) -> Result<Bytes, Error> {
        loop {
            let known = self.newest(span.pack);
            let read = match known {
                Some(pack) => self.read_from(pack, span).await,
                None => Err(Harm::Missing.of(self.name(span.pack))),
            };
            let is_missing = matches!(read, Err(Error::Lost { harm: Harm::Missing, .. }));
            if !guard!(READER_MISSES_REWRITTEN_PACK, is_missing)
                || !self.moved(span.pack, known).await?
            {
                return read;
            }
            mark!("pack rewritten under a reader");
        }
    }

    /// Whether the pack has a newer generation than the one that is missing.
    async fn moved(&self, id: u64, missing: Option<(PackName, u64)>) -> Result<bool, Error> {
        let _alone = self.listing.lock().await;
        // A listing during the rewrite may miss both generations, but the next one finds the new one.
        for _ in 0..2 {
            if self.newest(id) == missing && !self.names.lock().missing.contains(&id) {
                self.list().await?;
            }
        }
        let has_moved = self.newest(id) != missing;
        self.names.lock().missing.extend((!has_moved).then_some(id));
        Ok(has_moved)
    }

    async fn read_from(&self, pack: (PackName, u64), span: pb::Span) -> Result<Bytes, Error> {
        let opened = self.open(pack).await?;
        let mut at = opened.position(span).ok_or_else(|| Harm::Pruned.of(pack.0))?;
        let end = at + span.len;
        let mut parts = Vec::new();
        while at < end {
            let number = at / opened.frame_bytes;
            let frame =
                self.frames.get((pack.0, number), self.frame(pack, &opened, number)).await?;
            let skip = (at % opened.frame_bytes) as usize;
            let len = (frame.len() - skip).min((end - at) as usize);
            parts.push(frame.slice(skip..skip + len));
            at += len as u64;
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() })
    }

    async fn frame(
        &self,
        (name, size): (PackName, u64),
        opened: &Opened,
        number: u64,
    ) -> Result<Bytes, Error> {
        let range = opened.frames[number as usize]..opened.frames[number as usize + 1];
        let sealed = self.objects.read((&name.to_string(), size), range).await?;
        let len = opened.frame_bytes.min(opened.bytes - number * opened.frame_bytes) as usize;
        let frame =
            unseal(&opened.cipher, number + 1, sealed, len).map_err(|harm| harm.of(name))?;
        if frame.len() == len { Ok(frame) } else { Err(Harm::Malformed.of(name)) }
    }
}

/// The span in parts that can be read at once.
pub fn pieces(span: pb::Span) -> impl Iterator<Item = pb::Span> {
    let piece = FRAME_BYTES as u64;
    let end = span.offset.saturating_add(span.len);
    let next = move |at: &u64| (at / piece + 1).checked_mul(piece).filter(|next| *next < end);
    std::iter::successors(Some(span.offset).filter(|at| *at < end), next)
        .map(move |offset| pb::Span { offset, len: next(&offset).unwrap_or(end) - offset, ..span })
}
