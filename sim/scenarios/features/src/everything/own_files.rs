//! The steps of a tenant in its home.

use super::features::Feature;
use super::mount::File;
use super::tenant::{Own, Tenant};
use super::visits::{Step, Trouble, XATTR};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::kernel::{O_APPEND, O_CREAT, O_RDWR, O_WRONLY};
use mooseng_sim_world::oracles::truth::{ACLS, Content, ROOT, acl_with_user};
use mooseng_sim_world::stats;
use std::ops::Range;

/// More than one stripe of each layout in the runs.
const FILE_BYTES_MAX: u64 = 220_000;
const NAMES: [&str; 6] = ["a", "b", "c", "d/a", "d/b", "d/c"];
const OPEN_MAX: usize = 4;
/// A number below this one stands for each step.
pub const STEPS: u64 = 112;

impl Tenant {
    /// Draws a step and takes it.
    pub async fn step(&mut self) -> Step {
        let features = self.stage.features.clone();
        let has = |feature| features.has(feature);
        let drawn = if self.rng.chance(1, 3) {
            *self.rng.pick(&self.habits)
        } else {
            self.rng.below(STEPS)
        };
        match drawn {
            0..8 if has(Feature::Clones) => self.clone_own().await,
            8..13 if has(Feature::Holes) => self.punch().await,
            13..16 if has(Feature::Acls) => self.set_acl().await,
            16..18 if has(Feature::Conversions) => self.convert().await,
            18..24 if has(Feature::Appends) || has(Feature::Locks) => self.use_journal().await,
            24..30 if has(Feature::Snapshots) || has(Feature::Schedules) => {
                self.visit_snapshot().await
            }
            30..35 if has(Feature::Trash) => self.visit_trash().await,
            35..38 if has(Feature::Snapshots) => self.snapshot_home().await,
            38..42 if has(Feature::Locks) && self.mount.has_kernel() => self.lock_own().await,
            42..46 => self.visit_neighbour().await,
            46..53 => self.sync().await,
            53..61 => self.close_one().await,
            61..69 => self.read().await,
            69..72 => self.truncate().await,
            72..74 => self.set_note().await,
            74..84 => self.change_names().await,
            84 if self.rng.chance(1, 2) => self.move_on().await,
            84 | 85 => self.close_and_compare().await,
            86 => self.sweep().await,
            87 if self.rng.chance(1, 4) => self.shred().await,
            88..92 if self.mount.has_kernel() => self.command().await,
            92 | 93 if has(Feature::Trash) => self.write_briefly().await,
            98 | 99 => self.set_note().await,
            94..98 if has(Feature::Browsing) => self.browse().await,
            100 | 101 if has(Feature::Outages) => self.lose_session().await,
            102 if self.rng.chance(1, 3) => self.check_pins().await,
            103..106 if has(Feature::Appends) => self.append().await,
            _ => self.write().await,
        }
    }

    fn draw_path(&mut self) -> String {
        format!("{}/{}", self.home.path, self.rng.pick(&NAMES))
    }

    /// A range that begins in the file or a little behind it.
    pub fn draw_range(&mut self, size: u64) -> Range<u64> {
        let from = if self.rng.chance(1, 4) { size } else { self.rng.below(size + 5_000) }
            .min(FILE_BYTES_MAX - 1);
        let most = *self.rng.pick(&[300, 300, 9_000, 9_000, 60_000, FILE_BYTES_MAX]);
        from..from + 1 + self.rng.below(most.min(FILE_BYTES_MAX - from))
    }

    fn open_ones(&self) -> Vec<usize> {
        (0..self.home.files.len()).filter(|at| self.home.files[*at].open.is_some()).collect()
    }

