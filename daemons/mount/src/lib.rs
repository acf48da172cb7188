//! `mooseng-mount`: mounts a cluster on a directory.
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod by_mount;
mod cache;
mod keeper;
pub mod metrics;
pub mod predecessors;
pub mod socket;
mod takeover;
pub mod unmounting;
mod views;
mod waiting;

use crate::metrics::{METRICS, Sample};
use clap::Parser;
use mooseng_admission::Admission;
use mooseng_client::{Client, ClientConfig, ConnectError};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::limits::Limits;
use mooseng_core::pb::Greeting;
use mooseng_fuse::{MountConfig, MountError, Mounted};
use mooseng_process::config::{Config, MASTER_LISTEN, address};
use mooseng_process::fail::{self, Fail};
use mooseng_process::signals::{self, Stop};
use mooseng_process::{credentials, files, logging};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;
use takeover::{Door, Left, Predecessor};

const NAME: &str = "mooseng-mount";
/// The option that changes an existing mount.
const REMOUNT: &str = "remount";
const SUBDIR_REMEDY: &str = "name a directory of the export";
/// Line by which the background process reports that the mount is up.
pub const READY: &str = "mounted";
/// With `--report`, a mount whose `subdir` is missing prints this in front of its message.
const NO_SUBDIR: &str = "no-subdir: ";
/// After a signal the mount stays in place for at most this time, while it writes back.
const WRITTEN_BACK_WITHIN: Duration = Duration::from_secs(10);
/// After an unmount the process serves open files for at most this time.
const PATIENCE: Duration = Duration::from_secs(30);

/// The command line of `mooseng-mount`.
#[derive(Default, Parser)]
#[command(name = "mooseng-mount", version, about = "Mount a MooseNG filesystem")]
pub struct Cli {
    /// An export's credential file or a comma-separated list of masters (HOST or HOST:PORT),
    /// followed by the mount point. If only DIR is given, the masters come from the configuration
    #[arg(value_name = "[FILE|MASTERS] DIR", num_args = 1..=2, required = true)]
    places: Vec<String>,
    /// Comma-separated mount options, as for mount(8): ro, noexec, suid, dev, noatime, allow_other,
    /// noallow_other, nolock, sync_close, exact, open_age=SECONDS, allow_idmap, retry, remount,
    /// ...; also config=FILE, threads=N, credential=FILE, subdir=PATH, region=NAME, metrics=ADDR,
    /// cache_dir=DIR, cache_size=SIZE, and export=NAME to select an open export
    #[arg(short = 'o', value_name = "OPTIONS")]
    options: Vec<String>,
    /// Stay in the foreground, for systemd services and containers
    #[arg(long, short)]
    foreground: bool,
    /// Print what was mounted
    #[arg(long, short)]
    verbose: bool,
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Number of threads that handle FUSE requests; 0 means one per CPU
    #[arg(long, default_value_t = 0)]
    threads: usize,
    /// Upgrade the running mount at DIR to this binary without unmounting, keeping its options
    #[arg(long, conflicts_with_all = ["options", "foreground", "config", "threads", "takeover"])]
    upgrade: bool,
    /// Take over the running mount at DIR from its current process, which must use the same export
    #[arg(long)]
    takeover: bool,
    /// Restart the systemd unit of the mount at DIR whenever its process has crashed
    #[arg(long, hide = true)]
    keep: bool,
    /// Serve the mount at DIR whose process has crashed; its connection comes on standard input
    #[arg(long, hide = true, requires = "foreground")]
    after_crash: bool,
    /// The file in which the mount records the numbers of snapshots for --after-crash
    #[arg(long, hide = true, requires = "foreground")]
    views: Option<PathBuf>,
    /// Report on standard output that the mount is up
    #[arg(long, hide = true)]
    report: bool,
    /// Set for the process in the background, which reports on standard output that the mount is up
    #[arg(long, hide = true)]
    background_child: bool,
    /// Set if mount(8) started this program; it expects no output if the mount succeeds
    #[arg(long, hide = true)]
    by_mount: bool,
}

