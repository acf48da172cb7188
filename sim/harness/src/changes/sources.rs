//! The mechanical changes that the product's sources allow, and the draw among them.

use super::sites::{self, Change};
use crate::{files, patched};
use mooseng_sim_world::rng::Rng;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Modules that tie the product to the simulator. A change there would change the judge, and not
/// the product. The simulator does not run the Python package.
const LEFT_OUT: [&str; 3] = ["src/core/marks", "src/core/seam", "src/python"];

/// All possible changes in the crates of `src`, in the order of their files. Fails if a file cannot
/// be read or parsed.
pub fn all() -> Result<&'static [Change], String> {
    static ALL: OnceLock<Result<Vec<Change>, String>> = OnceLock::new();
    ALL.get_or_init(|| parse(patched::root())).as_deref().map_err(String::clone)
}

/// Follows the declarations of modules from the root of each crate. So it never opens the files of
/// tests, nor generated code, which is included by a macro.
fn parse(root: &Path) -> Result<Vec<Change>, String> {
    let mut left = files::below(root, Path::new("src"))?;
    left.retain(|path| path.ends_with("lib.rs"));
    let mut changes = Vec::new();
    while let Some(path) = left.pop() {
        let found = sites::find(&path.to_string_lossy(), &files::read(&root.join(&path))?)?;
        changes.extend(found.changes);
        let owns_folder = path.ends_with("lib.rs") || path.ends_with("mod.rs");
        let folder = if owns_folder { path.with_file_name("") } else { path.with_extension("") };
        for module in found.modules.iter().map(|name| folder.join(name)) {
            if LEFT_OUT.iter().all(|name| module != Path::new(name)) {
                let file = module.with_extension("rs");
                left.push(if root.join(&file).is_file() { file } else { module.join("mod.rs") });
            }
        }
    }
    changes.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
    Ok(changes)
}

/// The change with this label, if the sources allow one. Fails like [`all`].
pub fn with_label(label: &str) -> Result<Option<&'static Change>, String> {
    if !sites::is_label(label) {
        return Ok(None);
    }
    Ok(all()?.iter().find(|change| change.label == label))
}

/// Draws `count` changes, or all if there are fewer. The rank of a change depends only on the seed
/// and its label, so a larger count and an edit of other code keep most of a draw.
pub fn draw(changes: &[Change], seed: u64, count: usize) -> Vec<&Change> {
    let rng = Rng::new(seed);
    let mut drawn = Vec::from_iter(changes);
    drawn.sort_by_cached_key(|change| rng.fork(&change.label).u64());
    drawn.truncate(count);
    drawn
}

/// The new text of each file that the changes with these labels touch, by path relative to the root
/// of the sources. Fails like [`all`].
pub fn changed(is_wanted: impl Fn(&str) -> bool) -> Result<BTreeMap<PathBuf, String>, String> {
    let wanted = Vec::from_iter(all()?.iter().filter(|change| is_wanted(&change.label)));
    let mut texts = BTreeMap::new();
    for in_file in wanted.chunk_by(|a, b| a.file == b.file) {
        let path = PathBuf::from(&in_file[0].file);
        let text = files::read(&patched::root().join(&path))?;
        texts.insert(path, sites::rewrite(&text, in_file));
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_product_has_changes_with_distinct_labels_and_none_in_tests_or_generated_code() {
        let all = all().expect("sources");
        let labels = BTreeSet::from_iter(all.iter().map(|change| &change.label));
        assert_eq!(labels.len(), all.len());
        let is_in = |part| all.iter().any(|change| change.file.contains(part));
        for part in ["src/fs/", "src/core/posix/", "src/client/ops/", "src/wal/lib.rs"] {
            assert!(is_in(part), "{part}");
        }
        for part in ["tests", "testing", "generated", "seam", "marks.rs", "wire/tls"] {
            assert!(!is_in(part), "{part}");
        }
    }

    #[test]
    fn a_draw_follows_from_its_seed_and_outlasts_the_removal_of_other_changes() {
        let all = all().expect("sources");
        let drawn = draw(all, 7, 20);
        assert_eq!(drawn, draw(all, 7, 30)[..20]);
        assert_ne!(drawn, draw(all, 8, 20));
        let fewer = Vec::from_iter(all.iter().filter(|change| *change != drawn[0]).cloned());
        assert_eq!(draw(&fewer, 7, 19), drawn[1..]);
    }

    #[test]
    fn the_files_of_a_draw_are_rust_and_have_each_switch() {
        let drawn = draw(all().expect("sources"), 1, 50);
        let texts = changed(|label| drawn.iter().any(|it| it.label == label)).expect("sources");
        for change in drawn {
            let text = &texts[Path::new(&change.file)];
            assert!(text.contains(&format!("planted!({})", change.label)), "{change:?}");
            syn::parse_file(text).expect("Rust");
        }
    }
}
