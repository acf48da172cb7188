//! Removes what is too old: objects and uploads by the rules of their bucket, and abandoned uploads.
//! Any number of gateways may do that at once (invariant W6).

use super::bucket::{Extras, about};
use super::uploads::{AT_ONCE, key_of};
use super::{Bucket, Error, Listing, Result, Rights, Setting, Store};
use futures_util::future::join_all;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, About, Attr, BucketSetting, ExpiryRule, KeySettings, ObjectResult};
use mooseng_core::posix::objects::lifecycle::born_ns;
use mooseng_core::shrunk;
use std::time::Duration;

/// When an object will be due, unless it or the rules change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiration {
    /// Nanoseconds since 1970.
    pub time_ns: i64,
    /// The id of the rule that makes it due first.
    pub rule: String,
}

impl Expiration {
    pub(super) fn of(
        settings: Option<&KeySettings>,
        key: &str,
        attr: &Attr,
        about: &About,
    ) -> Option<Expiration> {
        let KeySettings { rules, moved_ns, .. } = settings?;
        let by_rule = |rule: &ExpiryRule| Expiration {
            time_ns: born_ns(attr, *moved_ns)
                .saturating_add_unsigned(rule.objects_s.saturating_mul(1_000_000_000)),
            rule: rule.id.clone(),
        };
        rules.iter().filter(|rule| rule.covers(key, attr.size, &about.tags)).map(by_rule).min()
    }
}

/// What a round has done so far. An error at one key does not keep the others.
#[derive(Default)]
struct Round {
    removed: usize,
    error: Option<Error>,
}

impl Round {
    fn note(&mut self, outcome: Result<bool>) {
        self.removed += usize::from(outcome == Ok(true));
        self.error = self.error.or(outcome.err());
    }
}

impl Bucket {
    /// Applies the bucket's lifecycle rules once, and returns the number of objects and uploads that
    /// have gone. Does nothing unless this export's user has stored the rules, so that no user
    /// deletes with the permissions of another.
    pub async fn expire(&self) -> Result<usize> {
        drop(self.pace().await);
        let setting = match self.setting(Setting::Lifecycle).await {
            Err(Error::Failed(Errno::EACCES)) => None,
            found => found?,
        };
        let is_own = |it: &BucketSetting| it.uid == self.store.uid() && self.vet_owner().is_ok();
        let Some(setting) = setting.filter(is_own) else { return Ok(0) };
        let mut round = Round::default();
        for rule in &setting.expiry_rules() {
            let work = async {
                let objects = self.expire_objects(&setting, rule, &mut round).await;
                objects.and(self.expire_uploads(&setting, rule, &mut round).await)
            };
            let agent = self.store.client().agent(&format!("lifecycle rule {}", rule.id));
            let outcome = agent.runs(Box::pin(work)).await;
            round.note(outcome.map(|()| false));
        }
        round.error.map_or(Ok(round.removed), Err)
    }

    /// A round may take long, and must end soon after a change of the rules.
    async fn still_has(&self, setting: &BucketSetting) -> Result<bool> {
        Ok(self.setting(Setting::Lifecycle).await?.as_ref() == Some(setting))
    }

    async fn find_with_age(&self, key: &str, age_s: u64) -> Result<Box<ObjectResult>> {
        Ok(self.follow(pb::ObjectQuery { age_s, ..self.query(key) }, false).await?.0)
    }

    /// What has the key, if that has not changed for so long.
    async fn find_old(&self, key: &str, age_s: u64) -> Result<Option<Box<ObjectResult>>> {
        let found = self.find_with_age(key, age_s).await?;
        let changed_ns = found.attr.map(|attr| born_ns(&attr, 0));
        Ok(changed_ns.is_some_and(|ns| ns < found.horizon_ns).then_some(found))
    }

