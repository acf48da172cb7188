//! One job of the mover: a chunkserver copies runs into the chunks of a donor, and the masters
//! redirect their references (invariant U5).

use super::{Stop, plan};
use mooseng_client::{Client, Destination, Donor};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, ServerId, Term};
use mooseng_core::pb::{self, MovedRun};
use mooseng_core::seam::Mutex;
use mooseng_core::{guard, mark, maybe, shrunk};
use mooseng_master::MoverLink;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most runs in one command.
const RUNS_IN_COMMAND: usize = 512;
/// A job ends when so many chunks in a row have taken no byte.
const FAILURES_MAX: u32 = 4;

/// What the jobs of one search share.
pub(super) struct Jobs<'a> {
    pub link: &'a MoverLink,
    pub term: Term,
    /// Names a server once for each job that it copies for.
    pub workers: Mutex<Vec<ServerId>>,
}

struct Job<'a> {
    client: &'a Client,
    donor: Donor,
    runs: Vec<MovedRun>,
    /// The indexes of the runs of which bytes were freed meanwhile.
    gone: BTreeSet<usize>,
    /// Servers that have failed this job.
    avoid: Vec<u64>,
}

impl Jobs<'_> {
    /// Moves these runs.
    pub async fn run(
        &self,
        client: Arc<Client>,
        to: Destination,
        mut runs: Vec<MovedRun>,
    ) -> Result<(), Stop> {
        let end = runs.iter_mut().fold(0, |end, run| {
            run.donor_off = plan::next_offset(end, run);
            run.donor_off + run.len
        });
        let end = end.next_multiple_of(to.layout.stripe_bytes());
        let donor = client.create_donor(to).await?;
        let mut job =
            Job { client: &client, donor, runs, gone: BTreeSet::new(), avoid: Vec::new() };
        let moved = match self.fill(&mut job, end).await {
            Ok(()) => self.redirect(&job).await,
            failed => failed,
        };
        client.release(job.donor.handle).await;
        moved
    }

    /// Fills the donor up to `end`. After a failure its bytes go on in another chunk, with another
    /// worker.
    async fn fill(&self, job: &mut Job<'_>, end: u64) -> Result<(), Stop> {
        let mut failures = 0;
        let mut backoff = self.link.limits().backoff();
        while job.donor.stored < end {
            let before = job.donor.stored;
            let busy = self.workers.lock().clone();
            let target = job.client.open_for_donor(&job.donor, &job.avoid, &busy).await?;
            let chunk = target.chunk.clone().ok_or(Errno::EIO)?;
            let worker = self.link.worker(&chunk, &job.avoid, &self.workers.lock())?;
            let worker = worker.ok_or(Errno::EAGAIN)?;
            self.workers.lock().push(worker);
            let filled = self.fill_chunk(job, (target, &chunk), worker, end).await;
            self.workers.lock().extract_if(.., |it| *it == worker).next();
            job.client.seal_for_donor(&job.donor, &chunk).await?;
            failures = if job.donor.stored > before { 0 } else { failures + 1 };
            match filled {
                Err(Stop::Failed(errno))
                    if errno != Errno::ECANCELED && failures < FAILURES_MAX =>
                {
                    mark!("move goes on in another chunk");
                    backoff.wait().await;
                }
                filled => filled?,
            }
        }
        Ok(())
    }

    /// Has the worker append to one chunk, in slices that wait for the limit of speed, and commits
    /// each.
    async fn fill_chunk(
        &self,
        job: &mut Job<'_>,
        (target, chunk): (pb::ChunkInfo, &pb::Chunk),
        worker: ServerId,
        end: u64,
    ) -> Result<(), Stop> {
        let limits = self.link.limits();
        let stripe = job.donor.to.layout.stripe_bytes();
        let whole = |bytes: usize| (bytes as u64 / stripe).max(1) * stripe;
        let begin = job.donor.stored;
        let end = end.min(job.donor.stored + whole(limits.chunk_bytes));
        while job.donor.stored < end {
            let at = job.donor.stored;
            let offset = at - begin;
            let len = whole(limits.append_bytes_max).min(end - at);
            self.link.pace(self.term, len).await?;
            let placed = |(nth, run): (_, MovedRun)| {
                (nth, MovedRun { donor_off: run.donor_off - begin, ..run })
            };
            let (indexes, runs): (Vec<usize>, _) =
                MovedRun::within(&job.runs, at..at + len).map(placed).unzip();
            let target = Some(target.clone());
            let term = self.term.get();
            let sources = Vec::new();
            let request = pb::CopyRequest { term, target, offset, len, runs, sources };
            let reply = self.link.copy(worker, request).await;
            let reply = reply.unwrap_or_else(|error| pb::CopyReply { error, ..Default::default() });
            if !(1..=len).contains(&reply.len) || !reply.len.is_multiple_of(stripe) {
                tracing::warn!(
                    %worker,
                    error = reply.error,
                    "a chunkserver failed to copy data for compaction or conversion"
                );
                job.avoid.extend(reply.failed.into_iter().chain([worker.get()]));
                return Err(Errno::EIO.into());
            }
            job.gone.extend(reply.gone.iter().filter_map(|nth| indexes.get(*nth as usize)));
            job.client.commit_to_donor(&mut job.donor, chunk, offset, reply.len).await?;
        }
        Ok(())
    }

    /// Waits until the donor's chunks are as safe as their class wants, and then gives them the
    /// references.
    async fn redirect(&self, Job { donor, runs, gone, .. }: &Job<'_>) -> Result<(), Stop> {
        let limits = self.link.limits();
        let mut backoff = limits.backoff().within(limits.copy_seal * 20);
        for id in &donor.chunks {
            while guard!(MOVE_BEFORE_COPIES, !self.link.is_safe(ChunkId(*id))?) {
                self.link.pace(self.term, 0).await?;
                if !backoff.wait().await {
                    return Err(Errno::ETIMEDOUT.into());
                }
            }
        }
        maybe!(!gone.is_empty(), "bytes were freed before the mover read them");
        let kept = runs.iter().enumerate().filter(|(nth, _)| !gone.contains(nth));
        for some in Vec::from_iter(kept.map(|(_, run)| *run)).chunks(shrunk!(RUNS_IN_COMMAND)) {
            let command = pb::MoveCmd {
                donor: donor.id.get(),
                runs: some.to_vec(),
                class: Some(donor.to.class),
            };
            while self.link.commit(pb::proposal::Kind::Move(command.clone())).await? > 0 {
                mark!("references moved");
            }
        }
        Ok(())
    }
}
