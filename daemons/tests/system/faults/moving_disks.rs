//! The disks of a dead chunkserver go into other machines. The administrator does what the refusals
//! say.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::{Daemon, free_ports, noise, ok, refused, turn, until};
use std::io::Write;
use std::path::Path;
use std::process::Command;

const NAME: &str = "mooseng-chunkserver";

fn server(cluster: &Cluster, dirs: &[&Path], port: u16, flags: &[&str]) -> Command {
    let mut command = cluster.command(NAME);
    for dir in dirs {
        command.arg("--data").arg(dir);
    }
    command.args(["--listen", &format!("127.0.0.1:{port}"), "--masters", &cluster.masters_flag()]);
    command.args(flags);
    command
}

/// Starts a chunkserver, and waits until it is alive.
fn start(cluster: &Cluster, dirs: &[&Path], port: u16, flags: &[&str]) -> Daemon {
    let log = cluster.temp.path().join(format!("{port}.log"));
    let daemon = Daemon::start(NAME, &mut server(cluster, dirs, port, flags), &log);
    let is_it = |one: &serde_json::Value| {
        one["address"] == format!("127.0.0.1:{port}") && one["alive"] == true
    };
    until("the chunkserver is alive", 30, || {
        (count(&cluster.try_status()?["servers"], is_it) == 1).then_some(())
    });
    daemon
}

/// The id that a refusal gives with this flag.
fn id_for(flag: &str, line: &str) -> String {
    let (_, rest) = line.split_once(flag).unwrap_or_else(|| panic!("no {flag} in: {line}"));
    rest.trim_start().chars().take(32).collect()
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn the_disks_of_a_dead_server_join_other_servers_with_the_only_copies() {
    let _turn = turn();
    let options = Options::new(1, 0).limit("chunk_bytes", 64 << 10).limit("server_dead_ms", 1500);
    let options = options.limit("server_heartbeat_ms", 200).limit("server_suspect_ms", 1000);
    let cluster = Cluster::start("moving", options);
    let masters = cluster.masters_flag();
    let port = free_ports(3);
    let one = cluster.temp.dir("one");
    let two = cluster.temp.dir("two");
    let dead = start(&cluster, &[&one, &two], port, &[]);
    ok("mooseng", &["--masters", &masters, "class", "create", "default", "1+0"]);
    // Of 32 chunks each disk gets some.
    let contents = noise(1, 2 << 20);
    let mount = cluster.mount("writer");
    let mut file = std::fs::File::create(mount.path("file")).unwrap();
    file.write_all(&contents).and_then(|()| file.sync_all()).unwrap();
    drop((file, mount));
    dead.kill();
    let is_whole = |name: &str| {
        until("all is readable", 30, || (cluster.try_status()?["unreadable"] == 0).then_some(()));
        assert!(std::fs::read(cluster.mount(name).path("file")).unwrap() == contents);
    };
    let refusal = |dirs: &[&Path], port, flags: &[&str]| {
        let line = refused(NAME, &mut server(&cluster, dirs, port, flags), 1);
        assert!(!line.contains("empty"), "{line}");
        line
    };

    let other = id_for("--forget-disk", &refusal(&[&one], port + 1, &[]));
    let first = start(&cluster, &[&one], port + 1, &["--forget-disk", &other]);
    until("chunks are lost", 30, || (cluster.try_status()?["unreadable"] != 0).then_some(()));
    let line = refusal(&[&two], port + 2, &[]);
    let other = id_for("--forget-disk", &line);
    let own = id_for("--adopt-disk", &refusal(&[&two], port + 2, &["--forget-disk", &other]));
    assert_eq!(id_for("--adopt-disk", line.split("--forget-disk").next().unwrap()), own);
    let second = start(&cluster, &[&two], port + 2, &["--adopt-disk", &own]);
    is_whole("on a new server");

    // The flag of the first move stays, and does nothing any more.
    first.stop();
    second.stop();
    let moved = id_for("--adopt-disk", &refusal(&[&two, &one], port + 2, &["--adopt-disk", &own]));
    let _both =
        start(&cluster, &[&two, &one], port + 2, &["--adopt-disk", &format!("{own},{moved}")]);
    until("the server without disks can be removed", 30, || {
        let args = ["--masters", &masters, "chunkserver", "remove", "s1"];
        crate::common::run("mooseng", &args).status.success().then_some(())
    });
    is_whole("on an existing server");
}
