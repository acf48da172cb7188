//! Quotas and `mooseng du` on real mounts.

use super::snapshots::said;
use crate::common::cluster::{Cluster, Options};
use crate::common::{need_fuse, turn, until};
use rustix::fs::XattrFlags;
use rustix::io::Errno;
use std::fs::{File, OpenOptions};

#[test]
fn a_volume_takes_no_more_than_its_quota() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("quotas", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    cluster.admin("volume create /home");
    cluster.admin("volume create /home/ann");
    for (words, why) in [
        ("--bytes -1", "is not a valid limit"),
        ("--bytes 0", "is not a valid limit"),
        ("--inodes 5GB", "is not a valid limit"),
    ] {
        assert!(cluster.refusal(&format!("quota /home {words}")).contains(why), "{words}");
    }
    cluster.admin("quota /home --bytes 20M --inodes 100");
    let run = |line: &str| said(&here, 0, line);
    assert_eq!(
        run(
            "head -c 19M /dev/zero > home/ann/f; sync home/ann/f; df --output=size,used,itotal,iused -m home | tail -1 | xargs"
        ),
        "20 19 100 3\n"
    );
    for line in [
        "head -c 2M /dev/zero > home/g",
        "timeout 60 cat /dev/zero > home/g",
        "cp home/ann/f home/ann/g",
        "fallocate -l 2M home/g",
    ] {
        assert!(said(&there, 0, line).contains("Disk quota exceeded"), "{line}");
    }
    assert_eq!(
        run(
            ": > home/g; head -c 30M /dev/zero > outside; dd if=/dev/zero of=home/ann/f bs=1M count=19 conv=notrunc,fsync status=none"
        ),
        ""
    );
    let problems = cluster.status()["problems"].to_string();
    assert!(problems.contains("volume /home has used 95% of its space quota"), "{problems}");
    assert_eq!(run("rm home/ann/f; head -c 20M /dev/zero > home/g"), "");
    assert!(run("$M undo home/ann/f").contains("Disk quota exceeded"));
    assert!(run("rm home/g; $M undo home/ann/f; ls -A home/ann").ends_with("was restored\nf\ng\n"));
    assert_eq!(run("cd home; seq 200 | xargs touch 2>&1 | grep -c 'quota exceeded'"), "104\n");
    // What has filled the quota fits again, although the mount has an allowance for its creates.
    let refill = "rm home/[0-9]*; mkdir home/d; head -c 1M /dev/zero | split -b 64K - home/d/; rm -r home/d; $M undo home/d; rm -r home/d";
    assert_eq!(run(refill), "home/d: 17 entries (1.0 MiB) were restored\n");
    assert_eq!(cluster.admin("quota /home --inodes none")["bytes_max"], 20 << 20);
    assert_eq!(
        run(
            "cd home; seq 200 | xargs touch; ln ann/f ann/link; truncate -s 1G 1; mkdir -p a/b; mv 1 a/b; mv a/b ."
        ),
        ""
    );
    let wanted = run("for how in '-b' --inodes; do du -s $how home | cut -f1; done");
    until("the sums are those of du", 10, || {
        let sum: serde_json::Value =
            serde_json::from_str(&said(&there, 0, "$M --json du home")).unwrap();
        (format!("{}\n{}\n", sum[0]["size"], sum[0]["inodes"]) == wanted).then_some(())
    });
    assert_eq!(cluster.admin("check")["violations"].as_array().map(Vec::len), Some(0));
}

#[test]
fn extended_attributes_count_in_the_quota() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("quota-xattrs", Options::new(1, 2));
    let here = cluster.mount("here");
    cluster.admin("quota / --bytes 100K");
    let path = here.path("f");
    let used = || cluster.admin("quota /")["bytes"].clone();
    File::create(&path).unwrap();
    let set = |name, len| rustix::fs::setxattr(&path, name, &vec![1; len], XattrFlags::empty());
    assert_eq!([set("user.a", 60_000), set("user.b", 60_000)], [Ok(()), Err(Errno::DQUOT)]);
    assert_eq!([set("user.a", 30_000), set("user.b", 60_000)], [Ok(()); 2]);
    assert_eq!(used(), 90_012);
    std::fs::remove_file(&path).unwrap();
    until("the removed file counts no more", 10, || (used() == 0).then_some(()));
    assert_eq!(cluster.admin("check")["violations"].as_array().map(Vec::len), Some(0));
}

#[test]
fn on_a_full_volume_the_write_itself_fails() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("quota-write", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    cluster.admin("volume create /v");
    cluster.admin("quota /v --bytes 2M");
    let write = |file: &File, off| rustix::io::pwrite(file, &[7; 1 << 16], off);
    let file = File::create(here.path("v/f")).unwrap();
    let fitting = (0..64).take_while(|nth| write(&file, nth << 16).is_ok()).count();
    file.sync_all().expect("what write(2) has accepted is stored");
    assert_eq!((fitting, file.metadata().unwrap().len()), (32, 2 << 20));
    for (mount, name) in [(&here, "v/g"), (&there, "v/h")] {
        let sparse = File::create(mount.path(name)).unwrap();
        sparse.set_len(1 << 20).unwrap();
        let open = |options: &mut OpenOptions| options.open(mount.path("v/f")).unwrap();
        assert_eq!(write(&sparse, 0), Err(Errno::DQUOT));
        assert_eq!(write(&open(File::options().append(true)), 0), Err(Errno::DQUOT));
        assert_eq!(write(&open(File::options().write(true)), 0), Ok(1 << 16));
        assert!(said(mount, 0, "echo text > v/note || echo refused").ends_with("refused\n"));
    }
    drop(file);
    assert_eq!(said(&there, 0, "truncate -s 1M v/f; echo text > v/note; cat v/note"), "text\n");
    assert_eq!(said(&here, 0, "echo more >> v/note; cat v/note"), "text\nmore\n");
}
