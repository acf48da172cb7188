//! Tells whether the host is shutting down, or has just booted.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// `mooseng-shutdown.service` touches this file when a shutdown begins.
const SHUTDOWN_FILE: &str = "/run/mooseng-shutdown";
/// An older file is left from a soft reboot, which keeps `/run`.
const SHUTDOWN_MAX: Duration = Duration::from_secs(600);
/// The file in a data directory with the boot id of the daemon's last start.
const BOOT_FILE: &str = "boot";

/// Whether systemd is shutting the host down.
pub fn is_stopping() -> bool {
    let touched = std::fs::metadata(SHUTDOWN_FILE).and_then(|file| file.modified());
    touched.is_ok_and(|time| time.elapsed().unwrap_or_default() < SHUTDOWN_MAX)
}

/// Records the start of a daemon with this data directory. Returns whether the host has booted since the
/// previous start.
pub fn note_start(dir: &Path) -> bool {
    let file = dir.join(BOOT_FILE);
    // A container with systemd boots without the kernel, whose boot id a sandboxed daemon sees.
    let systemd_began = std::fs::metadata("/run/systemd/system").and_then(|it| it.created()).ok();
    let systemd_began = systemd_began.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let kernel = mooseng_core::seam::real::boot_id();
    let boot = format!("{kernel} {}\n", systemd_began.unwrap_or_default().as_nanos());
    let previous = std::fs::read_to_string(&file).ok();
    if previous.as_ref() == Some(&boot) {
        return false;
    }

    // Root's file must not keep the daemon's user from writing the next one.
    _ = std::fs::remove_file(&file);
    if let Err(error) = std::fs::write(&file, boot) {
        tracing::debug!(%error, "the boot id is not recorded");
    }
    previous.is_some()
}
