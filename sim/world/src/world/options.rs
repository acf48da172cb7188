//! The options of a run, drawn from the seed into one struct. The run prints the struct whole.

use super::damage::DamageOptions;
use crate::plan::FaultClass;
use crate::rng::{Ratio, Rng};
use mooseng_core::limits::Limits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The options of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Options {
    /// The seed from which the options were drawn.
    pub seed: u64,
    /// Masters.
    pub masters: u32,
    /// Chunkservers.
    pub chunkservers: u32,
    /// Disks of each chunkserver.
    #[serde(default = "one")]
    pub server_disks: u32,
    /// Racks, in which the chunkservers stand in turn; 0 if they have no such label.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub racks: u32,
    /// Clients.
    pub clients: u32,
    /// Data shards of the storage class that files use; 1 for copies.
    pub data: u32,
    /// Parity shards of that class, or additional copies.
    pub parity: u32,
    /// Whether the run uses the `tiny` limits instead of those of production.
    pub tiny: bool,
    /// Deadline of a client's operation with `tiny` limits, seconds.
    #[serde(default = "usual_deadline_s")]
    pub deadline_s: u64,
    /// Whether the masters run with `leader_lease = 0`. Only the `tiny` limits use this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_leader_lease: bool,
    /// Whether the cluster runs with `share_blocks_max = 0`, so that caches have a time to live as
    /// under older masters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_shares: bool,
    /// How long the trash keeps a name, seconds. With 0 the cluster has no trash, and removed bytes
    /// are freed.
    #[serde(default)]
    pub trash_s: u64,
    /// The masters check the cluster regularly, and commit events and samples. Unless the run is
    /// measured, the chunkservers probe their disks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub monitored: bool,
    /// The disks of the chunkservers are of the kinds ssd and hdd in turn.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tiered: bool,
    /// New processes take the mounts over, in scenarios that provide for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takeovers: bool,
    /// Half of these processes end after the handover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub successors_fail: bool,
    /// The leader thins out no snapshots for half a minute after its clock has jumped. Otherwise
    /// scenarios can let time pass so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubts_clocks: bool,
    /// Whether the masters' overlay is full soon after a checkpoint was due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub small_overlay: bool,
    /// Whether the masters collect more changes for a checkpoint than their reserve can hold, as
    /// they do with production limits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub large_checkpoints: bool,
    /// Set if machines have processors, and disks have a speed instead of faults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<Measured>,
    /// Length of the phase with faults, simulated milliseconds.
    pub chaos_ms: u64,
    /// The network.
    pub net: NetOptions,
    /// The clocks.
    pub clock: ClockOptions,
    /// The faults that the injector causes.
    pub faults: FaultOptions,
    /// Damage beyond crashes.
    #[serde(default)]
    pub damage: DamageOptions,
    /// Whether fault points of the library are on. Which of them are active is drawn from the seed
    /// (`plan::begin_points`).
    #[serde(default)]
    pub points: bool,
    /// Classes of faults that are left out of the run, although the seed would cause them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub off: BTreeSet<FaultClass>,
}

/// What differs from production in a measured run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// The size of chunks. With small ones, few bytes give many servers work.
    pub chunk_mib: usize,
    /// The size of the masters' caches. With small ones, few rows make the tables cold.
    pub cache_kib: usize,
}

/// Latency of messages, and faults of single frames.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NetOptions {
    /// Least latency, microseconds.
    pub latency_us_min: u64,
    /// Highest latency, microseconds.
    pub latency_us_max: u64,
    /// Share of requests and replies that are lost.
    pub lose: Ratio,
    /// If not 0, each loss of a request begins a run: the requests that the machine sends next are
    /// lost too, this many in all. The few requests after a run arrive, and all replies do.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lost_in_a_row: u32,
    /// If not 0, a process loses at most this many frames of one kind of call until a reply to such
    /// a call arrives. Without this budget no bound on the duration of a call holds for all seeds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub losses_max: u32,
    /// Share of requests and replies that arrive twice.
    pub duplicate: Ratio,
    /// Share of requests and replies that arrive late.
    pub delay: Ratio,
    /// Highest extra delay, milliseconds.
    pub delay_ms_max: u64,
    /// Share of requests and replies at which the connection breaks.
    pub cut: Ratio,
    /// Share of request handlers that are dropped at one of their awaits.
    pub cancel: Ratio,
    /// Names of the calls that these faults strike; empty for all calls.
    #[serde(default)]
    pub only: Vec<String>,
    /// The distances of the regions; `None` if all machines stand in one place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<super::regions::Distances>,
    /// The ports of the machines; `None` if they carry any number of bytes at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<super::ports::PortOptions>,
}

