//! Snapshots and the trash (rules X). Taking a snapshot writes one row. The first change of a file's row afterwards moves the old row to `Past`.
//!
//! A row has `since`, the newest snapshot when it was written. A row in `Past` also has `until`, the newest one when it went.
//! Snapshot s shows a row if since < s <= until.

mod closed;
mod queries;
mod removed;
mod snapshots;
mod then;
mod trash;
mod versions;

pub use queries::query_past;
pub use snapshots::{SNAPSHOTS_MAX, snapshots_of};
pub(super) use then::{Then, inode_then};
pub use trash::{MARKS, history_of};
pub(super) use versions::{PAST, Scope, Stamped, Version, extent_of, past_key, split_key};
