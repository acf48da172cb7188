//! The superblock of a disk: which cluster, chunkserver and disk it is, and which other disks the
//! server has. So an unmounted or foreign disk never looks like an empty one (invariant A2).

use super::list::{DiskList, MissingDisk};
use mooseng_core::codec::{self, CodecError, kind};
use mooseng_core::ids::{NodeId, ServerId, Uuid};
use mooseng_core::pb;
use mooseng_core::seam::{self, Disk, DiskLock, Mutex, Pulse, rng};
use mooseng_core::trust::credential;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

pub(super) const SUPERBLOCK: &str = "superblock";
const LOCK: &str = "LOCK";
/// Names that a directory may contain and still count as empty.
const IGNORED_NAMES: [&str; 6] =
    [LOCK, "lost+found", "superblock.new", "term", super::probe::FILE, super::format::CHUNKS];

/// The remedy for a disk that cannot be used. The program cannot know whether other servers have
/// its data.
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

/// A directory that could not be claimed.
pub struct Unclaimed {
    /// Where it is.
    pub path: String,
    /// Why not.
    pub error: DiskError,
    /// Whether a disk that has failed or is not mounted explains the error. Otherwise a setting is
    /// wrong.
    pub is_fault: bool,
}

impl Unclaimed {
    /// A directory that cannot be opened, for the reason and with the remedy in `line`.
    pub fn unopened(path: String, line: String) -> Unclaimed {
        Unclaimed { path, error: DiskError(line), is_fault: true }
    }
}

/// A disk that belongs to this chunkserver, locked for the life of this value.
pub struct Claimed {
    disk: Arc<dyn Disk>,
    _lock: Box<dyn DiskLock>,
    id: Uuid,
    superblock: Mutex<pb::ChunkDiskSuperblock>,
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
    /// Its disks that are here.
    pub disks: Vec<Claimed>,
    /// Those that are not.
    pub missing: Vec<MissingDisk>,
    /// All of them.
    pub list: DiskList,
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
        self.id
    }

    /// Whether the directory was empty.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }

    pub(super) fn superblock(&self) -> pb::ChunkDiskSuperblock {
        self.superblock.lock().clone()
    }

    /// Changes the superblock durably. Writes nothing if it stays the same.
    fn update(&self, change: impl FnOnce(&mut pb::ChunkDiskSuperblock)) -> Result<(), DiskError> {
        let mut new = self.superblock();
        change(&mut new);
        if new != self.superblock() {
            write_superblock(&*self.disk, &new)?;
            *self.superblock.lock() = new;
        }
        Ok(())
    }

    /// Makes this a disk of the running server with this id, cluster and number. The directory must
    /// be empty, or have been a disk of that server. With `has_left` it was removed from there, so
    /// the masters may have forgotten its replicas.
    pub fn join(
        &self,
        (uuid, cluster, server): (Uuid, Uuid, ServerId),
        list: &DiskList,
        has_left: bool,
    ) -> Result<(), DiskError> {
        check_cluster(std::slice::from_ref(self), Some(cluster))?;
        let found = self.superblock();
        if !self.fresh && found.uuid != uuid.bytes() {
            let what = format!("belongs to chunkserver {}", ServerId(found.server));
            let remedy = format!(
                "if the disk was moved here, restart with this disk and --adopt-disk {}",
                self.id
            );
            return Err(DiskError::new(&*self.disk, "", &what, &remedy));
        }
        self.update(|new| {
            new.uuid = uuid.bytes();
            new.cluster = cluster.bytes();
            new.server = server.0;
            new.adopted |= has_left && !self.fresh;
            list.fill(new);
        })
    }

    /// Whether the disk has the superblock of the server with this id.
    pub fn belongs_to(&self, server: Uuid) -> bool {
        self.superblock.lock().uuid == server.bytes()
    }
}

fn write_superblock(
    disk: &dyn Disk,
    superblock: &pb::ChunkDiskSuperblock,
) -> Result<(), DiskError> {
    codec::write_file(disk, SUPERBLOCK, kind::CHUNK_DISK_SUPERBLOCK, superblock).map_err(|error| {
        let remedy = "make sure the directory is writable and has free space";
        DiskError::new(disk, SUPERBLOCK, &error.to_string(), remedy)
    })
}

/// Claims the disks of one chunkserver, and checks them as [`assemble_claims`] does.
pub fn assemble(
    disks: Vec<Arc<dyn Disk>>,
    cluster: Option<Uuid>,
    forget: &[Uuid],
) -> Result<Assembled, DiskError> {
    // Disks that have spun down are woken at the same time.
    assemble_claims(seam::concurrently(disks.len(), disks, claim), cluster, forget)
}

