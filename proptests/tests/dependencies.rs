//! What a program builds that uses the crate `mooseng`.

use std::collections::BTreeSet;

#[test]
fn the_public_crate_needs_no_server() {
    let mut cargo = std::process::Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "-p", "mooseng", "-e", "no-dev", "--prefix", "none"]);
    let tree = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let tree = String::from_utf8_lossy(&tree.stdout);
    let crates = BTreeSet::from_iter(tree.lines().filter_map(|line| line.split(' ').next()));
    assert!(crates.contains("mooseng-client"), "{tree}");
    for name in ["openraft", "redb", "tonic", "clap", "mooseng-namespace", "mooseng-store"] {
        assert!(!crates.contains(name), "the crate mooseng depends on {name}");
    }
}
