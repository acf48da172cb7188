//! Masters that are neither well nor dead: slow, full, corrupt or half connected.
//!
//! O7 while the fault lasts: a mount is served whenever a healthy quorum can reach it, no master ends,
//! and the leadership settles on a master that is well. O21: the status names the fault. O4: a
//! corrupt master repairs its tables under its old number. Not checked: two such faults at once.

use crate::files::{calm, try_create};
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_core::pb::{self, TablesState};
use mooseng_core::seam::{self, Mutex};
use mooseng_raft::{RESERVE, RaftNode, TABLES};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{connect, errand};
use mooseng_sim_world::disk::Faults;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::health::Administrator;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::{Role, World};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Table;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Counts the faults that were struck and survived.
pub const SURVIVED: &str = "grey faults survived";

/// A mount is served within this time after a fault has begun, if the disks are fast.
const SERVED: Duration = Duration::from_secs(20);
/// A failover takes at most so many syncs until a mount is served.
const FAILOVER_SYNCS: u32 = 25;
/// No faster sync is a reason to hand over.
const NOTICEABLE_SYNC_US: u64 = 50_000;
/// What the disks of full followers have free at first, bytes.
const ROOM_BYTES: u64 = 1 << 20;
/// Most files that are made to fill that room.
const FILLERS_MAX: usize = 3000;
/// The byte that their attributes consist of.
const FILLING: u8 = 7;

/// What is wrong with the masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GreyFault {
    /// The leader's syncs are slow.
    SlowLeader,
    /// The leader reaches only the other masters.
    IsolatedLeader,
    /// A master can open no file, while its log grows.
    NoDescriptors,
    /// A row changes in a master's memory.
    FlippedRow,
    /// A master's state differs from the others', as after a bug in `apply`.
    DivergedState,
    /// The table file of one master rots, or those of all but one.
    RottenTables,
    /// One master panics while it applies an entry.
    PanickingEntry,
    /// All masters' syncs are slow, and the leader restarts.
    SlowDisks,
    /// The followers' disks fill up.
    FullFollowers,
    /// Another program uses up a master's quota, so that it cannot even overwrite its log.
    ExhaustedQuota,
}

impl GreyFault {
    /// Those that other programs can work beside without errors.
    pub const GENTLE: [GreyFault; 7] = [
        GreyFault::SlowLeader,
        GreyFault::IsolatedLeader,
        GreyFault::NoDescriptors,
        GreyFault::FlippedRow,
        GreyFault::DivergedState,
        GreyFault::RottenTables,
        GreyFault::PanickingEntry,
    ];
    /// Those under which calls miss their deadlines, or get ENOSPC.
    pub const HARSH: [GreyFault; 3] =
        [GreyFault::SlowDisks, GreyFault::FullFollowers, GreyFault::ExhaustedQuota];
}

/// A table that the product does not have, so that a row in it misleads no reader.
pub struct Phantoms;

impl Table for Phantoms {
    const ID: u8 = 250;
    const NAME: &'static str = "phantoms";
    type Key = u64;
    type Row = pb::RefRow;
}

/// A mount that stays connected through the faults, and shows whether the cluster serves.
pub struct Witness {
    pub machine: String,
    world: Arc<World>,
    cluster: Cluster,
    client: Arc<Client>,
}

impl Witness {
    /// Mounts the cluster on the new client machine `number`.
    pub async fn add(world: &Arc<World>, cluster: &Cluster, number: u32) -> Witness {
        let slot = Arc::new(Mutex::new(None));
        let mounted = slot.clone();
        let mount = move |context, config| {
            let mounted = mounted.clone();
            async move {
                let client = Box::pin(connect(&context, &config)).await;
                *mounted.lock() = Some((context.name, client));
            }
        };
        errand(world, number, mount).ends(CONVERGED, "the witness has not mounted").await;

        let (machine, client) = slot.lock().take().expect("the errand has ended");
        Witness { machine, world: world.clone(), cluster: cluster.clone(), client }
    }

    /// Unmounts.
    pub async fn leave(self) {
        self.run(|client| async move { _ = client.shutdown().await }).await;
    }

