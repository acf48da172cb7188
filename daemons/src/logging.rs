//! Log lines on standard error or in a file, as text or JSON.

use crate::config::{Log, LogFormat};
use crate::fail::Fail;
use std::fmt::Display;
use std::fs::OpenOptions;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt};

/// MooseNG logs from level info on, other crates only errors. fuser logs nothing: it would log an error whenever the
/// kernel no longer waits for an answer, for example after a signal. It returns the errors that end a mount.
/// openraft's replication would log one for each append to a far master.
const DEFAULT_LEVEL: &str =
    "info,openraft=error,openraft::replication=off,fuser=off,h2=error,tonic=error";

/// Starts logging for the whole process; a second call changes nothing.
pub fn start(log: &Log) -> Result<(), Fail> {
    let wrong =
        |level: &str, why: &dyn Display| Fail::usage(format!("[log] level `{level}`: {why}"));
    let level = match log.level.as_deref() {
        Some(level) if !level.contains(['=', ',']) => {
            // A level without targets changes that of MooseNG, not that of other crates.
            let level: LevelFilter = level.parse().map_err(|e| wrong(level, &e))?;
            DEFAULT_LEVEL.replacen("info", &level.to_string(), 1)
        }
        // If a target is listed twice, its later level counts.
        Some(level) => format!("{DEFAULT_LEVEL},{level}"),
        None => DEFAULT_LEVEL.to_owned(),
    };
    let given = log.level.as_deref().unwrap_or_default();
    let targets: Targets = level.parse().map_err(|e| wrong(given, &e))?;
    let writer = match &log.file {
        None => BoxMakeWriter::new(std::io::stderr),
        Some(path) => {
            let file = OpenOptions::new().append(true).create(true).open(path);
            let file =
                file.map_err(|e| Fail::usage(format!("[log] file {}: {e}", path.display())))?;
            #[expect(
                clippy::disallowed_types,
                reason = "tracing writes to a file behind std's lock only"
            )]
            BoxMakeWriter::new(std::sync::Mutex::new(file))
        }
    };
    let layer = fmt::layer().with_writer(writer).with_ansi(false);
    let layer = match log.format {
        LogFormat::Text => layer.boxed(),
        LogFormat::Json => layer.json().boxed(),
    };
    let _ = tracing_subscriber::registry().with(layer.with_filter(targets)).try_init();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_level_is_refused() {
        let log = Log { level: Some("loud".into()), ..Log::default() };
        assert_eq!(start(&log).unwrap_err().code(), 2);
    }
}
