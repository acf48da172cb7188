//! The superblock of a disk: which cluster, chunkserver and disk it is. A chunkserver starts only with exactly the
//! disks it is registered with, so that an unmounted or foreign disk never looks like an empty one (rule A2).

use crate::codec::{self, kind};
use crate::ids::{NodeId, ServerId, Uuid};
use crate::pb;
use crate::seam::{self, Disk, DiskLock, Pulse, rng};
use crate::trust::credential;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

const SUPERBLOCK: &str = "superblock";
const LOCK: &str = "LOCK";
/// Names that a directory may contain and still count as empty.
const IGNORED_NAMES: [&str; 5] =
    [LOCK, "lost+found", "superblock.new", "term", super::format::CHUNKS];

/// Stands in the masters' refusals. The chunkserver puts the ids of its disks in the place of `ID`.
pub const ADOPT_FLAG: &str = "--adopt-disk ID";
/// The remedy for a disk that cannot be used. The program cannot know whether other servers have its data.
const SET_ASIDE: &str =
    "start without this disk, and keep it until `mooseng status` shows no unreadable chunks";

/// Why a disk cannot be used, in one line that names the path and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DiskError(String);

impl DiskError {
    /// `path` is relative to the disk.
    pub(super) fn new(disk: &dyn Disk, path: &str, what: &str, remedy: &str) -> DiskError {
        let slash = if path.is_empty() { "" } else { "/" };
        DiskError(format!("{}{slash}{path}: {what}; {remedy}", disk.describe()))
    }
}

/// A disk that belongs to this chunkserver, locked for the life of this value.
pub struct Claimed {
    disk: Arc<dyn Disk>,
    _lock: Box<dyn DiskLock>,
    superblock: pb::ChunkDiskSuperblock,
    /// The directory was empty, so the disk has no superblock yet.
    fresh: bool,
    pulse: Arc<Pulse>,
}

/// All disks of one chunkserver.
pub struct Assembled {
    /// The server's id, which never changes.
    pub uuid: Uuid,
    /// The number that the masters gave it, once it has registered.
    pub server: Option<ServerId>,
    /// The cluster it belongs to, once it has registered.
    pub cluster: Option<Uuid>,
    /// Its disks.
    pub disks: Vec<Claimed>,
}

impl Claimed {
    /// The directory.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Where the disk is, for log lines and messages.
    pub fn describe(&self) -> String {
        self.disk.describe()
    }

    /// Shows whether the disk answers while its store is opened.
    pub fn pulse(&self) -> &Arc<Pulse> {
        &self.pulse
    }

    /// The disk's id.
    pub fn uuid(&self) -> Uuid {
        Uuid::from_bytes(&self.superblock.disk).expect("checked when it was claimed")
    }

    fn write(&self) -> Result<(), DiskError> {
        write_superblock(&*self.disk, &self.superblock)
    }
}

fn write_superblock(
    disk: &dyn Disk,
    superblock: &pb::ChunkDiskSuperblock,
) -> Result<(), DiskError> {
    codec::write_file(disk, SUPERBLOCK, kind::CHUNK_DISK_SUPERBLOCK, superblock).map_err(|error| {
        let remedy = "make the directory writable, with space left";
        DiskError::new(disk, SUPERBLOCK, &error.to_string(), remedy)
    })
}

