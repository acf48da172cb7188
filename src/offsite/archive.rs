//! Finds out which manifests of a store count.

use crate::ballots::{self, Ballots, Slot};
use crate::damage::{Inventory, Suspect};
use crate::objects::{COPIES, Folder, Objects, PRUNES, PackName, number_in, numbered};
use crate::packs::Packs;
use crate::store::Store;
use crate::{Error, Harm, bearable, pb};
use futures_util::{StreamExt, stream};
use mooseng_core::trust::sealing::{Key, Unsealed};
use mooseng_core::{guard, mark};
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;

/// So many requests for small objects are under way at a time.
pub const REQUESTS_MAX: usize = 16;
/// A listing beside a sender or `prune` may miss an object. It is repeated so often then.
const LISTINGS_MAX: usize = 3;
/// At most so many missing manifests are named.
const MISSING_MAX: usize = 1000;

/// The numbered objects of a folder with their lengths in bytes; `None` for one that only a ballot has.
type Numbered = BTreeMap<u64, Option<u64>>;

/// A store as it was listed.
#[derive(Clone)]
pub struct Archive {
    pub(crate) packs: Arc<Packs>,
    /// All generations of all packs with their lengths, bytes.
    pub(crate) listed_packs: Vec<(PackName, u64)>,
    pub(crate) suspects: Vec<Suspect>,
    pub(crate) ballots: Ballots,
    /// The manifests that count.
    pub(crate) manifests: Numbered,
    /// The manifests that a pruning has dropped, and that are still there.
    pub(crate) dropped: Vec<u64>,
    pub(crate) prunings: Numbered,
    /// The highest number that a manifest has had.
    pub(crate) newest: u64,
    /// The last pruning.
    pruning: pb::Pruning,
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

/// Whether a manifest or pruning counts that only a ballot has. The store may have lost the final
/// object, but the value may also still be outbid.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unsettled {
    /// For readers: the value names a whole copy in both cases.
    Counts,
    /// For writers, which must not build on a value that may change.
    IsIgnored,
}

async fn list(objects: &Objects, folder: &str) -> Result<Numbered, Error> {
    let listed = objects.list(folder).await?.into_iter();
    Ok(listed.filter_map(|(name, size)| Some((number_in(&name)?, Some(size)))).collect())
}

impl Archive {
    /// Lists a store. Fails if the store does not answer.
    pub async fn open(store: Arc<dyn Store>, key: Key) -> Result<Archive, Error> {
        Archive::list(Objects { store, key }, Unsettled::Counts).await
    }

    /// The store as it is now.
    pub(crate) async fn reopen(&self) -> Result<Archive, Error> {
        Archive::list(self.packs.objects.clone(), Unsettled::Counts).await
    }

    /// The store for a writer: each manifest and the last pruning get their final object first.
    pub(crate) async fn settled(&self) -> Result<Archive, Error> {
        let manifests = self.manifests.iter().map(|entry| (COPIES, entry));
        let all = manifests.chain(self.prunings.last_key_value().map(|entry| (PRUNES, entry)));
        let unsettled = all.filter(|(_, (_, size))| size.is_none());
        let slots = Vec::from_iter(unsettled.map(|(folder, (&number, _))| Slot { folder, number }));
        if slots.is_empty() {
            return Ok(self.clone());
        }

        for slot in slots {
            ballots::settle(&self.packs.objects, slot).await?;
        }
        Archive::list(self.packs.objects.clone(), Unsettled::IsIgnored).await
    }

    async fn list(objects: Objects, unsettled: Unsettled) -> Result<Archive, Error> {
        let packs = Arc::new(Packs::new(objects));
        let mut archive = Archive::list_manifests(packs.clone(), unsettled).await?;
        for _ in 1..LISTINGS_MAX {
            if !archive.losses.is_empty() {
                archive = Archive::list_manifests(packs.clone(), unsettled).await?;
            }
        }

        for folder in Folder::ALL {
            archive.listed_packs.extend(packs.list(folder).await?);
        }
        archive.suspects = Suspect::list(&packs.objects).await?;
        Ok(archive)
    }

    async fn list_manifests(packs: Arc<Packs>, unsettled: Unsettled) -> Result<Archive, Error> {
        let mut manifests = list(&packs.objects, COPIES).await?;
        let ballots = Ballots::list(&packs.objects).await?;
        let mut prunings = list(&packs.objects, PRUNES).await?;
        for ballot in ballots.names().filter(|it| it.has_value && unsettled == Unsettled::Counts) {
            let numbered =
                if ballot.slot.folder == COPIES { &mut manifests } else { &mut prunings };
            numbered.entry(ballot.slot.number).or_default();
        }

        let mut archive = Archive {
            packs,
            listed_packs: Vec::new(),
            suspects: Vec::new(),
            ballots,
            manifests,
            dropped: Vec::new(),
            prunings,
            newest: 0,
            pruning: pb::Pruning::default(),
            losses: Vec::new(),
        };
        if let Some((&number, &size)) = archive.prunings.last_key_value() {
            match bearable(archive.record(Slot { folder: PRUNES, number }, size).await)? {
                Ok(record) => archive.pruning = record,
                Err(loss) => archive.losses.push(loss),
            }
        }
        archive.apply_pruning();
        Ok(archive)
    }

