//! The small world of the tables (component model O8) is tried completely: every program of one or
//! two steps, with a crash at every call that changes the disk, and every fate of the unsynced
//! data. Cases in which two units of this data survive take long, and run only with
//! `MOOSENG_SMALL=full`.

use mooseng_sim_models::components::tables::{small_programs, small_world};

#[test]
fn the_small_world_is_complete() {
    let full = std::env::var("MOOSENG_SMALL").is_ok_and(|set| set == "full");
    let (programs, is_whole) = crate::due("tables", small_programs());
    let report = small_world(&programs, full).unwrap();
    println!("{report:?}");
    let least = if is_whole { (200, 2_000) } else { (0, 0) };
    assert!(report.changes > least.0 && report.crashes > least.1, "{report:?}");
    assert!(report.went_forward > 0, "{report:?}");
}
