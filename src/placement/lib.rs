//! Pure decisions: on which servers shards lie, and which shard is repaired next. The leader passes
//! what it knows of the servers and puts the decision into a command, so that every master applies
//! the same one.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

mooseng_core::assert_same_world!();

mod balance;
mod choose;
mod copies;
mod domains;
mod layouts;
mod regions;
mod repair;
mod salvage;
pub mod tiers;

pub use choose::{Candidate, NoRoom, RESERVE_BYTES, choose, choose_one, has_room, writable};
pub use domains::{Domains, domain_labels};
pub use layouts::{Conversion, conversion};
pub use regions::Regions;
pub use repair::{Health, Repair, Room, ServerView, distinct, health, plan};
