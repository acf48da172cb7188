//! Before fsync returns, first every server of the chunk syncs it, and then a majority of masters
//! sync their logs.
//!
//! One test reads the counters of the daemons. Another one checks the order of their system calls.
//! It needs strace(1) and the right to trace.

use crate::common;
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::probe::counters;
use crate::common::{need_fuse, pause, until};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

const MASTERS: usize = 3;
const COPIES: usize = 2;
/// Too much for an inline piece.
const DATA_BYTES: usize = 20_000;

/// Number of syncs of each daemon, from its counters.
#[derive(Clone, Debug, PartialEq)]
struct Synced {
    logs: Vec<u64>,
    chunks: Vec<u64>,
}

impl Synced {
    fn now(cluster: &Cluster) -> Synced {
        let log = |index| counters(&cluster.master_metrics(index))["master_log_fsyncs"];
        let chunk = |index| counters(&cluster.chunkserver_metrics(index))["chunkserver_syncs"];
        Synced {
            logs: (0..cluster.options.masters).map(log).collect(),
            chunks: (0..cluster.options.chunkservers).map(chunk).collect(),
        }
    }

    /// Number of masters and number of chunkservers that have synced since `before`.
    fn since(&self, before: &Synced) -> (usize, usize) {
        let more = |now: &[u64], then: &[u64]| now.iter().zip(then).filter(|(a, b)| a > b).count();
        (more(&self.logs, &before.logs), more(&self.chunks, &before.chunks))
    }
}

/// Waits until no daemon has synced for 400 ms.
fn quiet(cluster: &Cluster) -> Synced {
    until("no daemon syncs", 30, || {
        let before = Synced::now(cluster);
        pause(400);
        (Synced::now(cluster) == before).then_some(before)
    })
}

#[test]
fn chunkservers_and_masters_sync_before_fsync_returns() {
    // A program that another test starts inherits the open file and closes it, which begins a
    // write-back.
    let _turn = common::alone();
    need_fuse();
    let cluster = Cluster::start("order", Options::new(MASTERS, 3).limit("check_period_ms", 0));
    let mount = cluster.mount("mount");
    let majority = MASTERS / 2 + 1;
    for round in 0..3u8 {
        let path = mount.path(&format!("file{round}"));
        // The masters may log something of their own at any time, such as a pin, but hardly at the
        // same moment twice.
        let written = (0..2).find_map(|_| {
            let mut file = File::create(&path).unwrap();
            let before = quiet(&cluster);
            file.write_all(&[round; DATA_BYTES]).unwrap();
            let now = Synced::now(&cluster);
            assert_eq!(now.chunks, before.chunks, "synced before the fsync");
            (now == before).then_some((file, before))
        });
        let (file, before) = written.expect("the masters synced before the fsync");
        file.sync_all().unwrap();
        let (logs, chunks) = Synced::now(&cluster).since(&before);
        assert!(chunks >= COPIES, "{chunks} chunkservers synced a new file");
        assert!(logs >= majority, "{logs} masters synced their log");

        let before = quiet(&cluster);
        let again = OpenOptions::new().write(true).open(&path).unwrap();
        again.write_all_at(&[round + 1; 40_960], 4096).unwrap();
        again.sync_data().unwrap();
        let (logs, chunks) = Synced::now(&cluster).since(&before);
        assert!(chunks >= COPIES && logs >= majority, "overwritten: {chunks} and {logs} synced");

        // A short overwrite goes through the log, and into a chunk a second later (invariant A12).
        let before = quiet(&cluster);
        again.write_all_at(&[round + 2; 8192], 4096).unwrap();
        again.sync_data().unwrap();
        assert!(Synced::now(&cluster).since(&before).0 >= majority, "a logged write is not synced");
        let is_moved = || Synced::now(&cluster).since(&before).1 >= COPIES;
        until("the logged write is moved", 30, || is_moved().then_some(()));

        // The file has no new data, so no chunk is synced.
        let before = quiet(&cluster);
        file.sync_all().unwrap();
        assert_eq!(
            Synced::now(&cluster).since(&before).1,
            0,
            "chunks were synced without new data"
        );

        // The content of a small file is an inline piece, which only the masters store.
        let mut small = File::create(mount.path(&format!("small{round}"))).unwrap();
        let before = quiet(&cluster);
        small.write_all(&[round; 100]).unwrap();
        small.sync_all().unwrap();
        let (logs, _) = Synced::now(&cluster).since(&before);
        assert!(logs >= majority, "inline: {logs} masters synced");

        let before = quiet(&cluster);
        std::fs::rename(&path, mount.path(&format!("renamed{round}"))).unwrap();
        File::open(&mount.dir).unwrap().sync_all().unwrap();
        let (logs, _) = Synced::now(&cluster).since(&before);
        assert!(logs >= majority, "renamed: {logs} masters synced");
    }
    mount.unmount();
}

