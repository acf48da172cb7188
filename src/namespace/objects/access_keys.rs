//! The keys with which clients of S3 sign their requests (invariant W4).

use crate::state::{Outcome, State};
use crate::tables::{AccessKeys, Exports};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::pb;
use mooseng_tables::{Read, TableError};
use prost::Message;

/// Most keys of a cluster, so that one command can read all of them, and one reply list them.
const KEYS_MAX: usize = 10_000;

/// Answers the query for a key's secret from a mount of this export. A gateway that asks so would
/// not obey a limit, so it gets no limited key.
pub fn secret_of(read: &impl Read, id: &str, export: &str) -> Result<pb::QueryResult, TableError> {
    let key = find(read, id, export)?.filter(|key| key.limit.is_none());
    Ok(answer(key.map(|key| key.secret.into())))
}

/// Answers the query for a whole key from a mount of this export.
pub fn signing_key(
    read: &impl Read,
    id: &str,
    export: &str,
) -> Result<pb::QueryResult, TableError> {
    Ok(answer(find(read, id, export)?.map(|key| key.encode_to_vec().into())))
}

fn find(read: &impl Read, id: &str, export: &str) -> Result<Option<pb::AccessKeyRow>, TableError> {
    Ok(read.get::<AccessKeys>(&id.into())?.filter(|key| key.export == export))
}

fn answer(data: Option<Bytes>) -> pb::QueryResult {
    let errno = if data.is_some() { 0 } else { Errno::ENOENT.get() };
    let result = data.map(pb::query_result::Result::Data);
    pb::QueryResult { errno, result, ..Default::default() }
}

impl State<'_> {
    /// ENOENT: there is no such export. EPERM: it is open, so that any machine could read the
    /// secret. EEXIST: another key has the id. ENOSPC: there are too many.
    pub(crate) fn add_access_key(&mut self, key: &pb::AccessKeyRow) -> Outcome<()> {
        let export = self.db.get::<Exports>(&key.export.as_str().into())?.ok_or(Errno::ENOENT)?;
        refuse_if(export.key.is_empty(), Errno::EPERM)?;
        let id = key.id.as_str().into();
        if let Some(known) = self.db.get::<AccessKeys>(&id)? {
            let asked = pb::AccessKeyRow { created_ns: known.created_ns, ..key.clone() };
            return Ok(refuse_if(known != asked, Errno::EEXIST)?);
        }
        refuse_if(
            self.db.range::<AccessKeys>(&Vec::new(), None).count() >= KEYS_MAX,
            Errno::ENOSPC,
        )?;
        self.counters.has_objects = true;
        let row = pb::AccessKeyRow { created_ns: self.counters.time_ns, ..key.clone() };
        Ok(self.db.put::<AccessKeys>(&id, &row)?)
    }

    pub(crate) fn revoke_access_key(&mut self, id: &str) -> Outcome<()> {
        refuse_if(!self.db.contains::<AccessKeys>(&id.into())?, Errno::ENOENT)?;
        Ok(self.db.delete::<AccessKeys>(&id.into())?)
    }

    /// A key must not wait for a later export of the same name.
    pub(crate) fn revoke_access_keys_of(&mut self, export: &str) -> Outcome<()> {
        if self.counters.has_objects {
            for (id, key) in self.db.first_rows::<AccessKeys>(&Vec::new(), None, KEYS_MAX)? {
                if key.export == export {
                    self.db.delete::<AccessKeys>(&id)?;
                }
            }
        }
        Ok(())
    }
}
