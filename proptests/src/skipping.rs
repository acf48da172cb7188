//! Makes it visible that a test has left something out.

use std::io::Write;

/// Says that the running test, or a part of it, does not run here, and why. The line also goes to
/// the end of the file that the variable `MOOSENG_SKIPPED` names, so that `.ci/run` can count such
/// lines.
#[allow(clippy::disallowed_types, reason = "the file is the test run's, not the product's")]
pub fn skipped(why: &str) {
    let line = format!("SKIPPED {}: {why}\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness hides what `eprintln!` prints in a test that passes.
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os("MOOSENG_SKIPPED") {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("MOOSENG_SKIPPED names a file that can be written");
    }
}
