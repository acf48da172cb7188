//! A tenant runs `clone`, `undo` and `diff` on its home, with the code of the real commands.
//!
//! O23: a command that succeeds leaves what the manual promises. One that fails leaves each file as
//! it was or as it should be, and only a fault, a quota or the end of the snapshot or of the trash
//! makes it fail.

use super::features::Feature;
use super::tenant::{Own, Tenant};
use super::visits::{STALE_NS, Step, Trouble, XATTR};
use mooseng_core::errno::Errno;
use mooseng_core::pb::Period;
use mooseng_sim_world::oracles::truth::{ACLS, Node, ROOT, Snapshot, Tree};
use mooseng_sim_world::trace;
use mooseng_trees::snapshots::{self, Change, Wanted};
use mooseng_trees::{Report, What, clone, trash};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

/// The paths in a home with their inodes. The home itself has the empty path.
type Files = BTreeMap<String, (u64, Arc<Node>)>;

fn files(tree: &Tree, home: &str) -> Files {
    let all = tree
        .find(ROOT, home)
        .into_iter()
        .flat_map(|dir| [vec![(String::new(), dir)], tree.paths(dir)].concat());
    all.map(|(path, ino)| (path, (ino, tree.nodes[&ino].clone()))).collect()
}

fn is_same(one: Option<&(u64, Arc<Node>)>, other: Option<&(u64, Arc<Node>)>) -> bool {
    let shown = |(_, node): &(u64, Arc<Node>)| {
        (node.is_dir, node.mode, node.content.bytes(), node.xattrs.clone())
    };
    one.map(shown) == other.map(shown)
}

/// How a command has ended: `None` for success.
struct Ended {
    failure: Option<String>,
    /// The errors of its system calls.
    errors: Vec<Errno>,
    /// The directories that it has reported as not opened again.
    closed: Vec<PathBuf>,
}

impl Ended {
    /// The trouble of a command that has failed, unless its source `is_gone`.
    fn trouble(&self, is_gone: bool) -> Step {
        let is_cause = |errno: &&Errno| [Errno::EDQUOT, Errno::ENOSPC].contains(errno);
        match (&self.failure, self.errors.iter().find(is_cause)) {
            (Some(_), Some(errno)) => Err(Trouble::Failed(*errno)),
            (Some(_), None) if !is_gone && self.errors.contains(&Errno::EIO) => {
                Err(Trouble::Failed(Errno::EIO))
            }
            (Some(line), None) if !is_gone => {
                Err(Trouble::Wrong(0, format!("it fails with \"{line}\"")))
            }
            _ => Ok(()),
        }
    }
}

/// Each path is `right`. After a failure it may also be as `before`, and unfinished names may be
/// left.
fn compare(after: &Files, (before, right): (&Files, &Files), ended: &Ended) -> Step {
    let has_failed = ended.failure.is_some();
    for path in after.keys().chain(right.keys()) {
        let is = after.get(path);
        let should = right.get(path);
        // A missing file is made under its own name, and a quota may refuse its bytes after its
        // close.
        let may_differ = || is_same(is, before.get(path)) || !before.contains_key(path);
        if !(is_same(is, should) || has_failed && may_differ()) {
            let shown = |it: Option<&(u64, Arc<Node>)>| {
                it.map(|(ino, node)| {
                    let size = node.content.size();
                    format!(
                        "inode {ino}, {size} bytes, mode {:o}, {:?}",
                        node.mode,
                        node.xattrs.keys()
                    )
                })
            };
            let ino = is.or(should).map_or(0, |it| it.0);
            let failure = &ended.failure;
            let why = format!(
                "it ends with {failure:?}, and {path:?} is {:?} where {:?} is right",
                shown(is),
                shown(should)
            );
            return Err(Trouble::Wrong(ino, why));
        }
    }
    Ok(())
}

/// The names of `source` that are hard links of each other are so in its copy too, and no others.
fn compare_links(copy: &Files, source: &Files) -> Step {
    let first =
        |all: &Files, path: &String| source.keys().find(|other| all[*other].0 == all[path].0);
    match source.keys().find(|path| first(copy, path) != first(source, path)) {
        Some(path) => Err(Trouble::Wrong(
            copy[path].0,
            format!("{path} has other hard links than its source"),
        )),
        None => Ok(()),
    }
}

