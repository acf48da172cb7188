//! The requests with which the dashboard's script reads the state of the cluster.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use mooseng_admin::{Locator, Masters};
use mooseng_process::fail::Fail;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;

/// Most events, volumes and files of each kind in a response.
const LISTED_MAX: usize = 500;
/// Marks the errors of the cluster, because a reverse proxy uses the same status code for its own.
const ERROR_HEADER: &str = "mooseng-error";

/// The connections to the masters.
pub(super) struct Api {
    masters: Masters,
    /// For lists that take long, so that they do not hold up the status.
    for_lists: Masters,
}

impl Api {
    pub(super) fn connect(locator: &Locator) -> Result<Api, Fail> {
        Ok(Api { masters: locator.connect()?, for_lists: locator.connect()? })
    }

    /// Fails unless a master responds and accepts the credential.
    pub(super) async fn try_masters(&self) -> Result<(), Fail> {
        self.masters.list_events().await.map(drop)
    }

    pub(super) fn router(self) -> Router {
        Router::new()
            .route("/state", get(state))
            .route("/samples", get(samples))
            .route("/samples/{server}", get(server_samples))
            .route("/volumes", get(volumes))
            .route("/at-risk", get(at_risk))
            .with_state(Arc::new(self))
    }
}

fn respond(found: Result<impl Serialize, Fail>) -> Response {
    match found
        .map(|value| serde_json::to_string(&value).expect("results hold only text and numbers"))
    {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(fail) => {
            (StatusCode::BAD_GATEWAY, [(ERROR_HEADER, "1")], fail.to_string()).into_response()
        }
    }
}

async fn state(State(api): State<Arc<Api>>) -> Response {
    let found = async {
        let status = api.masters.status().await?;
        let events = api.masters.list_events().await?;
        let events = &events[events.len().saturating_sub(LISTED_MAX)..];
        Ok(json!({
            "status": status,
            "mounts": status.mounts,
            "busiest": status.busiest,
            "regions": status.regions(),
            "events": events,
        }))
    };
    respond(found.await)
}

async fn samples(State(api): State<Arc<Api>>) -> Response {
    respond(api.for_lists.list_samples(None).await)
}

async fn server_samples(State(api): State<Arc<Api>>, Path(server): Path<u64>) -> Response {
    respond(api.for_lists.list_samples(Some(server)).await)
}

async fn volumes(State(api): State<Arc<Api>>) -> Response {
    let found = async {
        let volumes = api.for_lists.list_volumes().await?;
        let exports = api.for_lists.list_exports().await?;
        let classes = api.for_lists.list_classes().await?;
        let some = api.for_lists.first_volumes(LISTED_MAX).await?;
        Ok(
            json!({ "count": volumes.len(), "volumes": some, "exports": exports, "classes": classes }),
        )
    };
    respond(found.await)
}

async fn at_risk(State(api): State<Arc<Api>>) -> Response {
    respond(api.for_lists.at_risk(&[]).await.map(|mut files| {
        for paths in [&mut files.unreadable, &mut files.no_redundancy] {
            files.complete &= paths.len() <= LISTED_MAX;
            paths.truncate(LISTED_MAX);
        }
        files
    }))
}
