//! What programs get while the masters cannot commit: fsync of a directory waits, and calls fail at
//! their deadline.

use crate::common::cluster::{Cluster, Options};
use crate::common::forked::is_apart;
use crate::common::{need_fuse, pause, turn};
use rustix::process::Signal;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// The mount's deadline for a call, in place of 120 s.
const DEADLINE: Duration = Duration::from_secs(2);

/// How long the master stands still. Without an answer of the masters, a mount trusts its leases
/// for 2 s.
const STOPPED_MS: u64 = 700;

fn fails_at_the_deadline(what: &str, call: impl FnOnce() -> io::Result<()>) {
    let began = Instant::now();
    let error = call().expect_err(what);
    let waited = began.elapsed();
    println!("{what} failed after {waited:?}");
    assert_eq!(error.raw_os_error(), Some(libc::EIO), "{what}: {error}");
    assert!(waited > DEADLINE * 2 / 3, "{what} gave up after {waited:?}");
    assert!(waited < DEADLINE * 10, "{what} waited for {waited:?}");
}

#[test]
fn without_a_majority_calls_wait_and_fail_with_eio() {
    // The child processes of other tests would wait for the masters when they close the written
    // file.
    if !is_apart("faults::no_masters::without_a_majority_calls_wait_and_fail_with_eio") {
        return;
    }
    need_fuse();
    let mut cluster = Cluster::start("minority", Options::new(3, 2));
    cluster.options =
        Options::new(3, 2).limit("operation_deadline_ms", DEADLINE.as_millis() as u64);
    let mount = cluster.mount("mount");
    let mut file = File::create(mount.path("file")).unwrap();
    file.write_all(b"synced").unwrap();
    file.sync_all().unwrap();
    // The leader stays alive, and must not answer by itself.
    let leader = cluster.leader();
    for follower in (0..3).filter(|index| *index != leader) {
        cluster.masters[follower].take().unwrap().kill();
    }
    file.write_all(b" and more").unwrap();
    fails_at_the_deadline("fsync", || file.sync_all());
    fails_at_the_deadline("mkdir", || fs::create_dir(mount.path("refused")));
    let log = mount.daemon.as_ref().unwrap().log();
    for parts in [["fsync", "\"file\"", "write-back"], ["operation=", "(i1)", "masters"]] {
        let is_it = |line: &str| {
            line.contains("failed with EIO") && parts.iter().all(|it| line.contains(it))
        };
        assert!(log.lines().any(is_it), "no line has {parts:?}: {log}");
    }
    // Otherwise the close of the file would wait for the masters too.
    mount.kill();
}

/// Leaves only the directory `named`, with mode 0710.
fn change_names(dir: &Path) {
    fs::create_dir(dir.join("made")).unwrap();
    fs::set_permissions(dir.join("made"), Permissions::from_mode(0o710)).unwrap();
    fs::rename(dir.join("made"), dir.join("named")).unwrap();
    fs::remove_dir(dir.join("old")).unwrap();
}

/// Changes names in `dir` and syncs it while the only master stands still. Returns whether the
/// mount answered the changes early: otherwise fsync had nothing to wait for.
fn sync_beside_a_stopped_master(cluster: &Cluster, dir: &Path) -> bool {
    fs::create_dir_all(dir.join("old")).unwrap();
    let opened = File::open(dir).unwrap();
    opened.sync_all().unwrap();
    pause(300);
    let master = cluster.masters[0].as_ref().unwrap();
    let goes_on = &AtomicBool::new(false);
    master.signal(Signal::STOP);
    // The signal stops the master's threads a moment after it was sent.
    pause(50);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            pause(STOPPED_MS);
            goes_on.store(true, SeqCst);
            master.signal(Signal::CONT);
        });
        change_names(dir);
        let early = !goes_on.load(SeqCst);
        opened.sync_all().unwrap();
        assert!(goes_on.load(SeqCst), "fsync returned while the master stood still");
        early
    })
}

#[test]
fn fsync_of_a_directory_makes_early_answers_durable() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("sync-dir", Options::new(1, 2));
    let mount = cluster.mount("mount");
    // On a busy machine an attempt may be too slow, so one success in ten attempts is enough.
    let mut names = (0..10).map(|attempt| format!("dir{attempt}"));
    let name = names.find(|name| sync_beside_a_stopped_master(&cluster, &mount.path(name)));
    let name = name.expect("the mount answers early in a directory that it has made");
    mount.kill();
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_until_up();
    let next = cluster.mount("next");
    let dir = next.path(&name);
    let found: Vec<_> =
        fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(found, ["named"]);
    assert_eq!(fs::metadata(dir.join("named")).unwrap().permissions().mode() & 0o777, 0o710);
}
