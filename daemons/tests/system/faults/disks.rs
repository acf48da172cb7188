//! Disks of running chunkservers become read-only, are wiped, run out of inodes, and are replaced.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::image::Image;
use crate::common::{Daemon, Stop, noise, text, turn, until};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// A cluster whose chunkservers the test starts, with small chunks and quick probes.
pub(super) fn quick(name: &str, layout: &str) -> Cluster {
    let options = Options::new(1, 0).limit("chunk_bytes", 256 << 10).limit("probe_period_ms", 200);
    let options = options.limit("server_heartbeat_ms", 200).limit("check_period_ms", 200);
    let cluster = Cluster::start(name, options);
    cluster.admin(&format!("class create default {layout}"));
    cluster
}

/// Mounts a tmpfs with these options on a new directory.
pub(super) fn disk(cluster: &Cluster, name: &str, options: &str) -> (PathBuf, Image) {
    let dir = cluster.temp.path().join(name);
    let image = Image::in_memory(&dir, options);
    (dir, image)
}

/// Starts a chunkserver on this port, and waits until it is alive.
pub(super) fn server(cluster: &Cluster, port: u16, dirs: &[&Path], flags: &[&str]) -> Daemon {
    let mut command = cluster.command("mooseng-chunkserver");
    let address = format!("127.0.0.1:{port}");
    dirs.iter().for_each(|dir| _ = command.arg("--data").arg(dir));
    command.args(["--listen", &address, "--masters", &cluster.masters_flag()]).args(flags);
    let log = cluster.temp.path().join(format!("{port}.log"));
    let daemon = Daemon::start("chunkserver", &mut command, &log);
    until("the chunkserver is alive", 30, || {
        let is_it = |one: &Value| one["address"] == address && one["alive"] == true;
        let has_started = daemon.log().contains("chunkserver started");
        (has_started && count(&cluster.try_status()?["servers"], is_it) == 1).then_some(())
    });
    daemon
}

/// What the status says about the disk at this path; null if it has none.
pub(super) fn status_of(cluster: &Cluster, dir: &Path) -> Value {
    let status = cluster.status();
    let servers = status["servers"].as_array().unwrap().iter();
    let mut disks = servers.flat_map(|server| server["disks"].as_array().unwrap());
    disks.find(|disk| disk["path"] == dir.to_str().unwrap()).cloned().unwrap_or_default()
}

/// Waits for a problem of this check, and returns its text and remedy.
pub(super) fn problem(cluster: &Cluster, check: &str) -> String {
    until(check, 30, || {
        let status = cluster.try_status()?;
        let found = status["problems"].as_array()?.iter().find(|it| it["check"] == check)?;
        assert!(!cluster.tool("health").status.success(), "health ignores {found}");
        Some(found.to_string())
    })
}

pub(super) fn put(path: &Path, bytes: &[u8]) {
    let mut file = fs::File::create(path).unwrap();
    file.write_all(bytes).and_then(|()| file.sync_all()).unwrap();
}

fn is_fine(cluster: &Cluster) {
    until("all is fine", 30, || cluster.tool("health").status.success().then_some(()));
}

#[test]
fn a_server_starts_with_a_read_only_disk_and_its_only_copies_are_rescued() {
    let _turn = turn();
    let cluster = quick("read-only", "1+0");
    let port = crate::common::free_ports(1);
    let [(bad, image), (good, _image)] = ["bad", "good"].map(|it| disk(&cluster, it, "size=200m"));
    let daemon = server(&cluster, port, &[&bad, &good], &[]);
    let bytes = noise(1, 8 << 20);
    put(&cluster.mount("writer").path("file"), &bytes);
    daemon.stop();
    image.remount("ro");
    // While the disk is not there, its only copies keep it registered.
    let (_, hiding) = disk(&cluster, "bad", "size=1m");
    let daemon = server(&cluster, port, &[&bad, &good], &[]);
    problem(&cluster, "chunks_unreadable");
    let removal = format!("chunkserver remove-disk s1 {}", bad.display());
    assert!(text(&cluster.tool(&removal).stderr).contains("may hold their only replicas"));
    daemon.stop();
    drop(hiding);
    let _daemon = server(&cluster, port, &[&bad, &good], &[]);
    assert!(problem(&cluster, "disk_failed").contains(bad.to_str().unwrap()));
    assert!(fs::read(cluster.mount("early").path("file")).unwrap() == bytes);
    until("the disk can go", 60, || cluster.tool(&removal).status.success().then_some(()));
    is_fine(&cluster);
    assert!(fs::read(cluster.mount("late").path("file")).unwrap() == bytes);
}

