//! Adds and removes the disks of a running chunkserver, and takes back those that were missing at
//! its start (invariants D1 and D3).

use super::drives::{Drive, Drives};
use super::starting::{self, Opening};
use super::{Shared, probing, scrub, until};
use mooseng_core::ids::{ServerId, Uuid};
use mooseng_core::limits::DISKS_MAX;
use mooseng_core::pb::{self, change_disk_request::Change};
use mooseng_core::trust::credential::{self, Place};
use mooseng_core::{guard, mark, seam};
use mooseng_store::{Claimed, DiskList};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a removal waits until all files of the disk are closed.
const RELEASE_DEADLINE: Duration = Duration::from_secs(12);

/// Carries out an administrator's change. The error is one line with the remedy.
pub(super) async fn carry_out(
    shared: Arc<Shared>,
    request: pb::ChangeDiskRequest,
) -> Result<(), String> {
    let id = |raw: &[u8]| Uuid::from_bytes(raw).ok_or("the request specifies no disk");
    match request.change.ok_or("the request is empty")? {
        Change::Add(path) => add(&shared, &path, &request.kind).await,
        Change::Remove(disk) => remove(&shared, id(&disk)?, request.force).await,
        Change::Scrub(disk) => {
            let drives = shared.drives();
            let named =
                drives.open.iter().filter(|it| disk.is_empty() || it.store().uuid().0 == disk[..]);
            let working = named.filter(|drive| drive.store().fault().is_empty());
            match working.inspect(|drive| drive.scrub_now.notify_one()).count() {
                0 => Err("no matching disk is working: see `mooseng chunkserver disks`".to_owned()),
                _ => Ok(()),
            }
        }
    }
}

impl Shared {
    /// Starts the scrubs, probes and quota checks of a disk.
    pub(super) fn tend(self: &Arc<Shared>, drive: &Arc<Drive>) {
        let shared = self.clone();
        let tended = drive.clone();
        let period = self.limits.probe_period;
        let quota = probing::watch_quota(drive.store().clone(), self.limits.server_heartbeat);
        let work = until(drive.stop.subscribe(), async move {
            let probes = async {
                if !period.is_zero() {
                    probing::run(tended.clone(), period).await;
                }
            };
            tokio::join!(biased; scrub::run(shared, tended.clone()), probes, quota);
        });
        self.spawn(work);
    }

    /// Changes the set of disks. The server then registers again, and reports all replicas.
    fn change(&self, change: impl FnOnce(&mut Drives)) {
        let mut current = self.drives.lock();
        let drives = Arc::make_mut(&mut current);
        change(drives);
        drives.version += 1;
        let places = drives.stores().filter(|it| !it.failed()).map(|it| Place::on(it.disk()));
        *self.credential_places.lock() = Some((places.collect(), drives.ids()));
    }

    fn insert(self: &Arc<Shared>, drive: Arc<Drive>) {
        tracing::info!("{}: disk is now in use", drive.store().describe());
        self.change(|drives| {
            drives.stores().next().inspect(|other| drive.store().disown_like(other));
            drives.missing.retain(|missing| missing.id != drive.store().uuid());
            drives.open.push(drive.clone());
        });
        self.tend(&drive);
    }

    /// The id, the cluster and the number of this server.
    fn registered(&self) -> Result<(Uuid, Uuid, ServerId), &'static str> {
        let known = self.known().cluster.zip(self.known().server);
        known
            .map(|(cluster, server)| (self.uuid, cluster, server))
            .ok_or("the chunkserver has not registered yet")
    }
}

/// Writes the list to the working disks, except `without`. Fails if there are some, and none has
/// taken it.
async fn record(shared: &Shared, list: &DiskList, without: Option<Uuid>) -> Result<(), String> {
    let drives = shared.drives();
    let working = drives.stores().filter(|it| it.fault().is_empty() && Some(it.uuid()) != without);
    let writes = Vec::from_iter(working.cloned().map(|store| {
        let list = list.clone();
        tokio::time::timeout(
            shared.limits.chunk_write_deadline,
            seam::blocking(move || store.record(&list)),
        )
    }));
    let written = futures_util::future::join_all(writes).await;
    if written.is_empty() || written.iter().any(|one| matches!(one, Ok(Ok(())))) {
        return Ok(());
    }
    let error = written.into_iter().flatten().find_map(Result::err);
    Err(error.map_or("the disks are not responding".to_owned(), |error| error.to_string()))
}

