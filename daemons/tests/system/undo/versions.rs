//! Versions of a file, and the way back to a snapshot.

use super::{ANN, Desk, EVE, ROOT, assert_says};

#[test]
fn undo_puts_no_version_over_later_work_unless_it_is_named() {
    let desk = Desk::new("undo-versions");
    let said = desk
        .run("echo 1 > f; touch -d '2020-12-24 10:00Z' f; sed -i s/1/2/ f; mooseng undo f; cat f");
    assert_says(
        &said,
        &[
            "f: the version from 2020-12-24 10:00:00 UTC replaces the one from 20",
            "was restored\n1\n",
        ],
    );
    for (nth, work) in [
        "echo 3 > $f",
        "cp -p $f like; echo 3 > $f; touch -r like $f",
        "mv $f $f~; echo 3 > $f; rm $f~",
        "rm $f; echo 3 > $f",
        "rm $f; mv older $f",
    ]
    .into_iter()
    .enumerate()
    {
        desk.run(&format!("f=f{nth}; echo 3 > older; echo 1 > $f; sed -i s/1/2/ $f; {work}"));
        assert_says(
            &desk.fails(ROOT, &format!("mooseng undo f{nth}")),
            &["was modified after", " UTC", "/trash/"],
        );
        assert_eq!(desk.run(&format!("cat f{nth}")), "3\n", "{work}");
    }
    assert_eq!(desk.run("mooseng undo .snapshots/trash/*Z?f0 > /dev/null; cat f0"), "1\n");
    let inside = "mkdir -p d/s; echo 1 > d/s/f; rm -r d; mkdir d; mooseng undo .snapshots/trash/*Z?d/*Z?s > /dev/null; cat d/s/f";
    assert_eq!(desk.run(inside), "1\n");
}

#[test]
fn undo_takes_several_paths_and_a_dry_run_changes_nothing() {
    let desk = Desk::new("undo-dry");
    desk.run("mkdir -p d/s t/gone; for f in a b d/s/f t/f t/gone/f; do echo 1 > $f; done");
    desk.snapshot("s");
    desk.run("rm -r a d t/gone; sed -i s/1/2/ b; echo 2 > t/f; touch t/new");
    let state = || desk.run("find . -printf '%p %i %m %C@\n' | sort");
    let before = state();
    assert_says(
        &desk.run("mooseng undo --dry-run a b d"),
        &[
            "a: in the trash since 20",
            "b: the version from",
            "d: 3 entries (2 B) would be restored",
        ],
    );
    let said = desk.run("mooseng undo -n t --to s --delete");
    assert_says(
        &said,
        &[
            "t/gone: deleted since",
            "t/f: the version from",
            "t/new: not in the snapshot",
            "t: 3 entries (4 B) would be restored",
        ],
    );
    assert_eq!(state(), before);
    assert_says(&desk.fails(ROOT, "mooseng undo a never b ./b d"), &["nothing for never"]);
    assert_eq!(desk.run("cat a b d/s/f"), "1\n1\n1\n");
    let all: serde_json::Value =
        serde_json::from_str(&desk.run("mooseng --json undo t/f t/gone --to s")).unwrap();
    assert_eq!((&all[0]["notes"][0]["what"], &all[1]["names"]), (&"replaced".into(), &2.into()));
}

#[test]
fn a_restored_database_is_not_left_beside_a_newer_log_in_silence() {
    let desk = Desk::new("undo-wal");
    desk.run("mkdir c; echo old | tee c/db c/live c/live-wal");
    desk.snapshot("s");
    desk.run("echo new | tee c/db c/db-wal c/live c/live-wal c/other");
    assert_eq!(desk.run("mooseng undo c/live --to s > /dev/null; cat c/live-wal"), "old\n");
    for path in ["c/db", "c"] {
        assert_says(
            &desk.fails(ROOT, &format!("mooseng undo {path} --to s")),
            &["c/db-wal is newer than the restored db"],
        );
    }
    assert_eq!(
        desk.run("mooseng undo c/db --to s --delete > /dev/null; ls c"),
        "db\nlive\nlive-wal\nother\n"
    );
    assert_says(&desk.run("mooseng undo c --to s"), &["c/other: not in the snapshot"]);
}

