//! Snapshots of the volume that has a path.

use super::Target;
use mooseng_core::pb::{self, admin_answer::Answer, snapshot_cmd::Kind};
use mooseng_process::fail::Fail;
use serde::Serialize;

/// One snapshot of a volume.
#[derive(Serialize)]
pub struct Snapshot {
    pub name: String,
    /// Nanoseconds since 1970.
    pub time_ns: i64,
    /// The leader has taken it by itself, and will delete it.
    pub scheduled: bool,
    /// Bytes of files that only this snapshot has. Known only in a list, and not of a very large
    /// snapshot.
    pub frees_bytes: Option<u64>,
    /// When its lock ends by this machine's clock, nanoseconds since 1970.
    pub locked_until_ns: Option<u64>,
    /// The store for which `mooseng send` has taken it.
    pub sent_to: Option<String>,
}

/// How many snapshots of each period a volume keeps.
#[derive(Serialize)]
pub struct Schedule {
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// The snapshots of a volume, and their schedule.
#[derive(Serialize)]
pub struct Snapshots {
    /// The volume's path in the cluster's filesystem.
    pub volume: String,
    /// Oldest first. After a change only the snapshot that it has taken.
    pub snapshots: Vec<Snapshot>,
    pub schedule: Schedule,
    /// Hosts of the mounts whose latest changes a new snapshot may lack.
    pub silent: Vec<String>,
    /// Bytes that files of the whole cluster have lost, and snapshots keep.
    pub past_bytes: u64,
    /// What the volume keeps without being asked: `all`, `removals` or `off`.
    pub history: &'static str,
    /// Bytes that only the trash keeps, in the whole cluster.
    pub trash_bytes: u64,
}

impl Target {
    /// The volume's snapshots as the path's mount lists them, in as many parts as it takes.
    fn snapshots_of_mount(&self) -> Result<Option<pb::SnapshotReply>, Fail> {
        let mut all: Vec<pb::SnapshotRow> = Vec::new();
        loop {
            let name = format!(
                "{}{}",
                mooseng_client::SNAPSHOTS_AFTER,
                all.last().map_or(0, |last| last.id)
            );
            let Some(Answer::Snapshots(part)) = self.ask_about_volume(&name)? else {
                return Ok(None);
            };
            if part.snapshots.is_empty() {
                return Ok(Some(pb::SnapshotReply { snapshots: all, ..part }));
            }
            all.extend(part.snapshots);
        }
    }

    /// Carries out a command on the snapshots of this path's volume, or without one lists them.
    pub async fn snapshots(&self, kind: Option<Kind>) -> Result<Snapshots, Fail> {
        let listed = if kind.is_none() { self.snapshots_of_mount()? } else { None };
        let command = kind.map(|kind| pb::SnapshotCmd { volume: 0, kind: Some(kind) });
        let request = pb::SnapshotRequest {
            base: self.base,
            path: self.path.clone(),
            command,
            with_sizes: true,
            ..Default::default()
        };
        let reply = match listed {
            Some(reply) => reply,
            None => self.masters.call(request, method!(snapshot)).await?,
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let shown = |one: &pb::SnapshotRow| Snapshot {
            name: text(&one.name),
            time_ns: one.time_ns,
            scheduled: one.period != 0,
            frees_bytes: one.frees_bytes,
            locked_until_ns: Some(one.locked_until_ns.saturating_sub(reply.steady_ns))
                .filter(|left_ns| *left_ns > 0)
                .map(|left_ns| mooseng_core::seam::wall_ns().saturating_add(left_ns)),
            sent_to: one.send.as_ref().map(|mark| mark.place.clone()),
        };
        let pb::ScheduleRow { hourly, daily, weekly, monthly } = reply.schedule.unwrap_or_default();
        Ok(Snapshots {
            history: match reply.history() {
                pb::History::All => "all",
                pb::History::Removals => "removals",
                pb::History::Off | pb::History::Unspecified => "off",
            },
            trash_bytes: reply.trash_bytes,
            volume: text(&reply.volume),
            snapshots: reply.snapshots.iter().map(shown).collect(),
            schedule: Schedule { hourly, daily, weekly, monthly },
            silent: reply.silent,
            past_bytes: reply.past_bytes,
        })
    }
}
