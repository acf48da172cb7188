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
    /// Make a volume of a new or empty directory
    Create {
        /// A directory on a mount, or its path from the root of the cluster's filesystem
        dir: PathBuf,
        /// Give the directory to this user and group; a new one belongs to root
        #[arg(long, value_name = "UID:GID")]
        owner: Option<String>,
    },
    /// Remove an empty volume that has neither exports nor snapshots, with its directory
    Remove {
        /// The volume on a mount, or its path from the root of the cluster's filesystem
        dir: PathBuf,
        /// Remove it with its files and the volumes inside, in the background and through the
        /// trash; named snapshots stay
        #[arg(long, short)]
        recursive: bool,
    },
    /// Make a new volume with the files of another one or of its snapshot, without copying their
    /// bytes
    Clone {
        /// A volume on a mount, or its path from the root of the cluster's filesystem
        source: PathBuf,
        /// The new volume, in the same way
        dir: PathBuf,
        /// Take the files of this snapshot of the source
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        snapshot: Option<String>,
    },
    /// Bring a volume back from the trash after `remove --recursive`, without copying its bytes
    Restore {
        /// The path that the volume had: on a mount, or from the root of the cluster's filesystem
        dir: PathBuf,
        /// Give it this path instead; needed while snapshots keep its old directory
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
    },
    /// Show the state, use, snapshots and exports of one volume
    Show {
        /// The volume on a mount, or its path from the root of the cluster's filesystem
        dir: PathBuf,
    },
    /// Allow POSIX ACLs in a volume and those inside it; from the first ACL on, mounts before 0.3.0
    /// are refused there
    Acls {
        /// The volume on a mount, or its path from the root of the cluster's filesystem; / is all
        /// of that
        dir: PathBuf,
    },
    /// Show all volumes
    List,
}

pub(super) async fn run(common: &Common, command: VolumeCommand) -> Result<(), Fail> {
    match command {
        VolumeCommand::Create { dir, owner: typed } => {
            let owner = typed.as_deref().map(owner).transpose()?;
            let made = common.locator().resolve_directory(&dir)?.create_volume(owner).await?;
            common.print(&made, &format!("{} is a volume", dir.display()));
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
            common.print(&removed, &format!("volume {} is removed", dir.display()));
        }
        VolumeCommand::Acls { dir } => {
            let done = common.locator().resolve_directory(&dir)?.allow_acls().await?;
            common.print(&done, &format!("{} allows ACLs", dir.display()));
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
    out::table(&["VOLUME", "PATH", "CLAIM"][..columns], volumes.into_iter().map(row));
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
            "the directory of the removed volume is still there: name another path with --to",
        ));
    }
    let new = target.clone_volume(&source, source.as_removed()).await?;
    let buckets = "any S3 buckets in it have their last settings again, including public access and lifecycle rules";
    common.print(&new, &format!("{}\n{buckets}", describe(&new)));
    match new.removed_inodes {
        Some(all) if all > new.used_inodes => Err(Fail::new(format!(
            "only {} of {all} inodes are back, because the trash did not have the others",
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
        Some(left) if left.snapshots.is_empty() => "; its files go in the background",
        Some(_) => "; its directory stays until its snapshots are deleted",
    };
    common.print(
        &Volume { state: "removed", ..before.volume },
        &format!("volume {} is removed{rest}", dir.display()),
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
        ("used", Some(format!("{} in {} inodes", out::size(it.used_bytes), it.used_inodes))),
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
