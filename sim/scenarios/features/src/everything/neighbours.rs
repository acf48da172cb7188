//! The steps of a tenant outside of its home.

use super::VOLUMES;
use super::calls::DRAWN;
use super::features::Feature;
use super::mount::File;
use super::tenant::Tenant;
use super::visits::{Step, Trouble, Visitor, trash_of};
use mooseng_core::errno::Errno;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{LockCall, O_APPEND, O_CREAT, O_RDONLY, O_RDWR};
use mooseng_sim_world::oracles::truth::{Content, ROOT};
use mooseng_sim_world::world::Power;

impl Tenant {
    pub fn visitor(&mut self) -> Visitor<'_> {
        Visitor { mount: &mut self.mount, truth: &self.stage.truth }
    }

    /// The paths that the log has now and this mount sees, with their inodes and whether these are
    /// directories.
    fn paths(&self) -> Vec<(String, u64, bool)> {
        let tree = &self.stage.truth.model().now.tree;
        let all = std::iter::once((String::new(), ROOT)).chain(tree.paths(ROOT));
        all.filter(|(path, _)| self.mount.sees(path) && !path.contains(DRAWN))
            .map(|(path, ino)| (path, ino, tree.node(ino).is_dir))
            .collect()
    }

    /// Whether this process may have changes of the path that the log lacks.
    fn is_own(&self, path: &str) -> bool {
        path.contains(&format!("/home-{}-", self.host))
    }

    pub async fn visit_neighbour(&mut self) -> Step {
        let mut all = self.paths();
        all.retain(|(path, _, is_dir)| !is_dir && !self.is_own(path));
        self.stage.truth.model().prefer_recent(&mut all, |(_, ino, _)| *ino, &mut self.rng);
        let Some((path, ino, _)) = self.rng.pick_any(&all) else { return Ok(()) };
        self.calls(ino, format!("read {path}"));
        self.visitor().changing_file(&path, ino).await
    }

    /// Reads a path of a snapshot, and may clone from it.
    pub async fn visit_snapshot(&mut self) -> Step {
        let all = Vec::from_iter(self.stage.truth.model().now.history.snapshots.clone());
        let Some((id, snapshot)) = self.rng.pick_any(&all) else { return Ok(()) };
        let top = if self.rng.chance(1, 2) { self.volume } else { *self.rng.pick(&VOLUMES) };
        let mut paths =
            if self.mount.sees(top) { self.visitor().paths_in(top, &snapshot) } else { Vec::new() };
        paths.retain(|(_, ino)| snapshot.tree.node(*ino).target.is_empty());
        let Some((path, ino)) = self.rng.pick_any(&paths) else { return Ok(()) };
        self.calls(ino, format!("read {path}"));
        let node = snapshot.tree.node(ino);
        let own = self.mount.client.grant().volume;
        if !snapshot.tree.outwards(node.volume).any(|volume| volume == own) {
            return self.visitor().lacks_snapshot((id, &snapshot), &path).await;
        }
        if !self.visitor().in_snapshot((id, &snapshot), &path, ino).await? || node.is_dir {
            return Ok(());
        }
        if self.mount.open(&path, O_RDWR).await.is_ok() {
            return Err(Trouble::Wrong(ino, format!("{path} can be opened for writing")));
        }
        let truth = self.stage.truth.clone();
        self.bring_back(&path, &node.content, &|| {
            truth.model().now.history.snapshots.contains_key(&id)
        })
        .await
    }

    /// Reads a name in the trash, and may clone from it.
    pub async fn visit_trash(&mut self) -> Step {
        let dirs = self.paths();
        let truth = self.stage.truth.clone();
        let mut all = Vec::from_iter(truth.model().now.history.trash.clone());
        // This mount shows its own later writes in a removed file.
        let is_written = |ino| {
            self.home.files.iter().any(|own| own.ino == ino && (own.open.is_some() || own.is_void))
        };
        all.retain(|(_, removed)| !is_written(removed.ino));
        let Some((time_ns, removed)) = self.rng.pick_any(&all) else { return Ok(()) };
        let Some((dir, ..)) = dirs.iter().find(|(_, ino, _)| *ino == removed.dir) else {
            return Ok(());
        };
        self.calls(removed.ino, format!("read {} in the trash of {dir}", removed.name));
        let found = self.visitor().in_trash(&trash_of(dir), (time_ns, &removed)).await?;
        let Some((path, content)) = found.filter(|(_, content)| content.size() > 0) else {
            return Ok(());
        };
        let stays = || {
            let now = &truth.model().now;
            let is_same = now.tree.node(removed.ino).content.difference(&content.bytes()).is_none();
            mooseng_core::maybe!(
                now.tree.find(ROOT, dir).is_some_and(|it| it != removed.dir),
                "trash loses its directory"
            );
            is_same
                && !removed.had_others
                && now.history.trash.contains_key(&time_ns)
                && now.tree.find(ROOT, dir) == Some(removed.dir)
        };
        self.bring_back(&path, &content, &stays).await
    }

    /// Clones from a file of the past, which has this content for as long as it `stays`.
    async fn bring_back(
        &mut self,
        path: &str,
        content: &Content,
        stays: &dyn Fn() -> bool,
    ) -> Step {
        if !self.stage.features.has(Feature::Clones) || !stays() {
            return Ok(());
        }
        self.calls(self.subject, format!("open {path}"));
        let source = match self.mount.open(path, O_RDONLY).await {
            Err(Errno::ENOENT | Errno::ESTALE) if !stays() => return Ok(()),
            source => source?,
        };
        let cloned = self.clone_from(source, content).await;
        self.mount.close(source).await?;
        match cloned {
            Ok(at) if !stays() => self.void(at).await,
            Err(Trouble::Failed(Errno::ENOENT | Errno::ESTALE | Errno::EIO))
                if !stays() && self.call.starts_with("clone") =>
            {
                let target = self.home.files.iter().position(|own| own.ino == self.subject);
                self.void(target.expect("the target is an own file")).await
            }
            other => other.map(drop),
        }
    }

    /// Removes a home that its tenant has given up. Another tenant may do the same at once.
    pub async fn sweep(&mut self) -> Step {
        let all = self.paths();
        let lived_in = self.stage.homes.lock().clone();
        let is_old = |path: &String| {
            path.rsplit('/').next().is_some_and(|name| name.starts_with("home-"))
                && !lived_in.values().any(|it| it == path)
        };
        let homes = Vec::from_iter(all.iter().map(|(path, ..)| path.clone()).filter(is_old));
        let Some(home) = self.rng.pick_any(&homes) else { return Ok(()) };
        for (path, ino, is_dir) in all
            .iter()
            .rev()
            .filter(|(path, ..)| *path == home || path.starts_with(&format!("{home}/")))
        {
            self.calls(*ino, format!("remove {path}"));
            match self.mount.remove(path, *is_dir).await {
                Ok(()) | Err(Errno::ENOENT | Errno::ESTALE | Errno::ENOTEMPTY) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }

    /// Appends a record to a file that all tenants of the volume share, or locks that file, or
    /// both.
    pub async fn use_journal(&mut self) -> Step {
        let path = format!("{}/journal", self.volume);
        self.calls(0, format!("open {path}"));
        let journal = self.mount.open(&path, O_RDWR | O_CREAT | O_APPEND).await?;
        let done = self.in_journal(journal).await;
        self.stage.lockers.lock().retain(|_, (_, host, _)| *host != self.host);
        done.and(self.mount.close(journal).await.map_err(Trouble::Failed))
    }

    async fn in_journal(&mut self, journal: File) -> Step {
        if self.stage.features.has(Feature::Locks) && self.mount.has_kernel() {
            self.lock(journal).await?;
            tokio::time::sleep(std::time::Duration::from_millis(self.rng.below(200))).await;
        }
        if !self.stage.features.has(Feature::Appends) {
            return Ok(());
        }
        let len = *self.rng.pick(&[20, 20, 300, 3_000]);
        let record = noise(&mut self.rng, len);
        self.calls(journal.ino, format!("append {len} bytes, and fsync"));
        self.mount.write(journal, 0, &record).await?;
        self.mount.fsync(journal).await?;
        let all = self.stage.truth.model().now.tree.node(journal.ino).content.bytes();
        let times = (0..all.len())
            .filter(|at| all[*at] == record[0] && all[*at..].starts_with(&record))
            .count();
        Feature::Appends.took_effect();
        if times == 1 {
            Ok(())
        } else {
            Err(Trouble::Wrong(journal.ino, format!("the log has the record {times} times")))
        }
    }

    /// Locks a file by a drawn system call. Only for mounts with a kernel.
    pub async fn take_lock(&mut self, file: File) -> Step {
        let call = *self.rng.pick(&[LockCall::Flock, LockCall::Description, LockCall::Process]);
        self.calls(file.ino, format!("lock by {call:?}"));
        Ok(self.mount.lock(file, call).await?)
    }

    /// O15: a tenant gets the lock only if the last one has given it back, or has lost its session.
    async fn lock(&mut self, journal: File) -> Step {
        let ended = self.stage.truth.model().ended_sessions(&self.host);
        self.take_lock(journal).await?;
        let world = &self.stage.world;
        let model = self.stage.truth.model();
        if model.ended_sessions(&self.host) > ended {
            return Ok(());
        }
        let last = self
            .stage
            .lockers
            .lock()
            .insert(journal.ino, (self.context.name.clone(), self.host.clone(), ended));
        if let Some((machine, host, ended)) = last {
            let runs = matches!(world.power(&machine), Power::Up | Power::Paused);
            if runs
                && host == format!("{machine}-{}", world.incarnation(&machine))
                && model.ended_sessions(&host) == ended
            {
                violation(
                    Oracle::Locks,
                    format!(
                        "{} gets the lock of inode {}, which {host} has",
                        self.host, journal.ino
                    ),
                );
            }
        }
        Feature::Locks.took_effect();
        Ok(())
    }
}
