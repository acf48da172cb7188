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
killed() { timeout --signal KILL "$1" "$MOOSENG" import --state state --limit 1M "${@:2}" &> out || true; }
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
fails 'first: the target has another content' source ours/new --verify
fails 'use --delete' source ours/new
import source ours/new --delete; import source ours/new --verify; diff <(list source) <(list witness/new)
import source ours/parts --part 1/2; import source witness/parts --part 2/2; diff <(list source) <(list ours/parts)
mv source away; mkdir source; fails 'source is empty' source ours/new --delete
fails 'on a MooseNG mount' away elsewhere; fails 'its cluster' ours/new witness/new --move"#;
    run("import", lines);
}

#[test]
fn a_move_loses_nothing() {
    let lines = r#"
list source > before; mkdir ours/top
for time in 0.3 0.5 0.7 0.9; do killed $time source ours/top/new --move; done
import source ours/top/new --move; test -z "$(find source ! -type d)"
fails 'leave out --delete' source ours/top/new --delete
fails 'files of --move' source ours/top --delete
echo later > source/first; fails 'may have moved' source ours/top/new --move
list witness/top/new | diff before -
"$MOOSENG" volume create ours/tight > out; "$MOOSENG" quota ours/tight --bytes 1M > out
head -c 2M /dev/urandom | tee kept > source/large; import source ours/tight --move &
until grep -q 'import waits' out; do kill -0 $!; sleep 0.1; done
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
