//! Leases. A mount changes the inodes that it holds without waiting for the masters, loses only its
//! latest changes when it dies, and keeps other mounts waiting only for a bounded time.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::forked::is_apart;
use crate::common::{Stop, json, knob, need_fuse, ok, pause, turn, until};
use rustix::process::Signal;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Longest time for which the master is stopped. Without an answer of the masters, a mount trusts
/// its leases for 2 s.
const STOPPED_MAX: Duration = Duration::from_millis(1_500);

/// Everything that tar and rm do: names, modes and small files.
fn work(dir: &Path) -> io::Result<()> {
    fs::create_dir(dir)?;
    for number in 0..50 {
        let [made, named] = ["made", "named"].map(|name| dir.join(format!("{name}{number}")));
        fs::write(&made, format!("content of {number}"))?;
        fs::set_permissions(&made, Permissions::from_mode(0o640))?;
        fs::rename(&made, &named)?;
        if number % 2 == 0 {
            fs::remove_file(&named)?;
        }
    }
    let empty = dir.join("empty");
    fs::create_dir(&empty)?;
    std::os::unix::fs::symlink("named1", dir.join("link"))?;
    fs::remove_dir(&empty)
}

/// The only master is stopped by SIGSTOP, so no operation can be committed while the programs work.
#[test]
fn a_mount_that_is_alone_does_not_wait_for_the_masters() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("alone", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    let home = here.path("home");
    fs::create_dir(&home).unwrap();
    let master = cluster.masters[0].as_ref().unwrap();
    // On a busy machine an attempt may be too slow, so one success in ten attempts is enough.
    let attempt = (0..10).find(|attempt| {
        // Warm up, so that the mount holds the directory and has inode numbers for new files.
        work(&home.join(format!("warm{attempt}"))).unwrap();
        File::open(&home).unwrap().sync_all().unwrap();
        pause(300);
        let done = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let stopper = Stop(done);
            let began = Instant::now();
            master.signal(Signal::STOP);
            scope.spawn(move || {
                while !done.load(Relaxed) && began.elapsed() < STOPPED_MAX {
                    pause(1);
                }
                master.signal(Signal::CONT);
            });
            work(&home.join(format!("cold{attempt}"))).unwrap();
            let in_time = began.elapsed() < STOPPED_MAX;
            drop(stopper);
            in_time
        })
    });
    let attempt = attempt.expect("a program waits for a master that stands still");
    let seen = there.path(&format!("home/cold{attempt}"));
    assert_eq!(fs::read_dir(&seen).unwrap().count(), 26, "another mount sees all of it");
    assert_eq!(fs::read(seen.join("link")).unwrap(), b"content of 1");
}

/// `mooseng` queries the masters, while the mount may not yet have sent them the operations that it
/// answered early.
#[test]
fn administrators_see_what_programs_have_just_done() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("just-done", Options::new(1, 2));
    let mount = cluster.mount("mount");
    for number in 0..20 {
        let dir = mount.path(&format!("dir{number}"));
        fs::create_dir(&dir).unwrap();
        ok("mooseng", &["class", "set", dir.to_str().unwrap(), "1+1"]);
        let file = dir.join("file");
        fs::write(&file, vec![7; 100_000]).unwrap();
        let info = json("mooseng", &["--json", "file", "info", file.to_str().unwrap()]);
        assert_eq!(info["chunks"].as_array().unwrap().len(), 1, "{info:#}");
    }
}

/// The file with this number, as the writer leaves it.
fn content(number: usize) -> Vec<u8> {
    // The small files become inline pieces, the large ones go to chunkservers.
    let bytes = if number.is_multiple_of(3) { 30_000 } else { 100 };
    format!("{number} ").into_bytes().into_iter().cycle().take(bytes).collect()
}

fn name(number: usize) -> String {
    format!("{number:06}")
}

/// Makes files one after the other until that fails, and syncs every 40th.
fn write_until_killed(dir: &Path, made: &AtomicUsize, synced: &AtomicUsize) {
    let write = |number: usize| -> io::Result<()> {
        let mut file = File::create(dir.join(name(number)))?;
        made.store(number + 1, Relaxed);
        file.write_all(&content(number))?;
        if number % 40 == 39 {
            file.sync_all()?;
            synced.store(number + 1, Relaxed);
        }
        Ok(())
    };
    let _ = (0..).try_for_each(write);
}

