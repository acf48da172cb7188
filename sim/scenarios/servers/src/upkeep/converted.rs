//! Files go from two copies to 2+1, and then into a class of two copies that codes old data. One
//! mount holds them open, and another one keeps changing some of them. In some runs the cluster has
//! an identity, in some leaders fail.
//!
//! Checked: the bytes get each layout and keep the last; no call fails (O7); each file holds what
//! was written, also for a mount with old extents (O3); the mover changes no attribute; O6, O10.

use super::load::{self, Files, PATIENCE, bytes};
use super::{insist, status};
use mooseng_client::Client;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_namespace::tables::{Chunks, Dentries, Refs};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm, open};
use mooseng_sim_support::strikes::strike_leaders;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "converted",
    about: "files change their class and layout while programs hold, read and write them",
    seeds: 2,
    limit: Duration::from_secs(900),
    must_count: &["files read again", CONVERTED],
    run: |seed| Box::pin(run(seed)),
};

const CONVERTED: &str = "ms until files were converted";
const CODED: pb::Layout = pb::Layout { data: 2, parity: 1 };
const COPIES: pb::Layout = pb::Layout { data: 1, parity: 1 };
/// The age at which the second class codes its data.
const AGE: Duration = Duration::from_secs(20);

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .masters(3)
        .chunkservers(4)
        .clocks_off_ms(50)
        .patience(PATIENCE)
        .prepare();
    let Day { world, cluster, steps } = &day;
    super::form_with_movers(&day, seed).await;
    let after = Some(pb::Aging { ms: AGE.as_millis() as u64, layout: Some(CODED) });
    for (name, layout, after) in [("coded", CODED, None), ("aging", COPIES, after)] {
        let name = name.to_owned();
        let layout = Some(layout);
        insist(
            &day,
            Call::CreateClass(pb::CreateClassRequest {
                name,
                layout,
                after,
                policy: None,
                ..Default::default()
            }),
        )
        .await;
    }
    let model = load::start(&day);
    let holder = day.program(2, holds);
    steps.wait_for(1).await;
    strike_leaders(&day, seed % 3, &mut world.rng("strikes"), |_| {}).await;
    is_converted(&day, 1, CODED).await;
    steps.reach(2);
    steps.wait_for(3).await;
    let files = model.lock().await;
    is_converted(&day, 2, CODED).await;
    // The holder asks for the same class again.
    steps.reach(4);
    steps.wait_for(5).await;
    for _ in 0..8 {
        sleep(Duration::from_secs(1)).await;
        has_layout(&day, 2, CODED)
            .unwrap_or_else(|why| violation(Oracle::Availability, format!("again {why}")));
    }
    steps.reach(6);
    holder.ends(PATIENCE, "the holder does not finish").await;
    let written = files.clone();
    load::with_mount(&day, async move |client| load::verify(&client, &written, &[]).await).await;
    sleep(AGE * 2).await;
    let waiting = status(&day).await.upkeep.unwrap_or_default();
    if waiting.moving_bytes > 0 {
        violation(Oracle::Availability, format!("bytes still wait: {waiting:?}"));
    }
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// Writes files and keeps them open. Asks for each class, and reads them when the scenario has seen
/// them converted.
async fn holds(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let mut rng = machine.rng("held");
    let mut files = Files::new();
    for number in 0..20 {
        // The first file has more chunks than a read has attempts.
        let len = if number == 0 { 5 << 20 } else { 600 + rng.index(40_000) };
        load::write(&client, &mut files, &format!("held{number}"), 0, bytes(&mut rng, len)).await;
    }
    let mut held = Vec::new();
    for (name, content) in &files {
        let attr = calm(client.lookup(ROOT, name.as_bytes()).await);
        held.push((attr, open(&client, name, READ_WRITE).await, content));
    }
    for (class, step) in [(1, 1), (2, 3), (2, 5)] {
        for (attr, ..) in &mut held {
            calm(client.convert(InodeId(attr.inode), class).await);
            *attr = pb::Attr {
                mtime_ns: attr.mtime_ns,
                ..calm(client.getattr_now(InodeId(attr.inode)).await)
            };
        }
        for number in 0..10 {
            // The other mount may remove the file at any time.
            if let Ok(attr) = client.lookup(ROOT, format!("f{number}").as_bytes()).await {
                let _ = client.convert(InodeId(attr.inode), class).await;
            }
        }
        machine.steps.reach(step);
        machine.steps.wait_for(step + 1).await;
        // The old chunks are deleted meanwhile.
        sleep(Duration::from_secs(2)).await;
        for (attr, handle, content) in &held {
            let restarts = || {
                mooseng_core::marks::hits().get("extents were out of date").copied().unwrap_or(0)
            };
            let before = restarts();
            let read = calm(client.read(*handle, 0, content.len()).await).concat();
            if restarts() > before + 8 {
                violation(
                    Oracle::Availability,
                    format!("one read begins {} times anew", restarts() - before),
                );
            }
            let now = calm(client.getattr_now(InodeId(attr.inode)).await);
            if read != **content || now != *attr {
                violation(
                    Oracle::Durability,
                    format!("{attr:?} is {now:?} after its conversion, or has other bytes"),
                );
            }
            stats::count("files read again");
        }
    }
    client
}

async fn is_converted(day: &Day, class: u32, layout: pb::Layout) {
    within(CONVERTED, Duration::from_secs(90), trace::now_ns(), || has_layout(day, class, layout))
        .await;
}

/// Whether all bytes of the held files are in chunks of this class, and have this layout. Two
/// stripes may stay copies.
fn has_layout(day: &Day, class: u32, layout: pb::Layout) -> Result<(), String> {
    let view = day.cluster.leader_view(&day.world)?;
    let names = view.range::<Dentries>(&(ROOT, b"held".to_vec()), None).flatten();
    let held: BTreeSet<u64> = names.map(|(_, entry)| entry.inode).collect();
    let mut others = 0;
    for ((id, _, inode, _), row) in view.range::<Refs>(&Default::default(), None).flatten() {
        let chunk = view.get::<Chunks>(&id).expect("tables").unwrap_or_default();
        if held.contains(&inode.get()) {
            if chunk.class != class {
                return Err(format!("{inode} has bytes in {id} of class {}", chunk.class));
            }
            others += if chunk.layout == Some(layout) { 0 } else { row.len };
        }
    }
    if others <= 256 << 10 { Ok(()) } else { Err(format!("{others} bytes have another layout")) }
}
