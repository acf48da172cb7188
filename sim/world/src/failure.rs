//! How a run fails: at once, with the oracle whose property was violated and the kind of the
//! failure.

use mooseng_core::seam::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The properties that simulations check. Comments, counters and docs/internals/oracles.md refer to
/// them by number, so one prints with both: `O3 Durability`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oracle {
    /// A model that applies the committed log gives the answers that clients got.
    Linearizability = 1,
    /// A block that is read was written at that place.
    DataIntegrity = 2,
    /// Data is never lost after it was synced, or after another mount has read it.
    Durability = 3,
    /// Each log index has one state hash and one membership.
    StateAgreement = 4,
    /// The invariants of Raft hold.
    RaftSafety = 5,
    /// In the end every chunk has all its shards in the right places, and no garbage is left.
    Redundancy = 6,
    /// The cluster recovers in time, and each error has a documented cause.
    Availability = 7,
    /// Each component agrees with its model through every crash.
    ComponentModel = 8,
    /// The invariants of the namespace hold.
    NamespaceInvariants = 10,
    /// A failed write-back is reported to each open file description.
    ErrorReporting = 11,
    /// The same seed does the same in every process.
    Determinism = 12,
    /// Data is durable before a frame acknowledges it as such.
    DurableAcks = 13,
    /// An early answer equals the masters' result.
    EarlyAnswers = 14,
    /// Locks exclude each other on all mounts, and are granted in order.
    Locks = 15,
    /// No two sessions act as holders of one inode.
    ExclusiveLeases = 16,
    /// A client gets nothing outside of its grant.
    AccessControl = 17,
    /// A transfer over a slow link wastes few bytes and little time.
    TransferEfficiency = 18,
    /// Each synced append is in the file once, whole, and in its mount's order.
    AtomicAppends = 19,
    /// A call sees every change that returned before it began.
    CacheCoherence = 20,
    /// Status, metrics and events name each lasting fault, and no other.
    Monitoring = 21,
    /// Quotas hold without losing data, and usage is counted correctly.
    Quotas = 22,
    /// Files, snapshots and the trash hold what follows from the committed log.
    History = 23,
    /// Throughput, pauses and the masters' work stay within a scenario's bounds.
    Performance = 24,
    /// S3 gateways show a state of the committed log, and honour conditions.
    Objects = 25,
    /// An import names only whole copies, and loses nothing.
    Imports = 26,
    /// A pod loses no closed file silently, and one node writes a `ReadWriteOnce` claim.
    KubernetesVolumes = 27,
    /// Each generated call or command has the result that its model demands.
    ApiModel = 28,
    /// Each finished off-site backup equals its snapshot.
    OffsiteBackups = 29,
    /// A reader of a feed gets each change once and in order.
    ChangeFeeds = 30,
    /// Rate limits hold, delay no other mount, and end no session.
    RateLimits = 31,
    /// The kernel model returns what Linux returns.
    KernelConformance = 32,
    /// The rules are raised only when all masters know them.
    RollingUpgrade = 33,
    /// A scenario that enumerates cases leaves none out.
    CaseCoverage = 34,
}

impl fmt::Display for Oracle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "O{} {self:?}", *self as u8)
    }
}

/// Kinds of failure. Each has its own exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The code panicked.
    Crash,
    /// Something that must happen did not.
    Liveness,
    /// Something happened that must not.
    Correctness,
}

impl Kind {
    /// Exit code of the process that ran the seed.
    pub fn exit_code(self) -> i32 {
        match self {
            Kind::Crash => 10,
            Kind::Liveness => 11,
            Kind::Correctness => 12,
        }
    }
}

/// A failure with the oracle that saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Kind.
    pub kind: Kind,
    /// The [`Oracle`] as it prints, or what else ended the run, such as [`PANIC`].
    pub oracle: String,
    /// What is wrong, one line.
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}: {}", self.kind, self.oracle, self.message)
    }
}

impl Failure {
    /// Whether an oracle reported it. False for a panic, an assertion of the library, a process
    /// that died, and a run that took too long.
    pub fn by_oracle(&self) -> bool {
        let number = self.oracle.strip_prefix('O');
        number.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
    }

    /// Whether the code panicked, in an `invariant!` or elsewhere.
    pub fn by_panic(&self) -> bool {
        self.oracle == OWN_ASSERTION || self.oracle.starts_with(PANIC)
    }
}

/// Reported in place of an oracle when an `invariant!` of the library fails.
pub const OWN_ASSERTION: &str = "own assertion";
/// Reported in place of an oracle, followed by the file, when other code panics.
pub const PANIC: &str = "panic";
/// Reported in place of an oracle when a run's process has died.
pub const PROCESS: &str = "process";

static FIRST: Mutex<Option<Failure>> = Mutex::new(None);

/// The first failure of this process.
pub fn first() -> Option<Failure> {
    FIRST.lock().clone()
}

/// Ends the run: something that must not happen did.
#[track_caller]
pub fn violation(oracle: Oracle, message: impl Into<String>) -> ! {
    fail(Kind::Correctness, oracle, message.into())
}

/// Ends the run: something that must happen did not.
#[track_caller]
pub fn stuck(oracle: Oracle, message: impl Into<String>) -> ! {
    fail(Kind::Liveness, oracle, message.into())
}

#[track_caller]
fn fail(kind: Kind, oracle: Oracle, message: String) -> ! {
    let failure = Failure { kind, oracle: oracle.to_string(), message };
    crate::trace::say(
        crate::trace::Kind::Broken,
        "-",
        &format!("{oracle} fails: {}", failure.message),
    );
    FIRST.lock().get_or_insert(failure.clone());
    panic!("{oracle}: {}", failure.message)
}
