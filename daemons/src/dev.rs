//! `mooseng dev`: a whole cluster and a mount in one process, for trying and developing.
//!
//! Every node has its own thread and runtime, and talks to the others on loopback, as separate
//! daemons do. A later start with the same data directory continues the same cluster on the same
//! ports.

mod gateway;

use crate::nodes::{self, MasterPlan, RunningMaster};
use crate::ui::{self, Dashboard};
use clap::Args;
use mooseng_admin::{Locator, Masters};
use mooseng_admission::Admission;
use mooseng_chunkserver::{Chunkserver, ChunkserverConfig};
use mooseng_client::{ClientConfig, SetAttr};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::seam;
use mooseng_fuse::{MountConfig, Mounted};
use mooseng_master::MasterConfig;
use mooseng_process::fail::Fail;
use mooseng_process::signals::Stop;
use mooseng_process::{config, files, logging};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getegid, geteuid, getrlimit, kill_process, setrlimit,
};
use serde::{Deserialize, Serialize};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Name of the file in the data directory that describes the cluster there.
const FILE: &str = "dev.json";
/// Longest wait for the chunkservers at the start, and at the end for the command, for open files
/// and for each node.
const PATIENCE: Duration = Duration::from_secs(60);

/// The name and the value of a variable of the environment.
type Variable = (&'static str, String);

#[derive(Args)]
pub(crate) struct DevArgs {
    /// Mount point; created if it does not exist
    #[arg(long, value_name = "DIR")]
    mount: PathBuf,
    /// Data directory, which is kept between runs [default: ~/.local/share/mooseng/dev]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Number of masters [default: 1]
    // clap gives this value to the global flag of the same name too, so the two must have one type.
    #[arg(long, value_name = "N", value_parser = |text: &str| text.parse::<u16>().map(|n| n.to_string()))]
    masters: Option<String>,
    /// Number of chunkservers [default: 3]
    #[arg(long, value_name = "N")]
    chunkservers: Option<u16>,
    /// Number of replicas of each file [default: 2]
    #[arg(long, value_name = "N")]
    copies: Option<u16>,
    /// First of the consecutive ports that the nodes use on 127.0.0.1 [default: 9420]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Also run an S3 gateway on the next port after the nodes' ports, and set the AWS_* variables
    /// for COMMAND
    #[arg(long)]
    s3: bool,
    /// Command to run once the filesystem is mounted. When it exits, `dev` stops and returns its
    /// exit code. If `dev` is stopped first, the command receives SIGTERM
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl DevArgs {
    fn masters(&self) -> Option<u16> {
        self.masters.as_ref()?.parse().ok()
    }
}

/// The cluster in a data directory, as [`FILE`] describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Plan {
    cluster: String,
    masters: u16,
    chunkservers: u16,
    copies: u16,
    port: u16,
    /// A start has succeeded, so all masters are members of the group.
    ready: bool,
}

impl Plan {
    fn master(&self, index: u16) -> String {
        format!("127.0.0.1:{}", self.port + 2 * index)
    }

    fn chunkserver(&self, index: u16) -> String {
        format!("127.0.0.1:{}", self.port + 2 * self.masters + index)
    }

    fn addresses(&self) -> Vec<String> {
        (0..self.masters).map(|index| self.master(index)).collect()
    }

    /// Refuses a first port from which on there are too few ports for all nodes.
    fn check_ports(&self) -> Result<(), Fail> {
        let ports = 2 * u32::from(self.masters) + u32::from(self.chunkservers);
        if self.port > 0 && u32::from(self.port) + ports <= 65_536 {
            return Ok(());
        }
        Err(Fail::usage(format!(
            "--port {}: the nodes need {ports} consecutive ports, all between 1 and 65535",
            self.port
        )))
    }
}

/// Runs until a signal or the end of the command.
pub(crate) fn run(args: &DevArgs) -> Result<(), Fail> {
    logging::start(&config::Log { level: Some("warn".into()), ..config::Log::default() })?;
    mooseng_process::panics::log();
    let open_files = getrlimit(Resource::Nofile);
    files::raise_limit(0);
    std::fs::create_dir_all(&args.mount)
        .or_else(|e| if e.kind() == std::io::ErrorKind::AlreadyExists { Ok(()) } else { Err(e) })
        // The directory is a mount whose process was killed. The new mount replaces it.
        .or_else(|e| if e.kind() == std::io::ErrorKind::NotConnected { Ok(()) } else { Err(e) })
        .map_err(|e| Fail::at(&args.mount, e))?;
    let mount = mooseng_fuse::check_mount_point(&args.mount).map_err(Fail::new)?;
    let data = args.data.clone().map_or_else(default_data, Ok)?;
    let plan = load_or_make(args, &data)?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(Fail::runtime)?;
    let outcome = runtime.block_on(serve(args, plan, &data, mount, open_files));
    runtime.shutdown_timeout(Duration::from_secs(1));
    match outcome? {
        // If a signal ended the command, the exit code is 128 plus the signal's number, as in a
        // shell.
        Some(status) if !status.success() => {
            std::process::exit(status.code().or_else(|| Some(128 + status.signal()?)).unwrap_or(1))
        }
        _ => Ok(()),
    }
}

fn default_data() -> Result<PathBuf, Fail> {
    let given = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|p| p.is_absolute());
    let share = given("XDG_DATA_HOME").or_else(|| Some(given("HOME")?.join(".local/share")));
    let share =
        share.ok_or_else(|| Fail::usage("no data directory: use --data DIR, or set HOME"))?;
    Ok(share.join("mooseng/dev"))
}