/// Clocks of the nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClockOptions {
    /// Largest offset of a wall clock, milliseconds.
    pub offset_ms_max: u64,
    /// Largest drift, parts per million.
    pub drift_ppm_max: u64,
}

/// Which faults the injector chooses from, and how often it strikes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultOptions {
    /// Mean pause between two injections, milliseconds.
    pub pause_ms: u64,
    /// Kinds that are on in this run.
    pub kinds: Vec<FaultKind>,
}

/// Kinds of fault that the injector can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FaultKind {
    /// kill -9 of a process, restarted later.
    Kill,
    /// One machine loses power.
    PowerLoss,
    /// All machines lose power at once.
    Blackout,
    /// A process stops for a while.
    Pause,
    /// Two groups cannot reach each other.
    Partition,
    /// One direction between two groups is cut.
    OneWay,
    /// One machine is cut off from all others.
    Isolate,
    /// Messages take up to half a second.
    Lag,
    /// A wall clock jumps by up to an hour.
    ClockStep,
    /// A disk is slow.
    SlowDisk,
    /// Frames between two machines are late.
    SlowLink,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [FaultKind; 11] = [
        FaultKind::Kill,
        FaultKind::PowerLoss,
        FaultKind::Blackout,
        FaultKind::Pause,
        FaultKind::Partition,
        FaultKind::OneWay,
        FaultKind::Isolate,
        FaultKind::Lag,
        FaultKind::ClockStep,
        FaultKind::SlowDisk,
        FaultKind::SlowLink,
    ];

    /// The class of faults that this kind belongs to.
    pub fn class(self) -> FaultClass {
        match self {
            FaultKind::Kill => FaultClass::Kill,
            FaultKind::PowerLoss => FaultClass::PowerLoss,
            FaultKind::Blackout => FaultClass::Blackout,
            FaultKind::Pause => FaultClass::Pause,
            FaultKind::Partition => FaultClass::Partition,
            FaultKind::OneWay => FaultClass::OneWayCut,
            FaultKind::Isolate => FaultClass::Isolation,
            FaultKind::Lag => FaultClass::Lag,
            FaultKind::ClockStep => FaultClass::ClockStep,
            FaultKind::SlowDisk => FaultClass::SlowDisk,
            FaultKind::SlowLink => FaultClass::SlowLink,
        }
    }

    /// The counter of injected faults of this kind.
    pub fn counter(self) -> &'static str {
        match self {
            FaultKind::Kill => "fault: kill",
            FaultKind::PowerLoss => "fault: power loss",
            FaultKind::Blackout => "fault: blackout",
            FaultKind::Pause => "fault: pause",
            FaultKind::Partition => "fault: partition",
            FaultKind::OneWay => "fault: one-way cut",
            FaultKind::Isolate => "fault: isolation",
            FaultKind::Lag => "fault: lag",
            FaultKind::ClockStep => "fault: clock step",
            FaultKind::SlowDisk => "fault: slow disk",
            FaultKind::SlowLink => "fault: slow link",
        }
    }
}

/// Erasure-coded layouts, data and parity shards.
const LAYOUTS: [(u32, u32); 4] = [(2, 1), (3, 2), (4, 2), (6, 3)];

