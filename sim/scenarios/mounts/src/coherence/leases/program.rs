//! A program that works in a directory of its own, and sometimes in those of others.

use super::{Mount, OVER};
use mooseng_core::errno::Errno;
use mooseng_core::pb::FileKind;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, O_CREAT, O_EXCL, O_TRUNC, O_WRONLY, Process};
use mooseng_sim_world::oracles::journal::{Change, End, Journal, Number, TARGET, View, parent};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;

/// After this time a mount must have seen the changes of another one: the time to live of 1 s, and
/// the time by which a thread of the kernel may run late.
pub const SEEN_AFTER: Duration = Duration::from_millis(1_200);
/// Most names of one program. When there are more, it removes some.
const NAMES_MAX: usize = 24;
/// Most directories in a path.
const DEPTH_MAX: usize = 4;
/// Longest file, bytes.
const BYTES_MAX: usize = 12_000;

/// The mount has lost its session, or the masters had no space. The program does not know what is
/// left of its work.
pub struct Lost;

pub struct Program {
    pub(super) mount: Arc<Mount>,
    pub(super) journal: Arc<Journal>,
    pub(super) process: Process,
    pub(super) rng: Rng,
    /// Sessions that the mount had lost when the process began.
    sessions_lost: u64,
    /// The last fsync has failed, so it may already have reported a loss.
    was_told: bool,
    /// Prefix of the names that the program creates.
    prefix: String,
    /// Number of its last name.
    names: u64,
}

impl Program {
    /// `start` counts the starts of the machine.
    pub fn new(mount: &Arc<Mount>, journal: &Arc<Journal>, start: u64, rng: Rng) -> Program {
        let prefix = format!("{}{start}-", journal.program);
        let sessions_lost = mount.kernel.stats().sessions_lost;
        let process = mount.kernel.process();
        let journal = journal.clone();
        let mount = mount.clone();
        let was_told = false;
        let names = 0;
        Program { mount, journal, process, rng, sessions_lost, was_told, prefix, names }
    }

    /// The program's own directory.
    pub fn top(&self) -> &str {
        &self.journal.program
    }

    /// Makes the program's directory.
    pub async fn prepares(&mut self) {
        calm(self.process.mkdir(&self.journal.program).await);
        let fd = calm(self.process.opendir(&self.journal.program).await);
        calm(self.process.fsync(fd).await);
        calm(self.process.closedir(fd).await);
        self.journal.begins_in(self.mount.session());
    }

