//! `mooseng-mount --keep`: restarts the systemd unit of a mount whose process has crashed. systemd takes
//! a mount for active as long as the mount table has it.

use crate::socket;
use mooseng_fuse::mountinfo;
use mooseng_process::fail::Fail;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(1);

/// Watches the mount point until the process is killed.
pub fn keep(dir: &Path) -> Result<u8, Fail> {
    loop {
        std::thread::sleep(PAUSE);
        if !has_crashed(dir) {
            continue;
        }

        eprintln!("the mount process for {} died: restarting the mount", dir.display());
        let restarted = Command::new("systemctl").arg("restart").arg(dir).status();
        if !restarted.map_err(|error| Fail::new(format!("systemctl: {error}")))?.success() {
            std::thread::sleep(PAUSE * 10);
        }
    }
}

fn has_crashed(dir: &Path) -> bool {
    let mounted = mountinfo::at(dir).ok().flatten().filter(|it| it.kind == mooseng_fuse::KIND);
    // The probe opens the mount, which would make an unmount at that moment fail.
    mounted.is_some_and(|it| !has_listener(&it.device) && mooseng_fuse::is_dead(dir))
}

/// Whether a process has the socket of the mount with this device number.
fn has_listener(device: &str) -> bool {
    let Ok(path) = socket::path(device) else { return false };
    let sockets = std::fs::read("/proc/net/unix").unwrap_or_default();
    let ending = format!(" {}", path.display());
    sockets.split(|byte| *byte == b'\n').any(|line| line.ends_with(ending.as_bytes()))
}
