//! The mover compacts chunks and converts them to other classes and layouts (rules U5 and U6). It runs beside each master,
//! and works while that one leads: it copies live bytes into new chunks as a client does, and has their references
//! redirected. Garbage collection then frees the old bytes.
//!
//! All that it knows is soft state. If it ends midway, its donor goes with its session.

mod plan;

use crate::client::{Client, ClientConfig, Destination, Donor};
use crate::errno::Errno;
use crate::ids::{ChunkId, Term};
use crate::limits::{Backoff, Limits};
use crate::master::{Backlog, MoverLink};
use crate::namespace::tables::{Chunks, Counters};
use crate::pb::{self, MovedRun};
use crate::seam::{self, Mono};
use crate::tables::{Read, TableError};
use plan::{Finding, Group, Search};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The name of the mover's session in `mooseng mounts`.
const HOST: &str = "(mover)";
/// Chunks that a search reads from one view of the tables.
const CHUNKS_AT_ONCE: usize = 256;
/// Most chunks that one search notes for moving, and most that it watches for changes.
const CHUNKS_MAX: usize = 1 << 18;
/// Most runs in one command, and in one job.
const RUNS_IN_COMMAND: usize = 512;
const RUNS_IN_JOB: usize = 64 << 10;
/// The pause after a search is this many times as long as the search, which so takes 5 % of a core at most.
const PAUSE_FACTOR: u32 = 20;
/// Longest pause after jobs have failed.
const FAILED_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Why a job has ended early.
enum Stop {
    Tables(TableError),
    Failed(Errno),
}

impl From<TableError> for Stop {
    fn from(error: TableError) -> Stop {
        Stop::Tables(error)
    }
}

impl From<Errno> for Stop {
    fn from(errno: Errno) -> Stop {
        Stop::Failed(errno)
    }
}

/// The chunks with bytes of each group, and how many bytes each has.
type Work = BTreeMap<Group, Vec<(ChunkId, u64)>>;

/// A value, and since when the mover has seen no other.
#[derive(Clone, Copy, Default)]
struct Seen<T> {
    value: T,
    since: Mono,
}

impl<T> Seen<T> {
    fn now(value: T) -> Seen<T> {
        Seen { value, since: seam::now() }
    }
}

/// The mover in one term of its master.
struct Mover<'a> {
    link: &'a MoverLink,
    term: Term,
    /// Only while there is work.
    client: Option<Arc<Client>>,
    backlog: Backlog,
    /// Chunks that may move when they have stopped changing: their version, and since when they have it.
    watched: BTreeMap<ChunkId, Seen<plan::Version>>,
    /// The first chunk that the last search had no room to note. The next one notes from there on, because the bytes of the
    /// earlier chunks may be unable to move.
    first: Option<ChunkId>,
    /// The count of requests for conversion that are carried out.
    converted: u64,
    /// The count at the last search, and since when no search has found bytes of these requests.
    asked: Seen<u64>,
}

/// Runs for as long as the master does. It computes checksums and parity, so it should not share the master's thread.
pub fn run(link: MoverLink) -> seam::BoxFuture<'static, ()> {
    Box::pin(follow_terms(link))
}

async fn follow_terms(link: MoverLink) {
    loop {
        tokio::time::sleep(link.limits().server_heartbeat).await;
        let Some(term) = link.term() else { continue };
        let (backlog, watched, first, converted, asked) = Default::default();
        let mover =
            Mover { link: &link, term, client: None, backlog, watched, first, converted, asked };
        if let Err(error) = mover.lead().await {
            return link.broken(&error);
        }
    }
}