    /// Waits until the masters' disks are full, and then writes and syncs a file until that fails.
    /// No early operation is under way then, so the mount keeps its session.
    pub async fn syncs_without_space(&mut self) -> Result<(), Lost> {
        let path = self.new_path();
        let fd = self.creates(&path).await?;
        // The mount opens its chunk now, so that the masters refuse only the commit.
        let version = self.writes(fd, &path).await?;
        self.syncs(fd, Some(version)).await?;

        let waits = self.mount.shared.waits.clone();
        while !waits.lacks_space() && !self.mount.steps.is_reached(OVER) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        while waits.lacks_space() {
            let version = self.writes(fd, &path).await?;
            if self.syncs(fd, Some(version)).await.is_err() {
                // The last close would discard the unwritten bytes.
                let child = self.process.fork();
                self.survives().await;
                child.exit().await;
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.closes(fd, None).await
    }

    /// Works until the scenario is over.
    pub async fn run(mut self) {
        while !self.mount.steps.is_reached(OVER) {
            if let Err(Lost) = self.acts().await {
                self.survives().await;
            }
            self.pauses().await;
        }
        while let Err(Lost) = self.checks_own_work().await {
            self.survives().await;
        }
        self.process.exit().await;
    }

    /// Mostly short pauses. Some are so long that the mount gives back what it holds.
    async fn pauses(&mut self) {
        let most = match self.rng.below(40) {
            0 => 7_000,
            1..5 => 1_500,
            _ => 60,
        };
        tokio::time::sleep(Duration::from_millis(self.rng.below(most))).await;
    }

    async fn acts(&mut self) -> Result<(), Lost> {
        if self.journal.tree().paths().count() > NAMES_MAX {
            return self.removes().await;
        }
        match self.rng.below(22) {
            20 | 21 => self.adds_file().await,
            0..5 => self.unpacks().await,
            5 => self.removes().await,
            6..9 => self.replaces().await,
            9 => self.moves().await,
            10 => self.links().await,
            11..14 => self.rewrites().await,
            14 => self.syncs_names().await,
            15 => self.checks_own_work().await,
            16 | 17 => self.looks_at_name().await,
            _ => self.reads_other_file().await,
        }
    }

    // ---- calls ----

    fn has_lost_session(&self) -> bool {
        self.mount.kernel.stats().sessions_lost > self.sessions_lost
    }

    /// O7: the result of a call that began at `began_ns`. It takes no longer than the faults
    /// explain, and fails only if the mount has lost its session since the process began, or if the
    /// masters have no space.
    pub(super) fn judge<T>(
        &self,
        call: &str,
        began_ns: u64,
        outcome: Result<T, Errno>,
    ) -> Result<T, Lost> {
        let host = &self.mount.host;
        let waits = &self.mount.shared.waits;
        waits.check(host, call, began_ns);
        if self.has_lost_session() {
            if !waits.explains_lost_session(host) {
                violation(
                    Oracle::Availability,
                    format!("{host} has lost its session, which no fault explains"),
                );
            }
            return Err(Lost);
        }
        match outcome {
            Ok(value) => Ok(value),
            Err(Errno::ENOSPC) if waits.lacked_space_since(began_ns) => Err(Lost),
            Err(errno) => violation(
                Oracle::Availability,
                format!("{host}: {call} ends in {errno:?}, which no fault explains"),
            ),
        }
    }

    /// Changes names or attributes. [`Program::creates`] makes files.
    async fn changes(&mut self, change: Change) -> Result<(), Lost> {
        let began_ns = trace::now_ns();
        let process = &self.process;
        self.journal.begins(change.clone());
        let (call, outcome) = match &change {
            Change::Make(FileKind::Directory, path) => ("mkdir", process.mkdir(path).await),
            Change::Make(_, path) => ("symlink", process.symlink(TARGET, path).await),
            Change::Remove(path) if self.journal.kind(path) == Some(FileKind::Directory) => {
                ("rmdir", process.rmdir(path).await)
            }
            Change::Remove(path) => ("unlink", process.unlink(path).await),
            Change::Rename(from, to) => ("rename", process.rename(from, to).await),
            Change::Link(from, to) => ("link", process.link(from, to).await),
            Change::Chmod(path, mode) => ("chmod", process.chmod(path, *mode).await),
            Change::Touch(path, time) => ("utimens", process.utimens(path, Some(*time)).await),
        };
        self.judge(call, began_ns, outcome)?;
        self.journal.ends();
        Ok(())
    }

    async fn creates(&mut self, path: &str) -> Result<Fd, Lost> {
        let began_ns = trace::now_ns();
        self.journal.begins(Change::Make(FileKind::Regular, path.to_owned()));
        let opened = self.process.open(path, O_WRONLY | O_CREAT | O_EXCL).await;
        let fd = self.judge("create", began_ns, opened)?;
        self.journal.ends();
        Ok(fd)
    }

    /// Appends a record to the file, or overwrites all of it with a longer content. Returns the new
    /// version.
    async fn writes(&mut self, fd: Fd, path: &str) -> Result<(Number, usize), Lost> {
        let value = self.rng.range(1, 256) as u8;
        let len = self.rng.range(1, 3_000) as usize;
        let old = self.journal.bytes(path).len();
        let (off, data) = if old + len > BYTES_MAX || self.rng.chance(1, 2) {
            (0, vec![value; (old + 1).max(len)])
        } else {
            (old, vec![value; len])
        };
        let version = self.journal.writes(path, |bytes| {
            bytes.truncate(off);
            bytes.extend(&data);
        });
        let began_ns = trace::now_ns();
        let written = self.process.pwrite(fd, off as u64, &data).await;
        if written.is_ok() && self.has_lost_session() {
            self.journal.wrote_after_loss(version.0, off, &data);
        }
        self.judge("write", began_ns, written)?;
        Ok(version)
    }

    /// Closes a file or a directory. `version` is the newest one of a file that the program has
    /// written.
    async fn closes(&mut self, fd: Fd, version: Option<(Number, usize)>) -> Result<(), Lost> {
        let began_ns = trace::now_ns();
        let session = self.journal.session();
        let closed = self.process.close(fd).await;
        self.judge("close", began_ns, closed)?;
        match version {
            Some(version) if self.mount.sync_close => {
                self.all_is_stored(Some(version), (session, began_ns));
            }
            Some(version) => self.journal.closed(version),
            None => {}
        }
        Ok(())
    }

    async fn syncs(&mut self, fd: Fd, version: Option<(Number, usize)>) -> Result<(), Lost> {
        let began_ns = trace::now_ns();
        let session = self.journal.session();
        let synced = self.process.fsync(fd).await;
        self.was_told = synced.is_err();
        self.judge("fsync", began_ns, synced)?;
        self.all_is_stored(version, (session, began_ns));
        Ok(())
    }

    /// Records a successful fsync or synchronous close. This version of the file is now durable,
    /// and so are all changes of names and attributes that programs on this mount had completed in
    /// `session` before `began_ns`.
    fn all_is_stored(&self, version: Option<(Number, usize)>, (session, began_ns): (u64, u64)) {
        version.into_iter().for_each(|version| self.journal.is_durable(version));
        let here = |journal: &&Arc<Journal>| journal.host == self.mount.host;
        let journals = self.mount.shared.journals.iter().filter(here);
        journals.for_each(|journal| journal.synced(session, began_ns));
        self.tells_moment();
    }

    /// Tells the scenario that now is a good moment to kill the mount, to test the guarantee of the
    /// last call.
    fn tells_moment(&self) {
        self.mount.shared.told.send_replace(self.mount.host.clone());
    }

    /// Announces that the file was closed, so that another program can open it at once.
    fn tells_of_close(&self, path: &str) {
        if is_lasting(path) {
            let closed = Some((self.journal.clone(), path.to_owned()));
            self.mount.shared.closed.send_replace(closed);
        }
    }

    // ---- what the program does ----

    /// A new path: in most cases in the program's own directory or below, otherwise beside the
    /// files of another program.
    fn new_path(&mut self) -> String {
        let journals = self.mount.shared.journals.clone();
        let dir = if self.rng.chance(1, 10) {
            stats::count("files put beside those of other programs");
            self.rng.pick(&journals).program.clone()
        } else {
            let mut dirs = self.journal.tree().paths_to(FileKind::Directory);
            dirs.retain(|dir| dir.split('/').count() < DEPTH_MAX);
            dirs.push(self.top().to_owned());
            self.rng.pick(&dirs).clone()
        };
        self.new_path_in(&dir)
    }

    fn new_path_in(&mut self, dir: &str) -> String {
        self.names += 1;
        format!("{dir}/{}{}", self.prefix, self.names)
    }

    /// One of the program's files or directories; `None` if it has none.
    fn pick(&mut self, kind: FileKind) -> Option<String> {
        let paths = self.journal.tree().paths_to(kind);
        (!paths.is_empty()).then(|| self.rng.pick(&paths).clone())
    }

    /// Makes a directory with files, as tar(1) does.
    async fn unpacks(&mut self) -> Result<(), Lost> {
        let dir = self.new_path();
        self.changes(Change::Make(FileKind::Directory, dir.clone())).await?;
        for _ in 0..self.rng.range(1, 7) {
            let path = self.new_path_in(&dir);
            if self.rng.chance(1, 8) {
                self.changes(Change::Make(FileKind::Symlink, path.clone())).await?;
            } else {
                self.makes_file(&path).await?;
            }
            if self.rng.chance(1, 8) {
                // The listing must show the new name, although the masters may not know the name
                // yet.
                self.finds_in_listing(&path).await?;
            }
        }
        self.sets_attributes(dir, 0o700).await
    }

    /// Makes a file in the program's own directory, where others look for it.
    async fn adds_file(&mut self) -> Result<(), Lost> {
        let path = self.new_path_in(&self.journal.program.clone());
        self.makes_file(&path).await
    }

    async fn makes_file(&mut self, path: &str) -> Result<(), Lost> {
        let fd = self.creates(path).await?;
        let mut version = None;
        for _ in 0..self.rng.below(4) {
            version = Some(self.writes(fd, path).await?);
        }
        if self.rng.chance(1, 12) {
            self.syncs(fd, version).await?;
        }
        self.closes(fd, version).await?;
        self.tells_of_close(path);
        self.sets_attributes(path.to_owned(), 0o600).await
    }

    async fn sets_attributes(&mut self, path: String, mode: u32) -> Result<(), Lost> {
        if self.rng.chance(1, 3) {
            self.changes(Change::Chmod(path.clone(), mode)).await?;
        }
        if self.rng.chance(2, 3) {
            let time = self.rng.range(1, 1 << 50) as i64;
            self.changes(Change::Touch(path, time)).await?;
        }
        Ok(())
    }

    /// Removes a file, or a directory with all that is in it, as `rm -rf` does.
    async fn removes(&mut self) -> Result<(), Lost> {
        let kind = if self.rng.chance(3, 4) { FileKind::Directory } else { FileKind::Regular };
        let Some(top) = self.pick(kind) else { return Ok(()) };
        let tree = self.journal.tree();
        let mut paths: Vec<String> =
            tree.paths().filter(|path| **path == top || is_below(path, &top)).cloned().collect();
        while let Some(path) = paths.pop() {
            self.changes(Change::Remove(path)).await?;
        }
        Ok(())
    }

    /// Writes a new file and renames it over an old one.
    async fn replaces(&mut self) -> Result<(), Lost> {
        let Some(old) = self.pick(FileKind::Regular) else { return Ok(()) };
        let new = self.new_path_in(parent(&old));
        self.makes_file(&new).await?;
        self.changes(Change::Rename(new, old)).await?;
        // Even if the mount dies now, the rename must not survive without the new file's content.
        self.tells_moment();
        Ok(())
    }

    /// Renames a file or a directory.
    async fn moves(&mut self) -> Result<(), Lost> {
        let kind = if self.rng.chance(1, 3) { FileKind::Directory } else { FileKind::Regular };
        let Some(from) = self.pick(kind) else { return Ok(()) };
        let to = self.new_path();
        if is_below(&to, &from) { Ok(()) } else { self.changes(Change::Rename(from, to)).await }
    }

    async fn links(&mut self) -> Result<(), Lost> {
        let Some(from) = self.pick(FileKind::Regular) else { return Ok(()) };
        let to = self.new_path();
        self.changes(Change::Link(from, to)).await
    }

    /// Writes to a file that exists, and sometimes truncates it first.
    async fn rewrites(&mut self) -> Result<(), Lost> {
        let Some(path) = self.pick(FileKind::Regular) else { return Ok(()) };
        let truncates = self.rng.chance(1, 3);
        let mut version = truncates.then(|| self.journal.writes(&path, Vec::clear));
        let began_ns = trace::now_ns();
        let flags = if truncates { O_WRONLY | O_TRUNC } else { O_WRONLY };
        let opened = self.process.open(&path, flags).await;
        let fd = self.judge("open", began_ns, opened)?;
        // A truncation waits for the masters, so the truncated version is durable.
        version.into_iter().for_each(|version| self.journal.is_durable(version));
        for _ in 0..self.rng.range(1, 3) {
            version = Some(self.writes(fd, &path).await?);
            let pause = Duration::from_millis(self.rng.below(30));
            tokio::time::sleep(pause).await;
        }
        if self.rng.chance(1, 4) {
            self.syncs(fd, version).await?;
        }
        self.closes(fd, version).await?;
        self.tells_of_close(&path);
        Ok(())
    }

    /// Makes a directory, and syncs some file or directory that has not changed. That makes the new
    /// name durable too.
    async fn syncs_names(&mut self) -> Result<(), Lost> {
        let new = self.new_path();
        self.changes(Change::Make(FileKind::Directory, new)).await?;
        let file = if self.rng.chance(1, 2) { self.pick(FileKind::Regular) } else { None };
        let began_ns = trace::now_ns();
        let opened = match file {
            Some(file) => self.process.open(&file, O_WRONLY).await,
            None => self.process.opendir(self.journal.program.as_str()).await,
        };
        let fd = self.judge("open", began_ns, opened)?;
        self.syncs(fd, None).await?;
        self.closes(fd, None).await
    }

    // ---- after the session was lost ----

    /// Ends the process, which closes its files, and starts another one.
    async fn starts_anew(&mut self) {
        let next = self.mount.kernel.process();
        std::mem::replace(&mut self.process, next).exit().await;
        self.sessions_lost = self.mount.kernel.stats().sessions_lost;
    }

    /// The mount has lost its session, and goes on with another one.
    pub async fn survives(&mut self) {
        loop {
            let end = self.finds_rest(true).await;
            if self.hears_of_loss(&end).await.is_ok() {
                return;
            }
        }
    }

    /// O14: checks which part of the program's work has survived, and continues from there.
    /// `mount_lives` is false if the mount was killed and restarted.
    pub async fn finds_rest(&mut self, mount_lives: bool) -> End {
        loop {
            let keeps_session = mount_lives && !self.has_lost_session();
            self.starts_anew().await;
            // The kernel may have cached names that are lost.
            tokio::time::sleep(SEEN_AFTER).await;
            while self.mount.shared.waits.lacks_space() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            // The journal takes what it finds for durable, but after ENOSPC the mount may still
            // hold it unwritten.
            mooseng_core::maybe!(
                keeps_session && self.mount.kernel.stats().dirty_bytes > 0,
                "program starts anew beside unwritten bytes"
            );
            while keeps_session && self.mount.kernel.write_back_all().await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let before = self.journal.session();
            if let Ok(view) = self.sees_work_of(&self.journal.clone()).await {
                let end = self.journal.recovers(&view, self.mount.session(), mount_lives);
                self.mount.shared.ends.add(before, &end);
                return end;
            }
        }
    }

    /// O11: if names were lost in a directory, the next fsync of that directory fails. Each loss is
    /// reported only once, so no file or directory may fail two fsyncs in a row.
    async fn hears_of_loss(&mut self, end: &End) -> Result<(), Lost> {
        let was_told = std::mem::take(&mut self.was_told);
        let tree = self.journal.tree();
        // A directory of the program may have got another name meanwhile.
        let own = |dir: &String| dir == self.top() || tree.kind(dir) == Some(FileKind::Directory);
        if let Some(dir) = end.lost_names_in.clone().filter(own)
            && !was_told
        {
            if self.hears(&dir).await?.is_ok() {
                let what = format!("fsync does not tell that names in {dir} were lost");
                violation(Oracle::ErrorReporting, format!("{}: {what}", self.mount.host));
            }
            stats::count("O11 lost names told");
        }
        let mut paths = tree.paths_to(FileKind::Regular);
        paths.extend(tree.paths_to(FileKind::Directory));
        paths.push(self.top().to_owned());
        for path in paths {
            if let (Err(_), Err(errno)) = (self.hears(&path).await?, self.hears(&path).await?) {
                let what = format!("a second fsync of {path} ends in {errno:?} after a loss");
                violation(Oracle::ErrorReporting, format!("{}: {what}", self.mount.host));
            }
        }
        Ok(())
    }

    /// Opens a file or a directory and syncs it. Returns the result of the fsync.
    async fn hears(&mut self, path: &str) -> Result<Result<(), Errno>, Lost> {
        let is_file = self.journal.kind(path) == Some(FileKind::Regular);
        let began_ns = trace::now_ns();
        let opened = if is_file {
            self.process.open(path, O_WRONLY).await
        } else {
            self.process.opendir(path).await
        };
        let fd = self.judge("open", began_ns, opened)?;
        let synced = self.process.fsync(fd).await;
        self.judge("fsync after a loss", began_ns, Ok(()))?;
        self.closes(fd, None).await?;
        Ok(synced)
    }

    /// O3: the mount shows its own work at once.
    async fn checks_own_work(&mut self) -> Result<(), Lost> {
        let journal = self.journal.clone();
        let view: View = self.sees_work_of(&journal).await?;
        journal.is_complete("its own mount", &view);
        stats::count("own work seen");
        Ok(())
    }
}

/// Whether the file is in one of the directories that always exist.
fn is_lasting(path: &str) -> bool {
    !parent(path).contains('/')
}

/// Whether a path is in this directory or below.
fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
}
