//! The changes that setup makes.

use super::settings::Settings;
use super::wanted::Wanted;
use super::{dirs, founding, fstab, preflight, systemd};
use crate::nodes;
use mooseng_core::pb::{JoinToken, NodeRole};
use mooseng_core::seam;
use mooseng_process::config::DEFAULT_FILE;
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::fmt;
use std::path::{Path, PathBuf};

pub const BACKUP_TIMER: &str = "mooseng-backup.timer";

pub enum Step {
    Configure(Box<Settings>),
    MakeDir(PathBuf),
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
    Mount(PathBuf),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Configure(it) => write!(f, "write to {DEFAULT_FILE}: {}", it.changes.join(", ")),
            Step::MakeDir(dir) => write!(f, "create the directory {}", dir.display()),
            Step::Found(dir) => write!(f, "create a new cluster in {}", dir.display()),
            Step::Join(role) => write!(f, "start {} and join the cluster", systemd::unit_of(*role)),
            Step::Start(role) => write!(f, "start {}", systemd::unit_of(*role)),
            Step::Enable(role) => write!(f, "enable {} at boot", systemd::unit_of(*role)),
            Step::Invite => write!(
                f,
                "create the export `{}` and the tokens for other machines",
                founding::EXPORT
            ),
            Step::BackUp => write!(f, "enable hourly backups"),
            Step::GetCredential(file) => write!(f, "get the credential {}", file.display()),
            Step::AddToFstab(line) => write!(f, "add to {}: {line}", fstab::FILE),
            Step::Mount(dir) => write!(f, "mount {}", dir.display()),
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

    pub async fn take(&self, wanted: &Wanted) -> Result<(), Fail> {
        match self {
            Step::Configure(it) => dirs::replace(DEFAULT_FILE.as_ref(), &it.text(), 0o644),
            Step::MakeDir(dir) => dirs::make(dir),
            Step::Found(dir) => {
                let config = Settings::load()?.config()?;
                let cluster = config.cluster_id()?.unwrap_or_else(seam::rng::random_uuid);
                nodes::format_master(dir, cluster, wanted.layout, &config.limits.limits()?, true)
                    .map(drop)
            }
            Step::Join(role) => systemd::start_with(&token(wanted, *role).await?).await,
            Step::Start(role) => systemd::start(&systemd::unit_of(*role)).await,
            Step::Enable(role) => systemd::control(&["enable", &systemd::unit_of(*role)]).await,
            Step::Invite => founding::invite().await,
            Step::BackUp => systemd::control(&["enable", "--now", BACKUP_TIMER]).await,
            Step::GetCredential(file) => get_credential(wanted, file).await,
            Step::AddToFstab(line) => fstab::append(line),
            Step::Mount(dir) => {
                systemd::control(&["daemon-reload"]).await?;
                systemd::start(&dir.to_string_lossy()).await
            }
        }
    }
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
