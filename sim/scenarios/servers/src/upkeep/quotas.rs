//! Several mounts write, rename and remove files against one quota. In half of the runs it is set
//! while they write, below what they use already; in some leaders fail.
//!
//! Checked (O22): what is used never grows above the quota; the only error is EDQUOT, and no
//! session ends; each file whose close has succeeded is whole (O3); the quota can be used up, and a
//! removal makes room at once; a full volume refuses write(2) itself and new extended attributes;
//! allowances go back; the sums of directories become those of the files. Not checked: mounts that
//! know no allowances.

use super::insist;
use super::load::{self, PATIENCE};
use futures_util::future::join_all;
use mooseng_client::{Client, NewFile, NewNode, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_namespace::account;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, READ_WRITE, calm};
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "quotas",
    about: "several mounts write against one quota",
    seeds: 3,
    limit: Duration::from_secs(600),
    must_count: &[REFUSED, "files below a quota read"],
    run: |seed| Box::pin(run(seed)),
};

const REFUSED: &str = "calls refused by a quota";
/// Steps: the writers have begun; they are to stop; they have stopped, and stay connected; the
/// scenario has looked at that.
const BEGUN: u8 = 1;
const STOP: u8 = 2;
const STOPPED: u8 = 3;
const LOOKED: u8 = 4;

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .masters(3)
        .chunkservers(3)
        .production_limits()
        .trash_s(seed / 2 % 2 * 4)
        .shares(seed % 5 < 3)
        .clocks_off_ms(50)
        .patience(PATIENCE)
        .begin()
        .await;
    let Day { world, cluster, steps } = &day;
    masters_know_rules(&day).await;
    let mut rng = world.rng("quota");
    let is_late = seed.is_multiple_of(2);
    let limit = *rng.pick(&[[1_500_000, 10_000], [50_000_000, 70], [600_000, 40]]);
    let set = async |[bytes, inodes]: [u64; 2]| {
        let bytes = Some(bytes);
        let inodes = Some(inodes);
        insist(&day, Call::Quota(pb::QuotaRequest { bytes, inodes, ..Default::default() })).await;
    };
    let row = || cluster.leader_view(world).map(|view| account(&view, 0).expect("tables"));
    if !is_late {
        set(limit).await;
    }
    let program = day.program(1, move |machine| writers(machine, limit));
    steps.wait_for(BEGUN).await;
    if is_late {
        let is_above = |[bytes, inodes]: [u64; 2]| bytes > limit[0] || inodes > limit[1];
        while !row().is_ok_and(|row| is_above(row.used.unwrap_or_default().parts())) {
            sleep(Duration::from_millis(1)).await;
        }
        set(limit).await;
    }
    let watch = async {
        // A late quota may lie below what is used, which then must not grow.
        let mut most = (!is_late).then_some(limit);
        while !steps.is_reached(STOPPED) {
            sleep(Duration::from_millis(5)).await;
            let Some(row) = row().ok().filter(|row| row.has_limit() && !row.lenient) else {
                continue;
            };
            let [used, promised] =
                [row.used, row.promised].map(|it| it.unwrap_or_default().parts());
            let taken = [0, 1].map(|nth| used[nth] + promised[nth]);
            let most = most.get_or_insert([0, 1].map(|nth| limit[nth].max(taken[nth])));
            if (0..2).any(|nth| taken[nth] > most[nth]) {
                violation(Oracle::Quotas, format!("{row:?} has grown above the quota"));
            }
        }
    };
    let strikes = async {
        strike_leaders(&day, seed % 3, &mut rng, |_| {}).await;
        sleep(Duration::from_secs(3)).await;
        steps.reach(STOP);
    };
    tokio::join!(biased; watch, strikes);
    within(
        "ms until allowances went back",
        Duration::from_secs(10),
        trace::now_ns(),
        || match row()?.promised.unwrap_or_default().parts() {
            [0, 0] => Ok(()),
            left => Err(format!("{left:?} are promised")),
        },
    )
    .await;
    steps.reach(LOOKED);
    program.ends(PATIENCE, "the writers do not end").await;
    cluster.converge(world).await;
}

