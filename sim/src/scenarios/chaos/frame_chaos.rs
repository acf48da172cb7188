//! [`super::cluster_chaos`] in which every process runs and every link is whole. Instead, single
//! requests and replies are often lost, doubled and late, connections break, handlers are dropped,
//! and wall clocks jump.
//!
//! Checked: all that `cluster_chaos` checks. As every machine goes on sending, no session expires
//! and no chunkserver is declared dead (O7). Not checked: machines that are down or cut off
//! (`cluster_chaos`).

use super::cluster_chaos;
use crate::failure::{Oracle, violation};
use crate::harness::Scenario;
use crate::oracles::Applies;
use crate::rng::{Ratio, Rng};
use crate::stats;
use crate::world::{FaultKind, Frames, NetOptions, Options};
use mooseng_core::pb::{ServerState, proposal::Kind};
use mooseng_raft::{Applied, Taken};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "frame_chaos",
    about: "a whole cluster stores files while frames, connections, handlers and wall clocks fail",
    seeds: 24,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        stats::FSYNCS,
        "blocks checked",
        "O6 chunks checked",
        "O13 commits checked",
        "O13 chunk syncs checked",
        "fault: request lost",
        "fault: reply lost",
        "fault: frame doubled",
        "fault: frame delayed",
        "fault: connection cut",
        "fault: handler dropped",
        "fault: clock step",
    ],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let drawn = cluster_chaos::options(seed).with_disks();
    let mut rng = Rng::new(seed).fork("frame options");
    let net = often(&mut rng, &drawn.net);
    let mut faults = drawn.faults.clone();
    faults.kinds = Vec::from_iter(rng.chance(2, 3).then_some(FaultKind::ClockStep));
    faults.pause_ms = rng.range(50, 300);
    cluster_chaos::work_with(Options { net, faults, ..drawn }, |world, cluster| {
        cluster.appliers.add(Arc::new(NoneExpires(world.frames.clone())));
    })
    .await;
}

/// Draws how often single frames and handlers fail. Each kind of fault is off in a third of the
/// runs, so that the others have more effect.
pub fn often(rng: &mut Rng, usual: &NetOptions) -> NetOptions {
    let mut ratio = |most: u64| {
        let on = rng.chance(2, 3);
        if on { Ratio::one_in(rng.range(most, most * 10) as u32) } else { Ratio::NEVER }
    };
    let lose = ratio(12);
    let duplicate = ratio(5);
    let delay = ratio(5);
    let cut = ratio(20);
    let cancel = ratio(10);
    NetOptions { lose, duplicate, delay, cut, cancel, ..usual.clone() }
}

/// An oracle for runs in which every client and chunkserver goes on sending. O7: the masters expire
/// no session and declare no server dead.
pub struct NoneExpires(pub Arc<Frames>);

impl Applies for NoneExpires {
    fn applied(&self, node: &str, applied: &Applied<'_>) {
        let Taken::Command(command, _) = applied.what else { return };
        if self.0.is_quiet() {
            return;
        }
        for proposal in &command.proposals {
            match &proposal.kind {
                Some(Kind::EndSession(end)) if end.expired => {
                    let session = end.session;
                    violation(
                        Oracle::Availability,
                        format!("{node}: session {session} expires, although its client sends"),
                    );
                }
                Some(Kind::ServerState(row)) if row.state() == ServerState::Dead => {
                    let server = row.server;
                    violation(
                        Oracle::Availability,
                        format!("{node}: server {server} is declared dead, although it sends"),
                    );
                }
                _ => {}
            }
        }
    }
}