/// The program `mooseng-mount`.
pub fn main() -> ExitCode {
    // mount(8) and umount(8) start this program through links that are named after the filesystem
    // types.
    let name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    match name.file_name().and_then(|name| name.to_str()) {
        Some("mount.mooseng" | "mount.fuse.mooseng") => return by_mount::main(),
        Some("umount.mooseng" | "umount.fuse.mooseng") => return unmounting::main(),
        _ => {}
    }
    match run(&Cli::parse()) {
        Ok(code) => ExitCode::from(code),
        Err(fail) => fail::exit(NAME, Err(fail)),
    }
}

/// Returns the exit code. If that is not 0, the process in the background has printed the reason.
fn run(cli: &Cli) -> Result<u8, Fail> {
    if cli.upgrade {
        let [dir] = &cli.places[..] else {
            return Err(Fail::usage("--upgrade takes only the mount point"));
        };
        return takeover::upgrade(dir.as_ref()).map(|()| 0);
    }
    if let (true, [dir]) = (cli.keep, &cli.places[..]) {
        return keeper::keep(dir.as_ref());
    }

    let options = split(&cli.options);
    if remounts(&options)
        && let Some(dir) = cli.places.last()
    {
        return remount(dir, &options).map(|()| 0);
    }
    let (config, mut plan) = check(cli)?;
    if !cli.foreground && !cli.background_child {
        return start_in_background(cli, &plan);
    }
    logging::start(&config.log)?;
    mooseng_process::panics::log();
    let running = cli.takeover.then(|| Predecessor::at(&mut plan.mount));
    let predecessor = running.or_else(|| cli.after_crash.then(Predecessor::crashed)).transpose()?;
    files::raise_limit(0);
    mooseng_core::seam::reuse_buffers();
    let limits = Arc::new(config.limits.client_limits()?);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(limits.network_threads.max(1))
        .enable_all()
        .build()
        .map_err(Fail::runtime)?;
    let outcome = runtime.block_on(serve(&config, limits, plan, predecessor));
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome.map(|()| 0)
}

struct Plan {
    admission: Admission,
    masters: Vec<String>,
    mount: PathBuf,
    options: Vec<String>,
    flags: OptionFlags,
    detach: Detach,
    /// The file of [`views`].
    views: Option<PathBuf>,
}

/// When the process detaches from the terminal. Later log lines go to syslog.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detach {
    /// Never: the process stays in the foreground.
    Never,
    /// The same, but it reports to its parent that the mount is up.
    OnlyReport,
    /// Before the log lines about the new mount, for mount(8).
    BeforeLogging,
    /// After the log lines about the new mount.
    AfterLogging,
}

