//! The Raft roles of masters in the timeline.

use crate::trace;
use crate::world::NodeContext;
use mooseng_raft::RaftNode;
use std::time::Duration;

/// Writes each change of a master's role or term into the timeline. Never returns.
pub(super) async fn trace_changes(context: &NodeContext, raft: &RaftNode) {
    let mut before = (raft.term(), false);
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let now = (raft.term(), raft.is_leader());
        if now != before {
            let role = if now.1 { "leads" } else { "follows" };
            let text = format!("{role} in {}, applied {}", now.0, raft.applied());
            trace::say(trace::Kind::Role, &context.name, &text);
            before = now;
        }
    }
}
