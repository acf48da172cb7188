//! What an invitation gives beyond a token, and what a reader may do. `packaging/setup-trial` tries
//! `mooseng setup` itself, which needs systemd.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::{free_ports, refused, text, turn, until};
use std::os::unix::fs::MetadataExt;

#[test]
fn a_reader_sees_the_state_and_gets_nothing_else() {
    let _turn = turn();
    let cluster = Cluster::start("reader", Options::new(1, 2));
    let file = cluster.temp.path().join("nagios.credential");
    cluster.admin(&format!("ca reader nagios --out {}", file.display()));
    let as_reader = |words: &str| {
        let mut command = cluster.stranger("mooseng");
        command
            .current_dir(cluster.temp.path())
            .env("MOOSENG_CLUSTER__MASTERS", format!("127.0.0.1:{}", free_ports(2)))
            .arg("--credential")
            .arg(&file)
            .args(words.split(' '));
        command
    };
    for words in [
        "status",
        "events",
        "quota",
        "export list",
        "volume list",
        "file at-risk",
        "snapshot list /",
    ] {
        let output = as_reader(words).output().unwrap();
        assert!(output.status.success(), "{words}: {}", text(&output.stderr));
    }
    for words in ["token master", "invite master", "ca reader x", "backup b", "quota / --bytes 1G"]
    {
        let line = refused("mooseng", &mut as_reader(words), 1);
        assert!(line.contains("credential is read-only"), "{words}: {line}");
    }
}

#[test]
fn only_invited_daemons_get_a_vote_and_the_status() {
    let _turn = turn();
    let cluster = Cluster::start("invited", Options::new(1, 0));
    let mut daemons = Vec::new();
    for verb in ["token", "invite"] {
        for role in ["master", "chunkserver"] {
            let name = format!("{verb}-{role}");
            let made = cluster.admin(&format!("{verb} {role}"));
            let mut command = cluster.stranger(&format!("mooseng-{role}"));
            command
                .args(["--join", made["token"].as_str().unwrap(), "--data"])
                .arg(cluster.temp.dir(&name));
            command.args(["--listen", &format!("127.0.0.1:{}", free_ports(2))]);
            daemons.push(cluster.run_beside(&name, &mut command));
        }
    }
    until("all have joined, and one of the new masters votes", 60, || {
        let status = cluster.try_status()?;
        let counts = [("masters", "alive"), ("masters", "voter"), ("servers", "alive")];
        (counts.map(|(list, key)| count(&status[list], |it| it[key] == true)) == [3, 2, 2])
            .then_some(())
    });
    // The masters' directories are out of reach, as on another machine.
    let succeeds = |verb: &str, words: &str| {
        let hide = "for it in master0 *-master; do mount -t tmpfs none $it; done";
        let mut command = std::process::Command::new("unshare");
        command.args(["-m", "sh", "-ec", &format!("{hide}; $0 --no-wait {words}")]);
        command.arg(crate::common::program("mooseng")).current_dir(cluster.temp.path());
        command
            .env("MOOSENG_CREDENTIALS", "none")
            .env("MOOSENG_NODE__DATA_DIRS", format!("{verb}-chunkserver"));
        command.output().unwrap().status.success()
    };
    assert!(succeeds("invite", "events"));
    assert!(!succeeds("invite", "token master"));
    assert!(!succeeds("token", "events"));
}

#[test]
fn a_credential_keeps_its_owner_when_root_updates_it() {
    let _turn = turn();
    let cluster = Cluster::start("owned", Options::new(1, 2));
    let file = cluster.temp.path().join("nagios.credential");
    cluster.admin(&format!("ca reader nagios --out {}", file.display()));
    std::os::unix::fs::chown(&file, Some(1234), Some(5678)).unwrap();
    let before = std::fs::read(&file).unwrap();

    cluster.admin("ca rotate");
    until("the file is updated", 30, || {
        cluster.tool(&format!("--credential {} health", file.display()));
        (std::fs::read(&file).unwrap() != before).then_some(())
    });
    let updated = std::fs::metadata(&file).unwrap();
    assert_eq!((updated.uid(), updated.gid()), (1234, 5678));
}