/// Claims and checks the disks of one chunkserver. Empty ones become its own. A disk is refused if a live process uses
/// it, if it belongs to another server or another cluster than `cluster`, if its superblock is damaged or of an unknown
/// version, and if it has no superblock but other files. The server does not start without a disk that it is registered
/// with, unless `forget` names that disk.
pub fn assemble(
    disks: Vec<Arc<dyn Disk>>,
    cluster: Option<Uuid>,
    forget: &[Uuid],
) -> Result<Assembled, DiskError> {
    // Disks that have spun down are woken at the same time.
    let claims = seam::concurrently(disks.len(), disks, claim);
    let mut claimed = claims.into_iter().collect::<Result<Vec<_>, _>>()?;
    let known = claimed.iter().find(|disk| !disk.fresh).map(|disk| disk.superblock.clone());
    let uuid = known.as_ref().and_then(|known| Uuid::from_bytes(&known.uuid));
    let uuid = uuid.unwrap_or_else(rng::random_uuid);
    check_cluster(&claimed, cluster)?;
    check_owner(&claimed)?;
    let registered = check_complete(&claimed, forget)?;
    for disk in claimed.iter_mut().filter(|disk| disk.fresh) {
        // At first the superblock of each new disk lists only that disk. After a crash here, none lists a disk that has
        // no superblock yet.
        disk.superblock.uuid = uuid.0.to_vec().into();
        disk.superblock.disks = vec![disk.superblock.disk.clone()];
        disk.write()?;
    }
    let server = claimed.iter().map(|disk| disk.superblock.server).max().unwrap_or(0);
    let cluster_of = |disk: &Claimed| Uuid::from_bytes(&disk.superblock.cluster);
    let cluster = claimed.iter().find_map(cluster_of);
    let mut assembled = Assembled {
        uuid,
        server: (server != 0).then_some(ServerId(server)),
        cluster,
        disks: claimed,
    };
    assembled.record(registered)?;
    Ok(assembled)
}

/// Makes the disks whose ids are in `moved` leave their server (rule A11). They join the server of the other disks, or
/// if these have none, form a new one. Each keeps its replicas and its cluster, loses the credential of its former
/// server, and gets a new id, so a second call does nothing. [`assemble`] completes the move.
///
/// Changes nothing and fails if a disk belongs to another cluster, or if a new server would be formed although
/// `knows_masters` is false.
pub fn adopt(
    disks: &[Arc<dyn Disk>],
    cluster: Option<Uuid>,
    moved: &[Uuid],
    knows_masters: bool,
) -> Result<(), DiskError> {
    if moved.is_empty() {
        return Ok(());
    }
    let claims = seam::concurrently(disks.len(), disks.to_vec(), claim);
    let claimed = claims.into_iter().collect::<Result<Vec<_>, _>>()?;
    check_cluster(&claimed, cluster)?;
    let used = claimed.into_iter().filter(|disk| !disk.fresh);
    let (mut guests, hosts): (Vec<_>, Vec<_>) = used.partition(|disk| moved.contains(&disk.uuid()));
    check_owner(&hosts)?;
    let uuid = match (hosts.first(), guests.first()) {
        (Some(host), _) => host.superblock.uuid.clone(),
        (None, Some(guest)) if !knows_masters => {
            let remedy = "add --join with the word of `mooseng token chunkserver`";
            return Err(DiskError::new(
                &*guest.disk,
                "",
                "a new chunkserver must be admitted",
                remedy,
            ));
        }
        _ => rng::random_uuid().bytes(),
    };
    for guest in &mut guests {
        let disk = &*guest.disk;
        let removed = disk.remove_if_present(credential::FILE);
        removed.and_then(|()| disk.sync_dir("")).map_err(|error| {
            DiskError::new(
                disk,
                credential::FILE,
                &error.to_string(),
                "make the directory writable",
            )
        })?;
        let id = rng::random_uuid().bytes();
        guest.superblock = pb::ChunkDiskSuperblock {
            cluster: guest.superblock.cluster.clone(),
            server: 0,
            uuid: uuid.clone(),
            disk: id.clone(),
            disks: vec![id],
            adopted: true,
        };
        guest.write()?;
        tracing::info!(
            "{}: has left its former chunkserver, and keeps its replicas",
            guest.describe()
        );
    }
    Ok(())
}

