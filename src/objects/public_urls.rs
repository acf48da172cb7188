//! Decides which export of a gateway answers the anonymous requests for a bucket's name (invariant
//! W8): that of the volume with the oldest claim on the name.
//!
//! The search asks every export, so it is charged to none.

use super::rights::Scope;
use super::{Error, Result, Store, as_gateway, is_bucket_name, uncharged};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::pb::{self, S3Setting};
use mooseng_core::seam::{self, Mono, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// A gateway relies for so long on the owner that it has found. Only a release changes the owner.
const RELIED_ON: Duration = Duration::from_secs(1);
/// So many pages of a neighbour's keys are searched for an object that version 0.5.0 has published.
const PAGES_SEARCHED_MAX: usize = 100;

/// The exports of a gateway, and what it knows of their claims.
#[derive(Clone, Default)]
pub(super) struct Publishers {
    /// In the order of the command line; empty if the store is alone.
    stores: Arc<[Store]>,
    /// By bucket: the position of its export, and when the masters were asked.
    known: Arc<Mutex<BTreeMap<String, (usize, Mono)>>>,
    /// Whether the masters know that the exports are neighbours.
    pub are_introduced: Arc<AtomicBool>,
}

/// What shows that an export has published a bucket without a claim. Version 0.5.0 made none, and
/// neither does a rename or a restore.
#[derive(Clone, Copy)]
pub(super) enum Evidence<'a> {
    /// The bucket's ACL or policy.
    Settings,
    /// The ACL of this object.
    Object(&'a str),
    /// The ACL of any object.
    AnyObject,
    /// The same in the other volumes only, when this one is about to claim the name anyway. The
    /// search is long.
    NeighboursObject,
}

/// Treats an export that was removed, and a bucket that is missing or closed, as having nothing.
pub(super) fn or_nothing<T: Default>(found: Result<T>) -> Result<T> {
    match found {
        Err(Error::NoSuchBucket | Error::NoSuchKey | Error::Failed(Errno::EACCES)) => {
            Ok(T::default())
        }
        found => found,
    }
}

impl Store {
    /// Makes these the exports of one gateway.
    pub fn join(stores: Vec<Store>) -> Vec<Store> {
        let publishers = Publishers { stores: stores.clone().into(), ..Default::default() };
        stores.into_iter().map(|store| Store { publishers: publishers.clone(), ..store }).collect()
    }

    pub(super) fn exports(&self) -> &[Store] {
        match &*self.publishers.stores {
            [] => std::slice::from_ref(self),
            all => all,
        }
    }

    /// The export that answers an anonymous request for this bucket, and perhaps for this key in it;
    /// `None` if no export has published it.
    pub async fn publisher(&self, name: &str, key: Option<&str>) -> Result<Option<Store>> {
        if !is_bucket_name(name) {
            return Ok(None);
        }
        let evidence = [Some(Evidence::Settings), key.map(Evidence::Object)];
        let found = self.owner_of_urls(name, evidence).await?;
        Ok(found.map(|at| self.exports()[at].clone()))
    }

    /// Records the owner of a name under which version 0.5.0 has published only single objects, if
    /// several exports share the gateway. Returns false if some masters are too old for that.
    pub async fn adopt_urls(&self, name: &str) -> Result<bool> {
        if self.records_claims() && self.exports().len() > 1 {
            self.owner_of_urls(name, [Some(Evidence::Settings), Some(Evidence::AnyObject)]).await?;
        }
        Ok(self.records_claims())
    }

    /// Whether this export's volume has claimed the public URLs of a bucket.
    pub async fn has_claimed(&self, name: &str) -> Result<bool> {
        Ok(self.claimed_at(name).await? > 0)
    }

    /// Whether this export's volume has a claim, and no other volume of the gateway an older one.
    pub async fn owns_urls(&self, name: &str) -> Result<bool> {
        let owner = uncharged(Box::pin(self.oldest_claim(name))).await?;
        Ok(owner.is_some_and(|at| self.shares_root(&self.exports()[at])))
    }

    /// Gives up the claim on a name, so that another volume can publish a bucket under it. Returns
    /// whether there was a claim.
    pub async fn release_urls(&self, name: &str) -> Result<bool> {
        if self.has_published(name, Evidence::AnyObject).await? {
            return Err(Error::StillPublic);
        }
        self.publishers.known.lock().remove(name);
        match self.set_claim(name, None).await {
            Err(Error::Failed(Errno::ENOENT)) => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// Refuses a name whose public URLs belong to another volume. Returns whether they belong to
    /// this one.
    pub(super) async fn vet_urls_free(&self, name: &str) -> Result<bool> {
        let evidence = [Some(Evidence::Settings), Some(Evidence::NeighboursObject)];
        match self.owner_of_urls(name, evidence).await? {
            Some(at) if !self.shares_root(&self.exports()[at]) => Err(Error::UrlsTaken),
            owner => Ok(owner.is_some()),
        }
    }

    /// Must succeed before anything in the bucket becomes public.
    pub(super) async fn claim_urls(&self, name: &str) -> Result<()> {
        if !self.vet_urls_free(name).await? && self.records_claims() {
            self.set_claim(name, Some(Bytes::new())).await?;
            // Another volume may have claimed the name meanwhile.
            self.vet_urls_free(name).await?;
        }
        Ok(())
    }

    pub(super) fn shares_root(&self, other: &Store) -> bool {
        self.client().root() == other.client().root()
    }

    pub(super) fn records_claims(&self) -> bool {
        guard!(PUBLIC_URL_CHANGES_OWNER, self.client().guards_settings())
    }

    async fn owner_of_urls(
        &self,
        name: &str,
        evidence: [Option<Evidence<'_>>; 2],
    ) -> Result<Option<usize>> {
        let asked = seam::now();
        let known = self.publishers.known.lock().get(name).copied();
        if let Some((at, _)) = known.filter(|(_, then)| asked.since(*then) < RELIED_ON) {
            return Ok(Some(at));
        }

        let search = async {
            self.introduce_exports().await;
            if let Some(at) = self.oldest_claim(name).await? {
                return Ok(Some(at));
            }
            let Some(at) = self.first_with(name, evidence).await? else { return Ok(None) };
            if self.records_claims() {
                match self.exports()[at].set_claim(name, Some(Bytes::new())).await {
                    Ok(()) => {}
                    Err(Error::UrlsTaken) => return self.oldest_claim(name).await,
                    Err(error) => {
                        tracing::warn!(bucket = name, %error, "cannot record the owner of public URLs");
                    }
                }
            }
            Ok::<_, Error>(self.oldest_claim(name).await?.or(Some(at)))
        };
        let owner = uncharged(Box::pin(search)).await?;

        if let Some(at) = owner {
            let mut known = self.publishers.known.lock();
            known.retain(|_, (_, then)| asked.since(*then) < RELIED_ON);
            known.insert(name.to_owned(), (at, asked));
        }
        Ok(owner)
    }

    async fn oldest_claim(&self, name: &str) -> Result<Option<usize>> {
        let mut claims = Vec::new();
        for (at, store) in self.exports().iter().enumerate().filter(|it| it.1.records_claims()) {
            claims.push((or_nothing(store.claimed_at(name).await)?, at));
        }
        Ok(claims.into_iter().filter(|(index, _)| *index > 0).min().map(|(_, at)| at))
    }

    /// Without a claim the order of the exports decides, as it did in version 0.5.0.
    async fn first_with(
        &self,
        name: &str,
        evidence: [Option<Evidence<'_>>; 2],
    ) -> Result<Option<usize>> {
        for evidence in evidence.into_iter().flatten() {
            for (at, store) in self.exports().iter().enumerate() {
                let is_needless =
                    matches!(evidence, Evidence::NeighboursObject) && self.shares_root(store);
                if !is_needless && store.has_published(name, evidence).await? {
                    return match evidence {
                        Evidence::Object(_) => self.first_with_objects(name, at).await.map(Some),
                        _ => Ok(Some(at)),
                    };
                }
            }
        }
        Ok(None)
    }

    /// The export at `found` has the public object that a visitor asks for. An earlier export with
    /// other public objects still wins, or the first visitor would choose the owner.
    async fn first_with_objects(&self, name: &str, found: usize) -> Result<usize> {
        let exports = self.exports();
        // Without claims each key is decided by itself.
        let earlier = if self.records_claims() { &exports[..found] } else { &[] };
        for (at, store) in earlier.iter().enumerate() {
            if !store.shares_root(&exports[found])
                && store.has_published(name, Evidence::AnyObject).await?
            {
                return Ok(at);
            }
        }
        Ok(found)
    }

    pub(super) async fn has_published(&self, name: &str, evidence: Evidence<'_>) -> Result<bool> {
        let bucket = self.named(name, Scope::Public);
        or_nothing(match evidence {
            Evidence::Settings => bucket.openness().await.map(|it| it.admits_strangers()),
            Evidence::Object(key) => bucket.has_public_acl(key).await,
            Evidence::AnyObject | Evidence::NeighboursObject => {
                let found = self.named(name, Scope::All).exposure(PAGES_SEARCHED_MAX).await;
                found.map(|it| it.by_acl || it.by_policy || it.objects > 0)
            }
        })
    }

    /// The log index of this volume's claim; 0 if it has none.
    async fn claimed_at(&self, name: &str) -> Result<u64> {
        let inode = self.client().root().get();
        let query = pb::ObjectQuery { inode, public_url: name.to_owned(), ..Default::default() };
        match as_gateway(self.client().find_object(query, false)).await {
            Err(Errno::ESTALE) => Ok(0),
            found => Ok(found?.0.claimed_at),
        }
    }

    async fn set_claim(&self, name: &str, value: Option<Bytes>) -> Result<()> {
        mooseng_core::errno::refuse_if(!self.client().guards_settings(), Errno::EOPNOTSUPP)?;
        let op = pb::ConfigureOp {
            inode: self.client().root().get(),
            setting: S3Setting::PublicUrl.into(),
            bucket: name.to_owned(),
            value,
            ..Default::default()
        };
        match as_gateway(self.client().configure(op)).await {
            Err(Errno::EEXIST) => Err(Error::UrlsTaken),
            done => Ok(done?),
        }
    }
}
