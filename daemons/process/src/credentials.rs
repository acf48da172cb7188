//! Tokens and credential files as the programs' flags name them.

use crate::config::{Config, address};
use crate::fail::Fail;
use mooseng_admission::{Admission, Shelf, waiting_line};
use mooseng_core::pb::{Credential, JoinToken, NodeRole};
use mooseng_core::trust::credential::{FILE, Ownership, Place};
use mooseng_core::trust::token::is_token;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for the disks that hold a daemon's credential.
const DISK_DEADLINE: Duration = Duration::from_secs(2);

/// The admission of a program that looks among its user's credentials, and otherwise prints its
/// code and waits.
pub fn admission(program: &'static str, survivor: &str) -> Admission {
    let announce = Arc::new(move |code: &str| eprintln!("{program}: {}", waiting_line(code)));
    Admission {
        shelf: Shelf::of_user(),
        announce,
        survivor: mooseng_admission::Survivor::new(survivor),
        ..Admission::default()
    }
}

/// Reads the words of `--join`: a token, addresses of masters, or both. Returns the daemon's
/// admission and all addresses. `masters` are those of `--masters`.
pub fn joining(
    program: &'static str,
    (words, masters): (&[String], &[String]),
    config: &Config,
) -> Result<(Admission, Vec<String>), Fail> {
    let (tokens, addresses): (Vec<&String>, Vec<&String>) =
        words.iter().partition(|word| is_token(word));
    let mistyped = || {
        Fail::usage(
            "the join token is incomplete or mistyped: copy the whole token that `mooseng token` \
             prints",
        )
    };
    let word = tokens.first().copied().or(config.cluster.token.as_ref());
    let token = word.map(|word| JoinToken::from_word(word).ok_or_else(mistyped)).transpose()?;
    let is_unattended = words.is_empty() && (token.is_some() || masters.is_empty());
    let mut masters = address::masters(&addresses)?;
    masters.extend(token.iter().flat_map(|token| token.masters.clone()));
    Ok((
        Admission { token, is_unattended, ..admission(program, &config.cluster.survivor) },
        masters,
    ))
}

/// The place for a new credential file. Symbolic links are followed.
pub fn place(path: &Path) -> Result<Place, Fail> {
    place_with(path, Ownership::Take)
}

fn place_with(path: &Path, ownership: Ownership) -> Result<Place, Fail> {
    let failed =
        |error| Fail::new(format!("{}: {error}; specify a credential file", path.display()));
    Place::at(path, ownership).map_err(failed)
}

/// Reads a credential file that must exist.
pub fn load(path: &Path) -> Result<(Place, Credential), Fail> {
    let place = place_with(path, Ownership::Keep)?;
    let missing = || {
        Fail::new(format!(
            "{}: no such credential file; create one with `mooseng export create`, or for \
             monitoring with `mooseng ca reader`",
            path.display()
        ))
    };
    let credential = place.load().map_err(Fail::new)?.ok_or_else(missing)?;
    Ok((place, credential))
}

/// The credential of the daemon with these data directories; `None` if it has not joined, or if this
/// user cannot read it. A disk that hangs is left out.
pub fn of_daemon(dirs: &[PathBuf]) -> Option<Credential> {
    let (found, copies) = std::sync::mpsc::channel();
    for file in dirs.iter().map(|dir| dir.join(FILE)) {
        let found = found.clone();
        std::thread::spawn(move || load(&file).map(|(_, credential)| _ = found.send(credential)));
    }
    drop(found);
    std::iter::from_fn(|| copies.recv_timeout(DISK_DEADLINE).ok()).max_by_key(Credential::rank)
}

/// Whether the source of a mount is meant as a credential file and not as addresses.
pub fn is_file(source: &str) -> bool {
    let looks_so = source.ends_with(".credential") || source.starts_with(['/', '.']);
    let is_text = |text: String| text.contains("-----BEGIN");
    let is_small =
        std::fs::metadata(source).is_ok_and(|file| file.is_file() && file.len() < 1 << 20);
    looks_so || (is_small && std::fs::read_to_string(source).map_or(true, is_text))
}

/// Leaves an administrator's credential where the programs of this user find it. Returns the file's
/// path.
pub fn leave(credential: &Credential) -> Result<String, Fail> {
    let place = shelf()?.place(credential);
    place.store(credential).map_err(|error| Fail::new(format!("{place}: {error}")))?;
    Ok(place.to_string())
}

/// This user's directory of credentials.
pub fn shelf() -> Result<Shelf, Fail> {
    Shelf::of_user()
        .ok_or_else(|| Fail::new("this user has no credentials directory: set MOOSENG_CREDENTIALS"))
}

/// The masters in the administrator's credential that was written last.
pub fn latest_masters() -> Option<Vec<String>> {
    let files = std::fs::read_dir(Shelf::path()?).ok()?.flatten();
    let own =
        files.filter(|file| file.file_name().to_string_lossy().ends_with(NodeRole::Tool.word()));
    let latest = own.max_by_key(|file| file.metadata().and_then(|about| about.modified()).ok())?;
    Some(load(&latest.path()).ok()?.1.roster().addresses())
}
