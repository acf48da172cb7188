//! The metrics of a gateway of S3.

use mooseng_core::latency::Latency;
use mooseng_core::limits::VERSION;
use mooseng_core::seam::{Mono, Mutex};
use mooseng_process::metric_list;
use mooseng_process::metrics::{Metric, Series, Value, by, one};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// What a gateway has done.
#[derive(Default)]
pub struct Counts {
    pub connections: AtomicU64,
    pub refused: AtomicU64,
    /// By operation and status.
    requests: Mutex<BTreeMap<(String, u16), Latency>>,
}

impl Counts {
    /// Counts a request that began at this time.
    pub(crate) fn answered(&self, operation: String, status: u16, began: Mono) {
        self.requests.lock().entry((operation, status)).or_default().ended(began);
    }

    fn requests(&self) -> Vec<Series> {
        let all = self.requests.lock();
        all.iter()
            .map(|((name, status), times)| {
                (vec![name.clone(), status.to_string()], Value::Times(times.histogram()))
            })
            .collect()
    }
}

/// All metrics of a gateway.
pub const METRICS: &[Metric<Arc<Counts>>] = metric_list! {
    Gauge s3_info [version] "Always 1." |_| vec![by(VERSION, 1)];
    Histogram s3_request_seconds [operation, status] "Time to the start of the response." |now| now.requests();
    Gauge s3_connections [] "Open connections." |now| one(now.connections.load(Relaxed));
    Counter s3_refused_connections [] "Connections refused because of the connection limit." |now| one(now.refused.load(Relaxed));
};
