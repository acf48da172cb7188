//! Two local directories stand in for a filesystem whose second mount never learns of a change.

use super::writers::{record, whole_records};
use super::*;
use crate::report::{Report, Results};
use crate::tests::{Scratch, parse};

#[test]
fn a_mount_that_never_sees_a_change_is_counted_and_stops_no_row() {
    let scratch = Scratch::new("never");
    let here = scratch.dir("here");
    let there = scratch.dir("there");
    let sizes = parse("dir --exchanges 20 --accesses 100 --seconds 600").sizes();
    for kind in 0..7 {
        fs::create_dir(there.join(format!("kind{kind}"))).unwrap();
    }
    for name in ["kind2/0", "kind3/file", "kind6/file", "log", "number"] {
        File::create(there.join(name)).unwrap();
    }
    let mut report = Report::new(&[Place::new(&here).unwrap()], sizes);
    let mut pair = Pair { here, there, sizes };
    let results = &mut Results { report: &mut report, place: 0 };
    for workload in [exchanges::run, writers::append, writers::increment] {
        workload(&pair, results).unwrap();
    }
    pair.sizes.row_time_max = Duration::from_millis(50);
    writers::hand_over(&pair, results).unwrap();
    assert!(pair.here.join("0").exists() && !pair.there.join("1").exists());
    let report = report.as_json();
    let rows = |unit: &'static str| {
        let rows = report["results"].as_array().unwrap().iter();
        let sums = rows.filter(move |row| row["unit"] == unit).map(|row| &row["places"][0]);
        sums.map(|sum| format!("{} of {}", sum["count"], sum["of"])).collect::<Vec<_>>()
    };
    assert_eq!(rows("stale"), ["20 of 20"; 7]);
    assert_eq!(rows("lost"), ["50 of 100"; 2]);
}

#[test]
fn torn_and_repeated_records_do_not_count() {
    let [a, b, c] = [record(0, 1), record(1, 1), record(0, 2)];
    assert_eq!(whole_records(&[&a[..], &b, &c].concat()), 3);
    assert_eq!(whole_records(&[&a[..], &a, &b[..20], &c].concat()), 1);
    assert_eq!(whole_records(&[&a[..9], &[0; 9], &a[18..]].concat()), 0);
}
