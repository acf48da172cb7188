//! The queue in front of a disk. The requests that wait for one replica are a batch: the writer
//! carries them out in order, makes the replica durable with one sync, and answers them. Batches of
//! different replicas run at once, so that none waits for another's sync. Deletes make one batch
//! together, because they share the syncs of directories.

use super::{Append, Blocks, ReplicaId, Store, StoreError};
use mooseng_core::pb::Hole;
use mooseng_core::seam::Mutex;
use mooseng_core::{fault, guard, mark, seam, shrunk};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

type Answer = Result<u64, StoreError>;

/// An append that arrives before its predecessor waits at most this long for it.
const REORDER_WAIT: Duration = Duration::from_millis(100);

/// Appends of at most this many bytes may be carried out on the thread that read the request.
/// Handing a longer one to another thread costs little in comparison to its own work.
const HERE_BYTES_MAX: usize = 64 << 10;

/// Most batches under way on one disk. Each takes a thread.
const BATCHES_MAX: usize = 16;

enum Job {
    /// The flag is set if the bytes must be durable before the answer.
    Append(Admitted, bool),
    /// The number is the length up to which the replica must be durable.
    Sync(ReplicaId, u64),
    /// The number is the length at which the replica is sealed.
    Seal(ReplicaId, u64),
    Punch(ReplicaId, Vec<Hole>),
    Delete(ReplicaId),
    Review(ReplicaId),
}

impl Job {
    fn replica(&self) -> ReplicaId {
        match self {
            Job::Append(job, _) => job.append.id(),
            Job::Sync(id, _)
            | Job::Seal(id, _)
            | Job::Punch(id, _)
            | Job::Delete(id)
            | Job::Review(id) => *id,
        }
    }

    /// Jobs with the same key can share a batch: their replica, or `None` for deletes.
    fn key(&self) -> Option<ReplicaId> {
        (!matches!(self, Job::Delete(_))).then(|| self.replica())
    }
}

/// An append whose bytes count against the disk's queue until it has been carried out, even if the
/// caller has stopped waiting for the answer.
#[derive(Clone)]
pub struct Admitted {
    append: Append,
    _room: Arc<OwnedSemaphorePermit>,
}

struct Pending {
    job: Job,
    answer: oneshot::Sender<Answer>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Pending>,
    /// The replicas of each batch under way, by [`Job::key`].
    running: BTreeMap<Option<ReplicaId>, BTreeSet<ReplicaId>>,
    closed: bool,
}

impl Queue {
    /// Begins the batch of the oldest request that need not wait. No request overtakes another one
    /// for its replica.
    fn take(&mut self) -> Option<Vec<Pending>> {
        let has_room = guard!(DISK_SYNCS_IN_TURN, self.running.len() < shrunk!(BATCHES_MAX, 2));
        if !has_room && !self.running.is_empty() {
            return None;
        }
        let mut batch = Vec::<Pending>::new();
        let mut passed = BTreeSet::new();
        let is_short = self.waiting.len() > 1 && fault!("store: batch cut short");
        for _ in 0..self.waiting.len() {
            let next = self.waiting.pop_front()?;
            let key = next.job.key();
            let id = next.job.replica();
            let fits = match batch.first() {
                Some(first) => first.job.key() == key && !is_short,
                None => !self.running.contains_key(&key),
            };
            if fits && !passed.contains(&id) && !self.running.values().any(|ids| ids.contains(&id))
            {
                batch.push(next);
            } else {
                passed.insert(id);
                self.waiting.push_back(next);
            }
        }
        self.running
            .insert(batch.first()?.job.key(), batch.iter().map(|it| it.job.replica()).collect());
        Some(batch)
    }
}

/// Carries out every change of the replicas of one disk, even if the caller has stopped waiting for
/// the answer.
pub struct Writer {
    store: Arc<Store>,
    queue: Mutex<Queue>,
    /// Number of batches in which something succeeded. An append that waits for its predecessor
    /// tries again when this changes. Its own refusals do not count, or it would try again without
    /// a pause.
    progress: watch::Sender<u64>,
    /// Changes when a batch has ended.
    idle: watch::Sender<()>,
    /// Limits reads that may wait for the disk.
    reads: Arc<Semaphore>,
    /// Bytes of appends that the queue can still take.
    room: Arc<Semaphore>,
}

/// Most reads and checks that wait for one disk at the same time. So a disk that hangs blocks at
/// most this many of the process's threads for blocking work, and the others serve the other disks.
const READS_AT_ONCE: usize = 32;

impl Writer {
    /// The queue in front of `store`.
    pub fn new(store: Arc<Store>) -> Arc<Writer> {
        let progress = watch::Sender::new(0);
        let idle = watch::Sender::new(());
        let reads = Arc::new(Semaphore::new(shrunk!(READS_AT_ONCE, 2)));
        let room = Arc::new(Semaphore::new(store.limits().store_queue_bytes_max));
        Arc::new(Writer { store, queue: Mutex::default(), progress, idle, reads, room })
    }

