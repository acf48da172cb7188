//! Reads every byte that copies need, each only once, and names the files that are harmed.

use crate::archive::REQUESTS_MAX;
use crate::live::{Live, Ranges};
use crate::packs::pieces;
use crate::receive::NEVER_SENT;
use crate::rows::{self, Extent, NO_PACK};
use crate::tree::Tree;
use crate::walk::{Visit, Walk};
use crate::{Archive, Error, bearable, pb};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::path::Path;

/// The ranges that cannot be read, and for each of their packs why.
#[derive(Default)]
pub(crate) struct Damage {
    ranges: Ranges,
    reasons: BTreeMap<u64, String>,
}

impl Damage {
    /// Calls `harmed` with the path of each name of the copy that is lost or lacks bytes, and the reason.
    pub(crate) async fn name_files(
        &self,
        mut walk: Walk,
        mut harmed: impl FnMut(&Path, String),
    ) -> Result<(), Error> {
        while let Some(visit) = walk.next().await? {
            match visit {
                Visit::Lost(path, loss) => harmed(&path, loss.to_string()),
                Visit::Other(entry) => {
                    let reason = bearable(self.reason(&walk.tree, entry.id).await)?;
                    let reason = reason.unwrap_or_else(|loss| Some(loss.to_string()));
                    reason
                        .into_iter()
                        .for_each(|why| harmed(&entry.path, format!("it lacks bytes: {why}")));
                }
                Visit::Enter(_) | Visit::Leave(_) => {}
            }
        }
        Ok(())
    }

    async fn reason(&self, tree: &Tree, file: u64) -> Result<Option<String>, Error> {
        let mut extents = rows::extents_after(file, 0);
        while let Some(Extent { span, .. }) = Extent::next(&mut extents, tree).await? {
            if span.pack == NO_PACK {
                return Ok(Some(NEVER_SENT.to_owned()));
            }
            if self.ranges.meets(span) {
                return Ok(self.reasons.get(&span.pack).cloned());
            }
        }
        Ok(None)
    }
}

/// Verifies these copies of the volume with the root `top`. Calls `read` with each number of bytes that it
/// has read, and `harmed` with each name that a restore would lose in whole or in part.
pub async fn verify(
    archive: &Archive,
    (top, copies): (u64, &[pb::Copy]),
    mut read: impl FnMut(u64),
    mut harmed: impl FnMut(&pb::Copy, &Path, String),
) -> Result<(), Error> {
    let packs = &archive.packs;
    let mut live = Live::default();
    let mut lacks_nodes = false;
    for copy in copies {
        lacks_nodes |= live.add(packs, copy).await?.is_some();
    }
    let spans =
        stream::iter(Vec::from_iter(live.ranges.of(0, u64::MAX)).into_iter().flat_map(pieces));
    let mut results =
        spans.map(|span| async move { (span, packs.read(span).await) }).buffered(REQUESTS_MAX);
    let mut damage = Damage::default();
    while let Some((span, result)) = results.next().await {
        match bearable(result)? {
            Ok(_) => read(span.len),
            Err(loss) => {
                damage.ranges.add(span);
                damage.reasons.insert(span.pack, loss.to_string());
            }
        }
    }
    for copy in copies {
        if lacks_nodes || !damage.reasons.is_empty() || copy.lacking_files > 0 {
            let walk = Walk::new(Tree::new(packs.clone(), copy.root), top, Path::new(""));
            damage.name_files(walk, |path, why| harmed(copy, path, why)).await?;
        }
    }
    Ok(())
}
