//! One mount has files open that another mount changes, syncs and removes. The first mount opens
//! them once more, by the names that its kernel has cached.
//!
//! Checked: O3 (close-to-open: open(2) shows what was synced before, or fails because the file is
//! gone). Not checked: crashes; reads through descriptors that were open before.

use mooseng_client::{Attempt, Client};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, try_create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};

pub const SCENARIO: Scenario = Scenario {
    name: "removed_elsewhere",
    about: "one mount opens a file once more that another has changed or removed",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["files opened once more", "of them gone"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: u64 = 12;
const BYTES: usize = 6000;

/// A file that the writer has changed or removed.
struct Changed {
    name: String,
    removed: bool,
}

/// The writer announces each change to the reader, and waits until the reader has seen it.
/// Receivers are shared, because the function that starts a program may be called more than once.
#[derive(Clone)]
struct Channels {
    changed_tx: mpsc::Sender<Changed>,
    changed_rx: Arc<Mutex<mpsc::Receiver<Changed>>>,
    seen_tx: mpsc::Sender<()>,
    seen_rx: Arc<Mutex<mpsc::Receiver<()>>>,
}

impl Channels {
    fn new() -> Channels {
        let (changed_tx, changed_rx) = mpsc::channel(1);
        let (seen_tx, seen_rx) = mpsc::channel(1);
        let changed_rx = Mutex::new(changed_rx);
        let seen_rx = Mutex::new(seen_rx);
        let changed_rx = Arc::new(changed_rx);
        let seen_rx = Arc::new(seen_rx);
        Channels { changed_tx, changed_rx, seen_tx, seen_rx }
    }
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clients(2).drawn_limits().begin().await;
    let channels = Channels::new();
    let others = channels.clone();
    let writer = day.program(1, move |machine| writes(machine, channels.clone()));
    day.program(2, move |machine| reads(machine, others.clone()));
    writer.ends(Duration::from_secs(120), "the files are not written and read").await;
}

async fn writes(machine: Machine, channels: Channels) -> Arc<Client> {
    let client = machine.mount().await;
    let mut rng = machine.rng("writer");
    // By then the masters have raised the apply rules to those under which removed files linger.
    tokio::time::sleep(Duration::from_secs(3)).await;
    for number in 0..FILES {
        let removes = rng.chance(2, 3);
        if let Err(errno) = write(&client, number, removes, &channels).await {
            violation(Oracle::Availability, format!("writing file {number} ends in {errno:?}"));
        }
    }
    client
}

/// Writes two versions of a file, and removes it after the second one if `removes` is set. The
/// reader opens the file after each version.
async fn write(
    client: &Arc<Client>,
    number: u64,
    removes: bool,
    channels: &Channels,
) -> Result<(), Errno> {
    let name = format!("{number}");
    let (_, handle) = try_create(client, &name).await?;
    for version in [1, 2] {
        client.write(handle, 0, vec![version; BYTES].into()).await?;
        client.fsync(handle, false).await?;
        let removed = version == 2 && removes;
        if removed {
            client.unlink(ROOT, name.as_bytes()).await?;
            client.release(handle).await;
        }
        let _ = channels.changed_tx.send(Changed { name: name.clone(), removed }).await;
        channels.seen_rx.lock().await.recv().await;
    }
    if !removes {
        client.release(handle).await;
    }
    Ok(())
}

async fn reads(machine: Machine, channels: Channels) {
    let client = machine.mount().await;
    let mut changed = channels.changed_rx.lock().await;
    while let Some(Changed { name, .. }) = changed.recv().await {
        read(&client, &name, &mut changed, &channels.seen_tx).await;
    }
}

/// Opens and reads the first version of a file. Opens the file once more after the second version
/// or the removal.
async fn read(
    client: &Arc<Client>,
    name: &str,
    changed: &mut mpsc::Receiver<Changed>,
    seen: &mpsc::Sender<()>,
) {
    // From here on the kernel has cached the name.
    let inode = InodeId(calm(client.lookup_now(ROOT, name.as_bytes()).await).inode);
    let held = client.open(inode, READ_ONLY).await;
    if let Ok(held) = held {
        let _ = client.read(held, 0, BYTES).await;
    }
    let _ = seen.send(()).await;
    let removed = changed.recv().await.is_some_and(|second| second.removed);
    stats::count("files opened once more");
    match client.open_by_path(inode, READ_ONLY, Attempt::First).await {
        Ok(_) if removed => {
            violation(Oracle::Durability, format!("{inode} was removed, but open succeeds"))
        }
        Ok(again) => {
            let found = client.read(again, 0, BYTES).await.map(|pieces| pieces.concat());
            if found.as_ref().is_ok_and(|bytes| bytes.iter().any(|byte| *byte != 2)) {
                violation(
                    Oracle::Durability,
                    format!("{inode} shows its first version after the second one was synced"),
                );
            }
            client.release(again).await;
        }
        Err(Errno::ESTALE | Errno::ENOENT) => stats::count("of them gone"),
        Err(errno) => violation(Oracle::Availability, format!("opening {inode} ends in {errno:?}")),
    }
    if let Ok(held) = held {
        client.release(held).await;
    }
    let _ = seen.send(()).await;
}
