//! Daemons boot on empty mount points, with their tokens still in the environment.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::{Daemon, refused, turn, until};

#[test]
fn only_a_start_by_hand_replaces_a_known_daemon() {
    let _turn = turn();
    let options = Options::new(3, 1).limit("server_dead_ms", 1500);
    let options = options.limit("server_heartbeat_ms", 200).limit("server_suspect_ms", 1000);
    let mut cluster = Cluster::start("unmounted", options);
    let daemons = [
        ("master", cluster.master_address(2), "is the address of master m3"),
        ("chunkserver", cluster.chunkserver_address(0), "is the address of chunkserver 1"),
    ];
    (cluster.masters[2], cluster.chunkservers[0]) = (None, None);
    until("the server counts as dead", 30, || {
        (cluster.try_status()?["servers"][0]["state"] == "dead").then_some(())
    });
    let mut replacements = Vec::new();
    // The end of a master ends all tokens.
    for (role, address, reason) in daemons.into_iter().rev() {
        let name = format!("mooseng-{role}");
        let token = cluster.token(role);
        let dir = cluster.temp.dir(role);
        let command = || {
            let mut command = cluster.command(&name);
            command.arg("--data").arg(&dir).args(["--listen", &address]);
            command
        };
        let line = refused(&name, command().env("MOOSENG_CLUSTER__TOKEN", &token), 1);
        assert!(line.contains(reason) && line.contains("--join"), "{line}");
        let log = cluster.temp.path().join(format!("new {role}.log"));
        replacements.push(Daemon::start(&name, command().args(["--join", &token]), &log));
        until("the new daemon has replaced the old one", 30, || {
            let status = cluster.try_status()?;
            let is_new = match role {
                "master" => count(&status["masters"], |it| it["node"] == 4 && it["voter"] == true),
                _ => count(&status["servers"], |it| it["alive"] == true),
            };
            (is_new == 1).then_some(())
        });
    }
}
