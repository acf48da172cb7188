//! `mooseng export`.

use super::Common;
use clap::{Args, Subcommand};
use mooseng_admin::exports::{Export, ExportCopy, RightsChange};
use mooseng_core::trust::credential::Place;
use mooseng_process::fail::Fail;
use mooseng_process::units::owner;
use mooseng_process::{credentials, out};
use std::path::{Path, PathBuf};

/// The help of `export set --all-as`, which can do less than the same flag of `export create`.
const SET_ALL_AS: &str = "Change the user and group that all users are mapped to; only for exports created with \
     --all-as";

#[derive(Subcommand)]
pub(super) enum ExportCommand {
    /// Create an export and its credential
    ///
    /// Clients mount the export with `mooseng-mount FILE DIR`, where FILE is the credential.
    Create(CreateArgs),
    /// Create an additional credential for an export
    ///
    /// Existing credentials remain valid. You can revoke the new one with `mooseng ca revoke`.
    Credential {
        /// Name of the export
        name: String,
        /// Output file for the credential [default: NAME.credential]
        #[arg(long, short, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// List exports
    List,
    /// Change an export
    ///
    /// Changing the permissions closes the sessions of the export's clients, which lose any
    /// unsynced data.
    #[command(mut_arg("all_as", |flag| flag.help(SET_ALL_AS)))]
    Set {
        /// Name of the export
        name: String,
        #[command(flatten)]
        rights: Rights,
    },
    /// Remove an export and close its clients' sessions
    Remove {
        /// Name of the export
        name: String,
        /// Revoke the export's chunkserver tickets immediately; otherwise they expire within 20
        /// minutes
        #[arg(long)]
        now: bool,
    },
}

#[derive(Args)]
pub(super) struct CreateArgs {
    /// Name of the new export
    name: String,
    /// Volume to export, as a path on a mount or relative to the cluster's root directory; / is the
    /// whole filesystem
    #[arg(long, value_name = "DIR")]
    volume: PathBuf,
    #[command(flatten)]
    rights: Rights,
    /// Also allow the credential to manage volumes, quotas, snapshots and exports inside the
    /// volume; implies --root
    #[arg(long, conflicts_with_all = ["open", "ro", "no_root", "all_as", "from"])]
    manage: bool,
    /// Create a credential for `mooseng send` that is allowed to take snapshots of the volume;
    /// implies --ro and --root
    #[arg(long, conflicts_with_all = ["open", "manage", "rw", "no_root", "all_as"])]
    send: bool,
    /// Allow clients to mount without a credential from the addresses in --from
    #[arg(long, conflicts_with = "out")]
    open: bool,
    /// Output file for the credential [default: NAME.credential]
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Args)]
pub(super) struct Rights {
    /// Allow read-only access
    #[arg(long, conflicts_with = "rw")]
    ro: bool,
    /// Allow read-write access (the default)
    #[arg(long)]
    rw: bool,
    /// Allow only these comma-separated addresses or networks; `any` allows all (the default)
    #[arg(long, value_delimiter = ',', value_name = "CIDR")]
    from: Vec<String>,
    /// Do not squash root
    #[arg(long, conflicts_with = "no_root")]
    root: bool,
    /// Squash root to UID 65534 (the default)
    #[arg(long)]
    no_root: bool,
    /// Map all users to this user and group
    #[arg(long, value_name = "UID:GID")]
    all_as: Option<String>,
}

impl Rights {
    /// The change that the flags name.
    fn parse(&self) -> Result<RightsChange, Fail> {
        let all_as = self.all_as.as_deref().map(owner).transpose()?;
        let from: Vec<&str> = self.from.iter().flat_map(|text| text.split_whitespace()).collect();
        let from = match from[..] {
            [] if self.from.is_empty() => None,
            // An unset variable in a script must not open the export to every address.
            [] => return Err(Fail::usage("--from is empty: specify networks or `any`")),
            ["any" | "*"] => Some(Vec::new()),
            _ => Some(from.into_iter().map(str::to_owned).collect()),
        };
        Ok(RightsChange {
            read_only: (self.ro || self.rw).then_some(self.ro),
            root: (self.root || self.no_root).then_some(self.root),
            all_as,
            manage: None,
            send: None,
            from,
        })
    }
}