impl Tenant {
    /// Draws a command and runs it. Only for mounts with a kernel.
    pub async fn command(&mut self) -> Step {
        self.close_and_compare().await?;
        // After an error the tenant does not know its home.
        let mut home = std::mem::take(&mut self.home.path);
        let has = |feature| self.stage.features.has(feature);
        let is_known = match self.rng.below(7) {
            0..4 if has(Feature::Snapshots) => self.undo_to_snapshot(&home).await?,
            0..6 if has(Feature::Trash) => self.undo_removal(&home).await?,
            0..4 => true,
            _ => self.move_to_clone(&mut home).await?,
        };
        if !is_known {
            self.forget_home().await;
            return Ok(());
        }
        self.home.names.clear();
        self.home.files.clear();
        for (path, (ino, node)) in self.files(&home).into_iter().filter(|(_, it)| !it.1.is_dir) {
            let all = &mut self.home.files;
            let at = all.iter().position(|own| own.ino == ino).unwrap_or_else(|| {
                all.push(Own {
                    ino,
                    content: node.content.clone(),
                    xattrs: node.xattrs.clone(),
                    ..Own::default()
                });
                all.len() - 1
            });
            self.home.names.insert(format!("{home}{path}"), at);
        }
        self.home.path = home;
        Ok(())
    }

    fn files(&self, home: &str) -> Files {
        files(&self.stage.truth.model().now.tree, home)
    }

    /// Runs a command that changes files, and waits until the log has all its changes.
    async fn run_command(
        &mut self,
        what: String,
        command: impl FnOnce() -> std::io::Result<Report> + Send + 'static,
    ) -> Step<Ended> {
        self.calls(0, what);
        let (outcome, errors) = self.mount.process().run(self.rng.chance(3, 4), command).await;
        let notes = outcome.iter().flat_map(|report| &report.notes);
        let closed = notes.filter(|note| matches!(note.what, What::StaysClosed));
        let closed = closed.map(|note| note.path.clone()).collect();
        let failure =
            outcome.map_or_else(Some, |report| report.failure).map(|fail| fail.to_string());
        if failure.is_some() {
            self.mount.client.sync_all().await.map_err(|lost| lost.errno)?;
        }
        Ok(Ended { failure, errors, closed })
    }

    fn typed(&self, path: &str) -> PathBuf {
        self.mount.within(path).into()
    }

    /// Clones the home, and leaves the original to be removed.
    async fn move_to_clone(&mut self, home: &mut String) -> Step<bool> {
        let copy = format!("{}/home-{}-{}", self.volume, self.host, trace::now_ns());
        let before = self.files(home);
        let machine = self.context.name.clone();
        self.stage.homes.lock().insert(format!("copy of {machine}"), copy.clone());
        let source = self.typed(home);
        let target = self.typed(&copy);
        let ended = self
            .run_command(format!("clone {home} {copy}"), move || clone::tree(&source, &target))
            .await;
        self.stage.homes.lock().remove(&format!("copy of {machine}"));
        self.stage.homes.lock().insert(machine, copy.clone());
        let ended = ended?;
        let after = self.files(&copy);
        ended.trouble(false)?;
        compare(&after, (&before, &before), &ended)?;
        compare_links(&after, &before)?;
        Feature::CloneCommand.took_effect();
        *home = copy;
        Ok(true)
    }

