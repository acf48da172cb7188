//! SIGTERM and SIGINT ask a program to end cleanly, and SIGHUP to reopen its log. A daemon tells
//! systemd when it serves.

use crate::config::{Config, Log};
use crate::fail::Fail;
use crate::logging;
use mooseng_admission::Survivor;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGTERM and SIGINT. While the program is ending, more of them have no effect; only
/// SIGKILL ends it at once.
pub struct Stop {
    term: Signal,
    int: Signal,
}

impl Stop {
    /// Catches the signals, so that they do not kill the process. Needs a tokio runtime.
    pub fn catch() -> Result<Stop, Fail> {
        Ok(Stop { term: catch(SignalKind::terminate())?, int: catch(SignalKind::interrupt())? })
    }

    /// Waits for one of the two signals, and returns its name.
    pub async fn wait(&mut self) -> &'static str {
        let name = tokio::select! {
            biased;
            _ = self.term.recv() => "SIGTERM",
            _ = self.int.recv() => "SIGINT",
        };
        crate::panics::note_stop();
        name
    }
}

/// From now on SIGHUP reads this configuration again, and applies its `[log]`. `log` is the one in
/// force. Needs a tokio runtime.
pub fn reopen_log_at_hangup(file: Option<&Path>, mut log: Log) -> Result<(), Fail> {
    let mut hangups = catch(SignalKind::hangup())?;
    let file = file.map(absolute);
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            let apply = |config: Config| logging::start(&config.log).map(|()| log = config.log);
            match Config::load(file.as_deref()).and_then(apply) {
                Ok(()) => tracing::info!("SIGHUP received: reopened the log"),
                Err(fail) => {
                    // logrotate has moved the file away all the same.
                    _ = logging::start(&log);
                    tracing::error!(
                        "SIGHUP received, but the log settings were not reloaded: {fail}"
                    );
                }
            }
        }
    });
    Ok(())
}

/// From now on SIGHUP also applies the setting `survivor`. A mount can so follow a restored master
/// without a restart, which would discard its unsaved files. Needs a tokio runtime.
pub fn reload_survivor_at_hangup(file: Option<&Path>, survivor: Survivor) -> Result<(), Fail> {
    let mut hangups = catch(SignalKind::hangup())?;
    let file = file.map(absolute);
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            // The task of the log reports a configuration that cannot be read.
            _ = Config::load(file.as_deref()).map(|config| survivor.set(&config.cluster.survivor));
        }
    });
    Ok(())
}

/// A mount leaves its working directory later.
fn absolute(file: &Path) -> PathBuf {
    std::path::absolute(file).unwrap_or(file.to_owned())
}

fn catch(kind: SignalKind) -> Result<Signal, Fail> {
    signal(kind).map_err(|e| Fail::new(format!("cannot install signal handlers: {e}")))
}

/// Tells systemd that the daemon serves, if a unit of `Type=notify` has started it.
pub fn notify_ready() {
    let Some(place) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let address = match place.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&place),
    };
    let sent = address.and_then(|to| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &to));
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot notify systemd that the daemon started");
    }
}
