//! Finds the bytes of packs that copies need.

use crate::damage::Damage;
use crate::objects::Folder;
use crate::packs::Packs;
use crate::rows::{Extent, NO_PACK};
use crate::tree::{node, span_in};
use crate::{Error, bearable, pb};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;

/// Ranges of packs. Neighbours are joined.
#[derive(Default)]
pub struct Ranges(BTreeMap<(u64, u64), u64>);

impl Ranges {
    pub fn add(&mut self, pb::Span { pack, mut offset, len }: pb::Span) {
        let mut end = offset.saturating_add(len);
        while let Some((&key, &other_end)) = self.0.range((pack, 0)..=(pack, end)).next_back()
            && other_end >= offset
        {
            self.0.remove(&key);
            offset = offset.min(key.1);
            end = end.max(other_end);
        }
        self.0.insert((pack, offset), end);
    }

    /// Whether any byte of the span lies in a range.
    pub fn meets(&self, pb::Span { pack, offset, len }: pb::Span) -> bool {
        let mut before = self.0.range((pack, 0)..(pack, offset.saturating_add(len)));
        before.next_back().is_some_and(|(_, end)| *end > offset)
    }

    /// The parts of the span that lie in ranges, last one first.
    pub fn within(&self, span: pb::Span) -> impl Iterator<Item = pb::Span> {
        let span_end = span.offset.saturating_add(span.len);
        let before = self.0.range((span.pack, 0)..(span.pack, span_end)).rev();
        before.take_while(move |(_, end)| **end > span.offset).map(move |(&(pack, start), end)| {
            let offset = start.max(span.offset);
            pb::Span { pack, offset, len: span_end.min(*end) - offset }
        })
    }

    /// All ranges, in order.
    pub fn all(&self) -> impl Iterator<Item = pb::Span> {
        self.of(0, u64::MAX)
    }

    /// Those of the packs with these ids, in order.
    pub fn of(&self, first: u64, last: u64) -> impl Iterator<Item = pb::Span> {
        let span = |(&(pack, offset), end): (&(u64, u64), &u64)| pb::Span {
            pack,
            offset,
            len: end - offset,
        };
        self.0.range((first, 0)..=(last, u64::MAX)).map(span)
    }
}

/// What the copies need that were added so far.
#[derive(Default)]
pub struct Live<'d> {
    /// Of files and nodes.
    ranges: Ranges,
    /// Of nodes only.
    node_ranges: Ranges,
    /// The nodes that were visited, by pack, offset and length, each with the first loss in or below it.
    /// Copies share most nodes.
    nodes: BTreeMap<(u64, u64, u64), Option<Error>>,
    /// If it is there, lost bytes of files count as a loss too.
    damage: Option<&'d Damage>,
}

impl<'d> Live<'d> {
    /// One whose [`Live::add`] also reports bytes of files that lie in this damage.
    pub fn judging(damage: &'d Damage) -> Live<'d> {
        Live { damage: Some(damage), ..Live::default() }
    }

    /// The ranges that the packs of a folder must have.
    pub fn ranges(&self, folder: Folder) -> &Ranges {
        match folder {
            Folder::Packs => &self.ranges,
            Folder::Mirrors => &self.node_ranges,
        }
    }

    /// The spans of the nodes.
    pub fn nodes(&self) -> impl Iterator<Item = pb::Span> {
        self.nodes.keys().map(|&(pack, offset, len)| pb::Span { pack, offset, len })
    }

    /// Adds the nodes and the bytes of a copy. Returns why a node cannot be read; then some are missing.
    pub async fn add(&mut self, packs: &Packs, copy: &pb::Copy) -> Result<Option<Error>, Error> {
        match copy.root {
            Some(root) => self.add_node(packs, root, u32::MAX).await,
            None => Ok(None),
        }
    }

    fn add_node<'a>(
        &'a mut self,
        packs: &'a Packs,
        span: pb::Span,
        below: u32,
    ) -> BoxFuture<'a, Result<Option<Error>, Error>> {
        Box::pin(async move {
            if let Some(known) = self.nodes.get(&(span.pack, span.offset, span.len)) {
                return Ok(known.clone());
            }
            let loss = match bearable(node(packs, span, below).await)? {
                Ok(node) => {
                    self.ranges.add(span);
                    self.node_ranges.add(span);
                    self.add_entries(packs, &node).await?
                }
                Err(loss) => Some(loss),
            };
            self.nodes.insert((span.pack, span.offset, span.len), loss.clone());
            Ok(loss)
        })
    }

    async fn add_entries(
        &mut self,
        packs: &Packs,
        node: &pb::Node,
    ) -> Result<Option<Error>, Error> {
        let mut first = None;
        for entry in &node.entries {
            let loss = match Extent::of(entry) {
                _ if node.level > 0 => {
                    self.add_node(packs, span_in(&entry.value), node.level).await?
                }
                Ok(Some(extent)) if extent.span.pack != NO_PACK => {
                    self.ranges.add(extent.span);
                    self.damage.and_then(|damage| damage.loss(Folder::Packs, extent.span)).cloned()
                }
                other => other.err(),
            };
            // A withheld node must not hide behind a lost one, because `prune` may give that up.
            first = loss.clone().filter(Error::is_withheld).or(first).or(loss);
        }
        Ok(first)
    }
}
