//! The requests that a gateway gets, each compared with the states that the bucket has had
//! meanwhile.

use super::departures::{cut_off, give_up};
use super::{KEYS, Process, STORED};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{About, Condition};
use mooseng_core::trust::hex;
use mooseng_objects::checksums::Hasher;
use mooseng_objects::{
    Bucket, Completion, Error, Listing, Object, Part, Result, Rights, STORED_WITHIN, Store, Stored,
    Sweeper, Writer,
};
use mooseng_sim_support::files::noise;
use mooseng_sim_world::failure::Oracle;
use mooseng_sim_world::oracles::truth::objects::{BUCKET, Version};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::{stats, trace};
use std::time::Duration;

pub(super) struct Gateway<'a> {
    pub process: &'a Process,
    store: Store,
    pub bucket: Bucket,
}

/// The condition of a change, and what it means.
#[derive(Default)]
struct Demand {
    condition: Condition,
    /// The content that the key must have, or that it must have none.
    content: Option<Option<Bytes>>,
    /// The state at which the gateway has begun to find that out.
    from: usize,
}

impl Demand {
    fn allows(&self, before: Option<&Version>) -> bool {
        self.content.as_ref().is_none_or(|wanted| is_content(before, wanted.as_ref()))
    }
}

fn is_content(version: Option<&Version>, bytes: Option<&Bytes>) -> bool {
    version
        .zip(bytes)
        .map_or(version.is_none() && bytes.is_none(), |(version, bytes)| version.has(bytes))
}

/// Serves requests until the programs are to stop.
pub(super) async fn run(process: &Process) {
    let gateway = Gateway::new(process).await;
    let step = async |mut rng: Rng, key| {
        let began = mooseng_core::seam::now();
        let (what, done) = match rng.below(20) {
            _ if gateway.now() == 0 => ("begin", gateway.begin().await),
            _ if process.turns_to(&rng, "expiry") => ("expire", gateway.expire(&mut rng).await),
            _ if process.turns_to(&rng, "log") => ("read the log", gateway.read_log().await),
            _ if process.departs(&rng) => ("give up", gateway.abandon(&mut rng, key).await),
            0..2 => {
                let target = *rng.pick(&KEYS);
                ("copy", gateway.write(&mut rng, target, Some(key)).await)
            }
            2..9 => ("write", gateway.write(&mut rng, key, None).await),
            9..11 => ("delete", gateway.delete(&mut rng, key).await),
            11..17 => ("get", gateway.get(key, rng.below(40)).await.map(drop)),
            _ => ("list", gateway.list_any(&mut rng).await),
        };
        match done {
            Ok(()) | Err(Error::Changed) => (what, Ok(())),
            Err(Error::Late) if mooseng_core::seam::now().since(began) >= STORED_WITHIN => {
                (what, Ok(()))
            }
            Err(Error::Failed(errno)) => (what, Err(errno)),
            Err(other) => mooseng_sim_world::failure::violation(
                Oracle::Objects,
                format!("{what} {key} fails with {other:?}"),
            ),
        }
    };
    process.repeat(step).await;
    process.users.departures.lock().vet(process);
}

/// Reads and lists everything, lets the uploads expire, and deletes all keys and the bucket. No
/// call may fail.
pub(super) async fn audit(process: &Process) {
    let gateway = Gateway::new(process).await;
    let mut rng = process.users.world.rng("audit");
    let done = async {
        let Gateway { store, bucket, .. } = &gateway;
        let mut sweeper = Sweeper::default();
        gateway.begin().await?;
        for _ in 0..6 {
            gateway.list_any(&mut rng).await?;
        }
        let uploads = bucket.uploads("").await?.len();
        sweeper.sweep(store, Duration::ZERO).await?;
        process.demand(
            bucket.uploads("").await?.len() == uploads,
            "",
            "one round removes an upload",
        );
        stats::add("uploads expired", sweeper.sweep(store, Duration::ZERO).await? as u64);
        while let [entry, ..] =
            &bucket.list(Listing { limit: 1, ..Listing::default() }).await?.entries[..]
        {
            gateway.get(&entry.key, 0).await?;
            bucket.delete(&entry.key, Condition::default()).await?;
        }
        store.delete_bucket(BUCKET, &Rights::Export).await
    };
    let done = done.await;
    process.demand(done.is_ok(), "", &format!("the audit ends with {done:?}"));
    let _ = process.client.shutdown().await;
}

