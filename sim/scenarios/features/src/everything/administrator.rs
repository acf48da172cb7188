//! The administrator sets the features up, and uses them while faults strike.

use super::features::Feature;
use super::{Stage, VOLUMES, export_of};
use mooseng_core::pb::{
    self, access_request, admin_answer::Answer, admin_call::Call, snapshot_cmd::Kind,
};
use mooseng_namespace::DEFAULT_CLASS;
use mooseng_sim_servers::disks::moved_disks;
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_world::oracles::truth::{ROOT, Snapshot};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::damage::victims;
use mooseng_sim_world::world::regions::REGIONS;
use mooseng_sim_world::world::{Power, Role};
use mooseng_sim_world::{stats, trace};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The most snapshots that the administrator keeps.
const SNAPSHOTS_MAX: usize = 4;
/// A call that takes longer has met a leader that is cut off or stopped.
const CALL_TIME: Duration = Duration::from_secs(8);

pub fn upkeep(kind: pb::upkeep_cmd::Kind) -> Call {
    Call::SetUpkeep(pb::UpkeepCmd { kind: Some(kind) })
}

impl Stage {
    /// Makes a call once. After an error it may have taken effect.
    pub async fn ask(&self, call: Call) -> Result<Answer, String> {
        if let Some(console) = &self.console {
            return console.ask(call).await;
        }
        let asked = tokio::time::timeout(CALL_TIME, self.cluster.ask(&self.world, call)).await;
        asked.map_err(|_| "the leader is silent".to_owned())?
    }

