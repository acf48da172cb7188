//! Snapshots on real mounts.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{need_fuse, noise, ok, text, tree, turn, until};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// What a line of shell prints in a mount for this user, with its errors.
pub(super) fn said(mount: &Mount, uid: u32, line: &str) -> String {
    let line = line.replace("$M", crate::common::program("mooseng").to_str().unwrap());
    let mut sh = Command::new("sh");
    sh.args(["-c", &format!("exec 2>&1; cd \"$0\"; {line}")]).arg(&mount.dir).env("LC_ALL", "C");
    text(&sh.uid(uid).gid(uid).current_dir("/").output().unwrap().stdout)
}

#[test]
fn a_removed_tree_is_read_and_cloned_from_its_snapshot() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("snapshots", Options::new(1, 2).limit("trash_time_ms", 0));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    assert!(!here.path(".snapshots").exists());
    fs::create_dir(here.path("tree")).unwrap();
    tree::make(&here.path("tree"), 30);
    let mut open = File::create(here.path("tree/unsynced")).unwrap();
    open.write_all(&noise(1, 700_000)).unwrap();
    let before = tree::hash(&here.path("tree"));
    let taken = ok("mooseng", &["snapshot", "create", here.dir.to_str().unwrap(), "first"]);
    assert_eq!(taken, "created snapshot first of volume /\n");
    open.write_all(b"later").and(open.sync_all()).unwrap();
    tree::assert_same("the snapshot", &before, &tree::hash(&there.path("tree/.snapshots/first")));
    fs::remove_dir_all(here.path("tree")).unwrap();
    assert_eq!(said(&there, 0, "ls -A . .snapshots"), ".:\n\n.snapshots:\nfirst\n");
    cluster.admin("snapshot create / second");
    assert_eq!(
        said(&there, 0, "ls .snapshots .snapshots/second"),
        ".snapshots:\nfirst\nsecond\n\n.snapshots/second:\n"
    );

    let freed =
        |nth: usize| cluster.admin("snapshot list /")["snapshots"][nth]["frees_bytes"].as_u64();
    until("only the first one has the tree", 30, || freed(0).filter(|bytes| *bytes >= 700_000));
    assert_eq!(freed(1), Some(0));

    let changes = "cd .snapshots/first/tree; touch new; rm unsynced; echo >> unsynced; chmod 0 .; mkdir ../../new; mv unsynced a";
    assert_eq!(said(&here, 0, changes).matches("Read-only file system").count(), 6);
    assert_eq!(
        said(&here, 0, "cd .snapshots/first/tree; flock -s unsynced ls ../.."),
        "first\nsecond\n"
    );
    let paths =
        [".snapshots/first/tree", "tree"].map(|name| here.path(name).to_str().unwrap().to_owned());
    ok("mooseng", &["clone", &paths[0], &paths[1]]);
    assert_eq!(cluster.admin("check")["violations"].as_array().map(Vec::len), Some(0));
    for (words, why) in [
        ("create / first", "choose another name"),
        ("create / a/b", "is not a valid snapshot name"),
        (&format!("create / {}", "n".repeat(256)), "is not a valid snapshot name"),
        ("delete . first", "not on a MooseNG mount"),
        ("delete / third", "has no snapshot third"),
    ] {
        assert!(cluster.refusal(&format!("snapshot {words}")).contains(why), "{words}");
    }
    cluster.admin("snapshot delete / first");
    until("the snapshot has gone", 10, || {
        (cluster.admin("snapshot list /")["past_bytes"] == 0
            && !here.path(".snapshots/first").exists())
        .then_some(())
    });
    tree::assert_same("the clone", &before, &tree::hash(&there.path("tree")));
    cluster.admin("snapshot schedule / --daily 2");
    until("the schedule is followed", 20, || {
        said(&there, 0, "ls .snapshots").starts_with("daily-2").then_some(())
    });
}

#[test]
fn a_snapshot_shows_nothing_that_a_user_could_not_read_at_its_time() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("past-rights", Options::new(1, 2));
    let all = cluster.mount("all");
    cluster.admin("volume create /home");
    let make = "mkdir -p closed/dir; chown 1001 closed; chmod 700 closed; for f in closed/dir/f own home/f; do echo old > $f; done; chmod 600 own";
    assert_eq!(said(&all, 0, make), "");
    cluster.admin("snapshot create / s");
    assert_eq!(said(&all, 0, "mv closed/dir dir; chmod 644 own; echo new > home/f"), "");
    for (uid, path, wanted) in [
        (0, "dir/.snapshots/s/f", "old"),
        (1001, "dir/.snapshots/s/f", "old"),
        (1000, "dir/.snapshots/s/f", "Permission denied"),
        (1000, ".snapshots/s/closed/dir/f", "Permission denied"),
        (1000, ".snapshots/s/own", "Permission denied"),
        (1000, ".snapshots/s/home/f", "old"),
    ] {
        let found = said(&all, uid, &format!("ls -l dir/.snapshots > /dev/null 2>&1; cat {path}"));
        assert!(found.trim().ends_with(wanted), "user {uid}, {path}: {found}");
    }
    let home = cluster.mount_with("home", &[&cluster.export("home", "--volume /home")]);
    assert_eq!(
        said(&home, 0, "cat .snapshots/s/f .snapshots/s/../../f; ls .snapshots/s"),
        "old\nnew\nf\n"
    );
}