/// The list of disks, for one change at a time.
fn begin(shared: &Shared) -> Result<tokio::sync::MutexGuard<'_, DiskList>, &'static str> {
    shared.list.try_lock().map_err(|_| "another disk change is in progress: run the command again")
}

async fn add(shared: &Arc<Shared>, path: &str, kind: &str) -> Result<(), String> {
    let opener = shared.config.opener.as_ref().ok_or("this server cannot open new disks")?;
    let mut list = begin(shared)?;
    let drives = shared.drives();
    if !Path::new(path).is_absolute() || path.len() > 255 {
        return Err(format!("`{path}` must be an absolute path of at most 255 bytes"));
    }
    if let Some(set) = shared.config.kind_of(path).filter(|set| !kind.is_empty() && kind != *set) {
        return Err(format!(
            "the chunkserver's settings assign device class {set} to {path}: change the settings \
             and restart the chunkserver"
        ));
    }
    let mut new = list.clone();
    let is_here = |other: &str| Path::new(other) == Path::new(path);
    if let Some(drive) = drives.open.iter().find(|drive| is_here(&drive.store().describe())) {
        if !drive.store().fault().is_empty() {
            return Err(format!(
                "the failed disk at {path} is still in use: run `remove-disk` first"
            ));
        }
        if opener.claim_in_time(Path::new(path), &shared.limits).await.is_ok() {
            return Err(format!(
                "a different directory is now at {path}, but the chunkserver still uses the \
                 previous one: drain the previous disk and run `remove-disk` first"
            ));
        }
        if !kind.is_empty() {
            new.add(drive.store().uuid(), path, kind);
            record(shared, &new, None).await?;
            (*list, drive.state.lock().kind) = (new, kind.to_owned());
        }
        return Ok(());
    }
    if drives.ids().len() >= DISKS_MAX {
        return Err(format!(
            "the chunkserver already has the maximum of {DISKS_MAX} disks: remove one"
        ));
    }
    if let Some((unfit, dir)) = shared.config.unfit.map(|it| (it, path.to_owned())) {
        let vetted = seam::blocking(move || unfit(Path::new(&dir)));
        let why = tokio::time::timeout(shared.limits.disk_silence_max, vetted).await;
        why.map_err(|_| format!("{path} is not responding: check the disk"))?
            .map_or(Ok(()), Err)?;
    }
    let claimed = opener.claim_in_time(Path::new(path), &shared.limits).await;
    let disk = claimed.map_err(|other| other.error.to_string())?;
    if drives.stores().any(|store| store.uuid() == disk.uuid()) {
        return Err(format!("{path} is a copy of a disk that is already in use: empty it"));
    }
    let was_missing = drives.missing.iter().any(|missing| missing.id == disk.uuid());
    if !was_missing && drives.missing.iter().any(|missing| is_here(&missing.path)) {
        return Err(format!(
            "{path} belongs to a missing disk: mount that disk, or run `remove-disk` first"
        ));
    }
    new.add(disk.uuid(), path, kind);
    let server = shared.registered()?;
    let joined = new.clone();
    let join = move || disk.join(server, &joined, !was_missing).map(|()| disk);
    let disk = seam::blocking(join).await.map_err(|error| error.to_string())?;
    record(shared, &new, None).await?;
    *list = new;
    let drive =
        starting::opening(&shared.config, &list, disk).await.map_err(|it| it.to_string())?;
    shared.insert(drive);
    Ok(())
}

