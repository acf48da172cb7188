//! A program that keeps changing files, and knows what each must hold.

use mooseng_client::{Client, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_sim_support::calm_day::{Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, open};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The content of each file in the root directory.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// The files as they are committed while no change is under way. The scenario stops the program by
/// taking the lock.
pub(super) type Model = Arc<tokio::sync::Mutex<Files>>;

pub(super) const PATIENCE: Duration = Duration::from_secs(240);
const NAMES: u64 = 10;

/// Bytes that differ from block to block.
pub(super) fn bytes(rng: &mut Rng, len: usize) -> Vec<u8> {
    let first = rng.below(1 << 16) as usize;
    (0..len).map(|at| (first + at + at / 251 + at / BLOCK_BYTES * (first >> 8)) as u8).collect()
}

/// Writes into a file, and syncs it.
pub(super) async fn write(
    client: &Arc<Client>,
    files: &mut Files,
    name: &str,
    at: usize,
    data: Vec<u8>,
) {
    let content = files.entry(name.to_owned()).or_default();
    let (_, handle) = create(client, name).await;
    content.resize(content.len().max(at + data.len()), 0);
    content[at..at + data.len()].copy_from_slice(&data);
    calm(client.write(handle, at as u64, data.into()).await);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
}

/// Writes, overwrites, truncates or removes a file, durably.
pub(super) async fn change(client: &Arc<Client>, files: &mut Files, rng: &mut Rng) {
    let name = format!("f{}", rng.below(NAMES));
    let length = files.get(&name).map(Vec::len);
    match (length, rng.below(8)) {
        (Some(_), 0) => {
            files.remove(&name);
            calm(client.unlink(ROOT, name.as_bytes()).await);
            calm(client.fsync_dir(ROOT).await);
        }
        (Some(length), 1) => {
            let ino = InodeId(calm(client.lookup(ROOT, name.as_bytes()).await).inode);
            let size = Some(length as u64 / 2);
            calm(client.setattr(ino, SetAttr { size, ..SetAttr::default() }).await);
            calm(client.fsync_dir(ROOT).await);
            files.entry(name).and_modify(|content| content.truncate(length / 2));
        }
        (length, _) => {
            let most = if length.is_none() { 300_000 } else { *rng.pick(&[300, 9_000, 60_000]) };
            let at = rng.index(length.unwrap_or(0) + 1);
            let len = 1 + rng.index(most);
            write(client, files, &name, at, bytes(rng, len)).await;
        }
    }
    stats::count(stats::OPERATIONS);
}

/// Changes files on the first client machine until the model is locked for good.
pub(super) fn start(day: &Day) -> Model {
    let model = Model::default();
    let shared = model.clone();
    day.program(1, move |machine: Machine| {
        let model = shared.clone();
        async move {
            let client = machine.mount().await;
            let mut rng = machine.rng("load");
            loop {
                change(&client, &mut *model.lock().await, &mut rng).await;
                tokio::time::sleep(Duration::from_millis(rng.range(50, 300))).await;
            }
        }
    });
    model
}

/// O3: each file holds what it should, but those that are `lost` give EIO.
pub(super) async fn verify(client: &Arc<Client>, files: &Files, lost: &[String]) {
    for (name, content) in files {
        let handle = open(client, name, READ_ONLY).await;
        let read = client.read(handle, 0, content.len() + 1).await.map(|parts| parts.concat());
        let wanted = if lost.contains(name) { Err(&Errno::EIO) } else { Ok(content) };
        if read.as_ref() != wanted {
            let read = read.map(|it| it.len());
            let wanted = wanted.map(Vec::len);
            violation(
                Oracle::Durability,
                format!("{name} gives {read:?}, and should give other bytes or {wanted:?}"),
            );
        }
        stats::count(if lost.contains(name) { "files lost as listed" } else { "files read again" });
        client.release(handle).await;
    }
}

/// Mounts on a new machine, does something, and unmounts.
pub(crate) async fn with_mount(
    day: &Day,
    work: impl AsyncFn(Arc<Client>) + Clone + Send + Sync + 'static,
) {
    let number = 10 + day.world.names(mooseng_sim_world::world::Role::Client).len() as u32;
    let program = move |machine: Machine| {
        let work = work.clone();
        async move {
            let client = machine.mount().await;
            work(client.clone()).await;
            calm(client.shutdown().await);
        }
    };
    day.program(number, program).ends(PATIENCE, "a mount does not finish").await;
}