    /// Opens or creates a file, unless it is open.
    async fn open(&mut self, path: String) -> Step<(usize, File)> {
        let known = self.home.names.get(&path).copied();
        if let Some((at, file)) = known.and_then(|at| Some((at, self.home.files[at].open?))) {
            return Ok((at, file));
        }
        let ino = known.map_or(0, |at| self.home.files[at].ino);
        self.calls(ino, format!("open {path}"));
        let file =
            self.mount.open(&path, if known.is_some() { O_RDWR } else { O_RDWR | O_CREAT }).await?;
        let at = *self.home.names.entry(path.clone()).or_insert(self.home.files.len());
        self.home.files.extend(known.is_none().then(|| Own { ino: file.ino, ..Own::default() }));
        self.home.files[at].open = Some(file);
        self.home.files[at].is_owed_errors = self.is_committed(at).is_ok();
        if known.is_none() && self.home.has_default_acls {
            // The log must later have the ACL that the mount shows now.
            let inherited = self.mount.xattr(&path, ACLS[0]).await?;
            self.home.files[at].xattrs.extend(inherited.map(|acl| (ACLS[0].to_owned(), acl)));
        }
        match known {
            Some(_) if file.ino != ino => {
                Err(Trouble::Wrong(ino, format!("{path} leads to inode {}", file.ino)))
            }
            _ => Ok((at, file)),
        }
    }

    /// Draws a file and opens it. An open one may have no name left.
    pub async fn draw_file(&mut self) -> Step<(usize, File)> {
        let open = self.open_ones();
        if open.len() >= OPEN_MAX || (!open.is_empty() && self.rng.chance(1, 2)) {
            let at = *self.rng.pick(&open);
            return Ok((at, self.home.files[at].open.expect("it is open")));
        }
        let path = self.draw_path();
        self.open(path).await
    }

    /// Records a call that changes a file.
    fn changes(&mut self, at: usize, what: String) {
        self.home.files[at].is_unconfirmed = true;
        self.calls(self.home.files[at].ino, what);
    }

    /// The content of a file, for the change that a call has just made.
    fn changed(&mut self, at: usize) -> &mut Content {
        self.home.files[at].lost_sessions = self.losses().sessions.0;
        &mut self.home.files[at].content
    }

    pub async fn write(&mut self) -> Step {
        let (at, file) = self.draw_file().await?;
        let range = self.draw_range(self.home.files[at].content.size());
        self.write_at((at, file), range).await
    }

    async fn write_at(&mut self, (at, file): (usize, File), range: Range<u64>) -> Step {
        let bytes = noise(&mut self.rng, range.end - range.start);
        self.changes(at, format!("write {range:?}"));
        self.mount.write(file, range.start, &bytes).await?;
        self.changed(at).put(range.start, bytes);
        Ok(())
    }

    /// Appends through a second descriptor, so that all other steps meet bytes without an offset.
    async fn append(&mut self) -> Step {
        let path = self.draw_path();
        let (at, file) = self.open(path.clone()).await?;
        let size = self.home.files[at].content.size();
        let len = *self.rng.pick(&[20, 300, 9_000, 70_000]);
        // The close of any descriptor would release a lock of the process.
        if size + len > FILE_BYTES_MAX || self.home.files[at].lock.is_some() {
            return Ok(());
        }

        let access = *self.rng.pick(&[O_WRONLY, O_RDWR]);
        let bytes = noise(&mut self.rng, len);
        self.changes(at, format!("append {len} bytes at {size}"));
        let appending = self.mount.open(&path, access | O_CREAT | O_APPEND).await?;
        let written = self.mount.write(appending, size, &bytes).await;
        if written.is_ok() && appending.ino == file.ino {
            self.changed(at).put(size, bytes);
        }

        written.and(self.mount.close(appending).await)?;
        match appending.ino == file.ino {
            true => Ok(()),
            false => Err(Trouble::Wrong(file.ino, format!("{path} leads to {}", appending.ino))),
        }
    }

