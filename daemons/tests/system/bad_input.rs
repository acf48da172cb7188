//! Wrong directories, ports, disks and mount points: the program prints one line that names the
//! error and the remedy.

use crate::common;
use crate::common::cluster::{Cluster, Options, count, mounted};
use crate::common::{TempDir, free_ports, need_fuse, ok, one_line, program, turn, until};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Starts a master that must refuse to run. Returns the line that it prints.
fn refused_master(dir: &Path, listen: &str) -> String {
    one_line("mooseng-master", &["--data", &text(dir), "--listen", listen], 1)
}

/// Starts a chunkserver that must refuse to run. Returns the line that it prints.
fn refused_chunkserver(dirs: &[&Path], listen: &str, masters: &str) -> String {
    let dirs = dirs.iter().map(|dir| text(dir)).collect::<Vec<_>>().join(",");
    let args = ["--data", &dirs, "--listen", listen, "--masters", masters];
    one_line("mooseng-chunkserver", &args, 1)
}

#[test]
fn directories_without_a_masters_data_are_refused() {
    let temp = TempDir::new("masterdirs");
    let listen = format!("127.0.0.1:{}", free_ports(2));
    let empty = temp.dir("empty");
    let line = refused_master(&empty, &listen);
    assert!(line.contains(&text(&empty)) && line.contains("mooseng init"), "{line}");
    let line = refused_master(&temp.path().join("missing"), &listen);
    assert!(line.contains("missing: No such file"), "{line}");

    let foreign = temp.dir("foreign");
    std::fs::write(foreign.join("photo.jpg"), "x").unwrap();
    let line = refused_master(&foreign, &listen);
    assert!(line.contains(&text(&foreign)) && line.contains("photo.jpg"), "{line}");
    let line = one_line("mooseng", &["init", "--data", &text(&foreign)], 1);
    assert!(line.contains("not empty") && line.contains("photo.jpg"), "{line}");

    let good = temp.path().join("good");
    ok("mooseng", &["init", "--data", &text(&good)]);
    let line = one_line("mooseng", &["init", "--data", &text(&good)], 1);
    assert!(line.contains("not empty"), "a second init: {line}");
    let superblock = good.join("superblock");
    let mut raw = std::fs::read(&superblock).unwrap();
    let middle = raw.len() / 2;
    raw[middle] ^= 1;
    std::fs::write(&superblock, raw).unwrap();
    let line = refused_master(&good, &listen);
    assert!(line.contains(&text(&superblock)), "{line}");
}

#[test]
fn unreadable_directories_and_plain_files_are_refused() {
    let temp = TempDir::new("unreadable");
    let listen = format!("127.0.0.1:{}", free_ports(2));
    let dir = temp.dir("closed");
    let file = temp.path().join("file");
    std::fs::write(&file, "x").unwrap();
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o000)).unwrap();
    for (name, more) in [
        ("mooseng-master", vec![]),
        ("mooseng-master", vec!["--join", "127.0.0.1:1"]),
        ("mooseng-chunkserver", vec!["--masters", "127.0.0.1:1"]),
    ] {
        let args = |dir: &Path| {
            let args = ["--data", &text(dir), "--listen", &listen].map(str::to_owned);
            args.into_iter().chain(more.iter().map(|arg| (*arg).to_owned())).collect::<Vec<_>>()
        };
        let mut command = common::unprivileged(&temp, name);
        let line = common::refused(name, command.args(args(&dir)), 1);
        let said = line.contains(&text(&dir)) && line.contains("Permission denied");
        assert!(said && line.contains("change its owner to the user"), "{line}");
        let line = common::refused(name, Command::new(program(name)).args(args(&file)), 1);
        assert!(line.contains(&text(&file)) && line.contains("specify a directory"), "{line}");
    }
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o755)).unwrap();
}

