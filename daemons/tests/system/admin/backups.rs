//! Backups, their check, and the restore of a cluster whose masters are all lost.

use crate::common::cluster::{Cluster, Options};
use crate::common::damage::Damage;
use crate::common::image::Image;
use crate::common::{
    free_ports, json, need_fuse, noise, one_line, refused, text, tree, turn, until,
};
use mooseng_core::codec::{decode_record, encode_record, kind};
use mooseng_core::pb;
use prost::Message;
use serde_json::json;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

fn name(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Deletes the master's directory, and starts all daemons on a backup.
pub fn restore(cluster: &mut Cluster, backup: &Path, epoch: &str) {
    cluster.kill_all();
    let dir = cluster.master_dir(0);
    fs::remove_dir_all(&dir).unwrap();
    let done = json(
        "mooseng",
        &["--json", "restore", name(backup), "--data", name(&dir), "--epoch", epoch],
    );
    let survivor = done["survivor"].as_str().unwrap().to_owned();
    cluster.options.env.push(("MOOSENG_CLUSTER__SURVIVOR".to_owned(), survivor));
    cluster.start_all();
    cluster.wait_until_up();
}

#[test]
fn the_right_backup_after_the_wrong_one_has_every_file() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("restore", Options::new(1, 2));
    let [wrong, right] = ["wrong", "right"].map(|file| cluster.temp.path().join(file));
    cluster.admin("backup keep 1h");
    let mount = cluster.mount("mount");
    for (file, is_inside) in [(&wrong, false), (&mount.path("inside"), true)] {
        let said = cluster.tool(&format!("backup {}", name(file)));
        assert!(said.status.success(), "{said:?}");
        assert_eq!(text(&said.stderr).contains("in the cluster itself"), is_inside);
    }
    tree::make(&mount.dir, 40);
    let before = tree::hash(&mount.dir);
    mount.unmount();
    cluster.admin(&format!("backup {}", name(&right)));
    assert_eq!(cluster.admin("check")["violations"], json!([]));
    let mount = cluster.mount("mount");
    fs::remove_dir_all(mount.path("d1")).unwrap();
    fs::write(mount.path("later"), noise(1, 100_000)).unwrap();
    mount.unmount();

    restore(&mut cluster, &wrong, "1");
    assert_eq!(cluster.tool("health").status.code(), Some(2));
    assert!(cluster.refusal("restore finish").contains("finish"));
    restore(&mut cluster, &right, "2");
    let mount = cluster.mount("mount");
    tree::assert_same("the restored files", &before, &tree::hash(&mount.dir));
    assert_eq!(
        fs::write(mount.path("new"), "x").unwrap_err().kind(),
        ErrorKind::ReadOnlyFilesystem
    );
    assert_eq!(cluster.admin("restore finish --yes")["unreadable"], json!([]));
    until("the mount can write", 30, || match fs::write(mount.path("new"), noise(2, 100_000)) {
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => None,
        written => written.map(Some).unwrap(),
    });
    fs::remove_file(mount.path("new")).unwrap();
    tree::assert_same("the files after the restore", &before, &tree::hash(&mount.dir));
}

