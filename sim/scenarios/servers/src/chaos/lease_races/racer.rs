//! A thread that makes random calls in the directory of a race, with hardly a pause. It calls the
//! client without a kernel, so the client also meets calls that the kernel would refuse or delay.

use super::Mount;
use super::promises::{Promises, byte_at};
use mooseng_client::{Attempt, Handle, NewFile, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::pb::FileKind;
use mooseng_core::seam::Mutex;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_EXCL, O_RDONLY, O_RDWR};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The names that racers use for files.
pub const NAMES: [&[u8]; 3] = [b"a", b"b", b"c"];
/// The name of a directory beside the files, which is never empty.
pub const INNER: &[u8] = b"inner";
/// Counts the errors of failed write-backs.
pub const REPORTED: &str = "failed write-backs reported";

/// More bytes than any file has.
const ALL_BYTES: usize = 200_000;
/// The errors of calls whose names are wrong, or were changed by another racer.
const OF_NAMES: [Errno; 8] = [
    Errno::ENOENT,
    Errno::EEXIST,
    Errno::ESTALE,
    Errno::EISDIR,
    Errno::ENOTDIR,
    Errno::ENOTEMPTY,
    Errno::ENAMETOOLONG,
    Errno::EPERM,
];

/// What the racers of one race share.
pub struct Race {
    dir: InodeId,
    /// The name that a racer has used last.
    name: Mutex<&'static [u8]>,
    promises: Promises,
    write_backs_fail: bool,
    /// The number of steps that all racers have made.
    steps: watch::Sender<u64>,
}

impl Race {
    pub fn new(dir: InodeId, promises: Promises, write_backs_fail: bool) -> Race {
        Race {
            dir,
            name: Mutex::new(NAMES[0]),
            promises,
            write_backs_fail,
            steps: watch::Sender::new(0),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Write,
    Close,
    Chmod,
    Sync,
    Resize,
    Rename,
    Unlink,
    Link,
    Read,
    Mistake,
}

impl Step {
    /// What programs often do next: they write a file, close it, rename it, and remove it.
    fn usual_next(self) -> Option<Step> {
        match self {
            Step::Write => Some(Step::Close),
            Step::Close => Some(Step::Rename),
            Step::Rename => Some(Step::Unlink),
            _ => None,
        }
    }
}

/// A file that a racer writes.
#[derive(Clone, Copy)]
struct Open {
    inode: InodeId,
    handle: Handle,
    /// The offset of the next write.
    end: u64,
}

pub struct Racer {
    mount: Mount,
    race: Arc<Race>,
    rng: Rng,
    open: Option<Open>,
    /// The kinds of steps that the racer makes. With few kinds it reaches rare sequences more
    /// often.
    habits: Vec<Step>,
    last: Step,
}

impl Racer {
    /// The racer that `leads` the race writes files in any case.
    pub fn new(mount: Mount, race: Arc<Race>, leads: bool, mut rng: Rng) -> Racer {
        use Step::{Chmod, Close, Link, Mistake, Read, Rename, Resize, Sync, Unlink, Write};
        let mut habits = vec![Rename, Unlink, Chmod, Read, Write, Close, Link, Sync, Mistake];
        habits.retain(|step| match step {
            Write | Close | Rename if leads => true,
            Link | Sync | Mistake => rng.chance(1, 6),
            _ => rng.chance(if leads { 2 } else { 1 }, 4),
        });
        if !race.write_backs_fail && rng.chance(1, 3) {
            habits.push(Resize);
        }
        if !leads {
            habits.push(*rng.pick(&[Read, Read, Close, Unlink]));
        }
        Racer { mount, race, rng, open: None, habits, last: Read }
    }

    /// Waits until other racers have made `after` steps, and then makes `steps` steps.
    pub async fn run(mut self, after: u64, steps: u64) {
        _ = self.race.steps.subscribe().wait_for(|made| *made >= after).await;
        for _ in 0..steps {
            let outcome = self.step().await;
            self.judge(outcome);
            self.race.steps.send_modify(|made| *made += 1);
            let most_us = *self.rng.pick(&[1_000, 1_000, 5_000, 30_000]);
            tokio::time::sleep(Duration::from_micros(self.rng.below(most_us))).await;
        }
        self.closes().await;
    }

    /// O7: a call fails only because of its names, or to report a failed write-back.
    fn judge(&self, outcome: Result<(), Errno>) {
        match outcome {
            Err(Errno::EIO) if self.race.write_backs_fail => stats::count(REPORTED),
            Err(errno) if !OF_NAMES.contains(&errno) => {
                let host = &self.mount.host;
                violation(
                    Oracle::Availability,
                    format!("{host}: a call ends in {errno:?} without a cause"),
                );
            }
            _ => {}
        }
    }

    async fn step(&mut self) -> Result<(), Errno> {
        let usual = self.last.usual_next().filter(|next| self.habits.contains(next));
        let usual = usual.filter(|_| self.rng.chance(1, 2));
        self.last = usual.unwrap_or_else(|| *self.rng.pick(&self.habits));
        match (self.last, self.open) {
            (Step::Write | Step::Close | Step::Chmod | Step::Sync | Step::Resize, None) => {
                self.last = Step::Write;
                self.opens().await
            }
            (Step::Write, Some(open)) => self.writes(open).await,
            (Step::Close, Some(_)) => {
                self.closes().await;
                Ok(())
            }
            (Step::Chmod, Some(open)) => self.changes_mode(open.inode).await,
            (Step::Sync, Some(open)) => self.mount.client.fsync(open.handle, false).await,
            (Step::Resize, Some(open)) => self.resizes(open).await,
            (Step::Rename, _) => self.renames().await,
            (Step::Unlink, _) => self.unlinks().await,
            (Step::Link, _) => self.links().await,
            (Step::Read, _) => self.reads().await,
            (Step::Mistake, _) => self.errs().await,
        }
    }

    /// In most cases the name that any racer has used last, so that the calls meet on one file.
    fn usual_name(&mut self) -> &'static [u8] {
        if self.rng.chance(3, 4) { *self.race.name.lock() } else { self.any_name() }
    }

    fn any_name(&mut self) -> &'static [u8] {
        let name = NAMES[self.rng.index(NAMES.len())];
        *self.race.name.lock() = name;
        name
    }