/// `MOOSENG_KILLED_MOUNTS` says how often the mount is killed.
#[test]
fn a_killed_mount_loses_only_its_latest_changes() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("killed", Options::new(1, 2));
    for round in 0..knob("MOOSENG_KILLED_MOUNTS", 3) {
        let mount = cluster.mount(&format!("mount{round}"));
        let dir = mount.path(&format!("dir{round}"));
        fs::create_dir(&dir).unwrap();
        File::open(&mount.dir).unwrap().sync_all().unwrap();
        let made = AtomicUsize::new(0);
        let synced = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            scope.spawn(|| write_until_killed(&dir, &made, &synced));
            until("files are synced", 20, || (synced.load(Relaxed) > 0).then_some(()));
            pause(37 * (round % 20));
            mount.daemon.as_ref().unwrap().signal(Signal::KILL);
        });
        mount.kill();
        let made = made.into_inner();
        let synced = synced.into_inner();
        let next = cluster.mount(&format!("next{round}"));
        let began = Instant::now();
        check_what_is_left(&next.path(&format!("dir{round}")), made, synced);
        let waited = began.elapsed();
        assert!(
            waited < Duration::from_secs(10),
            "the session of the dead mount lives: {waited:?}"
        );
        next.unmount();
    }
}

/// Checks that the remaining files are the earliest ones made, that each has a prefix of its
/// content, and that synced files are complete.
fn check_what_is_left(dir: &Path, made: usize, synced: usize) {
    let mut names: Vec<String> =
        fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    let expected: Vec<String> = (0..names.len()).map(name).collect();
    assert_eq!(names, expected, "the names are a prefix");
    // The last create may have succeeded although the program was not told.
    assert!((synced..=made + 1).contains(&names.len()), "{synced}, {}, {made}", names.len());
    for number in 0..names.len() {
        let found = fs::read(dir.join(name(number))).unwrap();
        let whole = content(number);
        assert!(whole.starts_with(&found), "file {number} has bytes that were not written");
        // fsync(2) also commits the names of earlier files, but not their content.
        let is_synced = number % 40 == 39 && number < synced;
        assert!(!is_synced || found == whole, "{} bytes of file {number}", found.len());
    }
}

/// A mount that holds a directory and a lock is stopped, as if it were partitioned. At the same
/// moment the leader dies. The mount stays stopped until the other mount has got both, and for at
/// least `MOOSENG_SILENT_SECONDS`.
#[test]
fn others_wait_for_a_silent_mount_for_seconds_and_it_works_again() {
    // The child processes of other tests would wait for the stopped mount when they close its
    // descriptor.
    if !is_apart("leases::others_wait_for_a_silent_mount_for_seconds_and_it_works_again") {
        return;
    }
    need_fuse();
    let mut cluster = Cluster::start("silent", Options::new(3, 2));
    let silent = cluster.mount("silent");
    let other = cluster.mount("other");
    let here = File::create(other.path("locked")).unwrap();
    let there = File::open(silent.path("locked")).unwrap();
    there.lock().unwrap();
    let dir = silent.path("dir");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("kept"), "kept").unwrap();
    File::open(dir.join("kept")).unwrap().sync_all().unwrap();
    let daemon = silent.daemon.as_ref().unwrap();
    let leader = cluster.leader();
    daemon.signal(Signal::STOP);
    cluster.masters[leader].take().unwrap().kill();
    let began = Instant::now();
    fs::write(other.path("beside"), "others work").unwrap();
    let beside = began.elapsed();
    here.lock().unwrap();
    let lock = began.elapsed();
    fs::write(other.path("dir/new"), "new").unwrap();
    let names = began.elapsed();
    pause((1_000 * knob("MOOSENG_SILENT_SECONDS", 0)).saturating_sub(names.as_millis() as u64));
    daemon.signal(Signal::CONT);
    println!("waits: {beside:?} elsewhere, {names:?} for a directory, {lock:?} for a lock");
    assert!(beside < Duration::from_secs(4) && names < Duration::from_secs(14));
    assert!(lock < Duration::from_secs(15));
    assert_eq!(fs::read(dir.join("kept")).unwrap(), b"kept");
    until("the mount works again", 10, || {
        fs::write(dir.join("again"), "again").ok()?;
        File::open(dir.join("again")).ok()?.sync_all().ok()
    });
    assert_eq!(fs::read(other.path("dir/again")).unwrap(), b"again");
    let writes = |mount: &Mount| fs::write(mount.path("dir/both"), "both").is_ok();
    assert!(writes(&other) && writes(&silent));
}
