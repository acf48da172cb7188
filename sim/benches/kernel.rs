//! Compares the cost of a seed in two ways: its program makes system calls to the kernel model, or
//! calls the client directly. Run with `cargo bench --features sim --bench kernel`.
//!
//! The program uses six files of a calm cluster. Each seed runs in a process of its own, both ways
//! in turn. The cost is the processor time of that process, so other work on the machine hardly
//! changes it.
#![expect(clippy::disallowed_methods, reason = "it starts processes and measures their real costs")]

use madsim::runtime::Runtime;
use mooseng_client::{Client, NewFile};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{connect, errand};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDWR, Process};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::Options;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// Seeds that `cargo bench` runs.
const SEEDS: u64 = 10;
/// System calls, or groups of them, that the program makes.
const STEPS: usize = 2_000;
const FILES: usize = 6;
const WRITE_BYTES_MAX: u64 = 20_000;
/// The argument of a process that runs one seed.
const CHILD: &str = "--seed-of";

/// What the program does to a file.
enum Step {
    /// Opens the file or creates it, writes at this offset, and closes the file.
    Write(String, u64, Vec<u8>),
    /// Opens the file, reads all of it, and closes it.
    Read(String),
    Stat(String),
    Rename(String, String),
    Unlink(String),
}

fn main() {
    let args: Vec<String> = std::env::args().collect();
    if args.get(1).is_some_and(|first| first == CHILD) {
        return run(&args[2], args[3].parse().expect("a seed"));
    }
    let seeds = if args.iter().any(|arg| arg == "--bench") { SEEDS } else { 1 };
    let mut client = 0;
    let mut kernel = 0;
    for seed in 1..=seeds {
        client += cost("client", seed);
        kernel += cost("kernel", seed);
    }
    let each = |sum: u64| sum / seeds / 1_000_000;
    println!(
        "a seed costs {} ms through the kernel model and {} ms without: {:.2} times as much",
        each(kernel),
        each(client),
        kernel as f64 / client as f64
    );
}

/// Runs a seed in a process of its own. Returns the processor time that the process took,
/// nanoseconds.
fn cost(way: &str, seed: u64) -> u64 {
    let own = std::env::current_exe().expect("own executable");
    let output = Command::new(own).args([CHILD, way, &seed.to_string()]).output();
    let output = output.expect("a process that ends");
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim()
        .parse()
        .unwrap_or_else(|_| panic!("{text}{}", String::from_utf8_lossy(&output.stderr)))
}

/// Runs a seed, and prints the processor time of this process.
fn run(way: &str, seed: u64) {
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    let through_kernel = way == "kernel";
    runtime.block_on(simulate(seed, through_kernel));
    std::mem::forget(runtime);
    let spent = std::fs::read_to_string("/proc/self/schedstat").expect("Linux");
    println!("{}", spent.split(' ').next().expect("nanoseconds on a processor"));
}

async fn simulate(seed: u64, through_kernel: bool) {
    let options = Options::draw(seed).calm();
    let options =
        Options { masters: 3, chunkservers: 3, clients: 1, data: 1, parity: 1, ..options };
    let (world, _cluster) = Cluster::formed(options).await;
    let program = errand(&world, 1, move |context, config| async move {
        let client = connect(&context, &config).await;
        let rng = Rng::new(seed).fork("program");
        if through_kernel {
            let kernel = Kernel::new(client.clone(), config.limits.attr_ttl, rng.fork("kernel"));
            let mut process = kernel.process();
            for step in steps(rng) {
                may_be_absent(call_kernel(&mut process, step).await);
            }
            process.exit().await;
        } else {
            for step in steps(rng) {
                may_be_absent(call_client(&client, step).await);
            }
        }
        client
    });
    program.ends(Duration::from_secs(600), "the program does not end").await;
}

fn steps(mut rng: Rng) -> impl Iterator<Item = Step> {
    (0..STEPS).map(move |_| {
        let name = format!("f{}", rng.index(FILES));
        match rng.below(20) {
            0..6 => {
                let len = rng.range(1, WRITE_BYTES_MAX) as usize;
                Step::Write(name, rng.below(WRITE_BYTES_MAX), vec![rng.u64() as u8; len])
            }
            6..12 => Step::Read(name),
            12..18 => Step::Stat(name),
            18 => Step::Rename(name, format!("f{}", rng.index(FILES))),
            _ => Step::Unlink(name),
        }
    })
}

fn may_be_absent(done: Result<(), Errno>) {
    assert!(matches!(done, Ok(()) | Err(Errno::ENOENT)), "{done:?}");
}

async fn call_kernel(process: &mut Process, step: Step) -> Result<(), Errno> {
    match step {
        Step::Write(name, off, data) => {
            let fd = process.open(&name, O_RDWR | O_CREAT).await?;
            process.pwrite(fd, off, &data).await?;
            process.close(fd).await
        }
        Step::Read(name) => {
            let fd = process.open(&name, O_RDWR).await?;
            process.pread(fd, 0, 2 * WRITE_BYTES_MAX as usize).await?;
            process.close(fd).await
        }
        Step::Stat(name) => process.stat(&name).await.map(drop),
        Step::Rename(name, to) => process.rename(&name, &to).await,
        Step::Unlink(name) => process.unlink(&name).await,
    }
}

async fn call_client(client: &Arc<Client>, step: Step) -> Result<(), Errno> {
    match step {
        Step::Write(name, off, data) => {
            let handle = match client.lookup(ROOT, name.as_bytes()).await {
                Ok(attr) => client.open(InodeId(attr.inode), O_RDWR).await?,
                Err(_) => {
                    let new = NewFile { mode: 0o644, flags: O_RDWR, ..NewFile::default() };
                    client.create(ROOT, name.as_bytes(), new).await?.1
                }
            };
            client.write(handle, off, data.into()).await?;
            let flushed = client.flush(handle).await;
            client.release(handle).await;
            flushed
        }
        Step::Read(name) => {
            let attr = client.lookup(ROOT, name.as_bytes()).await?;
            let handle = client.open(InodeId(attr.inode), O_RDWR).await?;
            client.read(handle, 0, 2 * WRITE_BYTES_MAX as usize).await?;
            let flushed = client.flush(handle).await;
            client.release(handle).await;
            flushed
        }
        Step::Stat(name) => client.lookup(ROOT, name.as_bytes()).await.map(drop),
        Step::Rename(name, to) => {
            client.rename(ROOT, name.as_bytes(), ROOT, to.as_bytes(), 0).await
        }
        Step::Unlink(name) => client.unlink(ROOT, name.as_bytes()).await,
    }
}
