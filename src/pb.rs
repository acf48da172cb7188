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
