//! `mooseng ui`: a read-only dashboard, either for one user on loopback or as a service behind a
//! password.

mod access;
mod api;

use access::Access;
use api::Api;
use axum::Router;
use axum::http::{HeaderValue, header};
use axum::middleware;
use axum::response::Response;
use axum::routing::get;
use mooseng_admin::Locator;
use mooseng_process::config::address;
use mooseng_process::fail::Fail;
use mooseng_process::tls::Tls;
use mooseng_process::{http, logging, out, say, signals};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::TcpListener;

/// With these headers a browser runs only the dashboard's own scripts, and sends the secret to no
/// other site.
const HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; frame-ancestors 'none'",
    ),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
];

const SCRIPTS: [(&str, &str); 8] = [
    ("/api.js", include_str!("assets/api.js")),
    ("/chart.js", include_str!("assets/chart.js")),
    ("/cluster.js", include_str!("assets/cluster.js")),
    ("/dom.js", include_str!("assets/dom.js")),
    ("/format.js", include_str!("assets/format.js")),
    ("/page.js", include_str!("assets/page.js")),
    ("/table.js", include_str!("assets/table.js")),
    ("/tenants.js", include_str!("assets/tenants.js")),
];

/// The flags of `mooseng ui`.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Port on 127.0.0.1 [default: a free port, or 9430 with --password-file]
    #[arg(long)]
    port: Option<u16>,
    /// Run as a service with a fixed URL, and require the password in this file. If the file is
    /// missing, it is created with a random password
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Address to listen on, HOST or HOST:PORT. A non-loopback address requires --cert or
    /// --allow-http [default: 127.0.0.1:9430]
    #[arg(long, value_name = "ADDR", requires = "password_file", conflicts_with = "port")]
    listen: Option<String>,
    /// Serve HTTPS with this PEM certificate chain; SIGHUP reloads it
    #[arg(long, value_name = "FILE", requires_all = ["key", "password_file"])]
    cert: Option<PathBuf>,
    /// The certificate's private key, in PEM format
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Serve plain HTTP on any address, for example behind a reverse proxy. The password is then
    /// sent unencrypted
    #[arg(long, requires = "listen", conflicts_with = "cert")]
    allow_http: bool,
}

impl Args {
    fn address(&self) -> Result<String, Fail> {
        if let Some(typed) = &self.listen {
            return address::parse(typed, address::DASHBOARD_PORT);
        }
        let default = if self.password_file.is_some() { address::DASHBOARD_PORT } else { 0 };
        Ok(format!("127.0.0.1:{}", self.port.unwrap_or(default)))
    }
}

/// Runs `mooseng ui` until the process is killed.
pub(crate) async fn run(locator: Locator, json: bool, args: &Args) -> Result<(), Fail> {
    // A service starts and reports the outage even if no master is up. And a read-only dashboard
    // must not ask for an administrator's rights while it runs unattended.
    let is_service = args.password_file.is_some();
    let locator = Locator { no_wait: locator.no_wait || is_service, ..locator };
    let dashboard = Dashboard::open(&locator, args).await?;
    if is_service {
        locator.credential.as_deref().map(require_replaceable).transpose()?;
        let log = mooseng_process::config::Config::load(locator.config.as_deref())?.log;
        logging::start(&log)?;
        signals::reopen_log_at_hangup(locator.config.as_deref(), log)?;
        signals::notify_ready();
    } else {
        dashboard.api.try_masters().await?;
    }

    if json {
        out::json(&serde_json::json!({ "url": dashboard.url }));
    } else {
        say!("{}", dashboard.url);
    }
    dashboard.serve().await
}

/// A service that cannot record changes to the masters would be locked out months later.
fn require_replaceable(credential: &Path) -> Result<(), Fail> {
    let probe = || tempfile::tempfile_in(std::fs::canonicalize(credential)?.with_file_name("."));
    probe().map(drop).map_err(|error| {
        Fail::usage(format!(
            "{}: cannot write to its directory: {error}; the dashboard updates this file when the \
             masters change, so copy it to a writable directory",
            credential.display()
        ))
    })
}

/// A dashboard that listens, but does not serve yet.
pub(crate) struct Dashboard {
    listener: TcpListener,
    tls: Option<Tls>,
    access: Access,
    api: Arc<Api>,
    /// Its URL, including the secret if there is one.
    pub url: String,
}

impl Dashboard {
    /// Validates the flags, and listens.
    pub(crate) async fn open(locator: &Locator, args: &Args) -> Result<Dashboard, Fail> {
        let tls = Tls::from_flags(args.cert.as_deref(), args.key.as_deref())?;
        let api = Api::new(locator)?;

        let address = args.address()?;
        let failed = |error| {
            Fail::new(format!(
                "cannot listen on {address}: {error}; choose another address with --port or --listen"
            ))
        };
        let listener = TcpListener::bind(&address).await.map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        if !bound.ip().to_canonical().is_loopback() && tls.is_none() && !args.allow_http {
            return Err(Fail::usage(format!(
                "--listen {address} would send the password over the network unencrypted; \
                 add --cert and --key, or --allow-http if the network is trusted"
            )));
        }

        let access = match &args.password_file {
            Some(path) => Access::password_file(path)?,
            None => Access::random_secret(),
        };
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{bound}{}/", access.prefix());
        Ok(Dashboard { listener, tls, access, api, url })
    }

    /// Serves until the future is dropped.
    pub(crate) async fn serve(self) -> ! {
        let asset = |kind: &'static str, text: &'static str| {
            get(async move || ([(header::CONTENT_TYPE, kind)], text))
        };
        let mut pages = self
            .api
            .clone()
            .router()
            .route("/page.css", asset("text/css", include_str!("assets/page.css")));
        for (path, script) in SCRIPTS {
            pages = pages.route(path, asset("text/javascript; charset=utf-8", script));
        }

        let prefix = self.access.prefix();
        let index = asset("text/html; charset=utf-8", include_str!("assets/index.html"));
        let router = if prefix.is_empty() { pages } else { Router::new().nest(&prefix, pages) }
            .route(&format!("{prefix}/"), index)
            .layer(middleware::from_fn_with_state(Arc::new(self.access), access::guard))
            .layer(middleware::map_response(add_headers));
        tokio::select! {
            never = http::serve(self.listener, self.tls, router) => never,
            never = self.api.follow_masters() => never,
        }
    }
}

async fn add_headers(mut response: Response) -> Response {
    let headers = HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    response
}