/// O22: `None` if the quota has refused the call.
pub(super) fn allowed<T>(done: Result<T, Errno>) -> Option<T> {
    if done.as_ref().is_err_and(|errno| *errno == Errno::EDQUOT) {
        stats::count(REFUSED);
        return None;
    }
    Some(calm(done))
}

/// A mount with its directory, and the files in it.
pub(super) struct Writer {
    pub client: Arc<Client>,
    pub dir: InodeId,
    /// Of its next file.
    pub owner: pb::Owner,
    files: Vec<(String, Vec<u8>)>,
}

async fn writers(machine: Machine, limit: [u64; 2]) {
    let mut all = Vec::new();
    for nth in 0..machine.rng("mounts").range(2, 8) {
        all.push(Writer::new(&machine, nth).await);
    }
    machine.steps.reach(BEGUN);
    let machine = &machine;
    join_all(
        all.iter_mut()
            .enumerate()
            .map(|(nth, writer)| writer.work(machine, machine.rng(&format!("writer {nth}")))),
    )
    .await;
    machine.steps.reach(STOPPED);
    machine.steps.wait_for(LOOKED).await;
    let reader = machine.mount().await;
    for writer in &all {
        writer.verify(&reader).await;
    }
    sums_follow(&reader, &all).await;
    for writer in &mut all {
        while writer.remove(0).await {}
        calm(writer.client.sync_all().await.map_err(|lost| lost.errno));
    }
    // One file takes all the room, and no byte more.
    for (len, fits) in
        [(limit[0] + 1, false), (limit[0], true)].into_iter().filter(|_| limit[0] < 2_000_000)
    {
        // The reader may remember that the name is absent.
        let _ = reader.lookup(all[0].dir, b"whole").await;
        if all[0].store("whole", vec![7; len as usize]).await != fits {
            violation(
                Oracle::Quotas,
                format!("a file of {len} bytes, in a quota of {limit:?}: fits is not {fits}"),
            );
        }
    }
    if limit[0] < 2_000_000 {
        full_volume_refuses(&all[0], &reader).await;
    }
}

/// O22: the file `whole` has taken all the room. What adds bytes fails at once, and what adds none
/// succeeds.
async fn full_volume_refuses(writer: &Writer, other: &Arc<Client>) {
    // A mount without shares may take a new name for absent until its time to live ends.
    mooseng_core::maybe!(
        other.lookup(writer.dir, b"whole").await.is_err(),
        "other mount lacks a new name"
    );
    let file = InodeId(calm(other.lookup_now(writer.dir, b"whole").await).inode);
    let size = calm(other.getattr(file).await).size;
    let handle = calm(other.open(file, READ_WRITE).await);
    let write = async |off| allowed(other.write(handle, off, vec![1; 50].into()).await).is_some();
    let set =
        async |len| allowed(other.setxattr(file, b"user.a", &vec![1; len], 0).await).is_some();
    let mut fits = vec![write(size).await, write(size - 50).await, set(0).await];
    let size = size - 100;
    calm(other.setattr(file, SetAttr { size: Some(size), ..SetAttr::default() }).await);
    fits.extend([set(95).await, set(94).await, write(size).await]);
    calm(other.removexattr(file, b"user.a").await);
    fits.push(write(size).await);
    calm(other.flush(handle).await);
    other.release(handle).await;
    if fits != [false, true, false, false, true, false, true] {
        violation(
            Oracle::Quotas,
            format!("writes and extended attributes on a full volume fit: {fits:?}"),
        );
    }
}

impl Writer {
    pub async fn new(machine: &Machine, nth: u64) -> Writer {
        let client = machine.mount().await;
        let new = NewNode { kind: pb::FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };
        let dir = InodeId(calm(client.mkdir(ROOT, nth.to_string().as_bytes(), new).await).inode);
        Writer { client, dir, owner: Default::default(), files: Vec::new() }
    }

