//! `mooseng`: creates a cluster, shows its state and changes it. The commands parse their
//! arguments, call [`mooseng_admin`] and print its results.

mod admin;
mod backup;
mod ca;
mod changes;
mod check;
mod class;
mod copies;
mod events;
mod export;
mod file;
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
mod trees;
mod umount;
mod unnamed_files;
mod upgrade;
mod usage;
mod volume;

use crate::dev;
use clap::{Args, Parser, Subcommand};
use mooseng_admin::{Locator, Masters};
use mooseng_process::config::Config;
use mooseng_process::fail::{self, Fail};
use mooseng_process::{out, say};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "mooseng", version, about = "A POSIX filesystem over many machines")]
pub(crate) struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

/// Flags of every command.
#[derive(Args, Clone)]
pub(crate) struct Common {
    /// Masters of the cluster, HOST or HOST:PORT; each has its gRPC service at the next port
    #[arg(long, global = true, value_delimiter = ',', value_name = "ADDR")]
    masters: Vec<String>,
    /// gRPC services to ask instead of those of --masters
    #[arg(long, global = true, value_delimiter = ',', value_name = "ADDR")]
    grpc: Vec<String>,
    /// Configuration file
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// An administrator's credential [default: the one that this user has for the cluster]
    #[arg(long, global = true, value_name = "FILE")]
    credential: Option<PathBuf>,
    /// Fail if the masters do not know this user, and do not wait for `mooseng admit`
    #[arg(long, global = true)]
    no_wait: bool,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

impl Common {
    pub(crate) fn load(&self) -> Result<Config, Fail> {
        Config::load(self.config.as_deref())
    }

    fn locator(&self) -> Locator {
        let Common { masters, grpc, config, credential, no_wait, json: _ } = self.clone();
        Locator { masters, grpc, config, credential, no_wait, kept: None }
    }

    fn connect(&self) -> Result<Masters, Fail> {
        self.locator().connect()
    }

