//! How an operation changes inodes, computed from their attributes alone. `apply` uses these
//! functions, and a client can use them to predict the masters' answer.
//!
//! **Invariant:** nothing here reads a table. The caller has checked that the operation is allowed,
//! except for what [`new_inode`] checks.

use super::{FIRST_COOKIE, Feature, SET_BACK_NS, TIME_AHEAD_NS_MAX};
use crate::errno::{Errno, refuse_if};
use crate::guard;
use crate::limits::{LINKS_MAX, TARGET_BYTES_MAX};
use crate::pb::{Attr, CommitOp, CreateOp, Extent, FileKind, InodeRow, SetattrOp, Whiteout};

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
const GROUP_EXECUTE: u32 = 0o010;

/// When an operation happens, and by which rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// Nanoseconds since 1970.
    at_ns: i64,
    /// Timestamps of the operation are clamped to at most this time.
    latest_ns: i64,
    rules: u32,
}

impl Moment {
    /// The moment of an operation with the timestamp `at_ns`, in a command with the timestamp
    /// `command_ns`. The command's time is used if `at_ns` is 0, and always under rules 0.
    pub fn new(command_ns: i64, at_ns: i64, rules: u32) -> Moment {
        let latest_ns = command_ns.saturating_add(TIME_AHEAD_NS_MAX);
        let own_time = at_ns > 0 && Feature::Times.is_in(rules);
        let at_ns = if own_time { at_ns.min(latest_ns) } else { command_ns };
        Moment { at_ns, latest_ns, rules }
    }

    /// Nanoseconds since 1970.
    pub fn time_ns(self) -> i64 {
        self.at_ns
    }

    /// The btime of an inode that is created at this moment.
    pub fn birth(self) -> i64 {
        if Feature::Birth.is_in(self.rules) { self.at_ns } else { 0 }
    }

    /// The most links of a directory. Each subdirectory counts as one.
    pub fn dir_links_max(self) -> u32 {
        if Feature::ManySubdirs.is_in(self.rules) { u32::MAX } else { LINKS_MAX }
    }

    /// Forgets a ctime from before the clock was set back, so that the inode's later times are
    /// right.
    fn forget_future(self, attr: &mut Attr) {
        let is_ahead = attr.ctime_ns > self.latest_ns.saturating_add(SET_BACK_NS);
        if guard!(CHANGED_FILE_STAYS_AHEAD, is_ahead && Feature::Clocks.is_in(self.rules)) {
            attr.ctime_ns = 0;
        }
    }

    /// Records a change of an inode, of whatever kind. Returns its new ctime.
    pub fn touch(self, attr: &mut Attr) -> i64 {
        self.forget_future(attr);
        let earliest = if !Feature::Times.is_in(self.rules) { i64::MIN } else { attr.ctime_ns };
        attr.ctime_ns = self.at_ns.max(earliest);
        attr.change += 1;
        attr.ctime_ns
    }

    /// [`Moment::touch`] for a change that stat(2) shows only by ctime, on which `diff` and backup
    /// programs rely.
    pub fn touch_unseen(self, attr: &mut Attr) {
        let rises = guard!(XATTR_KEEPS_CTIME, Feature::RisingCtime.is_in(self.rules));
        attr.ctime_ns = attr.ctime_ns.saturating_add(rises.into());
        self.touch(attr);
    }

    /// Sets the times for new content: other bytes of a file, or other names in a directory.
    pub fn renew(self, attr: &mut Attr) {
        if !Feature::Times.is_in(self.rules) {
            attr.mtime_ns = self.at_ns;
            attr.ctime_ns = self.at_ns;
            return;
        }
        self.forget_future(attr);
        let later = time_of_new_content(attr, self.at_ns);
        attr.mtime_ns =
            if guard!(TWO_CHANGES_SAME_MTIME, later > self.at_ns) { later } else { self.at_ns };
        attr.ctime_ns = attr.ctime_ns.max(attr.mtime_ns);
    }
}

