//! What `mooseng` tries before it waits for an administrator.

use super::snapshots::said;
use crate::common::cluster::{Cluster, Options};
use crate::common::{need_fuse, program, text, turn};
use std::process::Command;

#[test]
fn the_backup_timer_finds_the_master_of_its_machine_and_never_waits() {
    let _turn = turn();
    let run = || {
        crate::released::own_network();
        let cluster = Cluster::start("timer", Options::new(2, 0));
        let other = Cluster::start("other", Options::new(1, 0));
        // The first master's directory is out of reach, as on another machine.
        std::fs::rename(cluster.master_dir(0).join("credential"), cluster.temp.path().join("away"))
            .unwrap();
        let unit = include_str!("../../../packaging/systemd/mooseng-backup.service");
        let lines = unit.lines().filter_map(|line| line.split_once("=/usr/bin/mooseng "));
        for (_, words) in lines {
            let run = |masters: String, local: String| {
                let mut sh = Command::new("timeout");
                sh.args(["20", "sh", "-c", &format!("exec $0 {words}")]).arg(program("mooseng"));
                sh.env("MOOSENG_CREDENTIALS", cluster.temp.path().join("none"))
                    .env("MOOSENG_NODE__LISTEN", local);
                sh.env("OPTIONS", format!("--masters {masters}"))
                    .env("LAST", "1")
                    .env("DIR", cluster.temp.dir("backups"));
                let output = sh.output().unwrap();
                (output.status.code(), text(&output.stderr))
            };
            let first = cluster.master_address(0);
            let second = cluster.master_address(1);
            assert_eq!(run(cluster.masters_flag(), first.clone()), (Some(0), String::new()));
            assert_eq!(run(first.clone(), second), (Some(0), String::new()));
            let (code, line) = run(first, other.master_address(0));
            assert!(
                code == Some(1) && line.contains("needs an administrator's credential"),
                "{code:?} {line}"
            );
        }
    };
    std::thread::spawn(run).join().unwrap();
}

#[test]
fn a_user_sees_the_quota_and_the_snapshots_through_the_mount() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("user-asks", Options::new(1, 2));
    cluster.admin("volume create /home");
    cluster.admin("quota /home --bytes 5M");
    let long = |nth| format!("{nth:0250}");
    (0..150).for_each(|nth| drop(cluster.admin(&format!("snapshot create /home {}", long(nth)))));
    let home = cluster.mount_with("home", &[&cluster.export("home", "--volume /home --ro")]);
    let run = |line: &str| {
        said(
            &home,
            1000,
            &format!(
                "export MOOSENG_CREDENTIALS=/nowhere; {}",
                line.replace("$M", "timeout 20 $M")
            ),
        )
    };
    assert!(run("$M quota .").contains("5.0 MiB"));
    assert!(run("$M history $PWD").starts_with("volume /home keeps"));
    assert_eq!(
        run(&format!("cd .snapshots/{}; $M snapshot list . | grep -c administrator", long(0))),
        "150\n"
    );
    assert!(run("$M quota $PWD/typo").contains("No such file"));
    for change in ["quota . --bytes 9M", "snapshot create ."] {
        assert!(
            run(&format!("$M --no-wait {change}")).contains("needs an administrator's credential")
        );
    }
}

#[test]
fn with_masters_a_path_on_a_mount_stands_for_itself_unless_the_cluster_has_it() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("paths", Options::new(1, 2));
    let other = Cluster::start("paths-other", Options::new(1, 0));
    let here = cluster.mount("here");
    cluster.admin("class create one 1+0");
    let set = format!("$M --masters {} class set", cluster.masters_flag());
    let line = format!(
        "mkdir -p both in/both in/only in/whole in/dot; cd in; for p in both only $PWD/whole; do {set} $p one; done; cd dot; {set} . one"
    );
    said(&here, 0, &line);
    let is_set = |path| cluster.admin(&format!("class get {path}")).to_string().contains("\"one\"");
    assert_eq!(["/both", "/in/only", "/in/whole", "/in/dot"].map(is_set), [true; 4]);
    assert_eq!(["/", "/in/both"].map(is_set), [false; 2]);
    let foreign = format!("$M --masters {} class get $PWD/in", other.masters_flag());
    assert!(said(&here, 0, &foreign).contains("No such file"), "that cluster has no such path");
}