    /// Removes the home or a part of it as `rm -r` does, and takes that back. Returns whether the
    /// home is known afterwards.
    async fn undo_removal(&mut self, home: &str) -> Step<bool> {
        let before = self.files(home);
        let truth = self.stage.truth.clone();
        let paths = Vec::from_iter(before.keys());
        let top = if self.rng.chance(1, 2) { "" } else { self.rng.pick(&paths) };
        // As with `rm -r top/*`.
        let stays = before[top].1.is_dir && self.rng.chance(1, 3);
        let is_removed =
            |path: &&String| (*path == top && !stays) || path.starts_with(&format!("{top}/"));
        self.calls(0, format!("remove {home}{top}; the directory stays: {stays}"));
        self.mount.list(home).await?;
        self.mount.list(&format!("{home}/d")).await?;
        for path in before.keys().rev().filter(is_removed) {
            self.mount.remove(&format!("{home}{path}"), before[path].1.is_dir).await?;
        }
        self.mount.client.sync_all().await.map_err(|lost| lost.errno)?;
        let count = before.keys().filter(is_removed).count();
        let inodes =
            BTreeSet::from_iter(before.keys().filter(is_removed).map(|path| before[path].0));
        let own = || {
            let all = truth.model().now.history.trash.clone().into_iter().rev();
            Vec::from_iter(
                all.filter(|(_, it)| inodes.contains(&it.ino))
                    .take(count)
                    .map(|(time_ns, _)| time_ns),
            )
        };
        let removed = own();
        let left = self.files(home);
        let Some(since_ns) = removed.last().copied().filter(|_| removed.len() == count) else {
            return Ok(false);
        };
        // The manual states that `undo` goes by the times in the trash, also if a clock has made
        // an earlier removal look later.
        let later = truth.model().now.history.trash.clone().split_off(&since_ns);
        if later.values().any(|it| it.removed_ns < later[&since_ns].removed_ns) {
            mooseng_core::mark!("trash has names from before the clock was set back");
            return Ok(false);
        }
        let asked = trash::Asked {
            since_ns: Some(since_ns),
            now_ns: mooseng_core::seam::wall_ns(),
            all: false,
            is_dry: false,
        };
        let path = self.typed(&format!("{home}{top}"));
        let undo = move || trash::undo(&path, asked).map(|(_, report)| report);
        let ended = self.run_command(format!("undo {home}{top} since {since_ns}"), undo).await?;
        let after = self.files(home);
        let has_expired = own() != removed;
        // The command cannot know the names that have left the trash.
        let mut right = before.clone();
        right.retain(|path, _| !has_expired || after.contains_key(path) || left.contains_key(path));
        compare(&after, (&left, &right), &ended)?;
        ended.trouble(has_expired)?;
        let is_whole = ended.failure.is_none() && !has_expired;
        if is_whole {
            Feature::UndoCommand.took_effect();
        }
        Ok(is_whole)
    }

    /// Changes the mode of everything in the home.
    async fn change_modes(&self, home: &str) -> Step {
        for path in self.files(home).into_keys() {
            let path = self.mount.within(&format!("{home}{path}"));
            self.mount.process().chmod(&path, 0o777).await?;
        }
        Ok(self.mount.client.sync_all().await.map_err(|lost| lost.errno)?)
    }

    /// Changes some attributes, and draws a snapshot for [`Tenant::undo_to`].
    async fn undo_to_snapshot(&mut self, home: &str) -> Step<bool> {
        if self.rng.chance(1, 6) {
            self.change_modes(home).await?;
        }
        // Some files then differ from the snapshot in nothing but a value.
        for (path, _) in self.files(home).into_iter().filter(|it| it.1.1.xattrs.contains_key(XATTR))
        {
            let value = self.rng.u64().to_le_bytes();
            self.mount.set_xattr(&format!("{home}{path}"), XATTR, &value).await?;
        }
        self.mount.client.sync_all().await.map_err(|lost| lost.errno)?;
        let before = self.files(home);
        let now = self.stage.truth.model().now.clone();
        let shown = now.history.snapshots.iter().filter(|(_, it)| {
            it.period == Period::Unspecified
                && now.tree.outwards(before[""].1.volume).any(|volume| volume == it.volume)
                && files(&it.tree, home).contains_key("/d")
        });
        let Some((id, snapshot)) = self.rng.pick_any(&Vec::from_iter(shown)) else {
            return Ok(true);
        };
        self.undo_to(home, *id, snapshot).await
    }