    /// Prints the result of a command: `value` for programs, or `text` for people.
    pub(crate) fn print(&self, value: &impl serde::Serialize, text: &str) {
        if self.json { out::json(value) } else { say!("{text}") }
    }
}

#[derive(Subcommand)]
enum Command {
    /// Set this machine up, with the package and systemd: create a cluster, or join one as a master,
    /// chunkserver or mount
    Setup(crate::setup::Args),
    /// Print the `mooseng setup` command with which another machine joins
    Invite(ca::InviteArgs),
    /// Make the data directory of the first master of a new cluster
    Init(init::InitArgs),
    /// Run a whole cluster and a mount in one process, for trying and developing
    Dev(dev::DevArgs),
    /// Show each problem with its remedy, the masters, the chunkservers and the state of the data
    Status,
    /// Show only the problems; the exit code is 0 if there are none, 2 if one is critical or no
    /// master answers, otherwise 1
    Health,
    /// Write a support bundle: this machine's versions, configuration and recent logs, and the cluster's
    /// status and events
    ///
    /// The bundle is one text file. It has no keys, tokens or file contents, but it has host names, and the
    /// logs may name files. The command also works while the masters are down.
    Support {
        /// The file to create [default: mooseng-support-HOST-TIME.txt]
        file: Option<PathBuf>,
    },
    /// Show what has happened: problems that began and ended, new leaders, and the commands of
    /// administrators
    Events {
        /// Only so many of the latest [default: all 4,096 that the masters keep]
        #[arg(long, short = 'n', value_name = "COUNT")]
        last: Option<usize>,
    },
    /// Serve pages about the cluster on this machine, and print their address
    Ui {
        /// Port on 127.0.0.1 [default: a free one]
        #[arg(long)]
        port: Option<u16>,
    },
    /// Show the mounts with their load, or evict one
    Mounts(mounts::MountsArgs),
    /// Show the busiest mounts, users, jobs or volumes; on a terminal again and again
    Top {
        /// What each line is about
        #[arg(long, value_enum, default_value = "mount", ignore_case = true)]
        by: top::By,
    },
    /// Print each change below a directory, from any machine; with --json one object in each line
    Watch(changes::WatchArgs),
    /// Show or switch the feed of a volume, from which `watch` gets the changes
    Feed(changes::FeedArgs),
    /// Show what was removed from a directory, by whom and on which machine
    Trash {
        /// A directory on a mount
        #[arg(default_value = ".")]
        dir: PathBuf,
    },
    /// Show which programs have locked a file, and which wait
    Locks {
        /// Path of a file on a mount; with --masters or --grpc, also its path from the root of the
        /// cluster's filesystem
        path: PathBuf,
    },
    /// Show the counters of one mount of this machine
    Stats {
        /// The mount, or any path in it
        dir: PathBuf,
    },
    /// Show, add and remove masters
    #[command(subcommand)]
    Master(admin::MasterCommand),
    /// Show, maintain, drain and remove chunkservers and their disks
    #[command(subcommand)]
    Chunkserver(admin::ChunkserverCommand),
    /// Show, create and choose storage classes, which say how files are stored: copies or erasure
    /// code
    #[command(subcommand)]
    Class(class::ClassCommand),
    /// Show where files are stored, and which are at risk
    #[command(subcommand)]
    File(FileCommand),
    /// Take, show, lock, delete and schedule snapshots
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Bring removed files back from the trash, or give a path the content that it had at a
    /// snapshot
    Undo(trees::UndoArgs),
    /// Show or set what a volume keeps without being asked: the trash, and snapshots of each minute
    History(snapshot::HistoryArgs),
    /// Show or set how much a volume may hold, and how much load it may cause
    Quota(usage::QuotaArgs),
    /// Read files into the cache that their mount has on a local disk
    Warm {
        /// Directories or files; symbolic links below them are not followed
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
    /// Show at once how much lies below directories on a mount
    Du {
        /// Directories or files; symbolic links are not followed
        #[arg(default_value = ".")]
        paths: Vec<PathBuf>,
    },
    /// List what was added (+), removed (-) or changed (M) since a snapshot
    Diff {
        /// A file or directory on a mount
        path: PathBuf,
        /// Name of the snapshot, or a time as for `undo --to`
        from: String,
        /// A later snapshot or time [default: the present]
        to: Option<String>,
    },
    /// Copy a file or a tree within one mount, with all attributes; the copies share the stored
    /// bytes
    Clone {
        /// A file or directory; a symbolic link is not followed
        source: PathBuf,
        /// The new name, which must not exist
        target: PathBuf,
    },
    /// Copy a tree of another filesystem in, with the classes, quotas and exports of MooseFS; a
    /// repetition follows the changes
    Import(crate::import::Args),
    /// Schedule off-site backups of a volume with systemd: sending, verification and pruning
    #[command(subcommand)]
    Offsite(copies::offsite::Command),
    /// Copy a snapshot of a volume into a directory or an S3 bucket, encrypted; a repetition sends only the
    /// changes
    Send(copies::send::Args),
    /// Restore, list or verify the copies that `send` has made; this needs no cluster
    Receive(copies::receive::Args),
    /// Thin out the copies that `send` has made, and free their space
    Prune(copies::prune::Args),
    /// Write the masters' tables to a file: all names, attributes and keys, but not the bytes on
    /// the chunkservers
    Backup(backup::BackupArgs),
    /// Make a master's data directory from a backup, after those of all masters are lost
    Restore(restore::RestoreArgs),
    /// Hold an upgrade of the masters so that it can be rolled back, or finalize it
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Verify a backup, or the running cluster; the exit code is 1 if anything is damaged
    Check {
        /// A file that `mooseng backup` has written [default: the cluster]
        file: Option<PathBuf>,
        /// The file with the key of an encrypted backup
        #[arg(long, value_name = "FILE", requires = "file")]
        key: Option<PathBuf>,
    },
    /// Write a new key for `send` and `backup` into a file
    Key {
        /// The file, which must not exist
        file: PathBuf,
    },
    /// Set the speed at which stored bytes move, or are repaired
    #[command(subcommand)]
    Move(backup::MoveCommand),
    /// Print the token for a master or chunkserver that you start by hand
    Token(ca::TokenArgs),
    /// Let a process in that waits and has printed its code
    Admit(ca::AdmitArgs),
    /// Give the cluster an identity, renew it, and show or revoke the keys that it knows
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// Show the regions, or give one up
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Create and show volumes: directories that can be exported by themselves
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Say which machines may mount which volume, and with which rights
    #[command(subcommand)]
    Export(export::ExportCommand),
    /// Serve the files of exports as the objects of S3, and manage the keys for that
    #[command(subcommand)]
    S3(s3::S3Command),
    /// Run a part of the driver that gives Kubernetes its volumes
    Csi(mooseng_csi::Args),
    /// Measure how fast a directory is, on a mount or anywhere else
    Bench(mooseng_bench::BenchArgs),
    /// Unmount a directory, also after its mount process was killed
    Umount(umount::UmountArgs),
    /// Write the man pages and the completions for bash, zsh and fish
    Manual {
        /// Directory that gets the folders `man` and `completions`
        dir: PathBuf,
    },
}

#[derive(Subcommand)]
enum FileCommand {
    /// Show which chunks and chunkservers hold the bytes of a file
    Info {
        /// Path of a file on a mount; with --masters or --grpc, also its path from the root of the
        /// cluster's filesystem
        path: PathBuf,
    },
    /// Read and check all replicas of a file, or of the files below a directory; the exit code is 1
    /// unless all are good
    Scrub {
        /// A file or directory on a mount; with --masters or --grpc, also its path from the root of
        /// the cluster's filesystem
        path: PathBuf,
    },
    /// List the files that cannot be read now, and those that have no redundancy left
    AtRisk {
        /// As if these chunkservers were gone too: numbers such as s3, or labels such as rack=r1 or
        /// region=eu
        #[arg(long, value_delimiter = ',', value_name = "SERVER|LABEL")]
        without: Vec<String>,
    },
}

/// The program `mooseng`.
pub fn main() -> ExitCode {
    fail::exit("mooseng", run(Cli::parse()))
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
        Command::Ui { port } => wait(ui(&common, port.unwrap_or(0))),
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

async fn ui(common: &Common, port: u16) -> Result<(), Fail> {
    let pages = crate::ui::Pages::open(&common.locator(), port).await?;
    pages.try_masters().await?;
    common.print(&serde_json::json!({ "url": pages.url }), &pages.url);
    match pages.serve().await {}
}

/// Runs a command that sends requests to masters.
pub(crate) fn wait<T>(work: impl Future<Output = Result<T, Fail>>) -> Result<T, Fail> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Fail::runtime)?.block_on(work)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    /// clap panics when it reads a global flag that a command has defined with another type.
    #[test]
    fn a_flag_with_the_name_of_a_global_one_has_its_type() {
        let top = super::Cli::command();
        let mut commands = Vec::from_iter(top.get_subcommands());
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands());
            for own in command.get_arguments() {
                for global in top.get_arguments().filter(|global| global.get_id() == own.get_id()) {
                    let types = [own, global].map(|arg| arg.get_value_parser().type_id());
                    assert_eq!(types[0], types[1], "{} {own:?}", command.get_name());
                }
            }
        }
    }
}
