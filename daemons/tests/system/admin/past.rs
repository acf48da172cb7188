//! How programs and users meet `.snapshots`: its name, its numbers, and its rights.

use super::snapshots::said;
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{need_fuse, turn, until};
use crate::programs::is_installed;
use std::fs;
use std::os::unix::fs::MetadataExt;

const ANN: u32 = 1001;
const EVE: u32 = 1002;

/// A cluster and a mount whose root all users may write, with a copy of the command that they can
/// reach.
fn shared(name: &str) -> (Cluster, Mount) {
    let cluster = Cluster::start(name, Options::new(1, 2));
    let mount = cluster.mount("here");
    fs::copy(crate::common::program("mooseng"), mount.path("mooseng")).unwrap();
    assert_eq!(said(&mount, 0, "chmod 1777 ."), "");
    (cluster, mount)
}

#[test]
fn every_call_makes_a_real_entry_in_place_of_the_virtual_one() {
    let _turn = turn();
    need_fuse();
    let (cluster, here) = shared("past-calls");
    let there = cluster.mount("there");
    for (nth, (uid, make, kind)) in [
        ("mkdir .snapshots", "directory"),
        ("mkdir -p ./.snapshots/a/b", "directory"),
        ("echo x > .snapshots", "regular file"),
        ("mkfifo .snapshots", "fifo"),
        ("ln -sT kept .snapshots", "symbolic link"),
        ("ln -T kept .snapshots", "regular file"),
        ("mkdir other; mv -T other \"$PWD/.snapshots\"", "directory"),
        ("echo x > .snapshots/f", "directory"),
        ("mv kept .snapshots/f", "directory"),
        ("chmod 700 .snapshots", "directory"),
        ("(cd .snapshots; echo x > a; mv a b; mkdir c; ls | xargs | grep -vx 'b c')", "directory"),
    ]
    .into_iter()
    .flat_map(|(make, kind)| [0, ANN].map(|uid| (uid, make, kind)))
    .enumerate()
    {
        let before =
            "echo old > kept; cp kept gone; sync gone; rm gone; cat .snapshots/trash/*; ls -A";
        let line = format!("mkdir {nth}; cd {nth}; {before}; {make}; ls -A | grep snap");
        assert_eq!(said(&here, uid, &line), "old\nkept\n.snapshots\n", "{uid}: {make}");
        let after = format!("cd {nth}; stat -c '%F %u' .snapshots; cat .mooseng-snapshots/trash/*");
        assert_eq!(said(&there, uid, &after), format!("{kind} {uid}\nold\n"), "{uid}: {make}");
    }
    let back = "cd 1; rmdir .snapshots; cat .snapshots/trash/*gone";
    assert_eq!(said(&here, ANN, back), "old\n");
    // Neither a user who may not write the directory makes it real, nor a path that comes up from
    // inside.
    assert!(said(&here, EVE, "touch 1/.snapshots/f").contains("Permission denied"));
    assert!(
        said(&here, ANN, "cd 1/.snapshots/trash; mkdir ../new").contains("Read-only file system")
    );
    assert!(said(&here, ANN, "chgrp 0 1/.snapshots").contains("Operation not permitted"));
    assert_eq!(said(&here, 0, "ls -A 1"), "kept\n");
}

#[test]
fn git_and_rsync_bring_their_own_snapshots_directory() {
    if !is_installed("git and rsync", "git --version && rsync --version") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let (cluster, here) = shared("past-programs");
    let run = |line: &str| {
        said(&here, ANN, &format!("export HOME=$PWD; {line}").replace("commit", COMMIT))
    };
    const COMMIT: &str = "-c user.name=a -c user.email=a@example.org commit -qm x";
    let make = "git init -qb bare r; cd r; echo 1 > f; git add f; git commit; git checkout -qb full; \
        mkdir -p .snapshots/d; echo t > .snapshots/d/t; mkdir sub; ln -s ../f sub/.snapshots; git add .; git commit";
    assert_eq!(run(make), "");
    assert_eq!(said(&here, 0, "mkdir -m 1777 all; touch all/x; rm all/x"), "");
    assert_eq!(run("mkdir own plain modes; chmod 750 r/.snapshots; echo u > r/.snapshots/u"), "");
    cluster.admin("snapshot create / s");
    for line in [
        "git clone -q r c; cd c; git status -s",
        "cd c; git checkout -q bare; git checkout -q full; git status -s -uno -- .snapshots",
        "rsync -a --delete r/ own/; cd own; diff -r . ../r",
        "rsync -a r/.snapshots all/; cd all",
        "rsync -rl r/ plain/; cd plain; diff -r . ../r",
        "rsync -rlp r/ modes/; cd modes; diff -r . ../r",
    ] {
        assert_eq!(run(&format!("{line}; cat .snapshots/d/t")), "t\n", "{line}");
    }
}

