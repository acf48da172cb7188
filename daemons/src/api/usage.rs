//! What volumes and directories hold, and quotas.

use super::Target;
use crate::fail::Fail;
use mooseng::pb::{self, admin_answer::Answer};
use rustix::io::Errno;
use serde::Serialize;
use std::path::Path;

/// A volume with those inside it.
#[derive(Serialize)]
pub(crate) struct Quota {
    /// Its path in the cluster's filesystem.
    pub volume: String,
    /// Stored bytes, without holes and copies.
    pub bytes: u64,
    pub inodes: u64,
    pub bytes_max: Option<u64>,
    pub inodes_max: Option<u64>,
}

impl From<pb::QuotaStatus> for Quota {
    fn from(quota: pb::QuotaStatus) -> Quota {
        let pb::Amount { bytes, inodes } = quota.used.unwrap_or_default();
        let [bytes_max, inodes_max] =
            quota.limit.unwrap_or_default().parts().map(|most| (most > 0).then_some(most));
        Quota {
            volume: String::from_utf8_lossy(&quota.volume).into_owned(),
            bytes,
            inodes,
            bytes_max,
            inodes_max,
        }
    }
}

/// What the history of all volumes holds.
#[derive(Serialize)]
pub(crate) struct History {
    pub snapshots: u64,
    /// At most so many bytes that files have lost are kept by snapshots.
    pub snapshot_bytes: u64,
    pub trash_bytes: u64,
}

impl From<pb::HistoryStatus> for History {
    fn from(
        pb::HistoryStatus { snapshots, snapshot_bytes, trash_bytes, .. }: pb::HistoryStatus,
    ) -> History {
        History { snapshots, snapshot_bytes, trash_bytes }
    }
}

impl Target {
    /// Sets those limits of this path's volume that are given; 0 takes one away.
    pub(crate) async fn quota(
        &self,
        bytes: Option<u64>,
        inodes: Option<u64>,
    ) -> Result<Quota, Fail> {
        if bytes.or(inodes).is_none()
            && let Some(Answer::Quota(quota)) = self.ask_about_volume(mooseng::client::QUOTA)?
        {
            return Ok(quota.into());
        }
        let request = pb::QuotaRequest { base: self.base, path: self.path.clone(), bytes, inodes };
        Ok(self.masters.call(request, method!(quota)).await?.into())
    }
}

/// A path with all below it.
#[derive(Serialize)]
pub(crate) struct Sum {
    pub path: String,
    /// As `ls -l` shows it, with holes.
    pub size: u64,
    /// Stored bytes, without holes and copies.
    pub bytes: u64,
    pub inodes: u64,
}

/// Asks the mount that has this path.
pub(crate) fn sum(path: &Path) -> Result<Sum, Fail> {
    let mut text = [0; 64];
    let len = rustix::fs::lgetxattr(path, mooseng::posix::SUMS, &mut text).map_err(|errno| match errno {
        Errno::BUSY => Fail::at(path, "the leader is still counting the files from before the upgrade: try again in a minute"),
        Errno::NODATA | Errno::OPNOTSUPP => Fail::at(path, "not in the present files of a MooseNG mount of this version: use `du`"),
        other => Fail::at(path, std::io::Error::from(other)),
    })?;
    let numbers = String::from_utf8_lossy(&text[..len]);
    // Changes that are not summed up yet can make a number negative for a moment.
    let numbers: Vec<u64> = numbers.split(' ').map(|number| number.parse().unwrap_or(0)).collect();
    let [size, bytes, inodes] = numbers[..] else {
        return Err(Fail::at(path, "the mount's answer is malformed"));
    };
    Ok(Sum { path: path.to_string_lossy().into_owned(), size, bytes, inodes })
}
