//! The cluster and mounts on which programs run, and the watchdog. Only child processes use the mounts, so the test
//! outlives every call that hangs.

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
    /// On a third mount, which shows the stored content without teaching the kernels of the other two anything.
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
        let (masters, quota) = (cluster.masters_flag(), QUOTA_BYTES.to_string());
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
        run: impl FnOnce(&mut Stage, &Dirs) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if self.is_broken {
            *self = Stage::start();
        }
        self.programs += 1;
        let name = format!("{}{}", if is_tight { "tight/" } else { "" }, self.programs);
        let [a, b, judge] = self.mounts.each_ref().map(|mount| mount.path(&name));
        let dirs = Dirs { mounts: [a, b], judge, local: self.cluster.temp.dir("local") };
        let outcome = run(self, &dirs);
        std::fs::remove_dir_all(&dirs.local).unwrap();
        if self.is_broken {
            return outcome;
        }
        let emptied = self.watch(vec![Box::new(|trace| empty_files(trace, &dirs.judge))]);
        outcome.and(emptied)
    }

    /// Runs each job in a process of its own, all at once.
    pub fn watch(&mut self, jobs: Vec<Job>) -> Result<(), Failure> {
        let path = |index| self.cluster.temp.path().join(format!("trace{index}"));
        let paths: Vec<PathBuf> = (0..jobs.len()).map(path).collect();
        let children: Vec<Forked> = jobs.into_iter().zip(&paths).map(start).collect();
        let mut fault = None;
        if all_end(&children, &paths) {
            for code in children.into_iter().map(|child| child.end(1)).filter(|code| *code != 0) {
                fault = Some(Fault { kind: "a process dies".into(), detail: format!("{code}") });
            }
        } else {
            fault = Some(Fault { kind: "a call hangs".into(), detail: String::new() });
        }
        let mut traces = Vec::new();
        for path in &paths {
            let text = std::fs::read_to_string(path).unwrap();
            let mut parts = text.split(FAULT).map(str::to_owned);
            traces.extend(parts.next());
            if let (Some(kind), Some(detail)) = (parts.next(), parts.next()) {
                traces.last_mut().unwrap().push_str("   <-- wrong");
                fault.get_or_insert(Fault { kind, detail });
            }
        }
        if fault.as_ref().is_some_and(|fault| fault.kind == "a call hangs") {
            self.mounts.iter().for_each(abort);
            self.is_broken = true;
        }
        fault.map_or(Ok(()), |fault| Err(Failure { fault, traces }))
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

/// Waits for the end of all processes. Gives up if no trace grows for `MOOSENG_HANG_SECONDS`.
fn all_end(children: &[Forked], traces: &[PathBuf]) -> bool {
    let patience = knob("MOOSENG_HANG_SECONDS", 60);
    let (mut progress, mut since) = (0, Instant::now());
    while !children.iter().all(Forked::has_ended) {
        let written = traces.iter().map(|path| path.metadata().unwrap().len()).sum();
        if written != progress {
            (progress, since) = (written, Instant::now());
        } else if since.elapsed().as_secs() >= patience {
            return false;
        }
        pause(5);
    }
    true
}

/// Fails all requests of a mount. Killing its process is not enough, because that may hang in the kernel too.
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
