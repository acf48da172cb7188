//! What `mooseng status`, `quota` and `snapshot list` ask about the volume of a path.

use crate::Client;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::XATTR_VALUE_BYTES_MAX;
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call};
use mooseng_core::posix::{Feature, owners::Who};
use mooseng_core::seam;
use mooseng_wire::calls;
use prost::Message;
use std::time::Duration;

/// Read this extended attribute for the volume's quota, as the message `AdminAnswer`.
pub const QUOTA: &str = "mooseng.quota";
/// Read it, with the id of a snapshot or 0 at its end, for the volume's next snapshots, as the
/// message `AdminAnswer`.
pub const SNAPSHOTS_AFTER: &str = "mooseng.snapshots.";
/// Read it for the cluster's verdict, as the message `AdminAnswer`. The kernel checks no permission
/// for a name in `system.`, so it asks for no attributes, which would wait for absent masters.
pub const VERDICT: &str = "system.mooseng.verdict";
/// So long a question for the verdict waits for a leader, which is longer than an election.
const VERDICT_DEADLINE: Duration = Duration::from_secs(3);

/// A question about a volume.
#[derive(Clone, Copy, Debug)]
pub enum VolumeQuestion {
    /// See [`QUOTA`].
    Quota,
    /// See [`SNAPSHOTS_AFTER`].
    SnapshotsAfter(u64),
    /// See [`VERDICT`].
    Verdict,
}

impl VolumeQuestion {
    /// The question that the extended attribute of this name stands for.
    pub fn parse(name: &[u8]) -> Option<VolumeQuestion> {
        match str::from_utf8(name).ok()? {
            QUOTA => Some(VolumeQuestion::Quota),
            VERDICT => Some(VolumeQuestion::Verdict),
            name => {
                name.strip_prefix(SNAPSHOTS_AFTER)?.parse().ok().map(VolumeQuestion::SnapshotsAfter)
            }
        }
    }
}

impl Client {
    async fn verdict(&self) -> Result<pb::AdminAnswer, Errno> {
        refuse_if(!self.session.masters_have(Feature::Invitations), Errno::EOPNOTSUPP)?;
        let call =
            pb::AdminCall { call: Some(Call::Verdict(pb::EmptyRow {})), ..Default::default() };
        Ok(self.masters.call::<calls::Admin>(&call, seam::now() + VERDICT_DEADLINE).await?)
    }

    /// Answers a question about the inode's volume. EOPNOTSUPP while older masters are in the
    /// group; ENODATA in a snapshot.
    pub async fn about_volume(
        &self,
        ino: InodeId,
        question: VolumeQuestion,
    ) -> Result<pb::AdminAnswer, Errno> {
        if let VolumeQuestion::Verdict = question {
            return self.verdict().await;
        }
        refuse_if(!self.session.masters_have(Feature::Room), Errno::EOPNOTSUPP)?;
        refuse_if(ino.is_past(), Errno::ENODATA)?;
        let base = ino.get();
        let VolumeQuestion::SnapshotsAfter(after) = question else {
            // A user other than root sees only its own use, and that of its groups.
            let own =
                self.masters.ordinary_caller().into_iter().flat_map(|it| {
                    it.groups.into_iter().map(Who::group).chain([Who::user(it.uid)])
                });
            let shown =
                std::collections::BTreeSet::from_iter(own.map(|who| who.0)).into_iter().collect();
            return self
                .command(Call::Quota(pb::QuotaRequest { base, shown, ..Default::default() }))
                .await;
        };
        let mut answer = self
            .command(Call::Snapshot(pb::SnapshotRequest {
                base,
                with_sizes: true,
                ..Default::default()
            }))
            .await?;
        if let Some(Answer::Snapshots(reply)) = &mut answer.answer {
            // The other half is for the volume's path, and for the framing of the rows.
            let mut bytes = 0;
            reply.snapshots.retain(|one| {
                bytes += if one.id > after { one.encoded_len() } else { 0 };
                one.id > after && bytes < XATTR_VALUE_BYTES_MAX / 2
            });
        }
        Ok(answer)
    }
}
