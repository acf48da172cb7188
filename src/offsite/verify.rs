//! Reads every byte that copies need, each only once, and names the files that are harmed.

use crate::damage::{Damage, Suspect};
use crate::live::Live;
use crate::objects::Folder;
use crate::rows::{self, Extent, NO_PACK};
use crate::tree::Tree;
use crate::walk::{Visit, Walk};
use crate::{Archive, Error, bearable, pb};
use mooseng_core::{guard, mark};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// After so many harmed names the command checks whether `prune` has dropped their copy.
const NAMES_PER_CHECK: usize = 100_000;

/// What a verification has found, besides the harmed names.
#[derive(Debug, Default)]
pub struct Report {
    /// The numbers of the copies that `prune` has dropped meanwhile.
    pub pruned: BTreeSet<u64>,
    /// The damaged packs, also those whose needed bytes the store has a second time.
    pub losses: Vec<Error>,
    /// So many packs have nodes without a mirror, as all that version 0.5.0 has written.
    pub unmirrored: usize,
    /// Why the store could not be told of the damage, which a sender then does not repair.
    pub unreported: Option<Error>,
}

/// The next name of a walk that is lost or lacks bytes, and the reason.
pub(crate) async fn next_harmed(
    walk: &mut Walk,
    damage: &Damage,
) -> Result<Option<(PathBuf, String)>, Error> {
    while let Some(visit) = walk.next().await? {
        match visit {
            Visit::Lost(path, loss) => return Ok(Some((path, loss.to_string()))),
            Visit::Other(entry) => {
                if let Err(loss) = bearable(check_file(&walk.tree, entry.id, damage).await)? {
                    return Ok(Some((entry.path, format!("some data is missing: {loss}"))));
                }
            }
            Visit::Enter(_) | Visit::Leave(_) => {}
        }
    }
    Ok(None)
}

async fn check_file(tree: &Tree, file: u64, damage: &Damage) -> Result<(), Error> {
    let mut extents = rows::extents_after(file, 0);
    while let Some(Extent { span, .. }) = Extent::next(&mut extents, tree).await? {
        if span.pack == NO_PACK {
            return Err(Error::NeverSent);
        }
        if let Some(loss) = damage.loss(Folder::Packs, span) {
            return Err(loss.clone());
        }
    }
    Ok(())
}

/// Verifies these copies of the volume with the root `top`. Calls `read` with each number of bytes that it
/// has read, and `harmed` with each name that a restore would lose in whole or in part. Leaves markers
/// for the damage in the store.
pub async fn verify(
    archive: &Archive,
    top: u64,
    copies: &[pb::Copy],
    mut read: impl FnMut(u64),
    mut harmed: impl FnMut(&pb::Copy, &Path, String),
) -> Result<Report, Error> {
    let packs = &archive.packs;
    let (mut live, mut lacks_nodes) = needs(archive, copies.iter()).await?;
    let mut damage = Damage::default();
    for folder in Folder::ALL {
        damage.read(packs, folder, live.ranges(folder).all().collect(), &mut read).await?;
    }

    // The bytes of a dropped copy vanish, and with them each range that was read together with them.
    let mut report = Report::default();
    while (lacks_nodes || !damage.is_empty()) && report.note_pruned(archive, copies).await? {
        let left = copies.iter().filter(|copy| !report.pruned.contains(&copy.number));
        (live, lacks_nodes) = needs(archive, left).await?;
        let doubtful = std::mem::take(&mut damage);
        for folder in Folder::ALL {
            let spans = live.ranges(folder).all().filter(|it| doubtful.loss(folder, *it).is_some());
            damage.read(packs, folder, spans.collect(), drop).await?;
        }
    }

    let may_be_harmed = lacks_nodes || damage.touches(Folder::Packs);
    for copy in copies.iter().filter(|copy| may_be_harmed || copy.lacking_files > 0) {
        let mut walk = Walk::new(Tree::new(packs.clone(), copy.root), top, Path::new(""));
        loop {
            let mut names = Vec::new();
            while names.len() < NAMES_PER_CHECK
                && let Some(name) = next_harmed(&mut walk, &damage).await?
            {
                names.push(name);
            }
            if names.is_empty() || report.is_pruned(archive, copy).await? {
                break;
            }
            names.into_iter().for_each(|(path, why)| harmed(copy, &path, why));
        }
    }

    let mut suspects = BTreeSet::new();
    for (folder, id, loss) in damage.objects(&live) {
        if folder == Folder::Mirrors && loss.is_missing() {
            report.unmirrored += 1;
        } else {
            report.losses.push(loss.clone());
        }
        // A listing shows a missing pack anyway.
        suspects.extend((!loss.is_missing()).then_some(id));
    }
    // A sender that reads all nodes finds a lost one by itself.
    suspects.extend(lacks_nodes.then_some(NO_PACK));
    for pack in suspects {
        if let Err(error) = Suspect::report(&packs.objects, pack).await {
            report.unreported = Some(error);
            break;
        }
    }
    Ok(report)
}

/// What the copies need, and whether some of their nodes are lost.
async fn needs(
    archive: &Archive,
    copies: impl Iterator<Item = &pb::Copy>,
) -> Result<(Live<'static>, bool), Error> {
    let mut live = Live::default();
    let mut lacks_nodes = false;
    for copy in copies {
        lacks_nodes |= live.add(&archive.packs, copy).await?.is_some();
    }
    Ok((live, lacks_nodes))
}

impl Report {
    async fn is_pruned(&mut self, archive: &Archive, copy: &pb::Copy) -> Result<bool, Error> {
        self.note_pruned(archive, std::slice::from_ref(copy)).await?;
        Ok(self.pruned.contains(&copy.number))
    }

    /// Returns whether more of these copies were dropped. `prune` records that before it deletes anything.
    async fn note_pruned(&mut self, archive: &Archive, copies: &[pb::Copy]) -> Result<bool, Error> {
        let now = archive.reopen().await?;
        let known = self.pruned.len();
        for copy in copies {
            if guard!(PRUNED_COPY_SEEMS_DAMAGED, now.has_dropped(copy.number)) {
                mark!("copy pruned under a verification");
                self.pruned.insert(copy.number);
            }
        }
        Ok(self.pruned.len() > known)
    }
}