fn load_or_make(args: &DevArgs, data: &Path) -> Result<Plan, Fail> {
    let file = data.join(FILE);
    let failed = |e: &dyn std::fmt::Display| Fail::at(&file, e);
    let text = match std::fs::read_to_string(&file) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return make(args, data),
        Err(e) => return Err(failed(&e)),
    };
    let mut plan: Plan = serde_json::from_str(&text).map_err(|e| failed(&e))?;
    let kept = [
        ("--masters", args.masters(), plan.masters),
        ("--copies", args.copies, plan.copies),
        ("--chunkservers", args.chunkservers, plan.chunkservers),
    ];
    for (flag, wanted, has) in kept {
        if wanted.is_some_and(|wanted| wanted != has) {
            let dir = data.display();
            let line = format!(
                "{dir} contains a cluster created with {flag} {has}: omit {flag}, or choose a \
                 different --data"
            );
            return Err(Fail::usage(line));
        }
    }
    if let Some(port) = args.port.filter(|port| *port != plan.port) {
        if plan.masters > 1 {
            return Err(Fail::usage(format!(
                "a cluster with several masters cannot change its ports: omit --port {port}"
            )));
        }
        plan.port = port;
    }
    plan.check_ports()?;
    Ok(plan)
}

fn make(args: &DevArgs, data: &Path) -> Result<Plan, Fail> {
    let cluster = seam::rng::random_uuid();
    let plan = Plan {
        cluster: cluster.to_string(),
        masters: args.masters().unwrap_or(1),
        chunkservers: args.chunkservers.unwrap_or(3),
        copies: args.copies.unwrap_or(2),
        port: args.port.unwrap_or(9420),
        ready: false,
    };
    if plan.masters == 0 || plan.chunkservers == 0 || plan.copies == 0 {
        return Err(Fail::usage(
            "a cluster needs at least one master, one chunkserver and one replica",
        ));
    }
    if plan.copies > plan.chunkservers {
        let line = format!(
            "{} replicas need the same number of chunkservers, but the cluster has only {}",
            plan.copies, plan.chunkservers
        );
        return Err(Fail::usage(line));
    }
    plan.check_ports()?;
    for index in 0..plan.chunkservers {
        let dir = chunkserver_dir(data, index);
        std::fs::create_dir_all(&dir).map_err(|e| Fail::at(&dir, e))?;
    }
    let layout = Layout::copies(u32::from(plan.copies)).map_err(Fail::usage)?;
    nodes::format_master(&master_dir(data, 0), cluster, layout, &Limits::production(), true)?;
    save(&plan, data)?;
    Ok(plan)
}

fn save(plan: &Plan, data: &Path) -> Result<(), Fail> {
    let file = data.join(FILE);
    let text = serde_json::to_string_pretty(plan).unwrap_or_default();
    std::fs::write(&file, text).map_err(|e| Fail::at(&file, e))
}

fn master_dir(data: &Path, index: u16) -> PathBuf {
    data.join(format!("master-{}", index + 1))
}

fn chunkserver_dir(data: &Path, index: u16) -> PathBuf {
    data.join(format!("chunkserver-{}", index + 1))
}

