//! O7 for disks: a chunkserver takes a disk out of use only for an error that the disk has had.
//! Source: the heartbeats, and the counters of the simulated disks.
//!
//! Not checked: disks that hang, or that a start has not found.

use crate::failure::{Oracle, violation};
use crate::world::World;
use crate::world::frames::Watcher;
use mooseng_core::pb;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, calls};
use prost::Message;
use std::sync::{Arc, Weak};

/// The oracle.
pub struct SoundDisks(Weak<World>);

impl SoundDisks {
    /// Watches all frames of a world.
    pub fn new(world: &Arc<World>) -> SoundDisks {
        SoundDisks(Arc::downgrade(world))
    }
}

impl Watcher for SoundDisks {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        if frame.method != calls::Heartbeat::METHOD || !frame.is_request {
            return;
        }
        let beat = pb::HeartbeatRequest::decode(frame.body).unwrap_or_default();
        let is_fenced = |it: &&pb::DiskStatus| it.failed && !it.is_missing && it.errors > 0;
        let Some((fenced, world)) = beat.disks.iter().find(is_fenced).zip(self.0.upgrade()) else {
            return;
        };
        let has_cause = world.disks(node).iter().any(|disk| {
            let counted = disk.counters();
            let errors = counted.read_eio + counted.write_eio + counted.sync_eio;
            // Only damage explains an error that no fault injects, such as a missing file.
            let is_injected = fenced.fault.contains("os error");
            is_injected && (errors > 0 || disk.is_dead())
                || counted.misread + counted.silent_changes() > 0
        });
        if !has_cause {
            violation(
                Oracle::Availability,
                format!("{node} gives up a sound disk: {}", fenced.fault),
            );
        }
    }
}
