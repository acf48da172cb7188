//! The commands about mounts, locks, classes, volumes, credentials and maintenance.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::{Daemon, json, need_fuse, noise, ok, one_line, pause, text, turn, until};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_mount_is_listed_with_its_locks_and_can_be_evicted() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("evict", Options::new(1, 2));
    let first = cluster.mount("a\x1b[31m\n<b>");
    let second = cluster.mount("second");
    let locked = File::create(first.path("file")).unwrap();
    locked.lock().unwrap();
    let locks = cluster.admin("locks /file");
    assert_eq!(
        (count(&locks, |_| true), &locks[0]["family"], &locks[0]["exclusive"]),
        (1, &"flock".into(), &true.into())
    );
    let mount = until("the mount has reported", 20, || {
        let all = cluster.admin("mounts");
        all.as_array()?
            .iter()
            .find(|mount| mount["open_files"] == 1 && mount["locked_files"] == 1)
            .cloned()
    });
    assert_eq!((&mount["mount"], &mount["dir"]), (&locks[0]["mount"], &first.dir.to_str().into()));
    for command in ["mounts", "top"] {
        let table = text(&cluster.tool(command).stdout);
        assert!(
            table.contains(r"a\u{1b}[31m\n<b>") && table.contains(env!("CARGO_PKG_VERSION")),
            "{table}"
        );
    }
    assert_eq!(
        json("mooseng", &["--json", "stats", first.dir.to_str().unwrap()])["requests"]["create"],
        1
    );
    let wanted = File::open(second.path("file")).unwrap();
    assert!(wanted.try_lock().is_err());
    cluster.admin(&format!("mounts evict x{}", mount["mount"]));
    wanted.try_lock().unwrap();
    until("the evicted mount works again", 20, || fs::write(first.path("later"), "x").ok());
    assert!(cluster.refusal("mounts evict x999999").contains("there is no client"));
    until("the eviction is an event", 20, || {
        text(&cluster.tool("events").stdout).contains("evicted client").then_some(())
    });
}

#[test]
fn classes_and_volumes_are_removed_only_when_they_are_unused() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("remove", Options::new(1, 3));
    let mount = cluster.mount("mount");
    let path = mount.path("file").to_string_lossy().into_owned();
    fs::write(&path, noise(1, 100_000)).unwrap();
    cluster.admin("class create three 1+2");
    assert!(cluster.refusal("class create three 1+1").contains("exists with a different layout"));
    cluster.admin("class set /file three");
    let said = ok("mooseng", &["class", "get", &path]);
    assert!(said.contains("three 1+2") && said.contains("97.7 KiB is stored as 1+1"), "{said}");
    assert!(
        cluster
            .refusal("class remove three")
            .contains("in use by files or directories (1 in total")
    );
    assert!(cluster.refusal("class remove default").contains("cannot be removed"));
    cluster.admin("class set /file default");
    cluster.admin("class remove three");
    assert_eq!(count(&cluster.admin("class list"), |_| true), 1);
    cluster.admin("class create three 1+1");

    cluster.admin("volume create /team");
    cluster.export("team", "--volume /team");
    assert!(cluster.refusal("volume remove /team").contains("export remove team"));
    cluster.admin("export remove team");
    fs::write(mount.path("team/file"), "x").unwrap();
    assert!(cluster.refusal("volume remove /team").contains("not empty"));
    fs::remove_file(mount.path("team/file")).unwrap();
    cluster.admin("volume remove /team");
    assert!(!mount.path("team").exists() && count(&cluster.admin("volume list"), |_| true) == 0);
}

#[test]
fn a_further_credential_mounts_a_subdirectory_even_from_a_readable_file() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("credential", Options::new(1, 2));
    let whole = cluster.mount_with("whole", &[&cluster.export("all", "--volume / --root")]);
    fs::create_dir_all(whole.path("a/b")).unwrap();
    let second = format!("{}/second.credential", cluster.temp.path().display());
    let dir = cluster.temp.dir("no");
    cluster.admin(&format!("export credential all --out {second}"));
    let line = one_line("mooseng-mount", &[&second, dir.to_str().unwrap(), "-o", "subdir=a/c"], 1);
    assert!(line.contains("subdir=a/c: No such file"), "{line}");
    fs::set_permissions(&second, fs::Permissions::from_mode(0o440)).unwrap();
    let line = one_line("mooseng-mount", &[&second, dir.to_str().unwrap()], 1);
    assert!(line.contains("MOOSENG_CLUSTER__READABLE_CREDENTIALS=true"), "{line}");
    cluster.options.env.push(("MOOSENG_CLUSTER__READABLE_CREDENTIALS".into(), "true".into()));
    let part = cluster.mount_with("part", &[&second, "-o", "subdir=/a/b,region=eu"]);
    fs::write(part.path("file"), noise(1, 50_000)).unwrap();
    assert_eq!(fs::read(whole.path("a/b/file")).unwrap(), noise(1, 50_000));
    assert_eq!(fs::read_dir(&part.dir).unwrap().count(), 1);
    ok("mooseng", &["volume", "create", part.path("team").to_str().unwrap()]);
    assert_eq!(cluster.admin("volume list")[0]["path"], "/a/b/team");
}

