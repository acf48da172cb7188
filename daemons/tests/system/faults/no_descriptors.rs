//! A running master can open no file and no socket.

use crate::common::cluster::{Cluster, Options};
use crate::common::{Daemon, pause, turn};
use std::process::Command;

#[test]
fn a_master_without_descriptors_keeps_its_connections() {
    let _turn = turn();
    let mut cluster = Cluster::start("descriptors", Options::new(2, 0));

    // Only a master that listens on all addresses asks the kernel for them.
    cluster.masters[1].take().unwrap().stop();
    let listen = cluster.master_address(1).replace("127.0.0.1", "0.0.0.0");
    let mut command = cluster.command("mooseng-master");
    command.arg("--data").arg(cluster.master_dir(1)).args(["--listen", &listen]);
    let master = Daemon::start("everywhere", &mut command, &cluster.temp.path().join("all.log"));
    cluster.wait_until_up();
    pause(2000);

    let changes = || master.log().matches("addresses changed").count();
    let before = changes();
    let limit = ["--nofile=3:", "--pid", &master.pid().to_string()];
    assert!(Command::new("prlimit").args(limit).status().unwrap().success());
    pause(3000);
    assert_eq!(changes(), before, "{}", master.log());
    master.stop();
}