impl Mover<'_> {
    async fn lead(mut self) -> Result<(), TableError> {
        let rest = self.link.limits().compact_after / 6;
        let mut backoff = Backoff::new(rest, FAILED_PAUSE_MAX);
        while self.link.term() == Some(self.term) {
            let (work, busy) = self.search().await?;
            let mut pause = rest.max(busy * PAUSE_FACTOR);
            match self.carry_out(work).await {
                Ok(()) => backoff = Backoff::new(rest, FAILED_PAUSE_MAX),
                Err(Stop::Tables(error)) => return Err(error),
                Err(Stop::Failed(Errno::ECANCELED)) => {}
                Err(Stop::Failed(errno)) => {
                    tracing::warn!(%errno, "bytes were not moved; the mover tries again later");
                    self.backlog.obstacle =
                        "the last attempt has failed; the leader's log says why";
                    pause = pause.max(backoff.pause());
                }
            }
            self.link.report(self.backlog);
            if let Some(client) = self.client.take() {
                let _ = client.shutdown().await;
            }
            let until = seam::now() + pause;
            while seam::now() < until && self.link.term() == Some(self.term) {
                tokio::time::sleep(rest).await;
            }
        }
        Ok(())
    }

    /// Examines a chunk as it is now.
    fn examine(
        &self,
        view: &crate::tables::View,
        chunk: &pb::Chunk,
    ) -> Result<Finding, TableError> {
        let (limits, now_ns) = (self.link.limits(), self.link.clock_ns());
        let search =
            Search { view, limits, now_ns, is_converting: self.asked.value > self.converted };
        search.examine(chunk, |version| {
            let known = self.watched.get(&ChunkId(chunk.id)).filter(|known| known.value == version);
            known.is_some_and(|known| seam::now().since(known.since) >= limits.compact_after)
        })
    }

    /// Reads all chunks. Seals the open ones whose bytes should move, and returns the others. Also returns how long the reading
    /// took, without the waits for seals.
    async fn search(&mut self) -> Result<(Work, Duration), TableError> {
        let asked = self.link.view().get::<Counters>(&0)?.unwrap_or_default().conversions;
        self.asked = if asked == self.asked.value { self.asked } else { Seen::now(asked) };
        let (mut work, mut watched, mut sums) =
            (Work::new(), BTreeMap::new(), BTreeMap::<Group, u64>::new());
        let (mut next, mut noted, began) = (Some(ChunkId(0)), 0, seam::now());
        let (first, mut busy) = (self.first.take().unwrap_or(ChunkId(0)), Duration::ZERO);
        while let Some(from) = next.take() {
            let (view, mut to_seal, page_began) = (self.link.view(), Vec::new(), seam::now());
            for row in view.range::<Chunks>(&from, None).take(crate::shrunk!(CHUNKS_AT_ONCE)) {
                let (id, chunk) = row?;
                next = Some(ChunkId(id.get() + 1));
                let found = self.examine(&view, &chunk)?;
                if let Some(version) =
                    found.version.filter(|_| watched.len() < crate::shrunk!(CHUNKS_MAX))
                {
                    let known = self.watched.get(&id).filter(|known| known.value == version);
                    watched.insert(id, known.copied().unwrap_or(Seen::now(version)));
                }
                self.asked.since = if found.is_asked { seam::now() } else { self.asked.since };
                to_seal.extend(found.needs_seal.then_some(id));
                for (group, runs) in found.runs {
                    let bytes = plan::packed(&runs);
                    *sums.entry(group.clone()).or_default() += bytes;
                    if chunk.state() != pb::ChunkState::Sealed || id < first {
                        continue;
                    }
                    if noted < crate::shrunk!(CHUNKS_MAX) {
                        work.entry(group).or_default().push((id, bytes));
                        noted += 1;
                    } else if crate::guard!(MOVER_STARVES_LATER_CHUNKS, self.first.is_none()) {
                        self.first = Some(id);
                    }
                }
            }
            drop(view);
            busy += seam::now().since(page_began);
            for id in to_seal {
                // The next search tries again.
                let _ = self.link.seal(id).await;
            }
            tokio::task::yield_now().await;
        }
        // Under the rules of 0.3.0 a mount's late commit in the old class does not renew the request.
        if began.since(self.asked.since) > self.link.limits().compact_after * 2 {
            self.converted = asked;
        }
        sums.retain(|group, bytes| group.layout_for(*bytes).is_some());
        work.retain(|group, _| sums.contains_key(group));
        (self.watched, self.backlog.bytes) = (watched, sums.values().sum());
        self.link.report(self.backlog);
        Ok((work, busy))
    }

    /// Makes a job of about each chunk's worth of bytes.
    async fn carry_out(&mut self, work: Work) -> Result<(), Stop> {
        self.backlog.obstacle = "";
        for (group, chunks) in work {
            let (mut runs, mut bytes) = (Vec::new(), 0);
            for (nth, (id, found)) in (1..).zip(&chunks) {
                runs.extend(self.runs_of(*id, &group)?);
                bytes += found;
                // An eighth of a chunk is not worth another chunk's bytes.
                let is_full = bytes >= self.link.limits().chunk_bytes as u64 / 8 * 7;
                if !is_full && runs.len() < crate::shrunk!(RUNS_IN_JOB) && nth < chunks.len() {
                    continue;
                }
                if let Some(obstacle) = self.link.obstacle(group.to.layout)? {
                    self.backlog.obstacle = obstacle;
                    break;
                }
                if let Some(layout) =
                    group.layout_for(plan::packed(&runs)).filter(|_| !runs.is_empty())
                {
                    let to = Destination { layout, ..group.to.clone() };
                    self.move_runs(to, std::mem::take(&mut runs)).await?;
                }
                self.backlog.bytes = self.backlog.bytes.saturating_sub(std::mem::take(&mut bytes));
                self.link.report(self.backlog);
            }
        }
        Ok(())
    }

    /// The runs of a chunk that belong to a group by now.
    fn runs_of(&mut self, id: ChunkId, group: &Group) -> Result<Vec<MovedRun>, TableError> {
        let view = self.link.view();
        let Some(chunk) = view.get::<Chunks>(&id)? else { return Ok(Vec::new()) };
        if !self.link.is_readable(&chunk)? {
            self.backlog.obstacle = "some of them cannot be read";
            return Ok(Vec::new());
        }
        Ok(self.examine(&view, &chunk)?.runs.remove(group).unwrap_or_default())
    }

    async fn move_runs(&mut self, to: Destination, mut runs: Vec<MovedRun>) -> Result<(), Stop> {
        runs.iter_mut().fold(0, |end, run| {
            run.donor_off = plan::next_offset(end, run);
            run.donor_off + run.len
        });
        self.link.report(self.backlog);
        let client = self.connect().await?;
        let mut donor = client.create_donor(to).await?;
        let pace = |bytes| self.link.pace(self.term, bytes);
        let moved = match client.fill_donor(&mut donor, &mut runs, pace).await {
            Ok(()) => self.redirect(&donor, &runs).await,
            Err(errno) => Err(errno.into()),
        };
        client.release(donor.handle).await;
        moved
    }

    /// Waits until the donor's chunks are as safe as their class wants, and then gives them the references.
    async fn redirect(&self, donor: &Donor, runs: &[MovedRun]) -> Result<(), Stop> {
        let give_up = seam::now() + self.link.limits().copy_seal * 20;
        for id in &donor.chunks {
            while crate::guard!(MOVE_BEFORE_COPIES, !self.link.is_safe(*id)?) {
                self.link.pace(self.term, 0).await?;
                (seam::now() < give_up).then_some(()).ok_or(Errno::ETIMEDOUT)?;
                tokio::time::sleep(self.link.limits().retry_pause).await;
            }
        }
        for some in runs.chunks(crate::shrunk!(RUNS_IN_COMMAND)) {
            let command = pb::MoveCmd {
                donor: donor.id.get(),
                runs: some.to_vec(),
                class: Some(donor.to.class),
            };
            while self.link.commit(pb::proposal::Kind::Move(command.clone())).await? > 0 {
                crate::mark!("references moved");
            }
        }
        Ok(())
    }

    /// The client, which caches little and holds nothing.
    async fn connect(&mut self) -> Result<Arc<Client>, Errno> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let ((masters, trust), own) = (self.link.way_in(), self.link.limits());
        let data_cache_bytes = own.data_cache_bytes.min(8 << 20);
        let limits =
            Limits { data_cache_bytes, inodes_held_max: 0, share_blocks_max: 0, ..own.clone() };
        let config = ClientConfig {
            masters,
            cluster: None,
            host: HOST.to_owned(),
            limits: Arc::new(limits),
        };
        let client = Client::connect_as(config, trust).await.map_err(|error| {
            tracing::debug!(%error, "the mover has no session");
            Errno::EAGAIN
        })?;
        Ok(self.client.insert(client).clone())
    }
}
