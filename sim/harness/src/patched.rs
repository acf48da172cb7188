//! Builds the simulator from changed copies of the sources. One copy has all patches in
//! `sim/planted`, which are the planted bugs that need code of their own. Another one has the
//! mechanical changes of a draw ([`super::changes`]). Each bug or change is off until its label is
//! planted.

use super::changes::{self, sources};
use super::files;
use mooseng_core::seam::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The directory of the planted bugs, relative to the root of the sources.
const PLANTED: &str = "sim/planted";
/// The directory of the copy with the patches and of its build, relative to the root of the
/// sources.
const PLANTED_COPY: &str = "target/planted";
/// The same for the copy with mechanical changes.
const CHANGED_COPY: &str = "target/changes";
/// Directories at the root that cargo needs to build the simulator.
const COPIED: [&str; 8] =
    [".cargo", "daemons", "docs/examples", "fuse", "proptests", "proto", "sim", "src"];

/// The workspace from which this program was built.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the workspace is above this crate")
}

/// A patch file.
struct PatchFile {
    path: PathBuf,
    /// The labels in its name, with `-` between them.
    labels: String,
    text: String,
}

/// The patch files, in the order of their names.
fn read_patches() -> Result<Vec<PatchFile>, String> {
    let mut found = Vec::new();
    let dir = root().join(PLANTED);
    // The patched copy has no such directory, because the patches are in its sources.
    if !dir.is_dir() {
        return Ok(found);
    }
    for path in files::list(&dir)? {
        if path.extension() == Some(OsStr::new("patch")) {
            let labels = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            found.push(PatchFile { labels, text: files::read(&path)?, path });
        }
    }
    Ok(found)
}

/// All patch files, in the order in which they are applied. They are read once, because each run
/// with a bug asks for them.
fn patches() -> Result<&'static [PatchFile], String> {
    static ALL: OnceLock<Result<Vec<PatchFile>, String>> = OnceLock::new();
    ALL.get_or_init(read_patches).as_deref().map_err(String::clone)
}

/// Identifies the texts of all patches. Results with other patches do not hold for these.
pub fn identity() -> Result<String, String> {
    let texts: Vec<&str> = patches()?.iter().map(|patch| &*patch.text).collect();
    Ok(format!("{:08x}", mooseng_core::checksum::crc32c(texts.concat().as_bytes())))
}

/// Whether the bug is a patch or a mechanical change, and not a `guard!` in the sources that this
/// program was built from.
pub fn is_patch(bug: &str) -> Result<bool, String> {
    if is_patched() {
        return Ok(false);
    }
    let is_named = |patch: &PatchFile| patch.labels.split('-').any(|label| label == bug);
    Ok(patches()?.iter().any(is_named) || sources::with_label(bug)?.is_some())
}

/// Whether this program was built from a copy. It cannot list the labels that the copy has added.
pub fn is_patched() -> bool {
    root().parent().is_some_and(|dir| dir.ends_with(PLANTED_COPY) || dir.ends_with(CHANGED_COPY))
}

/// The new text of each file that a patch changes, by path relative to the root of the sources.
fn patched() -> Result<BTreeMap<PathBuf, String>, String> {
    let mut texts: BTreeMap<PathBuf, String> = BTreeMap::new();
    for patch in patches()? {
        for part in patch.text.split_inclusive("\ndiff --git ").flat_map(one_file) {
            let failed = |why: String| format!("{}: {why}", patch.path.display());
            let part = diffy::Patch::from_str(&part).map_err(|error| failed(error.to_string()))?;
            let name = part.modified().unwrap_or_default().trim_start_matches("b/").to_owned();
            let path = PathBuf::from(&name);
            let text = match texts.remove(&path) {
                Some(text) => text,
                None => files::read(&root().join(&path))?,
            };
            let text = diffy::apply(&text, &part)
                .map_err(|error| failed(format!("does not fit {name} any more: {error}")))?;
            texts.insert(path, text);
        }
    }
    Ok(texts)
}

/// The part of a patch about one file, from its `---` line on.
fn one_file(part: &str) -> Option<String> {
    let from = part.find("--- a/")?;
    Some(part[from..].trim_end_matches("diff --git ").to_owned())
}

/// The program that runs seeds with this bug planted. For a patch or a mechanical change it is
/// built from a copy, otherwise it is this program.
pub fn program(bug: Option<&str>) -> Result<PathBuf, String> {
    program_with(bug.as_slice())
}