    /// The store behind the queue.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// [`Store::read`] of each range, at most `READS_AT_ONCE` such lists at a time.
    pub async fn read_ranges(
        &self,
        id: ReplicaId,
        ranges: Vec<mooseng_core::pb::ReadRange>,
    ) -> Result<Vec<Blocks>, StoreError> {
        let read = move |store: &Arc<Store>| {
            let mut call = None;
            let found = ranges.chunk_by(crate::read::are_close).map(|close| {
                // Each read is a call of its own, or a long list would make the disk seem slow.
                call = Some(store.begin_call());
                store.read_together(id, close)
            });
            let found: Result<Vec<_>, _> = found.collect();
            (found.map(|lists| lists.into_iter().flatten().collect()), call)
        };
        self.in_turn(read).await.0
    }

    /// Counts the append's bytes against the room of the queue, or refuses with
    /// [`StoreError::Busy`] if there is none left. So a disk that hangs holds a bounded number of
    /// bytes, and the server need not count them against its own memory for requests any more.
    pub fn admit(&self, append: Append) -> Result<Admitted, StoreError> {
        let bytes = u32::try_from(append.bytes()).unwrap_or(u32::MAX);
        match self.room.clone().try_acquire_many_owned(bytes) {
            Ok(room) => Ok(Admitted { append, _room: Arc::new(room) }),
            Err(_) => Err(self.full()),
        }
    }

    /// Refuses at once if the disk hangs, so that the caller does not wait for it.
    fn refuse_if_hung(&self) -> Result<(), StoreError> {
        let hangs = self.store.hangs();
        if hangs { Err(StoreError::DiskFailed(self.store.describe())) } else { Ok(()) }
    }

    fn full(&self) -> StoreError {
        mark!("store: queue full");
        StoreError::Busy(self.store.describe())
    }

    /// [`Store::verify`], limited like a read.
    pub async fn verify(&self, id: ReplicaId) -> Result<Vec<u32>, StoreError> {
        self.refuse_if_hung()?;
        self.in_turn(move |store| store.verify(id)).await
    }

    /// Carries out work that may wait for the disk, on a thread for blocking work. At most
    /// `READS_AT_ONCE` at a time.
    async fn in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Store>) -> T + Send + 'static,
    ) -> T {
        let turn = self.reads.clone().acquire_owned().await;
        let store = self.store.clone();
        // The permit is released when the work ends, even if the caller has stopped waiting.
        seam::blocking(move || {
            let _turn = turn;
            work(&store)
        })
        .await
    }

    /// [`Store::append`]; with `sync` the bytes are durable when it returns. Returns the replica's
    /// length. An append that arrives before its predecessor waits up to `REORDER_WAIT` for it.
    pub async fn append(self: &Arc<Writer>, admitted: Admitted, sync: bool) -> Answer {
        let deadline = seam::now() + REORDER_WAIT;
        let mut progress = self.progress.subscribe();
        let append = &admitted.append;
        loop {
            let answer = self.submit(Job::Append(admitted.clone(), sync)).await;
            let early = match &answer {
                Err(StoreError::WrongOffset { offset, length, sealed, .. }) => {
                    !sealed && offset > length
                }
                Err(StoreError::NoSuchReplica(_)) => append.offset() > 0,
                _ => false,
            };
            let left = seam::now().until(deadline);
            if !early || left.is_zero() {
                return answer;
            }
            mark!("store: append waits for its predecessor");
            // The predecessor may be in any of the next batches. If it is not carried out in time,
            // the last refusal is the answer.
            if tokio::time::timeout(left, progress.changed()).await.is_err() {
                return answer;
            }
        }
    }

    /// Makes the replica durable, up to `up_to` at least (invariant A1). Returns its durable
    /// length.
    pub async fn sync(self: &Arc<Writer>, id: ReplicaId, up_to: u64) -> Answer {
        self.submit(Job::Sync(id, up_to)).await
    }

    /// [`Store::seal`].
    pub async fn seal(self: &Arc<Writer>, id: ReplicaId, length: u64) -> Answer {
        self.submit(Job::Seal(id, length)).await
    }

    /// [`Store::punch`].
    pub async fn punch(
        self: &Arc<Writer>,
        id: ReplicaId,
        holes: Vec<Hole>,
    ) -> Result<(), StoreError> {
        self.submit(Job::Punch(id, holes)).await.map(drop)
    }

    /// [`Store::delete`].
    pub async fn delete(self: &Arc<Writer>, id: ReplicaId) -> Result<(), StoreError> {
        self.submit(Job::Delete(id)).await.map(drop)
    }

    /// [`Store::review`].
    pub async fn review(self: &Arc<Writer>, id: ReplicaId) -> Answer {
        self.refuse_if_hung()?;
        self.submit(Job::Review(id)).await
    }

    /// Number of requests that wait.
    pub fn pending(&self) -> usize {
        self.queue.lock().waiting.len()
    }

    /// Refuses new work, waits for the batches under way, and makes everything durable.
    pub async fn close(self: &Arc<Writer>) {
        let mut idle = self.idle.subscribe();
        self.queue.lock().closed = true;
        while !self.queue.lock().running.is_empty() {
            if idle.changed().await.is_err() {
                break;
            }
        }
        let store = self.store.clone();
        if let Err(error) = seam::blocking(move || store.close()).await {
            let disk = self.store.describe();
            tracing::warn!(
                "{disk}: not closed cleanly; the next start will run extra checks: {error}"
            );
        }
    }

    async fn submit(self: &Arc<Writer>, job: Job) -> Answer {
        let limits = self.store.limits();
        let (answer, answered) = oneshot::channel();
        let (is_idle, batch) = {
            let mut queue = self.queue.lock();
            if queue.closed {
                return Err(StoreError::Closed);
            }
            let full = queue.waiting.len() >= limits.store_queue_max;
            if full || fault!("store: queue full") {
                return Err(self.full());
            }
            queue.waiting.push_back(Pending { job, answer });
            (queue.running.is_empty(), queue.take())
        };
        if let Some(batch) = batch {
            // The batch has a task of its own, because this caller may be dropped while others
            // still wait for answers.
            let here = is_idle && is_quick(&batch);
            seam::spawn_eager(self.clone().carry_out(batch, here));
        }
        answered.await.unwrap_or(Err(StoreError::Closed))
    }

    /// Carries out a batch, if `here` on the thread that read its request. Its answer is then sent
    /// from there.
    async fn carry_out(self: Arc<Writer>, batch: Vec<Pending>, here: bool) {
        let store = self.store.clone();
        let key = batch[0].job.key();
        let (jobs, answers): (Vec<Job>, Vec<_>) =
            batch.into_iter().map(|pending| (pending.job, pending.answer)).unzip();
        let work = move || {
            let call = if key.is_some() { store.begin_call() } else { store.begin_deletes() };
            (run(&store, jobs), call)
        };
        let (results, call) =
            if here { seam::blocking_here(work).await } else { seam::blocking(work).await };
        drop(call);
        self.end(key);
        if results.iter().any(Result::is_ok) {
            self.progress.send_modify(|batches| *batches += 1);
        }
        for (answer, result) in answers.into_iter().zip(results) {
            let _ = answer.send(result);
        }
    }

    /// Ends a batch, and starts those that have waited for it.
    fn end(self: &Arc<Writer>, key: Option<ReplicaId>) {
        let mut queue = self.queue.lock();
        queue.running.remove(&key);
        while let Some(batch) = queue.take() {
            seam::spawn(self.clone().carry_out(batch, false));
        }
        self.idle.send_replace(());
    }
}

