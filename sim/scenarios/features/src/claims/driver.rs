//! A program with the manager's credential. It changes only the volumes of its machine, but clones
//! those of the other one too.

use super::{Claim, Claims, FOREIGN, TOP, about_volume, export, pod};
use mooseng_client::ClientConfig;
use mooseng_core::pb::{
    self, Credential, VolumeStage, admin_answer::Answer, admin_call::Call, snapshot_cmd,
    volume_request::Kind,
};
use mooseng_core::posix::trash;
use mooseng_core::trust::Trust;
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::NodeContext;
use mooseng_sim_world::{stats, trace};
use mooseng_wire::{Identity, Pool, Role, calls};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(super) const DEADLINE: Duration = Duration::from_secs(1);
/// The leader may work so long on a call whose caller has left, because it waits for mounts.
const UNSURE_NS: u64 = 6_000_000_000;
/// A driver has at most so many volumes in use.
const CLAIMS_MAX: usize = 3;

pub(super) struct Driver {
    pub claims: Arc<Claims>,
    pub context: NodeContext,
    pub config: ClientConfig,
    pool: Arc<Pool>,
}

pub(super) async fn run(claims: Arc<Claims>, context: NodeContext, config: ClientConfig) {
    let driver = Driver::new(claims, context, config);
    let Driver { claims, context, .. } = &driver;
    for number in (0..).take_while(|_| !claims.stops.load(Relaxed)) {
        let name = format!("{}-{}-{number}", context.name, context.incarnation);
        let mut rng = claims.world.rng(&name);
        tokio::time::sleep(Duration::from_millis(*rng.pick(&[1, 30, 300]))).await;
        if !context.skips() {
            driver.step(&name, &mut rng).await;
        }
    }
    claims.stopped.lock().insert(context.name.clone());
    // The supervisor would restart a process that ends.
    std::future::pending().await
}

/// A pod reads each volume.
pub(super) async fn audit(claims: Arc<Claims>, context: NodeContext, config: ClientConfig) {
    let driver = Driver::new(claims, context, config);
    // A late call of a driver may still remove one.
    let is_ready = |volume| {
        driver
            .claims
            .all()
            .iter()
            .any(|it| it.volume == volume && it.row.stage() == VolumeStage::Ready)
    };
    for claim in driver.claims.all() {
        while is_ready(claim.volume) && driver.run_pod(&claim, None).await.is_none() {
            tokio::time::sleep(DEADLINE).await;
        }
    }
}

impl Claims {
    pub(super) fn pool(&self, credential: &Credential) -> Arc<Pool> {
        let me =
            Identity { cluster: None, role: Role::Client, node: 0, incarnation: trace::now_ns() };
        Pool::with_trust(me, self.world.limits(), Trust::fixed(credential.clone()))
    }

    /// Calls a master that believes that it leads.
    pub(super) async fn call<C: mooseng_wire::Call>(
        &self,
        pool: &Arc<Pool>,
        request: &C::Request,
    ) -> Option<C::Reply> {
        let (_, address) = self.cluster.leader(&self.world)?.leader()?;
        Some(pool.call::<C>(&address, request, Vec::new(), DEADLINE).await.ok()?.0)
    }
}

pub(crate) fn clone_of(path: &str, snapshot: Option<&String>) -> pb::NewVolume {
    let name = snapshot.cloned().unwrap_or_default().into();
    pb::NewVolume {
        source: Some(pb::Descent { path: path.to_owned().into(), name, ..Default::default() }),
        ..Default::default()
    }
}

/// The request for the volume that was removed at this path.
pub(super) fn removed_at(path: &str) -> pb::NewVolume {
    let mut new = clone_of(path, Some(&trash::NAME.to_owned()));
    new.source.iter_mut().for_each(|source| source.removed = Some(Default::default()));
    new
}

impl Driver {
    pub(super) fn new(claims: Arc<Claims>, context: NodeContext, config: ClientConfig) -> Driver {
        Driver {
            pool: claims.pool(claims.manager.get().expect("the manager is set up")),
            claims,
            context,
            config,
        }
    }

    /// Makes a call once. Without an answer it may have taken effect.
    pub(super) async fn ask(&self, call: Call) -> Option<pb::AdminAnswer> {
        let began_ns = trace::now_ns();
        let what = format!("{:.300}", format!("{call:?}"));
        let answer = self
            .claims
            .call::<calls::Admin>(
                &self.pool,
                &pb::AdminCall { call: Some(call), ..Default::default() },
            )
            .await;
        if answer.is_none() {
            self.claims.unsure_until_ns.store(trace::now_ns() + UNSURE_NS, Relaxed);
        }
        self.context.did(began_ns, &what, answer.as_ref().map_or("no answer", |it| &it.message));
        answer
    }

