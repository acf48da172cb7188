//! A database comes back with its own side files, and with no others.

use super::{Desk, ROOT, assert_says};
use crate::programs::is_installed;

const MAKE: &str = "sqlite3 db 'create table t(a); insert into t values(1)'";
/// Leaves the row in `db-wal`.
const KILLED: &str = "python3 -c \"import os, sqlite3; c = sqlite3.connect('db'); c.execute('pragma journal_mode=wal'); \
    c.execute('create table t(a)'); c.execute('insert into t values(1)'); c.commit(); os._exit(0)\"";
const OTHER: &str = "sqlite3 db 'create table u(a)'";
const FIRST: &str = "$(ls -d .snapshots/trash/*Z?db | head -1)";

fn desk(name: &str) -> Option<Desk> {
    is_installed("sqlite3 and python3", "sqlite3 --version && python3 -c 'import sqlite3'")
        .then(|| Desk::new(name))
}

/// Runs the line in a new directory, whose database must then have its row. Returns what the line
/// prints.
#[track_caller]
fn keeps_row(desk: &Desk, line: &str) -> String {
    let said = desk.run(&format!("cd $(mktemp -dp .); {line}; sqlite3 db 'select a from t'"));
    assert!(said.ends_with("\n1\n"), "{line}: {said}");
    said
}

#[test]
fn no_journal_comes_back_without_its_database() {
    let Some(desk) = desk("undo-foreign-journal") else { return };
    for path in ["db", "."] {
        let line = format!("{MAKE}; rm db; {OTHER}; mv db db.bad; mooseng undo {path}");
        assert_says(&keeps_row(&desk, &line), &["db-journal: skipped"]);
    }
    let listed =
        "sqlite3 d/db 'create table t(a); begin; insert into t values(1)' '.shell ls d' commit";
    let line = format!(
        "mkdir d; echo Rome > d/travel-journal; {listed}; mv d/db d/final; rm -r d; mooseng undo d; ls d"
    );
    assert_says(&desk.run(&line), &["d/db-journal: skipped", " skipped)\nfinal\ntravel-journal\n"]);
    let moved_in = format!(
        "{MAKE}; mv db backup; {KILLED}; rm db*; mv backup db; rm db; mooseng undo db; test ! -e db-wal"
    );
    assert_says(&keeps_row(&desk, &moved_in), &["db-wal: skipped"]);
}

#[test]
fn a_newer_log_beside_a_removed_database_fails_the_undo() {
    let Some(desk) = desk("undo-newer-log") else { return };
    for path in ["db", ".", "-n db"] {
        let line = format!(
            "cd $(mktemp -dp .); {MAKE}; rm db; {KILLED}; mv db db.bad; mooseng undo {path}"
        );
        assert_says(&desk.fails(ROOT, &line), &["db-wal is newer than the restored db"]);
    }
    for own in ["rm db; mooseng undo db", "rm db*; mooseng undo db-wal db"] {
        keeps_row(&desk, &format!("{KILLED}; {own}"));
    }
}

#[test]
fn a_database_comes_back_with_its_log_or_names_it() {
    let Some(desk) = desk("undo-own-log") else { return };
    for rest in [
        format!("rm db*; mooseng undo {FIRST}"),
        format!("rm db*; {OTHER}; mooseng undo {FIRST}"),
        format!("rm db*; {KILLED}; sqlite3 db 'drop table t'; mooseng undo {FIRST}"),
        "ls; rm db-wal db-shm db; mooseng undo db".into(),
        "rm db-wal db-shm db; mooseng undo db > said; mooseng undo $(sed -n 's/.*db-wal: skipped.* undo //p' said)".into(),
    ] {
        keeps_row(&desk, &format!("{KILLED}; {rest}"));
    }
}
