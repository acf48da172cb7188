//! What the tables say about regions, and the epochs of the cluster (invariant R4).

use super::state::{Outcome, State};
use super::tables::{Cluster, Gate, Masters, RegionSettings};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{EPOCH_SHIFT, ID_SHIFT, NodeId};
use mooseng_core::pb::{self, regions_cmd::Kind};
use mooseng_tables::Read;

/// The bits of a class's number from this one on are the cluster's epoch.
const CLASS_SHIFT: u32 = 16;
/// Epochs end below this, so that they fit into the numbers of classes.
pub const EPOCHS: u64 = 1 << (u32::BITS - CLASS_SHIFT);

/// The lowest id of an epoch. It is above all that masters of earlier epochs have given or will
/// give (invariant B4).
pub fn first_id(epoch: u64) -> u64 {
    (epoch << ID_SHIFT) + 1
}

impl State<'_> {
    pub fn change_regions(&mut self, cmd: &pb::RegionsCmd) -> Outcome<()> {
        let mut settings = self.db.get::<RegionSettings>(&0)?.unwrap_or_default();
        match cmd.kind.clone().ok_or(Errno::EINVAL)? {
            Kind::Order(order) => settings.order = order.regions,
            Kind::Limit(limit) => {
                settings.limits.insert(limit.region, limit.bytes_per_second);
                settings.limits.retain(|_, bytes_per_second| *bytes_per_second > 0);
            }
            Kind::Master(pb::MasterRegion { node, region }) => {
                let row = self.db.get::<Masters>(&NodeId(node))?.ok_or(Errno::ENOENT)?;
                return Ok(self
                    .db
                    .put::<Masters>(&NodeId(node), &pb::MasterRow { region, ..row })?);
            }
        }
        Ok(self.db.put::<RegionSettings>(&0, &settings)?)
    }

    /// Begins a later epoch. These tables may lack the last commands of the one before. So all ids
    /// jump, and all sessions end, because their clients may have got answers that are not true any
    /// more.
    pub fn begin_epoch(&mut self, epoch: u64) -> Outcome<()> {
        let row = self.db.get::<Cluster>(&0)?.ok_or(Errno::ENOENT)?;
        refuse_if(epoch <= row.cluster_epoch, Errno::EINVAL)?;
        self.raise_ids(epoch)?;
        self.db.put::<Cluster>(&0, &pb::ClusterRow { cluster_epoch: epoch, ..row.clone() })?;
        if let Some(mut gate) = self.db.get::<Gate>(&0)? {
            // A chunkserver takes no key with a lower number than one that it has.
            gate.ticket_keys
                .iter_mut()
                .for_each(|key| key.epoch += (epoch - row.cluster_epoch) << EPOCH_SHIFT);
            self.db.put::<Gate>(&0, &gate)?;
        }
        self.renew_feeds()?;
        self.end_sessions(|_| true)
    }

    /// Makes all ids that are given from now on belong to this epoch. EINVAL if ids have no room
    /// for it.
    pub(super) fn raise_ids(&mut self, epoch: u64) -> Outcome<()> {
        if epoch >= EPOCHS {
            return Err(Errno::EINVAL.into());
        }
        let pb::CountersRow { next_id, next_server, next_node, next_inode, next_class, .. } =
            &mut self.counters;
        for next in [next_id, next_server, next_node, next_inode] {
            *next = first_id(epoch).max(*next);
        }
        *next_class = (((epoch as u32) << CLASS_SHIFT) + 1).max(*next_class);
        Ok(())
    }
}