#[test]
fn a_wiped_disk_is_replaced_under_a_writer_and_the_new_one_gets_its_share() {
    let _turn = turn();
    let cluster = quick("replaced", "1+1");
    let port = crate::common::free_ports(2);
    let [one, two, other] = ["one", "two", "other"].map(|it| disk(&cluster, it, "size=150m"));
    let first = server(&cluster, port, &[&one.0, &two.0], &[]);
    let _second = server(&cluster, port + 1, &[&other.0], &[]);
    let mount = cluster.mount("writer");
    let stop = AtomicBool::new(false);
    let old = noise(0, 40 << 20);
    put(&mount.path("old"), &old);
    let path = two.0.display().to_string();
    let refusal = text(&cluster.tool(&format!("chunkserver remove-disk s1 {path}")).stderr);
    assert!(refusal.contains("drain it first"), "{refusal}");
    let (files, new) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let going = (1..).take_while(|_| !stop.load(Ordering::Relaxed));
            let write = |nth: &u64| put(&mount.path(&nth.to_string()), &noise(*nth, 50_000));
            going.inspect(write).inspect(|_| crate::common::pause(100)).count() as u64
        });
        let stops = Stop(&stop);
        fs::remove_file(two.0.join("superblock")).unwrap();
        assert!(problem(&cluster, "disk_failed").contains("has disappeared"));
        let removal = format!("chunkserver remove-disk s1 {path}");
        until("the disk can go", 60, || cluster.tool(&removal).status.success().then_some(()));
        two.1.unmount();
        let new = disk(&cluster, "two", "size=150m");
        cluster.admin(&format!("chunkserver add-disk s1 {path}"));
        until("the new disk has old data", 60, || {
            (status_of(&cluster, &new.0)["free_bytes"].as_u64()? < 130 << 20).then_some(())
        });
        drop(stops);
        (writer.join().unwrap(), new)
    });
    is_fine(&cluster);
    // The settings do not name the added disk.
    first.stop();
    let _first = server(&cluster, port, &[&one.0], &[]);
    assert_eq!(status_of(&cluster, &new.0)["failed"], false);
    let reader = cluster.mount("reader");
    assert!(fs::read(reader.path("old")).unwrap() == old);
    for nth in 1..=files {
        assert!(fs::read(reader.path(&nth.to_string())).unwrap() == noise(nth, 50_000), "{nth}");
    }
    cluster.admin("file scrub /");
}

#[test]
fn health_names_missing_inodes_a_full_server_and_lost_labels() {
    let _turn = turn();
    let cluster = quick("probed", "1+0");
    let port = crate::common::free_ports(2);
    let [one, two] = ["one", "two"].map(|it| disk(&cluster, it, "size=50m,nr_inodes=3000"));
    let first = server(&cluster, port, &[&one.0], &["--labels", "rack=a"]);
    let _second = server(&cluster, port + 1, &[&two.0], &["--labels", "rack=b"]);
    is_fine(&cluster);
    let seen = status_of(&cluster, &one.0);
    assert!(seen["latency_us"].is_u64() && seen["errors"] == 0, "{seen}");
    assert!(seen["free_inodes"].as_u64().unwrap() > 2000, "{seen}");

    let junk = one.0.join("lost+found").join("junk");
    fs::create_dir(&junk).unwrap();
    _ = (0..).find(|nth| fs::write(junk.join(nth.to_string()), "").is_err());
    assert!(problem(&cluster, "disk_out_of_inodes").contains("s1"));
    put(&cluster.mount("mount").path("file"), &noise(1, 4 << 20));
    fs::remove_dir_all(&junk).unwrap();
    is_fine(&cluster);

    one.1.fill();
    assert!(problem(&cluster, "server_full").contains("s1"));
    one.1.free();
    is_fine(&cluster);

    first.stop();
    let _first = server(&cluster, port, &[&one.0], &[]);
    assert!(problem(&cluster, "label_lost").contains("rack=a"));
}

