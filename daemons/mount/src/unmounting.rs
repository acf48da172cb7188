//! Unmounts without losing data, for `mooseng umount` and as the helper of umount(8).

use clap::Parser;
use mooseng_fuse::{KIND, Synced, Unmounting, mountinfo};
use mooseng_process::fail::Fail;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// How to unmount.
#[derive(Clone, Copy, Default, clap::Args)]
pub struct Manner {
    /// Detach the mount immediately even if files are open; they remain usable until they are
    /// closed
    #[arg(long, short)]
    lazy: bool,
    /// Unmount without waiting for changes to become durable; applications' system calls fail, and
    /// written data may be lost
    #[arg(long, short)]
    force: bool,
}

/// Unmounts `dir`, and returns its real path when all changes of the mount are durable.
pub fn unmount(dir: &Path, Manner { lazy, force }: Manner) -> Result<PathBuf, Fail> {
    let failed = |e: &dyn Display| Fail::at(dir, e);
    let point = mooseng_fuse::real_point(dir).map_err(|e| failed(&e))?;
    let id = match mountinfo::at(&point).map_err(|e| failed(&e))? {
        None => return Err(failed(&"nothing is mounted there")),
        Some(entry) if entry.kind != KIND => {
            return Err(failed(&format!("{} is mounted there, not MooseNG", entry.kind)));
        }
        Some(entry) => entry.id,
    };
    let mount = Unmounting::open(&point).map_err(|e| failed(&e))?;
    if !lazy && !force {
        let remedy = "lost data is reported only once and cannot be recovered, and pending changes \
            need a working cluster: run the command again, or unmount with --force";
        sync(&mount).map_err(|why| failed(&format!("still mounted: {why}; {remedy}")))?;
    }
    let busy = |e: &io::Error| e.kind() == io::ErrorKind::ResourceBusy;
    let rest = match mount.unmount(lazy, force) {
        // The mount's process is dead, so its open files are lost even without --lazy.
        Err(e) if busy(&e) && mooseng_fuse::is_dead(&point) => {
            mooseng_fuse::unmount(&point, true).map(|()| None)
        }
        outcome => outcome,
    };
    // The kernel aborts the connection before it unmounts. The mount's process may notice that and
    // remove the mount first, and the kernel then reports EINVAL.
    let is_gone = || mountinfo::at(&point).is_ok_and(|top| top.is_none_or(|top| top.id != id));
    let rest = rest.or_else(|e| if force && is_gone() { Ok(None) } else { Err(e) });
    let rest = rest.map_err(|e| {
        if busy(&e) {
            failed(&"busy: a process has a file open or its working directory there (`umount --lazy` detaches the mount)")
        } else {
            failed(&e)
        }
    })?;
    // Programs may have written since the first sync.
    if let Some(rest) = rest.filter(|_| !force)
        && sync(&rest).map_err(|why| failed(&format!("unmounted, but {why}")))? == Synced::Unknown
    {
        let older =
            "the mount process runs an older version; its data will be durable once it exits";
        eprintln!("{}: {older}", dir.display());
    }
    Ok(point)
}

/// Waits until all changes of the mount at this real path are durable.
pub fn make_durable(point: &Path) -> Result<(), Fail> {
    let mount = Unmounting::open(point).map_err(|e| Fail::at(point, e))?;
    sync(&mount).map(drop).map_err(|why| Fail::at(point, why))
}

/// Ends the mount at this real path when all is durable, also for processes that still use it.
pub fn end(point: &Path) -> Result<(), Fail> {
    make_durable(point)?;
    unmount(point, Manner { lazy: true, force: true }).map(drop)
}

fn sync(mount: &Unmounting) -> Result<Synced, String> {
    match mount.sync() {
        Ok(Synced::Missing(what)) => Err(format!("some changes are not durable: {what}")),
        Ok(synced) => Ok(synced),
        Err(error) => Err(format!("cannot determine whether all changes are durable: {error}")),
    }
}

#[derive(Parser)]
#[command(
    name = "umount.mooseng",
    version,
    about = "Unmount a MooseNG filesystem (umount(8) helper)"
)]
struct Cli {
    /// Mount point
    dir: PathBuf,
    #[command(flatten)]
    manner: Manner,
    /// Remount read-only if the unmount fails
    #[arg(short)]
    read_only: bool,
    /// Ignored: /etc/mtab is never written
    #[arg(short)]
    no_mtab: bool,
    /// Ignored; accepted for compatibility with umount(8)
    #[arg(short)]
    verbose: bool,
    /// Mount namespace to use, given as the PID of a process in it or as a namespace file
    #[arg(short = 'N')]
    namespace: Option<String>,
    /// Filesystem type
    #[arg(short = 't')]
    kind: Option<String>,
}

/// This program as the helper of umount(8).
pub(super) fn main() -> ExitCode {
    super::by_mount::helper("umount.mooseng", |cli: Cli| {
        super::by_mount::enter(cli.namespace.as_deref())?;
        let Err(fail) = unmount(&cli.dir, cli.manner) else { return Ok(0) };
        if cli.read_only && mooseng_fuse::remount(&cli.dir, &["ro".to_owned()]).is_ok() {
            return Err(Fail::new(format!("{fail}; the mount is now read-only")));
        }
        Err(fail)
    })
}
