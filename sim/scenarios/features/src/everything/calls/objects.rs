//! Draws each operation on objects, in a bucket that one gateway has to itself. The feature `Buckets`
//! has the races between gateways and mounts.

use super::{Feature, Generator, Process, Step, Trouble, digest, same};
use Method::*;
use bytes::Bytes;
use futures_util::future::join;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, About, Condition, ExpiryRule, KeyLimit, Pair};
use mooseng_core::seam;
use mooseng_objects::checksums::Hasher;
use mooseng_objects::{
    Acl, Bucket, Completion, Demand, Error, Listing, Object, Part, Result, Rights, STORED_WITHIN,
    Setting, Store, Sweeper,
};
use mooseng_sim_support::files::noise;
use mooseng_sim_world::oracles::truth::REFUSED;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::time::Duration;

include!(concat!(env!("OUT_DIR"), "/objects.rs"));

const KEYS: [&str; 3] = ["a", "b/a", "b/b"];

/// What an object must have.
#[derive(Clone, Default)]
struct Kept {
    bytes: Bytes,
    tags: Vec<Pair>,
    /// The sizes of its parts.
    parts: Vec<u64>,
}

/// The id of an upload, and its parts with their ETags.
struct Unfinished {
    id: String,
    parts: BTreeMap<u32, (String, Bytes)>,
}

impl Unfinished {
    fn completion(&self) -> Completion {
        let parts = self.parts.iter().map(|(number, it)| Part {
            number: *number,
            etag: it.0.clone(),
            ..Part::default()
        });
        Completion { parts: parts.collect(), ..Completion::default() }
    }

    /// The object that the completion makes.
    fn object(&self) -> Kept {
        let pieces = Vec::from_iter(self.parts.values().map(|it| it.1.clone()));
        let parts = pieces.iter().map(|it| it.len() as u64).collect();
        Kept { bytes: pieces.concat().into(), tags: Vec::new(), parts }
    }
}

pub struct Gateway {
    /// Whether the cluster has a second class.
    has_classes: bool,
    /// The shortest time for which the leader keeps a removed file without a pin.
    lingering_min: Duration,
    store: Store,
    name: String,
    bucket: Bucket,
    is_public: bool,
    /// Whether a policy lets strangers read the keys below `b/`.
    has_policy: bool,
    objects: BTreeMap<&'static str, Kept>,
    uploads: BTreeMap<&'static str, Unfinished>,
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        match error {
            Error::Failed(errno) => errno.into(),
            Error::Late => Errno::ETIMEDOUT.into(),
            Error::Limited => Errno::EAGAIN.into(),
            other => Trouble::Wrong(0, format!("it is refused with {other:?}")),
        }
    }
}

/// The call must fail with this error.
fn refused<T>(found: Result<T>, right: Error) -> Step {
    match found {
        Err(error) if error != right => Err(error.into()),
        found => same(found.err(), Some(right)),
    }
}

fn md5(bytes: &[u8]) -> String {
    let mut md5 = Hasher::md5();
    md5.update(bytes);
    mooseng_core::trust::hex(&md5.finish().value)
}

impl Generator for Gateway {
    type Method = Method;
    const FEATURE: Feature = Feature::ObjectCalls;

    async fn begin(process: &Process, name: &str) -> Step<Gateway> {
        let mut store =
            Store::over(process.client.clone(), "simulated").expect("the masters know objects");
        store.part_bytes_min = 1;
        Ok(Gateway {
            bucket: store.create_bucket(name, &Rights::Export).await?,
            store,
            name: name.to_owned(),
            is_public: false,
            has_policy: false,
            has_classes: process.stage.features.has(Feature::Conversions),
            lingering_min: process.stage.world.limits().attr_ttl,
            objects: BTreeMap::new(),
            uploads: BTreeMap::new(),
        })
    }

    fn limits(usual: &Limits) -> Limits {
        Store::limits(usual)
    }

