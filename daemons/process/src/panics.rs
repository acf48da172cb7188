//! What a daemon does when its code panics.

use mooseng_core::seam::panics::is_contained;
use std::sync::atomic::{AtomicBool, Ordering};

/// The exit code of a Rust program that panics.
const PANIC_EXIT_CODE: i32 = 101;

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// The process is told to stop. A task may panic when its runtime ends, which is no failure.
pub(crate) fn note_stop() {
    IS_STOPPING.store(true, Ordering::Relaxed);
}

/// From now on every panic goes to the log, and the process goes on. This is for clients, which
/// start their tasks again.
pub fn log() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        let place = info.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(
            place,
            "this is a bug, please report it: {}",
            info.payload_as_str().unwrap_or("a panic")
        );
    }));
}

/// Like [`log`], but a panic outside of a request ends the process. A server without one of its tasks
/// would seem alive and neglect its work, whereas its peers and its service manager deal with a dead
/// one.
pub fn log_and_exit() {
    log();
    let logging_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        logging_hook(info);
        if !is_contained() && !IS_STOPPING.load(Ordering::Relaxed) {
            std::process::exit(PANIC_EXIT_CODE);
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::seam;

    /// Set for the process in which the test below runs again, because the hook is global.
    const IN_CHILD: &str = "MOOSENG_TEST_PANICS";

    #[test]
    fn a_panic_in_a_task_ends_the_process_and_one_in_a_request_does_not() {
        if std::env::var_os(IN_CHILD).is_some() {
            log_and_exit();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            return runtime.block_on(async {
                let request = seam::contain(seam::blocking(|| panic!("in a request")));
                eprintln!("survived: {}", request.await.map(|(): ()| ()).unwrap_err());
                let _ = seam::spawn(seam::blocking::<(), _>(|| panic!("in a task"))).await;
                eprintln!("survived: in a task");
            });
        }

        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let ended =
            child.args(["--nocapture", "a_panic_in_a_task"]).env(IN_CHILD, "1").output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(PANIC_EXIT_CODE), "{said}");
        assert!(
            said.contains("survived: in a request") && !said.contains("survived: in a task"),
            "{said}"
        );
    }
}
