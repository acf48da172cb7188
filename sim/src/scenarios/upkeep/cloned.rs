//! Two mounts take turns to write, truncate, clone and punch a few files, while the mover converts some of them and compacts
//! their chunks. In some runs the cluster has an identity, in some leaders fail.
//!
//! Checked: each file holds what the model says, on the mount that has changed it and on the other (O3); no call fails (O7);
//! each file's bytes end up in its own class; nothing is left when all files are removed (O6); O10.

use super::insist;
use super::load::{self, Files, PATIENCE, bytes};
use crate::failure::violation;
use crate::harness::Scenario;
use crate::oracles::chunks;
use crate::oracles::liveness::within;
use crate::rng::Rng;
use crate::scenarios::support::calm_day::{CalmDay, Day, Machine};
use crate::scenarios::support::files::{calm, create};
use crate::scenarios::support::strikes::strike_leaders;
use crate::{stats, trace};
use mooseng::client::{Client, Handle, SetAttr};
use mooseng::errno::Errno;
use mooseng::ids::{InodeId, ROOT};
use mooseng::namespace::tables::{Chunks, Inodes, Refs};
use mooseng::pb::{self, admin_call::Call};
use mooseng::tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "cloned",
    about: "files share bytes and get holes, while the mover converts some of them",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &["files read again", SHARED],
    run: |seed| Box::pin(run(seed)),
};

const SHARED: &str = "bytes cloned";
const NAMES: u64 = 5;
const FILE_BYTES_MAX: usize = 120_000;
const CHANGES: usize = 120;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(4).shares(true);
    let day = day.clocks_off_ms(50).patience(PATIENCE).prepare();
    let Day { world, cluster, steps } = &day;
    super::form_with_movers(&day, seed).await;
    let (name, layout) = ("three".to_owned(), Some(pb::Layout { data: 1, parity: 2 }));
    insist(&day, Call::CreateClass(pb::CreateClassRequest { name, layout, ..Default::default() }))
        .await;
    let program = day.program(1, changes);
    strike_leaders(&day, seed % 3, &mut world.rng("strikes"), |_| {}).await;
    steps.wait_for(1).await;
    let patience = Duration::from_secs(90);
    within("ms until clones had their classes", patience, trace::now_ns(), || in_classes(&day))
        .await;
    // The old chunks are deleted meanwhile.
    sleep(Duration::from_secs(3)).await;
    steps.reach(2);
    program.ends(PATIENCE, "the files are not read and removed").await;
    within("ms until clones were freed", patience, trace::now_ns(), || {
        let left = cluster.leader_view(world)?.range::<Chunks>(&Default::default(), None).count();
        if left == 0 { Ok(()) } else { Err(format!("{left} chunks are left")) }
    })
    .await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// Whether each file has bytes only in chunks of its class.
fn in_classes(day: &Day) -> Result<(), String> {
    let view = day.cluster.leader_view(&day.world)?;
    for ((id, _, inode, _), _) in view.range::<Refs>(&Default::default(), None).flatten() {
        let has = view.get::<Chunks>(&id).expect("tables").unwrap_or_default().class;
        let attr = view.get::<Inodes>(&inode).expect("tables").unwrap_or_default().attr;
        if attr.is_some_and(|attr| attr.class != has) {
            return Err(format!("{inode} has bytes in {id} of class {has}"));
        }
    }
    Ok(())
}

async fn changes(machine: Machine) {
    let mounts = [machine.mount().await, machine.mount().await];
    let (mut rng, mut files, mut turn) = (machine.rng("clones"), Files::new(), 0);
    for nth in 0..CHANGES {
        turn ^= usize::from(rng.chance(1, 4));
        // Files that share bytes first, and get different classes later, must be told apart by the mover.
        change(&mounts[turn], &mut files, &mut rng, nth >= CHANGES / 2).await;
        if rng.chance(1, 10) {
            load::verify(&mounts[turn ^ 1], &files, &[]).await;
        }
        sleep(Duration::from_millis(rng.below(200))).await;
    }
    machine.steps.reach(1);
    machine.steps.wait_for(2).await;
    // The remaining files must keep the bytes that they have shared with a removed one.
    while let Some((name, _)) = files.pop_first() {
        calm(mounts[0].unlink(ROOT, name.as_bytes()).await);
        sleep(Duration::from_secs(2)).await;
        let reader = machine.mount().await;
        load::verify(&reader, &files, &[]).await;
        calm(reader.shutdown().await);
    }
    for client in mounts {
        calm(client.shutdown().await);
    }
}

