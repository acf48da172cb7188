//! After the faults a new mount compares everything with the model. Then it removes everything, and
//! nothing may be left.

use super::administrator::upkeep;
use super::calls::{self, Extent};
use super::features::Feature;
use super::mount::Mount;
use super::visits::{Step, Trouble, Visitor, trash_of};
use super::{Stage, VOLUMES, restored_files};
use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, snapshot_cmd::Kind};
use mooseng_core::posix::{SUMS, trash};
use mooseng_namespace::tables::{Chunks, Inodes, Past, Refs, Volumes};
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_world::cluster::mounts::{connect, errand};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::oracles::truth::{PURGED, ROOT, Snapshot};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The audit reads so many snapshots and names in the trash at most, because a long run has
/// hundreds.
const SNAPSHOTS_MAX: usize = 6;
const REMOVED_MAX: usize = 60;
const PATIENCE: Duration = Duration::from_secs(400);
/// Each read of lost bytes waits until its deadline, because their server might return.
const WAIT_FOR_LOST_SERVER: Duration = Duration::from_secs(4);

/// What a new mount does.
#[derive(Clone, Copy, Debug)]
pub enum Job {
    Compare,
    /// The same, but the masters have said that some bytes are lost.
    CompareDamaged,
    /// Changes some files after a restore, and then compares.
    ChangeAndCompare,
    RemoveAll,
}

impl Stage {
    /// Mounts on a new machine, does the job, and unmounts. No call may fail.
    pub async fn audit(self: &Arc<Stage>, job: Job) {
        let extent = if matches!(job, Job::RemoveAll) { Extent::All } else { Extent::Unfinished };
        calls::clear_up(self, extent).await;
        self.claims.come_to_rest().await;
        let stage = self.clone();
        let number = 100 + self.world.names(Role::Client).len() as u32;
        let main = move |context, mut config: ClientConfig| {
            let stage = stage.clone();
            if matches!(job, Job::CompareDamaged) {
                Arc::make_mut(&mut config.limits).operation_deadline = WAIT_FOR_LOST_SERVER;
            }
            async move {
                let mut mount = Mount::new(connect(&context, &config).await, "");
                let visitor = Visitor { mount: &mut mount, truth: &stage.truth };
                let mut audit = Audit {
                    visitor,
                    may_lack_bytes: matches!(job, Job::CompareDamaged),
                    at: (String::new(), 0),
                };
                let done = match job {
                    Job::RemoveAll => audit.remove_all().await,
                    Job::Compare | Job::CompareDamaged => audit.compare(stage.volumes()).await,
                    Job::ChangeAndCompare => audit.change_and_compare(&stage).await,
                };
                let (path, ino) = audit.at;
                match done {
                    Ok(()) => _ = mount.client.shutdown().await,
                    Err(Trouble::Wrong(ino, why)) => {
                        stage.truth.model().wrong(ino, &format!("after the faults {why}"))
                    }
                    Err(Trouble::Failed(errno)) => {
                        let chunks = mooseng_sim_world::oracles::chunks::diagnosis(
                            &stage.world,
                            &stage.cluster,
                        );
                        stage.truth.model().wrong(
                            ino,
                            &format!(
                                "after the faults {path:?} gives {errno:?} ({job:?}); {chunks}"
                            ),
                        )
                    }
                }
            }
        };
        errand(&self.world, number, main).ends(PATIENCE, "the audit does not end").await;
    }

    /// O6: the bytes of each file come to lie in chunks of its class, also those that it shares
    /// with a file of another one. The clone of a volume keeps the bytes as they were in its source.
    pub async fn conversions_end(&self) {
        within(
            "ms until files had their classes",
            Duration::from_secs(90),
            trace::now_ns(),
            || {
                let view = self.cluster.leader_view(&self.world)?;
                for ((id, _, inode, _), _) in
                    view.range::<Refs>(&Default::default(), None).flatten()
                {
                    let has = view.get::<Chunks>(&id).expect("tables").unwrap_or_default().class;
                    let attr = view.get::<Inodes>(&inode).expect("tables").unwrap_or_default().attr;
                    let is_in_clone = |attr: &pb::Attr| {
                        let volume = view.get::<Volumes>(&InodeId(attr.volume)).expect("tables");
                        volume.is_some_and(|it| it.descent.is_some())
                    };
                    if attr.is_some_and(|it| it.nlink > 0 && it.class != has && !is_in_clone(&it)) {
                        let last = self.truth.model().last_operations(inode.get());
                        return Err(format!("{inode} has bytes in {id} of class {has}. {last}"));
                    }
                }
                Ok(())
            },
        )
        .await;
    }

