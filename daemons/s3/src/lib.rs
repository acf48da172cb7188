//! `mooseng s3 serve`: the gateway of S3. The crate s3s parses requests and checks their
//! signatures, and [`mooseng_objects`] gives them their meaning. The files here translate between
//! the two.
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod acls;
mod answers;
pub mod audit;
mod bodies;
mod buckets;
mod chunked;
mod cors;
mod forms;
mod front;
mod gate;
mod headers;
mod lifecycle;
mod listings;
mod mending;
pub mod metrics;
mod reads;
mod regions;
mod schema;
mod server;
mod service;
mod settings;
mod uploads;
mod vetting;
mod writes;

use crate::metrics::METRICS;
use clap::Args;
use mooseng_core::limits::Limits;
use mooseng_core::seam::BoxFuture;
use mooseng_objects::Store;
use mooseng_process::config::{Config, address};
use mooseng_process::fail::Fail;
use mooseng_process::signals::{self, Stop};
use mooseng_process::tls::Tls;
use mooseng_process::{files, logging, units};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// The arguments of `mooseng s3 serve`.
#[derive(Args, Default)]
pub struct ServeArgs {
    /// Credential files of the exports to serve
    #[arg(required = true, value_name = "FILE")]
    pub exports: Vec<PathBuf>,
    /// Address to listen on, as HOST or HOST:PORT; use 0.0.0.0 to accept connections from other
    /// machines
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9426")]
    pub listen: String,
    /// Serve HTTPS with this certificate chain (PEM); it is reloaded on SIGHUP
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// TLS private key for --cert (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Domain names of this gateway, for virtual-hosted-style requests to BUCKET.NAME; localhost is
    /// always included
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub domain: Vec<String>,
    /// Remove incomplete multipart uploads that have not received a new part for this long
    /// [default: 7d]
    #[arg(long, value_name = "TIME")]
    pub upload_expiry: Option<String>,
    /// For testing: the length of a "day" in lifecycle rules that are set through this gateway
    /// [default: 1d]
    #[arg(long, value_name = "TIME")]
    pub lifecycle_day: Option<String>,
    /// Address on which to serve Prometheus metrics; the default port is 9427
    #[arg(long, value_name = "ADDR")]
    pub metrics: Option<String>,
}

/// A gateway that listens, and is connected to its exports.
pub struct Gateway {
    pub url: String,
    server: server::Server,
    stores: Vec<Store>,
    upload_expiry: Duration,
    day: Duration,
    metrics: Option<TcpListener>,
}

/// Serves until a signal.
pub fn run(config_file: Option<&Path>, args: &ServeArgs) -> Result<(), Fail> {
    let config = Config::load(config_file)?;
    logging::start(&config.log)?;
    mooseng_process::panics::log();
    files::raise_limit(2 * server::CONNECTIONS_MAX);
    mooseng_core::seam::reuse_buffers();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(Fail::runtime)?.block_on(async {
        let gateway = Gateway::open(args, &config.limits.client_limits()?).await?;
        let mut stop = Stop::catch()?;
        signals::reopen_log_at_hangup(config_file, config.log.clone())?;
        tracing::info!("S3 gateway listening on {}", gateway.url);
        signals::notify_ready();
        let stop = async {
            let signal = stop.wait().await;
            tracing::info!(
                signal,
                "signal received; finishing the requests in progress, then exiting"
            );
        };
        gateway.serve(Box::pin(stop)).await;
        Ok(())
    })
}

/// The value of a flag for a time.
fn time(flag: &str, typed: Option<&str>, default: &str) -> Result<Duration, Fail> {
    let typed = typed.unwrap_or(default);
    units::time_ms(typed).filter(|ms| *ms >= 1000).map(Duration::from_millis).ok_or_else(|| {
        Fail::usage(format!(
            "{flag} {typed:?}: specify a duration of at least 1s, such as {default}"
        ))
    })
}

