//! Finds out whether a signal has interrupted a program that waits for a lock.
//!
//! The kernel sends a request for this (FUSE_INTERRUPT), but fuser does not pass it on. Until the mount answers, the
//! program cannot handle the signal, and not even SIGKILL ends it. So the mount reads pending signals from `/proc`.

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// Whether a signal has interrupted this thread.
///
/// If the mount answered EINTR to a thread that is not interrupted, its program would get an errno that does not exist
/// (512).
pub(crate) fn is_interrupted(thread: u32) -> bool {
    let status = |id: &str| std::fs::read_to_string(format!("/proc/{id}/status"));
    match status(&thread.to_string()) {
        Ok(text) => interrupts(&text, |process| status(process).ok()),
        // `/proc` may hide the processes of other users.
        Err(_) => {
            let thread = i32::try_from(thread).ok().and_then(Pid::from_raw);
            thread.is_some_and(|thread| test_kill_process(thread) == Err(Errno::SRCH))
        }
    }
}

/// Whether a thread with this `/proc/TID/status` is interrupted. `status_of` returns the status of another thread.
fn interrupts(status: &str, status_of: impl FnOnce(&str) -> Option<String>) -> bool {
    let accepted = !signals(status, "SigBlk:");
    if signals(status, "SigPnd:") & accepted != 0 {
        return true;
    }
    // A process-directed signal interrupts the main thread, or another thread if the main thread blocks the signal.
    let for_process = signals(status, "ShdPnd:") & accepted;
    let (first, this) = (field(status, "Tgid:"), field(status, "Pid:"));
    for_process != 0
        && (first == this
            || status_of(first).is_none_or(|first| for_process & signals(&first, "SigBlk:") != 0))
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
}

/// A set of signals: signal 1 is the lowest bit.
fn signals(status: &str, name: &str) -> u64 {
    u64::from_str_radix(field(status, name), 16).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status of thread `this` of process 7 with these signal sets: pending for the thread, pending for the
    /// process, and blocked by the thread.
    fn status(this: u32, (own, shared, blocked): (u64, u64, u64)) -> String {
        format!(
            "Name:\tsh\nTgid:\t7\nNgid:\t0\nPid:\t{this}\nPPid:\t1\nSigQ:\t1/63418\nSigPnd:\t{own:016x}\n\
             ShdPnd:\t{shared:016x}\nSigBlk:\t{blocked:016x}\nSigIgn:\t0000000000000000\n"
        )
    }

    #[test]
    fn only_a_signal_that_the_thread_must_handle_interrupts_it() {
        const KILL: u64 = 1 << 8;
        const TERM: u64 = 1 << 14;
        let first_blocks = |blocked| move |_: &str| Some(status(7, (0, 0, blocked)));
        for (this, sets, blocked_by_first, expected) in [
            (7, (0, 0, 0), 0, false),
            (7, (0, TERM, 0), 0, true),
            (7, (0, TERM, TERM), 0, false),
            (7, (KILL, TERM, TERM), 0, true),
            (8, (TERM, 0, 0), 0, true),
            (8, (0, TERM, 0), 0, false),
            (8, (0, TERM, 0), TERM, true),
            (8, (0, TERM, TERM), TERM, false),
        ] {
            let found = interrupts(&status(this, sets), first_blocks(blocked_by_first));
            assert_eq!(found, expected, "thread {this}: {sets:x?}");
        }
    }

    #[test]
    fn a_thread_that_has_ended_is_interrupted() {
        assert!(!is_interrupted(std::process::id()));
        assert!(is_interrupted(i32::MAX.cast_unsigned()));
        assert!(!is_interrupted(0), "a program that this mount cannot see");
    }
}