impl Assembled {
    /// Writes cluster, server and the list of all disks to the superblocks that do not have them yet.
    fn record(&mut self, mut registered: BTreeSet<Uuid>) -> Result<(), DiskError> {
        registered.extend(self.disks.iter().map(Claimed::uuid));
        for disk in &mut self.disks {
            let all = pb::ChunkDiskSuperblock {
                cluster: self.cluster.map(|c| c.0.to_vec()).unwrap_or_default().into(),
                server: self.server.map_or(0, |server| server.0),
                uuid: self.uuid.0.to_vec().into(),
                disk: disk.superblock.disk.clone(),
                disks: registered.iter().map(|uuid| uuid.0.to_vec().into()).collect(),
                adopted: disk.superblock.adopted,
            };
            if all != disk.superblock {
                disk.superblock = all;
                disk.write()?;
            }
        }
        Ok(())
    }
}

impl super::Store {
    /// Writes cluster and server into the disk's superblock, durably; done once, after the first registration.
    pub fn bind(&self, cluster: Uuid, server: ServerId) -> Result<(), DiskError> {
        let mut superblock = self.superblock().clone();
        if superblock.cluster == cluster.0.as_slice() && superblock.server == server.0 {
            return Ok(());
        }
        superblock.cluster = cluster.0.to_vec().into();
        superblock.server = server.0;
        write_superblock(&**self.disk(), &superblock)
    }

    /// Whether the disk once belonged to another server, so that it may hold replicas which the masters have forgotten.
    pub fn is_adopted(&self) -> bool {
        self.superblock().adopted
    }

    fn superblock(&self) -> &pb::ChunkDiskSuperblock {
        &self.claimed().superblock
    }
}

/// Locks a disk and reads its superblock, or makes one for an empty disk.
fn claim(disk: Arc<dyn Disk>) -> Result<Claimed, DiskError> {
    let refuse = |path: &str, what: &str, remedy: &str| DiskError::new(&*disk, path, what, remedy);
    let lock = disk.lock(LOCK).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => refusal_of_master(&*disk).unwrap_or_else(|| {
            let remedy = "stop that chunkserver, or give this one another data directory";
            refuse(LOCK, "in use by a live process", remedy)
        }),
        _ => refuse("", &error.to_string(), "give a directory that exists and is writable"),
    })?;
    let read = codec::read_file(&*disk, SUPERBLOCK, kind::CHUNK_DISK_SUPERBLOCK);
    let found: Option<pb::ChunkDiskSuperblock> = read.map_err(|error| {
        if let Some(refusal) = refusal_of_master(&*disk) {
            return refusal;
        }
        DiskError(if error.is_damage() {
            format!("{error}; start the program version that wrote it, or {SET_ASIDE}")
        } else {
            format!("{error}; check the disk and its permissions")
        })
    })?;
    let pulse = Arc::default();
    let Some(superblock) = found else {
        refuse_unless_empty(&*disk)?;
        // Punching holes rewrites the CRC table, and a full disk must be able to punch holes.
        disk.keep_blocks();
        let superblock = pb::ChunkDiskSuperblock {
            disk: rng::random_uuid().0.to_vec().into(),
            ..Default::default()
        };
        return Ok(Claimed { disk, _lock: lock, superblock, fresh: true, pulse });
    };
    let ids = [&superblock.uuid, &superblock.disk].into_iter().chain(&superblock.disks);
    if ids.into_iter().any(|id| Uuid::from_bytes(id).is_none()) {
        return Err(refuse(SUPERBLOCK, "names no server or disk", SET_ASIDE));
    }
    disk.keep_blocks();
    Ok(Claimed { disk, _lock: lock, superblock, fresh: false, pulse })
}

/// If this is the data directory of a master, the error that says so and names the master.
fn refusal_of_master(disk: &dyn Disk) -> Option<DiskError> {
    let read = codec::read_file(disk, SUPERBLOCK, kind::MASTER_SUPERBLOCK);
    let member: pb::MasterSuperblock = read.ok()??;
    let whose = match Uuid::from_bytes(&member.cluster) {
        Some(cluster) => format!("master {} of cluster {cluster}", NodeId(member.node)),
        None => "a master that has not joined a cluster yet".to_owned(),
    };
    let what = format!("this is the data directory of {whose}");
    Some(DiskError::new(disk, "", &what, "give the chunkserver directories of its own"))
}

