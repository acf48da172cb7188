//! The limit of open files of this process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Files that libraries, logs and the runtime open in addition to replicas and connections.
const SPARE: usize = 64;

/// Raises the soft limit of open files to the hard limit, and warns if the hard limit is too low
/// for `wanted` files. The soft limit is low only for the sake of programs that use select(2),
/// which this one does not.
pub fn raise_limit(wanted: usize) {
    let now = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: now.maximum, maximum: now.maximum };
    let allowed = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => now.maximum,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the open file limit");
            now.current
        }
    };
    let wanted = (wanted + SPARE) as u64;
    if let Some(allowed) = allowed.filter(|allowed| *allowed < wanted) {
        tracing::warn!(
            "the open file limit is {allowed}, but this process may need {wanted}, and requests \
             stall at the limit; raise it (LimitNOFILE= in a systemd unit, ulimit -Hn in a shell)"
        );
    }
}

/// Files that a chunkserver with this number of disks may have open. It opens the file of a replica
/// twice, because direct writes need a descriptor of their own.
pub fn needed_by_chunkserver(limits: &mooseng_core::limits::Limits, disks: usize) -> usize {
    disks * 2 * limits.open_replicas_max + limits.connections_max
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_becomes_the_hard_one() {
        raise_limit(usize::MAX >> 1);
        let now = getrlimit(Resource::Nofile);
        assert_eq!(now.current, now.maximum);
    }

    #[test]
    fn each_disk_of_a_chunkserver_adds_open_files() {
        let limits = mooseng_core::limits::Limits::production();
        let one = needed_by_chunkserver(&limits, 1);
        assert_eq!(needed_by_chunkserver(&limits, 3) - one, 4 * limits.open_replicas_max);
        assert!(one > limits.connections_max);
    }
}