/// Checks the directories of one chunkserver. Empty ones become its own. A disk is refused if a
/// live process uses it, if it belongs to another server or another cluster than `cluster`, or if
/// its superblock is of an unknown version.
///
/// The server goes without a registered disk if that disk's directory is there but empty or
/// unusable (invariant D1), or if `forget` names the disk. Any other unusable directory is refused.
pub fn assemble_claims(
    claims: Vec<Result<Claimed, Unclaimed>>,
    cluster: Option<Uuid>,
    forget: &[Uuid],
) -> Result<Assembled, DiskError> {
    let mut disks = Vec::new();
    let mut unusable = Vec::new();
    for claim in claims {
        match claim {
            Ok(disk) => disks.push(disk),
            Err(other) => unusable.push(other),
        }
    }
    let mut list = DiskList::newest(&disks);
    list.leave_out_removed(&mut disks, &mut unusable);
    if let Some(wrong) = unusable.extract_if(.., |it| !it.is_fault).next() {
        return Err(wrong.error);
    }
    check_cluster(&disks, cluster)?;
    check_owner(&disks)?;
    let missing = list.find_missing(&mut disks, unusable, forget)?;
    let known = disks.iter().find(|disk| !disk.fresh).map(Claimed::superblock);
    let uuid = known.and_then(|known| Uuid::from_bytes(&known.uuid));
    let uuid = uuid.unwrap_or_else(rng::random_uuid);
    for disk in disks.iter().filter(|disk| disk.fresh) {
        // At first the superblock of each new disk lists only that disk. After a crash here, none
        // lists a disk that has no superblock yet.
        disk.update(|new| (new.uuid, new.disks) = (uuid.bytes(), vec![new.disk.clone()]))?;
    }
    let server = disks.iter().map(|disk| disk.superblock().server).max().unwrap_or(0);
    let cluster = disks.iter().find_map(|disk| Uuid::from_bytes(&disk.superblock().cluster));
    list.settle(&disks, forget);
    for disk in &disks {
        let recorded = disk.update(|new| {
            new.cluster = cluster.map(|it| it.bytes()).unwrap_or_default();
            new.server = server;
            list.fill(new);
        });
        match recorded {
            // The disk's first probe tells whether it has failed.
            Err(error) if !disk.fresh && server != 0 => tracing::warn!("{error}"),
            recorded => recorded?,
        }
    }
    let server = (server != 0).then_some(ServerId(server));
    Ok(Assembled { uuid, server, cluster, disks, missing, list })
}

/// Makes the disks whose ids are in `moved` leave their server (invariant A11). They join the
/// server of the other disks, or if these have none, form a new one. Each keeps its replicas and
/// its cluster, loses the credential of its former server, and gets a new id, so a second call does
/// nothing. [`assemble`] completes the move.
///
/// Changes nothing and fails if a disk belongs to another cluster, or if a new server would be
/// formed although `knows_masters` is false.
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
    let claims = claims.into_iter().filter(|it| it.as_ref().err().is_none_or(|it| !it.is_fault));
    let claimed = claims.collect::<Result<Vec<_>, _>>().map_err(|other| other.error)?;
    check_cluster(&claimed, cluster)?;
    let used = claimed.into_iter().filter(|disk| !disk.fresh);
    let (guests, hosts): (Vec<_>, Vec<_>) = used.partition(|disk| moved.contains(&disk.uuid()));
    check_owner(&hosts)?;
    let uuid = match (hosts.first(), guests.first()) {
        (Some(host), _) => host.superblock().uuid,
        (None, Some(guest)) if !knows_masters => {
            let remedy = "add --join with a join token from `mooseng token chunkserver`";
            return Err(DiskError::new(
                &*guest.disk,
                "",
                "a new chunkserver must be admitted",
                remedy,
            ));
        }
        _ => rng::random_uuid().bytes(),
    };
    for guest in &guests {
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
        guest.update(|new| {
            *new = pb::ChunkDiskSuperblock {
                cluster: new.cluster.clone(),
                uuid: uuid.clone(),
                disk: id.clone(),
                disks: vec![id],
                adopted: true,
                ..Default::default()
            }
        })?;
        tracing::info!(
            "{}: adopted from its previous chunkserver, with its replicas",
            guest.describe()
        );
    }
    Ok(())
}

