//! Starts masters with `--alone`, or from a backup. The masters of the new epoch have another
//! history than the old ones, so they have oracles of their own.

use crate::oracles::Appliers;
use crate::world::World;
use mooseng_core::limits::Limits;
use mooseng_core::seam::{Disk, Mutex};
use mooseng_master::{AloneError, MasterConfig, RestoreError, RestorePlan, Restored};
use mooseng_namespace::backup::Backup;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The key for the setting `survivor`, or the refusal.
type Outcome = Result<Option<String>, AloneError>;
/// The regions that are named as lost, and where the outcome goes.
type Order = (Vec<String>, oneshot::Sender<Outcome>);

/// A backup to restore, and where the outcome goes.
type Restore = (Arc<Backup>, RestorePlan, oneshot::Sender<Result<Restored, RestoreError>>);

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Survivors {
    /// By the machine whose next start has the flag.
    orders: Arc<Mutex<BTreeMap<String, Order>>>,
    /// By the machine that restores before its next start.
    restores: Arc<Mutex<BTreeMap<String, Restore>>>,
    /// The machines of the new epoch.
    machines: Arc<Mutex<BTreeSet<String>>>,
    appliers: Arc<Mutex<Appliers>>,
}

impl Survivors {
    /// Restarts a master with `--alone`. After a refusal it starts without the flag.
    pub async fn go_alone(&self, world: &World, name: &str, lost: &[&str]) -> Outcome {
        let (done, outcome) = oneshot::channel();
        let lost = lost.iter().map(|region| (*region).to_owned()).collect();
        world.kill(name);
        self.orders.lock().insert(name.to_owned(), (lost, done));
        world.restart(name).await;
        outcome.await.expect("no fault strikes the machine")
    }

    /// Makes the checks of `mooseng restore` on a machine that runs.
    pub async fn vet_restore(
        &self,
        world: &World,
        name: &str,
        backup: Arc<Backup>,
        plan: RestorePlan,
    ) -> Result<(), RestoreError> {
        let limits = world.limits();
        let vetted = world.run_on(name, async move {
            mooseng_master::vet_restore(&backup, &plan, &limits).await
        });
        vetted.await.expect("no fault strikes the machine")
    }

    /// Restores a backup on the empty disk of a master that is off, and starts the master.
    /// `appliers` watch the new epoch.
    pub async fn restore(
        &self,
        world: &World,
        name: &str,
        backup: Arc<Backup>,
        plan: RestorePlan,
        appliers: Appliers,
    ) -> Result<Restored, RestoreError> {
        self.vet_restore(world, "s1", backup.clone(), plan.clone()).await?;
        let (done, outcome) = oneshot::channel();
        self.restores.lock().insert(name.to_owned(), (backup, plan, done));
        *self.appliers.lock() = appliers;
        self.add(name);
        world.restart(name).await;
        outcome.await.expect("no fault strikes the machine")
    }

    /// Restores a backup, if one waits for this start.
    pub(super) fn obey_restore(&self, name: &str, disk: &Arc<dyn Disk>, limits: &Limits) {
        let Some((backup, plan, done)) = self.restores.lock().remove(name) else { return };
        let _ = done.send(mooseng_master::restore(&backup, disk, &plan, limits));
    }

    /// The master of this machine belongs to the new epoch from now on.
    pub fn add(&self, name: &str) {
        self.machines.lock().insert(name.to_owned());
    }

    /// The oracles of a master of the new epoch.
    pub(super) fn appliers(&self, name: &str) -> Option<Appliers> {
        self.machines.lock().contains(name).then(|| self.appliers.lock().clone())
    }

    /// Does what the flag does, if this start has it.
    pub(super) async fn obey(&self, name: &str, config: &MasterConfig, disk: &Arc<dyn Disk>) {
        let Some((lost, done)) = self.orders.lock().remove(name) else { return };
        let outcome = mooseng_master::go_alone(config, disk, &lost).await;
        if outcome.is_ok() {
            self.add(name);
        }
        let _ = done.send(outcome);
    }
}
