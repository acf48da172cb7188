//! `mooseng setup`: makes this machine a master, a chunkserver or a mount.
//!
//! The command first compares the machine with what the user wants, and refuses what it cannot do.
//! That changes nothing, and gives the steps that are missing. So a second run has no steps, and a
//! run after an interrupted one takes the remaining steps.

pub(crate) mod dirs;
mod founding;
mod fstab;
mod plan;
mod preflight;
mod report;
mod settings;
mod steps;
pub(crate) mod systemd;
mod wanted;

pub(crate) use founding::usual_invitation;

use mooseng_admin::{Locator, daemon_credential};
use mooseng_process::config::{Config, address};
use mooseng_process::fail::Fail;
use mooseng_process::say;
use plan::Plan;
use report::Report;
use std::path::PathBuf;
use wanted::Wanted;

#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Create a cluster, with this machine as its first master
    #[arg(long, conflicts_with_all = ["join", "join_file"])]
    new: bool,
    /// Join with a token that `setup --new` or `mooseng invite` has printed; give one for each role
    /// of this machine
    #[arg(long, value_name = "TOKEN", value_delimiter = ',')]
    join: Vec<String>,
    /// Read tokens from a file, or with - from standard input, so that they do not show in the list
    /// of processes
    #[arg(long, value_name = "FILE")]
    join_file: Vec<PathBuf>,
    /// Where a disk for the chunkserver is mounted; its data goes into DIR/mooseng. Repeat the flag
    /// for each disk
    #[arg(long, value_name = "DIR", value_delimiter = ',', num_args = 1..)]
    disk: Vec<PathBuf>,
    /// Where a disk for the master is mounted; its data goes into DIR/mooseng-master [default: the
    /// data is in /var/lib/mooseng]
    #[arg(long, value_name = "DIR")]
    master_disk: Option<PathBuf>,
    /// Accept a --disk or --master-disk that lies on the root filesystem
    #[arg(long)]
    allow_root_disk: bool,
    /// Mount the filesystem on this directory, now and at each boot
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Where this server stands, such as rack=r1 or region=eu
    #[arg(long, value_name = "LABEL", alias = "labels")]
    label: Vec<String>,
    /// Addresses by which others reach this server, separated by commas [default: all of this
    /// machine]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// With --new, how files are stored: 1+0 is one copy, 4+2 is four data and two parity shards
    /// [default: 1+1, two copies]
    #[arg(long, value_name = "K+M", conflicts_with_all = ["join", "join_file"])]
    layout: Option<String>,
    /// Make all checks and show the steps, but change nothing
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(locator: &Locator, json: bool, args: Args) -> Result<(), Fail> {
    if locator.config.is_some() || locator.credential.is_some() || !locator.grpc.is_empty() {
        return Err(Fail::usage(
            "setup works on the package's configuration: leave out --config, --credential and --grpc",
        ));
    }
    let mut wanted = Wanted::read(args, address::masters(&locator.masters)?)?;
    systemd::check_machine()?;
    if let Some(own) = daemon_credential(&Config::load(None)?.node) {
        wanted.learn_masters(&own);
    }
    let is_dry = wanted.args.dry_run;
    let _lock = (!is_dry).then(systemd::lock).transpose()?;
    let plan = Plan::make(&wanted).await?;
    for step in &plan.steps {
        if !json {
            say!("{}{step}", if is_dry { "would " } else { "" });
        }
        if !is_dry {
            step.take(&wanted).await?;
        }
    }
    let report =
        if is_dry { Report::of_plan(&plan) } else { Report::gather(&wanted, &plan).await? };
    report.print(json);
    Ok(())
}

/// Finds the masters through the daemons of this machine.
fn own_cluster() -> Locator {
    Locator { no_wait: true, ..Locator::default() }
}