#[test]
fn diff_names_each_change_and_undo_takes_it_back() {
    if !crate::programs::is_installed("rsync and setfacl", "rsync --version && setfacl --version") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("undo", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    let run = |line: &str| said(&here, 0, &line.replace("mooseng", "$M"));
    let make = "mkdir -p t/gone t/kind; cd t; for f in same mode hidden gone/a; do head -c 50000 /dev/urandom > $f; done; \
        ln gone/a hard; ln -s same soft; truncate -s 9M hard; setfacl -m u:7:r hard; setfacl -dm u:8:r .; cp -a . ../kept";
    assert_eq!(run(make), "");
    cluster.admin("snapshot create / s");
    let change = "cd t; rm -r gone kind; touch kind new; chmod 600 mode; ln -sf mode soft; setfacl -k .; \
        printf 'other bytes' | dd of=hidden conv=notrunc status=none; touch -r ../kept/hidden hidden";
    assert_eq!(run(change), "");
    assert_eq!(
        run("mooseng diff t s"),
        "M t\n- t/gone\nM t/hidden\nM t/kind\nM t/mode\n+ t/new\nM t/soft\n"
    );
    let stored = || here.stats()["client"]["written_bytes"].clone();
    let before = stored();
    for (words, why) in [
        ("t --to s", "or use --delete to replace it; all but 1 of the entries were restored"),
        ("t --to ../t", "has no snapshot"),
        ("t/new --to s", "did not exist in snapshot s"),
        (".snapshots/s/t --to s", "is inside a snapshot"),
        ("/proc/none --to s", "not on a MooseNG mount"),
    ] {
        let line = run(&format!("mooseng undo {words} > /dev/null"));
        assert!(line.contains(why) && line.lines().count() == 1, "{line}");
    }
    assert_eq!(run("rm t/kind; mooseng undo t --to s > /dev/null; mooseng diff t s"), "+ t/new\n");
    let equal = "rsync -niaHAXc --delete kept/ t/";
    for line in ["mooseng undo . --to s --delete", "rm -r t; mooseng undo t/ --to s"] {
        assert!(run(line).ends_with("were restored\n"), "{line}");
        assert_eq!(said(&there, 0, equal), "", "{line}");
    }
    assert_eq!(stored(), before, "no byte was copied");
    assert_eq!(run("mooseng undo t --to s"), "t: 0 entries (0 B) were restored\n");
    assert_eq!(
        run("rm t/same; mooseng undo t --to now"),
        "t: 1 entry (48.8 KiB) was restored from snapshot s\n"
    );
    assert!(
        run("mooseng undo t --to 'yesterday 14:00'").contains("none taken at or before that time")
    );
    // Equal files that have been linked or parted since are not as they were.
    assert_eq!(run("cp -a t/same t/twin; cp -a t/same kept/twin; touch -r t kept"), "");
    cluster.admin("snapshot create / twins");
    run("ln -f t/same t/twin; cp -a t/hard parted; mv parted t/hard; mooseng undo t --to twins");
    assert_eq!(said(&there, 0, "cd t; stat -c %h same twin hard"), "1\n1\n2\n");
}

#[test]
fn a_user_gets_back_all_that_they_may_read() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("undo-user", Options::new(1, 2));
    let mount = cluster.mount("here");
    // The user may be unable to reach the directory of the build.
    fs::copy(crate::common::program("mooseng"), mount.path("mooseng")).unwrap();
    let make = "mkdir -p t/closed; echo old > t/closed/f; chmod 555 t/closed; chown -R 1000:1000 t; \
        echo > t/secret; chmod 600 t/secret; echo old > t/own";
    assert_eq!(said(&mount, 0, make), "");
    cluster.admin("snapshot create / s");
    let undo = "echo new > t/closed/f; rm -f t/secret t/own; ./mooseng undo t --to s; echo $?";
    let line = said(&mount, 1000, undo);
    assert!(
        line.contains("t/secret: Permission denied")
            && line.ends_with("all but 1 of the entries were restored\n1\n"),
        "{line}"
    );
    assert_eq!(said(&mount, 0, "cat t/closed/f t/own; stat -c %a t/closed"), "old\nold\n555\n");
}
