//! A master's data directory: its lock, its superblock, and the admission of a new master to the
//! group (invariant B4).

use crate::MasterConfig;
use mooseng_core::backoff::Backoff;
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{ServerId, Uuid};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{Credential, NodeRole};
use mooseng_core::seam::{self, Disk, DiskLock, Mutex};
use mooseng_core::trust::credential::{self, Place};
use mooseng_core::trust::keys;
use mooseng_core::{codec, labels, pb};
use mooseng_wire::{Identity, Pool, Role};
use std::sync::Arc;
use std::time::Duration;

const SUPERBLOCK: &str = "superblock";
const LOCK: &str = "LOCK";
/// Names that may stand in a directory that counts as empty: an unfinished first start leaves
/// `superblock.new`, and a file system's root directory has `lost+found`.
const IGNORED_IN_EMPTY: [&str; 3] = [LOCK, "superblock.new", "lost+found"];
/// Files that stay in place when a master moves its old files aside to rejoin its group.
pub(super) const KEPT: [&str; 6] =
    [LOCK, SUPERBLOCK, credential::FILE, mooseng_raft::HOLD, "superblock.new", "lost+found"];
/// Node id of a cluster's first master. The others get theirs from the log.
const FOUNDER: u64 = 1;
/// For how long a new master asks to be admitted before its start fails.
pub(crate) const JOIN_DEADLINE: Duration = Duration::from_secs(60);

/// Why a data directory is refused: one line that names the directory and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory is empty, and there are no masters to join.
    #[error(
        "{dir} is not a master's data directory: run `mooseng init` on it to create a new cluster, \
         or start with --join to join an existing one"
    )]
    Missing {
        /// The directory.
        dir: String,
    },
    /// The directory holds other files.
    #[error("{dir} is not empty ({found}): choose an empty directory")]
    NotEmpty {
        /// The directory.
        dir: String,
        /// The name of one of them.
        found: String,
    },
    /// The directory belongs to a chunkserver.
    #[error(
        "{dir} is the data directory of {whose}, not of a master: check --data and [node] data_dir"
    )]
    Chunkservers {
        /// The directory.
        dir: String,
        /// The chunkserver.
        whose: String,
    },
    /// The superblock can not be read.
    #[error(
        "{dir}/superblock is damaged ({what}): if the cluster has other masters, start this one in \
         an empty directory with --join; if this has always been its only master, create a \
         superblock with `mooseng init --cluster ID --data NEW` and copy it here (ID is the \
         cluster id in the chunkservers' logs)"
    )]
    Corrupt {
        /// The directory.
        dir: String,
        /// What is wrong.
        what: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{dir} belongs to cluster {found}, but this master is configured for {wanted}: check \
         [node] data_dir and [cluster] id"
    )]
    WrongCluster {
        /// The directory.
        dir: String,
        /// The cluster in its superblock.
        found: Uuid,
        /// The configured cluster.
        wanted: Uuid,
    },
    /// The tables follow apply rules that this program does not know (invariant V3).
    #[error(
        "{dir} was used by a newer version (its metadata is at feature level {rules}, and this \
         version supports up to {known}): start the newer version"
    )]
    Newer {
        /// The directory.
        dir: String,
        /// Number of the rules that the tables follow.
        rules: u32,
        /// Highest number that this program knows.
        known: u32,
    },
    /// A build between two releases has used the directory.
    #[error("{dir} {why}")]
    Unreleased {
        /// The directory.
        dir: String,
        /// Its rules.
        why: mooseng_core::posix::UnreleasedRules,
    },
    /// Another master has begun a later epoch (invariant R4).
    #[error(
        "{dir} holds metadata that was abandoned when quorum was forced on another master: start \
         this master in an empty directory with --join"
    )]
    Superseded {
        /// The directory.
        dir: String,
    },
    /// The master has gone on in another copy of the directory, so this one lacks votes and entries
    /// (invariant B6).
    #[error(
        "{dir} was refused as a copy of a running master's data directory, and is now out of date: \
         start the other copy, or start a new master in an empty directory with --join"
    )]
    Copy {
        /// The directory.
        dir: String,
    },
    /// The master has joined to vote, and is now started as an observer.
    #[error(
        "{dir} belongs to a master that is eligible to vote: start it without --observer, or \
         remove it from the cluster and rejoin with an empty directory"
    )]
    NoObserver {
        /// The directory.
        dir: String,
    },
    /// A running process uses the directory.
    #[error("{dir} is in use by another running process: stop that process first")]
    InUse {
        /// The directory.
        dir: String,
    },
    /// No master admitted this one in time.
    #[error(
        "none of the masters {asked:?} admitted this one: {last}; check that the addresses are \
         correct and that the masters have a leader"
    )]
    NotAdmitted {
        /// The masters asked.
        asked: Vec<String>,
        /// The last answer.
        last: String,
    },
    /// A new master has the address of a member, and was not started with `--join`.
    #[error(
        "{why}, but {dir} is not its data directory: mount its disk; if the disk is lost, remove \
         that master and run `mooseng setup` with a new invitation, or start once with --join TOKEN"
    )]
    AddressTaken {
        /// The directory.
        dir: String,
        /// Names the address and the member.
        why: String,
    },
    /// The empty log can not be made.
    #[error("{dir}: {what}")]
    Log {
        /// The directory.
        dir: String,
        /// What is wrong.
        what: String,
    },
    /// An access to the disk failed.
    #[error("{dir}: {error}; check the disk, its free space and its permissions")]
    Disk {
        /// The directory.
        dir: String,
        /// The system's reason.
        error: std::io::Error,
    },
}

