//! `mooseng`: creates a cluster, shows its state and changes it. The commands parse their
//! arguments, call [`mooseng_admin`] and print its results.

mod admin;
mod aliases;
mod backup;
mod ca;
mod changes;
mod check;
mod class;
mod copies;
mod events;
mod export;
mod file;
pub(crate) mod help;
mod hints;
mod init;
pub(crate) mod key;
mod manual;
mod mounts;
mod region;
pub(crate) mod restore;
mod s3;
mod snapshot;
pub(crate) mod status;
mod support;
mod top;
mod traps;
mod trees;
mod umount;
mod unnamed_files;
mod upgrade;
mod usage;
mod volume;

use crate::dev;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use mooseng_admin::{Locator, Masters};
use mooseng_process::config::Config;
use mooseng_process::fail::{self, Fail};
use mooseng_process::{out, say};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "mooseng", version, about = "A distributed POSIX filesystem")]
struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

/// Flags of every command.
#[derive(Args, Clone)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Common {
    /// Addresses of the masters, as HOST or HOST:PORT; each master serves gRPC on PORT+1
    #[arg(long, global = true, value_delimiter = ',', value_name = "ADDR")]
    masters: Vec<String>,
    /// gRPC endpoints to use instead of the ones derived from --masters
    #[arg(long, global = true, value_delimiter = ',', value_name = "ADDR")]
    grpc: Vec<String>,
    /// Configuration file
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Administrator credential [default: the current user's credential for the cluster]
    #[arg(long, global = true, value_name = "FILE")]
    credential: Option<PathBuf>,
    /// Fail if this user has not been admitted, instead of waiting for `mooseng admit`
    #[arg(long, global = true)]
    no_wait: bool,
    /// Do not ask for confirmation
    #[arg(long, short, global = true)]
    yes: bool,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

impl Common {
    pub(crate) fn load(&self) -> Result<Config, Fail> {
        Config::load(self.config.as_deref())
    }

    fn locator(&self) -> Locator {
        let Common { masters, grpc, config, credential, no_wait, .. } = self.clone();
        Locator { masters, grpc, config, credential, no_wait, kept: None }
    }

    fn connect(&self) -> Result<Masters, Fail> {
        self.locator().connect()
    }

    /// How a suggested command must begin to reach the same cluster as this one.
    fn program(&self) -> String {
        let path = |path: &Option<PathBuf>| path.clone().unwrap_or_default().display().to_string();
        let flags = [
            ("masters", self.masters.join(",")),
            ("grpc", self.grpc.join(",")),
            ("config", path(&self.config)),
            ("credential", path(&self.credential)),
        ];
        let given = flags.iter().filter(|(_, value)| !value.is_empty());
        let words = given.map(|(flag, value)| format!(" --{flag} {}", out::shell_word(value)));
        format!("mooseng{}", String::from_iter(words))
    }

    /// Prints the result of a command: `value` for programs, or `text` for people.
    pub(crate) fn print(&self, value: &impl serde::Serialize, text: &str) {
        if self.json { out::json(value) } else { say!("{text}") }
    }
}

#[derive(Subcommand)]
enum Command {
    /// Set up this machine to create or join a cluster
    ///
    /// The machine can join as a master, a chunkserver or a client. Requires the MooseNG package
    /// and systemd.
    Setup(crate::setup::Args),
    /// Print the `mooseng setup` command that joins another machine to the cluster
    Invite(ca::InviteArgs),
    /// Initialise the data directory of a new cluster's first master
    Init(init::InitArgs),
    /// Run a local cluster for testing and development
    ///
    /// The whole cluster and a mount run in a single process.
    Dev(dev::DevArgs),
    /// Show cluster health, masters, chunkservers and data redundancy
    ///
    /// Each problem is listed with a suggested fix.
    Status,
    /// Check cluster health and list any problems
    ///
    /// The exit code is 0 if there are no problems, 2 if a problem is critical or no master
    /// responds, and 1 otherwise.
    Health,
    /// Collect diagnostics into a support bundle
    ///
    /// The bundle is a single text file with this machine's software versions, configuration and
    /// recent logs, and the cluster's status and events. It contains no keys, join tokens or file
    /// contents, but it does contain host names, and the logs may mention file names. This command
    /// also works while the masters are down.
    Support {
        /// Output file [default: mooseng-support-HOST-TIME.txt]
        file: Option<PathBuf>,
    },
    /// Show the cluster's event log
    ///
    /// The log records leader changes, administrative commands, and the start and end of each
    /// problem.
    Events {
        /// Show only the last COUNT events [default: all; the masters keep 4,096]
        #[arg(long, short = 'n', value_name = "COUNT")]
        last: Option<usize>,
    },
    /// Serve the web dashboard
    ///
    /// The dashboard is read-only. By default it listens on 127.0.0.1, at a URL that contains a
    /// secret. To run it as a service with a fixed URL, use --password-file.
    Ui(crate::ui::Args),
    /// List connected clients and their load, or evict a client
    Mounts(mounts::MountsArgs),
    /// Show the busiest clients, users, jobs or volumes
    ///
    /// On a terminal, the display refreshes every second.
    Top {
        /// How to group the load
        #[arg(long, value_enum, default_value = "mount", ignore_case = true)]
        by: top::By,
    },
    /// Stream changes under a directory
    ///
    /// Changes made by any client are included. With --json, each change is printed as one JSON
    /// object per line.
    Watch(changes::WatchArgs),
    /// Show, enable or disable a volume's change feed
    ///
    /// `mooseng watch` reads changes from this feed.
    Feed(changes::FeedArgs),
    /// List the files deleted from a directory
    ///
    /// Each entry shows when it was deleted, by which user and on which host.
    Trash {
        /// A directory on a mount
        #[arg(default_value = ".")]
        dir: PathBuf,
    },
    /// List the processes that hold or are waiting for locks on a file
    Locks {
        /// File on a mount; with --masters or --grpc, you can also give its path from the cluster's
        /// root directory
        path: PathBuf,
    },
    /// Show the performance counters of a local mount
    Stats {
        /// Mount point, or any path under it
        dir: PathBuf,
    },
    /// List, add and remove masters
    #[command(subcommand)]
    Master(admin::MasterCommand),
    /// Manage chunkservers and their disks
    #[command(subcommand)]
    Chunkserver(admin::ChunkserverCommand),
    /// Manage storage classes
    ///
    /// A storage class defines how files are stored: with replication or with erasure coding.
    #[command(subcommand)]
    Class(class::ClassCommand),
    /// Show where a file is stored, verify it, or list files at risk
    #[command(subcommand)]
    File(FileCommand),
    /// Create, list, lock, delete and schedule snapshots
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Restore files from the trash or from a snapshot
    ///
    /// By default, deleted files are restored from the trash. With --to, each path is rolled back
    /// to its contents in a snapshot.
    Undo(trees::UndoArgs),
    /// Show or configure a volume's trash and automatic snapshots
    History(snapshot::HistoryArgs),
    /// Show or set a volume's quotas and rate limits
    ///
    /// Limits always apply to a whole volume. To limit a single directory, create it as a volume
    /// with `mooseng volume create`.
    Quota(usage::QuotaArgs),
    /// Prefetch files into a mount's local disk cache
    Warm {
        /// Files or directories to prefetch; symbolic links inside directories are not followed
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
    /// Show the disk usage of directories on a mount, instantly
    Du {
        /// Files or directories to measure; symbolic links are not followed
        #[arg(default_value = ".")]
        paths: Vec<PathBuf>,
    },
    /// List the changes since a snapshot
    ///
    /// Each path is marked as added (+), removed (-) or modified (M).
    Diff {
        /// A file or directory on a mount
        path: PathBuf,
        /// Snapshot to compare from: its name, or a time such as `yesterday 14:00`
        from: String,
        /// Later snapshot or time to compare to [default: the current state]
        to: Option<String>,
    },
    /// Clone a file or directory tree without copying its data
    ///
    /// The clone keeps all attributes and shares its data with the source. Source and target must
    /// be on the same mount.
    Clone {
        /// File or directory to clone; a symbolic link is not followed
        source: PathBuf,
        /// Path of the clone, which must not exist
        target: PathBuf,
    },
    /// Import a directory tree from MooseFS or another filesystem
    ///
    /// Storage classes, quotas and exports can be imported from MooseFS too. Run the command again
    /// to pick up later changes.
    Import(crate::import::Args),
    /// Schedule off-site backups of a volume with systemd
    ///
    /// The systemd timers create, verify and prune the backups.
    #[command(subcommand)]
    Offsite(copies::offsite::Command),
    /// Back up a volume to an off-site repository
    ///
    /// Takes a snapshot of the volume and stores it, encrypted, in a directory or an S3 bucket.
    /// Later runs are incremental.
    Send(copies::send::Args),
    /// Restore, list or verify off-site backups
    ///
    /// Reads the backups created by `mooseng send`. No running cluster is required.
    Receive(copies::receive::Args),
    /// Delete old off-site backups and free their space
    Prune(copies::prune::Args),
    /// Back up the cluster's metadata
    ///
    /// A metadata backup contains all directory entries, attributes and keys, but not the file data
    /// stored on the chunkservers.
    Backup(backup::BackupArgs),
    /// Restore a master from a metadata backup
    ///
    /// Creates a new data directory for a master. Use this when the data directories of all masters
    /// have been lost.
    Restore(restore::RestoreArgs),
    /// Show, hold or finalize an upgrade of the masters
    ///
    /// An upgrade that is on hold can be rolled back.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Check a metadata backup or the running cluster for damage
    ///
    /// The exit code is 1 if any damage is found.
    Check {
        /// Metadata backup written by `mooseng backup` [default: check the running cluster]
        file: Option<PathBuf>,
        /// Encryption key file, if the backup is encrypted
        #[arg(long, value_name = "FILE", requires = "file")]
        key: Option<PathBuf>,
    },
    /// Generate an encryption key for `send` and `backup`
    Key {
        /// Key file to create, which must not exist
        file: PathBuf,
    },
    /// Set rate limits for data movement and repair
    #[command(subcommand)]
    Move(backup::MoveCommand),
    /// Print a join token for a manually started master or chunkserver
    Token(ca::TokenArgs),
    /// Admit a waiting process, using the code that it printed
    Admit(ca::AdmitArgs),
    /// Manage the certificate authority (CA) and identity keys
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// List and configure regions, or declare a region lost
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Manage volumes
    ///
    /// A volume is a directory that can be exported and mounted on its own.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Manage exports, which control access to volumes
    ///
    /// An export defines which clients may mount a volume, and with which permissions.
    #[command(subcommand)]
    Export(export::ExportCommand),
    /// Run an S3 gateway, and manage access keys and buckets
    #[command(subcommand)]
    S3(s3::S3Command),
    /// Run a component of the Kubernetes CSI driver
    Csi(mooseng_csi::Args),
    /// Benchmark a directory on MooseNG or any other filesystem
    Bench(mooseng_bench::BenchArgs),
    /// Unmount a directory, even if its mount process was killed
    Umount(umount::UmountArgs),
    /// Generate man pages and completions for bash, zsh and fish
    Manual {
        /// Output directory; `man` and `completions` are created inside it
        dir: PathBuf,
    },
}

#[derive(Subcommand)]
enum FileCommand {
    /// Show which chunks and chunkservers store a file's data
    Info {
        /// File on a mount; with --masters or --grpc, you can also give its path from the cluster's
        /// root directory
        path: PathBuf,
    },
    /// Verify all replicas of a file or directory tree
    ///
    /// Every replica is read and checked. The exit code is 1 if any replica is damaged or could not
    /// be checked.
    Scrub {
        /// File or directory on a mount; with --masters or --grpc, you can also give its path from
        /// the cluster's root directory
        path: PathBuf,
    },
    /// List files that are unreadable or have no redundancy left
    AtRisk {
        /// Simulate the loss of these chunkservers, given as IDs, host names, or labels such as
        /// rack=r1 or region=eu
        #[arg(long, value_delimiter = ',', value_name = "SERVER|LABEL")]
        without: Vec<String>,
    },
}

/// The parser of `mooseng`, with its aliases and its help.
pub(crate) fn command() -> clap::Command {
    help::add(aliases::add(Cli::command()))
}

/// The program `mooseng`.
pub fn main() -> ExitCode {
    let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    let words = Vec::from_iter(words);
    let parsed = command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches));
    let cli = parsed.unwrap_or_else(|error| hints::improve(error, &command(), &words).exit());

    let outcome = run(cli).map_err(|fail| match hints::advice(&command(), &words) {
        Some(advice) => fail.with_remedy(advice),
        None => fail,
    });
    fail::exit("mooseng", outcome)
}

