//! The mover compacts chunks and converts them to other classes and layouts (invariants U5 and U6).
//! It runs beside each master, and works while that one leads: it has chunkservers copy live bytes
//! into new chunks, and has their references redirected. Garbage collection then frees the old
//! bytes.
//!
//! All that it knows is soft state. If it ends midway, its donor goes with its session.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod job;
mod plan;

use futures_util::stream::{FuturesUnordered, StreamExt};
use job::Jobs;
use mooseng_client::{Client, ClientConfig, Destination};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, Term};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, MovedRun};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{fault, guard, mark, shrunk};
use mooseng_master::{Backlog, MoverLink};
use mooseng_namespace::tables::{Chunks, Counters, Garbage, Holes};
use mooseng_tables::{Read, TableError, View};
use plan::{Finding, Group, Search};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Chunks that a search reads from one view of the tables.
const CHUNKS_AT_ONCE: usize = 256;
/// Most chunks that one search notes for moving, and most that it watches for changes.
const CHUNKS_MAX: usize = 1 << 18;
/// Most runs of one job, and most replicas of its sources, so that a command to its worker can name
/// all of them.
const RUNS_IN_JOB: usize = 16 << 10;
const SOURCES_IN_JOB: usize = 1024;
/// Jobs that share a session, which may have only so many open chunks.
const JOBS_IN_SESSION: usize = mooseng_core::posix::OPEN_CHUNKS_MAX / 2;
/// After a search of all chunks that has found nothing to convert, the next one waits for so many
/// times as long.
const WHOLE_PAUSE_FACTOR: u32 = 200;
/// The pause after a search is this many times as long as the search, which so takes 5 % of a core
/// at most.
const PAUSE_FACTOR: u32 = 20;
/// A search that no administrator waits for also pauses between its pages when it has read for so
/// long.
const SPRINT: Duration = Duration::from_secs(1);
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
type Work = BTreeMap<Group, VecDeque<(ChunkId, u64)>>;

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
    clients: Vec<Arc<Client>>,
    /// Until then a search reads only the chunks that have lost bytes, unless a conversion is asked
    /// for.
    whole_at: Mono,
    backlog: Backlog,
    /// Chunks that may move when they have stopped changing: their version, and since when they
    /// have it.
    watched: BTreeMap<ChunkId, Seen<plan::Version>>,
    /// The first chunk that the last search had no room to note. The next one notes from there on,
    /// because the bytes of the earlier chunks may be unable to move.
    first: Option<ChunkId>,
    /// The count of requests for conversion that are carried out.
    converted: u64,
    /// The count at the last search, and since when no search has found bytes of these requests.
    asked: Seen<u64>,
}

/// Runs for as long as the master does. It reads many rows, so it should not share the master's
/// thread.
pub fn run(link: MoverLink) -> seam::BoxFuture<'static, ()> {
    Box::pin(follow_terms(link))
}

