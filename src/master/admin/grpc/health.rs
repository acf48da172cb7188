//! The standard health service of gRPC, for probes and load balancers. A master is SERVING while a
//! read through it is answered, by itself or by the leader.

use super::Service;
use crate::admin::Admin;
use futures_util::stream::{Stream, unfold};
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_core::seam::{self, Mono};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tonic::server::NamedService;
use tonic::{Request, Response, Status};

/// The generated types.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::disallowed_types)]
pub(super) mod v1 {
    include!("../generated/health.rs");
}

use v1::health_check_response::ServingStatus;
use v1::{HealthCheckRequest, HealthCheckResponse};

/// Deadline of the read. It is below one second, because probes usually wait that long for an
/// answer.
const DEADLINE: Duration = Duration::from_millis(800);
/// For how long the result of a read answers further probes, so that many probes cost the masters
/// only one read.
const FRESH: Duration = Duration::from_millis(500);
/// Pause between two checks for the clients of `Watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// The service of one master.
#[derive(Clone)]
pub(super) struct Health {
    admin: Admin,
    /// When the last read ended, and whether it was answered. This stays locked during a read, so
    /// that further probes wait for the same result.
    last: Arc<Mutex<Option<(Mono, bool)>>>,
    stopped: watch::Receiver<bool>,
}

impl Health {
    pub(super) fn new(admin: Admin, stopped: watch::Receiver<bool>) -> Health {
        Health { admin, last: Arc::default(), stopped }
    }

    async fn status(&self) -> ServingStatus {
        let mut last = self.last.lock().await;
        let serving = match *last {
            Some((when, serving)) if seam::now().since(when) < FRESH => serving,
            _ => {
                let read = self.admin.call(Call::ListClasses(pb::ListClassesRequest {}));
                let serving = matches!(tokio::time::timeout(DEADLINE, read).await, Ok(Ok(_)));
                *last = Some((seam::now(), serving));
                serving
            }
        };
        if serving { ServingStatus::Serving } else { ServingStatus::NotServing }
    }

    /// Waits for a status other than `seen`; `None` when this server stops.
    async fn next(&self, seen: Option<ServingStatus>) -> Option<ServingStatus> {
        let mut stopped = self.stopped.clone();
        let change = async {
            loop {
                let now = self.status().await;
                if Some(now) != seen {
                    return now;
                }
                tokio::time::sleep(WATCH_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => None,
            now = change => Some(now),
        }
    }
}

/// Whether a client may ask for the health of this service. The empty name stands for the whole
/// server.
fn is_known(service: &str) -> bool {
    service.is_empty() || service == Service::<Admin>::NAME
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl v1::health_server::Health for Health {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        if !is_known(&service) {
            return Err(Status::not_found(format!("unknown service {service:?}")));
        }
        Ok(Response::new(response(self.status().await)))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let known = is_known(&request.into_inner().service);
        let changes = unfold((self.clone(), None), move |(mut health, seen)| async move {
            let now = match (known, seen) {
                (true, _) => health.next(seen).await?,
                (false, None) => ServingStatus::ServiceUnknown,
                // No service is added while a server runs, so this status never changes.
                (false, Some(_)) => {
                    let _ = health.stopped.wait_for(|stop| *stop).await;
                    return None;
                }
            };
            Some((Ok(response(now)), (health, Some(now))))
        });
        Ok(Response::new(Box::pin(changes)))
    }
}

#[cfg(test)]
mod tests;
