//! `mooseng volume` and `mooseng export`.

use super::{Common, out, target};
use crate::credentials;
use crate::fail::Fail;
use clap::{Args, Subcommand};
use mooseng::pb::{self, Credential, NodeRole, Owner, access_request::Kind};
use mooseng::trust::credential::Place;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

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
    /// Show all volumes
    List,
}

#[derive(Subcommand)]
pub(super) enum ExportCommand {
    /// Create an export, and write the credential that `mooseng-mount FILE DIR` takes
    Create(CreateArgs),
    /// Show all exports
    List,
    /// Change an export; other rights end the sessions of its mounts, which lose what they have not synced
    Set {
        /// Name of the export
        name: String,
        #[command(flatten)]
        rights: Rights,
    },
    /// Remove an export and end the sessions of its mounts
    Remove {
        /// Name of the export
        name: String,
        /// End its tickets for chunkservers at once, and not within 20 minutes
        #[arg(long)]
        now: bool,
    },
}

#[derive(Args)]
pub(super) struct CreateArgs {
    /// Name of the new export
    name: String,
    /// The volume, on a mount or as its path in the cluster's filesystem; / is all of that
    #[arg(long, value_name = "DIR")]
    volume: PathBuf,
    #[command(flatten)]
    rights: Rights,
    /// Mounts need no credential, only an address of --from
    #[arg(long, conflicts_with = "out")]
    open: bool,
    /// File for the credential [default: NAME.credential]
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Args)]
pub(super) struct Rights {
    /// Mounts can only read
    #[arg(long, conflicts_with = "rw")]
    ro: bool,
    /// Mounts can read and write (the default)
    #[arg(long)]
    rw: bool,
    /// Only for these addresses or networks, separated by commas; `any` allows all (the default)
    #[arg(long, value_delimiter = ',', value_name = "CIDR")]
    from: Vec<String>,
    /// Root keeps its rights
    #[arg(long, conflicts_with = "no_root")]
    root: bool,
    /// Root counts as uid 65534 (the default)
    #[arg(long)]
    no_root: bool,
    /// Every user counts as this one
    #[arg(long, value_name = "UID:GID")]
    all_as: Option<String>,
}

impl Rights {
    /// Changes what the flags name.
    fn apply(&self, export: &mut pb::ExportRow) -> Result<(), Fail> {
        let grant = export.grant.get_or_insert_default();
        grant.read_only = self.ro || (grant.read_only && !self.rw);
        grant.squash = self.no_root || (grant.squash && !self.root);
        grant.all_as = self.all_as.as_deref().map(owner).transpose()?.or(grant.all_as);
        let from: Vec<&str> = self.from.iter().flat_map(|text| text.split_whitespace()).collect();
        match from[..] {
            [] if self.from.is_empty() => {}
            // An unset variable in a script must not open the export to every address.
            [] => return Err(Fail::usage("--from is empty: name networks, or `any`")),
            ["any" | "*"] => export.from.clear(),
            _ => export.from = from.into_iter().map(str::to_owned).collect(),
        }
        Ok(())
    }
}

fn owner(text: &str) -> Result<Owner, Fail> {
    let (uid, gid) = text.split_once(':').unwrap_or((text, text));
    let both = uid.trim().parse().ok().zip(gid.trim().parse().ok());
    let malformed = || {
        Fail::usage(format!("`{text}` is no user and group: give their numbers, such as 1000:1000"))
    };
    both.map(|(uid, gid)| Owner { uid, gid }).ok_or_else(malformed)
}

fn volume_json(row: &pb::VolumeRow) -> Value {
    json!({ "volume": row.volume, "path": String::from_utf8_lossy(&row.path) })
}

pub(super) async fn volume(common: &Common, command: VolumeCommand) -> Result<(), Fail> {
    let volumes = match command {
        VolumeCommand::List => common.connect()?.list_access().await?.volumes,
        VolumeCommand::Create { dir, owner: typed } => {
            let (owner, target) = (
                typed.as_deref().map(owner).transpose()?,
                target::resolve_directory(common, &dir)?,
            );
            let request = pb::CreateVolumeRequest { path: target.path, base: target.base, owner };
            let made = target
                .masters
                .access(Kind::CreateVolume(request))
                .await?
                .volumes
                .pop()
                .unwrap_or_default();
            out::result(
                common.json,
                &volume_json(&made),
                &format!("{} is a volume", dir.display()),
            );
            return Ok(());
        }
    };
    if common.json {
        out::json(&volumes.iter().map(volume_json).collect());
    } else {
        let rows = volumes.iter().map(|row| {
            vec![row.volume.to_string(), String::from_utf8_lossy(&row.path).into_owned()]
        });
        out::table(&["VOLUME", "PATH"], rows);
    }
    Ok(())
}

