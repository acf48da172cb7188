//! The features that a seed draws, and how a run shows that one has taken effect.

use clap::ValueEnum;
use mooseng_sim_world::oracles::truth;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::FEATURE;
use mooseng_sim_world::stats;
use std::collections::BTreeSet;

/// A feature of the product. A new one gets a variant here, and steps of the tenants or the
/// administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Feature {
    Volumes,
    Exports,
    Quotas,
    /// Most of these quotas are for the user or the group of the tenants.
    OwnerQuotas,
    Trash,
    Snapshots,
    /// Automatic and scheduled snapshots.
    Schedules,
    Clones,
    Holes,
    Acls,
    Locks,
    Appends,
    Conversions,
    Compaction,
    Rebalancing,
    Drains,
    MovedDisks,
    /// A disk fails, and is replaced while its server runs.
    ReplacedDisks,
    /// The administrator removes a master that still runs, and its machine joins again.
    Retirements,
    /// Classes name kinds of disk.
    Tiers,
    Regions,
    LocalCache,
    Backups,
    /// Two gateways of S3, a program that uses their bucket through `mooseng::fs`, and a lifecycle rule.
    Buckets,
    /// A manager clones and removes whole volumes.
    Claims,
    /// New processes take over the mounts that have a kernel.
    Takeovers,
    /// The administrator calls the masters by gRPC, from a machine of its own.
    Grpc,
    /// The chunkservers have very different sizes, and are filled at the end.
    UnevenServers,
    /// One disk gets more and more bad sectors, or becomes slow.
    AilingDisks,
    /// A program draws each method of `mooseng::fs`, for several users.
    LibraryCalls,
    /// A gateway draws each operation on objects.
    ObjectCalls,
    /// A second administrator draws each command.
    AdminCalls,
    /// Work on blocking threads is overtaken between its system calls.
    Threads,
    /// Any system call of a chunkserver may lack memory or space.
    FailingCalls,
    /// Some write-backs of the tenants fail, while their sessions live.
    FailedWriteBacks,
    /// Tenants are evicted or cut off right after a change.
    Outages,
    /// A chunkserver starts without some of its files.
    LostFiles,
    /// Tenants fill their caches with the homes of others, and compare them in the end.
    Browsing,
    /// In the end each disk must take new data.
    LastWrites,
    /// Machines miss some kinds of calls for seconds.
    Deafness,
    /// All replicas of a chunk rot, each in another block.
    ScatteredRot,
    /// A program's calls miss their deadlines, while its session lives.
    MissedDeadlines,
    /// Senders, receivers and `prune` use a store, snapshots are locked, and `diff` asks the masters.
    Copies,
    /// Volumes have feeds, and programs watch directories.
    Feeds,
    /// Volumes have low limits of calls and bytes.
    Limits,
    /// A master is slow, full, corrupt or half connected, and the cluster must serve meanwhile.
    GreyMasters,
    /// These three commands need a kernel.
    CloneCommand,
    UndoCommand,
    DiffCommand,
    /// Mounts below the model of Linux.
    Kernel,
    /// Mounts whose programs call the client directly.
    Library,
}

/// The features that the scenario `later_features` always has.
pub const LATER: &[Feature] = &[
    Feature::ReplacedDisks,
    Feature::Buckets,
    Feature::Claims,
    Feature::Takeovers,
    Feature::FailedWriteBacks,
    Feature::Outages,
    Feature::OwnerQuotas,
    Feature::Grpc,
];
/// The features that the scenario `odd_hardware` always has.
pub const HARDWARE: &[Feature] = &[Feature::UnevenServers, Feature::AilingDisks];
/// The features that cannot finish their work unless a chunkserver can take another one's shards.
pub const NEED_SPARE_SERVER: &[Feature] =
    &[Feature::Drains, Feature::Regions, Feature::UnevenServers, Feature::AilingDisks];