/// The mtime for content that changes at `at_ns`. It is later than the old mtime, because a kernel
/// keeps its cached pages of a file as long as mtime and size stay the same. Exception: if a
/// program has set mtime into the future (later than ctime), mtime goes back to the present, but
/// still differs from its old value.
fn time_of_new_content(attr: &Attr, at_ns: i64) -> i64 {
    let last_change = attr.mtime_ns.min(attr.ctime_ns);
    let at = at_ns.max(last_change.saturating_add(1));
    if at == attr.mtime_ns { at.saturating_add(1) } else { at }
}

// ---- names ----

/// The inode that a create makes in the directory `dir`.
///
/// - EMLINK: the directory has too many subdirectories.
/// - EINVAL: the kind is missing, or the operation has content or a target that this kind cannot
///   have.
/// - ENOENT, ENAMETOOLONG: the target of the symlink is empty or too long.
pub fn new_inode(dir: &Attr, op: &CreateOp, at: Moment) -> Result<InodeRow, Errno> {
    let kind = op.kind();
    let is_dir = kind == FileKind::Directory;
    refuse_if(is_dir && dir.nlink >= at.dir_links_max(), Errno::EMLINK)?;
    let regular = kind == FileKind::Regular;
    if kind == FileKind::Unspecified || (!regular && (!op.extents.is_empty() || op.size > 0)) {
        return Err(Errno::EINVAL);
    }
    let target = vet_target(op)?;
    let mut attr = Attr {
        inode: op.inode,
        kind: op.kind,
        mode: op.mode & 0o7777,
        nlink: if is_dir { 2 } else { 1 },
        uid: op.uid,
        gid: op.gid,
        size: (target.len() as u64).max(op.size).max(end_of(&op.extents)),
        atime_ns: at.at_ns,
        mtime_ns: at.at_ns,
        ctime_ns: at.at_ns,
        btime_ns: at.birth(),
        change: 1,
        class: if op.class == 0 { dir.class } else { op.class },
        volume: dir.volume,
        ..Attr::default()
    };
    if matches!(kind, FileKind::CharDevice | FileKind::BlockDevice) {
        attr.rdev = op.rdev;
    }
    if let Some(default) = dir.default_acl.filter(|_| kind != FileKind::Symlink) {
        let umasked = op.umasked & 0o777;
        attr.mode = (attr.mode | umasked) & (default.mode | !0o777);
        attr.default_acl = is_dir.then_some(default);
        attr.has_acl = (default.extended || is_dir).then_some(default.extended);
    }
    if dir.mode & SETGID != 0 {
        attr.gid = dir.gid;
        attr.mode |= if is_dir { SETGID } else { 0 };
    }
    Ok(InodeRow {
        attr: Some(attr),
        parent: if is_dir { op.parent } else { 0 },
        target,
        origin: op.origin,
        next_cookie: if is_dir { FIRST_COOKIE } else { 0 },
        ..InodeRow::default()
    })
}

/// The create that makes the same inode as this whiteout.
pub fn as_create(Whiteout { inode, uid, gid }: Whiteout) -> CreateOp {
    CreateOp { inode, uid, gid, kind: FileKind::CharDevice.into(), ..CreateOp::default() }
}

/// The target of a symlink. Other kinds must have none.
fn vet_target(op: &CreateOp) -> Result<bytes::Bytes, Errno> {
    if op.kind() != FileKind::Symlink {
        return if op.target.is_empty() { Ok(bytes::Bytes::new()) } else { Err(Errno::EINVAL) };
    }
    refuse_if(op.target.is_empty(), Errno::ENOENT)?;
    refuse_if(op.target.len() > TARGET_BYTES_MAX, Errno::ENAMETOOLONG)?;
    Ok(op.target.clone())
}

/// Updates a directory in which names were added, removed or replaced. It has `subdirs` more
/// subdirectories now.
pub fn names_changed(dir: &mut Attr, subdirs: i32, at: Moment) {
    dir.nlink = dir.nlink.saturating_add_signed(subdirs);
    at.renew(dir);
    dir.change += 1;
}

