//! Which layout the bytes of a chunk should have by now (invariant U6).

use mooseng_core::guard;
use mooseng_core::pb::{Chunk, Layout, StorageClass};
use std::time::Duration;

/// Why bytes should go into a chunk of another class or layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conversion {
    /// Copies should become this layout of k+m, if enough of them come together to save space.
    Saves(u32, u32),
    /// The bytes must get this layout, or as many copies as survive the same losses if they are
    /// very few.
    Due(u32, u32),
}

/// The copies in which a mount stores bytes that do not fill a stripe of this layout.
fn copies_for(layout: Layout) -> Layout {
    Layout { data: 1, ..layout }
}

/// The conversion of a chunk's bytes that belong into `class`; `None` if they are as they should
/// be.
///
/// - `is_asked`: an administrator wants the existing bytes of their file in this class.
/// - `age`: of the chunk.
/// - `code_after`: the age at which copies in a class of k+m are coded.
pub fn conversion(
    chunk: &Chunk,
    class: &StorageClass,
    is_asked: bool,
    (age, code_after): (Duration, Duration),
) -> Option<Conversion> {
    let has = chunk.layout?;
    let later = class.after.and_then(|after| after.layout);
    let is_aged = class.after.is_some_and(|after| age >= Duration::from_millis(after.ms));
    let wanted @ Layout { data, parity } = if is_aged { later? } else { class.layout? };
    // A converted chunk is young, and must not go back to the class's first layout.
    let is_converted = |layout| guard!(AGED_BYTES_GO_BACK, Some(layout) == later);
    if chunk.class != class.id {
        Some(Conversion::Due(data, parity))
    } else if has == wanted || is_converted(has) {
        None
    } else if has == copies_for(wanted) {
        (is_asked || is_aged || age >= code_after).then_some(Conversion::Saves(data, parity))
    } else if is_aged && has.data == 1 && data > 1 {
        Some(Conversion::Saves(data, parity))
    } else {
        let is_rest = later.is_some_and(|later| has == copies_for(later));
        (is_aged || (is_asked && !is_rest)).then_some(Conversion::Due(data, parity))
    }
}
