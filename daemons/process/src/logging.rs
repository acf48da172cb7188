//! Log lines on standard error, in a file or in the system's log, as text or JSON.

mod moved;

use crate::config::{Log, LogFormat};
use crate::fail::Fail;
use mooseng_core::seam::Mutex;
use moved::{SINCE_0_4_0, SINCE_0_5_0, former_path};
use rustix::fs::Stat;
use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::OnceLock;
use tracing::subscriber::Interest;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

/// MooseNG logs from level info on, other crates only errors. fuser logs nothing: it would log an
/// error whenever the kernel no longer waits for an answer, for example after a signal. It returns
/// the errors that end a mount. openraft would log one for each failed Raft snapshot and each
/// membership change that must wait, and s3s for each missing key.
const DEFAULT_LEVEL: &str = "info,openraft=error,openraft::replication=off,openraft::raft::api=off,\
    fuser=off,s3s=off,h2=error,tonic=error";
/// The socket of syslog, which the journal serves too.
const SYSLOG: &str = "/dev/log";

/// Where lines go.
struct Sink {
    file: Option<File>,
    /// Takes the lines if there is no file. Without it they go to standard error.
    syslog: Option<UnixDatagram>,
}

static SINK: Mutex<Sink> = Mutex::new(Sink { file: None, syslog: None });
/// Changes the level. Also the directory in which the program has started, from which a relative
/// file is found.
static STARTED: OnceLock<(reload::Handle<Levels, Registry>, PathBuf)> = OnceLock::new();

/// Starts logging for the whole process. A second call opens the file anew and sets the level; the
/// format stays.
pub fn start(log: &Log) -> Result<(), Fail> {
    let levels = levels(log)?;
    let open = |path: &PathBuf| {
        let found = STARTED.get().map_or(path.clone(), |(_, dir)| dir.join(path));
        let file = OpenOptions::new().append(true).create(true).open(found);
        file.map_err(|e| Fail::usage(format!("[log] file {}: {e}", path.display())))
    };
    SINK.lock().file = log.file.as_ref().map(open).transpose()?;
    if let Some((level, _)) = STARTED.get() {
        return level.reload(levels).map_err(Fail::new);
    }
    let (filter, level) = reload::Layer::new(levels);
    let layer = fmt::layer().with_writer(Lines).with_ansi(false);
    let layer = match log.format {
        LogFormat::Text => layer.with_timer(Time { is_journal: is_journal() }).boxed(),
        LogFormat::Json => layer.json().boxed(),
    };
    let _ = STARTED.set((level, std::env::current_dir().unwrap_or_default()));
    let _ = tracing_subscriber::registry().with(filter).with(layer).try_init();
    Ok(())
}

/// Sends later lines to the system's log instead of standard error.
pub fn use_syslog() {
    // A log daemon that hangs must not stop a mount.
    let socket = UnixDatagram::unbound().and_then(|it| it.set_nonblocking(true).map(|()| it));
    SINK.lock().syslog = socket.ok();
}

fn levels(log: &Log) -> Result<Levels, Fail> {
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
    level.parse().map(Levels).map_err(|e| wrong(log.level.as_deref().unwrap_or_default(), &e))
}

/// The level of each target. A setting may name a module as its lines do, such as `mooseng_raft`,
/// or by its path in an earlier release, such as `mooseng::raft`.
struct Levels(Targets);

impl Levels {
    fn allow(&self, target: &str, level: &Level) -> bool {
        let in_0_5_0 = former_path(SINCE_0_5_0, target);
        let in_0_4_0 = former_path(SINCE_0_4_0, &in_0_5_0);

        // A prefix that several releases share, such as `mooseng`, counts for the path of 0.5.0.
        let distance = |path: &str| {
            let prefixes = self.0.iter().map(|(prefix, _)| prefix);
            prefixes
                .filter(|prefix| path == in_0_5_0 || !in_0_5_0.starts_with(prefix))
                .filter_map(|prefix| modules_below(prefix, path))
                .min()
                .unwrap_or(usize::MAX)
        };

        // The most specific directive decides, in whichever release's spelling it is written. The
        // path of 0.5.0 loses a tie, because its directive may be such a shared prefix.
        let paths = [target, &in_0_4_0, &in_0_5_0];
        let closest = paths.into_iter().min_by_key(|path| (distance(path), *path == in_0_5_0));
        self.0.would_enable(closest.unwrap_or(target), level)
    }
}

/// The number of names in `path` that `prefix` does not spell out; `None` if it is no prefix.
fn modules_below(prefix: &str, path: &str) -> Option<usize> {
    let rest = path.strip_prefix(prefix)?;
    Some(rest.split("::").filter(|name| !name.is_empty()).count())
}

impl Layer<Registry> for Levels {
    fn register_callsite(&self, about: &'static Metadata<'static>) -> Interest {
        if self.allow(about.target(), about.level()) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, about: &Metadata<'_>, _: Context<'_, Registry>) -> bool {
        self.allow(about.target(), about.level())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Layer::<Registry>::max_level_hint(&self.0)
    }
}

