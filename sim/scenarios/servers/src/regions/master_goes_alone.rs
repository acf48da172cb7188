//! One master misses the last commands of the others, in which they make, change and delete files.
//! Then their regions burn or are cut off, and it goes on alone. The regions return, and at last
//! their masters join again, empty.
//!
//! Checked: `--alone` is refused while a majority answers, and without the lost regions' names; the
//! survivor has all its names, and the bytes of its region (O3); no id is given twice; a mount
//! forgets what it has cached of the other history (O2); old masters stop; exactly the files that
//! give EIO are listed; a process that starts with an old credential follows the survivor only if
//! it is told to (invariant H2); O4, O6, O10.

use mooseng_client::{Client, SetAttr};
use mooseng_core::ids::{ChunkId, InodeId, ROOT};
use mooseng_master::AloneError;
use mooseng_namespace::tables::{Chunks, Inodes};
use mooseng_raft::RaftNode;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm, make_long, open};
use mooseng_sim_support::region_steps::{file_bytes, read};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::world::regions::{Distances, REGIONS};
use mooseng_sim_world::world::{Power, Role, World};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "master_goes_alone",
    about: "one master goes on alone, and the others return",
    seeds: 8,
    limit: Duration::from_secs(1_800),
    must_count: &["files read again", "files lost with their region", RETURNED],
    run: |seed| Box::pin(run(seed)),
};

const RETURNED: &str = "masters that joined a survivor";
const PATIENCE: Duration = Duration::from_secs(180);
/// Steps: the watching mount may read the other history's bytes; it has; the new history has its
/// own; it has read them.
const CHANGED: u8 = 1;
const CACHED: u8 = 2;
const CHANGED_ANEW: u8 = 3;
const READ_ANEW: u8 = 4;

/// A run, with the survivor's region.
struct Run {
    day: Day,
    region: usize,
    /// The survivor's machine, and those of the other masters.
    survivor: String,
    others: Vec<String>,
    /// Whether the survivor's region is cut off.
    is_cut: AtomicBool,
}

async fn run(seed: u64) {
    let is_identified = seed % 2 == 1;
    let burns = seed % 4 < 2;
    let observer = seed % 8 >= 6;
    let plan = CalmDay::new(seed).masters(3 + u32::from(observer)).chunkservers(6).deadline_s(10);
    let distances = Distances { observer, ..Distances::of([30, 80, 30]) };
    let day = plan
        .clocks_off_ms(50)
        .patience(PATIENCE)
        .frames(|net| net.regions = Some(distances))
        .prepare();
    if is_identified {
        Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    }
    day.form().await;
    let region = if observer { 2 } else { day.world.rng("survivor").index(REGIONS.len()) };
    let survivor = format!("m{}", region + 1);
    let mut others = day.world.names(Role::Master);
    others.retain(|name| *name != survivor);
    let run = Run { day, region, survivor, others, is_cut: false.into() };
    run.before().await;
    let old_ids = run.diverge().await;
    run.go_alone(burns).await;
    run.afterwards(&old_ids).await;
    run.others_return().await;
    run.fail_back().await;
}

fn names(all: &[&str]) -> Vec<String> {
    all.iter().map(|name| (*name).to_owned()).collect()
}

/// The ids of the inodes and of the chunks in a master's tables.
fn ids(master: &RaftNode) -> BTreeSet<(&'static str, u64)> {
    let view = master.view();
    let inodes =
        view.range::<Inodes>(&InodeId(0), None).map(|row| ("inode", row.expect("tables").0.get()));
    let chunks =
        view.range::<Chunks>(&ChunkId(0), None).map(|row| ("chunk", row.expect("tables").0.get()));
    inodes.chain(chunks).collect()
}

/// Overwrites the start of the file "changed" with this byte.
async fn change(client: &Arc<Client>, byte: u8) {
    let handle = open(client, "changed", READ_WRITE).await;
    calm(client.write(handle, 0, vec![byte; 100].into()).await);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
}

/// A mount that reads "changed" in both histories.
async fn watches(machine: Machine) {
    let client = machine.mount().await;
    for (step, byte, done) in [(CHANGED, 1, CACHED), (CHANGED_ANEW, 2, READ_ANEW)] {
        machine.steps.wait_for(step).await;
        let handle = open(&client, "changed", READ_WRITE).await;
        if calm(client.read(handle, 0, 100).await).concat() != [byte; 100] {
            violation(Oracle::DataIntegrity, "a mount reads bytes of the other history");
        }
        client.release(handle).await;
        machine.steps.reach(done);
    }
}