/// [`format()`] for a cluster that refuses strangers from its first start on. Returns its
/// administrator's credential.
pub fn found(
    disk: &Arc<dyn Disk>,
    cluster: Uuid,
    layout: Layout,
    limits: &Limits,
) -> Result<pb::Credential, IdentityError> {
    let (master, administrator) = draw(cluster, FOUNDER);
    format_with(disk, cluster, layout, limits, Some(&master)).map(|()| administrator)
}

/// Makes `disk` the data directory of the first master of a new cluster without an identity.
///
/// `layout` is the cluster's default storage class.
pub fn format(
    disk: &Arc<dyn Disk>,
    cluster: Uuid,
    layout: Layout,
    limits: &Limits,
) -> Result<(), IdentityError> {
    format_with(disk, cluster, layout, limits, None)
}

fn format_with(
    disk: &Arc<dyn Disk>,
    cluster: Uuid,
    layout: Layout,
    limits: &Limits,
    credential: Option<&pb::Credential>,
) -> Result<(), IdentityError> {
    let failed = |error| IdentityError::Disk { dir: disk.describe(), error };
    let _lock = lock_empty(disk)?;
    let member = pb::MasterSuperblock {
        cluster: cluster.bytes(),
        node: FOUNDER,
        incarnation: seam::rng::random_uuid().bytes(),
        founder: true,
        default_layout: Some(layout.into()),
        ..Default::default()
    };
    if let Some(credential) = credential {
        Place::on(disk).store(credential).map_err(failed)?;
    }
    prepare(disk, limits)?;
    store(disk, &member)
}

/// Locks a directory that is to become a master's. It must be empty.
pub(super) fn lock_empty(disk: &Arc<dyn Disk>) -> Result<Box<dyn DiskLock>, IdentityError> {
    let lock = lock(disk)?;
    let dir = disk.describe();
    match any_other_file(disk) {
        Ok(None) => {}
        Ok(Some(found)) => return Err(IdentityError::NotEmpty { dir, found }),
        Err(error) => return Err(IdentityError::Disk { dir, error }),
    }
    // This must come before the first file: it holds only for files that are created afterwards.
    // With it a full disk can still overwrite the blocks of log and tables.
    disk.keep_blocks();
    Ok(lock)
}

/// The name of one file because of which the directory does not count as empty; `None` if it does.
fn any_other_file(disk: &Arc<dyn Disk>) -> std::io::Result<Option<String>> {
    Ok(disk.list("")?.into_iter().find(|name| !IGNORED_IN_EMPTY.contains(&name.as_str())))
}

/// The superblock of a running master.
pub(crate) struct Superblock {
    /// The path of the data directory, as [`Disk::location`] gives it.
    pub(crate) directory: bytes::Bytes,
    disk: Arc<dyn Disk>,
    member: Mutex<pb::MasterSuperblock>,
    /// Held during a change. `member` is not, because the main thread reads it and must not wait for
    /// the disk.
    changing: Mutex<()>,
}

impl Superblock {
    pub(crate) fn new(disk: Arc<dyn Disk>, member: pb::MasterSuperblock) -> Arc<Superblock> {
        let directory = disk.location().into();
        Arc::new(Superblock {
            directory,
            disk,
            member: Mutex::new(member),
            changing: Mutex::new(()),
        })
    }

