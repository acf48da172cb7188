//! `mooseng volume`.

use super::Common;
use clap::Subcommand;
use mooseng_admin::exports::Volume;
use mooseng_admin::volumes::Details;
use mooseng_core::pb::{EmptyRow, volume_request::Kind};
use mooseng_process::fail::Fail;
use mooseng_process::out;
use mooseng_process::units::owner;
use std::path::{Path, PathBuf};

/// How long `remove --recursive` waits for a small volume to go, milliseconds.
const REMOVED_WITHIN_MS: u32 = 2000;

#[derive(Subcommand)]
pub(super) enum VolumeCommand {
    /// Create a volume from a new or empty directory
    Create {
        /// Directory for the volume, as a path on a mount or relative to the cluster's root
        /// directory
        dir: PathBuf,
        /// Owner and group of the directory; without this flag, a new directory is owned by root
        #[arg(long, value_name = "UID:GID")]
        owner: Option<String>,
    },
    /// Remove a volume and its directory
    ///
    /// Without --recursive, the volume must be empty and have no exports or snapshots.
    Remove {
        /// Volume, as a path on a mount or relative to the cluster's root directory
        dir: PathBuf,
        /// Also remove the volume's files and nested volumes; they are moved to the trash in the
        /// background, and manual and scheduled snapshots are kept
        #[arg(long, short)]
        recursive: bool,
    },
    /// Clone a volume or one of its snapshots without copying data
    Clone {
        /// Volume to clone, as a path on a mount or relative to the cluster's root directory
        source: PathBuf,
        /// New volume, as a path on a mount or relative to the cluster's root directory
        dir: PathBuf,
        /// Clone this snapshot of the source volume
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        snapshot: Option<String>,
    },
    /// Restore a removed volume from the trash
    ///
    /// Restores a volume after `volume remove --recursive`, without copying data.
    Restore {
        /// Former path of the volume, on a mount or relative to the cluster's root directory
        dir: PathBuf,
        /// Restore to this path instead; required while the old directory still exists because of
        /// its snapshots
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
    },
    /// Show a volume's state, usage, snapshots and exports
    Show {
        /// Volume, as a path on a mount or relative to the cluster's root directory
        dir: PathBuf,
    },
    /// Enable POSIX ACLs in a volume and its nested volumes
    ///
    /// Once the first ACL is set, clients older than version 0.3.0 can no longer use the volume.
    Acls {
        /// Volume, as a path on a mount or relative to the cluster's root directory; / is the whole
        /// filesystem
        dir: PathBuf,
    },
    /// List volumes
    List,
}

pub(super) async fn run(common: &Common, command: VolumeCommand) -> Result<(), Fail> {
    match command {
        VolumeCommand::Create { dir, owner: typed } => {
            let owner = typed.as_deref().map(owner).transpose()?;
            let made = common.locator().resolve_directory(&dir)?.create_volume(owner).await?;
            common.print(&made, &format!("created volume {}", dir.display()));
        }
        VolumeCommand::Clone { source, dir, snapshot } => {
            let source = common.locator().resolve_directory(&source)?;
            let target = common.locator().resolve_directory(&dir)?;
            let new = target
                .clone_volume(&source, source.as_source(&snapshot.unwrap_or_default()))
                .await?;
            common.print(&new, &describe(&new));
        }
        VolumeCommand::Restore { dir, to } => restore(common, &dir, to.as_deref()).await?,
        VolumeCommand::Show { dir } => {
            let found =
                common.locator().resolve_directory(&dir)?.existing_volume(None, 0).await?.into();
            common.print(&found, &describe(&found));
        }
        VolumeCommand::Remove { dir, recursive: true } => remove_all(common, &dir).await?,
        VolumeCommand::Remove { dir, recursive: false } => {
            let removed = common.locator().resolve_directory(&dir)?.remove_volume().await?;
            common.print(&removed, &format!("removed volume {}", dir.display()));
        }
        VolumeCommand::Acls { dir } => {
            let done = common.locator().resolve_directory(&dir)?.allow_acls().await?;
            common.print(&done, &format!("enabled ACLs in {}", dir.display()));
        }
        VolumeCommand::List => {
            let volumes = common.connect()?.list_volumes().await?;
            if common.json {
                out::json(&volumes);
            } else {
                table(volumes);
            }
        }
    }
    Ok(())
}

fn table(volumes: Vec<Volume>) {
    let columns = if volumes.iter().any(|it| it.claim.is_some()) { 3 } else { 2 };
    let row = |one: Volume| {
        let path = match one.state {
            "ready" => one.path,
            state => format!("{} ({state})", one.path),
        };
        [one.volume.to_string(), path, one.claim.unwrap_or("-".to_owned())][..columns].to_vec()
    };
    out::table(&["ID", "PATH", "CLAIM"][..columns], volumes.into_iter().map(row));
}

async fn restore(common: &Common, dir: &Path, to: Option<&Path>) -> Result<(), Fail> {
    let source = common.locator().resolve_directory(dir)?;
    let target = common.locator().resolve_directory(to.unwrap_or(dir))?;
    if to.is_none()
        && target
            .volume(None, 0)
            .await
            .is_ok_and(|it| it.is_some_and(|it| Details::from(it).volume.state == "removed"))
    {
        return Err(Fail::at(
            dir,
            "the removed volume's directory still exists: specify a different path with --to",
        ));
    }
    let new = target.clone_volume(&source, source.as_removed()).await?;
    let buckets = "any S3 buckets in the volume were restored with their previous settings, \
        including public access and lifecycle rules";
    common.print(&new, &format!("{}\n{buckets}", describe(&new)));
    match new.removed_inodes {
        Some(all) if all > new.used_inodes => Err(Fail::new(format!(
            "only {} of {all} inodes were restored, because the rest were not in the trash",
            new.used_inodes
        ))),
        _ => Ok(()),
    }
}

async fn remove_all(common: &Common, dir: &Path) -> Result<(), Fail> {
    let target = common.locator().resolve_directory(dir)?;
    let before = Details::from(target.existing_volume(None, 0).await?);
    let rest = match target.volume(Some(Kind::Remove(EmptyRow {})), REMOVED_WITHIN_MS).await? {
        None => "",
        Some(left) if left.snapshots.is_empty() => {
            "; its files are being deleted in the background"
        }
        Some(_) => "; its directory remains until its snapshots are deleted",
    };
    common.print(
        &Volume { state: "removed", ..before.volume },
        &format!("removed volume {}{rest}", dir.display()),
    );
    Ok(())
}

fn describe(it: &Details) -> String {
    let list = |names: &[String]| Some(names.join(", ")).filter(|all| !all.is_empty());
    let lines = [
        ("volume", Some(it.volume.path.clone())),
        ("state", Some(it.volume.state.to_owned())),
        ("claim", it.volume.claim.clone()),
        ("problem", it.problem.clone()),
        ("source", it.source.clone()),
        (
            "used",
            Some(format!(
                "{} in {}",
                out::size(it.used_bytes),
                out::counted(it.used_inodes, "inode")
            )),
        ),
        ("quota", it.quota_bytes.map(out::size)),
        ("snapshots", list(&it.snapshots)),
        ("exports", list(&it.exports)),
    ];
    Vec::from_iter(
        lines
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name:10} {}", out::plain(&value?)))),
    )
    .join("\n")
}
