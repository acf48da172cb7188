//! What a program sees of its own work and of that of others.

use super::program::{Lost, Program, SEEN_AFTER};
use mooseng_core::errno::Errno;
use mooseng_core::pb::FileKind;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{DirEntry, O_RDONLY};
use mooseng_sim_world::oracles::journal::{Journal, Number, Seen, View};
use mooseng_sim_world::{stats, trace};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// More bytes than any file has.
const ALL_BYTES: usize = 100_000;
/// How long a program waits for another one to close a file.
const CLOSED_WITHIN: Duration = Duration::from_millis(300);

/// One program's observation of a path of another program, which keeps working meanwhile.
struct Look {
    journal: Arc<Journal>,
    path: String,
    /// The observed program's session when the look began.
    session: u64,
    /// [`Journal::restarts`] when the look began.
    restarts: u64,
    began_ns: u64,
    /// The newest closed version of each file when the look began.
    closed: BTreeMap<Number, usize>,
}

impl Look {
    /// A look that begins now.
    fn new(journal: Arc<Journal>, path: String) -> Look {
        let session = journal.session();
        let closed = journal.closed_versions();
        Look {
            restarts: journal.restarts(),
            journal,
            path,
            session,
            began_ns: trace::now_ns(),
            closed,
        }
    }
}

impl Program {
    /// Everything that a program has made, as this mount shows it.
    pub async fn sees_work_of(&self, journal: &Journal) -> Result<View, Lost> {
        let mut view = View::new();
        let mut dirs: Vec<String> = Vec::new();
        for journal in self.mount.shared.journals.iter() {
            dirs.push(journal.program.clone());
        }
        while let Some(dir) = dirs.pop() {
            for entry in self.lists(&dir).await? {
                if !entry.name.starts_with(&journal.program) {
                    continue;
                }
                let path = format!("{dir}/{}", entry.name);
                let seen = self.sees(&path).await?;
                if seen.kind == FileKind::Directory {
                    dirs.push(path.clone());
                }
                view.insert(path, seen);
            }
        }
        Ok(view)
    }

    /// All entries of a directory.
    async fn lists(&self, dir: &str) -> Result<Vec<DirEntry>, Lost> {
        let mut process = self.mount.kernel.process();
        let began_ns = trace::now_ns();
        let opened = process.opendir(dir).await;
        let fd = self.judge("opendir", began_ns, opened)?;
        let mut all = Vec::new();
        loop {
            let began_ns = trace::now_ns();
            let listed = process.readdir(fd, usize::MAX).await;
            let entries = self.judge("readdir", began_ns, listed)?;
            if entries.is_empty() {
                break;
            }
            all.extend(entries);
        }
        process.exit().await;
        Ok(all)
    }

    /// O3: a listing has what the program has just made.
    pub(super) async fn finds_in_listing(&self, path: &str) -> Result<(), Lost> {
        let (dir, name) = path.rsplit_once('/').expect("a path in a directory");
        if !self.lists(dir).await?.iter().any(|entry| entry.name == name) {
            let host = &self.mount.host;
            violation(
                Oracle::Durability,
                format!("{host}: a listing of {dir} lacks {name}, which was just made"),
            );
        }
        Ok(())
    }

    async fn sees(&self, path: &str) -> Result<Seen, Lost> {
        let began_ns = trace::now_ns();
        let found = self.process.lstat(path).await;
        let attr = self.judge("lstat", began_ns, found)?;
        let began_ns = trace::now_ns();
        let content = match attr.kind() {
            FileKind::Regular => self.reads(path).await,
            FileKind::Symlink => self.process.readlink(path).await.map(String::into_bytes),
            _ => Ok(Vec::new()),
        };
        let content = self.judge("read", began_ns, content)?;
        let inode = attr.inode;
        let kind = attr.kind();
        let mode = attr.mode & 0o7777;
        Ok(Seen { inode, kind, mode, nlink: attr.nlink, mtime_ns: attr.mtime_ns, content })
    }