#[test]
fn a_chunkserver_that_is_newer_than_the_backup_brings_its_replicas() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("late", Options::new(1, 2));
    let backup = cluster.temp.path().join("backup");
    let dir = cluster.temp.dir("late");
    let mount = cluster.mount("mount");
    fs::write(mount.path("file"), noise(1, 100_000)).unwrap();
    mount.unmount();
    cluster.admin(&format!("backup {}", name(&backup)));
    let address = format!("127.0.0.1:{}", free_ports(1));
    let command = |cluster: &Cluster, flags: &[&str]| {
        let mut command = cluster.command("mooseng-chunkserver");
        command
            .args([
                "--data",
                name(&dir),
                "--listen",
                &address,
                "--masters",
                &cluster.masters_flag(),
            ])
            .args(flags);
        command
    };
    let late = cluster.run_beside("late", &mut command(&cluster, &[]));
    // The count comes with heartbeats, and is 0 before the first one after the write too.
    until("the first server reports its replica", 30, || {
        (cluster.status()["servers"][0]["replicas"] == 1).then_some(())
    });
    until("the first server is drained", 30, || {
        cluster.tool("chunkserver drain s1").status.success().then_some(())?;
        (cluster.status()["servers"][0]["replicas"] == 0).then_some(())
    });
    cluster.stop_all();
    late.stop();
    // The first server may not have deleted its replica yet.
    fs::remove_dir_all(cluster.chunkserver_dir(0).join("chunks")).unwrap();

    restore(&mut cluster, &backup, "1");
    let token = cluster.token("chunkserver");
    let said = refused("mooseng-chunkserver", &mut command(&cluster, &[]), 1);
    assert!(said.contains("newer than the backup"), "{said}");
    let disk = said.split("--adopt-disk ").nth(1).unwrap().trim();
    let joined = refused("mooseng-chunkserver", &mut command(&cluster, &["--join", &token]), 1);
    assert!(joined.contains(disk), "{joined}");
    let _late = cluster
        .run_beside("adopted", &mut command(&cluster, &["--join", &token, "--adopt-disk", disk]));
    until("the moved replica counts", 30, || {
        let status = cluster.status();
        (status["servers"][2]["replicas"] == 1).then_some(())
    });
    assert_eq!(cluster.admin("restore finish --yes")["unreadable"], json!([]));
}

#[test]
fn a_bad_backup_or_place_changes_nothing() {
    let _turn = turn();
    let mut cluster = Cluster::start("bad-backup", Options::new(1, 2));
    let small = cluster.temp.path().join("small");
    let image = Image::mount(&small, 16 << 20);
    let good =
        cluster.admin(&format!("backup {}", name(&small)))["file"].as_str().unwrap().to_owned();
    let bytes = fs::read(&good).unwrap();
    let names = || fs::read_dir(&small).unwrap().count();
    image.fill();
    let before = names();
    assert!(
        cluster.refusal(&format!("backup --last 1 {}", name(&small))).contains("No space left")
    );
    assert_eq!((names(), fs::read(&good).unwrap()), (before, bytes.clone()));

    let [bad, new] = ["bad", "new"].map(|file| cluster.temp.path().join(file));
    let refusal =
        |file: &str, dir: &Path| one_line("mooseng", &["restore", file, "--data", name(dir)], 1);
    assert!(refusal(&good, &new).contains("is still responding"));
    cluster.stop_all();
    assert!(refusal(&good, &cluster.master_dir(0)).contains("empty"));
    let mut other = cluster.command("mooseng");
    other.env("MOOSENG_CLUSTER__ID", "7".repeat(32)).args(["restore", &good, "--data", name(&new)]);
    assert!(refused("mooseng", &mut other, 1).contains("use another backup"));

    let mut piece =
        pb::BackupPiece::decode(decode_record(kind::BACKUP_PIECE, &bytes).unwrap().0).unwrap();
    let mut newer = Vec::new();
    piece.head.as_mut().unwrap().rules += 1;
    encode_record(kind::BACKUP_PIECE, &piece.encode_to_vec(), &mut newer);
    let mut unreleased = Vec::new();
    piece.head.as_mut().unwrap().rules = 13;
    encode_record(kind::BACKUP_PIECE, &piece.encode_to_vec(), &mut unreleased);
    for (content, damage, words) in [
        (&bytes, Some(Damage::cut(bytes.len() - 1)), "is truncated"),
        (&bytes, Some(Damage::flip(bytes.len() / 2)), "damaged"),
        (&newer, None, "newer version"),
        (&unreleased, None, "feature level 13, which no release supports"),
        (&noise(1, 1000), None, "not a MooseNG metadata backup"),
    ] {
        fs::write(&bad, content).unwrap();
        damage.inspect(|damage| damage.apply(&bad));
        assert!(refusal(name(&bad), &new).contains(words), "{words}");
        assert!(one_line("mooseng", &["check", name(&bad)], 1).contains(words), "{words}");
    }
    assert!(!new.exists());
    cluster.start_all();
    cluster.wait_until_up();
}
