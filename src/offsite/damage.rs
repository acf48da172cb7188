//! Finds the needed ranges of packs that a store has lost.
//!
//! A listing and the first record of each pack show what is missing or cut short. Only reading shows a
//! flipped bit, so `--verify` leaves a marker for each pack in which it has found one. A marker is only a
//! hint: the next sender and `prune` read that pack themselves.

use crate::archive::REQUESTS_MAX;
use crate::live::{Live, Ranges};
use crate::objects::{Folder, Objects};
use crate::packs::{Packs, pieces};
use crate::{Archive, Error, bearable, pb};
use futures_util::{StreamExt, TryStreamExt, stream};
use mooseng_core::guard;
use mooseng_core::seam::rng::random_u64;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The folder of the markers.
const SUSPECTS: &str = "suspects";

/// The marker for a pack in which a reader has found damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suspect {
    pub pack: u64,
    /// Random, so that each finding changes the [`Inventory`].
    nonce: u64,
}

impl Suspect {
    /// Lists the markers of a store.
    pub async fn list(objects: &Objects) -> Result<Vec<Suspect>, Error> {
        let listed = objects.list(SUSPECTS).await?;
        Ok(listed.iter().filter_map(|(name, _)| Suspect::parse(name)).collect())
    }

    /// Writes a marker for the pack with this id.
    pub async fn report(objects: &Objects, pack: u64) -> Result<(), Error> {
        objects.put_marker(&Suspect { pack, nonce: random_u64() }.to_string()).await
    }

    fn parse(name: &str) -> Option<Suspect> {
        let (pack, nonce) = name.split_once('/')?.1.split_once('-')?;
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let found = Suspect { pack: number(pack)?, nonce: number(nonce)? };
        (found.to_string() == name).then_some(found)
    }
}

impl fmt::Display for Suspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SUSPECTS}/{:016x}-{:016x}", self.pack, self.nonce)
    }
}

/// A checksum of the names and lengths of packs and markers, in any order. While it stays the same, a
/// sender need not read the whole tree to look for damage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inventory(pub u64);

impl Inventory {
    pub fn add(&mut self, name: &str, size: u64) {
        // FNV-1a, which the format fixes.
        let bytes = name.bytes().chain(size.to_be_bytes());
        let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.0 = self.0.wrapping_add(bytes.fold(0xcbf2_9ce4_8422_2325, step));
    }
}

/// The ranges that cannot be read, and for each of their packs why.
#[derive(Default)]
pub struct Damage {
    ranges: BTreeMap<Folder, Ranges>,
    reasons: BTreeMap<(Folder, u64), Error>,
}

impl Damage {
    /// Finds what the listing, the first records of the packs and the markers reveal.
    pub async fn inspect(archive: &Archive, live: &Live<'_>) -> Result<Damage, Error> {
        let packs = &archive.packs;
        let suspects = BTreeSet::from_iter(archive.suspects.iter().map(|it| it.pack));
        let mut damage = Damage::default();
        for folder in Folder::ALL {
            let needed = Vec::from_iter(live.ranges(folder).all());
            let by_pack = Vec::from_iter(needed.chunk_by(|one, next| one.pack == next.pack));
            let checks = Vec::from_iter(by_pack.into_iter().map(|it| packs.lacking(folder, it)));
            let mut checks = stream::iter(checks).buffered(REQUESTS_MAX);
            while let Some(lacking) = checks.try_next().await? {
                lacking.into_iter().for_each(|(span, loss)| damage.add(folder, span, loss));
            }

            let is_suspect =
                |span: &&pb::Span| guard!(FOUND_DAMAGE_FORGOTTEN, suspects.contains(&span.pack));
            let suspect = needed.iter().filter(is_suspect).copied().collect();
            damage.read(packs, folder, suspect, drop).await?;
        }
        Ok(damage)
    }

    /// Reads these spans, and adds those that fail. Calls `progress` with each number of bytes that it
    /// has read.
    pub async fn read(
        &mut self,
        packs: &Packs,
        folder: Folder,
        spans: Vec<pb::Span>,
        mut progress: impl FnMut(u64),
    ) -> Result<(), Error> {
        let read = |span| async move { (span, packs.read(folder, span).await) };
        let reads = stream::iter(spans.into_iter().flat_map(pieces)).map(read);
        let mut results = reads.buffered(REQUESTS_MAX);
        while let Some((span, result)) = results.next().await {
            match bearable(result)? {
                Ok(_) => progress(span.len),
                Err(loss) => self.add(folder, span, loss),
            }
        }
        Ok(())
    }

    fn add(&mut self, folder: Folder, span: pb::Span, loss: Error) {
        self.ranges.entry(folder).or_default().add(span);
        self.reasons.insert((folder, span.pack), loss);
    }

    pub fn is_empty(&self) -> bool {
        self.reasons.is_empty()
    }

    /// Whether a pack of this folder is damaged.
    pub fn touches(&self, folder: Folder) -> bool {
        self.ranges.contains_key(&folder)
    }

    /// Why some bytes of the span cannot be read from this folder.
    pub fn loss(&self, folder: Folder, span: pb::Span) -> Option<&Error> {
        let meets = self.ranges.get(&folder)?.meets(span);
        self.reasons.get(&(folder, span.pack)).filter(|_| meets)
    }

    /// The lost parts of a span of a file.
    pub fn within(&self, span: pb::Span) -> impl Iterator<Item = pb::Span> {
        self.ranges.get(&Folder::Packs).into_iter().flat_map(move |ranges| ranges.within(span))
    }

    /// The damaged packs of which `live` needs damaged bytes, by folder and id.
    pub fn objects<'a>(
        &'a self,
        live: &'a Live<'_>,
    ) -> impl Iterator<Item = (Folder, u64, &'a Error)> {
        let all = self.reasons.iter().map(|(&(folder, id), loss)| (folder, id, loss));
        all.filter(|&(folder, id, _)| {
            live.ranges(folder).of(id, id).any(|span| self.loss(folder, span).is_some())
        })
    }
}