    /// `name` is new with each step.
    async fn step(&self, name: &str, rng: &mut Rng) {
        let all = self.claims.all();
        let path = format!("{TOP}/{name}");
        let is_own = |it: &&Claim| it.path.starts_with(&format!("{TOP}/{}-", self.context.name));
        let own = Vec::from_iter(
            all.iter().filter(is_own).filter(|it| it.row.stage() != VolumeStage::Removing),
        );
        if own.is_empty() {
            let limit = rng.chance(1, 2).then_some(pb::Amount { bytes: 1 << 30, inodes: 0 });
            let history = (*rng.pick(&[pb::History::Unspecified, pb::History::Off])).into();
            return drop(
                self.ask(about_volume(
                    &path,
                    Kind::Create(pb::NewVolume { limit, history, ..Default::default() }),
                ))
                .await,
            );
        }
        let removed = self
            .claims
            .truth
            .model()
            .now
            .removed
            .values()
            .map(|it| it.path.clone())
            .collect::<Vec<_>>();
        if !removed.is_empty()
            && own.len() < CLAIMS_MAX
            && self.claims.world.rng(&path).chance(1, 3)
        {
            let new = removed_at(&removed[rng.index(removed.len())]);
            return drop(self.ask(about_volume(&path, Kind::Create(new))).await);
        }
        let claim = *rng.pick(&own);
        let any = rng.pick(&all);
        let is_empty = self.claims.truth.model().now.tree.node(claim.volume).entries.is_empty();
        let calls = match rng.below(12) {
            drawn if (drawn < 2 || is_empty) && claim.row.stage() == VolumeStage::Ready => {
                return self.run_pod(claim, Some(rng)).await.unwrap_or_default();
            }
            0..7 if own.len() < CLAIMS_MAX => {
                let new =
                    clone_of(&any.path, any.snapshots.get(rng.index(any.snapshots.len() + 1)));
                vec![about_volume(&path, Kind::Create(new)); rng.range(1, 3) as usize]
            }
            0..8 if own.len() > 1 => claim.removal(),
            0..10 => {
                let new = pb::SnapshotRow {
                    name: format!("by-{name}").into(),
                    nonce: rng.u64(),
                    ..Default::default()
                };
                vec![about_history(&claim.path, snapshot_cmd::Kind::Take(new))]
            }
            10 => Vec::from_iter(any.snapshots.first().map(|it| self.claims.deletion(any, it))),
            _ => return self.trespass(&path, rng).await,
        };
        for call in calls {
            self.ask(call).await;
        }
    }

    /// O17: the manager achieves nothing with its own volume, and nothing outside of it.
    async fn trespass(&self, new: &str, rng: &mut Rng) {
        let path = *rng.pick(&[FOREIGN, FOREIGN, TOP, "/claims/../foreign"]);
        for call in [
            about_volume(new, Kind::Create(clone_of(path, None))),
            about_volume(path, Kind::Remove(pb::EmptyRow {})),
            export(path, &Credential::draw(pb::NodeRole::Client)),
            about_history(path, snapshot_cmd::Kind::History(pb::History::Off.into())),
            Call::Quota(pb::QuotaRequest {
                path: path.into(),
                bytes: Some(1),
                ..Default::default()
            }),
        ] {
            match self.ask(call.clone()).await {
                Some(pb::AdminAnswer { code: 0, .. }) => {
                    violation(Oracle::AccessControl, format!("a manager has achieved {call:?}"))
                }
                Some(_) => stats::count("calls refused to a manager"),
                None => return,
            }
        }
    }

    /// Gives a pod a new export of the volume. With random numbers the pod also writes. `None` if a
    /// fault has ended it.
    async fn run_pod(&self, claim: &Claim, rng: Option<&mut Rng>) -> Option<()> {
        self.ask(claim.end_export()).await?;
        let new = Credential::draw(pb::NodeRole::Client);
        let Answer::Access(made) = self.ask(export(&claim.path, &new)).await?.answer? else {
            return None;
        };
        Box::pin(pod::run(self, claim, new.signed(made.certificate, made.roster?), rng)).await
    }
}
