//! `mooseng-master`.

mod export;
pub(crate) mod metrics;

use crate::alone;
use crate::nodes::{self, MasterPlan, RunningMaster};
use clap::Parser;
use metrics::{METRICS, Sample};
use mooseng_core::limits::Limits;
use mooseng_master::MasterConfig;
use mooseng_process::config::{Config, address};
use mooseng_process::fail::{self, Fail};
use mooseng_process::signals::{self, Stop};
use mooseng_process::{credentials, files, host, logging};
use mooseng_wire::address::DEFAULT_HOST;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::sync::mpsc;

#[derive(Parser)]
#[command(name = "mooseng-master", version, about = "Run a MooseNG master (metadata server)")]
pub(crate) struct Cli {
    /// Data directory, created by `mooseng init`; with --join, an empty directory
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address to listen on for clients, chunkservers and other masters [default: port 9420 on all
    /// addresses]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Comma-separated addresses that other machines use to reach this master [default: the
    /// addresses it listens on]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Address of the gRPC service [default: the --listen port plus one]
    #[arg(long, value_name = "ADDR")]
    grpc_listen: Option<String>,
    /// Join a cluster, using a join token from `mooseng token master` or the addresses of its
    /// masters
    #[arg(long, value_delimiter = ',', value_name = "TOKEN|ADDR")]
    join: Vec<String>,
    /// Comma-separated addresses of other masters, if they have moved or are unreachable at the
    /// addresses in the join token
    #[arg(long, value_delimiter = ',', value_name = "ADDR")]
    masters: Vec<String>,
    /// Location labels, such as region=eu. A client belongs to the region of the master that
    /// responds fastest
    #[arg(long, value_delimiter = ',', value_name = "LABEL")]
    labels: Vec<String>,
    /// With --join: join as an observer, which replicates the metadata and serves the clients in
    /// its region, but never votes
    #[arg(long)]
    observer: bool,
    /// Force quorum after permanently losing a majority of the masters: continue as the only
    /// master. Prompts for the names of the lost regions unless you pass them, as in --alone=eu,us
    #[arg(long, value_name = "LOST", num_args = 0.., value_delimiter = ',')]
    alone: Option<Vec<String>>,
    /// Instead of starting, write this stopped master's metadata to a backup file for `mooseng
    /// restore`. The backup stops before the first log entry that cannot be applied
    #[arg(long, value_name = "FILE", conflicts_with_all = ["alone", "join"])]
    export: Option<PathBuf>,
    /// With --export: stop before the log entry with this index
    #[arg(long, value_name = "ENTRY", requires = "export")]
    before: Option<u64>,
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// The program `mooseng-master`.
pub fn main() -> ExitCode {
    fail::exit("mooseng-master", run(Cli::parse()))
}

fn run(cli: Cli) -> Result<(), Fail> {
    let config = Config::load(cli.config.as_deref())?;
    // This is no setting, because masters of version 0.4.0 would refuse one that they do not know.
    let is_in_chart = std::env::var_os("MOOSENG_CHART").is_some();
    let limits = Arc::new(Limits { is_in_chart, ..config.limits.limits()? });
    logging::start(&config.log)?;
    mooseng_process::panics::log_and_exit();
    files::raise_limit(limits.connections_max);
    let listen = nodes::listen_address(cli.listen, &config, address::MASTER_PORT)?;
    let grpc = match cli.grpc_listen.or(config.node.grpc.clone()) {
        Some(typed) => address::parse(&typed, address::port_of(&listen).saturating_add(1))?,
        None if listen.starts_with(DEFAULT_HOST) => {
            format!("{DEFAULT_HOST}:{}", address::GRPC_PORT)
        }
        None => address::grpc_of(&listen)?,
    };
    let advertise = nodes::advertised(cli.advertise, &config, &listen)?;
    let Some(dir) = cli.data.or(config.node.data_dir.clone()) else {
        return Err(Fail::usage("no data directory: use --data DIR, or set data_dir in [node]"));
    };
    let metrics =
        mooseng_process::metrics::address(config.node.metrics.as_deref(), address::METRICS_PORT)?;
    let (admission, mut join) =
        credentials::joining("mooseng-master", (&cli.join, &cli.masters), &config)?;
    let named = config.masters_or(&cli.masters)?;
    // These addresses alone make no new master of an empty directory. A token has only the masters'
    // first addresses, which this machine may not reach.
    if admission.token.is_some() || dir.join("superblock").exists() {
        join.splice(..0, named);
    }
    let (fatal, failed) = mpsc::channel(1);
    let plan = MasterPlan {
        dir,
        grpc,
        config: MasterConfig {
            listen,
            labels: [cli.labels, config.node.labels.clone()].concat(),
            observer: cli.observer,
            advertise,
            cluster: config.cluster_id()?,
            join,
            admission: Some(admission),
            limits,
            fatal: Arc::new(move |reason| {
                let _ = fatal.try_send(reason.to_owned());
            }),
            observe: None,
        },
    };
    // Raft, the log and the state machine share one thread: passing work between threads costs more
    // than the work.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Fail::runtime)?;
    if let Some(file) = &cli.export {
        return runtime.block_on(export::run(&plan, file, cli.before));
    }
    if let Some(lost) = cli.alone {
        alone::go(&plan, lost)?;
    }
    runtime.block_on(async {
        signals::reopen_log_at_hangup(cli.config.as_deref(), config.log.clone())?;
        serve(plan, metrics.as_deref(), failed).await
    })
}

async fn serve(
    plan: MasterPlan,
    metrics: Option<&str>,
    mut failed: mpsc::Receiver<String>,
) -> Result<(), Fail> {
    let mut stop = Stop::catch()?;
    let dir = plan.dir.clone();
    let running = tokio::select! {
        biased;
        signal = stop.wait() => return Err(Fail::new(format!("stopped by {signal} while starting"))),
        running = RunningMaster::start(plan) => running?,
    };
    let master = running.master();
    if host::note_start(&dir) {
        master.note_power_on();
    }
    let listener = mooseng_process::metrics::listen(metrics, "`metrics` in [node]").await?;
    signals::notify_ready();
    mooseng_process::exposure::warn_if_open(master.trust());
    tracing::info!(
        node = %master.node(),
        cluster = %master.cluster(),
        address = master.address(),
        dir = %dir.display(),
        "master started"
    );
    tokio::select! {
        biased;
        signal = stop.wait() => tracing::info!(signal, "signal received: stopping the master"),
        never = mooseng_process::metrics::serve(listener, METRICS, || Sample::of(master)) => never,
        // The log or the tables failed. The process ends at once, so that it writes no more to
        // them.
        reason = failed.recv() => return Err(Fail::new(reason.unwrap_or_default())),
    }

    let departure = master.departure();
    tokio::select! {
        biased;
        reason = failed.recv() => return Err(Fail::new(reason.unwrap_or_default())),
        () = departure.wait(host::is_stopping) => {}
    }
    running.stop().await;
    Ok(())
}
