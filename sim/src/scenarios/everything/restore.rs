//! A backup is made while faults strike. At the end all masters lose their directories, and the backup is restored.

use super::Stage;
use super::audit::Job;
use super::features::Feature;
use crate::cluster::full::set_state;
use crate::cluster::is_chunkserver;
use crate::disk::{DISK_BYTES, SimDisk};
use crate::failure::{stuck, violation};
use crate::oracles::Appliers;
use crate::oracles::truth::{Moment, may_lack_room};
use crate::scenarios::disks::moved_disks;
use crate::world::Role;
use mooseng::backup::{Backup, Writer};
use mooseng::ids::ServerId;
use mooseng::master::RestorePlan;
use mooseng::namespace::tables::Servers;
use mooseng::pb::{self, admin_answer::Answer, admin_call::Call};
use mooseng::seam::OpenMode;
use mooseng::tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// A backup, and the model at its index.
pub type Saved = (Arc<Backup>, Moment);

impl Stage {
    /// Tries to make a backup until one is whole.
    pub async fn back_up(self: Arc<Stage>) -> Saved {
        sleep(Duration::from_millis(
            self.world.options.chaos_ms * self.world.rng("backup").range(3, 9) / 10,
        ))
        .await;
        loop {
            self.truth.model().keep();
            let saved = self.try_backup().await;
            self.truth.model().kept = None;
            match saved {
                Some(saved) => return saved,
                None => sleep(Duration::from_millis(300)).await,
            }
        }
    }

    async fn try_backup(&self) -> Option<Saved> {
        let disk = SimDisk::new("backups", DISK_BYTES, 0).handle(0);
        let (mut writer, mut request) =
            (Writer::create(disk.clone(), "b").expect("room"), pb::BackupRequest::default());
        let mut moment = None;
        while request.backup == 0 || !request.after.is_empty() {
            let Ok(Answer::Piece(piece)) = self.ask(Call::Backup(request)).await else {
                return None;
            };
            if let Some(head) = &piece.head {
                let kept = self.truth.model().kept.take()?;
                moment = Some(kept.range(..=head.index).next_back()?.1.clone());
            }
            writer.add(&piece).expect("whole rows");
            request = pb::BackupRequest { backup: piece.backup, after: piece.last_key };
        }
        writer.finish("b").unwrap_or_else(|error| violation("O5", error.to_string()));
        let backup = Backup::open(disk.open("b", OpenMode::Read).expect("it was written"))
            .expect("a backup");
        Some((Arc::new(backup), moment?))
    }

    /// O23: the restored cluster has the files, snapshots, trash and quotas of the backup's moment.
    pub async fn restore(self: &Arc<Stage>, (backup, moment): Saved) {
        let (world, cluster, masters) =
            (&self.world, &self.cluster, self.world.names(Role::Master));
        let servers = cluster
            .calm_view(world)
            .range::<Servers>(&ServerId(0), None)
            .flatten()
            .collect::<Vec<_>>();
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
        let restored = restored.unwrap_or_else(|error| violation("O7", error.to_string()));
        *world.newcomers.survivor.lock() = restored.survivor.unwrap_or_default();
        let lost = self.restart_servers(&servers).await;
        let unreadable = self.finish_restore(lost).await;
        if !unreadable.is_empty() && !may_lack_room() {
            violation(
                "O23",
                format!("a backup within the delay of freeing has lost {unreadable:?}"),
            );
        }
        self.audit(if unreadable.is_empty() { Job::Compare } else { Job::CompareDamaged }).await;
        Feature::Backups.took_effect();
        // The backup may be from the time of a drain.
        for (id, row) in cluster.calm_view(world).range::<Servers>(&ServerId(0), None).flatten() {
            if let Some(leader) =
                cluster.leader(world).filter(|_| row.state() == pb::ServerState::Draining)
            {
                set_state(&leader, id, pb::ServerState::Active).await;
            }
        }
        for name in &masters[1..] {
            world.empty_disk(name, world.options.seed);
            cluster.survivors.add(name);
            world.restart(name).await;
        }
    }

    /// Starts each chunkserver anew. Of these `servers`, those that have joined or got another key after the backup bring their
    /// disks as new ones. Returns the servers of the backup that will not report.
    async fn restart_servers(&self, servers: &[(ServerId, pb::ServerRow)]) -> Vec<u64> {
        let (world, cluster) = (&self.world, &self.cluster);
        cluster.has_quorum(world, Duration::from_secs(10)).await;
        let mut known =
            Vec::from_iter(cluster.calm_view(world).range::<Servers>(&ServerId(0), None).flatten());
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
        for _ in 0..60 {
            sleep(Duration::from_secs(1)).await;
            let lost = lost.clone();
            match self
                .ask(Call::FinishRestore(pb::FinishRestoreRequest { lost, confirmed: true }))
                .await
            {
                Ok(Answer::Finished(reply)) => return reply.files.unwrap_or_default().unreadable,
                other => why = format!("{other:?}"),
            }
        }
        stuck("O7", format!("the restore cannot be finished: {why}"))
    }
}
