//! Runs each seed in a process of its own. The parent starts this child, sends it a job and reads
//! its report.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the parent lives in the real world: it starts processes and watches the real clock"
)]

use super::{Job, Report, Scenario, patched, run_here};
use mooseng_sim_world::failure::{Failure, Kind, PROCESS};
use mooseng_sim_world::trace;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

/// First argument of a child process. The child reads its job from stdin.
pub const CHILD_ARG: &str = "--child";
/// Begins the line of the child's output that holds its report.
const REPORT: &str = "REPORT ";
/// Real time after which the parent kills the child and reports that it hung.
const CHILD_TIME_MAX: Duration = Duration::from_secs(300);
/// Settings of a child's allocator. A run is short and allocates the same sizes again and again, so
/// the allocator keeps what is freed.
const MALLOC: &str = "glibc.malloc.tcache_count=2000:glibc.malloc.mmap_threshold=33554432:\
                      glibc.malloc.trim_threshold=1000000000:glibc.malloc.top_pad=8000000";

/// If this process was started to run one seed, runs it and exits.
pub fn child_main(scenarios: &[Scenario]) {
    if std::env::args().nth(1).as_deref() != Some(CHILD_ARG) {
        return;
    }
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text).expect("the parent sends a job on stdin");
    let job: Job = serde_json::from_str(&text).expect("the job is valid JSON");
    let known = scenarios.iter().find(|known| known.name == job.scenario);
    let report = run_here(known.expect("a known scenario"), &job);
    let timeline: String = trace::lines().iter().map(|line| format!("{line}\n")).collect();
    let report_text = serde_json::to_string(&report).expect("a report serializes");
    // All in one write, because the parent wakes up for each.
    println!("{timeline}{REPORT}{report_text}");
    std::process::exit(report.exit_code());
}

/// The result of a child process.
pub struct Outcome {
    /// The child's report. If the child hung or died before it printed one, the parent's report of
    /// that.
    pub report: Report,
    /// The last lines of the child's timeline and of its stderr.
    pub tail: Vec<String>,
    /// Real time that the run took.
    pub took: Duration,
}

/// Runs one seed in a process of its own.
pub fn spawn(job: &Job) -> Outcome {
    spawn_in(&patched::program(job.bug.as_deref()).expect("the program that has the bug"), job)
}

/// Runs one seed in a process of this program.
pub fn spawn_in(program: &Path, job: &Job) -> Outcome {
    let started = Instant::now();
    let mut command = Command::new(program);
    command.arg(CHILD_ARG);
    // The environment must not influence the run.
    command.env_clear().env("RUST_BACKTRACE", "1").env("GLIBC_TUNABLES", MALLOC);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("a child process starts");
    let stdout = reader(child.stdout.take().expect("piped"));
    let stderr = reader(child.stderr.take().expect("piped"));
    let job_text = serde_json::to_string(job).expect("a job serializes");
    // Writing fails if the child has died already. Then its output has ended too.
    _ = child.stdin.take().expect("piped").write_all(job_text.as_bytes());
    let all = stdout.recv_timeout(CHILD_TIME_MAX);
    let hung = all.is_err();
    if hung {
        _ = child.kill();
    }
    let end = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
    let rest = |output: Receiver<String>| output.recv().expect("a reader does not panic");
    let stdout = all.unwrap_or_else(|_| rest(stdout));
    let stderr = rest(stderr);
    let report = report_in(&stdout).unwrap_or_else(|| lost_report(job, hung, &end));
    let lines = stdout.lines().filter(|line| !line.starts_with(REPORT)).map(str::to_owned);
    let mut tail = last(lines.collect(), 60);
    tail.extend(last(stderr.lines().map(str::to_owned).collect(), 40));
    Outcome { report, tail, took: started.elapsed() }
}

/// Reads an output of the child to its end, which comes when the child ends, and then sends it.
fn reader(mut from: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        _ = from.read_to_end(&mut bytes);
        sender.send(String::from_utf8_lossy(&bytes).into_owned())
    });
    receiver
}

fn last(mut lines: Vec<String>, count: usize) -> Vec<String> {
    lines.split_off(lines.len().saturating_sub(count))
}

fn report_in(stdout: &str) -> Option<Report> {
    let line = stdout.lines().rev().find_map(|line| line.strip_prefix(REPORT))?;
    serde_json::from_str(line).ok()
}

fn lost_report(job: &Job, hung: bool, end: &str) -> Report {
    let (kind, oracle, message) = if hung {
        (Kind::Liveness, "real time", format!("the process has not ended after {CHILD_TIME_MAX:?}"))
    } else {
        (Kind::Crash, PROCESS, format!("the process died without a report ({end})"))
    };
    let failure = Some(Failure { kind, oracle: oracle.to_owned(), message });
    // A lost child does not say whether it reached the bug. It counts as reached, so that such an
    // end can catch a bug.
    let bug_reached = u64::from(job.bug.is_some());
    Report { failure, bug_reached, ..Report::empty(job) }
}
