//! On which kind of disk a chunk should lie (invariant D4).

use mooseng_core::guard;
use mooseng_core::pb::{DiskWish, Layout, StorageClass};
use std::time::Duration;

/// Longest time for which aged bytes stay on their disks, so that their conversion can take them
/// along.
const GRACE_MAX: Duration = Duration::from_secs(3600);

/// The kind of disk for a chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wish<'a> {
    /// Empty for any.
    pub kind: &'a str,
    /// No other kind will do.
    pub is_strict: bool,
}

impl<'a> Wish<'a> {
    /// For a chunk of this class, layout and age. A converted chunk is young, but has the later
    /// layout.
    pub fn of(class: &'a StorageClass, layout: Option<Layout>, age: Duration) -> Wish<'a> {
        let Some(tiers) = &class.tiers else { return Wish::default() };
        let is_later = class.after.is_some_and(|after| {
            let is_converted = layout == after.layout && layout != class.layout;
            is_converted || guard!(AGED_BYTES_KEEP_KIND, age >= Duration::from_millis(after.ms))
        });
        let kind = if is_later { &tiers.later_kind } else { &tiers.kind };
        Wish { kind, is_strict: tiers.strict && !kind.is_empty() }
    }

    /// The kinds to try, the best first.
    pub fn kinds(self) -> impl Iterator<Item = &'a str> + Clone {
        [self.kind].into_iter().chain((!self.is_strict && !self.kind.is_empty()).then_some(""))
    }

    /// The wish for a chunkserver.
    pub fn to_pb(self) -> Option<DiskWish> {
        (!self.kind.is_empty())
            .then(|| DiskWish { kind: self.kind.to_owned(), strict: self.is_strict })
    }
}

/// Whether an aged chunk should wait for the mover, which would copy its bytes a second time
/// otherwise. Few bytes are never converted, so the wait ends unless the mover `is_behind`.
pub fn awaits_conversion(
    class: &StorageClass,
    layout: Option<Layout>,
    age: Duration,
    is_behind: bool,
) -> bool {
    class.after.is_some_and(|after| {
        let due = Duration::from_millis(after.ms);
        let is_unconverted = layout != after.layout && after.layout != class.layout;
        is_unconverted && age >= due && (is_behind || age - due < due.min(GRACE_MAX))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::{Aging, Tiers};

    #[test]
    fn a_chunk_gets_the_later_kind_by_its_age_or_its_layout() {
        let [copies, coded] = [(1, 1), (8, 3)].map(|(data, parity)| Some(Layout { data, parity }));
        let tiers = Some(Tiers { kind: "ssd".into(), later_kind: "hdd".into(), strict: false });
        let class = |layout| StorageClass {
            layout: copies,
            after: Some(Aging { ms: 10_000, layout }),
            tiers: tiers.clone(),
            ..Default::default()
        };
        let converts = class(coded);
        let only_moves = class(copies);
        let age = Duration::from_secs;
        assert_eq!(Wish::of(&converts, copies, age(9)).kind, "ssd");
        assert_eq!(Wish::of(&converts, coded, age(0)).kind, "hdd");
        assert_eq!(Wish::of(&only_moves, copies, age(0)).kind, "ssd");
        assert_eq!(Wish::of(&only_moves, copies, age(10)).kind, "hdd");
        let waits = |class, seconds| awaits_conversion(class, copies, age(seconds), false);
        assert!(waits(&converts, 19) && !waits(&converts, 20) && !waits(&only_moves, 10));
    }
}