async fn serve(
    args: &DevArgs,
    plan: Plan,
    data: &Path,
    mount: PathBuf,
    open_files: Rlimit,
) -> Result<Option<ExitStatus>, Fail> {
    let mut stop = Stop::catch()?;
    let (fatal, mut failed) = mpsc::channel(1);
    let mut nodes = Vec::new();
    let work = async {
        start_nodes(&plan, data, &fatal, &mut nodes).await?;
        wait_for_chunkservers(&plan).await?;
        let locator = Locator { masters: plan.addresses(), ..Locator::default() };
        if !plan.ready {
            let all = mooseng_core::pb::snapshot_cmd::Kind::History(
                mooseng_core::pb::History::All.into(),
            );
            locator.at_root(Path::new("/"))?.snapshots(Some(all)).await?;
        }
        save(&Plan { ready: true, ..plan.clone() }, data)?;
        let gateway =
            if args.s3 { Some(gateway::start(&plan, data, &locator).await?) } else { None };
        let variables = gateway.as_ref().map_or(&[][..], |it| &it.variables);
        let (mut mounted, client) = mount_cluster(&plan, mount).await?;
        let dashboard = Dashboard::open(&locator, &ui::Args::default()).await?;
        print_summary(&plan, data, mounted.dir(), &dashboard.url, variables);
        let how = if args.command.is_empty() { "Ctrl-C" } else { "exit the command" };
        println!("  to stop       {how}, or kill {}", std::process::id());
        tokio::spawn(dashboard.serve());
        mooseng_process::exposure::warn_if_open(client.trust());
        let outcome =
            serve_mount(args, (open_files, variables), &mut mounted, &mut stop, &mut failed).await;
        if let Some(gateway) = gateway {
            gateway.stop().await;
        }
        if let Err(error) = mounted.unmount(PATIENCE).await {
            tracing::warn!(%error, "the unmount did not complete: exiting anyway");
        }
        let ended = client.end().await;
        ended.map_err(|e| Fail::new(format!("some changes did not reach the cluster: {e}")))?;
        outcome
    };
    let outcome = work.await;
    // Chunkservers end first, while the masters still answer them.
    while let Some(node) = nodes.pop() {
        node.stop().await;
    }
    outcome
}

/// Serves the mount until a signal, the end of the command, an umount(8) or the failure of a
/// master.
async fn serve_mount(
    args: &DevArgs,
    environment: (Rlimit, &[Variable]),
    mounted: &mut Mounted,
    stop: &mut Stop,
    failed: &mut mpsc::Receiver<String>,
) -> Result<Option<ExitStatus>, Fail> {
    let dir = mounted.dir().to_owned();
    let done = async {
        if args.command.is_empty() {
            stop.wait().await;
            return Ok(None);
        }
        command(&args.command, environment, &dir, stop).await.map(Some)
    };
    tokio::select! {
        biased;
        reason = failed.recv() => Err(Fail::new(reason.unwrap_or_default())),
        status = done => status,
        ended = mounted.ended() => {
            let broken = |e| Fail::new(format!("the connection to the kernel failed: {e}"));
            ended.map(|()| None).map_err(broken)
        }
    }
}

/// Runs a command to its end, with `open_files` as its limit of open files. If a signal stops this
/// process, the command gets SIGTERM.
async fn command(
    words: &[String],
    (open_files, variables): (Rlimit, &[Variable]),
    mount: &Path,
    stop: &mut Stop,
) -> Result<ExitStatus, Fail> {
    let failed = |e: &dyn std::fmt::Display| Fail::new(format!("{}: {e}", words[0]));
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env("MOOSENG_MOUNT", mount).envs(variables.iter().cloned());
    let mut child = spawn(&mut command, open_files).map_err(|e| failed(&e))?;
    let pid = Pid::from_child(&child);
    let mut run = tokio::task::spawn_blocking(move || child.wait());
    let ended = tokio::select! {
        ended = &mut run => ended,
        _ = stop.wait() => {
            let _ = kill_process(pid, Signal::TERM);
            let late = |_| Fail::new(format!("{} did not exit after SIGTERM", words[0]));
            tokio::time::timeout(PATIENCE, run).await.map_err(late)?
        }
    };
    ended.map_err(|e| failed(&e))?.map_err(|e| failed(&e))
}

