//! Synced data is durable: if fsync has returned, the data is there after every daemon was killed.
//!
//! `MOOSENG_TEST_KILLS=50` kills the daemons 50 times.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{knob, need_fuse, pause, turn, until};
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;

/// The synced files: their names and contents.
type Ledger = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// Contents that repeat the file's name and version. Depending on the version, they fit an inline
/// piece, one block or several blocks.
fn contents(name: &str, version: u64) -> Vec<u8> {
    let len = [10, 4096, 5000, 70_000][(version % 4) as usize];
    format!("{name} {version} ").bytes().cycle().take(len).collect()
}

/// Writes and syncs files, and adds them to the ledger. Every third file is also overwritten in
/// place and renamed. Returns the number of files.
fn writer(dir: &Path, round: u64, ledger: &Ledger, stop: &AtomicBool) -> io::Result<u64> {
    std::fs::create_dir_all(dir)?;
    let mut number = 0;
    while !stop.load(Relaxed) {
        let name = format!("r{round}-{number}");
        let path = dir.join(&name);
        let mut data = contents(&name, number);
        let mut file = File::create(&path)?;
        file.write_all(&data)?;
        file.sync_all()?;
        File::open(dir)?.sync_all()?;
        ledger.lock().insert(name.clone(), data.clone());
        if number % 3 == 0 {
            let middle = data.len() / 2;
            let file = OpenOptions::new().write(true).open(&path)?;
            // Until the next fsync returns, the file may have the old or the new bytes.
            ledger.lock().remove(&name);
            file.write_all_at(b"over", middle as u64)?;
            file.sync_data()?;
            data[middle..middle + 4].copy_from_slice(b"over");
            let renamed = format!("{name}-renamed");
            std::fs::rename(&path, dir.join(&renamed))?;
            File::open(dir)?.sync_all()?;
            ledger.lock().insert(renamed, data);
        }
        number += 1;
    }
    Ok(number)
}

fn start_writer(
    mount: &Mount,
    round: u64,
    ledger: &Ledger,
) -> (JoinHandle<io::Result<u64>>, Arc<AtomicBool>) {
    let stop = Arc::new(AtomicBool::new(false));
    let dir = mount.path("ledger");
    let ledger = ledger.clone();
    let flag = stop.clone();
    (std::thread::spawn(move || writer(&dir, round, &ledger, &flag)), stop)
}

/// Fails unless the mount has all files of the ledger. Returns their number.
fn check(mount: &Mount, ledger: &Ledger) -> usize {
    let ledger = ledger.lock();
    for (name, want) in ledger.iter() {
        let have = std::fs::read(mount.path("ledger").join(name));
        let have = have.unwrap_or_else(|e| panic!("{name} was synced and cannot be read: {e}"));
        assert!(have == *want, "{name} was synced and has other bytes");
    }
    ledger.len()
}

#[test]
fn what_fsync_acknowledged_survives_the_death_of_every_daemon() {
    let _turn = turn();
    need_fuse();
    let kills = knob("MOOSENG_TEST_KILLS", 4);
    let mut cluster = Cluster::start("durable", Options::new(3, 3));
    let ledger = Ledger::default();
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64 ^ u64::from(std::process::id());
    for round in 0..kills {
        let mount = cluster.mount(&format!("mount{round}"));
        let (writer, stop) = start_writer(&mount, round, &ledger);
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        pause(300 + seed % 1500);
        cluster.kill_all();
        // The mount's process is killed too, so that no data survives in its memory.
        stop.store(true, Relaxed);
        mount.kill();
        // The writer ends by `stop`, or by an error of the dead mount.
        let _ = writer.join().unwrap();
        cluster.start_all();
        cluster.wait_until_up();
        let mount = cluster.mount(&format!("check{round}"));
        let held = check(&mount, &ledger);
        eprintln!("kill {} of {kills}: all {held} synced files are there", round + 1);
        mount.unmount();
    }
    assert!(ledger.lock().len() as u64 > kills, "the writer has synced too few files");
}

/// Size of each file of [`SHELL_WRITER`]: too much for an inline piece.
const SHELL_BYTES: usize = 5000;

/// Writes and syncs one file after the other, and adds their names to `acknowledged`, until a file
/// `stop` exists.
///
/// The test process must not write these files itself, because it restarts the masters. They would
/// inherit its open files on the mount and close them at their start, and such a close waits for a
/// master.
const SHELL_WRITER: &str = r#"
n=0
while [ ! -e "$1/stop" ]; do
    n=$((n + 1))
    dd if="$1/source" of="$2/$n" bs=5000 count=1 conv=fsync status=none || exit 1
    echo $n >> "$1/acknowledged"
done
"#;

#[test]
fn a_writer_continues_after_a_restart_of_every_daemon() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("ride", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let local = cluster.temp.dir("writer");
    let files = mount.path("files");
    std::fs::create_dir(&files).unwrap();
    let source = contents("source", 2);
    std::fs::write(local.join("source"), &source).unwrap();
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", SHELL_WRITER, "sh"]).arg(&local).arg(&files);
    let mut writer = shell.spawn().unwrap();
    let acknowledged = || std::fs::read_to_string(local.join("acknowledged")).unwrap_or_default();
    let count = || acknowledged().lines().count();
    until("the writer has written files", 20, || (count() > 10).then_some(()));
    cluster.kill_all();
    pause(500);
    cluster.start_all();
    cluster.wait_until_up();
    let before = count();
    until("the writer goes on", 60, || (count() > before + 10).then_some(()));
    std::fs::write(local.join("stop"), "").unwrap();
    let outcome = writer.wait().unwrap();
    assert!(outcome.success(), "the writer got an error: {outcome:?}");
    for name in acknowledged().lines() {
        let have = std::fs::read(files.join(name)).unwrap();
        assert!(have == source[..SHELL_BYTES], "{name} was synced and has other bytes");
    }
}

#[test]
fn with_sync_or_dirsync_no_change_of_a_name_returns_before_the_masters_have_it() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("dirsync", Options::new(1, 2));
    let master = cluster.masters[0].as_ref().unwrap();
    for option in ["sync", "dirsync"] {
        let mount = cluster.mount_with(option, &[&cluster.masters_flag(), "-o", option]);
        // A mount answers early in directories that it has made.
        let dirs =
            ["mkdir", "rename", "unlink"].map(|call| mount.path(&format!("{option}-{call}")));
        for dir in &dirs {
            std::fs::create_dir(dir).unwrap();
            File::create(dir.join("old")).unwrap().sync_all().unwrap();
        }
        master.signal(rustix::process::Signal::STOP);
        std::thread::scope(|scope| {
            let calls = [
                scope.spawn(|| std::fs::create_dir(dirs[0].join("new")).unwrap()),
                scope.spawn(|| std::fs::rename(dirs[1].join("old"), dirs[1].join("new")).unwrap()),
                scope.spawn(|| std::fs::remove_file(dirs[2].join("old")).unwrap()),
            ];
            pause(700);
            let have_returned = calls.each_ref().map(|call| call.is_finished());
            master.signal(rustix::process::Signal::CONT);
            assert_eq!(have_returned, [false; 3], "-o {option}");
        });
        mount.unmount();
    }
}
