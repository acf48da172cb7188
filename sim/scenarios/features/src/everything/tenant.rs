//! A program on a client machine. It works in a home of its own, where it knows what each file must
//! hold. After an error that a fault excuses it no longer knows that, and begins a new home. Any
//! tenant removes the old ones.

use super::features::Feature;
use super::lost_locks::OwnLock;
use super::mount::{File, Mount};
use super::own_files::STEPS;
use super::visits::{Step, Trouble};
use super::{Stage, VOLUMES};
use bytes::Bytes;
use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_sim_world::cluster::mounts::{connect_to, mount, upgrade};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::oracles::truth::Content;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::sequences::{self, Event, Object};
use mooseng_sim_world::world::NodeContext;
use mooseng_sim_world::{stats, trace};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The counter of errors that [`Feature::FailedWriteBacks`] has excused.
pub const WRITE_BACKS_FAILED: &str = "error: a write-back was made to fail";

/// A file of a home.
#[derive(Default)]
pub struct Own {
    pub ino: u64,
    pub content: Content,
    pub xattrs: BTreeMap<String, Bytes>,
    pub open: Option<File>,
    /// It has changes that no close or fsync has confirmed, and that a quota may still refuse.
    pub is_unconfirmed: bool,
    /// It has stayed open since the log last had its content, so its descriptor is owed each error.
    pub is_owed_errors: bool,
    pub lock: Option<OwnLock>,
    /// How many sessions the mount had lost when it accepted the last change.
    pub lost_sessions: u64,
    /// The tenant does not know its content any more.
    pub is_void: bool,
}

/// What a tenant knows since it has begun its home.
#[derive(Default)]
pub struct Home {
    /// Empty until the directory exists.
    pub path: String,
    /// The paths of its files, each with its place in `files`.
    pub names: BTreeMap<String, usize>,
    pub files: Vec<Own>,
    /// One of its directories has had a default ACL, so new files may inherit one.
    pub has_default_acls: bool,
    began_ns: u64,
    losses: Losses,
}

impl Home {
    /// Whether the file at this place has a name.
    pub fn is_named(&self, at: usize) -> bool {
        self.names.values().any(|of| *of == at)
    }
}

/// The mount's counts of what may have lost its unsynced work.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Losses {
    /// The lost sessions, as the mount knows them and as the masters do.
    pub sessions: (u64, usize),
    resumed_sessions: usize,
    write_backs: u64,
}

pub struct Tenant {
    pub stage: Arc<Stage>,
    pub context: NodeContext,
    /// The name of this process in the masters' sessions.
    pub host: String,
    pub mount: Mount,
    /// The configuration and the export of the mount.
    settings: (ClientConfig, String),
    /// The volume in which it has its homes.
    pub volume: &'static str,
    pub home: Home,
    /// The paths about which the mount may have cached something.
    pub browsed: BTreeSet<String>,
    /// The numbers of its favourite steps, so that rare steps follow each other in some runs.
    pub habits: [u64; 4],
    /// The random numbers of the present step.
    pub rng: Rng,
    /// The last call, in words.
    pub call: String,
    /// The inode of that call.
    pub subject: u64,
}

/// Adds the machine of a tenant.
pub fn add(stage: &Arc<Stage>, number: u32) {
    let cache = SimDisk::new(&format!("cache {number}"), 1 << 30, stage.world.options.seed);
    let shared = stage.clone();
    mount(&stage.world, number, move |context, config| {
        let stage = shared.clone();
        let cache = cache.clone();
        Box::pin(async move { Tenant::start(stage, context, config, &cache).await.run().await })
    });
}

impl Tenant {
    pub async fn start(
        stage: Arc<Stage>,
        context: NodeContext,
        config: ClientConfig,
        cache: &Arc<SimDisk>,
    ) -> Tenant {
        let host = format!("{}-{}", context.name, context.incarnation);
        let mut rng = stage.world.rng(&context.name);
        let has = |feature| stage.features.has(feature);
        let volume = if has(Feature::Volumes) { *rng.pick(&VOLUMES) } else { "" };
        let is_exported = has(Feature::Exports) && rng.chance(2, 3);
        let (export, root) =
            if is_exported { (super::export_of(volume), volume) } else { (String::new(), "") };
        let ttl = config.limits.attr_ttl;
        let config = ClientConfig { host: host.clone(), ..config };
        let client = connect_to(&context, &config, &export).await;
        let mut rng = rng.fork(&host);
        client.set_sync_close(rng.chance(1, 4));
        if has(Feature::LocalCache) {
            // The last process may have ended with its machine's power, and the cache's bytes rot.
            cache.fence(context.incarnation);
            cache.power_loss();
            (0..20).for_each(|_| _ = cache.rot("mooseng-cache.blocks", rng.below(1 << 20), 1));
            client
                .set_cache(cache.handle(context.incarnation), 3 << 20)
                .await
                .expect("the cache opens");
        }
        let mut mount = Mount::new(client, root);
        if has(Feature::Kernel) && (!has(Feature::Library) || rng.chance(1, 2)) {
            mount = mount.with_kernel(ttl, rng.fork("kernel"));
        }
        context.say(&format!(
            "works in {volume:?} by the export {export:?}; has a kernel: {}",
            mount.has_kernel()
        ));
        Tenant {
            stage,
            context,
            host,
            mount,
            settings: (config, export),
            volume,
            home: Home::default(),
            browsed: BTreeSet::new(),
            habits: [(); 4].map(|()| rng.below(STEPS)),
            rng,
            call: String::new(),
            subject: 0,
        }
    }

