//! `mooseng-mount` as a helper of mount(8) for the types `mooseng` and `fuse.mooseng`. mount(8)
//! starts it under another name, and expects its own flags and exit codes.

use clap::Parser;
use mooseng_process::fail::Fail;
use rustix::thread::LinkNameSpaceType;
use std::fs::File;
use std::os::fd::AsFd;
use std::process::ExitCode;

/// Wrong command line or configuration.
const EX_USAGE: u8 = 1;
/// The mount or unmount has failed.
const EX_FAIL: u8 = 32;

/// Options that mount(8) leaves out of the list that it passes, because they are its defaults. All
/// others are in that list, even if a remount changes only one of them.
const DEFAULTS: &str = "rw,suid,dev,exec,async,nodirsync,atime,diratime,nolazytime,symfollow";

#[derive(Parser)]
#[command(name = "mount.mooseng", version, about = "Mount a MooseNG filesystem (mount(8) helper)")]
struct Cli {
    /// Comma-separated list of masters, or `none` to use the masters from the configuration
    source: String,
    /// Mount point
    dir: String,
    /// Comma-separated mount options
    #[arg(short)]
    options: Vec<String>,
    /// Ignore unknown options
    #[arg(short)]
    sloppy: bool,
    /// Check everything, but do not mount
    #[arg(short)]
    fake: bool,
    /// Ignored: /etc/mtab is never written
    #[arg(short)]
    no_mtab: bool,
    /// Print what was mounted
    #[arg(short)]
    verbose: bool,
    /// Mount namespace to use, given as the PID of a process in it or as a namespace file
    #[arg(short = 'N')]
    namespace: Option<String>,
    /// Filesystem type, as in fstab
    #[arg(short = 't')]
    kind: Option<String>,
}

pub(super) fn main() -> ExitCode {
    helper("mount.mooseng", run)
}

/// Runs a helper of mount(8) or umount(8), and gives the exit codes that these expect.
pub(super) fn helper<C: Parser>(name: &str, run: impl FnOnce(C) -> Result<u8, Fail>) -> ExitCode {
    let cli = match C::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EX_USAGE } else { 0 });
        }
    };
    let code = run(cli).unwrap_or_else(|fail| {
        eprintln!("{name}: {fail}");
        fail.code()
    });
    ExitCode::from(match code {
        0 => 0,
        2 => EX_USAGE,
        _ => EX_FAIL,
    })
}

fn run(cli: Cli) -> Result<u8, Fail> {
    enter(cli.namespace.as_deref())?;
    let mut options = super::split(&[DEFAULTS.to_owned()]);
    options.extend(super::split(&cli.options));
    if cli.sloppy {
        options.retain(|option| super::is_known(option));
    }
    let converted = super::Cli {
        places: vec![cli.source, cli.dir],
        options,
        verbose: cli.verbose,
        by_mount: true,
        ..super::Cli::default()
    };
    if !cli.fake {
        super::run(&converted)
    } else if super::remounts(&converted.options) {
        Ok(0)
    } else {
        super::check(&converted).map(|_| 0)
    }
}

/// Moves this thread into the mount namespace, if one is named. The program has no other threads
/// yet, and later ones inherit it.
pub(super) fn enter(namespace: Option<&str>) -> Result<(), Fail> {
    let Some(namespace) = namespace else { return Ok(()) };
    let file = match namespace.parse::<u32>() {
        Ok(pid) => File::open(format!("/proc/{pid}/ns/mnt")),
        Err(_) => File::open(namespace),
    };
    let kind = Some(LinkNameSpaceType::Mount);
    file.and_then(|file| Ok(rustix::thread::move_into_link_name_space(file.as_fd(), kind)?))
        .map_err(|e| Fail::new(format!("namespace {namespace}: {e}")))
}
