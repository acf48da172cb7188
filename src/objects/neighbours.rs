//! Keeps a new export from taking over the public URLs of a gateway's other exports (invariant W8).
//!
//! A gateway cannot know whose bucket it has served before a restart. So volumes may begin to share a
//! gateway only while they have no public name in common, and the masters keep it so from then on.

use super::public_urls::{Evidence, or_nothing};
use super::{Result, Rights, Store, as_gateway, uncharged};
use mooseng_core::guard;
use mooseng_core::pb::{self, S3Setting};
use prost::Message;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

/// Two volumes have published a bucket of one name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UrlConflict {
    /// The name.
    pub bucket: String,
    /// The positions of their exports, in ascending order.
    pub exports: [usize; 2],
}

impl Store {
    /// Makes the exports of this gateway neighbours, unless they have conflicts. A gateway must not
    /// serve requests if this returns any.
    pub async fn admit_exports(&self) -> Result<BTreeSet<UrlConflict>> {
        if !self.records_claims() || !guard!(NEW_EXPORT_TAKES_URLS, self.exports().len() > 1) {
            return Ok(BTreeSet::new());
        }

        let admit = async {
            let strangers = self.strangers().await?;
            let conflicts = self.conflicts(&strangers).await?;
            if !conflicts.is_empty() {
                return Ok(conflicts);
            }
            self.introduce_exports().await;
            // Another gateway may have published a name meanwhile.
            self.common_claims(&strangers).await
        };
        uncharged(Box::pin(admit)).await
    }

    /// Tells the masters that the exports are neighbours. After a failure the next call tries again.
    pub(super) async fn introduce_exports(&self) {
        if !self.records_claims() || self.publishers.are_introduced.load(Relaxed) {
            return;
        }

        let mut is_complete = true;
        for store in self.exports() {
            if let Err(error) = or_nothing(store.add_neighbours(self.exports()).await) {
                tracing::warn!(%error, "cannot record which volumes share this gateway");
                is_complete = false;
            }
        }
        self.publishers.are_introduced.store(is_complete, Relaxed);
    }

    async fn add_neighbours(&self, exports: &[Store]) -> Result<()> {
        let others = exports.iter().filter(|other| !self.shares_root(other));
        let mut roots = Vec::from_iter(others.map(|other| other.client().root().get()));
        if !roots.is_empty() {
            let known = self.claims().await?.neighbours;
            roots.retain(|root| !known.contains(root));
        }
        if roots.is_empty() {
            return Ok(());
        }

        let op = pb::ConfigureOp {
            inode: self.client().root().get(),
            setting: S3Setting::UrlNeighbours.into(),
            value: Some(pb::UrlNeighboursRow { roots }.encode_to_vec().into()),
            ..Default::default()
        };
        Ok(as_gateway(self.client().configure(op)).await?)
    }

    async fn claims(&self) -> Result<pb::UrlClaims> {
        let inode = self.client().root().get();
        let query = pb::ObjectQuery { inode, with_claims: true, ..Default::default() };
        Ok(as_gateway(self.client().find_object(query, false)).await?.0.claims.unwrap_or_default())
    }

    async fn all_claims(&self) -> Result<Vec<pb::UrlClaims>> {
        let mut all = Vec::new();
        for store in self.exports() {
            all.push(store.claims().await?);
        }
        Ok(all)
    }

    /// The pairs of exports whose volumes are not neighbours yet.
    async fn strangers(&self) -> Result<Vec<[usize; 2]>> {
        let (exports, claims) = (self.exports(), self.all_claims().await?);
        let knows = |one: usize, other: usize| {
            exports[one].shares_root(&exports[other])
                || claims[one].neighbours.contains(&exports[other].client().root().get())
        };
        let pairs = (0..exports.len()).flat_map(|late| (0..late).map(move |early| [early, late]));
        Ok(pairs.filter(|&[one, other]| !knows(one, other) || !knows(other, one)).collect())
    }

    async fn common_claims(&self, pairs: &[[usize; 2]]) -> Result<BTreeSet<UrlConflict>> {
        let claims = self.all_claims().await?;
        let mut conflicts = BTreeSet::new();
        for &exports in pairs {
            let [one, other] = exports.map(|at| BTreeSet::from_iter(&claims[at].names));
            let common = one.intersection(&other);
            conflicts.extend(common.map(|&name| UrlConflict { bucket: name.clone(), exports }));
        }
        Ok(conflicts)
    }

    /// Also finds a public bucket that has no claim yet, if the other volume has claimed its name.
    async fn conflicts(&self, pairs: &[[usize; 2]]) -> Result<BTreeSet<UrlConflict>> {
        let mut conflicts = self.common_claims(pairs).await?;
        let claims = self.all_claims().await?;
        for (at, store) in self.exports().iter().enumerate() {
            let own = Vec::from_iter(pairs.iter().filter(|pair| pair.contains(&at)));
            if own.is_empty() {
                continue;
            }
            for (bucket, _) in or_nothing(store.buckets(&Rights::Export).await)? {
                for &&exports in &own {
                    let other = exports[usize::from(exports[0] == at)];
                    if claims[other].names.binary_search(&bucket).is_ok()
                        && store.has_published(&bucket, Evidence::AnyObject).await?
                    {
                        conflicts.insert(UrlConflict { bucket: bucket.clone(), exports });
                    }
                }
            }
        }
        Ok(conflicts)
    }
}
