//! Child processes that a test forks, to check which locks a process inherits and which are
//! released when it exits.

use super::{text, turn, until};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Stdio};

/// Set for the process that runs only one test.
const APART: &str = "MOOSENG_TEST_APART";

/// Whether this process runs only the named test. If not, runs the test in a new process and
/// asserts that it passes. A test that forks must call this first, or its children would inherit
/// the descriptors of other tests. So must a test that is upset if the children of other tests
/// close its descriptors.
pub fn is_apart(test: &str) -> bool {
    if std::env::var_os(APART).is_some() {
        return true;
    }
    let _turn = turn();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--include-ignored", "--exact", test, "--nocapture"])
        .env(APART, "1")
        .stdin(Stdio::null());
    let output = command.output().unwrap();
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert!(output.status.success() && out.contains("1 passed"), "{out}{err}");
    print!("{out}");
    false
}

/// Exit code of a program that panicked. No errno is that high.
const PANICKED: i32 = 255;

/// A forked program. It is killed when this is dropped.
pub struct Forked(Pid);

impl Forked {
    /// Forks a child that calls `run` and exits. The child inherits all open files.
    pub fn start(run: impl FnOnce() -> io::Result<()>) -> Forked {
        // SAFETY: the new process has only this thread. It calls `run`, which uses no locks of
        // other threads, and ends.
        let pid = unsafe { libc::fork() };
        if pid == 0 {
            let code = match catch_unwind(AssertUnwindSafe(run)) {
                Ok(Ok(())) => 0,
                Ok(Err(error)) => error.raw_os_error().unwrap_or(PANICKED),
                Err(_) => PANICKED,
            };
            // SAFETY: the process ends here, so it drops nothing that belongs to the test.
            unsafe { libc::_exit(code) }
        }
        Forked(Pid::from_raw(pid).filter(|_| pid > 0).expect("fork succeeds"))
    }

    pub fn signal(&self, signal: Signal) {
        rustix::process::kill_process(self.0, signal).unwrap();
    }

    pub fn has_ended(&self) -> bool {
        let only_look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        rustix::process::waitid(WaitId::Pid(self.0), only_look).unwrap().is_some()
    }

    /// Waits for the end of the program, at most this number of seconds. Returns 0, the errno of
    /// the call that failed, or the negative number of the signal that killed the program.
    pub fn end(self, seconds: u64) -> i32 {
        let status = until("the program ends", seconds, || {
            let ended = rustix::process::waitpid(Some(self.0), WaitOptions::NOHANG).unwrap();
            ended.map(|(_, status)| status)
        });
        // The pid may have been reused by now, so `drop` must not kill it.
        std::mem::forget(self);
        match (status.exit_status(), status.terminating_signal()) {
            (Some(PANICKED), _) => panic!("the program panicked"),
            (Some(errno), _) => errno,
            (None, signal) => -signal.expect("a signal"),
        }
    }
}

impl Drop for Forked {
    fn drop(&mut self) {
        let _ = rustix::process::kill_process(self.0, Signal::KILL);
    }
}
