//! Which removed names come back.

use super::{ANN, BOB, Desk, ROOT, assert_says};
use crate::common::cluster::Options;
use crate::common::{TempDir, pause, text};
use crate::programs::is_installed;
use std::fs;
use std::process::Command;

#[test]
fn a_removal_comes_back_whole_whichever_threads_have_written() {
    let desk = Desk::new("undo-threads");
    desk.run("mkdir pool l; touch pool/{1..40} l/{1..400}");
    let names: Vec<_> =
        desk.mount.path("pool").read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    std::thread::scope(|scope| {
        for (nth, part) in names.chunks(10).enumerate() {
            let saved = desk.mount.path(&format!("saved{nth}"));
            scope.spawn(move || {
                fs::write(saved, "x").unwrap();
                part.iter().for_each(|name| fs::remove_file(name).unwrap());
            });
        }
    });
    assert_eq!(desk.run("rmdir pool; mooseng undo pool"), "pool: 41 entries (0 B) were restored\n");
    assert_eq!(desk.run("rm -v l/* > log; mooseng undo l"), "l: 400 entries (0 B) were restored\n");
    let by_name =
        "mkdir -p n/s; touch n/a n/s/b; rm -v n/a n/s/b > log; rmdir n/s n; mooseng undo n";
    assert_eq!(desk.run(by_name), "n: 4 entries (0 B) were restored\n");
}

#[test]
fn a_program_that_removes_its_tree_gets_no_old_journal_back() {
    if !is_installed("python3 with sqlite3", "python3 -c 'import sqlite3'") {
        return;
    }
    let desk = Desk::new("undo-journals");
    let python =
        |lines: &str| desk.run(&format!("python3 -c \"import os, shutil, sqlite3\n{lines}\""));
    let begin = "os.makedirs('d/tmp'); c = sqlite3.connect('d/db'); c.execute('create table t(a)'); c.execute('insert into t values(1)')";
    let count = "print(sqlite3.connect('d/db').execute('select count(*) from t').fetchone()[0]); print(os.listdir('d/tmp')); shutil.rmtree('d')";
    for rest in [
        "c.commit(); open('d/tmp/scratch', 'w'); os.unlink('d/tmp/scratch'); shutil.rmtree('d')",
        "os.listdir('d'); c.commit(); shutil.rmtree('d')",
        "c.commit(); os.unlink('d/db'); os.rmdir('d/tmp'); os.rmdir('d')",
    ] {
        python(&format!("{begin}; {rest}"));
        assert_says(
            &desk.run("mooseng undo d"),
            &["d/db-journal: skipped", "use --all to include"],
        );
        assert_eq!(python(count), "1\n[]\n", "{rest}");
    }
    let watched = "mkdir -p r/.git; touch r/Cargo.lock r/.git/index.lock; ls r/.git; rm r/.git/index.lock; rm -r r";
    desk.run(&format!("{watched}; mooseng undo r; test -e r/Cargo.lock -a ! -e r/.git/index.lock"));
    // The log of a killed program has committed rows.
    for (removal, path) in [("rm -r d", "d"), ("rm d/db d/db-wal d/db-shm", "d/db")] {
        python(&format!(
            "{begin}; c.commit(); c.execute('pragma journal_mode=wal'); c.execute('insert into t values(2)'); c.commit(); os._exit(0)"
        ));
        desk.run(&format!("{removal}; mooseng undo {path}"));
        assert_eq!(python(count), "2\n[]\n", "{removal}");
    }
}

