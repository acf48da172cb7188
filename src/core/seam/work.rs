//! Tasks, and work that blocks.

pub use futures_util::future::BoxFuture;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
pub use tokio::task::JoinHandle;

/// Starts a task on the calling node's runtime. The future is boxed, because tokio's code for tasks
/// is compiled four times for each type of future.
#[track_caller]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(Box::pin(future) as BoxFuture<'static, F::Output>)
}

/// Starts tasks on a runtime from any thread.
#[derive(Clone)]
pub struct Spawner(tokio::runtime::Handle);

impl From<tokio::runtime::Handle> for Spawner {
    fn from(runtime: tokio::runtime::Handle) -> Spawner {
        Spawner(runtime)
    }
}

impl Spawner {
    /// The spawner of the calling task's runtime. Panics outside of a runtime.
    pub fn current() -> Spawner {
        Spawner(tokio::runtime::Handle::current())
    }

    /// [`spawn`] on this runtime.
    #[track_caller]
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.0.spawn(Box::pin(future) as BoxFuture<'static, F::Output>)
    }

    /// Runs a future in a task of this runtime, which ends when the caller is dropped. `None` if the
    /// runtime has ended.
    pub async fn run<T: Send + 'static>(&self, future: BoxFuture<'static, T>) -> Option<T> {
        struct Aborts<T>(JoinHandle<T>);
        impl<T> Drop for Aborts<T> {
            fn drop(&mut self) {
                self.0.abort();
            }
        }
        let mut task = Aborts(self.0.spawn(future));
        (&mut task.0).await.ok()
    }

    /// Runs `work` so that this runtime watches the sockets that it makes.
    pub fn within<T>(&self, work: impl FnOnce() -> T) -> T {
        let _runtime = self.0.enter();
        work()
    }

    /// [`spawn_eager`] on this runtime.
    pub fn spawn_eager(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.within(|| spawn_eager(future));
    }
}

/// Further threads for tasks, which end when this is dropped. A simulation schedules these tasks like
/// all others of their machine.
pub struct Threads {
    /// Starts tasks on the threads.
    pub spawner: Spawner,
    #[cfg(not(feature = "sim"))]
    runtime: Option<tokio::runtime::Runtime>,
}

impl Threads {
    /// Starts `count` threads with this name. Fails if the system has no descriptors left.
    #[cfg_attr(feature = "sim", expect(unused_variables))]
    pub fn start(name: &str, count: usize) -> std::io::Result<Threads> {
        #[cfg(feature = "sim")]
        return Ok(Threads { spawner: Spawner::current() });
        #[cfg(not(feature = "sim"))]
        {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            let runtime = builder.worker_threads(count).thread_name(name).enable_all().build()?;
            Ok(Threads { spawner: Spawner(runtime.handle().clone()), runtime: Some(runtime) })
        }
    }
}

#[cfg(not(feature = "sim"))]
impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs a future on the calling thread until it first waits. Nothing wakes the future, so the
/// caller must give a pending one to a task, which polls it again. `None` if the future has
/// panicked: the panic hook has reported that, and the caller goes on.
#[inline]
pub fn poll_once<F: Future + ?Sized>(future: Pin<&mut F>) -> Option<Poll<F::Output>> {
    catch_unwind(AssertUnwindSafe(|| future.poll(&mut Context::from_waker(Waker::noop())))).ok()
}

/// Starts a task and runs it on the calling thread until it first waits. So a request is sent by
/// the thread that made it, without waking another one. The caller must not hold a lock that the
/// task takes. In a simulation the scheduler decides when the task first runs.
pub fn spawn_eager<F>(future: F)
where
    F: Future<Output = ()> + Send + 'static,
{
    #[cfg(not(feature = "sim"))]
    {
        let mut future: BoxFuture<'static, ()> = Box::pin(future);
        if poll_once(future.as_mut()) == Some(Poll::Pending) {
            tokio::spawn(future);
        }
    }
    #[cfg(feature = "sim")]
    spawn(future);
}

/// Runs disk work that may block for long, on a thread that polls no tasks. In a simulation the
/// work takes effect at its beginning, at its end, or call by call, and the future waits for as
/// long as the simulated disk took.
///
/// Dropping the future does not stop work that has begun.
pub async fn blocking<T, F>(work: F) -> T
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    #[cfg(not(feature = "sim"))]
    use real::blocking;
    #[cfg(feature = "sim")]
    use sim::blocking;
    *blocking(Box::new(move || Box::new(work()))).await.downcast().expect("the work's result")
}