fn refuse_unless_empty(disk: &dyn Disk) -> Result<(), DiskError> {
    let remedy = "give an empty directory, or the one that belongs to this server";
    let listed = |dir: &str| {
        disk.list(dir).map_err(|error| DiskError::new(disk, dir, &error.to_string(), remedy))
    };
    let names = listed("")?;
    let foreign = names.iter().find(|name| !IGNORED_NAMES.contains(&name.as_str()));
    if let Some(name) = foreign {
        return Err(DiskError::new(disk, name, "not a data directory, and not empty", remedy));
    }
    let chunks = super::format::CHUNKS;
    if names.iter().any(|name| name == chunks) && !listed(chunks)?.is_empty() {
        let what = "holds replicas, but the superblock beside it is missing";
        return Err(DiskError::new(disk, chunks, what, SET_ASIDE));
    }
    Ok(())
}

/// Refuses a disk that belongs to another cluster than `cluster`, or than the other disks.
fn check_cluster(disks: &[Claimed], mut cluster: Option<Uuid>) -> Result<(), DiskError> {
    for disk in disks {
        let theirs = Uuid::from_bytes(&disk.superblock.cluster);
        if let (Some(ours), Some(theirs)) = (cluster, theirs)
            && ours != theirs
        {
            let what = format!("belongs to cluster {theirs}, not to {ours}");
            let remedy = "correct the cluster id or the data directory";
            return Err(DiskError::new(&*disk.disk, SUPERBLOCK, &what, remedy));
        }
        cluster = cluster.or(theirs);
    }
    Ok(())
}

/// Refuses a disk that belongs to another server than the others, and one that was given twice.
fn check_owner(disks: &[Claimed]) -> Result<(), DiskError> {
    let Some(first) = disks.iter().find(|disk| !disk.fresh) else { return Ok(()) };
    let mut seen = BTreeSet::new();
    for disk in disks {
        let refuse =
            |what: &str, remedy: &str| Err(DiskError::new(&*disk.disk, SUPERBLOCK, what, remedy));
        if !seen.insert(disk.uuid()) {
            return refuse("this disk was given twice, or is a copy", "name each disk once");
        }
        if !disk.fresh && disk.superblock.uuid != first.superblock.uuid {
            let [owner, other] = [disk, first].map(|one| ServerId(one.superblock.server));
            let path = first.describe();
            let what = format!("belongs to chunkserver {owner}, {path} to another one ({other})");
            let remedy = format!(
                "give each chunkserver its own disks; or if this disk has moved here, add \
                 --adopt-disk {}; if {path} has, --adopt-disk {}",
                disk.uuid(),
                first.uuid()
            );
            return refuse(&what, &remedy);
        }
    }
    Ok(())
}

/// The disks that the server is registered with. Refuses if one of them is not among `disks`.
fn check_complete(disks: &[Claimed], forget: &[Uuid]) -> Result<BTreeSet<Uuid>, DiskError> {
    let here: BTreeSet<Uuid> = disks.iter().map(Claimed::uuid).collect();
    let mut registered = BTreeSet::new();
    for disk in disks {
        let listed = disk.superblock.disks.iter().filter_map(|raw| Uuid::from_bytes(raw));
        for uuid in listed.filter(|uuid| !forget.contains(uuid)) {
            if !here.contains(&uuid) {
                let what = format!("this server's disk {uuid} is missing");
                let used = disks.iter().filter(|disk| !disk.fresh);
                let ids: Vec<String> = used.map(|disk| disk.uuid().to_string()).collect();
                let remedy = format!(
                    "mount it and name its directory; if this is a new server with disks of \
                     another one, start it with --join TOKEN and --adopt-disk {}; if the missing \
                     disk is lost or has moved away, add --forget-disk {uuid}",
                    ids.join(",")
                );
                return Err(DiskError::new(&*disk.disk, SUPERBLOCK, &what, &remedy));
            }
            registered.insert(uuid);
        }
    }
    Ok(registered)
}
