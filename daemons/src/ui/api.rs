//! The requests with which the dashboard's script reads the state of the cluster.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use mooseng_admin::{Kept, Locator, Masters};
use mooseng_core::limits::Limits;
use mooseng_core::seam::Mutex;
use mooseng_process::fail::Fail;
use serde::Serialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Most events, volumes and files of each kind in a response.
const LISTED_MAX: usize = 500;
/// Carries the severity of an error. It also marks the error as one of the cluster, because a
/// reverse proxy uses the same status code for its own.
const ERROR_HEADER: &str = "mooseng-error";
/// For how long all browser tabs get the same status.
const STATE_MAX_AGE: Duration = Duration::from_secs(1);
/// Longest wait for the status. A browser waits longer, and so learns that the masters are at fault.
const STATE_DEADLINE: Duration = Duration::from_secs(15);

/// Queries the masters on behalf of browsers.
pub(super) struct Api {
    locator: Locator,
    /// The masters that were last known, which may have replaced those that the user named.
    known_masters: Mutex<Vec<String>>,
    /// The latest status and when it arrived. Tabs that ask meanwhile wait for the same query, so a
    /// slow master delays them once, not once per tab.
    latest_state: tokio::sync::Mutex<Option<(Instant, Result<Value, QueryError>)>>,
}

/// A failed query, with the severity that `mooseng health` gives it.
#[derive(Clone)]
struct QueryError {
    severity: &'static str,
    text: String,
}

impl From<Fail> for QueryError {
    fn from(fail: Fail) -> QueryError {
        QueryError { severity: "critical", text: fail.to_string() }
    }
}

impl Api {
    /// Fails if the credential or the configuration is unusable.
    pub(super) fn new(locator: &Locator) -> Result<Arc<Api>, Fail> {
        locator.connect()?;
        Ok(Arc::new(Api {
            locator: locator.clone(),
            known_masters: Mutex::default(),
            latest_state: Default::default(),
        }))
    }

    /// Reads the credential anew for each query, because it may have been replaced. Only the calls
    /// of one query share a connection, so that a master that hangs later holds up no other query.
    fn connect(&self, no_wait: bool) -> Result<Masters, Fail> {
        let locator = Locator { kept: Some(Kept::default()), no_wait, ..self.locator.clone() };
        let masters = locator.connect()?;
        Ok(masters.or_else(&self.known_masters.lock()))
    }

    fn masters(&self) -> Result<Masters, QueryError> {
        let unknown = |fail: Fail| QueryError { severity: "unknown", text: fail.to_string() };
        self.connect(self.locator.no_wait).map_err(unknown)
    }

    /// Fails unless a master responds and accepts the credential.
    pub(super) async fn try_masters(&self) -> Result<(), Fail> {
        self.locator.connect()?.list_events().await.map(drop)
    }

    /// Keeps the credential's list of masters current, whether or not a browser is open. Otherwise
    /// the dashboard would be locked out once most masters have been replaced.
    pub(super) async fn follow_masters(&self) -> ! {
        let refresh = async || {
            let masters = self.connect(true)?;
            // The first call selects the user's credential for this cluster.
            masters.list_classes().await?;
            masters.update_credential().await;
            let listed = masters.listed_masters().await;
            *self.known_masters.lock() = listed;
            Ok::<(), Fail>(())
        };

        let mut is_failing = false;
        loop {
            let outcome = refresh().await;
            match (&outcome, is_failing) {
                (Err(fail), false) => {
                    tracing::warn!("the dashboard cannot query the masters: {fail}")
                }
                (Ok(()), true) => tracing::info!("the dashboard can query the masters again"),
                _ => {}
            }
            is_failing = outcome.is_err();
            tokio::time::sleep(Limits::production().vouch_period).await;
        }
    }

    pub(super) fn router(self: Arc<Api>) -> Router {
        Router::new()
            .route("/state", get(state))
            .route("/samples", get(samples))
            .route("/samples/{server}", get(server_samples))
            .route("/volumes", get(volumes))
            .route("/at-risk", get(at_risk))
            .with_state(self)
    }

    async fn query_state(&self) -> Result<Value, QueryError> {
        let masters = self.masters()?;
        let status = masters.status().await?;
        let events = masters.list_events().await?;
        let events = &events[events.len().saturating_sub(LISTED_MAX)..];
        Ok(json!({
            "status": status,
            "mounts": status.mounts,
            "busiest": status.busiest,
            "regions": status.regions(),
            "events": events,
        }))
    }
}

async fn respond<T: Serialize>(query: impl Future<Output = Result<T, QueryError>>) -> Response {
    match query.await {
        Ok(value) => {
            let text = serde_json::to_string(&value).expect("results hold only text and numbers");
            ([(header::CONTENT_TYPE, "application/json")], text).into_response()
        }
        Err(QueryError { severity, text }) => {
            (StatusCode::BAD_GATEWAY, [(ERROR_HEADER, severity)], text).into_response()
        }
    }
}

async fn state(State(api): State<Arc<Api>>) -> Response {
    respond(async {
        let mut latest = api.latest_state.lock().await;
        if let Some((_, state)) = latest.as_ref().filter(|(at, _)| at.elapsed() < STATE_MAX_AGE) {
            return state.clone();
        }

        let late = |_| {
            let seconds = STATE_DEADLINE.as_secs();
            Err(Fail::new(format!("no master answered within {seconds} s")).into())
        };
        let state = tokio::time::timeout(STATE_DEADLINE, api.query_state()).await;
        let state = state.unwrap_or_else(late);
        *latest = Some((Instant::now(), state.clone()));
        state
    })
    .await
}

async fn samples(State(api): State<Arc<Api>>) -> Response {
    respond(async { Ok(api.masters()?.list_samples(None).await?) }).await
}

async fn server_samples(State(api): State<Arc<Api>>, Path(server): Path<u64>) -> Response {
    respond(async { Ok(api.masters()?.list_samples(Some(server)).await?) }).await
}

async fn volumes(State(api): State<Arc<Api>>) -> Response {
    respond(async {
        let masters = api.masters()?;
        let count = masters.list_volumes().await?.len();
        let exports = masters.list_exports().await?;
        let classes = masters.list_classes().await?;
        let volumes = masters.first_volumes(LISTED_MAX).await?;
        Ok(json!({ "count": count, "volumes": volumes, "exports": exports, "classes": classes }))
    })
    .await
}

async fn at_risk(State(api): State<Arc<Api>>) -> Response {
    respond(async {
        let mut files = api.masters()?.at_risk(&[]).await?;
        for paths in [&mut files.unreadable, &mut files.no_redundancy] {
            files.complete &= paths.len() <= LISTED_MAX;
            paths.truncate(LISTED_MAX);
        }
        Ok(files)
    })
    .await
}
