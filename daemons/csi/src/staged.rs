//! The files by which `csi node` and `csi mounts` know the mounts of their node. They lie in
//! `/run`, and so end with the mounts.
//!
//! Each mount has a record and a credential, both named after its export. The record is locked
//! while a process runs for it.

use mooseng_fuse::{KIND, mountinfo::MountEntry};
use mooseng_mount::socket::{self, Greeted};
use mooseng_mount::{READY, predecessors};
use mooseng_process::fail::Fail;
use mooseng_staging::Record;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

/// A mount gives the masters up before this time.
const MOUNTED_WITHIN: Duration = Duration::from_secs(45);

/// The line of a record in the mount table, unless another mount covers it.
pub fn line_of<'a>(record: &Record, table: &'a [MountEntry]) -> Option<&'a MountEntry> {
    table
        .iter()
        .rfind(|it| it.point == record.dir)
        .filter(|it| it.kind == KIND && it.source == record.export)
}

/// The directory of one driver.
#[derive(Clone)]
pub struct Shelf(PathBuf);

impl Shelf {
    pub fn of(driver: &str) -> Result<Shelf, Fail> {
        let dir = predecessors::directory()
            .ok_or_else(|| Fail::new("cannot use /run/mooseng: run the driver as root"))?
            .join(driver);
        fs::create_dir_all(&dir).map_err(|e| Fail::at(&dir, e)).map(|()| Shelf(dir))
    }

    /// Where `csi mounts` listens.
    pub fn socket(&self) -> PathBuf {
        self.0.join("mounts.socket")
    }

    pub fn credential(&self, export: &str) -> PathBuf {
        self.0.join(export).with_extension("credential")
    }

    /// The file in which the mount records the numbers of snapshots.
    pub fn views(&self, export: &str) -> PathBuf {
        self.0.join(export).with_extension("views")
    }

    fn file(&self, export: &str) -> PathBuf {
        self.0.join(export).with_extension("json")
    }

    pub fn all(&self) -> Vec<Record> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|it| it.path());
        let files = files.filter(|path| path.extension().is_some_and(|it| it == "json"));
        files.filter_map(|path| serde_json::from_slice(&fs::read(path).ok()?).ok()).collect()
    }

    /// Must be called while the volume is not mounted.
    pub fn put(&self, record: &Record) -> io::Result<()> {
        fs::write(self.file(&record.export), serde_json::to_vec(record)?)
    }

    pub fn remove(&self, export: &str) {
        [self.credential(export), self.views(export), self.file(export)]
            .iter()
            .for_each(|path| drop(fs::remove_file(path)));
    }

    /// Reads a record for a new process, and locks it until the file is dropped.
    pub fn take(&self, export: &str) -> io::Result<(Record, File)> {
        let file = File::open(self.file(export))?;
        file.lock_shared()?;
        Ok((serde_json::from_reader(BufReader::new(&file))?, file))
    }

    pub fn has_process(&self, export: &str) -> bool {
        File::open(self.file(export)).is_ok_and(|file| file.try_lock().is_err())
    }

    /// Has `csi mounts` start a process, and waits until that serves: a new mount, or the one whose
    /// process has `crashed`.
    pub fn start(&self, export: &str, crashed: Option<&Greeted>) -> io::Result<()> {
        let absent = |e| {
            io::Error::other(format!("the pod that runs this node's mounts is not responding: {e}"))
        };
        let stream = UnixStream::connect(self.socket()).map_err(absent)?;
        stream.set_read_timeout(Some(MOUNTED_WITHIN))?;
        socket::send(&stream, &export.to_owned())?;
        socket::send(&stream, &crashed.is_some())?;
        crashed.map(|greeted| greeted.send(&stream)).transpose()?;
        outcome(&stream)
    }
}

/// Waits for the line by which a mount's process reports that it serves, or why not.
pub fn outcome(stream: &UnixStream) -> io::Result<()> {
    let line = BufReader::new(stream).lines().next().ok_or(io::ErrorKind::UnexpectedEof)??;
    if line == READY { Ok(()) } else { Err(io::Error::other(line)) }
}