#[test]
fn a_slow_removal_comes_back_whole_and_older_ones_are_named() {
    if !is_installed("faketime", "faketime -f +0 true") {
        return;
    }
    let temp = TempDir::new("clock");
    let mut options = Options { in_clear: true, ..Options::new(1, 2) };
    let clock = temp.path().join("offset");
    let set_clock = |offset: &str| {
        fs::write(temp.path().join("new"), offset)
            .and(fs::rename(temp.path().join("new"), &clock))
            .unwrap();
        pause(1200);
    };
    let library = Command::new("faketime")
        .args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])
        .output()
        .unwrap();
    let env = [
        ("LD_PRELOAD", text(&library.stdout).trim().to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", clock.display().to_string()),
        ("FAKETIME_NO_CACHE", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
    ];
    options.env.extend(env.map(|(name, value)| (name.to_owned(), value)));
    set_clock("-60m");
    let desk = Desk::with("undo-slow", options);
    desk.run("mkdir d kept; touch d/{old,1,2,3} kept/old; ls d kept; rm d/old kept/old; sync .");
    for (offset, name) in [("-14m", "d/1"), ("-7m", "d/2"), ("+0", "-r d")] {
        set_clock(offset);
        desk.run(&format!("rm {name}; sync ."));
    }
    assert_says(&desk.run("mooseng undo d"), &["d/old: skipped: deleted earlier", "d: 4 entries"]);
    let said = desk.fails(ROOT, "mooseng undo kept");
    let since = said.split('\'').nth(1).expect(&said);
    assert_says(&desk.run(&format!("mooseng undo kept --since '{since}'")), &["kept: 1 entry"]);
}

#[test]
fn undo_names_what_it_leaves_out() {
    let desk = Desk::new("undo-says");
    desk.run("mkdir -m 1777 d; mkdir d/closed; touch d/closed/f; rm d/closed/f");
    desk.run_as(BOB, "touch d/bobs; rm d/bobs");
    desk.run_as(ANN, "echo old > d/taken; touch d/own; rm d/taken d/own; echo newer > d/taken");
    let said = desk.run_as(ANN, "mooseng undo d");
    assert_says(&said, &["d/bobs: skipped", "d/closed: skipped", "d/taken: skipped", "d: 1 entry"]);
    let version = said.split("undo ").nth(1).and_then(|rest| rest.lines().next()).unwrap();
    assert_eq!(
        desk.run_as(ANN, &format!("mooseng undo {version} > /dev/null; cat d/taken")),
        "old\n"
    );
}

#[test]
fn an_earlier_directory_of_the_same_name_is_named() {
    let desk = Desk::new("undo-twice");
    let said =
        desk.run("for f in one two; do mkdir w; echo 1 > w/$f; rm -r w; done; mooseng undo w");
    let (_, rest) = said.split_once("to restore its contents, undo ").expect(&said);
    desk.run(&format!(
        "mooseng undo '{}'; test -f w/one -a -f w/two",
        rest.lines().next().unwrap()
    ));
}

#[test]
fn a_failed_undo_leaves_no_version_in_the_trash() {
    let desk = Desk::new("undo-failed");
    desk.run("head -c 3M /dev/urandom > f; sync f");
    desk.snapshot("s");
    desk.run("rm f; head -c 3M /dev/zero > other; sync other");
    desk.cluster.admin("quota / --bytes 4M");
    assert_says(&desk.fails(ROOT, "mooseng undo f --to s"), &["quota"]);
    desk.run("rm other; mooseng undo f; cmp f .snapshots/s/f");
}

#[test]
fn an_undo_that_a_quota_stops_names_its_part_and_goes_on_there() {
    let desk = Desk::new("undo-part");
    desk.run(
        "mkdir t; for f in 1 2 3; do head -c 1M /dev/urandom > t/$f; done; sha1sum t/* > sums",
    );
    desk.run("sync t/*; rm -r t; head -c 2M /dev/urandom > other; sync other");
    desk.cluster.admin("quota / --bytes 4M");
    let said = desk.run("! mooseng undo t");
    let part = desk.run("ls -d .mooseng-undo-*");
    assert_says(&said, &["t: partly restored", part.trim()]);
    desk.run("rm other; mooseng undo t; sha1sum -c sums; ! ls -d .mooseng-undo-*");
}

#[test]
fn a_path_comes_back_below_directories_that_were_made_anew() {
    let desk = Desk::new("undo-anew");
    for (nth, (anew, path)) in
        [("b/c", "b/c/f"), ("", "b"), ("b/c", "b"), ("b", "b/c")].into_iter().enumerate()
    {
        let said = desk.run(&format!(
            "a=a{nth}; mkdir -p $a/b/c; echo work > $a/b/c/f; rm -r $a; mkdir $a; rmdir $a
            mkdir -p $a/{anew}; mooseng undo $a/{path} > /dev/null; cat $a/b/c/f"
        ));
        assert_eq!(said, "work\n", "{path} below {anew}");
    }
}

#[test]
fn the_owner_gets_hard_links_back_whose_files_were_touched_since() {
    let desk = Desk::new("undo-hard-links");
    for (nth, user) in [super::ANN, super::ROOT].into_iter().enumerate() {
        let remove = "mkdir store; seq 10 | split -l 1 - store/; cp -al store tree; sync store/*
            rm -r tree; touch -d 2020-01-01 store/*";
        desk.run_as(super::ANN, &format!("mkdir {nth}; cd {nth}; {remove}"));
        desk.run_as(user, &format!("cd {nth}; mooseng undo tree; diff -r store tree"));
    }
}
