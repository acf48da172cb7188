//! The administrator's calls about mounts and their locks.

use super::failure::Failure;
use super::{files, linearizable_view};
use crate::Shared;
use crate::mounts::sessions;
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::pb;
use mooseng_namespace::tables::{Locks, Sessions};
use mooseng_tables::Read;
use std::sync::Arc;

/// Ends a session, with its locks, leases and pins.
pub(super) async fn evict(shared: &Arc<Shared>, session: SessionId) -> Result<u64, Failure> {
    let row = linearizable_view(shared).await?.get::<Sessions>(&session);
    match row.map_err(shared.stops())? {
        Some(row) if row.ended && row.leftover.is_none() => {}
        Some(_) => _ = sessions::end(shared, session, sessions::Ending::Forced).await?,
        None => {
            let text = format!("there is no client {session}: see `mooseng mounts`");
            return Err(Failure::not_found(text));
        }
    }
    Ok(session.get())
}

/// The locks on a file, and the requests that wait. Resolving the path makes a holder hand its
/// locks over (invariant F6).
pub(super) async fn locks(
    shared: &Shared,
    request: &pb::FileInfoRequest,
) -> Result<pb::LocksReply, Failure> {
    let (view, attr) = files::resolve(shared, request.base, &request.path).await?;
    let mut reply = pb::LocksReply::default();
    let broken = shared.stops();
    for row in view.range::<Locks>(&(InodeId(attr.inode), 0), Some(&(InodeId(attr.inode + 1), 0))) {
        let (_, row) = row.map_err(broken)?;
        let session = view.get::<Sessions>(&SessionId(row.session)).map_err(broken)?;
        reply.hosts.insert(row.session, session.unwrap_or_default().host);
        reply.locks.push(row);
    }
    Ok(reply)
}