pub(super) async fn export(common: &Common, command: ExportCommand) -> Result<(), Fail> {
    match command {
        ExportCommand::Create(args) => create(common, args).await?,
        ExportCommand::Credential { name, out } => {
            let place = new_file(
                &out.unwrap_or_else(|| format!("{}.credential", name.replace('/', "_")).into()),
            )?;
            let made = common.connect()?.add_credential(&name, &place).await?;
            common
                .print(&made, &format!("created credential {} for export {name}", made.credential));
        }
        ExportCommand::List => {
            let exports = common.connect()?.list_exports().await?;
            if common.json {
                out::json(&exports);
            } else {
                let rows = exports.iter().map(|export| vec![export.name.clone(), describe(export)]);
                out::table(&["EXPORT", "ACCESS"], rows);
            }
        }
        ExportCommand::Set { name, rights } => {
            let masters = common.connect()?;
            let found = masters.find_export(&name).await?;
            let changed = masters.set_export(found, rights.parse()?).await?;
            note_copies(&name, &changed.copies, "changed");
            common.print(&changed, &format!("{name}: {}", describe(&changed.export)));
        }
        ExportCommand::Remove { name, now } => {
            let removed = common.connect()?.remove_export(&name, now).await?;
            note_copies(&name, &removed.copies, "removed");
            common.print(&removed, &format!("removed export {name}"));
        }
    }
    Ok(())
}

/// Says what has become of the exports that an older `mooseng admit --like` may have copied from
/// the export `name`.
fn note_copies(name: &str, copies: &[ExportCopy], verb: &str) {
    for ExportCopy { name: other, is_reached } in copies {
        if *is_reached {
            eprintln!(
                "note: export {other} had the same permissions as {name} and was also {verb}"
            );
        } else {
            eprintln!(
                "note: export {other} was not {verb}; if its client was admitted with \
                 --like {name}, run `mooseng export remove {other}`"
            );
        }
    }
}

async fn create(common: &Common, args: CreateArgs) -> Result<(), Fail> {
    let name = args.name;
    let mut rights = args.rights.parse()?;
    if args.manage {
        rights.manage = Some(true);
        rights.root = Some(true);
    }
    if args.send {
        rights.send = Some(true);
        rights.read_only = Some(true);
        rights.root = Some(true);
    }
    let file = args.out.unwrap_or_else(|| format!("{}.credential", name.replace('/', "_")).into());
    let place = (!args.open).then(|| new_file(&file)).transpose()?;
    let target = common.locator().resolve_directory(&args.volume)?;
    let new = target.create_export(&name, rights, place.as_ref()).await?;
    let how = match place {
        Some(place) if args.manage => {
            format!("use it as:  mooseng --credential {place} volume list")
        }
        Some(place) if args.send => {
            format!("use it as:  mooseng send {place} REPOSITORY --key FILE")
        }
        Some(place) => {
            format!("copy {place} to each client and run:  mooseng-mount {} DIR", place.name)
        }
        None => format!(
            "on each client, run:  mooseng-mount -o export={name} {} DIR",
            new.masters.join(",")
        ),
    };
    common.print(&new, &format!("{name}: {}\n{how}", describe(&new.export)));
    Ok(())
}

/// The place for a new credential. The key exists only in this file, so that is checked before the
/// export is made.
pub(super) fn new_file(path: &Path) -> Result<Place, Fail> {
    let refused = |error| {
        Fail::new(format!("{}: {error}; choose a different file with --out", path.display()))
    };
    std::fs::File::create_new(path).and_then(|_| std::fs::remove_file(path)).map_err(refused)?;
    credentials::place(path)
}

/// The rights of an export in one line.
pub(super) fn describe(export: &Export) -> String {
    let access = if export.read_only { "read-only" } else { "read-write" };
    let users = match &export.all_as {
        Some(owner) => format!("all as {owner}"),
        None if export.manage => "manages nested volumes".to_owned(),
        None if export.send => "for off-site backups".to_owned(),
        None if export.root => "root allowed".to_owned(),
        None => "root squashed".to_owned(),
    };
    let key = if export.open { "no credential required" } else { "credential required" };
    let from =
        if export.from.is_empty() { "any address".to_owned() } else { export.from.join(" ") };
    format!("{}, {access}, {users}, {key}, from {from}", export.volume)
}
