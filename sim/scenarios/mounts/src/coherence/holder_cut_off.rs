//! A mount holds a directory, and is cut off from the masters or the chunkservers just when it has
//! answered early. Random faults (`leases`) seldom strike within these few milliseconds. Each
//! function below tells one such story.
//!
//! Checked: calls do not wait in a directory that only this mount uses (O7). The mount loses only a
//! suffix of its calls (O14), and nothing that fsync has confirmed or another mount must see (O3).
//! Without the leader the mount soon stops acting as the holder (O16). Not checked: the kernel's
//! caches; several faults at once.

use futures_util::future::join;
use mooseng_client::{Client, Handle, NewFile, NewNode};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::Limits;
use mooseng_core::pb::FileKind;
use mooseng_sim_support::admin_calls::without_resumption;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{FILE_BYTES, READ_ONLY, READ_WRITE, calm, names, written};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{Role, World};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const SCENARIO: Scenario = Scenario {
    name: "holder_cut_off",
    about: "a mount is cut off just when it has answered before the masters",
    seeds: 4,
    limit: Duration::from_secs(400),
    must_count: &["calls answered without the network", "stories of holders"],
    run: |seed| Box::pin(run(seed)),
};

/// Long enough for a call to the masters, and far shorter than a mount relies on its leases.
const MOMENT: Duration = Duration::from_millis(100);
/// A mount relies on its leases for 2 s (invariant G3), by a clock that may be slow.
const LEASE_OVER: Duration = Duration::from_millis(2_300);
/// Within this time lost calls are repeated, and a living holder has given back what another mount
/// wants.
const GIVEN_BACK: Duration = Duration::from_secs(14);
/// A mount gives up a rename whose data it cannot store for a minute.
const GIVEN_UP: Duration = Duration::from_secs(70);
const DIRECTORY: NewNode =
    NewNode { kind: FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };

async fn run(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    let program = day.program(1, |mut machine| async move {
        let limits = Limits { inodes_held_max: 1_000, ..(*machine.config.limits).clone() };
        machine.config.limits = Arc::new(limits);
        fsync_waits_for_names(Holder::new(&machine, "synced").await).await;
        only_the_end_is_lost(Holder::new(&machine, "lost").await).await;
        a_name_never_comes_before_its_data(Holder::new(&machine, "renamed").await).await;
        another_mount_waits_for_the_data(Holder::new(&machine, "closed").await).await;
        a_lost_recall_is_repeated(Holder::new(&machine, "recalled").await).await;
        the_next_descriptor_reports_a_loss(Holder::new(&machine, "reported").await).await;
        a_rename_without_data_is_given_up(Holder::new(&machine, "given up").await).await;
    });
    without_resumption(&day, program.ends(Duration::from_secs(280), "the stories do not end"))
        .await;
    day.cluster.converge(&day.world).await;
}

async fn fsync_waits_for_names(holder: Holder) {
    let file = holder.write("file").await;
    calm(holder.client.fsync(file, false).await);
    holder.cut(Role::Master);
    at_once(holder.client.mkdir(holder.dir, b"new", DIRECTORY)).await;
    if timeout(MOMENT, holder.client.fsync(file, false)).await.is_ok() {
        violation(
            Oracle::Durability,
            "fsync returns although an earlier mkdir has not reached the masters",
        );
    }
    holder.world.no_holes();
}

async fn only_the_end_is_lost(holder: Holder) {
    let Holder { client, dir, .. } = &holder;
    let files = names(4);
    for name in &files {
        holder.write_durably(name).await;
    }
    holder.cut(Role::Master);
    // The first unlink is sent and lost. The others queue behind it, as does the setxattr, which
    // gets no early answer.
    for name in &files {
        at_once(client.unlink(*dir, name.as_bytes())).await;
        sleep(MOMENT).await;
    }
    let meanwhile = async {
        sleep(LEASE_OVER).await;
        if timeout(MOMENT, client.mkdir(*dir, b"late", DIRECTORY)).await.is_ok() {
            violation(
                Oracle::ExclusiveLeases,
                "a mount acts as the holder long after it has heard the leader",
            );
        }
        holder.loses_its_session().await;
    };
    _ = join(client.setxattr(ROOT, b"user.last", b"done", 0), meanwhile).await;
    let mut applied = Vec::new();
    for name in &files {
        applied.push(holder.other.lookup(*dir, name.as_bytes()).await == Err(Errno::ENOENT));
    }
    applied.push(holder.other.getxattr(ROOT, b"user.last").await.is_ok());
    if applied.windows(2).any(|pair| pair == [false, true]) {
        violation(
            Oracle::EarlyAnswers,
            format!("a call was applied after an earlier one was lost: {applied:?}"),
        );
    }
}

async fn a_name_never_comes_before_its_data(holder: Holder) {
    holder.write_durably("old").await;
    holder.cut(Role::Chunkserver);
    holder.close(holder.write("new").await).await;
    at_once(holder.client.rename(holder.dir, b"new", holder.dir, b"old", 0)).await;
    sleep(MOMENT).await;
    holder.cut(Role::Master);
    holder.loses_its_session().await;
    holder.is_read_elsewhere("old").await;
}

async fn another_mount_waits_for_the_data(holder: Holder) {
    holder.cut(Role::Chunkserver);
    holder.close(holder.write("file").await).await;
    join(holder.is_read_elsewhere("file"), holder.heals_soon()).await;
}

