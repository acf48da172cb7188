//! Keeps the kernel's connection of each mount open, so that another process can serve the pods
//! after a crash (invariant J3). This runs in `csi node`, because the kernel may kill all processes
//! of the mounts' container together.

use super::staged::{Shelf, line_of};
use mooseng_core::seam::Mutex;
use mooseng_fuse::mountinfo;
use mooseng_mount::socket::{self, Greeted};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

const LOOKED_EVERY: Duration = Duration::from_millis(500);

/// The connection of one mount, once its process has greeted.
type Kept = Arc<Mutex<Option<Greeted>>>;

pub struct Keeper {
    pub shelf: Shelf,
    /// The paths on which a call of the kubelet works.
    pub busy: Mutex<BTreeSet<String>>,
    /// By the exports of the mounts.
    kept: Mutex<BTreeMap<String, Kept>>,
}

impl Keeper {
    pub fn start(shelf: Shelf) -> Arc<Keeper> {
        let keeper = Arc::new(Keeper { shelf, busy: Mutex::default(), kept: Mutex::default() });
        let own = keeper.clone();
        std::thread::spawn(move || {
            loop {
                own.look();
                std::thread::sleep(LOOKED_EVERY);
            }
        });
        keeper
    }

    /// Must be called for a new mount, before a pod gets it.
    pub fn keep(&self, export: &str, device: &str) -> io::Result<()> {
        let (greeted, _) = Greeted::by(device)?;
        self.kept.lock().insert(export.to_owned(), Arc::new(Mutex::new(Some(greeted))));
        Ok(())
    }

    fn look(self: &Arc<Keeper>) {
        let mut all = self.kept.lock();
        let Ok(table) = mountinfo::read() else { return };
        let mut before = std::mem::take(&mut *all);
        for record in self.shelf.all() {
            let Some(device) = line_of(&record, &table).map(|it| it.device.clone()) else {
                continue;
            };
            let kept = before.remove(&record.export).unwrap_or_default();
            let keeper = self.clone();
            let is_due = kept
                .try_lock()
                .is_some_and(|it| it.is_none() || !self.shelf.has_process(&record.export));
            all.insert(record.export.clone(), kept.clone());
            if is_due {
                std::thread::spawn(move || {
                    kept.try_lock().map(|mut it| keeper.mend(&record.export, &device, &mut it))
                });
            }
        }
    }

    fn mend(&self, export: &str, device: &str, kept: &mut Option<Greeted>) {
        let Some(greeted) = kept else {
            return *kept = Greeted::by(device).ok().map(|(greeted, _)| greeted);
        };
        if socket::path(device).and_then(UnixStream::connect).is_err()
            && !self.shelf.has_process(export)
        {
            greeted.greeting.crashes += 1;
            match self.shelf.start(export, Some(greeted)) {
                Ok(()) => tracing::warn!(
                    export,
                    "a mount crashed and was restarted; files that were open return EIO"
                ),
                Err(error) => {
                    tracing::error!(
                        export,
                        %error,
                        "a mount crashed and could not be restarted; its pods wait for the next \
                         attempt"
                    );
                    std::thread::sleep(LOOKED_EVERY * 2);
                }
            }
        }
    }
}