/// With one type for all work and one for all results, the code that runs work elsewhere is
/// compiled only once.
type Work = Box<dyn FnOnce() -> Done + Send>;
type Done = Box<dyn std::any::Any + Send>;

/// [`blocking`] for urgent work that is short unless the disk is slow. It runs on the calling
/// thread if the runtime has other threads to continue with, which saves two switches between
/// threads.
pub async fn blocking_here<T, F>(work: F) -> T
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    #[cfg(not(feature = "sim"))]
    {
        use tokio::runtime::{Handle, RuntimeFlavor};
        if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            #[expect(clippy::disallowed_methods, reason = "the seam itself")]
            return tokio::task::block_in_place(work);
        }
    }
    blocking(work).await
}

/// Does the same disk work for each item, for up to `most` items at a time, and waits for all of
/// them. Call it inside of [`blocking`]. The results are in the order of the items.
pub fn concurrently<I, T, F>(most: usize, items: Vec<I>, work: F) -> Vec<T>
where
    I: Send,
    T: Send,
    F: Fn(I) -> T + Sync,
{
    let workers = most.min(items.len()).max(1);
    #[cfg(not(feature = "sim"))]
    {
        real::concurrently(workers, items, work)
    }
    #[cfg(feature = "sim")]
    {
        sim::concurrently(workers, items, work)
    }
}

/// Does the work in a thread of its own, and waits for it. A simulation uses the caller's thread.
pub fn in_new_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    if cfg!(feature = "sim") {
        return work();
    }
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Must be awaited after disk calls that were made inline. In a simulation it waits for as long as
/// the simulated disk took, and tells the simulator that the thread was blocked for this time.
/// Otherwise it does nothing.
pub async fn settle() {
    #[cfg(feature = "sim")]
    {
        let owed = sim::take_owed();
        sim::stand_still(owed);
        sim::pay(owed).await;
    }
}

#[cfg(feature = "sim")]
pub(super) use sim::take_owed;
#[cfg(feature = "sim")]
pub use sim::{on_stall, owe, owed};

#[cfg(not(feature = "sim"))]
mod real {
    use super::{Done, Work};
    use crate::seam::{Mutex, catch_panic};
    use std::panic::resume_unwind;

    pub(super) async fn blocking(work: Work) -> Done {
        #[expect(clippy::disallowed_methods, reason = "the seam itself")]
        let joined = tokio::task::spawn_blocking(|| catch_panic(work)).await;
        // The panic is raised again here, because only the caller knows whether it is contained.
        let done = joined.unwrap_or_else(|error| resume_unwind(error.into_panic()));
        done.unwrap_or_else(|panic| panic!("{panic}"))
    }

    /// Uses this thread and up to `workers - 1` more; fewer if the system refuses to start them.
    pub(super) fn concurrently<I, T, F>(workers: usize, items: Vec<I>, work: F) -> Vec<T>
    where
        I: Send,
        T: Send,
        F: Fn(I) -> T + Sync,
    {
        let waiting = Mutex::new(items.into_iter().enumerate());
        let take_items = || {
            let mut done = Vec::new();
            loop {
                let next = waiting.lock().next();
                let Some((place, item)) = next else { return done };
                done.push((place, work(item)));
            }
        };
        let mut done = std::thread::scope(|scope| {
            #[expect(clippy::disallowed_types, reason = "the seam itself")]
            let other = |_| std::thread::Builder::new().spawn_scoped(scope, take_items);
            let others: Vec<_> = (1..workers).map(other).map_while(Result::ok).collect();
            let mut done = take_items();
            for other in others {
                done.extend(other.join().unwrap_or_else(|panic| resume_unwind(panic)));
            }
            done
        });
        done.sort_unstable_by_key(|(place, _)| *place);
        done.into_iter().map(|(_, result)| result).collect()
    }
}

#[cfg(feature = "sim")]
mod sim {
    use super::{Done, Work};
    use madsim::runtime::Handle;
    use madsim::task::NodeId;
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::sync::OnceLock;
    use std::time::Duration;

    type Debts = BTreeMap<Option<NodeId>, Duration>;
    type Stall = Box<dyn Fn(NodeId, Duration) + Send + Sync>;

    thread_local! {
        /// Time that the simulated disks of each machine took, and that its tasks still have to
        /// wait for. The key `None` stands for code outside of a simulation.
        static OWED: RefCell<Debts> = const { RefCell::new(BTreeMap::new()) };
    }

