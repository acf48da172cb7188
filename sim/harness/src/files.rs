//! Files of the harness on the real disk: states of sweeps, recipes, timelines.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the harness lives in the real world: it keeps what it found in real files"
)]

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Writes a file whole or not at all.
pub fn write(path: &Path, text: &str) -> Result<(), String> {
    let new = path.with_extension("new");
    let written = (|| {
        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            fs::create_dir_all(dir)?;
        }
        let mut file = fs::File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    })();
    written.map_err(|error| format!("{}: {error}", path.display()))
}

/// Reads a file.
pub fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Reads a file that may not be there.
pub fn read_if_there(path: &Path) -> Result<Option<String>, String> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

/// The files of a directory, sorted.
pub fn list(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let entries =
        fs::read_dir(dir).and_then(|found| found.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = entries.map_err(|error| format!("{}: {error}", dir.display()))?;
    paths.sort();
    Ok(paths)
}

/// All files below the directory `dir` of `root`, by path relative to `root`. Leaves out cargo's
/// `target` directories.
pub fn below(root: &Path, dir: &Path) -> Result<Vec<PathBuf>, String> {
    let mut found = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for path in list(&root.join(&dir))? {
            let relative = path.strip_prefix(root).expect("below the root").to_owned();
            if !path.is_dir() {
                found.push(relative);
            } else if !path.ends_with("target") {
                dirs.push(relative);
            }
        }
    }
    Ok(found)
}

/// Reads a file of any content.
pub fn bytes(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Writes a file unless it holds these bytes already. Cargo would build everything again that
/// depends on a file with a new modification time.
pub fn write_if_changed(path: &Path, bytes: &[u8]) -> Result<(), String> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    let dir = path.parent().expect("a file is in a directory");
    let written = fs::create_dir_all(dir).and_then(|()| fs::write(path, bytes));
    written.map_err(|error| format!("{}: {error}", path.display()))
}

/// Identifies this program's build. Results of one build do not hold for another.
pub fn build() -> Result<String, String> {
    let read = std::env::current_exe().and_then(fs::read);
    let bytes = read.map_err(|error| format!("own executable: {error}"))?;
    Ok(format!("{:08x}-{}", mooseng_core::checksum::crc32c(&bytes), bytes.len()))
}