/// Writes the bytes, and returns their MD5.
async fn fill(writer: &mut Writer, bytes: &Bytes) -> Result<String> {
    let mut md5 = Hasher::md5();
    for piece in bytes.chunks(20_000) {
        md5.update(piece);
        writer.write(bytes.slice_ref(piece)).await?;
    }
    Ok(hex(&md5.finish().value))
}

impl Gateway<'_> {
    async fn new(process: &Process) -> Gateway<'_> {
        let mut store =
            Store::over(process.client.clone(), "simulated").expect("the masters know objects");
        store.part_bytes_min = 1;
        Gateway {
            process,
            bucket: store
                .bucket(BUCKET, &Rights::Export)
                .await
                .expect("the name is that of a bucket"),
            store,
        }
    }

    async fn begin(&self) -> Result<()> {
        let writer = self
            .store
            .create_bucket(BUCKET, &Rights::Export)
            .await?
            .begin("first", Condition::default())
            .await?;
        writer.finish(About::default()).await.map(drop)
    }

    pub fn now(&self) -> usize {
        self.process.users.truth.model().objects.now()
    }

    pub fn since(&self, from: usize, key: &str) -> Vec<Option<Version>> {
        self.process.users.truth.model().objects.since(from, key)
    }

    fn has_changed(&self, from: usize, key: &str) -> bool {
        self.since(from, key).windows(2).any(|two| two[0] != two[1])
    }

    /// Only a change of the object may end a read of it. A file without a name goes unless its
    /// reader pins it in time.
    fn cut_off(&self, from: usize, key: &str, error: Error) -> Error {
        let is_changed = matches!(error, Error::Changed | Error::Failed(Errno::ESTALE));
        self.process.demand(
            !is_changed || self.has_changed(from, key),
            key,
            &format!("a read ends with {error:?} for no change"),
        );
        if is_changed { Error::Changed } else { error }
    }

    /// Reads an object as a client that pauses for so long between its pieces.
    pub async fn get(&self, key: &str, pause_ms: u64) -> Result<Option<(Object, Bytes)>> {
        let users = &self.process.users;
        let from = self.now();
        let mut found = None;
        let renamed = users.renamed.lock().get(key).cloned();
        match self.bucket.get(key).await {
            Err(Error::NoSuchKey) => {}
            object => {
                let mut object = object?;
                let mut pieces = Vec::new();
                let mut range = 0..object.attr.size;
                while !range.is_empty() {
                    pieces.extend(
                        object
                            .read(&mut range)
                            .await
                            .map_err(|error| self.cut_off(from, key, error))?,
                    );
                    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                }
                let bytes = Bytes::from(pieces.concat());
                users.truth.model().objects.tagged(&object.etag, &bytes);
                found = Some((object, bytes));
            }
        }
        let mut earliest = from;
        if let Some((ino, host)) = renamed {
            let at =
                self.since(0, key).iter().position(|it| it.as_ref().is_some_and(|it| it.0 == ino));
            let is_lost = users.truth.model().ended_sessions(&host) > 0;
            self.process.demand(at.is_some() || is_lost, key, "a get overtakes a mount's rename");
            earliest = from.max(at.unwrap_or(0));
        }
        let is_known = self
            .since(earliest, key)
            .iter()
            .any(|it| is_content(it.as_ref(), found.as_ref().map(|it| &it.1)));
        self.process.demand(is_known, key, "a get finds what the key has not had meanwhile");
        stats::count("objects read");
        Ok(found)
    }

    /// Draws whether a change needs the key to be as a read has just found it.
    async fn draw_demand(&self, rng: &mut Rng, key: &str) -> Result<Demand> {
        let mut demand = Demand { from: self.now(), ..Demand::default() };
        if rng.chance(2, 3) {
            let (object, bytes) = self.get(key, 0).await?.unzip();
            let if_match = object.map(|it| it.etag);
            demand.condition =
                Condition { if_none_match: if_match.is_none().then(|| "*".to_owned()), if_match };
            demand.content = Some(bytes);
        }
        Ok(demand)
    }

    /// Judges the error of a change.
    fn refused(&self, key: &str, demand: &Demand, error: Error) -> Result<()> {
        match error {
            Error::PreconditionFailed | Error::NoSuchKey if demand.content.is_some() => {
                self.process.demand(
                    self.has_changed(demand.from, key),
                    key,
                    "a condition fails although nothing has changed",
                );
                stats::count("conditions refused");
                Ok(())
            }
            Error::Conflict if key == "a" || key.starts_with("a/") => Ok(()),
            other => Err(other),
        }
    }

    /// Makes a request whose client leaves.
    async fn abandon(&self, rng: &mut Rng, key: &str) -> Result<()> {
        let from = self.now();
        let len = *rng.pick(&[40, 300, 9_000, 45_000]);
        let bytes = noise(rng, len);
        let kind = if key.ends_with('/') { 0 } else { rng.below(8) };
        let mut own = rng.fork("request");
        let request = async {
            let any = Condition::default();
            match kind {
                0 => self.bucket.delete(key, any).await,
                1 => self.get(key, 0).await.map(drop),
                2 => self.upload(&mut own, key, &bytes, any).await.map(drop),
                3 => self.put(key, &bytes, any).await.map(drop),
                _ => self.bucket.put(key, bytes.clone(), About::default(), any).await.map(drop),
            }
        };
        let mut request = Box::pin(request);
        let mut ended = give_up(rng, &mut request).await;
        // The other gateway stays, and writes what the abandoned request must not replace.
        if ended.is_none() && self.process.context.name == "c1" {
            cut_off(self.process, rng);
            ended = tokio::time::timeout(Duration::from_millis(50), &mut request).await.ok();
        }
        drop(request);
        if ended.is_none() {
            self.process.users.departures.lock().abandon(key, bytes, from);
        }
        ended.unwrap_or(Ok(())).or_else(|error| self.refused(key, &Demand::default(), error))
    }

    /// Puts, copies or uploads an object. With a `source` it copies.
    pub async fn write(&self, rng: &mut Rng, key: &str, source: Option<&str>) -> Result<()> {
        let demand = self.draw_demand(rng, key).await?;
        let from = self.now();
        let began_ns = trace::now_ns();
        let len =
            if key.ends_with('/') { 0 } else { *rng.pick(&[40, 300, 300, 9_000, 9_000, 45_000]) };
        let mut bytes = noise(rng, len);
        let condition = demand.condition.clone();
        let mut is_unique = len > 0;
        // A folder stays the same inode, and so does a file that is copied to itself.
        let mut keeps_inode = len == 0;
        let stored = match source.map_or_else(|| rng.below(5), |_| 1) {
            0 if len > 0 => self.upload(rng, key, &bytes, condition).await,
            1 if len > 0 => {
                let other = if rng.chance(1, 2) { key } else { *rng.pick(&KEYS) };
                let other = source.unwrap_or(other);
                let Some((mut source, content)) = self.get(other, 20).await? else { return Ok(()) };
                // A slow copy gives mounts time to change its source.
                tokio::time::sleep(Duration::from_millis(*rng.pick(&[0, 100, 600]))).await;
                bytes = content;
                is_unique = false;
                keeps_inode = other == key;
                self.bucket
                    .copy(&mut source, key, About::default(), condition)
                    .await
                    .map_err(|error| self.cut_off(from, other, error))
            }
            2 => self.put(key, &bytes, condition).await,
            _ => {
                let mut md5 = Hasher::md5();
                md5.update(&bytes);
                let about = About { etag: hex(&md5.finish().value), ..About::default() };
                self.bucket.put(key, bytes.clone(), about, condition).await
            }
        };
        let versions = self.since(from, key);
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) => {
                let has_effect = is_unique && versions.iter().flatten().any(|it| it.has(&bytes));
                self.process.demand(
                    !has_effect || matches!(error, Error::Late | Error::Failed(Errno::EIO)),
                    key,
                    &format!("{error:?} has stored the object"),
                );
                return self.refused(key, &demand, error);
            }
        };
        let is_new = |it: &Option<Version>| it.as_ref().is_some_and(|it| it.0 == stored.attr.inode);
        let is_write = |two: &[Option<Version>]| {
            let is_first = if keeps_inode { two[0] != two[1] } else { !is_new(&two[0]) };
            is_first
                && is_new(&two[1])
                && is_content(two[1].as_ref(), Some(&bytes))
                && demand.allows(two[0].as_ref())
        };
        let at = versions.windows(2).position(is_write);
        self.process.demand(at.is_some(), key, "the log lacks an acknowledged object, or it has come in pieces or against its condition");
        self.process.users.truth.model().objects.tagged(&stored.etag, &bytes);
        let state = from + at.unwrap_or(0) + 1;
        self.process.users.acknowledged.lock().insert(key.to_owned(), state);
        self.process.users.departures.lock().acknowledge(began_ns, state);
        stats::count(STORED);
        Ok(())
    }

    async fn put(&self, key: &str, bytes: &Bytes, condition: Condition) -> Result<Stored> {
        let mut writer = self.bucket.begin(key, condition).await?;
        let etag = fill(&mut writer, bytes).await?;
        writer.finish(About { etag, ..About::default() }).await
    }

    /// An upload that fails stays until the audit.
    async fn upload(
        &self,
        rng: &mut Rng,
        key: &str,
        bytes: &Bytes,
        condition: Condition,
    ) -> Result<Stored> {
        let id = self.bucket.create_upload(key, About::default()).await?;
        let upload = self.bucket.upload(key, &id).await?;
        let cut = 1 + rng.index(bytes.len());
        let part = async |number, bytes| {
            let mut writer = upload.begin(number).await?;
            let etag = fill(&mut writer, &bytes).await?;
            upload.finish(writer, etag, None).await.map(|it| Part {
                number,
                etag: it.etag,
                ..Part::default()
            })
        };
        let (first, second) =
            futures_util::future::join(part(1, bytes.slice(..cut)), part(7, bytes.slice(cut..)))
                .await;
        let completion =
            Completion { parts: vec![first?, second?], condition, ..Completion::default() };
        self.bucket
            .complete(key, &id, completion)
            .await
            .inspect(|_| stats::count("uploads completed"))
    }

    async fn delete(&self, rng: &mut Rng, key: &str) -> Result<()> {
        let demand = self.draw_demand(rng, key).await?;
        let from = self.now();
        if let Err(error) = self.bucket.delete(key, demand.condition.clone()).await {
            return self.refused(key, &demand, error);
        }
        let versions = self.since(from, key);
        let is_deleted =
            versions.windows(2).any(|two| demand.allows(two[0].as_ref()) && two[1].is_none());
        let is_right = is_deleted || (demand.allows(None) && versions.contains(&None));
        self.process.demand(
            is_right,
            key,
            "a deletion has no effect, or one against its condition",
        );
        Ok(())
    }

    /// Reads all pages of a listing.
    async fn list_any(&self, rng: &mut Rng) -> Result<()> {
        let mut part = || {
            let key = *rng.pick(&KEYS);
            if rng.chance(1, 2) { "" } else { &key[..=rng.index(key.len())] }
        };
        let prefix = part();
        let mut after = part().to_owned();
        let delimiter = *rng.pick(&["", "", "/", "/", "-", "/2", "a"]);
        let limit = *rng.pick(&[1, 2, 1000]);
        loop {
            let listing = Listing { prefix, delimiter, after: &after, limit };
            let from = self.now();
            let mut page = self.bucket.list(listing).await?;
            let verdict = self.process.users.truth.model().objects.vet_page(from, listing, &page);
            self.process.demand(verdict.is_ok(), prefix, &verdict.err().unwrap_or_default());
            stats::count("pages compared");
            let Some(last) = page.entries.pop().filter(|_| page.is_truncated) else {
                return Ok(());
            };
            after = last.key;
        }
    }
}