/// Checks everything that can be checked without a cluster.
fn check(cli: &Cli) -> Result<(Config, Plan), Fail> {
    let mut flags =
        OptionFlags { config: cli.config.clone(), threads: cli.threads, ..OptionFlags::default() };
    let mut options = split(&cli.options);
    options.retain(|option| !flags.take(option));
    let config = Config::load(flags.config.as_deref())?;
    let (mut masters, dir) = match cli.places.as_slice() {
        [dir] => (config.masters_or(&[])?, dir),
        [source, dir, ..] => {
            // The mount table shows the source as typed, because `mount -a` looks there for the
            // sources of fstab to see what is mounted already.
            options.insert(0, format!("fsname={source}"));
            if credentials::is_file(source) {
                flags.credential = Some(source.into());
                (Vec::new(), dir)
            } else {
                let named = if source == "none" { &[] } else { std::slice::from_ref(source) };
                (config.masters_or(named)?, dir)
            }
        }
        [] => return Err(Fail::usage("no mount point specified")),
    };
    let mut admission = Admission {
        export: flags.export.clone(),
        ..credentials::admission(NAME, &config.cluster.survivor)
    };
    if let Some(file) = flags.credential.take().or(config
        .cluster
        .credential
        .clone()
        .filter(|_| admission.export.is_empty()))
    {
        let (place, credential) = credentials::load(&file)?;
        admission.credential = Some(place);
        if masters.is_empty() {
            masters = credential.roster().addresses();
            // After all masters have changed their addresses, only the configuration has the new ones.
            let is_new =
                |address: &&String| !masters.contains(address) && *address != MASTER_LISTEN;
            masters.extend(Vec::from_iter(config.cluster.masters.iter().filter(is_new).cloned()));
        }
    }
    if masters.is_empty() {
        return Err(Fail::usage(
            "no masters specified: use mooseng-mount MASTERS DIR, or set masters in [cluster]",
        ));
    }
    flags.metrics =
        mooseng_process::metrics::address(flags.metrics.as_deref(), address::MOUNT_METRICS_PORT)?;
    if let Some(region) = flags.region.as_ref().filter(|it| it.is_empty() || it.contains('=')) {
        return Err(Fail::usage(format!(
            "region={region}: specify a region name from `mooseng region list`"
        )));
    }
    mooseng_fuse::check_options(&options).map_err(Fail::usage)?;
    flags.cache.check()?;
    let mount = match cli.takeover || cli.after_crash {
        true => dir.into(),
        false => mooseng_fuse::check_mount_point(dir.as_ref()).map_err(Fail::new)?,
    };
    let detach = match cli.background_child {
        false if cli.report => Detach::OnlyReport,
        false => Detach::Never,
        true if cli.by_mount || cli.takeover => Detach::BeforeLogging,
        true => Detach::AfterLogging,
    };
    Ok((
        config,
        Plan { admission, masters, mount, options, flags, detach, views: cli.views.clone() },
    ))
}

/// Flags of this program that are mount options too, because a line of fstab can only have options.
#[derive(Default)]
struct OptionFlags {
    credential: Option<PathBuf>,
    export: String,
    config: Option<PathBuf>,
    threads: usize,
    subdir: String,
    region: Option<String>,
    metrics: Option<String>,
    cache: cache::Options,
    /// The mount waits for the masters without a deadline, as after a power cut of all machines.
    retry: bool,
}

impl OptionFlags {
    /// Takes the value of the option and returns true if the option is one of these flags.
    fn take(&mut self, option: &str) -> bool {
        match option.split_once('=') {
            Some(("config", file)) => self.config = Some(file.into()),
            Some(("credential", file)) => self.credential = Some(file.into()),
            Some(("export", name)) => self.export = name.to_owned(),
            Some(("subdir", path)) => self.subdir = path.trim_matches('"').to_owned(),
            Some(("region", name)) => self.region = Some(name.to_owned()),
            Some(("metrics", address)) => self.metrics = Some(address.to_owned()),
            Some(("cache_dir", dir)) => self.cache.dir = Some(dir.trim_matches('"').into()),
            Some(("cache_size", size)) => self.cache.size = Some(size.to_owned()),
            Some(("threads", number)) => match number.parse() {
                Ok(number) => self.threads = number,
                Err(_) => return false,
            },
            None if option == "retry" => self.retry = true,
            _ => return false,
        }
        true
    }
}

fn split(options: &[String]) -> Vec<String> {
    options.iter().flat_map(|text| mooseng_fuse::split_options(text)).collect()
}

fn remounts(options: &[String]) -> bool {
    options.iter().any(|option| option == REMOUNT)
}

fn remount(dir: &str, options: &[String]) -> Result<(), Fail> {
    let dir = std::fs::canonicalize(dir).map_err(|e| Fail::new(format!("{dir}: {e}")))?;
    // mount(8) passes on all options of the line in fstab, also those that only a new mount uses.
    let mut options = options.to_vec();
    options.retain(|option| !OptionFlags::default().take(option));
    mooseng_fuse::remount(&dir, &options).map_err(|error| match error {
        MountError::UnknownOption(_) | MountError::BadAge(_) => Fail::usage(error),
        _ => Fail::new(error),
    })
}

/// Fails unless a mount would accept these options. Their `cache_dir` is given later.
pub fn check_options(options: &[String]) -> Result<(), Fail> {
    let mut flags = OptionFlags::default();
    let mut options = options.to_vec();
    options.retain(|option| !flags.take(option));
    mooseng_fuse::check_options(&options).map_err(Fail::usage)?;
    cache::Options { dir: Some("/".into()), ..flags.cache }.check().map(drop)
}

