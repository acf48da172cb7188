//! The changes that setup makes.

use super::fstab::Line;
use super::plan::{DAEMONS, is_outdated_by};
use super::recovery::Restore;
use super::settings::Settings;
use super::wanted::Wanted;
use super::{bare_dir, dirs, founding, fstab, leaving, mounts, preflight, systemd, updatedb};
use crate::nodes;
use mooseng_admin::Locator;
use mooseng_core::pb::{JoinToken, NodeRole};
use mooseng_core::seam;
use mooseng_process::config::DEFAULT_FILE;
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::fmt;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub const BACKUP_TIMER: &str = "mooseng-backup.timer";

pub enum Step {
    Configure(Box<Settings>),
    /// Lets the daemons' user read the configuration.
    OpenConfig(PathBuf),
    MakeDir(PathBuf),
    HandOver(PathBuf),
    /// Creates the cluster in the master's directory.
    Found(PathBuf),
    /// Starts a daemon with its token.
    Join(NodeRole),
    /// Starts a daemon that has its credential.
    Start(NodeRole),
    /// Follows the start, so that no boot starts a daemon which lacks its token.
    Enable(NodeRole),
    Invite,
    BackUp,
    /// Stores a mount's credential in this file.
    GetCredential(PathBuf),
    AddToFstab(String),
    HideFromUpdatedb,
    LockBareDir(PathBuf),
    /// Also replaces a mount that has crashed, or still waits for its masters.
    Mount(PathBuf),
    /// Has a running mount read the setting `survivor`.
    ReloadMount(PathBuf),
    /// Enables the units of a mount.
    KeepMount(PathBuf),
    /// Starts a daemon whose settings have changed.
    Restart(NodeRole),
    /// Gives the running chunkserver a directory.
    AddDisk(PathBuf),
    Stop(NodeRole),
    Restore(Box<Restore>),
    /// Makes the master the only one, without these regions or masters.
    GoAlone(Vec<String>),
    RemoveMount(Line),
    Drain(u64),
    /// Stops a daemon, also for later boots.
    Retire(NodeRole),
    RemoveServer(u64),
    RemoveMaster(u64),
    DeleteCredential(PathBuf),
    SetAside(PathBuf),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Configure(it) => write!(f, "write to {DEFAULT_FILE}: {}", it.changes.join(", ")),
            Step::MakeDir(dir) => write!(f, "create the directory {}", dir.display()),
            Step::HandOver(dir) => write!(f, "change the owner of {} to mooseng", dir.display()),
            Step::Found(dir) => write!(f, "create a new cluster in {}", dir.display()),
            Step::Join(role) => write!(f, "start {} and join the cluster", systemd::unit_of(*role)),
            Step::Start(role) => write!(f, "start {}", systemd::unit_of(*role)),
            Step::Enable(role) => write!(f, "enable {} at boot", systemd::unit_of(*role)),
            Step::Invite => write!(
                f,
                "create the export `{}` and join tokens for other machines",
                founding::EXPORT
            ),
            Step::BackUp => write!(f, "enable hourly metadata backups"),
            Step::GetCredential(file) => write!(f, "obtain the credential {}", file.display()),
            Step::AddToFstab(line) => write!(f, "add to {}: {line}", fstab::FILE),
            Step::Mount(dir) => write!(f, "mount {}", dir.display()),
            Step::OpenConfig(path) => write!(f, "make {} readable by all users", path.display()),
            Step::HideFromUpdatedb => write!(f, "exclude MooseNG mounts in {}", updatedb::FILE),
            Step::LockBareDir(dir) => {
                write!(f, "make {} reject writes while it is not mounted", dir.display())
            }
            Step::ReloadMount(dir) => write!(f, "reload the mount at {}", dir.display()),
            Step::KeepMount(dir) => {
                write!(
                    f,
                    "order {} before remote-fs.target, and restart it after a crash",
                    dir.display()
                )
            }
            Step::Restart(role) => write!(f, "restart {}", systemd::unit_of(*role)),
            Step::AddDisk(dir) => write!(f, "add {} to the running chunkserver", dir.display()),
            Step::Stop(role) => write!(f, "stop {}", systemd::unit_of(*role)),
            Step::Restore(it) => {
                write!(f, "restore {} into {}", it.backup.describe(), it.dir.display())
            }
            Step::GoAlone(lost) => {
                write!(f, "force quorum on this master, without {}", lost.join(", "))
            }
            Step::RemoveMount(line) => {
                write!(f, "unmount {}, and remove it from {}", line.dir.display(), fstab::FILE)
            }
            Step::Drain(server) => {
                write!(f, "drain chunkserver s{server} and wait for the drain to finish")
            }
            Step::Retire(role) => write!(f, "stop and disable {}", systemd::unit_of(*role)),
            Step::RemoveServer(server) => {
                write!(f, "remove s{server} from the cluster once it is declared dead")
            }
            Step::RemoveMaster(node) => write!(f, "remove master m{node} from the cluster"),
            Step::DeleteCredential(file) => {
                write!(f, "delete the administrator's credential {}", file.display())
            }
            Step::SetAside(dir) => {
                write!(
                    f,
                    "rename {} to {} (safe to delete)",
                    dir.display(),
                    dirs::aside(dir).display()
                )
            }
        }
    }
}

