//! Trees that `cp -a` and `diff -r` manage.

use super::{ANN, BOB, Desk, assert_says};
use rustix::fs::{Mode, OFlags};
use std::fs::read_dir;
use std::os::fd::AsRawFd;

/// Prints all that a copy of the working directory must keep.
const STATE: &str = "find . -mindepth 1 -printf '%d %y %m %n %s %l %f\n' | sed 's/ d \\([0-7]*\\) [0-9]* [0-9]*/ d \\1/' | sort | cksum";

/// Makes a tree `t`, and has each command copy and compare it after the line `first`.
fn is_managed(desk: &Desk, make: &str, first: &str) {
    let run = |line: &str| desk.run_as(ANN, &format!("{first}; {line}"));
    run(&format!("mkdir t; cd t; {make}"));
    let wanted = run(&format!("cd t; {STATE}"));
    desk.snapshot("s");
    for line in ["mooseng undo t", "mooseng clone kept t", "mooseng undo t --to s"] {
        run("test -e kept || mooseng clone t kept");
        // Root removes read-only directories as they are.
        desk.run("rm -r $(find . -maxdepth 3 -name t)");
        run(line);
        assert_eq!(run(&format!("mooseng diff t s; cd t; {STATE}")), wanted, "{line}");
    }
}

#[test]
fn odd_names_kinds_and_modes_are_managed() {
    if !crate::programs::is_installed(
        "setfacl and setfattr",
        "setfacl --version && setfattr --version",
    ) {
        return;
    }
    let desk = Desk::new("undo-odd");
    let make = "mkdir d; echo 1 | tee d/f $'\\xff\\n' $(printf %0255d 1); mkfifo pipe; ln pipe d/pipe; ln -s none d/l; \
        truncate -s 4T sparse; echo end >> sparse; setfattr -n user.a -v 1 d d/f; setfacl -m u:7:r d d/f; chmod a-w d d/f";
    is_managed(&desk, make, "umask 22");
    assert_eq!(desk.run("getfattr --only-values -n user.a t/d t/d/f"), "11");
    desk.run_as(ANN, "mkdir -p t/new/ro; touch t/new/ro/f; chmod -R a-w t/new; mooseng undo t --to s --delete; test ! -e t/new");
    desk.run_as(ANN, "mkdir -m 300 box; umask 777; mooseng clone t box/t; cmp t/d/f box/t/d/f");
}

#[test]
fn long_paths_and_deep_trees_are_managed_with_few_descriptors() {
    let desk = Desk::new("undo-deep");
    let make = "mkdir -p $(printf 'd/%.0s' {1..40}); touch f; f=$PWD/f; n=$(printf %0250d 1); for i in {1..20}; do mkdir $n; cd -P $n; done; ln $f hard; touch {1..40}";
    is_managed(&desk, make, "ulimit -n 32");
}

/// In the trash each name is longer, so there this path is too long for Linux.
#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_tree_of_140_levels_is_managed() {
    is_managed(&Desk::new("undo-levels"), "mkdir -p $(printf 'd/%.0s' {1..140})", "true");
}

#[test]
fn a_working_directory_below_a_closed_one_is_enough() {
    let desk = Desk::new("undo-cwd");
    desk.run("mkdir -p closed/open; chown 1001 closed/open");
    desk.run_as(ANN, "mkdir closed/open/t; echo 1 > closed/open/t/f");
    desk.snapshot("s");
    let lines = "mooseng clone t c; rm t/f; mooseng diff t s; mooseng undo t --to s; cmp t/f c/f";
    let said = desk.run(&format!("cd closed/open; chmod 700 ..; setpriv {ANN} bash -ec '{lines}'"));
    assert_says(&said, &["- t/f\n"]);
}

#[test]
fn a_name_that_the_user_may_not_read_or_replace_stops_no_other() {
    let desk = Desk::new("undo-others");
    desk.run_as(BOB, "mkdir -p t/a t/team; echo old | tee t/a/f t/team/f t/z; chmod 700 t/a; chmod 666 t/team/f t/z");
    desk.snapshot("s");
    desk.run_as(ANN, "echo newer | tee t/team/f t/z");
    assert_says(
        &desk.fails(ANN, "mooseng diff t s"),
        &["t/a: Permission denied", "M t/team/f\nM t/z\n"],
    );
    assert_says(
        &desk.fails(ANN, "mooseng clone t c"),
        &["c is complete except for 1 of its entries"],
    );
    assert_says(
        &desk.fails(ANN, "mooseng undo t --to s"),
        &["all but 1 of the entries were restored"],
    );
    assert_eq!(desk.run("cat t/team/f t/z; ls c"), "old\nold\na\nteam\nz\n");
}

/// `rsync --delete` would remove from its target the names that a listing lacks.
#[test]
fn a_deleted_snapshot_gives_no_short_listing() {
    let desk = Desk::new("undo-deleted");
    desk.run("mkdir few many; touch few/f many/{1..3000}");
    desk.snapshot("s");
    let there = desk.cluster.mount("there");
    let entered =
        rustix::fs::open(there.path(".snapshots/s/few"), OFlags::PATH, Mode::empty()).unwrap();
    let mut begun = read_dir(there.path(".snapshots/s/many")).unwrap();
    begun.next().unwrap().unwrap();
    desk.cluster.admin("snapshot delete / s");
    for (listing, names) in
        [(Ok(begun), 2_999), (read_dir(format!("/proc/self/fd/{}", entered.as_raw_fd())), 1)]
    {
        let listed = listing.and_then(Iterator::collect::<Result<Vec<_>, _>>).map(|all| all.len());
        assert!(!listed.as_ref().is_ok_and(|count| *count != names), "{listed:?} of {names}");
    }
}

#[test]
fn a_clone_of_many_fragments_has_the_same_bytes_and_holes() {
    let desk = Desk::new("undo-fragments");
    let offsets = "[*range(5, 40_000_000, 20_000), 2**40]";
    desk.run(&format!(
        "python3 -c 'import os; f = os.open(\"f\", os.O_CREAT | os.O_WRONLY); \
         [os.pwrite(f, os.urandom(5000), at) for at in {offsets}]; os.ftruncate(f, 2**41)'"
    ));

    desk.run("mooseng clone f g; cmp -n 50000000 f g; cmp -i 1099511627776 -n 9000 f g");
    assert_eq!(desk.run("stat -c '%s %b' g"), desk.run("stat -c '%s %b' f"));
}
