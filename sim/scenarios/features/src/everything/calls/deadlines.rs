//! Draws calls on a locked file, for a mount with a short deadline. Before some calls the mount stops
//! hearing one kind of reply, so that they miss the deadline while the session lives.
//!
//! A call may fail then, but a success must keep its promise, and no lock may outlast its file's close.

use super::{Feature, Generator, Process, Stage, Step, Trouble, digest, same};
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{About, Condition, LockKind};
use mooseng_namespace::tables::Locks;
use mooseng_objects::{Error, Store};
use mooseng_sim_support::files::noise;
use mooseng_sim_world::kernel::{self, Fd, FileLock, Kernel, LockCall, O_CREAT, O_RDWR};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_tables::Read;
use mooseng_wire::{Call, calls};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const DEADLINE: Duration = Duration::from_secs(1);
const CALLS: [u16; 5] = [
    calls::SubmitBatch::METHOD,
    calls::SubmitBatch::METHOD,
    calls::Append::METHOD,
    calls::OpenChunk::METHOD,
    calls::Query::METHOD,
];

/// The call that ends the work on a file.
#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub enum Ending {
    Fsync,
    Downgrade,
    Unlock,
    Close,
    /// The masters need several steps for it.
    Punch,
    /// A gateway stores an object on the condition that its key is new.
    Put,
}

pub struct Impatient {
    stage: Arc<Stage>,
    machine: String,
    client: Arc<Client>,
    program: kernel::Process,
    top: String,
    closed: Vec<InodeId>,
    /// It ends the client when it is dropped, so it stays for the life of the process.
    store: Option<Store>,
}

impl Generator for Impatient {
    type Method = Ending;
    const FEATURE: Feature = Feature::MissedDeadlines;

    fn limits(usual: &Limits) -> Limits {
        // The locks of a held file would need no call.
        Limits { operation_deadline: DEADLINE, inodes_held_max: 0, ..usual.clone() }
    }

    async fn begin(process: &Process, name: &str) -> Step<Impatient> {
        let stage = process.stage.clone();
        let kernel = Kernel::new(process.client.clone(), Duration::ZERO, stage.world.rng(name));
        let machine = process.context.name.clone();
        Ok(Impatient {
            stage,
            machine,
            client: process.client.clone(),
            program: kernel.process(),
            top: format!("/{name}"),
            closed: Vec::new(),
            store: None,
        })
    }

    fn weight(_: Ending) -> usize {
        1
    }

    async fn step(&mut self, ending: Ending, mut rng: Rng, said: &mut String) -> Step {
        sleep(Duration::from_millis(200)).await;
        if ending == Ending::Put {
            return self.put(rng).await;
        }
        let path = format!("{}-{:x}", self.top, rng.u64());
        let Ok(fd) = self.program.open(&path, O_RDWR | O_CREAT).await else { return Ok(()) };
        let done = match ending {
            Ending::Punch => self.punch(fd, rng).await,
            _ => self.under_lock(fd, ending, rng, said).await,
        };
        self.closed.push(self.program.inode(fd)?);
        let _ = self.program.close(fd).await;
        match done {
            Err(Trouble::Failed(Errno::EIO | Errno::ENOSPC | Errno::EDQUOT)) => Ok(()),
            done => done,
        }
    }

    async fn end(&mut self) -> Step {
        let mut left = None;
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            let Ok(view) = self.stage.cluster.leader_view(&self.stage.world) else { continue };
            let mut locks = view.range::<Locks>(&Default::default(), None).flatten();
            left = locks.find(|((inode, _), _)| self.closed.contains(inode));
            if left.is_none() {
                break;
            }
        }
        same(("lock of a closed file", left), ("lock of a closed file", None))
    }

    fn is_strict() -> bool {
        true
    }
}