    async fn expire_objects(
        &self,
        setting: &BucketSetting,
        rule: &ExpiryRule,
        round: &mut Round,
    ) -> Result<()> {
        if rule.objects_s == 0 {
            return Ok(());
        }
        let horizon_ns = self.find_with_age("", rule.objects_s).await?.horizon_ns;
        let mut after = String::new();
        loop {
            let listing =
                Listing { prefix: &rule.prefix, after: &after, limit: usize::MAX, delimiter: "" };
            let extras = Extras { with_about: !rule.tags.is_empty(), skips_closed: true };
            drop(self.pace().await);
            let mut page = self.list_with(listing, extras).await?;
            if !page.skipped.is_empty() {
                let dirs = &page.skipped;
                tracing::warn!(
                    bucket = self.name(),
                    ?dirs,
                    "lifecycle expiration skipped unreadable directories"
                );
            }

            let is_due = |it: &&pb::KeyEntry| {
                it.mtime_ns < horizon_ns
                    && rule.covers(&it.key, it.size, &about(it.about.clone(), &it.etag).tags)
            };
            for some in
                Vec::from_iter(page.entries.iter().filter(is_due)).chunks(shrunk!(AT_ONCE, 1))
            {
                if !self.still_has(setting).await? {
                    return Ok(());
                }
                let all = join_all(some.iter().map(|it| self.expire_object(&it.key, rule))).await;
                all.into_iter().for_each(|outcome| round.note(outcome));
            }
            let Some(last) = page.entries.pop().filter(|_| page.is_truncated) else {
                return Ok(());
            };
            after = last.key;
        }
    }

    async fn expire_object(&self, key: &str, rule: &ExpiryRule) -> Result<bool> {
        let _step = self.pace().await;
        let Some(found) = self.find_old(key, rule.objects_s).await? else { return Ok(false) };
        let Attr { inode, change, size, .. } = found.attr.unwrap_or_default();
        let tags = about(found.about, &found.etag).tags;
        if found.etag.is_empty() || !rule.covers(key, size, &tags) {
            return Ok(false);
        }

        let op = pb::ObjectOp {
            // An ETag would not do: a new object may have the content of the old one.
            unchanged: Some(pb::Unchanged { inode, change }),
            key: self.object_key(&found.dirs, key),
            ..Default::default()
        };
        self.remove(key, &found.dirs, op).await
    }

    async fn expire_uploads(
        &self,
        setting: &BucketSetting,
        rule: &ExpiryRule,
        round: &mut Round,
    ) -> Result<()> {
        if rule.uploads_s == 0 {
            return Ok(());
        }
        for upload in self.uploads(&rule.prefix).await? {
            let _step = self.pace().await;
            let is_old = self.find_old(&key_of(&upload.id), rule.uploads_s).await?.is_some();
            if is_old && self.still_has(setting).await? {
                round.note(self.remove_upload(&upload.id).await.map(|()| true));
            }
        }
        Ok(())
    }
}

/// Removes abandoned uploads.
#[derive(Default)]
pub struct Sweeper {
    /// The inodes and versions of those that were too old at the last round, sorted.
    suspects: Vec<(u64, u64)>,
}

impl Sweeper {
    /// Removes the uploads that have got no part for `age`, and returns their number. Older masters
    /// do not tell the jumps of their clock, so an upload must also seem so old in two rounds.
    pub async fn sweep(&mut self, store: &Store, age: Duration) -> Result<usize> {
        let before = std::mem::take(&mut self.suspects);
        let asks_masters = store.client().has_bucket_settings() && age.as_secs() > 0;
        let mut removed = 0;
        for (name, _) in store.buckets(&Rights::Export).await? {
            let bucket = store.bucket(&name, &Rights::Export).await?;
            drop(bucket.pace().await);
            // The gateways of other exports clean up where this one may not.
            for (id, attr) in bucket.upload_dirs().await.unwrap_or_default() {
                let seeming_ns = i128::from(store.client().time_ns()) - i128::from(attr.ctime_ns);
                if seeming_ns < age.as_nanos().cast_signed()
                    || asks_masters
                        && !matches!(
                            bucket.find_old(&key_of(&id), age.as_secs()).await,
                            Ok(Some(_))
                        )
                {
                    continue;
                }
                self.suspects.push((attr.inode, attr.change));
                if before.binary_search(&(attr.inode, attr.change)).is_ok() {
                    removed += usize::from(bucket.remove_upload(&id).await.is_ok());
                }
            }
        }
        self.suspects.sort_unstable();
        Ok(removed)
    }
}