impl Options {
    /// Draws the options of a run. Each kind of fault is off in a third of the runs, so that the
    /// other kinds drive the system into deeper states ("swarm testing").
    pub fn draw(seed: u64) -> Options {
        let mut rng = Rng::new(seed).fork("options");
        let latency_us_min = rng.range(50, 1500);
        let mut kinds = FaultKind::ALL.to_vec();
        kinds.retain(|_| rng.chance(2, 3));
        Options {
            seed,
            masters: *rng.pick(&[1, 3, 3, 3, 5]),
            chunkservers: Options::servers(seed, rng.range(3, 8) as u32),
            server_disks: 1,
            racks: 0,
            clients: rng.range(1, 4) as u32,
            data: 1,
            parity: rng.range(0, 3) as u32,
            tiny: rng.chance(4, 5),
            deadline_s: usual_deadline_s(),
            no_leader_lease: false,
            monitored: false,
            tiered: false,
            takeovers: false,
            successors_fail: false,
            doubts_clocks: false,
            small_overlay: false,
            large_checkpoints: false,
            measured: None,
            trash_s: 0,
            no_shares: Rng::new(seed).fork("shares").chance(1, 4),
            chaos_ms: rng.range(5_000, 9_000),
            net: NetOptions::draw(&mut rng, latency_us_min),
            clock: ClockOptions {
                offset_ms_max: *rng.pick(&[0, 50, 5_000, 3_600_000]),
                drift_ppm_max: *rng.pick(&[0, 100, 500]),
            },
            faults: FaultOptions { pause_ms: rng.range(150, 1_500), kinds },
            damage: DamageOptions::default(),
            points: false,
            off: BTreeSet::new(),
        }
    }

    /// Eight or nine chunkservers in one run of eight, otherwise the drawn number.
    fn servers(seed: u64, drawn: u32) -> u32 {
        let mut rng = Rng::new(seed).fork("more servers");
        if rng.chance(1, 8) { rng.range(8, 10) as u32 } else { drawn }
    }

    /// Gives the chunkservers several disks in a third of the runs.
    pub fn with_disks(self) -> Options {
        let mut rng = Rng::new(self.seed).fork("server disks");
        Options { server_disks: *rng.pick(&[1, 1, 1, 1, 2, 3]), ..self }
    }

    /// Switches fault points on in half of the runs.
    pub fn with_points(self) -> Options {
        let points = Rng::new(self.seed).fork("points").chance(1, 2);
        Options { points, ..self }
    }

    /// In half of the runs, shortens the deadline of operations so much that some operations reach
    /// it. Only the `tiny` limits use this deadline.
    pub fn with_deadline(self) -> Options {
        let mut rng = Rng::new(self.seed).fork("operation deadline");
        let usual = usual_deadline_s();
        Options { deadline_s: *rng.pick(&[usual, usual, 12, 4]), ..self }
    }

    /// An erasure-coded layout, data and parity shards, that fits on the run's chunkservers; copies
    /// if none fits.
    pub fn draw_layout(&self) -> (u32, u32) {
        let mut rng = Rng::new(self.seed).fork("layout");
        let mut fit = LAYOUTS.to_vec();
        fit.retain(|(data, parity)| data + parity <= self.chunkservers);
        if fit.is_empty() { (1, self.parity) } else { *rng.pick(&fit) }
    }

    /// The limits to run with. Log segments are always small, because oracles read the log again
    /// and again. In a third of the runs mounts hold no inodes, and in others only a few.
    pub fn limits(&self) -> Arc<Limits> {
        let held = [Some(0), Some(0), Some(8), None, None, None];
        let held = *Rng::new(self.seed).fork("inodes held").pick(&held);
        let mut limits = if self.tiny {
            let operation_deadline = Duration::from_secs(self.deadline_s);
            let inodes_held_max = held.unwrap_or(1_000);
            let leader_lease = !self.no_leader_lease;
            Limits { operation_deadline, inodes_held_max, leader_lease, ..Limits::tiny() }
        } else {
            let production = Limits::production();
            let inodes_held_max = held.unwrap_or(production.inodes_held_max);
            Limits { wal_segment_bytes: 256 << 10, inodes_held_max, ..production }
        };
        limits.trash_time = Duration::from_secs(self.trash_s);
        if let Some(Measured { chunk_mib, cache_kib }) = self.measured {
            limits.redb_cache_bytes = cache_kib << 10;
            // The scrubs of full disks would take most of the run's real time.
            limits.chunk_bytes = chunk_mib << 20;
            limits.scrub_bytes_per_second = 4 << 10;
            limits.append_bytes_max = limits.append_bytes_max.min(limits.chunk_bytes);
            limits.inodes_held_max = Limits::production().inodes_held_max;
        }
        if !self.monitored {
            limits.check_period = Duration::ZERO;
            limits.jobs_reported_max = 0;
        }
        if !self.monitored || self.measured.is_some() {
            limits.probe_period = Duration::ZERO;
        }
        limits.clock_doubt = Duration::from_secs(if self.doubts_clocks { 30 } else { 0 });
        if self.large_checkpoints {
            limits.overlay_bytes_checkpoint = limits.overlay_bytes_max;
            limits.overlay_bytes_max *= 4;
        }
        if self.small_overlay {
            limits.overlay_bytes_max = limits.overlay_bytes_checkpoint * 5 / 4;
        }
        if self.no_shares {
            limits.share_blocks_max = 0;
        }
        Arc::new(limits)
    }

