//! Fills cloned volumes and empties removed ones (invariants Y4 and Y6). Each has a task, which
//! uses the operations of a mount. The tables say what is left to do, so another leader goes on.

mod filling;
mod removing;

use crate::Shared;
use crate::leadership::{is_restoring, refusal};
use crate::mounts::own_session::{OwnSession, Stop};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, VolumeRow, VolumeStage, query::Query, query_result::Result as Found};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{mark, shrunk};
use mooseng_namespace::tables::{Unready, Volumes};
use mooseng_tables::{Read, TableError, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Most volumes of one stage on which the leader works at once.
const AT_ONCE: usize = 8;
/// Most clones that wait for a silent mount without counting among those.
const WAITING_MAX: usize = 64;
/// After this time the leader looks again at a volume whose work has stopped.
const REST: Duration = Duration::from_secs(2);
/// So many entries of a directory are read and changed together.
const PAGE: usize = 512;

/// The leader's work on volumes.
#[derive(Default)]
pub(crate) struct Work(Mutex<Tasks>);

#[derive(Default)]
struct Tasks {
    running: BTreeMap<InodeId, Task>,
    /// The volumes whose work has stopped, with the time of the next attempt.
    resting: BTreeMap<InodeId, Mono>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Works(VolumeStage),
    /// A clone waits for a silent mount, and takes no other volume's turn.
    WaitsForMount,
}

impl Tasks {
    fn count(&self, task: Task) -> usize {
        self.running.values().filter(|other| **other == task).count()
    }
}

/// Starts the tasks that are due.
pub(crate) fn step(shared: &Arc<Shared>) -> Result<(), TableError> {
    let view = shared.raft.view();
    let now = seam::now();
    let mut tasks = shared.volume_work.0.lock();
    tasks.resting.retain(|_, until| now < *until);
    for row in view.range::<Unready>(&InodeId(0), None) {
        let (id, _) = row?;
        if tasks.running.contains_key(&id)
            || tasks.resting.contains_key(&id)
            || is_restoring(shared)
        {
            continue;
        }
        let row = view.get::<Volumes>(&id)?.unwrap_or_default();
        if !has_work(&view, &row)? {
            tasks.resting.insert(id, now + REST);
        } else if tasks.count(Task::Works(row.stage())) < shrunk!(AT_ONCE, 1) {
            tasks.running.insert(id, Task::Works(row.stage()));
            seam::spawn(run(shared.clone(), id));
        }
    }
    Ok(())
}

/// Lets another volume have the turn of this clone, which waits for a silent mount.
fn step_aside(shared: &Shared, volume: u64) {
    let mut tasks = shared.volume_work.0.lock();
    if tasks.count(Task::WaitsForMount) < WAITING_MAX {
        tasks.running.insert(InodeId(volume), Task::WaitsForMount);
    }
}

/// [`step`] after a change of this volume.
pub(crate) fn hurry(shared: &Arc<Shared>, volume: u64) -> Result<(), TableError> {
    shared.volume_work.0.lock().resting.remove(&InodeId(volume));
    step(shared)
}

/// Whether the leader has anything to do for the volume now.
pub(crate) fn has_work(view: &View, row: &VolumeRow) -> Result<bool, TableError> {
    match row.stage() {
        VolumeStage::Ready | VolumeStage::View => Ok(false),
        VolumeStage::Filling => Ok(true),
        VolumeStage::Removing => removing::has_work(view, row.volume),
    }
}

/// A volume that is being filled from this snapshot, or stands for it.
pub(crate) fn user_of(view: &View, snapshot: u64) -> Result<Option<VolumeRow>, TableError> {
    for row in view.range::<Unready>(&InodeId(0), None) {
        let row = view.get::<Volumes>(&row?.0)?;
        if row.as_ref().is_some_and(|row| row.filling.is_some_and(|it| it.snapshot == snapshot)) {
            return Ok(row);
        }
    }
    Ok(None)
}

async fn run(shared: Arc<Shared>, id: InodeId) {
    let work = async {
        let mut session = OwnSession::open(&shared).await?;
        let row = row_of(&shared, id.get())?.unwrap_or_default();
        let outcome = match row.stage() {
            VolumeStage::Filling => filling::fill(&mut session, row).await,
            VolumeStage::Removing => removing::remove(&mut session, row).await,
            VolumeStage::Ready | VolumeStage::View => Ok(()),
        };
        outcome.and(session.end().await)
    };
    if let Err(stop) = work.await {
        mark!("work on a volume stopped");
        tracing::debug!(volume = %id, ?stop, "the work on a volume has stopped, and is tried again");
    }
    let mut tasks = shared.volume_work.0.lock();
    tasks.running.remove(&id);
    tasks.resting.insert(id, seam::now() + REST);
}

fn row_of(shared: &Shared, volume: u64) -> Result<Option<VolumeRow>, Stop> {
    Ok(shared.raft.view().get::<Volumes>(&InodeId(volume)).map_err(shared.stops())?)
}

/// Commits the stage of a volume.
pub(crate) async fn set_stage(
    shared: &Shared,
    volume: u64,
    stage: VolumeStage,
    filling: Option<pb::Filling>,
) -> Result<(), Stop> {
    let command = pb::proposal::Kind::Stage(pb::StageCmd { volume, stage: stage.into(), filling });
    Ok(Errno::check(shared.propose(command).await.map_err(refusal)?.2.errno)?)
}

/// Answers a query about a snapshot, or about the present whatever mounts hold.
async fn ask(session: &OwnSession<'_>, snapshot: Option<u64>, query: Query) -> Result<Found, Stop> {
    session.go_on()?;
    let view = session.shared.raft.view();
    let query = pb::Query { snapshot, ..query.into() };
    let read = move || match snapshot {
        Some(_) => mooseng_namespace::query_past(&pb::Grant::default(), &view, &query),
        None => mooseng_namespace::query(&view, &query),
    };
    let result = session.shared.aside(read).await?;
    Errno::check(result.errno)?;
    Ok(result.result.ok_or(Errno::EIO)?)
}

/// The entries of one directory, in pages.
struct Entries {
    snapshot: Option<u64>,
    dir: u64,
    page: std::vec::IntoIter<pb::DirEntry>,
    /// Where the next page begins; `None` after the last.
    cookie: Option<u64>,
}

impl Entries {
    fn of(snapshot: Option<u64>, dir: u64) -> Entries {
        Entries { snapshot, dir, page: Default::default(), cookie: Some(0) }
    }

    /// Only the entries of a snapshot have attributes.
    async fn next(&mut self, session: &OwnSession<'_>) -> Result<Option<pb::DirEntry>, Stop> {
        if let Some(cookie) = self.cookie.filter(|_| self.page.len() == 0) {
            let limit = shrunk!(PAGE) as u32;
            let with_attrs = self.snapshot.is_some();
            let query = Query::Readdir(pb::ReaddirQuery {
                inode: self.dir,
                cookie,
                limit,
                with_attrs,
                reads_max: 0,
            });
            let Found::Readdir(page) = ask(session, self.snapshot, query).await? else {
                return Err(Errno::EIO.into());
            };
            self.cookie = page.entries.last().filter(|_| !page.end).map(|last| last.cookie);
            self.page = page.entries.into_iter();
        }
        Ok(self.page.next())
    }
}
