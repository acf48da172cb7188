//! Checks volumes, and the grants of sessions.

use super::tree::InodeMap;
use super::{Verdict, all, hold};
use crate::ids::InodeId;
use crate::namespace::tables::{Chunks, Dentries, Exports, Refs, Sessions, Volumes};
use crate::tables::Read;

pub(super) fn check(read: &impl Read, inodes: &InodeMap) -> Verdict {
    let volume_of = |id: &InodeId| inodes.get(id).map(|inode| inode.attr.volume);
    for (id, session) in all::<Sessions>(read)? {
        if !session.ended && !session.export.is_empty() {
            let export = read.get::<Exports>(&session.export.into_bytes())?;
            let grant = export.map(|export| export.grant.unwrap_or_default());
            hold!(grant == session.grant, "{id} has {:?}, its export {grant:?}", session.grant);
        }
    }
    if inodes.values().all(|inode| inode.attr.volume == 0) {
        return Ok(());
    }
    let volumes = all::<Volumes>(read)?;
    for id in volumes.keys() {
        hold!(volume_of(id) == Some(id.get()), "volume {id} has no root directory");
    }
    for ((dir, _), entry) in all::<Dentries>(read)? {
        let id = InodeId(entry.inode);
        let around = volumes.get(&id).map(|row| row.parent).or(volume_of(&id));
        hold!(around == volume_of(&dir), "{id} is in another volume than its directory {dir}");
    }
    for (chunk, _, inode, _) in all::<Refs>(read)?.into_keys() {
        let volume = read.get::<Chunks>(&chunk)?.map(|chunk| chunk.volume);
        hold!(volume == volume_of(&inode), "{inode} has bytes in {chunk} of another volume");
    }
    Ok(())
}
