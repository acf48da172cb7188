//! `mooseng setup`: makes this machine a master, a chunkserver or a mount, changes it, and retires it.
//!
//! The command first compares the machine with what the user wants, and refuses what it cannot do.
//! That changes nothing, and gives the steps that are missing. So a second run has no steps, and a
//! run after an interrupted one takes the remaining steps.

mod bare_dir;
mod choices;
pub(crate) mod dirs;
mod founding;
mod fstab;
mod leaving;
mod mounts;
mod plan;
mod preflight;
mod recovery;
mod report;
mod settings;
mod steps;
pub(crate) mod systemd;
mod updatedb;
mod wanted;

pub(crate) use founding::usual_invitation;

use mooseng_admin::{Locator, daemon_credential};
use mooseng_process::config::{Config, address};
use mooseng_process::fail::Fail;
use mooseng_process::say;
use plan::Plan;
use report::Report;
use std::path::PathBuf;
use steps::Step;
use wanted::{Present, Role, Wanted};

#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Create a cluster, with this machine as its first master
    #[arg(long, conflicts_with_all = ["join", "join_file"])]
    new: bool,
    /// Join a cluster with a join token from `setup --new` or `mooseng invite`; pass one token for
    /// each of this machine's roles
    #[arg(long, value_name = "TOKEN", value_delimiter = ',')]
    join: Vec<String>,
    /// Read join tokens from a file (- for standard input), which keeps them out of the process
    /// list
    #[arg(long, value_name = "FILE")]
    join_file: Vec<PathBuf>,
    /// Mount point of a chunkserver disk; data is stored in DIR/mooseng. Repeat for each disk. On
    /// an existing chunkserver, this adds the disk
    #[arg(long, value_name = "DIR", value_delimiter = ',', num_args = 1..)]
    disk: Vec<PathBuf>,
    /// Mount point of the master's disk; data is stored in DIR/mooseng-master [default: store the
    /// data in /var/lib/mooseng]
    #[arg(long, value_name = "DIR")]
    master_disk: Option<PathBuf>,
    /// Allow a --disk or --master-disk on the root filesystem
    #[arg(long)]
    allow_root_disk: bool,
    /// Mount the filesystem on this directory, now and at every boot
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Location label of this server, such as rack=r1 or region=eu; replaces the existing labels
    #[arg(long, value_name = "LABEL", alias = "labels")]
    label: Vec<String>,
    /// Comma-separated addresses that other machines use to reach this server, or `all` [default:
    /// all of this machine's addresses]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// With --new: the default layout. 1+0 is a single replica, 4+2 is four data and two parity
    /// shards [default: 1+1, two replicas]
    #[arg(long, value_name = "K+M", conflicts_with_all = ["join", "join_file"])]
    layout: Option<String>,
    /// With a master join token: join as an observer, which replicates the metadata and serves the
    /// clients in its region, but never votes
    #[arg(long)]
    observer: bool,
    /// Restore a metadata backup, or the latest one in a directory, and make this machine the only
    /// master
    #[arg(long, value_name = "BACKUP", conflicts_with_all = ["new", "join", "join_file", "survivor"])]
    restore: Option<PathBuf>,
    /// With --restore: treat BACKUP as s3://BUCKET/PREFIX, and restore the latest backup there
    #[arg(long, requires = "restore")]
    newest: bool,
    /// With --restore: the encryption key file for an encrypted backup
    #[arg(long, value_name = "FILE", requires = "restore")]
    key: Option<PathBuf>,
    /// With --restore: the new epoch number, needed if the cluster was restored or quorum was
    /// forced after the backup was taken
    #[arg(long, value_name = "NUMBER", requires = "restore")]
    epoch: Option<u64>,
    /// With --restore: identity keys that were revoked after the backup was taken, as shown by
    /// `mooseng ca list`
    #[arg(long, value_delimiter = ',', value_name = "KEY", requires = "restore")]
    revoke: Vec<String>,
    /// Force quorum after permanently losing a majority of the masters: make this machine the only
    /// master. Specify the lost regions, or the lost masters if they have no region, such as m1,m2
    #[arg(long, value_name = "LOST", value_delimiter = ',', conflicts_with_all = ["new", "join", "join_file", "restore", "survivor"])]
    alone: Vec<String>,
    /// Switch to the master with this identity key, as printed by --restore or --alone
    #[arg(long, value_name = "KEY")]
    survivor: Option<String>,
    /// Leave the cluster: unmount the filesystem, drain and remove the chunkserver, and remove the
    /// master. To remove only some roles, list them; to remove a single mount, use --mount
    #[arg(
        long, value_name = "ROLE", num_args = 0.., value_delimiter = ',', ignore_case = true,
        conflicts_with_all = ["new", "join", "join_file", "disk", "master_disk", "label", "advertise", "layout", "restore", "alone", "survivor", "observer"]
    )]
    leave: Option<Vec<Role>>,
    /// With --leave: do not wait until metadata backups no longer need the chunkserver's old
    /// replicas
    #[arg(long, requires = "leave")]
    skip_retention: bool,
    /// Run all checks and show the steps without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(locator: &Locator, json: bool, args: Args) -> Result<(), Fail> {
    let has_needless_credential = locator.credential.is_some() && args.leave.is_none();
    if locator.config.is_some() || has_needless_credential || !locator.grpc.is_empty() {
        return Err(Fail::usage(
            "setup always uses the package's configuration: omit --config, --credential and --grpc",
        ));
    }

    // The daemons' user and the users of the mount must be able to enter what setup creates.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let config = Config::load(None)?;
    let masters = address::masters(&locator.masters)?;
    let mut wanted = Wanted::read(args, masters, Present::find(&config)?)?;
    systemd::check_machine()?;
    let _lock = (!wanted.args.dry_run).then(systemd::lock).transpose()?;

    let cluster = Locator { credential: locator.credential.clone(), ..own_cluster() };
    let mut run = Run { cluster, json, report: Report::default() };
    let report = if wanted.args.leave.is_some() {
        run.take(&wanted, &leaving::plan(&wanted, &run.cluster).await?).await?;
        run.report.has_left = true;
        run.report
    } else {
        if let Some(own) = daemon_credential(&config.node) {
            wanted.learn_masters(&own);
        }
        wanted.find_way_to_masters().await;
        wanted.warn_of_missing_data(&config);
        run.set_up(wanted).await?
    };
    report.print(json);
    Ok(())
}

