//! The small world of the tables (component model O8) is tried completely: every program of one or
//! two steps, with a crash at every call that changes the disk, and every fate of the unsynced
//! data. Cases in which two units of this data survive take long, and run only with
//! `MOOSENG_SMALL=full`.

use mooseng_sim_models::components::tables::{small_programs, small_world};

#[test]
fn a_sample_of_the_small_world_passes() {
    let report = small_world(&crate::sample(small_programs()), false).unwrap();
    assert!(report.changes > 0 && report.crashes > 0 && report.went_forward > 0, "{report:?}");
}

#[test]
#[ignore = "long tier"]
fn the_small_world_is_complete() {
    let full = std::env::var("MOOSENG_SMALL").is_ok_and(|set| set == "full");
    let report = small_world(&small_programs(), full).unwrap();
    println!("{report:?}");
    assert!(report.changes > 200 && report.crashes > 2_000, "{report:?}");
    assert!(report.went_forward > 0, "{report:?}");
}
