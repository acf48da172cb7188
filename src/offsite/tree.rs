//! An ordered map in packs: a B-tree whose nodes never change. Edits wait in memory, and a commit writes
//! new nodes only along their paths.

use crate::objects::Folder;
use crate::packs::Packs;
use crate::writer::Writer;
use crate::{Error, Harm, pb};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mooseng_core::{mark, shrunk};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

/// A node is split above this size, and a reader refuses one above the second. A node has at least two
/// entries, and the value of an extended attribute may have 64 KiB.
const NODE_BYTES: usize = 16 << 10;
const NODE_BYTES_MAX: u64 = 1 << 20;
const LEVELS_MAX: u32 = 64;
const NODES_CACHED: usize = 1024;
/// A scan takes so many edits at a time.
const PAGE_EDITS: usize = 256;
/// The memory of an edit without its key and value.
const EDIT_BYTES: usize = 160;

pub fn nodes_cached() -> usize {
    shrunk!(NODES_CACHED, 2)
}

/// A key with its new value; `None` deletes it.
type Edit = (Bytes, Option<Bytes>);

/// The node at this span. Its keys rise, and it lies below this level.
pub async fn node(packs: &Packs, span: pb::Span, below: u32) -> Result<Arc<pb::Node>, Error> {
    let malformed = || Harm::Malformed.of(packs.name(Folder::Packs, span.pack));
    let fetch = async {
        if span.len > NODE_BYTES_MAX {
            return Err(malformed());
        }
        // A copy, so that a cached node does not keep its whole frame.
        let bytes = Bytes::copy_from_slice(&packs.read_nodes(span).await?);
        let node = pb::Node::decode(bytes).map_err(|_| malformed())?;
        let is_sorted = node.entries.is_sorted_by(|one, next| one.key < next.key);
        (is_sorted && !node.entries.is_empty()).then(|| Arc::new(node)).ok_or_else(malformed)
    };
    let node = packs.nodes.get((span.pack, span.offset, span.len), fetch).await?;
    if node.level < below.min(LEVELS_MAX) { Ok(node) } else { Err(malformed()) }
}

/// The span in an entry of an inner node, or in the row of an extent. A malformed one names no bytes.
pub fn span_in(value: &[u8]) -> pb::Span {
    pb::Span::decode(value).unwrap_or_default()
}

/// A map from bytes to bytes.
pub struct Tree {
    packs: Arc<Packs>,
    /// `None` while it is empty.
    root: Option<pb::Span>,
    edits: BTreeMap<Bytes, Option<Bytes>>,
    /// The nodes that the next commit writes anew even if they have not changed, by pack and offset.
    renewed: BTreeSet<(u64, u64)>,
    /// About the memory of the edits.
    pub edit_bytes: usize,
}

impl Tree {
    pub fn new(packs: Arc<Packs>, root: Option<pb::Span>) -> Tree {
        Tree { packs, root, edits: BTreeMap::new(), renewed: BTreeSet::new(), edit_bytes: 0 }
    }

    /// Lets the next commit write this node anew, if the tree has it.
    pub async fn renew(&mut self, span: pb::Span) -> Result<(), Error> {
        // A commit visits only the paths to edited keys.
        let key = node(&self.packs, span, u32::MAX).await?.entries[0].key.clone();
        let value = self.get(&key).await?;
        self.set(key, value);
        self.renewed.insert((span.pack, span.offset));
        Ok(())
    }