async fn remove(shared: &Arc<Shared>, id: Uuid, force: bool) -> Result<(), String> {
    let mut list = begin(shared)?;
    let drives = shared.drives();
    // A repeated command finds no disk.
    let Some(status) = drives.statuses().into_iter().find(|it| it.disk == id.bytes()) else {
        return Ok(());
    };
    let drive = drives.open.iter().find(|drive| drive.store().uuid() == id).cloned();
    if !status.failed && drives.stores().filter(|store| store.fault().is_empty()).count() == 1 {
        return Err(format!(
            "{} is the last working disk: add another disk first, or drain the chunkserver",
            status.path
        ));
    }
    drop(drives);
    let mut new = list.clone();
    new.remove(id, &status.path);
    let vetted =
        drive.as_ref().map_or(Ok(()), |drive| close_to_replicas(shared, drive, &status, force));
    if let Err(why) = async {
        vetted?;
        record(shared, &new, Some(id)).await
    }
    .await
    {
        drive.inspect(|drive| drive.is_leaving.store(false, Ordering::Release));
        return Err(why);
    }
    *list = new;
    shared.change(|drives| {
        drives.open.retain(|drive| drive.store().uuid() != id);
        drives.missing.retain(|missing| missing.id != id);
    });
    tracing::info!("{}: disk removed", status.path);
    drop(list);
    let Some(drive) = drive else { return Ok(()) };
    // A disk that hangs goes on closing by itself.
    let released =
        tokio::time::timeout(RELEASE_DEADLINE, seam::spawn(release(shared.clone(), drive))).await;
    if released.is_err() {
        tracing::warn!("{}: unfinished operations still hold files open on the disk", status.path);
    }
    Ok(())
}

/// Lets the disk get no new replicas. Fails if it has or is getting some, unless the removal is
/// forced.
fn close_to_replicas(
    shared: &Shared,
    drive: &Arc<Drive>,
    status: &pb::DiskStatus,
    force: bool,
) -> Result<(), String> {
    let placing = shared.placing.lock();
    drive.is_leaving.store(true, Ordering::Release);
    let coming =
        placing.values().filter(|it| Arc::ptr_eq(it, drive)).count() + drive.store().builds();
    let left = coming as u64 + drive.store().load().replicas;
    if force || !guard!(DISK_REMOVED_WITH_REPLICAS, left > 0) {
        return Ok(());
    }
    let remedy = match (status.failed, status.draining) {
        (false, false) => "drain it first with `mooseng chunkserver drain --disk`",
        (false, true) => "wait until `mooseng status` shows it as drained",
        (true, _) => "wait, as repair may need them and `mooseng backup keep` may retain them",
    };
    Err(format!(
        "{} still has {left} replicas: {remedy}; --force removes the disk now and leaves its files \
         in place",
        status.path
    ))
}

/// Closes all files of a disk that is removed, so that it can be unmounted.
async fn release(shared: Arc<Shared>, drive: Arc<Drive>) {
    let disk = Arc::downgrade(drive.store().disk());
    let store = drive.store().clone();
    drive.stop.send_replace(true);
    shared.paused.give_up_on(&store).await;
    drive.writer.close().await;
    drop((drive, shared));
    // The server takes a new key in any case.
    seam::blocking(move || drop(store.disk().remove_if_present(credential::FILE))).await;
    let give_up = seam::now() + RELEASE_DEADLINE;
    while disk.strong_count() > 0 && seam::now() < give_up {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits for a disk that hung at the start.
pub(super) async fn await_opening(shared: Arc<Shared>, opening: Opening) {
    match opening.await {
        Ok(drive) => {
            let _one_change = shared.list.lock().await;
            if shared.drives().missing.iter().any(|missing| missing.id == drive.store().uuid()) {
                shared.insert(drive);
            }
        }
        Err(error) => tracing::error!("{error}"),
    }
}

/// Looks into the directory of a missing disk again and again, until one of the server's disks is
/// there or this one is removed.
pub(super) async fn look_for(shared: Arc<Shared>, path: String) {
    let Some(opener) = shared.config.opener.clone() else { return };
    let is_missing = |disk: &Claimed| {
        disk.belongs_to(shared.uuid)
            && shared.drives().missing.iter().any(|it| it.id == disk.uuid())
    };
    loop {
        tokio::time::sleep(shared.limits.probe_period.max(shared.limits.server_heartbeat)).await;
        if shared.drives().missing.iter().all(|missing| missing.path != path) {
            return;
        }
        if let Some(disk) = opener.clone().claim(path.clone().into()).await.ok().filter(is_missing)
        {
            mark!("missing disk has returned");
            let opening = starting::opening(&shared.config, &*shared.list.lock().await, disk);
            await_opening(shared.clone(), opening).await;
        }
    }
}