    async fn run<F>(&self, program: impl FnOnce(Arc<Client>) -> F) -> F::Output
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let program: seam::BoxFuture<'static, _> = Box::pin(program(self.client.clone()));
        self.world.run_on(&self.machine, program).await.expect("the machine runs")
    }

    /// Makes one durable change of about so many bytes.
    async fn commit(&self, bytes: usize) -> Result<(), Errno> {
        let value = format!("{:bytes$}", trace::now_ns());
        self.run(|client| async move {
            client.setxattr(ROOT, b"user.witness", value.as_bytes(), 0).await?;
            client.fsync_dir(ROOT).await
        })
        .await
    }

    /// O7: a change that begins from now on becomes durable within `bound`.
    pub async fn is_served(&self, bound: Duration, when: &str) {
        let began_ns = trace::now_ns();
        let served = async {
            while Box::pin(self.commit(1)).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        if timeout(bound, served).await.is_err() {
            stuck(Oracle::Availability, format!("{when}: a mount is not served within {bound:?}"));
        }
        stats::add("ms until served beside a grey fault", (trace::now_ns() - began_ns) / 1_000_000);
    }

    /// O7: keeps changing the filesystem until `done` returns `Ok`.
    pub async fn works_until(&self, bound: Duration, done: impl Fn() -> Result<(), String>) {
        let handled = within("ms until a grey fault was handled", bound, trace::now_ns(), done);
        self.works_during(handled).await;
    }

    /// O7: the cluster serves until `wait` ends.
    async fn works_during(&self, wait: impl Future<Output = ()>) {
        let works = async {
            loop {
                self.is_served(SERVED, "beside an unfit master").await;
                sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! {
            biased;
            () = wait => {}
            () = works => {}
        }
    }

    /// O21: the status names a problem of this check soon.
    pub async fn hears_of(&self, check: &str) {
        let administrator = Administrator { world: &self.world, cluster: &self.cluster };
        let give_up = seam::now() + SERVED;
        while seam::now() < give_up {
            let status =
                Box::pin(administrator.asks()).await.map(|(status, _)| status).unwrap_or_default();
            if status.problems.iter().any(|problem| problem.check == check) {
                return;
            }
            sleep(Duration::from_millis(300)).await;
        }
        violation(Oracle::Monitoring, format!("the status does not name {check}"));
    }

    /// The machines of the voters.
    pub fn voters(&self) -> Vec<String> {
        let votes = |node: Arc<RaftNode>| {
            node.members().iter().any(|it| it.voter && it.node == node.node())
        };
        let mut names = self.world.names(Role::Master);
        names.retain(|name| self.world.runs(name) && self.cluster.get(name).is_some_and(votes));
        names
    }

    fn node(&self, name: &str) -> Arc<RaftNode> {
        self.cluster.get(name).expect("the master runs")
    }

    /// The leader's machine, as soon as there is one.
    pub async fn leader(&self) -> String {
        let leader = || self.cluster.leader_name(&self.world);
        let leads = || leader().map(drop).ok_or("no master leads".to_owned());
        within("ms until a master led", CONVERGED, trace::now_ns(), leads).await;
        leader().expect("it has just led")
    }

    /// Changes the faults of a master's disk.
    pub fn set_faults(&self, name: &str, change: impl FnOnce(&mut Faults)) {
        self.world.disks(name)[0].set_faults(change);
    }

    /// Strikes a cluster that has no other fault, judges it, and ends the fault. Does nothing if the
    /// cluster has too few masters to survive it.
    pub async fn strike(&self, fault: GreyFault, rng: &mut Rng) {
        let voters = self.voters();
        let is_for_groups = !matches!(
            fault,
            GreyFault::SlowDisks | GreyFault::NoDescriptors | GreyFault::ExhaustedQuota
        );
        if is_for_groups && voters.len() < 3 {
            return;
        }
        self.is_served(CONVERGED, "before a grey fault").await;
        self.all_are_sound().await;
        let leader = self.leader().await;
        let victim = if rng.chance(1, 2) { &leader } else { rng.pick(&voters) };
        let starts = || Vec::from_iter(voters.iter().map(|name| self.world.incarnation(name)));
        let starts_before = starts();
        trace::line(
            "world",
            &format!("grey fault {fault:?}; {leader} leads, the victim is {victim}"),
        );

        match fault {
            GreyFault::SlowLeader => self.slow_leader(&leader, rng).await,
            GreyFault::IsolatedLeader => self.isolated_leader(&leader).await,
            GreyFault::NoDescriptors => self.no_descriptors(victim).await,
            GreyFault::FullFollowers => self.full_followers(&leader).await,
            GreyFault::ExhaustedQuota => self.exhausted_quota(victim, rng).await,
            GreyFault::SlowDisks => self.slow_disks(rng).await,
            GreyFault::RottenTables if rng.chance(1, 3) => {
                let others = voters.iter().filter(|name| *name != victim);
                self.corrupt(fault, &Vec::from_iter(others.cloned()), rng).await;
            }
            _ => self.corrupt(fault, std::slice::from_ref(victim), rng).await,
        }

        if fault != GreyFault::SlowDisks && starts() != starts_before {
            violation(Oracle::Availability, format!("a master has ended under {fault:?}"));
        }
        self.is_served(CONVERGED, "after a grey fault").await;
        stats::count(SURVIVED);
    }

    /// Waits until all voters have sound tables, and the entries that were applied anywhere by now.
    async fn all_are_sound(&self) {
        let nodes = Vec::from_iter(self.voters().iter().map(|name| self.node(name)));
        let applied = nodes.iter().map(|node| node.applied()).max();
        let is_behind = |node: &&Arc<RaftNode>| {
            Some(node.applied()) < applied || node.fitness().tables() != TablesState::Sound
        };
        let done = || {
            nodes
                .iter()
                .find(is_behind)
                .map_or(Ok(()), |it| Err(format!("{} is behind", it.node())))
        };
        within("ms until all masters were sound", CONVERGED, trace::now_ns(), done).await;
    }

    /// O7: another master than `unfit` leads soon, and the leadership does not return to it.
    async fn is_replaced(&self, unfit: &str) {
        let other_leads = || match self.cluster.leader_name(&self.world) {
            Some(leader) if leader != unfit => Ok(()),
            _ => Err(format!("no other master than the unfit {unfit} leads")),
        };
        self.works_until(SERVED, other_leads).await;

        let until = seam::now() + self.world.limits().server_dead * 2;
        let stays_away = async {
            while seam::now() < until {
                // The lease is measured by the clock of that master's machine.
                let node = self.node(unfit);
                let leads = async move { node.is_leader_ready() && node.lease().is_some() };
                if self.world.run_on(unfit, leads).await == Some(true) {
                    violation(Oracle::Availability, format!("the unfit {unfit} leads again"));
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        self.works_during(stays_away).await;
    }

    async fn slow_leader(&self, leader: &str, rng: &mut Rng) {
        // A master that has just handed over because of its disk does not do so again.
        let node = self.node(leader);
        let fitness = self.world.run_on(leader, async move { node.fitness() }).await;
        if fitness.is_some_and(|own| own.is_resting && own.worst_sync_us >= NOTICEABLE_SYNC_US) {
            return;
        }

        let sync_ms = *rng.pick(&[100, 200, 400]);
        self.set_faults(leader, |faults| faults.sync_ms = sync_ms);
        self.is_replaced(leader).await;
        self.hears_of("master_disk_slow").await;
        self.set_faults(leader, |faults| faults.sync_ms = 0);
    }

    async fn isolated_leader(&self, leader: &str) {
        let unfit = [leader.to_owned()];
        let others = [self.world.names(Role::Chunkserver), self.world.names(Role::Client)].concat();
        let sessions_lost = self.client.stats().sessions_lost;

        self.world.cut(&unfit, &others);
        self.is_served(SERVED, "beside an isolated leader").await;
        self.is_replaced(leader).await;
        if self.node(leader).fitness().callers.is_some_and(|callers| callers.is_complete) {
            self.hears_of("master_isolated").await;
        }
        self.world.join(&unfit, &others);

        if self.client.stats().sessions_lost != sessions_lost {
            violation(Oracle::Availability, "an isolated leader has expired a session".to_owned());
        }
    }

    async fn no_descriptors(&self, victim: &str) {
        self.set_faults(victim, |faults| faults.next_emfile = u32::MAX);
        let log_bytes = || self.node(victim).metrics().log_bytes;
        let enough = log_bytes() + self.world.limits().wal_segment_bytes * 8;
        let give_up = seam::now() + SERVED;
        while log_bytes() < enough && seam::now() < give_up {
            // A single master may have to wait until the fault is over.
            let _ = timeout(Duration::from_secs(1), self.commit(3000)).await;
        }
        if self.voters().len() >= 3 {
            self.is_served(SERVED, "beside a master without descriptors").await;
        }
        self.set_faults(victim, |faults| faults.next_emfile = 0);
    }

    /// O7: a leader without descriptors hands over also if its log is full by then.
    pub async fn full_log_without_descriptors(&self) {
        self.is_served(CONVERGED, "before a full log").await;
        self.all_are_sound().await;
        let leader = self.leader().await;
        self.set_faults(&leader, |faults| faults.next_emfile = u32::MAX);
        // The leader notices the shortage when it prepares a spare segment in the background.
        while !self.node(&leader).fitness().lacks_descriptors {
            _ = timeout(Duration::from_secs(1), self.commit(1000)).await;
            sleep(Duration::from_millis(50)).await;
        }
        // Short entries leave the end of the last segment free, so the leader goes on with its heartbeats.
        let fill = |_| async { while self.commit(300).await.is_ok() {} };
        _ = timeout(Duration::from_secs(1), futures_util::future::join_all((0..8).map(fill))).await;

        self.is_served(SERVED, "beside a leader with a full log").await;
        self.set_faults(&leader, |faults| faults.next_emfile = 0);
    }

    async fn slow_disks(&self, rng: &mut Rng) {
        let sync_ms = *rng.pick(&[160, 700, 2000]);
        let bound = SERVED + Duration::from_millis(sync_ms) * FAILOVER_SYNCS;
        let masters = self.world.names(Role::Master);
        masters.iter().for_each(|name| self.set_faults(name, |faults| faults.sync_ms = sync_ms));
        // The first slow sync surprises each master, and may cost the leader its term.
        for _ in 0..2 {
            self.is_served(bound, "on slow disks").await;
        }
        self.reads_beside_writes(bound).await;

        let leader = self.leader().await;
        self.world.kill(&leader);
        self.world.restart(&leader).await;
        self.is_served(bound, "after a restart of the leader on slow disks").await;

        self.hears_of("master_disk_slow").await;
        masters.iter().for_each(|name| self.set_faults(name, |faults| faults.sync_ms = 0));
    }

    /// O7: the leader answers reads also while its followers wait for their disks.
    async fn reads_beside_writes(&self, bound: Duration) {
        let reads = async {
            loop {
                self.cluster.has_quorum(&self.world, self.world.limits().election_max).await;
                sleep(Duration::from_millis(100)).await;
            }
        };
        let writes = async {
            for _ in 0..3 {
                self.is_served(bound, "on slow disks, beside reads").await;
            }
        };
        tokio::select! {
            biased;
            () = writes => {}
            () = reads => {}
        }
    }

    async fn full_followers(&self, leader: &str) {
        let mut followers = self.voters();
        followers.retain(|name| name != leader);
        self.fill_and_free(&followers).await;
    }

    /// O7: the other masters serve meanwhile, if they are a quorum.
    async fn exhausted_quota(&self, victim: &str, rng: &mut Rng) {
        self.set_faults(victim, |faults| faults.quota_exhausted = true);

        let lasts = Duration::from_millis(rng.range(100, 8000));
        if self.voters().len() >= 3 {
            self.is_served(SERVED, "beside a master that cannot write").await;
            self.works_during(sleep(lasts)).await;

            // Otherwise its status would say that there is no leader.
            let knows_leader = || {
                // The victim may still be the leader of an old term.
                let nodes = self.voters().into_iter().map(|name| self.node(&name));
                let leading = nodes.filter(|node| node.is_leader()).max_by_key(|node| node.term());
                let leader = leading.map(|node| node.node());
                let known = self.node(victim).latest_leader().map(|(node, _)| node);
                if leader.is_some() && known == leader {
                    return Ok(());
                }
                Err(format!("{victim} takes {known:?} for the leader, not {leader:?}"))
            };
            self.works_until(SERVED, knows_leader).await;
        } else {
            _ = timeout(lasts, self.commit(1)).await;
        }

        self.set_faults(victim, |faults| faults.quota_exhausted = false);
        self.all_are_sound().await;
    }

    /// Makes enough rows for the masters to write a table file.
    pub async fn fill_tables(&self) {
        for number in FILLERS_MAX + 1..FILLERS_MAX + 20 {
            calm(self.run(|client| fill(client, number)).await);
        }
    }

    /// O7: makes files until these masters have filled their disks or their disk quotas. That must
    /// end in ENOSPC, and files can be removed then.
    pub async fn fill_and_free(&self, masters: &[String]) {
        let disks = Vec::from_iter(masters.iter().map(|name| self.world.disks(name)[0].clone()));
        let mut rng = self.world.rng("disk quotas");
        for disk in &disks {
            if rng.chance(1, 2) {
                disk.leave_quota(ROOM_BYTES, RESERVE);
            } else {
                disk.leave_free(ROOM_BYTES, RESERVE);
            }
        }

        let mut made = 0;
        loop {
            match timeout(SERVED, self.run(|client| fill(client, made))).await {
                Ok(Ok(())) if made < FILLERS_MAX => made += 1,
                Ok(Err(Errno::ENOSPC)) => break,
                // The tenants' administrator may have left a quota that is reached first.
                Ok(Err(Errno::EDQUOT)) => break,
                other => stuck(
                    Oracle::Availability,
                    format!("beside full masters, file {made} ends in {other:?} and not in ENOSPC"),
                ),
            }
        }

        let remove = move |client: Arc<Client>, numbers: std::ops::Range<usize>| async move {
            for number in numbers {
                match client.unlink(ROOT, filler(number).as_bytes()).await {
                    Err(Errno::ENOENT) => {}
                    removed => calm(removed),
                }
            }
            calm(client.fsync_dir(ROOT).await);
        };
        let some = made.min(10);
        if timeout(SERVED, self.run(|client| remove(client, 0..some))).await.is_err() {
            stuck(Oracle::Availability, "beside full masters no file can be removed");
        }
        for disk in &disks {
            disk.relieve();
            disk.lift_quota();
        }
        self.is_served(SERVED, "after the masters' disks have grown").await;
        self.run(|client| remove(client, some..made + 1)).await;
    }

    async fn corrupt(&self, fault: GreyFault, victims: &[String], rng: &mut Rng) {
        let repairs = |name: &str| self.node(name).report().repairs;
        // Only the scrub reads the rows of the fillers.
        let is_cold = fault == GreyFault::RottenTables && rng.chance(1, 2);
        let struck = victims.iter().filter(|name| self.damage(fault, name, is_cold));
        let struck = Vec::from_iter(struck.map(|name| (name, repairs(name))));
        if fault != GreyFault::RottenTables && rng.chance(1, 2) {
            self.delay_repair(fault, &victims[0]).await;
        }

        let repaired = || {
            let waits = |(name, before): &&(&String, u64)| {
                repairs(name) == *before || self.node(name).fitness().tables() != TablesState::Sound
            };
            struck
                .iter()
                .find(waits)
                .map_or(Ok(()), |(name, _)| Err(format!("{name} has not repaired {fault:?}")))
        };
        if is_cold {
            within("ms until a scrub had found rot", CONVERGED, trace::now_ns(), repaired).await;
        } else {
            self.works_until(CONVERGED, repaired).await;
        }

        for (name, _) in struck {
            self.has_sound_rows(name);
            self.hears_of("master_repaired").await;
        }
    }

    /// O4: rots the rows of the fillers once they are in this master's table file. No call reads them,
    /// so only the scrub can find that.
    pub async fn rot_cold_rows(&self, victim: &str) {
        let disk = &self.world.disks(victim)[0];
        let has_fillers = || {
            let file = disk.written(TABLES).filter(|file| has_filler(file));
            file.map(drop).ok_or(format!("{victim} has not written the fillers"))
        };
        self.works_until(CONVERGED, has_fillers).await;
        // The checkpoints that are still due would read them too.
        sleep(self.world.limits().scrub_period).await;

        let node = self.node(victim);
        let before = node.report().repairs;
        self.damage(GreyFault::RottenTables, victim, true);
        let repaired = || match node.report().repairs > before {
            true => Ok(()),
            false => Err(format!("{victim} has not repaired its rotten rows")),
        };
        within("ms until a scrub had found rot", CONVERGED, trace::now_ns(), repaired).await;
        self.has_sound_rows(victim);
        stats::count(SURVIVED);
    }

    fn has_sound_rows(&self, name: &str) {
        let view = self.node(name).view();
        if view.hash_of_rows().ok() != Some(view.hash()) {
            violation(Oracle::StateAgreement, format!("{name} has wrong rows after its repair"));
        }
    }

    /// Keeps a corrupt master from storing a copy for a while. The others must serve meanwhile.
    async fn delay_repair(&self, fault: GreyFault, victim: &str) {
        self.set_faults(victim, |faults| faults.next_emfile = u32::MAX);
        let is_found = || match self.node(victim).is_quarantined() {
            true => Ok(()),
            false => Err(format!("{victim} has not found {fault:?}")),
        };
        self.works_until(SERVED, is_found).await;
        self.is_served(SERVED, "beside a quarantined master").await;

        let check =
            if fault == GreyFault::PanickingEntry { "entry_failed" } else { "master_corrupt" };
        self.hears_of(check).await;
        self.set_faults(victim, |faults| faults.next_emfile = 0);
    }

    /// Returns `false` if the master has nothing to damage yet.
    fn damage(&self, fault: GreyFault, name: &str, is_cold: bool) -> bool {
        let row = pb::RefRow { len: 1, ..Default::default() };
        match fault {
            GreyFault::FlippedRow => {
                self.node(name).tamper(|db| db.put_unnoticed::<Phantoms>(&1, &row))
            }
            GreyFault::DivergedState => {
                self.cluster.appliers.expect_divergence(name);
                self.node(name).tamper(|db| db.put::<Phantoms>(&1, &row)).expect("intact tables");
            }
            GreyFault::PanickingEntry => self.cluster.appliers.panic_once(name),
            _ => {
                const BLOCK: usize = 4096;
                const FIRST_DATA_BLOCK: usize = 5;
                let disk = &self.world.disks(name)[0];
                let Some(file) = disk.written(TABLES) else { return false };
                let blocks = file.chunks(BLOCK).enumerate().skip(FIRST_DATA_BLOCK);
                let rotting = Vec::from_iter(blocks.filter(|(_, it)| !is_cold || has_filler(it)));
                for (number, _) in &rotting {
                    disk.rot(TABLES, (number * BLOCK + 100) as u64, 1);
                }
                return !rotting.is_empty();
            }
        }
        true
    }
}

fn has_filler(bytes: &[u8]) -> bool {
    bytes.windows(64).any(|run| run == [FILLING; 64])
}

fn filler(number: usize) -> String {
    format!("filler-{number}")
}

/// Makes a file with a long attribute, durably.
async fn fill(client: Arc<Client>, number: usize) -> Result<(), Errno> {
    let (attr, handle) = try_create(&client, &filler(number)).await?;
    let set = client
        .setxattr(mooseng_core::ids::InodeId(attr.inode), b"user.preview", &[FILLING; 3000], 0)
        .await;
    let synced = client.fsync_dir(ROOT).await;
    client.release(handle).await;
    set.and(synced)
}