async fn a_lost_recall_is_repeated(holder: Holder) {
    holder.write_durably("file").await;
    holder.world.hole(&holder.world.names(Role::Master), &["c1".to_owned()]);
    join(holder.is_read_elsewhere("file"), holder.heals_soon()).await;
}

/// O11: the descriptor that wrote the lost bytes is closed, so the next one reports the loss, and
/// only that one.
async fn the_next_descriptor_reports_a_loss(holder: Holder) {
    holder.cut(Role::Chunkserver);
    holder.close(holder.write("file").await).await;
    calm(holder.client.fsync_dir(holder.dir).await);
    holder.cut(Role::Master);
    holder.loses_its_session().await;
    let inode = InodeId(calm(holder.client.lookup(holder.dir, b"file").await).inode);
    for expected in [Err(Errno::EIO), Ok(())] {
        let file = calm(holder.client.open(inode, READ_WRITE).await);
        let synced = holder.client.fsync(file, false).await;
        if synced != expected {
            violation(
                Oracle::ErrorReporting,
                format!("fsync after a loss gives {synced:?}, not {expected:?}"),
            );
        }
        holder.client.release(file).await;
    }
}

/// The rename holds up the stream, and with it the directory that another mount wants. The mount
/// must give the rename up before the masters end its session. The file stays open, because a
/// closed one is given up for other reasons.
async fn a_rename_without_data_is_given_up(holder: Holder) {
    let Holder { client, dir, other, .. } = &holder;
    holder.cut(Role::Chunkserver);
    holder.write("new").await;
    at_once(client.rename(*dir, b"new", *dir, b"old", 0)).await;
    let found = timeout(GIVEN_UP, other.lookup(*dir, b"old")).await;
    if found != Ok(Err(Errno::ENOENT)) || client.stats().sessions_lost > 0 {
        violation(
            Oracle::Availability,
            format!("a rename has no data for {GIVEN_UP:?}; a lookup gives {found:?}"),
        );
    }
    if client.fsync_dir(*dir).await != Err(Errno::EIO) {
        violation(
            Oracle::ErrorReporting,
            "fsync of a directory does not report a rename that was given up",
        );
    }
    holder.world.no_holes();
}

/// O7: the call must return within `MOMENT`, because it needs neither masters nor chunkservers.
async fn at_once<T>(call: impl Future<Output = Result<T, Errno>>) -> T {
    let Ok(done) = timeout(MOMENT, call).await else {
        violation(Oracle::Availability, "a call waits in a directory that only its mount uses");
    };
    stats::count("calls answered without the network");
    calm(done)
}

/// A mount that holds a directory, and another mount on the same machine.
struct Holder {
    world: Arc<World>,
    client: Arc<Client>,
    dir: InodeId,
    other: Arc<Client>,
}

impl Holder {
    async fn new(machine: &Machine, name: &str) -> Holder {
        stats::count("stories of holders");
        let client = machine.mount().await;
        let other = machine.mount().await;
        client.set_sync_close(false);
        // The leader must first allow early answers.
        sleep(Duration::from_millis(machine.rng(name).range(2_000, 3_000))).await;
        let dir = InodeId(calm(client.mkdir(ROOT, name.as_bytes(), DIRECTORY).await).inode);
        Holder { world: machine.world(), client, dir, other }
    }

    async fn write(&self, name: &str) -> Handle {
        let new = NewFile { mode: 0o644, flags: READ_WRITE, ..NewFile::default() };
        let (_, file) = calm(self.client.create(self.dir, name.as_bytes(), new).await);
        calm(self.client.write(file, 0, written(name).into()).await);
        file
    }

    async fn write_durably(&self, name: &str) {
        let file = self.write(name).await;
        calm(self.client.fsync(file, false).await);
        self.close(file).await;
    }

    async fn close(&self, file: Handle) {
        at_once(self.client.flush(file)).await;
        self.client.release(file).await;
    }

    /// Drops all frames between the mounts' machine and the machines of this role.
    fn cut(&self, role: Role) {
        let here = ["c1".to_owned()];
        let there = self.world.names(role);
        self.world.hole(&here, &there);
        self.world.hole(&there, &here);
    }

    async fn heals_soon(&self) {
        sleep(MOMENT * 2).await;
        self.world.no_holes();
    }

    /// The cut lasts until the masters have ended the session. Returns when the mount has another
    /// one.
    async fn loses_its_session(&self) {
        sleep(self.world.limits().session_ttl + Duration::from_secs(2)).await;
        self.world.no_holes();
        while self.client.stats().sessions == 1 {
            sleep(MOMENT).await;
        }
        sleep(MOMENT).await;
    }

    /// O3: the other mount finds what was written under this name.
    async fn is_read_elsewhere(&self, name: &str) {
        let read = async {
            let attr = self.other.lookup(self.dir, name.as_bytes()).await?;
            let file = self.other.open(InodeId(attr.inode), READ_ONLY).await?;
            self.other.read(file, 0, FILE_BYTES).await
        };
        let Ok(found) = timeout(GIVEN_BACK, read).await else {
            violation(
                Oracle::Availability,
                format!("another mount still waits for {name} after {GIVEN_BACK:?}"),
            );
        };
        if calm(found).concat() != written(name) {
            violation(
                Oracle::Durability,
                format!("{name} does not hold what was written and closed"),
            );
        }
    }
}
