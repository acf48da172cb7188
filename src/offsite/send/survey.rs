//! Looks for damage to the copies on which a sender builds.

use super::Options;
use crate::damage::Damage;
use crate::live::Live;
use crate::objects::Folder;
use crate::{Archive, Error, pb};
use mooseng_core::guard;

/// What a new copy must not refer to.
#[derive(Default)]
pub struct Survey {
    pub damage: Damage,
    /// The nodes that the store has only once.
    pub weak_nodes: Vec<pb::Span>,
    /// The damaged objects, for the user.
    pub losses: Vec<Error>,
    /// The roots of the trees that have lost a node in both folders.
    broken_roots: Vec<pb::Span>,
    /// The finished copy was left out, because the sender takes nothing from it.
    is_partial: bool,
}

impl Survey {
    /// Reads the trees of a manifest, unless the store's listing has not changed since it was written.
    pub async fn make(
        archive: &Archive,
        manifest: &pb::Manifest,
        options: &Options,
    ) -> Result<Survey, Error> {
        let mut survey = Survey::default();
        if !guard!(SENDER_IGNORES_LOST_PACK, manifest.inventory != Some(archive.inventory().0)) {
            return Ok(survey);
        }

        survey.is_partial = options.is_full;
        let finished = manifest.finished.filter(|_| !options.is_full);
        let mut live = Live::default();
        for copy in finished.iter().chain(&manifest.unfinished) {
            if let Some(loss) = live.add(&archive.packs, copy).await? {
                survey.broken_roots.extend(copy.root);
                survey.losses.push(loss);
            }
        }

        let damage = Damage::inspect(archive, &live).await?;
        let is_weak =
            |span: &pb::Span| Folder::ALL.iter().any(|it| damage.loss(*it, *span).is_some());
        survey.weak_nodes = live.nodes().filter(is_weak).collect();
        // Version 0.5.0 has written no mirrors, so a missing one is not worth a warning.
        let objects = damage.objects(&live);
        let losses =
            objects.filter(|(folder, _, loss)| *folder == Folder::Packs || !loss.is_missing());
        survey.losses.extend(losses.map(|(_, _, loss)| loss.clone()));
        Ok(Survey { damage, ..survey })
    }

    /// Whether both copies of the manifest are known to have all their objects.
    pub fn is_sound(&self) -> bool {
        self.damage.is_empty() && self.broken_roots.is_empty() && !self.is_partial
    }

    /// Whether all rows of a copy can be read.
    pub fn has_tree(&self, copy: &pb::Copy) -> bool {
        copy.root.is_none_or(|root| !self.broken_roots.contains(&root))
    }
}
