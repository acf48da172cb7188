//! The oracles: properties that must always hold, one per file. Each file says what it checks, from
//! which source, and what it does not check.
//!
//! | oracle | property | file |
//! |---|---|---|
//! | O1 | the namespace is linearizable | `namespace`, `linear` |
//! | | no answer is older than it says | `ages` |
//! | O2, O3 | reads return written bytes; synced data is never lost | `ledger` |
//! | O4 | one state hash per applied index, on all masters and after restarts | `state_hash` |
//! | O5 | the invariants of Raft | `raft` |
//! | O6 | every chunk has all its shards, valid and equal, and no garbage is left over | `chunks`, `garbage` |
//! | | the shards of every chunk lie evenly in the racks | `domains` |
//! | O7 | soon after healing everything works again; every error has a cause | `liveness`, `errors` |
//! | | no call waits too long for another mount | `waits` |
//! | O11 | a failed write-back is reported once to each open file description | `reporting` |
//! | O12 | the same seed does the same in every process | `crate::trace`, the harness |
//! | O13 | data that a frame declares durable is durable when the frame is sent | `persist`, `persist_chunks` |
//! | O14 | what a mount answers before the masters have applied an operation is what they make of it | `early` |
//! | | what is lost with a session is the end of its work | `journal` |
//! | O15 | locks exclude each other on all mounts, and a program that waits for one gets it | `locks` |
//! | O16 | no two sessions act as holders of one inode | `namespace` |
//! | O17 | no result and no byte outside of a grant | `grants` |
//! | O18 | bytes cross a link about once, and keep a slow one busy | `traffic` |
//! | O19 | each synced record is in the file once, whole and in order; bytes that were read never move | `appends` |
//! | O20 | a call sees every change whose call returned before it began | `exact` |
//! | O21 | the masters name each lasting fault, and nothing in a healthy cluster | `health` |
//! | O22, O23 | files, snapshots, the trash and quotas hold what follows from the log | `truth` |
//! | O25 | each call of a gateway takes effect at one moment, and an ETag names one content | `truth/objects` |
//!
//! `log` combines the oracles of the masters' log (O5, O13).
//!
//! Code that undoes, repeats or puts back something runs rarely. For each such path there is a
//! scenario in which an oracle sees what it does wrong:
//!
//! | part | path | scenario |
//! |---|---|---|
//! | client | bytes of a failed write-back go under newer ones; setuid is still cleared | `rewrite_failed_bytes` |
//! | | a failed append goes to another chunk, also if a disk is full | `cluster_chaos`, `servers_full_then_freed` |
//! | | bytes go to another chunk after a refused commit | `lost_reports` |
//! | | a commit of too many extents is repeated in halves; an inline piece is not moved | `synced_log` |
//! | | a rewrite of a range that has changed is skipped and repeated | `overwritten` |
//! | | failed appends are stored again, before later ones; a late commit of appends is not | `shared_log` |
//! | | a batch without an answer is sent again | `namespace_chaos` |
//! | | a session ends: its dirty bytes and operations are dropped | `error_reporting`, `expired_session_writes` |
//! | | a truncation is given up, and dirty bytes wait for its outcome | `late_truncate`, `expired_session_truncate` |
//! | | another operation is given up: its pin is dropped | `given_up_operations` |
//! | | a request for a chunk is repeated | `chunks_without_majority` |
//! | | the last close fails: the bytes are dropped | `frozen_close` |
//! | store | a failed append is cut off; a start cuts off a torn tail and writes the rest again | `store_model` |
//! | | a seal cuts off uncommitted blocks; a build is given up; a delete is repeated | `store_model` |
//! | log | a follower truncates entries that the leader does not have | `deposed_leader` |
//! | | a start cuts off a torn tail and writes the rest again | `wal_model` |
//! | | a failed checkpoint is repeated; a snapshot is sent again | `tables_model`, `snapshot_catch_up` |
//! | | a change of members that was given up half way is completed | `membership_half_changed` |
//! | repair | the replica of an abandoned rebuild is deleted; one on a failed disk is good again | `damage_chaos` |
//! | | a replaced replica is deleted when its server is back | `stale_replicas_deleted` |
//! | | a seal is sent again | `lost_reports` |
//! | | a replica turns out to be shorter than its sealed length | `sealed_short` |

pub mod ages;
pub mod appends;
pub mod chunks;
pub mod domains;
pub mod early;
pub mod errors;
pub mod exact;
pub mod garbage;
pub mod grants;
pub mod health;
pub mod journal;
pub mod kinds;
pub mod ledger;
pub mod linear;
pub mod liveness;
pub mod locks;
pub mod log;
pub mod namespace;
pub mod none_expires;
pub mod persist;
pub mod persist_chunks;
pub mod raft;
pub mod reporting;
pub mod sound_disks;
pub mod state_hash;
pub mod traffic;
pub mod truth;
pub mod waits;

use mooseng_core::ids::LogIndex;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::panics::InjectedPanic;
use mooseng_raft::{Applied, Taken};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An oracle that sees every entry and snapshot that a state machine applies.
pub trait Applies: Send + Sync {
    /// The machine `node` has applied an entry or installed a snapshot.
    fn applied(&self, node: &str, applied: &Applied<'_>);
}

/// The oracles that watch one group of masters: O4, and those that a scenario adds.
#[derive(Clone, Default)]
pub struct Appliers {
    states: state_hash::StateHash,
    added: Arc<Mutex<Vec<Arc<dyn Applies>>>>,
    panics: Arc<Mutex<Panics>>,
}

/// Where `apply` is made to panic.
#[derive(Default)]
struct Panics {
    /// At the next entry of these machines.
    once: BTreeSet<String>,
    /// At this entry, on all machines.
    at: Option<LogIndex>,
}

impl Appliers {
    /// Adds an oracle.
    pub fn add(&self, oracle: Arc<dyn Applies>) {
        self.added.lock().push(oracle);
    }

    /// The scenario changes this machine's state, which may differ until it installs a snapshot.
    pub fn expect_divergence(&self, node: &str) {
        self.states.expect_divergence(node);
    }

    /// This machine panics at the end of the next entry that it applies.
    pub fn panic_once(&self, node: &str) {
        self.panics.lock().once.insert(node.to_owned());
    }

    /// From now on each machine panics at the end of this entry.
    pub fn panic_at(&self, index: Option<LogIndex>) {
        self.panics.lock().at = index;
    }
}

impl Applies for Appliers {
    fn applied(&self, node: &str, applied: &Applied<'_>) {
        self.states.applied(node, applied);
        let all = self.added.lock().clone();
        all.iter().for_each(|oracle| oracle.applied(node, applied));

        let mut panics = self.panics.lock();
        let is_entry = !matches!(applied.what, Taken::Snapshot);
        if is_entry && (panics.once.remove(node) || panics.at == Some(applied.index)) {
            std::panic::resume_unwind(Box::new(InjectedPanic));
        }
    }
}
