//! Finds out whether the kernel encrypts a directory.

#![expect(clippy::disallowed_methods, reason = "the seam itself")]

use crate::pb::Encryption;
use rustix::fs::{AtFlags, StatxAttributes, StatxFlags};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// What encrypts this directory.
pub(super) fn of(dir: &OwnedFd) -> Encryption {
    let Ok(found) = rustix::fs::statx(dir, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID) else {
        return Encryption::Unspecified;
    };
    if found.stx_attributes.contains(StatxAttributes::ENCRYPTED) {
        return Encryption::Fscrypt;
    }
    let own = block_device(found.stx_dev_major, found.stx_dev_minor);
    match if own.exists() { vec![own] } else { devices_of_btrfs(found.stx_mnt_id) } {
        none if none.is_empty() => Encryption::Unspecified,
        all if all.iter().all(|device| is_crypt(device)) => Encryption::DmCrypt,
        _ => Encryption::None,
    }
}

fn block_device(major: u32, minor: u32) -> PathBuf {
    format!("/sys/dev/block/{major}:{minor}").into()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// The devices of a mount in sysfs, if it is one of btrfs, whose files name no real device.
fn devices_of_btrfs(mount: u64) -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let line = mounts.lines().find(|line| line.starts_with(&format!("{mount} ")));
    let source = line.and_then(|line| line.split_once(" - btrfs ")?.1.split(' ').next());
    let Some(source) = source.map(Path::new) else { return Vec::new() };
    // A service may see no devices in /dev, so the device is found by its name.
    let is_source = |device: &PathBuf| {
        let mapped = std::fs::read_to_string(device.join("dm/name")).unwrap_or_default();
        [device.file_name(), Some(mapped.trim_end().as_ref())].contains(&source.file_name())
    };
    let mut all =
        entries(Path::new("/sys/fs/btrfs")).into_iter().map(|it| entries(&it.join("devices")));
    all.find(|devices| devices.iter().any(is_source)).unwrap_or_default()
}

/// Whether all writes to this device of sysfs pass dm-crypt, which may lie below LVM, RAID or partitions.
fn is_crypt(device: &Path) -> bool {
    let uuid = std::fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    // cryptsetup also names devices so that only protect their integrity.
    if uuid.starts_with("CRYPT-") && !["INTEGRITY", "VERITY"].iter().any(|it| uuid.contains(it)) {
        return true;
    }
    let is_partition = device.join("partition").exists();
    let below =
        if is_partition { vec![device.join("..")] } else { entries(&device.join("slaves")) };
    !below.is_empty() && below.iter().all(|device| is_crypt(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_encrypted_if_all_below_it_are() {
        let top = std::env::temp_dir().join(format!("mooseng-{}", crate::seam::rng::random_u64()));
        let device = |path: &str, uuid: &str| {
            std::fs::create_dir_all(top.join(path).join("dm")).unwrap();
            std::fs::write(top.join(path).join("dm/uuid"), uuid).unwrap();
        };
        device("volume", "LVM-1");
        device("volume/slaves/a", "CRYPT-LUKS2-1-a");
        assert!(is_crypt(&top.join("volume")));
        device("volume/slaves/b", "CRYPT-INTEGRITY-b");
        assert!(!is_crypt(&top.join("volume")));
        std::fs::remove_dir_all(top).unwrap();
    }
}
