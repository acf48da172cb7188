//! Programs that watch directories through `mooseng::fs`. Each keeps its cursor as text where its
//! next process finds it, and O30 judges what it gets.

use futures_util::future::join_all;
use mooseng::fs::{Caller, Change, ChangeKind, Cursor, Filesystem};
use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, FeedCursor, admin_call::Call};
use mooseng_core::seam::Mutex;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::truth::{Place, ROOT, Truth};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::{NodeContext, World};
use mooseng_sim_world::{stats, trace};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The counters of the changes and of the gaps that readers have got.
pub const JUDGED: &str = "O30 changes judged";
pub const GAPS: &str = "O30 gaps judged";
/// So many directories are watched at once. The first is the root.
const READERS: usize = 3;

/// What outlives the process of a reader.
#[derive(Clone)]
struct Kept {
    top: u64,
    first: String,
    cursor: String,
    place: Place,
}

/// The readers of one machine.
pub struct Watchers {
    world: Arc<World>,
    truth: Truth,
    kept: Mutex<BTreeMap<usize, Kept>>,
    /// The sizes with which programs have closed files that they write only once.
    pub closed: Mutex<BTreeMap<u64, u64>>,
    stops: AtomicBool,
    has_stopped: AtomicBool,
}

impl Watchers {
    /// Adds their machine.
    pub fn add(world: &Arc<World>, truth: &Truth, number: u32) -> Arc<Watchers> {
        let (kept, closed, stops, has_stopped) = Default::default();
        let (world, truth) = (world.clone(), truth.clone());
        let all = Arc::new(Watchers { world, truth, kept, closed, stops, has_stopped });
        let shared = all.clone();
        mount(&all.world, number, move |context, config| {
            Box::pin(shared.clone().run(context, config))
        });
        all
    }

    /// O30: the readers get all changes, and then unmount. The root must have a feed.
    pub async fn finish(&self) {
        within("ms until the readers had all changes", CONVERGED, trace::now_ns(), || {
            let model = self.truth.model();
            let kept = self.kept.lock();
            let is_there = |it: &&Kept| it.top == ROOT || model.now.tree.node(it.top).names > 0;
            let missing = |it: &Kept| model.feeds.missing(&it.place);
            kept.values().filter(is_there).find_map(missing).map_or(Ok(()), Err)
        })
        .await;
        self.stops.store(true, Relaxed);
        within("ms until the readers had stopped", CONVERGED, trace::now_ns(), || {
            self.has_stopped.load(Relaxed).then_some(()).ok_or("they are not served".to_owned())
        })
        .await;
    }

    /// Calls that ask for the changes after the first and the last cursor of the root's reader.
    pub fn old_calls(&self) -> Vec<Call> {
        let kept = self.kept.lock();
        let cursors = kept.get(&0).into_iter().flat_map(|it| [&it.first, &it.cursor]);
        let call = |text: &String| {
            let read = pb::FeedRead { after: FeedCursor::parse(text), ..Default::default() };
            let kind = Some(pb::feed_request::Kind::Read(read));
            Call::Feed(pb::FeedRequest { kind, ..Default::default() })
        };
        cursors.map(call).collect()
    }

    async fn run(self: Arc<Self>, context: NodeContext, mut config: ClientConfig) {
        config.host = format!("{}-{}", context.name, context.incarnation);
        if !self.stops.load(Relaxed) {
            let client = connect(&context, &config).await;
            let files = Filesystem::over(client.clone(), Caller::new(0, 0));
            let rng = |nth| self.world.rng(&format!("{} reader {nth}", config.host));
            join_all((0..READERS).map(|nth| self.read(&files, nth, rng(nth)))).await;
            let _ = client.shutdown().await;
        }
        self.has_stopped.store(true, Relaxed);
        // The supervisor would restart a process that ends.
        std::future::pending().await
    }

