//! Pure decisions: on which servers shards lie, and which shard is repaired next. The leader passes what it knows of
//! the servers and puts the decision into a command, so that every master applies the same one.

mod balance;
mod choose;
mod copies;
mod domains;
pub mod labels;
mod layouts;
mod regions;
mod repair;

pub use balance::Fill;
pub use choose::{Candidate, NoRoom, RESERVE_BYTES, choose, choose_one, has_room, writable};
pub use domains::Domains;
pub use layouts::{Conversion, conversion};
pub use regions::Regions;
pub use repair::{Health, Repair, ServerView, distinct, health, plan};
