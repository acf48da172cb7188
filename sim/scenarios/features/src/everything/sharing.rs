//! An administrator switches feeds and sets low limits while faults strike, and readers watch.

use super::Stage;
use super::features::Feature;
use crate::sharing::watchers::Watchers;
use crate::sharing::{limit, switch_feed};
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::truth::ROOMY;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

impl Stage {
    /// Adds the machine of the readers. They stop after the tenants, so the wait for those leaves them out.
    pub fn add_watchers(&self) -> Arc<Watchers> {
        let number = self.world.options.clients + 9;
        self.stopped.lock().insert(format!("c{number}"));
        Watchers::add(&self.world, &self.truth, number)
    }

    /// Gives commands until the faults end. Then the root has a feed, and no volume a limit.
    pub async fn share(self: Arc<Stage>) {
        let has_feeds = self.features.has(Feature::Feeds);
        let has_limits = self.features.has(Feature::Limits);
        let mut rng = self.world.rng("sharing");
        // Without other sizes no gap has a cause.
        let sizes = *rng.pick(&[&[][..], &[], &[0, ROOMY], &[0, ROOMY, 3_000]]);
        let mut volume = "";
        for number in (0..).take_while(|_| !self.world.frames.is_quiet()) {
            if has_limits {
                let rates = [[0, 20, 200], [0, 100_000, 1 << 20], [0, 100_000, 1 << 20]];
                let _ = self.ask(limit(volume, rates.map(|it| *rng.pick(&it)))).await;
            }
            sleep(Duration::from_millis(rng.range(0, 3_000))).await;
            if has_feeds && number == 0 {
                self.insist(switch_feed("", ROOMY)).await;
            } else if has_feeds && !sizes.is_empty() {
                let _ = self.ask(switch_feed(volume, *rng.pick(sizes))).await;
            }
            let server = rng.range(1, 4);
            let _ = self.ask(Call::ListServerSamples(pb::ServerSamplesRequest { server })).await;
            volume = *rng.pick(self.volumes());
        }
        if has_feeds {
            self.insist(switch_feed("", ROOMY)).await;
        }
        for volume in self.volumes().iter().filter(|_| has_limits) {
            self.insist(limit(volume, [0; 3])).await;
        }
    }

    /// O30: after a restore no cursor from before it goes on without a gap.
    pub async fn restore_gives_gap(&self, watchers: &Watchers) {
        for call in watchers.old_calls() {
            if let Ok(Answer::Feed(reply)) = self.ask(call.clone()).await
                && reply.errno == 0
                && reply.changes.first().is_none_or(|it| it.kind() != pb::ChangeKind::Gap)
            {
                violation(Oracle::ChangeFeeds, format!("after a restore {call:?} gets no gap"));
            }
        }
    }
}
