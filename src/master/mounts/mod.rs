//! The calls of mounts, and what the leader remembers about their sessions.

pub(super) mod batch;
pub(super) mod busiest;
pub(super) mod departures;
pub(super) mod directory_readers;
pub(super) mod fairness;
mod flush_turns;
pub(super) mod flushes;
pub(super) mod loads;
pub(super) mod lock_waits;
pub(super) mod logged;
pub(super) mod open_chunk;
pub(super) mod own_session;
pub(super) mod queries;
pub(super) mod rates;
pub(super) mod reading;
pub(super) mod recall;
pub(super) mod sessions;
pub(super) mod settle;
mod shares;
pub(super) mod space;
pub(super) mod statfs;
pub(super) mod terms;
pub(super) mod watch;
