//! Builds the operations that the masters get for the parameters of a call.

use crate::types::{NewNode, SetAttr, SetTime, UMASKED_SHIFT};
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::pb;
use mooseng_core::pb::op::Op;

/// The operation that creates an inode. With `pin` the masters also pin it.
pub fn create_op(
    parent: InodeId,
    name: &[u8],
    new: NewNode,
    target: &[u8],
    pin: bool,
) -> pb::CreateOp {
    pb::CreateOp {
        parent: parent.get(),
        name: Bytes::copy_from_slice(name),
        kind: new.kind.into(),
        mode: new.mode & 0o7777,
        umasked: new.mode >> UMASKED_SHIFT,
        uid: new.uid,
        gid: new.gid,
        rdev: new.rdev,
        target: Bytes::copy_from_slice(target),
        pin,
        ..pb::CreateOp::default()
    }
}

/// The operation that changes the attributes of an inode.
pub fn setattr_op(ino: InodeId, set: &SetAttr) -> Op {
    let at = |time: Option<SetTime>| match time {
        Some(SetTime::At(ns)) => Some(ns),
        _ => None,
    };
    Op::Setattr(pb::SetattrOp {
        inode: ino.get(),
        mode: set.mode,
        uid: set.uid,
        gid: set.gid,
        size: set.size,
        atime_ns: at(set.atime),
        mtime_ns: at(set.mtime),
        atime_now: set.atime == Some(SetTime::Now),
        mtime_now: set.mtime == Some(SetTime::Now),
        kill_priv: set.kill_priv,
        class: None,
        converts: false,
    })
}
