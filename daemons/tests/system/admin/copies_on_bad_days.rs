//! `send`, `receive` and `prune` with hostile targets, interruptions, and a rebuilt cluster.

use super::copies::{Shell, has_tools};
use crate::common::cluster::Options;
use crate::common::image::Image;
use crate::common::{text, turn, until};
use crate::programs::is_installed;

const SEND: &str = "mooseng send $C store --key key";
const RECEIVE: &str = "mooseng receive store --key key";

#[test]
fn one_path_is_overwritten_and_the_directories_above_it_stay_as_they_are() {
    let _turn = turn();
    let mut shell = Shell::new("only-shell");
    let (_cluster, _mount) = shell.cluster("only", Options::new(1, 2));
    shell.ok(&format!("mkdir -m 775 m/ann; echo old > m/ann/thesis; {SEND}"));

    shell.ok("mkdir -m 1777 back; mkdir -m 700 back/ann; echo spoilt > back/ann/thesis");
    shell.ok(&format!("{RECEIVE} back --only ann/thesis --overwrite"));
    assert_eq!(
        shell.ok("stat -c %a back back/ann; cat back/ann/thesis; ls -A back"),
        "1777\n700\nold\nann\n"
    );
}

#[test]
fn an_attribute_that_is_too_large_costs_only_itself() {
    if !has_tools() || !is_installed("mkfs.ext4", "mkfs.ext4 -V") {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("xattr-shell");
    let (_cluster, _mount) = shell.cluster("xattr", Options::new(1, 2));
    shell.ok("for i in $(seq 9); do echo $i > m/$i; done; chmod 640 m/3; setfattr -n user.small -v one m/3");
    shell.ok(&format!("setfattr -n user.large -v $(printf 'x%.0s' $(seq 6000)) m/3; {SEND}"));

    let _ext4 = Image::mount(&shell.path("ext4"), 32 << 20);
    if !shell.ok("stat -f -c %T ext4").starts_with("ext") {
        return mooseng_proptests::skipped("needs a loop device");
    }
    // The repetition finds all files, but must not call the result whole.
    for _ in 0..2 {
        shell.fails(&format!("{RECEIVE} ext4/back"), &["/3", "user.large"]);
    }
    let found =
        shell.ok("cd ext4/back; cat *; stat -c %a 3; getfattr --only-values -n user.small 3");
    assert_eq!(found, "1\n2\n3\n4\n5\n6\n7\n8\n9\n640\none");
}

#[test]
fn a_file_that_cannot_be_read_does_not_count_as_restored() {
    let _turn = turn();
    let mut shell = Shell::new("unreadable-shell");
    let (_cluster, _mount) = shell.cluster("unreadable", Options::new(1, 2));
    shell.ok(&format!(
        "echo a > m/file; {SEND}; {RECEIVE} back; chown -R 65534 store key; chmod 600 back/file"
    ));

    let mut receive = crate::common::unprivileged(&shell.temp, "mooseng");
    receive.args(["receive", "store", "--key", "key", "back"]).current_dir(shell.temp.path());
    let said = receive.output().unwrap();
    assert!(!said.status.success() && text(&said.stderr).contains("cannot be read"), "{said:?}");
}

#[test]
fn an_interrupted_restore_resumes_its_own_copy_and_spares_files_with_similar_names() {
    let _turn = turn();
    let mut shell = Shell::new("pinned-shell");
    let (_cluster, _mount) = shell.cluster("pinned", Options::new(1, 2));
    shell.ok("echo a > m/first; head -c 3000000 /dev/urandom > m/large; echo a > m/last");
    let own = "m/.mooseng-receiving-$(printf %x $(stat -c %i m/last))";
    shell.ok(&format!("echo mine > {own}; cp -a m/. old; {SEND}"));

    let image = Image::in_memory(&shell.path("small"), "size=1m");
    shell.fails(&format!("{RECEIVE} small/back"), &["No space left"]);
    shell.ok(&format!("rm m/first; echo b > m/last; {SEND}"));
    image.remount("size=16m");
    assert_eq!(shell.json(&format!("{RECEIVE} small/back"))["copy"]["number"], 2);
    shell.ok("diff -r old small/back");
}

#[test]
fn a_command_of_root_does_not_lock_the_owner_of_a_store_out() {
    let _turn = turn();
    let mut shell = Shell::new("owner-shell");
    let (_cluster, _mount) = shell.cluster("owner", Options::new(1, 2));
    shell.ok(&format!("chown 65534 store; echo a > m/a; umask 077; {SEND}; {SEND}"));
    shell.ok("umask 077; mooseng prune store --key key --last 1");
    assert_eq!(shell.ok("find store ! -uid 65534 -o ! -perm -u=rw"), "");
}

#[test]
fn health_knows_a_missing_backup_and_a_failed_job() {
    let _turn = turn();
    let mut shell = Shell::new("jobs-shell");
    let (cluster, _mount) = shell.cluster("jobs", Options::new(1, 2));
    let health_says = |words: &str, is_there: bool| {
        let has_words = || text(&cluster.tool("health").stdout).contains(words);
        until(words, 60, || (has_words() == is_there).then_some(()));
    };

    health_says("export copy is for off-site backups", true);
    shell.ok(SEND);
    health_says("is for off-site backups", false);
    shell.ok(&format!("mooseng offsite report $C store verify exit-code; {SEND}"));
    health_says("the last verification failed", true);
    shell.ok("mooseng offsite report $C store verify success");
    health_says(" failed", false);
}

/// What a cluster says about the volumes below /home, without their numbers.
const SETTINGS: &str = "
    for v in m/home m/home/deep/team; do
        mooseng volume show $v | grep -v '^used\\|^snapshots\\|^exports'; mooseng history $v | head -n 1
        mooseng snapshot list $v --json | tr -d ' \\n' | grep -o '\"schedule\":{[^}]*}'
    done
    mooseng quota m/home --user 1001 --json | grep _max
    for f in plain wide wide/file wide/other deep/team/file; do mooseng class get m/home/$f | head -n 1; done";

#[test]
fn a_rebuilt_cluster_gets_its_volumes_back_and_goes_on_with_its_store() {
    if !has_tools() {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("rebuilt-shell");
    let (cluster, mount) = shell.cluster("lost", Options::new(1, 3));
    shell.ok("mooseng volume create /other; mooseng export create secret --volume /other
        mooseng volume create /home; mkdir m/home/deep m/home/wide; sync m/home
        mooseng volume create /home/deep/team; mooseng class create three 1+2; mooseng class create one 1+0
        mooseng class set m/home/wide three; touch m/home/wide/other; mooseng class set m/home/wide/other one
        for f in plain wide/file wide/other deep/team/file; do head -c 300000 /dev/urandom >> m/home/$f; done
        mooseng quota m/home --bytes 1G; mooseng quota m/home --user 1001 --bytes 5M
        mooseng quota m/home/deep/team --bytes 20M; mooseng history m/home/deep/team off
        mooseng snapshot schedule m/home --daily 7; mooseng export create team --volume /home/deep/team --ro
        mooseng s3 key create team --bucket pictures
        mooseng export create sender --volume /home --send; mooseng send sender.credential store --key key
        cp -a m/home old");
    let settings = shell.ok(SETTINGS);
    drop((mount, cluster));

    shell.ok("rm m *.credential");
    let (_cluster, _mount) = shell.cluster("rebuilt", Options::new(1, 3));
    let said = shell.ok(&format!("{RECEIVE} m/home --volumes"));
    shell.assert_same("old", "m/home");
    assert_eq!(shell.ok(SETTINGS), settings);
    assert!(!said.contains("export create secret"), "{said}");
    let commands = Vec::from_iter(said.lines().filter(|line| line.starts_with("  mooseng")));
    assert_eq!(commands.len(), 3, "{said}");
    shell.ok(&commands.join("\n"));

    let send = "mooseng send sender.credential store --key key";
    shell.fails(send, &["another cluster", "--take-over"]);
    shell.ok(&format!("{send} --take-over; echo new > m/home/deep/new; rm m/home/plain; {send}"));
    shell.ok(&format!("{RECEIVE} first --copy 2; {RECEIVE} last; {RECEIVE} m/again --volumes"));
    shell.assert_same("old", "first");
    shell.assert_same("m/home", "last");
    shell.ok("mooseng volume show m/again/deep/team");
}

#[test]
fn the_newest_backup_of_the_masters_is_not_chosen_by_its_name() {
    let _turn = turn();
    let mut shell = Shell::new("newest-shell");
    let (cluster, mount) = shell.cluster("newest", Options::new(1, 2));
    shell.ok("mkdir all; mooseng backup all; cd all; for f in *; do mv $f $(echo $f | sed 's/-20..-/-2099-/'); done");
    shell.ok("mooseng volume create /later; mooseng backup all");
    drop((mount, cluster));
    assert_eq!(shell.json("mooseng restore all --newest --data new")["backup"]["inodes"], 2);
}

#[test]
fn the_check_of_an_encrypted_backup_gives_its_tables_no_name() {
    if !is_installed("strace", "strace -V") {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("clear-shell");
    let (_cluster, _mount) = shell.cluster("clear", Options::new(1, 2));
    shell.ok(
        "echo x > m/secret-name; sync m/secret-name m/; mooseng backup sealed --key key; mkdir tmp",
    );

    shell.ok("TMPDIR=$PWD/tmp strace -f -y -o calls -e trace=pwrite64,pwritev mooseng check sealed --key key");
    let writes = shell.ok("grep \"$PWD/tmp\" calls");
    assert!(writes.lines().all(|line| line.contains("deleted")), "{writes}");
}

#[test]
fn a_repeated_move_spares_a_file_that_is_named_like_a_half_copy() {
    let _turn = turn();
    let mut shell = Shell::new("half-shell");
    let (_cluster, _mount) = shell.cluster("half", Options::new(1, 2));
    shell
        .ok("mkdir from; echo a > from/.mooseng-import-notes; echo b > from/.mooseng-import-1-abc");
    for _ in 0..2 {
        shell.ok("HOME=$PWD mooseng import --move from m/to");
    }
    assert_eq!(shell.ok("cat m/to/.mooseng-import-*"), "b\na\n");
}

#[test]
fn a_restore_that_is_killed_at_any_step_of_a_directory_is_completed() {
    if !has_tools() || !is_installed("strace", "strace -V") {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("killed-shell");
    let (_cluster, _mount) = shell.cluster("killed", Options::new(1, 2));
    shell.ok(&format!(
        "mkdir -p m/a/b m/c; echo x > m/a/b/x; chown -R 7:7 m/a m/c; cp -a m/. old; {SEND}"
    ));

    // The target is new, or has a user's file.
    for prepare in ["true", "mkdir back; touch back/mine"] {
        for call in ["fchmodat,fchmodat2,chmod", "fchownat,lchown", "utimensat"] {
            for nth in 1..8 {
                let kill = format!(
                    "strace -fo calls -e inject='?{}':signal=KILL:when={nth}",
                    call.replace(',', ",?")
                );
                shell.ok(&format!(
                    "rm -rf back; {prepare}; {kill} {RECEIVE} back || true; {RECEIVE} back"
                ));
                shell.assert_same("old/a", "back/a");
                shell.assert_same("old/c", "back/c");
            }
        }
    }
}

#[test]
fn a_repeated_restore_tells_of_split_links_and_keeps_the_times_of_directories() {
    let _turn = turn();
    let mut shell = Shell::new("links-shell");
    let (_cluster, _mount) = shell.cluster("links", Options::new(1, 2));
    shell.ok(&format!("mkdir m/dir; echo x > m/dir/x; ln m/dir/x m/dir/z; {SEND}"));

    shell.ok(&format!("{RECEIVE} back --only dir/z"));
    shell.fails(&format!("{RECEIVE} back"), &["/dir/z", "hard link"]);
    assert_eq!(shell.ok("stat -c %y back/dir"), shell.ok("stat -c %y m/dir"));
    assert_eq!(
        shell.ok(&format!("{RECEIVE} back --overwrite > /dev/null; stat -c %h back/dir/z")),
        "2\n"
    );
}

#[test]
fn a_resumed_restore_leaves_alone_what_a_user_has_made_or_closed_meanwhile() {
    let _turn = turn();
    let mut shell = Shell::new("meanwhile-shell");
    let (_cluster, _mount) = shell.cluster("meanwhile", Options::new(1, 2));
    shell.ok(&format!("mkdir m/ann; head -c 3000000 /dev/urandom > m/large; mkdir m/zoe; {SEND}"));

    let image = Image::in_memory(&shell.path("small"), "size=1m");
    shell.fails(&format!("{RECEIVE} small/back"), &["No space left"]);
    image.remount("size=16m");
    shell.ok(&format!(
        "chmod 700 small/back/ann; mkdir -m 700 small/back/zoe; {RECEIVE} small/back"
    ));
    assert_eq!(shell.ok("stat -c %a small/back/ann small/back/zoe"), "700\n700\n");
}

#[test]
fn the_journal_of_a_restore_goes_only_after_the_files_are_durable() {
    if !is_installed("strace", "strace -V") {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("durable-shell");
    let (_cluster, _mount) = shell.cluster("durable", Options::new(1, 2));
    shell.ok(&format!(
        "echo x > m/file; {SEND}; strace -fo calls -e trace=syncfs,unlinkat,?unlink {RECEIVE} back"
    ));
    assert_eq!(shell.ok("grep -om 2 'syncfs(\\|[.]journal' calls"), "syncfs(\n.journal\n");

    // The kernel does not pass syncfs(2) on to a mount.
    shell.ok(&format!("strace -fo calls -e trace=lgetxattr,unlinkat,?unlink {RECEIVE} m/back"));
    let calls = shell.ok("grep -o 'mooseng[.]sync\\|[.]journal' calls");
    assert_eq!(calls, "mooseng.sync\n.journal\nmooseng.sync\n");
}

#[test]
fn a_restore_into_a_mount_trusts_no_cache() {
    let _turn = turn();
    let mut shell = Shell::new("warm-shell");
    let (mut cluster, _mount) = shell.cluster("warm", Options::new(1, 2));
    shell.ok(&format!("head -c 9000000 /dev/urandom > m/file; {SEND}; {RECEIVE} m/back"));
    assert_eq!(shell.json(&format!("cmp m/file m/back/file; {RECEIVE} m/back"))["present"], 1);

    cluster.chunkservers.fill_with(|| None);
    shell.fails(&format!("{RECEIVE} m/back"), &["/file", "cannot be read"]);
}

#[test]
fn a_restore_names_what_another_copy_has_left_in_the_directory() {
    let _turn = turn();
    let mut shell = Shell::new("extra-shell");
    let (_cluster, _mount) = shell.cluster("extra", Options::new(1, 2));
    shell.ok(&format!("mkdir m/dir; touch m/dir/old m/kept; {SEND}; {RECEIVE} back"));
    assert_eq!(shell.json(&format!("{RECEIVE} back"))["extra"], 0);

    let said = shell.ok(&format!("rm m/dir/old; {SEND}; {RECEIVE} back 2>&1"));
    assert!(said.contains("also contains 1 entries") && said.contains("/dir/old"), "{said}");
    assert_eq!(shell.json(&format!("{RECEIVE} back --only kept"))["extra"], 0);
}

#[test]
fn a_directory_that_a_restore_made_just_before_a_power_cut_is_finished() {
    let _turn = turn();
    let mut shell = Shell::new("power-shell");
    let (_cluster, _mount) = shell.cluster("power", Options::new(1, 2));
    shell.ok(&format!("head -c 3000000 /dev/urandom > m/large; mkdir -m 751 m/zoe; {SEND}"));

    let image = Image::in_memory(&shell.path("small"), "size=1m");
    shell.fails(&format!("{RECEIVE} small/back"), &["No space left"]);
    image.remount("size=16m");
    if shell.ok("stat -c %W small/back") == "0\n" {
        return mooseng_proptests::skipped("needs birth times on tmpfs");
    }

    // The directory has outlasted the power cut, but neither its mark nor the journal's note has.
    shell.ok("mkdir -m 700 small/back/zoe; boot=$(cat /proc/sys/kernel/random/boot_id)
        sed -i s/$boot/$(cat /proc/sys/kernel/random/uuid)/ small/back/.mooseng-*.journal");
    shell.ok(&format!("{RECEIVE} small/back"));
    assert_eq!(shell.ok("stat -c %a small/back/zoe"), "751\n");
}