    /// Removes the faults of the network, the injector's faults and the fault points, for scenarios
    /// that cause their own faults.
    pub fn calm(mut self) -> Options {
        self.net = NetOptions { latency_us_min: 100, latency_us_max: 1000, ..NetOptions::calm() };
        self.faults.kinds.clear();
        self.points = false;
        self
    }
}

fn usual_deadline_s() -> u64 {
    Limits::tiny().operation_deadline.as_secs()
}

fn one() -> u32 {
    1
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl NetOptions {
    fn calm() -> NetOptions {
        NetOptions {
            latency_us_min: 100,
            latency_us_max: 1000,
            lose: Ratio::NEVER,
            lost_in_a_row: 0,
            losses_max: 0,
            duplicate: Ratio::NEVER,
            delay: Ratio::NEVER,
            delay_ms_max: 0,
            cut: Ratio::NEVER,
            cancel: Ratio::NEVER,
            only: Vec::new(),
            regions: None,
            ports: None,
        }
    }

    fn draw(rng: &mut Rng, latency_us_min: u64) -> NetOptions {
        let mut ratio = |most: u64| {
            if rng.chance(1, 2) {
                Ratio::one_in((most + rng.below(most * 9)) as u32)
            } else {
                Ratio::NEVER
            }
        };
        let lose = ratio(50);
        let duplicate = ratio(50);
        let delay = ratio(20);
        let cut = ratio(500);
        let cancel = ratio(200);
        NetOptions {
            latency_us_min,
            latency_us_max: latency_us_min + rng.range(100, 4_000),
            lose,
            lost_in_a_row: 0,
            losses_max: 0,
            duplicate,
            delay,
            delay_ms_max: rng.range(10, 800),
            cut,
            cancel,
            only: Vec::new(),
            regions: None,
            ports: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::damage::DamageKind;

    #[test]
    fn every_kind_is_on_in_some_run_and_off_in_some() {
        let runs: Vec<Options> = (0..100).map(Options::draw).collect();
        for kind in FaultKind::ALL {
            let on = runs.iter().filter(|run| run.faults.kinds.contains(&kind)).count();
            assert!((40..95).contains(&on), "{kind:?}: {on}");
        }
        let masters: BTreeSet<u32> = runs.iter().map(|run| run.masters).collect();
        assert_eq!(masters, BTreeSet::from([1, 3, 5]));
        let servers: BTreeSet<u32> = runs.iter().map(|run| run.chunkservers).collect();
        assert_eq!(servers, (3..=9).collect());
    }

    #[test]
    fn every_layout_is_drawn_and_fits() {
        let runs: Vec<Options> = (0..200).map(Options::draw).collect();
        let fits = |run: &&Options| {
            let (data, parity) = run.draw_layout();
            data + parity <= run.chunkservers
        };
        assert_eq!(runs.iter().filter(fits).count(), runs.len());
        let layouts: BTreeSet<(u32, u32)> = runs.iter().map(Options::draw_layout).collect();
        assert_eq!(layouts, BTreeSet::from(LAYOUTS));
    }

    #[test]
    fn every_kind_has_a_class_of_its_own() {
        let kinds = FaultKind::ALL.map(FaultKind::class).into_iter();
        let classes: BTreeSet<FaultClass> =
            kinds.chain(DamageKind::ALL.map(DamageKind::class)).collect();
        assert_eq!(classes.len(), FaultKind::ALL.len() + DamageKind::ALL.len());
    }

    #[test]
    fn options_survive_their_printed_form() {
        let options = Options::draw(7);
        let text = serde_json::to_string(&options).expect("prints");
        assert_eq!(serde_json::from_str::<Options>(&text).expect("parses"), options);
        // Plans of older builds have no deadline.
        let older = text.replace("\"deadline_s\":120,", "");
        assert!(older.len() < text.len());
        assert_eq!(serde_json::from_str::<Options>(&older).expect("parses"), options);
    }
}
