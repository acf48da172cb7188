//! Checks and makes the data directories and the mount point.

use super::systemd;
use mooseng_core::codec;
use mooseng_core::pb::ChunkDiskSuperblock;
use mooseng_core::seam::real::RealDisk;
use mooseng_fuse::mountinfo;
use mooseng_process::fail::Fail;
use rustix::fs::StatVfsMountFlags;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The units hide these directories from the daemons, or make them read-only.
const CLOSED: [&str; 5] = ["/usr", "/boot", "/etc", "/tmp", "/var/tmp"];

/// The data directory `name` on the disk that is mounted at `typed`. If `typed` is a data directory
/// itself, it stands for that.
pub fn on_disk(typed: &Path, name: &str, may_be_on_root: bool) -> Result<PathBuf, Fail> {
    let refused = |why: &str| Fail::usage(format!("{}: {why}", typed.display()));
    let failed = |error| refused(&format!("{error}; specify a disk's mount point"));
    let disk = typed.canonicalize().map_err(failed)?;
    if !disk.is_dir() {
        return Err(refused(
            "not a directory, and setup does not format disks: create a filesystem, mount it, and \
             specify the mount point",
        ));
    }
    if let Some(closed) = CLOSED.iter().find(|it| disk.starts_with(it)) {
        return Err(refused(&format!(
            "the daemons cannot write under {closed}: mount the disk elsewhere, for example under \
             /srv"
        )));
    }
    if disk.to_str().is_none() {
        return Err(refused(
            "the configuration file supports only UTF-8 paths: mount the disk elsewhere",
        ));
    }
    let mount = mountinfo::containing(&disk).map_err(failed)?;
    let root = mountinfo::at(Path::new("/")).map_err(failed)?;
    if let Some((mount, root)) = mount.zip(root) {
        if mount.device == root.device && !may_be_on_root {
            return Err(refused(
                "this directory is on the root filesystem: mount the disk first, or add \
                 --allow-root-disk",
            ));
        }
        if ["tmpfs", "ramfs", "devtmpfs", mooseng_fuse::KIND].contains(&&*mount.kind) {
            return Err(refused(&format!(
                "this directory is on {}: specify a directory on a local disk",
                mount.kind
            )));
        }
    }
    if rustix::fs::statvfs(&disk).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        return Err(refused(
            "this disk is mounted read-only: check it, then remount it read-write",
        ));
    }
    check_way_to(&disk)?;

    let dir = if is_in_use(&disk) { disk } else { disk.join(name) };
    if !is_in_use(&dir) && !dir.join("LOCK").exists() && !is_empty(&dir) {
        return Err(Fail::at(&dir, "the directory contains other files: move them elsewhere"));
    }
    Ok(dir)
}

