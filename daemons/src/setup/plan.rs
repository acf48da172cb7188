//! Finds the steps that this machine lacks. Nothing here changes the machine or the cluster.

use super::preflight::{self, Ports};
use super::settings::Settings;
use super::steps::{BACKUP_TIMER, Step};
use super::wanted::Wanted;
use super::{choices, dirs, founding, fstab, systemd};
use bytes::Bytes;
use mooseng_core::pb::{Credential, NodeRole};
use mooseng_core::trust::hex;
use mooseng_process::config::{Config, DEFAULT_FILE, address};
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use toml_edit::Value;

pub const DAEMONS: [NodeRole; 2] = [NodeRole::Master, NodeRole::Chunkserver];

/// The missing steps, in their order.
pub struct Plan {
    pub steps: Vec<Step>,
    /// The configuration after the steps.
    pub config: Config,
    /// The mount points that the command is about.
    pub mounts: Vec<PathBuf>,
    /// The setting `survivor` changes.
    pub follows_survivor: bool,
}

/// The data directories of a daemon.
pub fn dirs_of(role: NodeRole, config: &Config) -> &[PathBuf] {
    if role == NodeRole::Master { config.node.data_dir.as_slice() } else { &config.node.data_dirs }
}

/// Whether the daemon runs, and must restart for these changes.
pub fn is_outdated_by(role: NodeRole, settings: &Settings) -> bool {
    let follows = role == NodeRole::Chunkserver && settings.has_changed("survivor");
    let is_concerned =
        ["labels", "advertise", "masters"].iter().any(|key| settings.has_changed(key));
    (follows || is_concerned) && systemd::has_process(&systemd::unit_of(role))
}

/// The configuration and its directory, if an editor or a mkdir under umask 077 has closed them.
pub fn closed_config() -> impl Iterator<Item = PathBuf> {
    let file = Path::new(DEFAULT_FILE);
    let is_closed = |path: &&Path| {
        path.metadata().is_ok_and(|it| (it.uid(), it.gid(), it.mode() & 0o005) == (0, 0, 0))
    };
    // A token in the file is a reason to keep it closed.
    let is_public = Config::load(None).is_ok_and(|config| config.cluster.token.is_none());
    file.ancestors().take(2).filter(is_closed).filter(move |_| is_public).map(Path::to_owned)
}

impl Plan {
    pub async fn make(wanted: &Wanted) -> Result<Plan, Fail> {
        let mut settings = Settings::load()?;
        let disks = choices::apply(wanted, &mut settings)?;
        let mut plan = Plan {
            steps: closed_config().map(Step::OpenConfig).collect(),
            config: settings.config()?,
            mounts: Vec::new(),
            follows_survivor: settings.has_changed("survivor"),
        };
        if wanted.args.new {
            plan.check_founder()?;
        }

        for role in DAEMONS {
            let is_outdated = is_outdated_by(role, &settings) || systemd::needs_restart(role);
            if wanted.has(role) {
                plan.add_daemon(wanted, role, &disks, is_outdated)?;
            } else if is_outdated && systemd::has_process(&systemd::unit_of(role)) {
                plan.steps.push(Step::Restart(role));
            }
        }
        plan.add_mounts(wanted)?;

        if settings.has_changed("advertise") {
            plan.check_advertised().await?;
        }
        let masters = plan.preflight(wanted).await?;
        if !masters.is_empty() && plan.lacks_masters(&settings)? {
            settings.set(("cluster", "masters"), Value::from_iter(masters));
        } else if plan.founds_beside_other_masters() {
            settings.set(("cluster", "masters"), Value::from_iter(["127.0.0.1"]));
        }

        // A daemon would not start with a directory in its configuration that could not be made.
        let makes_dir = |step: &Step| matches!(step, Step::MakeDir(_));
        plan.steps.sort_by_key(|step| !makes_dir(step));
        if !settings.changes.is_empty() {
            let at = plan.steps.iter().take_while(|step| makes_dir(step)).count();
            plan.steps.insert(at, Step::Configure(Box::new(settings)));
        }
        Ok(plan)
    }

    /// Whether the configured masters are the package's, or may be those of another cluster: of a mount,
    /// or of a join that has failed. The package's address is right on a machine that has a master already.
    fn lacks_masters(&self, settings: &Settings) -> Result<bool, Fail> {
        let new_roles = Vec::from_iter(self.steps.iter().filter_map(Step::new_role));
        let has_daemon = DAEMONS.into_iter().any(|role| self.credential(role).is_some());
        // Mounts also find the masters in their credentials, so the first daemon decides.
        let keeps_those_of_mounts = !DAEMONS.iter().any(|role| new_roles.contains(role))
            && !fstab::own_lines(&fstab::read()?).is_empty();
        let is_packaged = !settings.is_chosen("cluster", "masters");

        let are_right = (has_daemon || keeps_those_of_mounts)
            && (!is_packaged || self.credential(NodeRole::Master).is_some());
        Ok(!new_roles.is_empty() && !are_right)
    }

    /// Whether a new cluster would begin with the masters of one that this machine has mounted or left.
    fn founds_beside_other_masters(&self) -> bool {
        let masters = address::masters(&self.config.cluster.masters).unwrap_or_default();
        self.steps.iter().any(|step| matches!(step, Step::Found(_)))
            && !masters.is_empty()
            && !masters.iter().any(|master| preflight::is_local(master))
    }