    async fn read(&self, files: &Filesystem, nth: usize, mut rng: Rng) {
        while !self.stops.load(Relaxed) {
            let failure = self.watch(files, nth, &mut rng).await.err().map(Errno::from);
            // The feed is off or not ready, the directory has moved, or a fault has struck.
            let usual = [Errno::ENODATA, Errno::EBUSY, Errno::ENOENT, Errno::ENOTDIR];
            let is_usual = |errno| usual.contains(errno) || *errno == Errno::EIO;
            if let Some(errno) = failure.as_ref().filter(|errno| !is_usual(errno)) {
                violation(Oracle::ChangeFeeds, format!("a watch fails with {errno:?}"));
            }
            sleep(Duration::from_millis(*rng.pick(&[1, 50, 700]))).await;
        }
    }

    /// The directory of a reader, with its present path. A reader whose directory is gone gets another.
    fn directory(&self, nth: usize, rng: &mut Rng) -> (String, u64) {
        let tree = &self.truth.model().now.tree;
        let mut dirs = if nth == 0 { Vec::new() } else { tree.paths(ROOT) };
        dirs.retain(|(_, ino)| tree.node(*ino).is_dir);
        dirs.push(("/".to_owned(), ROOT));
        let mut kept = self.kept.lock();
        let own = dirs.iter().find(|(_, ino)| kept.get(&nth).is_some_and(|it| it.top == *ino));
        own.cloned().unwrap_or_else(|| {
            kept.remove(&nth);
            rng.pick(&dirs).clone()
        })
    }

    /// Watches for a while, from the reader's cursor on.
    async fn watch(&self, files: &Filesystem, nth: usize, rng: &mut Rng) -> io::Result<()> {
        let (path, top) = self.directory(nth, rng);
        let kept = self.kept.lock().get(&nth).cloned();
        let from = kept.as_ref().map_or(Ok(Cursor::NOW), |it| it.cursor.parse())?;
        let since = {
            let feeds = &self.truth.model().feeds;
            (feeds.count(), feeds.switches())
        };
        let mut watch = files.watch(&path, from).await?;
        let cursor = watch.cursor().to_string();
        // Another directory may have taken the path meanwhile.
        if watch.ino() != top {
            return Ok(());
        }
        let mut kept = kept.unwrap_or_else(|| {
            let place = self.truth.model().feeds.place(top, since);
            Kept { top, first: cursor.clone(), cursor, place }
        });
        for _ in 0..rng.range(1, 60) {
            self.kept.lock().insert(nth, kept.clone());
            let patience = Duration::from_millis(*rng.pick(&[1, 400, 400]));
            match timeout(patience, watch.next_change()).await {
                _ if self.stops.load(Relaxed) => break,
                Ok(Ok(Some(change))) => self.vet(&mut kept.place, &change),
                Ok(Ok(None)) => {
                    self.vet_end(&kept);
                    break;
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => {}
            }
            kept.cursor = watch.cursor().to_string();
        }
        self.kept.lock().insert(nth, kept);
        Ok(())
    }

    fn vet(&self, place: &mut Place, change: &Change) {
        if let Err(why) = self.truth.model().feeds.vet(place, change) {
            violation(Oracle::ChangeFeeds, format!("a reader is wronged: {why}"));
        }
        let size = self.closed.lock().get(&change.ino()).copied();
        if change.kind() == ChangeKind::Close && size.is_some_and(|it| it != change.size()) {
            violation(
                Oracle::ChangeFeeds,
                format!("a file was closed with {size:?} bytes, not as {change:?}"),
            );
        }
        stats::count(if change.kind() == ChangeKind::Gap { GAPS } else { JUDGED });
    }

    /// A watch ends only with its directory, and after all changes unless its feed was switched.
    fn vet_end(&self, kept: &Kept) {
        let model = self.truth.model();
        let missing = model.feeds.missing(&kept.place).filter(|_| model.feeds.switches() == 1);
        if kept.top == ROOT || model.now.tree.node(kept.top).names > 0 || missing.is_some() {
            violation(
                Oracle::ChangeFeeds,
                format!("the watch of {} ends too soon: {missing:?}", kept.top),
            );
        }
    }
}
