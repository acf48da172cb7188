//! The trash on real mounts.

use super::snapshots::said;
use crate::common::cluster::{Cluster, Options};
use crate::common::{need_fuse, turn, until};

#[test]
fn undo_brings_back_what_was_removed_or_replaced() {
    if !crate::programs::is_installed("rsync and setfacl", "rsync --version && setfacl --version") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("trash", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    let run = |line: &str| said(&here, 0, line);
    let make = "mkdir -p kept/sub/deep kept/empty; cd kept; for f in a sub/b sub/deep/c $(printf %0255d 1); do head -c 50000 /dev/urandom > $f; done; \
        ln sub/b hard; ln -s a soft; mkfifo pipe; truncate -s 9M hard; setfacl -m u:7:r hard; setfacl -dm u:8:r sub; cd ..; cp -a kept t; sync .";
    assert_eq!(run(make), "");
    assert!(run("$M undo t").contains("the trash has nothing for"));
    let at_once = "mkdir u; for n in 1 2 3 4 5; do cat kept/a > u/$n; rm u/$n; done; $M undo u; for f in u/*; do cmp kept/a $f; done; rm -r u";
    assert!(run(at_once).ends_with("were restored\n"));
    let stored = || here.stats()["client"]["written_bytes"].clone();
    let before = stored();
    // Each undo follows its removal at once, when the mount has cached the trash of before.
    for _ in 0..2 {
        assert_eq!(
            run("rm -r t; $M undo t; ls -A"),
            "t: 11 entries (195.3 KiB) were restored\nkept\nt\n"
        );
        assert_eq!(said(&there, 0, "rsync -niaHAXc --delete kept/ t/"), "");
    }
    assert_eq!(run("$M undo t"), "t: 0 entries (0 B) were restored\n");
    assert!(run("rm -r t/sub/deep t/a; $M undo t").starts_with("t: 3 entries"));
    assert!(run("rm -r t; mkdir t; $M undo t").starts_with("t: 10 entries"));
    assert_eq!(run("rsync -niaHAXcO --delete kept/ t/"), "");
    assert_eq!(stored(), before, "no byte was copied");
    assert_eq!(
        run(
            "echo bad > new; mv new t/a; $M undo t/a > /dev/null; cmp t/a kept/a; cat $(ls t/.snapshots/trash/*-a | tail -1)"
        ),
        "bad\n"
    );
    assert!(run("$M undo t --since soon").contains("is not a time in the past"));
    assert!(cluster.status()["history"]["trash_bytes"].as_u64() > Some(500_000));
    assert_eq!(cluster.admin("check")["violations"].as_array().map(Vec::len), Some(0));
    cluster.admin("history / --empty-trash");
    until("the trash is empty", 10, || {
        (!here.path(".snapshots/trash").exists() && cluster.admin("history /")["trash_bytes"] == 0)
            .then_some(())
    });
    assert_eq!(cluster.admin("history / off")["history"], "off");
    assert!(run("rm t/a; $M undo t/a").contains("the trash has nothing for"));
}

/// SQLite would roll its last transaction back by an old journal, and git would refuse to work
/// beside an old lock file.
#[test]
fn undo_leaves_out_the_journals_and_locks_that_programs_have_removed() {
    if !crate::programs::is_installed(
        "sqlite3, git and python3",
        "sqlite3 --version && git --version && python3 --version",
    ) {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("trash-routine", Options::new(1, 2));
    let here = cluster.mount("here");
    let run = |line: &str| said(&here, 0, line);
    let commit = "date +%N > notes; git add notes; git -c user.name=a -c user.email=a@example.org commit -qm x";
    assert_eq!(
        run(&format!(
            "git init -q -b main app; cd app; {commit}; sqlite3 db 'create table t(a); insert into t values(1)'"
        )),
        ""
    );
    for removal in
        ["rm app/notes; $M undo app", "rm -rf app; $M undo app", "cd app; rm -rf ../app; $M undo ."]
    {
        let line = run(removal);
        assert!(
            line.contains("use --all to include temporary files") && line.ends_with(" skipped)\n"),
            "{removal}: {line}"
        );
        assert_eq!(
            run(&format!(
                "cd app; git status -s -uno; {commit}; sqlite3 db 'select a from t; update t set a = 2; update t set a = 1'"
            )),
            "1\n"
        );
    }
    // A program that removes a whole tree means all of it, although it has written the files
    // itself.
    let own = "python3 -c 'import os, shutil; os.mkdir(\"d\"); open(\"d/f\", \"w\").write(\"x\"); shutil.rmtree(\"d\")'";
    assert_eq!(run(&format!("{own}; $M undo d; cat d/f")), "d: 2 entries (1 B) were restored\nx");
    assert!(run("$M undo app --all; ls app").contains("db-journal"));
}

#[test]
fn the_trash_is_open_only_to_users_who_may_write_its_directory() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("trash-rights", Options::new(1, 2));
    let all = cluster.mount("all");
    cluster.admin("volume create /site");
    let make = "chown 1001 site; cd site; for f in secret linked; do echo old > $f; done; ln linked other; sync secret linked; \
        rm secret linked; echo new > other";
    assert_eq!(said(&all, 0, make), "");
    assert_eq!(said(&all, 1001, "cat site/.snapshots/trash/*"), "old\n");
    assert!(said(&all, 1000, "ls site/.snapshots/trash").contains("Permission denied"));
    let public = cluster.mount_with("public", &[&cluster.export("public", "--volume /site --ro")]);
    assert!(said(&public, 0, "ls .snapshots/trash").contains("No such file"));
}
