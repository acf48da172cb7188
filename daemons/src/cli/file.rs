//! `mooseng file`.

use super::{Common, out, target};
use crate::cli::out::say;
use crate::fail::Fail;
use mooseng::pb;
use serde_json::{Value, json};
use std::path::Path;

pub(super) async fn info(common: &Common, path: &Path) -> Result<(), Fail> {
    let info = target::resolve(common, path)?.info().await?;
    if common.json {
        out::json(&as_json(&info));
        return Ok(());
    }
    let attr = info.attr.unwrap_or_default();
    say!(
        "{}: inode {}  {}  mode {:o}  links {}  class {}",
        path.display(),
        attr.inode,
        out::size(attr.size),
        attr.mode,
        attr.nlink,
        attr.class
    );
    if !info.extents.is_empty() {
        say!("");
        let header = ["OFFSET", "LENGTH", "CHUNK", "AT", "LAYOUT", "STATE", "SERVERS"];
        out::table(&header, info.extents.iter().map(|extent| extent_row(&info, extent)));
    }
    if let Some((shown, bytes)) = left_out(&info) {
        say!("");
        say!(
            "only the first {shown} extents are shown; the others have {} of the file",
            out::size(bytes)
        );
    }
    Ok(())
}

/// The masters send a limited number of extents. If some are left out, returns how many were sent, and how many bytes
/// the others have.
fn left_out(info: &pb::FileInfoReply) -> Option<(usize, u64)> {
    let sent: u64 = info.extents.iter().map(|extent| extent.len).sum();
    let all = info.attr.filter(|attr| attr.kind() == pb::FileKind::Regular)?.allocated;
    let rest = all.checked_sub(sent).filter(|rest| *rest > 0)?;
    Some((info.extents.len(), rest))
}

fn extent_row(info: &pb::FileInfoReply, extent: &pb::Extent) -> Vec<String> {
    let mut row = vec![extent.file_off.to_string(), extent.len.to_string()];
    let Some(pb::extent::Source::Chunk(range)) = &extent.source else {
        row.push("inline".to_owned());
        return row;
    };
    row.push(format!("c{}", range.chunk));
    row.push(range.off.to_string());
    let found = info.chunks.iter().find(|c| c.chunk.as_ref().is_some_and(|c| c.id == range.chunk));
    if let Some(pb::ChunkInfo { chunk: Some(chunk), servers: known }) = found {
        let layout = chunk.layout.unwrap_or_default();
        row.push(format!("{}+{}", layout.data, layout.parity));
        row.push(chunk_state(chunk).to_owned());
        // `?` marks a server that is not alive, `+` a copy in another region.
        let servers = chunk.stored().map(|replica| {
            let alive = known.iter().any(|s| s.server == replica.server && s.alive);
            let copy = if chunk.copies.contains(replica) { "+" } else { "" };
            format!("{copy}s{}{}", replica.server, if alive { "" } else { "?" })
        });
        row.push(servers.collect::<Vec<_>>().join(" "));
    }
    row
}

fn chunk_state(chunk: &pb::Chunk) -> &'static str {
    match chunk.state() {
        pb::ChunkState::Open => "open",
        pb::ChunkState::Sealed => "sealed",
        pb::ChunkState::Deleting => "deleting",
        pb::ChunkState::Unspecified => "unknown",
    }
}

fn as_json(info: &pb::FileInfoReply) -> Value {
    let attr = info.attr.unwrap_or_default();
    let extent = |extent: &pb::Extent| {
        let mut value = json!({ "file_off": extent.file_off, "len": extent.len });
        match &extent.source {
            Some(pb::extent::Source::Chunk(range)) => {
                value["chunk"] = range.chunk.into();
                value["chunk_off"] = range.off.into();
                value["commit_index"] = range.commit_index.into();
            }
            Some(pb::extent::Source::Inline(_)) | None => value["inline"] = true.into(),
        }
        value
    };
    json!({
        "inode": attr.inode,
        "kind": attr.kind().as_str_name(),
        "mode": attr.mode,
        "nlink": attr.nlink,
        "uid": attr.uid,
        "gid": attr.gid,
        "size": attr.size,
        "allocated": attr.allocated,
        "class": attr.class,
        "volume": attr.volume,
        "change": attr.change,
        "extents": info.extents.iter().map(extent).collect::<Value>(),
        "extents_complete": left_out(info).is_none(),
        "chunks": info.chunks.iter().map(chunk_json).collect::<Value>(),
    })
}

fn chunk_json(info: &pb::ChunkInfo) -> Value {
    let chunk = info.chunk.clone().unwrap_or_default();
    let layout = chunk.layout.unwrap_or_default();
    let replica = |replica: &pb::Replica| {
        let server = info.servers.iter().find(|server| server.server == replica.server);
        json!({
            "server": replica.server,
            "address": server.map(|server| server.address.clone()),
            "alive": server.is_some_and(|server| server.alive),
            "shard": replica.shard,
            "gen": replica.r#gen,
        })
    };
    json!({
        "id": chunk.id,
        "data": layout.data,
        "parity": layout.parity,
        "state": chunk_state(&chunk),
        "committed_len": chunk.committed_len,
        "epoch": chunk.epoch,
        "replicas": chunk.replicas.iter().map(replica).collect::<Value>(),
        "copies": chunk.copies.iter().map(replica).collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_extents_that_the_masters_left_out_are_counted() {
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