    static STALL: OnceLock<Stall> = OnceLock::new();

    /// The machine whose code runs now.
    fn here() -> Option<NodeId> {
        Handle::try_current().ok().map(|_| madsim::plugin::node())
    }

    /// Calls `stall` after inline disk calls, with the machine and the time they took. Only the
    /// first call has an effect.
    pub fn on_stall(stall: Stall) {
        _ = STALL.set(stall);
    }

    /// Adds the time that a simulated disk call takes. The next task of this machine that awaits
    /// `blocking` or `settle` waits for it.
    pub fn owe(time: Duration) {
        OWED.with_borrow_mut(|owed| *owed.entry(here()).or_default() += time);
    }

    /// Disk time of this machine that no task has waited for yet.
    pub fn owed() -> Duration {
        OWED.with_borrow(|owed| owed.get(&here()).copied().unwrap_or_default())
    }

    pub fn take_owed() -> Duration {
        OWED.with_borrow_mut(|owed| owed.remove(&here()).unwrap_or_default())
    }

    pub(super) async fn blocking(work: Work) -> Done {
        let (value, owed) = elsewhere(work).await;
        pay(owed).await;
        value
    }

    /// Carries out work as another thread would. Returns its result, and the time that the caller
    /// still has to wait.
    ///
    /// Work that takes effect at once shows a caller that counts later writes as synced. Work that
    /// takes effect at its end shows one that does not wait for it, because a reply or a power loss
    /// can overtake it.
    async fn elsewhere(work: Work) -> (Done, Duration) {
        if crate::fault!("seam: work runs as a thread") {
            let before = take_owed();
            let thread = madsim::task::spawn_local(crate::seam::threads::run(work));
            let (done, owed) = thread.await.expect("the work ends only with its machine");
            return (done, before + owed);
        }
        let work = || crate::seam::cost::aside(work);
        if !crate::fault!("seam: work takes effect at its end") {
            return (work(), take_owed());
        }
        let before = take_owed();
        let late = Duration::from_millis(1 + crate::seam::rng::random_u64() % 4);
        // The work goes on if the caller is dropped, so it has a task of its own.
        let task = super::spawn(async move {
            tokio::time::sleep(late).await;
            (work(), (before + take_owed()).saturating_sub(late))
        });
        task.await.expect("the work ends only with its machine")
    }

    /// Carries out all items now, one after another, and adds the time that `workers` threads would
    /// have taken. Each item goes to the worker that is free first, and the time added is that of
    /// the worker that ends last.
    pub(super) fn concurrently<I, T>(
        workers: usize,
        items: Vec<I>,
        work: impl Fn(I) -> T,
    ) -> Vec<T> {
        let mut busy_for = vec![take_owed(); workers];
        let each = items.into_iter().map(|item| {
            let worker = busy_for.iter_mut().min().expect("at least one worker");
            owe(*worker);
            let result = work(item);
            *worker = take_owed();
            result
        });
        let results = each.collect();
        owe(busy_for.into_iter().max().unwrap_or_default());
        results
    }

    pub(super) fn stand_still(time: Duration) {
        if let (Some(stall), Some(node)) = (STALL.get(), here()) {
            stall(node, time);
        }
    }

    pub(super) async fn pay(owed: Duration) {
        if !owed.is_zero() {
            tokio::time::sleep(owed).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn results_are_in_order_and_few_items_are_processed_at_a_time() {
        let now = AtomicUsize::new(0);
        let most = AtomicUsize::new(0);
        let squares = concurrently(3, (0..200_u64).collect(), |number| {
            most.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            std::thread::yield_now();
            now.fetch_sub(1, Ordering::SeqCst);
            number * number
        });
        assert_eq!(squares, (0..200).map(|number| number * number).collect::<Vec<u64>>());
        assert!((1..=3).contains(&most.load(Ordering::SeqCst)));
        assert!(concurrently(3, Vec::new(), |number: u64| number).is_empty());
    }

    #[cfg(feature = "sim")]
    #[test]
    fn the_time_added_is_that_of_the_busiest_worker() {
        use std::time::Duration;

        owe(Duration::from_millis(5));
        concurrently(2, vec![40, 10, 10, 10, 30], |ms| owe(Duration::from_millis(ms)));
        assert_eq!(sim::take_owed(), Duration::from_millis(5 + 30 + 30));
    }
}