// ---- with strace ----

/// A traced daemon.
struct Trace {
    daemon: Traced,
    file: PathBuf,
    child: Child,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Traced {
    Master,
    Chunkserver,
}

/// A successful sync of a file, with its begin and end in seconds since 1970.
#[derive(Clone, Debug)]
struct Sync {
    path: String,
    begin: f64,
    end: f64,
}

fn trace(cluster: &Cluster, name: String, pid: u32, daemon: Traced) -> Trace {
    let file = cluster.temp.path().join(format!("{name}.strace"));
    let messages = cluster.temp.path().join(format!("{name}.attached"));
    let child = Command::new("strace")
        .args(["-f", "-ttt", "-T", "-y", "-e", "trace=fdatasync,fsync,sync_file_range,syncfs"])
        .arg("-o")
        .arg(&file)
        .args(["-p", &pid.to_string()])
        .stdin(Stdio::null())
        .stderr(File::create(&messages).unwrap())
        .spawn()
        .unwrap_or_else(|e| panic!("strace does not start: {e}"));
    until("strace is attached", 20, || {
        let said = std::fs::read_to_string(&messages).unwrap();
        assert!(!said.contains("not permitted"), "strace may not trace here: {said}");
        said.contains("attached").then_some(())
    });
    Trace { daemon, file, child }
}

impl Trace {
    /// Ends strace. Returns the daemon's syncs.
    fn syncs(mut self) -> (Traced, Vec<Sync>) {
        let pid = rustix::process::Pid::from_raw(self.child.id() as i32).expect("a pid");
        rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
        self.child.wait().unwrap();
        let text = std::fs::read_to_string(&self.file).unwrap();
        let mut begun = BTreeMap::new();
        let mut syncs = Vec::new();
        for line in text.lines() {
            parse(line, &mut begun, &mut syncs);
        }
        (self.daemon, syncs)
    }
}

/// Reads a line such as `PID TIME fdatasync(7</path>) = 0 <0.000123>`. If another thread makes a
/// call meanwhile, strace writes two lines, for the begin and the end. `begun` keeps path and time
/// between them.
fn parse(line: &str, begun: &mut BTreeMap<String, (String, f64)>, syncs: &mut Vec<Sync>) {
    let mut words = line.split_whitespace();
    let (Some(thread), Some(time)) = (words.next(), words.next()) else { return };
    let Ok(time) = time.parse::<f64>() else { return };
    let took = |line: &str| -> f64 {
        let last = line.rsplit_once('<').expect("strace -T").1;
        last.trim_end_matches('>').parse().expect("seconds")
    };
    let succeeded = line.contains(") = 0 <");
    let resumed = line.contains("resumed>");
    if resumed {
        if let Some((path, begin)) = begun.remove(thread)
            && succeeded
        {
            syncs.push(Sync { path, begin, end: begin + took(line) });
        }
        return;
    }
    let is_sync = line.contains(" fdatasync(") || line.contains(" fsync(");
    let Some((_, path)) = line.split_once('<').filter(|_| is_sync) else { return };
    let path = path.split('>').next().expect("strace -y").to_owned();
    if line.ends_with("<unfinished ...>") {
        begun.insert(thread.to_owned(), (path, time));
    } else if succeeded {
        syncs.push(Sync { path, begin: time, end: time + took(line) });
    }
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

/// Writes and syncs files. Returns the begin and the end of each fsync.
fn traced_writes(mount: &Mount, rounds: u64) -> Vec<(f64, f64)> {
    let mut acknowledged = Vec::new();
    for round in 0..rounds {
        let mut file = File::create(mount.path(&format!("traced{round}"))).unwrap();
        file.write_all(&vec![round as u8; DATA_BYTES]).unwrap();
        let begin = now();
        file.sync_all().unwrap();
        acknowledged.push((begin, now()));
    }
    acknowledged
}

#[test]
fn strace_sees_chunks_synced_before_the_log_and_the_log_before_the_answer() {
    let attaches = "sleep 60 >/dev/null 2>&1 & \
        strace -o /dev/null -p $! 2>&1 | { read -r said; kill $!; [[ $said == *attached ]]; }";
    if !crate::programs::is_installed("strace and the right to trace", attaches) {
        return;
    }
    // A write-back that a child of another test begins would sync the chunk before the fsync.
    let _turn = common::alone();
    need_fuse();
    let cluster = Cluster::start("strace", Options::new(MASTERS, 3).limit("check_period_ms", 0));
    let mount = cluster.mount("mount");
    std::fs::write(mount.path("first"), [1; DATA_BYTES]).unwrap();
    let pids = |daemons: &[Option<common::Daemon>]| -> Vec<u32> {
        daemons.iter().flatten().map(common::Daemon::pid).collect()
    };
    let mut traces = Vec::new();
    for (index, pid) in pids(&cluster.masters).into_iter().enumerate() {
        traces.push(trace(&cluster, format!("master{index}"), pid, Traced::Master));
    }
    for (index, pid) in pids(&cluster.chunkservers).into_iter().enumerate() {
        traces.push(trace(&cluster, format!("chunkserver{index}"), pid, Traced::Chunkserver));
    }
    pause(500);
    let acknowledged = traced_writes(&mount, 50);
    pause(500);
    let seen: Vec<(Traced, Vec<Sync>)> = traces.into_iter().map(Trace::syncs).collect();
    let total: usize = seen.iter().map(|(_, syncs)| syncs.len()).sum();
    assert!(total > acknowledged.len() * (COPIES + 2), "{total} syncs seen");
    for (round, (begin, end)) in acknowledged.iter().enumerate() {
        // End of each chunkserver's first sync of a chunk during this fsync.
        let mut chunks: Vec<f64> = seen
            .iter()
            .filter(|(daemon, _)| *daemon == Traced::Chunkserver)
            .filter_map(|(_, syncs)| {
                let is_during = |sync: &&Sync| {
                    sync.path.contains("/chunks/") && sync.begin >= *begin && sync.end <= *end
                };
                syncs.iter().filter(is_during).map(|sync| sync.end).min_by(f64::total_cmp)
            })
            .collect();
        chunks.sort_by(f64::total_cmp);
        assert!(chunks.len() >= COPIES, "fsync {round}: {} chunkservers synced", chunks.len());
        // By this time all copies of the chunk were durable.
        let durable = chunks[COPIES - 1];
        let logs = seen.iter().filter(|(daemon, syncs)| {
            *daemon == Traced::Master
                && syncs.iter().any(|sync| {
                    sync.path.contains("/wal/") && sync.begin >= durable && sync.end <= *end
                })
        });
        let logs = logs.count();
        assert!(logs > MASTERS / 2, "fsync {round}: {logs} masters synced after the chunks");
    }
    eprintln!(
        "each of {} fsyncs returned after {COPIES} chunkservers had synced its chunk, and then a majority of \
         {MASTERS} masters their log; {total} syncs seen",
        acknowledged.len()
    );
    mount.unmount();
}
