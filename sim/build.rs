//! Sets `MOOSENG_COMMIT` to the commit of the sources, which reports print beside a failing seed.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    // A copy of the sources has no repository, so its builder may name the commit.
    println!("cargo::rerun-if-env-changed=MOOSENG_SOURCE_COMMIT");
    if env::var_os("CARGO_FEATURE_SIM").is_none() {
        return;
    }

    let commit = env::var("MOOSENG_SOURCE_COMMIT").ok().or_else(checked_out);
    let unknown = concat!("unknown (version ", env!("CARGO_PKG_VERSION"), ")");
    println!("cargo::rustc-env=MOOSENG_COMMIT={}", commit.as_deref().unwrap_or(unknown));
}

/// The commit of the workspace's own repository; `None` in a source archive.
fn checked_out() -> Option<String> {
    if !Path::new("../.git").exists() {
        return None;
    }

    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    for path in [&reflog, ".", "../src", "../proptests/src", "../Cargo.lock"] {
        println!("cargo::rerun-if-changed={path}");
    }
    git(&["describe", "--always", "--dirty", "--exclude=*"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