    /// Sorts out the manifests that the last pruning has dropped, and notes those that are missing.
    fn apply_pruning(&mut self) {
        self.pruning.kept.sort_unstable();
        let upto = self.pruning.upto;
        self.newest = self.manifests.keys().copied().fold(upto, u64::max);
        // A sender that has slept for long may write a manifest whose number a pruning has freed.
        let is_dropped = |number: &u64| guard!(LATE_MANIFEST_COUNTS, self.has_dropped(*number));
        self.dropped = self.manifests.keys().copied().filter(is_dropped).collect();
        for number in &self.dropped {
            self.manifests.remove(number);
        }

        if self.losses.is_empty() {
            let kept = self.pruning.kept.iter().copied();
            let due = kept.chain(upto.saturating_add(1)..=self.newest);
            let missing = due.filter(|it| !self.manifests.contains_key(it)).take(MISSING_MAX);
            self.losses = missing.map(|it| Harm::Missing.of(numbered(COPIES, it))).collect();
        }
    }

    /// Whether a pruning has dropped the manifest with this number.
    pub(crate) fn has_dropped(&self, number: u64) -> bool {
        number <= self.pruning.upto && self.pruning.kept.binary_search(&number).is_err()
    }

    /// The record of a slot from its final object of `size` bytes, or else from its ballot.
    async fn record<M: Message + Default>(
        &self,
        slot: Slot,
        size: Option<u64>,
    ) -> Result<M, Error> {
        let objects = &self.packs.objects;
        let name = slot.name();
        let loss = match size {
            None => Harm::Missing.of(&name),
            Some(size) => match bearable(objects.head(&name, size).await)? {
                Ok(head) => return Ok(head.record),
                Err(loss) => loss,
            },
        };

        match bearable(self.ballots.value(objects, slot).await)? {
            Ok(Some(bytes)) => {
                mark!("manifest or pruning read from its ballot");
                Ok(objects.open(&name, &bytes).map_err(|harm| harm.of(&name))?.record)
            }
            Err(other) if size.is_none() || other.is_withheld() => Err(other),
            _ => Err(loss),
        }
    }

    /// The lengths of all packs, bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.listed_packs.iter().map(|(_, size)| size).sum()
    }

    pub(crate) fn inventory(&self) -> Inventory {
        let mut inventory = Inventory::default();
        self.listed_packs.iter().for_each(|(name, size)| inventory.add(&name.to_string(), *size));
        self.suspects.iter().for_each(|suspect| inventory.add(&suspect.to_string(), 0));
        inventory
    }

    /// Whether a folder now has an object with a higher number.
    pub(crate) async fn has_later(&self, slot: Slot) -> Result<bool, Error> {
        let listed = self.packs.objects.list_after(slot.folder, &slot.name()).await?;
        if listed.iter().any(|(name, _)| number_in(name).is_some_and(|it| it > slot.number)) {
            return Ok(true);
        }

        // The store may have lost that object.
        let ballots = Ballots::list_after(&self.packs.objects, &slot.prefix()).await?;
        let mut values = ballots.names().filter(|it| it.has_value && it.slot.folder == slot.folder);
        Ok(values.any(|ballot| ballot.slot.number > slot.number))
    }

    pub(crate) async fn manifest(&self, number: u64) -> Result<pb::Manifest, Error> {
        let slot = Slot { folder: COPIES, number };
        let size = self.manifests.get(&number).ok_or_else(|| Harm::Missing.of(slot.name()))?;
        self.record(slot, *size).await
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
                Err(loss) if loss.is_missing() => {}
                Err(loss) => copies.losses.push(loss),
            }
        }
        let has = |why: Unsealed| {
            let is_it =
                |loss: &Error| matches!(loss, Error::Lost { harm, .. } if *harm == why.into());
            copies.losses.iter().any(is_it)
        };
        if copies.latest.is_none() && has(Unsealed::OtherKey) {
            let text = "the repository uses a different encryption key: specify the key that its backups \
                 were created with";
            return Err(Error::Refused(text.to_owned()));
        }
        if copies.latest.is_none() && has(Unsealed::Newer) {
            let text = "the repository was written by a newer version of MooseNG: use that version";
            return Err(Error::Refused(text.to_owned()));
        }
        Ok(copies)
    }
}
