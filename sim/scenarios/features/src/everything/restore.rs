//! A backup is made while faults strike. At the end all masters lose their directories, and the
//! backup is restored.

use super::audit::Job;
use super::features::Feature;
use super::{Stage, calls};
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call};
use mooseng_core::seam::{Disk, OpenMode};
use mooseng_master::RestorePlan;
use mooseng_namespace::backup::{self, Backup};
use mooseng_namespace::tables::Servers;
use mooseng_sim_servers::disks::moved_disks;
use mooseng_sim_world::cluster::is_chunkserver;
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::Appliers;
use mooseng_sim_world::oracles::liveness::LEADER;
use mooseng_sim_world::oracles::truth::{Moment, may_lack_room};
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// A backup, and the model at its index.
pub type Saved = (Arc<Backup>, Moment);

impl Stage {
    /// Makes a few backups into a directory, as the timer does, and returns the last one.
    ///
    /// O5: whatever fails, the directory has the last whole backups after a power loss, and the
    /// files of others.
    pub async fn back_up(self: Arc<Stage>) -> Saved {
        let mut rng = self.world.rng("backup");
        let machine = SimDisk::new("backups", DISK_BYTES, self.world.options.seed);
        let disk = machine.handle(0);
        let last = rng.range(1, 3) as usize;
        let rounds = rng.range(1, 3);
        let foreign = backup::file_name(&pb::BackupHead::default());
        disk.open(&foreign, OpenMode::Create).and_then(|_| disk.sync_dir("")).expect("room");
        let mut right = BTreeSet::from([foreign.clone()]);
        let mut saved = None;
        for _ in 0..rounds {
            sleep(Duration::from_millis(
                self.world.options.chaos_ms * rng.range(3, 9) / 10 / rounds,
            ))
            .await;
            let (head, moment) = loop {
                self.truth.model().keep();
                let made = self.try_backup(&disk).await;
                self.truth.model().kept = None;
                match made {
                    Some(made) => break made,
                    None => sleep(Duration::from_millis(300)).await,
                }
            };
            machine.power_loss();
            backup::prune(&head, &*disk, last)
                .and_then(|()| Ok(disk.sync_dir("")?))
                .expect("the disk works");
            let name = backup::file_name(&head);
            right.insert(name.clone());
            let older = Vec::from_iter(
                right.range(..=name.clone()).rev().filter(|it| **it != foreign).skip(last).cloned(),
            );
            right.retain(|it| !older.contains(it));
            let mut found = disk.list("").expect("the disk works");
            found.retain(|it| !it.ends_with(".part"));
            if !found.iter().eq(&right) {
                violation(
                    Oracle::RaftSafety,
                    format!("the directory of backups has {found:?}, where {right:?} are right"),
                );
            }
            saved = Some((name, moment));
        }
        let (name, moment) = saved.expect("at least one round");
        let backup = Backup::open(disk.open(&name, OpenMode::Read).expect("it is listed"), None);
        (
            Arc::new(
                backup.unwrap_or_else(|error| violation(Oracle::RaftSafety, error.to_string())),
            ),
            moment,
        )
    }

    async fn try_backup(&self, disk: &Arc<dyn Disk>) -> Option<(pb::BackupHead, Moment)> {
        let ask = |request| async move {
            let Answer::Piece(piece) = self.ask(Call::Backup(request)).await? else {
                unreachable!()
            };
            Ok::<_, String>(piece)
        };
        let first = ask(Default::default()).await.ok()?;
        let head = first.head.clone()?;
        let kept = self.truth.model().kept.take()?;
        let moment = kept.range(..=head.index).next_back()?.1.clone();
        let written = backup::write((disk.clone(), &backup::file_name(&head)), None, first, ask)
            .await
            .ok()?;
        written.unwrap_or_else(|error| violation(Oracle::RaftSafety, error.to_string()));
        Some((head, moment))
    }