/// A program that is killed while it writes the first superblock leaves half of it under a
/// temporary name.
#[test]
fn an_interrupted_first_start_can_be_repeated() {
    let _turn = turn();
    let cluster = Cluster::start("half", Options::new(1, 0));
    let interrupted = |dir: &Path| {
        let whole = std::fs::read(cluster.master_dir(0).join("superblock")).unwrap();
        std::fs::create_dir_all(dir.join("lost+found")).unwrap();
        std::fs::write(dir.join("superblock.new"), &whole[..whole.len() / 2]).unwrap();
        std::fs::write(dir.join("LOCK"), "").unwrap();
    };
    // A chunkserver and a master that joins start as in an empty directory.
    let disk = cluster.temp.path().join("disk");
    interrupted(&disk);
    let mut command = Command::new(program("mooseng-chunkserver"));
    command.args(["--data", &text(&disk), "--masters", &cluster.masters_flag()]);
    command.args(["--listen", &format!("127.0.0.1:{}", free_ports(1))]);
    let server = common::Daemon::start("half", &mut command, &cluster.temp.path().join("half.log"));
    until("the chunkserver is registered", 30, || {
        let status = cluster.try_status()?;
        (count(&status["servers"], |s| s["alive"] == true) == 1).then_some(())
    });
    server.stop();
    interrupted(&cluster.temp.path().join("joining"));
    cluster.join_master("joining");
    // So does `mooseng init`. But if the whole superblock was written, the directory is refused.
    let fresh = cluster.temp.path().join("fresh");
    interrupted(&fresh);
    ok("mooseng", &["init", "--data", &text(&fresh)]);
    std::fs::rename(fresh.join("superblock"), fresh.join("superblock.new")).unwrap();
    let line = one_line("mooseng", &["init", "--data", &text(&fresh)], 1);
    assert!(line.contains(&text(&fresh)) && line.contains("choose an empty directory"), "{line}");
    let line = refused_master(&fresh, &format!("127.0.0.1:{}", free_ports(2)));
    assert!(line.contains(&text(&fresh)) && line.contains("choose an empty directory"), "{line}");
}

#[test]
fn an_empty_directory_at_a_registered_address_is_refused() {
    let _turn = turn();
    let options = Options::new(1, 2).limit("server_dead_ms", 4000);
    let mut cluster = Cluster::start("known", options);
    let listen = cluster.chunkserver_address(1);
    cluster.chunkservers[1].take().unwrap().stop();
    // The chunkserver's disk is not mounted, so it finds an empty mount point.
    let dir = cluster.chunkserver_dir(1);
    let away = cluster.temp.path().join("away");
    std::fs::rename(&dir, &away).unwrap();
    std::fs::create_dir(&dir).unwrap();
    let line = refused_chunkserver(&[&dir], &listen, &cluster.masters_flag());
    assert!(line.contains(&listen) && line.contains("mount its disks"), "{line}");
    // When the disk is mounted again, the server has its old number.
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&away, &dir).unwrap();
    cluster.start_chunkserver(1);
    cluster.wait_until_up();
    assert_eq!(cluster.status()["servers"].as_array().unwrap().len(), 2);

    // A master that has only its superblock left must not start under its old number.
    cluster.masters[0].take().unwrap().stop();
    let bare = cluster.temp.dir("bare");
    std::fs::copy(cluster.master_dir(0).join("superblock"), bare.join("superblock")).unwrap();
    let line = refused_master(&bare, &cluster.master_address(0));
    assert!(line.contains(&text(&bare)) && line.contains("--join"), "{line}");
    cluster.start_master(0);
    cluster.wait_until_up();
}

#[test]
fn a_chunkserver_that_was_removed_is_refused() {
    let _turn = turn();
    let options = Options::new(1, 2).limit("server_dead_ms", 4000);
    let mut cluster = Cluster::start("removed", options);
    let masters = cluster.masters_flag();
    let listen = cluster.chunkserver_address(1);
    let status = cluster.status();
    let servers = status["servers"].as_array().unwrap();
    let row = servers.iter().find(|server| server["address"] == listen.as_str()).unwrap();
    let server = format!("s{}", row["server"]);
    let args = ["--masters", &masters, "chunkserver", "remove", &server];
    let line = one_line("mooseng", &args, 1);
    assert!(line.contains("is still running") && line.contains("chunkserver drain"), "{line}");
    cluster.chunkservers[1].take().unwrap().stop();
    until("the server can be removed", 30, || {
        common::run("mooseng", &args).status.success().then_some(())
    });
    ok("mooseng", &args);
    until("the server is no longer listed", 10, || {
        (count(&cluster.try_status()?["servers"], |_| true) == 1).then_some(())
    });
    let dir = cluster.chunkserver_dir(1);
    let line = refused_chunkserver(&[&dir], &listen, &masters);
    assert!(line.contains("was removed") && line.contains("empty data directories"), "{line}");
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::create_dir(&dir).unwrap();
    cluster.start_chunkserver(1);
    cluster.wait_until_up();
}

