//! `mooseng key`, and the flag `--key` of other commands.

use super::Common;
use mooseng_core::trust::sealing::Key;
use mooseng_process::fail::Fail;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// No more is read of a file that should have a key.
const FILE_BYTES_MAX: u64 = 4096;

/// `mooseng key`.
pub(super) fn create(common: &Common, path: &Path) -> Result<(), Fail> {
    write(path, &Key::draw())?;
    common.print(&serde_json::json!({ "file": path.to_string_lossy() }), &reminder(path));
    super::traps::warn_of_key_named_like_a_verb(path);
    Ok(())
}

/// Writes a key into a new file that only its owner can read.
pub(super) fn write(path: &Path, key: &Key) -> Result<(), Fail> {
    let write = || {
        let mut file =
            std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(key.text().as_bytes())?;
        file.sync_all()?;
        std::fs::File::open(std::path::absolute(path)?.with_file_name("."))?.sync_all()
    };
    write().map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            Fail::at(path, "the file already exists: choose a different name")
        }
        _ => Fail::at(path, format!("{error}; check the path and its permissions")),
    })
}

/// What the user must know of a new key.
pub(super) fn reminder(path: &Path) -> String {
    format!(
        "wrote a new encryption key to {}; keep a copy outside the cluster, because backups \
         encrypted with it cannot be read without it",
        path.display()
    )
}

/// The key in this file.
pub(crate) fn read(path: &Path) -> Result<Key, Fail> {
    let bad = |why: &dyn std::fmt::Display| {
        Fail::usage(format!(
            "{}: {why}; specify a key file created by `mooseng key`",
            path.display()
        ))
    };
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|it| it.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| bad(&error))?;
    // Windows may save text as UTF-16, in which each character of a key has a zero byte beside it.
    bytes.retain(|byte| (1..128).contains(byte));
    Key::parse(&String::from_utf8_lossy(&bytes)).ok_or_else(|| bad(&"not an encryption key"))
}
