//! O1, the part about ages: an answer to a query is no older than it says, and no older than the
//! query accepts (invariant L3). Sources: the frames at the clients' machines, and the true time at
//! which a master first applied each entry.
//!
//! Not checked: that the answer fits its index (`namespace`).

use super::Applies;
use crate::cluster::full::Cluster;
use crate::failure::{Oracle, violation};
use crate::world::World;
use crate::world::frames::Watcher;
use crate::{stats, trace};
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_raft::Applied;
use mooseng_wire::calls::Query;
use mooseng_wire::frame::Kind;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call as _, Role};
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Counts the answers that have an age.
pub const AGED: &str = "O1 aged answers checked";
/// No answer may be older, whatever its query accepts (docs/reference/sharing.md).
const AGE_MAX_MS: u32 = 1_000;

#[derive(Default)]
struct State {
    /// The time of each request without an answer, by the client's machine and the id of the
    /// request.
    asked: BTreeMap<(String, u64), (u64, pb::QueryRequest)>,
    /// When each index was first applied, nanoseconds. Both rise.
    applied: Vec<(u64, u64)>,
    /// No answer may be older: [`AGE_MAX_MS`], or 0 if the masters do not trust their clocks.
    age_max_ms: u32,
}

/// The oracle. Clones share their state.
#[derive(Clone)]
pub struct Ages(Arc<Mutex<State>>);

impl Ages {
    /// Watches a world's clients and the masters of `cluster`.
    pub fn watch(world: &World, cluster: &Cluster) {
        let age_max_ms = if world.limits().leader_lease { AGE_MAX_MS } else { 0 };
        let oracle = Ages(Arc::new(Mutex::new(State { age_max_ms, ..State::default() })));
        world.frames.watch(oracle.clone());
        cluster.appliers.add(Arc::new(oracle));
    }
}

impl Applies for Ages {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let all = &mut self.0.lock().applied;
        if all.last().is_none_or(|(last, _)| *last < applied.index.0) {
            all.push((applied.index.0, trace::now_ns()));
        }
    }
}

impl Watcher for Ages {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        if frame.method == Query::METHOD
            && (frame.from.role, frame.kind) == (Role::Client, Kind::Request)
            && let Ok(request) = pb::QueryRequest::decode(frame.body)
        {
            let id = (node.to_owned(), frame.request_id);
            self.0.lock().asked.insert(id, (trace::now_ns(), request));
        }
    }

    fn received(&self, node: &str, frame: &FrameInfo<'_>) {
        if (frame.method, frame.kind) == (Query::METHOD, Kind::Reply)
            && let Ok(reply) = pb::QueryReply::decode(frame.body)
        {
            let judged = self.0.lock().judge(&(node.to_owned(), frame.request_id), &reply);
            judged.unwrap_or_else(|why| {
                violation(Oracle::Linearizability, format!("{node} gets {why}"))
            });
        }
    }
}

impl State {
    fn judge(&mut self, id: &(String, u64), reply: &pb::QueryReply) -> Result<(), String> {
        let Some((sent, request)) = self.asked.remove(id) else { return Ok(()) };
        let index = reply.index;
        let age_ms = reply.age_ms;
        let answer = format!("an answer from index {index} that says it is {age_ms} ms old");
        let accepted = request.age_ms.unwrap_or(0).min(self.age_max_ms);
        if age_ms > accepted {
            return Err(format!("{answer}, but may be {accepted} ms old at most"));
        }
        let seen = request.at_least.unwrap_or_default().index;
        if index < seen {
            return Err(format!("{answer}, but has seen index {seen} before"));
        }
        let next = self.applied.get(self.applied.partition_point(|(at, _)| *at <= index));
        if let Some((next, at)) = next.filter(|(_, at)| at + u64::from(age_ms) * 1_000_000 < sent) {
            let before_ms = (sent - at) / 1_000_000;
            return Err(format!(
                "{answer}, but {next} was applied {before_ms} ms before the query"
            ));
        }
        stats::add(AGED, (age_ms > 0).into());
        Ok(())
    }
}
