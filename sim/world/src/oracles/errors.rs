//! O7: every error that an application gets has one of the causes that docs/reference/semantics.md
//! allows. Source: the clients' calls, `world::absence`, and the mounts' counters of lost sessions.
//!
//! | errno | permitted cause |
//! |---|---|
//! | ESTALE, ENOENT | a client asked for the file's removal, or its creation was lost with the session |
//! | EIO | the mount's session ended during the call (not for reads), or the call reached the deadline of operations |
//! | ENOSPC, for writes | too few chunkservers took new data during the call, or the call reached that deadline |
//!
//! A later call reports a failed write-back. For writes, "during the call" therefore means: since
//! the first write that no fsync has confirmed. Once everything is fully redundant again, a removal
//! is the only permitted cause.
//!
//! Not checked:
//! - that an error comes where one must (O11, `reporting`);
//! - wrong answers instead of errors (`ledger`);
//! - whether the call needed the chunkservers that were away;
//! - how long a successful call took;
//! - whether the masters had a reason to end a session (`frame_chaos` checks that).

use crate::failure::{Oracle, violation};
use crate::world::World;
use crate::{stats, trace};
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use std::time::Duration;

/// When an operation began, and how many sessions its mount had lost by then.
#[derive(Clone, Copy, Debug)]
pub struct Since {
    /// Time by [`trace::now_ns`].
    pub ns: u64,
    /// Sessions that the mount had lost.
    sessions_lost: u64,
}

impl Since {
    /// Now.
    pub fn now(client: &Client) -> Since {
        Since { ns: trace::now_ns(), sessions_lost: client.stats().sessions_lost }
    }
}

/// The object of a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum About {
    /// A name, or a file's attributes.
    Name,
    /// Written data.
    Writing,
    /// Data to read.
    Reading,
}

/// A call that failed.
#[derive(Debug)]
pub struct Failed {
    /// The error.
    pub errno: Errno,
    /// The object of the call.
    pub about: About,
    /// The file.
    pub name: String,
    /// Only later causes count: those since the call began, or for writes since the first unsynced
    /// write.
    pub since: Since,
    /// A client has asked for the file's removal, or its creation was lost.
    pub removed: bool,
}

impl Failed {
    /// The cause that permits this error, if there is one. `whole_ns` is the time since which
    /// everything is fully redundant again.
    fn cause(&self, client: &Client, world: &World, whole_ns: Option<u64>) -> Option<&'static str> {
        if self.removed && matches!(self.errno, Errno::ESTALE | Errno::ENOENT) {
            return Some("error: the file was removed");
        }
        if whole_ns.is_some_and(|whole| self.since.ns >= whole) {
            return None;
        }
        let lost = client.stats().sessions_lost > self.since.sessions_lost;
        if self.errno == Errno::EIO && lost && self.about != About::Reading {
            return Some("error: the session ended");
        }
        let took = Duration::from_nanos(trace::now_ns() - self.since.ns);
        // One per cent less, because the client's clock may run fast.
        let late = took >= world.limits().operation_deadline * 99 / 100;
        let full = self.errno == Errno::ENOSPC && self.about == About::Writing;
        if full && lacks_servers(world, self.since.ns) {
            return Some("error: too few chunkservers");
        }
        (late && (full || self.errno == Errno::EIO))
            .then_some("error: no answer before the deadline")
    }

    /// Fails the run unless the error has a permitted cause.
    pub fn judge(&self, who: &str, what: &str, client: &Client, world: &World, whole: Option<u64>) {
        stats::count("errors judged");
        match self.cause(client, world, whole) {
            Some(cause) => stats::count(cause),
            None => {
                let Failed { errno, name, since, .. } = self;
                let ms = (trace::now_ns() - since.ns) / 1_000_000;
                violation(
                    Oracle::Availability,
                    format!(
                        "{who}: {what} of {name} fails with {errno:?}, which no fault explains; \
                         it began, or its first unsynced write did, {ms} ms ago"
                    ),
                );
            }
        }
    }
}

/// Whether at some time since `since_ns` fewer chunkservers may have been available than new data
/// needs. A chunkserver that was away counts as missing for some time longer, because the masters
/// use it again only when it has reported to them.
fn lacks_servers(world: &World, since_ns: u64) -> bool {
    let options = &world.options;
    let needed = match (options.data, options.parity) {
        (1, parity) => (1 + parity).min(2),
        (data, parity) => data + parity,
    };
    let heard_again = world.limits().server_suspect;
    let away = world.absences.most(since_ns, trace::now_ns(), heard_again);
    away + needed as usize > options.chunkservers as usize
}
