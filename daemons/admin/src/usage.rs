//! What volumes and directories hold, and quotas.

use super::Target;
use mooseng_core::pb::{self, admin_answer::Answer};
use mooseng_core::posix::owners::Who;
use mooseng_process::fail::Fail;
use rustix::io::Errno;
use serde::Serialize;
use std::path::Path;

/// A volume with those inside it.
#[derive(Serialize)]
pub struct Quota {
    /// Its path in the cluster's filesystem.
    pub volume: String,
    #[serde(flatten)]
    pub all: Use,
    /// Its users and groups, the fullest first, if it counts for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owners: Option<Owners>,
    /// Its limits of load, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_second: Option<Rates>,
    /// The path that was asked for is not the volume itself. Only current masters tell that.
    #[serde(skip)]
    pub is_inside: bool,
}

/// How much the mounts and gateways whose export lies in a volume may do together in a second.
#[derive(Serialize)]
pub struct Rates {
    pub calls_max: Option<u64>,
    pub read_bytes_max: Option<u64>,
    pub written_bytes_max: Option<u64>,
    /// So many obey these limits now.
    pub mounts: u64,
}

/// Bytes and inodes in use, and their quotas.
#[derive(Serialize)]
pub struct Use {
    /// Stored bytes, without holes and copies.
    pub bytes: u64,
    pub inodes: u64,
    pub bytes_max: Option<u64>,
    pub inodes_max: Option<u64>,
}

/// The usage of a volume by user and group.
#[derive(Serialize)]
pub struct Owners {
    /// The leader has not yet counted all older files for them.
    pub counting: bool,
    pub user_bytes_max: Option<u64>,
    pub user_inodes_max: Option<u64>,
    pub all: Vec<Owner>,
}

/// The usage of one user or group.
#[derive(Serialize)]
pub struct Owner {
    /// `user` or `group`.
    pub kind: &'static str,
    pub id: u32,
    #[serde(flatten)]
    pub own: Use,
}

impl Use {
    fn new(used: Option<pb::Amount>, limit: Option<pb::Amount>) -> Use {
        let pb::Amount { bytes, inodes } = used.unwrap_or_default();
        let [bytes_max, inodes_max] =
            limit.unwrap_or_default().parts().map(|most| (most > 0).then_some(most));
        Use { bytes, inodes, bytes_max, inodes_max }
    }

    /// Whether nine tenths of a limit are used.
    pub fn is_nearly_full(&self) -> bool {
        [(self.bytes, self.bytes_max), (self.inodes, self.inodes_max)]
            .iter()
            .any(|(used, most)| most.is_some_and(|most| *used >= most - most / 10))
    }
}

impl From<pb::QuotaStatus> for Quota {
    fn from(quota: pb::QuotaStatus) -> Quota {
        let one = |it: &pb::OwnerQuota| Owner {
            kind: Who(it.who).kind(),
            id: Who(it.who).id(),
            own: Use::new(it.used, it.limit),
        };
        let Use { bytes_max: user_bytes_max, inodes_max: user_inodes_max, .. } =
            Use::new(None, quota.user_limit);
        let owners = Owners {
            counting: quota.is_counting,
            user_bytes_max,
            user_inodes_max,
            all: quota.owners.iter().map(one).collect(),
        };
        let rates = quota.rates.unwrap_or_default().parts().map(|most| (most > 0).then_some(most));
        let [calls_max, read_bytes_max, written_bytes_max] = rates;
        let mounts = quota.limited_mounts;
        Quota {
            per_second: (rates != [None; 3]).then_some(Rates {
                calls_max,
                read_bytes_max,
                written_bytes_max,
                mounts,
            }),
            volume: String::from_utf8_lossy(&quota.volume).into_owned(),
            all: Use::new(quota.used, quota.limit),
            is_inside: quota.is_inside,
            owners: quota.user_limit.map(|_| owners),
        }
    }
}

/// What the history of all volumes holds.
#[derive(Serialize)]
pub struct History {
    pub snapshots: u64,
    /// At most so many bytes that files have lost are kept by snapshots.
    pub snapshot_bytes: u64,
    pub trash_bytes: u64,
    pub copies: Vec<StoredCopy>,
}

/// The copy of a volume that `mooseng send` keeps in a store.
#[derive(Serialize)]
pub struct StoredCopy {
    pub volume: String,
    /// The store's URL or path.
    pub store: String,
    /// Unknown until the first copy is finished.
    pub age_seconds: Option<u64>,
    /// Files of which it lacks bytes.
    pub lacking_files: u64,
}