    async fn run(mut self) {
        self.forget_home().await;
        let mut last = Losses::default();
        let pauses_ms = *self.rng.pick(&[[1, 10, 60, 150], [0, 0, 5, 60]]);
        for number in 0.. {
            // Each step has random numbers of its own, so that it stays the same when `minimise`
            // leaves out another.
            self.rng = self.stage.world.rng(&format!("{} step {number}", self.host));
            tokio::time::sleep(Duration::from_millis(*self.rng.pick(&pauses_ms))).await;
            let before = std::mem::replace(&mut last, self.losses());
            let has_just_failed = before.write_backs < last.write_backs;
            if has_just_failed {
                self.record(Event::WriteBackFailed);
            }
            // The successor must report the errors that its predecessor still owes, and go on in a
            // resumed session.
            let has_just_resumed = before.resumed_sessions < last.resumed_sessions;
            let in_ten = if has_just_failed || has_just_resumed { 7 } else { 1 };
            if self.stage.features.has(Feature::Takeovers)
                && self.rng.fork("takeover").chance(in_ten, 10)
            {
                self.upgrade().await;
            }
            let is_last = self.stage.stops.load(Ordering::Relaxed);
            let began_ns = trace::now_ns();
            let cached = self.mount.client.stats().cache_read_bytes;
            let done = match is_last {
                true => self.close_and_compare().await,
                false if self.context.skips() => continue,
                false if self.home.path.is_empty() => self.begin_home(number).await,
                false if has_just_resumed => self.check_pins().await,
                false => self.step().await,
            };
            self.context.did(began_ns, &self.call, &format!("{done:?}"));
            if done.is_ok() && self.mount.client.stats().cache_read_bytes > cached {
                Feature::LocalCache.took_effect();
            }
            match done {
                Ok(()) if is_last => break,
                Ok(()) => stats::count(stats::OPERATIONS),
                Err(trouble) => self.recover(trouble, began_ns).await,
            }
        }
        if self.stage.features.has(Feature::Browsing) {
            let began_ns = trace::now_ns();
            if let Err(trouble) = self.compare_caches().await {
                self.recover(trouble, began_ns).await;
            }
        }
        let _ = self.mount.client.shutdown().await;
        self.stage.stopped.lock().insert(self.context.name.clone());
        // The supervisor would restart a process that ends.
        std::future::pending().await
    }

    /// A new process takes the mount over, with its open files and their dirty bytes.
    pub async fn upgrade(&mut self) {
        let Some(kernel) = &self.mount.kernel else { return };
        let (config, export) = &self.settings;
        let fails = self.rng.fork("successor").chance(1, 3);
        let world = &self.stage.world;
        let is_late = world.options.tiny
            && !world.frames.is_quiet()
            && self.rng.fork("way back").chance(1, 4);
        let fails = fails
            .then(|| if is_late { world.limits().session_ttl * 5 / 4 } else { Duration::ZERO });
        if upgrade((&self.context, config, export), kernel, |_| {}, fails).await {
            self.mount.client = kernel.client();
            Feature::Takeovers.took_effect();
            self.record(if fails.is_some() { Event::TakenBack } else { Event::TakenOver });
        }
    }

    fn record(&self, event: Event) {
        sequences::record(Object::Mount(self.host.clone()), event);
    }

    /// Records the call that begins now, for reports.
    pub fn calls(&mut self, ino: u64, what: String) {
        self.stage.truth.model().note(ino, &format!("{} calls: {what}", self.host));
        self.subject = ino;
        self.call = what;
    }

    async fn begin_home(&mut self, number: u64) -> Step {
        let path = format!("{}/home-{}-{number}", self.volume, self.host);
        self.stage.homes.lock().insert(self.context.name.clone(), path.clone());
        self.calls(0, format!("mkdir {path}"));
        self.mount.mkdir(&path).await?;
        self.mount.mkdir(&format!("{path}/d")).await?;
        self.home.path = path;
        Ok(())
    }

    /// Closes all files, and leaves the home to be removed.
    pub async fn forget_home(&mut self) {
        self.write_without_locks().await;
        for file in std::mem::take(&mut self.home).files.into_iter().filter_map(|own| own.open) {
            let _ = self.mount.close(file).await;
        }
        // The next home must not get the errors of this one.
        let _ = self.mount.client.sync_all().await;
        self.stage.homes.lock().remove(&self.context.name);
        (self.home.began_ns, self.home.losses) = (trace::now_ns(), self.losses());
    }