/// One run of the command.
struct Run {
    cluster: Locator,
    json: bool,
    report: Report,
}

impl Run {
    async fn set_up(mut self, mut wanted: Wanted) -> Result<Report, Fail> {
        self.take(&wanted, &recovery::plan(&wanted, &self.cluster).await?).await?;
        if wanted.args.restore.is_some() || !wanted.args.alone.is_empty() {
            wanted.survivor = recovery::own_key()?;
        }

        if wanted.args.restore.is_some() && !wanted.args.dry_run && !wanted.moves_masters() {
            wanted.move_masters_to(recovery::own_address(&self.cluster).await?);
        }

        let plan = Plan::make(&wanted).await?;
        self.take(&wanted, &plan.steps).await?;
        if wanted.args.dry_run { Ok(self.report) } else { self.report.gather(&wanted, &plan).await }
    }

    async fn take(&mut self, wanted: &Wanted, steps: &[Step]) -> Result<(), Fail> {
        for step in steps {
            if !self.json {
                say!("{}{step}", if wanted.args.dry_run { "would " } else { "" });
            }
            self.report.add_step(step.to_string());
            if !wanted.args.dry_run {
                step.take(wanted, &self.cluster).await?;
            }
        }
        Ok(())
    }
}

/// Finds the masters through the daemons of this machine.
fn own_cluster() -> Locator {
    Locator { no_wait: true, ..Locator::default() }
}
