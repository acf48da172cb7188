//! The tables of running masters are corrupted, in memory and on disk. Each master finds that and
//! repairs them by itself. An operator can also save the state before any entry of the log.

use crate::common::cluster::{Cluster, Options};
use crate::common::{Stop, json, need_fuse, ok, pause, refused, turn, until};
use serde_json::Value;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

const BLOCK: u64 = 4096;
/// The blocks before this one are the head and the slots of the table file.
const FIRST_PAGE: u64 = 5;
const SCRUB_PERIOD_MS: u64 = 2000;

fn content(number: usize) -> String {
    format!("the content of file {number}")
}

fn write_synced(path: &Path, text: &str) {
    let mut file = File::create(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file.sync_all().unwrap();
}

/// Flips a bit of this word wherever the process has it, and returns how often that was.
fn flip_in_memory(pid: u32, word: &[u8]) -> usize {
    let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem")).unwrap();
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let mut flips = 0;
    for line in maps.lines().filter(|line| line.contains(" rw-p ")) {
        let (start, end) = line.split(' ').next().unwrap().split_once('-').unwrap();
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).unwrap());
        let mut bytes = vec![0; (end - start) as usize];
        if memory.read_exact_at(&mut bytes, start).is_err() {
            continue;
        }
        for (at, _) in bytes.windows(word.len()).enumerate().filter(|(_, found)| *found == word) {
            // The search takes long, and the allocator may have reused the place meanwhile.
            let address = start + at as u64;
            let mut present = vec![0; word.len()];
            if memory.read_exact_at(&mut present, address).is_ok() && present == word {
                flips += usize::from(memory.write_at(&[word[0] ^ 1], address).is_ok());
            }
        }
    }
    flips
}

/// Flips a bit of each page of the table file.
fn flip_on_disk(dir: &Path) {
    let file = File::options().read(true).write(true).open(dir.join("tables.redb")).unwrap();
    for at in (FIRST_PAGE..file.metadata().unwrap().len() / BLOCK).map(|page| page * BLOCK + 100) {
        let mut byte = [0];
        if file.read_exact_at(&mut byte, at).is_ok() {
            file.write_all_at(&[byte[0] ^ 1], at).unwrap();
        }
    }
}

fn repairs(cluster: &Cluster, index: usize) -> usize {
    cluster.masters[index]
        .as_ref()
        .unwrap()
        .log()
        .matches("repaired this master's metadata")
        .count()
}