impl Run {
    fn world(&self) -> &World {
        &self.day.world
    }

    /// The number of the `nth` client's machine in the survivor's region.
    fn client(&self, nth: u32) -> u32 {
        18 + 3 * nth + self.region as u32 + 1
    }

    fn cut_region_off(&self) {
        let (here, elsewhere) = self.world().region(self.region);
        self.world().cut(&here, &elsewhere);
        self.is_cut.store(true, Ordering::Relaxed);
    }

    /// Runs `work`, which begins by adding a machine. That machine is cut off like the others of
    /// its region.
    async fn apart(&self, work: impl Future<Output = ()>) {
        let cuts = async {
            if self.is_cut.load(Ordering::Relaxed) {
                self.cut_region_off();
            }
        };
        futures_util::future::join(work, cuts).await;
    }

    /// Mounts on a machine, does something, and unmounts.
    async fn with_mount<F>(
        &self,
        number: u32,
        work: impl Fn(Arc<Client>) -> F + Clone + Send + Sync + 'static,
    ) where
        F: Future<Output = ()> + 'static,
    {
        let program = move |machine: Machine| {
            let work = work.clone();
            async move {
                let client = machine.mount().await;
                work(client.clone()).await;
                calm(client.shutdown().await);
            }
        };
        self.apart(self.day.program(number, program).ends(PATIENCE, "a mount does not finish"))
            .await;
    }

    /// Makes files in a chunk of their own, in the region of the machine.
    async fn make(&self, number: u32, files: &'static [&str]) {
        let bytes = file_bytes(self.world());
        let makes = move |client: Arc<Client>| async move {
            for name in files {
                make_long(&client, name, bytes).await;
            }
        };
        self.with_mount(number, makes).await;
    }

    async fn before(&self) {
        self.make(self.client(0), &["here", "changed"]).await;
        self.make(self.client(1), &["deleted"]).await;
        self.make(self.client(2), &["cut", "beside"]).await;
        self.make(self.client(2) + 1, &["there"]).await;
        self.day.program(self.client(3), watches);
        let refused = self.day.cluster.survivors.go_alone(self.world(), &self.survivor, &[]).await;
        if !matches!(refused, Err(AloneError::Majority { .. })) {
            violation(
                Oracle::Availability,
                format!("--alone gives {refused:?} while a majority answers"),
            );
        }
        // The masters' regions are committed, and the chunks are sealed.
        sleep(Duration::from_secs(3)).await;
        self.day.cluster.converge(self.world()).await;
    }

    /// The other masters work without the survivor. Returns the ids that they give meanwhile.
    async fn diverge(&self) -> BTreeSet<(&'static str, u64)> {
        let world = self.world();
        let cluster = &self.day.cluster;
        world.cut(std::slice::from_ref(&self.survivor), &self.others);
        let shared = ids(&cluster.get(&self.survivor).expect("it runs"));
        self.make(self.client(4), &["forgotten"]).await;
        let deletes = async |client: Arc<Client>| {
            // The file's change counter gets higher than it will be in the new history.
            for byte in [3, 4, 1] {
                change(&client, byte).await;
            }
            calm(client.unlink(ROOT, b"deleted").await);
            let cut = InodeId(calm(client.lookup(ROOT, b"cut").await).inode);
            calm(client.setattr(cut, SetAttr { size: Some(0), ..SetAttr::default() }).await);
        };
        self.with_mount(self.client(5), deletes).await;
        self.day.steps.reach(CHANGED);
        self.day.steps.wait_for(CACHED).await;
        sleep(Duration::from_secs(world.rng("deleting").range(0, 20))).await;
        &ids(&cluster.get(&self.day.leader().await).expect("it runs")) - &shared
    }

    async fn go_alone(&self, burns: bool) {
        let world = self.world();
        let survivors = &self.day.cluster.survivors;
        if burns {
            world.region(self.region).1.iter().for_each(|name| world.power_loss(name));
        } else {
            self.cut_region_off();
        }
        let mut lost = REGIONS.to_vec();
        lost.remove(self.region);
        let refused = survivors.go_alone(world, &self.survivor, &lost[..1]).await;
        if !matches!(refused, Err(AloneError::Unconfirmed { .. })) {
            violation(
                Oracle::Availability,
                format!("--alone gives {refused:?} without the name of a lost region"),
            );
        }
        let key =
            survivors.go_alone(world, &self.survivor, &lost).await.expect("the others are gone");
        let mut rng = world.rng("crash");
        if rng.chance(1, 2) {
            sleep(Duration::from_millis(rng.range(0, 40))).await;
            world.power_loss(&self.survivor);
            world.restart(&self.survivor).await;
        }
        if let Some(key) = key {
            self.needs_to_be_told(&key).await;
            *world.newcomers.survivor.lock() = key;
        }
    }

