//! `mooseng-chunkserver`.

pub(crate) mod metrics;

use crate::nodes;
use clap::Parser;
use metrics::{METRICS, Sample};
use mooseng_chunkserver::ChunkserverConfig;
use mooseng_core::ids::Uuid;
use mooseng_process::config::{Config, address};
use mooseng_process::fail::{self, Fail};
use mooseng_process::signals::{self, Stop};
use mooseng_process::{credentials, files, host, logging};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "mooseng-chunkserver", version, about = "Run a MooseNG chunkserver (data server)")]
pub(crate) struct Cli {
    /// Data directories, one per disk. Each must exist, and either be empty or belong to this
    /// chunkserver
    #[arg(long, value_delimiter = ',', value_name = "DIR")]
    data: Vec<PathBuf>,
    /// Device class of all disks, such as ssd, or of one disk, as DIR=KIND [default: ssd or hdd, as
    /// reported by Linux]
    #[arg(long, value_delimiter = ',', value_name = "[DIR=]KIND")]
    disk_kinds: Vec<String>,
    /// Enable btrfs compression on the disks in or under these directories; `/` selects all disks
    #[arg(long, value_delimiter = ',', value_name = "DIR")]
    compressed_dirs: Vec<PathBuf>,
    /// Address to listen on for clients, masters and other chunkservers [default: port 9422 on all
    /// addresses]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Comma-separated addresses that other machines use to reach this chunkserver [default: the
    /// addresses it listens on]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Comma-separated addresses of the masters, each as HOST or HOST:PORT
    #[arg(long, value_delimiter = ',', value_name = "ADDR")]
    masters: Vec<String>,
    /// Join token from `mooseng token chunkserver`; needed only for the first start
    #[arg(long, value_delimiter = ',', value_name = "TOKEN")]
    join: Vec<String>,
    /// Location labels, such as rack=r1. A chunk's replicas are placed on chunkservers that share
    /// as few labels as possible
    #[arg(long, value_delimiter = ',', value_name = "LABEL")]
    labels: Vec<String>,
    /// Forget a registered disk that was lost or moved to another chunkserver. The startup error or
    /// `mooseng status` shows the disk's ID
    #[arg(long, value_name = "DISK")]
    forget_disk: Vec<String>,
    /// Adopt a disk in --data that belongs to another chunkserver, along with its replicas. The
    /// startup error shows the disk's ID
    #[arg(long, value_delimiter = ',', value_name = "DISK")]
    adopt_disk: Vec<String>,
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// The program `mooseng-chunkserver`.
pub fn main() -> ExitCode {
    fail::exit("mooseng-chunkserver", run(Cli::parse()))
}

fn run(cli: Cli) -> Result<(), Fail> {
    let config = Config::load(cli.config.as_deref())?;
    let limits = nodes::limits(&config)?;
    logging::start(&config.log)?;
    mooseng_process::panics::log_and_exit();
    let (admission, joined) =
        credentials::joining("mooseng-chunkserver", (&cli.join, &cli.masters), &config)?;
    let masters = [config.masters_or(&cli.masters)?, joined].concat();
    let dirs = if cli.data.is_empty() { config.node.data_dirs.clone() } else { cli.data };
    if masters.is_empty() && !has_credential(&dirs) {
        return Err(Fail::usage(
            "no masters: use --join TOKEN or --masters ADDR,..., or set masters in [cluster]",
        ));
    }

    if dirs.is_empty() {
        return Err(Fail::usage(
            "no data directories: use --data DIR,..., or set data_dirs in [node]",
        ));
    }
    files::raise_limit(files::needed_by_chunkserver(&limits, dirs.len()));
    let listen = nodes::listen_address(cli.listen, &config, address::CHUNKSERVER_PORT)?;
    let advertise = nodes::advertised(cli.advertise, &config, &listen)?;
    let plan = ChunkserverConfig {
        listen,
        advertise: advertise.unwrap_or_default(),
        masters,
        labels: if cli.labels.is_empty() { config.node.labels.clone() } else { cli.labels },
        limits,
        cluster: config.cluster_id()?,
        admission: Some(admission),
        forget_disks: disk_ids("--forget-disk", &cli.forget_disk)?,
        adopt_disks: disk_ids("--adopt-disk", &cli.adopt_disk)?,
        kinds: kinds(
            if cli.disk_kinds.is_empty() { &config.node.disk_kinds } else { &cli.disk_kinds },
            &dirs,
        )?,
        ..ChunkserverConfig::default()
    };
    let metrics = match config.node.chunkserver_metrics.as_deref() {
        None => mooseng_process::metrics::address(
            config.node.metrics.as_deref(),
            address::METRICS_PORT,
        )?,
        own => mooseng_process::metrics::address(own, address::CHUNKSERVER_METRICS_PORT)?,
    };
    let compressed = match cli.compressed_dirs {
        none if none.is_empty() => config.node.compressed_dirs.clone(),
        named => named,
    };
    mooseng_core::seam::reuse_buffers();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(plan.limits.network_threads.max(1))
        .enable_all()
        .build();
    let runtime = runtime.map_err(Fail::runtime)?;
    let outcome = runtime.block_on(async {
        signals::reopen_log_at_hangup(cli.config.as_deref(), config.log.clone())?;
        serve(plan, (&dirs, compressed), metrics.as_deref()).await
    });
    runtime.shutdown_timeout(std::time::Duration::from_secs(5));
    outcome
}

/// Whether one of these directories has a credential, or may have one but does not answer.
fn has_credential(dirs: &[PathBuf]) -> bool {
    let (found, answer) = std::sync::mpsc::channel();
    let dirs = dirs.to_vec();
    std::thread::spawn(move || {
        found.send(dirs.iter().any(|dir| dir.join(mooseng_core::trust::credential::FILE).exists()))
    });
    answer.recv_timeout(std::time::Duration::from_secs(2)).unwrap_or(true)
}

/// Reads the kinds of the disks in these directories.
fn kinds(typed: &[String], dirs: &[PathBuf]) -> Result<Vec<(PathBuf, String)>, Fail> {
    let one = |text: &String| {
        let (dir, word) = text.rsplit_once('=').unwrap_or(("", text));
        let bad = |what: &str| Fail::usage(format!("device class `{text}`: {what}"));
        let kind = mooseng_core::pb::disk_kind(word)
            .filter(|kind| kind != "any")
            .ok_or_else(|| bad("specify a name such as ssd, or DIR=ssd"))?;
        let dir = PathBuf::from(dir.trim());
        if !dir.as_os_str().is_empty() && !dirs.contains(&dir) {
            return Err(bad(
                "that is not one of the data directories; add it to them, or use exactly the same \
                 path",
            ));
        }
        Ok((dir, kind))
    };
    typed.iter().map(one).collect()
}

fn disk_ids(flag: &str, texts: &[String]) -> Result<Vec<Uuid>, Fail> {
    let bad = |text| Fail::usage(format!("{flag}: `{text}` is not 32 hexadecimal digits"));
    texts.iter().map(|text| Uuid::parse(text).ok_or_else(|| bad(text))).collect()
}

async fn serve(
    plan: ChunkserverConfig,
    (dirs, compressed): (&[PathBuf], Vec<PathBuf>),
    metrics: Option<&str>,
) -> Result<(), Fail> {
    let mut stop = Stop::catch()?;
    let server = tokio::select! {
        biased;
        signal = stop.wait() => return Err(Fail::new(format!("stopped by {signal} while starting"))),
        server = nodes::start_chunkserver(plan, dirs, compressed) => server?,
    };
    let listener =
        mooseng_process::metrics::listen(metrics, "or set `chunkserver_metrics` in [node]").await?;
    signals::notify_ready();
    mooseng_process::exposure::warn_if_open(server.trust());
    tracing::info!(address = %server.local_addr(), disks = server.disks().len(), "chunkserver started");
    let signal = tokio::select! {
        biased;
        signal = stop.wait() => signal,
        never = mooseng_process::metrics::serve(listener, METRICS, || Sample::of(&server)) => never,
        why = server.refused() => {
            server.stop().await;
            return Err(Fail::new(why));
        }
    };
    tracing::info!(signal, "signal received: stopping the chunkserver");
    server.departure().wait(host::is_stopping).await;
    server.stop().await;
    Ok(())
}
