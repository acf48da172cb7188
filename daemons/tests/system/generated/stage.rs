//! The cluster and mounts on which programs run, and the watchdog. Only child processes use the
//! mounts, so the test outlives every call that hangs.

use super::trace::{Fault, Trace, Verdict};
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::forked::Forked;
use crate::common::{knob, ok, pause};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The quota of the volume `tight`.
pub const QUOTA_BYTES: usize = 4 << 20;
/// In a trace this precedes the kind and the detail of a fault.
const FAULT: char = '\0';

/// The work of one process.
pub type Job<'a> = Box<dyn FnOnce(&Trace) -> Verdict + 'a>;

/// A run that has failed, with the trace of each of its processes.
pub struct Failure {
    pub fault: Fault,
    pub traces: Vec<String>,
}

/// Paths of the directory of one program.
pub struct Dirs {
    pub mounts: [PathBuf; 2],
    /// On a third mount, which shows the stored content without teaching the kernels of the other
    /// two anything.
    pub judge: PathBuf,
    pub local: PathBuf,
}

pub struct Stage {
    mounts: [Mount; 3],
    cluster: Cluster,
    programs: usize,
    /// A call has hung, so the mounts were aborted.
    is_broken: bool,
}

impl Stage {
    pub fn start() -> Stage {
        let cluster = Cluster::start("generated", Options::new(1, 2));
        let masters = cluster.masters_flag();
        let quota = QUOTA_BYTES.to_string();
        ok("mooseng", &["--masters", &masters, "volume", "create", "/tight"]);
        ok("mooseng", &["--masters", &masters, "quota", "/tight", "--bytes", &quota]);
        let mounts = ["a", "b", "judge"].map(|name| cluster.mount(name));
        // Otherwise each child would compute it.
        super::program::text(0, 0);
        Stage { mounts, cluster, programs: 0, is_broken: false }
    }

    /// Runs a program in a new directory, which is in the volume with the quota if `is_tight`.
    pub fn in_new_dir(
        &mut self,
        is_tight: bool,
        run: impl FnOnce(&mut Stage, &Dirs) -> Result<Vec<String>, Failure>,
    ) -> Result<(), Failure> {
        if self.is_broken {
            *self = Stage::start();
        }
        self.programs += 1;
        let name = format!("{}{}", if is_tight { "tight/" } else { "" }, self.programs);
        let [a, b, judge] = self.mounts.each_ref().map(|mount| mount.path(&name));
        let dirs = Dirs { mounts: [a, b], judge, local: self.cluster.temp.dir("local") };
        let outcome = run(self, &dirs).map(drop);
        std::fs::remove_dir_all(&dirs.local).unwrap();
        if self.is_broken {
            return outcome;
        }
        let emptied = self.watch(vec![Box::new(|trace| empty_files(trace, &dirs.judge))]);
        outcome.and(emptied.map(drop))
    }

    /// Runs each job in a process of its own, all at once. Returns their traces.
    pub fn watch(&mut self, jobs: Vec<Job>) -> Result<Vec<String>, Failure> {
        let path = |index| self.cluster.temp.path().join(format!("trace{index}"));
        let paths: Vec<PathBuf> = (0..jobs.len()).map(path).collect();
        let children: Vec<Forked> = jobs.into_iter().zip(&paths).map(start).collect();
        self.is_broken = !all_end(&children, &paths);
        let mut fault = None;
        let mut traces = Vec::new();
        for (child, path) in children.into_iter().zip(&paths) {
            let (trace, found) = conclude(child, path);
            traces.push(trace);
            fault = fault.or(found);
        }
        if self.is_broken {
            self.mounts.iter().for_each(abort);
        }
        match fault {
            Some(fault) => Err(Failure { fault, traces }),
            None => Ok(traces),
        }
    }
}

fn start((job, path): (Job, &PathBuf)) -> Forked {
    let trace = Trace::create(path);
    Forked::start(|| {
        if let Err(Fault { kind, detail }) = job(&trace) {
            trace.add(&format!("{FAULT}{kind}{FAULT}{detail}"));
        }
        Ok(())
    })
}

/// The trace of a process, and what was wrong with its last call. Kills it if it has not ended.
fn conclude(child: Forked, path: &Path) -> (String, Option<Fault>) {
    let text = std::fs::read_to_string(path).unwrap();
    let parts: Vec<&str> = text.split(FAULT).collect();
    let (kind, detail) = match (child.has_ended().then(|| child.end(1)), &parts[..]) {
        (None, _) => ("a call hangs", String::new()),
        (_, [_, kind, detail]) => (*kind, (*detail).to_owned()),
        (Some(0), _) => return (text, None),
        (Some(code), _) => ("a process dies", format!("by signal {}", -code)),
    };
    (format!("{}   <-- wrong", parts[0]), Some(Fault { kind: kind.to_owned(), detail }))
}

/// Waits for the end of all processes. Gives up if no trace grows for `MOOSENG_HANG_SECONDS`.
fn all_end(children: &[Forked], traces: &[PathBuf]) -> bool {
    let patience = knob("MOOSENG_HANG_SECONDS", 60);
    let mut progress = 0;
    let mut since = Instant::now();
    while !children.iter().all(Forked::has_ended) {
        let written = traces.iter().map(|path| path.metadata().unwrap().len()).sum();
        if written != progress {
            progress = written;
            since = Instant::now();
        } else if since.elapsed().as_secs() >= patience {
            return false;
        }
        pause(5);
    }
    true
}

/// Fails all requests of a mount. Killing its process is not enough, because that may hang in the
/// kernel too.
fn abort(mount: &Mount) {
    let Some(entry) = mooseng_fuse::mountinfo::at(&mount.dir).unwrap() else { return };
    let connection = entry.device.trim_start_matches("0:");
    if std::fs::write(format!("/sys/fs/fuse/connections/{connection}/abort"), "1").is_err() {
        // This aborts the connection even if it fails because the mount is busy.
        let _ = rustix::mount::unmount(&mount.dir, rustix::mount::UnmountFlags::FORCE);
    }
}

/// Frees the space of a program's files. After a removal the trash would keep it.
fn empty_files(trace: &Trace, dir: &Path) -> Verdict {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        trace.say(&format!("judge: open({:?}, O_WRONLY|O_TRUNC)", entry.file_name()));
        trace.must(super::calls::open(&entry.path(), libc::O_WRONLY | libc::O_TRUNC))?;
    }
    Ok(())
}