    /// Repeats a call until it succeeds.
    pub async fn insist(&self, call: Call) {
        while let Err(why) = self.ask(call.clone()).await {
            trace::line("world", &format!("the administrator tries again: {why}"));
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// The same for a call about volumes and exports.
    pub async fn manage(&self, kind: access_request::Kind) {
        loop {
            if let Some(console) = &self.console {
                let request = pb::AccessRequest { kind: Some(kind.clone()) };
                match console.ask(Call::Access(request)).await {
                    Err(why) if !why.contains("exists") => {
                        trace::line("world", &format!("the administrator tries again: {why}"))
                    }
                    _ => return,
                }
            } else if let Some((name, admin)) = self.cluster.admin(&self.world) {
                let kind = kind.clone();
                match self.world.run_on(&name, async move { admin.manage(kind).await }).await {
                    Some(Ok(_)) => return,
                    Some(Err(why)) if why.message().contains("exists") => return,
                    other => {
                        trace::line("world", &format!("the administrator tries again: {other:?}"))
                    }
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// The paths of the run's volumes.
    pub fn volumes(&self) -> &'static [&'static str] {
        if self.features.has(Feature::Volumes) { &VOLUMES } else { &VOLUMES[..1] }
    }

    /// Makes volumes, exports and classes, and chooses quotas and histories.
    pub async fn set_up(&self) {
        let has = |feature| self.features.has(feature);
        let mut rng = self.world.rng("set-up");
        for volume in self.volumes() {
            let path = bytes::Bytes::from(*volume);
            if !volume.is_empty() {
                self.manage(access_request::Kind::CreateVolume(pb::CreateVolumeRequest {
                    path: path.clone(),
                    ..Default::default()
                }))
                .await;
            }
            if has(Feature::Exports) {
                let export = Some(pb::ExportRow { name: export_of(volume), ..Default::default() });
                self.manage(access_request::Kind::CreateExport(pb::CreateExportRequest {
                    export,
                    path,
                    ..Default::default()
                }))
                .await;
            }
            if has(Feature::Trash) {
                let own =
                    *rng.pick(&[pb::History::Unspecified, pb::History::Removals, pb::History::Off]);
                let usual = if volume.is_empty() { pb::History::Removals } else { own };
                let history = if has(Feature::Schedules) && rng.chance(1, 2) {
                    pb::History::All
                } else {
                    usual
                };
                self.insist(about_history(volume, Kind::History(history.into()))).await;
            }
            if has(Feature::Schedules) && rng.chance(1, 2) {
                let schedule =
                    pb::ScheduleRow { hourly: rng.range(1, 3) as u32, ..Default::default() };
                self.insist(about_history(volume, Kind::Schedule(schedule))).await;
            }
            if has(Feature::Quotas) && rng.chance(2, 3) {
                self.insist(draw_quota(volume, &mut rng, has(Feature::OwnerQuotas))).await;
            }
        }
        if has(Feature::Conversions) {
            let name = "other".to_owned();
            let layout = Some(self.other_layout());
            self.insist(Call::CreateClass(pb::CreateClassRequest {
                name,
                layout,
                ..Default::default()
            }))
            .await;
        }
        if has(Feature::Conversions) || has(Feature::Tiers) {
            self.insist(self.default_class(None)).await;
        }
        if has(Feature::Backups) {
            self.insist(upkeep(pb::upkeep_cmd::Kind::KeepMs(365 * 86_400_000))).await;
        }
        self.truth.model().is_in_use = true;
    }

    /// It survives the same losses as the run's own layout, for which the faults have their budget.
    fn other_layout(&self) -> pb::Layout {
        let options = &self.world.options;
        pb::Layout { data: if options.data == 1 { 2 } else { 1 }, parity: options.parity }
    }

    fn default_class(&self, policy: Option<pb::Policy>) -> Call {
        let options = &self.world.options;
        let mut rng = self.world.rng("aging");
        let ages = self.features.has(Feature::Conversions) && rng.chance(1, 2);
        let after = ages
            .then(|| pb::Aging { ms: rng.range(500, 6_000), layout: Some(self.other_layout()) });
        let layout = Some(pb::Layout { data: options.data, parity: options.parity });
        let tiers = options.tiered.then(|| pb::Tiers {
            kind: "ssd".into(),
            later_kind: "hdd".into(),
            strict: false,
        });
        Call::CreateClass(pb::CreateClassRequest {
            name: DEFAULT_CLASS.to_owned(),
            layout,
            after: after.or(tiers.as_ref().map(|_| pb::Aging { ms: 4_000, layout })),
            policy,
            tiers,
        })
    }

    /// Gives commands until the faults end.
    pub async fn administer(self: Arc<Stage>) {
        let has = |feature| self.features.has(feature);
        let mut taken = Vec::new();
        let mut has_moved = false;
        for number in 1.. {
            let mut rng = self.world.rng(&format!("command {number}"));
            sleep(Duration::from_millis(rng.range(100, 1_200))).await;
            let volume = *rng.pick(self.volumes());
            match rng.below(20) {
                _ if self.world.frames.is_quiet() => return,
                0..7 if has(Feature::Snapshots) && taken.len() < SNAPSHOTS_MAX => {
                    let name = format!("s{number}");
                    self.take_snapshot(volume, &name).await;
                    taken.push((volume, name));
                }
                0..10 if !taken.is_empty() => {
                    let (volume, name) = taken.remove(rng.index(taken.len()));
                    self.delete_snapshot(volume, name).await;
                }
                10 if has(Feature::Quotas) => {
                    _ = self.ask(draw_quota(volume, &mut rng, has(Feature::OwnerQuotas))).await
                }
                11 if has(Feature::Trash) && rng.chance(1, 4) => {
                    _ = self.ask(about_history("", Kind::EmptyTrash(true))).await
                }
                12..15 if has(Feature::Regions) => self.change_policy(&mut rng).await,
                15 | 16 if has(Feature::MovedDisks) && !has_moved => {
                    has_moved = self.swap_disks(&mut rng).await
                }
                17 | 18 if has(Feature::Rebalancing) => {
                    // Another program takes a fifth of a disk.
                    self.world.disks("s1")[0]
                        .leave_free(mooseng_sim_world::disk::DISK_BYTES / 5 * 4, "");
                }
                19 if rng.chance(1, 2) && plan::strikes(FaultClass::OutOfFiles) => {
                    let name = rng.pick(&self.world.names(Role::Chunkserver)).clone();
                    trace::say(trace::Kind::Disk, &name, "has no descriptor left, once");
                    self.world.disks(&name)[0].set_faults(|faults| faults.next_emfile = 1);
                }
                _ => {}
            }
        }
    }

    /// Raises all quotas so far that they refuse nothing more.
    pub async fn lift_quotas(&self) {
        let (bytes, inodes) = (Some(1 << 30), Some(100_000));
        for volume in self.volumes() {
            let request = pb::QuotaRequest { path: (*volume).into(), ..Default::default() };
            self.insist(Call::Quota(pb::QuotaRequest { bytes, inodes, ..request.clone() })).await;

            let owners = pb::Owner::default().both();
            for who in owners.into_iter().filter(|_| self.features.has(Feature::OwnerQuotas)) {
                let owner = Some(pb::OwnerLimit { who: who.0, bytes, inodes });
                self.insist(Call::Quota(pb::QuotaRequest { owner, ..request.clone() })).await;
            }
        }
    }

    /// Takes a snapshot. Returns it with the hosts whose latest changes it may lack, or `None` if
    /// the command has failed.
    pub async fn take_snapshot(&self, volume: &str, name: &str) -> Option<(Snapshot, Vec<String>)> {
        let nonce = self.world.rng(&format!("nonce of {name}")).u64();
        let new = pb::SnapshotRow { name: name.to_owned().into(), nonce, ..Default::default() };
        let Ok(Answer::Snapshots(reply)) = self.ask(about_history(volume, Kind::Take(new))).await
        else {
            return None;
        };

        let model = self.truth.model();
        let snapshot = model.now.history.snapshots.values().find(|it| it.name == name);
        let snapshot = snapshot
            .unwrap_or_else(|| model.wrong(ROOT, &format!("the log lacks the snapshot {name}")));
        Some((snapshot.clone(), reply.silent))
    }

    /// Asks once for the deletion of a snapshot.
    pub async fn delete_snapshot(&self, volume: &str, name: String) {
        self.truth.model().now.history.doomed.insert(name.clone());
        let _ = self.ask(about_history(volume, Kind::Delete(name.into()))).await;
    }

    /// Waits until a machine with new disks can have become a chunkserver. Its region may have no
    /// server left for a copy that was lost with the old disks, so the class gets no more copies.
    pub async fn after_lost_disk(&self) {
        sleep(self.world.limits().server_dead + mooseng_chunkserver::REFUSED_PAUSE).await;
        if self.features.has(Feature::Regions) {
            self.insist(self.default_class(Some(pb::Policy::default()))).await;
        }
    }

    /// The drain of a region's last chunkserver waits for as long as the class wants copies there.
    pub async fn let_last_server_go(&self) {
        if !self.features.has(Feature::Regions) {
            return;
        }
        let all = self.servers().await;
        let regions = |state| {
            let rows = all.iter().filter(|(_, row)| row.state() == state);
            BTreeSet::from_iter(rows.map(|(_, row)| pb::region_of(&row.labels)))
        };
        if !regions(pb::ServerState::Draining).is_subset(&regions(pb::ServerState::Active)) {
            mooseng_core::mark!("last chunkserver of a region drained");
            self.insist(self.default_class(Some(pb::Policy::default()))).await;
        }
    }

    async fn change_policy(&self, rng: &mut Rng) {
        let home = REGIONS.get(rng.index(REGIONS.len() + 1)).unwrap_or(&"");
        let copies = REGIONS
            .iter()
            .filter(|region| *region != home && rng.chance(1, 2))
            .map(|it| (*it).to_owned())
            .collect();
        let policy =
            pb::Policy { home: (*home).to_owned(), survive_region: rng.chance(1, 2), copies };
        if self.ask(self.default_class(Some(policy))).await.is_ok() {
            stats::count("policies changed");
        }
    }

    /// Two chunkservers swap their second disks. Each may have two shards of a chunk then, so
    /// neither may be one that loses data. Returns whether there were two such servers.
    async fn swap_disks(&self, rng: &mut Rng) -> bool {
        let world = &self.world;
        let victims = victims(&self.world);
        let is_sound = |name: &String| {
            let works = world
                .disks(name)
                .iter()
                .all(|disk| disk.faults() == Default::default() && !disk.will_die());
            works
                && !victims.contains(name)
                && world.power(name) == Power::Up
                && world.runs(name)
                && !world.has_failing_disk(name)
        };
        let mut servers =
            Vec::from_iter(world.names(Role::Chunkserver).into_iter().filter(is_sound));
        rng.shuffle(&mut servers);
        let [one, other, ..] = &servers[..] else { return false };
        let machines = [one, other];
        machines.iter().for_each(|name| world.kill(name));
        let before = machines.map(|name| moved_disks::ids(world, name));
        let disks = [other, one].map(|name| world.disks(name)[1].duplicate(rng.u64()));
        for ((name, disk), before) in machines.into_iter().zip(disks).zip(before) {
            world.replace_disk(name, 1, disk);
            moved_disks::prepare(world, name, &before);
        }
        for name in machines {
            world.restart(name).await;
        }
        true
    }

    /// Lets the minutes and hours of automatic and scheduled snapshots pass, by setting all clocks
    /// ahead.
    pub async fn hurry_clocks(self: Arc<Stage>) {
        let mut rng = self.world.rng("hurry");
        while !self.world.frames.is_quiet() {
            let by_ms = *rng.pick(&[60_000, 60_000, 900_000, 3_600_000]);
            self.world.all_names().iter().for_each(|name| self.world.step_clock(name, by_ms));
            sleep(Duration::from_secs(4)).await;
        }
    }
}

fn draw_quota(volume: &str, rng: &mut Rng, has_owners: bool) -> Call {
    let (bytes, inodes) =
        *rng.pick(&[(300_000, 0), (700_000, 0), (0, 14), (500_000, 24), (50_000_000, 1_000)]);
    let bytes = Some(bytes);
    let inodes = Some(inodes);
    let request = pb::QuotaRequest { path: volume.to_owned().into(), ..Default::default() };
    Call::Quota(match has_owners && rng.chance(2, 3) {
        true => pb::QuotaRequest {
            owner: Some(pb::OwnerLimit {
                who: rng.pick(&pb::Owner::default().both()).0,
                bytes,
                inodes,
            }),
            ..request
        },
        false => pb::QuotaRequest { bytes, inodes, ..request },
    })
}
