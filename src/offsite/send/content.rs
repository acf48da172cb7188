//! Reads the bytes of files from the cluster, and puts them into packs and rows.

use super::run::Run;
use crate::rows::{self, Extent, Kind, NO_PACK};
use crate::{Error, pb};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self as fs, ChangesQuery, DeltaPlace};
use mooseng_core::posix::clip;
use mooseng_core::{guard, mark, seam, shrunk};
use std::sync::atomic::Ordering::Relaxed;

/// Most bytes of one read, and about those of the reads that are made together.
const PIECE_BYTES: u64 = 1 << 20;
const BATCH_BYTES: u64 = 4 << 20;
/// So many batches are read ahead.
const BATCHES_AHEAD: usize = 4;
/// The bytes of a piece are looked for so often while they move.
const ATTEMPTS_MAX: usize = 8;

/// A range of a file that has changed.
#[derive(Clone)]
pub struct Piece {
    file: u64,
    extent: fs::Extent,
    /// The file is complete with it.
    pub is_last: bool,
}

impl Piece {
    /// The part of an extent from this offset on, unless that is empty.
    pub fn of(file: u64, extent: &fs::Extent, from: u64) -> Option<Piece> {
        let is_left = extent.file_off + extent.len > from;
        is_left.then(|| Piece { file, extent: clip(extent, from, u64::MAX), is_last: false })
    }

    fn end(&self) -> u64 {
        self.extent.file_off + self.extent.len
    }

    fn bytes(&self) -> u64 {
        self.extent.source.as_ref().map_or(0, |_| self.extent.len)
    }

    /// Its parts that can be read at once.
    fn split(self) -> impl Iterator<Item = Piece> {
        let most = if self.bytes() == 0 { u64::MAX } else { shrunk!(PIECE_BYTES, 8 << 10) };
        (self.extent.file_off..self.end()).step_by(most as usize).map(move |at| {
            let extent = clip(&self.extent, at, at.saturating_add(most));
            Piece { is_last: self.is_last && at + extent.len == self.end(), extent, ..self }
        })
    }
}

impl Run<'_, '_> {
    /// Sends the pieces, which are in the order of their offsets for each file.
    pub(super) async fn send_pieces(&mut self, pieces: Vec<Piece>) -> Result<(), Error> {
        let mut pieces = pieces.into_iter().flat_map(Piece::split);
        let batches = std::iter::from_fn(move || {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < shrunk!(BATCH_BYTES, 16 << 10)
                && let Some(piece) = pieces.next()
            {
                bytes += piece.bytes();
                batch.push(piece);
            }
            Some(batch).filter(|batch| !batch.is_empty())
        });
        let reader = self.sender.reader.clone();
        // Tasks go on reading while the sender waits for the store.
        let reads = batches.map(move |batch| {
            let reader = reader.clone();
            seam::spawn(async move {
                let extents = Vec::from_iter(batch.iter().map(|piece| piece.extent.clone()));
                Vec::from_iter(batch.into_iter().zip(reader.read(&extents).await))
            })
        });
        let mut reads = stream::iter(reads).boxed().buffered(shrunk!(BATCHES_AHEAD, 1));
        while let Some(batch) = reads.next().await {
            for (piece, read) in batch.expect("a read does not panic") {
                let bytes = match read {
                    Ok(bytes) => Some(bytes),
                    Err(_) => self.read_again(piece.file, &piece.extent).await?,
                };
                self.cut(piece.file, piece.extent.file_off, piece.end()).await?;
                self.put(piece.file, &piece.extent, bytes).await?;
                let mut row =
                    rows::inode(&self.tree, piece.file).await?.ok_or_else(rows::malformed)?;
                row.sent_to = row.sent_to.filter(|_| !piece.is_last).map(|at| at.max(piece.end()));
                self.set_inode(piece.file, &row);
                self.save_if_due().await?;
            }
        }
        Ok(())
    }

