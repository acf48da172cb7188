//! The processors of a measured run. A machine is charged for rows, frames and their bytes, and its
//! tasks stand still until it has paid. Work on other threads delays only the task that waits for
//! it. docs/internals/simulator.md says where the costs come from.

use super::{Power, Role, World};
use crate::trace;
use madsim::task::NodeId;
use mooseng_core::seam::cost::{self, Cost};
use mooseng_core::seam::{self, Mutex};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;

/// Nanoseconds for each [`Cost`], for a frame that is sent or received, and for each of its bytes.
const SEARCH_NS: u64 = 2_000;
const STEP_NS: u64 = 500;
const CHANGE_NS: u64 = 3_000;
const FRAME_NS: u64 = 15_000;
const BYTE_NS: u64 = 1;
/// The tasks of a chunkserver or mount share so many cores. Those of a master have one.
const CORES: u64 = 4;
/// A machine pays when it owes so much, because no sleep is shorter.
const DEBT_NS_MAX: u64 = 1_000_000;

/// What a machine has been charged so far.
#[derive(Clone, Copy, Default)]
pub struct Used {
    /// Of all its threads.
    pub ns: u64,
    /// The longest time for which its tasks stood still.
    pub stall_ns: u64,
}

#[derive(Default)]
struct Processor {
    cores: u64,
    busy_until_ns: u64,
    is_paying: bool,
    used: Used,
}

static PROCESSORS: Mutex<BTreeMap<NodeId, Processor>> = Mutex::new(BTreeMap::new());
/// Takes the machines that have been stopped to pay.
static PAYING: OnceLock<mpsc::UnboundedSender<NodeId>> = OnceLock::new();

/// Begins to charge. Call on the simulation's first task.
pub(super) fn begin(world: &Arc<World>) {
    let (sender, mut paying) = mpsc::unbounded_channel();
    let world = world.clone();
    _ = PAYING.set(sender);
    _ = cost::PROCESSOR.set(|cost| {
        charge(match cost {
            Cost::Search => SEARCH_NS,
            Cost::Step => STEP_NS,
            Cost::Change => CHANGE_NS,
        })
    });
    seam::spawn(async move {
        while let Some(id) = paying.recv().await {
            seam::spawn(pay(world.clone(), id));
        }
    });
}

/// Gives a new machine its processor.
pub(super) fn install(id: NodeId, role: Role) {
    let cores = if role == Role::Master { 1 } else { CORES };
    PROCESSORS.lock().insert(id, Processor { cores, ..Processor::default() });
}

async fn pay(world: Arc<World>, id: NodeId) {
    let debt_ns = PROCESSORS.lock()[&id].busy_until_ns.saturating_sub(trace::now_ns());
    tokio::time::sleep(Duration::from_nanos(debt_ns)).await;
    PROCESSORS.lock().entry(id).and_modify(|processor| {
        processor.is_paying = false;
        processor.used.stall_ns = processor.used.stall_ns.max(debt_ns);
    });
    if world.nodes().values().any(|node| node.id() == id && node.power() == Power::Up) {
        world.handle.resume(id);
    }
}

/// The running machine sends or receives a frame of so many bytes.
pub(super) fn frame(bytes: usize) {
    charge(FRAME_NS + bytes as u64 * BYTE_NS);
}

fn charge(ns: u64) {
    let Some(paying) = PAYING.get() else { return };
    let id = madsim::plugin::node();
    let mut processors = PROCESSORS.lock();
    let Some(processor) = processors.get_mut(&id) else { return };
    processor.used.ns += ns;
    if cost::IS_ASIDE.get() {
        return seam::owe(Duration::from_nanos(ns));
    }
    let now_ns = trace::now_ns();
    processor.busy_until_ns = processor.busy_until_ns.max(now_ns) + ns / processor.cores;
    if processor.busy_until_ns > now_ns + DEBT_NS_MAX && !processor.is_paying {
        processor.is_paying = true;
        madsim::runtime::Handle::current().pause(id);
        _ = paying.send(id);
    }
}

/// Runs a task that has a thread of its own in the real daemon.
pub async fn on_own_thread(mut task: seam::BoxFuture<'static, ()>) {
    use std::task::Poll;
    if PAYING.get().is_none() {
        return task.await;
    }
    loop {
        let step = std::future::poll_fn(|cx| match cost::aside(|| task.as_mut().poll(cx)) {
            Poll::Pending if seam::owed().is_zero() => Poll::Pending,
            polled => Poll::Ready(polled),
        });
        if step.await.is_ready() {
            return;
        }
        // This waits for all that is owed.
        seam::blocking(|| ()).await;
    }
}

impl World {
    /// What a machine has been charged since the last call.
    pub fn take_used(&self, name: &str) -> Used {
        let id = self.node(name).id();
        std::mem::take(&mut PROCESSORS.lock().entry(id).or_default().used)
    }
}