/// An open file, and what it must hold.
struct Open<'a> {
    client: &'a Client,
    id: InodeId,
    handle: Handle,
    content: Vec<u8>,
}

impl Open<'_> {
    fn put(&mut self, at: usize, data: &[u8]) {
        if !data.is_empty() {
            self.content.resize(self.content.len().max(at + data.len()), 0);
            self.content[at..at + data.len()].copy_from_slice(data);
        }
    }

    async fn write(&mut self, at: usize, data: Vec<u8>) {
        self.put(at, &data);
        calm(self.client.write(self.handle, at as u64, data.into()).await);
    }

    /// A range that begins in the file or a little behind it.
    fn range(&self, rng: &mut Rng) -> (usize, usize) {
        let at = rng.index(self.content.len() + 5_000).min(FILE_BYTES_MAX - 1);
        let most = *rng.pick(&[300, 9_000, FILE_BYTES_MAX]);
        (at, 1 + rng.index(most.min(FILE_BYTES_MAX - at)))
    }

    async fn check(&self) {
        let read = calm(self.client.read(self.handle, 0, FILE_BYTES_MAX).await).concat();
        if read != self.content {
            let (has, wants) = (read.len(), self.content.len());
            violation("O3", format!("{} has {has} bytes, and should have {wants} others", self.id));
        }
    }
}

/// Changes one file, perhaps with the bytes of another one. Both may have dirty bytes and cached extents at that moment.
async fn change(client: &Arc<Client>, files: &mut Files, rng: &mut Rng, converts: bool) {
    let first = rng.below(NAMES);
    let names = [first, (first + rng.range(1, NAMES)) % NAMES].map(|nth| format!("f{nth}"));
    let mut both = Vec::new();
    for name in &names {
        let (attr, handle) = create(client, name).await;
        let content = files.remove(name).unwrap_or_default();
        let mut file = Open { client, id: InodeId(attr.inode), handle, content };
        file.check().await;
        if rng.chance(1, 2) {
            let (at, len) = file.range(rng);
            file.write(at, bytes(rng, len)).await;
        }
        both.push(file);
    }
    let [target, source] = &mut both[..] else { unreachable!("there are two names") };
    let (at, len) = target.range(rng);
    match rng.below(12) {
        0 => {
            let set = SetAttr { size: Some(at as u64), ..SetAttr::default() };
            calm(client.setattr(target.id, set).await);
            target.content.resize(at, 0);
        }
        1 if converts => calm(client.convert(target.id, rng.below(2) as u32).await),
        2..=4 => punch(target, (at, len), rng.chance(1, 2)).await,
        5 => {
            let from = (target.handle, target.range(rng).0);
            share((from, &target.content.clone()), target, (at, len)).await;
        }
        _ => {
            let from = (source.handle, source.range(rng).0);
            share((from, &source.content), target, (at, len)).await;
        }
    }
    for (name, file) in names.into_iter().zip(both) {
        file.check().await;
        calm(client.fsync(file.handle, false).await);
        client.release(file.handle).await;
        files.insert(name, file.content);
    }
    stats::count(stats::OPERATIONS);
}

async fn punch(file: &mut Open<'_>, (at, len): (usize, usize), keep_size: bool) {
    calm(file.client.punch(file.handle, (at as u64, len as u64), keep_size, false).await);
    let len = if keep_size { len.min(file.content.len().saturating_sub(at)) } else { len };
    file.put(at, &vec![0; len]);
}

/// Clones as far as the masters do, and copies the rest as the kernel would.
async fn share(
    ((handle, from), content): ((Handle, usize), &[u8]),
    target: &mut Open<'_>,
    (at, len): (usize, usize),
) {
    let data = &content[from.min(content.len())..(from + len).min(content.len())];
    let (source, to) = ((handle, from as u64), (target.handle, at as u64));
    let cloned = target.client.clone_range(source, to, len as u64, false).await;
    let done = match cloned {
        Err(Errno::EINVAL) if handle == target.handle && at.abs_diff(from) < data.len() => return,
        Err(Errno::EXDEV) => 0,
        other => calm(other) as usize,
    };
    if done > data.len() {
        violation("O3", format!("a clone of {} bytes has covered {done}", data.len()));
    }
    stats::add(SHARED, done as u64);
    target.put(at, &data[..done]);
    if done < data.len() {
        stats::count("clones refused");
        target.write(at + done, data[done..].to_vec()).await;
    }
}
