//! Observes and disturbs the frames that processes send and receive. Each frame is added to the
//! trace and shown to the oracles; then it may be lost, doubled or delayed, or it may break its
//! connection. The handler of a request may be dropped at one of its awaits. A dial to a machine
//! that has no power or is cut off gets no answer at all, not even a refusal.

use super::node;
use super::options::NetOptions;
use crate::plan::{Fate, FrameKey};
use crate::rng::Rng;
use crate::{plan, stats, trace};
use mooseng_core::checksum::crc32c;
use mooseng_core::limits::Limits;
use mooseng_core::seam::{Mutex, RwLock};
use mooseng_wire::Identity;
use mooseng_wire::calls;
use mooseng_wire::frame::Kind;
use mooseng_wire::hook::{self, FrameInfo, Hook, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// An oracle that is shown frames. `node` is the name of the machine that sends or receives.
pub trait Watcher: Send + Sync + 'static {
    /// A frame is about to leave; it may still be lost on the way.
    fn sent(&self, node: &str, frame: &FrameInfo<'_>);
    /// A frame has arrived.
    fn received(&self, _node: &str, _frame: &FrameInfo<'_>) {}
}

/// Decides what happens to frames.
pub struct Frames {
    rng: Mutex<Rng>,
    options: NetOptions,
    pub(super) links: super::regions::Links,
    pub(super) ports: super::ports::Ports,
    quiet: AtomicBool,
    watchers: RwLock<Vec<Box<dyn Watcher>>>,
    /// Links (sending machine, receiving address) on which every frame vanishes.
    holes: Mutex<BTreeSet<(String, String)>>,
    /// Until when a machine gets no request and no reply of a call, in simulated nanoseconds.
    deaf: Mutex<BTreeMap<(String, u16), u64>>,
    /// The calls of which every request arrives twice.
    doubled: Mutex<BTreeSet<u16>>,
    /// Links on which every frame is late, and by how much.
    late: Mutex<BTreeMap<(String, String), Duration>>,
    /// Links (dialling machine, address) of which at least one direction is cut: no handshake on
    /// them can complete.
    cut: Mutex<BTreeSet<(String, String)>>,
    /// Addresses of machines without power.
    dark: Mutex<BTreeSet<String>>,
    /// How long a dial waits for an answer.
    dial_timeout: Duration,
    /// Runs of lost requests, by sending machine.
    runs: Mutex<BTreeMap<String, Run>>,
    /// Frames lost since the last reply that arrived, by the incarnation of the caller and the kind
    /// of call.
    losses: Mutex<BTreeMap<(u64, u16), u32>>,
}

/// How far a machine is in a run of requests that are lost one after another
/// (`NetOptions::lost_in_a_row`).
#[derive(Default)]
struct Run {
    /// Further requests to lose.
    lost: u32,
    /// Requests to deliver after those.
    spared: u32,
}

/// Counter of dials to machines that are off or cut off.
pub const UNANSWERED: &str = "dial without an answer";

/// Requests that arrive after a run of lost ones: enough for a sender to be redirected to another
/// master and to ask that one.
const SPARED: u32 = 3;

struct FrameHook(Arc<Frames>);

impl Frames {
    pub(super) fn install(rng: Rng, options: NetOptions, limits: &Limits) -> Arc<Frames> {
        let frames = Arc::new(Frames {
            rng: Mutex::new(rng),
            options,
            links: Default::default(),
            ports: Default::default(),
            quiet: AtomicBool::new(false),
            watchers: RwLock::new(Vec::new()),
            holes: Mutex::default(),
            deaf: Mutex::default(),
            doubled: Mutex::default(),
            late: Mutex::default(),
            cut: Mutex::default(),
            dark: Mutex::default(),
            dial_timeout: limits.connect_deadline,
            runs: Mutex::default(),
            losses: Mutex::default(),
        });
        hook::install(Box::new(FrameHook(frames.clone())));
        frames
    }

    /// From now on no fault strikes frames.
    pub fn quiet(&self) {
        self.quiet.store(true, Ordering::Relaxed);
        self.ports.mend();
    }

    /// Whether faults of frames are over.
    pub fn is_quiet(&self) -> bool {
        self.quiet.load(Ordering::Relaxed)
    }

    /// For this time the machine gets no request and no reply of this call. Its other calls go on,
    /// so that the call can miss its deadline while sessions and connections live.
    pub fn deafen(&self, node: &str, method: u16, time: Duration) {
        self.deaf
            .lock()
            .insert((node.to_owned(), method), trace::now_ns() + time.as_nanos() as u64);
    }

    /// Every request of these calls arrives twice, unless another fault strikes it, and no longer
    /// those of any other call.
    pub fn double_requests(&self, methods: BTreeSet<u16>) {
        *self.doubled.lock() = methods;
    }

    /// The last moment so far at which a machine has missed this call; 0 if none has.
    pub fn last_deaf_ns(&self, method: u16) -> u64 {
        let deaf = self.deaf.lock();
        let ends = deaf.iter().filter(|((_, missed), _)| *missed == method).map(|(_, ns)| *ns);
        ends.max().unwrap_or(0).min(trace::now_ns())
    }

    fn is_deaf(&self, node: String, frame: &FrameInfo<'_>) -> bool {
        matches!(frame.kind, Kind::Request | Kind::Reply)
            && !self.is_quiet()
            && self.deaf.lock().get(&(node, frame.method)).is_some_and(|ns| *ns > trace::now_ns())
    }

    /// Changes the set of links on which every frame vanishes. Connections on them stay open.
    pub(super) fn set_holes(&self, change: impl FnOnce(&mut BTreeSet<(String, String)>)) {
        change(&mut self.holes.lock());
    }

    /// From now on frames on this link are late by this much; zero makes the link quick again.
    pub(super) fn set_late(&self, link: (String, String), late: Duration) {
        let mut links = self.late.lock();
        _ = if late.is_zero() { links.remove(&link) } else { links.insert(link, late) };
    }

    /// Sets whether dials on this link get no answer.
    pub(super) fn set_cut(&self, link: (String, String), is_cut: bool) {
        let mut cut = self.cut.lock();
        _ = if is_cut { cut.insert(link) } else { cut.remove(&link) };
    }

    /// Sets whether the machine at this address has no power.
    pub(super) fn set_dark(&self, address: String, is_dark: bool) {
        let mut dark = self.dark.lock();
        _ = if is_dark { dark.insert(address) } else { dark.remove(&address) };
    }

    /// Whether a dial gets no answer, not even a refusal: the machine has no power, or one
    /// direction of the link is cut.
    fn is_silent(&self, node: &str, remote: &str) -> bool {
        let link = link(node, remote);
        let dark = self.dark.lock();
        let cut = self.cut.lock();
        dark.contains(&link.1) || cut.contains(&link)
    }

    /// By how much a frame is late because its link is slow; `None` if the link is not slow.
    fn lateness(&self, node: &str, remote: &str) -> Option<Duration> {
        let links = self.late.lock();
        let fast = links.is_empty() || self.is_quiet();
        if fast { None } else { links.get(&link(node, remote)).copied() }
    }

    /// Whether every frame on this link vanishes.
    fn vanishes(&self, node: &str, remote: &str) -> bool {
        let holes = self.holes.lock();
        !holes.is_empty() && holes.contains(&link(node, remote))
    }

    /// Adds an oracle that is shown every frame.
    pub fn watch(&self, watcher: impl Watcher) {
        self.watchers.write().push(Box::new(watcher));
    }

    /// Ends all watching, because the cluster begins another history.
    pub fn forget_watchers(&self) {
        self.watchers.write().clear();
    }

    fn show(&self, look: impl Fn(&dyn Watcher)) {
        let watchers = self.watchers.read();
        watchers.iter().for_each(|watcher| look(watcher.as_ref()));
    }

    fn rng<T>(&self, work: impl FnOnce(&mut Rng) -> T) -> T {
        work(&mut self.rng.lock())
    }

    /// What happens to this frame by itself, whatever the state of its link.
    fn verdict(&self, node: &str, frame: &FrameInfo<'_>) -> Verdict {
        if self.is_quiet() || !is_request_or_answer(frame) || !self.may_strike(frame) {
            return Verdict::Deliver;
        }
        let is_doubled = frame.is_request && self.doubled.lock().contains(&frame.method);
        let draw = || self.draw_for(node, frame).or(is_doubled.then_some(Fate::Doubled));
        match plan::frame_fate(key(node, frame, false), draw) {
            None | Some(Fate::DroppedAfter(_)) => Verdict::Deliver,
            Some(Fate::Lost) => counted(lost(frame), Verdict::Drop),
            Some(Fate::Doubled) => counted("fault: frame doubled", Verdict::Duplicate),
            Some(Fate::LateMs(ms)) => {
                counted("fault: frame delayed", Verdict::Delay(Duration::from_millis(ms)))
            }
            Some(Fate::Cut) => counted("fault: connection cut", Verdict::Cut),
        }
    }

    /// Whether the options let faults strike this call.
    fn may_strike(&self, frame: &FrameInfo<'_>) -> bool {
        let only = &self.options.only;
        let name = calls::name(frame.method);
        only.is_empty() || name.is_some_and(|name| only.iter().any(|one| one == name))
    }

    /// Draws the fate of a frame, or decides it by the run of lost requests that the machine is in.
    fn draw_for(&self, node: &str, frame: &FrameInfo<'_>) -> Option<Fate> {
        let most = self.options.lost_in_a_row;
        if most == 0 {
            return self.within_budget(frame, self.draw());
        }
        if !frame.is_request {
            return None;
        }
        let mut runs = self.runs.lock();
        let run = runs.entry(node.to_owned()).or_default();
        if run.lost == 0 && run.spared == 0 {
            let drawn = self.draw();
            if drawn == Some(Fate::Lost) {
                *run = Run { lost: most - 1, spared: SPARED };
            }
            return drawn;
        }
        if run.lost > 0 {
            run.lost -= 1;
            return Some(Fate::Lost);
        }
        run.spared -= 1;
        None
    }

    /// The drawn fate of a frame, unless that is one loss more than [`NetOptions::losses_max`]
    /// allows.
    fn within_budget(&self, frame: &FrameInfo<'_>, drawn: Option<Fate>) -> Option<Fate> {
        let caller = if frame.is_request { Some(frame.from) } else { frame.to };
        let Some(caller) = caller.filter(|_| self.options.losses_max > 0) else { return drawn };
        let mut losses = self.losses.lock();
        let lost = losses.entry((caller.incarnation, frame.method)).or_default();
        match drawn {
            Some(Fate::Lost) if *lost == self.options.losses_max => return None,
            Some(Fate::Lost) => *lost += 1,
            None if frame.kind == Kind::Reply => *lost = 0,
            _ => {}
        }
        drawn
    }

    /// Draws a fate by the ratios of the options.
    fn draw(&self) -> Option<Fate> {
        let options = &self.options;
        self.rng(|rng| {
            if rng.hit(options.lose) {
                return Some(Fate::Lost);
            }
            if rng.hit(options.duplicate) {
                return Some(Fate::Doubled);
            }
            if rng.hit(options.delay) {
                let ms = rng.range(1, options.delay_ms_max.max(2));
                // One in sixteen of these is so late that most callers have given up.
                return Some(Fate::LateMs(if rng.chance(1, 16) { 10 * ms } else { ms }));
            }
            rng.hit(options.cut).then_some(Fate::Cut)
        })
    }

    /// Draws whether a request's handler is dropped, and at which await.
    fn draw_cancel(&self) -> Option<Fate> {
        let cancel = self.options.cancel;
        self.rng(|rng| rng.hit(cancel).then(|| Fate::DroppedAfter(rng.below(6) as u32)))
    }
}

/// The link of a frame: its sending machine and its receiving address.
fn link(node: &str, remote: &str) -> (String, String) {
    (node.to_owned(), remote.split(':').next().unwrap_or_default().to_owned())
}

/// The verdict of a fault, which is added to its counter.
fn counted(counter: &str, verdict: Verdict) -> Verdict {
    stats::count(counter);
    verdict
}

/// The key under which the plan records faults of this frame.
fn key(node: &str, frame: &FrameInfo<'_>, handler: bool) -> FrameKey {
    let peer = frame.remote.rsplit_once(':').map_or(frame.remote, |(host, _)| host);
    let method = calls::name(frame.method).map_or(frame.method.to_string(), str::to_owned);
    let request = frame.is_request;
    FrameKey { node: node.to_owned(), peer: peer.to_owned(), method, request, handler }
}

/// The counter for a lost frame.
fn lost(frame: &FrameInfo<'_>) -> &'static str {
    if frame.is_request { "fault: request lost" } else { "fault: reply lost" }
}

/// Whether the frame belongs to a call. Faults spare all others: handshakes, cancels and pings.
fn is_request_or_answer(frame: &FrameInfo<'_>) -> bool {
    matches!(frame.kind, Kind::Request | Kind::Reply | Kind::Refusal)
}

/// Adds a frame to the trace, and charges the machine for it.
fn record(event: &str, node: &str, frame: &FrameInfo<'_>) {
    super::processor::frame(frame.payload.iter().fold(frame.body.len(), |sum, it| sum + it.len()));
    let mut payload = Vec::with_capacity(64);
    payload.extend_from_slice(&frame.method.to_le_bytes());
    payload.push(u8::from(frame.is_request));
    payload.extend_from_slice(&frame.request_id.to_le_bytes());
    payload.extend_from_slice(frame.remote.as_bytes());
    payload.extend_from_slice(&crc32c(frame.body).to_le_bytes());
    for piece in frame.payload {
        payload.extend_from_slice(&crc32c(piece).to_le_bytes());
    }
    trace::event(event, node, &payload);
}

impl Hook for FrameHook {
    fn on_send(&self, frame: &FrameInfo<'_>) -> Verdict {
        let node = node::here();
        record("send", &node, frame);
        self.0.show(|watcher| watcher.sent(&node, frame));
        if self.0.vanishes(&node, frame.remote) {
            stats::count("fault: frame vanished");
            return Verdict::Drop;
        }
        match (self.0.verdict(&node, frame), self.0.lateness(&node, frame.remote)) {
            (Verdict::Deliver, Some(late)) if is_request_or_answer(frame) => Verdict::Delay(late),
            (Verdict::Delay(more), Some(late)) => Verdict::Delay(more + late),
            (verdict, _) => verdict,
        }
    }

    fn on_recv(&self, frame: &FrameInfo<'_>) -> Verdict {
        let node = node::here();
        record("receive", &node, frame);
        if self.0.is_deaf(node.clone(), frame) {
            return counted(lost(frame), Verdict::Drop);
        }
        self.0.show(|watcher| watcher.received(&node, frame));
        Verdict::Deliver
    }

    fn on_dial_error(&self, _local: &Identity, address: &str) -> Option<Duration> {
        if !self.0.is_silent(&node::here(), address) {
            return None;
        }
        stats::count(UNANSWERED);
        Some(self.0.dial_timeout)
    }

    fn distance(&self, from: IpAddr, bytes: usize) -> Option<Duration> {
        self.0.links.carry(self.0.options.regions.as_ref()?, from, &node::here(), bytes)
    }

    fn has_ports(&self) -> bool {
        self.0.options.ports.is_some()
    }

    fn through_ports(&self, from: IpAddr, to: IpAddr, bytes: usize) -> Option<Duration> {
        let Some(usual) = &self.0.options.ports else { return Some(Duration::ZERO) };
        self.0.ports.pass(usual, [from, to], bytes)
    }

    fn polls_allowed(&self, request: &FrameInfo<'_>) -> Option<u32> {
        if self.0.is_quiet() || !self.0.may_strike(request) {
            return None;
        }
        let key = key(&node::here(), request, true);
        match plan::frame_fate(key, || self.0.draw_cancel())? {
            Fate::DroppedAfter(polls) => {
                stats::count("fault: handler dropped");
                Some(polls)
            }
            _ => None,
        }
    }
}