impl From<pb::HistoryStatus> for History {
    fn from(status: pb::HistoryStatus) -> History {
        let pb::HistoryStatus { snapshots, snapshot_bytes, trash_bytes, .. } = status;
        let copy = |copy: pb::CopyStatus| {
            let mark = copy.mark.unwrap_or_default();
            StoredCopy {
                volume: String::from_utf8_lossy(&copy.volume).into_owned(),
                store: mark.place,
                age_seconds: mark.is_sent.then_some(copy.age_ms / 1000),
                lacking_files: mark.lacking_files,
            }
        };
        let copies = status.copies.into_iter().map(copy).collect();
        History { snapshots, snapshot_bytes, trash_bytes, copies }
    }
}

impl Target {
    /// The limits of this path's volume, and of a user or group in it. The masters answer, even if
    /// the path is on a mount.
    pub async fn current_quota(&self, who: Option<Who>) -> Result<Quota, Fail> {
        let shown = Vec::from_iter(who.filter(|who| *who != Who::ANY_USER).map(|who| who.0));
        let request = pb::QuotaRequest {
            base: self.base,
            path: self.path.clone(),
            shown,
            ..Default::default()
        };
        self.masters.call(request, method!(quota)).await.map(Quota::from)
    }

    /// Sets those limits of this path's volume that are given; 0 takes one away.
    pub async fn quota(
        &self,
        bytes: Option<u64>,
        inodes: Option<u64>,
        rates: Option<pb::RatesChange>,
    ) -> Result<Quota, Fail> {
        if bytes.or(inodes).is_none()
            && rates.is_none()
            && let Some(Answer::Quota(quota)) = self.ask_about_volume(mooseng_client::QUOTA)?
        {
            return Ok(quota.into());
        }
        let request = pb::QuotaRequest {
            base: self.base,
            path: self.path.clone(),
            bytes,
            inodes,
            rates,
            ..Default::default()
        };
        let found = Quota::from(self.masters.call(request, method!(quota)).await?);
        let is_limited =
            rates.is_some_and(|it| it.calls.max(it.read_bytes).max(it.written_bytes) > Some(0));
        if is_limited && found.per_second.is_none() {
            return Err(Fail::new("the masters do not support rate limits: upgrade them"));
        }
        Ok(found)
    }

    /// The same for a user or group in that volume.
    pub async fn owner_quota(&self, limit: pb::OwnerLimit) -> Result<Quota, Fail> {
        let owner = limit.bytes.or(limit.inodes).map(|_| limit);
        let shown = Vec::from_iter(Some(limit.who).filter(|who| *who != Who::ANY_USER.0));
        if owner.is_none()
            && let Some(Answer::Quota(mut quota)) = self.ask_about_volume(mooseng_client::QUOTA)?
        {
            quota.owners.retain(|it| it.who == limit.who);
            if quota.owners.len() == shown.len() || quota.user_limit.is_none() {
                return Ok(quota.into());
            }
        }
        let request = pb::QuotaRequest {
            base: self.base,
            path: self.path.clone(),
            owner,
            shown,
            ..Default::default()
        };
        let found = Quota::from(self.masters.call(request, method!(quota)).await?);
        match (owner, &found.owners) {
            (Some(_), None) => {
                Err(Fail::new("the masters do not support user and group quotas: upgrade them"))
            }
            _ => Ok(found),
        }
    }
}

/// A path with all below it.
#[derive(Serialize)]
pub struct Sum {
    pub path: String,
    /// As `ls -l` shows it, with holes.
    pub size: u64,
    /// Stored bytes, without holes and copies.
    pub bytes: u64,
    pub inodes: u64,
}

/// Asks the mount that has this path.
pub fn sum(path: &Path) -> Result<Sum, Fail> {
    let mut text = [0; 64];
    let len = rustix::fs::lgetxattr(path, mooseng_core::posix::SUMS, &mut text).map_err(
        |errno| match errno {
            Errno::BUSY => Fail::at(
                path,
                "the leader is still counting the files that predate the \
             upgrade: try again in a minute",
            ),
            Errno::NODATA | Errno::OPNOTSUPP => Fail::at(
                path,
                "not in the live filesystem of a MooseNG mount, or the mount is too old: use `du`",
            ),
            other => Fail::at(path, std::io::Error::from(other)),
        },
    )?;
    let numbers = String::from_utf8_lossy(&text[..len]);
    // Changes that are not summed up yet can make a number negative for a moment.
    let numbers: Vec<u64> = numbers.split(' ').map(|number| number.parse().unwrap_or(0)).collect();
    let [size, bytes, inodes] = numbers[..] else {
        return Err(Fail::at(path, "the mount returned a malformed reply"));
    };
    Ok(Sum { path: path.to_string_lossy().into_owned(), size, bytes, inodes })
}
