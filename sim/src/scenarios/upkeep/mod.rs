//! A cluster grows large and old: repair at scale, backups, and bytes that move.

mod mutants;
mod scale;

use super::Subject;

pub(super) static SUBJECT: Subject = Subject {
    scenarios: &[scale::NEWEST_CHUNK_LOST, scale::HUNDRED_SERVERS, scale::BUSY_GROUP_CATCHES_UP],
    planted: mutants::ALL,
    shares: &[],
};