/// The change in the number of subdirectories of a rename's old parent and new parent. If they are
/// one directory, the caller adds both. `source` tells whether the renamed inode is a directory,
/// `target` whether the inode that had the new name is one.
pub fn moved_subdirs((source, target): (bool, bool), exchange: bool) -> (i32, i32) {
    let source = i32::from(source);
    let target = i32::from(target);
    let back = if exchange { target } else { 0 };
    (back - source, source - target)
}

/// Updates an inode that has got one more name.
pub fn name_added(attr: &mut Attr, at: Moment) {
    attr.nlink += 1;
    at.touch(attr);
}

/// Updates an inode that has lost a name; a directory has only one.
pub fn name_removed(attr: &mut Attr, at: Moment) {
    let is_dir = attr.kind() == FileKind::Directory;
    attr.nlink = if is_dir { 0 } else { attr.nlink.saturating_sub(1) };
    at.touch(attr);
}

// ---- content and attributes ----

/// The end of these extents, which are in the order of their offsets.
fn end_of(extents: &[Extent]) -> u64 {
    extents.last().map_or(0, |last| last.file_off.saturating_add(last.len))
}

/// The mode without the privileges that a file loses by an unprivileged write or a change of owner:
/// setuid, and setgid if the group may execute the file. Without group execution setgid means
/// mandatory locking, and stays.
pub fn without_privileges(mode: u32) -> u32 {
    let setgid = if mode & GROUP_EXECUTE == 0 { 0 } else { SETGID };
    mode & !(SETUID | setgid)
}

/// Updates a file whose content a commit has changed. Returns whether the file loses its
/// capabilities.
#[must_use]
pub fn commit(attr: &mut Attr, op: &CommitOp, at: Moment) -> bool {
    attr.size = attr.size.max(op.size_at_least).max(end_of(&op.extents));
    if op.kill_priv {
        attr.mode = without_privileges(attr.mode);
    }
    if !Feature::Times.is_in(at.rules) {
        at.renew(attr);
        attr.mtime_ns = op.mtime_ns.unwrap_or(at.at_ns);
    } else {
        // The writer's mount has shown `op.mtime_ns` in stat(2) since the write, and the commit
        // must not change that.
        let at_ns = op.mtime_ns.map_or(at.at_ns, |written| written.min(at.latest_ns));
        if op.keep_mtime {
            at.forget_future(attr);
            attr.ctime_ns = attr.ctime_ns.max(at_ns);
        } else {
            Moment { at_ns, ..at }.renew(attr);
        }
    }
    attr.change += 1;
    op.kill_priv || Feature::Capabilities.is_in(at.rules)
}

/// Updates the attributes of an inode. Returns whether it loses its capabilities.
#[must_use]
pub fn setattr(attr: &mut Attr, op: &SetattrOp, at: Moment) -> bool {
    // On a directory setgid is no privilege: new files in it inherit its group.
    let is_dir = attr.kind() == FileKind::Directory;
    let new_owner = (op.uid.is_some() || op.gid.is_some()) && !is_dir;
    let kill_priv = op.kill_priv && !is_dir;
    if let Some(size) = op.size {
        attr.size = size;
        at.renew(attr);
    }
    if new_owner {
        attr.mode = without_privileges(attr.mode);
    }
    attr.uid = op.uid.unwrap_or(attr.uid);
    attr.gid = op.gid.unwrap_or(attr.gid);
    attr.class = op.class.unwrap_or(attr.class);
    attr.mode = op.mode.map_or(attr.mode, |mode| mode & 0o7777);
    if kill_priv {
        attr.mode = without_privileges(attr.mode);
    }
    let now = at.touch(attr);
    let time = |named: Option<i64>, is_now: bool| if is_now { Some(now) } else { named };
    attr.atime_ns = time(op.atime_ns, op.atime_now).unwrap_or(attr.atime_ns);
    attr.mtime_ns = time(op.mtime_ns, op.mtime_now).unwrap_or(attr.mtime_ns);
    new_owner || kill_priv || (op.size.is_some() && Feature::Capabilities.is_in(at.rules))
}
