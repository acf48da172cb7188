//! A program that uses the bucket as a directory, through `mooseng::fs`.

use super::Process;
use crate::oracles::truth::Model;
use crate::oracles::truth::objects::{BUCKET, Version};
use crate::rng::Rng;
use crate::scenarios::everything::noise;
use crate::stats;
use mooseng::fs::{Caller, Filesystem, OpenOptions};
use mooseng_core::errno::Errno;
use std::io;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// Works until the programs are to stop.
pub(super) async fn run(process: &Process) {
    process.client.set_exact();
    let files = Filesystem::over(process.client.clone(), Caller::new(0, 0));
    let step = async |mut rng: Rng, key: &'static str| {
        let path = format!("{BUCKET}/{key}");
        let (what, done) = match rng.below(12) {
            _ if process.users.truth.model().objects.now() == 0 => ("wait", Ok(())),
            0..5 if key.ends_with('/') => ("mkdir", files.create_dir(path).await),
            _ if key.ends_with('/') => ("rmdir", files.remove_dir(path).await),
            0..2 => ("replace", replace(process, &files, &mut rng, key).await),
            2..7 => ("overwrite", overwrite(&files, &mut rng, &path).await),
            7 => ("remove", files.remove_file(path).await),
            _ => ("look", look(process, &files, key).await),
        };
        // Gateways meet the early answers in this pause. The next step finds them in the log.
        tokio::time::sleep(Duration::from_millis(rng.below(100))).await;
        match done.and(files.sync_all().await).map_err(Errno::from) {
            Err(
                Errno::ENOENT
                | Errno::ESTALE
                | Errno::EEXIST
                | Errno::EISDIR
                | Errno::ENOTDIR
                | Errno::ENOTEMPTY,
            ) => (what, Ok(())),
            other => (what, other),
        }
    };
    process.repeat(step).await;
}

/// Writes a new file, and gives it the key.
async fn replace(
    process: &Process,
    files: &Filesystem,
    rng: &mut Rng,
    key: &'static str,
) -> io::Result<()> {
    let new = format!("{BUCKET}/new-{}", process.host);
    let len = *rng.pick(&[100, 9_000]);
    files.write(&new, noise(rng, len)).await?;
    let ino = files.metadata(&new).await?.ino();
    files.rename(new, format!("{BUCKET}/{key}")).await?;
    process.users.renamed.lock().insert(key, (ino, process.host.clone()));
    Ok(())
}

/// Changes all bytes of a file and keeps its size, and perhaps its mtime.
async fn overwrite(files: &Filesystem, rng: &mut Rng, path: &str) -> io::Result<()> {
    let mut file = files.open_with(path, OpenOptions::new().write(true).create(true)).await?;
    let before = file.metadata().await?;
    file.write_all(&noise(rng, before.len().max(40))).await?;
    file.close().await?;
    if rng.chance(1, 2) {
        files.set_times(path, None, Some(before.modified())).await
    } else {
        Ok(())
    }
}

/// O25: a mount finds an acknowledged object at once, or what has followed it.
async fn look(process: &Process, files: &Filesystem, key: &str) -> io::Result<()> {
    let Some(from) = process.users.acknowledged.lock().get(key).copied() else { return Ok(()) };
    let found = match files.read(format!("{BUCKET}/{key}")).await.map_err(Errno::from) {
        Err(Errno::ENOENT | Errno::ENOTDIR | Errno::EISDIR) => None,
        found => Some(found?),
    };
    let versions = process.users.truth.model().objects.since(from, key);
    // A read beside a write in place may have bytes of both contents.
    let is_right = match found {
        None => versions.contains(&None),
        Some(bytes) => {
            let model = process.users.truth.model();
            versions.iter().flatten().any(|it| {
                it.has(&bytes) || model.vet_read(it.0, 0, &bytes).is_ok() && !is_final(&model, it)
            })
        }
    };
    process.demand(is_right, key, "a mount misses an acknowledged object");
    stats::count("objects seen by mounts");
    Ok(())
}

/// Whether the inode still has the content of this version.
fn is_final(model: &Model, version: &Version) -> bool {
    version.has(&model.now.tree.node(version.0).content.bytes())
}