/// Whether a mount has ended with this line because its `subdir` is missing.
pub fn lacks_subdir(line: &str) -> bool {
    // Mounts before version 0.6.0 print only the message.
    line.starts_with(NO_SUBDIR)
        || line.ends_with(SUBDIR_REMEDY) && line.contains(&Errno::ENOENT.to_string())
}

/// Whether this program knows the mount option.
fn is_known(option: &str) -> bool {
    let mut flags = OptionFlags::default();
    let option = option.to_owned();
    option == REMOUNT || flags.take(&option) || mooseng_fuse::check_options(&[option]).is_ok()
}

/// What a process keeps when it takes its own mount over.
struct Process<'a> {
    config: &'a Config,
    limits: Arc<Limits>,
    plan: Plan,
    stop: Stop,
    /// Its first working directory, if it runs in the background.
    started_in: Option<PathBuf>,
    /// The client that it has stopped for a successor.
    stopped: Option<Arc<Client>>,
}

async fn serve(
    config: &Config,
    limits: Arc<Limits>,
    plan: Plan,
    mut predecessor: Option<Predecessor>,
) -> Result<(), Fail> {
    let stop = Stop::catch()?;
    signals::reopen_log_at_hangup(plan.flags.config.as_deref(), config.log.clone())?;
    let survivor = plan.admission.survivor.clone();
    signals::reload_survivor_at_hangup(plan.flags.config.as_deref(), survivor)?;

    let is_in_background = matches!(plan.detach, Detach::BeforeLogging | Detach::AfterLogging);
    let started_in = is_in_background.then(|| std::env::current_dir().unwrap_or("/".into()));
    let mut process = Process { config, limits, plan, stop, started_in, stopped: None };
    while let Left::Returned(own) = process.serve(predecessor).await? {
        predecessor = Some(own);
        process.plan.detach = Detach::Never;
    }
    Ok(())
}

impl Process<'_> {
    /// Serves the mount with one client.
    async fn serve(&mut self, predecessor: Option<Predecessor>) -> Result<Left, Fail> {
        let Process { config, limits, plan, stop, .. } = self;
        let takes_back = self.stopped.is_some();
        let greeting =
            predecessor.as_ref().map(|it| Greeting { takes_back, ..it.greeted.greeting });
        let inherits = predecessor.as_ref().is_some_and(Predecessor::has_session);
        let listen = || {
            mooseng_process::metrics::listen(plan.flags.metrics.as_deref(), "the metrics= option")
        };
        let mut listener = if inherits { None } else { listen().await? };
        // A paused mount would end with this process. An upgrade must give up in time.
        let insists = takes_back || (plan.flags.retry && predecessor.is_none());
        let client = tokio::select! {
            biased;
            signal = stop.wait() => return Err(Fail::new(format!("stopped by {signal} before the mount was up"))),
            client = connect(config, limits.clone(), plan.admission.clone(), &plan.masters, greeting, insists) => client?,
        };
        client.watch_host(mooseng_process::host::is_stopping);
        if let Some(region) = &plan.flags.region {
            client.set_region(region).await;
        }
        if let Some(file) = plan.views.as_ref().filter(|_| !inherits) {
            predecessor.is_some().then(|| views::recall(&client, file));
            views::record(&client, file);
        }
        if !inherits && let Err(fail) = prepare(&client, plan).await {
            let _ = client.end().await;
            return Err(fail);
        }
        let mount = MountConfig {
            dir: plan.mount.clone(),
            masters: plan.masters.clone(),
            ttl: limits.attr_ttl,
            allow_other: None,
            options: plan.options.clone(),
            threads: plan.flags.threads,
            // Only the CSI driver asks for this file, and it restarts a mount that has crashed.
            outlives_crashes: plan.views.is_some(),
        };
        let remember = || tokio::spawn(predecessors::remember(client.clone()));
        let remembering = (!inherits).then(remember);
        let mounted = match predecessor {
            Some(predecessor) => predecessor.replace(client.clone(), &mount).await?,
            None => mooseng_fuse::mount(client.clone(), &mount, tokio::runtime::Handle::current())
                .map_err(Fail::new)?,
        };
        let remembering = remembering.unwrap_or_else(remember);
        if inherits {
            plan.views.iter().for_each(|file| views::record(&client, file));
            let lacks = |fail: &Fail| tracing::warn!("continuing without a mount option: {fail}");
            listener = listen().await.inspect_err(lacks).unwrap_or_default();
            match self.stopped.take() {
                Some(stopped) => client.inherit_cache(&stopped),
                None => _ = plan.flags.cache.open(&client).await.inspect_err(lacks),
            }
        }
        let crashes = greeting.unwrap_or_default().crashes;
        let door = Door::open(&mounted, crashes, self.started_in.clone(), plan.views.clone());
        announce(&mounted, &client, plan.detach, greeting.is_some())?;
        let requests = mounted.requests();
        let sample = || Sample {
            client: client.stats(),
            open_files: client.open_files(),
            requests: requests(),
        };
        let left = tokio::select! {
            left = serve_until_unmounted(mounted, door, &client, stop) => left,
            never = mooseng_process::metrics::serve(listener, METRICS, sample) => never,
        };
        let is_over = matches!(left, Ok(Left::Unmounted) | Err(_));
        let ended = if is_over { client.end().await } else { Ok(()) };
        remembering.abort();
        // The file of this mount is removed by then.
        let _ = remembering.await;
        self.stopped = Some(client);
        ended.map_err(|e| Fail::new(format!("some changes did not reach the cluster: {e}")))?;
        left.map_err(|e| Fail::new(format!("the FUSE connection to the kernel failed: {e}")))
    }
}

