//! `mooseng ui`: pages about the cluster, on loopback. They only read. Every path begins with a
//! secret, so that other users of the machine get nothing.

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use mooseng_admin::{Locator, Masters};
use mooseng_process::fail::Fail;
use mooseng_process::http;
use serde::Serialize;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Most events, volumes and files of each kind that the page gets.
const LISTED_MAX: usize = 500;

/// The pages' own headers. With them a browser runs only the packed script, and sends the secret to
/// no other site.
const HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; frame-ancestors 'none'",
    ),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
];

/// The pages before they are served.
pub(crate) struct Pages {
    listener: TcpListener,
    site: Arc<Site>,
    /// Their address, with the secret.
    pub url: String,
}

struct Site {
    secret: String,
    masters: Masters,
    /// For lists that take long, so that they do not hold up the status.
    for_lists: Masters,
}

impl Pages {
    /// Listens at this port of loopback; 0 takes a free one.
    pub(crate) async fn open(locator: &Locator, port: u16) -> Result<Pages, Fail> {
        let failed = |e| {
            Fail::new(format!("cannot listen on 127.0.0.1:{port}: {e}; choose another with --port"))
        };
        let listener = TcpListener::bind(("127.0.0.1", port)).await.map_err(failed)?;
        let secret = mooseng_core::seam::rng::random_uuid().to_string();
        let url = format!("http://{}/{secret}/", listener.local_addr().map_err(failed)?);
        let site = Site { secret, masters: locator.connect()?, for_lists: locator.connect()? };
        Ok(Pages { listener, site: Arc::new(site), url })
    }

    /// Fails unless a master answers with this user's credential.
    pub(crate) async fn try_masters(&self) -> Result<(), Fail> {
        self.site.masters.list_events().await.map(drop)
    }

    /// Serves the pages until the future is dropped.
    pub(crate) async fn serve(self) -> Infallible {
        let asset = |kind: &'static str, text: &'static str| {
            get(async move || ([(header::CONTENT_TYPE, kind)], text))
        };
        let router = Router::new()
            .route("/{secret}/", asset("text/html; charset=utf-8", include_str!("index.html")))
            .route("/{secret}/page.css", asset("text/css", include_str!("page.css")))
            .route("/{secret}/page.js", asset("text/javascript", include_str!("page.js")))
            .route("/{secret}/state", get(state))
            .route("/{secret}/samples", get(samples))
            .route("/{secret}/samples/{server}", get(server_samples))
            .route("/{secret}/volumes", get(volumes))
            .route("/{secret}/at-risk", get(at_risk))
            .layer(middleware::from_fn_with_state(self.site.clone(), guard))
            .with_state(self.site);
        http::serve(self.listener, router).await
    }
}

/// Refuses other names of the host, by which a foreign page could reach this server, and paths
/// without the secret.
async fn guard(State(site): State<Arc<Site>>, request: Request, next: Next) -> Response {
    let host =
        request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    // A tunnel may use another port.
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
        return (StatusCode::MISDIRECTED_REQUEST, "these pages are served only as localhost\n")
            .into_response();
    }
    let given = request.uri().path().split('/').nth(1).unwrap_or_default();
    // The time of the comparison does not depend on where the texts differ.
    let differences =
        given.bytes().zip(site.secret.bytes()).fold(0, |all, (one, other)| all | (one ^ other));
    if differences != 0 || given.len() != site.secret.len() {
        return (StatusCode::FORBIDDEN, "use the whole address that `mooseng ui` has printed\n")
            .into_response();
    }
    let mut response = next.run(request).await;
    response
        .headers_mut()
        .extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

fn answer(found: Result<impl Serialize, Fail>) -> Response {
    match found
        .map(|value| serde_json::to_string(&value).expect("results hold only text and numbers"))
    {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(fail) => (StatusCode::BAD_GATEWAY, fail.to_string()).into_response(),
    }
}

async fn state(State(site): State<Arc<Site>>) -> Response {
    let found = async {
        let status = site.masters.status().await?;
        let events = site.masters.list_events().await?;
        let events = &events[events.len().saturating_sub(LISTED_MAX)..];
        Ok(json!({
            "status": status,
            "mounts": status.mounts,
            "busiest": status.busiest,
            "regions": status.regions(),
            "events": events,
        }))
    };
    answer(found.await)
}

async fn samples(State(site): State<Arc<Site>>) -> Response {
    answer(site.for_lists.list_samples(None).await)
}

async fn server_samples(
    State(site): State<Arc<Site>>,
    Path((_, server)): Path<(String, u64)>,
) -> Response {
    answer(site.for_lists.list_samples(Some(server)).await)
}

async fn volumes(State(site): State<Arc<Site>>) -> Response {
    let found = async {
        let volumes = site.for_lists.list_volumes().await?;
        let exports = site.for_lists.list_exports().await?;
        let classes = site.for_lists.list_classes().await?;
        let some = site.for_lists.first_volumes(LISTED_MAX).await?;
        Ok(
            json!({ "count": volumes.len(), "volumes": some, "exports": exports, "classes": classes }),
        )
    };
    answer(found.await)
}

async fn at_risk(State(site): State<Arc<Site>>) -> Response {
    answer(site.for_lists.at_risk(&[]).await.map(|mut files| {
        for paths in [&mut files.unreadable, &mut files.no_redundancy] {
            files.complete &= paths.len() <= LISTED_MAX;
            paths.truncate(LISTED_MAX);
        }
        files
    }))
}
