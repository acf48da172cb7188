//! The administrator of a simulated cluster that has an identity.

use super::full::Cluster;
use crate::stats;
use crate::world::World;
use crate::world::newcomers::Identified;
use mooseng_core::pb::{self, access_request::Kind, admin_call::Call};
use mooseng_core::seam;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Pause between two looks at the cluster, and before a command is repeated.
const PAUSE: Duration = Duration::from_millis(50);

/// Clones share their state.
#[derive(Clone)]
pub struct Administrator {
    world: Arc<World>,
    cluster: Cluster,
    /// Whether each master that joins gets its vote.
    pub gives_votes: Arc<AtomicBool>,
}

impl Administrator {
    /// Makes the processes of the run ask for credentials, and admits each one that prints a code.
    /// Call this before the cluster is added to the world.
    pub fn of(world: &Arc<World>, cluster: &Cluster, identified: Identified) -> Administrator {
        world.newcomers.identified.set(identified).expect("a run has one administrator");
        let new = Administrator {
            world: world.clone(),
            cluster: cluster.clone(),
            gives_votes: Arc::new(true.into()),
        };
        seam::spawn(new.clone().admit());
        seam::spawn(new.clone().give_votes());
        new
    }

    /// Runs a command once. After an error it may have taken effect.
    pub async fn attempt(&self, kind: Kind) -> Result<pb::AccessReply, String> {
        let (name, admin) = self.cluster.admin(&self.world).ok_or("no master leads")?;
        let answer = self.world.run_on(&name, async move { admin.manage(kind).await }).await;
        answer.ok_or("the leader ended")?.map_err(|status| status.message().to_owned())
    }

    /// Repeats a command until it has taken effect.
    pub async fn run(&self, kind: Kind) -> pb::AccessReply {
        loop {
            match self.attempt(kind.clone()).await {
                Ok(reply) => return reply,
                Err(why)
                    if matches!(kind, Kind::RemoveExport(_))
                        && why.contains("there is no export") =>
                {
                    return pb::AccessReply::default();
                }
                Err(why) => {
                    crate::trace::line("world", &format!("the administrator tries again: {why}"))
                }
            }
            tokio::time::sleep(PAUSE * 2).await;
        }
    }

    async fn admit(self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            let codes = self.world.newcomers.codes.lock().clone();
            for code in codes.into_values() {
                let request =
                    pb::AdmitRequest { code: code.clone(), confirmed: true, like: String::new() };
                if let Ok(Ok(_)) =
                    tokio::time::timeout(PAUSE * 10, self.attempt(Kind::Admit(request))).await
                {
                    stats::count("processes admitted");
                    self.world.newcomers.codes.lock().retain(|_, waiting| *waiting != code);
                }
            }
        }
    }

    async fn give_votes(self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            let Some((name, admin)) = self.cluster.admin(&self.world) else { continue };
            let members =
                self.cluster.get(&name).map(|leader| leader.members()).unwrap_or_default();
            for learner in members
                .into_iter()
                .filter(|member| !member.voter && self.gives_votes.load(Ordering::Relaxed))
            {
                let admin = admin.clone();
                let call = Call::AddMaster(pb::AddMasterRequest { address: learner.address });
                let adding =
                    async move { _ = tokio::time::timeout(PAUSE * 10, admin.change(call)).await };
                self.world.run_on(&name, adding).await;
            }
        }
    }
}
