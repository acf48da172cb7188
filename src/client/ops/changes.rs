//! What `mooseng send` and `mooseng diff` ask: the changes between two snapshots, and their bytes. Inodes
//! have the masters' numbers here, and pass no cache.

use crate::Client;
use crate::cause::Cause;
use crate::chunks::fetch::ReadError;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, InodeId, ServerId};
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call, extent::Source};
use mooseng_core::pb::{query::Query, query_result::Result as Found};
use mooseng_core::posix::Feature;
use prost::Message;
use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;

/// Two ranges of a chunk are fetched together if at most so many bytes lie between them.
const GAP_BYTES: u64 = 16 << 10;

impl Client {
    /// Answers the query. EOPNOTSUPP while older masters are in the group, EPERM for a caller other than
    /// root.
    pub async fn changes(&self, query: pb::ChangesQuery) -> Result<pb::ChangesResult, Errno> {
        refuse_if(!self.session.masters_have(Feature::Sending), Errno::EOPNOTSUPP)?;
        refuse_if(self.masters.ordinary_caller().is_some(), Errno::EPERM)?;
        match self.queries.ask(Query::Changes(Box::new(query))).await?.result.result {
            Some(Found::Changes(found)) => Ok(*found),
            _ => Err(Cause::UnexpectedAnswer.into()),
        }
    }

    /// Gives a command about the snapshots of the export's volume, or without one lists them. The error
    /// is one line for the user.
    pub async fn about_snapshots(
        &self,
        kind: Option<pb::snapshot_cmd::Kind>,
    ) -> Result<pb::SnapshotReply, String> {
        let command = kind.map(|kind| pb::SnapshotCmd { volume: 0, kind: Some(kind) });
        self.snapshot_call(pb::SnapshotRequest { command, ..Default::default() }).await
    }

    /// The next settings of the export's volume and those inside it, behind this key. There are none
    /// after the last one, and none from masters of version 0.5.0.
    pub async fn settings_after(&self, key: Bytes) -> Result<Vec<pb::SettingRow>, String> {
        let request = pb::SnapshotRequest { settings_after: Some(key), ..Default::default() };
        Ok(self.snapshot_call(request).await?.settings.unwrap_or_default().rows)
    }

    async fn snapshot_call(
        &self,
        request: pb::SnapshotRequest,
    ) -> Result<pb::SnapshotReply, String> {
        if !self.session.masters_have(Feature::Sending) {
            return Err("the masters are too old for off-site backups: upgrade them".to_owned());
        }

        let request = pb::SnapshotRequest { base: self.root().get(), ..request };
        match self.command(Call::Snapshot(request)).await {
            Ok(pb::AdminAnswer { answer: Some(Answer::Snapshots(reply)), .. }) => Ok(reply),
            Ok(refusal) => Err(refusal.message),
            Err(Errno::EACCES | Errno::EPERM) => {
                Err("this credential is not allowed to take snapshots: create one that is with \
                 `mooseng export create NAME --volume DIR --send`"
                    .to_owned())
            }
            Err(errno) => {
                Err(format!("the masters are not responding ({errno}): see `mooseng status`"))
            }
        }
    }

    /// The value of [`CHANGES_SINCE`](mooseng_core::posix::CHANGES_SINCE) with these numbers behind it,
    /// for a directory of a snapshot.
    pub(super) async fn changes_since(&self, dir: InodeId, numbers: &[u8]) -> Result<Bytes, Errno> {
        let numbers = str::from_utf8(numbers).unwrap_or_default().split('.');
        let numbers: Result<Vec<u64>, _> = numbers.map(str::parse).collect();
        let (to, next) = match numbers.as_deref() {
            Ok(&[to]) => (InodeId(to), None),
            Ok(&[to, keeper, serial]) => (InodeId(to), Some(pb::KeptPlace { keeper, serial })),
            _ => return Err(Errno::ENODATA),
        };
        let views = &self.queries.views;
        refuse_if(!views.is_in_snapshot(dir), Errno::ENODATA)?;
        refuse_if(self.masters.ordinary_caller().is_some(), Errno::EPERM)?;
        let from = views.past(dir)?;
        let to = if views.is_in_snapshot(to) { views.past(to)?.snapshot } else { 0 };
        if to == 0 && next.is_none() {
            self.flush_mounts(from.inode).await?;
        }
        let query = pb::ChangesQuery {
            inode: from.inode,
            from: from.snapshot,
            to,
            next,
            with_dirs: true,
            wanted: Vec::new(),
        };
        Ok(self.changes(query).await?.encode_to_vec().into())
    }