impl Step {
    /// The role that this step brings into the cluster.
    pub fn new_role(&self) -> Option<NodeRole> {
        match self {
            Step::Found(_) => Some(NodeRole::Master),
            Step::Join(role) => Some(*role),
            Step::GetCredential(_) => Some(NodeRole::Client),
            _ => None,
        }
    }

    pub async fn take(&self, wanted: &Wanted, cluster: &Locator) -> Result<(), Fail> {
        match self {
            Step::Configure(settings) => configure(settings),
            Step::OpenConfig(path) => open_to_all(path).map_err(|error| Fail::at(path, error)),
            Step::MakeDir(dir) => dirs::make(dir),
            Step::HandOver(dir) => dirs::hand_over(dir),
            Step::Found(dir) => {
                let config = Settings::load()?.config()?;
                let cluster = config.cluster_id()?.unwrap_or_else(seam::rng::random_uuid);
                nodes::format_master(dir, cluster, wanted.layout, &config.limits.limits()?, true)
                    .map(drop)
            }
            Step::Join(role) => join(wanted, *role).await,
            Step::Start(role) | Step::Restart(role) => systemd::restart_daemon(*role).await,
            Step::Enable(role) => systemd::control(&["enable", &systemd::unit_of(*role)]).await,
            Step::Invite => founding::invite().await,
            Step::BackUp => systemd::control(&["enable", "--now", BACKUP_TIMER]).await,
            Step::GetCredential(file) => get_credential(wanted, file).await,
            Step::AddToFstab(line) => fstab::append(line),
            Step::Mount(dir) => {
                systemd::control(&["daemon-reload"]).await?;
                systemd::control(&["stop", &dir.to_string_lossy()]).await?;
                systemd::start(&dir.to_string_lossy()).await
            }
            Step::HideFromUpdatedb => updatedb::hide_mounts(),
            Step::LockBareDir(dir) => bare_dir::lock(dir),
            Step::ReloadMount(dir) => {
                systemd::control(&["kill", "--signal=HUP", &dir.to_string_lossy()]).await
            }
            Step::KeepMount(dir) => {
                let [ready, keep] = mounts::units_of(dir);
                systemd::control(&["enable", "--now", &ready, &keep]).await
            }
            Step::AddDisk(dir) => add_disk(dir, cluster).await,
            Step::Stop(role) => systemd::control(&["stop", &systemd::unit_of(*role)]).await,
            Step::Restore(restore) => restore.run(),
            Step::GoAlone(lost) => go_alone(lost).await,
            Step::RemoveMount(line) => remove_mount(line).await,
            Step::Drain(server) => {
                leaving::drain(&cluster.connect()?, *server, wanted.args.skip_retention).await
            }
            Step::Retire(role) => retire(*role).await,
            Step::RemoveServer(server) => {
                leaving::remove_server(&cluster.connect()?, *server).await
            }
            Step::RemoveMaster(node) => cluster.connect()?.remove_master(*node).await.map(drop),
            Step::DeleteCredential(file) => {
                std::fs::remove_file(file).map_err(|error| Fail::at(file, error))
            }
            Step::SetAside(dir) => dirs::set_aside(dir),
        }
    }
}

