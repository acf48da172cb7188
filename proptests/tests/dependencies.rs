//! What a program builds that uses the crate `mooseng`.

use std::collections::BTreeSet;

/// Each crate in a line, with its features.
fn tree() -> String {
    let mut cargo = std::process::Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "-p", "mooseng", "-e", "no-dev", "--prefix", "none"]);
    cargo.args(["--format", "{p} {f}"]);
    let tree = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    String::from_utf8_lossy(&tree.stdout).into_owned()
}

/// Idle threads would wait in a table of the whole process, which a fork leaves with their remains.
#[test]
fn tokio_parks_without_parking_lot() {
    let tree = tree();
    let tokio = tree.lines().find(|line| line.starts_with("tokio ")).expect("tokio is used");
    assert!(tokio.contains("rt-multi-thread") && !tokio.contains("parking_lot"), "{tokio}");
}

#[test]
fn the_public_crate_needs_no_server() {
    let tree = tree();
    let crates = BTreeSet::from_iter(tree.lines().filter_map(|line| line.split(' ').next()));
    assert!(crates.contains("mooseng-client"), "{tree}");
    for name in ["openraft", "redb", "tonic", "clap", "mooseng-namespace", "mooseng-store"] {
        assert!(!crates.contains(name), "the crate mooseng depends on {name}");
    }
}
