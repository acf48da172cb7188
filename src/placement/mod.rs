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
pub mod tiers;

pub use balance::{BEGIN_PPM, END_PPM, Fill};
pub use choose::{Candidate, NoRoom, RESERVE_BYTES, choose, choose_one, has_room, writable};
pub use domains::{Domains, domain_labels};
pub use layouts::{Conversion, conversion};
pub use regions::Regions;
pub use repair::{Health, Repair, Room, ServerView, distinct, health, plan};