fn configure(settings: &Settings) -> Result<(), Fail> {
    let outdated = DAEMONS.into_iter().filter(|role| is_outdated_by(*role, settings));
    outdated.into_iter().try_for_each(systemd::note_restart)?;
    dirs::replace(DEFAULT_FILE.as_ref(), &settings.text(), 0o644)
}

fn open_to_all(path: &Path) -> std::io::Result<()> {
    let found = path.metadata()?;
    let added = if found.is_dir() { 0o055 } else { 0o044 };
    std::fs::set_permissions(path, Permissions::from_mode(found.mode() | added))
}

async fn join(wanted: &Wanted, role: NodeRole) -> Result<(), Fail> {
    let token = token(wanted, role).await?.to_word();
    let options = if wanted.args.observer { "--observer" } else { "" };
    let variables = format!("MOOSENG_CLUSTER__TOKEN={token}\nSETUP_OPTIONS={options}\n");
    systemd::start_with(role, &variables).await
}

async fn add_disk(dir: &Path, cluster: &Locator) -> Result<(), Fail> {
    let dirs = Settings::load()?.config()?.node.data_dirs;
    let server = dirs::chunkserver_superblock(&dirs)?.server;
    cluster.connect()?.add_disk(server, &dir.to_string_lossy(), String::new()).await?;

    // Until the chunkserver has copied its credential, it could not start with this disk alone.
    let until = seam::now() + systemd::PATIENCE;
    while credentials::of_daemon(&[dir.to_owned()]).is_none() {
        if seam::now() > until {
            let why = "the disk was added, but has no credential: see `journalctl -u \
                 mooseng-chunkserver`";
            return Err(Fail::at(dir, why));
        }
        tokio::time::sleep(systemd::PAUSE).await;
    }
    Ok(())
}

async fn go_alone(lost: &[String]) -> Result<(), Fail> {
    let role = NodeRole::Master;
    let variables = format!("SETUP_OPTIONS=--alone={}\n", lost.join(","));
    let Err(fail) = systemd::start_with(role, &variables).await else { return Ok(()) };
    let complaint = systemd::complaint_of(&systemd::unit_of(role));

    // The majority may be alive, and need this master.
    _ = systemd::restart_daemon(role).await;
    Err(complaint
        .map_or(fail, |why| Fail::new(format!("the master refused to force quorum: {why}"))))
}

async fn remove_mount(line: &Line) -> Result<(), Fail> {
    let [ready, keep] = mounts::units_of(&line.dir);
    let dir = line.dir.to_string_lossy();
    // systemctl would only say that a job has failed, for example if the mount is busy.
    if mooseng_fuse::mountinfo::at(&line.dir).is_ok_and(|mounted| mounted.is_some()) {
        mooseng_mount::unmounting::unmount(&line.dir, Default::default())?;
    }
    systemd::control(&["stop", &dir]).await?;
    systemd::control(&["disable", &ready, &keep]).await?;
    systemd::control(&["stop", &ready, &keep]).await?;
    bare_dir::unlock(&line.dir);

    if !fstab::shares_credential(&fstab::read()?, line) {
        _ = std::fs::remove_file(&line.credential);
    }
    fstab::remove(line)?;
    systemd::control(&["daemon-reload"]).await
}

async fn retire(role: NodeRole) -> Result<(), Fail> {
    if role == NodeRole::Master {
        systemd::control(&["disable", "--now", BACKUP_TIMER]).await?;
        _ = std::fs::remove_file(founding::FILE);
    }
    systemd::control(&["disable", "--now", &systemd::unit_of(role)]).await
}

async fn token(wanted: &Wanted, role: NodeRole) -> Result<JoinToken, Fail> {
    match wanted.token(role) {
        Some(token) => Ok(JoinToken { masters: wanted.masters.clone(), ..token.clone() }),
        None => founding::own_token(role).await,
    }
}

async fn get_credential(wanted: &Wanted, file: &Path) -> Result<(), Fail> {
    let place = credentials::place(file)?;
    let mut keeper = preflight::keeper(&token(wanted, NodeRole::Client).await?, &[])?;
    keeper.enter(systemd::PATIENCE).await.map_err(Fail::new)?;
    place.store(&keeper.pool().trust().credential()).map_err(|error| Fail::at(file, error))
}
