//! The nearest master. A mount needs no label: it is in the region of the master that answers
//! fastest. If there are several regions, that master answers the queries whose answers may be a
//! moment old (invariant L3).

use super::Masters;
use futures_util::future::join_all;
use mooseng_core::ids::Term;
use mooseng_core::seam::{self, Mutex};
use mooseng_core::{mark, pb};
use mooseng_wire::calls;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The machine may move, and masters may get their labels later.
const LOCATE_EVERY: Duration = Duration::from_secs(30);
/// After the nearest master has failed, the client looks for one at this interval. Programs ask the
/// leader meanwhile.
const LOCATE_AGAIN: Duration = Duration::from_secs(1);
/// Calls to each master, of which the fastest counts. The first one may have to connect.
const PROBES: usize = 3;

/// What the client knows about its place.
#[derive(Default)]
pub struct Nearest {
    state: Mutex<State>,
    failed: Notify,
}

#[derive(Default)]
struct State {
    /// Empty if the masters have none.
    region: Arc<str>,
    /// The user has named the region.
    is_fixed: bool,
    /// The master of that region which has answered the last query.
    master: Option<Arc<str>>,
    /// The masters in other regions.
    far: Vec<String>,
    /// The newest state that an answer has shown.
    seen: pb::LogPosition,
    /// The session in which the leader has last answered. `seen` covers all that earlier sessions
    /// have done.
    session: u64,
}

impl Nearest {
    /// The client's region; empty if it is not known.
    pub fn region(&self) -> Arc<str> {
        self.state.lock().region.clone()
    }

    /// Puts the client into this region for good.
    pub fn fix(&self, region: &str) {
        let mut state = self.state.lock();
        state.region = region.into();
        state.is_fixed = true;
        state.master = None;
    }

    /// The newest state that an answer has shown.
    pub fn seen(&self) -> pb::LogPosition {
        self.state.lock().seen
    }

    /// A master has answered a call of this session from the state at `index`. Indexes begin anew
    /// in each epoch.
    pub fn heard(&self, session: u64, term: u64, index: u64) {
        let state = &mut *self.state.lock();
        let epoch = Term(term).epoch();
        if (epoch, index) > (state.seen.epoch, state.seen.index) {
            state.seen = pb::LogPosition { epoch, index };
        }
        state.session = state.session.max(session);
    }
}

impl Masters {
    /// The master of the client's region, if others are elsewhere. It may be the leader.
    pub fn near(&self) -> Option<Arc<str>> {
        let state = self.nearest.state.lock();
        let master = state.master.clone().filter(|_| state.session == self.session().get())?;
        let leader = self.target();
        Some(if state.far.contains(&leader) { master } else { leader.into() })
    }

    /// Sends queries to a master of the client's region, once. After a failure the client stops
    /// using that master.
    pub async fn ask_near(
        &self,
        master: &str,
        request: &pb::QueryRequest,
    ) -> Option<pb::QueryReply> {
        let call = self.pool.call::<calls::Query>(
            master,
            request,
            Vec::new(),
            self.limits.connect_deadline,
        );
        let failed = |error| {
            tracing::debug!(master, %error, "the nearest master does not answer; asking the leader");
            if self.nearest.state.lock().master.take().is_some() {
                mark!("client left its nearest master");
                self.nearest.failed.notify_one();
            }
        };
        call.await.map(|(reply, _)| reply).map_err(failed).ok()
    }

    /// A call with these queries. With an age, a follower may answer it.
    pub fn query_request(
        &self,
        queries: Vec<pb::Query>,
        age: Option<Duration>,
    ) -> pb::QueryRequest {
        let age_ms = age.map(|age| u32::try_from(age.as_millis()).unwrap_or(u32::MAX));
        pb::QueryRequest {
            session: self.session().get(),
            queries,
            age_ms,
            at_least: Some(self.nearest.seen()),
        }
    }
}

/// Runs for the life of the client.
pub async fn run(masters: Arc<Masters>) {
    loop {
        let is_served = {
            let state = masters.nearest.state.lock();
            state.master.is_some() || state.far.is_empty()
        };
        let pause = if is_served { LOCATE_EVERY } else { LOCATE_AGAIN };
        if tokio::time::timeout(pause, masters.nearest.failed.notified()).await.is_err() {
            locate(&masters).await;
            read_clock(&masters).await;
        }
    }
}

/// Asks the leader for its time while a follower answers the queries, because followers name none.
async fn read_clock(masters: &Masters) {
    if masters.near().is_some() {
        let request = masters.query_request(Vec::new(), None);
        let asked = seam::now();
        if let Ok(reply) = masters.call::<calls::Query>(&request, asked + LOCATE_AGAIN).await {
            masters.clock.heard(reply.time_ns, asked);
        }
    }
}

/// Learns the addresses of all masters, the client's region, and the master to ask there.
pub async fn locate(masters: &Masters) {
    let has_regions = masters.refresh().await.is_some_and(|reply| !reply.region.is_empty());
    if !has_regions && masters.nearest.region().is_empty() {
        return;
    }
    let answers =
        join_all(masters.known().into_iter().map(|address| probe(masters, address))).await;
    // An empty query also makes the master begin to ask the leader what is committed.
    let request = masters.query_request(Vec::new(), Some(masters.limits.follower_age()));
    let near = masters.nearest.place(answers);
    for master in &near {
        if masters.ask_near(master, &request).await.is_some() {
            masters.nearest.state.lock().master = Some(master.as_str().into());
            return;
        }
    }
}

/// The round trip to a master, its region and its address.
type Probed = (Duration, String, String);

impl Nearest {
    /// Takes the region of the master that has answered fastest. Returns the masters there, nearest
    /// first, if others are elsewhere.
    fn place(&self, answers: Vec<Option<Probed>>) -> Vec<String> {
        let state = &mut *self.state.lock();
        let all_answer = !answers.contains(&None);
        let mut answers: Vec<Probed> = answers.into_iter().flatten().collect();
        answers.sort();
        // While the master of its region restarts, a mount must not begin to write into another
        // one.
        let can_compare = all_answer
            || state.region.is_empty()
            || answers.iter().any(|(_, region, _)| *region == *state.region);
        if let Some((_, nearest, _)) = answers
            .first()
            .filter(|first| can_compare && !state.is_fixed && first.1 != *state.region)
        {
            tracing::info!(
                region = nearest,
                "using the region of the nearest master as this client's region"
            );
            state.region = nearest.as_str().into();
            state.master = None;
        }
        let mut near = Vec::new();
        for (_, region, address) in answers {
            state.far.retain(|known| *known != address);
            if region == *state.region { &mut near } else { &mut state.far }.push(address);
        }
        if state.far.is_empty() { Vec::new() } else { near }
    }
}

async fn probe(masters: &Masters, address: String) -> Option<Probed> {
    let mut answers = Vec::new();
    for _ in 0..PROBES {
        let began = seam::now();
        let deadline = masters.limits.connect_deadline;
        let (reply, _) = masters
            .pool
            .call::<calls::Leader>(&address, &pb::LeaderRequest {}, Vec::new(), deadline)
            .await
            .ok()?;
        answers.push((seam::now().since(began), reply.region));
    }
    answers.into_iter().min().map(|(took, region)| (took, region, address))
}