/// Whether standard error leads to the journal. A program may have inherited the variable without
/// the stream.
fn is_journal() -> bool {
    let named = |stream: Stat| format!("{}:{}", stream.st_dev, stream.st_ino);
    let own = rustix::fs::fstat(io::stderr()).ok().map(named);
    own.is_some() && own == std::env::var("JOURNAL_STREAM").ok()
}

/// Writes the time of a line, unless syslog or the journal add it themselves.
struct Time {
    is_journal: bool,
}

impl FormatTime for Time {
    fn format_time(&self, to: &mut fmt::format::Writer<'_>) -> std::fmt::Result {
        let is_added = matches!(&*SINK.lock(), Sink { file: None, syslog } if syslog.is_some() || self.is_journal);
        if is_added { Ok(()) } else { SystemTime.format_time(to) }
    }
}

struct Lines;

/// Writes one line of this level.
struct Line(Level);

impl fmt::MakeWriter<'_> for Lines {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line(Level::INFO)
    }

    fn make_writer_for(&self, about: &Metadata<'_>) -> Line {
        Line(*about.level())
    }
}

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match &mut *SINK.lock() {
            Sink { file: Some(file), .. } => file.write_all(line)?,
            Sink { syslog: Some(socket), .. } => {
                // The facility `daemon`, with the severity of the level.
                let priority = match self.0 {
                    Level::ERROR => 27,
                    Level::WARN => 28,
                    Level::INFO => 30,
                    _ => 31,
                };
                let head = format!("<{priority}>mooseng-mount[{}]: ", std::process::id());
                _ = socket.send_to(&[head.as_bytes(), line.trim_ascii_end()].concat(), SYSLOG);
            }
            _ => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn debugs(setting: &str, target: &str) -> bool {
        let log = Log { level: Some(setting.into()), ..Log::default() };
        levels(&log).unwrap().allow(target, &Level::DEBUG)
    }

    #[test]
    fn a_wrong_level_is_refused() {
        let log = Log { level: Some("loud".into()), ..Log::default() };
        assert_eq!(start(&log).unwrap_err().code(), 2);
    }

    #[test]
    fn the_targets_of_version_0_4_0_keep_their_effect() {
        assert!(debugs("mooseng::raft=debug", "mooseng_raft::log"));
        assert!(debugs("mooseng_raft=debug", "mooseng_raft::log"));
        assert!(debugs("mooseng=debug", "mooseng_raft::log"));
        assert!(debugs("mooseng::seam=debug", "mooseng_core::seam::real"));
        assert!(debugs("mooseng::client=debug", "mooseng_chunks::replicas"));
        assert!(!debugs("mooseng::client=debug", "mooseng_chunkserver::link"));
        assert!(!debugs("mooseng::raft=debug", "mooseng_master"));
        assert!(!debugs("mooseng=debug,mooseng::wire=warn", "mooseng_wire::pool"));
    }

    #[test]
    fn a_moved_module_answers_to_the_paths_of_all_releases() {
        let target = "mooseng_master::admin::invitations";
        assert!(debugs("mooseng_master::admin::invitations=debug", target));
        assert!(debugs("mooseng_master::admin::admission=debug", target));
        assert!(debugs("mooseng::master::admin::admission=debug", target));
        assert!(debugs("mooseng_master=debug", target));
        assert!(!debugs("mooseng_master=debug,mooseng_master::admin::admission=warn", target));
        assert!(!debugs("mooseng_master::admin::volumes=debug", target));
    }

    #[test]
    fn the_targets_of_the_undivided_daemons_crate_keep_their_effect() {
        for name in ["admin", "bench", "csi", "daemons", "mount", "process", "s3"] {
            assert!(debugs("mooseng_daemons=debug", &format!("mooseng_{name}")), "{name}");
        }
        assert!(debugs("mooseng_daemons::s3=debug", "mooseng_s3::front"));
        assert!(debugs("mooseng_daemons::api=debug", "mooseng_admin::channel"));
        assert!(debugs("mooseng_daemons::signals=debug", "mooseng_process::signals"));
        assert!(debugs("mooseng_daemons::nodes=debug", "mooseng_process::exposure"));
        assert!(debugs("mooseng_daemons=warn,mooseng_s3=debug", "mooseng_s3::front"));
        assert!(!debugs("mooseng_daemons::s3=debug", "mooseng_mount"));
        assert!(!debugs("mooseng_daemons=debug", "mooseng_admission"));
        assert!(!debugs("mooseng=debug,mooseng_daemons::s3=warn", "mooseng_s3"));
    }

    #[test]
    fn the_most_specific_target_decides_among_the_spellings_of_several_releases() {
        let answers = "mooseng_s3::answers";
        assert!(debugs("mooseng_s3=warn,mooseng_daemons::s3::answers=debug", answers));
        assert!(debugs("mooseng_daemons::s3=warn,mooseng_s3::answers=debug", answers));
        assert!(debugs("mooseng=warn,mooseng_daemons=debug", answers));
        assert!(debugs("mooseng::raft=warn,mooseng_raft::log=debug", "mooseng_raft::log"));
        assert!(debugs("mooseng=warn,mooseng::client=debug", "mooseng_chunks::replicas"));
    }
}