/// Fails if a directory on the way is closed to the daemons' user, as after a mkdir under umask 077.
fn check_way_to(disk: &Path) -> Result<(), Fail> {
    let user = systemd::user()?;
    let is_closed = |dir: &&Path| {
        let has_acl =
            rustix::fs::getxattr(*dir, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok();
        dir.metadata().is_ok_and(|about| {
            let by_group = if about.gid() == user.gid { 0o010 } else { 0o001 };
            !has_acl && about.mode() & if about.uid() == user.uid { 0o100 } else { by_group } == 0
        })
    };
    match disk.ancestors().find(is_closed) {
        Some(dir) => Err(Fail::usage(format!(
            "user mooseng cannot access {0}: run `chmod o+x {0}`",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// What the first readable one of a chunkserver's disks says about that server.
pub fn chunkserver_superblock(dirs: &[PathBuf]) -> Result<ChunkDiskSuperblock, Fail> {
    let read = |dir: &PathBuf| {
        let disk = RealDisk::open(dir).ok()?;
        codec::read_file(&*disk, "superblock", codec::kind::CHUNK_DISK_SUPERBLOCK).ok()?
    };
    dirs.iter().find_map(read).ok_or_else(|| {
        Fail::new(
            "cannot read any of the chunkserver's disks: see `journalctl -u mooseng-chunkserver`",
        )
    })
}

/// The name under which the directory of a daemon that has left is kept.
pub fn aside(dir: &Path) -> PathBuf {
    let numbered = |number| PathBuf::from(format!("{}.left-{number}", dir.display()));
    (1..).map(numbered).find(|path| !path.exists()).expect("a number is free")
}

/// Renames such a directory, so that the machine can join again.
pub fn set_aside(dir: &Path) -> Result<(), Fail> {
    let renamed = std::fs::rename(dir, aside(dir)).and_then(|()| sync_parent(dir));
    renamed.map_err(|error| {
        Fail::at(
            dir,
            format!("{error}; its daemon has left the cluster, so empty the directory manually"),
        )
    })
}

/// Whether a daemon has its data in one of the directories.
pub fn any_in_use(dirs: &[PathBuf]) -> bool {
    dirs.iter().any(|dir| is_in_use(dir))
}

/// Whether a daemon has its data in the directory.
pub fn is_in_use(dir: &Path) -> bool {
    dir.join("superblock").exists()
}

/// A missing directory counts as empty.
pub fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).into_iter().flatten().flatten().all(|it| it.file_name() == "lost+found")
}

/// Whether the directory exists, and belongs to the daemons' user.
pub fn is_made(dir: &Path) -> Result<bool, Fail> {
    let owner = systemd::user()?;
    Ok(dir.metadata().is_ok_and(|about| about.uid() == owner.uid))
}

/// Makes a directory that only the daemons' user can enter.
pub fn make(dir: &Path) -> Result<(), Fail> {
    let owner = systemd::user()?;
    let work = || {
        std::fs::create_dir_all(dir)?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        std::os::unix::fs::chown(dir, Some(owner.uid), Some(owner.gid))?;
        sync_parent(dir)
    };
    work().map_err(|error| Fail::at(dir, format!("{error}; check that its disk is writable")))
}

/// Gives a daemon's files to the daemons' user, whose number may differ after a reinstallation.
pub fn hand_over(dir: &Path) -> Result<(), Fail> {
    let owner = systemd::user()?;
    // chown(1) changes the top last, so an interrupted run is repeated.
    let owner = format!("{}:{}", owner.uid, owner.gid);
    let status = std::process::Command::new("chown").args(["-hR", &owner]).arg(dir).status();
    match status.map_err(|error| Fail::new(format!("chown: {error}")))?.success() {
        true => Ok(()),
        false => Err(Fail::at(dir, "cannot change the owner: check that the disk is writable")),
    }
}

/// Replaces a file durably, and never leaves half of it. A new file gets `mode`.
pub fn replace(path: &Path, text: &str, mode: u32) -> Result<(), Fail> {
    let work = || {
        let real = path.canonicalize().unwrap_or(path.to_owned());
        let new = tempfile::NamedTempFile::new_in(real.with_file_name(""))?;
        std::fs::write(&new, text)?;
        let old = real.metadata().ok();
        std::os::unix::fs::fchown(
            &new,
            old.as_ref().map(|it| it.uid()),
            old.as_ref().map(|it| it.gid()),
        )?;
        new.as_file().set_permissions(Permissions::from_mode(old.map_or(mode, |it| it.mode())))?;
        new.as_file().sync_all()?;
        new.persist(&real)?;
        sync_parent(&real)
    };
    work().map_err(|error| Fail::at(path, error))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    std::fs::File::open(path.with_file_name(""))?.sync_all()
}

/// The mount point without symbolic links, as systemd needs it. It need not exist.
pub fn mount_point(typed: &Path) -> Result<PathBuf, Fail> {
    let whole = std::path::absolute(typed).map_err(|error| Fail::at(typed, error))?;
    let resolved = whole
        .ancestors()
        .find_map(|above| Some(above.canonicalize().ok()?.join(whole.strip_prefix(above).ok()?)));
    Ok(resolved.unwrap_or(whole).components().collect())
}