impl super::Store {
    /// Writes cluster and server into the disk's superblock, durably; done once, after the first
    /// registration.
    pub fn bind(&self, cluster: Uuid, server: ServerId) -> Result<(), DiskError> {
        self.claimed().update(|new| (new.cluster, new.server) = (cluster.bytes(), server.0))
    }

    /// Writes the server's list of disks into the superblock, durably.
    pub fn record(&self, list: &DiskList) -> Result<(), DiskError> {
        self.claimed().update(|new| list.fill(new))
    }

    /// Whether the disk once belonged to another server, so that it may hold replicas which the
    /// masters have forgotten.
    pub fn is_adopted(&self) -> bool {
        self.claimed().superblock.lock().adopted
    }
}

/// Locks a disk and reads its superblock, or makes one in memory for an empty disk.
pub fn claim(disk: Arc<dyn Disk>) -> Result<Claimed, Unclaimed> {
    let refuse = |path: &str, what: &str, remedy: &str| DiskError::new(&*disk, path, what, remedy);
    let unclaimed = |error, is_fault| Unclaimed { path: disk.describe(), error, is_fault };
    let lock = disk.lock(LOCK).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => {
            let remedy = "list each directory only once, and do not share one between chunkservers";
            let in_use = || refuse(LOCK, "in use by a running process", remedy);
            unclaimed(refusal_of_master(&*disk).unwrap_or_else(in_use), false)
        }
        _ => {
            let remedy = "specify a directory that exists and is writable";
            unclaimed(refuse("", &error.to_string(), remedy), true)
        }
    })?;
    let read = codec::read_file(&*disk, SUPERBLOCK, kind::CHUNK_DISK_SUPERBLOCK);
    let found: Option<pb::ChunkDiskSuperblock> = read.map_err(|error| {
        if let Some(refusal) = refusal_of_master(&*disk) {
            return unclaimed(refusal, false);
        }
        let line = if error.is_damage() {
            format!("{error}; run the MooseNG version that wrote it, or {SET_ASIDE}")
        } else {
            format!("{error}; check the disk and its permissions")
        };
        let is_newer = matches!(&error, CodecError::File { error, .. } if matches!(**error, CodecError::Version(_)));
        unclaimed(DiskError(line), !is_newer)
    })?;
    let fresh = found.is_none();
    if fresh {
        refuse_unless_empty(&*disk).map_err(|error| unclaimed(error, true))?;
    }
    let superblock = found.unwrap_or_else(|| pb::ChunkDiskSuperblock {
        disk: rng::random_uuid().bytes(),
        ..Default::default()
    });
    let is_id = |id: &bytes::Bytes| Uuid::from_bytes(id).is_some();
    let is_whole = fresh || (is_id(&superblock.uuid) && superblock.disks.iter().all(is_id));
    let Some(id) = Uuid::from_bytes(&superblock.disk).filter(|_| is_whole) else {
        return Err(unclaimed(refuse(SUPERBLOCK, "has no server or disk id", SET_ASIDE), true));
    };
    // Punching holes rewrites the CRC table, and a full disk must be able to punch holes.
    disk.keep_blocks();
    let superblock = Mutex::new(superblock);
    let pulse = Arc::default();
    Ok(Claimed { disk, _lock: lock, id, superblock, fresh, pulse })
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
    Some(DiskError::new(disk, "", &what, "give the chunkserver its own directories"))
}

fn refuse_unless_empty(disk: &dyn Disk) -> Result<(), DiskError> {
    let remedy = "specify an empty directory, or one that belongs to this chunkserver";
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
        let what = "contains replicas, but the disk's superblock is missing";
        return Err(DiskError::new(disk, chunks, what, SET_ASIDE));
    }
    Ok(())
}

/// Refuses a disk that belongs to another cluster than `cluster`, or than the other disks.
fn check_cluster(disks: &[Claimed], mut cluster: Option<Uuid>) -> Result<(), DiskError> {
    for disk in disks {
        let theirs = Uuid::from_bytes(&disk.superblock().cluster);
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
            return refuse("this disk is listed twice, or is a copy", "list each disk once");
        }
        if !disk.fresh && disk.superblock().uuid != first.superblock().uuid {
            let [owner, other] = [disk, first].map(|one| ServerId(one.superblock().server));
            let path = first.describe();
            let what = format!(
                "belongs to chunkserver {owner}, but {path} belongs to a different one ({other})"
            );
            let remedy = format!(
                "give each chunkserver its own disks; if this disk was moved here, add \
                 --adopt-disk {}; if {path} was moved here, add --adopt-disk {}",
                disk.uuid(),
                first.uuid()
            );
            return refuse(&what, &remedy);
        }
    }
    Ok(())
}
