//! The record of a file on its way to a successor (invariant J2).

use super::{FileState, Present, Shown, Sizes, Tail, Version};
use crate::Handle;
use mooseng_core::guard;
use mooseng_core::pb::{KernelPages, KernelSize};

impl Shown {
    /// A successor does not know which changes were this mount's, and counts losses anew.
    pub fn handed(&self, now: &Present) -> KernelSize {
        let Shown { version, least, most, is_shared, is_resizing } = *self;
        if FileState::new(*self).is_outdated(now) {
            // A refresh may just have begun to raise the size.
            let change = (version.losses == now.version.losses).then_some(version.change);
            return KernelSize { change, least, most: most.max(now.size), is_shared, is_resizing };
        }
        KernelSize { change: Some(now.version.change), least, most, is_shared, is_resizing }
    }

    /// The reverse of [`Shown::handed`].
    pub fn taken(KernelSize { change, least, most, is_shared, is_resizing }: KernelSize) -> Shown {
        let version =
            Version { change: change.unwrap_or(0), losses: change.map_or(u64::MAX, |_| 0) };
        Shown { version, least, most, is_shared, is_resizing }
    }
}

impl FileState {
    /// Whether the mount is about to change what the kernel has.
    pub fn is_changing(&self) -> bool {
        self.is_refreshing || self.notices > 0 || self.probing.is_some()
    }

    /// For a successor. This process begins no further refresh.
    pub fn hand_over(&mut self) -> KernelPages {
        self.is_refreshing = true;
        KernelPages {
            pages_to: self.pages_to,
            inherited: self.inherited.map(|opener| opener.map_or(0, |handle| handle.0)),
            tail: self.tail.map(|tail| tail.end),
            has_old_bytes: self.tail.is_some_and(|tail| tail.has_old_bytes),
            is_read: self.is_read,
            has_paged_appends: self.has_paged_appends,
            sizes: self.sizes.0.into(),
            truncates_to: self.truncates_to.0.into(),
            run_from: self.run_from,
            has_failed: self.has_failed,
        }
    }

    /// The reverse of [`FileState::hand_over`].
    pub fn taken(shown: Shown, from: &KernelPages) -> FileState {
        let sizes = |all: &[u64]| all.try_into().map_or(Sizes::only(shown.least), Sizes);
        FileState {
            pages_to: from.pages_to,
            inherited: from.inherited.map(|opener| (opener != 0).then_some(Handle(opener))),
            tail: from.tail.map(|end| Tail { end, has_old_bytes: from.has_old_bytes }),
            is_read: from.is_read,
            reads: Vec::from_iter(from.is_read.then_some((None, 0..from.pages_to))),
            has_paged_appends: from.has_paged_appends,
            sizes: sizes(&from.sizes),
            truncates_to: sizes(&from.truncates_to),
            run_from: from.run_from,
            has_failed: from.has_failed,
            is_taken_over: guard!(SUCCESSOR_TRUNCATES_WITHOUT_SHARE, true),
            ..FileState::new(shown)
        }
    }
}
