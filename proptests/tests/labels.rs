//! Labels as administrators type them.

use mooseng_core::labels::{is_misread, settle};
use proptest::prelude::*;

proptest! {
    #[test]
    fn a_new_label_is_read_as_meant_and_a_restart_changes_none(
        typed in prop::collection::vec("(region|Rack|[aAİ=:,; ]){0,8}", 0..4)
    ) {
        let first = settle(&typed, &[], &[]);
        prop_assert!(!first.iter().any(|label| is_misread(label)), "{first:?}");
        prop_assert_eq!(&settle(&typed, &first, &[]), &first);
    }
}
