//! Builds the administrator's calls that many scenarios make.

use mooseng_core::pb::{self, admin_call::Call, snapshot_cmd::Kind};

/// A command about the snapshots or the trash of the volume with this path.
pub fn about_history(volume: &str, kind: Kind) -> Call {
    let command = Some(pb::SnapshotCmd { volume: 0, kind: Some(kind) });
    Call::Snapshot(pb::SnapshotRequest {
        command,
        path: volume.to_owned().into(),
        base: 0,
        ..Default::default()
    })
}
