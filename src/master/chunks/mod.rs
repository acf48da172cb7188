//! What the leader knows and does about single chunks, on behalf of mounts, chunkservers and jobs
//! alike.

pub(super) mod bad_replicas;
pub(super) mod claims;
pub(super) mod due;
pub(super) mod leaving;
pub(super) mod replicas;
pub(super) mod seals;
