//! Finds the steps that this machine lacks. Nothing here changes the machine or the cluster.

use super::preflight::{self, Ports};
use super::settings::Settings;
use super::steps::{BACKUP_TIMER, Step};
use super::wanted::Wanted;
use super::{dirs, founding, fstab, systemd};
use mooseng_core::pb::{Credential, NodeRole};
use mooseng_core::trust::hex;
use mooseng_fuse::mountinfo;
use mooseng_process::config::{Config, DEFAULT_FILE};
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::path::{Path, PathBuf};
use toml_edit::Value;

pub const DAEMONS: [NodeRole; 2] = [NodeRole::Master, NodeRole::Chunkserver];
/// The master's directory unless the configuration or the user names another.
const MASTER_DIR: &str = "/var/lib/mooseng";

/// The missing steps, in their order.
pub struct Plan {
    pub steps: Vec<Step>,
    /// The configuration after the steps.
    pub config: Config,
    /// The mount point, if the machine is to mount.
    pub mount: Option<PathBuf>,
}

fn dirs_of(role: NodeRole, config: &Config) -> &[PathBuf] {
    if role == NodeRole::Master { config.node.data_dir.as_slice() } else { &config.node.data_dirs }
}

impl Plan {
    pub async fn make(wanted: &Wanted) -> Result<Plan, Fail> {
        let mut settings = Settings::load()?;
        choose_settings(wanted, &mut settings)?;
        let mount = wanted.args.mount.as_deref().map(dirs::mount_point).transpose()?;
        let mut plan = Plan { steps: Vec::new(), config: settings.config()?, mount };
        if wanted.args.new {
            plan.check_founder()?;
        }
        for role in DAEMONS.into_iter().filter(|role| wanted.has(*role)) {
            plan.add_daemon(wanted, role)?;
        }
        plan.add_mount(wanted)?;
        let masters = plan.preflight(wanted).await?;
        // The package's address is right on a machine that has a master already.
        if !settings.is_chosen("cluster", "masters") && plan.credential(NodeRole::Master).is_none()
        {
            settings.set(("cluster", "masters"), Value::from_iter(masters), false)?;
        }
        if !settings.changes.is_empty() {
            plan.steps.insert(0, Step::Configure(Box::new(settings)));
        }
        Ok(plan)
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
                "this machine has created a cluster, but its master's data is missing: mount that disk, join with \
                 `mooseng invite master`, or restore a backup; for an empty new cluster remove {}",
                founding::FILE
            ))),
            [Some(own), _] | [_, Some(own)] => Err(Fail::new(format!(
                "this machine has joined cluster {}: use --join instead of --new",
                hex(&own.roster().cluster)
            ))),
            [None, None] => Ok(()),
        }
    }

    fn add_daemon(&mut self, wanted: &Wanted, role: NodeRole) -> Result<(), Fail> {
        systemd::check_unit(role)?;
        // Both daemons read one configuration.
        for other in DAEMONS {
            if let Some(own) = self.credential(other) {
                self.check_cluster(wanted, role, &own, &dirs_of(other, &self.config)[0])?;
            }
        }
        let unit = systemd::unit_of(role);
        let dirs = dirs_of(role, &self.config);
        let founds = wanted.args.new && role == NodeRole::Master;
        // A missing directory of a daemon that has joined may be on a disk that is not mounted.
        let is_new = !dirs.iter().any(|dir| dirs::is_in_use(dir));
        for dir in dirs {
            if is_new && !dirs::is_made(dir)? {
                self.steps.push(Step::MakeDir(dir.clone()));
            }
        }
        if founds && is_new {
            self.steps.push(Step::Found(dirs[0].clone()));
        }
        if !founds && self.credential(role).is_none() {
            self.steps.push(Step::Join(role));
        } else if !systemd::is_active(&unit) {
            self.steps.push(Step::Start(role));
        }
        if !systemd::is_enabled(&unit) {
            self.steps.push(Step::Enable(role));
        }
        if founds && !Path::new(founding::FILE).exists() {
            self.steps.push(Step::Invite);
        }
        if role == NodeRole::Master && !systemd::is_enabled(BACKUP_TIMER) {
            self.steps.push(Step::BackUp);
        }
        Ok(())
    }

    /// Fails unless the credential at `path` is of the cluster that `role` is to join.
    fn check_cluster(
        &self,
        wanted: &Wanted,
        role: NodeRole,
        own: &Credential,
        path: &Path,
    ) -> Result<(), Fail> {
        let founded = || Some(self.credential(NodeRole::Master)?.roster?.cluster);
        let cluster = wanted.invitation(role).map(|it| it.cluster.clone()).or_else(founded);
        if cluster.as_ref() == Some(&own.roster().cluster) {
            return Ok(());
        }
        Err(Fail::new(format!(
            "{} belongs to another cluster, {}: use a token of that cluster, or move it away",
            path.display(),
            hex(&own.roster().cluster)
        )))
    }

    fn add_mount(&mut self, wanted: &Wanted) -> Result<(), Fail> {
        let Some(dir) = self.mount.clone() else { return Ok(()) };
        let refused = |why| {
            Err(Fail::usage(format!("--mount {}: {why}; name another directory", dir.display())))
        };
        let export = wanted.invitation(NodeRole::Client).map_or(founding::EXPORT, |it| &it.export);
        let file = Path::new(DEFAULT_FILE).with_file_name(format!("{export}.credential"));
        let line = fstab::missing_line(&fstab::read()?, &file, &dir)?;
        let mounted = mountinfo::at(&dir).map_err(|error| Fail::at(&dir, error))?;
        let mut data = DAEMONS.into_iter().flat_map(|role| dirs_of(role, &self.config));
        match &mounted {
            Some(it) if it.kind == "autofs" || Path::new(&it.source) == file => {}
            Some(_) => return refused("another filesystem is mounted there"),
            None if dir.to_str().is_none() => return refused("the path is not UTF-8"),
            None if dir.exists() && !dir.is_dir() => return refused("this is a file"),
            None if (line.is_some() && !dirs::is_empty(&dir))
                || data.any(|it| it.starts_with(&dir)) =>
            {
                return refused("the mount would hide the files in it");
            }
            None => {}
        }
        if file.exists() {
            self.check_cluster(wanted, NodeRole::Client, &credentials::load(&file)?.1, &file)?;
        } else {
            self.steps.push(Step::GetCredential(file));
        }
        self.steps.extend(line.map(Step::AddToFstab));
        self.steps.extend(mounted.is_none().then_some(Step::Mount(dir)));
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

/// Sets the keys of `[node]`.
fn choose_settings(wanted: &Wanted, settings: &mut Settings) -> Result<(), Fail> {
    let args = &wanted.args;
    let before = settings.config()?;
    let has_data = |role| dirs_of(role, &before).iter().any(|dir| dirs::is_in_use(dir));
    let on_disk = |disk: &Path, name| {
        dirs::on_disk(disk, name, args.allow_root_disk).map(|dir| dir.display().to_string())
    };
    if let Some(disk) = &args.master_disk {
        settings.set(
            ("node", "data_dir"),
            on_disk(disk, "mooseng-master")?.into(),
            has_data(NodeRole::Master),
        )?;
    } else if wanted.has(NodeRole::Master) && before.node.data_dir.is_none() {
        settings.set(("node", "data_dir"), MASTER_DIR.into(), false)?;
    }
    let mut data_dirs = Vec::new();
    for disk in &args.disk {
        let dir = on_disk(disk, "mooseng")?;
        if data_dirs.contains(&dir) {
            return Err(Fail::usage(format!(
                "--disk {} is there twice: name each disk once",
                disk.display()
            )));
        }
        data_dirs.push(dir);
    }
    settings.set(
        ("node", "data_dirs"),
        Value::from_iter(data_dirs),
        has_data(NodeRole::Chunkserver),
    )?;
    let have_all_joined = DAEMONS.into_iter().filter(|role| wanted.has(*role)).all(has_data);
    settings.set(("node", "labels"), Value::from_iter(&wanted.labels), have_all_joined)?;
    if let Some(hosts) = &args.advertise {
        settings.set(("node", "advertise"), hosts.into(), have_all_joined)?;
    }
    Ok(())
}
