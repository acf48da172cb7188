//! Orderly shutdowns: a daemon is asked to stop, and decides by itself when it does.

use mooseng_wire::Departure;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::watch;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Asked,
    Stopped,
}

/// The power buttons of all servers. Clones share their state.
#[derive(Clone, Default)]
pub struct PowerButtons {
    stages: watch::Sender<BTreeMap<String, Stage>>,
    was_any_pressed: Arc<AtomicBool>,
}

impl PowerButtons {
    /// Tells the daemon of a machine that its host is shutting down. Returns when the caller may kill it.
    pub async fn press(&self, name: &str) {
        self.was_any_pressed.store(true, Relaxed);
        self.stages.send_modify(|all| _ = all.insert(name.to_owned(), Stage::Asked));
        self.reaches(name, Stage::Stopped).await;
        self.stages.send_modify(|all| _ = all.remove(name));
    }

    /// Whether a daemon that starts now does so after a boot.
    pub(super) fn has_booted(&self) -> bool {
        self.was_any_pressed.load(Relaxed)
    }

    /// Runs in a daemon, and never returns.
    pub(super) async fn obey(&self, name: &str, departure: impl FnOnce() -> Departure) {
        self.reaches(name, Stage::Asked).await;
        departure().wait(|| true).await;
        self.stages.send_modify(|all| _ = all.insert(name.to_owned(), Stage::Stopped));
        std::future::pending().await
    }

    async fn reaches(&self, name: &str, stage: Stage) {
        _ = self.stages.subscribe().wait_for(|all| all.get(name) == Some(&stage)).await;
    }
}
