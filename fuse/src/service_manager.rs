//! Keeps systemd from waiting for the masters.
//!
//! Each `systemctl daemon-reload` calls stat(2) on all mount points of fstab. While that call waits,
//! systemd starts no unit, not even a master. After 90 s it gives up, and forgets the units of fstab.

use crate::callers;
use crate::shared::Shared;
use mooseng_client::kernel::{Cacheable, Call};
use mooseng_core::pb::Attr;
use mooseng_core::seam::Mutex;
use std::time::Duration;

/// How long systemd waits for the present attributes of the root.
const PATIENCE: Duration = Duration::from_secs(1);
/// The service manager and `systemd-fstab-generator`, as far as the kernel keeps their names.
const PROGRAMS: [&str; 2] = ["systemd", "systemd-fstab-g"];

/// The last known attributes of the mount's root. They outlast the client's cache.
pub(crate) struct LastRoot(Mutex<Option<Attr>>);

impl LastRoot {
    pub(crate) fn new(attr: Option<Attr>) -> LastRoot {
        LastRoot(Mutex::new(attr))
    }

    pub(crate) fn note(&self, attr: Attr) {
        *self.0.lock() = Some(attr);
    }
}

/// Returns old attributes of the root once systemd has waited long enough, and never for other callers.
/// The kernel must not cache them.
pub(crate) async fn old_root_attributes(shared: &Shared, call: Call) -> Cacheable {
    tokio::time::sleep(PATIENCE).await;

    let is_systemd = call.caller.user == 0
        && callers::program(call.caller.thread).is_some_and(|name| PROGRAMS.contains(&&*name));
    let known = shared.client.known_attr(call.ino).or(*shared.last_root.0.lock());
    match known.filter(|_| is_systemd) {
        Some(attr) => Cacheable::new(attr, Duration::ZERO),
        None => std::future::pending().await,
    }
}