fn numbers(status: &Value) -> Vec<u64> {
    status["masters"].as_array().unwrap().iter().map(|it| it["node"].as_u64().unwrap()).collect()
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn each_master_repairs_corruption_in_memory_and_on_disk_under_a_writer() {
    need_fuse();
    let _turn = turn();
    let options = Options::new(3, 2).limit("scrub_period_ms", SCRUB_PERIOD_MS);
    let mut cluster =
        Cluster::start("corrupt", options.limit("overlay_bytes_checkpoint", 64 << 10));
    let before = numbers(&cluster.status());
    let mount = cluster.mount("mount");
    let stops = AtomicBool::new(false);
    let secret = |index| format!("pay-to-account-{index}000");

    let files = std::thread::scope(|scope| {
        let stop = Stop(&stops);
        let writer = scope.spawn(|| {
            let numbers = (0..).take_while(|_| !stops.load(SeqCst));
            let write = |number: &usize| {
                write_synced(&mount.path(&format!("file-{number}")), &content(*number));
                pause(5);
            };
            numbers.inspect(write).count()
        });

        for index in 0..3 {
            let dir = cluster.master_dir(index);
            until("a checkpoint is written", 60, || dir.join("tables.redb").exists().then_some(()));
            write_synced(&mount.path(&format!("order-{index}")), &secret(index));
            let pid = cluster.masters[index].as_ref().unwrap().pid();

            // A flip may hit only buffers that are no longer used.
            let known = repairs(&cluster, index);
            until("memory is repaired", 120, || {
                flip_in_memory(pid, secret(index).as_bytes());
                pause(SCRUB_PERIOD_MS);
                (repairs(&cluster, index) > known).then_some(())
            });

            let known = repairs(&cluster, index);
            flip_on_disk(&dir);
            until("the disk is repaired", 60, || (repairs(&cluster, index) > known).then_some(()));
        }
        drop(stop);
        writer.join().unwrap()
    });
    mount.unmount();

    let checked = json("mooseng", &["--masters", &cluster.masters_flag(), "--json", "check"]);
    assert!(
        checked["masters"].as_array().unwrap().iter().all(|it| it["tables"] == "sound"),
        "{checked}"
    );
    assert!(cluster.masters.iter_mut().flatten().all(|master| master.running()));
    assert_eq!(numbers(&cluster.status()), before);

    // Each leader in turn answers from its own tables.
    for _ in 0..2 {
        let mount = cluster.mount("again");
        for number in 0..files {
            assert_eq!(
                fs::read_to_string(mount.path(&format!("file-{number}"))).unwrap(),
                content(number)
            );
        }
        for index in 0..3 {
            assert_eq!(
                fs::read_to_string(mount.path(&format!("order-{index}"))).unwrap(),
                secret(index)
            );
        }
        mount.unmount();

        let leader = cluster.leader();
        cluster.masters[leader].take().unwrap().stop();
        cluster.start_master(leader);
        cluster.wait_until_up();
    }
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_corrupt_master_restarts_if_its_only_peer_is_behind() {
    let _turn = turn();
    let options = Options::new(3, 0).limit("scrub_period_ms", SCRUB_PERIOD_MS);
    let mut cluster = Cluster::start("behind", options.limit("overlay_bytes_checkpoint", 16 << 10));
    let leader = cluster.leader();
    let [behind, corrupt] = [1, 2].map(|step| (leader + step) % 3);
    cluster.masters[behind].take().unwrap().stop();

    // The other follower's checkpoint then has entries that the stopped one lacks.
    let masters = cluster.masters_flag();
    let create = |path: &str| ok("mooseng", &["--masters", &masters, "volume", "create", path]);
    for number in 0..60 {
        create(&format!("/{number}{}", "x".repeat(200)));
    }
    create("/pay-to-account");
    pause(500);
    cluster.masters[leader].take().unwrap().stop();
    let master = cluster.masters[corrupt].as_ref().unwrap();
    flip_in_memory(master.pid(), b"pay-to-account");
    pause(3 * SCRUB_PERIOD_MS);

    cluster.start_master(behind);
    until("a leader is elected", 90, || {
        if !cluster.masters[corrupt].as_mut().unwrap().running() {
            cluster.masters[corrupt] = None;
            cluster.start_master(corrupt);
        }
        let listed = cluster.tool("volume list");
        String::from_utf8_lossy(&listed.stdout).contains("/pay-to-account").then_some(())
    });
}

#[test]
fn the_state_before_an_entry_is_exported_and_restored() {
    let _turn = turn();
    let mut cluster = Cluster::start("export", Options::new(1, 0));
    let masters = cluster.masters_flag();
    ok("mooseng", &["--masters", &masters, "class", "create", "earlier", "1+1"]);
    ok("mooseng", &["--masters", &masters, "upgrade", "hold"]);
    let entry = cluster.status()["masters"][0]["last_index"].as_u64().unwrap() + 1;
    ok("mooseng", &["--masters", &masters, "class", "create", "later", "1+1"]);

    let file = cluster.temp.path().join("state.backup");
    let dir = cluster.master_dir(0);
    let export = |cluster: &Cluster, before: u64| {
        let mut command = cluster.command("mooseng-master");
        command.arg("--data").arg(&dir).arg("--export").arg(&file);
        command.args(["--before", &before.to_string()]);
        command
    };
    let running = refused("mooseng-master", &mut export(&cluster, entry), 1);
    assert!(running.contains(dir.to_str().unwrap()), "{running}");
    cluster.stop_all();
    let beyond = refused("mooseng-master", &mut export(&cluster, entry + 1000), 1);
    assert!(beyond.contains("choose an entry in that range") && !file.exists(), "{beyond}");
    assert!(export(&cluster, entry).status().unwrap().success());

    fs::remove_dir_all(&dir).unwrap();
    let mut restore = cluster.command("mooseng");
    assert!(restore.arg("restore").arg(&file).arg("--data").arg(&dir).status().unwrap().success());
    cluster.start_master(0);
    let classes = until("the restored master answers", 30, || {
        let listed = cluster
            .command("mooseng")
            .args(["--masters", &masters, "class", "list"])
            .output()
            .unwrap();
        listed.status.success().then(|| String::from_utf8(listed.stdout).unwrap())
    });
    assert!(classes.contains("earlier") && !classes.contains("later"), "{classes}");
    assert!(dir.join("hold-upgrade").exists(), "the restore has ended the hold");
}
