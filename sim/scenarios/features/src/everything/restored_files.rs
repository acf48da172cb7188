//! Programs go on with the files of a restored cluster. Their chunks, snapshots and trash come from
//! the backup, and the chunkservers have lived on since.

use super::mount::{File, Mount};
use super::visits::{Step, Trouble};
use mooseng_core::errno::Errno;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::kernel::{O_APPEND, O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::truth::{ACLS, Content, ROOT, Truth, acl_with_user};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;

/// So many files are changed.
const FILES_MAX: usize = 8;

/// O3: changes some files of the tenants. After each fsync the log must have that change and no other.
pub async fn change(mount: &mut Mount, truth: &Truth, mut rng: Rng) -> Step {
    let tree = truth.model().now.tree.clone();
    let mut files = tree.paths(ROOT);
    files.retain(|(path, ino)| path.contains("/home-") && !tree.node(*ino).is_dir);
    rng.shuffle(&mut files);

    for (path, ino) in files.into_iter().take(FILES_MAX) {
        let mut content = truth.model().now.tree.node(ino).content.clone();
        let appends = rng.chance(1, 5);
        let file =
            mount.open(&path, if appends { O_RDWR | O_CREAT | O_APPEND } else { O_RDWR }).await?;
        let changed = match appends {
            true => append(mount, file, &mut content, &mut rng).await,
            false => change_one(mount, file, &mut content, &mut rng).await,
        };
        let closed = mount.close(file).await;

        match changed.and(closed) {
            // O22 judges each refusal.
            Err(Errno::EDQUOT) => continue,
            outcome => outcome?,
        }
        let committed = truth.model().now.tree.node(ino).content.bytes();
        if let Some(why) = content.difference(&committed) {
            return Err(Trouble::Wrong(ino, format!("a change of {path} leaves {why}")));
        }
        stats::count("restored files changed");

        match change_metadata(mount, &path, &mut rng).await {
            Err(Errno::EDQUOT) => {}
            outcome => outcome?,
        }
    }
    Ok(mount.client.sync_all().await.map_err(|lost| lost.errno)?)
}

/// May change a file's name or its ACL, which the following audit compares with the log.
async fn change_metadata(mount: &Mount, path: &str, rng: &mut Rng) -> Result<(), Errno> {
    match rng.below(6) {
        0 => mount.rename(path, &format!("{path}-renamed")).await,
        1 => mount.link(path, &format!("{path}-linked")).await,
        2 => mount.set_xattr(path, ACLS[0], &acl_with_user(0o640, 1000)).await,
        _ => Ok(()),
    }
}

async fn append(
    mount: &Mount,
    file: File,
    content: &mut Content,
    rng: &mut Rng,
) -> Result<(), Errno> {
    let len = *rng.pick(&[100, 9_000]);
    let bytes = noise(rng, len);
    mount.write(file, 0, &bytes).await?;
    content.put(content.size(), bytes);
    mount.fsync(file).await
}

/// Makes a drawn change of the file and of its `content`, and syncs it.
async fn change_one(
    mount: &Mount,
    file: File,
    content: &mut Content,
    rng: &mut Rng,
) -> Result<(), Errno> {
    let size = content.size();
    let from = rng.below(size + 1);
    let range = from..from + *rng.pick(&[100, 9_000, 70_000]);

    match rng.below(5) {
        0 => {
            mount.truncate(file, from).await?;
            content.resize(from);
        }
        1 => {
            mount.punch(file, &range, true).await?;
            content.clear(range);
        }
        2 if from > 0 => {
            let cloned = mount.clone_range(file, &(0..from), file, size).await?;
            content.copy(&content.clone(), 0..cloned, size);
        }
        _ => {
            let bytes = noise(rng, range.end - from);
            mount.write(file, from, &bytes).await?;
            content.put(from, bytes);
        }
    }
    mount.fsync(file).await
}