fn run(cli: Cli) -> Result<(), Fail> {
    let common = cli.common;
    match cli.command {
        Command::Setup(args) => wait(crate::setup::run(&common.locator(), common.json, args)),
        Command::Invite(args) => wait(ca::invite(&common, args)),
        Command::Init(args) => init::run(&common, &args),
        Command::Dev(args) => dev::run(&args),
        Command::S3(command) => s3::run(&common, command),
        Command::Csi(args) => mooseng_csi::run(common.locator(), args),
        Command::Bench(args) => mooseng_bench::run(common.json, &args),
        Command::Umount(args) => umount::run(&common, &args),
        Command::Status => wait(status::run(&common)),
        Command::Health => std::process::exit(wait(status::health(&common))?.into()),
        Command::Support { file } => support::run(&common, file),
        Command::Events { last } => wait(events::run(&common, last)),
        Command::Ui(args) => wait(crate::ui::run(common.locator(), common.json, &args)),
        Command::Mounts(args) => wait(mounts::mounts(&common, args)),
        Command::Top { by } => wait(top::run(&common, by)),
        Command::Watch(args) => wait(changes::watch(&common, args)),
        Command::Feed(args) => wait(changes::feed(&common, args)),
        Command::Trash { dir } => changes::trash(&common, &dir),
        Command::Locks { path } => wait(mounts::locks(&common, &path)),
        Command::Stats { dir } => mounts::stats(&common, &dir),
        Command::Clone { source, target } => trees::clone(&common, &source, &target),
        Command::Import(args) => crate::import::run(&common.locator(), common.json, &args),
        Command::Undo(args) => trees::undo(&common, &args),
        Command::History(args) => wait(snapshot::history(&common, args)),
        Command::Quota(args) => wait(usage::quota(&common, args)),
        Command::Warm { paths } => mounts::warm(&common, &paths),
        Command::Du { paths } => usage::du(&common, &paths),
        Command::Diff { path, from, to } => trees::diff(&common, &path, &from, to.as_deref()),
        Command::Manual { dir } => manual::write(&dir),
        Command::File(FileCommand::AtRisk { without }) => wait(file::at_risk(&common, &without)),
        Command::File(FileCommand::Scrub { path }) => wait(file::scrub(&common, &path)),
        Command::Master(command) => wait(admin::master(&common, command)),
        Command::Chunkserver(command) => wait(admin::chunkserver(&common, command)),
        Command::Snapshot(command) => wait(snapshot::run(&common, command)),
        Command::Offsite(command) => copies::offsite::run(&common, command),
        Command::Send(args) => copies::send::run(&common, &args),
        Command::Receive(args) => copies::receive::run(&common, &args),
        Command::Prune(args) => copies::prune::run(&common, &args),
        Command::Backup(args) => wait(backup::run(&common, args)),
        Command::Restore(args) => wait(restore::run(&common, args)),
        Command::Upgrade(command) => wait(upgrade::run(&common, command)),
        Command::Check { file, key } => wait(check::run(&common, file.as_deref(), key.as_deref())),
        Command::Key { file } => key::create(&common, &file),
        Command::Move(command) => wait(backup::limit(&common, command)),
        Command::Token(args) => wait(ca::token(&common, args)),
        Command::Admit(args) => wait(ca::admit(&common, args)),
        Command::Region(command) => wait(region::run(&common, command)),
        Command::Ca(command) => wait(ca::run(&common, command)),
        Command::Volume(command) => wait(volume::run(&common, command)),
        Command::Export(command) => wait(export::export(&common, command)),
        Command::Class(command) => wait(class::run(&common, command)),
        Command::File(FileCommand::Info { path }) => wait(file::info(&common, &path)),
    }
}

/// Runs a command that sends requests to masters.
pub(crate) fn wait<T>(work: impl Future<Output = Result<T, Fail>>) -> Result<T, Fail> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Fail::runtime)?.block_on(work)
}

#[cfg(test)]
mod tests;
