//! docs/internals/promises.md names tests and scenarios for each promise. All of these must exist.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const PAGE: &str = "docs/internals/promises.md";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Adds the text of every source file below `dir`.
#[expect(clippy::disallowed_methods, reason = "the test reads the repository")]
fn sources(dir: &Path, found: &mut Vec<String>) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()) {
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|ext| ext == "rs") {
            found.push(std::fs::read_to_string(&path).expect("a source file"));
        }
    }
}

#[test]
fn every_promise_names_a_test_that_exists() {
    #[expect(clippy::disallowed_methods, reason = "the test reads the repository")]
    let page = std::fs::read_to_string(root().join(PAGE)).expect("the page");
    let cells = page.lines().filter_map(|line| line.strip_suffix(" |")?.rsplit('|').next());
    let named: BTreeSet<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(named.len() > 30, "{} tests named", named.len());
    let mut found = Vec::new();
    for dir in ["src", "sim", "fuse", "daemons", "proptests"] {
        sources(&root().join(dir), &mut found);
    }
    let exists = |name: &str| {
        let declared = match name.rsplit_once("::") {
            Some((_, test)) => format!("fn {test}("),
            None => format!("name: \"{name}\""),
        };
        found.iter().any(|text| text.contains(&declared))
    };
    let missing: Vec<_> = named.into_iter().filter(|name| !exists(name)).collect();
    assert!(missing.is_empty(), "named in {PAGE}, not found: {missing:?}");
}
