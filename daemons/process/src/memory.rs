//! The memory that this process may use, for caches that follow it.

use mooseng_core::limits::Limits;
use std::path::Path;

/// The tables' cache takes this part of the memory. The kernel's cache has the file's other pages.
const TABLES_DIVISOR: u64 = 16;
/// Most bytes of that cache.
const TABLES_BYTES_MAX: u64 = 4 << 30;
/// A mount's cache of inodes takes this part of the memory.
const INODES_DIVISOR: u64 = 16;
/// Memory of a cached inode with its name and extents.
const INODE_BYTES: u64 = 3 << 10;
/// Most cached inodes, because the end of a session walks over all of them.
const INODES_MAX: u64 = 4 << 20;
/// A client gets its default buffers and caches in this much memory, and proportionally smaller
/// ones in less. Together they then stay below half of it.
const CLIENT_BYTES_FULL: u64 = 2 << 30;
/// Smaller buffers would save little beside the program itself.
const CLIENT_BYTES_MIN: u64 = 128 << 20;

/// Shrinks all buffers and caches of a client to the memory that the process may use.
pub fn fit_client(limits: &mut Limits) {
    fit_client_into(usable(), limits)
}

fn fit_client_into(memory: u64, limits: &mut Limits) {
    let budget = memory.clamp(CLIENT_BYTES_MIN, CLIENT_BYTES_FULL);
    for size in [
        &mut limits.dirty_bytes_max,
        &mut limits.data_cache_bytes,
        &mut limits.chunks_known_max,
        &mut limits.inodes_cached_max,
        &mut limits.inodes_held_max,
    ] {
        *size = (*size as u64 * budget / CLIENT_BYTES_FULL) as usize;
    }
}

/// The size of a master's cache of tables, bytes: at least `least`.
pub fn for_tables(least: usize) -> usize {
    usize::try_from((usable() / TABLES_DIVISOR).min(TABLES_BYTES_MAX)).unwrap_or(least).max(least)
}

/// The number of inodes that a mount caches: at least `least`.
pub fn for_inodes(least: usize) -> usize {
    ((usable() / INODES_DIVISOR / INODE_BYTES).min(INODES_MAX) as usize).max(least)
}

/// The memory of the machine, or the lower limit of a control group, bytes.
fn usable() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = u64::from(info.mem_unit).saturating_mul(info.totalram as _);
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit_of(&groups, Path::new("/sys/fs/cgroup")).unwrap_or(machine).min(machine)
}

/// The lowest memory limit of the control groups in `groups`, a text like /proc/self/cgroup, and of
/// their parents, bytes.
fn limit_of(groups: &str, root: &Path) -> Option<u64> {
    let files =
        groups.lines().filter_map(|line| match line.split_once(':')?.1.split_once(":/")? {
            ("", path) => Some((root.to_owned(), path, "memory.max")),
            ("memory", path) => Some((root.join("memory"), path, "memory.limit_in_bytes")),
            _ => None,
        });
    let files = files.flat_map(|(root, path, name)| {
        Path::new(path).ancestors().map(move |group| root.join(group).join(name))
    });
    files.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_buffers_take_less_than_half_of_its_memory() {
        for memory in [128 << 20, 256 << 20, 1 << 30, 64 << 30] {
            let mut limits = Limits::production();
            fit_client_into(memory, &mut limits);

            assert!(limits.check().is_ok());
            let inodes = limits.inodes_cached_max * INODE_BYTES as usize;
            let data = (limits.dirty_bytes_max + limits.data_cache_bytes) * 2;
            assert!((inodes + data) as u64 <= memory / 2, "in {memory} bytes");
        }
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_parents_counts() {
        let root = tempfile::tempdir().unwrap();
        let put = |file: &str, text| {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        put("system/master/memory.max", "max\n");
        assert_eq!(limit_of("0::/system/master\n", root.path()), None);
        put("system/memory.max", "2048\n");
        assert_eq!(limit_of("0::/system/master\n", root.path()), Some(2048));
        put("memory/memory.limit_in_bytes", "512\n");
        assert_eq!(limit_of("5:cpu:/x\n4:memory:/x\n0::/\n", root.path()), Some(512));
    }
}