pub(super) async fn export(common: &Common, command: ExportCommand) -> Result<(), Fail> {
    match command {
        ExportCommand::Create(args) => create(common, args).await?,
        ExportCommand::List => {
            let pb::AccessReply { exports, volumes, .. } = common.connect()?.list_access().await?;
            if common.json {
                out::json(&exports.iter().map(|export| export_json(export, &volumes)).collect());
            } else {
                out::table(
                    &["EXPORT", "RIGHTS"],
                    exports
                        .iter()
                        .map(|export| vec![export.name.clone(), describe(export, &volumes)]),
                );
            }
        }
        ExportCommand::Set { name, rights } => {
            let masters = common.connect()?;
            let pb::AccessReply { exports, volumes, .. } = masters.list_access().await?;
            let old = exports.iter().find(|export| export.name == name).cloned();
            let mut new = old.clone().ok_or_else(|| {
                Fail::new(format!("there is no export {name}: see `mooseng export list`"))
            })?;
            rights.apply(&mut new)?;
            let command = pb::PutExportCmd { export: Some(new.clone()), old };
            let changed = masters.access(Kind::SetExport(command)).await?.exports;
            note_copies(&name, &exports, &changed, "changed");
            out::result(
                common.json,
                &export_json(&new, &volumes),
                &format!("{name}: {}", describe(&new, &volumes)),
            );
        }
        ExportCommand::Remove { name, now } => {
            let request = pb::RemoveExportRequest { name: name.clone(), now };
            let masters = common.connect()?;
            let before = masters.list_access().await?.exports;
            let removed = masters.access(Kind::RemoveExport(request)).await?.exports;
            note_copies(&name, &before, &removed, "removed");
            out::result(
                common.json,
                &json!({ "name": name }),
                &format!("export {name} is removed"),
            );
        }
    }
    Ok(())
}

/// Says what has become of the exports that an older `mooseng admit --like` may have copied from the export `name`.
/// `all` are the exports before the command, `reached` the copies that the masters have changed or removed too.
fn note_copies(name: &str, all: &[pb::ExportRow], reached: &[pb::ExportRow], verb: &str) {
    let volume = |export: &pb::ExportRow| export.grant.unwrap_or_default().volume;
    let Some(original) = all.iter().find(|export| export.name == name && !export.is_copy()) else {
        return;
    };
    for copy in all.iter().filter(|copy| copy.is_copy() && volume(copy) == volume(original)) {
        let other = &copy.name;
        if reached.iter().any(|export| export.name == *other) {
            eprintln!("note: export {other} had the same rights as {name}, and is {verb} too");
        } else {
            eprintln!(
                "note: export {other} is not {verb}; if its mount was admitted with --like {name}, \
                 run `mooseng export remove {other}`"
            );
        }
    }
}

async fn create(common: &Common, args: CreateArgs) -> Result<(), Fail> {
    let name = args.name;
    let grant = Some(pb::Grant { squash: true, ..Default::default() });
    let mut export = pb::ExportRow { name: name.clone(), grant, ..Default::default() };
    args.rights.apply(&mut export)?;
    let file = args.out.unwrap_or_else(|| format!("{}.credential", name.replace('/', "_")).into());
    let place = (!args.open).then(|| new_file(&file)).transpose()?;
    let (target, new) =
        (target::resolve_directory(common, &args.volume)?, Credential::draw(NodeRole::Client));
    let public_key = place.as_ref().map(|_| new.public_key()).unwrap_or_default();
    let request = pb::CreateExportRequest {
        export: Some(export),
        path: target.path,
        base: target.base,
        public_key,
    };
    let mut reply = target.masters.access(Kind::CreateExport(request)).await?;
    let roster = reply.roster.unwrap_or_default();
    let mut how = format!(
        "on each machine:  mooseng-mount -o export={name} {} DIR",
        roster.addresses().join(",")
    );
    if let Some(place) = &place {
        let failed = |error| {
            Fail::new(format!(
                "{place}: {error}; run `mooseng export remove {name}`, and create it again"
            ))
        };
        place.store(&new.signed(reply.certificate, roster)).map_err(failed)?;
        how = format!("copy {place} to each machine, and there:  mooseng-mount {} DIR", place.name);
    }
    let (export, volumes) =
        (reply.exports.pop().unwrap_or_default(), target.masters.list_access().await?.volumes);
    let mut value = export_json(&export, &volumes);
    value["credential"] = place.map(|place| place.to_string()).into();
    out::result(common.json, &value, &format!("{name}: {}\n{how}", describe(&export, &volumes)));
    Ok(())
}

/// The place for a new credential. The key exists only in this file, so that is checked before the export is made.
fn new_file(path: &Path) -> Result<Place, Fail> {
    let refused =
        |error| Fail::new(format!("{}: {error}; choose another file with --out", path.display()));
    std::fs::File::create_new(path).and_then(|_| std::fs::remove_file(path)).map_err(refused)?;
    credentials::place(path)
}

fn path_of(volume: u64, volumes: &[pb::VolumeRow]) -> String {
    match volumes.iter().find(|row| row.volume == volume) {
        Some(row) => String::from_utf8_lossy(&row.path).into_owned(),
        None if volume == 0 => "/".to_owned(),
        None => "a removed volume".to_owned(),
    }
}

/// The rights of an export in one line.
pub(super) fn describe(export: &pb::ExportRow, volumes: &[pb::VolumeRow]) -> String {
    let grant = export.grant.unwrap_or_default();
    let access = if grant.read_only { "read-only" } else { "read and write" };
    let users = match grant.all_as {
        Some(Owner { uid, gid }) => format!("all as {uid}:{gid}"),
        None if grant.squash => "root squashed".to_owned(),
        None => "root allowed".to_owned(),
    };
    let key = if export.key.is_empty() { "without a credential" } else { "with its credential" };
    let from =
        if export.from.is_empty() { "any address".to_owned() } else { export.from.join(" ") };
    format!("{}, {access}, {users}, {key} from {from}", path_of(grant.volume, volumes))
}

fn export_json(export: &pb::ExportRow, volumes: &[pb::VolumeRow]) -> Value {
    let grant = export.grant.unwrap_or_default();
    json!({
        "name": export.name,
        "volume": path_of(grant.volume, volumes),
        "read_only": grant.read_only,
        "root": !grant.squash,
        "all_as": grant.all_as.map(|Owner { uid, gid }| format!("{uid}:{gid}")),
        "from": export.from,
        "open": export.key.is_empty(),
    })
}
