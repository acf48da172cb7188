//! The types generated from `proto/`: wire messages, log commands, table rows and disk records.

#![allow(missing_docs, clippy::all, clippy::pedantic, clippy::disallowed_types)]

tonic::include_proto!("mooseng.v1");

use crate::ids::{Generation, ReplicaKey};

impl Replica {
    /// Names this replica among those of its chunk.
    pub fn key(&self) -> ReplicaKey {
        ReplicaKey { generation: Generation(self.r#gen), shard: self.shard }
    }
}

impl Chunk {
    /// Its replicas, and then its copies in other regions.
    pub fn stored(&self) -> impl Iterator<Item = &Replica> + Clone {
        self.replicas.iter().chain(&self.copies)
    }
}

impl Roster {
    /// The epoch of the cluster in which this roster was made (rule R4).
    pub fn epoch(&self) -> u64 {
        self.version >> crate::ids::EPOCH_SHIFT
    }

    /// The version of the roster that follows this one in `epoch`.
    pub fn next_version(&self, epoch: u64) -> u64 {
        self.version.saturating_add(1).max(epoch << crate::ids::EPOCH_SHIFT)
    }
}

impl ReplicaId {
    /// Names this replica among those of its chunk.
    pub fn key(&self) -> ReplicaKey {
        ReplicaKey { generation: Generation(self.r#gen), shard: self.shard }
    }
}

impl From<query::Query> for Query {
    fn from(query: query::Query) -> Query {
        Query { query: Some(query), by_root: false }
    }
}

/// The value of the label `region=`; empty if there is none.
pub fn region_of(labels: &[String]) -> &str {
    let mut pairs = labels.iter().filter_map(|label| label.split_once('='));
    pairs.find(|(name, _)| name.trim() == "region").map_or("", |(_, region)| region.trim())
}