    pub(crate) fn member(&self) -> pb::MasterSuperblock {
        self.member.lock().clone()
    }

    /// Writes the change durably, then makes it visible to this process.
    fn change(&self, how: impl FnOnce(&mut pb::MasterSuperblock)) -> Result<(), IdentityError> {
        let _changing = self.changing.lock();
        let mut changed = self.member();
        how(&mut changed);
        store(&self.disk, &changed)?;
        *self.member.lock() = changed;
        Ok(())
    }

    /// [`Superblock::change`] on a thread that may wait for the disk.
    pub(super) async fn note(
        self: &Arc<Superblock>,
        how: impl FnOnce(&mut pb::MasterSuperblock) + Send + 'static,
    ) -> Result<(), IdentityError> {
        let superblock = self.clone();
        seam::blocking(move || superblock.change(how)).await
    }

    /// Records that log or tables are damaged, so that the next start rejoins the group. A single
    /// master records nothing, because there is no other master to get the state from.
    pub(crate) fn note_damage(&self, what: &str) {
        if self.member().peers.is_empty() {
            return;
        }
        if let Err(error) = self.change(|member| what.clone_into(&mut member.damage)) {
            tracing::error!(
                "failed to record the damage in the superblock, so this master will not rejoin the \
                 cluster on its next start: {error}"
            );
        }
    }

    /// Records the other masters' addresses, if they have changed.
    pub(crate) async fn note_peers(
        self: &Arc<Superblock>,
        peers: Vec<String>,
    ) -> Result<(), IdentityError> {
        if peers.is_empty() || self.member().peers == peers {
            return Ok(());
        }
        self.note(move |member| member.peers = peers).await
    }

    /// The reason for which this master stops when another has begun a later epoch.
    pub(super) fn superseded(&self) -> IdentityError {
        IdentityError::Superseded { dir: self.disk.describe() }
    }

    /// Records which apply rules the tables follow, so that a program that does not know them
    /// refuses to start here (invariant V3).
    pub(crate) async fn note_rules(
        self: &Arc<Superblock>,
        rules: u32,
    ) -> Result<(), IdentityError> {
        if self.member().rules >= rules {
            return Ok(());
        }
        self.note(move |member| member.rules = rules).await
    }
}

/// Makes the empty log. This must come before the node's number is stored. Then a master that has a
/// number but no log must have lost it, and does not start (invariant B4).
pub(super) fn prepare(disk: &Arc<dyn Disk>, limits: &Limits) -> Result<(), IdentityError> {
    mooseng_raft::prepare(disk, limits)
        .map_err(|error| IdentityError::Log { dir: disk.describe(), what: error.to_string() })
}

/// Locks the directory for this process.
pub(crate) fn lock(disk: &Arc<dyn Disk>) -> Result<Box<dyn DiskLock>, IdentityError> {
    disk.lock(LOCK).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => chunkservers_error(disk)
            .unwrap_or_else(|| IdentityError::InUse { dir: disk.describe() }),
        _ => IdentityError::Disk { dir: disk.describe(), error },
    })
}

/// If this is a chunkserver's data directory, the error that says so.
fn chunkservers_error(disk: &Arc<dyn Disk>) -> Option<IdentityError> {
    let read = codec::read_file(disk.as_ref(), SUPERBLOCK, codec::kind::CHUNK_DISK_SUPERBLOCK);
    let found: pb::ChunkDiskSuperblock = read.ok()??;
    let whose = match Uuid::from_bytes(&found.cluster) {
        Some(cluster) => format!("chunkserver {} of cluster {cluster}", ServerId(found.server)),
        None => "a chunkserver that has not joined a cluster yet".to_owned(),
    };
    Some(IdentityError::Chunkservers { dir: disk.describe(), whose })
}

