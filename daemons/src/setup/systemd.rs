//! Asks systemd about the package's units, and starts them.

use super::dirs;
use mooseng_core::pb::{NodeRole, Owner};
use mooseng_core::seam;
use mooseng_process::fail::Fail;
use std::fs::File;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Holds the lock, and secrets that must not outlast a reboot. The units name it too.
pub const RUN_DIR: &str = "/run/mooseng-setup";
/// Longest wait for one call of systemctl, and for a daemon to serve.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// Pause between two looks during such a wait.
pub const PAUSE: Duration = Duration::from_millis(100);

pub fn unit_of(role: NodeRole) -> String {
    format!("mooseng-{}", role.word())
}

/// The user as which the daemons run.
pub fn user() -> Result<Owner, Fail> {
    let missing = |_| Fail::new("user mooseng does not exist: reinstall the mooseng package");
    let (uid, gid) = mooseng_process::units::user("mooseng").map_err(missing)?;
    Ok(Owner { uid, gid: gid.unwrap_or(uid) })
}

/// Fails unless root runs the program, on a machine with systemd and the package.
pub fn check_machine() -> Result<(), Fail> {
    let why = if !rustix::process::geteuid().is_root() {
        "setup changes this machine's services: run it as root"
    } else if !Path::new("/run/systemd/system").is_dir() {
        "setup requires systemd, which is not running: use `mooseng init` or `mooseng dev` for a \
         cluster, and `mooseng send` for off-site backups"
    } else if property(&unit_of(NodeRole::Master), "LoadState") == "not-found" {
        "setup requires the systemd units from the mooseng package: install the package"
    } else {
        return Ok(());
    };
    Err(Fail::new(why))
}

/// Fails if the unit would not start the daemon with the data directories of the configuration.
pub fn check_unit(role: NodeRole) -> Result<(), Fail> {
    let unit = unit_of(role);
    if property(&unit, "LoadState") == "masked" {
        return Err(Fail::new(format!("{unit} is masked: run `systemctl unmask {unit}`")));
    }
    let file = format!("/etc/mooseng/{}.env", role.word());
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let is_set =
        |word: &&str| text.lines().any(|it| !it.trim().starts_with('#') && it.contains(word));
    match ["--data", "--config", "MOOSENG_NODE__DATA_DIR"].into_iter().find(is_set) {
        Some(word) => {
            Err(Fail::usage(format!("{file} sets {word}: move that setting to mooseng.toml")))
        }
        None => Ok(()),
    }
}

/// Keeps another setup out until the file is dropped.
pub fn lock() -> Result<File, Fail> {
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(RUN_DIR);
    let dir = made.and_then(|()| File::open(RUN_DIR)).map_err(|e| Fail::at(RUN_DIR.as_ref(), e))?;
    dir.try_lock().map_err(|_| {
        Fail::new("setup is already running on this machine: wait for it to finish")
    })?;
    Ok(dir)
}

/// Empty if the program cannot run.
fn output(program: &str, args: &[&str]) -> String {
    let printed = Command::new(program).args(args).output().map(|it| it.stdout).unwrap_or_default();
    String::from_utf8_lossy(&printed).trim().to_owned()
}

fn property(unit: &str, name: &str) -> String {
    output("systemctl", &["show", "--value", "--property", name, unit])
}

/// A path as the instance of a unit.
pub fn escape(dir: &Path) -> String {
    output("systemd-escape", &["--path", &dir.to_string_lossy()])
}

fn restart_note(role: NodeRole) -> PathBuf {
    Path::new(RUN_DIR).join(format!("{}.restart", role.word()))
}

/// Records that a running daemon has outdated settings, in case this command is interrupted.
pub fn note_restart(role: NodeRole) -> Result<(), Fail> {
    File::create(restart_note(role)).map(drop).map_err(|error| Fail::at(RUN_DIR.as_ref(), error))
}