#[test]
fn a_server_in_maintenance_is_declared_dead_only_afterwards() {
    let _turn = turn();
    let options =
        Options::new(1, 3).limit("server_heartbeat_ms", 200).limit("server_suspect_ms", 1000);
    let mut cluster = Cluster::start("maintain", options.limit("server_dead_ms", 1500));
    assert!(cluster.refusal("chunkserver maintain s1 --for 30").contains("include a unit"));
    assert!(
        cluster.refusal("chunkserver maintain rack=none --for 1h").contains("no chunkserver has")
    );
    assert!(cluster.refusal("chunkserver maintain s1 --for 8d").contains("limited to 7 days"));
    cluster.admin("class create wide 2+1");
    cluster.admin("chunkserver maintain s1,s2,s3 --for 1h");
    cluster.chunkservers[0] = None;
    pause(3_000);
    let status = cluster.status();
    let is_dead = |server: &serde_json::Value| server["state"] == "dead";
    assert_eq!(count(&status["servers"], is_dead), 0);
    assert_eq!(count(&status["problems"], |one| one["check"] == "server_silent"), 0, "{status}");
    assert_eq!(count(&status["problems"], |one| one["check"] == "class_too_wide"), 1, "{status}");
    cluster.admin("chunkserver maintain s1 s2 s3 --end");
    until("the server is dead", 20, || {
        (count(&cluster.status()["servers"], is_dead) == 1).then_some(())
    });
}

#[test]
fn a_drained_disk_can_be_taken_out_with_the_only_copies() {
    let _turn = turn();
    need_fuse();
    let mut cluster =
        Cluster::start("drain-disk", Options::new(1, 1).limit("server_heartbeat_ms", 200));
    let first = cluster.chunkserver_dir(0);
    let second = cluster.temp.dir("second");
    cluster.admin("class create one 1+0");
    cluster.admin("class set / one");
    let mount = cluster.mount("mount");
    fs::write(mount.path("file"), noise(1, 3 << 20)).unwrap();
    mount.unmount();
    until("the leader knows that the disk has bytes which fit nowhere else", 20, || {
        (cluster.status()["servers"][0]["replicas"].as_u64()? > 0).then_some(())
    });
    let drain = format!("chunkserver drain s1 --disk {}/", first.display());
    assert!(cluster.refusal(&drain).contains("drain the whole chunkserver"));
    assert!(cluster.refusal("chunkserver drain s1 --disk /none").contains("no known disk /none"));
    let restart = |cluster: &mut Cluster, data: String, flags: &[&str]| {
        cluster.chunkservers[0].take().unwrap().stop();
        let mut command = cluster.command("mooseng-chunkserver");
        command.args(["--data", &data, "--listen", &cluster.chunkserver_address(0)]);
        command.args(["--masters", &cluster.masters_flag()]).args(flags);
        let log = cluster.temp.path().join("restarted.log");
        cluster.chunkservers[0] = Some(Daemon::start("chunkserver", &mut command, &log));
    };
    restart(&mut cluster, format!("{},{}", first.display(), second.display()), &[]);
    until("the second disk is known", 20, || {
        cluster.status()["servers"][0]["disks"].get(1).cloned()
    });
    cluster.admin(&drain);
    let remedy = until("the disk is drained", 30, || {
        let said = text(&cluster.tool("health").stdout);
        Some(said.split_once("is drained")?.1.split_once("remove-disk s1 ")?.1[..32].to_owned())
    });
    restart(&mut cluster, second.display().to_string(), &["--forget-disk", &remedy]);
    fs::remove_dir_all(first).unwrap();
    let mount = cluster.mount("again");
    assert!(fs::read(mount.path("file")).unwrap() == noise(1, 3 << 20));
    until("the drain is an event", 20, || {
        text(&cluster.tool("events").stdout).contains("started the drain of disk").then_some(())
    });
}

#[test]
fn a_removed_master_that_still_runs_reports_no_outage() {
    let _turn = turn();
    let options =
        Options::new(3, 2).limit("check_period_ms", 300).limit("server_heartbeat_ms", 200);
    let cluster = Cluster::start("removed", options.limit("server_suspect_ms", 1000));
    let index = (cluster.leader() + 1) % 3;
    let address = cluster.master_address(index);
    let masters = cluster.admin("master list");
    let removed = masters.as_array().unwrap().iter().find(|one| one["address"] == *address);
    cluster.admin(&format!("master remove m{}", removed.unwrap()["node"]));
    until("the master logs its removal", 30, || {
        cluster.masters[index]
            .as_ref()?
            .log()
            .contains("removed from the cluster: stop it")
            .then_some(())
    });
    assert!(!super::scrape(&cluster.master_metrics(index)).contains("no_leader"));
    let said = crate::common::run(
        "mooseng",
        &["--masters", &format!("{address},{}", cluster.masters_flag()), "health"],
    );
    assert!(!text(&said.stdout).contains("there is no leader"), "{}", text(&said.stdout));
}
