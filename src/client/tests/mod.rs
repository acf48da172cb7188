//! Clients against real masters and chunkservers, all in this process.

mod appended;
pub(super) mod cluster;
mod coherence;
mod faults;
mod files;
mod leases;
mod locks;
mod log;
mod memory;
mod watch;

use crate::{Client, Handle, NewFile};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::seam::testing::{Dice, noise};
use std::sync::Arc;

const READ_WRITE: NewFile = NewFile { mode: 0o644, flags: libc::O_RDWR, uid: 0, gid: 0 };

/// Creates a file in the root directory, or opens the one that is there.
async fn create(client: &Arc<Client>, name: &str) -> (InodeId, Handle) {
    let (attr, handle) = client.create(ROOT, name.as_bytes(), READ_WRITE).await.unwrap();
    (InodeId(attr.inode), handle)
}

/// Opens a file by name. If another mount has just created or replaced it, this mount's caches may
/// hide that for their time to live, so this function tries again.
async fn open(client: &Arc<Client>, name: &str, flags: i32) -> (InodeId, Handle) {
    let until = mooseng_core::seam::now() + client.limits.attr_ttl * 2;
    loop {
        let found = client.lookup(ROOT, name.as_bytes()).await;
        let errno = match found {
            Ok(attr) => match client.open(InodeId(attr.inode), flags).await {
                Ok(handle) => return (InodeId(attr.inode), handle),
                Err(errno) => errno,
            },
            Err(errno) => errno,
        };
        let may_be_stale = matches!(errno, Errno::ENOENT | Errno::ESTALE);
        assert!(may_be_stale && mooseng_core::seam::now() < until, "{name}: {errno:?}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

/// Writes as the FUSE crate does: into the dirty map at once if possible, else by the call that may
/// wait.
async fn write(client: &Arc<Client>, handle: Handle, off: u64, data: &[u8]) -> Result<(), Errno> {
    let manner = client.handles.get(handle)?.manner();
    let written = match client.write_buffered(handle, off, data, manner) {
        Some(written) => written?,
        None => client.write(handle, off, data.to_vec().into()).await?,
    };
    assert_eq!(written, data.len());
    Ok(())
}

async fn read(
    client: &Arc<Client>,
    handle: Handle,
    off: u64,
    len: usize,
) -> Result<Vec<u8>, Errno> {
    let pieces = match client.read_cached(handle, off, len) {
        Some(pieces) => pieces,
        None => client.read(handle, off, len).await?,
    };
    Ok(pieces.concat())
}

async fn close(client: &Arc<Client>, handle: Handle) -> Result<(), Errno> {
    let flushed = client.flush(handle).await;
    client.release(handle).await;
    flushed
}

/// Opens a file by name and reads all of it.
async fn contents(client: &Arc<Client>, name: &str) -> Result<Vec<u8>, Errno> {
    let (ino, handle) = open(client, name, libc::O_RDONLY).await;
    let size = client.getattr(ino).await?.size;
    let mut all = Vec::new();
    while (all.len() as u64) < size {
        let part = read(client, handle, all.len() as u64, 100_000).await?;
        assert!(!part.is_empty(), "the file is shorter than its size");
        all.extend(part);
    }
    assert!(read(client, handle, size, 10).await?.is_empty());
    close(client, handle).await?;
    Ok(all)
}