    /// The mount's session, unless the masters have ended it.
    pub fn session(&self) -> Option<u64> {
        let model = self.stage.truth.model();
        model.live_sessions().find(|(_, host)| *host == self.host).map(|(session, _)| session)
    }

    pub fn losses(&self) -> Losses {
        let counted =
            self.mount.kernel.as_ref().map_or_else(|| self.mount.client.stats(), |it| it.stats());
        let model = self.stage.truth.model();
        let resumed_sessions = model.resumed_sessions(&self.host);
        Losses {
            sessions: (counted.sessions_lost, model.ended_sessions(&self.host) - resumed_sessions),
            resumed_sessions,
            write_backs: counted.failed_writebacks,
        }
    }

    /// O7: the fault that explains a trouble, if there is one.
    fn excuse(&self, trouble: &Trouble) -> Option<&'static str> {
        let world = &self.stage.world;
        let now = self.losses();
        let before = self.home.losses;
        let lacks_servers =
            world.absences.most(self.home.began_ns, trace::now_ns(), world.limits().server_suspect)
                > 0;
        let has_nameless = (0..self.home.files.len()).any(|at| !self.home.is_named(at));
        // Each error must be reported before close or fsync confirms a file.
        let is_explained_by_write_back = now.write_backs != before.write_backs
            && match trouble {
                Trouble::Failed(_) => true,
                Trouble::Wrong(..) => self.home.files.iter().any(|own| own.is_unconfirmed),
            };
        match trouble {
            // The masters may have ended the last session before the home began, and the mount
            // learns it later.
            _ if now.sessions != before.sessions || now.sessions.0 < now.sessions.1 as u64 => {
                Some("error: the session ended")
            }
            // A resumed session loses nothing but its open files without a name.
            _ if now.resumed_sessions != before.resumed_sessions && has_nameless => {
                Some("error: the session was resumed without a removed file")
            }
            Trouble::Wrong(..) if lacks_servers && is_explained_by_write_back => {
                Some("error: too few chunkservers")
            }
            Trouble::Failed(Errno::ENOSPC) if lacks_servers => Some("error: too few chunkservers"),
            Trouble::Failed(Errno::EIO) | Trouble::Wrong(..)
                if self.stage.features.has(Feature::FailedWriteBacks)
                    && is_explained_by_write_back =>
            {
                Some(WRITE_BACKS_FAILED)
            }
            _ => None,
        }
    }

    /// Fails the run unless a quota or a fault explains the trouble.
    async fn recover(&mut self, trouble: Trouble, began_ns: u64) {
        let is_refused = match &trouble {
            Trouble::Failed(errno) => {
                *errno == Errno::EDQUOT && self.stage.features.has(Feature::Quotas)
            }
            Trouble::Wrong(ino, _) => {
                let is_unconfirmed =
                    self.home.files.iter().any(|own| own.ino == *ino && own.is_unconfirmed);
                is_unconfirmed && self.stage.truth.model().was_refused(*ino, Errno::EDQUOT)
            }
        };
        if is_refused {
            Feature::Quotas.took_effect();
            if self.make_room().await.is_ok() && !self.home.path.is_empty() {
                return;
            }
        } else if let Some(excuse) = self.excuse(&trouble) {
            stats::count(excuse);
        } else {
            let call = format!(
                "{}: \"{}\", called at {:.4} s,",
                self.host,
                self.call,
                began_ns as f64 / 1e9
            );
            let (ino, what) = match trouble {
                Trouble::Failed(errno) => (
                    self.subject,
                    format!(
                        "fails with {errno:?}, but it must succeed: its session lives, and no quota or absent server explains it"
                    ),
                ),
                Trouble::Wrong(ino, why) => (ino, format!("is wrong: {why}")),
            };
            self.stage.truth.model().wrong(ino, &format!("{call} {what}"));
        }
        self.context.say(&format!("gives its home up after {trouble:?}"));
        let lost_before = self.home.losses.sessions.0;
        let has_lost_session = self.losses().sessions.0 > lost_before;
        let files = if has_lost_session { self.files_to_rescue(lost_before) } else { Vec::new() };
        self.forget_home().await;
        self.check_rescues(files).await;
    }

    /// Removes the files that a quota may have cut short, and an old home.
    async fn make_room(&mut self) -> Step {
        for at in 0..self.home.files.len() {
            if self.home.files[at].is_unconfirmed {
                self.void(at).await?;
            }
        }
        self.sweep().await
    }

    /// Closes and removes a file whose content is not known.
    pub async fn void(&mut self, at: usize) -> Step {
        let own = &mut self.home.files[at];
        own.is_void = true;
        own.is_unconfirmed = false;
        if let Some(file) = own.open.take() {
            let _ = self.mount.close(file).await;
        }
        let paths: Vec<_> = self.home.names.extract_if(.., |_, of| *of == at).collect();
        for (path, _) in paths {
            self.mount.remove(&path, false).await?;
        }
        Ok(())
    }
}