/// Reads the superblock. An empty directory gets one without a number if there are masters to join.
pub(crate) fn load(
    disk: &Arc<dyn Disk>,
    config: &MasterConfig,
) -> Result<pb::MasterSuperblock, IdentityError> {
    let dir = disk.describe();
    let found: Option<pb::MasterSuperblock> =
        codec::read_file(disk.as_ref(), SUPERBLOCK, codec::kind::MASTER_SUPERBLOCK)
            .map_err(|error| chunkservers_error(disk).unwrap_or_else(|| unreadable(&dir, error)))?;
    let Some(member) = found else {
        let found = any_other_file(disk)
            .map_err(|error| IdentityError::Disk { dir: dir.clone(), error })?;
        if let Some(found) = found {
            return Err(IdentityError::NotEmpty { dir, found });
        }
        if config.join.is_empty() {
            return Err(IdentityError::Missing { dir });
        }
        disk.keep_blocks();
        let member = pb::MasterSuperblock {
            incarnation: seam::rng::random_uuid().bytes(),
            ..Default::default()
        };
        store(disk, &member)?;
        return Ok(member);
    };
    if let (Some(wanted), Some(found)) = (config.cluster, Uuid::from_bytes(&member.cluster))
        && wanted != found
    {
        return Err(IdentityError::WrongCluster { dir, found, wanted });
    }
    let rules = member.rules;
    let known = config.limits.rules_known;
    if rules > known {
        return Err(IdentityError::Newer { dir, rules, known });
    }
    if let Err(why) = mooseng_core::posix::vet_released(rules) {
        return Err(IdentityError::Unreleased { dir, why });
    }
    if member.is_copy {
        return Err(IdentityError::Copy { dir });
    }
    if member.superseded {
        return Err(IdentityError::Superseded { dir });
    }
    if config.observer && !member.observer && member.node != 0 && !member.began_epoch {
        return Err(IdentityError::NoObserver { dir });
    }
    if member.node == 0 && config.join.is_empty() {
        return Err(IdentityError::Missing { dir });
    }
    disk.keep_blocks();
    Ok(member)
}

/// What the master's labels mean. Those that an earlier version has misread keep their meaning.
pub(crate) fn settle_labels(
    disk: &Arc<dyn Disk>,
    member: &mut pb::MasterSuperblock,
    typed: &[String],
) -> Result<Vec<String>, IdentityError> {
    let misread = Vec::from_iter(typed.iter().filter(|it| labels::is_misread(it)).cloned());
    let is_old = member.rules < mooseng_core::posix::RULES_0_4 && !member.address.is_empty();
    if is_old && member.old_labels != misread {
        member.old_labels.clone_from(&misread);
        store(disk, member)?;
    }
    for label in misread.iter().filter(|label| member.old_labels.contains(label)) {
        let meant = labels::meant(label);
        tracing::warn!("the label {label:?} keeps its previous meaning: write it as {meant:?}");
    }
    Ok(labels::settle(typed, &member.old_labels, &[]))
}

fn unreadable(dir: &str, error: codec::CodecError) -> IdentityError {
    let dir = dir.to_owned();
    let what = error.to_string();
    if error.is_damage() {
        IdentityError::Corrupt { dir, what }
    } else {
        IdentityError::Disk { dir, error: std::io::Error::other(what) }
    }
}

/// Writes the superblock durably.
pub(crate) fn store(
    disk: &Arc<dyn Disk>,
    member: &pb::MasterSuperblock,
) -> Result<(), IdentityError> {
    let version = if member.rules > 0 { codec::SUPERBLOCK_WITH_RULES } else { 1 };
    let record = (codec::kind::MASTER_SUPERBLOCK, version);
    codec::write_file_as(disk.as_ref(), SUPERBLOCK, record, member)
        .map_err(|error| IdentityError::Disk { dir: disk.describe(), error })
}

/// How this master introduces itself in the handshake. Its number is 0 until it is admitted.
pub(crate) fn on_the_wire(member: &pb::MasterSuperblock) -> Identity {
    Identity {
        cluster: Uuid::from_bytes(&member.cluster),
        role: Role::Master,
        node: member.node,
        incarnation: member.incarnation.first_chunk::<8>().map_or(0, |b| u64::from_le_bytes(*b)),
    }
}

/// The random number that this data directory was given when it was made.
pub(crate) fn incarnation(
    disk: &Arc<dyn Disk>,
    member: &pb::MasterSuperblock,
) -> Result<Uuid, IdentityError> {
    Uuid::from_bytes(&member.incarnation).ok_or_else(|| IdentityError::Corrupt {
        dir: disk.describe(),
        what: "the incarnation is not 16 bytes long".to_owned(),
    })
}