/// Whether the batch is one small synced append. Everything else takes longer, and a thread that
/// reads requests should not be kept busy with many of them.
fn is_quick(batch: &[Pending]) -> bool {
    let small =
        |job: &Job| matches!(job, Job::Append(job, true) if job.append.bytes() <= HERE_BYTES_MAX);
    batch.len() == 1 && batch.iter().all(|pending| small(&pending.job))
}

/// Carries out one batch. The results are in the order of the jobs. Syncs and deletes are collected
/// first and then carried out together, one sync for each replica and directory; their results
/// replace those of the first pass.
fn run(store: &Store, jobs: Vec<Job>) -> Vec<Answer> {
    let mut to_sync = BTreeSet::new();
    let mut to_delete = Vec::new();
    let mut results: Vec<Answer> = Vec::with_capacity(jobs.len());
    for job in &jobs {
        results.push(match job {
            Job::Append(Admitted { append, .. }, sync) => {
                let appended = store.append(append);
                if *sync && appended.is_ok() {
                    to_sync.insert(append.id());
                }
                appended
            }
            Job::Sync(id, _) => {
                to_sync.insert(*id);
                Ok(0)
            }
            Job::Seal(id, length) => store.seal(*id, *length),
            Job::Punch(id, holes) => store.punch(*id, holes).map(|()| 0),
            Job::Review(id) => store.review(*id),
            // Checked one by one, so that a refused delete does not hold back the others.
            Job::Delete(id) => store.not_being_built(*id).map(|()| {
                to_delete.push(*id);
                0
            }),
        });
    }
    let synced = sync_all(store, to_sync);
    let deleted = if to_delete.is_empty() { Ok(()) } else { store.delete(&to_delete) };
    for (job, result) in jobs.iter().zip(&mut results) {
        let new = match (job, &*result) {
            (Job::Append(job, true), Ok(_)) => synced[&job.append.id()].clone(),
            (Job::Sync(id, up_to), _) => synced[id].clone().and_then(|length| {
                let short = StoreError::NotDurable { id: *id, length, wanted: *up_to };
                if length < *up_to { Err(short) } else { Ok(length) }
            }),
            (Job::Delete(_), Ok(_)) => deleted.clone().map(|()| 0),
            (_, result) => result.clone(),
        };
        *result = new;
    }
    results
}

fn sync_all(store: &Store, ids: BTreeSet<ReplicaId>) -> BTreeMap<ReplicaId, Answer> {
    let ids: Vec<ReplicaId> = ids.into_iter().collect();
    let synced = store.sync(&ids);
    ids.into_iter().zip(synced).collect()
}
