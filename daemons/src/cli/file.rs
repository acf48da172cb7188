//! `mooseng file`.

use super::Common;
use mooseng_admin::files::{Extent, FileInfo, Replica, Source};
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use std::path::Path;

pub(super) async fn info(common: &Common, path: &Path) -> Result<(), Fail> {
    let info = common.locator().resolve(path).await?.file_info().await?;
    if common.json {
        out::json(&info);
        return Ok(());
    }
    say!(
        "{}: inode {}  {}  mode {:o}  links {}  class {}",
        path.display(),
        info.inode,
        out::size(info.size),
        info.mode,
        info.nlink,
        info.class
    );
    if info.waiting_bytes > 0 {
        say!("{} waiting for conversion", out::size(info.waiting_bytes));
    }
    if !info.extents.is_empty() {
        say!("");
        let header = ["OFFSET", "LENGTH", "CHUNK", "AT", "LAYOUT", "STATE", "SERVERS"];
        out::table(&header, info.extents.iter().map(|extent| extent_row(&info, extent)));
    }
    if !info.hosts.is_empty() {
        say!("");
        let row = |(server, host): (&u64, &String)| vec![format!("s{server}"), host.clone()];
        out::table(&["SERVER", "HOST"], info.hosts.iter().map(row));
    }
    if !info.extents_complete {
        let shown = info.extents.len();
        let bytes = info.bytes_left_out;
        say!("");
        say!(
            "only the first {shown} extents are shown; the remaining extents cover {}",
            out::size(bytes)
        );
    }
    Ok(())
}

pub(super) async fn scrub(common: &Common, path: &Path) -> Result<(), Fail> {
    let found = common.locator().resolve(path).await?.scrub().await?;
    let intact = out::counted(found.good, "intact replica");
    common.print(&found, &format!("{}: {intact}", path.display()));
    match (found.damaged, found.unchecked) {
        (0, 0) => Ok(()),
        (0, unchecked) => Err(Fail::new(format!(
            "{unchecked} replicas were not checked because they moved or their chunkservers are \
             not responding: run the command again"
        ))),
        (damaged, unchecked) => Err(Fail::new(format!(
            "{damaged} replicas are damaged and {unchecked} were not checked; the cluster repairs \
             what it can, and `mooseng file at-risk` lists the rest"
        ))),
    }
}

pub(super) async fn at_risk(common: &Common, without: &[String]) -> Result<(), Fail> {
    let masters = common.connect()?;
    let gone =
        if without.is_empty() { Vec::new() } else { masters.status().await?.select(without)? };
    let files = masters.at_risk(&gone).await?;
    if common.json {
        out::json(&files);
        return Ok(());
    }
    for (state, paths) in
        [("unreadable   ", &files.unreadable), ("no redundancy", &files.no_redundancy)]
    {
        paths.iter().for_each(|path| say!("{state}  {}", out::path(path)));
    }
    let lost = out::counted(files.unreadable.len(), "file");
    let bare = files.no_redundancy.len();
    let verb = if gone.is_empty() { "" } else { " would be" };
    let more = if files.complete { "" } else { "; the list is incomplete, so there may be more" };
    say!("{lost}{verb} unreadable, and {bare} more{verb} without redundancy{more}");
    Ok(())
}

fn extent_row(info: &FileInfo, extent: &Extent) -> Vec<String> {
    let mut row = vec![extent.file_off.to_string(), extent.len.to_string()];
    let Source::Chunk { chunk: id, chunk_off, .. } = extent.source else {
        row.push("inline".to_owned());
        return row;
    };
    row.push(format!("c{id}"));
    row.push(chunk_off.to_string());
    if let Some(chunk) = info.chunks.iter().find(|chunk| chunk.id == id) {
        row.push(format!("{}+{}", chunk.data, chunk.parity));
        row.push(chunk.state.to_owned());
        // `?` marks a server that is not alive, `+` a copy in another region.
        let server = |mark: &str, replica: &Replica| {
            format!("{mark}s{}{}", replica.server, if replica.alive { "" } else { "?" })
        };
        let replicas = chunk.replicas.iter().map(|replica| server("", replica));
        let copies = chunk.copies.iter().map(|copy| server("+", copy));
        row.push(replicas.chain(copies).collect::<Vec<_>>().join(" "));
    }
    row
}
