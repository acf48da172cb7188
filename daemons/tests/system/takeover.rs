//! New processes take a real mount over while programs use it. `benches/takeovers.sh` measures the
//! pauses.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{Stop, knob, need_fuse, noise, ok, one_line, pause, turn, until};
use mooseng_core::pb::{TakeoverReply, TakeoverRequest};
use prost::Message;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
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

#[test]
fn a_successor_without_descriptors_leaves_the_mount_to_the_old_process() {
    let _turn = turn();
    let cluster = Cluster::start("takeover-limits", Options::new(1, 2));
    let mut mount = cluster.mount("here");
    let mut file = open(&mount, "file");
    let own = cluster.command("mooseng-mount");
    for descriptors in [16, 20, 24, 28] {
        let mut command = Command::new("prlimit");
        command.envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.arg(format!("--nofile={descriptors}")).arg(own.get_program()).args(own.get_args());
        command.arg(cluster.masters_flag()).arg(&mount.dir);
        command.args(["--foreground", "--takeover", "--threads=16"]);
        let output = command.output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        file.write_all(b"x").and_then(|()| file.sync_all()).unwrap();
        assert!(mount.daemon.as_mut().unwrap().running());
    }
}

/// Acts as a successor that gets the handover and ends before it serves.
fn fail_after_handover(mount: &Mount) {
    let device = fs::metadata(&mount.dir).unwrap().dev();
    let name = format!("{}:{}.socket", rustix::fs::major(device), rustix::fs::minor(device));
    let mut stream = UnixStream::connect(Path::new("/run/mooseng").join(name)).unwrap();
    let receive = |stream: &mut UnixStream| {
        let mut len = [0; 8];
        stream.read_exact(&mut len).unwrap();
        let mut bytes = vec![0; u64::from_le_bytes(len) as usize];
        stream.read_exact(&mut bytes).unwrap();
        bytes
    };
    mooseng_fuse::receive_descriptor(&stream).unwrap().unwrap();
    receive(&mut stream);
    let request = TakeoverRequest { confirms: true, ..Default::default() }.encode_to_vec();
    stream.write_all(&[&(request.len() as u64).to_le_bytes(), &*request].concat()).unwrap();
    let reply = TakeoverReply::decode(&*receive(&mut stream)).unwrap();
    assert!(reply.handover.is_some(), "{}", reply.refusal);
}

#[test]
fn the_old_process_goes_on_if_its_successor_ends_after_the_handover() {
    let _turn = turn();
    if !rustix::process::geteuid().is_root() {
        return mooseng_proptests::skipped("needs root");
    }
    let cluster = Cluster::start("takeover-back", Options::new(1, 2));
    let mut here = cluster.mount("here");
    let there = cluster.mount("there");
    let mut file = open(&here, "file");
    file.lock().unwrap();
    for round in 1..=2 {
        file.write_all(b"a").unwrap();
        fail_after_handover(&here);
        file.write_all(b"b").and_then(|()| file.sync_all()).unwrap();
        assert!(open(&there, "file").try_lock().is_err());
        until("the old process listens again", 30, || {
            (here.daemon.as_ref()?.log().matches(" mounted").count() > round).then_some(())
        });
    }
    take_over(&cluster, &mut here);
    file.write_all(b"c").and_then(|()| file.sync_all()).unwrap();
    assert_eq!(fs::read(there.path("file")).unwrap(), b"ababc");
    drop(file);
    here.unmount();
}
