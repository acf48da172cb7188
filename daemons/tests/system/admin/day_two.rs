//! Orderly stops and the support bundle. `packaging/life-trial` has the parts that need systemd.

use super::copies::Shell;
use crate::common::cluster::Options;
use crate::common::{noise, turn};

#[test]
fn daemons_that_stop_wait_until_the_mounts_have_stored_their_files() {
    let _turn = turn();
    let mut shell = Shell::new("stop-shell");
    let (mut cluster, mount) = shell.cluster("stop", Options::new(1, 2));
    // An open file is written back only after seconds.
    let mut open = std::fs::File::create(mount.path("file")).unwrap();
    std::io::Write::write_all(&mut open, &noise(1, 300_000)).unwrap();

    cluster.stop_all();
    mount.kill();
    drop(open);
    cluster.start_all();
    assert!(std::fs::read(cluster.mount("again").path("file")).unwrap() == noise(1, 300_000));
}

#[test]
fn a_support_bundle_has_no_secret_and_needs_no_master() {
    let _turn = turn();
    let mut shell = Shell::new("support-shell");
    let (mut cluster, mount) = shell.cluster("support", Options::new(1, 2));
    shell.ok(
        "mkdir etc; printf '[cluster]\\ntoken = \"%s\"\\n' $(mooseng token master) > etc/m.toml
        echo AWS_SECRET_ACCESS_KEY=hidden > etc/backup.env; cp $C etc",
    );

    let bundle = shell.ok("mooseng support --config $PWD/etc/m.toml up; cat up");
    assert!(bundle.contains("leader m1") && bundle.contains("AWS_SECRET_ACCESS_KEY"), "{bundle}");
    assert!(!["mng1_", "hidden", "-----BEGIN"].iter().any(|it| bundle.contains(it)), "{bundle}");
    shell.fails("mooseng support up", &["exists"]);

    mount.unmount();
    cluster.kill_all();
    let bundle = shell.ok("mooseng support down; stat -c %a down; cat down");
    assert!(bundle.contains("\n600\n") && bundle.contains("CRITICAL"), "{bundle}");
}

#[test]
fn a_crashed_mount_is_not_blamed_on_the_masters() {
    let _turn = turn();
    let mut shell = Shell::new("crashed-shell");
    let (_cluster, mut mount) = shell.cluster("crashed", Options::new(1, 2));
    mount.daemon.take().unwrap().kill();

    let seen = mooseng_admin::machine::Mounts::ask(std::slice::from_ref(&mount.dir)).unwrap();
    assert_eq!((seen.verdict, &*seen.problems[0].check), ("critical", "mount_crashed"));
}