async fn follow_terms(link: MoverLink) {
    loop {
        tokio::time::sleep(link.limits().server_heartbeat).await;
        let Some(term) = link.term() else { continue };
        let (clients, whole_at, backlog, watched, first, converted, asked) = Default::default();
        let mover = Mover {
            link: &link,
            term,
            clients,
            whole_at,
            backlog,
            watched,
            first,
            converted,
            asked,
        };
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
                Ok(()) => backoff.reset(),
                Err(Stop::Tables(error)) => return Err(error),
                Err(Stop::Failed(Errno::ECANCELED)) => {}
                Err(Stop::Failed(errno)) => {
                    tracing::warn!(%errno, "compaction or conversion failed; will retry later");
                    self.backlog.obstacle =
                        "the last attempt failed; see the leader's log for the reason";
                    pause = pause.max(backoff.pause());
                }
            }
            self.link.report(self.backlog);
            for client in self.clients.drain(..) {
                let _ = client.shutdown().await;
            }
            let until = seam::now() + pause;
            while seam::now() < until && self.link.term() == Some(self.term) {
                tokio::time::sleep(rest).await;
            }
        }
        Ok(())
    }

    fn search_of<'a>(&'a self, view: &'a View) -> Search<'a> {
        let limits = self.link.limits();
        let now_ns = self.link.clock_ns();
        Search { view, limits, now_ns, is_converting: self.asked.value > self.converted }
    }

    /// Examines a chunk as it is now.
    fn examine(&self, view: &View, chunk: &pb::Chunk) -> Result<Finding, TableError> {
        let limits = self.link.limits();
        self.search_of(view).examine(chunk, |version| {
            let known = self.watched.get(&ChunkId(chunk.id)).filter(|known| known.value == version);
            known.is_some_and(|known| seam::now().since(known.since) >= limits.compact_after)
        })
    }

    /// Reads the chunks. Seals the open ones whose bytes should move, and returns the others. Also
    /// returns how long the reading took, without the waits for seals.
    async fn search(&mut self) -> Result<(Work, Duration), TableError> {
        let asked = self.link.view().get::<Counters>(&0)?.unwrap_or_default().conversions;
        self.asked = if asked == self.asked.value { self.asked } else { Seen::now(asked) };
        let mut work = Work::new();
        let mut watched = BTreeMap::new();
        let mut sums = BTreeMap::<Group, u64>::new();
        let mut next = Some(ChunkId(0));
        let mut noted = 0;
        let began = seam::now();
        let first = self.first.take().unwrap_or(ChunkId(0));
        let mut busy = Duration::ZERO;
        let is_whole = asked > self.converted || began >= self.whole_at;
        let mut converts = BTreeSet::new();
        while let Some(from) = next.take().filter(|_| self.link.term() == Some(self.term)) {
            let view = self.link.view();
            let mut to_seal = Vec::new();
            let page_began = seam::now();
            let mut chunks = page(&view, from, is_whole)?;
            next = chunks.last().map(|(id, _)| ChunkId(id.get() + 1));
            self.search_of(&view).sift(&mut chunks)?;
            for (id, chunk) in chunks {
                let found = self.examine(&view, &chunk)?;
                if let Some(version) = found.version.filter(|_| watched.len() < shrunk!(CHUNKS_MAX))
                {
                    let known = self.watched.get(&id).filter(|known| known.value == version);
                    watched.insert(id, known.copied().unwrap_or(Seen::now(version)));
                }
                self.asked.since = if found.is_asked { seam::now() } else { self.asked.since };
                to_seal.extend(found.needs_seal.then_some(id));
                for (group, runs) in found.runs {
                    converts.extend(
                        (Some(group.to.layout.into()) != chunk.layout).then(|| group.clone()),
                    );
                    let bytes = plan::packed(&runs);
                    *sums.entry(group.clone()).or_default() += bytes;
                    if chunk.state() != pb::ChunkState::Sealed || id < first {
                        continue;
                    }
                    if noted < shrunk!(CHUNKS_MAX) {
                        work.entry(group).or_default().push_back((id, bytes));
                        noted += 1;
                    } else if guard!(MOVER_STARVES_LATER_CHUNKS, self.first.is_none()) {
                        self.first = Some(id);
                    }
                }
            }
            drop(view);
            tokio::task::yield_now().await;
            let took = seam::now().since(page_began);
            busy += took;
            if busy > SPRINT && asked == self.converted {
                tokio::time::sleep(SPRINT.min(took * PAUSE_FACTOR)).await;
            }
            for id in to_seal {
                // The next search tries again.
                let _ = self.link.seal(id).await;
            }
        }
        // Under the rules of 0.3.0 a mount's late commit in the old class does not renew the
        // request.
        if began.since(self.asked.since) > self.link.limits().compact_after * 2 {
            self.converted = asked;
        }
        sums.retain(|group, bytes| group.layout_for(*bytes).is_some());
        work.retain(|group, _| sums.contains_key(group));
        if is_whole && !converts.iter().any(|group| sums.contains_key(group)) {
            // The next search is a short one, and need not wait.
            let pause = std::mem::take(&mut busy) * WHOLE_PAUSE_FACTOR;
            let is_long = fault!("mover: search of all chunks took long");
            self.whole_at =
                seam::now() + if is_long { self.link.limits().compact_after * 2 } else { pause };
        }
        self.watched = watched;
        if guard!(IMMOVABLE_BYTES_ARE_BACKLOG, first > ChunkId(0) || self.first.is_some()) {
            // Bytes that pay only together with chunks beyond the limit never move. As a backlog
            // they would keep aged chunks on their old kind of disk.
            let noted = |group: &Group| work.get(group).into_iter().flatten().map(|it| it.1).sum();
            let pays = |group: &Group| group.layout_for(noted(group)).is_some();
            sums.retain(|group, _| pays(group));
        }
        self.backlog.bytes = sums.values().sum();
        self.link.report(self.backlog);
        Ok((work, busy))
    }

    /// Runs the jobs of this work, several at a time. After a failure it begins no more.
    async fn carry_out(&mut self, work: Work) -> Result<(), Stop> {
        self.backlog.obstacle = "";
        let jobs = &Jobs { link: self.link, term: self.term, workers: Default::default() };
        let mut work = work;
        let mut running = FuturesUnordered::new();
        let mut outcome = Ok(());
        loop {
            if outcome.is_ok()
                && running.len() < self.link.jobs()
                && let Some((to, runs, bytes)) = self.next_job(&mut work)?
            {
                match self.client().await {
                    Ok(client) => running
                        .push(async move { jobs.run(client, to, runs).await.map(|()| bytes) }),
                    Err(errno) => outcome = Err(errno.into()),
                }
                continue;
            }
            self.link.report(self.backlog);
            match running.next().await {
                Some(Ok(bytes)) => self.backlog.bytes = self.backlog.bytes.saturating_sub(bytes),
                Some(Err(Stop::Tables(error))) => return Err(error.into()),
                Some(Err(failed)) => outcome = outcome.and(Err(failed)),
                None => return outcome,
            }
        }
    }

    /// Takes about a chunk's worth of bytes out of the work. Returns their runs as they are now,
    /// and their part of the backlog.
    fn next_job(
        &mut self,
        work: &mut Work,
    ) -> Result<Option<(Destination, Vec<MovedRun>, u64)>, TableError> {
        // An eighth of a chunk is not worth another chunk's bytes.
        let view = self.link.view();
        let enough = self.link.limits().chunk_bytes as u64 / 8 * 7;
        while let Some((group, mut chunks)) = work.pop_first() {
            if let Some(obstacle) = self.link.obstacle(group.to.layout)? {
                self.backlog.obstacle = obstacle;
                continue;
            }
            let mut runs = Vec::new();
            let mut bytes = 0;
            let mut sources = 0;
            while let Some((id, found)) = chunks.pop_front() {
                bytes += found;
                let Some(chunk) = view.get::<Chunks>(&id)? else { continue };
                if !self.link.is_readable(&chunk)? {
                    self.backlog.obstacle = "some of the data cannot be read";
                    continue;
                }
                runs.extend(self.examine(&view, &chunk)?.runs.remove(&group).unwrap_or_default());
                sources += chunk.stored().count();
                let is_full = bytes >= enough || runs.len() >= shrunk!(RUNS_IN_JOB);
                if sources >= SOURCES_IN_JOB
                    || is_full && group.layout_for(plan::packed(&runs)).is_some()
                {
                    break;
                }
            }
            // The next search finds the others.
            runs.truncate(RUNS_IN_JOB);
            work.extend((!chunks.is_empty()).then(|| (group.clone(), chunks)));
            match group.layout_for(plan::packed(&runs)).filter(|_| !runs.is_empty()) {
                Some(layout) => return Ok(Some((Destination { layout, ..group.to }, runs, bytes))),
                None => self.backlog.bytes = self.backlog.bytes.saturating_sub(bytes),
            }
        }
        Ok(None)
    }

    /// A client with room for another job. It caches and holds nothing.
    async fn client(&mut self) -> Result<Arc<Client>, Errno> {
        // Each job holds its client.
        if let Some(client) =
            self.clients.iter().find(|it| Arc::strong_count(it) <= JOBS_IN_SESSION)
        {
            return Ok(client.clone());
        }
        let (masters, trust) = self.link.way_in();
        let own = self.link.limits();
        let limits = Limits { inodes_held_max: 0, share_blocks_max: 0, ..own.clone() };
        let config = ClientConfig {
            masters,
            cluster: None,
            host: MoverLink::HOST.to_owned(),
            limits: Arc::new(limits),
        };
        let client = Client::connect_as(config, trust).await.map_err(|error| {
            tracing::debug!(%error, "the mover has no session");
            Errno::EAGAIN
        })?;
        self.clients.push(client.clone());
        Ok(client)
    }
}

/// The next chunks from this id on: of all, or of those that have lost bytes.
fn page(
    view: &View,
    from: ChunkId,
    is_whole: bool,
) -> Result<Vec<(ChunkId, pb::Chunk)>, TableError> {
    let most = shrunk!(CHUNKS_AT_ONCE);
    if is_whole {
        return view.range::<Chunks>(&from, None).take(most).collect();
    }
    mark!("mover reads only the chunks that have lost bytes");
    let garbage = view.range::<Garbage>(&from, None).take(most).map(|row| Ok(row?.0));
    let holes = view.range::<Holes>(&from, None).take(most).map(|row| Ok(row?.0));
    let ids = garbage.chain(holes).collect::<Result<BTreeSet<_>, TableError>>()?;
    ids.into_iter()
        .take(most)
        .map(|id| Ok((id, view.get::<Chunks>(&id)?.unwrap_or_default())))
        .collect()
}