    /// Compares the home with a snapshot, and goes back to that. Returns whether the home is known
    /// afterwards.
    pub async fn undo_to(&mut self, home: &str, id: u64, snapshot: &Snapshot) -> Step<bool> {
        let before = self.files(home);
        let truth = self.stage.truth.clone();
        let mut version = files(&snapshot.tree, home);
        let name = snapshot.name.clone();
        let is_new = trace::now_ns() < snapshot.taken_ns + STALE_NS;
        let is_gone = || !truth.model().now.history.snapshots.contains_key(&id);
        let compared = self.diff(home, &name, (&version, &before)).await;
        // A request for a snapshot that is sent twice takes it again if it was deleted in between.
        if is_gone() && truth.model().now.history.snapshots.values().any(|it| it.name == name) {
            mooseng_core::maybe!(compared.is_err(), "snapshot's name is given anew under diff");
            return Ok(true);
        }
        match compared? {
            None => Feature::DiffCommand.took_effect(),
            Some(ended) => return ended.trouble(is_new || is_gone()).map(|()| true),
        }
        version.retain(|path, _| !path.contains("/.mooseng-undo-"));
        let deletes = self.rng.chance(1, 2);
        let is_dry = self.rng.chance(1, 6);
        let path = self.typed(home);
        let asked = snapshots::Asked { deletes, reopens: false, is_dry };
        let what = format!("undo {home} to {name}; delete: {deletes}; dry: {is_dry}");
        let ended = self.run_command(what, move || snapshots::undo(&path, &name, asked)).await?;
        let mut right = if deletes && !is_dry { Files::new() } else { before.clone() };
        right.extend(version.clone().into_iter().filter(|_| !is_dry));
        // A directory that has been closed since the snapshot keeps its mode and its ACLs.
        for (path, (_, present)) in &before {
            let is_closed = ended.closed.contains(&self.typed(&format!("{home}{path}")));
            let Some((_, node)) = right.get_mut(path).filter(|_| is_closed) else { continue };
            if node.xattrs.get(ACLS[0]) != present.xattrs.get(ACLS[0]) {
                mooseng_core::mark!("undo leaves a narrower ACL");
            }
            let Node { mode, xattrs, .. } = Arc::make_mut(node);
            *mode = present.mode;
            for name in ACLS {
                xattrs.remove(name);
                xattrs.extend(present.xattrs.get(name).map(|acl| (name.to_owned(), acl.clone())));
            }
        }
        let after = self.files(home);
        compare(&after, (&before, &right), &ended)?;
        ended.trouble(is_gone())?;
        if ended.failure.is_none() && !is_dry {
            compare_links(&after, &version)?;
            Feature::UndoCommand.took_effect();
        }
        Ok(ended.failure.is_none())
    }

    /// `diff` names what differs, and nothing that no operation has touched. Returns how it has
    /// failed, if it has.
    async fn diff(
        &mut self,
        home: &str,
        snapshot: &str,
        (was, is): (&Files, &Files),
    ) -> Step<Option<Ended>> {
        self.calls(0, format!("diff {home} {snapshot}"));
        let path = self.typed(home);
        let word = snapshot.to_owned();
        let asks_masters = self.stage.features.has(Feature::Copies);
        let diff = move || {
            let mut found = BTreeMap::new();
            let report = |change, at: &std::path::Path| _ = found.insert(at.to_owned(), change);
            let failures = snapshots::diff(
                &path,
                (Wanted { word: &word, time_ns: None }, None),
                asks_masters,
                report,
            );
            (found, failures.map_or_else(Some, |mut all| all.pop()))
        };
        let ((found, failure), errors) =
            self.mount.process().run(self.rng.chance(3, 4), diff).await;
        if let Some(fail) = failure {
            return Ok(Some(Ended { failure: Some(fail.to_string()), errors, closed: Vec::new() }));
        }
        for path in was.keys().chain(is.keys()) {
            let old = was.get(path);
            let new = is.get(path);
            let found = found.get(&self.typed(&format!("{home}{path}")));
            let is_right = match (old, new, found) {
                (None, _, Some(Change::Added)) | (_, None, Some(Change::Removed)) => true,
                (Some(old), Some(new), Some(Change::Changed)) => {
                    mooseng_core::maybe!(
                        old.0 == new.0 && is_same(Some(old), Some(new)),
                        "snapshot lacks only the times of a file"
                    );
                    !Arc::ptr_eq(&old.1, &new.1)
                }
                (Some(_), Some(_), None) => is_same(old, new),
                _ => false,
            };
            if !is_right {
                let ino = new.or(old).map_or(0, |it| it.0);
                return Err(Trouble::Wrong(ino, format!("it reports {found:?} for {path:?}")));
            }
        }
        Ok(None)
    }
}
