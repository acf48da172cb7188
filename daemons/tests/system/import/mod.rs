//! `mooseng import` from a local directory. `benches/import.sh` has MooseFS as the source.

use crate::common::cluster::{Cluster, Options};
use crate::common::{program, text, turn};
use crate::programs::is_installed;
use std::process::Command;

/// `ours` and `witness` are two mounts, and `source` has a tree.
const FUNCTIONS: &str = r#"
trap 'echo "failed in line $LINENO: $BASH_COMMAND"; cat out' ERR
import() { "$MOOSENG" import --state state "$@" &> out; }
fails() { ! import "${@:2}" && grep -q -- "$1" out; }
# Without --foreground, timeout kills itself too, and returns while the import still has its lock.
killed() { timeout --foreground --signal KILL "$1" "$MOOSENG" import --state state --limit 1M "${@:2}" &> out || true; }
list() { /usr/bin/python3 "$TREE" list "$1"; }
/usr/bin/python3 "$TREE" make source 90 && truncate -s 3M source/sparse
"#;

fn run(name: &str, lines: &str) {
    if !is_installed("root and python3", "test $UID = 0 -a -x /usr/bin/python3") {
        return;
    }
    let _turn = turn();
    let cluster = Cluster::start(name, Options::new(1, 2));
    let _mounts = ["ours", "witness"].map(|name| cluster.mount(name));
    let mut bash = Command::new("bash");
    bash.env("MOOSENG", program("mooseng"))
        .env("MANUAL", concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/moosefs.md"))
        .env("TREE", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/import/tree.py"));
    let output = bash
        .args(["-euc", &[FUNCTIONS, lines].concat()])
        .current_dir(cluster.temp.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

#[test]
fn passes_follow_a_source_through_kills() {
    let lines = r#"
import source ours/new --dry-run; test ! -e ours/new
timeout 2 /usr/bin/python3 "$TREE" change source &
for time in 0.2 0.4 0.6 0.8; do killed $time source ours/new --delete; done
wait
import source ours/new --delete; diff <(list source) <(list witness/new)
test "$(stat -c %b witness/new/sparse)" -lt 200
rm -r state; import source ours/new; grep -q ' 0 copied' out
touch -r source/first time; printf same-size 1<> source/first; touch -r time source/first
rm -r source/a/b source/pipe; mkdir source/pipe
fails 'first: the target has different contents' source ours/new --verify
fails 'use --delete' source ours/new
import source ours/new --delete; import source ours/new --verify; diff <(list source) <(list witness/new)
import source ours/parts --part 1/2; import source witness/parts --part 2/2; diff <(list source) <(list ours/parts)
mv source away; mkdir source; fails 'source is empty' source ours/new --delete
fails 'on a MooseNG mount' away elsewhere; fails 'the same cluster' ours/new witness/new --move"#;
    run("import", lines);
}

#[test]
fn a_move_loses_nothing() {
    let lines = r#"
list source > before; mkdir ours/top
for time in 0.3 0.5 0.7 0.9; do killed $time source ours/top/new --move; done
import source ours/top/new --move; test -z "$(find source ! -type d)"
fails 'omit --delete' source ours/top/new --delete
/usr/bin/python3 -c 'import os; os.getxattr("witness/top/new/c", "user.mooseng.moved")'
fails 'files moved by --move' source ours/top --delete
echo later > source/first; fails 'may have moved' source ours/top/new --move
list witness/top/new | diff before -
"$MOOSENG" volume create ours/tight > out; "$MOOSENG" quota ours/tight --bytes 1M > out
head -c 2M /dev/urandom | tee kept > source/large; import source ours/tight --move &
until grep -q 'waiting up to 30 minutes' out; do kill -0 $!; sleep 0.1; done
"$MOOSENG" quota ours/tight --bytes none > lifted; wait $!; cmp kept witness/tight/large"#;
    run("move", lines);
}

#[test]
fn a_users_quota_leaves_no_half_file() {
    let lines = r#"
"$MOOSENG" volume create ours/new > out; "$MOOSENG" quota ours/new --user root --bytes 2M > out
head -c 5M /dev/urandom > source/large
fails 'failed: source/large: Disk quota' source ours/new --threads 1
test -z "$(find witness/new -name large -o -name '.mooseng-import*')"
"$MOOSENG" quota ours/new --user 0 --bytes default > out; import source ours/new; diff <(list source) <(list witness/new)
"$MOOSENG" quota ours/new --bytes 9M > out; echo more >> source/large; import source ours/new
"$MOOSENG" quota ours/new --bytes default 2> out || true; grep -q 'only with --user' out
"$MOOSENG" quota ours/new --user 1234 --bytes 1K > out; touch source/setuid; import source ours/new
"$MOOSENG" quota ours/new --each-user --inodes 3 > out; chmod 777 ours/new; cp "$MOOSENG" copy
as_user() { setpriv --reuid 1234 --regid 4321 --clear-groups "$@" &> out; }
as_user touch witness/new/more || true; grep -q 'quota exceeded' out
as_user ./copy quota witness/new; grep -q 'user 1234 .* 3 *3$' out; test "$(grep -c 'user 0' out)" = 0
chown 0 ours/new/setuid; as_user touch witness/new/more"#;
    run("full", lines);
}

#[test]
fn the_work_of_the_targets_users_stays() {
    let lines = r#"
import source ours/new
echo work >> witness/new/a/1; echo work > saved; mv saved witness/new/a/2; echo work > witness/new/a/b/own
chmod 600 witness/new/a/3; chmod 700 witness/new/a; echo work >> witness/new/a/b/4
echo later > source/a/2; echo later > source/c/5; rm -r source/a/b
import source ours/new --delete --dry-run; grep -q 'conflict: ours/new/a/b/own' out
fails '6 entries changed in the target' source ours/new --delete
cmp source/c/5 witness/new/c/5; test "$(ls witness/new/a/b | xargs)" = '4 own'
test "$(cat witness/new/a/{1,2,b/4,b/own} | grep -ac work)" = 4; test "$(stat -c %a witness/new/a{,/3} | xargs)" = '700 600'
import source ours/new --delete --exclude /a
import source ours/new --delete --force; diff <(list source) <(list witness/new)
echo LATER > witness/new/c/5; touch -r source/c/5 witness/new/c/5
fails 'conflict: ours/new/c/5' source ours/new --exact; grep -q LATER witness/new/c/5
echo work >> witness/new/c/6; rm -r state; fails 'conflict: ours/new/c/6' source ours/new
fails 'source/c/6' source ours/new --move; test -e source/c/6; grep -q work witness/new/c/6"#;
    run("conflicts", lines);
}

#[test]
fn delete_has_a_preview_and_spares_the_target_of_another_source() {
    let lines = r#"
import source ours/new --exclude '*.snap*' --exclude /a/b/; test ! -e witness/new/a/b
import source ours/new; list source > before; mv source away; mkdir -p source/logs; rm -r state
import source ours/new --delete --dry-run; grep -q 'would delete: ours/new/a/b/7' out
fails 'source is mounted' source ours/new --delete
import source ours/new; fails 'source is mounted' source ours/new --delete
test -e witness/new/a/b/7
import source ours/new --delete --force --exclude 7; test "$(find witness/new -type f | wc -l)" = 3
fails 'specify a pattern' source ours/new --exclude '[a'"#;
    run("preview", lines);
}

#[test]
fn changes_that_leave_the_times_alone_are_found() {
    let lines = r#"
truncate -s 9000 source/c/{1,2}
coproc /usr/bin/python3 "$TREE" map source/c/1 source/c/2; read -u "${COPROC[0]}"
touch -d tomorrow source/c/1; import source ours/new
echo >&"${COPROC[1]}"; read -u "${COPROC[0]}"
import source ours/new; cmp source/c/1 witness/new/c/1
touch witness/new/more; fails 'exists only in the target' source ours/new --exact; rm witness/new/more
import source ours/new --exact; diff <(list source) <(list witness/new)"#;
    run("times", lines);
}

#[test]
fn the_manuals_way_back_keeps_the_files_that_were_not_moved() {
    if !is_installed("rsync", "command -v rsync") {
        return;
    }
    let lines = r#"
list source | grep -c . > before
import source ours/new --move --exclude c
eval "$(grep -o -m 1 'rsync [^/]*' "$MANUAL") ours/new/ source/"
list source | grep -c . | cmp before -"#;
    run("back", lines);
}