#[test]
fn a_chunkserver_of_another_cluster_is_refused() {
    let _turn = turn();
    let mut cluster = Cluster::start("ours", Options::new(1, 1));
    let theirs = Cluster::start("theirs", Options::new(1, 0));
    let listen = cluster.chunkserver_address(0);
    cluster.chunkservers[0].take().unwrap().stop();
    let line = refused_chunkserver(&[&cluster.chunkserver_dir(0)], &listen, &theirs.masters_flag());
    let said = line.contains("belongs to cluster") && line.contains(&theirs.masters_flag());
    assert!(said && line.contains("correct the master addresses"), "{line}");
    cluster.start_chunkserver(0);
    cluster.wait_until_up();
}

#[test]
fn a_master_refuses_a_used_directory_a_used_port_and_another_cluster() {
    let _turn = turn();
    let cluster = Cluster::start("used", Options::new(1, 1));
    let other = format!("127.0.0.1:{}", free_ports(2));
    let line = refused_master(&cluster.master_dir(0), &other);
    assert!(line.contains("in use by another running process"), "{line}");
    let line = refused_chunkserver(&[&cluster.chunkserver_dir(0)], &other, &cluster.masters_flag());
    assert!(line.contains(&text(&cluster.chunkserver_dir(0))) && line.contains("in use"), "{line}");

    let fresh = cluster.temp.path().join("fresh");
    ok("mooseng", &["init", "--data", &text(&fresh)]);
    let line = refused_master(&fresh, &cluster.master_address(0));
    let address = cluster.master_address(0);
    let said = line.contains("Address already in use") && line.contains(&address);
    assert!(said && line.contains("--listen"), "{line}");
    let mut command = Command::new(program("mooseng-master"));
    command.args(["--data", &text(&fresh), "--listen", &other, "--grpc-listen", &address]);
    let line = common::refused("mooseng-master", &mut command, 1);
    assert!(line.contains(&address) && line.contains("--grpc-listen"), "{line}");
    let mut command = Command::new(program("mooseng-master"));
    command.args(["--data", &text(&fresh), "--listen", &other]);
    let line = common::refused("mooseng-master", command.env("MOOSENG_NODE__METRICS", &address), 1);
    assert!(line.contains(&address) && line.contains("metrics"), "{line}");
    let disk = cluster.temp.dir("disk");
    let line =
        refused_chunkserver(&[&disk], &cluster.chunkserver_address(0), &cluster.masters_flag());
    assert!(line.contains("in use") && line.contains(&cluster.chunkserver_address(0)), "{line}");
    assert!(line.contains("--listen"), "{line}");

    let output = Command::new(program("mooseng-master"))
        .args(["--data", &text(&fresh), "--listen", &other])
        .env("MOOSENG_CLUSTER__ID", "00112233445566778899aabbccddeeff")
        .output()
        .unwrap();
    let err = common::text(&output.stderr);
    assert!(!output.status.success() && err.contains("belongs to cluster"), "{err}");
}

