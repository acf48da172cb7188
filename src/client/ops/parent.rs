//! The parent of a directory.

use crate::client::Client;
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::pb::query::Query;
use crate::pb::query_result::Result as Found;
use crate::pb::{self, Attr};
use bytes::Bytes;

impl Client {
    /// The parent of `dir`; the root is its own parent. Always asks the masters, because another mount may have moved
    /// `dir`.
    pub async fn parent_of(&self, dir: InodeId) -> Result<Attr, Errno> {
        let query = pb::LookupQuery { parent: dir.get(), name: Bytes::from_static(b"..") };
        match self.ask(Query::Lookup(query)).await?.result.result {
            Some(Found::Attr(attr)) => Ok(attr),
            _ => Err(Errno::EIO),
        }
    }
}