    /// A process that starts with a credential of the old epoch follows the survivor only if it has
    /// the key.
    async fn needs_to_be_told(&self, key: &str) {
        let old = self.world().newcomers.admission(&format!("c{}", self.client(0)));
        let key = key.to_owned();
        let mounts = move |machine: Machine| {
            let old = old.clone();
            let key = key.clone();
            async move {
                sleep(Duration::from_secs(3)).await;
                let untold = Client::connect_with(machine.config.clone(), old.clone());
                if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(15), untold).await {
                    violation(
                        Oracle::AccessControl,
                        "a mount follows one master of three without being told to",
                    );
                }
                let survivor = mooseng_admission::Survivor::new(&key);
                let told = old.map(|old| mooseng_admission::Admission { survivor, ..old });
                Client::connect_with(machine.config.clone(), told).await.expect("the key is right");
            }
        };
        self.apart(
            self.day.program(self.client(6), mounts).ends(PATIENCE, "the mount does not end"),
        )
        .await;
    }

    async fn afterwards(&self, old_ids: &BTreeSet<(&'static str, u64)>) {
        self.make(self.client(7), &["new"]).await;
        self.with_mount(self.client(8), async |client| change(&client, 2).await).await;
        self.day.steps.reach(CHANGED_ANEW);
        self.day.steps.wait_for(READ_ANEW).await;
        let new_ids = ids(&self.day.cluster.get(&self.survivor).expect("it runs"));
        if let Some((kind, id)) = new_ids.intersection(old_ids).next() {
            violation(
                Oracle::NamespaceInvariants,
                format!("{kind} {id} was given in both histories"),
            );
        }
        for region in (0..REGIONS.len()).filter(|region| *region != self.region) {
            let listed = self.day.cluster.lose_region(self.world(), REGIONS[region], "").await;
            listed.expect("the region is silent");
        }
        self.lists_what_is_lost(9, &["here", "beside", "new"], &["there"]).await;
    }

    /// Each of "deleted" and "cut" is listed or can be read, and the others are as the caller says.
    async fn lists_what_is_lost(&self, nth: u32, whole: &[&str], gone: &[&str]) {
        let lost = self.day.cluster.unreadable(self.world()).await.expect("the survivor leads");
        let unsure = names(&["deleted", "cut"]);
        let mut whole = names(whole);
        if lost.iter().filter(|name| !unsure.contains(name)).ne(&names(gone)) {
            violation(
                Oracle::Durability,
                format!("{lost:?} are listed as unreadable, not {gone:?}"),
            );
        }
        whole.extend(unsure.into_iter().filter(|name| !lost.contains(name)));
        self.apart(read(&self.day, self.client(nth), whole, lost)).await;
    }

    async fn others_return(&self) {
        let world = self.world();
        let cluster = &self.day.cluster;
        world.join_all();
        self.is_cut.store(false, Ordering::Relaxed);
        self.day.restart(&[self.others.clone(), world.names(Role::Chunkserver)].concat()).await;
        let stopped = || match self.others.iter().find(|name| world.power(name) == Power::Up) {
            Some(name) => Err(format!("{name} still runs in the old epoch")),
            None => Ok(()),
        };
        sleep(Duration::from_secs(2)).await;
        within("ms until old masters stopped", CONVERGED, trace::now_ns(), stopped).await;
        for name in &self.others {
            world.power_loss(name);
            world.empty_disk(name, world.options.seed);
            cluster.survivors.add(name);
        }
        self.day.restart(&self.others).await;
        cluster.form(world).await;
        stats::add(RETURNED, self.others.len() as u64);
        sleep(world.limits().server_dead * 2).await;
    }

    async fn fail_back(&self) {
        let world = self.world();
        let cluster = &self.day.cluster;
        self.lists_what_is_lost(10, &["here", "beside", "new", "there"], &[]).await;
        // O6 knows only the holes of this history, so the chunk of "cut" must go as a whole.
        let removes = async |client: Arc<Client>| {
            for name in ["deleted", "cut", "beside"] {
                calm(client.unlink(ROOT, name.as_bytes()).await);
            }
        };
        self.with_mount(self.client(11), removes).await;
        sleep(Duration::from_secs(20)).await;
        cluster.converge(world).await;
        chunks::check(world, cluster).await;
    }
}
