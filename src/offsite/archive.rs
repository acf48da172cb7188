//! Finds out which manifests of a store count.

use crate::objects::{COPIES, Objects, PRUNES, PackName, number_in, numbered};
use crate::packs::Packs;
use crate::store::Store;
use crate::{Error, Harm, bearable, pb};
use futures_util::{StreamExt, stream};
use mooseng_core::guard;
use mooseng_core::trust::sealing::{Key, Unsealed};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// So many requests for small objects are under way at a time.
pub const REQUESTS_MAX: usize = 16;
/// A listing beside a sender or `prune` may miss an object. It is repeated so often then.
const LISTINGS_MAX: usize = 3;
/// At most so many missing manifests are named.
const MISSING_MAX: usize = 1000;

/// A store as it was listed.
pub struct Archive {
    pub(crate) packs: Arc<Packs>,
    /// All generations of all packs with their lengths, bytes.
    pub(crate) listed_packs: Vec<(PackName, u64)>,
    /// The manifests that count, by their numbers, with their lengths in bytes.
    pub(crate) manifests: BTreeMap<u64, u64>,
    /// The manifests that a pruning has dropped, and that are still there.
    pub(crate) dropped: Vec<u64>,
    /// The numbers of the prunings.
    pub(crate) prunings: BTreeSet<u64>,
    /// The highest number that a manifest has had.
    pub(crate) newest: u64,
    /// The manifests that are missing, and a pruning that cannot be read.
    losses: Vec<Error>,
}

/// What the manifests of a store say.
#[derive(Default)]
pub struct Copies {
    /// The newest manifest that can be read.
    pub latest: Option<(u64, pb::Manifest)>,
    /// The finished copies, oldest first.
    pub finished: Vec<pb::Copy>,
    /// Manifests that cannot be read. Each may have stood for a copy.
    pub losses: Vec<Error>,
}

/// The lengths of the numbered objects in a folder.
async fn list(objects: &Objects, folder: &str) -> Result<BTreeMap<u64, u64>, Error> {
    let listed = objects.list(folder).await?.into_iter();
    Ok(listed.filter_map(|(name, size)| Some((number_in(&name)?, size))).collect())
}

impl Archive {
    /// Lists a store. Fails if the store does not answer.
    pub async fn open(store: Arc<dyn Store>, key: Key) -> Result<Archive, Error> {
        let packs = Arc::new(Packs::new(Objects { store, key }));
        for _ in 1..LISTINGS_MAX {
            let archive = Archive::list(packs.clone()).await?;
            if archive.losses.is_empty() {
                return Ok(archive);
            }
        }
        Archive::list(packs).await
    }

    async fn list(packs: Arc<Packs>) -> Result<Archive, Error> {
        let objects = &packs.objects;
        let mut manifests = list(objects, COPIES).await?;
        let prunings = list(objects, PRUNES).await?;
        let mut losses = Vec::new();
        let mut pruning = pb::Pruning::default();
        if let Some((number, size)) = prunings.last_key_value() {
            match bearable(objects.head(&numbered(PRUNES, *number), *size).await)? {
                Ok(head) => pruning = head.record,
                Err(loss) => losses.push(loss),
            }
        }
        let newest = manifests.keys().copied().fold(pruning.upto, u64::max);
        let kept = BTreeSet::from_iter(pruning.kept);
        // A sender that has slept for long may write a manifest whose number a pruning has freed.
        let is_dropped = |number: &u64, _: &mut u64| {
            guard!(LATE_MANIFEST_COUNTS, *number <= pruning.upto && !kept.contains(number))
        };
        let dropped = manifests.extract_if(.., is_dropped).map(|(number, _)| number).collect();
        if losses.is_empty() {
            let due = kept.iter().copied().chain(pruning.upto.saturating_add(1)..=newest);
            let missing = due.filter(|number| !manifests.contains_key(number)).take(MISSING_MAX);
            losses.extend(missing.map(|number| Harm::Missing.of(numbered(COPIES, number))));
        }
        let listed_packs = packs.list().await?;
        let prunings = prunings.into_keys().collect();
        Ok(Archive { packs, listed_packs, manifests, dropped, prunings, newest, losses })
    }

    /// The lengths of all packs, bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.listed_packs.iter().map(|(_, size)| size).sum()
    }

    /// The highest number in a folder now.
    pub(crate) async fn highest(&self, folder: &str) -> Result<u64, Error> {
        Ok(list(&self.packs.objects, folder).await?.into_keys().max().unwrap_or(0))
    }

    pub(crate) async fn manifest(&self, number: u64) -> Result<pb::Manifest, Error> {
        let name = numbered(COPIES, number);
        let size = self.manifests.get(&number).ok_or_else(|| Harm::Missing.of(&name))?;
        Ok(self.packs.objects.head(&name, *size).await?.record)
    }

    /// Reads all manifests. Fails if the key opens none of them.
    pub async fn copies(&self) -> Result<Copies, Error> {
        let mut copies = Copies { losses: self.losses.clone(), ..Copies::default() };
        let numbers = stream::iter(self.manifests.keys().copied());
        let read = numbers.map(|number| async move { (number, self.manifest(number).await) });
        let mut read = read.buffered(REQUESTS_MAX);
        while let Some((number, manifest)) = read.next().await {
            match bearable(manifest)? {
                Ok(manifest) => {
                    copies.finished.extend(manifest.finished.filter(|copy| copy.number == number));
                    copies.latest = Some((number, manifest));
                }
                // It was listed a moment ago, so `prune` has just dropped it.
                Err(Error::Lost { harm: Harm::Missing, .. }) => {}
                Err(loss) => copies.losses.push(loss),
            }
        }
        let has = |why: Unsealed| {
            let is_it =
                |loss: &Error| matches!(loss, Error::Lost { harm, .. } if *harm == why.into());
            copies.losses.iter().any(is_it)
        };
        if copies.latest.is_none() && has(Unsealed::OtherKey) {
            let text =
                "the store is encrypted with another key: name the key with which it was sent";
            return Err(Error::Refused(text.to_owned()));
        }
        if copies.latest.is_none() && has(Unsealed::Newer) {
            let text = "a newer version of MooseNG has written the store: use that version";
            return Err(Error::Refused(text.to_owned()));
        }
        Ok(copies)
    }
}
