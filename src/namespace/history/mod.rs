//! Snapshots and the trash (rules X). Taking a snapshot writes one row. The first change of a
//! file's row afterwards moves the old row to `Past`.
//!
//! A row has `since`, the newest snapshot when it was written. A row in `Past` also has `until`,
//! the newest one when it went. Snapshot s shows a row if since < s <= until.

mod changes;
mod closed;
mod queries;
mod removed;
mod sizes;
mod snapshots;
mod then;
mod trash;
mod versions;

pub(super) use changes::changes;
pub use queries::{hidden_snapshots, query_past};
pub use sizes::snapshot_sizes;
pub use snapshots::{SNAPSHOTS_MAX, is_replaced, locked_within, snapshots_of};
pub(super) use then::{Then, inode_then};
pub(super) use trash::set_trash_back;
pub use trash::{MARKS, due_ahead, history_of, marked_ns};
pub use versions::is_in_snapshot;
pub(super) use versions::{PAST, Scope, Stamped, Version, extent_of, past_key, split_key};