    fn weight(method: Method) -> usize {
        match method {
            StoreAdmit | StoreJoin => 0,
            BucketDelete | BucketCreateUpload | BucketComplete | UploadCopy => 3,
            _ => 1,
        }
    }

    async fn step(&mut self, method: Method, mut rng: Rng, said: &mut String) -> Step {
        let keys = [(); 2].map(|()| *rng.pick(&KEYS));
        *said += &format!(" {keys:?}");
        let began = seam::now();
        match self.call(method, keys, rng).await {
            Err(Trouble::Failed(Errno::ETIMEDOUT)) if seam::now().since(began) < STORED_WITHIN => {
                Err(Trouble::Wrong(0, "it is refused as late before its deadline".to_owned()))
            }
            done => done,
        }
    }
}

impl Gateway {
    /// Opens an object, which must exist exactly if the model has it.
    async fn get(&self, key: &str) -> Step<Option<(Object, Kept)>> {
        let found = self.bucket.get(key).await;
        match self.objects.get(key) {
            Some(kept) => Ok(Some((found?, kept.clone()))),
            None => refused(found, Error::NoSuchKey).map(|()| None),
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each method")]
    async fn call(
        &mut self,
        method: Method,
        [key, other]: [&'static str; 2],
        mut rng: Rng,
    ) -> Step {
        let len = *rng.pick(&[1, 300, 9_000]);
        let bytes = noise(&mut rng, len);
        let about = About { etag: md5(&bytes), ..About::default() };
        let any = Condition::default;
        let Gateway { ref store, ref bucket, ref name, .. } = *self;
        // Objects of different classes cannot share bytes.
        if self.has_classes && matches!(method, BucketCopy | UploadCopy) {
            let client = store.client();
            let dir = client.lookup(client.root(), name.as_bytes()).await?.inode;
            client.convert(InodeId(dir), rng.below(2) as u32).await?;
        }
        // A gateway answers SlowDown, and the request has no effect.
        let demand = Demand { is_anonymous: rng.chance(1, 2), is_crowded: rng.chance(1, 2) };
        let Ok(_admission) = store.admit(demand).await else { return Ok(()) };
        match method {
            // Each process or step calls these. `connect` needs a real file.
            StoreAdmit | StoreClient | StoreConnect | StoreLimits | StoreOver | StoreUid => {}
            StoreJoin => {}
            StoreAdmitExports => same(store.admit_exports().await?.len(), 0)?,
            StoreAdoptUrls => _ = store.adopt_urls(name).await?,
            BucketRecordPrivateKeys => _ = bucket.record_private_keys().await?,
            BucketPace => drop(bucket.pace().await),
            StoreVetServed => store.vet_served().await?,
            StoreSigner | StoreKnownSigner => {
                same(store.signer(key).await?.or(store.known_signer(key)).is_some(), false)?
            }
            StoreBuckets => same(
                store.buckets(&Rights::Export).await?.iter().filter(|it| it.0 == *name).count(),
                1,
            )?,
            StoreBucket => self.vet_rights(key).await?,
            StorePublisher | StoreOwnsUrls | StoreHasClaimed | StoreReleaseUrls
            | BucketExposure => self.vet_exposure(method == StoreReleaseUrls).await?,
            StoreCreatePublicBucket => {
                match (store.create_public_bucket(name, &Rights::Export).await, self.is_public) {
                    (found, true) => _ = found?,
                    (found, false) => refused(found, Error::BucketExists)?,
                }
            }
            BucketSetting | BucketConfigure => self.set_policy(rng.chance(2, 3)).await?,
            BucketExpire => self.expire(key, rng).await?,
            BucketAcl | BucketSetAcl | BucketWithAcl => {
                self.change_acl(&format!("{key}-acl"), bytes, rng).await?
            }
            StoreCreateBucket => _ = store.create_bucket(name, &Rights::Export).await?,
            StoreDeleteBucket if !self.objects.is_empty() => {
                refused(store.delete_bucket(name, &Rights::Export).await, Error::BucketNotEmpty)?
            }
            StoreDeleteBucket => {
                store.delete_bucket(name, &Rights::Export).await?;
                refused(bucket.head().await, Error::NoSuchBucket)?;
                let (first, second) = join(
                    store.create_bucket(name, &Rights::Export),
                    store.create_bucket(name, &Rights::Export),
                )
                .await;
                first.and(second)?;
                self.uploads.clear();
                self.is_public = false;
                self.has_policy = false;
            }
            SweeperSweep => same(Sweeper::default().sweep(store, Duration::ZERO).await?, 0)?,
            BucketHead | BucketIsPublic => same(bucket.is_public().await?, self.is_public)?,
            BucketSetPublic => {
                self.is_public = rng.chance(1, 2);
                bucket.set_public(self.is_public).await?;
            }
            BucketSetTags => {
                let tags = vec![Pair { name: other.to_owned(), value: bytes.slice(..1) }];
                let found = bucket.set_tags(key, tags.clone()).await;
                match self.objects.get_mut(key) {
                    Some(kept) => kept.tags = found.and(Ok(tags))?,
                    None => refused(found, Error::NoSuchKey)?,
                }
            }
            BucketList => {
                let page = bucket.list(Listing { limit: 10, ..Listing::default() }).await?;
                let right = self.objects.iter().map(|(key, it)| (*key, it.bytes.len() as u64));
                same(
                    Vec::from_iter(page.entries.iter().map(|it| (&*it.key, it.size))),
                    right.collect(),
                )?;
            }
            BucketGet | ObjectRead | ObjectParts | ObjectChecksum => {
                let opened = seam::now();
                let Some((mut object, kept)) = self.get(key).await? else { return Ok(()) };
                same(&object.about.tags, &kept.tags)?;
                same(Vec::from_iter(object.parts().await?.iter().map(|it| it.size)), kept.parts)?;
                // An open object outlives its key.
                let is_deleted = rng.chance(1, 4);
                if is_deleted {
                    bucket.delete(key, any()).await?;
                    self.objects.remove(key);
                }
                let read = vet_bytes(&mut object, &kept.bytes).await;
                // The manual states that the pin of a gateway which is cut off can come too late.
                let is_late = is_deleted && seam::now().since(opened) > self.lingering_min;
                if is_late && matches!(read, Err(Trouble::Failed(Errno::ESTALE))) {
                    mooseng_core::mark!("object is purged before its pin");
                } else {
                    read?;
                }
            }
            BucketPut => {
                let put = || bucket.put(key, bytes.clone(), about.clone(), any());
                let (first, second) = join(put(), put()).await;
                first.and(second)?;
                self.objects.insert(key, Kept { bytes, ..Kept::default() });
            }
            BucketBegin | WriterWrite | WriterFinish => {
                let mut writer = bucket.begin(key, any()).await?;
                writer.write(bytes.clone()).await?;
                if method != BucketBegin {
                    writer.finish(about).await?;
                    self.objects.insert(key, Kept { bytes, ..Kept::default() });
                }
            }
            UploadCopy if !self.uploads.contains_key(key) => self.copy_to_itself(key, rng).await?,
            BucketCopy => {
                let Some((mut source, kept)) = self.get(other).await? else { return Ok(()) };
                let stored = bucket.copy(&mut source, key, About::default(), any()).await?;
                let parts = if stored.about.parts > 0 { kept.parts } else { Vec::new() };
                self.objects.insert(key, Kept { bytes: kept.bytes, tags: Vec::new(), parts });
            }
            BucketDelete => {
                let (first, second) =
                    join(bucket.delete(key, any()), bucket.delete(other, any())).await;
                first.and(second)?;
                self.objects.retain(|it, _| ![key, other].contains(it));
            }
            BucketCreateUpload if !self.uploads.contains_key(key) => self.begin_upload(key).await?,
            BucketCreateUpload | BucketUploads => {
                let found = Vec::from_iter(bucket.uploads("").await?.into_iter().map(|it| it.id));
                same(found, self.uploads.values().map(|it| it.id.clone()).collect())?;
            }
            BucketAbort => match self.uploads.remove(key) {
                Some(upload) => bucket.abort(key, &upload.id).await?,
                None => refused(bucket.abort(key, "0").await, Error::NoSuchUpload)?,
            },
            BucketComplete if rng.chance(1, 2) => {
                self.complete_beside_part(key, bytes, rng).await?
            }
            BucketComplete => self.complete(key).await?,
            BucketUpload | UploadBegin | UploadFinish | UploadCopy | UploadParts => {
                let source = if method == UploadCopy { self.get(other).await? } else { None };
                self.add_part(key, rng.range(1, 4) as u32, bytes, source).await?;
            }
        }
        Ok(())
    }

    /// Begins an upload to the key, unless there is one.
    async fn begin_upload(&mut self, key: &'static str) -> Step {
        if !self.uploads.contains_key(key) {
            let id = self.bucket.create_upload(key, About::default()).await?;
            self.uploads.insert(key, Unfinished { id, parts: BTreeMap::new() });
        }
        Ok(())
    }

    /// Applies a drawn lifecycle rule. It may remove only what it covers, and nothing that is young.
    async fn expire(&mut self, key: &'static str, mut rng: Rng) -> Step {
        self.begin_upload(key).await?;
        let is_due = rng.chance(1, 2);
        let age_s = if is_due { 1 } else { 86_400 };
        let tags = self.objects.values().find(|_| rng.chance(1, 4)).map(|it| it.tags.clone());
        let rule = ExpiryRule {
            prefix: (*rng.pick(&["", "a", "b/", "b/b"])).to_owned(),
            tags: tags.unwrap_or_default(),
            objects_s: age_s * rng.below(2),
            uploads_s: age_s,
            ..Default::default()
        };
        let setting = pb::BucketSetting { rules: vec![rule.clone()], ..Default::default() };
        self.bucket.configure(Setting::Lifecycle, Some(setting)).await?;
        if is_due {
            tokio::time::sleep(Duration::from_millis(1_500)).await;
        }
        let removed = self.bucket.expire().await?;

        let page = self.bucket.list(Listing { limit: 10, ..Listing::default() }).await?;
        let uploads = self.bucket.uploads("").await?;
        let may_expire = |key: &str| is_due && key.starts_with(&rule.prefix);
        let count = self.objects.len() + self.uploads.len();
        self.objects.retain(|key, kept| {
            let is_covered =
                rule.objects_s > 0 && rule.tags.iter().all(|it| kept.tags.contains(it));
            !(may_expire(key) && is_covered) || page.entries.iter().any(|it| it.key == *key)
        });
        self.uploads
            .retain(|key, own| !may_expire(key) || uploads.iter().any(|it| it.id == own.id));

        stats::add("drawn objects and uploads expired", removed as u64);
        same(("objects", page.entries.len()), ("objects", self.objects.len()))?;
        same(("uploads", uploads.len()), ("uploads", self.uploads.len()))?;
        same(removed, count - self.objects.len() - self.uploads.len())
    }

    async fn set_policy(&mut self, is_set: bool) -> Step {
        let Gateway { ref bucket, ref name, .. } = *self;
        same(bucket.setting(Setting::Policy).await?.is_some(), self.has_policy)?;
        let document = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
                        "Resource": "arn:aws:s3:::{name}/b/*"}}}}"#
        );
        let policy = mooseng_objects::policy::parse(name, &document).ok();
        self.has_policy = is_set;
        let setting = self.has_policy.then(|| pb::BucketSetting { policy, ..Default::default() });
        bucket.configure(Setting::Policy, setting).await?;
        Ok(())
    }

    /// A public bucket has an owner of its URLs, which gives them up only while nothing is public.
    async fn vet_exposure(&self, releases: bool) -> Step {
        let Gateway { ref store, ref bucket, ref name, is_public, has_policy, .. } = *self;
        let found = bucket.exposure(usize::MAX).await?;
        same((found.by_acl, found.by_policy, found.objects), (is_public, has_policy, 0))?;

        let has_claims = store.client().guards_settings();
        if is_public || has_policy {
            same(store.publisher(name, None).await?.is_some(), true)?;
            refused(store.release_urls(name).await, Error::StillPublic)?;
        } else if releases && has_claims {
            store.release_urls(name).await?;
            same(store.has_claimed(name).await? || store.owns_urls(name).await?, false)?;
        }
        Ok(())
    }

    /// Compares what a stranger and a key for `b/` may do with the model.
    async fn vet_rights(&self, key: &str) -> Step {
        let Gateway { store, name, is_public, has_policy, .. } = self;
        let stranger = store.bucket(name, &Rights::Anonymous).await?;
        match *is_public || *has_policy {
            true => _ = stranger.head().await?,
            false => refused(stranger.head().await, Errno::EACCES.into())?,
        }
        let limit = KeyLimit { bucket: name.clone(), prefix: "b/".to_owned(), read_only: true };
        let limited = store.bucket(name, &Rights::Limited(limit)).await?;
        let is_below = key.starts_with("b/");
        let callers = [
            (stranger, *is_public || *has_policy && is_below, Errno::EACCES.into()),
            (limited, is_below, Error::Forbidden),
        ];
        for (bucket, may_read, refusal) in callers {
            match (may_read, self.objects.contains_key(key)) {
                (true, true) => _ = bucket.get(key).await?,
                (true, false) => refused(bucket.get(key).await, Error::NoSuchKey)?,
                (false, _) => refused(bucket.get(key).await, refusal)?,
            }
            refused(bucket.delete(key, Condition::default()).await, refusal)?;
        }
        Ok(())
    }

    /// Stores an object with an ACL, and gives it another. Each counts, whatever the bucket allows.
    async fn change_acl(&self, key: &str, bytes: Bytes, mut rng: Rng) -> Step {
        let Gateway { store, bucket, name, .. } = self;
        let acls = [(); 2].map(|()| *rng.pick(&[Acl::Private, Acl::PublicRead]));
        let about = bucket.with_acl(key, About::default(), acls[0]).await?;
        if rng.chance(1, 2) {
            bucket.put(key, bytes, about, Condition::default()).await?;
        } else {
            bucket.begin(key, Condition::default()).await?.finish(about).await?;
        }
        for (nth, acl) in acls.into_iter().enumerate() {
            if nth > 0 {
                bucket.set_acl(key, acl).await?;
            }
            same(bucket.acl(key).await?.0, acl)?;
            let found = store.bucket(name, &Rights::Anonymous).await?.get(key).await;
            match acl {
                Acl::Private => refused(found, Errno::EACCES.into())?,
                Acl::PublicRead => _ = found?,
            }
        }
        Ok(bucket.delete(key, Condition::default()).await?)
    }

    /// Stores these bytes or the second half of `source` as a part, and lists the parts.
    async fn add_part(
        &mut self,
        key: &str,
        number: u32,
        mut bytes: Bytes,
        source: Option<(Object, Kept)>,
    ) -> Step {
        let Some(Unfinished { id, parts }) = self.uploads.get_mut(key) else { return Ok(()) };
        let upload = self.bucket.upload(key, id).await?;
        let stored = if let Some((mut source, kept)) = source {
            let size = kept.bytes.len();
            bytes = kept.bytes.slice(size / 2..);
            upload.copy(number, &mut source, size as u64 / 2..size as u64).await?
        } else {
            let mut writer = upload.begin(number).await?;
            writer.write(bytes.clone()).await?;
            upload.finish(writer, md5(&bytes), None).await?
        };
        parts.insert(number, (stored.etag, bytes));
        let found = upload.parts(0, 10).await?.0.into_iter().map(|it| (it.number, it.etag));
        same(
            Vec::from_iter(found),
            parts.iter().map(|(number, it)| (*number, it.0.clone())).collect(),
        )
    }

    /// Copies two ranges of an object to its own key. If they make up the object, it keeps its file.
    async fn copy_to_itself(&mut self, key: &'static str, mut rng: Rng) -> Step {
        let found = self.get(key).await?.filter(|(object, _)| object.attr.size > 2);
        let Some((mut object, kept)) = found else { return Ok(()) };
        let id = self.bucket.create_upload(key, About::default()).await?;
        let upload = self.bucket.upload(key, &id).await?;
        let size = object.attr.size;
        let ranges = [0..1, *rng.pick(&[0, 1, 1, 1])..size - rng.below(2)];
        let mut completion = Completion::default();
        for (number, range) in (1..).zip(ranges.clone()) {
            let etag = upload.copy(number, &mut object, range).await?.etag;
            completion.parts.push(Part { number, etag, ..Part::default() });
        }
        let stored = self.bucket.complete(key, &id, completion).await?;
        let is_whole = ranges[1] == (1..size);
        let pieces = ranges.map(|it| kept.bytes.slice(it.start as usize..it.end as usize));
        let parts =
            if is_whole { kept.parts } else { pieces.iter().map(|it| it.len() as u64).collect() };
        vet_bytes(&mut self.bucket.get(key).await?, &pieces.concat()).await?;
        self.objects.insert(key, Kept { bytes: pieces.concat().into(), tags: Vec::new(), parts });
        same(("same file", stored.attr.inode == object.attr.inode), ("same file", is_whole))
    }

    /// Completes an upload while its last part is replaced. The object has the named part, or is refused.
    async fn complete_beside_part(
        &mut self,
        key: &'static str,
        bytes: Bytes,
        mut rng: Rng,
    ) -> Step {
        let Some(old) = self.uploads.get_mut(key) else { return Ok(()) };
        let Some(number) = old.parts.keys().last().copied() else { return Ok(()) };
        let upload = self.bucket.upload(key, &old.id).await?;
        let mut writer = upload.begin(number).await?;
        writer.write(bytes.clone()).await?;
        let replace = async {
            tokio::time::sleep(Duration::from_millis(rng.below(20))).await;
            upload.finish(writer, md5(&bytes), None).await
        };
        match join(self.bucket.complete(key, &old.id, old.completion()), replace).await {
            (Err(Error::InvalidPart), part) => _ = old.parts.insert(number, (part?.etag, bytes)),
            (completed, _) => {
                completed?;
                let kept = old.object();
                vet_bytes(&mut self.bucket.get(key).await?, &kept.bytes).await?;
                self.objects.insert(key, kept);
                self.uploads.remove(key);
            }
        }
        Ok(())
    }

    /// Completes an upload twice at once, as a client does whose first request seems lost.
    async fn complete(&mut self, key: &'static str) -> Step {
        let Some(upload) = self.uploads.get(key).filter(|it| !it.parts.is_empty()) else {
            return Ok(());
        };
        let complete = || self.bucket.complete(key, &upload.id, upload.completion());
        let refusals = stats::get(REFUSED);
        let (first, second) = join(complete(), complete()).await;
        // At a quota's limit each call removes the parts that it has joined, which the other needs.
        let lacks_part = [&first, &second].iter().any(|it| matches!(it, Err(Error::InvalidPart)));
        if lacks_part && stats::get(REFUSED) > refusals {
            return Err(Errno::EDQUOT.into());
        }
        same(first?.etag, second?.etag)?;
        self.objects.insert(key, upload.object());
        self.uploads.remove(key);
        Ok(())
    }
}

async fn vet_bytes(object: &mut Object, right: &[u8]) -> Step {
    let mut range = 0..object.attr.size;
    let sum = object.checksum("crc32c", range.clone()).await?;
    let mut pieces = Vec::new();
    while !range.is_empty() {
        pieces.extend(object.read(&mut range).await?);
    }
    same(digest(&pieces.concat()), digest(right))?;
    same(&sum.value[..], &mooseng_core::checksum::crc32c(right).to_be_bytes())
}