    /// O7: each volume with a schedule gets hourly snapshots, and keeps no more than it should.
    pub async fn schedules_are_followed(&self) {
        within(
            "ms until schedules were followed",
            Duration::from_secs(60),
            trace::now_ns(),
            || {
                let history = &self.truth.model().now.history;
                for (volume, schedule) in history.schedules.iter().filter(|(_, it)| it.hourly > 0) {
                    let is_hourly =
                        |it: &&Snapshot| (it.volume, it.period) == (*volume, pb::Period::Hourly);
                    let count = history.snapshots.values().filter(is_hourly).count();
                    // Snapshots of a wrong clock displace no others (invariant B3).
                    let clocks = if history.was_set_back { 2 } else { 1 };
                    if !(1..=schedule.hourly as usize * clocks).contains(&count) {
                        return Err(format!(
                            "volume {volume} has {count} hourly snapshots by {schedule:?}"
                        ));
                    }
                }
                Ok(())
            },
        )
        .await;
    }

    /// O6: when all files and snapshots are removed, the trash expires, and no chunk and no past
    /// row is left.
    pub async fn clear_up(self: &Arc<Stage>) {
        self.insist(upkeep(pb::upkeep_cmd::Kind::KeepMs(0))).await;
        for volume in self.volumes() {
            self.insist(about_history(volume, Kind::Schedule(Default::default()))).await;
            let history = if self.world.options.trash_s > 0 {
                pb::History::Removals
            } else {
                pb::History::Off
            };
            self.insist(about_history(volume, Kind::History(history.into()))).await;
        }
        self.claims.remove_all().await;
        self.audit(Job::RemoveAll).await;
        // The leader may still be taking a snapshot by the old schedule, and waits up to 5 s for
        // the mounts of each.
        tokio::time::sleep(Duration::from_secs(if self.features.has(Feature::Schedules) {
            6
        } else {
            0
        }))
        .await;
        let now = self.truth.model().now.clone();
        for (id, snapshot) in
            now.history.snapshots.iter().filter(|(_, it)| it.period != pb::Period::Automatic)
        {
            let volume = VOLUMES.iter().find(|path| {
                now.tree
                    .find(ROOT, path)
                    .is_some_and(|dir| now.tree.node(dir).volume == snapshot.volume)
            });
            self.truth.model().now.history.doomed.insert(snapshot.name.clone());
            let name = snapshot.name.clone().into();
            let call = about_history(volume.expect("a volume of the run"), Kind::Delete(name));
            // The leader may have deleted it by its schedule, or may hand over just now.
            while self.ask(call.clone()).await.is_err()
                && self.truth.model().now.history.snapshots.contains_key(id)
            {
                mooseng_core::mark!("deletion of a snapshot meets a handover");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        // The trash waits for a clock that was set back (invariant X6).
        if self.world.options.clock.offset_ms_max > 5_000
            || plan::struck().contains_key(&FaultClass::ClockStep)
            || self.hurries
        {
            self.insist(about_history("", Kind::EmptyTrash(true))).await;
        }
        within("ms until all was freed", Duration::from_secs(120), trace::now_ns(), || {
            let view = self.cluster.leader_view(&self.world)?;
            let history = &self.truth.model().now.history;
            let mut chunks = view.range::<Chunks>(&Default::default(), None).flatten();
            // The row of a deleted chunk stays while a server that was lost for good has a replica
            // (invariant A2).
            let chunk = chunks.find(|(_, chunk)| chunk.state() != pb::ChunkState::Deleting);
            let past = view.range::<Past>(&Vec::new(), None).count();
            let removed = history.trash.len();
            match (chunk, past, removed, history.snapshots.len()) {
                (None, 0, 0, 0) => Ok(()),
                left => Err(format!(
                    "a chunk, past rows, names in the trash and snapshots are left: {left:?}"
                )),
            }
        })
        .await;
    }
}

/// Waits for a second in which the leader purges nothing. With the tiny limits it frees ten extents
/// of a file in a second, so no fixed time suffices for all files.
pub async fn purges_pause() {
    for seconds in 0.. {
        let before = stats::get(PURGED);
        tokio::time::sleep(Duration::from_secs(1)).await;
        if stats::get(PURGED) == before {
            return;
        }
        mooseng_core::maybe!(seconds == 30, "purging takes half a minute");
    }
}

struct Audit<'a> {
    visitor: Visitor<'a>,
    may_lack_bytes: bool,
    /// The path and the inode of the last call.
    at: (String, u64),
}

impl Audit<'_> {
    fn unless_lost<T: Default>(&self, step: Step<T>) -> Step<T> {
        match step {
            Err(Trouble::Failed(Errno::EIO)) if self.may_lack_bytes => Ok(T::default()),
            other => other,
        }
    }

    async fn change_and_compare(&mut self, stage: &Stage) -> Step {
        let rng = stage.world.rng("restored files");
        restored_files::change(self.visitor.mount, &stage.truth, rng).await?;

        self.visitor.mount.client.drop_caches();
        self.compare(stage.volumes()).await
    }

