//! Reads what other mounts have written, snapshots and the trash, and compares them with the model.

use super::features::Feature;
use super::mount::{File, Mount};
use mooseng_core::errno::Errno;
use mooseng_core::pb::Period;
use mooseng_core::posix::{HISTORY_DIR, trash};
use mooseng_sim_world::kernel::O_RDONLY;
use mooseng_sim_world::oracles::truth::{ACLS, Content, Node, ROOT, Removed, Snapshot, Truth};
use mooseng_sim_world::{stats, trace};

/// The extended attribute that tenants set.
pub const XATTR: &str = "user.note";
/// A mount may see names and bytes that are so old. O20 checks when it may not.
pub const STALE_NS: u64 = 3_000_000_000;

/// Why a step has not ended as it does on a calm day.
#[derive(Debug)]
pub enum Trouble {
    /// A call has failed.
    Failed(Errno),
    /// A call has given a wrong result about this inode.
    Wrong(u64, String),
}

impl From<Errno> for Trouble {
    fn from(errno: Errno) -> Trouble {
        Trouble::Failed(errno)
    }
}

pub type Step<T = ()> = Result<T, Trouble>;

/// Takes the errors that a file gives which is gone, or not known yet, for `None`. A descriptor
/// gives EIO then.
fn unless_gone<T>(step: Step<T>, may_be_gone: impl Fn() -> bool) -> Step<Option<T>> {
    match step {
        Err(Trouble::Failed(Errno::ENOENT | Errno::ESTALE | Errno::EIO)) if may_be_gone() => {
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// A mount that reads.
pub struct Visitor<'a> {
    pub mount: &'a mut Mount,
    pub truth: &'a Truth,
}

impl Visitor<'_> {
    async fn read(&mut self, path: &str) -> Step<(File, Vec<u8>)> {
        let file = self.mount.open(path, O_RDONLY).await?;
        let read = self.mount.read(file).await;
        self.mount.close(file).await?;
        Ok((file, read?))
    }

    /// Reads a file that its owner may change or remove meanwhile.
    pub async fn changing_file(&mut self, path: &str, ino: u64) -> Step {
        let truth = self.truth;
        let since_ns = trace::now_ns().saturating_sub(STALE_NS);
        let Some((file, found)) =
            unless_gone(self.read(path).await, || truth.model().is_renamed(ino, since_ns))?
        else {
            return Ok(());
        };
        stats::count("files of other mounts read");
        let vetted = self.truth.model().vet_read(file.ino, since_ns, &found);
        vetted.map_err(|why| Trouble::Wrong(file.ino, format!("{path} gives {why}")))
    }

    /// Compares a file or directory that nothing changes with its model.
    pub async fn resting(&mut self, path: &str, ino: u64, node: &Node) -> Step {
        let wrong = |why: String| Err(Trouble::Wrong(ino, format!("{path} gives {why}")));
        if node.target.is_empty() {
            self.compare_attributes(path, ino, node).await?;
        }
        if node.is_dir {
            let found = self.mount.list(path).await?;
            let right = Vec::from_iter(node.entries.keys().cloned());
            return if found == right {
                Ok(())
            } else {
                wrong(format!("the names {found:?}, where {right:?} are right"))
            };
        }
        if !node.target.is_empty() {
            let found = self.mount.client.readlink(self.mount.find(path).await?).await?;
            return if found == node.target {
                Ok(())
            } else {
                wrong(format!("the target {found:?}"))
            };
        }
        node.content.difference(&self.read(path).await?.1).map_or(Ok(()), wrong)
    }

    async fn compare_attributes(&self, path: &str, ino: u64, node: &Node) -> Step {
        let wrong = |why: String| Err(Trouble::Wrong(ino, format!("{path} gives {why}")));
        let attr = self.mount.stat(path).await?;
        let [found, right] = [(attr.mode, attr.owner()), (node.mode, node.owner)];
        if found != right {
            return wrong(format!("{found:?} as mode and owner, where {right:?} are right"));
        }

        for name in [XATTR, ACLS[0]].into_iter().chain(node.is_dir.then_some(ACLS[1])) {
            let found = self.mount.xattr(path, name).await?;
            let right = node.xattrs.get(name);
            if found.as_ref() != right {
                return wrong(format!("{found:?} as {name}, where {right:?} is right"));
            }
            if name == ACLS[0] && found.is_some() {
                Feature::Acls.took_effect();
            }
        }
        Ok(())
    }

    /// The paths in a snapshot below the volume `top`, with their inodes. There are none if the
    /// snapshot does not show that volume, or if another snapshot there has the same name.
    pub fn paths_in(&self, top: &str, snapshot: &Snapshot) -> Vec<(String, u64)> {
        let model = self.truth.model();
        let Some(dir) = snapshot.tree.find(ROOT, top) else { return Vec::new() };
        let shows = |it: &Snapshot| {
            model
                .now
                .tree
                .outwards(model.now.tree.node(dir).volume)
                .any(|volume| volume == it.volume)
        };
        let alike =
            model.now.history.snapshots.values().filter(|it| it.name == snapshot.name && shows(it));
        if !shows(snapshot) || alike.count() > 1 {
            return Vec::new();
        }
        let paths = std::iter::once((String::new(), dir)).chain(snapshot.tree.paths(dir));
        paths
            .map(|(path, ino)| (format!("{top}/{HISTORY_DIR}/{}{path}", snapshot.name), ino))
            .collect()
    }

    /// Compares a path of a snapshot, which may be deleted meanwhile. Returns whether it was found.
    pub async fn in_snapshot(
        &mut self,
        (id, snapshot): (u64, &Snapshot),
        path: &str,
        ino: u64,
    ) -> Step<bool> {
        let is_new = trace::now_ns() < snapshot.taken_ns + STALE_NS;
        let compared = self.resting(path, ino, snapshot.tree.node(ino)).await;
        let is_named = snapshot.period == Period::Unspecified;
        if !is_named && (is_new || !self.is_alone((id, snapshot))) {
            return Ok(false);
        }
        let is_kept = self.truth.model().now.history.snapshots.contains_key(&id);
        let found = unless_gone(compared, || is_new || !is_kept)?;
        if found.is_some() {
            if is_named { Feature::Snapshots } else { Feature::Schedules }.took_effect();
        }
        Ok(found.is_some())
    }

    /// An export does not list a snapshot in which its root, at `path`, was no volume yet.
    pub async fn lacks_snapshot(&mut self, (id, snapshot): (u64, &Snapshot), path: &str) -> Step {
        let (dir, _) = path.rsplit_once('/').expect("a path with a name");
        let is_listed = self.mount.list(dir).await.unwrap_or_default().contains(&snapshot.name);
        if is_listed && self.is_alone((id, snapshot)) {
            return Err(Trouble::Wrong(
                0,
                format!("{path} is listed, but older than the export's volume"),
            ));
        }
        Ok(())
    }

    /// Whether this snapshot and no other has its name. The leader gives the same name to snapshots
    /// of several volumes, and again after a clock has jumped back.
    fn is_alone(&self, (id, snapshot): (u64, &Snapshot)) -> bool {
        let all = &self.truth.model().now.history.snapshots;
        all.iter().filter(|(_, it)| it.name == snapshot.name).map(|(id, _)| *id).eq([id])
    }

    /// Finds a removed name in `listed`, the path of its directory's trash, and reads it. Returns
    /// its path there, and its content if that has not changed meanwhile. The name may expire at
    /// any time.
    pub async fn in_trash(
        &mut self,
        listed: &str,
        (time_ns, removed): (u64, &Removed),
    ) -> Step<Option<(String, Content)>> {
        let truth = self.truth;
        let since_ns = trace::now_ns().saturating_sub(STALE_NS);
        let dir_names = || truth.model().now.tree.node(removed.dir).names;
        let had_name = dir_names();
        let may_be_gone = || {
            let is_kept = truth.model().now.history.trash.contains_key(&time_ns);
            !is_kept
                || removed.had_others
                || removed.removed_ns > since_ns
                || dir_names() != had_name
                || !truth.model().is_reachable(removed.dir)
                || truth.model().is_renamed(removed.dir, since_ns)
        };
        let names = self.mount.list(listed).await.map_err(Trouble::Failed);
        let Some(names) = unless_gone(names, may_be_gone)? else { return Ok(None) };
        let is_it = |name: &&String| {
            trash::Entry::parse(name.as_bytes())
                .is_some_and(|it| (it.time_ns, it.name) == (time_ns, removed.name.as_bytes()))
        };
        let path = match names.iter().find(is_it) {
            Some(name) => format!("{listed}/{name}"),
            None if may_be_gone() => return Ok(None),
            None => {
                return Err(Trouble::Wrong(
                    removed.ino,
                    format!("{listed} has {names:?}, and lacks {removed:?}"),
                ));
            }
        };
        let node = truth.model().now.tree.node(removed.ino).clone();
        if node.is_dir || !node.target.is_empty() {
            return Ok(Some((path, Content::default())));
        }
        let Some((_, found)) = unless_gone(self.read(&path).await, may_be_gone)? else {
            return Ok(None);
        };
        let model = truth.model();
        let vetted = model.vet_read(removed.ino, since_ns, &found);
        vetted.map_err(|why| Trouble::Wrong(removed.ino, format!("{path} gives {why}")))?;
        Feature::Trash.took_effect();
        let content = &model.now.tree.node(removed.ino).content;
        Ok(content.difference(&found).is_none().then(|| (path, content.clone())))
    }
}

/// The path of a directory's trash.
pub fn trash_of(dir: &str) -> String {
    format!("{dir}/{HISTORY_DIR}/{}", trash::NAME)
}