    // ---- content ----

    /// Opens the file that has this name. Also returns how many of its bytes were closed before.
    async fn opens_existing(
        &self,
        name: &[u8],
        flags: i32,
    ) -> Result<(InodeId, Handle, u64), Errno> {
        let client = &self.mount.client;
        let promises = &self.race.promises;
        let attr = client.lookup(self.race.dir, name).await?;
        if attr.kind() != FileKind::Regular {
            return Err(Errno::EISDIR);
        }
        let inode = InodeId(attr.inode);
        let began_ns = trace::now_ns();
        let closed = promises.closed_bytes(inode);
        let handle = client.open_by_path(inode, flags, Attempt::First).await?;
        promises.opened(inode, began_ns);
        Ok((inode, handle, closed))
    }

    /// Creates or opens a file, and writes to it unless another racer does.
    async fn opens(&mut self) -> Result<(), Errno> {
        let name = if self.rng.chance(1, 2) { self.usual_name() } else { self.any_name() };
        let client = self.mount.client.clone();
        let (inode, handle) = match self.opens_existing(name, O_RDWR).await {
            Ok((inode, handle, _)) => (inode, handle),
            Err(Errno::ENOENT) => {
                let new = NewFile { mode: 0o644, flags: O_RDWR | O_EXCL, ..NewFile::default() };
                let (attr, handle) = client.create(self.race.dir, name, new).await?;
                (InodeId(attr.inode), handle)
            }
            Err(errno) => return Err(errno),
        };
        let hole = if self.rng.chance(1, 4) { self.rng.below(100) } else { 0 };
        let Some(end) = self.race.promises.begins_writing(inode, hole) else {
            client.release(handle).await;
            return Ok(());
        };
        self.writes(Open { inode, handle, end }).await
    }

    /// Appends bytes that fit into the metadata, or that need a chunk.
    async fn writes(&mut self, open: Open) -> Result<(), Errno> {
        self.open = Some(open);
        let most = *self.rng.pick(&[400, 3_000]);
        let end = open.end + self.rng.range(most / 4, most);
        let data: Vec<u8> = (open.end..end).map(|off| byte_at(open.inode, off)).collect();
        self.mount.client.write(open.handle, open.end, data.into()).await?;
        self.race.promises.wrote(&self.mount.host, open.inode, end);
        self.open = Some(Open { end, ..open });
        Ok(())
    }

