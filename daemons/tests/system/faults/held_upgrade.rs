//! Masters are replaced while an upgrade is held.

use crate::common::cluster::{Cluster, Options};
use crate::common::{ok, pause, turn, until};

#[test]
fn the_hold_outlasts_the_only_master_that_has_it() {
    let _turn = turn();
    let cluster = Cluster::start("held", Options::new(3, 0));
    let hold = |index| cluster.master_dir(index).join("hold-upgrade");
    std::fs::write(hold(0), "").unwrap();

    ok("mooseng", &["--masters", &cluster.masters_flag(), "master", "remove", "1"]);
    // One master may have adopted the hold just before, and then the other one adopts it from there.
    assert!(hold(1).exists() || hold(2).exists());
    until("both masters hold", 60, || (hold(1).exists() && hold(2).exists()).then_some(()));
}

#[test]
fn a_hold_for_the_next_upgrade_spreads_to_all_masters() {
    let _turn = turn();
    let cluster = Cluster::start("spreads", Options::new(3, 0));
    let hold = |index| cluster.master_dir(index).join("hold-upgrade");
    std::fs::write(hold(0), "").unwrap();

    until("all masters hold", 60, || (hold(1).exists() && hold(2).exists()).then_some(()));
    ok("mooseng", &["--masters", &cluster.masters_flag(), "upgrade", "finalize"]);
    pause(3000);
    assert!((0..3).all(|index| !hold(index).exists()));
}
