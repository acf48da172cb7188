//! New processes take a real mount over while programs use it. `benches/takeovers.sh` measures the
//! pauses.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{Stop, knob, need_fuse, noise, ok, one_line, pause, turn, until};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

fn open(mount: &Mount, name: &str) -> File {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(mount.path(name))
        .unwrap()
}

fn take_over(cluster: &Cluster, mount: &mut Mount) {
    let mut command = cluster.command("mooseng-mount");
    command.arg(cluster.masters_flag()).arg(&mount.dir).args(["--foreground", "--takeover"]);
    let mut old = mount.daemon.take().unwrap();
    let new =
        mount.daemon.insert(cluster.run_beside(&format!("after-{}", old.pid()), &mut command));
    until("the new process serves", 70, || {
        assert!(new.running(), "{}", new.log());
        (!old.running() && new.log().contains("mounted")).then_some(())
    });
}

#[test]
fn programs_keep_their_files_and_locks() {
    let _turn = turn();
    let cluster = Cluster::start("takeover", Options::new(1, 2));
    let mut here = cluster.mount("here");
    let there = cluster.mount("there");
    let locked = open(&here, "locked");
    let removed = open(&here, "removed");
    let bytes = noise(1, 300_000);
    locked.lock().unwrap();
    removed.write_all_at(&bytes, 0).unwrap();
    fs::remove_file(here.path("removed")).unwrap();
    fs::create_dir(here.path("dir")).unwrap();
    (0..1_500).for_each(|number| drop(open(&here, &format!("dir/{number:040}"))));
    let mut listing = fs::read_dir(here.path("dir")).unwrap();
    listing.next().unwrap().unwrap();
    fs::write(there.path("shared"), [0]).unwrap();
    let shared = open(&here, "shared");
    let mut log = open(&here, "log");
    let is_over = AtomicBool::new(false);
    let records = std::thread::scope(|scope| {
        let append = |number: &u64| {
            pause(1);
            log.write_all(&number.to_le_bytes()).unwrap();
        };
        let records = (0..).take_while(|_| !is_over.load(Relaxed)).inspect(append);
        let writer = scope.spawn(|| records.count() as u64);
        let stop = Stop(&is_over);
        for turn in 1..=knob("MOOSENG_TAKEOVERS", 4) as u8 {
            take_over(&cluster, &mut here);
            assert!(
                open(&there, "locked").try_lock().is_err()
                    && open(&here, "locked").try_lock().is_err()
            );
            fs::write(there.path("shared"), [turn]).unwrap();
            let mut found = [0];
            shared.read_exact_at(&mut found, 0).unwrap();
            assert_eq!(found, [turn]);
        }
        drop(stop);
        writer.join().unwrap()
    });
    log.sync_all().unwrap();
    assert!(
        fs::read(there.path("log")).unwrap()
            == Vec::from_iter((0..records).flat_map(u64::to_le_bytes))
    );
    assert_eq!(listing.map(Result::unwrap).count(), 1_499);
    let mut found = vec![0; bytes.len()];
    rustix::fs::fadvise(&removed, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    removed.read_exact_at(&mut found, 0).unwrap();
    assert!(found == bytes);
    drop((locked, removed, shared, log));
    until("the lock has ended", 10, || open(&there, "locked").try_lock().ok());
    assert_eq!(cluster.admin("mounts").as_array().unwrap().len(), 2);
    here.unmount();
}

#[test]
fn upgrade_needs_only_the_mount_point() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("upgrade", Options::new(1, 2));
    let mount = Mount { dir: cluster.temp.dir("m"), daemon: None };
    let in_front = cluster.mount("front");
    let [dir, other] = [&mount, &in_front].map(|it| it.dir.to_str().unwrap());
    assert!(one_line("mooseng-mount", &["--upgrade", dir], 1).contains("not mounted"));
    assert!(one_line("mooseng-mount", &["--upgrade", other], 1).contains("--takeover"));
    ok("mooseng-mount", &[&cluster.masters_flag(), dir]);
    let mut file = open(&mount, "file");
    let features = || mount.stats()["init"]["flags"].clone();
    let before = features();
    for _ in 0..2 {
        file.write_all(b"ab").unwrap();
        ok("mooseng-mount", &["--upgrade", dir]);
        assert_eq!(mount.stats()["client"]["operations"], 0, "the process is not new");
    }
    assert!(before.is_array() && features() == before, "{before} has become {}", mount.stats());
    assert_eq!(fs::read(in_front.path("file")).unwrap(), b"abab");
}