    async fn work(&mut self, machine: &Machine, mut rng: Rng) {
        for nth in (0..).take_while(|_| !machine.steps.is_reached(STOP)) {
            let name = format!("f{nth}");
            let len = *rng.pick(&[0, 100, 100, 3_000, 3_000, 20_000, 120_000]);
            let is_stored = self.store(&name, load::bytes(&mut rng, len)).await;
            if is_stored && rng.chance(1, 4) {
                let new = format!("renamed{nth}");
                calm(
                    self.client
                        .rename(self.dir, name.as_bytes(), self.dir, new.as_bytes(), 0)
                        .await,
                );
                self.files.last_mut().expect("stored").0 = new;
            }
            if !is_stored && rng.chance(1, 2) {
                for _ in 0..rng.range(1, 12) {
                    self.remove(rng.index(self.files.len().max(1))).await;
                }
            }
            // At first the writers hurry, so that a late quota finds operations under way.
            let pause = if nth < 100 { 1 } else { *rng.pick(&[0, 0, 1, 5, 150]) };
            sleep(Duration::from_millis(if is_stored { pause } else { 200 })).await;
        }
        calm(self.client.sync_all().await.map_err(|lost| lost.errno));
    }

    /// Writes and closes a new file. Removes it if it does not fit.
    pub async fn store(&mut self, name: &str, content: Vec<u8>) -> bool {
        let client = &self.client;
        let new =
            NewFile { mode: 0o644, flags: READ_WRITE, uid: self.owner.uid, gid: self.owner.gid };
        let Some((_, handle)) = allowed(client.create(self.dir, name.as_bytes(), new).await) else {
            return false;
        };
        let written = allowed(client.write(handle, 0, content.clone().into()).await);
        let is_stored = allowed(client.flush(handle).await).and(written).is_some();
        client.release(handle).await;
        self.files.push((name.to_owned(), content));
        is_stored || !self.remove(self.files.len() - 1).await
    }

    /// Returns whether there was such a file.
    pub async fn remove(&mut self, nth: usize) -> bool {
        if nth >= self.files.len() {
            return false;
        }
        calm(self.client.unlink(self.dir, self.files.remove(nth).0.as_bytes()).await);
        true
    }

    pub async fn verify(&self, reader: &Arc<Client>) {
        for (name, content) in &self.files {
            let file = InodeId(calm(reader.lookup(self.dir, name.as_bytes()).await).inode);
            let handle = calm(reader.open(file, READ_ONLY).await);
            if calm(reader.read(handle, 0, content.len() + 1).await).concat() != *content {
                violation(
                    Oracle::Durability,
                    format!("{name} was closed without an error, and lacks its bytes"),
                );
            }
            stats::count("files below a quota read");
            reader.release(handle).await;
        }
    }
}

/// O22: after a directory has moved into another one, the sums of that one and of the root are
/// those of the files.
async fn sums_follow(client: &Arc<Client>, all: &[Writer]) {
    calm(client.rename(ROOT, b"1", all[0].dir, b"moved", 0).await);
    sleep(Duration::from_secs(5)).await;
    for (dir, below, own) in [(all[0].dir, &all[..2], 0), (ROOT, all, 1)] {
        let files = || below.iter().flat_map(|writer| &writer.files);
        let bytes = files().map(|(_, content)| content.len()).sum::<usize>();
        let inodes = files().count() + below.len() + own;
        let found = calm(client.computed_xattr(dir, mooseng_core::posix::SUMS.as_bytes()).await);
        if !found.ends_with(format!(" {bytes} {inodes}").as_bytes()) {
            violation(
                Oracle::Quotas,
                format!("{dir} has the sums {found:?}, but {bytes} bytes in {inodes} inodes"),
            );
        }
    }
}
