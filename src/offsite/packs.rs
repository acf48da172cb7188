//! Reads spans of packs, also while `prune` rewrites them.

use crate::cache::Cache;
use crate::objects::{FRAME_BYTES, Folder, Head, Objects, PackName, unseal};
use crate::{Error, Harm, bearable, pb};
use bytes::Bytes;
use mooseng_core::seam::Mutex;
use mooseng_core::trust::sealing::Cipher;
use mooseng_core::{guard, mark, shrunk};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// So many frames of packs are kept. A restore of many small files returns to a frame of each incremental
/// run again and again.
const FRAMES_CACHED: usize = 256;
/// The same for mirrors, and for the contents of packs.
const MIRROR_FRAMES_CACHED: usize = 32;
const PACKS_CACHED: usize = 256;
/// A listing during the rewrite of a pack may miss both generations, but the next one finds the new one.
const LISTINGS_TO_BE_SURE: usize = 2;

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

    /// The parts of a span that a pack of `size` bytes cannot have, and why.
    fn lacks(&self, span: pb::Span, size: u64) -> Option<(pb::Span, Harm)> {
        let Some(position) = self.position(span) else { return Some((span, Harm::Pruned)) };
        let whole_frames = self.frames[1..].partition_point(|end| *end <= size) as u64;
        let present = (whole_frames * self.frame_bytes).saturating_sub(position);
        let len = span.len.checked_sub(present).filter(|len| *len > 0)?;
        Some((pb::Span { offset: span.offset + present, len, ..span }, Harm::Short))
    }
}

#[derive(Default)]
struct Names {
    /// By their ids: the newest generation of each pack, and its length in bytes.
    newest: BTreeMap<(Folder, u64), (PackName, u64)>,
    /// Packs that have vanished after a listing.
    missing: BTreeSet<(Folder, u64)>,
    /// How often each folder was listed.
    listings: BTreeMap<Folder, usize>,
}