pub fn needs_restart(role: NodeRole) -> bool {
    restart_note(role).exists()
}

/// Starts a daemon with the present settings, whether or not it is running.
pub async fn restart_daemon(role: NodeRole) -> Result<(), Fail> {
    let unit = unit_of(role);
    if needs_restart(role) {
        control(&["stop", &unit]).await?;
        _ = std::fs::remove_file(restart_note(role));
    }
    start(&unit).await
}

pub fn is_active(unit: &str) -> bool {
    property(unit, "ActiveState") == "active"
}

/// Whether the unit has a process, which may still be starting.
pub fn has_process(unit: &str) -> bool {
    property(unit, "MainPID") != "0"
}

pub fn is_enabled(unit: &str) -> bool {
    property(unit, "UnitFileState") == "enabled"
}

/// Whether the unit is active, now and after a boot.
pub fn is_in_force(unit: &str) -> bool {
    is_enabled(unit) && is_active(unit)
}

/// Runs systemctl. The error is what it has printed.
pub async fn control(args: &[&str]) -> Result<(), Fail> {
    let failed =
        |why: &dyn std::fmt::Display| Fail::new(format!("systemctl {}: {why}", args.join(" ")));
    let child =
        Command::new("systemctl").args(args).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| failed(&error))?;
    let until = seam::now() + PATIENCE;
    while child.try_wait().is_ok_and(|ended| ended.is_none()) {
        if seam::now() > until {
            let _ = child.kill().and_then(|()| child.wait());
            return Err(failed(&format!("timed out after {} s", PATIENCE.as_secs())));
        }
        tokio::time::sleep(PAUSE).await;
    }
    let ended = child.wait_with_output().map_err(|error| failed(&error))?;
    if ended.status.success() {
        Ok(())
    } else {
        Err(failed(&String::from_utf8_lossy(&ended.stderr)))
    }
}

/// Starts a unit, and waits until it is up.
pub async fn start(unit: &str) -> Result<(), Fail> {
    control(&["start", unit]).await.map_err(|fail| failure_of(unit).unwrap_or(fail))
}

/// Why the unit does not run. systemctl only says that a job has failed.
pub fn failure_of(unit: &str) -> Option<Fail> {
    let line = complaint_of(unit)?;
    Some(Fail::new(format!("{unit} is not running: {line}; then run this command again")))
}

/// The last line in the log of the unit's program that is more than information.
pub fn complaint_of(unit: &str) -> Option<String> {
    output("journalctl", &["--sync"]);
    let program = if unit.starts_with('/') { "mount" } else { unit };
    let since = format!("--since=-{}s", PATIENCE.as_secs());
    let said = output("journalctl", &["-q", "-o", "cat", "-n", "20", &since, "-t", program]);
    said.lines().rfind(|line| !line.trim_start().starts_with("INFO ")).map(str::to_owned)
}

/// The last error that `mooseng` has printed in a unit.
pub fn last_error(unit: &str) -> Option<String> {
    output("journalctl", &["--sync"]);
    let said = output("journalctl", &["-q", "-o", "cat", "-n", "40", "-u", unit]);
    said.lines().rev().find_map(|line| line.strip_prefix("mooseng: ")).map(str::to_owned)
}

/// Starts a daemon once with these lines of variables, such as its token.
pub async fn start_with(role: NodeRole, variables: &str) -> Result<(), Fail> {
    let unit = unit_of(role);
    let file = Path::new(RUN_DIR).join(format!("{}.env", role.word()));
    // A daemon that was started without its token waits for an administrator.
    control(&["stop", &unit]).await?;
    _ = std::fs::remove_file(restart_note(role));
    dirs::replace(&file, variables, 0o600)?;
    let started = start(&unit).await;
    if started.is_err() {
        let _ = control(&["stop", &unit]).await;
    }
    started.and(std::fs::remove_file(&file).map_err(|error| Fail::at(&file, error)))
}