#[test]
fn an_overlay_finds_no_virtual_directory_in_its_upper_layer() {
    let probe = "test $(id -u) = 0 && grep -qw overlay /proc/filesystems";
    if !is_installed("overlayfs", probe) {
        return;
    }
    let _turn = turn();
    need_fuse();
    let (_cluster, here) = shared("past-overlay");
    let line = "mkdir -p lower/.snapshots lower/d upper work merged; echo low > lower/.snapshots/f; touch upper/x; rm upper/x; \
        unshare -m sh -ec 'mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none merged; cd merged; \
        ls .snapshots; echo more >> .snapshots/f; cat .snapshots/f; rm -r .snapshots; mkdir e; \
        for dir in d e; do touch $dir/x; rm $dir/x; test ! -e $dir/.snapshots; mkdir $dir/.snapshots; done; ls -A d e'";
    assert_eq!(said(&here, 0, line), "f\nlow\nmore\nd:\n.snapshots\n\ne:\n.snapshots\n");
}

#[test]
fn a_name_in_the_trash_keeps_the_rights_of_its_path() {
    let _turn = turn();
    need_fuse();
    let (cluster, here) = shared("past-closed");
    let there = cluster.mount("there");
    for (nth, (closed, opens)) in [
        ("700 d/in", "chmod 755 d/in; rmdir d/in"),
        ("700 d/in", "chmod 777 d/in"),
        ("733 d/in", "chmod 777 d/in"),
        ("700 d", "chmod 777 d d/in"),
        ("700 d", "mv d/in .; rmdir in"),
    ]
    .into_iter()
    .enumerate()
    {
        let line = format!(
            "umask 0; mkdir -p {nth}/d/in; cd {nth}; echo public > d/in/a; echo secret > d/in/key; sync d/in/*; rm d/in/a; \
            chmod {closed}; rm d/in/key; {opens}"
        );
        assert_eq!(said(&here, ANN, &line), "");
        let read = format!(
            "cd {nth}; grep -rhs . .snapshots/trash d/.snapshots/trash d/in/.snapshots/trash"
        );
        let key = said(&here, ANN, &read.replace("-rhs .", "-rls secret"));
        for mount in [&here, &there] {
            // What the first user has brought into the caches is not for the second.
            for (uid, wanted) in
                [(ANN, "public\nsecret\n"), (EVE, "public\n"), (0, "public\nsecret\n")]
            {
                assert_eq!(said(mount, uid, &read), wanted, "{uid}: {closed}, {opens}");
            }
            assert!(said(mount, EVE, &format!("cd {nth}; cat {key}")).contains("No such file"));
        }
    }
    // The users of an export do not pass the directories above it.
    assert_eq!(said(&here, 0, "mkdir -m 700 homes"), "");
    cluster.admin("volume create /homes/team");
    let team = cluster.mount_with("team", &[&cluster.export("team", "--volume /homes/team")]);
    assert_eq!(
        said(&here, 0, "cd homes/team; chmod 777 .; echo x > f; sync f; rm f; chmod 750 .."),
        ""
    );
    assert_eq!(said(&team, EVE, "cat .snapshots/trash/*"), "x\n");
}

#[test]
fn a_user_purges_own_files_from_the_trash() {
    let _turn = turn();
    need_fuse();
    let (cluster, here) = shared("past-purge");
    let there = cluster.mount("there");
    let make = "mkdir -m 777 d; cd d; mkdir -p tree/deep; for f in key tree/deep/key; do head -c 99999 /dev/urandom > $f; sync $f; done; \
        echo kept > other; sync other; rm -r key tree other";
    assert_eq!(said(&here, ANN, make), "");
    let purge = "cd d/.mooseng-snapshots/trash; rm -rf *key *tree; ls | cut -c32-";
    assert!(said(&here, EVE, purge).contains("Operation not permitted"));
    assert!(said(&here, ANN, "rm -rf d/.snapshots").contains("Read-only file system"));
    assert_eq!(said(&here, ANN, "find d/.snapshots/trash -type f | wc -l"), "3\n");
    assert_eq!(said(&here, ANN, purge), "other\n");
    for mount in [&here, &there] {
        assert_eq!(said(mount, ANN, "grep -rha . d/.snapshots/trash"), "kept\n");
    }
    until("the bytes have left the trash", 30, || {
        (cluster.admin("history /")["trash_bytes"].as_u64() <= Some(5)).then_some(())
    });
    assert_eq!(cluster.admin("check")["violations"].as_array().map(Vec::len), Some(0));
}

