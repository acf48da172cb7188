//! Three hosts, each with a master, a chunkserver and a mount, are shut down together while their programs
//! go on writing for a while. A fourth mount has just closed files, and loses its power afterwards. Later the
//! hosts boot in any order, and minutes apart.
//!
//! Checked: every unmount succeeds, and the hosts are off within a minute (O7). No closed file is lost (O3).
//! No chunkserver is declared dead (O6). Not checked: other faults during the shutdown.

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::pb::ServerState;
use mooseng_core::seam::{self, Mutex};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create, filled, read_long};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::newcomers::Identified;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const SCENARIO: Scenario = Scenario {
    name: "power_off",
    about: "all hosts are shut down together, and boot in any order",
    seeds: 6,
    limit: Duration::from_secs(3600),
    must_count: &[FILES_READ],
    run: |seed| Box::pin(run(seed)),
};

const FILES_READ: &str = "files read after a power-off";
const HOSTS: [u32; 3] = [1, 2, 3];
const BYSTANDER: u32 = 4;
const READER: u32 = 5;
const FILE_BYTES: usize = 20_000;
const SHUTDOWN: u8 = 1;

/// The names of the files that programs have closed.
type Closed = Arc<Mutex<Vec<String>>>;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(3).copies(2).production_limits().prepare();
    if seed.is_multiple_of(2) {
        Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    }
    day.form().await;

    let closed = Closed::default();
    let of_bystander = closed.clone();
    let bystander = day.program(BYSTANDER, move |machine| stand_by(machine, of_bystander.clone()));
    let hosts = HOSTS.map(|host| {
        let closed = closed.clone();
        (host, day.program(host, move |machine| work(machine, closed.clone())))
    });
    sleep(Duration::from_secs(5)).await;
    day.steps.reach(SHUTDOWN);
    bystander.ends(Duration::from_secs(10), "the bystander does not end").await;

    let shutdowns = hosts.map(async |(host, program)| {
        program.ends(Duration::from_secs(60), "a mount does not unmount").await;
        join_all([format!("m{host}"), format!("s{host}")].map(|name| power_off(&day, name))).await;
    });
    if timeout(Duration::from_secs(60), join_all(shutdowns)).await.is_err() {
        violation(Oracle::Availability, "the hosts are not off within a minute".to_owned());
    }
    day.world.kill(&format!("c{BYSTANDER}"));

    power_on(&day).await;
    let reader = day.program(READER, move |machine| {
        let names = closed.lock().clone();
        async move {
            let client = machine.mount().await;
            for name in names {
                read_long(&client, &name, FILE_BYTES).await;
                stats::count(FILES_READ);
            }
        }
    });
    reader.ends(Duration::from_secs(300), "the files cannot be read").await;
}

async fn power_off(day: &Day, name: String) {
    day.cluster.power.press(&name).await;
    day.world.kill(&name);
}

/// The last host comes long after `server_dead`.
async fn power_on(day: &Day) {
    let mut rng = day.world.rng("power");
    let mut hosts = HOSTS.to_vec();
    hosts.rotate_left(rng.index(HOSTS.len()));
    for host in hosts {
        sleep(Duration::from_secs(rng.range(100, 300))).await;
        if day.cluster.leader(&day.world).is_some() {
            let servers = super::status(day).await.servers;
            if let Some(dead) = servers.iter().find(|it| it.state() == ServerState::Dead) {
                violation(Oracle::Redundancy, format!("s{} is declared dead", dead.server));
            }
        }
        day.restart(&[format!("m{host}"), format!("s{host}")]).await;
    }
}

/// Writes and closes a file without a sync.
async fn put(client: &Arc<Client>, name: String, closed: &Closed) {
    let (_, handle) = create(client, &name).await;
    let content = filled(&name, FILE_BYTES);
    calm(client.write(handle, 0, content.into()).await);
    calm(client.flush(handle).await);
    client.release(handle).await;
    closed.lock().push(name);
}

/// A service that needs a while to stop, and then the unmount.
async fn work(machine: Machine, closed: Closed) {
    let client = machine.mount().await;
    let is_stopping = Arc::new(AtomicBool::new(false));
    let seen = is_stopping.clone();
    client.watch_host(move || seen.load(Relaxed));

    let host = &machine.context.name;
    let mut rng = machine.rng(host);
    let most_ms = *rng.pick(&[10, 3_000, 20_000]);
    let mut until = None;
    for number in 0.. {
        if until.is_none() && machine.steps.is_reached(SHUTDOWN) {
            is_stopping.store(true, Relaxed);
            until = Some(seam::now() + Duration::from_millis(rng.below(most_ms)));
        }
        put(&client, format!("{host}-{number}"), &closed).await;
        if until.is_some_and(|until| seam::now() > until) {
            break;
        }
        sleep(Duration::from_millis(rng.below(600))).await;
    }

    if let Err(lost) = client.end().await {
        violation(Oracle::Durability, format!("the unmount of {host} fails: {lost}"));
    }
}

async fn stand_by(machine: Machine, closed: Closed) -> Arc<Client> {
    let client = machine.mount().await;
    machine.steps.wait_for(SHUTDOWN).await;
    put(&client, "bystander".to_owned(), &closed).await;
    client
}