/// Asks the group for a node id until this master is admitted, then stores the id. A lost reply
/// does no harm: a repeated request has the same incarnation, and gets the same id.
pub(crate) async fn join(
    disk: &Arc<dyn Disk>,
    member: &mut pb::MasterSuperblock,
    config: &MasterConfig,
    pool: &Arc<Pool>,
    address: &str,
) -> Result<(), IdentityError> {
    let give_up = seam::now() + JOIN_DEADLINE;
    let mut request = pb::JoinRequest {
        cluster: config.cluster.map(|cluster| cluster.bytes()).unwrap_or_default(),
        incarnation: incarnation(disk, member)?.bytes(),
        address: address.to_owned(),
        observer: config.observer,
        is_unattended: config.admission.as_ref().is_some_and(|it| it.is_unattended),
    };
    let mut last = String::from("none of them responded");
    let mut backoff = Backoff::constant(config.limits.retry_pause_max);
    while seam::now() < give_up {
        match mooseng_raft::join(pool, &config.join, &mut request, &config.limits).await {
            Ok(mooseng_raft::Joined { node, cluster, epoch }) => {
                prepare(disk, &config.limits)?;
                member.node = node.get();
                member.epoch = epoch;
                member.observer = config.observer;
                member.cluster = cluster.bytes();
                member.incarnation = request.incarnation;
                member.address = address.to_owned();
                return store(disk, member);
            }
            Err(mooseng_raft::NotJoined::AddressTaken(why)) => {
                return Err(IdentityError::AddressTaken { dir: disk.describe(), why });
            }
            Err(error) => last = error.to_string(),
        }
        backoff.wait().await;
    }
    Err(IdentityError::NotAdmitted { asked: config.join.clone(), last })
}

/// Draws the identity of a new cluster. Returns the credentials of its first master and of its
/// administrator.
fn draw(cluster: Uuid, node: u64) -> (Credential, Credential) {
    let root = keys::new_root();
    let master = Credential::draw(NodeRole::Master);
    let first = pb::RosterMaster { node, key: master.key(), voter: true, ..Default::default() };
    let roster = pb::Roster {
        cluster: cluster.bytes(),
        version: 1,
        root: root.certificate.clone(),
        masters: vec![first],
        enforced: true,
    };
    let sign = |new: Credential| {
        let certificate = keys::sign(&root.secret, &new.public_key(), new.role());
        new.signed(certificate.expect("both keys were just drawn"), roster.clone())
    };
    let master = sign(master);
    let administrator = sign(Credential::draw(NodeRole::Tool));
    let founding = pb::Founding { root: Some(root), administrator: administrator.key() };
    (Credential { founding: Some(founding), ..master }, administrator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Dir, config};
    use mooseng_core::seam::real::WatchedDisk;

    #[test]
    fn a_directory_with_rules_of_no_release_is_refused_untouched() {
        let dir = Dir::new("unreleased");
        let recording = Arc::new(WatchedDisk::new(dir.disk("master")));
        let disk: Arc<dyn Disk> = recording.clone();
        format(&disk, Uuid([5; 16]), Layout::new(1, 1).unwrap(), &Limits::tiny()).unwrap();
        let config = config("", vec![], Limits::tiny());
        let member = load(&disk, &config).unwrap();
        for rules in 0..=mooseng_core::limits::RULES {
            store(&disk, &pb::MasterSuperblock { rules, ..member.clone() }).unwrap();
            recording.take_calls();
            let refusal = load(&disk, &config).err().map(|error| error.to_string());
            assert_eq!(refusal.is_none(), [0, 3, 14, 15, 16, 17].contains(&rules), "rules {rules}");
            if let Some(line) = refusal {
                assert!(line.starts_with(&disk.describe()) && line.contains("0.3.0"), "{line}");
                assert_eq!(recording.take_calls(), [""; 0]);
            }
        }
    }

    #[test]
    fn the_disk_is_told_to_keep_blocks_before_the_first_file() {
        let dir = Dir::new("identity");
        let recording = Arc::new(WatchedDisk::new(dir.disk("master")));
        let disk: Arc<dyn Disk> = recording.clone();
        format(&disk, Uuid([5; 16]), Layout::new(1, 1).unwrap(), &Limits::tiny()).unwrap();
        let calls = recording.take_calls();
        assert_eq!(calls[0], "keep_blocks", "{calls:?}");
        assert!(calls.len() > 1 && calls[1..].iter().all(|call| call.starts_with("create ")));
        // Each start calls it again, because an older version of the program may have made the
        // directory without it.
        let config = config("", vec![], Limits::tiny());
        load(&disk, &config).unwrap();
        assert_eq!(recording.take_calls(), ["keep_blocks"]);
        // A directory that has files but no superblock is refused and left as it is.
        recording.inner.remove(SUPERBLOCK).unwrap();
        assert!(matches!(load(&disk, &config), Err(IdentityError::NotEmpty { .. })));
        assert_eq!(recording.take_calls(), [""; 0]);
    }
}