#[test]
fn a_directory_that_was_closed_since_the_snapshot_stays_closed() {
    if !crate::programs::is_installed("setfacl", "setfacl --version") {
        return;
    }
    let desk = Desk::new("undo-closed");
    desk.run_as(ANN, "mkdir -p d/{mode,group,acl,denied,opened}; chmod 750 d/group; chmod 700 d/acl d/opened; setfacl -m u:1003:rx d/acl");
    desk.snapshot("s");
    desk.run_as(ANN, "cd d; chmod 700 mode; chgrp 200 group; setfacl -b acl; setfacl -m u:1003:0 denied; chmod 755 opened; for d in *; do echo secret > $d/f; done");
    assert_says(
        &desk.run_as(ANN, "mooseng undo d --to s"),
        &["d/mode: permissions were tightened"],
    );
    assert_eq!(desk.run_as(EVE, "cat d/{mode,group,acl,denied,opened}/f 2> /dev/null || true"), "");
    assert_says(
        &desk.run_as(ANN, "mooseng undo d/mode --to s --all"),
        &["d/mode: accessible to more users"],
    );
    assert_eq!(
        desk.run_as(ANN, "mooseng undo d --to s --delete > /dev/null; mooseng diff d s"),
        ""
    );
}

#[test]
fn a_directory_that_stays_closed_gets_its_extended_attributes_back() {
    if !crate::programs::is_installed("setfattr", "setfattr --version") {
        return;
    }
    let desk = Desk::new("undo-closed-xattrs");
    desk.run_as(ANN, "mkdir d; setfattr -n user.a -v old d");
    desk.snapshot("s");
    desk.run_as(ANN, "setfattr -n user.a -v new d; chmod 700 d; mooseng undo d --to s");
    assert_says(&desk.run_as(ANN, "stat -c %a d; getfattr -d d"), &["700", "user.a=\"old\""]);
}

#[test]
fn no_link_of_a_snapshot_leads_into_the_present() {
    let desk = Desk::new("undo-links");
    desk.run("mkdir elsewhere; ln -s $PWD/elsewhere d");
    desk.snapshot("s");
    desk.run("rm d; mkdir d; echo mine > d/f; echo other > elsewhere/f");
    for line in ["mooseng undo d/f --to s", "mooseng diff d/f s"] {
        assert_says(&desk.fails(ROOT, line), &["did not exist in snapshot s"]);
    }
    assert_eq!(desk.run("cat d/f"), "mine\n");
}

#[test]
fn a_mistyped_name_and_an_ambiguous_zone_choose_no_snapshot() {
    let desk = Desk::new("undo-times");
    desk.run("echo old > f");
    desk.snapshot("s");
    desk.run("echo new > f; sleep 1");
    for word in [
        "$(date -u +%FT%T)z-0",
        "$(date -u +'%F %T') z z",
        "$(date -ud '6 hours ago' +'%F %T') CST",
        "$(date -ud '1 hour' +'%F %T')a",
        "$(date -u +%T)-0",
    ] {
        assert_says(
            &desk.fails(ROOT, &format!("TZ=UTC mooseng undo f --to \"{word}\"")),
            &["has no snapshot"],
        );
    }
    assert_eq!(desk.run("cat f"), "new\n");
    let own_zone =
        "export TZ=CST-8; mooseng undo f --to \"$(date +'%F %T %Z')\" > /dev/null; cat f";
    assert_eq!(desk.run(own_zone), "old\n");
}

#[test]
fn undo_says_where_the_file_went_that_it_has_replaced() {
    let desk = Desk::new("undo-displaced");
    let said = desk.run("echo of a > a; echo of b > b; mv a b; mooseng undo b");
    let (_, rest) = said.split_once("to keep it, copy ").expect(&said);
    let version = rest.lines().next().unwrap();
    assert_eq!(desk.run(&format!("cat b {version}")), "of b\nof a\n");
}