    /// Sets a value, or without one deletes the key.
    pub fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        let bytes = EDIT_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
        if self.edits.insert(key, value).is_none() {
            self.edit_bytes += bytes;
        }
    }

    pub async fn get(&self, key: &Bytes) -> Result<Option<Bytes>, Error> {
        if let Some(edit) = self.edits.get(key) {
            return Ok(edit.clone());
        }
        let Some(leaf) = self.leaf(key, &mut None).await? else { return Ok(None) };
        let found = leaf.entries.binary_search_by(|entry| entry.key.cmp(key));
        Ok(found.ok().map(|nth| leaf.entries[nth].value.clone()))
    }

    /// The leaf for a key. Lowers `end` to the first key after the leaf, or after the node that cannot be
    /// read.
    async fn leaf(
        &self,
        key: &[u8],
        end: &mut Option<Bytes>,
    ) -> Result<Option<Arc<pb::Node>>, Error> {
        let Some(root) = self.root else { return Ok(None) };
        let mut at = node(&self.packs, root, u32::MAX).await?;
        while at.level > 0 {
            let after = at.entries.partition_point(|entry| entry.key <= key).max(1);
            if let Some(next) = at.entries.get(after).map(|entry| &entry.key)
                && end.as_ref().is_none_or(|end| next < end)
            {
                *end = Some(next.clone());
            }
            at = node(&self.packs, span_in(&at.entries[after - 1].value), at.level).await?;
        }
        Ok(Some(at))
    }

    /// Writes the edits, and returns the new root. The tree can be read again after the writer's flush.
    pub async fn commit(&mut self, writer: &mut Writer) -> Result<Option<pb::Span>, Error> {
        let edits = Vec::from_iter(std::mem::take(&mut self.edits));
        self.edit_bytes = 0;
        let root = match self.root {
            Some(root) => node(&self.packs, root, u32::MAX).await?,
            None => Arc::default(),
        };
        let edited = self.edited(&root, self.is_renewed(self.root), &edits, writer).await?;
        self.renewed.clear();
        let Some(mut entries) = edited else { return Ok(self.root) };

        let mut level = root.level;
        while entries.len() > 1 || (level == 0 && !entries.is_empty()) {
            entries = write_nodes(level, entries, writer).await?;
            level += 1;
        }
        self.root = entries.first().map(|only| span_in(&only.value));
        Ok(self.root)
    }

    fn is_renewed(&self, span: Option<pb::Span>) -> bool {
        span.is_some_and(|span| self.renewed.contains(&(span.pack, span.offset)))
    }

    /// The entries of a node after these edits; `None` if the node stays. Writes its new children.
    fn edited<'a>(
        &'a self,
        old: &'a pb::Node,
        is_renewed: bool,
        mut edits: &'a [Edit],
        writer: &'a mut Writer,
    ) -> BoxFuture<'a, Result<Option<Vec<pb::Entry>>, Error>> {
        Box::pin(async move {
            let mut entries = Vec::new();
            if old.level == 0 {
                entries = merged(&old.entries, edits.iter().cloned());
                return Ok((is_renewed || entries != old.entries).then_some(entries));
            }
            // Changed neighbours are written together, so that small nodes merge.
            let mut run = Vec::new();
            for (nth, child) in old.entries.iter().enumerate() {
                let next = old.entries.get(nth + 1);
                let count = edits.partition_point(|(key, _)| next.is_none_or(|it| *key < it.key));
                let own = edits.split_off(..count).expect("the count is within the edits");
                let mut changed = None;
                if !own.is_empty() {
                    let span = span_in(&child.value);
                    let child = node(&self.packs, span, old.level).await?;
                    changed = self.edited(&child, self.is_renewed(Some(span)), own, writer).await?;
                }
                let stays = changed.is_none();
                run.extend(changed.into_iter().flatten());
                if stays || next.is_none() || size_of_all(&run) >= node_bytes() / 2 {
                    entries.extend(
                        write_nodes(old.level - 1, std::mem::take(&mut run), writer).await?,
                    );
                }
                entries.extend(stays.then(|| child.clone()));
            }
            Ok((is_renewed || entries != old.entries).then_some(entries))
        })
    }
}

/// The entries after these edits, which are in order.
fn merged(old: &[pb::Entry], edits: impl Iterator<Item = Edit>) -> Vec<pb::Entry> {
    let mut old = old.iter().peekable();
    let mut entries = Vec::new();
    for (key, value) in edits {
        entries.extend(std::iter::from_fn(|| old.next_if(|entry| entry.key < key)).cloned());
        old.next_if(|entry| entry.key == key);
        entries.extend(value.map(|value| pb::Entry { key, value }));
    }
    entries.extend(old.cloned());
    entries
}

fn node_bytes() -> usize {
    shrunk!(NODE_BYTES, 200)
}

fn size_of_all(entries: &[pb::Entry]) -> usize {
    entries.iter().map(Message::encoded_len).sum()
}

/// Writes the entries as nodes of about the same size. Returns their entries for the level above.
async fn write_nodes(
    level: u32,
    entries: Vec<pb::Entry>,
    writer: &mut Writer,
) -> Result<Vec<pb::Entry>, Error> {
    let all = size_of_all(&entries);
    let share = all / all.div_ceil(node_bytes()).max(1);
    let mut entries = entries.into_iter().peekable();
    let mut above = Vec::new();
    while let Some(key) = entries.peek().map(|first| first.key.clone()) {
        let mut node = pb::Node { level, entries: Vec::new() };
        let mut bytes = 0;
        while let Some(entry) = entries.next_if(|_| bytes <= share || node.entries.len() < 2) {
            bytes += entry.encoded_len();
            node.entries.push(entry);
        }
        let span = writer.add_node(&node.encode_to_vec()).await?;
        above.push(pb::Entry { key, value: span.encode_to_vec().into() });
    }
    Ok(above)
}

/// Reads the entries of a range of keys in order. The tree may change between two steps.
pub struct Scan {
    from: Bytes,
    to: Bytes,
    ready: VecDeque<pb::Entry>,
}

impl Scan {
    pub fn new((from, to): (Bytes, Bytes)) -> Scan {
        Scan { from, to, ready: VecDeque::new() }
    }

    /// The next entry. After an error the scan goes on behind the node that cannot be read.
    pub async fn next(&mut self, tree: &Tree) -> Result<Option<pb::Entry>, Error> {
        while self.ready.is_empty() && self.from < self.to {
            let mut end = Some(self.to.clone());
            let leaf = tree.leaf(&self.from, &mut end).await;
            let from = std::mem::replace(&mut self.from, end.expect("it is only lowered"));
            let leaf = leaf?.unwrap_or_default();
            let mut edits = tree.edits.range::<Bytes, _>((Included(&from), Excluded(&self.from)));
            let page = edits.by_ref().take(shrunk!(PAGE_EDITS));
            let page = Vec::from_iter(page.map(|(key, value)| (key.clone(), value.clone())));
            if let Some((key, _)) = edits.next() {
                mark!("scan of a copy takes its edits in pages");
                self.from = key.clone();
            }
            let [first, end] =
                [&from, &self.from].map(|key| leaf.entries.partition_point(|it| it.key < key));
            self.ready = merged(&leaf.entries[first..end], page.into_iter()).into();
        }
        Ok(self.ready.pop_front())
    }
}
