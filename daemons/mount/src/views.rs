//! The file in which a mount of the driver for Kubernetes records the numbers that it has given to
//! snapshots. The kernel keeps such numbers through a crash, for example in a pod's subPath
//! (invariant J3).
//!
//! **Invariant:** the file has all numbers that the kernel knows, or it is missing.

use mooseng_client::Client;
use mooseng_core::pb::Handover;
use prost::Message;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Gives the successor of a crashed process the numbers of that one, if it has recorded them.
pub(super) fn recall(client: &Client, path: &Path) {
    let read = fs::read(path).ok().and_then(|bytes| Handover::decode(&bytes[..]).ok());
    if let Some(recorded) = read {
        client.recall_views(&recorded);
    }
}

/// Replaces the file, and keeps it up to date. It lies in memory, so no write waits.
pub(super) fn record(client: &Client, path: &Path) {
    let path = path.to_owned();
    let mut file: Option<io::Result<File>> = None;
    client.record_views(move |new| {
        let bytes = new.encode_to_vec();
        let written = match file.take() {
            None => replace(&path, &bytes),
            Some(Ok(mut open)) => open.write_all(&bytes).map(|()| open),
            Some(failed) => return file = Some(failed),
        };
        if let Err(error) = &written {
            tracing::warn!(
                %error,
                "cannot record which snapshots are in use; if this mount crashes, pods that have a \
                 snapshot open must be restarted"
            );
            discard(&path);
        }
        file = Some(written);
    });
}

fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut new = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")))?;
    new.write_all(bytes)?;
    Ok(new.persist(path)?)
}

/// Must be called before another process gives numbers that it may not record.
pub(super) fn discard(path: &Path) {
    let _ = fs::remove_file(path);
}