#[test]
fn a_chunkserver_refuses_an_unnamed_and_a_foreign_disk_and_misses_an_emptied_one() {
    let _turn = turn();
    let mut cluster = Cluster::start("disks", Options::new(1, 0));
    let masters = cluster.masters_flag();
    let listen = format!("127.0.0.1:{}", free_ports(1));
    let one = cluster.temp.dir("one");
    let two = cluster.temp.dir("two");
    let mut command = Command::new(program("mooseng-chunkserver"));
    command.args(["--data", &text(&one), "--data", &text(&two)]);
    command.args(["--listen", &listen, "--masters", &masters]);
    let log = cluster.temp.path().join("two-disks.log");
    let daemon = common::Daemon::start("two-disks", &mut command, &log);
    until("the chunkserver is registered", 30, || {
        let status = cluster.try_status()?;
        (common::cluster::count(&status["servers"], |s| s["alive"] == true) == 1).then_some(())
    });
    daemon.stop();

    let line = refused_chunkserver(&[&one], &listen, &masters);
    assert!(line.contains("missing"), "without a registered disk: {line}");
    let line = refused_chunkserver(&[&one, Path::new("/no/such/disk")], &listen, &masters);
    assert!(line.contains("/no/such/disk: No such file"), "{line}");
    let foreign = cluster.temp.dir("foreign");
    std::fs::write(foreign.join("photo.jpg"), "x").unwrap();
    let line = refused_chunkserver(&[&one, &two, &foreign], &listen, &masters);
    assert!(line.contains(&text(&foreign)), "a foreign directory: {line}");
    let away = cluster.temp.path().join("away");
    std::fs::rename(&two, &away).unwrap();
    std::fs::create_dir(&two).unwrap();
    let daemon = common::Daemon::start("emptied", &mut command, &log);
    let is_missing = |wanted: bool| {
        (cluster.try_status()?["servers"][0]["disks"][1]["missing"] == wanted).then_some(())
    };
    until("the emptied disk is missing", 30, || is_missing(true));
    assert!(!two.join("superblock").exists());
    std::fs::remove_dir_all(&two).and_then(|()| std::fs::rename(&away, &two)).unwrap();
    until("the disk is back", 30, || is_missing(false));
    daemon.stop();
    // The refusal says whose directory it is, even while its owner runs.
    let owner =
        format!("{}: this is the data directory of master m1 ", text(&cluster.master_dir(0)));
    let line = refused_chunkserver(&[&cluster.master_dir(0)], &listen, &masters);
    assert!(line.contains(&owner), "directory of a running master: {line}");
    cluster.masters[0].take().unwrap().stop();
    let line = refused_chunkserver(&[&cluster.master_dir(0)], &listen, &masters);
    assert!(line.contains(&owner), "directory of a stopped master: {line}");
    let line = refused_master(&one, &cluster.master_address(0));
    let owner = format!("{} is the data directory of chunkserver s1 ", text(&one));
    assert!(line.contains(&owner), "{line}");
    cluster.stop_all();
}

#[test]
fn a_busy_mount_is_refused_and_umount_removes_a_dead_one() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("points", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let dir = mount.dir.clone();
    let masters = cluster.masters_flag();
    let line = one_line("mooseng-mount", &[&masters, &text(&dir)], 1);
    assert!(line.ends_with("busy: fuse.mooseng is mounted there"), "{line}");
    // While a file is open, umount is refused too.
    let open = std::fs::File::create(mount.path("open")).unwrap();
    let line = one_line("mooseng", &["umount", &text(&dir)], 1);
    assert!(line.contains("busy"), "{line}");
    drop(open);

    let mut mount = mount;
    mount.daemon.take().unwrap().kill();
    assert!(mounted(&dir), "the killed process must leave its mount");
    ok("mooseng", &["umount", &text(&dir)]);
    assert!(!mounted(&dir));
    // Without --foreground, the command returns when the mount is up.
    ok("mooseng-mount", &[&masters, &text(&dir)]);
    assert!(mounted(&dir));
    assert!(dir.join("open").exists());
    ok("mooseng", &["umount", &text(&dir)]);
    assert!(!mounted(&dir));
}

#[test]
fn a_class_wider_than_the_cluster_is_refused() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("wide", Options::new(1, 2));
    let mount = cluster.mount("mount");
    std::fs::create_dir(mount.path("dir")).unwrap();
    let dir = text(&mount.path("dir"));
    let line = one_line("mooseng", &["class", "set", &dir, "4+2"], 1);
    assert!(
        line.contains('6') && line.contains('2'),
        "must say how many servers exist and how many are needed: {line}"
    );
    // A layout that fits is accepted, and files inherit it from their directory.
    ok("mooseng", &["class", "set", &dir, "1+0"]);
    std::fs::write(mount.path("dir/file"), vec![7; 100_000]).unwrap();
    let file = text(&mount.path("dir/file"));
    let class = common::json("mooseng", &["--json", "class", "get", &file]);
    assert_eq!((&class["data"], &class["parity"]), (&1.into(), &0.into()), "{class:#}");
    let info = common::json("mooseng", &["--json", "file", "info", &file]);
    assert_eq!(info["chunks"][0]["replicas"].as_array().unwrap().len(), 1, "{info:#}");
}

