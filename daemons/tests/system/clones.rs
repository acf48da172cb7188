//! Files that share bytes, and holes that programs punch.

use crate::common::cluster::{Cluster, Options};
use crate::common::{json, need_fuse, noise, ok, one_line, text, tree, turn};
use crate::programs::is_installed;
use mooseng_proptests::{Draw, SplitMix};
use rustix::fs::{FallocateFlags, copy_file_range, fallocate};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;

#[test]
fn both_mounts_read_what_clones_and_holes_have_made() {
    const BYTES: u64 = 1 << 20;
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("ranges", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    let local = cluster.temp.dir("local");
    let open = |dir: &std::path::Path| {
        let mut options = File::options();
        options.read(true).write(true).create(true);
        ["a", "b"].map(|name| options.open(dir.join(name)).unwrap())
    };
    let whole = |file: &File| {
        let mut all = vec![0; file.metadata().unwrap().len() as usize];
        file.read_exact_at(&mut all, 0).map(|()| all).unwrap()
    };
    let [model, first, second] = [&local, &here.dir, &there.dir].map(|dir| open(dir));
    let mut draw = SplitMix(1);
    for step in 0..150 {
        let kind = draw.below(7);
        let to = draw.below(2) as usize;
        let from = draw.below(BYTES / 2);
        let at = draw.below(BYTES);
        let len = 1 + draw.below(BYTES / 2);
        let (changes, looks) =
            if step / 25 % 2 == 0 { (&first, &second) } else { (&second, &first) };
        for files in [&model, changes] {
            let file = &files[to];
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            match kind {
                0 | 1 => file.write_all_at(&noise(step, len as usize), at).unwrap(),
                2 => file.set_len(at).unwrap(),
                3 => fallocate(file, punch, at, len).unwrap(),
                // Not every local filesystem has ZERO_RANGE.
                4 if std::ptr::eq(files, &model) => {
                    file.write_all_at(&vec![0; len as usize], at).unwrap()
                }
                4 => fallocate(file, FallocateFlags::ZERO_RANGE, at, len).unwrap(),
                _ => {
                    let end = from + len;
                    let mut from = from;
                    let mut at = at;
                    while let left @ 1.. = (end - from) as usize
                        && copy_file_range(
                            &files[1 - to],
                            Some(&mut from),
                            file,
                            Some(&mut at),
                            left,
                        )
                        .unwrap()
                            > 0
                    {}
                }
            }
        }
        assert!(whole(&changes[to]) == whole(&model[to]), "step {step} of kind {kind}");
        // A clone and a hole need no fsync to reach the other mount, but a small copy is a write.
        if !matches!(kind, 3 | 4) {
            changes[to].sync_all().unwrap();
        }
        assert!(whole(&looks[to]) == whole(&model[to]), "step {step} of kind {kind}, elsewhere");
    }
}

#[test]
fn a_tree_is_cloned_without_storing_its_large_files_again() {
    if !is_installed("rsync", "rsync --version") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("clone", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    let path = |name| here.path(name).to_str().unwrap().to_owned();
    fs::create_dir_all(path("tree/closed")).unwrap();
    tree::make(&here.path("tree"), 20);
    let large = File::create(path("tree/closed/large")).unwrap();
    large.write_all_at(&noise(1, 8 << 20), 1 << 30).and(large.set_len(2 << 30)).unwrap();
    rustix::fs::fsetxattr(&large, "user.a", b"b", rustix::fs::XattrFlags::empty()).unwrap();
    drop(large);
    let more =
        "ln closed/large hard; ln -s nowhere soft; mkfifo pipe; chmod 2555 closed; sync hard";
    assert!(
        Command::new("sh")
            .args(["-ec", more])
            .current_dir(path("tree"))
            .status()
            .unwrap()
            .success()
    );

    let stored = || here.stats()["client"]["written_bytes"].as_u64().unwrap();
    let before = stored();
    ok("mooseng", &["clone", &path("tree/hard"), &path("single")]);
    assert_eq!(stored(), before);
    assert_eq!(fs::metadata(there.path("single")).unwrap().blocks() * 512, 8 << 20);
    let said = json("mooseng", &["--json", "clone", &path("tree"), &path("copy")]);
    assert!(said["bytes"].as_u64().unwrap() >= stored() - before + (4 << 20), "{said}");
    let mut rsync = Command::new("rsync");
    let differences = rsync
        .args(["-niaHX", "--delete", "tree/", "copy/"])
        .current_dir(&there.dir)
        .output()
        .unwrap();
    assert_eq!((differences.status.code(), text(&differences.stdout)), (Some(0), String::new()));
    fs::remove_file(path("tree/hard")).unwrap();
    let mut read = vec![0; 8 << 20];
    File::open(there.path("copy/hard")).unwrap().read_exact_at(&mut read, 1 << 30).unwrap();
    assert!(read == noise(1, 8 << 20));

    let elsewhere = there.path("new").to_str().unwrap().to_owned();
    for (target, why) in [
        (path("copy"), "exists"),
        (path("tree/closed/inner"), "is inside"),
        (path("no/such"), "No such file"),
        (elsewhere, "not on the same MooseNG mount"),
    ] {
        let line = one_line("mooseng", &["clone", &path("tree"), &target], 1);
        assert!(line.contains(why), "{line}");
    }
}