    /// Writes more scattered pieces into a file than one commit, one rewrite or one move of the
    /// mover takes.
    async fn shred(&mut self) -> Step {
        let file = self.draw_file().await?;
        let len = *self.rng.pick(&[10, 600]);
        let syncs = self.rng.chance(1, 2);
        for nth in 0..140 {
            self.write_at(file, nth * 1_500..nth * 1_500 + len).await?;
            if syncs && nth % 10 == 0 {
                self.mount.fsync(file.1).await?;
            }
        }
        stats::count("files shredded");
        Ok(())
    }

    /// Writes, closes and removes a file without a pause. The trash must have its bytes.
    async fn write_briefly(&mut self) -> Step {
        let path = format!("{}/brief", self.home.path);
        let (at, file) = self.open(path.clone()).await?;
        let range = self.draw_range(0);
        self.write_at((at, file), range).await?;
        self.close(at).await?;
        self.calls(file.ino, format!("unlink {path}"));
        self.mount.remove(&path, false).await?;
        self.home.names.remove(&path);
        Ok(())
    }

    async fn read(&mut self) -> Step {
        let (at, file) = self.draw_file().await?;
        self.calls(file.ino, "read all".to_owned());
        if self.rng.chance(1, 3) {
            self.mount.client.drop_caches();
        }
        let found = self.mount.read(file).await?;
        if let Some(why) = self.home.files[at].content.difference(&found) {
            return Err(Trouble::Wrong(file.ino, format!("it gives {why}")));
        }
        stats::count("own files read");
        Ok(())
    }

    async fn truncate(&mut self) -> Step {
        let (at, file) = self.draw_file().await?;
        let size =
            self.draw_range(self.home.files[at].content.size()).start * self.rng.below(4).min(1);
        self.changes(at, format!("truncate to {size}"));
        self.mount.truncate(file, size).await?;
        self.changed(at).resize(size);
        Ok(())
    }

    async fn punch(&mut self) -> Step {
        let (at, file) = self.draw_file().await?;
        let range = self.draw_range(self.home.files[at].content.size());
        let keeps_size = self.rng.chance(1, 2);
        self.changes(at, format!("punch {range:?}; keep the size: {keeps_size}"));
        self.mount.punch(file, &range, keeps_size).await?;
        let content = self.changed(at);
        let stored = content.stored();
        content.grow(if keeps_size { 0 } else { range.end });
        content.clear(range);
        if content.stored() < stored {
            Feature::Holes.took_effect();
        }
        Ok(())
    }

    async fn clone_own(&mut self) -> Step {
        let (at, source) = self.draw_file().await?;
        let content = self.home.files[at].content.clone();
        self.clone_from(source, &content).await?;
        // The mover must tell the two files apart.
        if self.stage.features.has(Feature::Conversions) && self.rng.chance(1, 3) {
            self.convert().await?;
        }
        Ok(())
    }

    /// Clones a range of an open file that has this content into an own file. Returns the place of
    /// that one.
    pub async fn clone_from(&mut self, source: File, content: &Content) -> Step<usize> {
        let (at, target) = self.draw_file().await?;
        let to = self.draw_range(self.home.files[at].content.size());
        let from = self.rng.below(content.size().max(1));
        let from = from..content.size().min(from + to.end - to.start);
        if from.is_empty()
            || (source.ino == target.ino && from.start.abs_diff(to.start) < from.end - from.start)
        {
            return Ok(at);
        }
        self.changes(at, format!("clone {from:?} of inode {} to {}", source.ino, to.start));
        let done = self.mount.clone_range(source, &from, target, to.start).await?;
        if done > from.end - from.start {
            return Err(Trouble::Wrong(target.ino, format!("it covers {done} bytes")));
        }
        self.changed(at).copy(content, from.start..from.start + done, to.start);
        if done > 0 {
            Feature::Clones.took_effect();
        }
        Ok(at)
    }

    async fn convert(&mut self) -> Step {
        let (_, file) = self.draw_file().await?;
        let class = self.rng.below(2) as u32;
        self.calls(file.ino, format!("convert to class {class}"));
        Ok(self.mount.client.convert(InodeId(file.ino), class).await?)
    }

