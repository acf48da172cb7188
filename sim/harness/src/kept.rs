//! The finished pieces of a long task, kept in a file, so that the next start continues from there.

use super::files;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The finished pieces. They hold only for one build and for the same settings; otherwise the task
/// begins again.
#[derive(Debug, Serialize, Deserialize)]
pub struct Kept<T> {
    build: String,
    settings: String,
    done: Vec<T>,
    #[serde(skip)]
    path: Option<PathBuf>,
}

/// The build and the settings that a file of finished pieces belongs to.
#[derive(Deserialize)]
struct Header {
    build: String,
    settings: String,
}

impl<T: Serialize + DeserializeOwned> Kept<T> {
    /// Loads the file; without one, nothing is finished. `settings` describes the settings that the
    /// pieces depend on.
    pub fn load(path: Option<&Path>, settings: &str) -> Result<Kept<T>, String> {
        let build = files::build()?;
        let settings = settings.to_owned();
        let fresh = Kept { build, settings, done: vec![], path: path.map(Path::to_owned) };
        let Some(path) = path else { return Ok(fresh) };
        let Some(text) = files::read_if_there(path)? else { return Ok(fresh) };
        let wrong = |error: serde_json::Error| format!("{}: {error}", path.display());
        // Reads the header first, because the pieces of another build may have other fields.
        let header: Header = serde_json::from_str(&text).map_err(wrong)?;
        if (&header.build, &header.settings) != (&fresh.build, &fresh.settings) {
            return Ok(fresh);
        }
        let found: Kept<T> = serde_json::from_str(&text).map_err(wrong)?;
        Ok(Kept { path: fresh.path, ..found })
    }

    /// All finished pieces.
    pub fn done(&self) -> &[T] {
        &self.done
    }

    /// Adds a finished piece and writes the file.
    pub fn push(&mut self, piece: T) -> Result<(), String> {
        self.done.push(piece);
        let Some(path) = &self.path else { return Ok(()) };
        files::write(path, &serde_json::to_string(self).expect("finished pieces print"))
    }
}