    /// Waits until the tables have all that the mounts of this inode's volume have answered. EAGAIN if a
    /// mount is silent.
    async fn flush_mounts(&self, base: u64) -> Result<(), Errno> {
        refuse_if(!self.session.masters_have(Feature::Sending), Errno::EOPNOTSUPP)?;
        let request = pb::SnapshotRequest { base, flushes: true, ..Default::default() };
        match self.command(Call::Snapshot(request)).await?.answer {
            Some(Answer::Snapshots(reply)) if reply.silent.is_empty() => Ok(()),
            _ => Err(Errno::EAGAIN),
        }
    }

    /// The bytes of each of these extents of a [`pb::Delta`]. ESTALE if they have moved since, and EIO if
    /// they cannot be read. The caller bounds their sum.
    pub async fn read_extents(&self, extents: &[pb::Extent]) -> Vec<Result<Vec<Bytes>, Errno>> {
        // Small files that were written together lie side by side, and need only one call. A run may have
        // a hole; then its extents are fetched one by one.
        let ahead = runs(extents)
            .into_iter()
            .map(|(chunk, range)| self.fetcher.get(chunk, range.start, range.end - range.start));
        join_all(ahead).await;
        let read = async |extent: &pb::Extent| match &extent.source {
            None => Ok(Vec::new()),
            Some(Source::Inline(bytes)) => Ok(vec![bytes.clone()]),
            Some(Source::Chunk(at)) => {
                let found = self.fetcher.get(ChunkId(at.chunk), at.off, extent.len).await;
                found.map_err(|it| {
                    if it == ReadError::Stale { Errno::ESTALE } else { Cause::Unreadable.into() }
                })
            }
        };
        join_all(extents.iter().map(read)).await
    }

    /// For each of these extents the chunkservers that the masters do not hear, if it cannot be read
    /// until one of them is back.
    pub async fn awaited_servers(&self, extents: &[pb::Extent]) -> Vec<Vec<ServerId>> {
        let mut infos = BTreeMap::new();
        let mut awaited = Vec::new();
        for extent in extents {
            let Some(Source::Chunk(at)) = &extent.source else {
                awaited.push(Vec::new());
                continue;
            };
            let info = match infos.entry(at.chunk) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(self.fetcher.fresh_info(ChunkId(at.chunk)).await),
            };
            let servers = info.as_ref().map(|info| info.awaited_servers(at.off, extent.len));
            awaited.push(servers.unwrap_or_default().to_vec());
        }
        awaited
    }
}

/// The ranges of chunks that cover several of these extents.
fn runs(extents: &[pb::Extent]) -> Vec<(ChunkId, Range<u64>)> {
    let place = |extent: &pb::Extent| match &extent.source {
        Some(Source::Chunk(at)) => Some((ChunkId(at.chunk), at.off, at.off + extent.len)),
        _ => None,
    };
    let mut places = Vec::from_iter(extents.iter().filter_map(place));
    places.sort_unstable();
    let near = places.chunk_by(|one, next| one.0 == next.0 && next.1 <= one.2 + GAP_BYTES);
    let run = |some: &[(ChunkId, u64, u64)]| (some[0].0, some[0].1..some[some.len() - 1].2);
    near.filter(|some| some.len() > 1).map(run).collect()
}