impl Impatient {
    /// A put that has lost its answer must not take its own object for another one's.
    async fn put(&mut self, mut rng: Rng) -> Step {
        let store = self.store.get_or_insert_with(|| {
            Store::over(self.client.clone(), "simulated").expect("the masters know objects")
        });
        let Ok(bucket) =
            store.create_bucket(&self.top[1..], &mooseng_objects::Rights::Export).await
        else {
            return Ok(());
        };
        if plan::strikes(FaultClass::ReplyLost) {
            self.stage.world.frames.deafen(&self.machine, calls::SubmitBatch::METHOD, DEADLINE);
        }
        let is_new = Condition { if_none_match: Some("*".to_owned()), if_match: None };
        let stored =
            bucket.put(&rng.u64().to_string(), noise(&mut rng, 10), About::default(), is_new).await;
        same(stored.err().filter(|it| *it == Error::PreconditionFailed), None)
    }

    /// An ordinary user punches a setuid file of many extents, and the replies may stop half-way.
    async fn punch(&self, fd: Fd, mut rng: Rng) -> Step {
        const LEN: u64 = 24_000;
        for at in (0..LEN).step_by(2_000) {
            self.program.pwrite(fd, at, &noise(&mut rng, 600)).await?;
        }
        self.program.fsync(fd).await?;
        self.program.fchmod(fd, 0o4755).await?;
        let ino = self.program.inode(fd)?;
        let handle = self.client.open(ino, O_RDWR).await?;
        let (punched, ()) = tokio::join!(self.client.punch(handle, (0, LEN), true, true), async {
            sleep(Duration::from_millis(rng.below(30))).await;
            if rng.chance(1, 2) && plan::strikes(FaultClass::ReplyLost) {
                self.stage.world.frames.deafen(
                    &self.machine,
                    calls::SubmitBatch::METHOD,
                    DEADLINE * 2,
                );
            }
        });
        self.client.release(handle).await;
        punched?;
        let stored = self.stage.truth.model().now.tree.node(ino.get()).content.stored();
        same(("stored bytes", stored), ("stored bytes", 0))?;
        same(("mode", self.client.getattr(ino).await?.mode), ("mode", 0o755))
    }

    async fn under_lock(&self, fd: Fd, ending: Ending, mut rng: Rng, said: &mut String) -> Step {
        let program = &self.program;
        let call = *rng.pick(&[LockCall::Flock, LockCall::Description, LockCall::Process]);
        let lock =
            |kind| program.lock(fd, FileLock { call, kind, start: 0, last: u64::MAX }, false);
        lock(Some(LockKind::Exclusive)).await?;
        let len = *rng.pick(&[0, 100, 9_000]);
        let bytes = noise(&mut rng, len);
        *said += &format!(" after {call:?} and {len} bytes");
        if rng.chance(1, 2) && plan::strikes(FaultClass::ReplyLost) {
            let method = *rng.pick(&CALLS);
            *said += &format!(", without replies to {:?}", calls::name(method));
            self.stage.world.frames.deafen(&self.machine, method, DEADLINE * 4);
            // Later operations wait behind this one, and are given up before they are sent.
            if rng.chance(1, 2) {
                let _ = program.fchmod(fd, 0o600).await;
            }
        }
        if len > 0 {
            program.pwrite(fd, 0, &bytes).await?;
        }
        match ending {
            Ending::Fsync => program.fsync(fd).await?,
            Ending::Downgrade => lock(Some(LockKind::Shared)).await?,
            Ending::Unlock => lock(None).await?,
            Ending::Close | Ending::Punch | Ending::Put => return Ok(()),
        }
        let ino = program.inode(fd)?.get();
        let logged =
            || ("in the log", digest(&self.stage.truth.model().now.tree.node(ino).content.bytes()));
        let first = logged();
        if ending == Ending::Fsync || first.1 == digest(&bytes) {
            return same(first, ("in the log", digest(&bytes)));
        }
        // The lock may go without bytes that are lost for good, which fsync then reports.
        sleep(DEADLINE * 4).await;
        same(("fsync fails", program.fsync(fd).await.is_err()), ("fsync fails", true))?;
        same(logged(), first)
    }
}
