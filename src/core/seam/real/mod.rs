//! The implementation on Linux.

mod disk;
mod encryption;
mod file;
mod forks;
mod fuse;
mod host;
mod paths;
mod watched;

pub use disk::RealDisk;
pub use forks::at_fork;
pub use fuse::{clone_fuse_device, protect_mount, raise_fuse_size, replace_descriptor};
pub use host::{boot_id, interfaces, is_own_user, tcp_peer_user};
pub use paths::Linux;
pub use watched::WatchedDisk;

use super::clock::ClockSource;

/// CLOCK_BOOTTIME and CLOCK_REALTIME.
pub struct RealClock;

impl ClockSource for RealClock {
    fn mono_ns(&self) -> u64 {
        nanos(rustix::time::clock_gettime(rustix::time::ClockId::Boottime))
    }

    fn wall_ns(&self) -> u64 {
        // The standard library asks libc, so tests can give one daemon a wrong clock with faketime.
        let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        u64::try_from(since_1970.as_nanos()).unwrap_or(u64::MAX)
    }
}

fn nanos(time: rustix::time::Timespec) -> u64 {
    u64::try_from(time.tv_sec).unwrap_or(0) * 1_000_000_000
        + u64::try_from(time.tv_nsec).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_advance_and_the_wall_is_past_2020() {
        let first = RealClock.mono_ns();
        assert!(RealClock.mono_ns() >= first);
        assert!(RealClock.wall_ns() > 1_577_836_800 * 1_000_000_000);
    }
}
