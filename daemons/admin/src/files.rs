//! Where the bytes of a file are.

use super::Target;
use mooseng_core::pb;
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::collections::BTreeMap;

/// The attributes of a file, which [`pb::Attr`] explains, with its extents and their chunks.
#[derive(Serialize)]
pub struct FileInfo {
    pub inode: u64,
    pub kind: &'static str,
    pub mode: u32,
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    pub allocated: u64,
    pub class: u32,
    pub volume: u64,
    pub change: u64,
    pub extents: Vec<Extent>,
    /// False if the file has more extents than the masters send.
    pub extents_complete: bool,
    /// The bytes of the extents that were not sent.
    #[serde(skip)]
    pub bytes_left_out: u64,
    /// Bytes of these extents that wait for conversion.
    pub waiting_bytes: u64,
    pub chunks: Vec<Chunk>,
    /// The known host names of the chunks' servers, by ID.
    pub hosts: BTreeMap<u64, String>,
}

/// A range of a file.
#[derive(Serialize)]
pub struct Extent {
    pub file_off: u64,
    pub len: u64,
    #[serde(flatten)]
    pub source: Source,
}

/// Where the bytes of an extent are.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Source {
    /// In a range of a chunk.
    Chunk { chunk: u64, chunk_off: u64, commit_index: u64 },
    /// In the metadata; `inline` is always true.
    Inline { inline: bool },
}

/// A chunk. [`pb::Chunk`] explains the fields.
#[derive(Serialize)]
pub struct Chunk {
    pub id: u64,
    pub data: u32,
    pub parity: u32,
    pub state: &'static str,
    pub committed_len: u64,
    pub epoch: u64,
    pub replicas: Vec<Replica>,
    pub copies: Vec<Replica>,
}

/// What one chunkserver holds of a chunk.
#[derive(Serialize)]
pub struct Replica {
    pub server: u64,
    pub address: Option<String>,
    pub alive: bool,
    pub shard: u32,
    pub r#gen: u64,
}

impl Target {
    /// The attributes of the file, and where its bytes are.
    pub async fn file_info(&self) -> Result<FileInfo, Fail> {
        Ok(FileInfo::from(&self.read_info().await?))
    }
}

impl From<&pb::FileInfoReply> for FileInfo {
    fn from(info: &pb::FileInfoReply) -> FileInfo {
        let attr = info.attr.unwrap_or_default();
        let left_out = left_out(info);
        FileInfo {
            inode: attr.inode,
            kind: attr.kind().as_str_name(),
            mode: attr.mode,
            nlink: attr.nlink,
            uid: attr.uid,
            gid: attr.gid,
            size: attr.size,
            allocated: attr.allocated,
            class: attr.class,
            volume: attr.volume,
            change: attr.change,
            extents: info.extents.iter().map(Extent::from).collect(),
            extents_complete: left_out.is_none(),
            waiting_bytes: info.waiting_bytes,
            bytes_left_out: left_out.map_or(0, |(_, bytes)| bytes),
            chunks: info.chunks.iter().map(Chunk::from).collect(),
            hosts: info.hosts.clone(),
        }
    }
}

impl From<&pb::Extent> for Extent {
    fn from(extent: &pb::Extent) -> Extent {
        let source = match &extent.source {
            Some(pb::extent::Source::Chunk(range)) => Source::Chunk {
                chunk: range.chunk,
                chunk_off: range.off,
                commit_index: range.commit_index,
            },
            Some(pb::extent::Source::Inline(_)) | None => Source::Inline { inline: true },
        };
        Extent { file_off: extent.file_off, len: extent.len, source }
    }
}

impl From<&pb::ChunkInfo> for Chunk {
    fn from(info: &pb::ChunkInfo) -> Chunk {
        let chunk = info.chunk.clone().unwrap_or_default();
        let layout = chunk.layout.unwrap_or_default();
        let replica = |replica: &pb::Replica| {
            let server = info.servers.iter().find(|server| server.server == replica.server);
            Replica {
                server: replica.server,
                address: server.map(|server| server.address.clone()),
                alive: server.is_some_and(|server| server.alive),
                shard: replica.shard,
                r#gen: replica.r#gen,
            }
        };
        Chunk {
            id: chunk.id,
            data: layout.data,
            parity: layout.parity,
            state: chunk_state(&chunk),
            committed_len: chunk.committed_len,
            epoch: chunk.epoch,
            replicas: chunk.replicas.iter().map(replica).collect(),
            copies: chunk.copies.iter().map(replica).collect(),
        }
    }
}

/// The masters send a limited number of extents. If some are left out, returns how many were sent,
/// and how many bytes the others have.
fn left_out(info: &pb::FileInfoReply) -> Option<(usize, u64)> {
    let sent: u64 = info.extents.iter().map(|extent| extent.len).sum();
    let all = info.attr.filter(|attr| attr.kind() == pb::FileKind::Regular)?.allocated;
    let rest = all.checked_sub(sent).filter(|rest| *rest > 0)?;
    Some((info.extents.len(), rest))
}

fn chunk_state(chunk: &pb::Chunk) -> &'static str {
    match chunk.state() {
        pb::ChunkState::Open => "open",
        pb::ChunkState::Sealed => "sealed",
        pb::ChunkState::Deleting => "deleting",
        pb::ChunkState::Unspecified => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_extents_that_the_masters_left_out_are_counted() {
        let as_json =
            |info: &pb::FileInfoReply| serde_json::to_value(FileInfo::from(info)).unwrap();
        let extent = |file_off| pb::Extent { file_off, len: 10, ..Default::default() };
        let info = |allocated, kind: pb::FileKind| pb::FileInfoReply {
            attr: Some(pb::Attr { allocated, kind: kind as i32, ..Default::default() }),
            extents: vec![extent(0), extent(50)],
            ..Default::default()
        };
        assert_eq!(left_out(&info(20, pb::FileKind::Regular)), None, "a sparse file");
        assert_eq!(left_out(&info(25, pb::FileKind::Regular)), Some((2, 5)));
        assert_eq!(as_json(&info(25, pb::FileKind::Regular))["extents_complete"], false);
        assert_eq!(as_json(&info(20, pb::FileKind::Regular))["extents_complete"], true);
    }
}
