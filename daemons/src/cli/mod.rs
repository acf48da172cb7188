//! `mooseng`: creates a cluster, shows its state and changes it. The commands parse their arguments, call
//! [`crate::api`] and print its results.

mod admin;
mod ca;
mod class;
mod export;
mod file;
mod init;
pub(crate) mod out;
mod region;
mod status;
mod umount;

use crate::api::{Locator, Masters};
use crate::config::Config;
use crate::fail::{self, Fail};
use crate::{bench, dev};
use clap::{Args, Parser, Subcommand};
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
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

impl Common {
    fn load(&self) -> Result<Config, Fail> {
        Config::load(self.config.as_deref())
    }

    fn locator(&self) -> Locator {
        let Common { masters, grpc, config, credential, json: _ } = self.clone();
        Locator { masters, grpc, config, credential }
    }

    fn connect(&self) -> Result<Masters, Fail> {
        self.locator().connect()
    }
}

#[derive(Subcommand)]
enum Command {
    /// Make the data directory of the first master of a new cluster
    Init(init::InitArgs),
    /// Run a whole cluster and a mount in one process, for trying and developing
    Dev(dev::DevArgs),
    /// Show the masters, the chunkservers and the state of the data
    Status,
    /// Show, add and remove masters
    #[command(subcommand)]
    Master(admin::MasterCommand),
    /// Show, drain and remove chunkservers
    #[command(subcommand)]
    Chunkserver(admin::ChunkserverCommand),
    /// Show, create and choose storage classes, which say how files are stored: copies or erasure code
    #[command(subcommand)]
    Class(class::ClassCommand),
    /// Show where files are stored
    #[command(subcommand)]
    File(FileCommand),
    /// Print the word with which a new master or chunkserver joins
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
    Volume(export::VolumeCommand),
    /// Say which machines may mount which volume, and with which rights
    #[command(subcommand)]
    Export(export::ExportCommand),
    /// Measure how fast a directory is, on a mount or anywhere else
    Bench(bench::BenchArgs),
    /// Unmount a directory, also after its mount process was killed
    Umount(umount::UmountArgs),
}

#[derive(Subcommand)]
enum FileCommand {
    /// Show which chunks and chunkservers hold the bytes of a file
    Info {
        /// Path of a file on a mount; with --masters or --grpc, its path from the root of the cluster's filesystem
        path: PathBuf,
    },
}

/// The program `mooseng`.
pub fn main() -> ExitCode {
    fail::exit("mooseng", run(Cli::parse()))
}

fn run(cli: Cli) -> Result<(), Fail> {
    let common = cli.common;
    match cli.command {
        Command::Init(args) => init::run(&common, &args),
        Command::Dev(args) => dev::run(&args),
        Command::Bench(args) => bench::run(common.json, &args),
        Command::Umount(args) => umount::run(&common, &args),
        Command::Status => wait(status::run(&common)),
        Command::Master(command) => wait(admin::master(&common, command)),
        Command::Chunkserver(command) => wait(admin::chunkserver(&common, command)),
        Command::Token(args) => wait(ca::token(&common, args)),
        Command::Admit(args) => wait(ca::admit(&common, args)),
        Command::Region(command) => wait(region::run(&common, command)),
        Command::Ca(command) => wait(ca::run(&common, command)),
        Command::Volume(command) => wait(export::volume(&common, command)),
        Command::Export(command) => wait(export::export(&common, command)),
        Command::Class(command) => wait(class::run(&common, command)),
        Command::File(FileCommand::Info { path }) => wait(file::info(&common, &path)),
    }
}

/// Runs a command that sends requests to masters.
fn wait<F: Future<Output = Result<(), Fail>>>(work: F) -> Result<(), Fail> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Fail::runtime)?.block_on(work)
}
