//! Tests without a cluster. The scenarios `copies` and `many_copies` test the commands.

use crate::objects::Objects;
use crate::packs::Packs;
use crate::pb;
use crate::prune::Schedule;
use crate::store::Memory;
use crate::tree::{Scan, Tree};
use crate::writer::Writer;
use bytes::Bytes;
use mooseng_core::trust::sealing::Key;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A range of keys, and the length of their new values; `None` deletes them.
type Edit = (u16, u16, Option<usize>);

async fn follow(commits: Vec<Vec<Edit>>) {
    let objects = Objects { store: Arc::new(Memory::default()), key: Key::draw() };
    let packs = Arc::new(Packs::new(objects));
    let mut writer = Writer::new(packs.clone(), 1, None);
    let mut tree = Tree::new(packs.clone(), None);
    let mut model = BTreeMap::new();
    let mut versions = Vec::new();
    for edits in commits {
        for (first, count, len) in edits {
            for number in first..first + count {
                let key = Bytes::from([&number.to_be_bytes()[..], &[0; 500]].concat());
                let value = len.map(|len| Bytes::from(vec![count as u8; len]));
                tree.set(key.clone(), value.clone());
                _ = match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
            }
        }
        assert!(all(&tree).await == model, "a tree with edits differs");
        versions.push((tree.commit(&mut writer).await.unwrap(), model.clone()));
        writer.flush().await.unwrap();
    }
    for (root, model) in versions {
        assert!(all(&Tree::new(packs.clone(), root)).await == model, "a stored tree differs");
    }
}

async fn all(tree: &Tree) -> BTreeMap<Bytes, Bytes> {
    let mut scan = Scan::new((Bytes::new(), Bytes::from_static(&[255])));
    let mut found = BTreeMap::new();
    while let Some(pb::Entry { key, value }) = scan.next(tree).await.unwrap() {
        assert_eq!(tree.get(&key).await.unwrap().as_ref(), Some(&value));
        found.insert(key, value);
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn each_version_of_a_tree_equals_a_map(
        commits in vec(vec((0..1500_u16, 1..1000_u16, proptest::option::of(0..300_usize)), 0..4), 1..6),
    ) {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(follow(commits));
    }
}

#[test]
fn a_schedule_keeps_the_last_copy_of_each_period_and_a_whole_one() {
    // Two copies on each day from Thursday, 1970-01-01.
    let copy = |number: u64| pb::Copy {
        number,
        time_ns: number.cast_signed() * 12 * 3_600_000_000_000,
        lacking_files: (number > 77).into(),
        ..Default::default()
    };
    let copies = Vec::from_iter((0..80).map(copy));
    let kept = |schedule: Schedule| Vec::from_iter(schedule.kept(&copies));
    let none = Schedule::default();
    assert_eq!(kept(none), [77, 79]);
    assert_eq!(kept(Schedule { last: 4, ..none }), [76, 77, 78, 79]);
    assert_eq!(kept(Schedule { daily: 3, ..none }), [75, 77, 79]);
    assert_eq!(kept(Schedule { weekly: 3, ..none }), [63, 77, 79]);
    assert_eq!(kept(Schedule { monthly: 9, yearly: 2, ..none }), [61, 77, 79]);
}
