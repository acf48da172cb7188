//! The write-ahead log on a disk that crashes, fails and rots (component model O8), and the planted
//! bug DAMAGED_LOG_CUT_AS_TORN, which the model must find.

use crate::store::alone;
use mooseng_core::marks;
use mooseng_sim_models::components::wal::{
    crash_everywhere, failing_disk, rot_everywhere, small_world,
};

/// The seeds from 0: as many as `MOOSENG_SEEDS` says, or else `many`.
fn seeds(many: u64) -> std::ops::Range<u64> {
    let set = std::env::var("MOOSENG_SEEDS").ok().and_then(|text| text.parse().ok());
    0..set.unwrap_or(many)
}

/// This is one test, because a planted bug is switched on for the whole process.
#[test]
fn the_log_survives_every_crash_and_the_planted_bug_is_found() {
    let _turn = alone();
    for seed in seeds(6) {
        let report = crash_everywhere(seed, 80).unwrap();
        assert!(report.crashes > 300, "{report:?}");
        println!("seed {seed}: {report:?}");
    }
    let small = small_world().unwrap();
    println!("small world: {small:?}");
    assert!(small.crashes > 900, "{small:?}");
    let mut errors = 0;
    for seed in seeds(30) {
        errors += failing_disk(seed, 200).unwrap().errors;
    }
    assert!(errors > 20, "{errors}");
    let refused: u64 = seeds(4).map(|seed| rot_everywhere(seed, 60, 13).unwrap().refused).sum();
    assert!(refused > 50, "{refused}");
    println!("{errors} errors survived, {refused} rotten logs refused");
    for mark in ["wal: torn tail cut", "wal: segment recycled"] {
        assert!(marks::hits().contains_key(mark), "{mark} was not reached");
    }
    marks::plant(Some("DAMAGED_LOG_CUT_AS_TORN"));
    let found = (0..20).find(|seed| rot_everywhere(*seed, 60, 13).is_err());
    marks::plant(None);
    println!("DAMAGED_LOG_CUT_AS_TORN: found by seed {}", found.expect("20 seeds find it"));
}
