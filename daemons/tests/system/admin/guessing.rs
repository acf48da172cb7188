//! Command lines that people guess: host names instead of IDs, and two that mean something else.

use super::snapshots::said;
use crate::common::cluster::{Cluster, Options};
use crate::common::{need_fuse, noise, program, text, turn, until};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs a line of shell that must succeed in `dir`, and returns its standard error.
/// `$M` stands for `mooseng` with the addresses of the masters.
fn shell(cluster: &Cluster, dir: &Path, line: &str) -> String {
    let programs = program("mooseng").parent().unwrap().display().to_string();
    let line = line.replace("$M", &format!("mooseng --masters {}", cluster.masters_flag()));
    let output = Command::new("sh")
        .args(["-c", &format!("PATH=$0:$PATH; {line}"), &programs])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stderr)
}

fn undo_command(warning: &str) -> &str {
    let found = warning.lines().find_map(|line| line.split_once("to undo this, run: "));
    found.unwrap_or_else(|| panic!("no command in {warning:?}")).1
}

#[test]
fn a_quota_on_a_plain_directory_warns_with_a_command_that_undoes_it() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("quota-trap", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let run = |line: &str| shell(&cluster, &mount.dir, line);
    cluster.admin("volume create /home");
    fs::create_dir(mount.path("home/ann's files")).unwrap();
    assert_eq!(run("$M quota home --bytes 20M --write 5M"), "");
    assert_eq!(run("$M quota home --each-user --bytes 3M"), "");
    assert_eq!(run("$M quota home/ann*"), "");

    let limits = || cluster.admin("quota /home");
    let before = limits();
    for flags in ["--bytes 1M --inodes 50", "--write 1M --ops 5k", "--each-user --bytes 1M"] {
        let warning = run(&format!("$M quota home/ann* {flags}"));
        assert!(warning.contains("the whole volume /home"), "{warning}");
        assert_ne!(limits(), before, "{flags}");

        run(undo_command(&warning));
        assert_eq!(limits(), before, "{warning}");
    }

    // The suggested command limits only that directory.
    let warning = run("$M quota home/ann* --bytes 1M");
    run(undo_command(&warning));
    run(warning.lines().last().unwrap());
    assert_eq!(limits()["bytes_max"], 20 << 20);
    assert!(said(&mount, 0, "df -m --output=size home/ann*").ends_with(" 1\n"));
}

#[test]
fn a_backup_named_like_a_subcommand_warns_with_a_command_that_deletes_it() {
    let _turn = turn();
    let cluster = Cluster::start("backup-trap", Options::new(1, 2));
    let dir = cluster.temp.dir("work");
    let run = |line: &str| shell(&cluster, &dir, line);

    let warning = run("$M backup list");
    assert!(warning.contains("private keys") && warning.contains("mooseng status"), "{warning}");
    assert!(dir.join("list").exists());
    run(undo_command(&warning));
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);

    assert_eq!(run("$M backup ./list; $M backup monday"), "");
}

#[test]
fn commands_show_and_accept_host_names() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("host-names", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    fs::write(mount.path("file"), noise(1, 100_000)).unwrap();
    fs::File::open(mount.path("file")).unwrap().sync_all().unwrap();

    let info = format!("file info {}", mount.path("file").display());
    for words in ["master list", "chunkserver disks", "ca list", "upgrade status", &info] {
        let shows_host = || text(&cluster.tool(words).stdout).contains(&host);
        until(&format!("`{words}` shows the host name"), 90, || shows_host().then_some(()));
    }

    // Both chunkservers run on this host, so only an address or an ID names one of them.
    let refusal = cluster.refusal(&format!("chunkserver drain {host}"));
    assert!(refusal.contains("s1 (") && refusal.contains("s2 ("), "{refusal}");
    let address = cluster.chunkserver_address(1);
    cluster.admin(&format!("chunkserver maintain {address} --for 5m"));
    for server in cluster.status()["servers"].as_array().unwrap() {
        assert_eq!(server["maintenance_seconds"] != 0, server["address"] == address, "{server}");
    }

    let evicted = text(&cluster.tool(&format!("mounts evict {host}")).stdout);
    assert!(evicted.contains(&format!("({host})")), "{evicted}");
}