    /// Gives the range of an extent, which is a hole now, these bytes. Without them it is recorded as
    /// lacking.
    async fn put(
        &mut self,
        file: u64,
        range: &fs::Extent,
        bytes: Option<Vec<Bytes>>,
    ) -> Result<(), Error> {
        let fs::Extent { file_off: at, len, .. } = *range;
        let span = match bytes {
            Some(hole) if hole.is_empty() => return Ok(()),
            Some(bytes) => self.sender.writer.add(&bytes).await?,
            None => {
                mark!("file sent without some of its bytes");
                self.unreadable.insert(file);
                pb::Span { pack: NO_PACK, offset: 0, len }
            }
        };
        // Lacking bytes take no room, and cost no time when they are tried again.
        self.unsaved += if span.pack == NO_PACK { 0 } else { len };
        self.sender.progress.bytes.fetch_add(len, Relaxed);
        let mut extent = Extent { at, span };
        if at > 0
            && span.pack != NO_PACK
            && let Some(before) =
                Extent::next(&mut rows::extents_after(file, at - 1), &self.tree).await?
            && (before.end(), before.span.pack, before.span.offset + before.span.len)
                == (at, span.pack, span.offset)
        {
            self.tree.set(before.key(file), None);
            extent =
                Extent { span: pb::Span { len: before.span.len + len, ..before.span }, ..before };
        }
        self.set_extent(file, extent);
        Ok(())
    }

    /// Reads the range of an extent at the place where the masters have it now. `None` if it cannot be
    /// read.
    async fn read_again(&self, file: u64, range: &fs::Extent) -> Result<Option<Vec<Bytes>>, Error> {
        mark!("sender asks for extents again");
        let mut failed = vec![range.clone()];
        for _ in 0..ATTEMPTS_MAX {
            let extents =
                self.extents_now(file, range.file_off, range.file_off + range.len).await?;
            if extents == failed {
                break;
            }
            let read: Result<Vec<_>, Errno> =
                self.sender.reader.read(&extents).await.into_iter().collect();
            if let Ok(read) = read {
                let mut bytes = vec![0; range.len as usize];
                for (extent, parts) in extents.iter().zip(read) {
                    let at = (extent.file_off - range.file_off) as usize;
                    bytes[at..][..extent.len as usize].copy_from_slice(&parts.concat());
                }
                return Ok(Some(vec![bytes.into()]));
            }
            failed = extents;
        }
        Ok(None)
    }

    /// The extents of `[from, to)` of a file in the copy's snapshot.
    async fn extents_now(&self, file: u64, from: u64, to: u64) -> Result<Vec<fs::Extent>, Error> {
        let mut extents = Vec::new();
        let mut next = Some(DeltaPlace { inode: file, goes_on: true, xattr: None, at: from });
        while let Some(place) = next.take().filter(|place| place.at < to) {
            let query = ChangesQuery { from: 0, wanted: vec![place], ..self.query() };
            for delta in self.ask(query).await?.deltas {
                let within = delta.extents.iter().filter(|extent| extent.file_off < to);
                extents.extend(within.map(|extent| clip(extent, from, to)));
                next = delta.next;
            }
        }
        Ok(extents)
    }

    /// Tries again to read the bytes that earlier runs could not. Returns how many files still lack some.
    pub(super) async fn retry_lacking(&mut self) -> Result<u64, Error> {
        let mut count = 0;
        let mut files = rows::scan(0, Kind::Lacking, Kind::Lacking);
        while let Some(row) = files.next(&self.tree).await? {
            let (file, _) = rows::numbered_rest(&row.key)?;
            let mut extents = rows::extents_after(file, 0);
            let is_tried = self.unreadable.contains(&file);
            while guard!(LACKING_BYTES_NOT_RETRIED, !is_tried)
                && let Some(Extent { at, span }) = Extent::next(&mut extents, &self.tree).await?
            {
                if span.pack == NO_PACK {
                    let range = fs::Extent { file_off: at, len: span.len, source: None };
                    let bytes = self.read_again(file, &range).await?;
                    self.cut_unsaved(file, at, at + span.len).await?;
                    self.put(file, &range, bytes).await?;
                    self.save_if_due().await?;
                }
            }
            match self.unreadable.contains(&file) {
                true => count += 1,
                false => self.tree.set(row.key, None),
            }
        }
        Ok(count)
    }
}
