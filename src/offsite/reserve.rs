//! What lets `prune` free a full store.
//!
//! `prune` must write a few small objects before it may delete any, so the store has a reserve, which only
//! takes room. A sender that finds the store full leaves a marker, so that `prune` drops its unfinished
//! copy. Otherwise a file that can never fit would block all later copies.

use crate::Error;
use crate::objects::Objects;
use mooseng_core::seam::rng::random_bytes;
use mooseng_core::shrunk;

const FOLDER: &str = "reserve";
const NAME: &str = "reserve/room";
const RESERVE_BYTES: usize = 256 << 10;

/// Writes the reserve, unless the store has it or has no room for it.
pub async fn keep(objects: &Objects) -> Result<(), Error> {
    if objects.list(FOLDER).await?.iter().any(|(name, _)| name == NAME) {
        return Ok(());
    }

    // Zeros would take no room on a filesystem that compresses.
    match objects.put(NAME, vec![random_bytes(shrunk!(RESERVE_BYTES, 4096))]).await {
        Err(Error::Full(_)) => Ok(()),
        other => other,
    }
}

/// Deletes the reserve.
pub async fn release(objects: &Objects) -> Result<(), Error> {
    objects.delete(NAME).await
}

fn marker(manifest: u64) -> String {
    format!("{FOLDER}/full-{manifest:010}")
}

/// Records that the packs for the manifest with this number did not fit.
pub async fn report_full(objects: &Objects, manifest: u64) -> Result<(), Error> {
    objects.put_marker(&marker(manifest)).await
}

/// Whether a sender has reported that.
pub async fn is_reported_full(objects: &Objects, manifest: u64) -> Result<bool, Error> {
    Ok(objects.list(FOLDER).await?.iter().any(|(name, _)| *name == marker(manifest)))
}

/// Deletes the markers for the manifests up to this number, which exist by now.
pub async fn forget_reports(objects: &Objects, upto: u64) -> Result<(), Error> {
    for (name, _) in objects.list(FOLDER).await? {
        if (marker(0)..=marker(upto)).contains(&name) {
            objects.delete(&name).await?;
        }
    }
    Ok(())
}