#[test]
fn only_its_owner_chooses_the_class_of_a_sticky_directory() {
    let _turn = turn();
    need_fuse();
    let (cluster, here) = shared("past-class");
    cluster.admin("class create single 1+0");
    assert_eq!(said(&here, ANN, "mkdir -m 1777 tmp; mkdir -m 777 team"), "");
    let line = said(&here, EVE, "./mooseng class set tmp single");
    assert!(line.contains("owner") && line.lines().count() == 1, "{line}");
    let id = cluster.admin("class create single 1+0")["id"].to_string();
    let converted = std::thread::scope(|scope| {
        let convert = || {
            // SAFETY: The call takes no pointer, and changes only this thread.
            unsafe { libc::setfsuid(EVE) };
            let flags = rustix::fs::XattrFlags::empty();
            rustix::fs::setxattr(here.path("tmp"), mooseng_fuse::CONVERT, id.as_bytes(), flags)
        };
        scope.spawn(convert).join().unwrap()
    });
    assert_eq!(converted, Err(rustix::io::Errno::PERM));
    assert!(!said(&here, 0, "./mooseng class get tmp").contains("single"));
    for (uid, dir) in [(ANN, "tmp"), (0, "tmp"), (EVE, "team")] {
        let line = said(&here, uid, &format!("./mooseng class set {dir} single"));
        assert!(line.starts_with(&format!("{dir}: single;")), "{line}");
    }
}

#[test]
fn inode_numbers_of_the_past_are_exact_as_floats() {
    let _turn = turn();
    need_fuse();
    let (cluster, here) = shared("past-numbers");
    assert_eq!(said(&here, 0, "mkdir d; touch d/a d/b gone; ln d/a d/c; rm gone"), "");
    cluster.admin("snapshot create / s");
    let number = |name: &str| fs::metadata(here.path(name)).unwrap().ino();
    let [a, b, c] = ["a", "b", "c"].map(|name| number(&format!(".snapshots/s/d/{name}")));
    assert!(a == c && a != b && a != number("d/a"));
    let all = said(&here, 0, "find .snapshots -printf '%i\\n'");
    assert!(all.lines().all(|line| line.parse::<u64>().unwrap() < 1 << 53), "{all}");
}

#[test]
fn a_snapshot_that_is_taken_anew_shows_at_once() {
    let _turn = turn();
    need_fuse();
    let options = Options::new(1, 2).limit("trash_time_ms", 0).limit("attr_ttl_ms", 5_000);
    let cluster = Cluster::start("past-anew", options);
    let here = cluster.mount("here");
    for round in 0..4 {
        fs::write(here.path("f"), round.to_string()).unwrap();
        cluster.admin("snapshot create / nightly");
        assert_eq!(
            fs::read_to_string(here.path(".snapshots/nightly/f")).unwrap(),
            round.to_string()
        );
        cluster.admin("snapshot delete / nightly");
        if round % 2 == 1 {
            assert!(!here.path(".snapshots/nightly").exists());
        }
    }
}

#[test]
fn no_user_may_write_in_the_past() {
    let _turn = turn();
    need_fuse();
    let (cluster, here) = shared("past-access");
    assert_eq!(said(&here, ANN, "mkdir -p d/sub; touch d/f d/gone; rm d/gone"), "");
    cluster.admin("snapshot create / s");
    let line = "for p in .snapshots/s .snapshots/s/d .snapshots/s/d/f d/.snapshots/trash/* .snapshots/s/../../d/f; do \
        test -r $p && test ! -w $p || echo $p; done; \
        cd .snapshots/s/d/sub; ls -l .. > /dev/null; for p in . .. ../f; do test -w $p && echo $p; done; stat -c %a ../f";
    for uid in [0, ANN] {
        assert_eq!(said(&here, uid, line), ".snapshots/s/../../d/f\n644\n", "{uid}");
    }
}