    /// Appends to the open file and cuts that off again. Other threads meanwhile sync the file and
    /// rename it.
    async fn resizes(&mut self, open: Open) -> Result<(), Errno> {
        let client = self.mount.client.clone();
        let others = async {
            client.write(open.handle, open.end, vec![byte_at(open.inode, open.end)].into()).await?;
            let set = SetAttr { size: Some(open.end), ..SetAttr::default() };
            let (resized, renamed) = tokio::join!(client.setattr(open.inode, set), self.renames());
            resized.and(renamed)
        };
        let (synced, others) = tokio::join!(client.fsync(open.handle, false), others);
        synced.and(others)
    }

    /// Closes the open file. After an error the racer mostly syncs the file until that succeeds.
    async fn closes(&mut self) {
        let Some(Open { inode, handle, .. }) = self.open.take() else { return };
        let client = self.mount.client.clone();
        let mut outcome = client.flush(handle).await;
        while outcome == Err(Errno::EIO) && self.rng.chance(7, 8) {
            self.judge(outcome);
            outcome = client.fsync(handle, false).await;
        }
        self.judge(outcome);
        self.race.promises.closed(inode, outcome.is_ok());
        client.release(handle).await;
    }

    async fn reads(&mut self) -> Result<(), Errno> {
        let name = self.usual_name();
        let (inode, handle, closed) = self.opens_existing(name, O_RDONLY).await?;
        let found = self.mount.client.read(handle, 0, ALL_BYTES).await;
        self.mount.client.release(handle).await;
        let Race { promises, write_backs_fail, .. } = &*self.race;
        promises.read(&self.mount.host, inode, &found?.concat(), closed, *write_backs_fail);
        Ok(())
    }

    // ---- names and attributes ----

    async fn renames(&mut self) -> Result<(), Errno> {
        let from = self.usual_name();
        let to = self.any_name();
        let flags = if self.rng.chance(1, 6) { 1 } else { 0 };
        self.rename(from, to, flags).await
    }

    /// The flag 1 is RENAME_NOREPLACE.
    async fn rename(&self, from: &[u8], to: &[u8], flags: u32) -> Result<(), Errno> {
        let Race { dir, promises, .. } = &*self.race;
        let Some(call) = promises.begins(&self.mount.host, *dir, from, to) else { return Ok(()) };
        let outcome = self.mount.client.rename(*dir, from, *dir, to, flags).await;
        promises.ends(call, outcome.is_ok());
        outcome
    }

    async fn unlinks(&mut self) -> Result<(), Errno> {
        let name = self.usual_name();
        let Race { dir, promises, .. } = &*self.race;
        let Some(call) = promises.begins(&self.mount.host, *dir, name, &[]) else { return Ok(()) };
        let outcome = self.mount.client.unlink(*dir, name).await;
        promises.ends(call, outcome.is_ok());
        outcome
    }

    async fn links(&mut self) -> Result<(), Errno> {
        let from = self.usual_name();
        let to = self.any_name();
        let client = &self.mount.client;
        let inode = InodeId(client.lookup(self.race.dir, from).await?.inode);
        client.link(inode, self.race.dir, to).await.map(drop)
    }

    async fn changes_mode(&mut self, inode: InodeId) -> Result<(), Errno> {
        let mode = Some(0o700 + self.rng.below(0o100) as u32);
        self.mount.client.setattr(inode, SetAttr { mode, ..SetAttr::default() }).await.map(drop)
    }

    /// Makes a call that fails on any filesystem. O14 fails the run if the mount answers it early.
    async fn errs(&mut self) -> Result<(), Errno> {
        let name = self.usual_name();
        match self.rng.below(3) {
            0 => self.mount.client.rmdir(self.race.dir, INNER).await,
            1 => self.rename(name, INNER, 0).await,
            _ => self.rename(name, &[b'n'; NAME_BYTES_MAX + 1], 0).await,
        }
    }
}