    /// O23: the restored cluster has the files, snapshots, trash and quotas of the backup's moment.
    pub async fn restore(self: &Arc<Stage>, (backup, moment): Saved) {
        let world = &self.world;
        let cluster = &self.cluster;
        let masters = self.world.names(Role::Master);
        let servers = self.servers().await;
        masters.iter().chain(&world.names(Role::Client)).for_each(|name| world.power_loss(name));
        // The oracles of the log know only the old history.
        world.frames.forget_watchers();
        world.frames.watch(self.truth.clone());
        self.truth.model().go_back(moment);
        let appliers = Appliers::default();
        appliers.add(Arc::new(self.truth.clone()));
        world.empty_disk("m1", world.options.seed);
        let restored =
            cluster.survivors.restore(world, "m1", backup, RestorePlan::default(), appliers).await;
        let restored =
            restored.unwrap_or_else(|error| violation(Oracle::Availability, error.to_string()));
        *world.newcomers.survivor.lock() = restored.survivor.unwrap_or_default();
        let lost = self.restart_servers(&servers).await;
        let unreadable = self.finish_restore(lost).await;
        if !unreadable.is_empty() && !may_lack_room() {
            violation(
                Oracle::History,
                format!("a backup within the delay of freeing has lost {unreadable:?}"),
            );
        }
        self.audit(if unreadable.is_empty() { Job::Compare } else { Job::CompareDamaged }).await;
        Feature::Backups.took_effect();
        // The backup may be from the time of a drain.
        calls::cancel_drains(self).await;
        for name in &masters[1..] {
            world.empty_disk(name, world.options.seed);
            cluster.survivors.add(name);
            world.restart(name).await;
        }
        if !unreadable.is_empty() {
            return;
        }

        cluster.converge(world).await;
        self.audit(Job::ChangeAndCompare).await;
        if self.features.has(Feature::ScatteredRot) {
            self.scatter_rot().await;
        }
    }

    /// The leader's rows of the chunkservers. Without any fault it may hand over to another region
    /// or a better clock.
    pub async fn servers(&self) -> Vec<(ServerId, pb::ServerRow)> {
        if self.cluster.leader(&self.world).is_none() {
            mooseng_core::mark!("administrator meets a handover");
            self.cluster.has_quorum(&self.world, LEADER).await;
        }
        self.cluster.calm_view(&self.world).range::<Servers>(&ServerId(0), None).flatten().collect()
    }

    /// Starts each chunkserver anew. Of these `servers`, those that have joined or got another key
    /// after the backup bring their disks as new ones. Returns the servers of the backup that will
    /// not report.
    async fn restart_servers(&self, servers: &[(ServerId, pb::ServerRow)]) -> Vec<u64> {
        let world = &self.world;
        let cluster = &self.cluster;
        cluster.has_quorum(world, Duration::from_secs(10)).await;
        let mut known = self.servers().await;
        for (number, name) in (1..).zip(world.names(Role::Chunkserver)) {
            world.kill(&name);
            let runs_here = |row: &pb::ServerRow| {
                is_chunkserver(&row.address, number) && row.state() == pb::ServerState::Active
            };
            let (id, row) =
                servers.iter().find(|(_, row)| runs_here(row)).expect("the cluster has converged");
            match known.iter().position(|(old_id, old)| old_id == id && old.key == row.key) {
                Some(at) => _ = known.remove(at),
                None => moved_disks::prepare(world, &name, &[]),
            }
            world.restart(&name).await;
        }
        known.iter().map(|(id, _)| id.get()).collect()
    }

    /// Returns the paths that have lost bytes.
    async fn finish_restore(&self, lost: Vec<u64>) -> Vec<bytes::Bytes> {
        let mut why = String::new();
        let mut confirmed = false;
        for seconds in 0..90 {
            sleep(Duration::from_secs(1)).await;
            let request = pb::FinishRestoreRequest { lost: lost.clone(), confirmed };
            match self.ask(Call::FinishRestore(request)).await {
                Ok(Answer::Finished(reply)) => {
                    let unreadable = reply.files.unwrap_or_default().unreadable;
                    if confirmed {
                        return unreadable;
                    }
                    // The disks of the lost servers may not have been reported by their new ones
                    // yet.
                    confirmed = unreadable.is_empty() || seconds >= 30;
                }
                other => why = format!("{other:?}"),
            }
        }
        stuck(Oracle::Availability, format!("the restore cannot be finished: {why}"))
    }
}