    /// `None` until the cluster has admitted the daemon.
    pub fn credential(&self, role: NodeRole) -> Option<Credential> {
        credentials::of_daemon(dirs_of(role, &self.config))
    }

    /// `--new` must never put an empty cluster in the place of this machine's own.
    fn check_founder(&self) -> Result<(), Fail> {
        let has_founded = Path::new(founding::FILE).exists();
        let is_first = |own: &Credential| {
            own.roster().masters.iter().any(|it| it.node == 1 && it.key == own.key())
        };
        match DAEMONS.map(|role| self.credential(role)) {
            [Some(own), _] if has_founded || is_first(&own) => Ok(()),
            [None, _] if has_founded => Err(Fail::new(format!(
                "this machine already created a cluster, but its master's data is missing: mount \
                 that disk, rejoin with `mooseng invite master`, or restore a metadata backup \
                 with --restore; to create a new, empty cluster, remove {}",
                founding::FILE
            ))),
            [Some(own), _] | [_, Some(own)] => Err(Fail::new(format!(
                "this machine already belongs to cluster {}: use --join instead of --new",
                hex(&own.roster().cluster)
            ))),
            [None, None] => Ok(()),
        }
    }

    fn add_daemon(
        &mut self,
        wanted: &Wanted,
        role: NodeRole,
        disks: &[PathBuf],
        is_outdated: bool,
    ) -> Result<(), Fail> {
        systemd::check_unit(role)?;
        // Both daemons read one configuration.
        for other in DAEMONS.into_iter().filter(|_| wanted.can_join(role)) {
            if let Some(own) = self.credential(other) {
                self.check_cluster(wanted, role, &own, &dirs_of(other, &self.config)[0])?;
            }
        }
        let unit = systemd::unit_of(role);
        let dirs = dirs_of(role, &self.config);
        let founds = wanted.args.new && role == NodeRole::Master;
        // A missing directory of a daemon that has joined may be on a disk that is not mounted.
        let is_new = !dirs::any_in_use(dirs) && !wanted.is_restoring(role);
        let is_added = |dir: &&PathBuf| disks.contains(dir) && !dirs::is_in_use(dir);
        let unused = Vec::from_iter(dirs.iter().filter(|dir| is_new || is_added(dir)).cloned());
        for dir in &unused {
            if !dirs::is_made(dir)? {
                self.steps.push(Step::MakeDir(dir.clone()));
            }
        }
        for dir in dirs.iter().filter(|dir| dirs::is_in_use(dir)) {
            if !dirs::is_made(dir)? {
                self.steps.push(Step::HandOver(dir.clone()));
            }
        }
        if founds && is_new {
            self.steps.push(Step::Found(dirs[0].clone()));
        }

        if !founds && self.credential(role).is_none() && wanted.can_join(role) {
            self.steps.push(Step::Join(role));
        } else if is_outdated && systemd::has_process(&unit) {
            self.steps.push(Step::Restart(role));
        } else if !systemd::is_active(&unit) && !wanted.is_restoring(role) {
            self.steps.push(Step::Start(role));
        } else if role == NodeRole::Chunkserver {
            self.steps.extend(unused.into_iter().map(Step::AddDisk));
        }
        if !systemd::is_enabled(&unit) {
            self.steps.push(Step::Enable(role));
        }
        if founds && !Path::new(founding::FILE).exists() {
            self.steps.push(Step::Invite);
        }
        if role == NodeRole::Master && !systemd::is_in_force(BACKUP_TIMER) {
            self.steps.push(Step::BackUp);
        }
        Ok(())
    }

    /// The cluster of the role's token, or else that of this machine's master.
    pub(super) fn cluster_to_join(&self, wanted: &Wanted, role: NodeRole) -> Option<Bytes> {
        let own = || Some(self.credential(NodeRole::Master)?.roster?.cluster);
        wanted.invitation(role).map(|it| it.cluster.clone()).or_else(own)
    }

    /// Fails unless the credential at `path` is of the cluster that `role` is to join.
    pub(super) fn check_cluster(
        &self,
        wanted: &Wanted,
        role: NodeRole,
        own: &Credential,
        path: &Path,
    ) -> Result<(), Fail> {
        if self.cluster_to_join(wanted, role).as_ref() == Some(&own.roster().cluster) {
            return Ok(());
        }
        Err(Fail::new(format!(
            "{} belongs to another cluster, {}: use a join token from that cluster, or run \
             `mooseng setup --leave` first",
            path.display(),
            hex(&own.roster().cluster)
        )))
    }

    /// A server with a mistyped address would stay alive for the masters, and stall all writes.
    async fn check_advertised(&self) -> Result<(), Fail> {
        let Some(hosts) = &self.config.node.advertise else { return Ok(()) };
        for role in DAEMONS.into_iter().filter(|role| self.credential(*role).is_some()) {
            preflight::check_advertised(hosts, role, &self.config).await?;
        }
        Ok(())
    }

    /// Checks the roles that are new, so the token of a role that has joined may have ended. Returns
    /// the addresses of the masters.
    async fn preflight(&self, wanted: &Wanted) -> Result<Vec<String>, Fail> {
        let mut masters = wanted.masters.clone();
        for role in self.steps.iter().filter_map(Step::new_role) {
            let is_running = systemd::has_process(&systemd::unit_of(role));
            let ports =
                if is_running { Ports::default() } else { Ports::take(role, &self.config)? };
            if let Some(token) = wanted.token(role) {
                masters = preflight::check(token, &masters, ports, &self.config).await?;
            }
        }
        Ok(masters)
    }
}