/// Starts a child process with the soft limit of `open_files`. The child must not inherit the
/// raised limit of this process, because programs that use select(2) fail with descriptors
/// above 1023.
fn spawn(command: &mut Command, open_files: Rlimit) -> std::io::Result<Child> {
    // A child inherits its parent's limit, so this process has the low limit too while the child
    // starts. If another thread opens a file at that moment, that fails only if this process has
    // that many files open already.
    let raised = getrlimit(Resource::Nofile);
    let lowered = Rlimit { current: open_files.current, ..raised };
    setrlimit(Resource::Nofile, lowered)?;
    let child = command.spawn();
    setrlimit(Resource::Nofile, raised)?;
    child
}

async fn start_nodes(
    plan: &Plan,
    data: &Path,
    fatal: &mpsc::Sender<String>,
    nodes: &mut Vec<Node>,
) -> Result<(), Fail> {
    let limits = Arc::new(Limits::production());
    let cluster = Uuid::parse(&plan.cluster);
    for index in 0..plan.masters {
        let fatal = fatal.clone();
        let master = MasterPlan {
            dir: master_dir(data, index),
            grpc: config::address::grpc_of(&plan.master(index))?,
            config: MasterConfig {
                listen: plan.master(index),
                labels: Vec::new(),
                observer: false,
                advertise: None,
                admission: Some(Admission::default()),
                cluster,
                join: if index == 0 { Vec::new() } else { plan.addresses() },
                limits: limits.clone(),
                fatal: Arc::new(move |reason| {
                    let _ = fatal.try_send(reason.to_owned());
                }),
                observe: None,
            },
        };
        let start = || RunningMaster::start(master);
        let name = format!("master-{}", index + 1);
        nodes.push(Node::launch(name, start, RunningMaster::stop).await?);
        if index > 0 && !plan.ready {
            add_master(plan, index).await?;
        }
    }
    for index in 0..plan.chunkservers {
        let server = ChunkserverConfig {
            listen: plan.chunkserver(index),
            masters: plan.addresses(),
            limits: limits.clone(),
            admission: Some(Admission::default()),
            cluster,
            ..ChunkserverConfig::default()
        };
        let dirs = [chunkserver_dir(data, index)];
        let start =
            move || async move { nodes::start_chunkserver(server, &dirs, Vec::new()).await };
        let name = format!("chunkserver-{}", index + 1);
        nodes.push(Node::launch(name, start, Chunkserver::stop).await?);
    }
    Ok(())
}

async fn add_master(plan: &Plan, index: u16) -> Result<(), Fail> {
    Masters::new(&[], &plan.addresses())?.add_master(&plan.master(index)).await.map(drop)
}