/// A process that `insists` waits for the masters without a deadline.
async fn connect(
    config: &Config,
    limits: Arc<Limits>,
    admission: Admission,
    masters: &[String],
    predecessor: Option<Greeting>,
    insists: bool,
) -> Result<Arc<Client>, Fail> {
    let (admission, report) = waiting::watched(admission, masters, insists);
    let settings = ClientConfig {
        masters: masters.to_vec(),
        cluster: config.cluster_id()?,
        host: host_name(),
        limits,
    };
    let connecting = async {
        let mut backoff = Backoff::constant(Duration::from_secs(1));
        loop {
            let admission = Some(admission.clone());
            match Client::connect_after(settings.clone(), admission, predecessor).await {
                Err(error @ ConnectError::Unreachable { .. }) if insists => {
                    tracing::warn!(%error, "cannot open a session yet; retrying");
                    backoff.wait().await;
                }
                outcome => return outcome,
            }
        }
    };
    tokio::select! {
        biased;
        client = connecting => client.map_err(Fail::new),
        never = report => never,
    }
}

/// Tells the parent, the log and systemd that the mount is up. A mount that `is_in_use` stays if
/// the parent has left.
fn announce(
    mounted: &Mounted,
    client: &Client,
    detach: Detach,
    is_in_use: bool,
) -> Result<(), Fail> {
    let log = || {
        mooseng_process::exposure::warn_if_open(client.trust());
        tracing::info!(dir = %mounted.dir().display(), cluster = %client.cluster(), "mounted");
    };
    let failed = |e: std::io::Error| Fail::new(format!("cannot continue in the background: {e}"));
    (detach != Detach::BeforeLogging).then(log);
    if detach != Detach::Never {
        writeln!(std::io::stdout(), "{READY}")
            .or_else(|e| if is_in_use { Ok(()) } else { Err(failed(e)) })?;
        (detach != Detach::OnlyReport).then(detach_from_terminal).transpose().map_err(failed)?;
    }
    (detach == Detach::BeforeLogging).then(log);
    signals::notify_ready();
    Ok(())
}