/// The features that the scenario `drawn_calls` always has.
pub const GENERATORS: &[Feature] = &[
    Feature::LibraryCalls,
    Feature::ObjectCalls,
    Feature::AdminCalls,
    Feature::Threads,
    Feature::FailingCalls,
    Feature::LostFiles,
    Feature::Deafness,
    Feature::ScatteredRot,
    Feature::MissedDeadlines,
];

impl Feature {
    fn counter(self) -> String {
        format!("{FEATURE}{}", self.to_possible_value().expect("no variant is skipped").get_name())
    }

    /// Counts that the feature has taken effect. The caller has checked the effect.
    pub fn took_effect(self) {
        stats::count(&self.counter());
    }

    /// In how many of six runs the feature is on. Those that cost much time are rarer.
    fn sixths(self) -> u32 {
        match self {
            Feature::Regions
            | Feature::ReplacedDisks
            | Feature::Retirements
            | Feature::Buckets
            | Feature::Limits
            | Feature::Claims
            | Feature::ScatteredRot
            | Feature::UnevenServers
            | Feature::AilingDisks => 1,
            Feature::Exports
            | Feature::GreyMasters
            | Feature::Copies
            | Feature::Feeds
            | Feature::ObjectCalls
            | Feature::AdminCalls
            | Feature::LostFiles
            | Feature::Deafness
            | Feature::MissedDeadlines
            | Feature::FailingCalls
            | Feature::FailedWriteBacks
            | Feature::Grpc
            | Feature::Tiers
            | Feature::MovedDisks
            | Feature::Backups
            | Feature::OwnerQuotas
            | Feature::Takeovers
            | Feature::Schedules => 2,
            Feature::LibraryCalls
            | Feature::Outages
            | Feature::Threads
            | Feature::Volumes
            | Feature::Rebalancing
            | Feature::Drains
            | Feature::Quotas => 3,
            // Each run ends with these audits.
            Feature::Browsing | Feature::LastWrites => 6,
            // These come with the features that they use.
            Feature::CloneCommand | Feature::UndoCommand | Feature::DiffCommand => 6,
            _ => 4,
        }
    }
}

/// The features that are on in a run.
#[derive(Clone, Debug)]
pub struct Features(pub(super) BTreeSet<Feature>);

impl Features {
    /// Draws each feature independently of the others.
    pub fn draw(seed: u64) -> Features {
        let is_on = |it: &Feature| Rng::new(seed).fork(&it.counter()).chance(it.sixths(), 6);
        Features(Feature::value_variants().iter().copied().filter(is_on).collect())
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }
}

/// Gives every feature its counter, and adds the effects that only the masters' log and marks show.
pub fn count_effects() {
    let marked = |name| mooseng_core::marks::hits().get(name).copied().unwrap_or(0);
    for feature in Feature::value_variants() {
        let more = match feature {
            Feature::Quotas => stats::get(truth::REFUSED),
            Feature::Conversions => stats::get(truth::CONVERTED),
            Feature::Compaction => stats::get(truth::COMPACTED),
            Feature::Rebalancing => marked("replica moves to an emptier server"),
            Feature::Browsing => stats::get(super::caches::COMPARED),
            Feature::Threads => marked("seam: thread overtaken"),
            Feature::FailingCalls => stats::get(mooseng_sim_world::disk::REFUSED_CALLS),
            Feature::FailedWriteBacks => stats::get(super::tenant::WRITE_BACKS_FAILED),
            Feature::Buckets => stats::get(crate::objects::STORED),
            Feature::OwnerQuotas => stats::get(truth::OWNERS_REFUSED),
            Feature::Grpc => stats::get(mooseng_sim_world::cluster::grpc::ANSWERED),
            Feature::Feeds => stats::get(crate::sharing::watchers::JUDGED),
            Feature::Limits => marked("call waits for a limit"),
            Feature::Claims => stats::get(truth::CLONED),
            Feature::Drains => stats::get("chunkservers emptied"),
            Feature::MovedDisks => marked("replicas moved with their disk"),
            Feature::Tiers => marked("replica moves to its kind of disk"),
            Feature::Regions => stats::get("policies changed"),
            _ => 0,
        };
        stats::add(&feature.counter(), more);
    }
}