    /// Opens and reads a file.
    async fn reads(&self, path: &str) -> Result<Vec<u8>, Errno> {
        let mut process = self.mount.kernel.process();
        let fd = process.open(path, O_RDONLY).await?;
        let found = process.pread(fd, 0, ALL_BYTES).await;
        process.exit().await;
        found
    }

    // ---- the work of others ----

    /// Chooses a name of another program in one of the directories that always exist.
    fn begins_look(&mut self) -> Option<Look> {
        let journals = self.mount.shared.journals.clone();
        let journal = self.rng.pick(&journals).clone();
        let names = journal.known_names();
        if names.is_empty() || journal.program == self.journal.program {
            return None;
        }
        let path = self.rng.pick(&names).clone();
        Some(Look::new(journal, path))
    }

    /// Waits until another program closes a file. That program's mount may not have committed the
    /// written bytes yet.
    async fn awaits_close(&self) -> Option<Look> {
        let mut closed = self.mount.shared.closed.subscribe();
        let changed = tokio::time::timeout(CLOSED_WITHIN, closed.changed()).await;
        let (journal, path) = changed.ok().and_then(|_| closed.borrow().clone())?;
        (journal.program != self.journal.program).then(|| Look::new(journal, path))
    }

    /// The inodes to which the path may have resolved during the look; `None` if the other mount
    /// has lost its session or met full disks, and so perhaps lost some of its work.
    fn allowed(&self, look: &Look) -> Option<BTreeSet<Option<Number>>> {
        let has_ended = self.mount.shared.early.has_ended(look.session);
        if has_ended || look.journal.restarts() != look.restarts {
            return None;
        }
        Some(look.journal.may_lead_to(&look.path, look.began_ns, SEEN_AFTER))
    }

    /// O3: the lookup of another program's name is stale by at most `SEEN_AFTER`.
    pub(super) async fn looks_at_name(&mut self) -> Result<(), Lost> {
        let Some(look) = self.begins_look() else { return Ok(()) };
        let found = match self.process.lstat(&look.path).await {
            Err(Errno::ENOENT) => Ok(None),
            other => other.map(Some),
        };
        let found = self.judge("lstat", look.began_ns, found)?;
        let Some(allowed) = self.allowed(&look) else { return Ok(()) };
        if !allowed.iter().any(|file| file.is_some() == found.is_some()) {
            let host = &self.mount.host;
            let path = &look.path;
            let is = if found.is_some() { "still shows" } else { "does not show" };
            violation(
                Oracle::Durability,
                format!("{host} {is} {path}; it may lead to {allowed:?}"),
            );
        }
        stats::count("names of other programs seen");
        Ok(())
    }

    /// O3: an open finds everything that was written and closed before on another mount.
    pub(super) async fn reads_other_file(&mut self) -> Result<(), Lost> {
        let closed = if self.rng.chance(3, 4) { self.awaits_close().await } else { None };
        let Some(look) = closed.or_else(|| self.begins_look()) else { return Ok(()) };
        let found = match self.reads(&look.path).await {
            // The name may be gone, or lead to a directory or a symbolic link.
            Err(Errno::ENOENT | Errno::EISDIR) => Ok(None),
            other => other.map(Some),
        };
        let Some(bytes) = self.judge("read", look.began_ns, found)? else { return Ok(()) };
        let Some(allowed) = self.allowed(&look) else { return Ok(()) };
        let is_right = |file: &Number| {
            let closed = look.closed.get(file).copied().unwrap_or(0);
            look.journal.may_have(*file, closed, &bytes)
        };
        if !allowed.iter().flatten().any(is_right) {
            let host = &self.mount.host;
            let path = &look.path;
            let len = bytes.len();
            let what = "which are older than those that were closed before, or were never written";
            violation(Oracle::Durability, format!("{host} reads {len} bytes of {path}, {what}"));
        }
        stats::count("files of other programs read");
        Ok(())
    }
}
