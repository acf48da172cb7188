//! The simulator's own test, which uses no code of the library but `seam`. Clients send numbers to
//! servers. A server appends each number to a file, syncs it, and acknowledges it. All faults of
//! `world::inject` strike.
//!
//! Checked: after healing each acknowledged number is in its server's file (O3), and soon new
//! numbers are acknowledged (O7). Not checked: anything about MooseNG. With the planted bug
//! RECORD_ACKED_BEFORE_FSYNC a server acknowledges without a sync.

use mooseng_core::seam::{self, Mutex};
use mooseng_core::seam::{DiskFile, OpenMode};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::{NodeContext, NodeSpec, Options, Role, World};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

pub const SCENARIO: Scenario = Scenario {
    name: "toy_journal",
    about: "the simulator's own test: acknowledged numbers survive every fault",
    seeds: 20,
    limit: Duration::from_secs(120),
    must_count: &[
        stats::OPERATIONS,
        stats::FSYNCS,
        "fault: kill",
        "fault: power loss",
        "fault: blackout",
        "fault: pause",
        "fault: partition",
        "fault: one-way cut",
        "fault: isolation",
        "fault: lag",
        "fault: clock step",
        "fault: slow disk",
        "fault: lost sectors",
    ],
    run: |seed| Box::pin(run(seed)),
};

const SERVERS: u8 = 3;
const PORT: u16 = 7000;
/// Bytes of a record: a number, and its complement as a check.
const RECORD: usize = 16;

/// The acknowledged numbers of each server.
type Ledger = Arc<Mutex<BTreeMap<u8, BTreeSet<u64>>>>;

async fn run(seed: u64) {
    let world = World::new(Options { masters: 1, parity: 1, ..Options::draw(seed) });
    let ledger: Ledger = Arc::default();
    for server in 0..SERVERS {
        let name = format!("s{server}");
        let disk = SimDisk::new(&name, 1 << 20, seed);
        world.add_node(NodeSpec {
            name,
            role: Role::Chunkserver,
            ip: address(server),
            disks: vec![disk],
            start: Arc::new(|context| Box::pin(serve(context))),
        });
    }
    for client in 0..world.options.clients as u8 {
        let ledger = ledger.clone();
        world.add_node(NodeSpec {
            name: format!("c{client}"),
            role: Role::Client,
            ip: Ipv4Addr::new(10, 0, 1, client + 1),
            disks: vec![],
            start: Arc::new(move |context| Box::pin(ask(context, ledger.clone()))),
        });
    }
    seam::spawn(world.clone().supervise());
    let time = Duration::from_millis(world.options.chaos_ms);
    chaos(world.clone(), Budget::of(&world), time).await;
    _ = world.heal().await;
    progress_again(&ledger).await;
    world.count_disk_faults();
    check(&world, &ledger);
}

fn address(server: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, server + 1)
}

/// O7: waits until new numbers are acknowledged.
async fn progress_again(ledger: &Ledger) {
    let acked = || ledger.lock().values().map(BTreeSet::len).sum::<usize>();
    let before = acked();
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if acked() > before + 10 {
            return;
        }
    }
    stuck(Oracle::Availability, "no number was acknowledged within 10 s of healing");
}

/// O3: looks for the acknowledged numbers in the servers' files.
fn check(world: &World, ledger: &Ledger) {
    for (server, acked) in ledger.lock().iter() {
        let disk = &world.disks(&format!("s{server}"))[0];
        let bytes = disk.durable_read("journal").unwrap_or_default();
        let found: BTreeSet<u64> = numbers(&bytes).into_iter().collect();
        if let Some(lost) = acked.difference(&found).next() {
            violation(
                Oracle::Durability,
                format!("s{server} acknowledged {lost}, which is not in its file"),
            );
        }
    }
}

/// The numbers of all records up to the first one whose check is wrong.
fn numbers(bytes: &[u8]) -> Vec<u64> {
    let word = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
    let records =
        bytes.as_chunks::<RECORD>().0.iter().map(|record| (word(&record[..8]), word(&record[8..])));
    records.take_while(|(number, check)| *check == !number).map(|(number, _)| number).collect()
}

/// The process of a server.
async fn serve(context: NodeContext) {
    let disk = context.disks[0].clone();
    let file = disk.open("journal", OpenMode::Create).expect("open");
    disk.sync_dir("").expect("sync");
    let bytes = file.map(0, 1 << 20).expect("read");
    let length = Arc::new(Mutex::new(numbers(&bytes).len() * RECORD));
    // Cuts off a torn record, because records behind it would not be read.
    file.set_len(*length.lock() as u64).expect("cut");
    file.sync_data().expect("sync");
    mooseng_core::seam::settle().await;
    let listener = TcpListener::bind((context.ip, PORT)).await.expect("bind");
    while let Ok((stream, _)) = listener.accept().await {
        seam::spawn(answer(stream, file.clone(), length.clone()));
    }
}

/// Stores and acknowledges the numbers that come on one connection.
async fn answer(mut stream: TcpStream, file: Arc<dyn DiskFile>, length: Arc<Mutex<usize>>) {
    while let Ok(number) = stream.read_u64().await {
        let mut record = number.to_le_bytes().to_vec();
        record.extend_from_slice(&(!number).to_le_bytes());
        {
            let mut length = length.lock();
            if file.write_at(*length as u64, &record).is_err() {
                return;
            }
            *length += RECORD;
        }
        // Leaves time for a power loss between write and sync.
        tokio::time::sleep(Duration::from_millis(4)).await;
        if !mooseng_core::planted!(RECORD_ACKED_BEFORE_FSYNC) && file.sync_data().is_err() {
            return;
        }
        mooseng_core::seam::settle().await;
        let sent = stream.write_u64(number).await.is_ok() && stream.flush().await.is_ok();
        if !sent {
            return;
        }
    }
}

/// The process of a client: sends one number after the other.
async fn ask(context: NodeContext, ledger: Ledger) {
    // Makes the numbers of each client and each of its processes different.
    let tag = u64::from(context.ip.octets()[3]) << 48 | context.incarnation << 32;
    let server = |count: u64| (count % u64::from(SERVERS)) as u8;
    for count in 0..=u64::MAX {
        let to = server(count);
        let number = tag | count;
        if context.skips() {
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        }
        let call = tokio::time::timeout(Duration::from_millis(400), send(to, number));
        if call.await.is_ok_and(|sent| sent.is_ok()) {
            stats::count(stats::OPERATIONS);
            stats::count(stats::FSYNCS);
            ledger.lock().entry(to).or_default().insert(number);
        }
    }
}

/// Sends a number, and waits until the server has acknowledged it.
async fn send(server: u8, number: u64) -> std::io::Result<()> {
    let mut stream = TcpStream::connect((address(server), PORT)).await?;
    stream.write_u64(number).await?;
    stream.flush().await?;
    stream.read_u64().await?;
    Ok(())
}
