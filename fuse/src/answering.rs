//! Runs the work for requests that must wait, and lets killed programs end meanwhile.
//!
//! The kernel keeps even a killed program until its request is answered. So such a request gets
//! EINTR, which no program sees. Its work is not cancelled, because the masters may have applied a
//! part of it: it runs on as an *orphan*.

use crate::callers;
use crate::filesystem::MooseFilesystem;
use crate::shared::Shared;
use mooseng_client::Handle;
use mooseng_client::kernel::{Call, Request as Kind};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// While a request waits, the mount checks at every second tick whether its program was killed. The
/// kernel's FUSE_INTERRUPT cannot replace that: it comes only for the first signal, and not for the
/// closes of an exiting program.
const TICK: Duration = Duration::from_millis(250);

/// The result of a request's work.
pub(crate) trait Outcome: Send + 'static {
    /// What the kernel would have closed later, had it got this result.
    fn opened(&self, _: Call) -> Option<OpenHandle> {
        None
    }
}

/// The work for a request. Its future has some KiB, so it is boxed before anything wraps and
/// thereby copies it.
type Work<T> = Pin<Box<dyn Future<Output = Result<T, Errno>> + Send>>;

/// A file or directory that the client has opened for the kernel.
pub(crate) enum OpenHandle {
    File(InodeId, Handle),
    Directory(u64),
}

#[derive(Clone, Copy)]
struct Orphan {
    /// Rises with each new orphan.
    number: u64,
    call: Call,
}

/// The requests of killed programs whose work still runs.
#[derive(Default)]
pub(crate) struct Orphans {
    /// The last number that was given, and the orphans.
    list: watch::Sender<(u64, Vec<Orphan>)>,
    /// Whether the list has an orphan. Requests read this without taking a lock.
    any: AtomicBool,
    /// One timer serves all requests, because a timer for each would wake the runtime's driver each
    /// time.
    tick: Notify,
}

/// Ticks for as long as the mount exists.
pub(crate) async fn tick(shared: Weak<Shared>) {
    while shared.upgrade().map(|shared| shared.orphans.tick.notify_waiters()).is_some() {
        tokio::time::sleep(TICK).await;
    }
}

impl Orphans {
    fn add(&self, call: Call) -> u64 {
        let mut number = 0;
        self.list.send_modify(|(last, list)| {
            *last += 1;
            number = *last;
            list.push(Orphan { number, call });
            self.any.store(true, Ordering::Release);
        });
        number
    }

    fn remove(&self, number: u64) {
        self.list.send_modify(|(_, list)| {
            list.retain(|orphan| orphan.number != number);
            self.any.store(!list.is_empty(), Ordering::Release);
        });
    }

    /// The number of the newest orphan that passes the test.
    fn newest(&self, test: impl Fn(Call) -> bool) -> Option<u64> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        let found = self.list.borrow().1.iter().rfind(|orphan| test(orphan.call)).copied();
        found.map(|orphan| orphan.number)
    }

    /// The orphan that must end before this request begins. The kernel no longer keeps the two
    /// apart, so a killed program's write, truncation or unlock could otherwise undo that of a
    /// later program.
    pub(crate) fn before(&self, call: Call) -> Option<u64> {
        self.newest(|other| other.ino == call.ino && is_ordered(other) && is_ordered(call))
    }

    async fn ended(&self, number: u64) {
        let mut list = self.list.subscribe();
        let _ = list.wait_for(|(_, list)| list.iter().all(|orphan| orphan.number != number)).await;
    }

    /// Returns when the thread of this request has been killed.
    async fn killed(&self, call: Call) {
        let thread = call.caller.thread;
        // A killed program closes its files one by one, and should not wait anew for each.
        let mut is_suspect = self.newest(|other| other.caller.thread == thread).is_some();
        loop {
            if !std::mem::take(&mut is_suspect) {
                self.tick.notified().await;
                self.tick.notified().await;
            }
            if seam::blocking(move || callers::is_killed(thread)).await {
                return;
            }
        }
    }
}

/// Whether the request may change a file's content or locks. `Other` includes fallocate(2) and
/// copy_file_range(2).
fn is_ordered(call: Call) -> bool {
    use Kind::{Flush, Lock, Other, Release, Setattr, Write};
    matches!(call.kind, Write | Setattr | Other | Lock | Flush | Release)
}