/// Waits until all chunkservers are alive and have reported their replicas. Until then, the health
/// of the cluster is unknown.
async fn wait_for_chunkservers(plan: &Plan) -> Result<(), Fail> {
    let masters = Masters::new(&[], &plan.addresses())?;
    let deadline = seam::now() + PATIENCE;
    loop {
        let status = masters.status().await?;
        let alive = status.servers.iter().filter(|server| server.alive).count();
        let is_late = seam::now() > deadline;
        if alive >= usize::from(plan.chunkservers) && (status.counted || is_late) {
            return Ok(());
        }
        if is_late {
            return Err(Fail::new(format!(
                "only {alive} of {} chunkservers started",
                plan.chunkservers
            )));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn mount_cluster(
    plan: &Plan,
    dir: PathBuf,
) -> Result<(Mounted, Arc<mooseng_client::Client>), Fail> {
    let limits = Arc::new(Limits::production());
    let masters = plan.addresses();
    let client = mooseng_client::Client::connect(ClientConfig {
        masters: masters.clone(),
        cluster: Uuid::parse(&plan.cluster),
        host: "dev".into(),
        limits: limits.clone(),
    });
    let client = client.await.map_err(Fail::new)?;
    if !plan.ready && !geteuid().is_root() {
        // The root of a new cluster belongs to root, so its user could make nothing there.
        let uid = Some(geteuid().as_raw());
        let gid = Some(getegid().as_raw());
        let given = client.setattr(client.root(), SetAttr { uid, gid, ..SetAttr::default() }).await;
        given.map_err(|errno| {
            Fail::new(format!("cannot make this user the owner of the root directory: {errno}"))
        })?;
    }
    let mount = MountConfig {
        dir,
        masters,
        ttl: limits.attr_ttl,
        allow_other: None,
        options: Vec::new(),
        threads: 0,
        outlives_crashes: false,
    };
    let mounted = mooseng_fuse::mount(client.clone(), &mount, tokio::runtime::Handle::current());
    Ok((mounted.map_err(Fail::new)?, client))
}

fn print_summary(plan: &Plan, data: &Path, mount: &Path, url: &str, for_s3: &[Variable]) {
    let plural = |n: u16, one: &str, many: &str| format!("{n} {}", if n == 1 { one } else { many });
    println!(
        "MooseNG: {}, {}, {}",
        plural(plan.masters, "master", "masters"),
        plural(plan.chunkservers, "chunkserver", "chunkservers"),
        plural(plan.copies, "replica", "replicas")
    );
    println!("  mounted on    {}", mount.display());
    println!("  data in       {} (kept between runs)", data.display());
    println!("  masters       {} (gRPC on the next port)", plan.addresses().join(" "));
    let servers = (0..plan.chunkservers).map(|index| plan.chunkserver(index));
    println!("  chunkservers  {}", servers.collect::<Vec<_>>().join(" "));
    println!("  status        mooseng --masters {} status", plan.master(0));
    println!("  dashboard     {url}");
    for (nth, (name, value)) in for_s3.iter().enumerate() {
        println!("  {:14}export {name}={value}", if nth == 0 { "S3" } else { "" });
    }
}

/// A master or chunkserver on its own thread.
struct Node {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Node {
    /// Starts the thread and waits until the node is up.
    async fn launch<N>(
        name: String,
        start: impl AsyncFnOnce() -> Result<N, Fail> + Send + 'static,
        finish: impl AsyncFnOnce(N) + Send + 'static,
    ) -> Result<Node, Fail> {
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let (up, is_up) = oneshot::channel();
        let body = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(e) => return drop(up.send(Err(Fail::runtime(e)))),
            };
            runtime.block_on(async move {
                match start().await {
                    Ok(node) => {
                        let _ = up.send(Ok(()));
                        let _ = stopped.await;
                        finish(node).await;
                    }
                    Err(fail) => drop(up.send(Err(fail))),
                }
            });
            runtime.shutdown_timeout(Duration::from_secs(5));
            let _ = end.send(());
        };
        let gone = |name: &str| Fail::new(format!("{name} exited during startup"));
        std::thread::Builder::new()
            .name(name.clone())
            .spawn(body)
            .map_err(|e| Fail::new(format!("{name}: {e}")))?;
        is_up.await.map_err(|_| gone(&name))??;
        Ok(Node { stop, ended })
    }

    async fn stop(self) {
        let _ = self.stop.send(());
        let _ = tokio::time::timeout(PATIENCE, self.ended).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(port: u16) -> Plan {
        let cluster = String::new();
        Plan { cluster, masters: 3, chunkservers: 2, copies: 2, port, ready: false }
    }

    #[test]
    fn ports_follow_each_other() {
        let plan = plan(100);
        assert_eq!(plan.addresses(), ["127.0.0.1:100", "127.0.0.1:102", "127.0.0.1:104"]);
        assert_eq!(plan.chunkserver(1), "127.0.0.1:107");
    }

    #[test]
    fn ports_that_do_not_exist_are_refused() {
        assert!(plan(1).check_ports().is_ok());
        let last = plan(65_528);
        assert!(last.check_ports().is_ok());
        assert_eq!(last.chunkserver(1), "127.0.0.1:65535");
        for port in [0, 65_529, 65_534] {
            let refused = plan(port).check_ports().unwrap_err();
            let line = refused.to_string();
            assert_eq!(refused.code(), 2, "{line}");
            assert!(
                line.starts_with(&format!("--port {port}: the nodes need 8 consecutive ports")),
                "{line}"
            );
        }
    }

    /// Another first port may be given for a cluster that exists.
    #[test]
    fn the_ports_of_an_existing_cluster_are_checked_too() {
        let data = std::env::temp_dir().join(format!("mooseng-dev-{:x}", seam::rng::random_u64()));
        std::fs::create_dir(&data).unwrap();
        save(&Plan { masters: 1, ..plan(9420) }, &data).unwrap();
        let args = |port| DevArgs {
            mount: PathBuf::new(),
            data: None,
            masters: None,
            chunkservers: None,
            copies: None,
            port,
            s3: false,
            command: Vec::new(),
        };
        assert_eq!(load_or_make(&args(None), &data).unwrap().port, 9420);
        for port in [0, 65_534] {
            let refused = load_or_make(&args(Some(port)), &data).unwrap_err();
            assert!(refused.to_string().starts_with(&format!("--port {port}: ")), "{refused}");
        }
        std::fs::remove_dir_all(&data).unwrap();
    }
}
