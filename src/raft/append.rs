//! Passes the leader's entries to a follower's openraft, as far as the log has room for them.

use super::core::Core;
use super::receive::fatal;
use super::types::{Entry, Types, entry_bytes};
use mooseng_core::{guard, mark};
use mooseng_wire::{Refusal, RefusalCode};
use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendResult};

impl Core {
    /// Appends the entries, in several steps if they need more than one log segment. Refuses the call
    /// at the first command that finds no room. The leader then sends all of them again.
    pub(super) async fn append(
        &self,
        mut request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, Refusal> {
        if !request.entries.iter().any(is_command) {
            return self.raft.append_entries(request).await.map_err(fatal);
        }
        self.throttle().await;

        // An earlier leader's entries may be on their way to the log. They are in it once the new
        // leader's vote is, so the first step has only the vote.
        let knows_leader = self.log.vote() == Some(request.vote);
        let mut count = if knows_leader { self.admit(&request.entries).await? } else { 0 };
        loop {
            let entries = request.entries.split_off(count);
            let rest = AppendEntriesRequest {
                vote: request.vote,
                prev_log_id: request.last_log_id(),
                leader_commit: request.leader_commit,
                entries,
            };
            let result = self.raft.append_entries(request).await.map_err(fatal)?;
            if result.is_err() || rest.entries.is_empty() {
                return Ok(result);
            }

            mark!("raft: entries appended in steps");
            count = self.admit(&rest.entries).await?;
            request = rest;
        }
    }

    /// Slows the leader down while this follower's disk is nearly full.
    async fn throttle(&self) {
        if self.space.is_scarce(&self.limits) && !self.is_quarantined() {
            let patience = self.limits.append_deadline / 2;
            let _ = tokio::time::timeout(patience, self.wait_for_room()).await;
        }
    }

    /// How many of the first entries may be appended now; at least one.
    async fn admit(&self, entries: &[Entry]) -> Result<usize, Refusal> {
        // Other entries than commands may use the log's margin, so that a new leader can begin its term.
        let is_exempt = |entry: &&Entry| !is_command(entry) || self.log.holds(&entry.log_id);
        let exempt = entries.iter().take_while(is_exempt).count();

        let length = |entry: &Entry| entry_bytes(&entry.payload).len();
        let lengths = Vec::from_iter(entries[exempt..].iter().map(length));
        let count = exempt + self.log.admit(&lengths).await;
        if guard!(SHORTAGE_FENCES_LOG, count == 0) {
            mark!("raft: entries refused for want of a segment");
            let why = "its disk is full, or it has no file descriptor for a log segment";
            return Err(Refusal::new(RefusalCode::NoSpace, why));
        }
        Ok(count.max(1))
    }
}

fn is_command(entry: &Entry) -> bool {
    matches!(entry.payload, EntryPayload::Normal(_))
}