    pub async fn set_note(&mut self) -> Step {
        let len = *self.rng.pick(&[1, 40, 3_000]);
        let value = noise(&mut self.rng, len);
        self.set_xattr(XATTR, value).await
    }

    async fn set_acl(&mut self) -> Step {
        let mode = *self.rng.pick(&[0o644, 0o644, 0o750, 0o777]);
        let acl = acl_with_user(mode, 1000 + self.rng.below(100) as u32);
        if self.rng.chance(2, 3) {
            return self.set_xattr(ACLS[0], acl).await;
        }

        self.home.has_default_acls = true;
        self.set_xattr_of_dir(ACLS[1], acl).await
    }

    /// The steps with `clone`, `undo` and `diff` compare the attributes of directories.
    async fn set_xattr_of_dir(&mut self, name: &str, value: Bytes) -> Step {
        let dir = format!("{}{}", self.home.path, self.rng.pick(&["", "/d"]));
        self.calls(0, format!("set {name} of {dir}"));
        Ok(self.mount.set_xattr(&dir, name, &value).await?)
    }

    async fn set_xattr(&mut self, name: &str, value: Bytes) -> Step {
        if self.rng.chance(1, 3) {
            return self.set_xattr_of_dir(name, value).await;
        }
        let path = self.draw_path();
        let Some(at) = self.home.names.get(&path).copied() else { return Ok(()) };
        self.calls(self.home.files[at].ino, format!("set {name} of {path}"));
        self.mount.set_xattr(&path, name, &value).await?;
        self.home.files[at].xattrs.insert(name.to_owned(), value);
        Ok(())
    }

    /// Links, renames or removes a file.
    pub async fn change_names(&mut self) -> Step {
        let from = self.draw_path();
        let to = self.draw_path();
        let Some(at) = self.home.names.get(&from).copied() else { return Ok(()) };
        let ino = self.home.files[at].ino;
        let replaced = self.home.names.get(&to).copied();
        match self.rng.below(4) {
            0 if replaced.is_none() => {
                self.calls(ino, format!("link {from} to {to}"));
                self.mount.link(&from, &to).await?;
                self.home.names.insert(to, at);
            }
            0 | 1 if replaced != Some(at) => {
                self.calls(ino, format!("rename {from} to {to}"));
                self.mount.rename(&from, &to).await?;
                self.home.names.remove(&from);
                self.home.names.insert(to, at);
            }
            _ => {
                self.calls(ino, format!("unlink {from}"));
                self.mount.remove(&from, false).await?;
                self.home.names.remove(&from);
            }
        }
        Ok(())
    }

    async fn sync(&mut self) -> Step {
        let (at, file) = self.draw_file().await?;
        self.sync_file(at, file).await
    }

    /// Syncs all open files. Each must be in the log afterwards, or report an error.
    pub async fn sync_open_files(&mut self) -> Step {
        let mut outcome = Ok(());
        for at in self.open_ones() {
            let file = self.home.files[at].open.expect("it is open");
            outcome = outcome.and(self.sync_file(at, file).await);
        }
        outcome
    }

    /// O3: after fsync the log has what the tenant has written.
    async fn sync_file(&mut self, at: usize, file: File) -> Step {
        self.calls(file.ino, "fsync".to_owned());
        self.mount.fsync(file).await?;
        self.home.files[at].is_unconfirmed = false;
        stats::count(stats::FSYNCS);
        if self.mount.has_kernel() { Feature::Kernel } else { Feature::Library }.took_effect();
        if !self.volume.is_empty() {
            Feature::Volumes.took_effect();
        }
        if self.mount.client.grant().volume != 0 || !self.mount.sees("") {
            Feature::Exports.took_effect();
        }
        let committed = self.is_committed(at);
        let is_owed = std::mem::replace(&mut self.home.files[at].is_owed_errors, committed.is_ok());
        let model = self.stage.truth.model();
        // O11: no fault excuses this, unless the file has gone with its session.
        if let Err(Trouble::Wrong(ino, why)) = &committed
            && is_owed
            && model.now.tree.node(*ino).names > 0
        {
            model.wrong(*ino, &format!("an fsync of {} reports no error, but {why}", self.host));
        }
        committed
    }