/// The packs of a store.
pub struct Packs {
    pub objects: Objects,
    names: Mutex<Names>,
    /// Held during a listing, so that many readers of a missing pack cause only one.
    listing: tokio::sync::Mutex<()>,
    opened: Cache<PackName, Arc<Opened>>,
    frames: Cache<(PackName, u64), Bytes>,
    mirror_frames: Cache<(PackName, u64), Bytes>,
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
            mirror_frames: Cache::new(shrunk!(MIRROR_FRAMES_CACHED, 2)),
            nodes: Cache::new(crate::tree::nodes_cached()),
        }
    }

    /// Learns of a pack with this length, bytes.
    pub fn add(&self, name: PackName, size: u64) {
        let newest = &mut self.names.lock().newest;
        let known = newest.entry((name.folder, name.id)).or_insert((name, size));
        *known = (*known).max((name, size));
    }

    /// Lists the packs of a folder, also older generations, each with its length in bytes.
    pub async fn list(&self, folder: Folder) -> Result<Vec<(PackName, u64)>, Error> {
        let listed = self.objects.list(folder.name()).await?.into_iter();
        let all =
            Vec::from_iter(listed.filter_map(|(name, size)| Some((PackName::parse(&name)?, size))));
        all.iter().for_each(|(name, size)| self.add(*name, *size));
        *self.names.lock().listings.entry(folder).or_default() += 1;
        Ok(all)
    }

    /// The newest known generation of a pack, and its length in bytes.
    pub fn newest(&self, folder: Folder, id: u64) -> Option<(PackName, u64)> {
        self.names.lock().newest.get(&(folder, id)).copied()
    }

    /// The pack's name for messages.
    pub fn name(&self, folder: Folder, id: u64) -> String {
        let unknown = format!("{}/*-{id:016x}-*", folder.name());
        self.newest(folder, id).map_or(unknown, |(name, _)| name.to_string())
    }

    pub async fn open(&self, (name, size): (PackName, u64)) -> Result<Arc<Opened>, Error> {
        let fetch = async {
            let head = self.objects.head(&name.to_string(), size).await?;
            Opened::new(head).map(Arc::new).ok_or_else(|| Harm::Malformed.of(name))
        };
        self.opened.get(name, fetch).await
    }

    /// The bytes of a span, which the caller has bounded.
    pub async fn read(&self, folder: Folder, span: pb::Span) -> Result<Bytes, Error> {
        self.with_newest(folder, span.pack, |pack| self.read_from(pack, span)).await
    }

    /// The same for bytes of nodes, from whichever folder has them.
    pub async fn read_nodes(&self, span: pb::Span) -> Result<Bytes, Error> {
        // A frame of a mirror has only nodes, so fewer bytes are fetched in vain.
        if self.newest(Folder::Mirrors, span.pack).is_some()
            && let Ok(bytes) = bearable(self.read(Folder::Mirrors, span).await)?
        {
            return Ok(bytes);
        }

        let loss = match bearable(self.read(Folder::Packs, span).await)? {
            Ok(bytes) => return Ok(bytes),
            Err(loss) => loss,
        };
        let mirrored = bearable(self.read(Folder::Mirrors, span).await)?;
        mirrored.map_err(|other| if other.is_withheld() { other } else { loss })
    }

    /// Those parts of these spans of one pack that are lost, as far as its length and its first record
    /// tell.
    pub async fn lacking(
        &self,
        folder: Folder,
        spans: &[pb::Span],
    ) -> Result<Vec<(pb::Span, Error)>, Error> {
        let Some(first) = spans.first() else { return Ok(Vec::new()) };
        let inspect = |pack @ (name, size)| async move {
            let opened = self.open(pack).await?;
            let lacking = spans.iter().filter_map(|span| opened.lacks(*span, size));
            Ok(Vec::from_iter(lacking.map(|(span, harm)| (span, harm.of(name)))))
        };
        let found = bearable(self.with_newest(folder, first.pack, inspect).await)?;
        Ok(found.unwrap_or_else(|loss| spans.iter().map(|span| (*span, loss.clone())).collect()))
    }

    /// Runs `read` on the newest generation of a pack, and again if `prune` has replaced that.
    async fn with_newest<T, F: Future<Output = Result<T, Error>>>(
        &self,
        folder: Folder,
        id: u64,
        read: impl Fn((PackName, u64)) -> F,
    ) -> Result<T, Error> {
        loop {
            let known = self.newest(folder, id);
            let result = match known {
                Some(pack) => read(pack).await,
                None => Err(Harm::Missing.of(self.name(folder, id))),
            };
            let is_missing = result.as_ref().is_err_and(Error::is_missing);
            if !guard!(READER_MISSES_REWRITTEN_PACK, is_missing)
                || !self.moved(folder, id, known).await?
            {
                return result;
            }
            mark!("pack rewritten under a reader");
        }
    }

    /// Whether the pack has a newer generation than the one that is missing.
    async fn moved(
        &self,
        folder: Folder,
        id: u64,
        missing: Option<(PackName, u64)>,
    ) -> Result<bool, Error> {
        let _alone = self.listing.lock().await;
        let listings = {
            let names = self.names.lock();
            let earlier = names.listings.get(&folder).copied().unwrap_or(0);
            match missing {
                // All listings so far have lacked it.
                None => LISTINGS_TO_BE_SURE.saturating_sub(earlier),
                Some(_) if names.missing.contains(&(folder, id)) => 0,
                Some(_) => LISTINGS_TO_BE_SURE,
            }
        };
        for _ in 0..listings {
            if self.newest(folder, id) == missing {
                self.list(folder).await?;
            }
        }

        let has_moved = self.newest(folder, id) != missing;
        self.names.lock().missing.extend((!has_moved).then_some((folder, id)));
        Ok(has_moved)
    }

    async fn read_from(&self, pack: (PackName, u64), span: pb::Span) -> Result<Bytes, Error> {
        let opened = self.open(pack).await?;
        let mut at = opened.position(span).ok_or_else(|| Harm::Pruned.of(pack.0))?;
        let end = at + span.len;
        let mut parts = Vec::new();
        while at < end {
            let number = at / opened.frame_bytes;
            let skip = (at % opened.frame_bytes) as usize;
            let fetch = self.frame(pack, &opened, number);
            let frame = match pack.0.folder {
                Folder::Mirrors => self.mirror_frames.get((pack.0, number), fetch).await?,
                // A frame that is read whole, as by a large file, would only displace others.
                Folder::Packs if skip == 0 && end - at >= opened.frame_bytes => fetch.await?,
                Folder::Packs => self.frames.get((pack.0, number), fetch).await?,
            };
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
