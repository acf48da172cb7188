//! A program that uses the bucket as a directory, through `mooseng::fs`.

use super::departures::give_up;
use super::{Process, expiry};
use mooseng::fs::{Caller, Filesystem, OpenOptions};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::silence_client;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::oracles::truth::Model;
use mooseng_sim_world::oracles::truth::objects::{BUCKET, Version};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Works until the programs are to stop.
pub(super) async fn run(process: &Process) {
    process.client.set_exact();
    let files = Filesystem::over(process.client.clone(), Caller::new(0, 0));
    let step = async |mut rng: Rng, key: &'static str| {
        let path = format!("{BUCKET}/{key}");
        let (what, done) = match rng.below(12) {
            _ if process.users.truth.model().objects.now() == 0 => ("wait", Ok(())),
            _ if process.turns_to(&rng, "log") => ("append", expiry::write(&files, &mut rng).await),
            0..8 if process.departs(&rng) => ("give up", abandon(process, &files, &mut rng).await),
            _ if process.departs(&rng) => ("leave", leave(&files, &mut rng, &path).await),
            0..5 if key.ends_with('/') => ("mkdir", files.create_dir(path).await),
            _ if key.ends_with('/') => ("rmdir", files.remove_dir(path).await),
            0..2 => ("replace", replace(process, &files, &mut rng, key).await),
            2..5 => ("overwrite", overwrite(&files, &mut rng, &path).await),
            5..7 => ("edit", edit(process, &files, &mut rng, &path).await),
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

/// Closes a file while the machine is cut off for longer than its session lives, and writes it again.
pub(super) async fn lose(process: &Process) {
    let world = &process.users.world;
    let files = Filesystem::over(process.client.clone(), Caller::new(0, 0));
    let steps = AtomicU32::new(0);
    let step = async |mut rng: Rng, _: &'static str| {
        let number = steps.fetch_add(1, Relaxed);
        process.users.stops.store(number == 4, Relaxed);
        if number == 0 {
            return ("mkdir", files.create_dir("/d").await.map_err(Errno::from));
        }
        let done = overwrite(&files, &mut rng, "/d/file").await;
        if number == 2 {
            silence_client(world);
            tokio::time::sleep(world.limits().session_ttl * 2).await;
            world.no_holes();
        }
        ("write", done.and(files.sync_all().await).map_err(Errno::from))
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

/// Changes a part of an existing file by one call, each of which must end the object's ETag.
async fn edit(process: &Process, files: &Filesystem, rng: &mut Rng, path: &str) -> io::Result<()> {
    let mut file = files.open_with(path, OpenOptions::new().write(true)).await?;
    let before = file.metadata().await?;
    let inside = rng.below(before.len().max(1));
    match rng.below(5) {
        0 => file.set_len(inside).await?,
        1 => file.set_len(before.len() + 100).await?,
        2 => file.write_at(&noise(rng, 40), before.len()).await?,
        3 => file.write_at(&noise(rng, 40), inside).await?,
        _ => {
            let client = &process.client;
            let handle = client.open(InodeId(before.ino()), libc::O_WRONLY).await?;
            let punched = client.punch(handle, (inside, 40), true, false).await;
            client.release(handle).await;
            punched?;
        }
    }
    file.close().await
}

/// Gives up a call with a path that others use too. The oracles of all later calls judge it.
async fn leave(files: &Filesystem, rng: &mut Rng, path: &str) -> io::Result<()> {
    let kind = rng.below(5);
    let call = async {
        match kind {
            _ if path.ends_with('/') => files.create_dir_all(path).await,
            0 => files.remove_file(path).await,
            1 => files.read(path).await.map(drop),
            2 => files.set_times(path, Some(std::time::UNIX_EPOCH), None).await,
            3 => files.set_xattr(path, "user.left", "1").await,
            _ => files.read_dir(BUCKET).await?.next_entry().await.map(drop),
        }
    };
    give_up(rng, call).await.unwrap_or(Ok(()))
}

/// O25: gives up a call on a file that only this program writes. The call must be whole or absent,
/// hinder no other one, and not come after the next one.
async fn abandon(process: &Process, files: &Filesystem, rng: &mut Rng) -> io::Result<()> {
    let key = format!("own-{}", process.host);
    let path = format!("{BUCKET}/{key}");
    let before = process.client.stats();
    let old = noise(rng, 20_000);
    let options = OpenOptions::new().read(true).write(true).create(true).truncate(true);
    let mut file = files.open_with(&path, options).await?;
    // A part of the bytes is committed, and a part is dirty.
    file.write_all(&old[..9_000]).await?;
    file.sync_all().await?;
    file.write_all(&old[9_000..]).await?;
    let mut possible = vec![old.clone()];
    let mut reader = None;
    let ended = match rng.below(5) {
        0 | 1 => {
            possible.push(old.slice(..100));
            give_up(rng, file.set_len(100)).await
        }
        2 => give_up(rng, file.sync_all()).await,
        3 => {
            process.client.drop_caches();
            let reader = reader.insert(files.open(&path).await?);
            give_up(rng, reader.read_exact(&mut [0; 9_000])).await.map(|it| it.map(drop))
        }
        _ => {
            file.flush().await?;
            let [lost, new] = [9_000, 300].map(|len| noise(rng, len));
            give_up(rng, files.write(&path, lost)).await.transpose()?;
            possible = vec![new.clone()];
            Some(files.write(&path, new).await)
        }
    };
    ended.transpose()?;
    give_up(rng, file.close()).await.transpose()?;
    let first = files.read(&path).await?;
    files.sync_all().await?;
    process.client.drop_caches();
    let later = files.read(&path).await?;
    let now = process.client.stats();
    let has_loss = (now.sessions_lost, now.lost_bytes) != (before.sessions_lost, before.lost_bytes);
    let is_whole = possible.iter().any(|it| *it == first);
    process.demand(has_loss || is_whole, &key, "a call that was given up has applied by half");
    process.demand(has_loss || first == later, &key, "a call that was given up comes late");
    Ok(())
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