/// The program that can plant each of these bugs. They are either all mechanical changes, or none
/// is.
pub(super) fn program_with(bugs: &[&str]) -> Result<PathBuf, String> {
    static WITH_PATCHES: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    for bug in bugs {
        if is_patch(bug)? {
            if changes::is_label(bug) {
                return program_with_changes(bugs);
            }
            return WITH_PATCHES.get_or_init(|| build(PLANTED_COPY, &patched()?)).clone();
        }
    }
    own_program()
}

/// Builds the copy with these mechanical changes. If the last copy had them all, its other changes
/// stay too, so that repeating one change of a draw compiles nothing.
fn program_with_changes(labels: &[&str]) -> Result<PathBuf, String> {
    /// The labels of the copy that this process has built last, and its program.
    static BUILT: Mutex<Option<(String, PathBuf)>> = Mutex::new(None);
    let has_all = |list: &str| {
        let listed = BTreeSet::from_iter(list.lines());
        labels.iter().all(|label| listed.contains(label))
    };
    let mut built = BUILT.lock();
    if let Some((_, program)) = built.as_ref().filter(|(list, _)| has_all(list)) {
        return Ok(program.clone());
    }
    let file = root().join(CHANGED_COPY).join("labels.txt");
    let last = files::read_if_there(&file)?.filter(|list| has_all(list));
    let list = last.unwrap_or_else(|| labels.join("\n"));
    let wanted = BTreeSet::from_iter(list.lines());
    let program = build(CHANGED_COPY, &sources::changed(|label| wanted.contains(label))?)?;
    files::write(&file, &list)?;
    *built = Some((list, program.clone()));
    Ok(program)
}

fn own_program() -> Result<PathBuf, String> {
    std::env::current_exe().map_err(|error| format!("own executable: {error}"))
}

/// If the bug is a patch, replaces this process with the patched program, run with the same
/// arguments. Otherwise returns, because this program can plant the bug itself.
pub fn go_on(bug: Option<&str>) -> Result<(), String> {
    let Some(bug) = bug else { return Ok(()) };
    if !is_patch(bug)? {
        return Ok(());
    }
    let program = program(Some(bug))?;
    let error = Command::new(&program).args(std::env::args_os().skip(1)).exec();
    Err(format!("{}: {error}", program.display()))
}

/// Brings the copy in `place` up to date, with these texts instead of their files, and builds the
/// simulator from it. The profile is `release` if this program is a release, and otherwise `test`,
/// because hunts are bound by the processor.
fn build(place: &str, texts: &BTreeMap<PathBuf, String>) -> Result<PathBuf, String> {
    let copy = root().join(place).join("sources");
    let mut sources = vec![PathBuf::from("Cargo.toml"), PathBuf::from("Cargo.lock")];
    for dir in COPIED {
        sources.extend(files::below(root(), Path::new(dir))?);
    }
    sources.retain(|path| !path.starts_with(PLANTED));
    for path in &sources {
        match texts.get(path) {
            Some(text) => files::write_if_changed(&copy.join(path), text.as_bytes())?,
            None => files::write_if_changed(&copy.join(path), &files::bytes(&root().join(path))?)?,
        }
    }
    let release = own_program()?.components().any(|part| part.as_os_str() == "release");
    let (profile, dir) = if release { ("release", "release") } else { ("test", "debug") };
    let target = root().join(place).join("build");
    eprintln!("building the simulator from the changed sources in {place}");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args([
        "build",
        "--quiet",
        "--features",
        "sim",
        "--bin",
        "mooseng-sim",
        "--profile",
        profile,
    ]);
    cargo.current_dir(&copy).env("CARGO_TARGET_DIR", &target);
    cargo.env("MOOSENG_SOURCE_COMMIT", super::commit::get());
    let done = cargo.status().map_err(|error| format!("cargo does not start: {error}"))?;
    if !done.success() {
        return Err(format!("the changed sources in {place} do not build: {done}"));
    }
    Ok(target.join(dir).join("mooseng-sim"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_patch_fits_the_sources_and_is_switched_by_its_label() {
        let texts = patched().expect("patches that apply");
        for patch in patches().expect("patches") {
            for label in patch.labels.split('-') {
                let switch = format!("planted!({label})");
                assert!(
                    texts.values().any(|text| text.contains(&switch)),
                    "no patched file contains {switch}"
                );
            }
        }
    }
}
