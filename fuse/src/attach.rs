//! Creates a mount, and later removes exactly this mount, even if others have replaced or covered
//! it.

use crate::mount::KIND;
use crate::options::Options;
use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags, StatxFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// `STATX_MNT_ID_UNIQUE`: since Linux 6.8 the kernel also gives mounts numbers that it never
/// reuses.
const MNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);

/// One particular mount. The mount point alone does not identify it, because other mounts may
/// replace or cover it.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) point: PathBuf,
    id: MountId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MountId {
    number: u64,
    /// Whether the kernel never gives this number to another mount.
    unique: bool,
    /// Major and minor number.
    device: (u32, u32),
}

/// Mounts at `point`. The kernel's requests are read from the returned descriptor. The error is
/// `PermissionDenied` if this process may not mount and fusermount3 cannot be started.
pub(crate) fn attach(
    point: &Path,
    source: &str,
    options: &Options,
) -> io::Result<(OwnedFd, Place)> {
    let device = match mount_directly(point, source, options) {
        Err(Errno::PERM) => mount_by_helper(point, source, options)?,
        outcome => outcome?,
    };
    Ok((device, Place::at(point)?))
}

impl Place {
    /// The topmost mount at `point`.
    pub(crate) fn at(point: &Path) -> io::Result<Place> {
        Ok(Place { point: point.to_owned(), id: MountId::of(&open(point)?)? })
    }

    /// Removes this mount even if files are open. A mount that has replaced or covered it stays.
    pub(crate) fn detach(&self) -> io::Result<()> {
        self.root()?.map_or(Ok(()), |root| detach(&root, &self.point))
    }

    /// Opens the root of this mount; `None` if it is not the topmost one at its mount point. The
    /// descriptor refers to this mount for as long as it is open.
    pub(crate) fn root(&self) -> io::Result<Option<OwnedFd>> {
        let top = match open(&self.point) {
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
            top => top?,
        };
        Ok(MountId::of(&top).is_ok_and(|id| id == self.id).then_some(top))
    }

    /// Whether [`Place::detach`] is safe after this mount has ended. Before Linux 6.8 it is not:
    /// the kernel may have given this mount's number to another one.
    pub(crate) fn has_unique_number(&self) -> bool {
        self.id.unique
    }

    /// The device number as `major:minor`, which is also the mount's name in `/sys/class/bdi`.
    pub(crate) fn device(&self) -> String {
        format!("{}:{}", self.id.device.0, self.id.device.1)
    }
}

impl MountId {
    /// Identifies the mount that `dir` is on. Only the kernel is asked, because the process that
    /// serves the mount may not answer.
    fn of(dir: &OwnedFd) -> Result<MountId, Errno> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let found = rustix::fs::statx(dir, "", flags, MNT_ID_UNIQUE | StatxFlags::MNT_ID)?;
        Ok(MountId {
            number: found.stx_mnt_id,
            unique: found.stx_mask & MNT_ID_UNIQUE.bits() != 0,
            device: (found.stx_dev_major, found.stx_dev_minor),
        })
    }
}

/// Opens the root of the topmost mount at `point`, without a request to the process that serves the
/// mount.
pub(crate) fn open(point: &Path) -> Result<OwnedFd, Errno> {
    // With O_DIRECTORY an automounter would mount again what has just been unmounted.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::open(point, flags, Mode::empty())
}

/// Removes the mount with this root from `point` now. It ends when its last file is closed.
pub(crate) fn detach(root: &OwnedFd, point: &Path) -> io::Result<()> {
    match rustix::mount::unmount(path_of(root), UnmountFlags::DETACH) {
        Err(Errno::PERM) => unmount_by_helper(point, true),
        outcome => Ok(outcome?),
    }
}

/// Changes the flags of the mount with this root.
pub(crate) fn remount(root: &OwnedFd, flags: MountFlags) -> Result<(), Errno> {
    rustix::mount::mount_remount(path_of(root), flags, "")
}

/// A path to an open file, for calls that take no descriptor.
pub(crate) fn path_of(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn mount_directly(point: &Path, source: &str, options: &Options) -> Result<OwnedFd, Errno> {
    let errno = |error: io::Error| Errno::from_io_error(&error).unwrap_or(Errno::IO);
    // The kernel uses only the type.
    let mode = libc::S_IFDIR;
    let device = OpenOptions::new().read(true).write(true).open("/dev/fuse").map_err(errno)?;
    let uid = rustix::process::getuid();
    let gid = rustix::process::getgid();
    let mut data =
        format!("fd={},rootmode={mode:o},user_id={uid},group_id={gid}", device.as_raw_fd());
    let other = options.allow_other.is_some_and(|other| other).then_some("allow_other");
    let checks = (!options.one_user).then_some("default_permissions");
    for option in options.security.iter().map(String::as_str).chain(checks).chain(other) {
        data.push(',');
        data.push_str(option);
    }
    let data = CString::new(data).map_err(|_| Errno::INVAL)?;
    rustix::mount::mount(source, point, KIND, options.flags, data.as_c_str())?;
    Ok(device.into())
}

/// Mounts with fusermount3, which is setuid root and so can mount for ordinary users. It opens
/// `/dev/fuse` and sends the descriptor over the socket that is its standard input.
fn mount_by_helper(point: &Path, source: &str, options: &Options) -> io::Result<OwnedFd> {
    let source = source.replace('\\', r"\\").replace(',', r"\,");
    let subtype = KIND.trim_start_matches("fuse.");
    let mut list = format!("fsname={source},subtype={subtype}");
    let other = options.allow_other.is_some_and(|other| other).then_some("allow_other");
    let checks = (!options.one_user).then_some("default_permissions");
    let security = options.security.iter().map(String::as_str);
    for option in
        security.chain(options.for_fusermount().map(|it| it as &str)).chain(checks).chain(other)
    {
        list.push(',');
        list.push_str(option);
    }
    let (ours, theirs) = UnixStream::pair()?;
    let helper = Command::new("fusermount3")
        .args(["-o", &list, "--"])
        .arg(point)
        .env("_FUSE_COMMFD", "0")
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|_| io::ErrorKind::PermissionDenied)?;
    let received = receive_descriptor(&ours);
    let output = helper.wait_with_output()?;
    match received? {
        Some(device) if output.status.success() => Ok(device),
        _ => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

/// Receives a descriptor. `None` if the other end closed the socket without sending one.
pub fn receive_descriptor(socket: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let into = &mut [IoSliceMut::new(&mut byte)];
    rustix::io::retry_on_intr(|| {
        rustix::net::recvmsg(socket, into, &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    let descriptors = control.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
        _ => None,
    });
    Ok(descriptors.flatten().next())
}

/// Unmounts with fusermount3, which removes the topmost mount at `point`. The caller must check
/// first that this is the right one.
pub(crate) fn unmount_by_helper(point: &Path, lazy: bool) -> io::Result<()> {
    let mut command = Command::new("fusermount3");
    command.arg("-u");
    if lazy {
        command.arg("-z");
    }
    let output = command.arg("--").arg(point).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// Locks `dir` until the returned file is dropped, so that two MooseNG processes do not mount there
/// at the same time. Waits up to 1 s for another process to finish its mount. `None` if the
/// directory could not be locked: the caller then mounts without this protection.
pub(crate) fn reserve(dir: &Path) -> Option<File> {
    let file = File::open(dir).ok()?;
    for _ in 0..100 {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(Duration::from_millis(10)),
            outcome => return outcome.ok().map(|()| file),
        }
    }
    None
}