#[test]
fn the_port_of_another_service_is_named() {
    let _turn = turn();
    let cluster = Cluster::start("ports", Options::new(1, 1));
    let server = cluster.chunkserver_address(0);
    let line = one_line("mooseng", &["--grpc", &server, "status"], 1);
    let said =
        format!("{server} is a chunkserver's port, not a master's: masters listen on port 9420 ");
    assert!(line.contains(&said), "{line}");
    let line = one_line("mooseng", &["--masters", &server, "status"], 1);
    assert!(line.contains(&said), "{line}");
    let grpc = cluster.master_grpc(0);
    let line = one_line("mooseng", &["--masters", &grpc, "status"], 1);
    assert!(
        line.ends_with(&format!("{grpc} is a master's gRPC service: specify it with --grpc")),
        "{line}"
    );
    let master = cluster.master_address(0);
    let line = one_line("mooseng", &["--grpc", &master, "status"], 1);
    assert!(line.contains(" is a master's main port: specify it with --masters"), "{line}");
}

#[test]
fn a_chunkserver_that_reaches_no_master_says_so() {
    let temp = TempDir::new("alone");
    let dir = temp.dir("disk");
    let ports = free_ports(2);
    let masters = format!("127.0.0.1:{ports}");
    let mut command = Command::new(program("mooseng-chunkserver"));
    command.args(["--data", &text(&dir), "--masters", &masters]);
    command.args(["--listen", &format!("127.0.0.1:{}", ports + 1)]);
    let server = common::Daemon::start("alone", &mut command, &temp.path().join("log"));
    let said = format!(" s: {masters}: Connection refused");
    until("the log names the master and the reason", 15, || {
        server.log().contains(&said).then_some(())
    });
    assert!(server.log().contains("no master has responded for "), "{}", server.log());
    server.stop();
}

/// A master that refuses its damaged superblock names this remedy. It is for masters that were
/// always the only one.
#[test]
fn a_single_masters_superblock_can_be_made_again() {
    let _turn = turn();
    let mut cluster = Cluster::start("again", Options::new(1, 1));
    let id = cluster.status()["cluster"].as_str().unwrap().to_owned();
    let create = ["--masters", &cluster.masters_flag(), "class", "create", "kept", "1+0"];
    ok("mooseng", &create);
    cluster.masters[0].take().unwrap().stop();
    let superblock = cluster.master_dir(0).join("superblock");
    std::fs::write(&superblock, "damaged").unwrap();
    let line = refused_master(&cluster.master_dir(0), &cluster.master_address(0));
    assert!(line.contains(&text(&superblock)) && line.contains("init --cluster ID"), "{line}");
    let new = cluster.temp.path().join("new");
    ok("mooseng", &["init", "--cluster", &id, "--data", &text(&new)]);
    std::fs::copy(new.join("superblock"), &superblock).unwrap();
    cluster.start_master(0);
    cluster.wait_until_up();
    let classes = ok("mooseng", &["--masters", &cluster.masters_flag(), "class", "list"]);
    assert!(classes.contains("kept"), "{classes}");
}

/// A PATH without fusermount3, the program that mounts for ordinary users.
const NO_HELPER: &str = "/nonexistent";

#[test]
fn a_mount_without_rights_names_the_remedy() {
    let temp = TempDir::new("rights");
    let dir = temp.dir("mount");
    let mut command = common::unprivileged(&temp, "mooseng-mount");
    command.args(["127.0.0.1:1", &text(&dir)]).env("PATH", NO_HELPER);
    let line = common::refused("mooseng-mount", &mut command, 1);
    let said =
        line.contains("cannot use /dev/fuse") || line.contains("requires root, or fusermount3");
    assert!(said, "{line}");
}

/// Tests that need a mount are never skipped silently. Where they cannot run, they fail with one
/// line that says why.
#[test]
fn without_rights_the_mount_tests_fail() {
    let temp = TempDir::new("tests");
    let this = std::env::current_exe().unwrap();
    let mut command = common::unprivileged_copy(&temp, &this);
    command
        .args(["--exact", "bad_input::a_class_wider_than_the_cluster_is_refused"])
        .env("PATH", NO_HELPER);
    let output = command.env("RUST_BACKTRACE", "0").output().unwrap();
    let said = common::text(&output.stdout) + &common::text(&output.stderr);
    assert!(!output.status.success() && said.contains("1 failed"), "{said}");
    let lines: Vec<&str> = said.lines().filter(|line| line.contains("mount tests need")).collect();
    assert_eq!(lines.len(), 1, "{said}");
}