/// A domain as people write it, without scheme, port and wildcard.
fn domain(typed: &str) -> Result<String, Fail> {
    let name = typed
        .trim()
        .rsplit("://")
        .next()
        .unwrap_or_default()
        .split([':', '/'])
        .next()
        .unwrap_or_default();
    let name = name.trim_matches(['*', '.']).to_ascii_lowercase();
    match name.is_empty()
        || name.contains(|c: char| !c.is_ascii_alphanumeric() && !"-._".contains(c))
    {
        true => Err(Fail::usage(format!(
            "--domain {typed:?}: specify a host name such as s3.example.com"
        ))),
        false => Ok(name),
    }
}

/// Connects to the export of a credential file. `url` is what `mooseng mounts` shows.
async fn connect(file: &Path, limits: &Limits, url: &str) -> Result<Store, Fail> {
    if mooseng_process::credentials::load(file)?.1.role() != mooseng_core::pb::NodeRole::Client {
        let why = "not an export credential; create one with `mooseng export create`";
        return Err(Fail::at(file, why));
    }
    Store::connect(file, limits, url).await.map_err(Fail::new)
}

impl Gateway {
    /// Checks the arguments, listens and connects.
    pub fn open<'a>(
        args: &'a ServeArgs,
        limits: &'a Limits,
    ) -> BoxFuture<'a, Result<Gateway, Fail>> {
        Box::pin(Gateway::connect(args, limits))
    }

    async fn connect(args: &ServeArgs, limits: &Limits) -> Result<Gateway, Fail> {
        let upload_expiry = time("--upload-expiry", args.upload_expiry.as_deref(), "7d")?;
        let day = time("--lifecycle-day", args.lifecycle_day.as_deref(), "1d")?;
        let domains = args
            .domain
            .iter()
            .map(String::as_str)
            .chain(["localhost"])
            .map(domain)
            .collect::<Result<_, _>>()?;
        let tls = Tls::from_flags(args.cert.as_deref(), args.key.as_deref())?;
        let listen = address::parse(&args.listen, address::S3_PORT)?;
        let metrics =
            mooseng_process::metrics::address(args.metrics.as_deref(), address::S3_METRICS_PORT)?;
        let failed = |error| {
            Fail::new(format!("cannot listen on {listen} for S3: {error}; choose another address"))
        };
        let listener = TcpListener::bind(&listen).await.map_err(failed)?;
        rustix::net::listen(&listener, server::CONNECTIONS_MAX as i32)
            .map_err(|errno| failed(errno.into()))?;
        let url = format!(
            "http{}://{}",
            if tls.is_some() { "s" } else { "" },
            listener.local_addr().map_err(failed)?
        );
        let metrics = mooseng_process::metrics::listen(metrics.as_deref(), "--metrics").await?;
        let mut stores = Vec::new();
        for file in &args.exports {
            stores.push(connect(file, limits, &url).await?);
        }
        let stores = Store::join(stores);
        if let Err(failure) = audit::admit_exports(&stores, &args.exports).await {
            end_sessions(&stores).await;
            return Err(failure);
        }
        let front = Arc::new(front::Front::new(gate::Gate::new(&stores, domains, day)));
        let server = server::Server { listener, tls, front };
        Ok(Gateway { url, server, stores, upload_expiry, day, metrics })
    }

    /// Serves until `stop` ends, finishes the requests under way, and ends the sessions.
    pub fn serve(self, stop: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
        Box::pin(self.serve_until(stop))
    }

    async fn serve_until(self, stop: BoxFuture<'_, ()>) {
        let counts = self.server.front.counts.clone();
        tokio::select! {
            () = self.server.serve(stop) => {}
            never = mooseng_process::metrics::serve(self.metrics, METRICS, || counts.clone()) => never,
            never = lifecycle::run_rounds(&self.stores, self.upload_expiry, self.day) => never,
        }
        end_sessions(&self.stores).await;
    }
}

async fn end_sessions(stores: &[Store]) {
    for store in stores {
        // All that was acknowledged is durable, so only the bytes of unfinished requests can fail here.
        let _ = tokio::time::timeout(Duration::from_secs(10), store.client().shutdown()).await;
    }
}