    fn is_committed(&self, at: usize) -> Step {
        let own = &self.home.files[at];
        let model = self.stage.truth.model();
        let committed = model.now.tree.nodes.get(&own.ino).map(|node| node.content.bytes());
        let why = committed
            .map_or(Some("no such file".to_owned()), |bytes| own.content.difference(&bytes));
        why.map_or(Ok(()), |why| {
            Err(Trouble::Wrong(own.ino, format!("afterwards the log has {why}")))
        })
    }

    async fn close_one(&mut self) -> Step {
        let open = self.open_ones();
        if open.is_empty() {
            return Ok(());
        }
        let at = *self.rng.pick(&open);
        self.close(at).await
    }

    async fn close(&mut self, at: usize) -> Step {
        let is_named = self.home.is_named(at);
        let own = &mut self.home.files[at];
        let file = own.open.take().expect("it is open");
        // A file that is removed while it is written may lack its last bytes in the trash.
        own.is_void |= !is_named;
        own.is_owed_errors = false;
        own.lock = None;
        self.calls(file.ino, "close".to_owned());
        self.mount.close(file).await?;
        self.home.files[at].is_unconfirmed = false;
        Ok(())
    }

    /// O3: after all files are closed and synced, the log has the home's names and files. If there
    /// is a trash, that also holds for the files that were removed after their close.
    pub async fn close_and_compare(&mut self) -> Step {
        for at in self.open_ones() {
            self.close(at).await?;
        }
        self.calls(0, "sync all".to_owned());
        self.mount.client.sync_all().await.map_err(|lost| lost.errno)?;
        if self.home.path.is_empty() {
            return Ok(());
        }
        let now = self.stage.truth.model().now.clone();
        let dir = now
            .tree
            .find(ROOT, &self.home.path)
            .ok_or_else(|| Trouble::Wrong(0, format!("the log lacks {}", self.home.path)))?;
        let files = now.tree.paths(dir).into_iter().filter(|(_, ino)| !now.tree.node(*ino).is_dir);
        let found =
            Vec::from_iter(files.map(|(path, ino)| (format!("{}{path}", self.home.path), ino)));
        let right = Vec::from_iter(
            self.home.names.iter().map(|(path, at)| (path.clone(), self.home.files[*at].ino)),
        );
        if found != right {
            return Err(Trouble::Wrong(
                dir,
                format!("afterwards the log has the names {found:?}, where {right:?} are right"),
            ));
        }
        for (at, own) in self.home.files.iter().enumerate().filter(|(_, own)| !own.is_void) {
            let node = now.tree.nodes.get(&own.ino).filter(|node| node.names > 0);
            // The bytes of a removed file come too late if it has stopped lingering (invariant X6).
            // A write-back fails only after that time, unless the run makes it fail at once.
            let is_in_trash = now.history.trash.values().any(|removed| removed.ino == own.ino)
                && !self.stage.features.has(Feature::FailedWriteBacks)
                && !self.stage.truth.model().was_refused(own.ino, Errno::ESTALE);
            if node.is_some() || is_in_trash {
                self.is_committed(at)?;
            }
            if let Some(node) = node.filter(|node| node.xattrs != own.xattrs) {
                return Err(Trouble::Wrong(
                    own.ino,
                    format!("afterwards the log has the attributes {:?}", node.xattrs),
                ));
            }
        }
        stats::count("homes compared");
        Ok(())
    }

    async fn move_on(&mut self) -> Step {
        self.close_and_compare().await?;
        self.forget_home().await;
        Ok(())
    }
}