#[test]
fn a_disk_without_inodes_keeps_its_replicas_and_a_new_one_must_be_a_disk() {
    let _turn = turn();
    let cluster = quick("no-inodes", "1+0");
    let port = crate::common::free_ports(1);
    let [one, two] = ["one", "two"].map(|it| disk(&cluster, it, "size=100m,nr_inodes=3000"));
    let _daemon = server(&cluster, port, &[&one.0, &two.0], &[]);
    let mount = cluster.mount("mount");
    put(&mount.path("file"), &noise(1, 4 << 20));
    let used = 3000 - rustix::fs::statvfs(&one.0).unwrap().f_ffree;
    one.1.remount(&format!("nr_inodes={}", used + 1));
    problem(&cluster, "disk_out_of_inodes");
    assert_eq!(cluster.status()["upkeep"]["balancing_bytes"], 0);

    let [inside, below] = [mount.path("disk"), two.0.join("lost+found/disk")];
    let (_, above) = disk(&cluster, "two", "size=10m");
    fs::create_dir(&inside).unwrap();
    let refusal = |dir: &Path| {
        text(&cluster.tool(&format!("chunkserver add-disk s1 {}", dir.display())).stderr)
    };
    assert!(refusal(&inside).contains("is on a MooseNG mount"));
    assert!(refusal(&two.0).contains("a different directory is now at"));
    drop(above);
    fs::create_dir(&below).unwrap();
    assert!(refusal(&below).contains("inside the data directory"));
}

#[test]
fn directories_on_one_file_system_count_its_space_once() {
    let _turn = turn();
    let cluster = quick("sharing", "1+0");
    let port = crate::common::free_ports(2);
    let (top, _image) = disk(&cluster, "disk", "size=300m");
    let dirs = ["a", "b", "c"].map(|name| top.join(name));
    dirs.iter().for_each(|dir| fs::create_dir(dir).unwrap());
    let _first = server(&cluster, port, &[&dirs[0], &dirs[1]], &[]);
    let _second = server(&cluster, port + 1, &[&dirs[2]], &[]);
    let mount = cluster.mount("mount");
    until("df shows one disk", 30, || {
        let seen = rustix::fs::statvfs(&mount.dir).unwrap();
        (250..=300).contains(&((seen.f_blocks * seen.f_frsize) >> 20)).then_some(())
    });
}

#[test]
fn a_scrub_of_a_path_finds_rot_and_one_of_a_disk_is_remembered() {
    let _turn = turn();
    let cluster = quick("scrubs", "1+0");
    let port = crate::common::free_ports(1);
    let (dir, _image) = disk(&cluster, "disk", "size=100m");
    let daemon = server(&cluster, port, &[&dir], &[]);
    put(&cluster.mount("mount").path("file"), &noise(1, 200 << 10));
    assert_eq!(cluster.admin("file scrub /file")["good"], 1);
    let age = || status_of(&cluster, &dir)["scrub_age_seconds"].as_u64();
    until("the first scrub is old", 30, || age().filter(|age| *age >= 3));
    daemon.stop();
    let _daemon = server(&cluster, port, &[&dir], &[]);
    assert!(age() >= Some(3), "{:?}", age());
    cluster.admin(&format!("chunkserver scrub s1 --disk {}", dir.display()));
    until("a new scrub has ended", 30, || age().filter(|age| *age < 3));

    let folders = fs::read_dir(dir.join("chunks")).unwrap().flatten();
    let mut files = folders.flat_map(|it| fs::read_dir(it.path()).unwrap().flatten());
    let replica = files.find(|it| it.path().extension().is_some_and(|it| it == "dat")).unwrap();
    let file = fs::File::options().write(true).open(replica.path()).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &noise(2, 100), 100_000).unwrap();
    let found = cluster.tool("file scrub /");
    assert!(text(&found.stderr).contains("1 replicas are damaged"), "{found:?}");
    until("the disk has an error", 30, || (status_of(&cluster, &dir)["errors"] != 0).then_some(()));
}

#[test]
fn a_daemon_that_root_runs_leaves_its_files_to_the_directory_s_owner() {
    let _turn = turn();
    let cluster = quick("owner", "1+0");
    let port = crate::common::free_ports(1);
    let dir = cluster.temp.dir("disk");
    std::os::unix::fs::chown(&dir, Some(4711), Some(4712)).unwrap();
    let daemon = server(&cluster, port, &[&dir], &[]);
    put(&cluster.mount("mount").path("file"), &noise(1, 1 << 20));
    daemon.stop();
    let mut left = vec![dir];
    let mut seen = 0;
    while let Some(path) = left.pop() {
        let found = fs::metadata(&path).unwrap();
        assert_eq!((found.uid(), found.gid()), (4711, 4712), "{}", path.display());
        left.extend(fs::read_dir(path).into_iter().flatten().map(|it| it.unwrap().path()));
        seen += 1;
    }
    assert!(seen > 8, "{seen}");
}