    async fn compare(&mut self, volumes: &[&str]) -> Step {
        let now = self.visitor.truth.model().now.clone();
        let paths =
            Vec::from_iter(std::iter::once((String::new(), ROOT)).chain(now.tree.paths(ROOT)));
        let mut left = REMOVED_MAX;
        for (path, ino) in &paths {
            self.at = (path.clone(), *ino);
            let compared = self.visitor.resting(path, *ino, now.tree.node(*ino)).await;
            self.unless_lost(compared)?;
            stats::count("files audited");
            if now.tree.node(*ino).is_dir {
                self.trash(trash_of(path), *ino, &mut left).await?;
            }
        }
        let mut snapshots = Vec::from_iter(&now.history.snapshots);
        snapshots.sort_unstable_by_key(|(id, it)| (it.period, **id));
        for (id, snapshot) in snapshots.into_iter().take(SNAPSHOTS_MAX) {
            let paths = volumes
                .iter()
                .map(|top| self.visitor.paths_in(top, snapshot))
                .find(|paths| !paths.is_empty());
            for (path, ino) in paths.unwrap_or_default() {
                self.at = (path.clone(), ino);
                let compared = self.visitor.in_snapshot((*id, snapshot), &path, ino).await;
                self.unless_lost(compared)?;
            }
        }
        for (path, ino) in
            paths.iter().filter(|(path, ino)| now.tree.node(*ino).is_dir && !path.ends_with("/d"))
        {
            self.sums(path, *ino).await?;
        }
        Ok(())
    }

    /// The trash of a directory, whose path is `listed`, has the removed names and no others. So
    /// has that of each removed directory in it.
    async fn trash(&mut self, listed: String, dir: u64, left: &mut usize) -> Step {
        let truth = self.visitor.truth;
        let mut waiting = vec![(listed, dir)];
        while let Some((listed, dir)) = waiting.pop() {
            self.at = (listed.clone(), dir);
            let mut all = truth.model().now.history.trash.clone();
            all.retain(|_, removed| removed.dir == dir);
            let names = self.visitor.mount.list(&listed).await.unwrap_or_default();
            let is_known = |name: &&String| {
                trash::Entry::parse(name.as_bytes()).is_some_and(|it| all.contains_key(&it.time_ns))
            };
            if let Some(extra) = names.iter().find(|name| !is_known(name)) {
                return Err(Trouble::Wrong(
                    dir,
                    format!("{listed} has {extra}, which has left the trash or was never in it"),
                ));
            }
            // The oldest names are the first to expire, so those that are newer than their
            // directory outlast it.
            for (time_ns, removed) in
                all.iter().take(std::mem::replace(left, left.saturating_sub(all.len())))
            {
                self.at.1 = removed.ino;
                let found = self.visitor.in_trash(&listed, (*time_ns, removed)).await;
                let found = self
                    .unless_lost(found)?
                    .filter(|_| truth.model().now.tree.node(removed.ino).is_dir);
                waiting.extend(found.map(|(path, _)| (path, removed.ino)));
            }
        }
        Ok(())
    }

    /// O22: the sums of a directory become those of the files below it. A file that also has a name
    /// elsewhere counts in only one of its directories (invariant Q4), which may lie outside.
    async fn sums(&mut self, path: &str, dir: u64) -> Step {
        self.at = (path.to_owned(), dir);
        let tree = self.visitor.truth.model().now.tree.clone();
        let below: BTreeSet<u64> = tree.paths(dir).into_iter().map(|(_, ino)| ino).collect();
        let inside = format!("{path}/");
        let outside = tree.paths(ROOT).into_iter().filter(|(name, _)| !name.starts_with(&inside));
        let outside: BTreeSet<u64> = outside.map(|(_, ino)| ino).collect();
        // The stored bytes and the inodes that are possible.
        let mut right = BTreeSet::from([(0, 1)]);
        for ino in &below {
            let stored = tree.node(*ino).content.stored();
            let counted = right.iter().map(|(bytes, inodes)| (bytes + stored, inodes + 1));
            let counted: BTreeSet<(u64, u64)> = counted.collect();
            right = if outside.contains(ino) { &right | &counted } else { counted };
        }
        let mount = &*self.visitor.mount;
        let mut found = bytes::Bytes::new();
        for _ in 0..30 {
            found = mount.client.computed_xattr(mount.find(path).await?, SUMS.as_bytes()).await?;
            let is_found = |(bytes, inodes): &(u64, u64)| {
                found.ends_with(format!(" {bytes} {inodes}").as_bytes())
            };
            if right.iter().any(is_found) {
                mooseng_core::maybe!(
                    !right.last().is_some_and(is_found),
                    "file counts at a name elsewhere"
                );
                return Ok(());
            }
            purges_pause().await;
        }
        Err(Trouble::Wrong(
            dir,
            format!(
                "{path:?} has the sums {found:?}, where the stored bytes and inodes {right:?} are right"
            ),
        ))
    }

    async fn remove_all(&mut self) -> Step {
        let tree = self.visitor.truth.model().now.tree.clone();
        for (path, ino) in
            tree.paths(ROOT).into_iter().rev().filter(|(_, ino)| !tree.volumes.contains_key(ino))
        {
            self.at = (path.clone(), ino);
            self.visitor.mount.remove(&path, tree.node(ino).is_dir).await?;
        }
        Ok(self.visitor.mount.client.sync_all().await.map_err(|lost| lost.errno)?)
    }
}
