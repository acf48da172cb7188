//! Finds the sizes (`shrunk!`) that no run crosses. A run is deterministic, so it crosses a small
//! size exactly if its trace differs from that with the usual size.

use super::{Job, files, patched, pool};
use std::collections::BTreeSet;
use std::path::Path;

/// The path and the text of each module of the library, without tests and generated code.
fn modules() -> Result<Vec<(String, String)>, String> {
    let mut all = Vec::new();
    for file in files::below(patched::root(), Path::new("src"))? {
        let name = file.to_string_lossy();
        let Some(path) = name["src/".len()..].strip_suffix(".rs") else { continue };
        if ["test", "generated", "core/marks"].iter().any(|it| path.contains(it)) {
            continue;
        }
        let path = path.trim_end_matches("/mod").trim_end_matches("/lib").replace('/', "::");
        let prefix = if path.starts_with("fs") { "mooseng::" } else { "mooseng_" };
        all.push((format!("{prefix}{path}"), files::read(&patched::root().join(&file))?));
    }
    Ok(all)
}

/// The paths of the constants whose names follow this text in the sources.
fn named_after(text: &str) -> Result<BTreeSet<String>, String> {
    let mut all = BTreeSet::new();
    for (path, source) in modules()? {
        for rest in source.split(text).skip(1) {
            let name = rest.split(|c: char| !c.is_ascii_uppercase() && c != '_').next();
            all.extend(name.filter(|it| !it.is_empty()).map(|name| format!("{path}::{name}")));
        }
    }
    Ok(all)
}

/// The sizes that none of these runs crosses. `tell` gets a line for each other one, and for each
/// run that fails. Fails if the sources cannot be read.
pub fn uncrossed(
    jobs: impl Iterator<Item = Job>,
    tell: impl Fn(&str) + Sync,
) -> Result<BTreeSet<String>, String> {
    let mut left = named_after("shrunk!(")?;
    for job in jobs {
        let name = format!("{} seed {}", job.scenario, job.seed);
        let trace = |small: &Vec<String>| {
            let sized = Job { small: Some(small.iter().cloned().collect()), ..job.clone() };
            let report = pool::run(&sized).report;
            if let Some(failure) = &report.failure {
                tell(&format!("{name} fails with the small sizes {small:?}: {}", failure.message));
            }
            report.hash
        };
        let usual = trace(&Vec::new());
        // One run clears a whole group. A group that changes the trace is halved.
        let mut groups = vec![Vec::from_iter(left.clone())];
        while !groups.is_empty() {
            let hashes = pool::map(&groups, trace);
            for (mut group, hash) in std::mem::take(&mut groups).into_iter().zip(hashes) {
                match &group[..] {
                    _ if hash == usual => {}
                    [] => return Err(format!("{name} is not deterministic")),
                    [size] => {
                        tell(&format!("{name} crosses {size}"));
                        left.remove(size);
                    }
                    _ => groups.extend([group.split_off(group.len() / 2), group]),
                }
            }
        }
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words by which a constant is known to split work.
    const WORDS: [&str; 7] = ["SEGMENT", "PAGE", "BATCH", "SLICE", "WINDOW", "PIECE", "AT_ONCE"];

    #[test]
    fn each_constant_that_splits_work_shrinks_or_has_a_reason() {
        let mut fixed = &named_after("const ").unwrap() - &named_after("shrunk!(").unwrap();
        fixed.retain(|path| WORDS.iter().any(|word| path.contains(word)));
        let lines = include_str!("fixed_sizes.txt").lines();
        let explained =
            BTreeSet::from_iter(lines.filter_map(|it| Some(it.split_once(": ")?.0.to_owned())));
        let unexplained = &fixed - &explained;
        assert!(
            unexplained.is_empty(),
            "use `shrunk!`, or say in fixed_sizes.txt why not: {unexplained:#?}"
        );
        assert_eq!(&explained - &fixed, BTreeSet::new(), "remove these from fixed_sizes.txt");
    }
}