/// The call for a request that the kernel makes by itself. The thread that it names does not wait
/// for the answer.
pub(crate) fn of_kernel(mut call: Call) -> Call {
    call.caller.thread = 0;
    call
}

impl MooseFilesystem {
    /// Runs the work for a request on this thread until it first waits, then on the runtime. So a
    /// call to another machine is sent before any other thread must wake up. `send` answers the
    /// kernel with the result.
    ///
    /// The number of these tasks is not limited here: the kernel limits its open requests, and the
    /// work of an orphan ends at the client's deadlines.
    pub(crate) fn spawn<R: Send + 'static, T: Outcome, F>(
        &self,
        call: Call,
        reply: (R, impl FnOnce(R, Result<T, Errno>) + Send + 'static),
        work: impl FnOnce(Arc<Shared>) -> F,
    ) where
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        self.run(&self.runtime, call, reply, Box::pin(work(self.shared.clone())));
    }

    /// [`MooseFilesystem::spawn`] on the thread for short reads.
    pub(crate) fn spawn_apart<R: Send + 'static, T: Outcome, F>(
        &self,
        call: Call,
        reply: (R, impl FnOnce(R, Result<T, Errno>) + Send + 'static),
        work: impl FnOnce(Arc<Shared>) -> F,
    ) where
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        self.run(&self.shared.short_reads, call, reply, Box::pin(work(self.shared.clone())));
    }

    /// [`MooseFilesystem::spawn`] for a request that needs permissions. Those through an open file
    /// need none.
    pub(crate) fn spawn_for<R: Send + 'static, T: Outcome, F>(
        &self,
        call: Call,
        reply: (R, impl FnOnce(R, Result<T, Errno>) + Send + 'static),
        work: impl FnOnce(Arc<Shared>) -> F,
    ) where
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        let work: Work<T> = Box::pin(work(self.shared.clone()));
        let shared = self.shared.clone();
        let work = async move { shared.frontend.prepare_retry(call, work.await).await };
        self.run(&self.runtime, call, reply, Box::pin(call.caller.runs(callers::groups, work)));
    }

    fn run<R: Send + 'static, T: Outcome>(
        &self,
        runtime: &seam::Spawner,
        call: Call,
        (reply, send): (R, impl FnOnce(R, Result<T, Errno>) + Send + 'static),
        mut work: Work<T>,
    ) {
        if let Some(orphan) = self.shared.orphans.before(call) {
            let shared = self.shared.clone();
            work = Box::pin(async move {
                shared.orphans.ended(orphan).await;
                work.await
            });
        }
        if let Some(turn) = self.shared.frontend.turn(call) {
            work = Box::pin(async move {
                let _turn = turn.await;
                work.await
            });
        }
        let mut work = call.actor.runs(work);
        match runtime.within(|| seam::poll_once(Pin::new(&mut work))) {
            Some(Poll::Ready(outcome)) => return runtime.within(|| send(reply, outcome)),
            Some(Poll::Pending) => {}
            // A panic ends the request, not this thread.
            None => return,
        }
        let shared = self.shared.clone();
        let since = seam::now();
        let waiting = shared.gate.waiting.clone();
        let answer = async move {
            let _counted = waiting;
            tokio::select! {
                biased;
                outcome = &mut work => {
                    send(reply, outcome);
                    return shared.frontend.counters.waited(call.kind, since);
                }
                () = shared.orphans.killed(call), if call.caller.thread != 0 => {}
            }
            let number = shared.orphans.add(call);
            send(reply, Err(Errno::EINTR));
            let opened = work.await.ok().and_then(|outcome| outcome.opened(call));
            shared.orphans.remove(number);
            Box::pin(shared.clear_up(call, opened)).await;
        };
        runtime.spawn(answer);
    }
}

impl Shared {
    /// An orphan has ended. The client believes that the kernel has applied its result, so the
    /// kernel must drop what it has cached of the inode.
    async fn clear_up(&self, call: Call, opened: Option<OpenHandle>) {
        if matches!(call.kind, Kind::Write | Kind::Setattr | Kind::Other | Kind::Open | Kind::Lock)
        {
            self.frontend.orphaned(call.ino).await;
        }
        match opened {
            Some(OpenHandle::File(ino, handle)) => {
                let mut call = call;
                call.ino = ino;
                self.frontend.release(call, handle).await;
            }
            Some(OpenHandle::Directory(handle)) => self.frontend.close_directory(call, handle),
            None => {}
        }
    }
}