/// Gives a new client its cache and its root, logs what its user should know, and ends the sessions
/// of dead mounts.
async fn prepare(client: &Arc<Client>, plan: &Plan) -> Result<(), Fail> {
    let flags = &plan.flags;
    let export = client.trust().credential().export.clone();
    if flags.export.is_empty() && !export.is_empty() {
        tracing::info!(
            "using the open export {export}; select a different one with -o export=NAME"
        );
    }
    flags.cache.open(client).await?;
    let failed = |errno| {
        let fail = Fail::new(format!("subdir={}: {errno}; {SUBDIR_REMEDY}", flags.subdir));
        if errno == Errno::ENOENT && plan.detach == Detach::OnlyReport {
            let _ = writeln!(std::io::stdout(), "{NO_SUBDIR}{fail}");
        }
        fail
    };
    client.enter(flags.subdir.as_bytes()).await.map_err(failed)?;
    if let Some(line) = client.unreachable_servers().await {
        tracing::warn!("{line}");
    }
    let ending = tokio::spawn(predecessors::end(client.clone()));
    let _ = tokio::time::timeout(Client::DEAD_SESSION_WAIT, ending).await;
    Ok(())
}

/// Serves the mount until umount(8) has removed it, or a signal makes this process unmount, or it
/// is handed over.
async fn serve_until_unmounted(
    mut mounted: Mounted,
    door: Door,
    client: &Client,
    stop: &mut Stop,
) -> std::io::Result<Left> {
    let signal = tokio::select! {
        biased;
        signal = stop.wait() => signal,
        outcome = door.wait(&mut mounted) => {
            match &outcome {
                Ok(Left::Returned(_)) => tracing::warn!(
                    "the new process failed; this process continues to serve the mount"
                ),
                Ok(Left::HandedOver) => tracing::info!("another process took over the mount"),
                Ok(Left::Unmounted) => tracing::info!("unmounted"),
                Err(error) => tracing::error!(
                    %error,
                    "the FUSE connection to the kernel failed; exiting"
                ),
            }
            return outcome;
        }
    };
    drop(door);
    tracing::info!(signal, "signal received; unmounting");
    // A supervisor that sees the mount gone may stop the network or the local daemons.
    // `Client::end` reports a failure.
    _ = tokio::time::timeout(WRITTEN_BACK_WITHIN, client.write_back_all()).await;
    if let Err(error) = mounted.unmount(PATIENCE).await {
        tracing::warn!(%error, "the unmount did not complete; exiting anyway");
    }
    Ok(Left::Unmounted)
}

/// Identifies this mount in the masters' list of sessions.
fn host_name() -> String {
    format!("{}:{}", mooseng_core::seam::host_name(), std::process::id())
}

/// Starts this program again in the background, and waits until the new process has mounted or
/// ended. Returns the exit code.
fn start_in_background(cli: &Cli, plan: &Plan) -> Result<u8, Fail> {
    let failed = |e: std::io::Error| Fail::new(format!("cannot start in the background: {e}"));
    let program = std::env::current_exe().map_err(failed)?;
    let mut command = Command::new(program);
    command.args(&cli.places).arg("--background-child");
    if !cli.options.is_empty() {
        command.arg("-o").arg(cli.options.join(","));
    }
    if let Some(file) = &cli.config {
        command.arg("--config").arg(file);
    }
    if cli.by_mount {
        command.arg("--by-mount");
    }
    command.args(cli.takeover.then_some("--takeover"));
    command.args(["--threads", &cli.threads.to_string()]);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    let mut line = String::new();
    if let Some(out) = child.stdout.take() {
        BufReader::new(out).read_line(&mut line).map_err(failed)?;
    }
    if line.trim() == READY {
        if cli.verbose {
            println!("{NAME}: {} mounted on {}", plan.masters.join(","), plan.mount.display());
        }
        return Ok(0);
    }
    // The process in the background has printed the reason, because both processes share standard
    // error.
    let status = child.wait().map_err(failed)?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// Leaves the terminal and the current directory.
fn detach_from_terminal() -> std::io::Result<()> {
    let null = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    let _ = rustix::process::setsid();
    logging::use_syslog();
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(&null)?;
    std::env::set_current_dir("/")
}
