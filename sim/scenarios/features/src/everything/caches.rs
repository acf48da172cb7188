//! O20 at rest: when all programs have stopped, each mount answers from its caches what the masters
//! have. During the run the tenants browse, so that their caches are full.

use super::tenant::Tenant;
use super::visits::{STALE_NS, Step, Trouble};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Attr;
use mooseng_namespace::tables::Inodes;
use mooseng_sim_world::oracles::truth::ROOT;
use mooseng_sim_world::stats;
use mooseng_tables::Read;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

/// The counter of paths that were compared.
pub const COMPARED: &str = "O20 cached paths compared";

/// The attributes that programs see, and that only their calls change.
fn visible(attr: &Attr) -> String {
    let Attr { inode, mode, nlink, uid, gid, size, mtime_ns, .. } = attr;
    format!(
        "inode {inode}, mode {mode:o}, {nlink} links, owner {uid}:{gid}, {size} bytes, mtime {mtime_ns}"
    )
}

impl Tenant {
    /// Reads a path, and in a directory a name that may be absent, without judging the answers.
    pub async fn browse(&mut self) -> Step {
        let tree = self.stage.truth.model().now.tree.clone();
        let mut all = tree.paths(ROOT);
        all.retain(|(path, _)| self.mount.sees(path) && path.contains("/home-"));
        let Some((path, ino)) = self.rng.pick_any(&all) else { return Ok(()) };
        self.calls(ino, format!("browse {path}"));
        let _ = self.visitor().resting(&path, ino, tree.node(ino)).await;
        let below = tree.node(ino).is_dir.then(|| format!("{path}/c"));
        for path in below.into_iter().chain([path]) {
            let _ = self.mount.stat(&path).await;
            self.browsed.insert(path);
        }
        Ok(())
    }

    /// Waits until no program changes a home, and compares the paths that the tenant has browsed.
    pub async fn compare_caches(&mut self) -> Step {
        self.stage.resting.fetch_add(1, Ordering::Relaxed);
        while self.stage.resting.load(Ordering::Relaxed) < self.stage.world.options.clients {
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_nanos(STALE_NS)).await;
        let tree = self.stage.truth.model().now.tree.clone();
        for path in std::mem::take(&mut self.browsed) {
            let ino = tree.find(ROOT, &path);
            self.calls(ino.unwrap_or(0), format!("stat {path}, when all programs rest"));
            let found = match self.mount.stat(&path).await {
                Err(Errno::ENOENT) => None,
                found => Some(visible(&found?)),
            };
            let Ok(view) = self.stage.cluster.leader_view(&self.stage.world) else { continue };
            let row = ino.and_then(|ino| view.get::<Inodes>(&InodeId(ino)).expect("tables"));
            let right = row.and_then(|row| row.attr).as_ref().map(visible);
            drop(view);
            if found != right {
                let why = format!("it gives {found:?}, where the leader has {right:?}");
                return Err(Trouble::Wrong(self.subject, why));
            }
            if let Some(ino) = ino {
                self.visitor().resting(&path, ino, tree.node(ino)).await?;
            }
            stats::count(COMPARED);
        }
        Ok(())
    }
}
