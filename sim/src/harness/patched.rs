//! Planted bugs that need code of their own are patches in `sim/planted`. Mechanical changes
//! ([`super::changes`]) are patches in `sim/changes`. All of them are applied to one copy of the
//! sources, and each is off until its label is planted. The program built from that copy runs seeds
//! with such bugs and changes.

use super::files;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The directory of the planted bugs, relative to the root of the sources.
const PLANTED: &str = "sim/planted";
/// The directory of the mechanical changes, relative to the root of the sources.
const CHANGES: &str = "sim/changes";
/// The directory of the patched copy and its build, relative to the root of the sources.
const COPY: &str = "target/planted";
/// Directories at the root that cargo needs to build the simulator.
const COPIED: [&str; 8] =
    [".cargo", "daemons", "docs/examples", "fuse", "proptests", "proto", "sim", "src"];

/// The workspace from which this program was built.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace is above this crate")
}

/// A patch file.
struct PatchFile {
    path: PathBuf,
    /// The labels in its name, with `-` between them.
    labels: String,
    text: String,
}

/// The patch files of a directory, in the order of their names.
fn patches_in(dir: &str) -> Result<Vec<PatchFile>, String> {
    let mut found = Vec::new();
    let dir = root().join(dir);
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
    let read = || Ok(patches_in(PLANTED)?.into_iter().chain(patches_in(CHANGES)?).collect());
    ALL.get_or_init(read).as_deref().map_err(String::clone)
}

/// Identifies the texts of all patches. Results with other patches do not hold for these.
pub fn identity() -> Result<String, String> {
    let texts: Vec<&str> = patches()?.iter().map(|patch| &*patch.text).collect();
    Ok(format!("{:08x}", mooseng_core::checksum::crc32c(texts.concat().as_bytes())))
}

/// A mechanical change of the sources.
#[derive(Clone, Debug)]
pub struct Change {
    /// Its label, for instance C07.
    pub label: String,
    /// The source file that it changes.
    pub file: String,
    /// What the changed code does wrong, from the first line of the patch file.
    pub about: String,
    /// Why the change is no fault, from a line of the patch file that begins with `# no fault: `.
    /// `None` for a real fault.
    pub harmless: Option<String>,
}

/// The mechanical changes, in the order of their labels.
pub fn changes() -> Result<Vec<Change>, String> {
    let change = |patch: PatchFile| {
        let after = |start: &str| patch.text.lines().find_map(|line| line.strip_prefix(start));
        let [file, about] =
            ["--- a/", "# "].map(|start| after(start).unwrap_or_default().to_owned());
        let harmless = after("# no fault: ").map(str::to_owned);
        Change { label: patch.labels, file, about, harmless }
    };
    let mut changes: Vec<Change> = patches_in(CHANGES)?.into_iter().map(change).collect();
    // By their names, C100 would come before C11.
    changes.sort_by_key(|change| change.label.len());
    Ok(changes)
}

/// Whether the bug is a patch, and not a `guard!` in the sources that this program was built from.
pub fn is_patch(bug: &str) -> Result<bool, String> {
    Ok(patches()?.iter().any(|patch| patch.labels.split('-').any(|label| label == bug)))
}

/// Whether this program was built with the patches. It cannot list them then.
pub fn is_patched() -> bool {
    root().parent().is_some_and(|dir| dir.ends_with(COPY))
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

/// The program that runs seeds with this bug planted. For a patch it is built from the patched
/// copy, otherwise it is this program.
pub fn program(bug: Option<&str>) -> Result<PathBuf, String> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    match bug {
        Some(bug) if is_patch(bug)? => BUILT.get_or_init(build).clone(),
        _ => std::env::current_exe().map_err(|error| format!("own executable: {error}")),
    }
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

/// Brings the copy up to date and builds the simulator from it, in the profile of this program.
fn build() -> Result<PathBuf, String> {
    let copy = root().join(COPY).join("sources");
    let texts = patched()?;
    let mut sources = vec![PathBuf::from("Cargo.toml"), PathBuf::from("Cargo.lock")];
    for dir in COPIED {
        sources.extend(files::below(root(), Path::new(dir))?);
    }
    sources.retain(|path| !path.starts_with(PLANTED) && !path.starts_with(CHANGES));
    for path in &sources {
        match texts.get(path) {
            Some(text) => files::write_if_changed(&copy.join(path), text.as_bytes())?,
            None => files::write_if_changed(&copy.join(path), &files::bytes(&root().join(path))?)?,
        }
    }
    let own = std::env::current_exe().map_err(|error| format!("own executable: {error}"))?;
    let release = own.components().any(|part| part.as_os_str() == "release");
    let (profile, dir) = if release { ("release", "release") } else { ("test", "debug") };
    let target = root().join(COPY).join("build");
    eprintln!("building the simulator with the patches of {PLANTED} and {CHANGES}");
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
    let done = cargo.status().map_err(|error| format!("cargo does not start: {error}"))?;
    if !done.success() {
        return Err(format!("the sources with all patches do not build: {done}"));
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

    #[test]
    fn every_change_says_what_it_does() {
        for change in changes().expect("patches") {
            assert!(change.file.starts_with("src/") && !change.about.is_empty(), "{change:?}");
        }
    }
}
